//! Preempts the threads of programs after system calls, so that other threads run inside their critical sections.
//!
//! A *point* identifies one call by its kind, by the number of such calls that its thread has made, and by that thread's
//! ancestry. It does not depend on time or on process IDs, so most points keep their meaning when a plan is shrunk.

use std::collections::BTreeMap;

use libc::*;

use super::Processes;
use crate::kernel::interface::{Scope, Switches};
use crate::kernel::waiting::{Due, Random};

/// A run has at most this many random switches.
const SWITCHES_MAX: u64 = 10_000;
/// The shortest hold, in nanoseconds. It lets all other runnable threads run until they block.
const HOLD_MIN: u64 = 1_000;
/// The calls with which threads wait for each other, or for time to pass.
const WAITS: [i64; 10] = [
    SYS_futex,
    SYS_nanosleep,
    SYS_clock_nanosleep,
    SYS_clock_gettime,
    SYS_sched_yield,
    SYS_epoll_wait,
    SYS_epoll_pwait,
    SYS_poll,
    SYS_getpid,
    SYS_tgkill,
];

/// The identity of a thread.
#[derive(Default)]
pub(super) struct Lineage {
    /// Whether it still runs the code that starts a program, which has no switches.
    pub is_launcher: bool,
    path: u64,
    children: u64,
    calls: BTreeMap<i64, u64>,
}

impl Lineage {
    pub fn new(path: Random) -> Self {
        Self { path: path.0, ..Self::default() }
    }

    pub fn child(&mut self) -> Self {
        self.children += 1;
        Self::new(Random(self.path).at(!self.children))
    }

    fn next_point(&mut self, number: i64) -> u64 {
        let count = self.calls.entry(number).or_default();
        *count += 1;
        Random(self.path).at(number as u64).at(*count).0
    }
}

/// The smallest scope of a call. A runtime makes hundreds of calls when it starts, and few of them can be part of a race.
#[allow(non_upper_case_globals, reason = "libc's names")]
fn scope_of(number: i64) -> Scope {
    match number {
        SYS_read | SYS_readv | SYS_pread64 | SYS_recvfrom | SYS_recvmsg | SYS_getdents64 => Scope::Data,
        SYS_write | SYS_writev | SYS_pwrite64 | SYS_sendto | SYS_sendmsg | SYS_ftruncate => Scope::Data,
        SYS_open | SYS_openat | SYS_rename | SYS_renameat | SYS_renameat2 | SYS_unlink | SYS_unlinkat => {
            Scope::Data
        }
        SYS_stat | SYS_lstat | SYS_newfstatat | SYS_statx | SYS_access | SYS_faccessat | SYS_faccessat2 => {
            Scope::Data
        }
        SYS_mkdir | SYS_mkdirat | SYS_link | SYS_linkat | SYS_flock => Scope::Data,
        SYS_rt_sigaction | SYS_rt_sigprocmask | SYS_sigaltstack | SYS_set_tid_address
        | SYS_set_robust_list => Scope::All,
        SYS_getuid | SYS_geteuid | SYS_getgid | SYS_getegid | SYS_getcwd | SYS_getrandom => Scope::All,
        SYS_prlimit64 | SYS_ioctl | SYS_rseq => Scope::All,
        _ => Scope::Shared,
    }
}

impl Processes {
    pub fn set_switches(&mut self, switches: Switches) {
        self.switches = switches;
        self.seed_holds();
    }

    /// Whether the calling thread can be held back now.
    pub(super) fn may_switch(&mut self) -> bool {
        self.host() < self.switches.hosts
            && self.switches.period.contains(&self.driver_time())
            && !self.traced().lineage.is_launcher
    }

    /// Whether a call does more than wait, while a thread of its host is held back or has been until this instant.
    pub fn runs_beside_hold(&self, number: i64) -> bool {
        self.populations[self.host()].held_until >= self.now().max(1)
            && scope_of(number) < Scope::All
            && !WAITS.contains(&number)
    }

    /// Counts a call of the calling thread that has just ended. If the thread is preempted, returns the point and the duration
    /// of the hold.
    pub fn switch_after(&mut self, number: i64) -> Option<(u64, u64)> {
        if !self.may_switch() {
            return None;
        }
        let point = self.traced().lineage.next_point(number);
        self.begin_stretch(point, number);
        let hold = self.switches.listed.get(&point).copied().or_else(|| {
            let Switches { one_in, hold_max, scope, .. } = self.switches;
            let (mut random, own) =
                (self.random().at(point), if self.uses_mount() { Scope::All } else { scope_of(number) });
            let is_candidate = one_in > 0 && self.switched < SWITCHES_MAX && own <= scope;
            (is_candidate && random.below(one_in) == 0).then(|| random.below(hold_max / HOLD_MIN) * HOLD_MIN)
        })?;
        self.switched += 1;
        Some((point, self.begin_hold(hold)))
    }

    /// Makes [`Self::continue_hold`] block the calling thread. Returns the duration.
    pub(super) fn begin_hold(&mut self, hold: u64) -> u64 {
        let hold = hold.max(HOLD_MIN);
        let until = self.now() + hold.min(self.switches.period.end - self.driver_time());
        let population = &mut self.populations[self.network.host()];
        population.held_until = population.held_until.max(until);
        self.traced().held_until = until;
        hold
    }

    /// Blocks the calling thread if its hold has not ended. A signal or a child's exit may have woken it.
    pub fn continue_hold(&mut self) -> bool {
        let until = self.traced().held_until;
        let is_held = until > self.now();
        if is_held {
            let waiter = self.block(None);
            self.schedule(until, Due::Wake(waiter));
        }
        is_held
    }
}
