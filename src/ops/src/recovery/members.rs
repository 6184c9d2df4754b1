//! Finds the members of a group that may still be running, before one of the others is recovered.

use std::ffi::CString;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::oneshot;

use crate::rpc::{self, is_refusal};
use crate::status::identity_of;
use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_env::names::one_dialable;
use eraft_node::service::recovery::Recovery;
use eraft_proto::admin::Status;
use eraft_proto::fencing::Relation;
use eraft_proto::status::NodeRole;
use eraft_raft::MemberRecord;

/// A member whose address is known counts as gone if it has not answered within this time.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// The longest wait for a DNS lookup.
const LOOKUP_MAX: Duration = Duration::from_secs(60);

/// The result of a DNS lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lookup {
    Found,
    /// A name server has answered that the name does not exist.
    NoSuchHost,
    /// No name server has answered, so the host may well be running.
    Failed,
}

/// Describes each other member of `node`'s group that is running, or whose state cannot be determined.
pub(super) async fn possibly_alive(node: &Recovery, around: &Env) -> Vec<String> {
    let others = node.members.records.iter().filter(|(id, _)| **id != node.id);
    let probes = others.map(|(id, record)| probe(node, (*id, record), around, look_up));
    join_all(probes).await.into_iter().flatten().collect()
}

async fn probe(
    node: &Recovery,
    (id, record): (NodeId, &MemberRecord),
    around: &Env,
    look_up: fn(&str) -> Lookup,
) -> Option<String> {
    let (address, clock) = (&record.address, &around.clock);
    let dialable = one_dialable(address)?;
    let host = address.rsplit_once(':')?.0.trim_matches(['[', ']']).to_owned();
    let (began, (found, lookup)) = (clock.now(), oneshot::channel());
    // A lookup cannot be cancelled, and one that hangs must not keep the process from exiting.
    std::thread::spawn(move || found.send(look_up(&host)));
    match clock.timeout(LOOKUP_MAX, lookup).await {
        Some(Ok(Lookup::Found)) => {}
        Some(Ok(Lookup::NoSuchHost)) => return None,
        _ => return Some(format!("{id} at {address} may be running, but its DNS lookup got no answer")),
    }
    // Connecting looks the name up again.
    let within = ANSWER_MAX + 2 * clock.now().since(began);
    match rpc::answer(dialable, within, around).await {
        Ok(status) => describe(node, (id, record), &status),
        // Without the right certificate the node does not report its identity, and it may well be the member.
        Err(status) if is_refusal(&status) => {
            Some(format!("{id} at {address} still answers ({})", status.message()))
        }
        Err(_) => None,
    }
}

/// Describes the node of `status`, if it is the member `id` of `node`'s group.
fn describe(node: &Recovery, (id, record): (NodeId, &MemberRecord), status: &Status) -> Option<String> {
    let own = node.record.identities.unwrap_or_default().of_group();
    let theirs = identity_of(status);
    let is_related = match own.id != 0 && theirs.id != 0 {
        true => theirs.relation_to(own) != Relation::Foreign,
        false => status.store == record.store.0 || status.cluster_id == node.cluster_id,
    };
    if !is_related || status.node_id != id.0 || status.is(NodeRole::Waiting) {
        return None;
    }
    let state = if status.is_fenced() {
        ", and was fenced by an earlier recovery".to_owned()
    } else if status.cluster_id != node.cluster_id {
        format!(", and was already recovered as cluster {:?}", status.cluster_id)
    } else {
        String::new()
    };
    Some(format!("{id} at {} still answers{state}", record.address))
}

/// Looks `host` up. The standard library reports only the text of the error, which does not tell the two failures apart.
fn look_up(host: &str) -> Lookup {
    let Ok(host) = CString::new(host) else { return Lookup::NoSuchHost };
    let mut found = std::ptr::null_mut();
    // SAFETY: `host` is a C string that outlives the call, a null service and null hints are allowed, and `found` is a valid
    // place for the result.
    match unsafe { libc::getaddrinfo(host.as_ptr(), std::ptr::null(), std::ptr::null(), &raw mut found) } {
        0 => {
            // SAFETY: `found` is the list that the successful call has allocated, and is not used afterwards.
            unsafe { libc::freeaddrinfo(found) };
            Lookup::Found
        }
        libc::EAI_NONAME | libc::EAI_NODATA => Lookup::NoSuchHost,
        _ => Lookup::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::StoreId;
    use eraft_env::system::surroundings;
    use eraft_proto::raft::{GroupIdentity, GroupRecord, Identities};

    fn identities(id: u64, epoch: u64) -> Option<Identities> {
        Some(Identities {
            group: Some(GroupIdentity { id, epoch, nonce: epoch }),
            cluster: None,
            log_version: 0,
        })
    }

    fn survivor() -> Recovery {
        let (members, last, service) = Default::default();
        let record = GroupRecord { identities: identities(7, 0), ..GroupRecord::default() };
        Recovery {
            id: NodeId(1),
            cluster_id: "c".into(),
            service,
            members,
            last,
            is_interrupted: false,
            record,
        }
    }

    #[tokio::test]
    async fn probe_counts_a_member_as_gone_only_if_its_name_does_not_exist() {
        let (node, around) = (survivor(), surroundings("test").unwrap());
        let record = MemberRecord { store: StoreId(2), address: "db2.test:5001".into() };
        assert_eq!(probe(&node, (NodeId(2), &record), &around, |_| Lookup::NoSuchHost).await, None);
        let unknown = probe(&node, (NodeId(2), &record), &around, |_| Lookup::Failed).await;
        assert_eq!(
            unknown.as_deref(),
            Some("n2 at db2.test:5001 may be running, but its DNS lookup got no answer")
        );
        assert_eq!(look_up("127.0.0.1"), Lookup::Found);
    }

    #[test]
    fn describe_recognizes_a_member_by_identity_under_any_name() {
        let record = MemberRecord { store: StoreId(2), address: "db2:1".into() };
        let found = |name: &str, identities| {
            let status = Status { node_id: 2, cluster_id: name.into(), identities, ..Status::default() };
            describe(&survivor(), (NodeId(2), &record), &status)
        };
        assert_eq!(found("c", identities(7, 0)).as_deref(), Some("n2 at db2:1 still answers"));
        assert!(
            found("other", identities(7, 1)).unwrap().ends_with("already recovered as cluster \"other\"")
        );
        assert_eq!(found("c", identities(8, 0)), None, "another cluster has the address and the name");
    }
}
