//! Exits the process after a panic in any task or thread. Tokio would abort only the task, and a node that still
//! accepts connections but has no driver is worse than one that is down.

use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use super::logging::log_file;
use super::stderr::last_words;

/// The exit code of an internal error.
pub const INTERNAL_ERROR: i32 = 70;

/// The longest wait until the log has taken the message.
const LOG_PATIENCE: Duration = Duration::from_secs(1);

/// Installs the hook. The message is one line on standard error, and in the log file if there is one.
pub fn exit_on_panic() {
    std::panic::set_hook(Box::new(|info| {
        let payload = info.payload();
        let text = payload.downcast_ref::<&str>().copied();
        let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
        let message = text.unwrap_or("a panic without a message");
        let place = info.location().map_or_else(|| "an unknown place".to_owned(), ToString::to_string);
        let words =
            format!("internal error at {place}: {message}; this is a bug, please report it with this line");
        last_words(&words);
        log_to_file(words);
        exit_now(INTERNAL_ERROR);
    }));
}

/// Logs `words`, unless the log is on standard error, which has them already.
fn log_to_file(words: String) {
    let Some(file) = log_file() else { return };
    let (done, is_done) = channel::<()>();
    // In another thread, because this one may hold a lock of the log.
    let _ = thread::Builder::new().spawn(move || {
        file.finish(); // so that there is room for the line
        tracing::error!(target: "eraft::process::panics", "{words}");
        drop(done);
    });
    let _ = is_done.recv_timeout(LOG_PATIENCE);
}

/// Exits the process without running destructors, because other threads may be inside LevelDB and need its static data.
/// Waits up to one second for queued lines to reach the log file.
pub fn exit_now(code: i32) -> ! {
    if let Some(file) = log_file() {
        file.finish();
    }
    // SAFETY: _exit has no preconditions and does not return.
    unsafe { libc::_exit(code) }
}
