//! Turns Ctrl-C and SIGTERM into a request to stop, so that a command can still write its results.

use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};

use super::Failure;

/// Signals within this time count as one, because `timeout` signals both its child and the child's process group.
const REPEAT: Duration = Duration::from_millis(500);

/// The first signal sets `stop`, so that a search returns its results so far. A later one exits the process.
pub(super) fn end_on_interrupt(stop: &Arc<AtomicBool>) -> Result<(), Failure> {
    eraft_sim_pure::watchdog::preserve(stop);
    install(stop).map_err(|error| Failure::internal(format!("cannot install signal handlers: {error}")))
}

/// Ends a command that has stopped early, with the exit code that a shell gives to Ctrl-C. `consequence` says what is left undone.
pub(super) fn interrupted(consequence: &str) -> Failure {
    Failure { code: 130, message: format!("interrupted: {consequence}") }
}

fn install(stop: &Arc<AtomicBool>) -> io::Result<()> {
    let exits = Arc::new(AtomicBool::new(false));
    let (mut signals, sender) = UnixStream::pair()?;
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(signal, 128 + signal, exits.clone())?;
        signal_hook::flag::register(signal, stop.clone())?;
        signal_hook::low_level::pipe::register(signal, sender.try_clone()?)?;
    }
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        if signals.read_exact(&mut [0]).is_ok() {
            std::thread::sleep(REPEAT);
            exits.store(true, Ordering::SeqCst);
        }
    })?;
    Ok(())
}
