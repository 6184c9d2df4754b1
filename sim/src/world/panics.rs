//! Finds the simulated machine on which a panic happens.

use std::cell::RefCell;
use std::ffi::{CStr, c_char, c_int};
use std::sync::Once;

use eraft_sim_plan::scenario::places;
use eraft_sim_pure::diagnosis::{Client, Statement};
use eraft_sim_pure::oracles::Violation;
use eraft_sim_pure::statement;

use crate::runner::Panicked;

thread_local! {
    /// The machine of this thread's first panic since [`watch`].
    static MACHINE: RefCell<Option<String>> = const { RefCell::new(None) };
}

unsafe extern "C" {
    fn gethostname(name: *mut c_char, size: usize) -> c_int;
}

/// Inside a task, madsim returns the name of its machine as the host name. Its other ways to ask panic outside a task, which
/// would abort the process in a panic hook.
fn current_machine() -> Option<String> {
    let mut name = [0_u8; 64];
    // SAFETY: the call writes at most the given number of bytes, which `name` has.
    let is_known = unsafe { gethostname(name.as_mut_ptr().cast(), name.len() - 1) } == 0;
    let name = CStr::from_bytes_until_nul(&name).ok().filter(|_| is_known)?;
    Some(name.to_string_lossy().into_owned())
}

/// Starts to record the machine of the next panic. Call this inside `runner::catch`, whose own hook passes no panic on.
pub(super) fn watch() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let inner = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let _ = MACHINE.try_with(|first| first.replace(first.take().or_else(current_machine)));
            inner(info);
        }));
    });
    MACHINE.set(None);
}

/// The violation that the first `panic` since [`watch`] stands for.
pub(super) fn violation(panic: &Panicked) -> Violation {
    let Panicked { location, message } = panic;
    if message.contains("all tasks will block forever") {
        return Violation::new(
            "sim.no_lost_wakeup",
            "every task is blocked, and no timer is left to wake one",
        );
    }
    let machine = MACHINE.take().unwrap_or_default();
    let party = match (places::node_of(&machine), places::client_of(&machine)) {
        (Some(node), _) => statement!("{node}", node),
        (_, Some(_)) => statement!("{client}", client = Client(machine)),
        _ => Statement::from("a task"),
    };
    Violation::new("sim.panic", statement!("{party} panicked at {location}: {message}", party))
}
