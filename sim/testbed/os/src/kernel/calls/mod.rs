//! The declarations of the system calls. Dispatch, the seccomp filters, messages, traces and the manual's list all
//! derive from them.

mod arguments;
#[cfg(test)]
mod manual;
pub(super) mod recent;
mod strace;
mod table;

pub(crate) use strace::{summarize, uses_file};

use super::abi::{Call, Fd, Gap, Result, Stop, absent, unknown};
use super::descriptors;
use super::interface::Event;
use super::processes::{Interruption, Processes};

/// Who answers a call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    Simulated,
    /// It is simulated for programs, and unknown for the threads in this process.
    Programs,
    /// The real kernel executes it, because it only concerns the caller's memory or registers.
    Native,
    /// It is native for programs, whose threads are real. The handler serves the threads in this process.
    NativeInPrograms,
    /// It is native in this process. For a program, the handler runs first.
    NativeInProcess,
    /// It fails as on a kernel without the feature.
    Absent,
    Unknown,
}

pub(crate) struct Declaration {
    number: i64,
    /// The name of libc's constant.
    constant: &'static str,
    status: Status,
    pub interruption: Interruption,
    /// The functions that show the arguments.
    arguments: &'static [fn(&Call, usize) -> String],
    handler: fn(&mut Processes, &mut Call) -> Result,
}

/// Declares calls in rows of the form `SYS_name(argument: Type, …): Status, Interruption => handler;`. The types are those of
/// [`arguments`]. Without an interruption rule, it is `Never`. Without a handler, the error is `ENOSYS`.
macro_rules! calls {
    (|$kernel:ident, $call:ident| $($number:ident($($argument:ident: $type:ty),*): $status:ident $(, $rule:ident)? $(=> $handler:expr)?;)*) => {
        pub(super) const CALLS: &[Declaration] = &[$(Declaration {
            number: $number,
            constant: stringify!($number),
            status: Status::$status,
            interruption: [$(Interruption::$rule,)? Interruption::Never][0],
            arguments: &[$(<$type as Argument>::show),*],
            #[allow(unused_variables, reason = "a row names all arguments, for traces")]
            handler: |$kernel, $call| {
                let [$($argument,)* ..] = $call.arguments;
                $(let $argument = <$type as Argument>::decode($argument);)*
                calls!(@body $status $($handler)?)
            },
        }),*];
    };
    (@body $status:ident $handler:expr) => { $handler };
    (@body Absent) => { absent(ENOSYS, "") };
    (@body $status:ident) => { unknown(ENOSYS, "") };
}
use calls;

/// A number that Linux 6.1 does not have. Programs that know a later call expect older kernels.
const UNDECLARED: Declaration = Declaration {
    number: -1,
    constant: "",
    status: Status::Absent,
    interruption: Interruption::Never,
    arguments: &[],
    handler: |_, _| absent(libc::ENOSYS, ""),
};

static BY_NUMBER: [&Declaration; 512] = {
    let (mut all, mut place) = ([&UNDECLARED; 512], 0);
    while place < table::CALLS.len() {
        let declaration = &table::CALLS[place];
        assert!(all[declaration.number as usize].number < 0, "a call is declared twice");
        (all[declaration.number as usize], place) = (declaration, place + 1);
    }
    all
};

#[inline]
pub(crate) fn declaration(number: i64) -> &'static Declaration {
    BY_NUMBER.get(number as usize).copied().unwrap_or(&UNDECLARED)
}

/// The calls that the filter of this process, or that of a program, always lets through.
pub(crate) fn native(is_traced: bool) -> impl Iterator<Item = i64> {
    let is_native = move |status| {
        status == Status::Native
            || status == if is_traced { Status::NativeInPrograms } else { Status::NativeInProcess }
    };
    table::CALLS.iter().filter(move |it| is_native(it.status)).map(|it| it.number)
}

/// Whether the filter of this process lets a call through.
#[inline]
pub(crate) fn is_native(number: i64, arguments: [usize; 6]) -> bool {
    matches!(declaration(number).status, Status::Native | Status::NativeInProcess)
        || (number == libc::SYS_mmap && arguments[3] as i32 & libc::MAP_ANONYMOUS != 0)
}

#[inline(always)]
fn handle(kernel: &mut Processes, call: &mut Call) -> Result {
    let declaration = declaration(call.number);
    let result = match declaration.status {
        Status::Programs if kernel.program().is_none() => unknown(libc::ENOSYS, ""),
        _ => (declaration.handler)(kernel, call),
    };
    // The usual results are built again, because copying a whole one right after its parts were stored stalls the processor.
    match result {
        Ok(value) => Ok(value),
        Err(Stop::Errno(code)) => Err(Stop::Errno(code)),
        Err(Stop::Retry) => Err(Stop::Retry),
        Err(Stop::Stale(inode)) => handle_generated(kernel, call, inode),
        Err(stop) => Err(report(kernel, call, stop)),
    }
}

/// Generates a file of `/proc`, which stays as it is for the rest of the call.
#[cold]
fn handle_generated(kernel: &mut Processes, call: &mut Call, inode: usize) -> Result {
    kernel.generate(inode);
    let result = handle(kernel, call);
    kernel.expire_generated();
    result
}

/// Makes one attempt of a call. `review` may replace the result of its handler.
#[inline]
pub(crate) fn execute(
    kernel: &mut Processes,
    call: &mut Call,
    review: impl FnOnce(&mut Processes, &Call, Result) -> Result,
) -> Result {
    if !kernel.is_guest() {
        // The driver only starts and wakes simulated threads.
        let first = Fd(call.arguments[0] as i32);
        let is_wake = call.number == libc::SYS_write
            && first.index() >= descriptors::FIRST
            && kernel.lookup(first).is_ok();
        if !is_wake
            && !matches!(
                call.number,
                libc::SYS_clone | libc::SYS_clone3 | libc::SYS_futex | libc::SYS_rt_sigprocmask
            )
        {
            return Err(Stop::Real);
        }
    } else if call.attempts == 0 {
        kernel.limit_spinning()?;
    }
    let result =
        if kernel.options.traces_calls { strace::handle(kernel, call) } else { handle(kernel, call) };
    let result = review(kernel, call, result);
    call.attempts += 1;
    kernel.finish_attempt(result)
}

/// Names a call, with what it has asked for in vain.
pub(crate) fn describe(call: &Call, gap: &Gap) -> String {
    match &gap.what[..] {
        "" => format!("`{}`", name(call.number)),
        what => format!("`{}` with {what}", name(call.number)),
    }
}

fn name(number: i64) -> String {
    declaration(number)
        .constant
        .strip_prefix("SYS_")
        .map_or_else(|| format!("syscall_{number}"), str::to_owned)
}

/// Reports a feature that is missing, and turns it into its error unless the run must stop.
#[cold]
fn report(kernel: &mut Processes, call: &Call, stop: Stop) -> Stop {
    let (event, gap) = match stop {
        Stop::Absent(gap) => (Event::Absent(describe(call, &gap)), gap),
        Stop::Unknown(gap) if kernel.options.continues_at_unknown => {
            (Event::Unknown(describe(call, &gap)), gap)
        }
        stop => return stop,
    };
    kernel.trace(event);
    Stop::Errno(gap.errno)
}
