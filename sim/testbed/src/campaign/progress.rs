//! Shows on standard error that a long command is making progress.

use std::collections::BTreeMap;
use std::io::Write;
use std::ops::ControlFlow;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use eraft_testbed_core::plural::{count, count_of};
use eraft_testbed_os::interrupt;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::lock::lock;
use crate::plan::Plan;
use crate::recording::outcome::Outcome;

/// The time between two updates of a terminal's last line, and that between two lines in a log.
const INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(10)];
const SLOW_RUN: Duration = Duration::from_secs(20);

/// The last line of the terminal, while it shows progress.
static LINE: Mutex<Option<ProgressBar>> = Mutex::new(None);

pub(crate) struct Progress {
    begun: Instant,
    shown: Mutex<Instant>,
    is_terminal: bool,
}

impl Progress {
    pub fn new() -> Self {
        Self {
            begun: Instant::now(),
            shown: Instant::now().into(),
            is_terminal: !ProgressDrawTarget::stderr().is_hidden(),
        }
    }

    pub fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Shows `text`, unless the last one is recent.
    pub fn show(&self, text: impl FnOnce() -> String) {
        let Some(update) = self.update(Instant::now(), text) else { return };
        if self.is_terminal {
            let style = || ProgressStyle::with_template("{wide_msg}").expect("the template is valid");
            lock(&LINE)
                .get_or_insert_with(|| ProgressBar::no_length().with_style(style()))
                .set_message(update);
        } else {
            let _ = writeln!(std::io::stderr(), "{update}");
        }
    }

    fn update(&self, now: Instant, text: impl FnOnce() -> String) -> Option<String> {
        let mut shown = lock(&self.shown);
        (now - *shown >= INTERVALS[usize::from(!self.is_terminal)]).then(|| {
            *shown = now;
            format!("after {} s: {}", (now - self.begun).as_secs(), text())
        })
    }

    /// Makes room for other output.
    pub fn clear() {
        lock(&LINE).take().iter().for_each(ProgressBar::finish_and_clear);
    }
}

/// Names a seed whose run takes long. Results come in order, so it delays all other progress.
pub(crate) struct SlowRuns {
    /// The start of each run in progress, by its seed.
    running: Arc<Mutex<BTreeMap<u64, Instant>>>,
    /// Dropping it ends the thread.
    _is_needed: mpsc::Sender<()>,
}

impl SlowRuns {
    pub fn new() -> Self {
        let (sender, dropped) = mpsc::channel();
        let slow_runs = Self { running: Arc::default(), _is_needed: sender };
        let running = slow_runs.running.clone();
        // Without the thread, only the notice is missing.
        let _ = std::thread::Builder::new().spawn(move || {
            // Dropping it would erase the campaign's own line.
            let progress = std::mem::ManuallyDrop::new(Progress::new());
            while dropped.recv_timeout(INTERVALS[0]) == Err(RecvTimeoutError::Timeout) {
                if let Some((seed, _)) = lock(&running).iter().find(|(_, begun)| begun.elapsed() >= SLOW_RUN)
                {
                    progress.show(|| format!("seed {seed} is still running"));
                }
            }
        });
        slow_runs
    }

    pub fn watch<T>(&self, seed: u64, run: impl FnOnce() -> T) -> T {
        lock(&self.running).insert(seed, Instant::now());
        let result = run();
        lock(&self.running).remove(&seed);
        result
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        Self::clear();
    }
}

pub(crate) fn size(plan: &Plan, outcome: Option<&Outcome>) -> String {
    let ((faults, operations), commands) = (plan.size(), plan.invocations.len());
    let switches = outcome.map_or(plan.switches.len(), |outcome| outcome.switches.len());
    let parts = [
        Some(count(faults as u64, "fault")),
        (operations > commands || commands == 0).then(|| count((operations - commands) as u64, "operation")),
        (commands > 0).then(|| count(commands as u64, "command")),
        (switches > 0).then(|| count_of(switches as u64, "switch", "switches")),
        Some(count(plan.nodes().len() as u64, "node")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// The callback of a search, which shows its progress, and ends it after a time or an interrupt.
pub(crate) fn watch_shrinking(seconds: u64) -> impl Fn(u64, &Plan) -> ControlFlow<()> + Sync {
    let progress = Progress::new();
    move |runs, plan| {
        progress.show(|| format!("shrunk to {} in {}", size(plan, None), count(runs, "run")));
        if progress.elapsed().as_secs() < seconds && !interrupt::is_requested() {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_adds_a_line_to_a_log_every_ten_seconds() {
        let begun = Instant::now();
        let progress = Progress { begun, shown: begun.into(), is_terminal: false };
        let update = |seconds| progress.update(begun + Duration::from_secs(seconds), || "7 runs".to_owned());
        assert_eq!(
            (0..25).filter_map(update).collect::<Vec<_>>(),
            ["after 10 s: 7 runs", "after 20 s: 7 runs"]
        );
    }
}
