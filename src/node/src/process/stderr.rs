//! Writes to standard error without blocking on a stalled reader, such as a hung log collector or a terminal after
//! Ctrl-S.

use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A log line is dropped if it cannot be written within this time. Later lines are then dropped without waiting, until
/// a write succeeds again.
const LINE_PATIENCE: Duration = Duration::from_millis(10);

/// The time that the last message of a process waits to be written.
const LAST_PATIENCE: Duration = Duration::from_secs(1);

/// A writable pipe accepts this many bytes without blocking. The rest of a longer line would block on the reader.
const PART_BYTES_MAX: usize = 4096;

/// Whether the last line of the log was lost.
static IS_STUCK: AtomicBool = AtomicBool::new(false);

/// A writer for the lines of the log.
pub struct Log;

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut stderr = io::stderr().lock();
        let patience = if IS_STUCK.load(Ordering::Relaxed) { Duration::ZERO } else { LINE_PATIENCE };
        let is_written = write_whole(&mut stderr, line, patience)?;
        IS_STUCK.store(!is_written, Ordering::Relaxed);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes one line that explains why the process exits, unless the reader is blocked.
pub fn last_words(words: &str) {
    if takes_more(io::stderr(), LAST_PATIENCE) {
        let _ = writeln!(io::stderr(), "eraft: {}", eraft_base::untrusted::escaped(words));
    }
}

/// Writes `line` to `output`. Returns false, and leaves out the rest, if no more can be written within `patience`.
fn write_whole(output: &mut (impl Write + AsFd), line: &[u8], patience: Duration) -> io::Result<bool> {
    for part in line.chunks(PART_BYTES_MAX) {
        if !takes_more(&*output, patience) {
            return Ok(false);
        }
        output.write_all(part)?;
    }
    Ok(true)
}

/// Whether `output` becomes writable within `patience`. Also true if its reader has closed it, because the write then
/// fails immediately.
fn takes_more(output: impl AsFd, patience: Duration) -> bool {
    let mut file = libc::pollfd { fd: output.as_fd().as_raw_fd(), events: libc::POLLOUT, revents: 0 };
    let patience_ms = libc::c_int::try_from(patience.as_millis()).unwrap_or(libc::c_int::MAX);
    // SAFETY: `file` is one entry that lives through the call.
    unsafe { libc::poll(&raw mut file, 1, patience_ms) != 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_line_does_not_wait_for_a_reader_that_hangs() {
        let (_reader, mut writer) = io::pipe().expect("a pipe");
        let line = [b'-'; 3 * PART_BYTES_MAX];
        assert!(write_whole(&mut writer, &line, Duration::ZERO).expect("it has a reader"));
        while write_whole(&mut writer, &line, Duration::ZERO).expect("it has a reader") {}
    }
}
