//! Races several search algorithms on separate threads for hard partitions. The first result wins.
//!
//! The winner depends on the machine, but the verdict does not: every linearization is verified by replay,
//! and only an exhaustive search can report a violation. The reported linearization or explanation may still
//! vary between runs, so racing is used only when the check is limited by time rather than steps; see
//! [`Options::steps_max`](crate::Options::steps_max).
//!
//! Invariant: no partition gets a second search before all partitions have been started.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};

use crate::check::Engine;
use crate::engine::Answer;
use crate::model::Model;

/// The ways of searching a partition: the first is that of a single processor. Then come searches that may be lucky, and
/// those that see everything.
const WAYS: [Engine; 6] = [
    Engine::Portfolio,
    Engine::Likely(1),
    Engine::Likely(2),
    Engine::Breadth,
    Engine::Depth,
    Engine::Likely(3),
];

/// An answer, and the steps that it took.
type Searched<'a, M> = (Answer<'a, M>, u64);

/// Searches the partition with this place in one way, until the flag is set.
pub(crate) type Search<'s, 'a, M> = dyn Fn(usize, Engine, Arc<AtomicBool>) -> Searched<'a, M> + Sync + 's;

/// What a race may take, and when it ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// How many threads take part.
    pub(crate) jobs: usize,
    pub(crate) deadline: Option<Instant>,
    /// Whether the first violation ends it for all partitions.
    pub(crate) until_violation: bool,
}

/// A partition.
struct Entrant<'a, M: Model> {
    /// How many ways have been begun.
    ways: usize,
    /// What was found, or else why the first way has found nothing.
    answer: Option<Answer<'a, M>>,
    /// What all ways have taken.
    steps: u64,
    /// Whether it is decided, or need not be. Its searches look at this.
    is_over: Arc<AtomicBool>,
}

struct Race<'a, M: Model> {
    rules: Rules,
    entrants: Mutex<Vec<Entrant<'a, M>>>,
}

impl<'a, M: Model> Race<'a, M> {
    fn entrants(&self) -> MutexGuard<'_, Vec<Entrant<'a, M>>> {
        self.entrants.lock()
    }

    /// What is to be done next: the partition that is searched in the fewest ways gets another one. `None` if there is none.
    fn next(&self) -> Option<(usize, usize, Arc<AtomicBool>)> {
        let is_late = self.rules.deadline.is_some_and(|deadline| Instant::now() >= deadline);
        // After the deadline a partition that was not begun still gets one search, which reports that the time is up.
        let ways_max = if is_late { 1 } else { WAYS.len() };
        let mut entrants = self.entrants();
        let open =
            entrants.iter_mut().enumerate().filter(|(_, entrant)| !entrant.is_over.load(Ordering::Relaxed));
        let (place, entrant) = open.min_by_key(|(_, entrant)| entrant.ways)?;
        if entrant.ways >= ways_max {
            return None;
        }
        entrant.ways += 1;
        Some((place, entrant.ways - 1, Arc::clone(&entrant.is_over)))
    }

    fn finish(&self, place: usize, way: usize, (answer, steps): Searched<'a, M>) {
        let mut entrants = self.entrants();
        let is_last = self.rules.until_violation && answer.is_violation();
        let is_decided = !matches!(answer, Answer::Undecided(..));
        let entrant = &mut entrants[place];
        entrant.steps += steps;
        let is_first = is_decided && !entrant.is_over.swap(true, Ordering::Relaxed);
        if is_first || way == 0 && entrant.answer.is_none() {
            entrant.answer = Some(answer);
        }
        if is_last {
            entrants.iter().for_each(|entrant| entrant.is_over.store(true, Ordering::Relaxed));
        }
    }

    fn run(&self, search: &Search<'_, 'a, M>) {
        while let Some((place, way, is_over)) = self.next() {
            self.finish(place, way, search(place, WAYS[way], is_over));
        }
    }
}

/// Decides so many partitions. The answers are in their order; `None` if a violation of another one came first.
pub(crate) fn decide<'a, M: Model>(
    partitions: usize,
    rules: Rules,
    search: &Search<'_, 'a, M>,
) -> Vec<Option<Searched<'a, M>>> {
    let entrant = || Entrant { ways: 0, answer: None, steps: 0, is_over: Arc::default() };
    let race = Race { rules, entrants: Mutex::new((0..partitions).map(|_| entrant()).collect()) };
    let run = || race.run(search);
    thread::scope(|threads| {
        for _ in 1..rules.jobs.min(partitions * WAYS.len()) {
            // If the machine refuses a thread, the others do its part.
            if thread::Builder::new().spawn_scoped(threads, run).is_err() {
                break;
            }
        }
        run();
    });
    let entrants = race.entrants.into_inner();
    entrants.into_iter().map(|entrant| Some((entrant.answer?, entrant.steps))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Options;
    use crate::generate::{Shape, generate_model};
    use crate::models::ModelKind;
    use crate::models::register::Register;
    use crate::report::Verdict;

    type Found = Answer<'static, Register>;

    fn rules(jobs: usize) -> Rules {
        Rules { jobs, deadline: None, until_violation: false }
    }

    /// A search that finds nothing until it is told to end.
    fn wait(is_over: &AtomicBool) -> Found {
        while !is_over.load(Ordering::Relaxed) {
            thread::yield_now();
        }
        Answer::Undecided("it was told to end".to_owned(), None)
    }

    #[test]
    fn the_first_answer_ends_the_other_searches_of_its_partition() {
        for winner in WAYS {
            let search = |_: usize, engine: Engine, is_over: Arc<AtomicBool>| {
                let found = if engine == winner { Answer::Linearizable(vec![7]) } else { wait(&is_over) };
                (found, 1_u64)
            };
            let found = decide::<Register>(2, rules(2 * WAYS.len()), &search);
            for found in found {
                let Some((Answer::Linearizable(order), steps)) = found else { panic!("{winner:?}") };
                assert!(order == [7] && (1..=WAYS.len() as u64).contains(&steps), "{winner:?}, {steps}");
            }
        }
    }

    #[test]
    fn a_violation_ends_all_searches_if_nothing_else_is_wanted() {
        let search = |place: usize, engine: Engine, is_over: Arc<AtomicBool>| {
            let is_it = (place, engine) == (1, Engine::Breadth);
            (if is_it { Found::Impossible } else { wait(&is_over) }, 1_u64)
        };
        let found = decide::<Register>(2, Rules { until_violation: true, ..rules(2 * WAYS.len()) }, &search);
        let is_violation = |found: &Option<Searched<'_, Register>>| {
            found.as_ref().is_some_and(|(answer, _)| answer.is_violation())
        };
        assert_eq!(found.iter().map(is_violation).collect::<Vec<_>>(), [false, true]);
    }

    #[test]
    fn all_partitions_are_begun_before_any_is_searched_again() {
        let begun = Mutex::new(Vec::new());
        let search = |place: usize, engine: Engine, _: Arc<AtomicBool>| {
            begun.lock().push((place, engine));
            (Found::Undecided(format!("{engine:?}"), None), 1_u64)
        };
        let found = decide::<Register>(3, rules(1), &search);
        let in_turn: Vec<_> = WAYS.iter().flat_map(|engine| (0..3).map(|place| (place, *engine))).collect();
        assert_eq!(*begun.lock(), in_turn);
        // The first way is that of a single thread, so its reason is the one to be told.
        for found in found {
            let Some((Answer::Undecided(reason, _), steps)) = found else { panic!("nothing was decided") };
            assert_eq!((reason.as_str(), steps), ("Portfolio", WAYS.len() as u64));
        }
    }

    /// Races start for any partition that one thread does not decide quickly, and this crate's tests set that
    /// threshold low.
    #[test]
    #[ignore = "nightly"]
    fn several_threads_come_to_the_verdict_of_one() {
        let (mut linearizable, mut violations) = (0, 0);
        for seed in 0..40 {
            let shape = Shape {
                operations: 60,
                clients: 10,
                keys: 2,
                values: 3,
                unknown_permille: 150,
                stale: seed % 2 == 0,
                ..Shape::default()
            };
            let history = generate_model(ModelKind::Bank, &shape, seed);
            let alone = Options { confirm: false, ..Options::default() };
            let expected = history.check(&alone);
            let told = history.check(&Options { steps_max: u64::MAX, jobs: 3, ..alone });
            assert_eq!(told.verdict, expected.verdict, "seed {seed}: {history:#?}");
            if expected.steps > 2 * shape.operations as u64 + crate::check::ALONE_STEPS_MAX {
                match expected.verdict {
                    Verdict::Linearizable => linearizable += 1,
                    Verdict::Violation => violations += 1,
                    Verdict::Undecided => panic!("seed {seed}: {}", expected.explanation()),
                }
            }
        }
        assert!(linearizable > 5 && violations > 5, "{linearizable}, {violations}");
    }
}
