//! Runs a command on a thread of a test program, so that a simulation can run several commands in one process.
//!
//! Such a command has its own arguments, output and runtime. It skips the setup that applies to a whole process: logging, the
//! panic hook, resource limits and `--config`.

use std::cell::RefCell;
use std::ffi::OsString;
use std::sync::Arc;

use clap::Parser as _;
use parking_lot::Mutex;

use crate::cli::Cli;
use crate::cli::common::output::Output;

/// The result of [`run_embedded`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Ended {
    /// The exit code, or `None` if the command was stopped.
    pub code: Option<u8>,
    /// The standard output.
    pub stdout: Vec<u8>,
    /// The standard error output.
    pub stderr: Vec<u8>,
}

struct Invocation {
    arguments: Vec<String>,
    ended: Mutex<Ended>,
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<Invocation>>> = const { RefCell::new(None) };
}

/// The arguments of the command that the calling thread works for, if that is embedded.
pub(crate) fn arguments() -> Option<Vec<OsString>> {
    CURRENT.with_borrow(|current| Some(current.as_ref()?.arguments.iter().map(OsString::from).collect()))
}

/// Passes the output so far to `write` and returns true, if the calling thread works for an embedded command.
pub(crate) fn capture(write: impl FnOnce(&mut Ended)) -> bool {
    let Some(invocation) = CURRENT.with_borrow(Clone::clone) else { return false };
    write(&mut invocation.ended.lock());
    true
}

/// Runs the command line `arguments`, which starts with the program's name, until it ends or `stop` completes. The calling
/// thread must not belong to a runtime. Fails if the command line is invalid.
pub fn run_embedded(arguments: Vec<String>, stop: impl Future) -> std::io::Result<Ended> {
    let cli = Cli::try_parse_from(&arguments).map_err(std::io::Error::other)?;
    let invocation = Arc::new(Invocation { arguments, ended: Mutex::default() });
    let shared = invocation.clone();
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().on_thread_start(move || CURRENT.set(Some(shared.clone()))).build()?;
    CURRENT.set(Some(invocation.clone()));
    let result = runtime.block_on(async {
        tokio::select! {
            biased;
            result = Box::pin(crate::cli::execute(cli.command, Output::new(cli.output, false))) => Some(result),
            _ = stop => None,
        }
    });
    drop(runtime);
    CURRENT.set(None);
    let mut ended = std::mem::take(&mut *invocation.ended.lock());
    ended.code = result.map(|result| match result {
        Ok(()) => 0,
        Err(failure) => {
            ended.stderr.extend(failure.message.bytes());
            failure.code as u8
        }
    });
    Ok(ended)
}
