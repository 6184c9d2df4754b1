//! Gateway clients: simulated applications behind a round-robin load balancer, which use the typed gRPC API of every node.
//!
//! `client.gateway` turns a client of the workload into one. [`application`] executes its operations, [`watches`] runs and checks
//! its watches, and [`transport`] sends its calls through the simulated network.

mod application;
mod idle;
mod transport;
mod watches;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_client::history::Operation;
use eraft_env::link::Party;
use eraft_sim_cluster::world::AGAIN;
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::scenario::{Action, ActionKind};
use eraft_sim_plan::schedule::FaultEvent;
use eraft_sim_pure::allowances::Allowance;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::{FENCING_FOREIGN, GATEWAY_WATCH_LIVENESS};
use eraft_sim_pure::statement;
use madsim::time::sleep;
use tokio::sync::Notify;

use crate::Clients;
pub use application::Application;
use transport::Call;
pub(crate) use watches::{Registry, run as run_watches};

/// The interval at which the end-of-run check compares the watchers with their keys.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// A watch at a partitioned gateway is silent for 15 s before it ends, and its client then needs time to reconnect.
const WATCH_LIMIT_MIN: Duration = Duration::from_secs(20);

/// The gateway's timeout for the write that tests one node at the end of a run.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Holds a client's [`Application`] once the client has switched to the gateway.
#[derive(Default)]
pub(crate) struct Switch {
    application: OnceLock<Arc<Application>>,
    switched: Notify,
}

impl Switch {
    pub fn get(&self) -> Option<&Arc<Application>> {
        self.application.get()
    }

    async fn wait(&self) -> Arc<Application> {
        loop {
            let switched = self.switched.notified();
            if let Some(application) = self.get() {
                return application.clone();
            }
            switched.await;
        }
    }
}

impl Clients {
    /// Whether the plan switches any client to the gateway.
    pub fn has_gateway_clients(&self) -> bool {
        self.world.plans(ActionKind::ClientGateway)
    }

    /// Switches the workload's clients in `hit` to the gateway.
    pub fn switch_to_gateway(self: &Arc<Self>, fault: &FaultEvent, hit: &[Party]) {
        let Action::ClientGateway { watched_keys } = fault.action else { return };
        let mut has_switched = false;
        for party in hit {
            let Party::Client(number) = *party else { continue };
            let Some(progress) = self.progress_of(number) else { continue };
            let application =
                Arc::new(Application::new(&self.world, self.watchers.clone(), number, watched_keys));
            has_switched |= progress.gateway.application.set(application).is_ok();
            progress.gateway.switched.notify_waiters();
        }
        self.world.count(ActionKind::ClientGateway, has_switched);
    }

    /// Checks, after the workload has ended, that every watcher catches up and that every `healthy` member forwards writes.
    pub async fn check_gateways(self: &Arc<Self>, healthy: &[NodeId]) {
        // The load balancer exists only if some client has used the gateway.
        if self.world.balancer.get().is_none() {
            return;
        }
        let limit = Duration::from_millis(self.world.plan.configuration.phases.acknowledge_ms);
        self.check_watchers(limit.max(WATCH_LIMIT_MIN)).await;
        for node in healthy {
            let place = Place::of(*node);
            if self.world.watcher.voters(place).is_none_or(|voters| voters.contains(node))
                && !Exemption::UnjoinedGateway.applies(!self.has_joined(place))
            {
                self.check_forwarding(*node, limit).await;
            }
        }
        if let Some(node) = healthy.iter().find(|node| self.has_never_joined(Place::of(**node))) {
            let reply = transport::unary(&self.world, 1, *node, probe(*node), 2 * PROBE_TIMEOUT).await;
            let message = || {
                statement!(
                    "the gateway of {node} forwarded a write to a cluster, although its group has never \
                     joined one",
                    node
                )
            };
            self.world.verify(
                FENCING_FOREIGN,
                (reply.is_ok() && self.has_never_joined(Place::of(*node))).then(message),
            );
        }
    }

    fn has_never_joined(&self, place: Place) -> bool {
        let mut configs = (1..).map_while(|num| self.world.watcher.config(eraft_base::types::ConfigNum(num)));
        matches!(place, Place::Group(group) if configs.all(|config| !config.groups.contains_key(&group)))
    }

    /// A node forwards nothing until its group has first joined.
    fn has_joined(&self, place: Place) -> bool {
        let Place::Group(group) = place else { return true };
        self.world.watcher.latest_config().is_some_and(|config| config.groups.contains_key(&group))
            || self.world.nodes_of(place).into_iter().any(|id| self.world.identities_of(id).cluster.is_some())
    }

    async fn check_watchers(&self, limit: Duration) {
        let (watchers, started) = (&self.watchers, self.world.time.elapsed());
        self.world.judged(GATEWAY_WATCH_LIVENESS, watchers.count());
        while let Some(behind) = watchers.behind(&self.world.watcher) {
            if self.world.time.elapsed() >= started + limit {
                let message = statement!(
                    "{behind}, {time} after the last operation",
                    behind,
                    time = wording::ms(limit)
                );
                return self.world.fail(GATEWAY_WATCH_LIVENESS, message);
            }
            sleep(CHECK_EVERY).await;
        }
        Allowance::awaited(self.world.time.elapsed() - started, limit).record(GATEWAY_WATCH_LIVENESS);
    }

    /// The workload alone would not notice one broken gateway, because its clients retry at the next node.
    async fn check_forwarding(self: &Arc<Self>, node: NodeId, limit: Duration) {
        let until = self.world.time.elapsed() + limit;
        self.world.judged("sim.liveness", 1);
        while let Err(failure) = transport::unary(&self.world, 1, node, probe(node), 2 * PROBE_TIMEOUT).await
        {
            if self.world.time.elapsed() >= until {
                let message = statement!(
                    "the gateway of {node} forwarded no write for {time} after the faults had stopped: \
                     {failure}",
                    node,
                    time = wording::ms(limit)
                );
                return self.world.fail("sim.liveness", message);
            }
            sleep(AGAIN).await;
        }
    }
}

fn probe(node: NodeId) -> Call {
    let operation = Operation::Put { key: "probe".into(), value: places::name(node).into() };
    Call::Execute { operation, idempotency_key: String::new(), timeout: PROBE_TIMEOUT }
}
