//! The time limit of a run, and the report of where the run is when it reaches that limit.
//!
//! The verdict must not depend on the load of the machine, so waiting for a CPU does not count. A run uses one CPU at a time, so
//! nothing is measured until the limit has passed in real time. From then on, an alarm looks at the run every second.

use std::backtrace::Backtrace;
use std::sync::Mutex;

use libc::{c_int, c_void};

use crate::process::{Responder, cpu_micros};

/// The time for the report. If that hangs too, the default action of `SIGALRM` ends the process.
const REPORT_SECONDS: u32 = 20;
/// A run is blocked in a second in which it sleeps, its programs do not run, and it uses less CPU time than this.
const BLOCKED_MICROS: u64 = 50_000;
/// The range of the number of such seconds in a row that end a run. A process that has been stopped has only one.
const BLOCKED_SECONDS: (u32, u32) = (3, 10);

/// How a run has exceeded its time limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overrun {
    /// The run and its programs have used that much CPU time.
    Busy,
    /// That much real time has passed, and the run waits for something other than a CPU.
    Blocked,
}

/// Turns a backtrace into the response of the run.
type Report = fn(Overrun, &str) -> Vec<u8>;

/// What a run has used so far. The times are CPU times in microseconds.
#[derive(Clone, Copy)]
struct Usage {
    own: u64,
    programs: u64,
    sleeps: libc::c_long,
}

struct Limit {
    seconds: u32,
    start: Usage,
    /// The usage at the last alarm.
    last: Usage,
    blocked_seconds: u32,
    overrun: Option<Overrun>,
}

static LIMIT: Mutex<Option<Limit>> = Mutex::new(None);
static REPORTER: Mutex<Option<(Responder, Report)>> = Mutex::new(None);

/// Runs `body` with real system calls, also in a signal handler that has interrupted a simulated thread.
pub(crate) fn unsimulated<T>(body: impl FnOnce() -> T) -> T {
    #[cfg(feature = "kernel")]
    return crate::kernel::unsimulated(body);
    #[cfg(not(feature = "kernel"))]
    body()
}

impl Usage {
    fn now() -> Option<Self> {
        #[cfg(feature = "kernel")]
        let programs = crate::kernel::total_cpu_time().filter(|_| !crate::kernel::is_noting_call())? / 1_000;
        #[cfg(not(feature = "kernel"))]
        let programs = 0;
        // SAFETY: Zero is valid for the integers of `rusage`, and the pointer refers to a local variable.
        let usage = unsafe {
            let mut usage = std::mem::zeroed();
            libc::getrusage(libc::RUSAGE_SELF, &raw mut usage);
            usage
        };
        Some(Self { own: cpu_micros(&usage), programs, sleeps: usage.ru_nvcsw })
    }
}

impl Limit {
    fn new(seconds: u32, start: Usage) -> Self {
        Self { seconds, start, last: start, blocked_seconds: 0, overrun: None }
    }

    /// Takes the usage at an alarm.
    fn check(&mut self, now: Usage) -> Option<Overrun> {
        let last = std::mem::replace(&mut self.last, now);
        let is_blocked =
            now.sleeps > last.sleeps && now.programs == last.programs && now.own < last.own + BLOCKED_MICROS;
        self.blocked_seconds = if is_blocked { self.blocked_seconds + 1 } else { 0 };
        if now.own + now.programs
            >= self.start.own + self.start.programs + u64::from(self.seconds) * 1_000_000
        {
            self.overrun = Some(Overrun::Busy);
        } else if self.blocked_seconds >= self.seconds.clamp(BLOCKED_SECONDS.0, BLOCKED_SECONDS.1) {
            self.overrun = Some(Overrun::Blocked);
        }
        self.overrun
    }
}

/// Gives the run `seconds` from now, or no limit if that is 0.
pub(crate) fn start(seconds: u32) {
    if let Ok(mut limit) = LIMIT.lock() {
        *limit = Usage::now().map(|usage| Limit::new(seconds, usage));
    }
    // SAFETY: Zero is valid for all fields of `sigaction`, and the pointer refers to a local variable.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handle as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_NODEFER | libc::SA_RESTART;
        libc::sigaction(libc::SIGALRM, &raw const action, std::ptr::null_mut());
        libc::alarm(seconds);
    }
}

pub(crate) fn install(responder: Responder, report: Report) {
    if let Ok(mut reporter) = REPORTER.lock() {
        *reporter = Some((responder, report));
    }
}

/// Sets the next alarm, unless the run has exceeded its limit.
fn check() -> Option<Overrun> {
    let overrun = LIMIT.try_lock().ok().and_then(|mut limit| limit.as_mut()?.check(Usage::now()?));
    if overrun.is_none() {
        // SAFETY: `alarm` takes no pointers.
        unsafe { libc::alarm(1) };
    }
    overrun
}

/// If the signal has interrupted a shared library, which may be the allocator, sets the alarm again and returns true.
///
/// # Safety
///
/// `context` must be the argument of a signal handler.
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
unsafe fn postpone(context: *mut c_void) -> bool {
    use std::sync::atomic::{AtomicU32, Ordering};
    const ATTEMPTS_MAX: u32 = 500;
    /// An `itimerval` for one millisecond.
    static SOON: [u64; 4] = [0, 0, 0, 1_000];
    static ATTEMPTS: AtomicU32 = AtomicU32::new(0);
    // SAFETY: The context holds the registers, zero is valid for `Dl_info`, and the pointers refer to variables.
    unsafe {
        let object = |address: usize| {
            let mut info: libc::Dl_info = std::mem::zeroed();
            libc::dladdr(address as *const c_void, &raw mut info);
            info.dli_fbase
        };
        let interrupted = (*context.cast::<libc::ucontext_t>()).uc_mcontext.gregs[libc::REG_RIP as usize];
        object(interrupted as usize) != object(handle as *const () as usize)
            && ATTEMPTS.fetch_add(1, Ordering::Relaxed) < ATTEMPTS_MAX
            && crate::raw::syscall(
                libc::SYS_setitimer,
                [libc::ITIMER_REAL as usize, &raw const SOON as usize, 0, 0, 0, 0],
            ) == 0
    }
}

/// At the limit, this does much that a signal handler should not, but it never returns to the interrupted code after that.
unsafe extern "C" fn handle(_signal: c_int, _info: *mut libc::siginfo_t, _context: *mut c_void) {
    let Some(overrun) = unsimulated(check) else { return };
    #[cfg(all(target_os = "linux", target_arch = "x86_64"))]
    // SAFETY: The kernel has passed the context.
    if unsafe { postpone(_context) } {
        return;
    }
    #[cfg(feature = "kernel")]
    crate::kernel::abandon();
    // SAFETY: These calls take no pointers.
    unsafe {
        libc::signal(libc::SIGALRM, libc::SIG_DFL);
        libc::alarm(REPORT_SECONDS);
    }
    // Programs have their own stacks, and that of this process would only show the simulator.
    #[cfg(feature = "kernel")]
    let has_programs = crate::kernel::last_activity().is_some();
    #[cfg(not(feature = "kernel"))]
    let has_programs = false;
    let backtrace = if has_programs { String::new() } else { Backtrace::force_capture().to_string() };
    // The interrupted code may have borrowed `std::io::stderr`.
    // SAFETY: The arguments describe the string.
    unsafe { libc::write(libc::STDERR_FILENO, backtrace.as_ptr().cast(), backtrace.len()) };
    if let Some((responder, report)) = REPORTER.try_lock().ok().and_then(|mut reporter| reporter.take()) {
        responder.finish(&report(overrun, &backtrace));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict within 100 alarms, between which the usage grows by the same amounts.
    fn verdict(own: u64, programs: u64, sleeps: libc::c_long) -> Option<Overrun> {
        let usage =
            |n: u64| Usage { own: n * own, programs: n * programs, sleeps: n as libc::c_long * sleeps };
        let mut limit = Limit::new(60, usage(1_000));
        (1_001..=1_100).find_map(|n| limit.check(usage(n)))
    }

    #[test]
    fn limit_counts_cpu_time_and_blocking_but_not_waiting_for_a_cpu() {
        assert_eq!(verdict(400_000, 400_000, 9), Some(Overrun::Busy));
        assert_eq!(verdict(100, 0, 1), Some(Overrun::Blocked));
        assert_eq!(verdict(10_000, 0, 0), None);
        assert_eq!(verdict(100, 10_000, 9), None);
    }
}
