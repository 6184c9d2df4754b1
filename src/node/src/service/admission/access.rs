//! The roles that each call to a node requires. Calls that are not listed here are rejected.
//!
//! A limited certificate may make the calls of the client role, and `limited.rs` lists the keys that each of them needs.

use eraft_env::caller::Role::{self, Client, Operator, Peer};
use eraft_proto::kv::{Mutation, mutation, request};
use eraft_proto::txn::step::Kind;

/// The rights of which a caller needs one.
type Needed = &'static [Role];

/// Every method of the node's gRPC services.
#[cfg(not(madsim))]
const METHODS: &[(&str, Needed)] = &[
    ("/eraft.raft.v1.Raft/Messages", &[Peer]),
    ("/eraft.raft.v1.Raft/Snapshot", &[Peer]),
    ("/eraft.raft.v1.Founding/Meet", &[Peer]),
    ("/eraft.raft.v1.Founding/BeginWithout", &[Operator]),
    ("/eraft.admin.v1.Admin/GetStatus", &[Client, Operator, Peer]),
    ("/eraft.admin.v1.Admin/TransferLeadership", &[Operator]),
    ("/eraft.admin.v1.Admin/Drain", &[Operator]),
    ("/eraft.admin.v1.Admin/Confirm", &[Operator]),
    ("/eraft.admin.v1.Admin/ChangeMembers", &[Operator]),
    ("/eraft.admin.v1.Admin/Compare", &[Operator]),
    ("/eraft.admin.v1.Admin/LogLevel", &[Operator]),
    ("/eraft.admin.v1.Admin/Settings", &[Operator]),
    ("/eraft.admin.v1.Admin/Profile", &[Operator]),
    ("/eraft.admin.v1.Upgrade/Finish", &[Operator]),
    ("/eraft.backup.v1.Backup/Read", &[Operator]),
    // A supervisor needs a certificate like any other caller, or asks the admin port.
    ("/grpc.health.v1.Health/Check", &[Client, Operator, Peer]),
    ("/grpc.health.v1.Health/Watch", &[Client, Operator, Peer]),
    ("/eraft.api.v1.KeyValue/Get", &[Client, Operator]),
    ("/eraft.api.v1.KeyValue/Put", &[Client, Operator]),
    ("/eraft.api.v1.KeyValue/Append", &[Client, Operator]),
    ("/eraft.api.v1.KeyValue/Delete", &[Client, Operator]),
    ("/eraft.api.v1.KeyValue/Scan", &[Client, Operator]),
    ("/eraft.api.v1.KeyValue/Watch", &[Client, Operator]),
    ("/eraft.api.v1.Coordination/Transact", &[Client, Operator]),
    ("/eraft.api.v1.Coordination/GetEntry", &[Client, Operator]),
    ("/eraft.api.v1.Coordination/ScanEntries", &[Client, Operator]),
    ("/eraft.api.v1.Coordination/Grant", &[Client, Operator]),
    ("/eraft.api.v1.Coordination/Renew", &[Client, Operator]),
    ("/eraft.api.v1.Coordination/Revoke", &[Client, Operator]),
    ("/eraft.api.v1.Coordination/WatchPrefix", &[Client, Operator]),
    ("/eraft.api.v1.Locks/GrantForLock", &[Client, Operator]),
    ("/eraft.api.v1.Locks/Lock", &[Client, Operator]),
    ("/eraft.api.v1.Prefixes/DeletePrefix", &[Client, Operator]),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", &[Client, Operator]),
    ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", &[Client, Operator]),
    // What each request on a session needs is said below.
    ("/eraft.kv.v1.Kv/Session", &[Client, Operator, Peer]),
    ("/eraft.kv.v1.Kv/Call", &[Client, Operator, Peer]),
];

/// Returns the roles that may call the gRPC method at `path`.
#[cfg(not(madsim))]
pub(crate) fn method(path: &str) -> Needed {
    METHODS.iter().find(|(method, _)| *method == path).map_or(&[], |(_, needed)| needed)
}

/// Returns the roles that may send a request on a client stream.
pub(crate) fn operation(operation: &request::Operation) -> Needed {
    match operation {
        request::Operation::OpenSession(_)
        | request::Operation::CloseSession(_)
        | request::Operation::Get(_)
        | request::Operation::Scan(_)
        | request::Operation::Changes(_)
        | request::Operation::Step(_)
        | request::Operation::Lookup(_)
        | request::Operation::Poll(_)
        | request::Operation::Read(_) => &[Client, Operator],
        request::Operation::Execute(execute) => match placement_change(execute.mutation.as_ref()) {
            Some(_) => &[Operator],
            None => &[Client, Operator],
        },
        request::Operation::Query(_) | request::Operation::Members(_) => &[Client, Operator, Peer],
        request::Operation::Report(_)
        | request::Operation::Advertise(_)
        | request::Operation::Pull(_)
        | request::Operation::Arrived(_) => &[Peer],
    }
}

/// How far ahead of the clock a client may raise versions, for a restore: ten years. The limit does not accumulate.
const CLIENT_VERSION_LEAD_MS: u64 = 3_650 * 24 * 3_600_000;

/// Names the step in `operation` if it affects all clients of a shard, and so needs the operator role.
pub(crate) fn privileged_step(
    operation: &request::Operation,
    now_ms: impl FnOnce() -> u64,
) -> Option<&'static str> {
    let step = match operation {
        request::Operation::Step(step) => step,
        request::Operation::Execute(execute) => match execute.mutation.as_ref()?.operation.as_ref()? {
            mutation::Operation::Step(step) => step,
            _ => return None,
        },
        _ => return None,
    };
    match step.kind.as_ref()? {
        Kind::Hold(_) => Some("pausing transactions"),
        Kind::Track(track) if track.events_max != 0 || track.expired_max != 0 => {
            Some("setting a shard's limits")
        }
        Kind::Track(track) => (track.version_min / 1_000 > now_ms() + CLIENT_VERSION_LEAD_MS)
            .then_some("raising versions more than ten years ahead of the clock"),
        _ => None,
    }
}

/// Returns the roles that may forward a request for another caller. Only nodes may forward, and only the operations of the HTTP
/// and typed gRPC APIs, so forwarding never confers an operator's rights.
pub(crate) fn forwarded(operation: &request::Operation) -> Needed {
    match operation {
        request::Operation::OpenSession(_)
        | request::Operation::CloseSession(_)
        | request::Operation::Get(_)
        | request::Operation::Scan(_)
        | request::Operation::Changes(_)
        | request::Operation::Step(_)
        | request::Operation::Lookup(_)
        | request::Operation::Poll(_)
        | request::Operation::Members(_)
        | request::Operation::Query(_) => &[Peer],
        request::Operation::Execute(execute) => {
            let mutation = execute.mutation.as_ref().and_then(|mutation| mutation.operation.as_ref());
            let is_step = matches!(mutation, Some(mutation::Operation::Step(_)));
            if is_step || mutation.and_then(eraft_machine::kv::key_of).is_some() { &[Peer] } else { &[] }
        }
        request::Operation::Read(_)
        | request::Operation::Report(_)
        | request::Operation::Advertise(_)
        | request::Operation::Pull(_)
        | request::Operation::Arrived(_) => &[],
    }
}

/// The change of the controllers' config in a mutation.
pub(crate) fn placement_change(mutation: Option<&Mutation>) -> Option<&eraft_proto::ctrler::Change> {
    match mutation?.operation.as_ref()? {
        mutation::Operation::Change(change) => Some(change),
        _ => None,
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The methods in a `.proto` file, as gRPC calls them.
    fn methods(proto: &str) -> BTreeSet<String> {
        let word = |line: &str, after: &str| {
            let rest = line.trim().strip_prefix(after)?;
            Some(rest.split(|c: char| !c.is_alphanumeric() && c != '.').next()?.to_owned())
        };
        let package = proto.lines().find_map(|line| word(line, "package ")).expect("a package");
        let (mut service, mut found) = (String::new(), BTreeSet::new());
        for line in proto.lines() {
            if let Some(name) = word(line, "service ") {
                service = name;
            } else if let Some(name) = word(line, "rpc ") {
                found.insert(format!("/{package}.{service}/{name}"));
            }
        }
        found
    }

    #[test]
    fn privileged_step_allows_a_restore_but_no_limits_with_or_without_a_session() {
        use eraft_proto::txn::{Hold, Step, Track};
        const NOW_MS: u64 = 1_800_000_000_000;
        let restore = eraft_machine::txn::version_after_restore(NOW_MS * 1_000, NOW_MS);
        for (kind, is_privileged) in [
            (Kind::Track(Track { version_min: restore, ..Track::default() }), false),
            (Kind::Track(Track { version_min: 1 << 52, ..Track::default() }), true),
            (Kind::Track(Track { events_max: 1, ..Track::default() }), true),
            (Kind::Track(Track { expired_max: 1, ..Track::default() }), true),
            (Kind::Hold(Hold::default()), true),
        ] {
            let step = Box::new(Step { kind: Some(kind), ..Step::default() });
            let mutation = Some(Mutation { operation: Some(mutation::Operation::Step(step.clone())) });
            let execute = eraft_proto::kv::Execute { mutation, ..Default::default() };
            for operation in [request::Operation::Step(step), request::Operation::Execute(execute)] {
                assert_eq!(privileged_step(&operation, || NOW_MS).is_some(), is_privileged, "{operation:?}");
            }
        }
    }

    /// The gateway checks the accesses of `eraft.api.v1`, and the pipeline those of `eraft.kv.v1`. The other methods reveal no key.
    #[test]
    fn limited_certificates_reach_only_methods_that_check_them_or_reveal_no_key() {
        let reviewed = ["/eraft.api.v1.", "/eraft.kv.v1.Kv/", "/eraft.admin.v1.Admin/GetStatus", "/grpc."];
        for (path, _) in METHODS.iter().filter(|(_, needed)| needed.contains(&Client)) {
            assert!(reviewed.iter().any(|start| path.starts_with(start)), "{path} must call `check_access`");
        }
    }

    #[test]
    fn every_method_of_every_service_is_listed() {
        let protos = [
            include_str!("../../../../../proto/admin.proto"),
            include_str!("../../../../../proto/api.proto"),
            include_str!("../../../../../proto/backup.proto"),
            include_str!("../../../../../proto/ctrler.proto"),
            include_str!("../../../../../proto/kv.proto"),
            include_str!("../../../../../proto/raft.proto"),
            include_str!("../../../../../proto/shardkv.proto"),
            include_str!("../../../../../proto/txn.proto"),
        ];
        let health = ["Check", "Watch"].map(|method| format!("/grpc.health.v1.Health/{method}"));
        let reflection = ["v1", "v1alpha"]
            .map(|version| format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"));
        let all: BTreeSet<String> =
            protos.into_iter().flat_map(methods).chain(health).chain(reflection).collect();
        let listed: BTreeSet<String> = METHODS.iter().map(|(path, _)| (*path).to_owned()).collect();
        assert_eq!(all, listed);
        assert!(METHODS.iter().all(|(_, needed)| !needed.is_empty()));
        assert!(method("/eraft.admin.v1.Admin/Other").is_empty(), "nobody may call what is not listed");
    }
}
