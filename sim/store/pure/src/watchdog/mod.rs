//! Turns an endless loop, an endless recursion or an abort in the tested code into a violation.
//!
//! A thread cannot be ended safely, and a process for each run would slow every campaign down. Runs therefore share a process, and
//! each one holds a [`Watch`]. If one runs away, the watchdog records which one, and executes the program again with the same
//! arguments. When the command comes to that run again, its watch has the violation, and the run is skipped or cut short.
//!
//! Nothing is watched until a program calls [`start`], which does so only on Linux.

#[cfg(target_os = "linux")]
mod linux;
mod runaway;
#[cfg(all(test, target_os = "linux", not(madsim)))]
mod tests;

use std::cell::{Cell, OnceCell};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;

use crate::oracles::Violation;
#[cfg(target_os = "linux")]
use linux as system;
use runaway::Runaway;
pub use runaway::{ABORT, STUCK};

#[cfg(not(target_os = "linux"))]
mod system {
    pub(super) fn start() -> std::io::Result<()> {
        Ok(())
    }

    pub(super) fn register<T>(_: &T) -> Box<dyn std::any::Any> {
        Box::new(())
    }
}

/// A loop may emit events without end. Only this many of one simulated millisecond count, so that the count is reproducible.
const EVENTS_PER_MS_MAX: u64 = 10_000;

/// The runs that have ended the earlier executions of this command. It is set once the watchdog runs.
static RUNAWAYS: OnceLock<Vec<Runaway>> = OnceLock::new();
/// Whether the command has come to the last of those runs again.
static HAS_REACHED_LAST: AtomicBool = AtomicBool::new(false);
/// The flag that Ctrl-C sets.
static STOP: OnceLock<Arc<AtomicBool>> = OnceLock::new();
/// Delays a restart while it is locked.
static RESTART: Mutex<()> = Mutex::new(());

/// What the run on one thread has done, for the watchdog's thread.
#[derive(Default)]
struct Progress {
    /// Identifies the run, and is 0 between runs.
    run: AtomicU64,
    /// Grows whenever a run begins or its simulated time advances.
    steps: AtomicU64,
    events: AtomicU64,
}

thread_local! {
    static PROGRESS: OnceCell<(Arc<Progress>, Box<dyn std::any::Any>)> = const { OnceCell::new() };
    /// The millisecond of the last event, and the number of events in it.
    static MILLISECOND: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
    /// The number of events after which the run would run away again.
    static EVENTS_MAX: Cell<u64> = const { Cell::new(u64::MAX) };
}

/// Starts the watchdog. Call this first in `main`, and only if the command may be executed again.
pub fn start() -> Result<(), String> {
    system::start().map_err(|error| format!("cannot start the watchdog: {error}"))
}

fn runaways() -> &'static [Runaway] {
    RUNAWAYS.get().map_or(&[], Vec::as_slice)
}

/// Whether the watchdog has executed the command again, so that it should resume its work.
pub fn has_restarted() -> bool {
    !runaways().is_empty()
}

/// The time that the command has taken before its last restart.
pub fn earlier_time() -> Duration {
    runaways().iter().map(|it| Duration::from_millis(it.process_ms)).sum()
}

/// Whether the command has yet to come to the run that has caused its restart. No time limit may end it before that.
pub fn is_report_due() -> bool {
    has_restarted() && !HAS_REACHED_LAST.load(Relaxed)
}

/// Makes the flag that ends the command keep its value across a restart.
pub fn preserve(stop: &Arc<AtomicBool>) {
    stop.fetch_or(runaways().iter().any(|it| it.was_interrupted), Relaxed);
    STOP.get_or_init(|| stop.clone());
}

/// Runs `body` without a restart in its middle.
pub fn uninterrupted<T>(body: impl FnOnce() -> T) -> T {
    let _restart = RESTART.lock();
    body()
}

/// Whether `oracle` is one of the watchdog's.
pub fn is_its_oracle(oracle: &str) -> bool {
    [STUCK, ABORT].contains(&oracle)
}

/// Has the watchdog observe this thread, until it is dropped.
#[must_use]
pub struct Watch {
    runaway: Option<&'static Runaway>,
}

impl Watch {
    /// `run` must determine what the tested code does. It is called only if the watchdog runs.
    pub fn begin<T: Hash>(run: impl FnOnce() -> T) -> Self {
        let Some(runaways) = RUNAWAYS.get() else { return Self { runaway: None } };
        let mut hasher = DefaultHasher::new();
        run().hash(&mut hasher);
        let run = hasher.finish().max(1);
        let runaway = runaways.iter().find(|it| it.run == run);
        HAS_REACHED_LAST.fetch_or(runaways.last().is_some_and(|it| it.run == run), Relaxed);
        EVENTS_MAX.set(runaway.map_or(u64::MAX, |it| it.events));
        MILLISECOND.set((0, 0));
        PROGRESS.with(|progress| {
            let (progress, _registration) = progress.get_or_init(|| {
                let progress = Arc::default();
                (Arc::clone(&progress), system::register(&progress))
            });
            progress.steps.fetch_add(1, Relaxed);
            progress.events.store(0, Relaxed);
            progress.run.store(run, Relaxed);
        });
        Self { runaway }
    }

    /// The violation, if this run has ended an earlier execution of the command.
    pub fn violation(&self) -> Option<Violation> {
        self.runaway.map(Runaway::violation)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        EVENTS_MAX.set(u64::MAX);
        PROGRESS.with(|progress| progress.get().map(|(progress, _)| progress.run.store(0, Relaxed)));
    }
}

/// Notes an event of a simulated cluster at this simulated time.
///
/// # Panics
///
/// If the run is known to run away after this event. Its [`Watch`] then has the violation.
pub fn note_event(at_ms: u64) {
    PROGRESS.with(|progress| {
        let Some((progress, _)) = progress.get() else { return };
        let (last_ms, earlier) = MILLISECOND.get();
        let earlier = if at_ms == last_ms { earlier } else { 0 };
        MILLISECOND.set((at_ms, earlier + 1));
        let add = |counter: &AtomicU64, is_due: bool| {
            counter.store(counter.load(Relaxed) + u64::from(is_due), Relaxed)
        };
        add(&progress.steps, earlier == 0);
        add(&progress.events, earlier < EVENTS_PER_MS_MAX);
        if progress.events.load(Relaxed) >= EVENTS_MAX.get() {
            // Destructors may emit further events.
            EVENTS_MAX.set(u64::MAX);
            panic!("the run would run away after this event");
        }
    });
}
