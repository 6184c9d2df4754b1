//! Runs a drill in a simulated runtime of its own for each seed.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_env::random::{Draw, Draws};
use eraft_sim_cluster::net::madsim_config;
use eraft_testbed_core::seeds::Seeds;
use madsim::runtime::{Handle, NodeHandle, Runtime};
use madsim::time::{Instant, sleep, timeout};
use parking_lot::Mutex;

use super::Checked;

/// A drill that takes longer than this in simulated time hangs.
const DURATION_MAX: Duration = Duration::from_secs(900);

/// The environment of one run of a drill.
#[derive(Clone)]
pub struct Lab {
    pub seed: u64,
    pub mutants: Mutants,
    machines: Arc<Mutex<Vec<madsim::task::NodeId>>>,
}

impl Lab {
    /// Returns the source of the drill's random choices.
    pub fn draw(&self) -> Draw {
        Draws::new(self.seed, "drill").draw("drill", 0, 0)
    }

    /// Adds a machine.
    pub fn machine(&self, ip: impl Into<IpAddr>) -> NodeHandle {
        let machine = Handle::current().create_node().name("drill").ip(ip.into()).build();
        self.machines.lock().push(machine.id());
        machine
    }

    /// Runs the future that `drill` returns on `machine`, and fails if it hangs.
    pub async fn run_on<F: Future<Output = Checked> + 'static>(
        machine: NodeHandle,
        drill: impl FnOnce() -> F + Send + 'static,
    ) -> Checked {
        let task = machine.spawn(async move { madsim::task::spawn_local(drill()).await });
        match timeout(DURATION_MAX, task).await {
            Ok(Ok(Ok(result))) => result,
            _ => Err(format!("the drill did not end within {DURATION_MAX:?}")),
        }
    }
}

/// Panics unless the drill passes with each of the first `count` seeds, and repeats exactly with the first one.
pub fn check<F: Future<Output = Checked>>(count: u64, drill: impl Fn(Lab) -> F + Sync) {
    let chosen = std::env::var("DRILL_SEEDS").map(|text| text.parse().expect("DRILL_SEEDS"));
    let Seeds { first, end, .. } = chosen.unwrap_or(Seeds::new(0, Some(count)));
    let mutant = std::env::var("DRILL_MUTANT").ok();
    let mutants = mutant.map_or_else(Mutants::default, |id| Mutants::with(id.parse().expect("DRILL_MUTANT")));
    for seed in first..end.unwrap_or(u64::MAX) {
        let once = || run(seed, mutants, &drill).unwrap_or_else(|why| panic!("DRILL_SEEDS={seed}: {why}"));
        let end = once();
        assert!(seed > first || once() == end, "DRILL_SEEDS={seed}: two runs differ");
    }
}

/// Returns the drill's duration and the runtime's next random number, which any difference in scheduling changes.
pub fn run<F: Future<Output = Checked>>(
    seed: u64,
    mutants: Mutants,
    drill: &(impl Fn(Lab) -> F + Sync),
) -> Checked<(Duration, u64)> {
    let simulate = || {
        let runtime = Runtime::with_seed_and_config(seed, madsim_config());
        runtime.block_on(async {
            let (lab, begun) = (Lab { seed, mutants, machines: Arc::default() }, Instant::now());
            let result = drill(lab.clone()).await.map(|()| (begun.elapsed(), madsim::rand::random()));
            // Killed tasks are dropped when they would run next, and their end wakes other tasks.
            lab.machines.lock().iter().for_each(|machine| Handle::current().kill(*machine));
            for _ in 0..3 {
                sleep_ms(1).await;
            }
            result
        })
    };
    // Hash maps take their seed from the thread, so each run needs a new one.
    let thread = std::thread::Builder::new().stack_size(64 << 20);
    let result = std::thread::scope(|scope| thread.spawn_scoped(scope, simulate).expect("a thread").join());
    result.unwrap_or_else(|_| Err("a task panicked".to_owned()))
}

pub const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

pub async fn sleep_ms(milliseconds: u64) {
    sleep(ms(milliseconds)).await;
}

/// Random choices that drills often need.
pub trait Choose {
    fn one_of<T: Clone>(&mut self, items: &[T]) -> T;
    fn count(&mut self, range: RangeInclusive<usize>) -> usize;
}

impl Choose for Draw {
    fn one_of<T: Clone>(&mut self, items: &[T]) -> T {
        self.pick(items).expect("there are items").clone()
    }

    fn count(&mut self, range: RangeInclusive<usize>) -> usize {
        self.between(*range.start() as u64, *range.end() as u64) as usize
    }
}

#[test]
fn harness_fails_a_drill_that_hangs() {
    let hangs = |lab: Lab| Lab::run_on(lab.machine([10, 0, 0, 1]), std::future::pending);
    assert_eq!(run(0, Mutants::default(), &hangs), Err("the drill did not end within 900s".to_owned()));
}
