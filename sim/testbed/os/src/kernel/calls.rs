//! The table of simulated system calls.
#![allow(non_upper_case_globals, reason = "libc's names for system calls")]

use libc::*;

use super::Halt;
use super::descriptors::{self, Object};
use super::epoll::milliseconds;
use super::memory::{Memory, Plain};
use super::state::{Result, State, Stop, errno};

const CWD: usize = AT_FDCWD as usize;
/// The user and group ID of all hosts.
pub(super) const USER: u32 = 1_000;
/// A restart raises a host's process ID by this much. It exceeds the number of hosts, so each process has its own ID.
const PROCESS_ID_STEP: usize = 1_000;
const DESCRIPTORS_MAX: u64 = 1 << 20;
/// `sched_yield` takes this many nanoseconds, so that a thread that spins on it lets time advance.
const YIELD_DURATION: u64 = 10_000;

/// A system call in progress. A call that blocks is executed again with the same value.
pub(super) struct Call {
    pub number: i64,
    pub arguments: [usize; 6],
    /// The address after the `syscall` instruction, or 0.
    pub resume: usize,
    pub memory: Memory,
    /// The time of the caller's monotonic clock at which the call stops waiting.
    pub deadline: Option<u64>,
    /// The number of bytes that have been written.
    pub progress: usize,
    /// The time at which a sync began.
    pub began: u64,
    /// The number of earlier executions.
    pub attempts: u32,
}

pub(super) fn execute(state: &mut State, call: &mut Call) -> Result {
    let first = call.arguments[0] as u32 as usize;
    if state.is_guest() {
        if call.attempts == 0 {
            state.limit_spinning()?;
        }
    } else {
        // The driver only starts and wakes simulated threads.
        let is_wake = call.number == SYS_write && first >= descriptors::FIRST && state.lookup(first).is_ok();
        if !is_wake && !matches!(call.number, SYS_clone | SYS_clone3 | SYS_futex | SYS_rt_sigprocmask) {
            return Err(Stop::Real);
        }
    }
    let result = descriptor_call(state, call);
    call.attempts += 1;
    result
}

fn descriptor_call(state: &mut State, call: &mut Call) -> Result {
    let [a, b, c, d, e, f] = call.arguments;
    match call.number {
        SYS_write | SYS_writev if matches!(a as i32, STDOUT_FILENO | STDERR_FILENO) => Err(Stop::Real),
        SYS_read => state.read(call, &[(b, c)]),
        SYS_write => state.write(call, &[(b, c)]),
        SYS_readv => state.read(call, &call.memory.buffers(b, c as u32 as usize)?),
        SYS_writev => state.write(call, &call.memory.buffers(b, c as u32 as usize)?),
        SYS_close => state.close(a),
        SYS_dup => state.lookup(a).map(|id| state.add_descriptor(id)),
        SYS_fcntl => state.fcntl(call),
        SYS_ioctl => state.ioctl(call),
        SYS_eventfd2 if b as i32 & EFD_SEMAPHORE == 0 => {
            Ok(state.open(Object::Event(u64::from(a as u32)), b))
        }
        SYS_pipe2 => state.open_pair(call, a, b),
        SYS_socketpair if b as i32 & 0xf == SOCK_STREAM => state.open_pair(call, d, b),

        SYS_epoll_create | SYS_epoll_create1 => Ok(state.open(Object::Epoll(Default::default()), 0)),
        SYS_epoll_ctl => state.epoll_control(call),
        SYS_epoll_wait | SYS_epoll_pwait => state.epoll_wait(call),
        SYS_poll => state.poll(call, milliseconds(c)),
        SYS_ppoll => state.poll(call, call.memory.duration(c)),

        SYS_socket => state.socket(call.arguments),
        SYS_bind => state.bind(call),
        SYS_connect => state.connect(call),
        SYS_listen => state.lookup_tcp(call).and_then(|id| state.listen(id)),
        SYS_accept => state.lookup_tcp(call).and_then(|id| state.accept(id, call, 0)),
        SYS_accept4 => state.lookup_tcp(call).and_then(|id| state.accept(id, call, d)),
        SYS_shutdown => state.lookup_tcp(call).and_then(|id| state.shutdown_tcp(id, b as i32)),
        SYS_sendto => state.send(call, &[(b, c)], d, e),
        SYS_recvfrom => state.receive(call, &[(b, c)], d, (e, f)),
        SYS_sendmsg | SYS_recvmsg => state.transfer_message(call, call.number == SYS_sendmsg),
        SYS_getsockname | SYS_getpeername => state.socket_name(call, call.number == SYS_getpeername),
        SYS_setsockopt => state.set_socket_option(call),
        SYS_getsockopt => state.get_socket_option(call),
        _ => file_call(state, call),
    }
}

fn file_call(state: &mut State, call: &mut Call) -> Result {
    let [a, b, c, d, e, _] = call.arguments;
    match call.number {
        SYS_open => state.open_file(call, [CWD, a, b, c]),
        SYS_openat => state.open_file(call, [a, b, c, d]),
        SYS_pread64 => state.read_file(state.lookup(a)?, call, &[(b, c)], Some(d)),
        SYS_pwrite64 => state.write_file(state.lookup(a)?, call, &[(b, c)], Some(d)),
        SYS_pwritev => {
            state.write_file(state.lookup(a)?, call, &call.memory.buffers(b, c as u32 as usize)?, Some(d))
        }
        SYS_fsync | SYS_fdatasync => state.sync_file(state.lookup(a)?, call),
        SYS_ftruncate => state.resize_file(state.lookup(a)?, b),
        SYS_lseek => state.seek(state.lookup(a)?, b, c),
        SYS_flock => match state.lock_file(state.lookup(a)?, b as i32 & LOCK_UN == 0) {
            Err(Stop::Errno(EAGAIN)) if b as i32 & LOCK_NB == 0 => Err(Stop::Unsupported),
            result => result,
        },
        SYS_mmap => state.map_file(call),
        SYS_stat => state.status(call, [CWD, a, b, 0]),
        SYS_lstat => state.status(call, [CWD, a, b, AT_SYMLINK_NOFOLLOW as usize]),
        SYS_newfstatat => state.status(call, [a, b, c, d]),
        SYS_fstat => state.descriptor_status(call, a, b),
        SYS_access => state.status(call, [CWD, a, 0, 0]),
        SYS_faccessat | SYS_faccessat2 => state.status(call, [a, b, 0, 0]),
        SYS_readlink => state.read_link(call, [CWD, a, b, c]),
        SYS_readlinkat => state.read_link(call, [a, b, c, d]),
        SYS_symlink => state.make_link(call, [a, CWD, b]),
        SYS_symlinkat => state.make_link(call, [a, b, c]),
        SYS_statfs | SYS_fstatfs => state.disk_status(call, call.number == SYS_statfs),
        SYS_chmod => state.change_mode(call, [CWD, a, b]),
        SYS_fchmod => state.change_mode(call, [a, 0, b]),
        SYS_fchmodat => state.change_mode(call, [a, b, c]),
        SYS_getdents64 => state.list(call),
        SYS_mkdir => state.make_directory(call, [CWD, a, b]),
        SYS_mkdirat => state.make_directory(call, [a, b, c]),
        SYS_unlink => state.unlink(call, [CWD, a, 0]),
        SYS_rmdir => state.unlink(call, [CWD, a, AT_REMOVEDIR as usize]),
        SYS_unlinkat => state.unlink(call, [a, b, c]),
        SYS_rename | SYS_link => state.rename(call, [CWD, a, CWD, b, 0], call.number == SYS_link),
        SYS_renameat | SYS_linkat => state.rename(call, [a, b, c, d, 0], call.number == SYS_linkat),
        SYS_renameat2 => state.rename(call, [a, b, c, d, e], false),
        SYS_getcwd if b >= 2 => {
            call.memory.write_bytes(a, b"/\0");
            Ok(2)
        }
        // Hints, which promise nothing.
        SYS_fadvise64 | SYS_sync_file_range | SYS_readahead => Ok(0),
        // Callers have a fallback for file systems and kernels without these.
        SYS_fallocate => errno(EOPNOTSUPP),
        SYS_statx | SYS_copy_file_range | SYS_sendfile | SYS_splice | SYS_clone3 => errno(ENOSYS),
        _ => process_call(state, call),
    }
}

fn process_call(state: &mut State, call: &mut Call) -> Result {
    let [a, b, c, d, ..] = call.arguments;
    let exited = |state: &State, status| Err(Stop::Halt(Box::new(Halt::Exited(state.host(), status))));
    match call.number {
        SYS_futex => return state.futex(call),
        SYS_clone => return state.clone_thread(call),
        SYS_exit => return state.exit_thread(call),
        SYS_exit_group => return exited(state, Some(a as i32)),
        SYS_tgkill if c as i32 == SIGABRT => return exited(state, None),
        SYS_sched_yield => return state.sleep(call, YIELD_DURATION),
        SYS_nanosleep => return state.sleep(call, call.memory.duration(a).unwrap_or(0)),
        SYS_clock_nanosleep => {
            let time = call.memory.duration(c).unwrap_or(0);
            let is_absolute = b as i32 & TIMER_ABSTIME != 0;
            return state
                .sleep(call, if is_absolute { state.until(time, a as i32 == CLOCK_REALTIME) } else { time });
        }
        SYS_getpid => return Ok(state.host() + PROCESS_ID_STEP * (1 + state.machine().generation as usize)),
        SYS_gettid => return Ok(state.thread_id()),
        SYS_getuid | SYS_geteuid | SYS_getgid | SYS_getegid => return Ok(USER as usize),
        SYS_umask => return Ok(0o022),
        SYS_sched_getaffinity => {
            call.memory.write(c, 1u64);
            return Ok(8);
        }
        SYS_uname => {
            let fields = ["Linux", &state.machine().name, "6.1.0", "simulated", "x86_64", ""];
            call.memory.write_bytes(a, fields.map(|field| format!("{field:\0<65.64}")).concat().as_bytes());
        }
        SYS_prlimit64 => call.memory.write(d, [DESCRIPTORS_MAX; 2]),
        SYS_getrusage => call.memory.write(b, rusage::zero()),
        // No signal is ever delivered. `SIGSYS` must stay unblocked and keep its handler.
        SYS_rt_sigprocmask => call.memory.write(c, 0u64),
        SYS_rt_sigaction if c != 0 => call.memory.write_bytes(c, &[0; 32]),
        SYS_sigaltstack => call.memory.write(b, stack_t::zero()),
        SYS_prctl if a as i32 == PR_GET_NAME => call.memory.write_bytes(b, &[0; 16]),
        SYS_prctl if a as i32 == PR_SET_NAME => {}
        SYS_rt_sigaction
        | SYS_set_robust_list
        | SYS_rseq
        | SYS_membarrier
        | SYS_setpriority
        | SYS_sched_setaffinity => {}
        _ => return Err(Stop::Unsupported),
    }
    Ok(0)
}

/// The name of a system call that is not simulated, or only with other arguments.
pub(super) fn name(number: i64) -> String {
    macro_rules! names {
        ($($name:ident)*) => { [$(($name, stringify!($name))),*] };
    }
    let names = names!(
        SYS_clone SYS_fork SYS_vfork SYS_execve SYS_wait4 SYS_waitid SYS_kill SYS_tgkill SYS_pidfd_open SYS_futex SYS_prctl
        SYS_socket SYS_socketpair SYS_sendmmsg SYS_recvmmsg SYS_ioctl SYS_fcntl SYS_flock SYS_mmap SYS_msync SYS_mlock
        SYS_select SYS_pselect6 SYS_epoll_pwait2 SYS_eventfd2 SYS_timerfd_create SYS_signalfd4 SYS_inotify_init1 SYS_io_uring_setup
        SYS_io_setup SYS_mknodat SYS_chdir SYS_fchdir SYS_chown SYS_fchown SYS_truncate SYS_utimensat SYS_sync
        SYS_syncfs SYS_preadv SYS_dup2 SYS_dup3 SYS_memfd_create SYS_sysinfo SYS_times SYS_getppid SYS_setitimer SYS_timer_create
    );
    let name =
        names.iter().find(|(other, _)| *other == number).map(|(_, name)| name.trim_start_matches("SYS_"));
    name.map_or_else(|| format!("number {number}"), str::to_owned)
}
