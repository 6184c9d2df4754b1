//! The scenario file as a type. The parser and the editor schema are both derived from it.

use std::collections::BTreeMap;

use super::Step;
use super::fault::Trigger;
use super::parameters::TIME_MS_MAX;
#[cfg(test)]
use super::parameters::{AT_MS, DURATION_MS, MEAN_INTERVAL_MS, WITHIN_MS};
#[cfg(test)]
use super::schema::{catalogues as schema, transforms::of, transforms::without_default};
use super::setting::{Setting, section};
use super::values::{Latency, Later, OneOrMany, Rate, Within, table};

table! {
    /// A scenario of eraft-sim: the cluster, workload, faults and checks of a run. Every key has a default.
    #[cfg_attr(test, schemars(title = "eraft scenario"))]
    pub(super) struct File {
        /// The scenario's name. Defaults to the file name.
        name: Option<String>,
        /// A one-line description.
        about: String,
        /// Each seed draws a few workloads, operators' actions and faults, and the settings that this file leaves open.
        compose: bool,
        /// The cluster's groups and limits.
        cluster: ClusterSettings,
        /// The client workload.
        workload: WorkloadSettings,
        /// Controller clients that add and remove groups and move shards.
        operators: OperatorsSettings,
        /// The network without faults.
        network: NetworkSettings,
        /// The disks without faults.
        disk: DiskSettings,
        /// How long the phases of a run last.
        phases: PhasesSettings,
        /// Faults at fixed times or after triggers.
        faults: Option<Later<Vec<TimedTable>>>,
        /// Faults at random times, with a different schedule for each seed.
        random_faults: Option<Later<RandomTable>>,
        /// Rare but legal behaviour that the simulator forces inside of the product.
        buggify: Option<BuggifyTable>,
        steps: Option<Later<Vec<Step>>> [with = "schema::Steps"],
        /// The oracles to check.
        checks: ChecksTable,
        /// Switches for the parts of the protocol that basic Raft lacks. All are on by default, as in production.
        protocol: ProtocolTable,
        /// Settings of single nodes, as in `n1.disk.latency_ms = 20`.
        node: BTreeMap<String, NodeTable>,
        /// The experiment that `cargo sim sweep` runs. Other commands ignore this table.
        sweep: SweepTable,
    }
}

pub(super) type ElectionTimeoutMax = Within<10, 120_000>;

section! {
    /// The cluster's groups and limits.
    Cluster, ClusterSettings, "cluster" {
        /// Members of the group, or of each of the groups that serve shards.
        nodes: u64 = 3, 1 => 9;
        /// Number of controllers. With 0, the cluster is a single standalone group.
        ctrlers: u64 = 0, 0 => 9;
        /// Number of groups that serve shards. With 0, only the controllers run.
        groups: u64 = 0, 0 => 8;
        /// Number of groups that have joined when the clients start, capped at the number of groups.
        joined: u64 = 8, 0 => 8;
        /// Shards of the store.
        shards: u64 = 10, 1 => 4_096;
        /// The shortest election timeout. A follower waits for its leader between this and `election_timeout_max_ms`.
        election_timeout_ms: u64 = 300, 10 => 60_000;
        /// The time between a leader's heartbeats.
        heartbeat_ms: u64 = 50, 5 => 10_000;
        /// Reconnect to a peer that has been silent for this long.
        peer_silence_ms: u64 = 1_000, 50 => 60_000;
        /// The log in memory is compacted once it holds this many bytes.
        log_bytes_max: u64 = 64 << 20, 256 => 1 << 32;
        /// The size of one snapshot chunk.
        snapshot_chunk_bytes: u64 = 64 << 10, 64 => 2 << 20;
        /// Maximum entries per AppendEntries request.
        append_entries_max: u64 = 1_024, 1 => 100_000;
        /// Maximum bytes per AppendEntries request.
        append_bytes_max: u64 = 1 << 20, 64 => 4 << 20;
        /// Maximum in-flight AppendEntries requests per follower.
        appends_in_flight_max: u64 = 64, 1 => 10_000;
        /// Proposals are refused above this many uncommitted bytes.
        uncommitted_bytes_max: u64 = 64 << 20, 1_024 => 1 << 32;
        /// Proposals are refused above this many uncommitted entries.
        uncommitted_entries_max: u64 = 128 << 10, 1 => 1 << 32;
        /// Applied state is flushed at least this often.
        apply_flush_ms: u64 = 100, 1 => 60_000;
        /// Applied state is flushed once it holds this many bytes.
        apply_overlay_bytes_max: u64 = 8 << 20, 64 => 1 << 32;
        /// Maximum client sessions per group.
        sessions_max: u64 = 10_000, 1 => 1_000_000;
        /// A session is evicted only if it was idle for at least this long.
        session_idle_ms: u64 = 3_600_000, 1 => 86_400_000;
        /// A session is evicted only if it was also idle for this many committed entries.
        session_idle_entries: u64 = 10_000, 1 => 1_000_000;
        /// Spare nodes per group, which are not members until `ops.members` adds them.
        spares: u64 = 0, 0 => 6;
        /// The state size in bytes at which the group rejects all writes except deletes. 0 means no limit.
        quota_bytes: u64 = 0, 0 => 1 << 40;
    } fixed {
        /// The longest election timeout. Defaults to twice `election_timeout_ms`.
        election_timeout_max_ms: Option<ElectionTimeoutMax>;
    }
}

section! {
    /// The client workload.
    Workload, WorkloadSettings, "workload" {
        /// Number of clients.
        clients: u64 = 3, 0 => 64;
        /// Maximum operations per client during the fault phase.
        operations: u64 = 500, 0 => 100_000;
        /// Operations of each client after the faults.
        liveness_operations: u64 = 10, 1 => 10_000;
        /// Number of keys.
        keys: u64 = 10, 1 => 100_000;
        /// Private keys per client. With 0, all clients share all keys.
        own_keys: u64 = 0, 0 => 1_000;
        /// The exponent of the keys' popularity; 0 is uniform.
        skew: f64 = 0.0, 0.0 => 4.0;
        /// The size of written values.
        value_bytes: u64 = 16, 1 => 1 << 20;
        /// The mean pause before an operation. Unless this is 0, each pause takes at least 1 ms.
        think_ms: u64 = 20, 0 => 60_000;
        /// Concurrent operations per client.
        pipeline: u64 = 1, 1 => 64;
        /// The deadline of an operation.
        deadline_ms: u64 = 3_000, 10 => 600_000;
        /// Number of node addresses that a client is given. It learns the others from redirects.
        addresses: u64 = 9, 1 => 9;
        /// Weight of reads.
        get: u64 = 40, 0 => 1_000;
        /// Weight of writes.
        put: u64 = 30, 0 => 1_000;
        /// Weight of appends.
        append: u64 = 15, 0 => 1_000;
        /// Weight of deletes.
        delete: u64 = 5, 0 => 1_000;
        /// Weight of compare-and-sets.
        cas: u64 = 10, 0 => 1_000;
    } fixed {
        /// Makes the clients open-loop: together they start this many operations a second on average, without waiting for earlier ones. `think_ms` and `pipeline` then apply only after the faults, and `operations` defaults to enough for `safety_ms`.
        arrivals_per_second: Option<Rate>;
    }
}

section! {
    /// The network without faults.
    Network, NetworkSettings, "network" {
        /// The minimum one-way latency of a message. A single value may be a fraction, such as 0.2.
        latency_ms: u64 = 1, 0 => 10_000;
        /// The scale of the random latency that is added to each message: half of this on average, and at most ten times this.
        jitter_ms: u64 = 4, 0 => 10_000;
        /// The fraction of the messages of nodes and clients that is lost; after the fault phase, at most 0.02. Handshakes and snapshots are exempt.
        loss: f64 = 0.0, 0.0 => 0.9;
        /// The fraction of peer messages that is duplicated, throughout the run.
        duplicate: f64 = 0.0, 0.0 => 0.9;
        /// The fraction of the messages of nodes and clients that is held back, so that later ones can overtake it.
        reorder: f64 = 0.0, 0.0 => 0.9;
        /// How much a stream buffers before its sender blocks.
        buffer_bytes: u64 = 1 << 20, 1_024 => 1 << 30;
    } fixed {
        /// The nodes and clients of each region, as in `east = ["n1", "c1"]`.
        regions: BTreeMap<String, OneOrMany>;
        /// The minimum one-way latency in milliseconds between two regions, nodes or clients, as in `east.west = 35`.
        links: BTreeMap<String, BTreeMap<String, Latency>>;
        /// The milliseconds until the peers of a killed process see their connections reset. By default, nodes see it immediately, and clients after a random 1 to 50.
        reset_ms: Option<Latency>;
    }
}

section! {
    /// The disks without faults.
    Disk, DiskSettings, "disk" {
        /// The minimum latency of a synced write; 0 means 0.05. A single value may be a fraction. Each MB takes 5 ms more.
        latency_ms: u64 = 1, 0 => 10_000;
        /// The scale of the random latency that is added to each write: half of this on average, and at most ten times this.
        jitter_ms: u64 = 2, 0 => 10_000;
    }
}

section! {
    /// How long the phases last.
    Phases, PhasesSettings, "phases" {
        /// The duration of the fault phase, in which the workload runs under faults.
        safety_ms: u64 = 10_000, 0 => 36_000_000;
        /// The duration of the workload after the faults have stopped.
        liveness_ms: u64 = 3_000, 0 => 36_000_000;
        /// A leader must be elected within this many election timeouts after the faults have stopped.
        leader_timeouts: u64 = 20, 1 => 1_000;
        /// Every shard must be served by its owner within this time after the faults have stopped.
        settle_ms: u64 = 30_000, 100 => 3_600_000;
        /// New operations must be acknowledged within this time after the faults have stopped.
        acknowledge_ms: u64 = 30_000, 100 => 3_600_000;
    } fixed {
        /// Which nodes of a group become healthy after the faults; defaults to all if the scenario has `steps`.
        heal: Option<Heal>;
        /// The earliest start of a sweep's measurements. They also wait until each group has had a leader, and a client an acknowledgement.
        measure_from_ms: Option<Within<0, TIME_MS_MAX>>;
    }
}

section! {
    /// Operators, which send commands to controllers while faults happen. In a cluster without groups they are the only
    /// clients.
    Operators, OperatorsSettings, "operators" {
        /// How many.
        operators: u64 = 0, 0 => 16;
        /// Commands of each while faults happen, at most.
        commands: u64 = 100, 0 => 100_000;
        /// Commands of each after the faults.
        liveness_commands: u64 = 5, 1 => 1_000;
        /// The mean pause before a command.
        think_ms: u64 = 100, 0 => 60_000;
        /// How long a command may take.
        deadline_ms: u64 = 3_000, 10 => 600_000;
        /// The groups that commands name: so many, from g100 on.
        names: u64 = 6, 1 => 100;
        /// Weight of joins.
        joins: u64 = 25, 0 => 1_000;
        /// Weight of leaves.
        leaves: u64 = 20, 0 => 1_000;
        /// Weight of moves, which pin a shard.
        moves: u64 = 15, 0 => 1_000;
        /// Weight of the ends of pins.
        unpins: u64 = 10, 0 => 1_000;
        /// Weight of rollbacks to an earlier placement.
        rollbacks: u64 = 5, 0 => 1_000;
        /// Weight of questions.
        queries: u64 = 25, 0 => 1_000;
    }
}

/// Which nodes work again after the faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
#[serde(rename_all = "snake_case")]
pub enum Heal {
    /// A random majority; the others stay down, partitioned or slow permanently.
    Majority,
    /// All nodes.
    All,
}

table! {
    /// A fault at a fixed time or after a trigger.
    #[cfg_attr(test, schemars(transform = schema::parameters_by_action))]
    pub(super) struct TimedTable {
        /// The fault.
        action: Option<String> [with = "schema::FaultId"],
        at_ms: Option<Setting<u64>> [transform = of(AT_MS), transform = without_default],
        /// The trigger: fire the next time this event occurs on a node.
        after: Option<Trigger>,
        within_ms: Option<Setting<u64>> [transform = of(WITHIN_MS)],
        target: OneOrMany [with = "schema::Targets"],
    }

    #[cfg_attr(test, schemars(transform = schema::table_per_fault))]
    pub(super) struct RandomTable {
        /// Faults that may happen; `net.*` selects a group. Defaults to `*`.
        kinds: Option<OneOrMany> [with = "schema::OneOrManyOf<schema::FaultPattern>"],
        /// Each run has a random half of the kinds (swarm testing).
        subset: bool,
        mean_interval_ms: Option<Setting<u64>> [transform = of(MEAN_INTERVAL_MS)],
        duration_ms: Option<Setting<u64>> [transform = of(DURATION_MS)],
    }

    /// The table of one kind in `[random_faults]`.
    pub(super) struct KindTable {
        mean_interval_ms: Option<Setting<u64>> [with = "schema::MeanIntervalMs"],
        target: OneOrMany [with = "schema::Targets"],
        after: Option<OneOrMany> [with = "schema::AfterOrTime"],
        within_ms: Option<Setting<u64>> [with = "schema::WithinMs"],
        twice: Option<Setting<f64>> [transform = of(super::parameters::TWICE)],
    }

    pub(super) struct BuggifyTable {
        /// The buggify points to enable; `driver.*` selects a group. Defaults to all but `limits.*`.
        points: Option<OneOrMany> [with = "schema::OneOrManyOf<schema::PointPattern>"],
        share: Option<Setting<f64>> [transform = of(super::buggify::SHARE)],
        chance: Option<Setting<f64>> [transform = of(super::buggify::chance())],
    }

    pub(super) struct ChecksTable {
        /// Check only these oracles. Defaults to all that apply to the cluster.
        oracles: Option<OneOrMany> [with = "schema::OneOrManyOf<schema::OracleId>"],
        /// Also check these oracles, which are off by default.
        also: OneOrMany [with = "schema::OneOrManyOf<schema::OracleId>"],
        /// Skip these oracles.
        skip: OneOrMany [with = "schema::OneOrManyOf<schema::OracleId>"],
    }

    pub(super) struct ProtocolTable {
        /// A node asks whether it could win before it starts an election.
        pre_vote: Option<bool>,
        /// A leader steps down if it has not heard from a majority for an election timeout.
        check_quorum: Option<bool>,
        /// A node that hears from a leader votes for no other candidate.
        leader_stickiness: Option<bool>,
        /// A shard is served while it is copied. Otherwise it is frozen for its whole migration.
        live_migration: Option<bool>,
        /// A number that your own change to the protocol can read, so that a sweep compares its values. eraft itself ignores it.
        knob: Option<Within<0, { u32::MAX as u64 }>>,
    }

    pub(super) struct NodeTable {
        /// The node's timers.
        cluster: NodeTimers,
        /// The node's disk.
        disk: NodeDisk,
        /// The node's links.
        network: NodeLinks,
    }

    pub(super) struct NodeTimers {
        /// Its shortest election timeout.
        election_timeout_ms: Option<Within<10, 60_000>>,
        /// Its longest election timeout.
        election_timeout_max_ms: Option<ElectionTimeoutMax>,
        /// The time between its heartbeats while it leads.
        heartbeat_ms: Option<Within<5, 10_000>>,
    }

    pub(super) struct NodeDisk {
        /// The minimum latency of a synced write.
        latency_ms: Option<Latency>,
        /// The scale of the random latency that is added to each write.
        jitter_ms: Option<Latency>,
    }

    pub(super) struct NodeLinks {
        /// The minimum one-way latency of its links.
        latency_ms: Option<Latency>,
    }

    pub struct SweepTable {
        /// The number of seeds for each variant, unless `--seeds` is given.
        seeds: Option<u64>,
        /// The columns that the terminal compares, unless `--metric` is given.
        metrics: Vec<String>,
        /// The variants of the scenario to compare.
        variants: Vec<VariantTable>,
    }

    pub struct VariantTable {
        /// Its label in tables and plots. Defaults to its settings.
        name: Option<String>,
        /// The settings that it overrides, as in `set.cluster.nodes = 5`.
        set: toml::Table [with = "schema::AnyTable"],
        /// Published values to show beside ours, as in `published.leaderless_ms = { mean = 475 }`. The statistics are `median`, `mean`, `p90`, `p99`, `p999` and `max`.
        published: toml::Table [with = "schema::AnyTable"],
    }
}
