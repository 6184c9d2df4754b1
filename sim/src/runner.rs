//! Executes each run in its own thread, and distinguishes a node's panic from a panic of the simulator.
//!
//! Determinism requires a fresh thread per run, so that thread-local state such as hash seeds is reset.

use std::path::PathBuf;

use eraft_sim_plan::scene::Stage;
use eraft_sim_pure::outcome::Outcome;
use eraft_testbed_core::panics;
use procfs_core::FromRead;
use procfs_core::process::Status;

use crate::artifact::RunRequest;
pub use eraft_sim_plan::schedule::Leak;

pub use eraft_sim_pure::cpu::thread_core_seconds;
pub use eraft_testbed_core::RunError;

/// The stack of a run's thread; deep futures of several nodes live on it.
const STACK_BYTES: usize = 8 << 20;
/// Panics in files below these directories are the simulator's own.
const OWN_SOURCES: [&str; 9] = [
    "sim/src/",
    "sim/store/cluster/src/",
    "sim/store/operators/src/",
    "sim/store/oracles/src/",
    "sim/store/plan/src/",
    "sim/store/pure/src/",
    "sim/store/schedulers/src/",
    "sim/store/workloads/src/",
    "sim/testbed/core/src/",
];

/// Options of a run besides its plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunOptions {
    /// Write the whole trace here.
    pub trace: Option<PathBuf>,
    /// Stop at this simulated time, in milliseconds. End-of-run checks are then skipped.
    pub until_ms: Option<u64>,
    /// Steps of the search that explains the clients' operations, if fewer than a judgement normally has.
    pub check_steps_max: Option<u64>,
    /// A value that the seed does not decide, for the tests of the digest.
    pub leak: Option<Leak>,
    /// The scene to fill, if the run is to be drawn.
    pub stage: Option<Stage>,
    /// Whether the outcome is to have measurements.
    pub is_measured: bool,
}

/// A panic, as the hook saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Panicked {
    /// `file:line:column`.
    pub location: String,
    /// Its message.
    pub message: String,
}

/// Runs a plan on the current thread. The real one is the world inside madsim; tests have smaller ones.
pub type Simulate = fn(&RunRequest, &RunOptions) -> Result<Outcome, RunError>;

/// The largest resident memory of this process so far; `None` where the system does not tell.
pub fn peak_memory_bytes() -> Option<u64> {
    Some(Status::from_file("/proc/self/status").ok()?.vmhwm? << 10)
}

/// Runs `request` in a new thread.
pub fn run(simulate: Simulate, request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
    // The caller may collect the run's log.
    let dispatch = tracing::dispatcher::get_default(Clone::clone);
    in_thread(request.seed, || tracing::dispatcher::with_default(&dispatch, || simulate(request, options)))
}

/// Runs a simulation in a new thread, because hash maps take their seed from the thread.
pub(crate) fn in_thread<T: Send>(
    seed: u64,
    simulate: impl FnOnce() -> Result<T, RunError> + Send,
) -> Result<T, RunError> {
    std::thread::scope(|scope| {
        let body = || {
            catch(simulate).unwrap_or_else(|panic| {
                Err(RunError::Internal(format!("{} at {}", panic.message, panic.location)))
            })
        };
        let thread = std::thread::Builder::new().name(format!("seed {seed}")).stack_size(STACK_BYTES);
        match thread.spawn_scoped(scope, body) {
            Ok(handle) => {
                handle.join().unwrap_or_else(|_| Err(RunError::Internal("a run's thread died".to_owned())))
            }
            Err(error) => Err(RunError::Internal(format!("cannot spawn a thread for a run: {error}"))),
        }
    })
}

/// Runs `body`; a panic in it is not printed but returned.
pub fn catch<T>(body: impl FnOnce() -> T) -> Result<T, Panicked> {
    panics::catch(body).map_err(|panic| Panicked { location: panic.location, message: panic.message })
}

impl Panicked {
    /// Whether the simulator itself panicked, and not the simulated code.
    pub fn is_own(&self) -> bool {
        let is_below = |path| self.location.starts_with(path) || self.location.contains(&format!("/{path}"));
        OWN_SOURCES.into_iter().any(is_below)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn peak_memory_is_known_in_bytes() {
        assert!(peak_memory_bytes().is_some_and(|bytes| bytes > 1 << 20));
    }

    #[test]
    fn a_panic_comes_back_with_its_words_and_place_and_the_next_one_too() {
        for number in 0..2 {
            let panic = catch(|| panic!("number {number}")).unwrap_err();
            assert_eq!(panic.message, format!("number {number}"));
            assert!(panic.location.contains("runner.rs"), "{}", panic.location);
            assert!(panic.is_own());
        }
        assert_eq!(catch(|| 7), Ok(7));
        let is_own = |location: &str| Panicked { location: location.into(), message: String::new() }.is_own();
        assert!(is_own("sim/store/pure/src/core/world.rs:3:4") && !is_own("src/raft/src/log.rs:3:4"));
    }
}
