//! The kernel's global state, and the path of a system call into it.

use std::backtrace::Backtrace;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicUsize};

use super::calls::{self, Call};
use super::memory::Memory;
use super::state::{State, Stop};
use super::{Halt, context, trap};
use crate::raw;

static STATE: AtomicPtr<State> = AtomicPtr::new(std::ptr::null_mut());
/// Set while the state is borrowed, or while system calls must be real.
static IS_BUSY: AtomicBool = AtomicBool::new(false);
/// The stack pointer of the thread that was suspended last. Its successor moves it into the state.
static SUSPENDED: AtomicUsize = AtomicUsize::new(0);

pub(super) fn boot(mut state: State) -> io::Result<()> {
    if is_booted() || !context::is_supported() {
        return Err(io::Error::other(
            "the simulated kernel needs Linux 5.9 or later and FSGSBASE, and boots only once",
        ));
    }
    state.add_driver(context::thread_pointer());
    STATE.store(Box::into_raw(Box::new(state)), Relaxed);
    trap::install()
}

#[inline]
pub(crate) fn is_booted() -> bool {
    !STATE.load(Relaxed).is_null()
}

/// Borrows the state, unless it is already borrowed.
#[inline]
pub(super) fn try_with<T>(body: impl FnOnce(&mut State) -> T) -> Option<T> {
    if !is_booted() || IS_BUSY.load(Relaxed) {
        return None;
    }
    // SAFETY: The state is never freed, only one kernel thread exists, and `IS_BUSY` excludes a second borrow.
    Some(unsimulated(|| body(unsafe { &mut *STATE.load(Relaxed) })))
}

#[inline]
pub(super) fn with<T>(body: impl FnOnce(&mut State) -> T) -> T {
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

/// Runs other threads until the scheduler chooses the calling one again.
pub(super) fn reschedule() {
    if let Some((stack, thread)) = with(|state| state.choose(SUSPENDED.load(Relaxed))) {
        // SAFETY: The scheduler returns each suspended context once, with its own thread pointer.
        unsafe { context::switch(SUSPENDED.as_ptr(), stack, thread) };
    }
}

/// Reports `halt` to the driver, and never resumes the calling thread.
pub(super) fn halt(halt: Halt) -> ! {
    with(|state| {
        state.halt = Some(halt);
        state.end_thread();
    });
    reschedule();
    unreachable!("a thread that has ended is not chosen again")
}

/// Executes a system call, and returns its result or a negated error code. `resume` is the address after the `syscall`
/// instruction, or 0 if the call comes from an overridden libc function.
///
/// # Safety
///
/// The arguments must be valid for the call.
pub(crate) unsafe fn system_call(number: i64, arguments: [usize; 6], resume: usize) -> isize {
    // SAFETY: The caller guarantees the arguments, and the token does not outlive the call.
    let memory = unsafe { Memory::new() };
    // SAFETY: The caller guarantees the arguments.
    if let Some(result) = unsafe { crate::overrides::ambient_call(number, arguments) } {
        return result;
    }
    let mut call =
        Call { number, arguments, resume, memory, deadline: None, progress: 0, began: 0, attempts: 0 };
    loop {
        match try_with(|state| calls::execute(state, &mut call)).unwrap_or(Err(Stop::Real)) {
            Ok(result) => return result as isize,
            Err(Stop::Errno(code)) => return -code as isize,
            // SAFETY: The caller guarantees the arguments.
            Err(Stop::Real) => return unsafe { raw::syscall(number, arguments) },
            Err(Stop::Retry) => reschedule(),
            Err(Stop::Yield(result)) => {
                reschedule();
                return result as isize;
            }
            Err(Stop::Halt(reason)) => halt(*reason),
            Err(Stop::Unsupported) => {
                let backtrace = unsimulated(|| Backtrace::force_capture().to_string());
                halt(Halt::Unsupported {
                    host: with(|state| state.host()),
                    call: calls::name(number),
                    backtrace,
                })
            }
        }
    }
}
