//! Configures the nodes of a run with API clients. The settings apply from the start, whenever the clients switch.

use std::num::NonZeroU32;
use std::sync::Arc;

use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_machine::application::ApplicationMachine;
use eraft_machine::kv::KvLimits;
use eraft_machine::session::SessionLimits;
use eraft_node::observe::Observer;
use eraft_node::service::RateLimiter;
use eraft_node::service::node::{self, Asked, Node, NodeError, NodeOptions};
use eraft_proto::kv as pb;
use eraft_sim_plan::scenario::Action;
use eraft_sim_pure::reference::application::Shelf;
use eraft_storage::Volume;

use crate::world::World;
use crate::world::nodes::Reached;

/// Nodes with an even ID allow keys and values that are this much larger, as during a rolling change of the settings.
pub const SLACK_BYTES: u64 = 2;

/// The limits that every node enforces.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub key_bytes_max: u64,
    pub value_bytes_max: u64,
    pub session_window: u64,
    /// The per-client rate limit; 0 means none.
    pub requests_per_second: u64,
}

/// The limits that the clients of a custom state machine keep to. Its nodes have the default limits.
const OF_APPLICATIONS: Limits =
    Limits { key_bytes_max: 16, value_bytes_max: 48, session_window: 64, requests_per_second: 0 };

impl World {
    /// Returns the limits that the plan sets, or `None` if it has no API clients.
    pub fn api_limits(&self) -> Option<Limits> {
        if self.runs_application() {
            return Some(OF_APPLICATIONS);
        }
        self.plan.faults.iter().find_map(|fault| match fault.action {
            Action::ClientApi { key_bytes_max, value_bytes_max, session_window, requests_per_second } => {
                let requests_per_second = if self.is_sharded() { 0 } else { requests_per_second };
                Some(Limits { key_bytes_max, value_bytes_max, session_window, requests_per_second })
            }
            _ => None,
        })
    }

    pub fn runs_application(&self) -> bool {
        self.plan.faults.iter().any(|fault| fault.action == Action::ClientApplication)
    }

    /// Returns the limits of `node`, which are `usual` in a run without API clients.
    pub(crate) fn limits_of(&self, node: NodeId, usual: KvLimits) -> KvLimits {
        let Some(limits) = self.api_limits() else { return usual };
        let bytes = |max: u64| (max + if node.0.is_multiple_of(2) { SLACK_BYTES } else { 0 }) as usize;
        KvLimits {
            key_bytes_max: bytes(limits.key_bytes_max),
            value_bytes_max: bytes(limits.value_bytes_max),
            sessions: SessionLimits { session_window: limits.session_window, ..usual.sessions },
        }
    }

    /// Returns the limits that a command of a node with `slack` extra bytes must carry.
    pub fn command_limits(&self, limits: Limits, slack: u64) -> pb::Limits {
        let cluster = &self.plan.configuration.cluster;
        pb::Limits {
            value_bytes_max: limits.value_bytes_max + slack,
            key_bytes_max: limits.key_bytes_max + slack,
            session_window: limits.session_window,
            sessions_max: cluster.sessions_max,
            session_idle_ms: cluster.session_idle_ms,
            session_idle_entries: cluster.session_idle_entries,
        }
    }

    /// Starts the record of the log, if the plan has API clients. Call this before the nodes start.
    pub fn prepare_api_clients(&self) {
        let Some(limits) = self.api_limits() else { return };
        let configured = [0, SLACK_BYTES].map(|slack| self.command_limits(limits, slack));
        let configured = if self.runs_application() { [KvLimits::default().into(); 2] } else { configured };
        self.watcher.track_calls(&self.plan.configuration.cluster, configured);
    }
}

/// Runs a node of a standalone group that has API clients.
pub async fn serve(
    world: Arc<World>,
    mut options: NodeOptions,
    asked: Asked,
    volume: Arc<dyn Volume>,
    surroundings: Env,
    observer: Arc<dyn Observer>,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), NodeError> {
    if world.draws.draw("few reads", 0, 0).chance(0.25) {
        options.replica.reads_max = 1;
    }
    if world.runs_application() {
        drop(world);
        let (machine, ready) = (ApplicationMachine(Shelf), None);
        let node = Node { machine, options, asked, volume, surroundings, observer, ctrlers: None, ready };
        return node::serve_with(node, |_| None, shutdown).await;
    }
    let id = options.identity.id;
    let rate = world.api_limits().and_then(|limits| NonZeroU32::new(limits.requests_per_second as u32));
    let asked = Asked { rate_limiter: rate.map(|rate| Arc::new(RateLimiter::new(rate))), ..asked };
    let (machine, ready) = (world.kv_machine(id), world.expect_replica(id, Reached::Kv));
    drop(world);
    let node = Node { machine, options, asked, volume, surroundings, observer, ctrlers: None, ready };
    node::serve_with(node, |_| None, shutdown).await
}
