//! The state of the kernel and of its hosts.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::descriptors::{Descriptors, Id};
use super::disk::Disk;
use super::local::Binding;
use super::network::Packet;
use super::process::Process;
use super::programs::Programs;
use super::scheduler::Scheduler;
use super::signals::Actions;
use super::{Conditions, Event, Halt, Hold, Host, Link, Tracer};
use crate::ambient::split_mix;
use crate::clock::Clock;

/// Nanoseconds per second.
pub(super) const SECOND: u64 = 1_000_000_000;

/// Why a system call has no immediate result.
#[derive(Debug)]
pub(super) enum Stop {
    Errno(i32),
    /// The thread has been suspended. The call is executed again when it resumes.
    Retry,
    /// The call has this result, but other threads may run first.
    Yield(usize),
    /// The real kernel executes the call.
    Real,
    /// The thread calls the handler at an address with a signal, and the call then has a result.
    Signal(Box<(usize, i32, isize)>),
    Halt(Box<Halt>),
    Unsupported,
}

pub(super) type Result<T = usize> = std::result::Result<T, Stop>;

pub(super) fn errno<T>(code: i32) -> Result<T> {
    Err(Stop::Errno(code))
}

/// A seeded random number generator.
#[derive(Clone, Copy)]
pub(super) struct Random(pub u64);

impl Random {
    /// An independent generator for each `number`.
    pub fn at(self, number: u64) -> Self {
        Self(split_mix(&mut (self.0 ^ number)))
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(split_mix(&mut self.0)) * u128::from(bound)) >> 64) as u64
    }

    pub fn percent(&mut self, percent: u64) -> bool {
        percent > 0 && self.below(100) < percent
    }
}

pub(super) struct Machine {
    pub names: Vec<String>,
    pub address: Ipv4Addr,
    pub has_power: bool,
    /// The number of times that the host has been stopped.
    pub generation: u64,
    pub conditions: Conditions,
    pub clock: Clock,
    pub entropy: u64,
    /// The source of the host's scheduling and disk choices.
    pub random: Random,
    pub disk: Disk,
    /// Whether a full disk still accepts one short write.
    pub has_space_left: bool,
    /// The attributes of its threads in this process.
    pub process: Process,
    /// The last ID of a process or thread of its programs.
    pub last_id: usize,
    /// The last value that its programs have read with `rdtsc`.
    pub cycles: u64,
    /// The Unix socket that is bound to each name.
    pub bindings: BTreeMap<Binding, Id>,
    /// The sockets that are bound to each port of each protocol.
    pub ports: BTreeMap<(i32, u16), Vec<Id>>,
    pub last_ephemeral_port: u16,
    /// The link to each host.
    pub links: Vec<Link>,
    /// The last time at which the host sent a packet, and how many it sent then.
    pub burst: (u64, u64),
}

pub(super) struct State {
    pub now: u64,
    /// The time that the driver calls 0.
    pub origin: u64,
    /// The time at which the driver continues.
    pub limit: u64,
    pub halt: Option<Halt>,
    pub hosts: Vec<Machine>,
    pub scheduler: Scheduler,
    pub descriptors: Descriptors,
    pub programs: Programs,
    /// The TCP sockets whose segments or acknowledgments wait for a blocked link.
    pub unacknowledged: Vec<Id>,
    /// The active holds, with the packets that they have taken.
    pub holds: Vec<(Hold, Vec<Packet>)>,
    /// Whether the calling thread is suspended when its system call returns.
    pub preempts: bool,
    pub actions: Actions,
    /// The status with which a host has called `exit`.
    pub exit_status: Option<i32>,
    pub random: Random,
    addresses: u32,
    tracer: Tracer,
}

impl State {
    pub fn new(seed: u64, tracer: Tracer) -> Self {
        let (hosts, scheduler, descriptors, unacknowledged, actions) = Default::default();
        let mut state = Self {
            now: 0,
            origin: 0,
            limit: 0,
            halt: None,
            hosts,
            scheduler,
            descriptors,
            programs: Programs::default(),
            unacknowledged,
            holds: Vec::new(),
            preempts: false,
            actions,
            exit_status: None,
            random: Random(seed),
            addresses: 0,
            tracer,
        };
        state.add_standard_streams();
        state
    }

    pub fn trace(&mut self, event: Event<'_>) {
        if (self.tracer)(self.now - self.origin, event) {
            self.halt.get_or_insert(Halt::Interrupted);
        }
    }

    /// Reports a change of a host's disk.
    pub fn trace_change(&mut self, host: Host, operation: &'static str) {
        self.trace(Event::Changed(host, operation));
        self.preempts = self.halt.is_some() && self.machine().conditions.halts_at_change;
    }

    /// The host of the calling thread.
    pub fn machine(&mut self) -> &mut Machine {
        let host = self.host();
        &mut self.hosts[host]
    }

    pub fn wall_time(&self, host: Host) -> u64 {
        self.hosts[host].clock.wall(self.now)
    }

    pub fn add_host(&mut self, names: Vec<String>) -> Host {
        let host = self.hosts.len();
        self.hosts.push(Machine {
            names,
            address: Ipv4Addr::UNSPECIFIED,
            has_power: true,
            generation: 0,
            conditions: Conditions::default(),
            clock: Clock::default(),
            entropy: 0,
            random: Random(0),
            disk: Disk::new(Clock::default().wall(self.now)),
            has_space_left: false,
            process: Process::new(host, 0),
            last_id: 1,
            cycles: 0,
            bindings: BTreeMap::new(),
            ports: BTreeMap::new(),
            last_ephemeral_port: 0,
            links: Vec::new(),
            burst: (0, 0),
        });
        self.hosts.iter_mut().for_each(|machine| machine.links.resize(host + 1, Link::default()));
        self.prepare_disk(host);
        self.change_address(host);
        host
    }

    pub fn change_address(&mut self, host: Host) {
        self.addresses += 1;
        self.hosts[host].address = Ipv4Addr::from(0x0a00_0000 + self.addresses);
        self.write_hosts_files();
    }

    /// Prepares a host for the thread that the driver starts next.
    pub fn power_on(&mut self, host: Host) {
        let machine = &mut self.hosts[host];
        machine.random = self.random.at(host as u64).at(machine.generation);
        (machine.entropy, machine.has_power) = (machine.random.at(0).0, true);
        machine.process = Process::new(host, self.descriptors.all.len());
        machine.bindings.clear();
        self.scheduler.spawns_on = host;
        self.release_stalled();
    }

    pub fn stop(&mut self, host: Host, loses_power: bool) {
        self.end_threads(host);
        self.discard_programs(host);
        self.close_all(host, loses_power);
        let machine = &mut self.hosts[host];
        machine.generation += 1;
        machine.disk.files.iter_mut().for_each(|file| file.contents.unmap());
        machine.has_power &= !loses_power;
    }

    pub fn set_conditions(&mut self, host: Host, conditions: Conditions) {
        let machine = &mut self.hosts[host];
        let before = std::mem::replace(&mut machine.conditions, conditions);
        machine.has_space_left |= conditions.is_disk_full && !before.is_disk_full;
        if before.clock != conditions.clock {
            let (percent, offset) = conditions.clock.unwrap_or((100, 0));
            machine.clock.adjust(self.now, percent, offset);
            self.wake_sleepers(host);
            self.reset_alarms(host);
        }
    }
}
