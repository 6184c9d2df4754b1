//! Builds the commands of child processes.

use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::Signal;

/// The service of a node.
#[derive(Clone, Copy, Debug)]
pub enum Service<'a> {
    /// A single group without controllers.
    Kv,
    /// The controllers.
    Ctrler,
    /// A shard group.
    Shard {
        /// The group's ID.
        group: u64,
        /// The addresses of the controllers.
        ctrlers: &'a str,
    },
}

/// How a node finds its group.
#[derive(Clone, Copy, Debug)]
pub enum Member<'a> {
    /// It is one of the first members.
    Listed {
        /// Its position in `cluster`, from 1.
        id: u64,
        /// The addresses of the first members.
        cluster: &'a str,
    },
    /// It joins through these addresses.
    Joining(&'a str),
}

/// Adds the arguments with which `eraft` runs one node, whose data is below `db`.
pub fn serve(mut eraft: Command, service: Service<'_>, member: Member<'_>, db: &Path) -> Command {
    match service {
        Service::Kv => eraft.args(["serve", "kv"]),
        Service::Ctrler => eraft.args(["serve", "ctrler"]),
        Service::Shard { group, ctrlers } => {
            eraft.args(["serve", "shard", "--gid", &group.to_string(), "--ctrlers", ctrlers])
        }
    };
    match member {
        Member::Listed { id, cluster } => eraft.args(["--id", &id.to_string(), "--cluster", cluster]),
        Member::Joining(members) => eraft.args(["--join", members]),
    };
    eraft.arg("--db").arg(db);
    eraft
}

/// Removes the input of `command`, and the `ERAFT_…` variables, which would change the behavior of nodes and commands.
pub fn without_settings(mut command: Command) -> Command {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ERAFT_") {
            command.env_remove(name);
        }
    }
    command.stdin(Stdio::null());
    command
}

/// Builds a command [without settings](without_settings) for `program`, which receives `signal` when the thread that starts it ends.
pub fn signalled(program: &Path, signal: Signal) -> Command {
    let mut command = without_settings(Command::new(program));
    signal_on_our_exit(&mut command, signal);
    command
}

/// Kills the child when the thread that starts it ends, even by a panic or a kill. This works only on Linux.
pub fn dies_with_us(command: &mut Command) -> &mut Command {
    signal_on_our_exit(command, Signal::KILL);
    command
}

#[cfg(target_os = "linux")]
fn signal_on_our_exit(command: &mut Command, signal: Signal) {
    use std::os::unix::process::CommandExt as _;
    // SAFETY: between fork and exec only prctl is called, which is async-signal-safe.
    unsafe {
        command.pre_exec(move || Ok(rustix::process::set_parent_process_death_signal(Some(signal))?));
    }
}

#[cfg(not(target_os = "linux"))]
fn signal_on_our_exit(_: &mut Command, _: Signal) {}
