//! Prevents two processes from acting as the same member.
//!
//! A data directory can be copied and then used in two places, for example when a cloned machine is started or an old
//! machine boots after its node has moved. Both processes would vote and acknowledge entries as the same member, so a
//! majority could form that lacks acknowledged writes. To prevent this, the group records each member's address. A node
//! that connects from a different address is accepted only if no other process responds for that member at the recorded
//! address; otherwise the node exits. Service managers restart such a node repeatedly, so it is also rejected while the
//! original process restarts.
//!
//! A copy of a whole cluster may run alongside the original, at different addresses. In that case the process at a
//! recorded address has a different address on record for the requesting node, and is ignored.

use std::net::SocketAddr;
use std::time::Duration;

use crate::replica::context::Context;
use crate::replica::membership::membership_state::MembershipState;
use crate::replica::options::ms;
use eraft_base::types::{NodeId, StoreId};
use eraft_env::Surroundings;
use eraft_env::link::{Channel, Party, Route};
use eraft_env::names::one_dialable;
use eraft_proto::admin::admin_client::AdminClient;
use eraft_proto::admin::{Status, StatusRequest};
use eraft_proto::raft as pb;

/// The end of the error that a node gets if another process already runs as the same member. Peers derive the error code
/// from this text, so it must not change.
const COPIED: &str = "on the same data directory, or on a copy of it";

/// Says that another process stands for `node` at `address`.
fn taken(node: NodeId, address: &str) -> String {
    format!("{node} runs at {address} already, {COPIED}")
}

/// Asks the node at `address` for its status. Returns `None` if no answer comes in time.
async fn ask(
    around: &Surroundings,
    from: NodeId,
    to: NodeId,
    address: &str,
    within: Duration,
) -> Option<Status> {
    ask_status(around, from, to, one_dialable(address)?, within).await
}

/// Like [`ask`], for an address that is already resolved.
pub(crate) async fn ask_status(
    around: &Surroundings,
    from: NodeId,
    to: NodeId,
    address: SocketAddr,
    within: Duration,
) -> Option<Status> {
    #[cfg(not(madsim))]
    eraft_env::names::await_first_lookup(address).await;
    let Surroundings { link, clock, .. } = around.clone();
    let route = Route { from: Party::Node(from), to: Party::Node(to), channel: Channel::Peer };
    let (permitted, dialing) = (link.connect(route), link.dial(address));
    let asking = async move {
        permitted.await.ok()?;
        let channel = dialing.await.ok()?;
        let answer = AdminClient::new(channel).get_status(StatusRequest {}).await;
        Some(answer.ok()?.into_inner())
    };
    clock.timeout(within, asking).await?
}

/// Whether `status` is of another process than `run` that stands for `node`, whose data directory is `store`.
fn is_other(status: &Status, cluster_id: &str, node: NodeId, store: StoreId, run: u64) -> bool {
    let is_store = status.store == store.0 || status.store == 0;
    let is_node = status.node_id == node.0 && status.cluster_id == cluster_id && status.role != "waiting";
    is_node && is_store && status.run != run
}

/// Whether, of two processes for one member, the `speaker` is the legitimate one rather than the process at the
/// `recorded` address. It is if it has committed more: the group has made progress with it since it moved, and this
/// node was offline and has a stale record.
fn is_ahead(speaker: &Status, run: u64, recorded: &Status) -> bool {
    speaker.run == run && speaker.commit > recorded.commit
}

impl Context {
    /// Like [`MembershipState::admit`], but rejects a sender of `hello` that is not at its recorded address while
    /// another process responds for the same member at that address.
    pub(crate) async fn admit(&self, hello: &pb::Hello) -> Result<Option<(NodeId, StoreId)>, String> {
        if let Some(recorded) = self.membership_state.left(hello) {
            self.check_is_alone(hello, &recorded).await?;
        }
        self.membership_state.admit(hello)
    }

    /// Returns an error if another process than the one that says `hello` stands for its member at `recorded`, or did so a
    /// short while ago.
    async fn check_is_alone(&self, hello: &pb::Hello, recorded: &str) -> Result<(), String> {
        let (own, from) = (self.identity.id, NodeId(hello.from));
        let within = ms(self.options.connect_timeout_ms);
        let status = ask(&self.surroundings, own, from, recorded, within).await;
        let now = self.surroundings.clock.now();
        let Some(status) = status else {
            if self.membership_state.copies.must_wait(from, now) {
                return Err(format!(
                    "rejecting {from} at its new address for now: a process recently answered as {from} \
                     at the recorded address {recorded} and may be restarting. If that process stays \
                     down, the new address is accepted within a minute"
                ));
            }
            return Ok(());
        };
        let here = self.membership_state.own_address();
        let knows_this = status.members.iter().any(|member| member.id == own.0 && member.address == here);
        let (cluster_id, store) = (&self.identity.cluster_id, StoreId(hello.store));
        if !knows_this || !is_other(&status, cluster_id, from, store, hello.run) {
            return Ok(());
        }
        let speaker = ask(&self.surroundings, own, from, &hello.address, within).await;
        if speaker.is_some_and(|speaker| is_ahead(&speaker, hello.run, &status)) {
            return Ok(());
        }
        self.membership_state.copies.note(from, now);
        Err(taken(from, recorded))
    }
}

/// Returns an error if this node is not at its recorded address and another process is acting as the same member there.
/// This node is then a copy, and must not contact the other members' recorded addresses, which belong to the original
/// group.
pub(crate) async fn check_is_no_copy(
    membership_state: &MembershipState,
    around: &Surroundings,
    within: Duration,
) -> Result<(), String> {
    let hello = membership_state.hello(membership_state.id());
    let Some(recorded) = membership_state.left(&hello) else { return Ok(()) };
    let own = membership_state.id();
    match ask(around, own, own, &recorded, within).await {
        Some(status) if is_other(&status, &hello.cluster_id, own, StoreId(hello.store), hello.run) => {
            Err(taken(own, &recorded))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::membership::rivals::{Copies, TurnedAway};
    use eraft_env::timers::Moment;

    /// Regression: a repeatedly restarted copy displaced a member that was restarting, and locked it out permanently.
    #[test]
    fn a_copy_waits_while_the_member_may_be_restarting() {
        let (copies, node, at) = (Copies::default(), NodeId(2), |s| Moment(Duration::from_secs(s)));
        assert!(!copies.must_wait(node, at(0)), "it may be the member itself, which has moved");
        copies.note(node, at(10));
        assert!(copies.must_wait(node, at(69)) && !copies.must_wait(node, at(70)));
    }

    /// A member that had been away turned its leader away, which had moved meanwhile, for the process on the old disk.
    #[test]
    fn the_process_that_its_group_has_gone_on_with_is_the_right_one() {
        let at = |commit, run| Status { commit, run, ..Status::default() };
        assert!(is_ahead(&at(9, 1), 1, &at(8, 2)));
        assert!(!is_ahead(&at(8, 1), 1, &at(8, 2)), "a fresh copy");
        assert!(!is_ahead(&at(9, 3), 1, &at(8, 2)), "somebody else has its address");
    }

    #[test]
    fn a_process_ends_once_it_was_turned_away_for_long_and_not_after_a_moment() {
        let (turned_away, limit) = (TurnedAway::default(), ms(1_000));
        let note = |at| {
            turned_away.note("n2 runs at db2:1 already", Moment(ms(at)), limit);
            turned_away.for_good()
        };
        assert_eq!(note(0), None);
        assert_eq!(note(900), None);
        assert_eq!(note(5_000), None, "it was let in between");
        assert_eq!(note(5_900), None);
        let why = note(6_000).expect("it has lasted");
        assert!(why.starts_with("n2 runs at db2:1 already. Only one of the two processes may run"), "{why}");
    }

    /// Peers, including older versions, recognize this error by its text.
    #[test]
    fn copied_error_text_is_stable() {
        assert_eq!(super::COPIED, "on the same data directory, or on a copy of it");
    }

    #[test]
    fn copied_error_has_the_code_duplicate_member() {
        use eraft_base::errors::ErrorCode;
        assert_eq!(
            ErrorCode::from_message(&super::taken(super::NodeId(2), "db2:1")),
            Some(ErrorCode::DuplicateMember)
        );
    }
}
