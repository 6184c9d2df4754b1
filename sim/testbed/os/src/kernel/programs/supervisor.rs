//! Runs a traced thread, and executes its system calls.

use std::collections::VecDeque;

use super::delivery::Signal;
use super::tracee::{self, Stopped, Tracee};
use super::{calls, stack};
use crate::kernel::Halt;
use crate::kernel::calls::{Call, execute, name};
use crate::kernel::clocks::COUNTER_INSTRUCTIONS;
use crate::kernel::signals::Reaction;
use crate::kernel::state::{State, Stop};

/// The time-stamp counter advances at least this much with each read, so that a loop that waits for it ends.
const CYCLES_PER_READ: u64 = 100;

/// What a suspended thread does when it is chosen.
pub(super) enum Next {
    Execute(Call),
    Return(isize),
}

/// How a system call ends.
pub(super) enum Ending {
    Returns(isize),
    /// The real kernel executes it as it is.
    IsReal,
    /// The thread makes it again after a signal handler.
    Restarts,
}

pub(in crate::kernel) struct Traced {
    pub program: usize,
    pub id: usize,
    pub(super) tracee: Tracee,
    pub(super) next: Option<Next>,
    pub(super) pending: Vec<Signal>,
    /// The signals that have been sent to the real thread, which has not stopped for them yet.
    pub(super) sent: VecDeque<Signal>,
    /// The number of consecutive system calls that have only read a clock or found nothing ready.
    pub(super) polls: u64,
}

impl Traced {
    /// A thread that is about to return from `clone`.
    pub(super) fn new(program: usize, id: usize, tracee: Tracee) -> Self {
        let (pending, sent) = Default::default();
        Self { program, id, tracee, next: Some(Next::Return(0)), pending, sent, polls: 0 }
    }
}

impl State {
    pub(super) fn traced_thread(&mut self, number: usize) -> &mut Traced {
        self.scheduler.threads[number].traced.as_mut().expect("the thread belongs to a program")
    }

    pub(super) fn traced(&mut self) -> &mut Traced {
        self.traced_thread(self.scheduler.current)
    }

    /// Runs the chosen thread until it blocks or ends. Returns false if the scheduler has not chosen a traced one.
    pub fn run_traced(&mut self) -> bool {
        if self.scheduler.program.is_none() {
            return false;
        }
        let mut next = self.traced().next.take();
        while let Some(step) = next {
            let ending = match step {
                Next::Return(result) => Some(Ending::Returns(result)),
                Next::Execute(call) => self.attempt(call),
            };
            next = ending.and_then(|ending| self.resume(ending)).map(Next::Execute);
        }
        true
    }

    /// Returns `None` if the thread is suspended or has ended.
    fn attempt(&mut self, mut call: Call) -> Option<Ending> {
        let halt = match execute(self, &mut call, calls::table) {
            _ if self.thread().has_ended => return None,
            _ if call.memory.has_faulted() => {
                self.cancel_wait();
                return Some(Ending::Returns(-libc::EFAULT as isize));
            }
            Ok(result) => return Some(Ending::Returns(result as isize)),
            Err(Stop::Errno(code)) => return Some(Ending::Returns(-code as isize)),
            Err(Stop::Yield(result)) => {
                self.traced().next = Some(Next::Return(result as isize));
                return None;
            }
            Err(Stop::Retry) => {
                let ending = self.interrupt(&call);
                if ending.is_none() {
                    self.traced().next = Some(Next::Execute(call));
                }
                return ending;
            }
            Err(Stop::Real) if call.number == libc::SYS_mmap => {
                return Some(Ending::Returns(self.map_real(call.arguments)));
            }
            Err(Stop::Real) if calls::REAL.contains(&call.number) => {
                // The call may unblock a signal, which is then delivered before it returns.
                return Some(match self.has_pending_signal() {
                    true => Ending::Returns(self.traced().tracee.execute(call.number, call.arguments)),
                    false => Ending::IsReal,
                });
            }
            Err(Stop::Halt(halt)) => *halt,
            Err(Stop::Real | Stop::Signal(_) | Stop::Unsupported) => Halt::Unsupported {
                host: self.host(),
                call: name(call.number, call.arguments),
                backtrace: stack::describe(&self.traced().tracee),
            },
        };
        self.halt_thread(halt);
        None
    }

    fn halt_thread(&mut self, halt: Halt) {
        self.halt = Some(halt);
        self.end_thread();
    }

    /// Runs the thread to its next system call. Returns `None` if it ends before that.
    fn resume(&mut self, ending: Ending) -> Option<Call> {
        if self.traced().sent.is_empty()
            && let Some(signal) = self.take_signal(None)
        {
            self.deliver_signal(signal);
        }
        if self.thread().has_ended {
            return None;
        }
        match ending {
            Ending::Returns(result) => self.traced().tracee.set_result(result),
            Ending::Restarts => self.traced().tracee.restart(),
            Ending::IsReal => {}
        }
        let (clock, now, mut signal) = (self.machine().clock, self.now, 0);
        self.programs.template().vdso.show(&clock, now);
        loop {
            let tracee = &mut self.traced().tracee;
            let stopped = tracee.resume(signal);
            tracee.load_registers();
            match stopped {
                Stopped::Call => {
                    let (number, arguments) =
                        (tracee.registers.orig_rax as i64, tracee::arguments(&tracee.registers));
                    return Some(Call::new(number, arguments, 0, tracee.memory()));
                }
                Stopped::Signal(number) => signal = self.filter_signal(number),
                Stopped::Returned => signal = 0,
                Stopped::Died(status) => self.end_program(self.program_number(), status),
                Stopped::Spinning => {
                    let backtrace = stack::describe(tracee);
                    self.halt_thread(Halt::Spinning(self.host(), backtrace));
                }
            }
            if self.thread().has_ended {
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
        if code <= 0 || (number == libc::SIGSEGV && code == libc::SI_KERNEL && self.read_cycles()) {
            return 0;
        }
        if !matches!(self.program().actions.deliver(number), Reaction::Calls(_)) {
            self.end_program(self.program_number(), number);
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
        let (now, machine) = (self.now, self.machine());
        machine.cycles = machine.clock.monotonic(now).max(machine.cycles + CYCLES_PER_READ);
        let (cycles, tracee) = (machine.cycles, &mut self.traced().tracee);
        let registers = &mut tracee.registers;
        (registers.rax, registers.rdx) = (u64::from(cycles as u32), cycles >> 32);
        // `rdtscp` also returns the number of the CPU.
        registers.rcx = if code.len() == 3 { 0 } else { registers.rcx };
        registers.rip += code.len() as u64;
        tracee.store_registers();
        true
    }

    /// Executes an `mmap` whose descriptor is a real one of this process.
    fn map_real(&mut self, mut arguments: [usize; 6]) -> isize {
        let theirs = self.program().mapped.get(&arguments[4]).copied();
        if arguments[3] as i32 & libc::MAP_ANONYMOUS == 0 {
            let theirs = theirs.map_or_else(|| self.reopen(arguments[4]), |theirs| theirs as isize);
            if theirs < 0 {
                return theirs;
            }
            self.program()
                .mapped
                .insert(std::mem::replace(&mut arguments[4], theirs as usize), theirs as usize);
        }
        self.traced().tracee.execute(libc::SYS_mmap, arguments)
    }

    /// Makes the program open a file of this process with the same access. Real files are thus only readable.
    fn reopen(&mut self, descriptor: usize) -> isize {
        let access = tracee::plain_call(libc::SYS_fcntl, [descriptor, libc::F_GETFL as usize, 0]) as i32;
        let (template, flags) = (self.programs.template(), (access & libc::O_ACCMODE) | libc::O_CLOEXEC);
        let path = template.vdso.path(format!("/proc/{}/fd/{descriptor}", template.supervisor).as_bytes());
        self.traced().tracee.execute(libc::SYS_open, [path, flags as usize, 0, 0, 0, 0])
    }
}
