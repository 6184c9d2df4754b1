//! Looks at one host of a run that has been stopped: it saves the host's files, or runs a command there.

use std::sync::{Arc, Mutex};

use eraft_testbed_os::kernel::{self, Conditions, Host, Kernel, Options, Switches};

use super::runner::run_command;
use super::shared::Shared;
use super::{Error, External, processes};
use crate::outcome::violation;
use crate::prepared;
use crate::system::{Inspection, lock};

/// The label of the command, and the number of its output stream.
pub(super) const LABEL: u32 = i32::MAX as u32;
pub(super) const OUTPUT_BYTES_MAX: usize = 64 << 20;
const SAVED_BYTES_MAX: usize = 2 << 30;
/// The simulated time that the command may take, in nanoseconds.
const COMMAND_MAX: u64 = 600_000_000_000;

/// Makes the result the attachment of the outcome, whose violation then only says whether the inspection has failed.
pub(super) fn inspect(kernel: &mut Kernel, shared: &Arc<Shared>, request: &Inspection, is_up: bool) {
    let host = request.host;
    let result = match &request.command {
        Some(line) => run(kernel, shared, host, is_up, line),
        None => save(kernel, shared, host, request),
    };
    shared.observe(|observer| {
        observer.outcome.violation = result.err().map(|error| violation("inspection", "", error.to_string()))
    });
}

fn save(kernel: &mut Kernel, shared: &Shared, host: Host, request: &Inspection) -> Result<(), Error> {
    let files = kernel
        .save_tree(host, &request.path, SAVED_BYTES_MAX)
        .ok_or("the files exceed 2 GiB; choose a smaller --path")?;
    let bytes = bincode::serialize(&prepared::tree(files))?;
    shared.observe(|observer| observer.outcome.attachment = bytes);
    Ok(())
}

/// The other hosts keep running, under the faults that are active. A host that is down starts without its programs.
fn run(kernel: &mut Kernel, shared: &Arc<Shared>, host: Host, is_up: bool, line: &str) -> Result<(), Error> {
    let role = shared.plan.roles.get(&shared.node(host));
    let mut shells = shared.external.iter().flat_map(|external| &external.shells);
    let shell = shells
        .find(|(other, _)| Some(other) == role)
        .ok_or("only the hosts of a test file can run commands")?;
    // The command's programs are mounted only now, so that they do not change the run.
    let mut needs = External::default();
    let launch = shell.1(line, &mut needs);
    kernel.mount(host, &needs.mounts);
    kernel.set_options(Options { continues_at_unknown: true, ..Options::default() });
    kernel.set_switches(Switches::default());
    kernel.set_conditions(host, Conditions::default());
    let (shared, ended) = (shared.clone(), Arc::new(Mutex::new(None)));
    let result = ended.clone();
    let main = move || {
        let status = run_command(&launch, &shared, LABEL);
        *lock(&result) = Some(status);
        kernel::interrupt();
    };
    if is_up { kernel.spawn(host, main) } else { kernel.start(host, main) }?;
    let limit = kernel::now() + COMMAND_MAX;
    while lock(&ended).is_none() && kernel::now() < limit {
        kernel.run_until(limit);
    }
    let status = lock(&ended).take().ok_or("the command has not finished within ten simulated minutes")??;
    if status.success() { Ok(()) } else { Err(format!("the command {}", processes::describe(status)).into()) }
}
