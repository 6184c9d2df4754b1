//! The table of simulated system calls.
#![allow(non_upper_case_globals, reason = "libc's names for system calls")]

use std::collections::VecDeque;

use libc::*;

use super::Halt;
use super::contents::EVERYTHING;
use super::descriptors::{self, Object};
use super::epoll::milliseconds;
use super::memory::{Buffer, Memory, Plain, capacity};
use super::state::{Result, State, Stop, errno};
use super::sync::Covered;

const CWD: usize = AT_FDCWD as usize;
const EMPTY_PATH: usize = AT_EMPTY_PATH as usize;
const NOFOLLOW: usize = AT_SYMLINK_NOFOLLOW as usize;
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
    /// The number of bytes that have been transferred.
    pub progress: usize,
    /// The number of messages that have been transferred.
    pub messages: usize,
    /// What a sync makes durable.
    pub covered: Option<Box<Covered>>,
    /// The number of earlier executions.
    pub attempts: u32,
}

impl Call {
    pub fn new(number: i64, arguments: [usize; 6], resume: usize, memory: Memory) -> Self {
        Self {
            number,
            arguments,
            resume,
            memory,
            deadline: None,
            progress: 0,
            messages: 0,
            covered: None,
            attempts: 0,
        }
    }

    /// Continues to fill the buffers from a stream. Returns the number of bytes that it has removed from the stream.
    pub fn receive_stream(&mut self, stream: &mut VecDeque<u8>, buffers: &[Buffer], flags: i32) -> usize {
        if flags & MSG_PEEK != 0 {
            self.progress = self.memory.scatter(buffers, stream.make_contiguous());
            return 0;
        }
        let (before, mut skipped) = (self.progress, self.progress);
        for (address, length) in buffers {
            let rest = (address + skipped.min(*length), length.saturating_sub(skipped));
            let count = self.memory.scatter(&[rest], stream.make_contiguous());
            stream.drain(..count);
            (self.progress, skipped) = (self.progress + count, skipped.saturating_sub(*length));
        }
        self.progress - before
    }

    /// Whether a call that reads from a stream has enough bytes to return.
    pub fn has_received(&self, buffers: &[Buffer], flags: i32) -> bool {
        (self.progress > 0 && flags & MSG_WAITALL == 0) || self.progress == capacity(buffers)
    }
}

/// Makes one attempt of a call, which `table` looks up.
#[inline]
pub(super) fn execute(
    state: &mut State,
    call: &mut Call,
    table: impl FnOnce(&mut State, &mut Call) -> Result,
) -> Result {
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
    let result = table(state, call);
    call.attempts += 1;
    if std::mem::take(&mut state.preempts) { state.suspend_with(result?) } else { result }
}

#[inline]
pub(super) fn frequent_call(state: &mut State, call: &mut Call) -> Result {
    let [_, b, c, d, ..] = call.arguments;
    match call.number {
        SYS_read => state.read(call, &[(b, c)]),
        SYS_write => state.write(call, &[(b, c)]),
        SYS_sendto => state.send_to(call),
        SYS_recvfrom => state.receive_from(call),
        SYS_epoll_wait | SYS_epoll_pwait => state.epoll_wait(call, milliseconds(d)),
        SYS_futex => state.futex(call),
        _ => descriptor_call(state, call),
    }
}

#[inline(never)]
fn descriptor_call(state: &mut State, call: &mut Call) -> Result {
    let [a, b, c, d, ..] = call.arguments;
    if matches!(
        call.number,
        SYS_open | SYS_openat | SYS_socket | SYS_accept | SYS_accept4 | SYS_dup | SYS_pipe2
    ) {
        state.check_descriptor_limit()?;
    }
    match call.number {
        SYS_readv => state.read(call, &call.memory.buffers(b, c as u32 as usize)?),
        SYS_writev => state.write(call, &call.memory.buffers(b, c as u32 as usize)?),
        SYS_close => state.close(a),
        SYS_dup => state.duplicate(a, 0, 0),
        SYS_dup2 if a as u32 == b as u32 => state.lookup(a).map(|_| a as u32 as usize),
        SYS_dup2 => state.duplicate_to(a, b, 0),
        SYS_dup3 => state.duplicate_to(a, b, c as i32),
        SYS_fcntl => state.fcntl(call),
        SYS_ioctl => state.ioctl(call),
        SYS_pipe => state.open_pipe(call, a, 0),
        SYS_pipe2 => state.open_pipe(call, a, b),
        SYS_eventfd2 => state.open_counter(a, b),
        SYS_timerfd_create => state.open_timer(a as i32, b),
        SYS_timerfd_settime => state.set_timer(call, Some((b as i32, c)), d),
        SYS_timerfd_gettime => state.set_timer(call, None, b),

        SYS_epoll_create if a as i32 > 0 => Ok(state.open(Object::Epoll(Default::default()), 0)),
        SYS_epoll_create1 if a as i32 & !EPOLL_CLOEXEC == 0 => {
            Ok(state.open(Object::Epoll(Default::default()), a))
        }
        SYS_epoll_create | SYS_epoll_create1 => errno(EINVAL),
        SYS_epoll_ctl => state.epoll_control(call),
        SYS_epoll_pwait2 => state.epoll_wait(call, call.memory.duration(d)?),
        SYS_poll => state.poll(call, milliseconds(c)),
        SYS_ppoll => state.poll(call, call.memory.duration(c)?),
        SYS_select | SYS_pselect6 => state.select(call),

        SYS_socket => state.describe_socket(call.arguments).map(|id| state.install(id, b)),
        SYS_socketpair => state.open_socket_pair(call),
        SYS_bind => state.bind(call),
        SYS_connect => state.connect(call),
        SYS_listen => state.listen(a),
        SYS_accept => state.accept(call, 0),
        SYS_accept4 => state.accept(call, d),
        SYS_shutdown => state.shutdown(a, b as i32),
        SYS_sendmsg | SYS_recvmsg => state.transfer_message(call, b, c as i32, call.number == SYS_sendmsg),
        SYS_sendmmsg | SYS_recvmmsg => state.transfer_messages(call, call.number == SYS_sendmmsg),
        SYS_getsockname | SYS_getpeername => state.socket_name(call, call.number == SYS_getpeername),
        SYS_setsockopt => state.set_socket_option(call),
        SYS_getsockopt => state.get_socket_option(call),
        _ => file_call(state, call),
    }
}

fn file_call(state: &mut State, call: &mut Call) -> Result {
    let [a, b, c, d, e, f] = call.arguments;
    match call.number {
        SYS_open => state.open_file(call, [CWD, a, b, c]),
        SYS_openat => state.open_file(call, [a, b, c, d]),
        SYS_creat => state.open_file(call, [CWD, a, (O_CREAT | O_WRONLY | O_TRUNC) as usize, b]),
        SYS_pread64 | SYS_pwrite64 => state.transfer_at(call, &[(b, c)], call.number == SYS_pwrite64, None),
        SYS_preadv | SYS_pwritev | SYS_preadv2 | SYS_pwritev2 => {
            let flags = matches!(call.number, SYS_preadv2 | SYS_pwritev2).then_some(f as i32);
            let is_write = matches!(call.number, SYS_pwritev | SYS_pwritev2);
            state.transfer_at(call, &call.memory.buffers(b, c as u32 as usize)?, is_write, flags)
        }
        SYS_sendfile => state.copy(call, (b, c), (a, 0), d),
        SYS_copy_file_range => state.copy(call, (a, b), (c, d), e),
        SYS_truncate | SYS_ftruncate => state.truncate(call, call.number == SYS_truncate),
        SYS_fallocate => state.allocate(call),
        SYS_lseek => state.seek(call),
        SYS_flock => state.flock(a, b as i32),
        SYS_mmap => state.map_file(call),

        SYS_fsync | SYS_fdatasync => state.sync_file(state.lookup_usable(a)?, call, EVERYTHING),
        SYS_sync | SYS_syncfs => state.sync_disk(call, (call.number == SYS_syncfs).then_some(a)),
        SYS_msync => state.sync_mapping(call),
        // Hints. Not even `sync_file_range` promises durability, because it flushes neither metadata nor the disk's cache.
        SYS_fadvise64 | SYS_sync_file_range | SYS_readahead => state.lookup_usable(a).map(|_| 0),

        SYS_stat => state.status(call, [CWD, a, b, 0]),
        SYS_lstat => state.status(call, [CWD, a, b, NOFOLLOW]),
        SYS_fstat => state.status(call, [a, 0, b, EMPTY_PATH]),
        SYS_newfstatat => state.status(call, [a, b, c, d]),
        SYS_statx => state.status(call, [a, b, e, c]),
        SYS_access => state.access(call, [CWD, a, b, 0]),
        SYS_faccessat => state.access(call, [a, b, c, 0]),
        SYS_faccessat2 => state.access(call, [a, b, c, d]),
        SYS_statfs => state.disk_status(call, [CWD, a, b]),
        SYS_fstatfs => state.disk_status(call, [a, 0, b]),
        SYS_chmod => state.change_mode(call, [CWD, a, b]),
        SYS_fchmod => state.change_mode(call, [a, 0, b]),
        SYS_fchmodat => state.change_mode(call, [a, b, c]),
        SYS_chown => state.change_owner(call, [CWD, a, b, c, 0]),
        SYS_lchown => state.change_owner(call, [CWD, a, b, c, NOFOLLOW]),
        SYS_fchown => state.change_owner(call, [a, 0, b, c, 0]),
        SYS_fchownat => state.change_owner(call, [a, b, c, d, e]),
        SYS_utimensat => state.change_times(call),

        SYS_getdents64 => state.list(call),
        SYS_readlink => state.read_link(call, [CWD, a, b, c]),
        SYS_readlinkat => state.read_link(call, [a, b, c, d]),
        SYS_symlink => state.make_symbolic_link(call, [a, CWD, b]),
        SYS_symlinkat => state.make_symbolic_link(call, [a, b, c]),
        SYS_mkdir => state.make_directory(call, [CWD, a, b]),
        SYS_mkdirat => state.make_directory(call, [a, b, c]),
        SYS_unlink => state.unlink(call, [CWD, a, 0]),
        SYS_rmdir => state.unlink(call, [CWD, a, AT_REMOVEDIR as usize]),
        SYS_unlinkat => state.unlink(call, [a, b, c]),
        SYS_link => state.link(call, [CWD, a, CWD, b, 0]),
        SYS_linkat => state.link(call, [a, b, c, d, e]),
        SYS_rename => state.rename(call, [CWD, a, CWD, b, 0]),
        SYS_renameat => state.rename(call, [a, b, c, d, 0]),
        SYS_renameat2 => state.rename(call, [a, b, c, d, e]),
        SYS_chdir => state.change_directory(CWD, &call.memory.string(a)?, 0),
        SYS_fchdir => state.change_directory(a, b"", AT_EMPTY_PATH),
        SYS_getcwd => state.working_directory(call),
        _ => thread_call(state, call),
    }
}

fn thread_call(state: &mut State, call: &mut Call) -> Result {
    let [a, b, c, ..] = call.arguments;
    match call.number {
        SYS_clone => state.clone_thread(call),
        // The standard libraries of C and Rust try these calls, and have a fallback for kernels without them.
        SYS_clone3 | SYS_splice => errno(ENOSYS),
        SYS_exit => state.exit_thread(call),
        SYS_exit_group => {
            state.exit_status = Some(a as i32);
            Err(Stop::Halt(Box::new(Halt::Exited(state.host(), state.exit_status))))
        }
        // `std::process::exit` remembers its first caller in a static, and makes all later ones pause forever.
        SYS_pause if state.exit_status.is_some() => {
            Err(Stop::Halt(Box::new(Halt::Exited(state.host(), state.exit_status))))
        }
        SYS_wait4 if state.programs.is_enabled() => state.wait_for_child(call),
        SYS_sched_yield => state.sleep(call, YIELD_DURATION),
        // The real `SIGSYS` must stay unblocked and keep its handler, so neither call reaches the real kernel.
        SYS_rt_sigaction => state.actions.set(call),
        SYS_rt_sigprocmask => state.set_mask(call),
        SYS_kill => state.kill(a, None, b as i32),
        SYS_tgkill => state.kill(a, Some(b), c as i32),
        // Handlers run on ordinary stacks. Reporting a stack keeps Rust's runtime from allocating one for each thread.
        SYS_sigaltstack => {
            call.memory.write(b, stack_t::zero());
            Ok(0)
        }
        _ => state.process_call(call),
    }
}

/// Names a system call that is not simulated, with the arguments that select an operation.
pub(super) fn name(number: i64, arguments: [usize; 6]) -> String {
    macro_rules! names {
        ($($name:ident)*) => { [$(($name, stringify!($name))),*] };
    }
    let names = names!(
        SYS_clone SYS_fork SYS_vfork SYS_execve SYS_wait4 SYS_waitid SYS_kill SYS_tgkill SYS_pidfd_open SYS_futex SYS_prctl
        SYS_pause SYS_rt_sigtimedwait SYS_rt_sigsuspend SYS_signalfd4 SYS_alarm SYS_setitimer SYS_timer_create SYS_prlimit64
        SYS_socket SYS_socketpair SYS_bind SYS_connect SYS_sendto SYS_recvfrom SYS_sendmsg SYS_recvmsg SYS_sendmmsg SYS_recvmmsg
        SYS_setsockopt SYS_getsockopt SYS_ioctl SYS_fcntl SYS_flock SYS_close SYS_dup2 SYS_dup3 SYS_pipe2 SYS_select SYS_read
        SYS_mmap SYS_msync SYS_mincore SYS_memfd_create SYS_timerfd_settime SYS_clock_nanosleep SYS_inotify_init1
        SYS_io_uring_setup SYS_io_setup SYS_mknodat SYS_linkat SYS_renameat2 SYS_fallocate SYS_utimensat SYS_preadv2 SYS_pwritev2
        SYS_openat2 SYS_getxattr SYS_fgetxattr SYS_setxattr SYS_fsetxattr SYS_setsid SYS_setuid SYS_sched_setscheduler
        SYS_execveat SYS_shmget SYS_semget SYS_inotify_init SYS_mount SYS_unshare SYS_ptrace SYS_setrlimit
    );
    let Some((_, name)) = names.iter().find(|(other, _)| *other == number) else {
        return format!("number {number}");
    };
    let (name, [a, b, c, ..]) = (name.trim_start_matches("SYS_"), arguments.map(|argument| argument as i32));
    match number {
        SYS_socket | SYS_socketpair => format!("{name}({a}, {}, {c})", b & 0xf),
        SYS_setsockopt | SYS_getsockopt => format!("{name}(_, {b}, {c})"),
        SYS_ioctl | SYS_fcntl | SYS_futex => format!("{name}(_, {b:#x})"),
        SYS_prctl => format!("{name}({a})"),
        _ => name.to_owned(),
    }
}
