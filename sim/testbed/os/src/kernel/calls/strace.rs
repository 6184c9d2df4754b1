//! Describes system calls in the style of `strace`.

use super::{declaration, name};
use crate::kernel::abi::{Call, Result, Stop, names};
use crate::kernel::interface::{Event, LastCall};
use crate::kernel::processes::Processes;

/// A summary leaves out data with more bytes than this that are not text.
const BINARY_BYTES_MAX: usize = 5;

/// Handles a call, and reports it when it first waits and when it ends.
#[cold]
pub(super) fn handle(kernel: &mut Processes, call: &mut Call) -> Result {
    // The call may change the memory that its arguments point to.
    let arguments: Vec<String> = declaration(call.number)
        .arguments
        .iter()
        .enumerate()
        .map(|(place, show)| show(call, place))
        .collect();
    let (host, thread, result) = (kernel.host(), kernel.own_thread().id, super::handle(kernel, call));
    let ending = match &result {
        _ if kernel.has_ended() => "?".to_owned(),
        Ok(value) | Err(Stop::Yield(value)) => value.to_string(),
        Err(Stop::Errno(code)) => format!("-1 {}", names::of(names::ERRORS, *code)),
        Err(Stop::Retry) if call.attempts > 0 => return result,
        Err(Stop::Retry) => "? (waits)".to_owned(),
        Err(Stop::Real) => "? (native)".to_owned(),
        Err(_) => "?".to_owned(),
    };
    if kernel.is_guest() && !kernel.only_supervises() {
        kernel.trace(Event::Call(
            host,
            format!("[{thread}] {}({}) = {ending}", name(call.number), arguments.join(", ")),
        ));
    }
    result
}

/// Describes a call of a program that has just ended, with only its paths and data.
pub(crate) fn summarize(kernel: &mut Processes, call: &Call) -> LastCall {
    let is_text =
        |it: &str| it.starts_with('"') && it.len() > 2 && it.matches("\\x").count() <= BINARY_BYTES_MAX;
    let mut words = vec![name(call.number)];
    // A new executable no longer has the arguments.
    if !matches!(call.number, libc::SYS_execve | libc::SYS_execveat) {
        let arguments = declaration(call.number).arguments.iter().enumerate();
        words.extend(arguments.map(|(place, show)| show(call, place)).filter(|it| is_text(it)));
        words.extend(kernel.used_file().map(|path| format!("on {}", String::from_utf8_lossy(&path))));
    }
    kernel.last_call(words.join(" "))
}

/// Whether a call that has just ended with `result` has read, changed, synced or locked a file that is not mounted.
#[allow(non_upper_case_globals, reason = "libc's names")]
pub(crate) fn uses_file(kernel: &Processes, call: &Call, result: isize) -> bool {
    use libc::*;
    let is_own = || {
        let is_data = |path: Vec<u8>| path.starts_with(b"/data") || path.starts_with(b"/tmp");
        kernel.uses_volume() || (!kernel.uses_mount() && kernel.used_file().is_some_and(is_data))
    };
    match call.number {
        _ if result < 0 => false,
        SYS_read | SYS_readv | SYS_pread64 | SYS_write | SYS_writev | SYS_pwrite64 => result > 0 && is_own(),
        SYS_preadv | SYS_preadv2 | SYS_pwritev | SYS_pwritev2 | SYS_copy_file_range | SYS_sendfile => {
            result > 0 && is_own()
        }
        SYS_ftruncate | SYS_fallocate | SYS_fsync | SYS_fdatasync | SYS_flock => is_own(),
        SYS_fcntl => {
            matches!(call.arguments[1] as i32, F_SETLK | F_SETLKW | F_OFD_SETLK | F_OFD_SETLKW) && is_own()
        }
        SYS_mkdir | SYS_mkdirat | SYS_rmdir | SYS_symlink | SYS_symlinkat | SYS_mknod | SYS_mknodat => true,
        SYS_truncate | SYS_creat => true,
        SYS_open => call.arguments[1] as i32 & (O_TRUNC | O_EXCL) != 0,
        SYS_rename | SYS_renameat | SYS_renameat2 | SYS_unlink | SYS_unlinkat | SYS_link | SYS_linkat => true,
        SYS_openat => call.arguments[2] as i32 & (O_TRUNC | O_EXCL) != 0,
        _ => false,
    }
}
