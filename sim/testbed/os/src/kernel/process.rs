//! The attributes of a host's process, and the system calls that ask about them, the machine or its clocks.
#![allow(non_upper_case_globals, reason = "libc's names for system calls")]

use libc::*;

use super::Host;
use super::calls::Call;
use super::descriptors::{DESCRIPTORS_MAX, Id};
use super::disk::{Inode, ROOT};
use super::memory::{self, Plain};
use super::state::{Result, SECOND, State, Stop, errno};

/// The user and group ID of all hosts.
pub(super) const USER: u32 = 1_000;
/// The size of the main thread's stack on Linux.
pub(super) const STACK_BYTES: usize = 8 << 20;
/// A restart raises a host's process ID by this much. It exceeds the number of hosts, so each process has its own ID.
const PROCESS_ID_STEP: usize = 1_000;
pub(super) const MEMORY_BYTES: u64 = 8 << 30;
pub(super) const PR_GET_AUXV: i32 = 0x4155_5856;
/// The clocks that show the wall-clock time, and those that show the monotonic time.
pub(super) const WALL_CLOCKS: [i32; 3] = [CLOCK_REALTIME, CLOCK_REALTIME_COARSE, CLOCK_TAI];
pub(super) const MONOTONIC_CLOCKS: [i32; 4] =
    [CLOCK_MONOTONIC, CLOCK_MONOTONIC_RAW, CLOCK_MONOTONIC_COARSE, CLOCK_BOOTTIME];

#[inline]
pub(super) fn is_ordinary_clock(clock: i32) -> bool {
    MONOTONIC_CLOCKS.contains(&clock) || WALL_CLOCKS.contains(&clock)
}

/// What a restart resets, and what a child process inherits.
#[derive(Clone)]
pub(super) struct Process {
    pub directory: (Host, Inode),
    pub umask: u32,
    /// The descriptions with lower numbers belong to earlier processes.
    pub first_description: Id,
    /// The soft and the hard limit of descriptors.
    pub descriptors_max: [u64; 2],
    /// Its CPU time in nanoseconds. Only polling takes time.
    pub busy: u64,
    niceness: i32,
}

impl Process {
    pub fn new(host: Host, first_description: Id) -> Self {
        let (directory, descriptors_max) = ((host, ROOT), [DESCRIPTORS_MAX as u64; 2]);
        Self { directory, umask: 0o022, first_description, descriptors_max, busy: 0, niceness: 0 }
    }
}

impl State {
    /// The process of the calling thread.
    pub fn process(&mut self) -> &mut Process {
        match self.scheduler.program {
            Some(program) => &mut self.programs.all[program].process,
            None => &mut self.machine().process,
        }
    }

    /// The process ID of the threads that a host has in this process.
    pub fn process_id(&self, host: Host) -> usize {
        host + PROCESS_ID_STEP * (1 + self.hosts[host].generation as usize)
    }

    /// The process ID of the calling thread.
    pub fn own_id(&self) -> usize {
        self.scheduler.program.map_or_else(|| self.process_id(self.host()), |it| self.programs.all[it].id)
    }

    /// Calls that create a descriptor fail once the process has reached a limit that it has set.
    pub fn check_descriptor_limit(&mut self) -> Result<()> {
        let limit = self.process().descriptors_max[0] as usize;
        if limit < DESCRIPTORS_MAX && self.count_descriptors() >= limit { errno(EMFILE) } else { Ok(()) }
    }

    /// `prlimit64`. Only the limit of descriptors can be changed. No core is ever dumped.
    fn limit(&mut self, call: &Call, resource: usize, new: usize, old: usize) -> Result {
        let descriptors_max = &mut self.process().descriptors_max;
        let limits = match resource as u32 {
            RLIMIT_NOFILE => *descriptors_max,
            RLIMIT_STACK => [STACK_BYTES as u64, RLIM_INFINITY],
            RLIMIT_CORE => [0, RLIM_INFINITY],
            16.. => return errno(EINVAL),
            _ => [RLIM_INFINITY; 2],
        };
        match call.memory.read::<[u64; 2]>(new).unwrap_or(limits) {
            [soft, hard] if soft > hard => return errno(EINVAL),
            [_, hard] if hard > limits[1] => return errno(EPERM),
            new if resource as u32 == RLIMIT_NOFILE => *descriptors_max = new,
            [soft, _] if soft != limits[0] && resource as u32 != RLIMIT_CORE => {
                return Err(Stop::Unsupported);
            }
            _ => {}
        }
        call.memory.write(old, limits);
        Ok(0)
    }

    /// `clock_nanosleep`.
    fn sleep_on(&mut self, call: &mut Call, clock: i32, flags: i32, address: usize) -> Result {
        let time = call.memory.duration(address)?.ok_or(Stop::Errno(EFAULT))?;
        if !is_ordinary_clock(clock) {
            return Err(Stop::Unsupported);
        } else if flags & TIMER_ABSTIME == 0 {
            return self.sleep(call, time);
        }
        // The wall clock may have jumped since the last attempt.
        call.deadline = None;
        self.sleep(call, self.until(time, WALL_CLOCKS.contains(&clock)))
    }

    pub fn process_call(&mut self, call: &mut Call) -> Result {
        let ([a, b, c, d, ..], host, memory) = (call.arguments, self.host(), &call.memory);
        let (wall, busy) = (self.wall_time(host), self.process().busy);
        let is_cpu_clock = matches!(a as i32, ..0 | CLOCK_PROCESS_CPUTIME_ID | CLOCK_THREAD_CPUTIME_ID);
        match call.number {
            SYS_nanosleep => return self.sleep_on(call, CLOCK_MONOTONIC, 0, a),
            SYS_clock_nanosleep => return self.sleep_on(call, a as i32, b as i32, c),
            SYS_clock_gettime if is_cpu_clock => memory.write(b, memory::timespec(busy)),
            SYS_clock_getres if is_cpu_clock || is_ordinary_clock(a as i32) => {
                memory.write(b, memory::timespec(1))
            }
            SYS_clock_gettime | SYS_clock_getres => return errno(EINVAL),
            SYS_gettimeofday => {
                memory.write(a, [wall / SECOND, wall % SECOND / 1_000]);
                memory.write(b, 0u64);
            }
            SYS_time => {
                memory.write(a, wall / SECOND);
                return Ok((wall / SECOND) as usize);
            }
            SYS_times => {
                memory.write(a, [busy * 100 / SECOND, 0, 0, 0]);
                return Ok((self.hosts[host].clock.monotonic(self.now) / (SECOND / 100)) as usize);
            }
            SYS_getrusage => {
                let (mut usage, own) = (rusage::zero(), if a as i32 == RUSAGE_CHILDREN { 0 } else { busy });
                usage.ru_utime =
                    timeval { tv_sec: (own / SECOND) as i64, tv_usec: (own % SECOND / 1_000) as i64 };
                memory.write(b, usage);
            }
            SYS_getpid => return Ok(self.own_id()),
            SYS_gettid => return Ok(self.thread_id()),
            SYS_getppid => return Ok(1),
            SYS_getuid | SYS_geteuid | SYS_getgid | SYS_getegid => return Ok(USER as usize),
            SYS_getresuid | SYS_getresgid => {
                [a, b, c].into_iter().for_each(|address| memory.write(address, USER))
            }
            SYS_getgroups => {}
            SYS_umask => {
                return Ok(std::mem::replace(&mut self.process().umask, a as u32 & 0o777) as usize);
            }
            SYS_prlimit64 => return self.limit(call, b, c, d),
            SYS_getrlimit => return self.limit(call, a, 0, b),
            SYS_setrlimit => return self.limit(call, a, b, 0),
            SYS_getpriority => return Ok((20 - self.process().niceness) as usize),
            SYS_setpriority if (c as i32) < 0 => return errno(EACCES),
            SYS_setpriority => self.process().niceness = (c as i32).min(19),
            // A host has one CPU.
            SYS_sched_getaffinity | SYS_sched_setaffinity if (b as u32) < 8 => return errno(EINVAL),
            SYS_sched_getaffinity => {
                memory.write(c, 1u64);
                return Ok(8);
            }
            SYS_sched_setaffinity if memory.read::<u64>(c)? & 1 == 0 => return errno(EINVAL),
            SYS_getcpu => [a, b].into_iter().for_each(|address| memory.write(address, 0u32)),
            SYS_uname => {
                let fields = ["Linux", &self.machine().names[0], "6.1.0", "simulated", "x86_64", "(none)"];
                memory.write_bytes(a, fields.map(|field| format!("{field:\0<65.64}")).concat().as_bytes());
            }
            SYS_sysinfo => {
                let mut info = sysinfo::zero();
                info.uptime = (self.hosts[host].clock.monotonic(self.now) / SECOND) as i64;
                (info.totalram, info.freeram, info.mem_unit, info.procs) =
                    (MEMORY_BYTES, MEMORY_BYTES / 2, 1, 1);
                memory.write(a, info);
            }
            SYS_prctl if a as i32 == PR_GET_NAME => memory.write_bytes(b, &self.thread().name),
            SYS_prctl if a as i32 == PR_SET_NAME => {
                let (name, given) = (&mut self.thread().name, memory.string(b)?);
                *name = std::array::from_fn(|place| {
                    given.get(place).copied().filter(|_| place < 15).unwrap_or(0)
                });
            }
            SYS_prctl if matches!(a as i32, PR_GET_AUXV | PR_SET_VMA) => return Err(Stop::Real),
            // Threads never run at the same time, never move to another CPU, and never lose their memory to swap.
            SYS_membarrier if a as i32 == MEMBARRIER_CMD_QUERY => {
                let private = MEMBARRIER_CMD_PRIVATE_EXPEDITED | MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED;
                return Ok((MEMBARRIER_CMD_GLOBAL | private) as usize);
            }
            SYS_membarrier | SYS_sched_setaffinity | SYS_rseq | SYS_set_robust_list => {}
            SYS_mlock | SYS_mlock2 | SYS_munlock | SYS_mlockall | SYS_munlockall => {}
            _ => return Err(Stop::Unsupported),
        }
        Ok(0)
    }
}
