//! Executes each run in its own thread, and distinguishes a node's panic from a panic of the simulator.
//!
//! Determinism requires a fresh thread per run, so that thread-local state such as hash seeds is reset.

use std::cell::RefCell;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};

use crate::artifact::RunRequest;
use crate::outcome::Outcome;
use crate::scene::Stage;

pub use eraft_sim_pure::cpu::thread_core_seconds;

/// The stack of a run's thread; deep futures of several nodes live on it.
const STACK_BYTES: usize = 8 << 20;
/// Panics in files below these directories are the simulator's own.
const OWN_SOURCES: [&str; 2] = ["sim/src/", "sim/pure/src/"];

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
}

/// A number from outside of the simulation. The clients of a run with a leak wait for this many milliseconds before
/// they begin. That stands for code that iterates a hash map, reads a clock or draws a number behind the simulator's
/// back.
#[derive(Clone)]
pub struct Leak(pub Arc<dyn Fn() -> u64 + Send + Sync>);

impl fmt::Debug for Leak {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Leak")
    }
}

impl PartialEq for Leak {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Leak {}

/// A panic, as the hook saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Panicked {
    /// `file:line:column`.
    pub location: String,
    /// Its message.
    pub message: String,
}

/// Why a run has no outcome. This is never a finding about the simulated code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// The simulator itself failed.
    #[error("internal error: {0}")]
    Internal(String),
    /// The trace that was asked for cannot be written.
    #[error("{path}: cannot be written: {reason}")]
    Trace {
        /// The path that was asked for.
        path: String,
        /// The error of the file system.
        reason: String,
    },
}

impl RunError {
    /// The trace at `path` cannot be written.
    pub fn trace(path: &Path, reason: impl fmt::Display) -> Self {
        Self::Trace { path: path.display().to_string(), reason: reason.to_string() }
    }
}

/// Runs a plan on the current thread. The real one is the world inside madsim; tests have smaller ones.
pub type Simulate = fn(&RunRequest, &RunOptions) -> Result<Outcome, RunError>;

thread_local! {
    /// `Some(_)` while this thread runs code under [`catch`]; it holds the first panic.
    static CAUGHT: RefCell<Option<Option<Panicked>>> = const { RefCell::new(None) };
}

/// The largest resident memory of this process so far; `None` where the system does not tell.
pub fn peak_memory_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kilobytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kilobytes << 10)
}

/// Runs `request` in a new thread.
pub fn run(simulate: Simulate, request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
    std::thread::scope(|scope| {
        let body = || {
            catch(|| simulate(request, options)).unwrap_or_else(|panic| {
                Err(RunError::Internal(format!("{} at {}", panic.message, panic.location)))
            })
        };
        let thread =
            std::thread::Builder::new().name(format!("seed {}", request.seed)).stack_size(STACK_BYTES);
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
    install_hook();
    let outer = CAUGHT.replace(Some(None));
    let result = catch_unwind(AssertUnwindSafe(body));
    let caught = CAUGHT.replace(outer).flatten();
    result.map_err(|_| {
        caught.unwrap_or(Panicked {
            location: "unknown".to_owned(),
            message: "a panic without a message".to_owned(),
        })
    })
}

impl Panicked {
    /// Whether the simulator itself panicked, and not the simulated code.
    pub fn is_own(&self) -> bool {
        let is_below = |path| self.location.starts_with(path) || self.location.contains(&format!("/{path}"));
        OWN_SOURCES.into_iter().any(is_below)
    }
}

fn install_hook() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let is_caught = CAUGHT.with_borrow_mut(|caught| match caught {
                None => false,
                Some(first) => {
                    // The first panic is the finding; others come from tearing the world down.
                    first.get_or_insert_with(|| Panicked {
                        location: info.location().map_or_else(|| "unknown".to_owned(), location_of),
                        message: message_of(info.payload()),
                    });
                    true
                }
            });
            if !is_caught {
                before(info);
            }
        }));
    });
}

/// The place of a panic. If that is in the standard library (as for a thread that is refused), the place in other code
/// that led to it.
fn location_of(location: &std::panic::Location<'_>) -> String {
    let is_foreign = |place: &str| place.starts_with("/rustc/") || place.contains("/library/");
    let place = location.to_string();
    if !is_foreign(&place) {
        return place;
    }
    let trace = std::backtrace::Backtrace::force_capture().to_string();
    let mut frames = trace.lines().filter_map(|line| line.trim().strip_prefix("at "));
    let is_ours =
        |frame: &&str| frame.contains(".rs:") && !is_foreign(frame) && !frame.contains("src/runner.rs:");
    match frames.find(is_ours) {
        Some(caller) => format!("{place}, called from {caller}"),
        None => place,
    }
}

fn message_of(payload: &(dyn std::any::Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without a message".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert!(is_own("sim/pure/src/core/world.rs:3:4") && !is_own("src/raft/src/log.rs:3:4"));
    }
}
