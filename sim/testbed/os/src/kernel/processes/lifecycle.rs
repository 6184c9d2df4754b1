//! The start and the end of programs and of threads.

use std::io;
use std::os::fd::RawFd;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use libc::*;

use super::switches::Lineage;
use super::{Ending, Next, Processes, Task, Traced};
use crate::ambient;
use crate::kernel::abi::{Call, Fd, Result, Stop, names, unknown};
use crate::kernel::descriptors;
use crate::kernel::interface::{Event, Exit, Host, Origin};
use crate::kernel::native::tracee::{self, THREAD_FLAGS, Tracee};
use crate::kernel::native::{context, usage};
use crate::kernel::signals::Signal;
use crate::kernel::waiting::{INIT, Limits, Process, Random};

/// The flags that are simulated, or that have no effect.
const SIMULATED: i32 = CSIGNAL
    | CLONE_VFORK
    | CLONE_PARENT_SETTID
    | CLONE_CHILD_SETTID
    | CLONE_CHILD_CLEARTID
    | CLONE_SYSVSEM
    | CLONE_DETACHED;

/// The soft limit of a program's descriptors. Some programs try to close every possible one.
const DESCRIPTORS_DEFAULT: u64 = 65_536;

/// The commands on a service get IDs above this one. A health check would otherwise take the ID in a stale PID file, long before
/// Docker runs the first one.
const MAIN_ID_MAX: usize = 10_000;

/// The arguments of `clone`.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cloning {
    pub flags: i32,
    pub stack: usize,
    /// The addresses that get the new ID.
    pub parent_id: usize,
    pub child_id: usize,
    pub thread_pointer: usize,
}

impl Processes {
    /// The ID 1 is that of `init`. Each start of a service has a new PID namespace, so the IDs in its main program repeat.
    fn next_id(&mut self, is_in_main: bool) -> usize {
        let host = self.network.host();
        let is_service = self.setups[host].service.is_some();
        let population = &mut self.populations[host];
        population.ids += 1;
        if is_service && is_in_main && population.last_main_id < MAIN_ID_MAX {
            population.last_main_id += 1;
            return population.last_main_id;
        }
        population.ids + if is_service { MAIN_ID_MAX } else { INIT }
    }

    /// Adds a thread that is about to return from `clone`.
    fn add_thread(&mut self, program: usize, id: usize, tracee: Tracee, clears: usize) {
        let lineage = self.program().map(|_| self.traced().lineage.child()).unwrap_or_default();
        let thread = self.add_traced(program, id, tracee.thread, clears);
        self.traced.resize_with(thread, || None);
        self.traced.push(Some(Box::new(Traced {
            tracee,
            next: Some(Next::End(Ending::Returns(0))),
            sent: Default::default(),
            readings: 0,
            last_known_reading: 0,
            spinner: Default::default(),
            polls: 0,
            lineage,
            held_until: 0,
            stretch: Default::default(),
            loops: Default::default(),
        })));
    }

    /// Adds a program with its first thread, and returns its number.
    fn add_program(&mut self, id: usize, task: Task, tracee: Tracee, clears: usize, label: u32) -> usize {
        let (host, mut limits) = (self.host(), Limits::default());
        limits.0[RLIMIT_NOFILE as usize][0] = DESCRIPTORS_DEFAULT;
        let limits = task.parent.map_or(limits, |parent| self.process(parent).limits);
        let task = Task { started: self.time(host, false), ..task };
        let number = self.add_process(
            Process { id, host, real: Some(tracee.process), label, limits, ..Process::default() },
            task,
        );
        self.populations[host].programs.push(number);
        self.add_thread(number, id, tracee, clears);
        number
    }

    /// Forks the template for a thread in this process. Returns the number of the program.
    pub fn spawn(&mut self, descriptors: &[RawFd], label: u32) -> io::Result<usize> {
        let has_init = self.container(self.host()).map(|it| it.has_init);
        let has_main = !self.programs_of(self.host(), |it| self.tasks[it].main.is_some()).is_empty();
        let is_main = has_init.is_some() && label == 0 && !has_main;
        if is_main {
            self.populations[self.network.host()].last_main_id = INIT;
        }
        let id = self.next_id(is_main);
        let (id, template) = (
            if is_main && has_init == Some(false) { INIT } else { id },
            self.template.as_mut().ok_or(io::ErrorKind::Unsupported)?,
        );
        let tracee = template.tracee.fork(0, 0, 0).map_err(io::Error::from_raw_os_error)?;
        let (executable, auxiliary_vector) = (template.executable.clone(), template.auxiliary_vector.clone());
        let number = self.add_program(
            id,
            Task { group: id, session: id, auxiliary_vector, ..Task::default() },
            tracee,
            0,
            label,
        );
        for (place, descriptor) in descriptors.iter().enumerate() {
            let entry = self.lookup(Fd(*descriptor)).ok().map(|id| (id, place > 2));
            self.append_descriptor(number, entry);
        }
        *self.executable(number) = executable;
        let (host, thread) = (self.host(), self.process(number).threads[0]);
        let path = if label == 0 {
            self.populations[host].starts += 1;
            Random(!(host as u64)).at(0).at(self.populations[host].starts)
        } else {
            // The program's random choices then stay the same if a plan loses an earlier program.
            ambient::swap_entropy(self.random().at(0).at(label.into()).0);
            Random(0).at(label.into())
        };
        let lineage = &mut self.traced_thread(thread).lineage;
        *lineage = Lineage::new(path);
        lineage.is_launcher = true;
        self.tasks[number].main = is_main.then_some(number);
        if self.container(host).is_some() {
            self.make_root(number);
        } else if let Ok(directory) = self.find(Fd::CWD, b"/data", 0) {
            self.set_directory(number, directory);
        }
        Ok(number)
    }

    pub fn clone_task(&mut self, call: &mut Call, cloning: Cloning) -> Result {
        if self.program().is_none() {
            return self.clone_coroutine(call, cloning);
        } else if call.attempts == 0 {
            call.kept = Some(Box::new(self.start_clone(call, cloning)?));
        }
        let (id, program) = call.kept.as_ref().and_then(|it| it.downcast_ref().copied()).unwrap_or((0, 0));
        if program != self.caller() && self.tasks[program].suspends_parent {
            return self.wait(call);
        }
        self.yield_with(id)
    }

    fn clone_coroutine(&mut self, call: &Call, cloning: Cloning) -> Result {
        let required = CLONE_VM | CLONE_THREAD | CLONE_SETTLS | CLONE_PARENT_SETTID;
        if cloning.flags & required != required || call.resume == 0 {
            return unknown(ENOSYS, "a new process");
        }
        // SAFETY: The caller of `clone` has provided this stack for the new thread.
        let stack = unsafe { context::prepare(cloning.stack, call.resume) };
        let thread = self.add_coroutine(stack, cloning.thread_pointer, cloning.child_id);
        self.inherit_mask(thread);
        call.memory.write(cloning.parent_id, self.thread(thread).id as u32);
        Ok(self.thread(thread).id)
    }

    /// Returns the ID of the new thread, and the number of its program.
    fn start_clone(&mut self, call: &Call, cloning: Cloning) -> Result<(usize, usize)> {
        let (Cloning { flags, stack, parent_id, child_id, thread_pointer }, mut program) =
            (cloning, self.caller());
        let (real, when) =
            (flags & !SIMULATED, |flag: i32, address: usize| if flags & flag != 0 { address } else { 0 });
        if !matches!(real & !CLONE_SETTLS, 0 | CLONE_VM | THREAD_FLAGS) {
            return unknown(EINVAL, format!("the flags {}", names::flags(names::CLONE_FLAGS, real)));
        }
        let is_in_main = self.task().main.is_some();
        let (tracee, id) = (
            self.traced().tracee.fork(real, stack, thread_pointer).map_err(Stop::Errno)?,
            self.next_id(is_in_main),
        );
        call.memory.write(when(CLONE_PARENT_SETTID, parent_id), id as u32);
        tracee.memory().write(when(CLONE_CHILD_SETTID, child_id), id as u32);
        self.note_mappings(flags & CLONE_VM == 0);
        let clears = when(CLONE_CHILD_CLEARTID, child_id);
        if flags & CLONE_THREAD != 0 {
            self.add_thread(program, id, tracee, clears);
        } else {
            let (parent, suspends_parent) = (Some(program), flags & CLONE_VFORK != 0);
            let child = Task {
                parent,
                suspends_parent,
                shares_memory: flags & CLONE_VM != 0,
                change: None,
                death_signal: 0,
                is_subreaper: false,
                ..self.task().clone()
            };
            program = self.add_program(id, child, tracee, clears, self.process(program).label);
        }
        Ok((id, program))
    }

    /// Ends one thread.
    pub fn exit(&mut self, call: &Call, status: i32) -> Result {
        let current = self.current();
        if self.process(self.caller()).threads == [current] {
            return self.exit_group(status);
        }
        self.release_robust_list(current, &call.memory);
        self.clear_thread_id(&call.memory);
        self.end_one_thread(current);
        Err(Stop::Retry)
    }

    /// The first thread of a program stays stopped, because Linux reports its end only after all others.
    pub(super) fn end_one_thread(&mut self, thread: usize) {
        self.end_thread(thread);
        if let Some(Some(Traced { tracee, .. })) = self.traced.get_mut(thread).map(Option::as_deref_mut)
            && tracee.thread != tracee.process
        {
            tracee.execute(SYS_exit, [0; 6]);
        }
    }

    pub fn exit_group(&mut self, status: i32) -> Result {
        let Some(program) = self.program() else {
            self.exit_status = Some(status);
            return self.exit_host(self.exit_status);
        };
        self.end_program(program, W_EXITCODE(status & 0xff, 0));
        Ok(0)
    }

    pub fn pause(&mut self, call: &Call) -> Result {
        match (self.program(), self.exit_status) {
            (Some(_), _) => self.wait(call),
            // `std::process::exit` remembers its first caller in a static, and makes all later ones pause forever.
            (None, Some(_)) => self.exit_host(self.exit_status),
            (None, None) => unknown(ENOSYS, ""),
        }
    }

    /// Ends the real process of a program, and its threads.
    fn destroy(&mut self, number: usize, status: i32) {
        let Process { real: Some(real), threads, host, .. } = self.process(number).clone() else { return };
        self.tasks[number].status = Some(status);
        self.undo_semaphores(number);
        if tracee::is_child(real) {
            if usage::exceeds_limit(real) {
                let name = self.program_name(number);
                self.trace(Event::Exhausted(host, name));
            }
            for thread in &threads {
                let memory = self.traced_thread(*thread).tracee.memory();
                self.release_robust_list(*thread, &memory);
            }
        }
        tracee::kill(real, threads.iter().filter_map(|thread| self.thread(*thread).real));
        threads.into_iter().for_each(|thread| self.end_thread(thread));
    }

    /// Ends the programs of a host that stops. The caller closes their sockets and files.
    pub fn discard_programs(&mut self, host: Host) {
        for number in std::mem::take(&mut self.populations[host].programs) {
            if self.tasks[number].status.is_none() {
                self.destroy(number, SIGKILL);
            }
        }
    }

    /// Ends a program with a status for `wait4`, and informs its parent.
    pub(super) fn end_program(&mut self, number: usize, status: i32) {
        self.destroy(number, status);
        let host = self.process(number).host;
        if self.tasks[number].main == Some(number) {
            self.discard_descendants(number);
            self.end_container(host);
        }
        self.tasks[number].suspends_parent = false;
        let name = self.program_name(number);
        let origin = self.tasks[number]
            .parent
            .map_or(Origin::Started, |_| self.parent(number).map_or(Origin::Daemon, |_| Origin::Child));
        let started_as = self.tasks[number].started_as.clone();
        self.trace(Event::Ended(
            host,
            Exit { name, started_as, status: ExitStatus::from_raw(status), origin },
        ));
        descriptors::close_table(self, number);
        self.release_children(number);
        let Some(parent) = self.tasks[number].parent else { return self.wake_host(host) };
        if self.parent(number).is_none() || self.actions_of(parent).discards_children() {
            self.reap(number);
        }
        let signal = self.child_signal(number, status);
        self.signal_program(parent, signal);
        self.wake_program(parent);
    }

    /// The end of a main program is that of its container.
    fn discard_descendants(&mut self, number: usize) {
        for child in self
            .programs_of(self.process(number).host, |it| it != number && self.tasks[it].main == Some(number))
        {
            if self.tasks[child].status.is_none() {
                self.destroy(child, SIGKILL);
                descriptors::close_table(self, child);
            }
            self.reap(child);
        }
    }

    /// Hands the children of a program that has ended to the nearest subreaper or process 1 among its ancestors. Without one,
    /// they are reaped when they end.
    fn release_children(&mut self, number: usize) {
        let reaper = std::iter::successors(self.parent(number), |it| self.parent(*it))
            .find(|it| self.tasks[*it].is_subreaper || self.process(*it).id == INIT);
        for child in self.programs_of(self.process(number).host, |it| self.tasks[it].parent == Some(number)) {
            self.tasks[child].parent = reaper.or(Some(number));
            match (self.tasks[child].status, reaper) {
                (None, _) => self.send_signal(child, Signal::from_kernel(self.tasks[child].death_signal)),
                (Some(_), None) => self.reap(child),
                (Some(status), Some(reaper)) => {
                    let signal = self.child_signal(child, status);
                    self.signal_program(reaper, signal);
                    self.wake_program(reaper);
                }
            }
        }
    }
}
