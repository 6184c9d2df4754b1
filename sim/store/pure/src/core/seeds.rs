//! Runs consecutive seeds on several threads until one fails or a limit is reached. Shared by all schedulers
//! whose runs are determined by their seed.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use eraft_base::mutants::Mutants;

use super::quiet;
use super::{CoreViolation, Options, VACUITY_SEEDS_MIN, Verdict};
use crate::cpu::thread_core_seconds;
use crate::oracles::Violation;
use crate::scope::Scope;
use crate::watchdog::{self, Watch};

/// What one or more runs did.
pub(crate) trait Tally: Default + Send {
    /// Adds the numbers of another run.
    fn add(&mut self, other: &Self);

    /// The numbers of a run that only tells its steps.
    fn of_steps(steps: u64) -> Self;
}

/// What came of a search.
pub(crate) struct Searched<T> {
    /// The number of runs.
    pub seeds: u64,
    /// The runs that an oracle out of scope has ended, so that the other oracles have seen only a part.
    pub ended_early: u64,
    /// The summed statistics. If a seed failed, only the seeds up to it are counted, so the sum does not
    /// depend on timing.
    pub total: T,
    /// The smallest seed that failed.
    pub violation: Option<CoreViolation>,
    /// Wall-clock time.
    pub elapsed: Duration,
    /// The CPU time of all threads, in seconds.
    pub core_seconds: f64,
}

impl<T> Searched<T> {
    /// The verdict, if each of `judged` compared something so often.
    pub fn verdict(&self, judged: &BTreeMap<&'static str, u64>) -> Verdict {
        if self.violation.is_some() {
            Verdict::Fail
        } else if self.ended_early > 0 && self.ended_early == self.seeds {
            Verdict::Undecided
        } else if self.seeds >= VACUITY_SEEDS_MIN && judged.values().any(|judged| *judged == 0) {
            Verdict::Vacuous
        } else {
            Verdict::Pass
        }
    }
}

#[derive(Default)]
struct Sum<T> {
    seeds: u64,
    ended_early: u64,
    stats: T,
}

impl<T: Tally> Sum<T> {
    fn add(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.ended_early += other.ended_early;
        self.stats.add(&other.stats);
    }
}

thread_local! {
    /// The step that this thread is at, for the report of a panic.
    static STEP: Cell<u64> = const { Cell::new(0) };
}

/// Notes that the run on this thread is at `step`.
pub(crate) fn note_step(step: u64) {
    STEP.set(step);
}

/// Runs one seed; a panic, an endless loop or an abort becomes a violation.
pub(crate) fn caught<T: Tally>(
    seed: (&str, u64, Mutants),
    run: impl FnOnce() -> (T, Result<(), Violation>),
) -> (T, Option<Violation>) {
    note_step(0);
    let watch = Watch::begin(|| seed);
    if let Some(violation) = watch.violation() {
        return (T::default(), Some(violation));
    }
    let (total, result) =
        quiet::catch(run).unwrap_or_else(|message| (T::of_steps(STEP.get()), Err(panic_violation(message))));
    (total, result.err())
}

/// The oracle that reports panics.
pub(crate) const PANIC: &str = "sim.panic";

/// The violation for a panic with this message.
pub(crate) fn panic_violation(message: String) -> Violation {
    Violation::of_kind(PANIC, &without_numbers(&message), message)
}

/// `text` with every number replaced by `#`.
pub(crate) fn without_numbers(text: &str) -> String {
    let mut words = String::with_capacity(text.len());
    for letter in text.chars() {
        if !letter.is_ascii_digit() {
            words.push(letter);
        } else if !words.ends_with('#') {
            words.push('#');
        }
    }
    words
}

/// The number of recent results that a thread keeps separate from its total. Far fewer seeds than this run
/// concurrently.
const UNSURE_MAX: usize = 4096;

/// Runs seeds until one fails or a bound is reached. Seeds are begun in order, so the one reported is the smallest.
pub(crate) fn search<T: Tally>(
    options: &Options,
    scope: Scope,
    run_seed: impl Fn(u64) -> (T, Option<Violation>) + Sync,
) -> Searched<T> {
    let started = Instant::now();
    let next = AtomicU64::new(0);
    let failed = AtomicU64::new(u64::MAX);
    let core_nanos = AtomicU64::new(0);
    let search = || {
        let (mut total, mut unsure, mut violation) = (Sum::<T>::default(), Vec::new(), None::<CoreViolation>);
        loop {
            let late = options.time_max.is_some_and(|time_max| started.elapsed() >= time_max)
                && !watchdog::is_report_due();
            let offset = next.fetch_add(1, Ordering::Relaxed);
            if late || offset >= options.seeds_max || offset > failed.load(Ordering::Relaxed) {
                return (total, unsure, violation);
            }
            let seed = options.seed.wrapping_add(offset);
            let (stats, found) = run_seed(seed);
            let is_out_of_scope = found.as_ref().is_some_and(|it| !scope.includes(&it.oracle));
            if let Some(found) = found.filter(|_| !is_out_of_scope) {
                failed.fetch_min(offset, Ordering::Relaxed);
                violation.get_or_insert(CoreViolation { seed, step: STEP.get(), violation: found });
            }
            // A result counts only if no smaller seed fails. The last few are kept apart, because another thread may
            // still be running a smaller seed that fails.
            unsure.push((offset, Sum { seeds: 1, ended_early: is_out_of_scope.into(), stats }));
            if unsure.len() > UNSURE_MAX {
                unsure.drain(..UNSURE_MAX / 2).for_each(|(_, run)| total.add(&run));
            }
        }
    };
    let work = || {
        let result = search();
        let core_seconds = thread_core_seconds().unwrap_or_else(|| started.elapsed().as_secs_f64());
        core_nanos.fetch_add((core_seconds * 1e9) as u64, Ordering::Relaxed);
        result
    };
    let jobs = options.jobs.max(1);
    let results: Vec<_> = std::thread::scope(|threads| {
        // `make mutations` attributes the code that a thread reaches to the run whose name it has.
        let name = std::thread::current().name().unwrap_or_default().to_owned();
        let spawn = |_| {
            std::thread::Builder::new()
                .name(name.clone())
                .spawn_scoped(threads, work)
                .expect("a thread starts")
        };
        let handles: Vec<_> = (0..jobs).map(spawn).collect();
        handles.into_iter().map(|thread| thread.join().expect("a run's panic is caught inside")).collect()
    });
    let last = failed.load(Ordering::Relaxed);
    let mut total = Sum::<T>::default();
    let mut violation = None::<CoreViolation>;
    for (sure, unsure, found) in results {
        total.add(&sure);
        unsure.iter().filter(|(offset, _)| *offset <= last).for_each(|(_, run)| total.add(run));
        if let Some(found) = found
            && found.seed.wrapping_sub(options.seed) == last
        {
            violation = Some(found);
        }
    }
    let core_seconds = core_nanos.into_inner() as f64 / 1e9;
    let Sum { seeds, ended_early, stats } = total;
    Searched { seeds, ended_early, total: stats, violation, elapsed: started.elapsed(), core_seconds }
}
