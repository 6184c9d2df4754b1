//! The kernel's global state, and the path of a system call into it.

use std::backtrace::Backtrace;
use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU32, AtomicUsize};

use super::abi::{Call, Memory, Plain, Stop, is_ordinary_clock};
use super::calls;
use super::descriptors;
use super::interface::Halt;
use super::native::{context, vdso};
use super::processes::Processes;
use super::waiting::{Due, SPIN_SLEEP, SPINS_BETWEEN_SLEEPS};
use crate::{ambient, overrides, raw};

static STATE: AtomicPtr<Processes> = AtomicPtr::new(std::ptr::null_mut());
/// Set while the state is borrowed, or while system calls must be real.
static IS_BUSY: AtomicBool = AtomicBool::new(false);
/// The stack pointer of the thread that was suspended last. Its successor moves it into the state.
static SUSPENDED: AtomicUsize = AtomicUsize::new(0);
/// The number of times that the running thread has read a clock since it was last suspended.
static CLOCK_READS: AtomicU32 = AtomicU32::new(0);
/// A thread that reads the clock this often is polling it.
const CLOCK_READS_MAX: u32 = 10_000;

/// A system call that Linux does not have. It returns the time-stamp counter, which counts the monotonic clock's nanoseconds.
pub(super) const READ_COUNTER: i64 = 100_000;

thread_local! {
    /// The function that the thread calls before it next waits on a futex.
    pub(super) static BEFORE_WAIT: Cell<Option<&'static dyn Fn()>> = const { Cell::new(None) };
}

/// Publishes the state.
pub(super) fn boot(state: Processes) {
    STATE.store(Box::into_raw(Box::new(state)), Relaxed);
}

#[inline]
pub(crate) fn is_booted() -> bool {
    !STATE.load(Relaxed).is_null()
}

/// Borrows the state, unless it is already borrowed.
#[inline]
pub(super) fn try_with<T>(body: impl FnOnce(&mut Processes) -> T) -> Option<T> {
    if !is_booted() || IS_BUSY.load(Relaxed) {
        return None;
    }
    // SAFETY: The state is never freed, only one kernel thread exists, and `IS_BUSY` excludes a second borrow.
    Some(unsimulated(|| body(unsafe { &mut *STATE.load(Relaxed) })))
}

#[inline]
pub(super) fn with<T>(body: impl FnOnce(&mut Processes) -> T) -> T {
    try_with(body).expect("the kernel has booted, and is not called from its own tracer")
}

/// After a panic in `body`, system calls stay real, so that the panic can be reported.
#[inline]
pub(super) fn unsimulated<T>(body: impl FnOnce() -> T) -> T {
    let was_busy = IS_BUSY.load(Relaxed);
    IS_BUSY.store(true, Relaxed);
    let result = body();
    IS_BUSY.store(was_busy, Relaxed);
    result
}

/// Makes all system calls real for the rest of the process, which is about to end.
pub(crate) fn abandon() {
    IS_BUSY.store(true, Relaxed);
}

/// Handles the events that are due until a thread can run. Returns its stack and thread pointers, unless the caller continues.
fn switch(state: &mut Processes) -> Option<(usize, usize)> {
    state.leave(SUSPENDED.load(Relaxed));
    loop {
        match state.choose() {
            Ok(thread) => return state.enter(thread),
            Err(Due::Wake(waiter)) => _ = state.wake(waiter),
            Err(Due::Arrival(packet)) => state.arrive(packet),
            Err(Due::Check(id)) => descriptors::ring(state, id),
            Err(Due::Alarm(program)) => state.ring_timers(program),
            Err(Due::WriteBack(host)) => state.write_back(host),
        }
    }
}

/// Runs other threads until the scheduler chooses the calling one again.
pub(super) fn reschedule() {
    CLOCK_READS.store(0, Relaxed);
    if let Some((stack, thread)) = with(switch) {
        // SAFETY: The scheduler returns each suspended context once, with its own thread pointer.
        unsafe { context::switch(SUSPENDED.as_ptr(), stack, thread) };
    }
}

/// Reports `halt` to the driver, and never resumes the calling thread.
pub(super) fn halt(halt: Halt) -> ! {
    with(|state| state.halt_thread(halt));
    reschedule();
    unreachable!("a thread that has ended is not chosen again")
}

/// Lets time pass for a thread that keeps reading the clock. The steps grow, so that a short wait does not overshoot.
#[inline]
fn count_clock_read() {
    let reads = CLOCK_READS.load(Relaxed).wrapping_add(1);
    if reads >= CLOCK_READS_MAX && reads.is_multiple_of(SPINS_BETWEEN_SLEEPS) {
        let step = (10 * u64::from(reads - CLOCK_READS_MAX + SPINS_BETWEEN_SLEEPS)).min(SPIN_SLEEP);
        if try_with(|state| state.is_guest().then(|| state.suspend_poller(step))).flatten().is_some() {
            reschedule();
        }
    }
    CLOCK_READS.store(reads, Relaxed);
}

#[inline]
fn before_futex(operation: usize) {
    if matches!(operation as i32 & libc::FUTEX_CMD_MASK, libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET) {
        BEFORE_WAIT.take().inspect(|function| function());
    }
}

/// Calls a signal handler that the program has installed.
///
/// # Safety
///
/// `handler` must be an address that was given to `sigaction`.
pub(super) unsafe fn call_handler(handler: usize, signal: i32) {
    type Handler = extern "C" fn(i32, *mut libc::siginfo_t, *mut libc::ucontext_t);
    let (mut info, mut context) = (libc::siginfo_t::zero(), libc::ucontext_t::zero());
    info.si_signo = signal;
    // SAFETY: The real kernel passes these three arguments to every handler, also to one that declares only the first.
    let handler = unsafe { std::mem::transmute::<usize, Handler>(handler) };
    handler(signal, &raw mut info, &raw mut context);
}

/// Executes a system call, and returns its result or a negated error code. `resume` is the address after the `syscall`
/// instruction, or 0 if the call comes from an overridden libc function.
///
/// # Safety
///
/// The arguments must be valid for the call.
#[inline(always)]
pub(crate) unsafe fn system_call(number: i64, arguments: [usize; 6], resume: usize) -> isize {
    let is_clock = number == libc::SYS_clock_gettime && is_ordinary_clock(arguments[0] as i32);
    if is_clock || number == READ_COUNTER {
        count_clock_read();
    }
    match number {
        READ_COUNTER => return ambient::time(false) as isize,
        _ if is_clock || number == libc::SYS_getrandom => {
            // SAFETY: The caller guarantees the arguments.
            return unsafe { overrides::ambient_call(number, arguments) }.unwrap_or(0);
        }
        // SAFETY: The caller guarantees the arguments. Some allocators make these calls through the function `syscall`.
        _ if calls::is_native(number, arguments) => return unsafe { raw::syscall(number, arguments) },
        libc::SYS_futex => before_futex(arguments[1]),
        _ => {}
    }
    // SAFETY: The caller guarantees the arguments, and the token does not outlive the call.
    unsafe { simulate(&mut Call::new(number, arguments, resume, Memory::new())) }
}

/// The part of [`system_call`] that needs the state. It has the same contract.
#[inline(never)]
unsafe fn simulate(call: &mut Call) -> isize {
    loop {
        match try_with(|state| calls::execute(state, call, |_, _, result| result)).unwrap_or(Err(Stop::Real))
        {
            Ok(result) => return result as isize,
            Err(Stop::Errno(code)) => return -code as isize,
            // SAFETY: The caller guarantees the arguments. The kernel only replaces descriptors and flags among them.
            Err(Stop::Real) => return unsafe { raw::syscall(call.number, call.arguments) },
            Err(Stop::Retry) => reschedule(),
            Err(Stop::Yield(result)) => {
                reschedule();
                return result as isize;
            }
            Err(Stop::Signal(signal)) => {
                // SAFETY: The address comes from the table of `sigaction`.
                unsafe { call_handler(signal.0, signal.1) };
                return signal.2;
            }
            Err(Stop::Stale(_)) => unreachable!("`execute` generates the file"),
            Err(Stop::Halt(reason)) => halt(*reason),
            Err(Stop::Absent(gap) | Stop::Unknown(gap)) => {
                let backtrace = unsimulated(|| Backtrace::force_capture().to_string());
                halt(Halt::Unsupported {
                    host: with(|state| state.host()),
                    call: calls::describe(call, &gap),
                    backtrace,
                })
            }
        }
    }
}

/// Executes the system call of an overridden libc function in a forked program.
///
/// # Safety
///
/// The arguments must be valid for the call.
pub(crate) unsafe fn forked_call(number: i64, arguments: [usize; 6]) -> isize {
    type Function = unsafe extern "C" fn(usize, usize) -> isize;
    if number == libc::SYS_futex {
        before_futex(arguments[1]);
    }
    // SAFETY: The caller guarantees the arguments. The template of programs has mapped the function, which has the call's contract.
    unsafe {
        match number {
            libc::SYS_clock_gettime => {
                std::mem::transmute::<usize, Function>(vdso::CLOCK_FUNCTION)(arguments[0], arguments[1])
            }
            _ => raw::syscall(number, arguments),
        }
    }
}
