//! The real CPU time and memory of programs. The state is static, because signal handlers use it.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use super::tracee::{cpu_time, plain_call};
use crate::raw;

/// The processes that have not been reaped, and the CPU time of the others.
static PROCESSES: Mutex<(Vec<i32>, u64)> = Mutex::new((Vec::new(), 0));
/// The limit of each program's resident memory in bytes, or 0.
pub(crate) static MEMORY_LIMIT: AtomicU64 = AtomicU64::new(0);
/// The watchdog sets this to have the memory of the next running program checked.
pub(crate) static IS_CHECK_DUE: AtomicBool = AtomicBool::new(false);

pub(super) fn enroll(process: i32) {
    if let Ok(mut all) = PROCESSES.lock()
        && !all.0.contains(&process)
    {
        all.0.push(process);
    }
}

/// Keeps the CPU time of a process that is about to be reaped. The ID of another thread is ignored.
pub(super) fn retire(process: i32) {
    if let Ok(mut all) = PROCESSES.lock()
        && let Some(place) = all.0.iter().position(|it| *it == process)
    {
        all.0.swap_remove(place);
        all.1 += cpu_time(process);
    }
}

/// The CPU time of all programs so far, in nanoseconds. Returns `None` in a signal handler that has interrupted this module.
pub(crate) fn total_cpu_time() -> Option<u64> {
    let all = PROCESSES.try_lock().ok()?;
    Some(all.1 + all.0.iter().map(|process| cpu_time(*process)).sum::<u64>())
}

#[inline]
pub(crate) fn take_check() -> bool {
    IS_CHECK_DUE.load(Relaxed) && IS_CHECK_DUE.swap(false, Relaxed)
}

/// The first word of a field in the `status` file of a process.
fn status(process: i32, field: &str) -> Option<String> {
    let (path, mut bytes) = (format!("/proc/{process}/status\0"), [0u8; 4_096]);
    // SAFETY: The path ends with a zero, and the buffer has the given length.
    let count = unsafe {
        let file =
            raw::syscall(libc::SYS_open, [path.as_ptr() as usize, libc::O_RDONLY as usize, 0, 0, 0, 0]);
        let file = usize::try_from(file).ok()?;
        let count = raw::syscall(libc::SYS_read, [file, bytes.as_mut_ptr() as usize, bytes.len(), 0, 0, 0]);
        plain_call(libc::SYS_close, [file, 0, 0]);
        count
    };
    let text = String::from_utf8_lossy(bytes.get(..count as usize)?);
    Some(text.lines().find_map(|line| line.strip_prefix(field))?.split_whitespace().next()?.to_owned())
}

pub(super) fn is_zombie(process: i32) -> bool {
    status(process, "State:").is_some_and(|state| state == "Z")
}

/// Whether a process has ever exceeded the limit. With the peak, the answer does not depend on when the watchdog looks.
pub(crate) fn exceeds_limit(process: i32) -> bool {
    let (limit, peak) = (MEMORY_LIMIT.load(Relaxed), || status(process, "VmHWM:")?.parse::<u64>().ok());
    limit > 0 && peak().is_some_and(|kibibytes| kibibytes << 10 > limit)
}
