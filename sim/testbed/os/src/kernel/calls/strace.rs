//! Describes system calls in the style of `strace`.

use super::{declaration, name};
use crate::kernel::abi::{Call, Result, Stop, names};
use crate::kernel::interface::Event;
use crate::kernel::processes::Processes;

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
