//! Executes one plan on a running cluster. Clients run while faults are injected; then the faults stop and
//! the cluster must recover; finally, every key is read.

mod clients;
mod disks;
mod faults;
mod heal;
mod keys;
mod members;
mod nodes;
mod operators;
mod script;
mod targets;
mod triggers;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use eraft_client::history::Recorder;
use eraft_env::random::Draws;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::schedule::Plan;
use eraft_sim_pure::outcome::{Hit, Violation};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::net::Net;
use clients::Progress;
use faults::Active;
use keys::Keys;

/// The phase of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The workload runs while faults are injected.
    #[default]
    Safety,
    /// The faults have stopped.
    Liveness,
    /// Every key is read once more.
    Final,
}

/// Tells the clients the phase of the run.
#[derive(Default)]
struct Phases(watch::Sender<Phase>);

impl Phases {
    fn now(&self) -> Phase {
        *self.0.borrow()
    }

    /// Resolves once the run is in `phase` or later.
    async fn reached(&self, phase: Phase) {
        // The sender lives as long as this.
        let _ = self.0.subscribe().wait_for(|now| *now >= phase).await;
    }
}

/// One client: its progress, and its tasks.
struct ClientState {
    progress: Arc<Progress>,
    task: AbortHandle,
    /// The fault that has ended the client and will start it again.
    owner: Option<String>,
}

/// One run of a plan.
pub struct World {
    plan: Plan,
    keys: Keys,
    cluster: Cluster,
    net: Net,
    /// The client history.
    pub history: Arc<Recorder>,
    phases: Phases,
    draws: Draws,
    started: OnceLock<Instant>,
    begun: AtomicU64,
    acknowledged: AtomicU64,
    /// The same of the clients of a script.
    answered: AtomicU64,
    clients: Mutex<BTreeMap<u64, ClientState>>,
    tasks: tokio::sync::Mutex<JoinSet<Result<(), String>>>,
    active: Mutex<BTreeMap<String, Active>>,
    looked: tokio::sync::Mutex<triggers::Looked>,
    /// Held while an operator changes the members of a group.
    changing: tokio::sync::Mutex<()>,
    delivered: Mutex<BTreeMap<ActionKind, u64>>,
    hits: Mutex<Vec<Hit>>,
    violation: watch::Sender<Option<Violation>>,
}

/// The results of a run, apart from its history.
#[derive(Clone, Debug, Default)]
pub struct Remains {
    /// The number of operations that clients invoked.
    pub operations: u64,
    /// The number of operations that were acknowledged.
    pub acknowledged: u64,
    /// The number of faults that had an effect, by kind.
    pub delivered: BTreeMap<ActionKind, u64>,
    /// The faults that fired, in order.
    pub hits: Vec<Hit>,
    /// A violation found during the run, before the history is checked.
    pub violation: Option<Violation>,
    /// For each process of the history, the number of its client.
    pub clients: Vec<u64>,
    /// The duration of the run.
    pub took: Duration,
}

impl World {
    /// Prepares a run of `plan`, which was generated from `seed`. Keys start with `prefix`, so that runs on
    /// the same cluster do not interfere.
    pub fn new(
        seed: u64,
        plan: Plan,
        prefix: &str,
        cluster: Cluster,
        net: Net,
        history: Arc<Recorder>,
    ) -> Arc<Self> {
        Arc::new(Self {
            plan,
            keys: Keys::new(prefix),
            cluster,
            net,
            history,
            phases: Phases::default(),
            draws: Draws::new(seed, "world"),
            started: OnceLock::new(),
            begun: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            answered: AtomicU64::new(0),
            clients: Mutex::default(),
            tasks: tokio::sync::Mutex::default(),
            active: Mutex::default(),
            looked: tokio::sync::Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            delivered: Mutex::default(),
            hits: Mutex::default(),
            violation: watch::Sender::default(),
        })
    }

    /// Executes the plan, stopping at the first violation. An error indicates a failure of this tool, not of
    /// the cluster.
    pub async fn run(self: &Arc<Self>) -> Result<Remains, String> {
        self.elapsed(); // the time begins
        let mut violation = self.violation.subscribe();
        let ended = {
            let phases = std::pin::pin!(self.phases());
            let violated = std::pin::pin!(violation.wait_for(Option::is_some));
            match futures_util::future::select(phases, violated).await {
                futures_util::future::Either::Left((ended, _)) => ended,
                futures_util::future::Either::Right(_) => Ok(()),
            }
        };
        self.tasks.lock().await.shutdown().await;
        self.end_all();
        ended?;
        Ok(Remains {
            operations: self.begun.load(Ordering::Relaxed),
            acknowledged: self.acknowledged.load(Ordering::Relaxed) + self.answered.load(Ordering::Relaxed),
            delivered: self.delivered.lock().clone(),
            hits: self.hits.lock().clone(),
            violation: self.violation.borrow().clone(),
            clients: self.history.clients(),
            took: self.elapsed(),
        })
    }

    /// Aborts the remaining tasks of a run that was abandoned midway.
    pub fn give_up(&self) {
        // No other task holds this lock once the run is given up.
        if let Ok(mut tasks) = self.tasks.try_lock() {
            tasks.abort_all();
        }
    }

    async fn phases(self: &Arc<Self>) -> Result<(), String> {
        let phases = self.plan.configuration.phases.clone();
        for number in 1..=self.plan.configuration.workload.clients {
            self.start_client(number, self.progress(number)).await;
        }
        let mut operators = Vec::new();
        for number in 0..self.plan.commands.len() {
            operators.push(self.spawn(self.clone().run_operator(number)).await);
        }
        self.spawn(self.clone().supervise()).await;
        let mut faults = JoinSet::new();
        for fault in self.plan.faults.iter().cloned() {
            faults.spawn(self.clone().fault(fault));
        }
        match self.plan.steps.is_empty() {
            true => sleep(Duration::from_millis(phases.safety_ms)).await,
            false => self.run_script().await,
        }
        while let Some(ended) = faults.try_join_next() {
            ended.map_err(|error| error.to_string())??;
        }
        faults.shutdown().await;

        self.note("the faults end");
        self.end_all();
        self.start_clients(None).await;
        let healthy = self.heal().await?;
        let healed = Instant::now();
        self.phases.0.send_replace(Phase::Liveness);
        self.leaders(&healthy).await;
        if self.plan.configuration.cluster.groups > 0 {
            self.spawn(self.clone().keep_joined()).await;
        }
        self.settle().await;
        sleep(Duration::from_millis(phases.liveness_ms).saturating_sub(healed.elapsed())).await;
        self.phases.0.send_replace(Phase::Final);
        self.are_done(&operators).await?;
        self.settle().await;
        Ok(())
    }

    /// Starts a task that ends with the run.
    async fn spawn(&self, task: impl Future<Output = Result<(), String>> + Send + 'static) -> AbortHandle {
        self.tasks.lock().await.spawn(task)
    }

    async fn start_client(self: &Arc<Self>, number: u64, progress: Arc<Progress>) {
        let task = self.spawn(self.clone().run_client(progress.clone())).await;
        self.clients.lock().insert(number, ClientState { progress, task, owner: None });
    }

    /// Resolves when all clients and operators have done their work.
    async fn are_done(&self, operators: &[AbortHandle]) -> Result<(), String> {
        loop {
            let is_over = self.clients.lock().values().all(|client| client.task.is_finished())
                && operators.iter().all(AbortHandle::is_finished);
            while let Some(ended) = self.tasks.lock().await.try_join_next() {
                match ended {
                    Ok(ended) => ended?,
                    Err(error) if error.is_panic() => return Err(error.to_string()),
                    Err(_) => {}
                }
            }
            if is_over {
                return Ok(());
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// The time since the run began.
    fn elapsed(&self) -> Duration {
        self.started.get_or_init(Instant::now).elapsed()
    }

    /// The same in milliseconds.
    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Writes something down in the history, for its readers.
    fn note(&self, text: &str) {
        self.history.note(text, eraft_env::timers::Clock::default().wall_ns());
    }

    /// Ends the run with a violation; the first one counts.
    fn violate(&self, violation: Violation) {
        self.violation.send_if_modified(|first| {
            let is_first = first.is_none();
            first.get_or_insert(violation);
            is_first
        });
    }

    fn count(&self, kind: ActionKind, is_delivered: bool) {
        *self.delivered.lock().entry(kind).or_default() += u64::from(is_delivered);
    }
}
