//! The catalogue of all oracles: the properties that a run is checked against. Reports list them in this order.
//!
//! An entry begins with the name of a constant for its ID, the ID, its [`Class`], and the runs to which it [`Applies`]. The other
//! fields of [`Oracle`] follow; `assumes`, `may_be_idle` and `invariant` are optional. Of two invariants that one step violates, the
//! earlier one is reported, unless only that one is a premise.

mod ack_durable;
pub mod adjacent_majorities;
pub mod chain;
mod check_quorum;
mod commit_current_term;
pub mod configs;
mod ctrler_balanced;
mod ctrler_deterministic;
mod ctrler_linearizable;
mod ctrler_minimal;
mod ctrler_refused;
mod election_safety;
mod entry;
pub mod facts;
mod invariant;
mod leader_append_only;
mod leader_completeness;
mod log_matching;
mod monotonic;
mod pre_vote;
mod quorum;
mod read_index;
mod shard_config_order;
mod shard_no_loss;
mod shard_single_owner;
pub mod shards;
mod snapshot;
mod state_machine_safety;
mod suite;
#[cfg(test)]
mod tests;
mod transfer;
pub mod violation;
mod vote_once;

pub use entry::{
    Applies, Assumption, Class, OVERTAKING, Oracle, TXN_UNPROVED, ids, occasions_key, of_clusters,
    overtaking_key,
};
pub use invariant::Invariant;
pub use suite::{Kind, Step, Suite};
pub use violation::Violation;

use entry::Assumption::{
    CheckQuorum, ClosedLoop, LeaderStickiness, LiveMigration, PreVote, PromptResets, UsualElections,
};
use entry::catalogue;

catalogue! {
    RAFT_VOTE_ONCE = "raft.vote_once", Safety, Always {
        about: "a node votes at most once per term, and persists the vote before it responds",
        source: "Raft, 5.2",
        invariant: vote_once::VoteOnce,
    }
    RAFT_ELECTION_SAFETY = "raft.election_safety", Safety, Always {
        about: "at most one leader per term",
        source: "Raft, figure 3",
        invariant: election_safety::ElectionSafety,
    }
    RAFT_LEADER_COMPLETENESS = "raft.leader_completeness", Safety, Always {
        about: "a committed entry is in the log of every later leader",
        source: "Raft, figure 3",
        invariant: leader_completeness::LeaderCompleteness,
    }
    RAFT_LEADER_APPEND_ONLY = "raft.leader_append_only", Safety, Always {
        about: "a leader never changes or removes an entry of its log",
        source: "Raft, figure 3",
        invariant: leader_append_only::LeaderAppendOnly,
    }
    RAFT_LOG_MATCHING = "raft.log_matching", Safety, Always {
        about: "logs that share an entry's index and term are identical up to that entry",
        source: "Raft, figure 3",
        invariant: log_matching::LogMatching,
    }
    RAFT_COMMIT_CURRENT_TERM = "raft.commit_current_term", Safety, Always {
        about: "a node commits by counting replicas only for entries of its own term",
        source: "Raft, 5.4.2 and figure 8",
        invariant: commit_current_term::CommitCurrentTerm,
    }
    RAFT_ACK_DURABLE = "raft.ack_durable", Safety, Always {
        about: "entries are durable before a follower acknowledges them, and on a quorum before any node commits them",
        source: "Raft, 5.3; dissertation, 10.2.1",
        invariant: ack_durable::AckDurable,
    }
    RAFT_QUORUM = "raft.quorum", Safety, Always {
        about: "a leader is elected by a quorum of voters, and non-voters never count toward a quorum",
        source: "Raft, 5.2; dissertation, 4.2.1 and 4.3",
        invariant: quorum::Quorum,
    }
    ADJACENT_MAJORITIES = "raft.adjacent_majorities", Safety, WithSpares {
        about: "membership changes one step at a time, and the quorums of consecutive steps overlap",
        source: "Raft dissertation, 4.3",
        invariant: adjacent_majorities::AdjacentMajorities,
    }
    RAFT_STATE_MACHINE_SAFETY = "raft.state_machine_safety", Safety, Always {
        about: "no two nodes commit or apply different entries at one index",
        source: "Raft, figure 3",
        invariant: state_machine_safety::StateMachineSafety,
    }
    RAFT_READ_INDEX = "raft.read_index", Safety, Always {
        about: "a read reflects every entry that a leader had committed before the read arrived",
        source: "Raft dissertation, 6.4",
        invariant: read_index::ReadIndex,
    }
    RAFT_SNAPSHOT = "raft.snapshot", Safety, Always {
        about: "a snapshot equals the committed state at its index, and there is no gap between state and log",
        source: "Raft dissertation, 5",
        invariant: snapshot::Snapshot,
    }
    RAFT_MONOTONIC = "raft.monotonic", Safety, Always {
        about: "the term, commit index and applied index never decrease",
        source: "Raft, figure 2",
        invariant: monotonic::Monotonic,
    }
    RAFT_PRE_VOTE = "raft.pre_vote", Premise, Always {
        about: "a node increments its term only after winning a pre-vote or on a leadership transfer",
        source: "Raft dissertation, 9.6",
        assumes: &[PreVote, LeaderStickiness],
        invariant: pre_vote::PreVote,
    }
    RAFT_CHECK_QUORUM = "raft.check_quorum", Premise, Always {
        about: "a leader steps down if it does not hear from a quorum within an election timeout",
        source: "Raft dissertation, 6.2",
        assumes: &[CheckQuorum],
        invariant: check_quorum::CheckQuorum,
    }
    RAFT_TRANSFER = "raft.transfer", Premise, Always {
        about: "leadership is transferred only to a member with the full log, and no proposals are accepted meanwhile",
        source: "Raft dissertation, 3.10",
        invariant: transfer::Transfer,
    }
    // It ends a failing run before other oracles would, as do the other premises.
    RAFT_PREMISES = "raft.premises", Premise, IfNamed {
        about: "every step of a node follows the protocol's rules; a broken rule is reported under the property that depends on it",
        source: "Raft, figure 2",
        assumes: &[PreVote, CheckQuorum, LeaderStickiness],
    }
    CTRLER_DETERMINISTIC = "ctrler.deterministic", Safety, WithControllers {
        about: "all controllers compute and return the same configs",
        source: "Schneider 1990; eRaft's B2 and B32",
        invariant: ctrler_deterministic::Deterministic,
    }
    CTRLER_BALANCED = "ctrler.balanced", Premise, WithControllers {
        about: "every shard is assigned to a joined group, as evenly as pins allow",
        source: "MIT 6.824, lab 4A; eRaft's B10",
        invariant: ctrler_balanced::Balanced,
    }
    CTRLER_MINIMAL = "ctrler.minimal", Premise, WithControllers {
        about: "rebalancing moves as few shards as possible",
        source: "MIT 6.824, lab 4A",
        invariant: ctrler_minimal::Minimal,
    }
    CTRLER_REFUSED = "ctrler.refused", Safety, WithControllers {
        about: "each config reflects its command, and an invalid command creates no config",
        source: "MIT 6.824, lab 4A; eRaft's B9, B10 and B18",
        invariant: ctrler_refused::Refused,
    }
    CTRLER_LINEARIZABLE = "ctrler.linearizable", Safety, WithControllers {
        about: "the controllers' responses are consistent with a single order of configs",
        source: "Herlihy and Wing 1990",
        invariant: ctrler_linearizable::Linearizable,
    }
    SHARD_SINGLE_OWNER = "shard.single_owner", Safety, WithShards {
        about: "at most one group serves a shard and accepts its writes in any epoch",
        source: "MIT 6.824, lab 4B",
        invariant: shard_single_owner::SingleOwner,
    }
    SHARD_PREMISES = "shard.premises", Premise, IfNamed {
        about: "every config and migration step follows the protocol's rules; a broken rule is reported under the property that depends on it",
        source: "MIT 6.824 lab 4",
    }
    SHARD_NO_LOSS = "shard.no_loss", Safety, WithShards {
        about: "a shard's data is never lost: it arrives unchanged, and the old owner keeps it until the new one has committed it",
        source: "MIT 6.824, lab 4B, challenge 1",
        invariant: shard_no_loss::NoLoss,
    }
    SHARD_CONFIG_ORDER = "shard.config_order", Safety, WithShards {
        about: "groups adopt configs one at a time, in order",
        source: "MIT 6.824, lab 4B",
        invariant: shard_config_order::ConfigOrder,
    }
    SHARD_NO_LEAK = "shard.no_leak", Liveness, WithShards {
        about: "after migrations finish, each store holds exactly the shards that its group owns",
        source: "MIT 6.824, lab 4B, challenge 1",
    }
    FENCING_FOREIGN = "fencing.foreign", Safety, WithAction {
        about: "nodes of two clusters accept no messages from each other, and neither fences the other",
        source: "etcd's cluster ID check",
    }
    FENCING_SUPERSEDED = "fencing.superseded", Safety, WithAction {
        about: "after a forced recovery, old members that reach the survivor or the controllers stop serving, durably; a second recovered copy ends no leases or transactions",
        source: "this project's recovery epochs",
    }
    FENCING_HANDOVER = "fencing.handover", Safety, WithAction {
        about: "only the epoch of a group that the controllers record receives or hands over shards",
        source: "this project's recovery epochs",
    }
    // It adds its own workload.
    FENCING_GUARDS = "fencing.guards", Safety, IfNamed {
        about: "a node refuses each request with a wrong role, cluster or epoch, also while the controllers are unreachable",
        source: "this project's docs/operate/SECURITY.md and TROUBLESHOOTING.md",
    }
    ADMIN_BACKUP = "admin.backup", Safety, WithAction {
        about: "a backup restores each shard as of one log index, with its times to live and every write acknowledged before the save",
        source: "this project's docs/operate/BACKUP.md",
    }
    // It adds its own workload, and needs `ops.backup`.
    ADMIN_COPIES = "admin.copies", Safety, IfNamed {
        about: "increments and exports keep the remaining times to live, and a restore into a used cluster changes only its own keys",
        source: "this project's docs/operate/BACKUP.md",
    }
    ADMIN_UPGRADE = "admin.upgrade", Safety, WithAction {
        about: "a group uses a new log version only after all members run it and any hold has ended, and the upgrade then finishes",
        source: "this project's docs/operate/UPGRADING.md",
    }
    ADMIN_LEADERS = "admin.leaders", Premise, WithAction {
        about: "a plan for the leaders transfers at most one for each group, and makes their numbers no less even",
        source: "this project's docs/operate/CAPACITY.md",
    }
    ADMIN_MEMBERS = "admin.members", Safety, WithSpares {
        about: "`eraft member` reports success only once the group has committed the change",
        source: "this project's docs/operate/OPERATIONS.md",
        may_be_idle: true,
    }
    ADMIN_SHUTDOWN = "admin.shutdown", Premise, WithAction {
        about: "a graceful shutdown transfers leadership, flushes the applied state and ends in time",
        source: "this project's docs/operate/OPERATIONS.md",
    }
    ADMIN_DRAIN = "admin.drain", Premise, WithAction {
        about: "a node gives up leadership while it is drained, and can keep it afterwards",
        source: "this project's docs/operate/OPERATIONS.md",
    }
    ADMIN_SETTINGS = "admin.settings", Safety, WithAction {
        about: "valid live settings take effect immediately, and invalid ones are rejected without effect",
        source: "this project's docs/reference/SETTINGS.md",
    }
    ADMIN_STATUS = "admin.status", Safety, WithAction {
        about: "a status describes a state that its node was in, and invalid admin requests change nothing",
        source: "this project's proto/admin.proto",
    }
    ADMIN_COMPARE = "admin.compare", Safety, WithAction {
        about: "a consistency check reports the true checksums, and repairs exactly the corrupt replicas",
        source: "this project's docs/operate/TROUBLESHOOTING.md",
    }
    ADMIN_CATCH_UP = "admin.catch_up", Liveness, WithAction {
        about: "a member catches up after its disk was replaced with an empty one or an older copy",
        source: "this project's docs/internals/DESIGN_MEMBERSHIP.md",
    }
    ADMIN_BAD_START = "admin.bad_start", Safety, WithAction {
        about: "a node refuses a data directory that is not its own or has a damaged log, and survives the loss of its state",
        source: "this project's docs/operate/TROUBLESHOOTING.md",
    }
    ADMIN_DIRECTORIES = "admin.directories", Safety, WithAction {
        about: "after directories are wiped, copied, restored or moved, all members are ready and equal, no write has reached a copy's original, and no write after a restore is lost",
        source: "this project's docs/internals/DESIGN_MEMBERSHIP.md",
    }
    ADMIN_DATA_LOST = "admin.data_lost", Safety, WithAction {
        about: "a shard group with empty disks serves nothing until it is started with --data-lost",
        source: "this project's docs/operate/RECOVERY.md",
    }
    ADMIN_AUTOSCALE = "admin.autoscale", Premise, WithAction {
        about: "the autoscaler and the rebalancer act only on their preconditions, leave no needed group stopped, and settle under a steady load",
        source: "this project's docs/operate/AUTOSCALING.md",
    }
    ADMIN_LOAD = "admin.load", Premise, WithAction {
        about: "the load that the autoscaler measures agrees with the requests that each kind of client has made",
        source: "this project's docs/operate/AUTOSCALING.md",
    }
    KV_EXACTLY_ONCE = "kv.exactly_once", Safety, Always {
        about: "a request (session, sequence number) is applied at most once, even across shard migrations",
        source: "Raft dissertation, 6.3",
    }
    KV_LINEARIZABLE = "kv.linearizable", Safety, WithKeys {
        about: "the client history is linearizable",
        source: "Herlihy and Wing 1990",
    }
    KV_DURABILITY = "kv.durability", Safety, WithKeys {
        about: "every acknowledged write is readable at the end",
        source: "Raft, 5.3: what is committed is never lost",
    }
    KV_REPLICAS_EQUAL = "kv.replicas_equal", Safety, Always {
        about: "replicas at the same applied index hold the same state, and their disks match their state hashes",
        source: "Schneider 1990",
    }
    KV_MODEL = "kv.model", Safety, WithAction {
        about: "each command changes keys, sessions and idempotency records exactly as a reference model does",
        source: "this project's protocol, proto/kv.proto",
    }
    KV_PREFIX_DELETION = "kv.prefix_deletion", Safety, WithAction {
        about: "a deletion by prefix removes all keys with the prefix and no others, and its counts are right even after an error",
        source: "this project's docs/operate/OPERATIONS.md",
    }
    API_WRITE = "api.write", Safety, WithAction {
        about: "a write returns the result that it has in the log, is executed at most once, and has no effect if refused",
        source: "Raft dissertation, 6.3",
    }
    API_READ = "api.read", Safety, WithAction {
        about: "a get or scan returns exactly the values that its keys had during the call; a stale one, at any earlier time",
        source: "Herlihy and Wing 1990",
    }
    API_REFUSAL = "api.refusal", Safety, WithAction {
        about: "size limits, the quota and the rate limit reject exactly the requests that exceed them",
        source: "this project's error codes",
    }
    API_STATUS = "api.status", Safety, WithAction {
        about: "a node's status reports the bytes, keys and sessions that its log adds up to",
        source: "this project's API, proto/admin.proto",
    }
    TXN_SERIALIZABLE = "txn.serializable", Safety, WithAction {
        about: "transactions and single-key operations are atomic and strictly serializable, with the results of a reference model",
        source: "Adya 1999; Kingsbury and Alvaro 2020",
    }
    TXN_LOCKS_END = "txn.locks_end", Liveness, WithAction {
        about: "once faults stop, all locks and decisions of transactions are removed without the help of clients",
        source: "this project's docs/internals/DESIGN_TRANSACTIONS.md",
    }
    // It adds its own workload, and needs `client.transactions`.
    TXN_FAIRNESS = "txn.fairness", Liveness, IfNamed {
        about: "waiters get a lock in the order of their arrival, and contending transactions starve no request and no expiry",
        source: "this project's docs/develop/APPLICATIONS.md",
    }
    LEASE_NOT_EARLY = "lease.not_early", Safety, WithAction {
        about: "no lease or key expires before its time to live, counted from the sending of its last renewal",
        source: "Gray and Cheriton 1989",
    }
    LEASE_EXPIRES = "lease.expires", Liveness, WithAction {
        about: "leases and keys expire within a bound that failovers do not restart, and no key outlives its lease",
        source: "this project's docs/internals/DESIGN_TRANSACTIONS.md",
    }
    WATCH_EVENTS = "watch.events", Safety, WithAction {
        about: "a prefix watch delivers each write once and in order, or reports that events are gone",
        source: "etcd's watch guarantees",
    }
    // It adds its own workload, and needs `client.transactions`.
    WATCH_LAST_WRITE = "watch.last_write", Liveness, IfNamed {
        about: "every kind of write reaches all watches of its key promptly, without a later write, and a partitioned watch ends",
        source: "this project's docs/develop/APPLICATIONS.md",
    }
    VERSION_RISES = "version.rises", Safety, WithAction {
        about: "a key's versions rise strictly, across deletions, migrations and restores",
        source: "this project's docs/internals/DESIGN_TRANSACTIONS.md",
    }
    GATEWAY_ERROR_CODE = "gateway.error_code", Safety, WithAction {
        about: "a gateway's status agrees with its error code, and only a write can have an unknown outcome",
        source: "this project's API, proto/api.proto",
    }
    GATEWAY_IDEMPOTENCY = "gateway.idempotency", Safety, WithAction {
        about: "a retry with the same idempotency key is not executed, at any node and after any shard migration",
        source: "the IETF draft of the Idempotency-Key header",
    }
    GATEWAY_WATCH_ORDER = "gateway.watch_order", Safety, WithAction {
        about: "a watch starts with the current value, and delivers only values that the key had, in order",
        source: "etcd's watch guarantees",
    }
    GATEWAY_WATCH_LIVENESS = "gateway.watch_liveness", Liveness, WithAction {
        about: "a watch survives failover and shard migration, and delivers the key's final value",
        source: "this project's API, proto/api.proto",
    }
    AVAILABILITY_LEADER = "availability.leader", Premise, Always {
        about: "a leader with a healthy majority stays leader unless it is transferred or removed",
        source: "Raft dissertation, 4.2.3 and 9.6",
        assumes: &[UsualElections, PromptResets, ClosedLoop],
        may_be_idle: true,
    }
    AVAILABILITY_CLIENTS = "availability.clients", Premise, Always {
        about: "a leader with a healthy majority serves its clients in time, on every shard that is not migrating",
        source: "Raft, 2: a minority of slow servers does not affect performance",
        assumes: &[UsualElections, PromptResets, ClosedLoop],
        may_be_idle: true,
    }
    AVAILABILITY_CATCH_UP = "availability.catch_up", Premise, Always {
        about: "a follower that is healthy again reconnects and applies the committed entries in time",
        source: "Raft, 5.5",
        assumes: &[UsualElections, PromptResets, ClosedLoop],
        may_be_idle: true,
    }
    AVAILABILITY_FAILOVER = "availability.failover", Premise, IfNamed {
        about: "when a leader's process is killed in a healthy group, a successor commits without an election timeout",
        source: "this project's docs/internals/DESIGN_RAFT.md",
        assumes: &[UsualElections, PromptResets, ClosedLoop],
        may_be_idle: true,
    }
    AVAILABILITY_HANDOVER = "availability.handover", Premise, WithShards {
        about: "without faults, a migrating shard is frozen only briefly, after its bulk has been copied",
        source: "pre-copy migration: downtime does not depend on the size of the data",
        assumes: &[UsualElections, PromptResets, ClosedLoop, LiveMigration],
        may_be_idle: true,
    }
    AVAILABILITY_PROGRESS = "availability.progress", Premise, WithAction {
        about: "while disks or links stay slow, elections, clients, leases and migrations finish, as fast as a healthy majority if there is one",
        source: "Lu et al., One-Size-Fits-None (NSDI 2025)",
        assumes: &[UsualElections, PromptResets, ClosedLoop],
        may_be_idle: true,
    }
    RESOURCE_FLOW_CONTROL = "resource.flow_control", Premise, Always {
        about: "a leader keeps its limits on appends, proposals and reads, and sends no needless snapshot",
        source: "this project's settings",
        may_be_idle: true,
    }
    RESOURCE_LOG = "resource.log", Premise, Always {
        about: "a log above its size limit is compacted, to about half of the limit",
        source: "Raft, 7; this project's settings",
        may_be_idle: true,
    }
    RESOURCE_RESERVE = "resource.reserve", Premise, Always {
        about: "a group stores no more keys once its leader knows that no quorum has disk space above the reserve",
        source: "this project's settings",
        may_be_idle: true,
    }
    RESOURCE_SPACE = "resource.space", Premise, Always {
        about: "snapshots and migrations complete if they fit on a small disk, and otherwise cost no disk, no state and no shard",
        source: "this project's docs/operate/CAPACITY.md",
        may_be_idle: true,
    }
    // It depends on the backoff of the simulated clients, and decodes every request.
    RESOURCE_RETRIES = "resource.retries", Premise, IfNamed {
        about: "a client or a migration repeats a request only as often as its backoff allows",
        source: "this project's settings",
        may_be_idle: true,
    }
    DRIVER_PREMISES = "driver.premises", Premise, IfNamed {
        about: "a replica keeps its rules for compaction, backpressure, the election timer and the replacement of a disk",
        source: "this project's design of the driver",
    }
    BOUNDARY_PREMISES = "boundary.premises", Premise, IfNamed {
        about: "each Raft effect, read, step of a transaction or a migration, and outcome of a write is right at the moment when it is claimed",
        source: "this project's design notes",
    }
    RESOURCE_SESSIONS = "resource.sessions", Premise, Always {
        about: "only idle sessions are evicted, sessions and their stored replies stay within their limits, and reads store nothing",
        source: "Raft dissertation, 6.3",
        may_be_idle: true,
    }
    RESOURCE_DISK = "resource.disk", Premise, Always {
        about: "a running node keeps no obsolete state store or compacted log entry on its disk",
        source: "Raft, 7",
        may_be_idle: true,
    }
    // It extends a run.
    RESOURCE_IDLE = "resource.idle", Premise, IfNamed {
        about: "an idle cluster releases its tasks, connections, queues and stores, and sends only heartbeats",
        source: "eRaft's B5: an idle node must not spin",
        assumes: &[UsualElections],
    }
    SIM_LIVENESS = "sim.liveness", Liveness, Always {
        about: "once faults stop, a leader is elected and operations are acknowledged",
        source: "Raft, 5.6: a leader is elected once the timing requirement holds",
    }
    SCRIPT = "sim.script", Safety, WithSteps {
        about: "every step of the scenario's script succeeds within its limits",
        source: "the scenario itself",
    }
    SIM_EXIT = "sim.exit", Safety, Always {
        about: "no node exits unexpectedly, unless its disk failed",
        source: "eRaft's B4: a node exits only on a disk failure",
    }
    SIM_PANIC = "sim.panic", Safety, Always {
        about: "no node panics",
        source: "none: a panic is a bug",
    }
    SIM_NO_LOST_WAKEUP = "sim.no_lost_wakeup", Liveness, Always {
        about: "no task hangs forever because of a lost wakeup",
        source: "none: every deadline must fire",
    }
    RAFT_FOUNDING = "raft.founding", Safety, NoCluster {
        about: "nodes that bootstrap together form exactly one group",
        source: "this project's docs/internals/DESIGN_MEMBERSHIP.md",
    }
    RAFT_LIVENESS = "raft.liveness", Liveness, NoCluster {
        about: "once messages are delivered, a leader is elected, and its entries and reads complete",
        source: "Raft, 5.6",
    }
    RAFT_FLOW_CONTROL = "raft.flow_control", Premise, NoCluster {
        about: "a leader keeps its limits on appends and proposals",
        source: "this project's settings",
    }
    CTRLER_COMPACTION = "ctrler.compaction", Premise, NoCluster {
        about: "the controllers keep exactly the configs that a group may still need",
        source: "this project's docs/internals/DESIGN_SHARDING.md",
    }
    SHARD_POSITION = "shard.position", Safety, NoCluster {
        about: "the positions of a shard's writes rise, also across migrations",
        source: "this project's docs/internals/DESIGN_SHARDING.md",
    }
    SHARD_REFUSED = "shard.refused", Safety, NoCluster {
        about: "an entry that a group rejects has no effect",
        source: "this project's docs/internals/DESIGN_SHARDING.md",
    }
    SHARD_GC = "shard.gc", Liveness, NoCluster {
        about: "a former owner deletes a shard once the new owner has it",
        source: "MIT 6.824, lab 4B, challenge 1",
    }
    SHARD_CHUNK = "shard.chunk", Premise, NoCluster {
        about: "each chunk of a migration is as full as its limits allow",
        source: "this project's docs/internals/DESIGN_SHARDING.md",
    }
    KV_SESSIONS_BOUNDED = "kv.sessions_bounded", Premise, NoCluster {
        about: "a group keeps no more sessions and replies than its limits allow",
        source: "Raft dissertation, 6.3",
    }
}
