//! The lowest subsystem: hosts, their processes and threads, and time. One thread runs at a time, and the time advances
//! when none can run.

mod futex;
mod load;
mod random;
mod sleep;
mod threads;
mod timers;

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;

pub(super) use futex::Futex;
pub use load::Load;
pub(super) use random::Random;
pub(super) use sleep::{HORIZON, SPIN_SLEEP, SPINS_BETWEEN_SLEEPS, Waiter};
use threads::Thread;
pub(super) use timers::Due;

use super::abi::{Result, Stop};
use super::interface::{Conditions, DiskChange, Event, Halt, Host, Options, Tracer};
use crate::clock::Clock;

/// The number of the driver's thread, and that of its process.
pub(crate) const DRIVER: usize = 0;
/// The process ID of the main program of a container.
pub(crate) const INIT: usize = 1;
pub(crate) const DESCRIPTORS_MAX: usize = 1 << 20;
/// The size of the main thread's stack on Linux.
pub(crate) const STACK_BYTES: usize = 8 << 20;
/// A restart raises a host's process ID by this much. It exceeds the number of hosts, so each process has its own ID.
const PROCESS_ID_STEP: usize = 1_000;

/// The host of the running thread, for readers that cannot borrow the state. It is `Host::MAX` for the driver.
pub(crate) static RUNNING_HOST: AtomicUsize = AtomicUsize::new(Host::MAX);

pub(crate) struct Machine {
    pub names: Vec<String>,
    pub has_power: bool,
    /// The number of times that the host has been stopped.
    pub generation: u64,
    pub conditions: Conditions,
    pub clock: Clock,
    /// The source of the host's scheduling and disk choices.
    pub random: Random,
    entropy: u64,
    /// The time until which its timers do not wait for a tick.
    exact_until: u64,
    /// The threads whose last wait times out only at the next tick, each with the exact time.
    exact_timeouts: BTreeMap<usize, u64>,
    /// The process of the threads that are not traced.
    process: usize,
}

/// A program, or the threads that a host has in the process of the run. Each subsystem keeps its part of a process under the
/// same number.
#[derive(Clone, Default)]
pub(crate) struct Process {
    pub id: usize,
    pub host: Host,
    /// The real ID of a program.
    pub real: Option<i32>,
    /// The label of the [`Child`](crate::kernel::Child) from which a program descends.
    pub label: u32,
    /// The threads of a program that have not ended, beginning with the first one.
    pub threads: Vec<usize>,
    /// Its CPU time in nanoseconds. Only polling, spinning and reading a clock take time.
    pub busy: u64,
    pub limits: Limits,
}

/// The soft and the hard limit of each resource.
#[derive(Clone, Copy)]
pub(crate) struct Limits(pub [[u64; 2]; 16]);

impl Default for Limits {
    fn default() -> Self {
        let mut limits = [[libc::RLIM_INFINITY; 2]; 16];
        limits[libc::RLIMIT_NOFILE as usize] = [DESCRIPTORS_MAX as u64; 2];
        limits[libc::RLIMIT_STACK as usize][0] = STACK_BYTES as u64;
        limits[libc::RLIMIT_CORE as usize][0] = 0;
        Self(limits)
    }
}

pub(crate) struct Scheduler {
    now: u64,
    /// The time that the driver calls 0.
    origin: u64,
    /// The time at which the driver continues.
    limit: u64,
    halt: Option<Halt>,
    tracer: Tracer,
    pub options: Options,
    pub load: Load,
    random: Random,
    hosts: Vec<Machine>,
    processes: Vec<Process>,
    threads: Vec<Thread>,
    current: usize,
    /// The host of `current`. For the driver, it is that of the threads that it starts.
    host: Host,
    spawns_on: Host,
    /// The process of `current`, if it is traced.
    program: Option<usize>,
    /// The thread that ran before `current`, until its stack pointer has been stored.
    suspended: Option<usize>,
    runnable: Vec<usize>,
    /// Whether the calling thread is suspended when its system call returns.
    preempts: bool,
    timers: timers::Timers,
    futexes: futex::Futexes,
}

impl super::layer::Layer for Scheduler {
    fn layer(&mut self, wanted: TypeId) -> Option<&mut dyn Any> {
        (wanted == TypeId::of::<Self>()).then_some(self)
    }
}

impl Scheduler {
    /// `pointer` is the thread pointer of the driver.
    pub fn new(seed: u64, tracer: Tracer, pointer: usize) -> Self {
        Self {
            now: 0,
            origin: 0,
            limit: 0,
            halt: None,
            tracer,
            options: Options::default(),
            load: Load::default(),
            random: Random(seed),
            hosts: Vec::new(),
            processes: vec![Process::default()],
            threads: vec![Thread::driver(pointer)],
            current: DRIVER,
            host: 0,
            spawns_on: 0,
            program: None,
            suspended: None,
            runnable: Vec::new(),
            preempts: false,
            timers: timers::Timers::default(),
            futexes: futex::Futexes::default(),
        }
    }

    #[inline]
    pub fn now(&self) -> u64 {
        self.now
    }

    /// The time as the driver counts it.
    pub fn driver_time(&self) -> u64 {
        self.now - self.origin
    }

    pub fn restart_time(&mut self) {
        self.origin = self.now;
    }

    /// Lets the hosts run until a time of the driver.
    pub fn set_limit(&mut self, limit: u64) {
        self.limit = (self.origin + limit).max(self.now);
    }

    /// The generator from which those of the run are derived.
    pub fn random(&self) -> Random {
        self.random
    }

    #[inline]
    pub fn trace(&mut self, event: Event<'_>) {
        if (self.tracer)(self.now - self.origin, event) {
            self.interrupt_run();
        }
    }

    /// Reports a change of a host's disk.
    pub fn trace_change(&mut self, host: Host, operation: DiskChange) {
        self.trace(Event::Changed(host, operation));
        self.preempts = self.halt.is_some() && self.hosts[self.host].conditions.halts_at_change;
    }

    /// Suspends the calling thread if its call has made a change at which the driver wants to halt.
    #[inline]
    pub fn finish_attempt(&mut self, result: Result) -> Result {
        if std::mem::take(&mut self.preempts) { self.suspend_with(result?) } else { result }
    }

    pub fn interrupt_run(&mut self) {
        self.halt.get_or_insert(Halt::Interrupted);
    }

    /// Reports `halt` to the driver, and never resumes the calling thread.
    pub fn halt_thread(&mut self, halt: Halt) {
        self.halt = Some(halt);
        self.threads[self.current].has_ended = true;
    }

    pub fn is_halting(&self) -> bool {
        self.halt.is_some()
    }

    pub fn take_halt(&mut self) -> Option<Halt> {
        self.halt.take()
    }

    /// Ends the process of the calling host, which is not a program.
    pub fn exit_host(&self, status: Option<i32>) -> Result {
        Err(Stop::Halt(Box::new(Halt::Exited(self.host, status))))
    }

    /// The host of the calling thread.
    #[inline]
    pub fn host(&self) -> Host {
        self.host
    }

    pub fn hosts(&self) -> std::ops::Range<Host> {
        0..self.hosts.len()
    }

    #[inline]
    pub fn machine(&self, host: Host) -> &Machine {
        &self.hosts[host]
    }

    pub fn machine_mut(&mut self, host: Host) -> &mut Machine {
        &mut self.hosts[host]
    }

    /// Reads the wall clock or the monotonic clock of a host.
    pub fn time(&self, host: Host, is_wall: bool) -> u64 {
        self.hosts[host].clock.read(is_wall, self.now)
    }

    pub fn wall_time(&self, host: Host) -> u64 {
        self.time(host, true)
    }

    pub fn add_host(&mut self, names: Vec<String>) -> Host {
        let (conditions, generation, entropy, exact_until, exact_timeouts) = Default::default();
        let clock = self.options.date.map(Clock::starting_at).unwrap_or_default();
        let (has_power, random, process) = (true, Random(0), DRIVER);
        self.hosts.push(Machine {
            names,
            has_power,
            generation,
            conditions,
            clock,
            random,
            entropy,
            exact_until,
            exact_timeouts,
            process,
        });
        self.hosts.len() - 1
    }

    /// Makes the driver start its next threads on a host.
    pub fn spawn_on(&mut self, host: Host) {
        (self.spawns_on, self.host) = (host, host);
    }

    /// Derives all further random choices from another seed.
    pub fn reseed(&mut self, seed: u64) {
        self.random = Random(seed);
        self.hosts().for_each(|host| self.seed_host(host));
    }

    fn seed_host(&mut self, host: Host) {
        let machine = &mut self.hosts[host];
        machine.random = self.random.at(host as u64).at(machine.generation);
        machine.entropy = machine.random.at(0).0;
    }

    /// Starts a host. Returns the process that the caller must add for it.
    pub fn power_on(&mut self, host: Host) -> Process {
        self.seed_host(host);
        let machine = &mut self.hosts[host];
        machine.has_power = true;
        let id = host + PROCESS_ID_STEP * (1 + machine.generation as usize);
        self.spawn_on(host);
        Process { id, host, ..Process::default() }
    }

    /// Returns whether the host's clock has changed.
    pub fn set_conditions(&mut self, host: Host, conditions: Conditions) -> bool {
        let machine = &mut self.hosts[host];
        let changes_clock = std::mem::replace(&mut machine.conditions, conditions).clock != conditions.clock;
        if changes_clock {
            let (percent, offset) = conditions.clock.unwrap_or((100, 0));
            machine.clock.adjust(self.now, percent, offset);
            self.wake_host(host);
        }
        changes_clock
    }

    /// Returns the number of the new process.
    pub fn add_process(&mut self, process: Process) -> usize {
        if process.real.is_none() {
            self.hosts[process.host].process = self.processes.len();
        }
        self.processes.push(process);
        self.processes.len() - 1
    }

    /// The number of the calling process, if it is a program.
    #[inline]
    pub fn program(&self) -> Option<usize> {
        self.program
    }

    /// The number of the calling process.
    pub fn caller(&self) -> usize {
        self.program.unwrap_or_else(|| self.hosts.get(self.host).map_or(DRIVER, |machine| machine.process))
    }

    pub fn process(&self, number: usize) -> &Process {
        &self.processes[number]
    }

    pub fn limits(&mut self, number: usize) -> &mut Limits {
        &mut self.processes[number].limits
    }

    /// The soft limit of the calling process.
    pub fn limit(&self, resource: u32) -> u64 {
        self.processes[self.caller()].limits.0[resource as usize][0]
    }

    /// The program on the calling host that has a process ID and has not ended.
    pub fn running_program(&self, id: usize) -> Option<usize> {
        self.processes.iter().rposition(|it| (it.host, it.id) == (self.host, id) && !it.threads.is_empty())
    }

    /// The process ID of the calling thread.
    pub fn own_id(&self) -> usize {
        self.processes[self.caller()].id
    }
}
