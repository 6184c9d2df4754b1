//! The network's shared state (parties, links and partitions) and the fault operations on it.
//!
//! [`super::traffic`] moves messages, while the functions here change the network's conditions. Each change
//! visits the open streams in order of their numbers, drops messages that can no longer arrive, and wakes the
//! waiting ends.

use std::collections::BTreeMap;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use eraft_env::link::{Channel, Party, Route};
use eraft_env::random::Draws;
use madsim::time::TimeHandle;
use xxhash_rust::xxh3::xxh3_64;

use super::calls::Calls;
use super::config::{LinkConfig, NetConfig};
use super::decisions::Decisions;
use super::event::{MessageEvent, NetCounters, Outcome, Sink, name};
use super::holds::Holds;
use super::outage::{Cut, backoff_max, cut_wire, drop_unsent, heal_wire, is_orphaned, until_retransmission};
use super::wire::{Break, BreakKind, SpeedChange, Wire};
use super::wires::{WireId, Wires};
use crate::timing::Spread;

/// Streams that no receiver ever took up are forgotten after this time.
const UNBOUND_KEPT: Duration = Duration::from_secs(60);

/// Such streams are looked for once per this many new streams.
const SWEEP_EVERY: u64 = 64;

/// How a party ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Death {
    /// The process alone died: its operating system resets the connections.
    Process,
    /// The machine lost power: it answers nothing.
    Power,
}

/// Whether a party is dead or paused.
#[derive(Debug, Default)]
struct Condition {
    dead: Option<Death>,
    paused: bool,
    /// Whether this pause has delayed anything, so that it counts as delivered.
    pause_met: bool,
    gates: Vec<Waker>,
}

/// The settings and counters of one route, from which its draws follow.
pub(super) struct Link {
    route: Route,
    pub(super) number: u64,
    pub(super) config: LinkConfig,
    pub(super) messages: u64,
    pub(super) connects: u64,
    pub(super) probes: u64,
    streams: u64,
}

impl Link {
    /// The name of this link's draws about messages.
    pub(super) fn site(&self) -> &'static str {
        match self.route.channel {
            Channel::Peer => "peer message",
            Channel::Snapshot => "snapshot message",
            Channel::Client => "client message",
        }
    }

    /// Draws how long the end of stream `number` goes unnoticed.
    pub(super) fn notice(&self, draws: &Draws, number: u64, spread: Spread) -> Duration {
        let site = match self.route.channel {
            Channel::Peer => "peer notice",
            Channel::Snapshot => "snapshot notice",
            Channel::Client => "client notice",
        };
        spread.sample(&mut draws.draw(site, self.number, number))
    }

    /// The name of this link's draws about connecting.
    pub(super) fn connect_site(&self) -> &'static str {
        match self.route.channel {
            Channel::Peer => "peer connect",
            Channel::Snapshot => "snapshot connect",
            Channel::Client => "client connect",
        }
    }
}

/// Counts and the record of messages.
#[derive(Default)]
pub(super) struct NetLedger {
    pub(super) counters: NetCounters,
    pub(super) sent_bytes: u64,
    pub(super) sink: Option<Sink>,
}

impl NetLedger {
    pub(super) fn record(
        &mut self,
        at: Duration,
        route: Route,
        (sent_at, ordinal): (Duration, u64),
        frame: &Bytes,
        outcome: Outcome,
    ) {
        let counter = match outcome {
            Outcome::Delivered => &mut self.counters.delivered,
            Outcome::Duplicated => &mut self.counters.duplicated,
            Outcome::Lost => &mut self.counters.lost,
            Outcome::Cut => &mut self.counters.cut,
            Outcome::Broken => &mut self.counters.broken,
        };
        *counter += 1;
        if let Some(sink) = &mut self.sink {
            let (hash, bytes) = (xxh3_64(frame), frame.len());
            sink(&MessageEvent { at, sent_at, route, ordinal, hash, bytes, outcome }, frame);
        }
    }
}

/// The network.
pub(super) struct State {
    pub(super) time: TimeHandle,
    pub(super) draws: Draws,
    pub(super) config: NetConfig,
    pub(super) ledger: NetLedger,
    pub(super) decisions: Decisions,
    pub(super) holds: Holds,
    pub(super) calls: Calls,
    pub(super) links: Vec<Link>,
    pub(super) wires: Wires,
    /// The time at which each throttled link finishes transmitting its backlog.
    pub(super) busy_until: BTreeMap<(Party, Party), Duration>,
    link_places: BTreeMap<Route, usize>,
    link_configs: BTreeMap<(Party, Party), LinkConfig>,
    partitions: BTreeMap<String, Cut>,
    /// The pairs of parties that refuse each other's connections, by the name of the fault.
    refusals: BTreeMap<String, [Party; 2]>,
    conditions: BTreeMap<Party, Condition>,
}

impl State {
    pub(super) fn new(seed: u64, config: NetConfig, time: TimeHandle) -> Self {
        Self {
            time,
            draws: crate::reseed::draws(seed, "net"),
            config,
            ledger: NetLedger::default(),
            decisions: Decisions::default(),
            holds: Holds::default(),
            calls: Calls::default(),
            links: Vec::new(),
            wires: Wires::default(),
            busy_until: BTreeMap::new(),
            link_places: BTreeMap::new(),
            link_configs: BTreeMap::new(),
            partitions: BTreeMap::new(),
            refusals: BTreeMap::new(),
            conditions: BTreeMap::new(),
        }
    }

    /// The place of a route in the table of links.
    pub(super) fn link(&mut self, route: Route) -> usize {
        if let Some(place) = self.link_places.get(&route) {
            return *place;
        }
        let config = self.link_configs.get(&(route.from, route.to)).copied().unwrap_or(self.config.link);
        let mut key = [0; 18];
        for (half, party) in key.as_chunks_mut::<9>().0.iter_mut().zip([route.from, route.to]) {
            let (kind, number) = match party {
                Party::Node(node) => (0, node.0),
                Party::Client(client) => (1, client),
            };
            half[0] = kind;
            half[1..].copy_from_slice(&number.to_le_bytes());
        }
        let number = xxh3_64(&key);
        self.links.push(Link { route, number, config, messages: 0, connects: 0, probes: 0, streams: 0 });
        self.link_places.insert(route, self.links.len() - 1);
        self.links.len() - 1
    }

    /// A new stream.
    pub(super) fn open(&mut self, route: Route) -> WireId {
        let (place, now) = (self.link(route), self.time.elapsed());
        if (self.wires.opened() + 1).is_multiple_of(SWEEP_EVERY) {
            self.sweep(now);
        }
        self.links[place].streams += 1;
        let mut wire = Wire::new(route, place, self.links[place].streams, now);
        if let Some(backoff_max) = backoff_max(&self.partitions, route.from, route.to) {
            let link = &self.links[place];
            let silence = link.notice(&self.draws, wire.number, self.config.notice.silence);
            cut_wire(&mut wire, &mut self.ledger, backoff_max, now, now + silence);
        }
        self.wires.insert(wire)
    }

    fn sweep(&mut self, now: Duration) {
        let ledger = &mut self.ledger;
        self.wires.retain(|wire| {
            let kept = wire.bound || !wire.sender.gone || now < wire.opened_at + UNBOUND_KEPT;
            if !kept {
                drop_all(wire, ledger, now);
            }
            kept
        });
    }

    pub(super) fn is_cut(&self, from: Party, to: Party) -> bool {
        backoff_max(&self.partitions, from, to).is_some()
    }

    pub(super) fn is_refusing(&self, one: Party, other: Party) -> bool {
        self.refusals.values().any(|ends| *ends == [one, other] || *ends == [other, one])
    }

    /// Starts or (with `None`) ends the refusal of that name.
    pub(super) fn set_refusal(&mut self, name: &str, ends: Option<[Party; 2]>) {
        match ends {
            Some(ends) => self.refusals.insert(name.to_owned(), ends),
            None => self.refusals.remove(name),
        };
    }

    pub(super) fn death(&self, party: Party) -> Option<Death> {
        self.conditions.get(&party)?.dead
    }

    pub(super) fn is_paused(&self, party: Party) -> bool {
        self.conditions.get(&party).is_some_and(|condition| condition.paused)
    }

    /// Whether `party` is paused. Called by an operation that has to wait then, so the pause counts as delivered.
    pub(super) fn meets_pause(&mut self, party: Party) -> bool {
        match self.conditions.get_mut(&party) {
            Some(condition) if condition.paused => {
                let met = std::mem::replace(&mut condition.pause_met, true);
                let counters = &mut self.ledger.counters;
                let pauses = match party {
                    Party::Node(_) => &mut counters.pauses,
                    Party::Client(_) => &mut counters.client_pauses,
                };
                *pauses += u64::from(!met);
                true
            }
            _ => false,
        }
    }

    /// Wakes `waker` when `party` resumes.
    pub(super) fn wait_at_gate(&mut self, party: Party, waker: &Waker) {
        let gates = &mut self.conditions.entry(party).or_default().gates;
        if !gates.iter().any(|other| other.will_wake(waker)) {
            gates.push(waker.clone());
        }
    }

    pub(super) fn set_link(&mut self, from: Party, to: Party, config: Option<LinkConfig>) {
        match config {
            Some(config) => self.link_configs.insert((from, to), config),
            None => self.link_configs.remove(&(from, to)),
        };
        self.configure_links(Some((from, to)));
    }

    pub(super) fn set_links(&mut self, config: LinkConfig) {
        self.config.link = config;
        self.configure_links(None);
    }

    /// Applies new settings to one direction of a link, or to all links for `None`. Messages queued on a
    /// throttled link continue at the new speed.
    fn configure_links(&mut self, only: Option<(Party, Party)>) {
        let now = self.time.elapsed();
        // The links of all channels between two parties share one way, and so how long it is busy.
        let mut changed = BTreeMap::new();
        for (place, link) in self.links.iter_mut().enumerate() {
            let key = (link.route.from, link.route.to);
            if only.is_some_and(|only| only != key) {
                continue;
            }
            let config = self.link_configs.get(&key).copied().unwrap_or(self.config.link);
            let before = std::mem::replace(&mut link.config, config).bytes_per_second;
            let Some(before) = before.filter(|_| before != config.bytes_per_second) else { continue };
            let change = SpeedChange { now, before, after: config.bytes_per_second };
            changed.insert(key, change);
            for wire in self.wires.values_mut().filter(|wire| wire.link == place) {
                wire.depart(change);
                wire.wake_both();
            }
        }
        for (key, change) in changed {
            if let Some(busy_until) = self.busy_until.get_mut(&key) {
                *busy_until = change.departure(*busy_until);
            }
        }
    }

    /// Makes, replaces or (with `None`) heals the partition of that name.
    pub(super) fn set_partition(&mut self, name: &str, partition: Option<Cut>) {
        match partition {
            Some(partition) => self.partitions.insert(name.to_owned(), partition),
            None => self.partitions.remove(name),
        };
        self.partitions_changed();
    }

    pub(super) fn heal_partitions(&mut self) {
        self.partitions.clear();
        self.partitions_changed();
    }

    fn partitions_changed(&mut self) {
        let now = self.time.elapsed();
        for wire in self.wires.values_mut() {
            match backoff_max(&self.partitions, wire.route.from, wire.route.to) {
                Some(backoff_max) if !wire.cut => {
                    let silence =
                        self.links[wire.link].notice(&self.draws, wire.number, self.config.notice.silence);
                    cut_wire(wire, &mut self.ledger, backoff_max, now, now + silence);
                }
                None if wire.cut => heal_wire(wire, now),
                _ => {}
            }
            // Both ends are woken, because the way back may have changed, too.
            wire.wake_both();
        }
    }

    /// Immediately resets the open streams between two parties, in both directions.
    pub(super) fn reset(&mut self, one: Party, other: Party) {
        let now = self.time.elapsed();
        for wire in between(&mut self.wires, one, other) {
            drop_all(wire, &mut self.ledger, now);
            self.ledger.counters.resets += u64::from(!wire.is_broken());
            wire.break_at(now, "connection reset");
        }
    }

    /// Lets no more messages pass on the open streams between two parties. Each end only notices when its kernel gives
    /// up.
    pub(super) fn forget(&mut self, one: Party, other: Party) {
        let now = self.time.elapsed();
        for wire in between(&mut self.wires, one, other).filter(|wire| !wire.is_broken()) {
            drop_all(wire, &mut self.ledger, now);
            self.ledger.counters.forgotten += 1;
            let link = &self.links[wire.link];
            let silence = link.notice(&self.draws, wire.number, self.config.notice.silence);
            wire.break_at(now + silence, "no answer");
        }
    }

    pub(super) fn pause(&mut self, party: Party) {
        let condition = self.conditions.entry(party).or_default();
        if !condition.paused {
            (condition.paused, condition.pause_met) = (true, false);
        }
    }

    pub(super) fn resume(&mut self, party: Party) {
        let Some(condition) = self.conditions.get_mut(&party) else { return };
        condition.paused = false;
        std::mem::take(&mut condition.gates).into_iter().for_each(Waker::wake);
        for wire in self.wires.values_mut() {
            if wire.route.from == party || wire.route.to == party {
                wire.wake_both();
            }
        }
    }

    /// Crashes `party`. Messages in flight to it are dropped, and at a power loss also the last ones that it has sent.
    pub(super) fn die(&mut self, party: Party, death: Death) {
        self.resume(party);
        self.conditions.entry(party).or_default().dead = Some(death);
        let now = self.time.elapsed();
        let (notice, kind) = match death {
            Death::Process => (self.config.notice.process_death, BreakKind::Told),
            Death::Power => (self.config.notice.silence, BreakKind::UnlessRebooted),
        };
        for wire in self.wires.values_mut() {
            let Route { from, to, .. } = wire.route;
            if from != party && to != party {
                continue;
            }
            if to == party {
                wire.unacknowledged_since =
                    wire.flying.back().filter(|last| last.due > now).map(|last| last.sent_at);
                drop_all(wire, &mut self.ledger, now);
            } else if death == Death::Power {
                let mut draw = self.draws.draw("unsent", self.links[wire.link].number, wire.number);
                drop_unsent(wire, &mut self.ledger, now, &mut draw);
            }
            if wire.ended.is_none() && !wire.is_broken() {
                let link = &self.links[wire.link];
                let at = wire.last_due().max(now + link.notice(&self.draws, wire.number, notice));
                let reason = format!("{} -> {}: {} is gone", name(from), name(to), name(party));
                wire.broken = Some(Break { at, reason, kind });
                self.ledger.counters.deaths += 1;
            }
            wire.wake_both();
        }
    }

    pub(super) fn revive(&mut self, party: Party) {
        self.conditions.entry(party).or_default().dead = None;
        let now = self.time.elapsed();
        let retransmission = |wire: &Wire| {
            let since = wire.unacknowledged_since.filter(|_| wire.route.to == party && is_orphaned(wire))?;
            Some((wire.route, now + until_retransmission(since, now)))
        };
        for (route, at) in Vec::from_iter(self.wires.values().filter_map(retransmission)) {
            self.reset_orphans(route, at);
        }
    }

    /// A packet on `route` is sent at `at` to a host that has forgotten the connection in a power loss, and answers with a reset.
    pub(super) fn reset_orphans(&mut self, route: Route, at: Duration) {
        let is_affected = |wire: &&mut Wire| wire.route.channel == route.channel && is_orphaned(wire);
        for wire in between(&mut self.wires, route.from, route.to).filter(is_affected) {
            let at = at + 2 * self.links[wire.link].config.latency.min;
            let reason = format!("{} -> {}: connection reset", name(wire.route.from), name(wire.route.to));
            wire.broken.take_if(|broken| at < broken.at);
            wire.broken.get_or_insert(Break { at, reason, kind: BreakKind::Told });
            wire.wake_both();
        }
    }
}

/// The streams between two parties, in both directions.
fn between(wires: &mut Wires, one: Party, other: Party) -> impl Iterator<Item = &mut Wire> {
    let ends = [(one, other), (other, one)];
    wires.values_mut().filter(move |wire| ends.contains(&(wire.route.from, wire.route.to)))
}

/// Drops everything in flight on `wire`.
pub(super) fn drop_all(wire: &mut Wire, ledger: &mut NetLedger, now: Duration) {
    wire.bytes = 0;
    for message in std::mem::take(&mut wire.flying) {
        ledger.record(now, wire.route, message.name(), &message.bytes, Outcome::Broken);
    }
}
