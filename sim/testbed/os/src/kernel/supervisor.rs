//! Executes the system calls of a traced thread.

use super::abi::{Call, Result, Stop};
use super::calls;
use super::interface::{Event, Halt};
use super::processes::{Ending, Interruption, Next, Processes};

/// Runs the chosen thread until it blocks or ends. Returns false if the scheduler has not chosen a traced one.
pub(super) fn run_traced(kernel: &mut Processes) -> bool {
    if kernel.program().is_none() {
        return false;
    }
    let mut next = kernel.next_step().take();
    while let Some(step) = next {
        let ending = match step {
            _ if kernel.is_stopped() => {
                kernel.suspend_stopped(step);
                break;
            }
            _ if kernel.continue_hold() => {
                *kernel.next_step() = Some(step);
                break;
            }
            Next::Execute(ref call) if kernel.await_clock(call) => {
                *kernel.next_step() = Some(step);
                break;
            }
            Next::End(ending) => Some(ending),
            Next::Execute(call) => attempt(kernel, call),
        };
        next = ending.and_then(|ending| kernel.resume(ending)).map(Next::Execute);
    }
    true
}

/// Lets time pass for a thread whose calls keep reading a clock or finding nothing ready.
fn limit_polling(kernel: &mut Processes, call: &Call, result: Result) -> Result {
    if call.number == libc::SYS_rt_sigreturn {
        return result;
    }
    let idle = match (&result, call.number) {
        _ if call.attempts > 0 => None,
        (Ok(time), libc::SYS_clock_gettime | libc::SYS_gettimeofday | libc::SYS_time) => Some(*time),
        (Ok(0), number) if calls::declaration(number).interruption == Interruption::Polls => Some(0),
        (Err(Stop::Errno(libc::EAGAIN)), _) => Some(-libc::EAGAIN as usize),
        _ => None,
    };
    if kernel.limit_polling(idle.is_some()) { Err(Stop::Yield(idle.unwrap_or(0))) } else { result }
}

/// Ends a call with a result. Returns `None` if the thread is suspended, which it may be already.
fn finish(kernel: &mut Processes, call: &Call, result: isize, mut is_suspended: bool) -> Option<Ending> {
    let (host, halts) = (kernel.host(), kernel.options.halts_immediately && kernel.is_halting());
    if kernel.options.traces_files && calls::uses_file(kernel, call, result) {
        let call = calls::summarize(kernel, call);
        kernel.trace(Event::FileUsed(host, call));
    }
    if halts {
        let call = calls::summarize(kernel, call);
        kernel.trace(Event::Stopped(host, call));
    }
    if kernel.options.traces_files && kernel.runs_beside_hold(call.number) {
        let call = calls::summarize(kernel, call);
        kernel.trace(Event::Meanwhile(host, call));
    }
    if let Some((point, hold)) = kernel.switch_after(call.number) {
        let call = calls::summarize(kernel, call);
        kernel.trace(Event::Switched { host, point, place: None, hold, call });
        is_suspended = is_suspended || kernel.continue_hold();
    }
    if !is_suspended && !halts {
        return Some(Ending::Returns(result));
    } else if !is_suspended {
        kernel.stay_runnable();
    }
    *kernel.next_step() = Some(Next::End(Ending::Returns(result)));
    None
}

/// Returns `None` if the thread is suspended or has ended.
fn attempt(kernel: &mut Processes, mut call: Call) -> Option<Ending> {
    calls::recent::note(kernel.host(), kernel.started_as(), call.number);
    let now = kernel.driver_time();
    kernel.load.note_call(now);
    if call.number == libc::SYS_rt_sigaction {
        kernel.restore_handler(call.arguments[0] as i32);
    }
    kernel.announce_signals();
    kernel.forget_use();
    kernel.notice_stores();
    let halt = match calls::execute(kernel, &mut call, limit_polling) {
        _ if kernel.has_ended() => return None,
        _ if call.memory.has_faulted() => {
            kernel.cancel_wait();
            return Some(Ending::Returns(-libc::EFAULT as isize));
        }
        Ok(result) => return finish(kernel, &call, result as isize, false),
        Err(Stop::Errno(code)) => return finish(kernel, &call, -code as isize, false),
        Err(Stop::Yield(result)) => return finish(kernel, &call, result as isize, true),
        Err(Stop::Retry) => {
            let is_sleep = matches!(call.number, libc::SYS_nanosleep | libc::SYS_clock_nanosleep);
            if let Some(deadline) = call.deadline.filter(|_| !is_sleep) {
                let remaining = kernel.until(deadline, false);
                kernel.load.note_timeout(remaining);
            }
            let ending = kernel.interrupt(&call, calls::declaration(call.number).interruption);
            if ending.is_none() {
                *kernel.next_step() = Some(Next::Execute(call));
            }
            return ending;
        }
        Err(Stop::Real) => return Some(kernel.finish_real(&call)),
        Err(Stop::Signal(_) | Stop::Stale(_)) => {
            unreachable!("signals become pending, and `execute` generates files")
        }
        Err(Stop::Halt(halt)) => *halt,
        Err(Stop::Absent(gap) | Stop::Unknown(gap)) => Halt::Unsupported {
            host: kernel.host(),
            call: calls::describe(&call, &gap),
            backtrace: kernel.backtrace(),
        },
    };
    kernel.halt_thread(halt);
    None
}
