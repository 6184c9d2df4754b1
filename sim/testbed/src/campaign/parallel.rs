//! Runs the cases of a campaign or a crash test in parallel, until an interrupt.

use std::ops::ControlFlow;

use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::{RunError, campaign};
use eraft_testbed_os::interrupt;

/// Does `work` for each position, and passes the results in order to `each`, which returns whether to continue. `on_break` must wake
/// any work that waits for `each`.
pub(crate) fn run<T: Send>(
    jobs: usize,
    is_stopped: impl Fn() -> bool + Sync,
    work: impl Fn(u64) -> Option<Result<T, RunError>> + Sync,
    mut each: impl FnMut(T) -> Result<bool, Failure>,
    on_break: impl Fn(),
) -> Result<(), Failure> {
    let mut continues = Ok(true);
    let is_stopped = || is_stopped() || interrupt::is_requested();
    campaign::run(jobs, 0, is_stopped, work, |finished| {
        // The signal may also have reached the processes of the run, and made it fail.
        continues = if interrupt::is_requested() { Ok(false) } else { each(finished) };
        if let Ok(true) = continues {
            return ControlFlow::Continue(());
        }
        on_break();
        ControlFlow::Break(())
    })?;
    continues.map(drop)
}

/// An interrupt cancels the runs in progress, which then end with errors. The results so far must still be reported.
pub(crate) fn unless_interrupted<E>(result: Result<(), E>) -> Result<(), E> {
    if interrupt::is_requested() { Ok(()) } else { result }
}
