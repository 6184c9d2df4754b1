//! Runs a traced thread from one system call to the next.

use super::Processes;
use super::holds::Stepped;
use crate::kernel::abi::Call;
use crate::kernel::interface::Halt;
use crate::kernel::native::tracee::{self, Stopped};
use crate::kernel::native::vdso::COUNTER_INSTRUCTIONS;
use crate::kernel::native::{stack, usage};
use crate::kernel::signals::Reaction;
use crate::kernel::waiting::SPIN_SLEEP;

/// The time-stamp counter advances at least this much with each read, so that a loop that waits for it ends.
const CYCLES_PER_READ: u64 = 100;
/// A thread is polling after this many consecutive calls that read a clock or find nothing ready.
const IDLE_CALLS_MAX: u64 = 50;
/// Each of its further calls takes this many nanoseconds longer, so that a short wait does not overshoot.
const POLLING_STEP: u64 = 10_000;

/// What a suspended thread does when it is chosen.
pub(crate) enum Next {
    Execute(Call),
    End(Ending),
}

/// How a system call ends.
pub(crate) enum Ending {
    Returns(isize),
    /// The real kernel executes it as it is.
    IsReal,
    /// The thread makes it again after a signal handler.
    Restarts,
    /// It has returned from a signal handler, and has the registers from before the signal.
    Continues,
}

impl Processes {
    /// What the calling thread does when it is next chosen.
    pub fn next_step(&mut self) -> &mut Option<Next> {
        &mut self.traced().next
    }

    pub fn is_stopped(&mut self) -> bool {
        self.task().is_stopped
    }

    /// Keeps a thread of a stopped program from its next step until the program is continued.
    pub fn suspend_stopped(&mut self, step: Next) {
        self.traced().next = Some(step);
        self.block(None);
    }

    pub fn backtrace(&self) -> String {
        let (host, traced) = (self.host(), self.traced[self.current()].as_ref());
        traced.map(|it| stack::describe(&it.tracee, |real| self.mapped_path(host, real))).unwrap_or_default()
    }

    /// Counts a call. Returns true if the thread has been suspended, because too many in a row were idle.
    pub fn limit_polling(&mut self, is_idle: bool) -> bool {
        let polls = &mut self.traced().polls;
        *polls = if is_idle { *polls + 1 } else { 0 };
        let excess = polls.saturating_sub(IDLE_CALLS_MAX);
        if excess > 0 {
            self.suspend_poller(SPIN_SLEEP.min(excess * POLLING_STEP));
        }
        excess > 0
    }

    /// Makes the real kernel execute a call of the calling thread now.
    pub(super) fn execute_real(&mut self, call: &Call) -> isize {
        self.traced().tracee.execute(call.number, call.arguments)
    }

    /// Ends a call that its handler leaves to the real kernel.
    pub fn finish_real(&mut self, call: &Call) -> Ending {
        match call.number {
            libc::SYS_mmap => Ending::Returns(self.map_real(call.arguments)),
            libc::SYS_rt_sigreturn if self.pending() != 0 => {
                self.execute_real(call);
                self.traced().tracee.load_registers();
                Ending::Continues
            }
            // The call may unblock a signal, which is then delivered before it returns.
            _ if self.pending() != 0 => Ending::Returns(self.execute_real(call)),
            _ => Ending::IsReal,
        }
    }

    /// Runs the thread to its next system call. Returns `None` if it ends before that.
    pub fn resume(&mut self, ending: Ending) -> Option<Call> {
        let program = self.caller();
        self.ring_cpu_timers(program);
        if self.traced().sent.is_empty()
            && !self.task().is_stopped
            && let Some(signal) = self.take_signal(None)
        {
            self.deliver_signal(signal);
        }
        if self.has_ended() {
            return None;
        } else if self.task().is_stopped {
            self.suspend_stopped(Next::End(ending));
            return None;
        }
        match ending {
            Ending::Returns(result) => self.traced().tracee.set_result(result),
            Ending::Restarts => self.traced().tracee.restart(),
            Ending::IsReal | Ending::Continues => {}
        }
        let (mut signal, mut stepped) = (0, Stepped::Continues);
        self.show_clock();
        loop {
            // A signal's handler must begin before any step.
            if matches!(stepped, Stepped::Continues) && signal == 0 && self.traced().sent.is_empty() {
                stepped = self.prepare_stretch();
            }
            let stopped = match std::mem::replace(&mut stepped, Stepped::Continues) {
                Stepped::Continues => self.run_to_stop(signal)?,
                Stepped::IsHeld => return None,
                Stepped::Stopped(stopped) => stopped,
            };
            let tracee = &mut self.traced().tracee;
            tracee.load_registers();
            match stopped {
                _ if usage::take_check() && usage::exceeds_limit(tracee.process) => {
                    self.end_program(program, libc::SIGKILL)
                }
                Stopped::Exhausted => self.end_program(program, libc::SIGKILL),
                // It stays a native call, which neither takes time nor counts.
                Stopped::Call if tracee.registers.orig_rax == libc::SYS_mprotect as u64 => {
                    let [address, length, ..] = tracee::arguments(&tracee.registers);
                    self.allow_stores(address..address.saturating_add(length));
                    signal = 0;
                }
                Stopped::Call => {
                    let (number, arguments) =
                        (tracee.registers.orig_rax as i64, tracee::arguments(&tracee.registers));
                    let call = Call::new(number, arguments, 0, tracee.memory());
                    self.traced().spinner.note_call();
                    self.task().may_compile |= number == libc::SYS_futex;
                    self.count_reading(number);
                    return Some(call);
                }
                Stopped::Signal(number) => {
                    match (number == libc::SIGTRAP).then(|| self.reach_site()).flatten() {
                        Some(next) => (stepped, signal) = (next, 0),
                        None => signal = self.filter_signal(number),
                    }
                }
                Stopped::Returned => signal = 0,
                Stopped::Died(status) => self.end_program(self.caller(), status),
                Stopped::Spinning => {
                    let halt = Halt::Spinning(self.host(), self.backtrace());
                    self.halt_thread(halt);
                }
            }
            if self.has_ended() {
                return None;
            }
        }
    }

    /// Returns `number` if the thread may get that real signal, and 0 otherwise.
    fn filter_signal(&mut self, number: i32) -> i32 {
        let traced = self.traced();
        if let Some(place) = traced.sent.iter().position(|signal| signal.number == number) {
            traced
                .sent
                .remove(place)
                .inspect(|signal| traced.tracee.set_signal_information(signal.information()));
            return number;
        }
        // Another process on the real machine has sent it, unless it is a fault.
        let code = traced.tracee.signal_information()[2];
        if code <= 0 {
            return 0;
        } else if (number == libc::SIGSEGV && code == libc::SI_KERNEL && self.read_cycles())
            || (number == libc::SIGILL && (self.execute_pause() || self.read_random()))
        {
            self.note_trap(number);
            return 0;
        } else if number != libc::SIGTRAP && self.restore_handler(number) {
            // The instruction faults again.
            return 0;
        }
        if !matches!(self.actions().deliver(number), Reaction::Calls(_)) {
            self.end_program(self.caller(), number);
        }
        number
    }

    /// Executes `rdtsc` or `rdtscp`, if that is the instruction that has faulted.
    fn read_cycles(&mut self) -> bool {
        let (memory, address) = (self.traced().tracee.memory(), self.traced().tracee.registers.rip as usize);
        let Some(code) =
            COUNTER_INSTRUCTIONS.into_iter().find(|code| *memory.bytes(address, code.len()) == **code)
        else {
            return false;
        };
        self.count_trap();
        let (now, population) = (self.time(self.host(), false), &mut self.populations[self.network.host()]);
        population.cycles = now.max(population.cycles + CYCLES_PER_READ);
        let (cycles, tracee) = (population.cycles, &mut self.traced().tracee);
        let registers = &mut tracee.registers;
        (registers.rax, registers.rdx) = (u64::from(cycles as u32), cycles >> 32);
        // `rdtscp` also returns the number of the CPU.
        registers.rcx = if code.len() == 3 { 0 } else { registers.rcx };
        registers.rip += code.len() as u64;
        tracee.store_registers();
        true
    }

    /// Executes an `mmap` whose descriptor is a real one of this process.
    pub(super) fn map_real(&mut self, mut arguments: [usize; 6]) -> isize {
        let [_, length, protection, flags, ours, offset] = arguments;
        if flags as i32 & libc::MAP_ANONYMOUS != 0 {
            return self.traced().tracee.execute(libc::SYS_mmap, arguments);
        }
        self.note_mappings(flags as i32 & libc::MAP_SHARED != 0 && protection as i32 & libc::PROT_WRITE != 0);
        let known = self.task().mapped.get(&ours).copied();
        let mut theirs = known.map_or_else(|| self.reopen(ours, libc::O_RDWR), |theirs| theirs as isize);
        // Linux does not open the executable of a running program for writing.
        if theirs == -libc::ETXTBSY as isize {
            theirs = self.reopen(ours, libc::O_RDONLY);
        }
        if theirs < 0 {
            return theirs;
        }
        arguments[4] = theirs as usize;
        let address = self.traced().tracee.execute(libc::SYS_mmap, arguments);
        if address >= 0 && protection as i32 & libc::PROT_EXEC != 0 {
            let (range, is_shared) =
                (offset..offset.saturating_add(length), flags as i32 & libc::MAP_SHARED != 0);
            match self.source_with_descriptor(ours) {
                Some(path) => self.trap_instructions(&path, range, address as usize),
                None if is_shared => {}
                None => self.trap_instructions_of_copy(ours, range, address as usize),
            }
        }
        // A file of the simulated disk must be freed after its last mapping, and its descriptor may then be reused.
        if self.source_with_descriptor(ours).is_some() {
            self.task().mapped.insert(ours, theirs as usize);
        } else {
            self.traced().tracee.execute(libc::SYS_close, [theirs as usize, 0, 0, 0, 0, 0]);
        }
        address
    }

    /// Makes the program open a file of this process, with at most the same access. Real files are thus only readable.
    pub(super) fn reopen(&mut self, descriptor: usize, wanted: i32) -> isize {
        let access = tracee::plain_call(libc::SYS_fcntl, [descriptor, libc::F_GETFL as usize, 0]) as i32;
        let (template, flags) = (self.template(), (access & wanted) | libc::O_CLOEXEC);
        let path = template.vdso.path(format!("/proc/{}/fd/{descriptor}", template.supervisor).as_bytes());
        self.traced().tracee.execute(libc::SYS_open, [path, flags as usize, 0, 0, 0, 0])
    }
}
