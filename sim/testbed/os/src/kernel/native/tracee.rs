//! A real thread under ptrace. It is stopped, except during the methods that wait for it.

use std::io;

use libc::user_regs_struct;

use super::{usage, vdso};
use crate::kernel::abi::{Memory, Plain, SECOND};
use crate::{raw, shortage};

/// A thread whose process uses this much CPU time without a system call is spinning.
pub(crate) const SPIN_SECONDS: u64 = 5;
const KILLED: &str =
    "a program of the run was killed from outside, probably because the machine has run out of memory";
/// The length of the instruction `syscall`.
const SYSCALL_BYTES: u64 = 2;
const SYSCALL_CODE: u64 = 0x050f;
/// The flags of `clone` that the real kernel gets for a thread, which must have all of them.
pub(crate) const THREAD_FLAGS: i32 =
    libc::CLONE_VM | libc::CLONE_FS | libc::CLONE_FILES | libc::CLONE_SIGHAND | libc::CLONE_THREAD;
const OPTIONS: i32 = libc::PTRACE_O_EXITKILL
    | libc::PTRACE_O_TRACESECCOMP
    | libc::PTRACE_O_TRACESYSGOOD
    | libc::PTRACE_O_TRACECLONE
    | libc::PTRACE_O_TRACEFORK
    | libc::PTRACE_O_TRACEEXEC;
/// `NT_X86_XSTATE`, and a size that exceeds that of this set of registers on any CPU.
const VECTOR_REGISTERS: usize = 0x202;
const VECTOR_BYTES_MAX: usize = 32 << 10;

/// Why a thread has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stopped {
    /// The filter has trapped a system call.
    Call,
    /// A real system call has returned.
    Returned,
    /// A signal is about to be delivered, or another event has occurred.
    Signal(i32),
    /// The thread no longer exists. The number is its status for `wait4`.
    Died(i32),
    Spinning,
    /// Its process has exceeded the memory limit.
    Exhausted,
}

pub(crate) struct Tracee {
    pub process: i32,
    pub thread: i32,
    /// The registers of the program at its current stop. The real ones differ after [`Self::execute`].
    pub registers: user_regs_struct,
    /// Whether it is stopped by the filter, where its system call can still be replaced.
    is_at_entry: bool,
    /// The CPU time of its process when the watchdog first saw it run since its last system call.
    busy_since: Option<u64>,
}

/// Makes a real system call without pointers.
pub(crate) fn plain_call(number: i64, [a, b, c]: [usize; 3]) -> isize {
    // SAFETY: The callers pass no pointers, and change no resource that this process uses otherwise.
    unsafe { raw::syscall(number, [a, b, c, 0, 0, 0]) }
}

pub(crate) fn arguments(registers: &user_regs_struct) -> [usize; 6] {
    [registers.rdi, registers.rsi, registers.rdx, registers.r10, registers.r8, registers.r9]
        .map(|it| it as usize)
}

/// A general register, by its number in instructions.
pub(crate) fn register(it: &mut user_regs_struct, number: usize) -> &mut u64 {
    match number {
        0 => &mut it.rax,
        1 => &mut it.rcx,
        2 => &mut it.rdx,
        3 => &mut it.rbx,
        4 => &mut it.rsp,
        5 => &mut it.rbp,
        6 => &mut it.rsi,
        7 => &mut it.rdi,
        8 => &mut it.r8,
        9 => &mut it.r9,
        10 => &mut it.r10,
        11 => &mut it.r11,
        12 => &mut it.r12,
        13 => &mut it.r13,
        14 => &mut it.r14,
        _ => &mut it.r15,
    }
}

/// Returns the next status of a thread, or `None` if the watchdog's timer has interrupted the wait.
pub(crate) fn next_status(thread: i32) -> Option<i32> {
    let mut status = libc::SIGKILL;
    // SAFETY: The pointer refers to a local variable.
    let result = unsafe {
        raw::syscall(
            libc::SYS_wait4,
            [thread as usize, &raw mut status as usize, libc::__WALL as usize, 0, 0, 0],
        )
    };
    (result != -libc::EINTR as isize).then_some(status)
}

/// Whether a process is a child or a tracee of this one that has not been reaped.
pub(crate) fn is_child(process: i32) -> bool {
    let options = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT | libc::__WALL;
    // SAFETY: The call gets no pointers.
    unsafe {
        raw::syscall(libc::SYS_waitid, [libc::P_PID as usize, process as usize, 0, options as usize, 0, 0])
            == 0
    }
}

/// Waits until a thread that has been killed is gone.
pub(crate) fn reap(thread: i32) {
    usage::retire(thread);
    while next_status(thread).is_none_or(|status| libc::WIFSTOPPED(status)) {}
}

/// Kills a process, and waits until it and its threads are gone.
pub(crate) fn kill(process: i32, threads: impl Iterator<Item = i32>) {
    // A process that has died without this signal has been reaped, so its ID may belong to another one by now.
    if is_child(process) {
        plain_call(libc::SYS_kill, [process as usize, libc::SIGKILL as usize, 0]);
    }
    threads.filter(|thread| *thread != process).chain([process]).for_each(reap);
}

/// The CPU time of a process, in nanoseconds.
pub(crate) fn cpu_time(process: i32) -> u64 {
    // The encoding of `clock_getcpuclockid`.
    let (clock, mut time) = (!process << 3 | 2, [0u64; 2]);
    // SAFETY: The array has the layout of a `timespec`.
    unsafe { raw::syscall(libc::SYS_clock_gettime, [clock as usize, &raw mut time as usize, 0, 0, 0, 0]) };
    time[0] * SECOND + time[1]
}

impl Tracee {
    /// Waits for the first stop of a new thread.
    pub fn attach(process: i32, thread: i32) -> (Self, Stopped) {
        if process == thread {
            usage::enroll(process);
        }
        let registers = user_regs_struct::zero();
        let mut tracee = Self { process, thread, registers, is_at_entry: false, busy_since: None };
        let stopped = tracee.wait();
        tracee.load_registers();
        (tracee, stopped)
    }

    /// Applies to all of its descendants too.
    pub fn set_options(&self) {
        self.request(libc::PTRACE_SETOPTIONS, 0, OPTIONS as usize);
    }

    /// Makes [`Self::execute`] work wherever the thread has stopped.
    pub fn divert(&mut self) {
        self.registers.rip = vdso::SYSCALL as u64 + SYSCALL_BYTES;
    }

    /// Stops tracing a diverted process, which blocks all signals. It then waits for [`Self::unpark`].
    pub fn park(mut self) {
        self.registers.orig_rax = libc::SYS_pause as u64;
        self.restart();
        self.request(libc::PTRACE_DETACH, 0, 0);
    }

    pub fn unpark(process: i32) -> io::Result<Self> {
        let result = plain_call(libc::SYS_ptrace, [libc::PTRACE_ATTACH as usize, process as usize, 0]);
        if result < 0 {
            return Err(io::Error::from_raw_os_error(-result as i32));
        }
        let (mut tracee, _) = Self::attach(process, process);
        tracee.set_options();
        tracee.divert();
        Ok(tracee)
    }

    pub fn memory(&self) -> Memory {
        Memory::remote(self.thread)
    }

    /// A request that takes no pointer into this process. It fails only if the thread has died, which the next wait reports.
    pub fn request(&self, request: u32, address: usize, data: usize) -> bool {
        // SAFETY: The arguments are numbers, or addresses in the other process.
        unsafe {
            raw::syscall(libc::SYS_ptrace, [request as usize, self.thread as usize, address, data, 0, 0]) == 0
        }
    }

    /// A request that reads or writes a `T` through its last argument.
    fn exchange<T: Plain>(&self, request: u32, address: usize, mut value: T) -> T {
        let arguments = [request as usize, self.thread as usize, address, &raw mut value as usize, 0, 0];
        // SAFETY: Each caller passes the type that its request expects.
        unsafe { raw::syscall(libc::SYS_ptrace, arguments) };
        value
    }

    pub fn load_registers(&mut self) {
        self.registers = self.exchange(libc::PTRACE_GETREGS, 0, self.registers);
    }

    pub fn store_registers(&self) {
        self.exchange(libc::PTRACE_SETREGS, 0, self.registers);
    }

    pub fn vector_registers(&self) -> Vec<u8> {
        let mut bytes = vec![0; VECTOR_BYTES_MAX];
        let buffer = libc::iovec { iov_base: bytes.as_mut_ptr().cast(), iov_len: bytes.len() };
        bytes.truncate(self.exchange(libc::PTRACE_GETREGSET, VECTOR_REGISTERS, buffer).iov_len);
        bytes
    }

    pub fn set_vector_registers(&self, bytes: &[u8]) {
        let buffer = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
        self.exchange(libc::PTRACE_SETREGSET, VECTOR_REGISTERS, buffer);
    }

    /// The `siginfo_t` of the signal that is about to be delivered.
    pub fn signal_information(&self) -> [i32; 32] {
        self.exchange(libc::PTRACE_GETSIGINFO, 0, [0; 32])
    }

    pub fn set_signal_information(&self, information: [i32; 32]) {
        self.exchange(libc::PTRACE_SETSIGINFO, 0, information);
    }

    /// Sends a real signal, which stops the thread again before it runs any code.
    pub fn send(&self, signal: i32) {
        plain_call(libc::SYS_tgkill, [self.process as usize, self.thread as usize, signal as usize]);
    }

    /// Makes the current system call return `result`.
    pub fn set_result(&mut self, result: isize) {
        (self.registers.rax, self.registers.orig_rax) = (result as u64, u64::MAX);
        self.store_registers();
    }

    /// Makes the thread repeat the current system call.
    pub fn restart(&mut self) {
        self.registers.rip -= SYSCALL_BYTES;
        self.set_result(self.registers.orig_rax as isize);
    }

    /// Runs the thread to its next stop. `signal` is that of the current stop if it is to be delivered, and 0 otherwise.
    pub fn resume(&mut self, signal: i32) -> Stopped {
        self.request(libc::PTRACE_CONT, 0, signal as usize);
        self.wait()
    }

    /// Executes one instruction, after which the thread stops with `SIGTRAP`.
    pub fn step(&mut self) -> Stopped {
        self.request(libc::PTRACE_SINGLESTEP, 0, 0);
        self.wait()
    }

    fn wait(&mut self) -> Stopped {
        self.wait_until(&mut |_| false).expect("nothing else ends the wait")
    }

    /// Like [`Self::resume`], but whenever the watchdog's timer expires, `is_due` gets the CPU time of the process. If it returns
    /// true, the thread is interrupted wherever it is, which it cannot notice. The result is then `None`.
    pub fn resume_until(&mut self, signal: i32, mut is_due: impl FnMut(u64) -> bool) -> Option<Stopped> {
        self.request(libc::PTRACE_CONT, 0, signal as usize);
        self.wait_until(&mut is_due).or_else(|| self.interrupt())
    }

    /// The thread may reach a stop of its own first. That one is returned, once `SIGSTOP` is no longer pending.
    fn interrupt(&mut self) -> Option<Stopped> {
        self.send(libc::SIGSTOP);
        match self.wait() {
            Stopped::Signal(libc::SIGSTOP) => None,
            Stopped::Signal(number) => {
                let information = self.signal_information();
                self.resume(0);
                self.set_signal_information(information);
                Some(Stopped::Signal(number))
            }
            Stopped::Call => {
                self.load_registers();
                self.restart();
                self.resume(0);
                Some(self.resume(0))
            }
            stopped => Some(stopped),
        }
    }

    /// Restarts the time after which the thread counts as [`Stopped::Spinning`].
    pub fn forget_cpu_time(&mut self) {
        self.busy_since = None;
    }

    fn wait_until(&mut self, is_due: &mut dyn FnMut(u64) -> bool) -> Option<Stopped> {
        let stopped = loop {
            match next_status(self.thread) {
                // The simulated kernel never waits here for a process that it has killed itself.
                Some(libc::SIGKILL) => shortage::give_up(KILLED),
                Some(status) if !libc::WIFSTOPPED(status) => break Stopped::Died(status),
                Some(status) if status >> 16 == libc::PTRACE_EVENT_SECCOMP => break Stopped::Call,
                Some(status) if libc::WSTOPSIG(status) == libc::SIGTRAP | 0x80 => break Stopped::Returned,
                Some(status) => break Stopped::Signal(libc::WSTOPSIG(status)),
                // Linux reports the end of a first thread only after the others have been reaped.
                None if usage::is_zombie(self.process) => shortage::give_up(KILLED),
                None if usage::exceeds_limit(self.process) => break self.stop(Stopped::Exhausted),
                None if self.is_spinning() => break self.stop(Stopped::Spinning),
                None if is_due(cpu_time(self.process)) => return None,
                None => {}
            }
        };
        self.is_at_entry = stopped == Stopped::Call;
        self.busy_since = self.busy_since.filter(|_| !self.is_at_entry);
        Some(stopped)
    }

    fn stop(&self, reason: Stopped) -> Stopped {
        self.send(libc::SIGSTOP);
        while next_status(self.thread).is_none() {}
        reason
    }

    /// CPU time does not depend on the load of the machine.
    fn is_spinning(&mut self) -> bool {
        let now = cpu_time(self.process);
        now.saturating_sub(*self.busy_since.get_or_insert(now)) >= SPIN_SECONDS * SECOND
    }

    /// Has the filter stop the thread, unless it has already.
    pub fn enter_call(&mut self) {
        if !self.is_at_entry {
            let it = self.registers;
            // A thread that is not in a system call may have stopped at any instruction.
            let rip = if (it.orig_rax as i64) < 0 { vdso::SYSCALL as u64 } else { it.rip - SYSCALL_BYTES };
            let rax = libc::SYS_getpid as u64;
            self.exchange(libc::PTRACE_SETREGS, 0, user_regs_struct { rip, rax, orig_rax: u64::MAX, ..it });
            while let Stopped::Signal(_) = self.resume(0) {}
        }
    }

    /// Makes the thread execute a real system call, and returns the result.
    pub fn execute(&mut self, number: i64, arguments: [usize; 6]) -> isize {
        self.enter_call();
        let mut it = self.registers;
        it.orig_rax = number as u64;
        [it.rdi, it.rsi, it.rdx, it.r10, it.r8, it.r9] = arguments.map(|argument| argument as u64);
        self.exchange(libc::PTRACE_SETREGS, 0, it);
        loop {
            self.request(libc::PTRACE_SYSCALL, 0, 0);
            match self.wait() {
                Stopped::Returned => return self.exchange(libc::PTRACE_GETREGS, 0, it).rax as isize,
                Stopped::Died(_) | Stopped::Spinning | Stopped::Exhausted => return -libc::ESRCH as isize,
                Stopped::Call | Stopped::Signal(_) => {}
            }
        }
    }

    pub fn read_code(&self, address: usize) -> [u8; 8] {
        self.exchange(libc::PTRACE_PEEKTEXT, address, [0; 8])
    }

    /// Changes a mapping that need not be writable. Returns false if Linux refuses that.
    pub fn write_code(&self, address: usize, bytes: [u8; 8]) -> bool {
        self.request(libc::PTRACE_POKETEXT, address, usize::from_ne_bytes(bytes))
    }

    pub fn change_code(&self, address: usize, change: impl FnOnce(u8) -> u8) {
        let (start, place) = (address & !7, address % 8);
        let mut bytes = self.read_code(start);
        bytes[place] = change(bytes[place]);
        self.write_code(start, bytes);
    }

    pub fn set_mask(&self, mask: u64) {
        self.exchange(libc::PTRACE_SETSIGMASK, size_of_val(&mask), mask);
    }

    /// Like [`Self::execute`], for a thread that is at the first instruction of a new executable.
    pub fn execute_at_start(&mut self, number: i64, arguments: [usize; 6]) -> isize {
        let start = self.registers.rip as usize;
        let code = self.exchange(libc::PTRACE_PEEKTEXT, start, 0u64);
        self.request(libc::PTRACE_POKETEXT, start, SYSCALL_CODE as usize);
        self.registers.rip += SYSCALL_BYTES;
        let result = self.execute(number, arguments);
        self.registers.rip -= SYSCALL_BYTES;
        self.request(libc::PTRACE_POKETEXT, start, code as usize);
        result
    }

    /// Executes `clone`, and returns the new thread or an error code. A new process becomes a child of this one.
    pub fn fork(&mut self, flags: i32, stack: usize, pointer: usize) -> Result<Self, i32> {
        let is_thread = flags & libc::CLONE_THREAD != 0;
        let flags = if is_thread { flags } else { flags | libc::CLONE_PARENT | libc::SIGCHLD };
        let thread = self.execute(libc::SYS_clone, [flags as usize, stack, 0, 0, pointer, 0]) as i32;
        if thread == -libc::ENOMEM {
            shortage::give_up("the machine has no memory left for another process or thread");
        } else if thread < 0 {
            return Err(-thread);
        }
        let (mut child, _) = Self::attach(if is_thread { self.process } else { thread }, thread);
        let user_regs_struct { rsp, fs_base, .. } = child.registers;
        child.registers = user_regs_struct { rsp, fs_base, ..self.registers };
        Ok(child)
    }
}

/// The signals that a stopped thread blocks.
pub(crate) fn mask(thread: i32) -> u64 {
    let mut mask = 0u64;
    let arguments =
        [libc::PTRACE_GETSIGMASK as usize, thread as usize, size_of_val(&mask), &raw mut mask as usize, 0, 0];
    // SAFETY: The pointer refers to a local variable of the given size.
    unsafe { raw::syscall(libc::SYS_ptrace, arguments) };
    mask
}
