//! The settings of the nodes. Each field of the product's options is listed with its source or with the reason why it is fixed, so
//! a new one does not compile until it has either.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use eraft_base::limits::Limit;
use eraft_base::types::NodeId;
use eraft_machine::ctrler::{CtrlerLimits, CtrlerMachine};
use eraft_machine::kv::{KvLimits, KvMachine};
use eraft_machine::session::SessionLimits;
use eraft_node::replica::{Identity, Options, Service};
use eraft_node::service::gateway::GatewayOptions;
use eraft_node::service::node::{Asked, NodeOptions};
use eraft_node::service::shardkv::{GroupOptions, LiveMigration, MigrationOptions};
use eraft_raft as raft;
use eraft_sim_plan::scenario::places::{self, Place};

use super::World;

/// The times of a group's worker: how often it asks for configs linearizably, how long it waits for another group, and
/// how long it pauses after a failure. They are shorter than in a real cluster, as all times of a run are.
const CONFIG_POLL_MS: u64 = 1_000;
const CALL_TIMEOUT_MS: u64 = 1_000;
const BACKOFF_MS: (u64, u64) = (20, 500);
/// How often the worker looks for tasks: the first value if entries were applied, the second in any case.
const LOOK_MS: (u64, u64) = (20, 300);
/// The pauses between the connection attempts of a node that lists only itself, and in a group that begins with one member.
pub(super) const SOLE_VOTER_BACKOFF_MS: (u64, u64) = (50, 150);

impl World {
    pub(super) fn node_options(
        &self,
        place: Place,
        id: NodeId,
        nodes: &BTreeMap<NodeId, SocketAddr>,
    ) -> NodeOptions {
        let cluster = &self.plan.configuration.cluster;
        let bytes = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
        let cluster_id = "simulated".to_owned();
        let service = match place {
            Place::Alone => Service::Kv,
            Place::Ctrlers => Service::Ctrler,
            Place::Group(group) => Service::Shard(group),
        };
        let identity = Identity { cluster_id, service, id, nodes: nodes.clone() };
        let (core, usual) = (raft::Config::new(id), Options::default());
        // An only voter waits for claims for as long as its peers pause between two attempts. The default would take half of a dense run.
        let has_sole_voter = self.first_members(place).len() == 1;
        let reconnect_backoff_ms =
            if has_sole_voter { SOLE_VOTER_BACKOFF_MS } else { usual.reconnect_backoff_ms };
        NodeOptions {
            raft: raft::Config {
                append_entries_max: bytes(cluster.append_entries_max),
                append_bytes_max: bytes(cluster.append_bytes_max),
                window: raft::Window { appends_max: bytes(cluster.appends_in_flight_max), ..core.window },
                uncommitted_bytes_max: bytes(cluster.uncommitted_bytes_max),
                uncommitted_entries_max: cluster.uncommitted_entries_max,
                mutants: self.mutants,
                ..core
            },
            replica: Options {
                heartbeat_ms: self
                    .model
                    .nodes
                    .get(&id)
                    .and_then(|own| own.heartbeat_ms)
                    .unwrap_or(cluster.heartbeat_ms),
                election_timeout_ms: self.model.election_timeout_ms_of(id, cluster),
                apply_flush_ms: cluster.apply_flush_ms,
                apply_overlay_bytes_max: bytes(cluster.apply_overlay_bytes_max),
                log_bytes_max: bytes(cluster.log_bytes_max),
                peer_silence_ms: cluster.peer_silence_ms,
                reconnect_backoff_ms,
                snapshot_chunk_bytes_max: bytes(cluster.snapshot_chunk_bytes),
                quota_bytes: cluster.quota_bytes,
                snapshot_hold_ms: Limit::SnapshotHold.of(usual.snapshot_hold_ms),
                compare_every_ms: Limit::CompareInterval.lowered().map_or(0, u64::from),
                inbox_batch_max: Limit::InboxBatch.of(usual.inbox_batch_max),
                peer_queue_capacity: Limit::PeerQueue.of(usual.peer_queue_capacity),
                snapshot_silence_ms: Limit::SnapshotSilence.of(usual.snapshot_silence_ms),
                // Runs with API clients lower it.
                reads_max: usual.reads_max,
                // The point driver.full_inbox has the effect of a small one.
                inbox_capacity: usual.inbox_capacity,
                // A lower limit would lock out the clients of the final checks.
                client_streams_max: usual.client_streams_max,
                // The bounds of the availability oracles assume it.
                connect_timeout_ms: usual.connect_timeout_ms,
                // It only replaces the default of `log_bytes_max`.
                default_log_bytes_max: usual.default_log_bytes_max,
            },
            identity,
        }
    }

    fn session_limits(&self) -> SessionLimits {
        let cluster = &self.plan.configuration.cluster;
        SessionLimits {
            sessions_max: cluster.sessions_max,
            session_idle_ms: cluster.session_idle_ms,
            session_idle_entries: cluster.session_idle_entries,
            ..SessionLimits::default()
        }
    }

    pub(crate) fn kv_machine(&self, id: NodeId) -> KvMachine {
        let limits = KvLimits { sessions: self.session_limits(), ..KvLimits::default() };
        let limits = self.limits_of(id, limits);
        KvMachine::new(limits, self.mutants.in_process(id.0))
            .expect("the scenario's bounds are the machine's")
    }

    pub(super) fn group_options(&self, node: NodeOptions) -> GroupOptions {
        let ctrlers = self.nodes_of(Place::Ctrlers).into_iter().map(|id| (id, places::address(id))).collect();
        let limits = KvLimits { sessions: self.session_limits(), ..KvLimits::default() };
        let limits = self.limits_of(node.identity.id, limits);
        let usual = MigrationOptions::default();
        let migration = MigrationOptions {
            config_poll_ms: CONFIG_POLL_MS,
            call_timeout_ms: CALL_TIMEOUT_MS,
            backoff_ms: BACKOFF_MS,
            look_ms: LOOK_MS,
            errands_per_source_max: Limit::MigrationTasks.of(usual.errands_per_source_max),
            pull_bytes_per_second_max: Limit::PullRate.of(usual.pull_bytes_per_second_max),
        };
        GroupOptions { node, limits, ctrlers, migration }
    }

    /// `process` is a number that no other start of any node has.
    pub(super) fn ctrler_machine(&self, process: u64) -> CtrlerMachine {
        let history_configs = Limit::ConfigHistory.of(CtrlerLimits::default().history_configs);
        let limits = CtrlerLimits { sessions: self.session_limits(), history_configs };
        CtrlerMachine::new(limits, self.mutants.in_process(process))
    }

    /// Completes the options of the command line, of which the run has `asked` for some.
    pub(super) fn asked(&self, asked: Asked) -> Asked {
        let usual = GatewayOptions::default();
        let gateway = GatewayOptions {
            requests_max: Limit::GatewayRequests.of(usual.requests_max),
            // A node takes these from its state machine.
            key_bytes_max: usual.key_bytes_max,
            value_bytes_max: usual.value_bytes_max,
            // A request beyond this limit is refused like one beyond `requests_max`.
            write_bytes_max: usual.write_bytes_max,
            // gateway.watch_liveness expects every watch to be accepted.
            watches_max: usual.watches_max,
            // Only the production build serves HTTP.
            allowed_hosts: usual.allowed_hosts,
        };
        let live_migration = match Limit::MigrationDuty.lowered() {
            _ if self.model.has_blocking_migration => LiveMigration::new(false, 100),
            Some(percent) => LiveMigration::new(true, percent.into()),
            None => LiveMigration::default(),
        };
        // Operators' actions set the first three, and `client.api` the next.
        let Asked { listen, data_lost, controls, rate_limiter, .. } = asked;
        Asked {
            listen,
            data_lost,
            controls,
            rate_limiter,
            // An added member gets the group's list instead. Only `ops.directories` uses the flag.
            joins: false,
            gateway,
            live_migration: Arc::new(live_migration),
        }
    }
}
