//! The client lifecycle: start, crash and restart.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use eraft_client::{Client, ClientOptions};
use eraft_env::link::Party;
use eraft_sim_cluster::world::CLIENT_ATTEMPT_MS_MAX;
use eraft_sim_plan::scenario::places;

use super::arrivals::Arrivals;
use super::gateway;
use super::workload::{self, Progress, Work};
use crate::Clients;

/// What the scenario knows of a client.
pub(crate) struct ClientState {
    madsim_id: madsim::task::NodeId,
    is_up: bool,
    /// The fault that has ended the client's process and will start it again.
    owner: Option<String>,
    progress: Arc<Progress>,
}

/// What each process of a client starts with.
#[derive(Clone)]
struct Start {
    number: u64,
    /// Weak, because the closures of clients live in the runtime, and the world holds the runtime's handle.
    clients: Weak<Clients>,
    starts: Arc<AtomicU64>,
    progress: Arc<Progress>,
}

impl Start {
    async fn run(self) {
        let Some(clients) = self.clients.upgrade() else { return };
        let start = self.starts.fetch_add(1, Ordering::Relaxed) + 1;
        let pipeline = clients.world.plan.configuration.workload.pipeline;
        let has_watches = clients.has_gateway_clients();
        if has_watches {
            tokio::spawn(gateway::run_watches(self.progress.clone()));
        }
        let has_transactions = clients.has_transactions();
        if has_transactions {
            tokio::spawn(clients.run_transactions(self.number, start));
        }
        let _api_clients = clients.start_api_clients(self.number, start, &self.progress);
        let work = clients.work(self.number, start, self.progress);
        drop(clients);
        workload::run(work, pipeline).await;
        // The process exits when this function returns, but watches and transactions must last until they have been checked.
        if has_watches || has_transactions {
            std::future::pending::<()>().await;
        }
    }
}

impl Clients {
    /// Starts all clients.
    pub fn start_clients(self: &Arc<Self>) {
        for number in 1..=self.world.plan.configuration.workload.clients {
            let progress = Arc::new(self.progress(number));
            let clients = Arc::downgrade(self);
            let start = Start { number, clients, starts: Arc::default(), progress: progress.clone() };
            let node = self.world.client_node(number).init(move || start.clone().run()).build();
            self.world.machines.lock().push(node.id());
            let state = ClientState { madsim_id: node.id(), is_up: true, owner: None, progress };
            self.states.lock().insert(number, state);
        }
    }

    /// Resolves when all clients have done their work.
    pub async fn clients_are_done(&self) {
        let progresses: Vec<Arc<Progress>> =
            self.states.lock().values().map(|client| client.progress.clone()).collect();
        for progress in progresses {
            progress.is_over().await;
        }
    }

    /// The progress of the workload's client with this number.
    pub(crate) fn progress_of(&self, number: u64) -> Option<Arc<Progress>> {
        self.states.lock().get(&number).map(|client| client.progress.clone())
    }

    /// Ends a client's process, which `owner` will start again. Returns false if it does not run.
    pub fn stop_client(&self, party: Party, owner: &str) -> bool {
        let Party::Client(number) = party else { return false };
        let madsim_id = {
            let mut clients = self.states.lock();
            let Some(client) = clients.get_mut(&number).filter(|client| client.is_up) else { return false };
            (client.is_up, client.owner) = (false, Some(owner.to_owned()));
            client.madsim_id
        };
        self.world.watcher.note(&places::party_name(party), "node.end", "process");
        self.world.net.process_death(party);
        self.world.handle.kill(madsim_id);
        self.world.outstanding.forget(number);
        true
    }

    /// Starts the clients that `owner` has stopped.
    pub fn start_clients_of(&self, owner: &str) {
        self.revive_clients(|client| client.owner.as_deref() == Some(owner));
    }

    /// Starts all clients that do not run.
    pub fn start_all_clients(&self) {
        self.revive_clients(|_| true);
    }

    fn revive_clients(&self, chosen: impl Fn(&ClientState) -> bool) {
        let mut down = Vec::new();
        for (number, client) in self.states.lock().iter_mut() {
            if !client.is_up && chosen(client) {
                (client.is_up, client.owner) = (true, None);
                down.push((Party::Client(*number), client.madsim_id));
            }
        }
        for (party, madsim_id) in down {
            self.world.watcher.note(&places::party_name(party), "node.start", "");
            self.world.net.revive(party);
            self.world.handle.restart(madsim_id);
        }
    }

    /// A client beside those of the workload, and its machine.
    pub async fn script_client(
        self: &Arc<Self>,
        number: u64,
        deadline_ms: u64,
    ) -> (madsim::runtime::NodeHandle, Arc<Client>) {
        let node = self.world.client_machine(number);
        let (clients, options) = (self.clone(), self.world.client_options(number, deadline_ms));
        let making = node.spawn(async move { Arc::new(clients.client("script client", options)) });
        (node, making.await.expect("nothing ends the machine of a client"))
    }

    fn client(&self, domain: &str, options: ClientOptions) -> Client {
        let surroundings = self.world.client_surroundings(domain, options.number);
        match self.world.plan.configuration.cluster.groups {
            0 => Client::new(options, surroundings, Some(self.world.history.clone())),
            _ => Client::sharded(options, surroundings, Some(self.world.history.clone())),
        }
    }

    fn progress(&self, number: u64) -> Progress {
        let own = |lists: &[Vec<eraft_sim_plan::schedule::Operation>]| {
            let list = usize::try_from(number - 1).ok().and_then(|place| lists.get(place));
            list.cloned().unwrap_or_default()
        };
        let plan = &self.world.plan;
        let mut progress = Progress::new(own(&plan.operations), own(&plan.liveness_operations));
        progress.thinks = plan.configuration.workload.think_ms > 0;
        let clients = plan.configuration.workload.clients as f64;
        let arrivals = |rate: f64| Arrivals::new(rate / clients, self.world.draws.clone(), number);
        progress.arrivals = self.world.model.arrivals_per_second.map(arrivals);
        progress
    }

    /// Builds what a client's process needs. It is called inside the client's node, because its connections are tasks
    /// of that node. Every start has new sessions.
    fn work(&self, number: u64, start: u64, progress: Arc<Progress>) -> Arc<Work> {
        let workload = &self.world.plan.configuration.workload;
        let options = self.world.client_options(number, workload.deadline_ms);
        let acknowledge_ms = self.world.plan.configuration.phases.acknowledge_ms;
        let patient = ClientOptions {
            deadline_ms: acknowledge_ms,
            attempt_ms: CLIENT_ATTEMPT_MS_MAX,
            ..options.clone()
        };
        let domain = |name: &str| if start == 1 { name.to_owned() } else { format!("{name} start {start}") };
        Arc::new(Work {
            number,
            client: self.client(&domain("client"), options),
            patient: self.client(&domain("patient client"), patient),
            progress,
            final_keys: (0..workload.keys).filter(|key| key % workload.clients == number - 1).collect(),
            value_bytes: usize::try_from(workload.value_bytes).unwrap_or(usize::MAX),
            acknowledge: Duration::from_millis(acknowledge_ms),
            phases: self.world.phases.clone(),
            net: self.world.net.clone(),
            watcher: self.world.watcher.clone(),
            begun: self.world.begun.clone(),
            acknowledged: self.world.acknowledged.clone(),
            outstanding: self.world.outstanding.clone(),
            deadline: Duration::from_millis(workload.deadline_ms),
            time: self.world.time.clone(),
            leak: self.world.leak.clone(),
        })
    }
}
