//! The highest subsystem: the life of hosts and processes.
//!
//! A *program* is a real process whose system calls the simulated kernel answers through ptrace. A seccomp filter stops its
//! threads at each call that does not manage anonymous memory. The scheduler treats such a *traced* thread like any other.
//! When it chooses one, the driver resumes the real thread and executes its calls until one blocks, so only one thread ever
//! runs. Linux still creates threads, processes and address spaces, maps files, and builds the frames of signal handlers,
//! each at the moment that the simulated kernel chooses. No other call reaches it.

mod attributes;
mod children;
mod credentials;
mod delivery;
mod entropy;
mod execution;
mod holds;
mod hosts;
mod ipc;
mod kill;
mod lifecycle;
mod loader;
mod proc;
mod readings;
mod running;
mod sampling;
mod semaphores;
mod shared_memory;
mod sites;
mod snapshot;
mod spinning;
mod switches;
mod system;
mod template;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;

pub(super) use credentials::Ids;
pub(super) use delivery::Interruption;
pub use execution::interpreter_of;
pub(super) use lifecycle::Cloning;
pub(super) use running::{Ending, Next};
pub(crate) use template::is_forked;

use super::descriptors::Descriptors;
use super::files::Files;
use super::interface::{Host, LastCall, Switches};
use super::layer::rests_on;
use super::native::Trapped;
use super::native::tracee::Tracee;
use super::network::Network;
use super::signals::{Signal, Signals};
use super::waiting::{Process, Scheduler};

/// This subsystem's part of a process. Only programs use more than the attributes.
#[derive(Clone, Default)]
struct Task {
    attributes: attributes::Attributes,
    /// The main program of its container, if it is that one or descends from it.
    main: Option<usize>,
    /// The program that has started it, unless a thread in this process has.
    parent: Option<usize>,
    group: usize,
    session: usize,
    /// The status for `wait4`, once it has ended.
    status: Option<i32>,
    /// Whether its parent waits in `vfork`.
    suspends_parent: bool,
    /// Whether it has the address space of its parent.
    shares_memory: bool,
    /// The time of the monotonic clock at its start.
    started: u64,
    is_stopped: bool,
    /// The status of a stop or of its end that `wait4` has not reported yet.
    change: Option<i32>,
    /// The signal that it gets when its parent ends, or 0.
    death_signal: i32,
    /// Whether it adopts the orphans among its descendants.
    is_subreaper: bool,
    auxiliary_vector: Vec<u8>,
    traps: spinning::Traps,
    /// The name under which its executable was started, which may be that of a symbolic link.
    started_as: Option<String>,
    /// For each real descriptor of this process that it has mapped, its own real descriptor of that file.
    mapped: BTreeMap<usize, usize>,
    sites: sites::Sites,
    /// Whether a thread may have asked a compiler thread for work.
    may_compile: bool,
    /// A bit for each signal whose real handler a trap may have removed.
    trapped_signals: u64,
}

/// A thread of a program.
struct Traced {
    tracee: Tracee,
    next: Option<Next>,
    /// The signals that have been sent to the real thread, which has not stopped for them yet.
    sent: VecDeque<Signal>,
    /// The number of consecutive system calls that have only read a clock or found nothing ready.
    polls: u64,
    /// The number of times that it has read a clock since its last other system call.
    readings: usize,
    /// Its host's last reading when it reached its current system call.
    last_known_reading: u64,
    spinner: spinning::Spinner,
    lineage: switches::Lineage,
    /// The time until which a switch keeps it from running.
    held_until: u64,
    stretch: holds::Stretch,
    loops: sampling::Loops,
}

/// The programs of a host.
#[derive(Default)]
struct Population {
    /// Those that have not been reaped, in the order of their creation.
    programs: Vec<usize>,
    /// The number of process and thread IDs that have been assigned.
    ids: usize,
    /// The last ID within a service's main program and its descendants.
    last_main_id: usize,
    /// The number of those without a label that threads in this process have started.
    starts: u64,
    readings: readings::Readings,
    /// The last value that one has read with `rdtsc`.
    cycles: u64,
    /// The time at which the last switch or hold of one of their threads ends.
    held_until: u64,
    /// The objects of System V IPC, which last until a power loss.
    segments: ipc::Registry<shared_memory::Segment>,
    semaphores: ipc::Registry<semaphores::Set>,
}

pub(crate) struct Processes {
    network: Network,
    tasks: Vec<Task>,
    /// The traced threads, by their numbers.
    traced: Vec<Option<Box<Traced>>>,
    populations: Vec<Population>,
    /// The instructions to trap in each real file that has been executed.
    trapped_instructions: BTreeMap<PathBuf, Vec<(usize, Trapped)>>,
    shown: Option<readings::Shown>,
    template: Option<template::Template>,
    /// The status with which a host has called `exit`.
    exit_status: Option<i32>,
    switches: Switches,
    /// The number of switches so far.
    switched: u64,
    holds: holds::Holds,
}

rests_on!(Processes, network: Network);

impl Processes {
    pub fn new(scheduler: Scheduler) -> Self {
        let network = Network::new(Files::new(Descriptors::new(Signals::new(scheduler))));
        let (traced, populations, trapped_instructions, template, exit_status) = Default::default();
        Self {
            network,
            tasks: vec![Task::default()],
            traced,
            populations,
            trapped_instructions,
            shown: None,
            template,
            exit_status,
            switches: Switches::default(),
            switched: 0,
            holds: holds::Holds::default(),
        }
    }

    /// `apply_filter` installs the seccomp filter of a program.
    pub fn enable_programs(&mut self, main: &dyn Fn(), apply_filter: fn() -> bool) -> std::io::Result<()> {
        self.template = Some(template::Template::start(main, apply_filter)?);
        Ok(())
    }

    pub fn has_programs(&self) -> bool {
        self.template.is_some()
    }

    fn template(&mut self) -> &mut template::Template {
        self.template.as_mut().expect("programs are enabled")
    }

    fn add_process(&mut self, process: Process, task: Task) -> usize {
        let number = self.network.add_process(process, task.parent);
        self.tasks.push(task);
        number
    }

    /// The task of the calling process.
    fn task(&mut self) -> &mut Task {
        &mut self.tasks[self.network.caller()]
    }

    fn traced_thread(&mut self, number: usize) -> &mut Traced {
        self.traced[number].as_mut().expect("the thread belongs to a program")
    }

    fn traced(&mut self) -> &mut Traced {
        self.traced_thread(self.current())
    }

    /// The last part of the path of a program's executable. Digests include it, through the messages of violations.
    fn program_name(&mut self, number: usize) -> String {
        let name = self.executable(number).rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        String::from_utf8_lossy(name).into_owned()
    }

    /// The name under which the calling program was started.
    pub fn started_as(&self) -> &str {
        self.tasks[self.caller()].started_as.as_deref().unwrap_or("the node")
    }

    /// Describes the calling thread, whose last call is `text`.
    pub fn last_call(&mut self, text: String) -> LastCall {
        let name = self.task().started_as.clone().unwrap_or_else(|| self.program_name(self.caller()));
        let thread = format!("{name}[{}]", self.own_thread().id);
        LastCall { label: self.process(self.caller()).label, thread, text }
    }

    /// The programs of a host that have not been reaped.
    fn programs_of(&self, host: Host, is_wanted: impl Fn(usize) -> bool) -> Vec<usize> {
        self.populations[host].programs.iter().copied().filter(|number| is_wanted(*number)).collect()
    }

    /// Whether the first argument of `kill` or `wait4` selects a program.
    fn is_selected(&self, number: usize, wanted: i32) -> bool {
        match wanted {
            -1 => true,
            0 => self.tasks[number].group == self.tasks[self.caller()].group,
            ..0 => self.tasks[number].group == wanted.unsigned_abs() as usize,
            _ => self.process(number).id == wanted as usize,
        }
    }

    /// The program's parent, unless that has ended.
    fn parent(&self, number: usize) -> Option<usize> {
        self.tasks[number].parent.filter(|parent| self.tasks[*parent].status.is_none())
    }
}
