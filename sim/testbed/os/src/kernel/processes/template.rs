//! The process from which all programs are forked. It is a copy of this process at boot, and never runs itself.

use std::io;
use std::os::unix::ffi::OsStringExt;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::kernel::abi::Plain;
use crate::kernel::native::mirror::Mirror;
use crate::kernel::native::tracee::{Stopped, Tracee, plain_call};
use crate::kernel::native::vdso::{self, Vdso};
use crate::kernel::native::watchdog;
use crate::kernel::signals::SIGNALS;
use crate::kernel::waiting::STACK_BYTES;
use crate::raw;

/// What a machine can forbid. The template exits with the position of the refusal.
const REFUSALS: [&str; 4] = [
    "this machine forbids `personality`, which turns off address randomization; in Docker, add `--security-opt seccomp=unconfined`",
    "this machine forbids executable shared memory; check the SELinux or AppArmor policy, and systemd's MemoryDenyWriteExecute",
    "this machine forbids `ptrace`; run `sysctl kernel.yama.ptrace_scope=1`, add `--cap-add SYS_PTRACE` in Docker, \
     and do not run under `strace -f`",
    "this machine forbids seccomp filters or trapping `rdtsc`; use a Linux kernel, not gVisor or an emulator",
];

static IS_FORKED: AtomicBool = AtomicBool::new(false);

/// Whether this process is a program that has been forked from the template.
#[inline]
pub(crate) fn is_forked() -> bool {
    IS_FORKED.load(Relaxed)
}

pub(super) struct Template {
    /// It is stopped in a system call, which returns in each copy.
    pub tracee: Tracee,
    pub vdso: Vdso,
    /// The file that Linux executes in place of a program, once one has needed it.
    pub stub: Option<Mirror>,
    pub executable: Vec<u8>,
    pub auxiliary_vector: Vec<u8>,
    /// The real ID of this process.
    pub supervisor: i32,
    /// The CPUs that this process could use at first.
    cpus: Cpus,
}

type Cpus = [u64; 64];

impl Template {
    pub fn start(main: &dyn Fn(), apply_filter: fn() -> bool) -> io::Result<Self> {
        let without_proc = |error| io::Error::other(format!("cannot read /proc/self: {error}; mount /proc"));
        let auxiliary_vector = std::fs::read("/proc/self/auxv").map_err(without_proc)?;
        let executable = std::env::current_exe().map_err(without_proc)?.into_os_string().into_vec();
        let (vdso, supervisor) = (Vdso::new()?, std::process::id() as i32);
        let cpus = affinity(libc::SYS_sched_getaffinity, 0, Cpus::zero());
        stay_on_this_cpu(std::iter::empty());
        // SAFETY: The process has one thread, so the child may do anything that the parent could.
        let child = unsafe { libc::fork() };
        if child < 0 {
            return Err(io::Error::last_os_error());
        } else if child == 0 {
            let status = prepare(&vdso, supervisor, apply_filter).unwrap_or_else(|| {
                main();
                0
            });
            // SAFETY: `_exit` has no preconditions.
            unsafe { libc::_exit(status) };
        }
        let (mut tracee, mut stopped) = Tracee::attach(child, child);
        tracee.set_options();
        while let Stopped::Signal(_) = stopped {
            stopped = tracee.resume(0);
        }
        if let Stopped::Died(status) = stopped {
            let refusal =
                REFUSALS.get(libc::WEXITSTATUS(status) as usize).filter(|_| libc::WIFEXITED(status));
            let unknown = "a traced process was killed; check the machine's seccomp policy";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, *refusal.unwrap_or(&unknown)));
        }
        tracee.load_registers();
        watchdog::start()?;
        Ok(Self { tracee, vdso, stub: None, executable, auxiliary_vector, supervisor, cpus })
    }

    /// Undoes [`stay_on_this_cpu`] for this process, so that its next child starts on an idle CPU.
    pub fn leave_cpu(&self) {
        affinity(libc::SYS_sched_setaffinity, 0, self.cpus);
    }
}

/// Only one thread runs at a time, and switching between them is several times as fast on one CPU. Linux has just started
/// this process on an idle one, if there is any. The `others` follow it there.
pub(super) fn stay_on_this_cpu(others: impl Iterator<Item = i32>) {
    let (mut set, mut cpu) = (Cpus::zero(), 0u32);
    // SAFETY: The pointer refers to a local variable.
    unsafe { raw::syscall(libc::SYS_getcpu, [&raw mut cpu as usize, 0, 0, 0, 0, 0]) };
    set.get_mut(cpu as usize / 64).into_iter().for_each(|word| *word = 1 << (cpu % 64));
    others.chain([0]).for_each(|process| _ = affinity(libc::SYS_sched_setaffinity, process, set));
}

/// Sets or gets the CPUs of a process. A failure only costs time.
fn affinity(number: i64, process: i32, mut set: Cpus) -> Cpus {
    // SAFETY: The pointer refers to a local variable of the given size.
    unsafe { raw::syscall(number, [process as usize, size_of_val(&set), &raw mut set as usize, 0, 0, 0]) };
    set
}

/// Gives the new process the same state on every machine, and has it traced. Returns `None` in each copy, or the position in
/// [`REFUSALS`] of what has failed.
fn prepare(vdso: &Vdso, supervisor: i32, apply_filter: fn() -> bool) -> Option<i32> {
    IS_FORKED.store(true, Relaxed);
    // Until the tracer has set its options, only this ends the process together with it.
    plain_call(libc::SYS_prctl, [libc::PR_SET_PDEATHSIG as usize, libc::SIGKILL as usize, 0]);
    if plain_call(libc::SYS_getppid, [0; 3]) != supervisor as isize {
        return Some(-1);
    }
    // The terminal's signals are not for programs.
    plain_call(libc::SYS_setsid, [0; 3]);
    plain_call(libc::SYS_dup2, [vdso.file.descriptor(), vdso::DESCRIPTOR, 0]);
    plain_call(libc::SYS_close_range, [vdso::DESCRIPTOR + 1, u32::MAX as usize, 0]);
    // SAFETY: The pointers refer to local variables, and the mapping replaces no other.
    let is_mapped = unsafe {
        for signal in 1..=SIGNALS {
            let action = [usize::from(signal == libc::SIGPIPE as usize) * libc::SIG_IGN, 0, 0, 0];
            raw::syscall(libc::SYS_rt_sigaction, [signal, &raw const action as usize, 0, 8, 0, 0]);
        }
        let none = 0u64;
        raw::syscall(
            libc::SYS_rt_sigprocmask,
            [libc::SIG_SETMASK as usize, &raw const none as usize, 0, 8, 0, 0],
        );
        // The limit of the stack determines the addresses of all mappings.
        for (resource, bytes) in [(libc::RLIMIT_STACK, STACK_BYTES), (libc::RLIMIT_CORE, 0)] {
            raw::syscall(libc::SYS_setrlimit, [resource as usize, [bytes; 2].as_ptr() as usize, 0, 0, 0, 0]);
        }
        raw::syscall(libc::SYS_mmap, vdso::MAPPING) == vdso::BASE as isize
    };
    if plain_call(libc::SYS_personality, [libc::ADDR_NO_RANDOMIZE as usize, 0, 0]) < 0 {
        return Some(0);
    } else if !is_mapped {
        return Some(1);
    } else if plain_call(libc::SYS_ptrace, [libc::PTRACE_TRACEME as usize, 0, 0]) < 0 {
        return Some(2);
    }
    plain_call(libc::SYS_kill, [plain_call(libc::SYS_getpid, [0; 3]) as usize, libc::SIGSTOP as usize, 0]);
    let counter = [libc::PR_SET_TSC as usize, libc::PR_TSC_SIGSEGV as usize, 0];
    if plain_call(libc::SYS_prctl, counter) < 0 || !apply_filter() {
        return Some(3);
    }
    plain_call(libc::SYS_getpid, [0; 3]);
    None
}
