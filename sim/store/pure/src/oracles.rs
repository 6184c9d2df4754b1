//! The oracles: the properties that a run is checked against, each with a stable id.

/// A property that a run is checked against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Oracle {
    /// Its stable id.
    pub id: &'static str,
    /// The property that it checks.
    pub about: &'static str,
    /// The publication or rule that the property comes from.
    pub source: &'static str,
}

/// The oracle for a scenario's steps. It applies only to scenarios that have steps.
pub const SCRIPT: &str = "sim.script";

/// The oracle for membership changes. It applies only if the membership can change.
pub const ADJACENT_MAJORITIES: &str = "raft.adjacent_majorities";

/// The rules of each Raft step. It checks only scenarios that name it, because it ends a failing run before other oracles would.
pub const RAFT_PREMISES: &str = "raft.premises";
/// The same for each entry of the controllers and the shard groups.
pub const SHARD_PREMISES: &str = "shard.premises";
/// The same for the driver around the Raft core.
pub const DRIVER_PREMISES: &str = "driver.premises";
/// The same for the results that the components of nodes and clients hand to each other.
pub const BOUNDARY_PREMISES: &str = "boundary.premises";

/// The oracles of `ops.other_cluster` and `ops.recover`. They check only scenarios that have these faults.
pub const FENCING_FOREIGN: &str = "fencing.foreign";
pub const FENCING_SUPERSEDED: &str = "fencing.superseded";
pub const FENCING_HANDOVER: &str = "fencing.handover";

/// The oracles of administrative operations, such as `ops.backup`. Each checks only scenarios that have its fault.
pub const ADMIN_BACKUP: &str = "admin.backup";
pub const ADMIN_SHUTDOWN: &str = "admin.shutdown";
pub const ADMIN_DRAIN: &str = "admin.drain";
pub const ADMIN_SETTINGS: &str = "admin.settings";
pub const ADMIN_STATUS: &str = "admin.status";
pub const ADMIN_COMPARE: &str = "admin.compare";
pub const ADMIN_CATCH_UP: &str = "admin.catch_up";
pub const ADMIN_BAD_START: &str = "admin.bad_start";
pub const ADMIN_DIRECTORIES: &str = "admin.directories";
pub const ADMIN_DATA_LOST: &str = "admin.data_lost";
pub const ADMIN_AUTOSCALE: &str = "admin.autoscale";
pub const ADMIN_LOAD: &str = "admin.load";

/// The oracles of `client.gateway`. They check only scenarios that have gateway clients.
pub const GATEWAY_ERROR_CODE: &str = "gateway.error_code";
pub const GATEWAY_IDEMPOTENCY: &str = "gateway.idempotency";
pub const GATEWAY_WATCH_ORDER: &str = "gateway.watch_order";
pub const GATEWAY_WATCH_LIVENESS: &str = "gateway.watch_liveness";

/// The oracles of availability during faults.
pub const AVAILABILITY_LEADER: &str = "availability.leader";
pub const AVAILABILITY_CLIENTS: &str = "availability.clients";
pub const AVAILABILITY_CATCH_UP: &str = "availability.catch_up";
/// Checks only scenarios that name it.
pub const AVAILABILITY_FAILOVER: &str = "availability.failover";
pub const AVAILABILITY_HANDOVER: &str = "availability.handover";
/// Checks only scenarios with `disk.degraded` or `net.degraded`.
pub const AVAILABILITY_PROGRESS: &str = "availability.progress";

/// The oracles of resource usage. `resource.idle` extends a run, so it checks only scenarios that name it.
pub const RESOURCE_FLOW_CONTROL: &str = "resource.flow_control";
pub const RESOURCE_LOG: &str = "resource.log";
pub const RESOURCE_SESSIONS: &str = "resource.sessions";
pub const RESOURCE_DISK: &str = "resource.disk";
pub const RESOURCE_IDLE: &str = "resource.idle";
pub const RESOURCE_RESERVE: &str = "resource.reserve";
pub const RESOURCE_SPACE: &str = "resource.space";
/// It depends on the backoff of the simulated clients, and decodes every request, so it checks only scenarios that name it.
pub const RESOURCE_RETRIES: &str = "resource.retries";

/// The oracles of `client.api` and `client.application`. By default they check only scenarios that have API clients.
pub const API_ORACLES: [&str; 5] = [KV_MODEL, API_WRITE, API_READ, API_REFUSAL, API_STATUS];
pub const KV_MODEL: &str = "kv.model";
pub const API_WRITE: &str = "api.write";
pub const API_READ: &str = "api.read";
pub const API_REFUSAL: &str = "api.refusal";
pub const API_STATUS: &str = "api.status";

/// The oracles of `client.transactions`. They check only scenarios that have this fault.
pub const TRANSACTION_ORACLES: [&str; 6] =
    [TXN_SERIALIZABLE, TXN_LOCKS_END, LEASE_NOT_EARLY, LEASE_EXPIRES, WATCH_EVENTS, VERSION_RISES];
pub const TXN_SERIALIZABLE: &str = "txn.serializable";
/// The key in a run's check counts that is 1 if its transactions showed no anomaly, but were not proved serializable.
pub const TXN_UNPROVED: &str = "txn.serializable.unproved";
pub const TXN_LOCKS_END: &str = "txn.locks_end";
pub const LEASE_NOT_EARLY: &str = "lease.not_early";
pub const LEASE_EXPIRES: &str = "lease.expires";
pub const WATCH_EVENTS: &str = "watch.events";
pub const VERSION_RISES: &str = "version.rises";

/// Each of these oracles adds its own workload to a run, so it checks only scenarios that name it. The first two need
/// `client.transactions`, and the last one needs `ops.backup`.
pub const TXN_FAIRNESS: &str = "txn.fairness";
pub const WATCH_LAST_WRITE: &str = "watch.last_write";
pub const FENCING_GUARDS: &str = "fencing.guards";
pub const ADMIN_COPIES: &str = "admin.copies";

/// Every oracle of simulated clusters. The schedulers and models (`core`, `shards`, `model`) have some of their own.
pub const ORACLES: &[Oracle] = &[
    Oracle { id: "raft.election_safety", about: "at most one leader per term", source: "Raft, figure 3" },
    Oracle {
        id: "raft.leader_append_only",
        about: "a leader never changes or removes an entry of its log",
        source: "Raft, figure 3",
    },
    Oracle {
        id: "raft.log_matching",
        about: "logs that share an entry's index and term are identical up to that entry",
        source: "Raft, figure 3",
    },
    Oracle {
        id: "raft.leader_completeness",
        about: "a committed entry is in the log of every later leader",
        source: "Raft, figure 3",
    },
    Oracle {
        id: "raft.state_machine_safety",
        about: "no two nodes commit or apply different entries at one index",
        source: "Raft, figure 3",
    },
    Oracle {
        id: "raft.commit_current_term",
        about: "a leader commits by counting replicas only for entries of its own term",
        source: "Raft, 5.4.2 and figure 8",
    },
    Oracle {
        id: "raft.vote_once",
        about: "a node votes at most once per term, and persists the vote before it responds",
        source: "Raft, 5.2",
    },
    Oracle {
        id: "raft.quorum",
        about: "a leader is elected by a quorum of voters, and non-voters never count toward a quorum",
        source: "Raft, 5.2; dissertation, 4.2.1 and 4.3",
    },
    Oracle {
        id: ADJACENT_MAJORITIES,
        about: "membership changes one step at a time, and the quorums of consecutive steps overlap",
        source: "Raft dissertation, 4.3",
    },
    Oracle {
        id: RAFT_PREMISES,
        about: "every step of a node follows the protocol's rules; a broken rule is reported under the property that depends on it",
        source: "Raft, figure 2",
    },
    Oracle {
        id: "raft.pre_vote",
        about: "a node increments its term only after winning a pre-vote or on a leadership transfer",
        source: "Raft dissertation, 9.6",
    },
    Oracle {
        id: "raft.check_quorum",
        about: "a leader steps down if it does not hear from a quorum within an election timeout",
        source: "Raft dissertation, 6.2",
    },
    Oracle {
        id: "raft.transfer",
        about: "leadership is transferred only to a member with the full log, and no proposals are accepted meanwhile",
        source: "Raft dissertation, 3.10",
    },
    Oracle {
        id: "raft.monotonic",
        about: "the term, commit index and applied index never decrease",
        source: "Raft, figure 2",
    },
    Oracle {
        id: "raft.ack_durable",
        about: "entries are durable before a follower acknowledges them or a leader counts them toward a commit",
        source: "Raft, 5.3; dissertation, 10.2.1",
    },
    Oracle {
        id: "raft.read_index",
        about: "a read reflects every entry that was committed before the read arrived",
        source: "Raft dissertation, 6.4",
    },
    Oracle {
        id: "raft.snapshot",
        about: "a snapshot equals the committed state at its index, and there is no gap between state and log",
        source: "Raft dissertation, 5",
    },
    Oracle {
        id: "ctrler.deterministic",
        about: "all controllers compute and return the same configs",
        source: "Schneider 1990; eRaft's B2 and B32",
    },
    Oracle {
        id: "ctrler.balanced",
        about: "every shard is assigned to a joined group, as evenly as pins allow",
        source: "MIT 6.824, lab 4A; eRaft's B10",
    },
    Oracle {
        id: "ctrler.minimal",
        about: "rebalancing moves as few shards as possible",
        source: "MIT 6.824, lab 4A",
    },
    Oracle {
        id: "ctrler.refused",
        about: "each config reflects its command, and an invalid command creates no config",
        source: "MIT 6.824, lab 4A; eRaft's B9, B10 and B18",
    },
    Oracle {
        id: "ctrler.linearizable",
        about: "the controllers' responses are consistent with a single order of configs",
        source: "Herlihy and Wing 1990",
    },
    Oracle {
        id: "shard.single_owner",
        about: "at most one group serves a shard and accepts its writes in any epoch",
        source: "MIT 6.824, lab 4B",
    },
    Oracle {
        id: SHARD_PREMISES,
        about: "every config and migration step follows the protocol's rules; a broken rule is reported under the property that depends on it",
        source: "MIT 6.824 lab 4",
    },
    Oracle {
        id: "shard.no_loss",
        about: "a shard's data is never lost: it arrives unchanged, and the old owner keeps it until the new one has committed it",
        source: "MIT 6.824, lab 4B, challenge 1",
    },
    Oracle {
        id: "shard.config_order",
        about: "groups adopt configs one at a time, in order",
        source: "MIT 6.824, lab 4B",
    },
    Oracle {
        id: "shard.no_leak",
        about: "after migrations finish, each store holds exactly the shards that its group owns",
        source: "MIT 6.824, lab 4B, challenge 1",
    },
    Oracle {
        id: FENCING_FOREIGN,
        about: "nodes of two clusters accept no messages from each other, and neither fences the other",
        source: "etcd's cluster ID check",
    },
    Oracle {
        id: FENCING_SUPERSEDED,
        about: "after a forced recovery, old members that reach the survivor or the controllers stop serving, durably; a second \
                recovered copy ends no leases or transactions",
        source: "this project's recovery epochs",
    },
    Oracle {
        id: FENCING_HANDOVER,
        about: "only the epoch of a group that the controllers record receives or hands over shards",
        source: "this project's recovery epochs",
    },
    Oracle {
        id: FENCING_GUARDS,
        about: "a node refuses each request with a wrong role, cluster or epoch, also while the controllers are unreachable",
        source: "this project's docs/operate/SECURITY.md and TROUBLESHOOTING.md",
    },
    Oracle {
        id: ADMIN_BACKUP,
        about: "a backup restores each shard as of one log index, with its times to live and every write acknowledged before the save",
        source: "this project's docs/operate/BACKUP.md",
    },
    Oracle {
        id: ADMIN_COPIES,
        about: "increments and exports keep the remaining times to live, and a restore into a used cluster changes only its own keys",
        source: "this project's docs/operate/BACKUP.md",
    },
    Oracle {
        id: ADMIN_SHUTDOWN,
        about: "a graceful shutdown transfers leadership, flushes the applied state and ends in time",
        source: "this project's docs/operate/OPERATIONS.md",
    },
    Oracle {
        id: ADMIN_DRAIN,
        about: "a node gives up leadership while it is drained, and can keep it afterwards",
        source: "this project's docs/operate/OPERATIONS.md",
    },
    Oracle {
        id: ADMIN_SETTINGS,
        about: "valid live settings take effect immediately, and invalid ones are rejected without effect",
        source: "this project's docs/reference/SETTINGS.md",
    },
    Oracle {
        id: ADMIN_STATUS,
        about: "a status describes a state that its node was in, and invalid admin requests change nothing",
        source: "this project's proto/admin.proto",
    },
    Oracle {
        id: ADMIN_COMPARE,
        about: "a consistency check reports the true checksums, and repairs exactly the corrupt replicas",
        source: "this project's docs/operate/TROUBLESHOOTING.md",
    },
    Oracle {
        id: ADMIN_CATCH_UP,
        about: "a member catches up after its disk was replaced with an empty one or an older copy",
        source: "this project's docs/internals/DESIGN_MEMBERSHIP.md",
    },
    Oracle {
        id: ADMIN_BAD_START,
        about: "a node refuses a data directory that is not its own or has a damaged log, and survives the loss of its state",
        source: "this project's docs/operate/TROUBLESHOOTING.md",
    },
    Oracle {
        id: ADMIN_DIRECTORIES,
        about: "after directories are wiped, copied, restored or moved, all members are ready and equal, no write has reached a copy's original, and no write after a restore is lost",
        source: "this project's docs/internals/DESIGN_MEMBERSHIP.md",
    },
    Oracle {
        id: ADMIN_DATA_LOST,
        about: "a shard group with empty disks serves nothing until it is started with --data-lost",
        source: "this project's docs/operate/RECOVERY.md",
    },
    Oracle {
        id: ADMIN_AUTOSCALE,
        about: "the autoscaler and the rebalancer act only on their preconditions, leave no needed group stopped, and settle under a steady load",
        source: "this project's docs/operate/AUTOSCALING.md",
    },
    Oracle {
        id: ADMIN_LOAD,
        about: "the load that the autoscaler measures agrees with the requests that each kind of client has made",
        source: "this project's docs/operate/AUTOSCALING.md",
    },
    Oracle {
        id: "kv.exactly_once",
        about: "a request (session, sequence number) is applied at most once, even across shard migrations",
        source: "Raft dissertation, 6.3",
    },
    Oracle {
        id: "kv.linearizable",
        about: "the client history is linearizable",
        source: "Herlihy and Wing 1990",
    },
    Oracle {
        id: "kv.durability",
        about: "every acknowledged write is readable at the end",
        source: "Raft, 5.3: what is committed is never lost",
    },
    Oracle {
        id: "kv.replicas_equal",
        about: "replicas at the same applied index hold the same state, and their disks match their state hashes",
        source: "Schneider 1990",
    },
    Oracle {
        id: KV_MODEL,
        about: "each command changes keys, sessions and idempotency records exactly as a reference model does",
        source: "this project's protocol, proto/kv.proto",
    },
    Oracle {
        id: API_WRITE,
        about: "a write returns the result that it has in the log, is executed at most once, and has no effect if refused",
        source: "Raft dissertation, 6.3",
    },
    Oracle {
        id: API_READ,
        about: "a get or scan returns exactly the values that its keys had during the call; a stale one, at any earlier time",
        source: "Herlihy and Wing 1990",
    },
    Oracle {
        id: API_REFUSAL,
        about: "size limits, the quota and the rate limit reject exactly the requests that exceed them",
        source: "this project's error codes",
    },
    Oracle {
        id: API_STATUS,
        about: "a node's status reports the bytes, keys and sessions that its log adds up to",
        source: "this project's API, proto/admin.proto",
    },
    Oracle {
        id: TXN_SERIALIZABLE,
        about: "transactions and single-key operations are atomic and strictly serializable, with the results of a reference model",
        source: "Adya 1999; Kingsbury and Alvaro 2020",
    },
    Oracle {
        id: TXN_LOCKS_END,
        about: "once faults stop, all locks and decisions of transactions are removed without the help of clients",
        source: "this project's docs/internals/DESIGN_TRANSACTIONS.md",
    },
    Oracle {
        id: TXN_FAIRNESS,
        about: "waiters get a lock in the order of their arrival, and contending transactions starve no request and no expiry",
        source: "this project's docs/develop/APPLICATIONS.md",
    },
    Oracle {
        id: LEASE_NOT_EARLY,
        about: "no lease or key expires before its time to live, counted from the sending of its last renewal",
        source: "Gray and Cheriton 1989",
    },
    Oracle {
        id: LEASE_EXPIRES,
        about: "leases and keys expire within a bound that failovers do not restart, and no key outlives its lease",
        source: "this project's docs/internals/DESIGN_TRANSACTIONS.md",
    },
    Oracle {
        id: WATCH_EVENTS,
        about: "a prefix watch delivers each write once and in order, or reports that events are gone",
        source: "etcd's watch guarantees",
    },
    Oracle {
        id: WATCH_LAST_WRITE,
        about: "every kind of write reaches all watches of its key promptly, without a later write, and a partitioned watch ends",
        source: "this project's docs/develop/APPLICATIONS.md",
    },
    Oracle {
        id: VERSION_RISES,
        about: "a key's versions rise strictly, across deletions, migrations and restores",
        source: "this project's docs/internals/DESIGN_TRANSACTIONS.md",
    },
    Oracle {
        id: GATEWAY_ERROR_CODE,
        about: "a gateway's status agrees with its error code, and only a write can have an unknown outcome",
        source: "this project's API, proto/api.proto",
    },
    Oracle {
        id: GATEWAY_IDEMPOTENCY,
        about: "a retry with the same idempotency key is not executed, at any node and after any shard migration",
        source: "the IETF draft of the Idempotency-Key header",
    },
    Oracle {
        id: GATEWAY_WATCH_ORDER,
        about: "a watch starts with the current value, and delivers only values that the key had, in order",
        source: "etcd's watch guarantees",
    },
    Oracle {
        id: GATEWAY_WATCH_LIVENESS,
        about: "a watch survives failover and shard migration, and delivers the key's final value",
        source: "this project's API, proto/api.proto",
    },
    Oracle {
        id: AVAILABILITY_LEADER,
        about: "a leader with a healthy majority stays leader unless it is transferred or removed",
        source: "Raft dissertation, 4.2.3 and 9.6",
    },
    Oracle {
        id: AVAILABILITY_CLIENTS,
        about: "a leader with a healthy majority serves its clients in time, on every shard that is not migrating",
        source: "Raft, 2: a minority of slow servers does not affect performance",
    },
    Oracle {
        id: AVAILABILITY_CATCH_UP,
        about: "a follower that is healthy again reconnects and applies the committed entries in time",
        source: "Raft, 5.5",
    },
    Oracle {
        id: AVAILABILITY_FAILOVER,
        about: "when a leader's process is killed in a healthy group, a successor commits without an election timeout",
        source: "this project's docs/internals/DESIGN_RAFT.md",
    },
    Oracle {
        id: AVAILABILITY_HANDOVER,
        about: "without faults, a migrating shard is frozen only briefly, after its bulk has been copied",
        source: "pre-copy migration: downtime does not depend on the size of the data",
    },
    Oracle {
        id: AVAILABILITY_PROGRESS,
        about: "while disks or links stay slow, elections, clients, leases and migrations finish, as fast as a healthy majority if there is one",
        source: "Lu et al., One-Size-Fits-None (NSDI 2025)",
    },
    Oracle {
        id: RESOURCE_FLOW_CONTROL,
        about: "a leader keeps its limits on appends, proposals and reads, and sends no needless snapshot",
        source: "this project's settings",
    },
    Oracle {
        id: RESOURCE_LOG,
        about: "a log above its size limit is compacted, to about half of the limit",
        source: "Raft, 7; this project's settings",
    },
    Oracle {
        id: RESOURCE_RESERVE,
        about: "a group stores no more keys once its leader knows that no quorum has disk space above the reserve",
        source: "this project's settings",
    },
    Oracle {
        id: RESOURCE_SPACE,
        about: "snapshots and migrations complete if they fit on a small disk, and otherwise cost no disk, no state and no shard",
        source: "this project's docs/operate/CAPACITY.md",
    },
    Oracle {
        id: RESOURCE_RETRIES,
        about: "a client or a migration repeats a request only as often as its backoff allows",
        source: "this project's settings",
    },
    Oracle {
        id: DRIVER_PREMISES,
        about: "a replica keeps its rules for compaction, backpressure, the election timer and the replacement of a disk",
        source: "this project's design of the driver",
    },
    Oracle {
        id: BOUNDARY_PREMISES,
        about: "each Raft effect, read, step of a transaction or a migration, and outcome of a write is right at the moment when it is claimed",
        source: "this project's design notes",
    },
    Oracle {
        id: RESOURCE_SESSIONS,
        about: "only idle sessions are evicted, sessions and their stored replies stay within their limits, and reads store nothing",
        source: "Raft dissertation, 6.3",
    },
    Oracle {
        id: RESOURCE_DISK,
        about: "a running node keeps no obsolete state store or compacted log entry on its disk",
        source: "Raft, 7",
    },
    Oracle {
        id: RESOURCE_IDLE,
        about: "an idle cluster releases its tasks, connections, queues and stores, and sends only heartbeats",
        source: "eRaft's B5: an idle node must not spin",
    },
    Oracle {
        id: "sim.liveness",
        about: "once faults stop, a leader is elected and operations are acknowledged",
        source: "Raft, 5.6: a leader is elected once the timing requirement holds",
    },
    Oracle {
        id: SCRIPT,
        about: "every step of the scenario's script succeeds within its limits",
        source: "the scenario itself",
    },
    Oracle {
        id: "sim.exit",
        about: "no node exits unexpectedly, unless its disk failed",
        source: "eRaft's B4: a node exits only on a disk failure",
    },
    Oracle { id: "sim.panic", about: "no node panics", source: "none: a panic is a bug" },
    Oracle {
        id: "sim.no_lost_wakeup",
        about: "no task hangs forever because of a lost wakeup",
        source: "none: every deadline must fire",
    },
];

/// The key under which a run's check counts include the number of occasions on which `oracle` might have applied.
pub fn occasions_key(oracle: &str) -> String {
    format!("{oracle}.occasions")
}

/// The prefix of the keys of [`overtaking_key`].
pub const OVERTAKING: &str = "overtaking.";

/// The key under which a run's check counts include how often an `event` has overtaken a task that was parked at `point`.
pub fn overtaking_key(point: &str, event: &str) -> String {
    format!("{OVERTAKING}{point}/{event}")
}

/// Every id.
pub fn ids() -> impl Iterator<Item = &'static str> {
    ORACLES.iter().map(|oracle| oracle.id)
}
