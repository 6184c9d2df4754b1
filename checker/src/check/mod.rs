//! Checks a history: splits it into partitions, checks each one and builds the report.
//!
//! Every partition is checked regardless of the other results, and the results are combined in key order, so
//! the report does not depend on thread scheduling. If there are several violations, the report describes the
//! one whose operation returned first. With `verdict_only`, all partitions before the first violating one are
//! still checked, regardless of what threads have found in later ones.

pub(crate) mod minimize;
#[cfg(feature = "cli")]
pub(crate) mod process_order;
mod race;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rayon::prelude::*;
use rustc_hash::FxHashMap;

pub use crate::engine::budget::Engine;
use crate::engine::budget::{Budget, Wanted};
use crate::engine::greedy::Scratch;
use crate::engine::part::Part;
use crate::engine::{
    Answer, Contradiction, OperationOf, Violation, decide_by_search, decide_fast, explain, sharpen,
};
use crate::evidence::{self, Found};
use crate::history::History;
use crate::model::Model;
use crate::partition::Partitions;
use crate::report::{Report, Verdict};
use crate::sorted::by_rank;
use minimize::{core_of, needed};
use race::Rules;

/// The default step limit per partition, which corresponds to roughly ten seconds.
pub const STEPS_MAX_DEFAULT: u64 = 20_000_000;

/// The default memory limit of the search.
pub const MEMORY_BYTES_MAX_DEFAULT: usize = 1 << 30;

/// A partition that takes more steps than this, about a tenth of a second, is searched by all threads. In the tests of this
/// crate that is nearly every partition.
pub(crate) const ALONE_STEPS_MAX: u64 = if cfg!(test) { 1 << 6 } else { 1 << 18 };

/// Steps for finding the first impossible return of a partition that was searched.
const SHARPEN_STEPS_MAX: u64 = 2_000_000;

/// Histories with fewer operations are not worth a second thread: where the fast paths decide, and where a search is
/// needed.
const FAST_OPERATIONS_PARALLEL_MIN: usize = 50_000;
const SEARCHED_OPERATIONS_PARALLEL_MIN: usize = 2_000;

/// Resource limits and options for a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The maximum number of search steps per partition. This limit is deterministic. `u64::MAX` means
    /// unlimited; several [`jobs`](Options::jobs) may then race on one hard partition, and the fastest
    /// supplies the explanation or the linearization.
    pub steps_max: u64,
    /// The maximum estimated search memory per partition. This limit is deterministic. Any additional
    /// searches of the same partition share a second budget of this size.
    pub memory_bytes_max: usize,
    /// The time limit for the whole history. It is not deterministic, so simulations should leave it unset.
    pub timeout: Option<Duration>,
    /// Stop at the first violation found and report only the verdict, without details.
    pub verdict_only: bool,
    /// Confirm each violation by searching again without the model's hints, which exposes an incorrect hint.
    /// This is intended for developing a new model. The second search is slow and gets a small step budget; a
    /// violation that it cannot confirm is reported as undecided.
    pub confirm: bool,
    /// The number of threads that check partitions; 1 uses only the calling thread. If steps are limited, the
    /// report does not depend on this number.
    pub jobs: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            steps_max: STEPS_MAX_DEFAULT,
            memory_bytes_max: MEMORY_BYTES_MAX_DEFAULT,
            timeout: None,
            verdict_only: false,
            confirm: cfg!(debug_assertions),
            jobs: 1,
        }
    }
}

/// A partition that was decided, or was looked at.
struct Decided<A> {
    /// Its number among all.
    number: usize,
    answer: A,
    steps: u64,
}

/// A partition that was looked at: `None` if there is no answer yet.
type Looked<'a, M> = Decided<Option<Answer<'a, M>>>;

type HistoryOf<M> = History<<M as Model>::Op, <M as Model>::Ret>;

/// Checks whether `history` is linearizable with respect to `model`.
pub fn check<M: Model>(model: &M, history: &History<M::Op, M::Ret>, options: &Options) -> Report {
    check_by(Engine::Portfolio, model, history, options)
}

/// Runs a check with only some of the engine's algorithms, for testing them.
pub fn check_by<M: Model>(
    engine: Engine,
    model: &M,
    history: &History<M::Op, M::Ret>,
    options: &Options,
) -> Report {
    let partitions = Partitions::new(model, &history.operations);
    let mut report = Report::linearizable(
        history.operations.len(),
        partitions.unknown(),
        history.failed.len(),
        partitions.len(),
    );
    let wanted = if options.verdict_only { Wanted::Verdict } else { Wanted::Reason };
    let decided = decide_all(model, history, &partitions, options, (wanted, engine));
    report.steps = decided.iter().map(|decided| decided.steps).sum();
    let name = |number: usize| {
        let key = partitions.key(number);
        key.map_or_else(|| "the whole history".to_owned(), |key| model.describe_key(key))
    };
    let has_violation = decided.iter().any(|decided| decided.answer.is_violation());
    for Decided { number, answer, .. } in &decided {
        if let Answer::Undecided(reason, limit) = answer {
            report.verdict = Verdict::Undecided;
            report.limit = limit.filter(|_| !has_violation);
            report.reason = Some(format!("{} is undecided: {reason}", name(*number)));
            report.partition = Some(name(*number));
            break;
        }
    }
    if options.verdict_only && has_violation {
        (report.reason, report.partition, report.verdict) = (None, None, Verdict::Violation);
    } else if let Some((number, found)) = first_violation(model, history, &partitions, decided) {
        let part = partitions.part::<M>(number, &history.operations);
        let found = sharpen_found(model, part, found, options);
        evidence::tell(&mut report, model, name(number), &found);
    }
    report
}

/// Looks again at a violation that the search has found, for the first return that is impossible and the few operations
/// that make it so. The fast paths may not decide the whole partition, but often decide what was known by that return.
fn sharpen_found<'a, M: Model>(
    model: &'a M,
    part: Part<'_, 'a, M>,
    found: Found<'a, M>,
    options: &Options,
) -> Found<'a, M> {
    let deadline = options.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    let violation = match found {
        Found::Violation(violation) => violation,
        Found::Contradiction(contradiction) => {
            return Found::Contradiction(proven(model, part, contradiction, deadline, options));
        }
    };
    let steps_max = options.steps_max.min(SHARPEN_STEPS_MAX);
    let mut budget = Budget::new(steps_max, options.memory_bytes_max, deadline);
    let mut violation = sharpen(model, part, violation, &mut budget);
    if let Some(contradiction) = contradiction_at(model, part, &violation) {
        return Found::Contradiction(proven(model, part, contradiction, deadline, options));
    }
    violation.core = core_of(model, part, violation.operation, deadline, options);
    Found::Violation(violation)
}

/// Reduces a contradiction to the operations that it needs. Mostly these are the ones that the fast paths name; but the
/// last answer may have ruled out another operation that could have explained a read.
fn proven<'a, M: Model>(
    model: &'a M,
    part: Part<'_, 'a, M>,
    mut contradiction: Contradiction<'a, M>,
    deadline: Option<Instant>,
    options: &Options,
) -> Contradiction<'a, M> {
    let Contradiction { core, support, event, .. } = &contradiction;
    let needed = match needed(model, core, support, *event, contradiction.is_told) {
        Some(needed) => needed,
        None => {
            let returned =
                |operation: &&OperationOf<M>| operation.returned().is_some_and(|at| at.event == *event);
            let last = part.iter().find(returned);
            last.map(|last| core_of(model, part, last, deadline, options)).unwrap_or_default()
        }
    };
    evidence::tell_of(&mut contradiction, model, needed);
    contradiction
}

/// The contradiction that makes the return impossible, if the fast paths see one.
fn contradiction_at<'a, M: Model>(
    model: &'a M,
    part: Part<'_, 'a, M>,
    violation: &Violation<'a, M>,
) -> Option<Contradiction<'a, M>> {
    let event = violation.operation.returned()?.event;
    let mut contradiction = explain(model, part, None, event.saturating_add(1))?;
    if contradiction.event == event && contradiction.before.is_none() {
        let end = violation.dead_ends.first().filter(|_| violation.is_first);
        contradiction.before = end.map(|end| (violation.prefix, end.state.clone()));
    }
    Some(contradiction)
}

/// The violation that a report would tell, with the number of its partition.
pub(crate) fn find_violation<'a, M: Model>(
    model: &'a M,
    history: &'a HistoryOf<M>,
    partitions: &Partitions<M::Key>,
    options: &Options,
) -> Option<(usize, Found<'a, M>)> {
    let decided = decide_all(model, history, partitions, options, (Wanted::Reason, Engine::Portfolio));
    let (number, found) = first_violation(model, history, partitions, decided)?;
    let Found::Violation(violation) = found else { return Some((number, found)) };
    let contradiction = contradiction_at(model, partitions.part(number, &history.operations), &violation);
    Some((number, contradiction.map_or(Found::Violation(violation), Found::Contradiction)))
}

/// The violation with the earliest impossible answer.
fn first_violation<'a, M: Model>(
    model: &'a M,
    history: &'a HistoryOf<M>,
    partitions: &Partitions<M::Key>,
    decided: Vec<Decided<Answer<'a, M>>>,
) -> Option<(usize, Found<'a, M>)> {
    let mut first = usize::MAX;
    let mut found = None;
    let mut proofs = Vec::new();
    for Decided { number, answer, .. } in decided {
        match answer {
            Answer::Violation(violation) => {
                let event = violation.operation.returned().map_or(usize::MAX - 1, |returned| returned.event);
                if event < first {
                    (first, found) = (event, Some((number, Found::Violation(violation))));
                }
            }
            Answer::Contradiction(proof) => proofs.push((number, proof)),
            Answer::Linearizable(_) | Answer::Undecided(..) | Answer::Impossible => {}
        }
    }
    // A partition is only looked at for a contradiction before the first one that is known so far.
    for (number, proof) in proofs {
        let part = partitions.part(number, &history.operations);
        if let Some(contradiction) = explain(model, part, Some(proof), first) {
            (first, found) = (contradiction.event, Some((number, Found::Contradiction(contradiction))));
        }
    }
    found
}

/// Returns a linearization of each partition, as indexes into the history's operations. Returns `None` if the
/// history is not linearizable or the budget is exhausted.
pub fn linearize<M: Model>(
    model: &M,
    history: &History<M::Op, M::Ret>,
    options: &Options,
) -> Option<Vec<Vec<usize>>> {
    let partitions = Partitions::new(model, &history.operations);
    let decided = decide_all(model, history, &partitions, options, (Wanted::Order, Engine::Portfolio));
    if decided.len() < partitions.len() {
        return None;
    }
    let order = |Decided { number, answer, .. }: Decided<Answer<'_, M>>| match answer {
        Answer::Linearizable(order) => {
            let part = partitions.part::<M>(number, &history.operations);
            Some(order.into_iter().map(|place| part.number(place as usize)).collect())
        }
        _ => None,
    };
    decided.into_iter().map(order).collect()
}

/// Decides all partitions, first by the cheap parts of the engine, then the rest by the search. The answers are in the
/// order of the partitions. If only the verdict is wanted, the first violation is the last answer.
fn decide_all<'a, M: Model>(
    model: &'a M,
    history: &'a HistoryOf<M>,
    partitions: &Partitions<M::Key>,
    options: &Options,
    (wanted, engine): (Wanted, Engine),
) -> Vec<Decided<Answer<'a, M>>> {
    let deadline = options.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    let part = |number: usize| partitions.part::<M>(number, &history.operations);
    let budget = |steps: u64| {
        let mut budget = Budget::new(options.steps_max, options.memory_bytes_max, deadline);
        (budget.confirm, budget.wanted, budget.engine) = (options.confirm, wanted, engine);
        budget.steps = steps;
        budget
    };
    let kept = |answer: Answer<'a, M>| match answer {
        Answer::Linearizable(_) if wanted != Wanted::Order => Answer::Linearizable(Vec::new()),
        answer => answer,
    };
    let turns = Turns { jobs: options.jobs, until_violation: options.verdict_only };
    let length = |number: usize| part(number).len();
    let fast = |scratch: &mut Scratch, number: usize| {
        let mut budget = budget(0);
        let answer = decide_fast(model, part(number), &mut budget, scratch).map(kept);
        Decided { number, answer, steps: budget.steps }
    };
    let all = (0..partitions.len()).collect();
    let fast = turns.take(all, &length, FAST_OPERATIONS_PARALLEL_MIN, &fast);
    let is_open = |decided: &Decided<Option<_>>| decided.answer.is_none();
    let violated = turns.until_violation && fast.iter().any(Decided::is_violation);
    let mut spent: FxHashMap<usize, u64> = FxHashMap::default();
    if !violated {
        spent.extend(fast.iter().filter(|decided| is_open(decided)).map(|open| (open.number, open.steps)));
    }
    let answered = |Decided { number, answer, steps }: Decided<Option<_>>| {
        answer.map(|answer| Decided { number, answer, steps })
    };
    let mut decided: Vec<_> = fast.into_iter().filter_map(answered).collect();
    if spent.is_empty() {
        return decided;
    }
    let mut numbers: Vec<usize> = spent.keys().copied().collect();
    numbers.sort_unstable();
    // Where steps are bounded, the answer must not depend on which thread is the fastest.
    let is_raced = options.jobs > 1 && options.steps_max == u64::MAX && engine == Engine::Portfolio;
    let search = |_: &mut Scratch, number: usize| {
        let mut budget = budget(spent[&number]);
        if is_raced {
            budget.steps_max = budget.steps + ALONE_STEPS_MAX;
        }
        let answer = kept(decide_by_search(model, part(number), &mut budget));
        // With more steps the same search might tell more, also of a violation.
        let is_open = is_raced && budget.steps > budget.steps_max;
        Decided { number, answer: (!is_open).then_some(answer), steps: budget.steps }
    };
    let searched = turns.take(numbers, &length, SEARCHED_OPERATIONS_PARALLEL_MIN, &search);
    let violated = turns.until_violation && searched.iter().any(Decided::is_violation);
    let mut open: Vec<(usize, u64)> = Vec::new();
    if !violated {
        open.extend(searched.iter().filter(|one| is_open(one)).map(|one| (one.number, one.steps)));
    }
    decided.extend(searched.into_iter().filter_map(answered));
    if !open.is_empty() {
        by_rank(&mut open, |(number, _)| [usize::MAX - length(*number), 0]);
        let search = |place: usize, engine: Engine, is_over: Arc<AtomicBool>| {
            let mut budget = budget(0);
            if engine != Engine::Portfolio {
                budget.memory_bytes_max /= options.jobs;
            }
            (budget.engine, budget.is_over) = (engine, Some(is_over));
            (kept(decide_by_search(model, part(open[place].0), &mut budget)), budget.steps)
        };
        let rules = Rules { jobs: options.jobs, deadline, until_violation: options.verdict_only };
        let raced = race::decide(open.len(), rules, &search);
        let answers = open.iter().zip(raced).filter_map(|((number, before), found)| {
            let (answer, steps) = found?;
            Some(Decided { number: *number, answer, steps: before + steps })
        });
        decided.extend(answers);
    }
    by_rank(&mut decided, |decided| [decided.number, 0]);
    decided
}

impl<M: Model> Decided<Option<Answer<'_, M>>> {
    fn is_violation(&self) -> bool {
        self.answer.as_ref().is_some_and(Answer::is_violation)
    }
}

/// How many threads decide partitions, and when they stop.
struct Turns {
    jobs: usize,
    /// Whether the first violation is the last answer that is wanted.
    until_violation: bool,
}

impl Turns {
    /// The results of `decide` for each number, in the order of the numbers, whichever thread computed them. The
    /// longest partitions are begun first. `decide` gets the buffers of earlier calls in the same thread.
    fn take<'a, M: Model>(
        &self,
        numbers: Vec<usize>,
        length: &dyn Fn(usize) -> usize,
        operations_parallel_min: usize,
        decide: &(dyn Fn(&mut Scratch, usize) -> Looked<'a, M> + Sync),
    ) -> Vec<Looked<'a, M>> {
        let is_long =
            || numbers.iter().map(|number| length(*number)).sum::<usize>() >= operations_parallel_min;
        let parallel = self.jobs > 1 && numbers.len() > 1 && is_long();
        let pool = || rayon::ThreadPoolBuilder::new().num_threads(self.jobs).build().ok();
        // If the machine refuses threads, this thread decides everything.
        let Some(pool) = parallel.then(pool).flatten() else {
            let mut scratch = Scratch::default();
            let mut decided = Vec::with_capacity(numbers.len());
            for number in numbers {
                decided.push(decide(&mut scratch, number));
                if self.until_violation && decided.last().is_some_and(Decided::is_violation) {
                    break;
                }
            }
            return decided;
        };
        let mut longest_first = numbers;
        by_rank(&mut longest_first, |number| [usize::MAX - length(*number), 0]);
        // The place of the first violation so far. Only partitions after it are skipped, so everything before it is
        // complete.
        let last = AtomicUsize::new(usize::MAX);
        let decided = Mutex::new(Vec::with_capacity(longest_first.len()));
        in_parallel(&pool, longest_first, &|scratch, number| {
            if number > last.load(Ordering::Relaxed) {
                return;
            }
            let one = decide(scratch, number);
            if self.until_violation && one.is_violation() {
                last.fetch_min(number, Ordering::Relaxed);
            }
            decided.lock().push(one);
        });
        let mut decided = decided.into_inner();
        let last = last.into_inner();
        decided.retain(|decided| decided.number <= last);
        by_rank(&mut decided, |decided| [decided.number, 0]);
        decided
    }
}

/// Calls `decide` with each number, the first ones first, in all threads of the pool. Not generic, so that the threads are
/// compiled once for all models.
fn in_parallel(pool: &rayon::ThreadPool, numbers: Vec<usize>, decide: &(dyn Fn(&mut Scratch, usize) + Sync)) {
    let one_by_one = || numbers.into_par_iter().with_max_len(1).for_each_init(Scratch::default, decide);
    pool.install(one_by_one);
}
