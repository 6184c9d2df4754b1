//! The system calls that ask about the machine and its clocks.

use libc::*;

use super::Processes;
use crate::ambient;
use crate::kernel::abi::{
    Call, PAGE, Plain, Result, SECOND, WALL_CLOCKS, capacity, errno, is_cpu_clock, is_ordinary_clock,
    timespec, timeval,
};

pub(super) const MEMORY_BYTES: u64 = 8 << 30;

impl Processes {
    fn cpu_time(&self) -> u64 {
        self.process(self.caller()).busy
    }

    pub fn clock_gettime(&self, call: &Call, clock: i32, address: usize) -> Result {
        match clock {
            _ if is_cpu_clock(clock) => call.reply(address, timespec(self.cpu_time())),
            _ if is_ordinary_clock(clock) => {
                call.reply(address, timespec(self.time(self.host(), WALL_CLOCKS.contains(&clock))))
            }
            _ => errno(EINVAL),
        }
    }

    pub fn clock_getres(&self, call: &Call, clock: i32, address: usize) -> Result {
        if is_cpu_clock(clock) || is_ordinary_clock(clock) {
            call.reply(address, timespec(1))
        } else {
            errno(EINVAL)
        }
    }

    pub fn gettimeofday(&self, call: &Call, time: usize, zone: usize) -> Result {
        let now = self.wall_time(self.host());
        call.memory.write(zone, 0u64);
        call.reply(time, timeval(now))
    }

    /// `time`.
    pub fn seconds(&self, call: &Call, address: usize) -> Result {
        let seconds = self.wall_time(self.host()) / SECOND;
        call.reply(address, seconds).and(Ok(seconds as usize))
    }

    pub fn times(&self, call: &Call, address: usize) -> Result {
        call.memory.write(address, [self.cpu_time() * 100 / SECOND, 0, 0, 0]);
        Ok((self.time(self.host(), false) / (SECOND / 100)) as usize)
    }

    pub fn getrusage(&self, call: &Call, who: i32, address: usize) -> Result {
        let (mut usage, own) = (rusage::zero(), if who == RUSAGE_CHILDREN { 0 } else { self.cpu_time() });
        usage.ru_utime = timeval(own);
        call.reply(address, usage)
    }

    pub fn getrandom(&self, call: &Call, buffer: usize, length: usize, flags: u32) -> Result {
        if flags & !(GRND_NONBLOCK | GRND_RANDOM | GRND_INSECURE) != 0 {
            return errno(EINVAL);
        }
        let mut bytes = vec![0; capacity(&[(buffer, length)])];
        ambient::fill(&mut bytes);
        Ok(call.memory.scatter(&[(buffer, length)], &bytes))
    }

    pub fn uname(&self, call: &Call, address: usize) -> Result {
        let fields = ["Linux", &self.machine(self.host()).names[0], "6.1.0", "simulated", "x86_64", "(none)"];
        call.memory.write_bytes(address, fields.map(|field| format!("{field:\0<65.64}")).concat().as_bytes());
        Ok(0)
    }

    pub fn sysinfo(&self, call: &Call, address: usize) -> Result {
        let mut info = sysinfo::zero();
        info.uptime = (self.time(self.host(), false) / SECOND) as i64;
        (info.totalram, info.freeram, info.mem_unit, info.procs) = (MEMORY_BYTES, MEMORY_BYTES / 2, 1, 1);
        call.reply(address, info)
    }

    /// The clock is synchronized, and only root may adjust it.
    pub fn adjtimex(&self, call: &Call, address: usize) -> Result {
        let (mut state, now) = (timex::zero(), self.wall_time(self.host()));
        if call.memory.read::<u32>(address)? != 0 {
            return errno(EPERM);
        }
        (state.time, state.tick) = (timeval(now), 10_000);
        call.reply(address, state)
    }

    /// A host has one CPU.
    pub fn sched_getaffinity(&self, call: &Call, size: u32, set: usize) -> Result {
        if size < 8 { errno(EINVAL) } else { call.reply(set, 1u64).and(Ok(8)) }
    }

    pub fn sched_setaffinity(&self, call: &Call, size: u32, set: usize) -> Result {
        if size < 8 || call.memory.read::<u64>(set)? & 1 == 0 { errno(EINVAL) } else { Ok(0) }
    }

    /// Threads never run at the same time, so they need no barriers.
    pub fn membarrier(&self, command: i32) -> Result {
        let private = MEMBARRIER_CMD_PRIVATE_EXPEDITED | MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED;
        Ok(if command == MEMBARRIER_CMD_QUERY { (MEMBARRIER_CMD_GLOBAL | private) as usize } else { 0 })
    }

    /// Which pages are resident depends on the real machine, so the real call only checks the arguments.
    pub fn mincore(&mut self, call: &Call, length: usize, vector: usize) -> Result {
        match self.execute_real(call) {
            0 => Ok(0).inspect(|_| call.memory.write_bytes(vector, &vec![1; length.div_ceil(PAGE)])),
            error => errno(-error as i32),
        }
    }
}
