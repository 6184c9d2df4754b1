//! The workload clients. Each executes its part of the plan, phase by phase, using the real client library.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use eraft_client::{Client, ClientOptions, Outcome};
use eraft_env::Env;
use eraft_env::link::Party;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_plan::schedule::{Memory, Operation, OperationKind};
use eraft_sim_pure::outcome::Violation;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::keys::Key;
use super::{Phase, World};
use crate::net::STRANGER;

/// One attempt at one node takes at most this, and at most a third of the operation's deadline.
const ATTEMPT_MS_MAX: u64 = 1_000;
/// After the faults an attempt may take the deadline divided by this, and at least `ATTEMPT_MS_MAX`.
const PATIENT_ATTEMPTS: u64 = 30;
/// One in so many clients speaks gRPC, as those do that have TLS. The others have direct streams.
const ON_GRPC_EVERY: u64 = 4;
/// After the faults, the pause before a client repeats an operation that was not acknowledged.
const AGAIN: Duration = Duration::from_millis(50);

/// A client's progress through the plan. It survives a client crash: the replacement resumes from here, and
/// in-flight operations are abandoned.
pub struct Progress {
    number: u64,
    /// Operations left for the time of the faults.
    safety: Mutex<VecDeque<Operation>>,
    /// Operations left for the time after that.
    liveness: Mutex<VecDeque<Operation>>,
    memory: Memory,
    /// Whether the client is paused.
    pub paused: watch::Sender<bool>,
}

/// A running client.
struct Work {
    world: Arc<World>,
    progress: Arc<Progress>,
    /// The client while faults happen.
    client: Client,
    /// The client after the faults, with a long deadline.
    patient: Client,
}

impl World {
    /// Options of a client of the store, with as many addresses as the scenario gives it.
    pub(super) fn client_options(&self, number: u64, deadline_ms: u64) -> ClientOptions {
        let cluster = &self.plan.configuration.cluster;
        let place = if cluster.groups > 0 { Place::Ctrlers } else { Place::Alone };
        let members = self.cluster.layout().addresses(place);
        // Each client begins with another node of the group.
        let (skipped, given) =
            (number as usize % members.len().max(1), self.plan.configuration.workload.addresses);
        let nodes = members.iter().cycle().skip(skipped).take(members.len().min(given as usize));
        ClientOptions {
            number,
            deadline_ms,
            attempt_ms: (deadline_ms / 3).clamp(1, ATTEMPT_MS_MAX),
            mutants: self.cluster.setup().mutants,
            ..ClientOptions::new(nodes.map(|(id, address)| (*id, *address)).collect())
        }
    }

    /// Whether the client with this number has direct streams. Which ones have is drawn for each run.
    fn is_direct(&self, number: u64) -> bool {
        !(number + self.draws.draw("on grpc", 0, 0).below(ON_GRPC_EVERY)).is_multiple_of(ON_GRPC_EVERY)
    }

    /// A client that is known to the network by its number, and whose operations are recorded.
    pub(super) fn client(&self, options: ClientOptions) -> Result<Client, String> {
        let link = self.net.link_of(Party::Client(options.number), self.is_direct(options.number));
        let around = eraft_node::process::surroundings("torture").map_err(|error| error.to_string())?;
        let (around, history) = (Env { link, ..around }, Some(self.history.clone()));
        Ok(match self.plan.configuration.cluster.groups {
            0 => Client::new(options, around, history),
            _ => Client::sharded(options, around, history),
        })
    }

    /// What the client with this number has to do.
    pub(super) fn progress(&self, number: u64) -> Arc<Progress> {
        let own = |lists: &[Vec<Operation>]| {
            let list = usize::try_from(number - 1).ok().and_then(|place| lists.get(place));
            Mutex::new(list.cloned().unwrap_or_default().into())
        };
        Arc::new(Progress {
            number,
            safety: own(&self.plan.operations),
            liveness: own(&self.plan.liveness_operations),
            memory: Memory::default(),
            paused: watch::Sender::default(),
        })
    }

    /// Runs a client to the end of the run.
    pub(super) async fn run_client(self: Arc<Self>, progress: Arc<Progress>) -> Result<(), String> {
        let configuration = &self.plan.configuration;
        let options = self.client_options(progress.number, configuration.workload.deadline_ms);
        let deadline_ms = configuration.phases.acknowledge_ms;
        let attempt_ms = ATTEMPT_MS_MAX.max(deadline_ms / PATIENT_ATTEMPTS);
        let patient = ClientOptions { deadline_ms, attempt_ms, ..options.clone() };
        let (client, patient) = (self.client(options)?, self.client(patient)?);
        let pipeline = configuration.workload.pipeline;
        let work = Arc::new(Work { world: self, progress, client, patient });
        let mut workers = JoinSet::new();
        (0..pipeline).for_each(|_| _ = workers.spawn(work.clone().work()));
        while let Some(ended) = workers.join_next().await {
            ended.map_err(|error| error.to_string())?;
        }
        work.world.phases.reached(Phase::Final).await;
        let (workload, number) = (&work.world.plan.configuration.workload, work.progress.number);
        for key in (0..workload.keys).filter(|key| key % workload.clients == number - 1) {
            let read = Operation { kind: OperationKind::Get, key, think_ms: 0 };
            for copy in work.world.keys.copies(key) {
                work.until_acknowledged(&read, Some(copy)).await;
            }
        }
        Ok(())
    }
}

impl World {
    /// Deletes this run's keys, so that data does not accumulate across runs on the same cluster.
    pub async fn sweep(&self) -> Result<(), String> {
        if self.plan.configuration.workload.clients == 0 {
            return Ok(());
        }
        let around = eraft_node::process::surroundings("sweep").map_err(|error| error.to_string())?;
        let around = Env { link: self.net.link_of(STRANGER, true), ..around };
        let options = self.client_options(0, self.plan.configuration.phases.acknowledge_ms);
        let client = match self.plan.configuration.cluster.groups {
            0 => Client::new(options, around, None),
            _ => Client::sharded(options, around, None),
        };
        for key in (0..self.plan.configuration.workload.keys).flat_map(|key| self.keys.copies(key)) {
            let _ = client.delete(self.keys.name(key)).await;
        }
        client.close().await;
        Ok(())
    }
}

fn pop(queue: &Mutex<VecDeque<Operation>>) -> Option<Operation> {
    queue.lock().pop_front()
}

impl Work {
    async fn work(self: Arc<Self>) {
        let phases = &self.world.phases;
        while phases.now() == Phase::Safety {
            let Some(operation) = pop(&self.progress.safety) else { break };
            sleep(Duration::from_millis(operation.think_ms)).await;
            if phases.now() == Phase::Safety {
                let _ = self.once(&operation, None).await;
            }
        }
        phases.reached(Phase::Liveness).await;
        while let Some(operation) = pop(&self.progress.liveness) {
            sleep(Duration::from_millis(operation.think_ms)).await;
            self.until_acknowledged(&operation, None).await;
        }
    }

    /// Repeats an operation after the faults until it is acknowledged; too long a wait is a violation. See [`Work::once`].
    async fn until_acknowledged(&self, operation: &Operation, key: Option<Key>) {
        let begun = Instant::now();
        let most = Duration::from_millis(self.world.plan.configuration.phases.acknowledge_ms);
        while let Err(why) = self.once(operation, key).await {
            let waited = begun.elapsed();
            if waited >= most {
                let message = format!(
                    "c{}: `{operation}` was not acknowledged within {} ms after the faults had stopped: {why}",
                    self.progress.number,
                    waited.as_millis()
                );
                return self.world.violate(Violation::new("sim.liveness", message));
            }
            sleep(AGAIN).await;
        }
    }

    /// Runs one operation, on `key` if it is to be a certain copy. The error says why it was not acknowledged.
    async fn once(&self, operation: &Operation, key: Option<Key>) -> Result<(), String> {
        let mut paused = self.progress.paused.subscribe();
        let _ = paused.wait_for(|is_paused| !is_paused).await;
        let is_write = operation.kind != OperationKind::Get;
        let key = key.unwrap_or_else(|| self.world.keys.take(operation.key, is_write));
        let (number, bytes) = (self.progress.number, self.world.plan.configuration.workload.value_bytes);
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let asked = self.progress.memory.question(operation.kind, self.world.keys.name(key), number, bytes);
        self.world.begun.fetch_add(1, Ordering::Relaxed);
        let client = if self.world.phases.now() == Phase::Safety { &self.client } else { &self.patient };
        let outcome = client.execute(asked.clone()).await;
        self.progress.memory.remember(&asked, &outcome);
        if is_write && !matches!(outcome, Outcome::Unknown(_)) {
            self.world.keys.answered(key);
        }
        match outcome {
            Outcome::Ok(_) => {
                self.world.acknowledged.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }
            Outcome::Refused(refused) => Err(refused.detail),
            Outcome::Unknown(detail) => Err(detail),
        }
    }
}
