//! Threads, futexes and timers. One thread runs at a time, and the time advances when none can run.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::Host;
use super::calls::Call;
use super::descriptors::{Id, Object};
use super::network::Packet;
use super::programs::Traced;
use super::state::{Result, State, Stop, errno};
use crate::ambient;

const DRIVER: usize = 0;
const FIRST_THREAD_ID: usize = 100;
/// A thread that makes this many system calls at one instant is polling. It then sleeps briefly, so that time can advance.
const SPINS_MAX: u32 = 20_000;
/// The number of calls between two sleeps of a thread that continues to poll.
pub(super) const SPINS_BETWEEN_SLEEPS: u32 = 1_000;
pub(super) const SPIN_SLEEP: u64 = 1_000_000;
/// Timers further away than this, in nanoseconds, never fire.
pub(super) const HORIZON: u64 = 1 << 56;

/// The host of the running thread, for readers that cannot borrow the state. It is `Host::MAX` for the driver.
pub(super) static RUNNING_HOST: AtomicUsize = AtomicUsize::new(Host::MAX);

/// One wait of a thread. It becomes stale when the thread is woken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Waiter(usize, u64);

impl Waiter {
    pub fn is_same_thread(self, other: Self) -> bool {
        self.0 == other.0
    }
}

pub(super) struct Thread {
    pub name: [u8; 16],
    pub signal_mask: u64,
    /// The real thread, if it belongs to a program. The driver then runs it.
    pub traced: Option<Box<Traced>>,
    host: Host,
    stack: usize,
    pointer: usize,
    is_blocked: bool,
    pub has_ended: bool,
    waits: u64,
    /// Whether a futex wake has ended the last wait.
    was_signalled: bool,
    /// The address that is cleared and woken when the thread exits.
    pub clears: usize,
    /// The last instant at which the thread made a system call, and how many it made then.
    spins: (u64, u32),
}

impl Thread {
    fn new(host: Host, stack: usize, pointer: usize, clears: usize) -> Self {
        Self {
            name: [0; 16],
            signal_mask: 0,
            traced: None,
            host,
            stack,
            pointer,
            is_blocked: false,
            has_ended: false,
            waits: 0,
            was_signalled: false,
            clears,
            spins: (0, 0),
        }
    }
}

pub(super) enum Due {
    Wake(Waiter),
    Arrival(Box<Packet>),
    /// A `timerfd` or a TCP socket may have reached a deadline.
    Check(Id),
    /// The interval timer of a program may have expired.
    Alarm(usize),
}

/// Ordered so that the earliest timer is the greatest.
struct Timer {
    key: (u64, u64),
    due: Due,
}

impl Ord for Timer {
    fn cmp(&self, other: &Self) -> Ordering {
        other.key.cmp(&self.key)
    }
}

impl PartialOrd for Timer {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Timer {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for Timer {}

#[derive(Default)]
pub(super) struct Scheduler {
    pub threads: Vec<Thread>,
    pub current: usize,
    /// The program of `current`, if it is traced.
    pub program: Option<usize>,
    /// The thread that ran before `current`, until its stack pointer has been stored.
    suspended: Option<usize>,
    runnable: Vec<usize>,
    timers: BinaryHeap<Timer>,
    timers_added: u64,
    /// The waiters by their program and address.
    futexes: BTreeMap<(Option<usize>, usize), VecDeque<Waiter>>,
    /// The host of the threads that the driver starts.
    pub spawns_on: Host,
}

impl State {
    pub fn add_driver(&mut self, pointer: usize) {
        self.scheduler.threads.push(Thread::new(0, 0, pointer, 0));
    }

    #[inline]
    pub fn is_guest(&self) -> bool {
        self.scheduler.current != DRIVER
    }

    /// The host of the calling thread.
    #[inline]
    pub fn host(&self) -> Host {
        if self.is_guest() {
            self.scheduler.threads[self.scheduler.current].host
        } else {
            self.scheduler.spawns_on
        }
    }

    pub fn thread_id(&self) -> usize {
        let Scheduler { threads, current, .. } = &self.scheduler;
        threads[*current].traced.as_ref().map_or(FIRST_THREAD_ID + current, |traced| traced.id)
    }

    pub fn thread(&mut self) -> &mut Thread {
        &mut self.scheduler.threads[self.scheduler.current]
    }

    pub fn schedule(&mut self, at: u64, due: Due) {
        self.scheduler.timers_added += 1;
        self.scheduler.timers.push(Timer { key: (at, self.scheduler.timers_added), due });
    }

    pub fn schedule_check(&mut self, at: u64, id: Id) {
        self.schedule(at, Due::Check(id));
    }

    /// Chooses the next thread, and fires timers until one can run. Returns its stack and thread pointers, or `None` if the
    /// calling thread continues. The driver stands in for a traced thread. `suspended` is the stack pointer that the last switch has saved.
    pub fn choose(&mut self, suspended: usize) -> Option<(usize, usize)> {
        if let Some(thread) = self.scheduler.suspended.take() {
            self.scheduler.threads[thread].stack = suspended;
        }
        if self.is_guest() {
            self.machine().entropy = ambient::swap_entropy(0);
        }
        let next = self.next_thread();
        let previous = std::mem::replace(&mut self.scheduler.current, next);
        let thread = &self.scheduler.threads[next];
        RUNNING_HOST.store(if next == DRIVER { Host::MAX } else { thread.host }, Relaxed);
        if let Some(machine) = self.hosts.get(thread.host) {
            ambient::swap_entropy(machine.entropy);
            ambient::set_time(&machine.clock, self.now);
        }
        let program = thread.traced.as_ref().map(|traced| traced.program);
        let from = std::mem::replace(&mut self.scheduler.program, program).map_or(previous, |_| DRIVER);
        let to = program.map_or(next, |_| DRIVER);
        self.scheduler.suspended = (from != to).then_some(from);
        self.scheduler
            .suspended
            .map(|_| (self.scheduler.threads[to].stack, self.scheduler.threads[to].pointer))
    }

    fn next_thread(&mut self) -> usize {
        while self.halt.is_none() {
            let Scheduler { runnable, threads, timers, .. } = &mut self.scheduler;
            // Hosts take turns in order. Within a host, the seed chooses.
            let mut hosts = runnable.iter().map(|thread| threads[*thread].host);
            if let Some(host) = hosts.find(|host| !self.hosts[*host].conditions.is_paused) {
                let places = || (0..runnable.len()).filter(|place| threads[runnable[*place]].host == host);
                let count = places().count() as u64;
                let choice = if count > 1 { self.hosts[host].random.below(count) } else { 0 };
                let place = places().nth(choice as usize).unwrap_or_default();
                return runnable.remove(place);
            }
            let timer = if timers.peek().is_some_and(|timer| timer.key.0 <= self.limit) {
                timers.pop()
            } else {
                None
            };
            self.now = timer.as_ref().map_or(self.limit, |timer| timer.key.0);
            match timer.map(|timer| timer.due) {
                Some(Due::Wake(waiter)) => _ = self.wake(waiter),
                Some(Due::Arrival(packet)) => self.arrive(packet),
                Some(Due::Check(id)) if matches!(self.object(id), Object::Tcp(_)) => self.check_tcp_timer(id),
                Some(Due::Check(id)) => self.ring_alarm(id),
                Some(Due::Alarm(program)) => self.ring_interval_timer(program),
                None => break,
            }
        }
        DRIVER
    }

    /// Makes a thread runnable. Returns false if the wait is stale.
    #[inline]
    pub fn wake(&mut self, Waiter(number, wait): Waiter) -> bool {
        let thread = &mut self.scheduler.threads[number];
        let is_waiting = thread.is_blocked && !thread.has_ended && thread.waits == wait;
        if is_waiting {
            thread.is_blocked = false;
            self.scheduler.runnable.push(number);
        }
        is_waiting
    }

    /// Makes a thread attempt its blocked call again.
    pub fn wake_thread(&mut self, number: usize) {
        self.wake(Waiter(number, self.scheduler.threads[number].waits));
    }

    /// Makes the threads of a host attempt their calls again, for example after its clock has changed.
    pub fn wake_sleepers(&mut self, host: Host) {
        for number in 1..self.scheduler.threads.len() {
            if self.scheduler.threads[number].host == host {
                self.wake_thread(number);
            }
        }
    }

    /// Undoes [`Self::block`], because a signal interrupts the call.
    pub fn cancel_wait(&mut self) {
        self.thread().is_blocked = false;
    }

    /// Blocks the calling thread until it is woken, or until its monotonic clock reaches `deadline`.
    pub fn block(&mut self, deadline: Option<u64>) -> Waiter {
        let (current, now, clock) = (self.scheduler.current, self.now, self.machine().clock);
        let thread = self.thread();
        (thread.is_blocked, thread.was_signalled, thread.waits) = (true, false, thread.waits + 1);
        let waiter = Waiter(current, thread.waits);
        let remaining = deadline.map(|deadline| deadline.saturating_sub(clock.monotonic(now)));
        if let Some(remaining) = remaining.filter(|remaining| *remaining < HORIZON) {
            self.schedule(now + clock.true_duration(remaining), Due::Wake(waiter));
        }
        waiter
    }

    /// Gives a call a deadline on its first attempt. Returns whether the deadline has passed.
    #[inline]
    pub fn has_expired(&mut self, call: &mut Call, timeout: Option<u64>) -> bool {
        let now = self.hosts[self.host()].clock.monotonic(self.now);
        call.deadline = call.deadline.or(timeout.map(|timeout| now.saturating_add(timeout)));
        call.deadline.is_some_and(|deadline| deadline <= now)
    }

    /// Converts an absolute time of the calling host's wall clock or monotonic clock to a timeout.
    pub fn until(&self, time: u64, is_wall: bool) -> u64 {
        time.saturating_sub(self.hosts[self.host()].clock.read(is_wall, self.now))
    }

    /// Returns `Ok` once `duration` has passed since the call first slept.
    pub fn sleep(&mut self, call: &mut Call, duration: u64) -> Result {
        if self.has_expired(call, Some(duration)) {
            return Ok(0);
        }
        self.block(call.deadline);
        Err(Stop::Retry)
    }

    /// Suspends a thread that keeps making system calls without ever blocking.
    #[inline]
    pub fn limit_spinning(&mut self) -> Result<()> {
        let now = self.now;
        let thread = self.thread();
        thread.spins = (now, if thread.spins.0 == now { thread.spins.1 + 1 } else { 0 });
        if thread.spins.1 < SPINS_MAX {
            return Ok(());
        }
        self.thread().spins = (self.suspend_poller(SPIN_SLEEP), SPINS_MAX - SPINS_BETWEEN_SLEEPS);
        Err(Stop::Retry)
    }

    /// Lets the calling thread spend `duration` of CPU time, during which other threads run. Returns the time of its end.
    pub fn suspend_poller(&mut self, duration: u64) -> u64 {
        let (now, clock) = (self.now, self.machine().clock);
        self.process().busy += duration;
        self.block(Some(clock.monotonic(now) + duration));
        now + clock.true_duration(duration)
    }

    /// Returns `result` after the seed has chosen among all runnable threads of the host.
    pub fn yield_with(&mut self, result: usize) -> Result {
        if !self.is_guest() || self.scheduler.runnable.is_empty() {
            return Ok(result);
        }
        self.suspend_with(result)
    }

    /// Returns `result` when the scheduler next chooses the calling thread.
    pub fn suspend_with(&mut self, result: usize) -> Result {
        self.scheduler.runnable.push(self.scheduler.current);
        Err(Stop::Yield(result))
    }

    pub fn clone_thread(&mut self, call: &Call) -> Result {
        let [flags, stack, parent_id, child_id, pointer, _] = call.arguments;
        let required = libc::CLONE_VM | libc::CLONE_THREAD | libc::CLONE_SETTLS | libc::CLONE_PARENT_SETTID;
        if flags as i32 & required != required || call.resume == 0 {
            return Err(Stop::Unsupported);
        }
        let (number, host) = (self.scheduler.threads.len(), self.host());
        let mut thread = Thread::new(host, call.memory.prepare_stack(stack, call.resume), pointer, child_id);
        (thread.name, thread.signal_mask) = (self.thread().name, self.thread().signal_mask);
        self.scheduler.threads.push(thread);
        self.scheduler.runnable.push(number);
        call.memory.write(parent_id, (FIRST_THREAD_ID + number) as u32);
        Ok(FIRST_THREAD_ID + number)
    }

    /// Adds a runnable thread of a program on the calling host, and returns its number.
    pub fn add_traced(&mut self, traced: Traced, clears: usize) -> usize {
        let (number, name) = (self.scheduler.threads.len(), self.thread().name);
        let thread =
            Thread { name, traced: Some(Box::new(traced)), ..Thread::new(self.host(), 0, 0, clears) };
        self.scheduler.threads.push(thread);
        self.scheduler.runnable.push(number);
        number
    }

    /// The `exit` of one thread.
    pub fn exit_thread(&mut self, call: &Call) -> Result {
        let address = self.thread().clears;
        call.memory.write(address, 0u32);
        self.wake_futex(address, usize::MAX);
        self.end_thread();
        Err(Stop::Retry)
    }

    pub fn end_thread(&mut self) {
        self.thread().has_ended = true;
    }

    pub fn end_threads(&mut self, host: Host) {
        self.scheduler.threads[1..].iter_mut().for_each(|thread| thread.has_ended |= thread.host == host);
        self.forget_ended_threads();
    }

    pub fn forget_ended_threads(&mut self) {
        let Scheduler { threads, runnable, .. } = &mut self.scheduler;
        runnable.retain(|thread| !threads[*thread].has_ended);
    }

    pub fn futex(&mut self, call: &mut Call) -> Result {
        let [address, operation, value, timeout, _, bits] = call.arguments;
        let is_wall = operation as i32 & libc::FUTEX_CLOCK_REALTIME != 0;
        let timeout = match operation as i32 & !(libc::FUTEX_PRIVATE_FLAG | libc::FUTEX_CLOCK_REALTIME) {
            libc::FUTEX_WAKE_BITSET | libc::FUTEX_WAIT_BITSET if bits as u32 != u32::MAX => {
                return Err(Stop::Unsupported);
            }
            libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET => {
                let woken = self.wake_futex(address, value as u32 as usize);
                return self.yield_with(woken);
            }
            // Waiters must expect to be woken early, so none needs to be moved to the other futex.
            libc::FUTEX_REQUEUE | libc::FUTEX_CMP_REQUEUE => return Ok(self.wake_futex(address, usize::MAX)),
            _ if !self.is_guest() => return Err(Stop::Real),
            libc::FUTEX_WAIT => call.memory.duration(timeout)?,
            libc::FUTEX_WAIT_BITSET => {
                // The wall clock may have jumped since the last attempt.
                call.deadline = None;
                call.memory.duration(timeout)?.map(|time| self.until(time, is_wall))
            }
            _ => return Err(Stop::Unsupported),
        };
        let key = (self.scheduler.program, address);
        if call.attempts > 0 {
            if self.thread().was_signalled {
                return Ok(0);
            }
            let current = self.scheduler.current;
            self.scheduler.futexes.entry(key).or_default().retain(|waiter| waiter.0 != current);
        }
        if call.memory.read::<u32>(address)? != value as u32 {
            return errno(libc::EAGAIN);
        }
        if self.has_expired(call, timeout) {
            return errno(libc::ETIMEDOUT);
        }
        let waiter = self.block(call.deadline);
        self.scheduler.futexes.entry(key).or_default().push_back(waiter);
        Err(Stop::Retry)
    }

    fn wake_futex(&mut self, address: usize, limit: usize) -> usize {
        let key = (self.scheduler.program, address);
        let mut waiters = self.scheduler.futexes.remove(&key).unwrap_or_default();
        let mut woken = 0;
        while woken < limit
            && let Some(waiter) = waiters.pop_front()
        {
            if self.wake(waiter) {
                self.scheduler.threads[waiter.0].was_signalled = true;
                woken += 1;
            }
        }
        if !waiters.is_empty() {
            self.scheduler.futexes.insert(key, waiters);
        }
        woken
    }
}
