//! The start and the end of programs and their threads.
#![allow(non_upper_case_globals, reason = "libc's names for system calls")]

use std::io;
use std::os::fd::RawFd;

use libc::*;

use super::delivery::Signal;
use super::supervisor::Next;
use super::tracee::{self, Tracee, plain_call};
use super::{Program, Traced};
use crate::kernel::Host;
use crate::kernel::calls::Call;
use crate::kernel::descriptors::Table;
use crate::kernel::memory::Plain;
use crate::kernel::process::Process;
use crate::kernel::state::{Result, State, Stop, errno};

/// The flags of `clone` that the real kernel gets for a thread, which must have all of them.
const THREAD: i32 = CLONE_VM | CLONE_FS | CLONE_FILES | CLONE_SIGHAND | CLONE_THREAD;
/// The flags that are simulated, or that have no effect.
const SIMULATED: i32 = CSIGNAL
    | CLONE_VFORK
    | CLONE_PARENT_SETTID
    | CLONE_CHILD_SETTID
    | CLONE_CHILD_CLEARTID
    | CLONE_SYSVSEM
    | CLONE_DETACHED;

impl State {
    fn next_id(&mut self) -> usize {
        self.machine().last_id += 1;
        self.machine().last_id
    }

    /// Adds a program with its first thread, and returns its position.
    fn add_program(&mut self, program: Program, tracee: Tracee, clears: usize) -> usize {
        let (number, real) = (self.programs.all.len(), tracee.process);
        let threads = vec![self.add_traced(Traced::new(number, program.id, tracee), clears)];
        self.retain_table(&program.table);
        self.programs.all.push(Program { real, threads, ..program });
        number
    }

    /// Forks the template for a thread in this process.
    pub(super) fn spawn(&mut self, descriptors: &[RawFd]) -> io::Result<usize> {
        let entry = |(place, it): (usize, &RawFd)| self.lookup(*it as usize).ok().map(|id| (id, place > 2));
        let (table, host, id): (Table, _, _) =
            (descriptors.iter().enumerate().map(entry).collect(), self.host(), self.next_id());
        let mut process = Process::new(host, 0);
        process.directory = self.find(AT_FDCWD as usize, b"/data", 0).unwrap_or(process.directory);
        let template = self.programs.template.as_mut().ok_or(io::ErrorKind::Unsupported)?;
        let tracee = template.tracee.fork(0, 0, 0).map_err(io::Error::from_raw_os_error)?;
        let (real, parent, threads, status, is_reaped, suspends_parent, actions, pending, timer, mapped) =
            Default::default();
        let program = Program {
            id,
            process,
            table,
            host,
            real,
            parent,
            group: id,
            session: id,
            threads,
            status,
            is_reaped,
            suspends_parent,
            executable: template.executable.clone(),
            auxiliary_vector: template.auxiliary_vector.clone(),
            actions,
            pending,
            timer,
            mapped,
        };
        Ok(self.add_program(program, tracee, 0))
    }

    /// `clone`, with its arguments also for `fork` and `vfork`.
    pub(super) fn clone_program(&mut self, call: &mut Call, arguments: [usize; 6]) -> Result {
        if call.attempts == 0 {
            (call.progress, call.messages) = self.start_clone(call, arguments)?;
        }
        let (id, program) = (call.progress, call.messages);
        if program != self.program_number() && self.programs.all[program].suspends_parent {
            return self.wait_on(&[], call);
        }
        self.yield_with(id)
    }

    /// Returns the ID of the new thread, and the position of its program.
    fn start_clone(&mut self, call: &Call, arguments: [usize; 6]) -> Result<(usize, usize)> {
        let [flags, stack, parent_id, child_id, pointer, _] = arguments;
        let (flags, mut program) = (flags as i32, self.program_number());
        let (real, when) =
            (flags & !SIMULATED, |flag: i32, address: usize| if flags & flag != 0 { address } else { 0 });
        if !matches!(real & !CLONE_SETTLS, 0 | CLONE_VM | THREAD) {
            return Err(Stop::Unsupported);
        }
        let (tracee, id) =
            (self.traced().tracee.fork(real, stack, pointer).map_err(Stop::Errno)?, self.next_id());
        call.memory.write(when(CLONE_PARENT_SETTID, parent_id), id as u32);
        tracee.memory().write(when(CLONE_CHILD_SETTID, child_id), id as u32);
        let clears = when(CLONE_CHILD_CLEARTID, child_id);
        if flags & CLONE_THREAD != 0 {
            let thread = self.add_traced(Traced::new(program, id, tracee), clears);
            self.program().threads.push(thread);
        } else {
            let (parent, suspends_parent) = (Some(program), flags & CLONE_VFORK != 0);
            let child = Program {
                id,
                parent,
                suspends_parent,
                pending: Vec::new(),
                timer: None,
                ..self.program().clone()
            };
            program = self.add_program(child, tracee, clears);
        }
        Ok((id, program))
    }

    /// The `exit` of one thread.
    pub(super) fn exit_traced(&mut self, call: &Call) -> Result {
        let current = self.scheduler.current;
        if self.program().threads == [current] {
            self.end_program(self.program_number(), W_EXITCODE(call.arguments[0] as i32 & 0xff, 0));
            return Ok(0);
        }
        self.program().threads.retain(|thread| *thread != current);
        let result = self.exit_thread(call);
        // The first thread stays stopped, because Linux reports its end only after all others.
        let tracee = &mut self.traced().tracee;
        if tracee.thread != tracee.process {
            tracee.execute(SYS_exit, [0; 6]);
        }
        result
    }

    /// Ends the real process of a program, and its threads.
    fn destroy(&mut self, number: usize, status: i32) {
        let program = &mut self.programs.all[number];
        let (real, threads) = (program.real, std::mem::take(&mut program.threads));
        program.status = Some(status);
        // A process that has died without this signal has been reaped, so its ID may belong to another one by now.
        if tracee::is_child(real) {
            plain_call(SYS_kill, [real as usize, SIGKILL as usize, 0]);
        }
        for thread in threads {
            self.scheduler.threads[thread].has_ended = true;
            Some(self.traced_thread(thread).tracee.thread)
                .filter(|it| *it != real)
                .into_iter()
                .for_each(tracee::reap);
        }
        tracee::reap(real);
        self.forget_ended_threads();
    }

    /// Ends the programs of a host that stops. The caller closes their sockets and files.
    pub fn discard_programs(&mut self, host: Host) {
        for number in self.programs_of(host, |_| true) {
            if self.programs.all[number].status.is_none() {
                self.destroy(number, SIGKILL);
            }
            self.programs.all[number].is_reaped = true;
        }
    }

    /// Ends a program with a status for `wait4`, and informs its parent.
    pub(super) fn end_program(&mut self, number: usize, status: i32) {
        self.destroy(number, status);
        let program = &mut self.programs.all[number];
        let (id, host, parent) = (program.id, program.host, program.parent);
        program.suspends_parent = false;
        for (description, _) in std::mem::take(&mut program.table).into_iter().flatten() {
            self.drop_reference(description, id);
        }
        let Some(parent) = parent else { return self.wake_sleepers(host) };
        let it = &self.programs.all[parent];
        self.programs.all[number].is_reaped = it.status.is_some() || it.actions.discards_children();
        self.signal_program(parent, Signal::of_child(id, status));
        self.wake_program(parent);
    }

    /// Makes the threads of a program attempt their blocked calls again.
    pub(super) fn wake_program(&mut self, number: usize) {
        self.programs.all[number].threads.clone().into_iter().for_each(|thread| self.wake_thread(thread));
    }

    /// Makes the threads of the host's other programs check the futexes that they may share with the calling one.
    pub(super) fn wake_shared_futexes(&mut self) {
        let own = self.own_id();
        for program in self.programs_of(self.host(), |program| program.id != own) {
            for thread in self.programs.all[program].threads.clone() {
                if let Some(Next::Execute(Call { number: SYS_futex, arguments, .. })) =
                    self.traced_thread(thread).next
                    && arguments[1] as i32 & FUTEX_PRIVATE_FLAG == 0
                {
                    self.wake_thread(thread);
                }
            }
        }
    }

    /// `wait4` and `waitid`.
    pub fn wait_for_child(&mut self, call: &mut Call) -> Result {
        let ([a, b, c, d, e, _], own) = (call.arguments, self.scheduler.program);
        let (wanted, options, usage) = match (call.number, a as u32) {
            (SYS_wait4, _) => (a as i32, c as i32, d),
            (_, P_ALL) => (-1, d as i32, e),
            (_, P_PID) => (b as i32, d as i32, e),
            (_, P_PGID) => ((b as i32).wrapping_neg(), d as i32, e),
            _ => return errno(EINVAL),
        };
        let group = own.map_or(0, |own| self.programs.all[own].group);
        let children =
            self.programs_of(self.host(), |child| child.parent == own && child.matches(wanted, group));
        let ended = children.iter().find_map(|child| Some((*child, self.programs.all[*child].status?)));
        let (id, status) = match ended {
            _ if children.is_empty() => return errno(ECHILD),
            None if options & WNOHANG == 0 => return self.wait_on(&[], call),
            None => (0, 0),
            Some((child, status)) => {
                self.programs.all[child].is_reaped = options & WNOWAIT == 0;
                call.memory.write(usage, rusage::zero());
                (self.programs.all[child].id, status)
            }
        };
        if call.number == SYS_waitid {
            call.memory.write(c, ended.map_or([0; 32], |_| Signal::of_child(id, status).information()));
            return Ok(0);
        }
        call.memory.write(ended.map_or(0, |_| b), status);
        Ok(id)
    }

    /// The calls that ask about the parent, the process group or the session, or that change one of the last two.
    pub(super) fn relatives(&mut self, call: &Call) -> Result {
        let [wanted, group, ..] = call.arguments.map(|argument| argument as u32 as usize);
        let has_id = matches!(call.number, SYS_getpgid | SYS_getsid | SYS_setpgid) && wanted != 0;
        let id = if has_id { wanted } else { self.own_id() };
        let number =
            self.programs_of(self.host(), |program| program.id == id).pop().ok_or(Stop::Errno(ESRCH))?;
        let parent = self.programs.all[number].parent.map(|parent| &self.programs.all[parent]);
        let parent = parent.filter(|parent| parent.status.is_none()).map_or(1, |parent| parent.id);
        let program = &mut self.programs.all[number];
        match call.number {
            SYS_getppid => Ok(parent),
            SYS_getsid => Ok(program.session),
            SYS_setsid if program.group == id => errno(EPERM),
            SYS_setsid => {
                (program.session, program.group) = (id, id);
                Ok(id)
            }
            SYS_setpgid => {
                program.group = if group == 0 { id } else { group };
                Ok(0)
            }
            _ => Ok(program.group),
        }
    }
}

impl Program {
    /// Whether the first argument of `kill` or `wait4` selects this process. `group` is that of the caller.
    pub(super) fn matches(&self, wanted: i32, group: usize) -> bool {
        match wanted {
            -1 => true,
            0 => self.group == group,
            ..0 => self.group == wanted.unsigned_abs() as usize,
            _ => self.id == wanted as usize,
        }
    }
}
