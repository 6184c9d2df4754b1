//! The interpreter for a scenario's `steps`, shared by the simulator and `eraft-torture`.
//!
//! The [`Interpreter`] holds the state of a script and implements the steps that work the same way on simulated nodes
//! and on real processes. It reaches the cluster through a [`Backend`], which also implements the remaining steps.
//!
//! Failure messages are part of the digest of a simulated run, so rewording one changes the digests of the runs that
//! fail with it.

mod backend;
mod clients;
mod leaders;
mod nodes;
mod quota;

use std::collections::BTreeSet;
use std::iter::once;
use std::time::Duration;

use eraft_base::types::{NodeId, Term};
use eraft_sim_plan::scenario::{Names, Step};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::statement;
use tokio::time::{Instant, sleep};

pub use backend::{Backend, OutcomeSlot, Role};
use clients::Clients;

/// The result of a step. The error describes the assertion that failed.
pub type StepResult<T = ()> = Result<T, String>;

/// Like [`StepResult`], with the data of the failure.
pub(crate) type Checked<T = ()> = Result<T, Statement>;

/// A running script.
pub struct Interpreter<B: Backend> {
    /// The names that steps have given to nodes, and the script's RNG.
    pub names: Names,
    /// The nodes that `cut` has isolated.
    pub isolated: BTreeSet<NodeId>,
    /// The term at the last `same_term` step.
    term: Option<Term>,
    /// Whether a step was skipped because the backend does not support it.
    has_skipped: bool,
    /// The keys that were written to fill the group's quota.
    fillers: Vec<String>,
    clients: Clients<B::Client>,
    /// The cluster that the script runs on.
    pub backend: B,
}

impl<B: Backend> Interpreter<B> {
    /// Creates an interpreter for the cluster behind `backend`.
    pub fn new(backend: B, names: Names) -> Self {
        Self {
            names,
            isolated: BTreeSet::new(),
            term: None,
            has_skipped: false,
            fillers: Vec::new(),
            clients: Clients::default(),
            backend,
        }
    }

    /// Runs `steps` in order and stops at the first one that fails.
    pub async fn run(&mut self, steps: &[Step]) -> StepResult {
        self.check(steps).await.map_err(|why| why.to_string())
    }

    /// [`Self::run`], with the data of the failure.
    pub(crate) async fn check(&mut self, steps: &[Step]) -> Checked {
        for (path, step) in unrolled(steps, String::new()) {
            if !B::supports(step) {
                self.has_skipped = true;
                continue;
            }
            self.backend.step_started(&path, step);
            self.step(step)
                .await
                .map_err(|why| statement!("step {path}, `{word}`: {why}", word = step.word(), why))?;
            self.backend.step_passed();
        }
        Ok(())
    }

    async fn step(&mut self, step: &Step) -> Checked {
        match step {
            Step::Wait { ms } => sleep(Duration::from_millis(*ms)).await,
            Step::Pick { name, of, not, in_turn } => self.names.pick(name, of, not.as_ref(), *in_turn)?,

            Step::OneLeader { name, within_ms } => self.one_leader(name.as_deref(), *within_ms).await?,
            Step::Followed { within_ms } => self.followed(*within_ms).await?,
            Step::NoLeader => self.no_leader().await?,
            Step::SameTerm { unchanged } => self.same_term(*unchanged).await?,

            Step::Cut { nodes } => self.names.resolve(nodes)?.into_iter().for_each(|node| self.cut(node)),
            Step::Split { nodes } => {
                let side = self.names.resolve(nodes)?;
                self.split(&side);
            }
            Step::Rejoin { nodes } => {
                self.split(&[]);
                self.names.resolve(nodes)?.into_iter().for_each(|node| self.rejoin(node));
            }
            Step::Partitions { for_ms } => self.partitions(*for_ms).await,
            Step::Unreliable => self.backend.degrade_network(nodes::LOSS_RATE, nodes::DELAY_MS),
            Step::Reliable => self.backend.restore_network(),
            Step::Crash { nodes } => {
                self.names.resolve(nodes)?.into_iter().try_for_each(|node| self.crash(node))?;
            }
            Step::Start { nodes } => {
                self.names.resolve(nodes)?.into_iter().try_for_each(|node| self.backend.start(node))?;
            }
            Step::Restart { nodes, down_ms } => self.restart(nodes, *down_ms).await?,

            Step::Client { name, via } => self.restrict_client(name, via).await?,
            Step::Put { .. } | Step::Append { .. } | Step::Get { .. } => self.calls(step).await?,
            Step::Ended { exactly, for_ms } => self.ended(*exactly, *for_ms).await?,
            Step::Pending { for_ms } => self.pending(*for_ms).await?,
            Step::Finished { within_ms } => self.finished(*within_ms).await?,
            Step::ClientsDone { within_ms } => self.clients_done(*within_ms).await?,

            Step::TakesDeletes { within_ms } => self.takes_deletes(*within_ms).await?,
            Step::TakesAll { within_ms } => self.takes_all(*within_ms).await?,

            _ => B::check_step(self, step).await?,
        }
        Ok(())
    }
}

/// Steps, each with its position in the script, such as `3, round 2, 1`.
type Unrolled<'a> = Box<dyn Iterator<Item = (String, &'a Step)> + Send + 'a>;

/// Lazily expands every `repeat` in `steps`. Positions start with `prefix`.
fn unrolled(steps: &[Step], prefix: String) -> Unrolled<'_> {
    Box::new((1_u64..).zip(steps).flat_map(move |(number, step)| {
        let path = format!("{prefix}{number}");
        match step {
            Step::Repeat { times, steps } => {
                let round = move |round| unrolled(steps, format!("{path}, round {round}, "));
                Box::new((1..=*times).flat_map(round)) as Unrolled<'_>
            }
            _ => Box::new(once((path, step))),
        }
    }))
}

/// The time limit of a loop that polls for a condition.
pub struct Deadline {
    started: Instant,
    limit: Duration,
    poll_interval: Duration,
}

impl Deadline {
    /// Starts a deadline of `within_ms`, or of [`Backend::TIMEOUT_MIN`] if that is longer.
    pub fn new<B: Backend>(within_ms: u64) -> Self {
        Self { started: Instant::now(), limit: time_limit::<B>(within_ms), poll_interval: B::POLL_INTERVAL }
    }

    /// Sleeps until the next poll is due. Returns false without sleeping if the deadline has passed.
    pub async fn wait(&self) -> bool {
        if self.has_passed() {
            return false;
        }
        sleep(self.poll_interval).await;
        true
    }

    fn has_passed(&self) -> bool {
        self.started.elapsed() >= self.limit
    }

    fn ms(&self) -> u128 {
        self.limit.as_millis()
    }
}

/// Returns the time that the backend allows for a step whose limit is `within_ms`.
fn time_limit<B: Backend>(within_ms: u64) -> Duration {
    Duration::from_millis(within_ms).max(B::TIMEOUT_MIN)
}
