//! The system calls that only programs have, or that differ for them.
#![allow(non_upper_case_globals, reason = "libc's names for system calls")]

use libc::*;

use crate::ambient;
use crate::kernel::calls::{Call, frequent_call};
use crate::kernel::contents::PAGE;
use crate::kernel::memory::{self, capacity};
use crate::kernel::process::{PR_GET_AUXV, USER, WALL_CLOCKS, is_ordinary_clock};
use crate::kernel::scheduler::SPIN_SLEEP;
use crate::kernel::state::{Result, State, Stop, errno};

/// The calls that the real kernel may execute as they are. They only affect the program itself.
pub(super) const REAL: [i64; 3] = [SYS_rt_sigaction, SYS_rt_sigprocmask, SYS_msync];
/// The calls that wait for descriptors.
pub(super) const POLLS: [i64; 7] =
    [SYS_epoll_wait, SYS_epoll_pwait, SYS_epoll_pwait2, SYS_poll, SYS_ppoll, SYS_select, SYS_pselect6];
/// A thread is polling after this many consecutive calls that read a clock or find nothing ready.
const IDLE_CALLS_MAX: u64 = 50;
/// Each of its further calls takes this many nanoseconds longer, so that a short wait does not overshoot.
const POLLING_STEP: u64 = 10_000;

pub(super) fn table(state: &mut State, call: &mut Call) -> Result {
    let result = own_call(state, call);
    let idle = match (&result, call.number) {
        _ if call.attempts > 0 => None,
        (Ok(time), SYS_clock_gettime | SYS_gettimeofday | SYS_time) => Some(*time),
        (Ok(0), number) if POLLS.contains(&number) => Some(0),
        (Err(Stop::Errno(EAGAIN)), _) => Some(-EAGAIN as usize),
        _ => None,
    };
    let polls = &mut state.traced().polls;
    *polls = if idle.is_some() { *polls + 1 } else { 0 };
    let (Some(idle), excess @ 1..) = (idle, polls.saturating_sub(IDLE_CALLS_MAX)) else { return result };
    state.suspend_poller(SPIN_SLEEP.min(excess * POLLING_STEP));
    Err(Stop::Yield(idle))
}

fn own_call(state: &mut State, call: &mut Call) -> Result {
    let [a, b, c, ..] = call.arguments;
    match call.number {
        SYS_clock_gettime if is_ordinary_clock(a as i32) => {
            let time = state.hosts[state.host()].clock.read(WALL_CLOCKS.contains(&(a as i32)), state.now);
            call.memory.write(b, memory::timespec(time));
            Ok(0)
        }
        SYS_getrandom => {
            let mut bytes = vec![0; capacity(&[(a, b)])];
            ambient::fill(&mut bytes);
            Ok(call.memory.scatter(&[(a, b)], &bytes))
        }
        SYS_futex if b as i32 == FUTEX_WAKE || b as i32 == FUTEX_WAKE_BITSET => {
            state.wake_shared_futexes();
            state.futex(call)
        }
        SYS_close_range => state.close_range(a, b, c as u32),

        SYS_clone => state.clone_program(call, call.arguments),
        SYS_fork => state.clone_program(call, [SIGCHLD as usize, 0, 0, 0, 0, 0]),
        SYS_vfork => state.clone_program(call, [(CLONE_VM | CLONE_VFORK | SIGCHLD) as usize, 0, 0, 0, 0, 0]),
        SYS_execve => state.execute_file(call),
        SYS_exit => state.exit_traced(call),
        SYS_exit_group => {
            state.end_program(state.program_number(), W_EXITCODE(a as i32 & 0xff, 0));
            Ok(0)
        }
        SYS_waitid => state.wait_for_child(call),
        SYS_set_tid_address => {
            state.thread().clears = a;
            Ok(state.thread_id())
        }
        SYS_getppid | SYS_getpgid | SYS_getpgrp | SYS_getsid | SYS_setpgid | SYS_setsid => {
            state.relatives(call)
        }

        SYS_rt_sigaction => state.program().actions.set(call).and(Err(Stop::Real)),
        SYS_rt_sigprocmask => Err(Stop::Real),
        SYS_kill => state.kill_programs(a as i32, b as i32),
        SYS_tkill => state.kill_thread(a as u32 as usize, b as i32),
        SYS_tgkill => state.kill_thread(b as u32 as usize, c as i32),
        SYS_pause | SYS_rt_sigsuspend => state.wait_on(&[], call),
        SYS_rt_sigtimedwait => state.wait_for_signal(call),
        SYS_rt_sigpending => state.list_pending_signals(call),
        SYS_alarm | SYS_setitimer | SYS_getitimer => state.interval_timer(call),

        SYS_prctl => match a as i32 {
            PR_GET_AUXV => {
                let vector = &state.program().auxiliary_vector;
                call.memory.scatter(&[(b, c)], vector);
                Ok(vector.len())
            }
            // No core is dumped, and the layout of memory is not visible.
            PR_SET_DUMPABLE | PR_SET_VMA | PR_SET_THP_DISABLE | PR_GET_THP_DISABLE => Ok(0),
            PR_CAPBSET_READ => errno(EINVAL),
            _ => frequent_call(state, call),
        },
        SYS_setuid | SYS_setgid if a as u32 == USER => Ok(0),
        SYS_setresuid | SYS_setresgid if [a, b, c].iter().all(|id| matches!(*id as u32, USER | u32::MAX)) => {
            Ok(0)
        }
        SYS_setuid | SYS_setgid | SYS_setresuid | SYS_setresgid | SYS_setgroups => errno(EPERM),
        SYS_sched_getscheduler | SYS_sched_get_priority_min | SYS_sched_get_priority_max => Ok(0),
        SYS_sched_getparam => {
            call.memory.write(b, 0i32);
            Ok(0)
        }
        // glibc needs this in further threads if the first one has it, as that of the template does.
        SYS_rseq if state.thread_id() == state.own_id() => errno(ENOSYS),
        SYS_mincore => match state.traced().tracee.execute(SYS_mincore, call.arguments) {
            // Which pages are resident depends on the real machine.
            0 => Ok(0).inspect(|_| call.memory.write_bytes(c, &vec![1; b.div_ceil(PAGE)])),
            error => errno(-error as i32),
        },
        // Programs probe for these features, and run on kernels and file systems without them.
        SYS_socket if a as i32 == AF_NETLINK => errno(EAFNOSUPPORT),
        SYS_timer_create | SYS_pidfd_open | SYS_io_uring_setup | SYS_get_mempolicy | SYS_pkey_alloc
        | SYS_capget => errno(ENOSYS),
        SYS_setxattr..=SYS_fremovexattr => errno(EOPNOTSUPP),
        _ => frequent_call(state, call),
    }
}
