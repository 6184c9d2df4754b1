//! The path of a message from its sender, through the link, to its receiver.
//!
//! Latency is applied after the send, so, as on a real network, a message arrives even if its sender's process
//! crashes right after sending it. Each message's random choices are keyed by its link and its sequence number on
//! that link. The same values are always sampled in the same order, so no setting changes the choices for
//! another message.

use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use eraft_env::link::{Channel, Party, Route};
use eraft_env::random::Draw;
use eraft_sim_plan::scenario::fault::{CallFailure, Effect};

use super::config::LinkConfig;
use super::event::{Outcome, name};
use super::outage::is_orphaned;
use super::state::{Death, State, drop_all};
use super::wire::{Break, BreakKind, Flying, Wire};
use super::wires::WireId;

/// What the sender's side of a stream has to do.
pub(super) enum Turn {
    /// Take the next message from the stream.
    Poll,
    /// Wait; the waker is kept.
    Wait,
    /// The stream has broken.
    Fail(String),
    /// The stream has ended.
    End,
}

/// What the receiver's side of a stream gets.
pub(super) enum Taken {
    Frame(Bytes),
    /// Wait; the waker is kept.
    Wait,
    Fail(String),
    End,
}

/// What an attempt to connect will meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    Open,
    Refused,
    Silent,
}

/// One message's draws.
struct Fate {
    flight: Duration,
    lost: bool,
    twice: bool,
    late: bool,
    overtaken: bool,
    extra: Duration,
    copy_extra: Duration,
}

impl Fate {
    fn draw(config: &LinkConfig, mut draw: Draw) -> Self {
        let mut fate = Self {
            flight: config.latency.sample(&mut draw),
            lost: draw.chance(config.loss),
            twice: draw.chance(config.duplicate),
            late: draw.chance(config.delay),
            overtaken: draw.chance(config.reorder),
            extra: Duration::ZERO,
            copy_extra: Duration::ZERO,
        };
        // These are the last values of the draw, so it does not matter that they are seldom drawn.
        if fate.twice || fate.late || fate.overtaken {
            fate.extra = config.extra.sample(&mut draw);
            fate.copy_extra = config.extra.sample(&mut draw);
        }
        fate
    }

    /// Overrides a random choice with the effect of a decision.
    fn impose(&mut self, effect: Effect) {
        match effect {
            Effect::Lose => self.lost = true,
            Effect::Duplicate { delay_ms } => {
                (self.twice, self.copy_extra) = (true, Duration::from_millis(delay_ms))
            }
            Effect::Reorder { delay_ms } => {
                (self.overtaken, self.extra) = (true, Duration::from_millis(delay_ms))
            }
        }
    }
}

impl State {
    /// What the sender of stream `id` may do.
    pub(super) fn sender_turn(&mut self, id: WireId, waker: &Waker) -> Turn {
        let now = self.time.elapsed();
        let Some(route) = self.wires.get(id).map(|wire| wire.route) else { return Turn::End };
        let paused = self.meets_pause(route.from);
        let back_cut = self.is_cut(route.to, route.from);
        let Some(wire) = self.wires.get_mut(id) else { return Turn::End };
        wire.sender.wait(waker);
        if paused {
            return Turn::Wait;
        }
        if let Some(broken) = &wire.broken {
            if broken.at <= now && !(broken.kind == BreakKind::Told && back_cut) {
                return if std::mem::replace(&mut wire.sender.told, true) {
                    Turn::End
                } else {
                    Turn::Fail(broken.reason.clone())
                };
            }
            if now < broken.at {
                wire.sender.wake_at(&self.time, broken.at);
            }
        }
        let buffer_bytes = self.links[wire.link].config.buffer_bytes;
        if wire.is_full(buffer_bytes) || (wire.route.channel == Channel::Snapshot && wire.is_broken()) {
            wire.blocked = true;
            return Turn::Wait;
        }
        Turn::Poll
    }

    /// Puts a message into stream `id`.
    pub(super) fn send(&mut self, id: WireId, frame: Bytes) {
        let now = self.time.elapsed();
        let Some(route) = self.wires.get(id).map(|wire| wire.route) else { return };
        let unreachable = self.death(route.to).is_some();
        // A client that waits for this reply does nothing else that would meet its pause.
        let receiver_paused = if matches!(route.to, Party::Client(_)) {
            self.meets_pause(route.to)
        } else {
            self.is_paused(route.to)
        };
        let Some(wire) = self.wires.get_mut(id) else { return };
        let link = &mut self.links[wire.link];
        link.messages += 1;
        let ordinal = link.messages;
        self.ledger.counters.sent += 1;
        self.ledger.sent_bytes += frame.len() as u64;
        if route.channel != Channel::Client {
            self.ledger.counters.peer_bytes += frame.len() as u64;
        }
        let first = !std::mem::replace(&mut wire.begun, true);
        let sequence = route.channel == Channel::Snapshot;
        if unreachable || wire.is_broken() || wire.receiver.gone {
            self.ledger.record(now, route, (now, ordinal), &frame, Outcome::Broken);
            if is_orphaned(wire) {
                wire.unacknowledged_since.get_or_insert(now);
                if !unreachable && !wire.cut {
                    self.reset_orphans(route, now);
                }
            }
            return;
        }
        if wire.cut && wire.held.is_none() {
            self.ledger.record(now, route, (now, ordinal), &frame, Outcome::Cut);
            if first {
                self.break_handshake(id, now);
            }
            return;
        }
        if let Some(failure) = self.calls.failure_of(route, &frame) {
            self.ledger.counters.failed_calls += 1;
            self.ledger.record(now, route, (now, ordinal), &frame, Outcome::Lost);
            if failure == CallFailure::Reset {
                drop_all(wire, &mut self.ledger, now);
                wire.break_at(now + link.config.latency.min, "connection reset");
            }
            return;
        }
        let mut fate = Fate::draw(&link.config, self.draws.draw(link.site(), link.number, ordinal));
        let decided = self.decisions.apply(now, route, first, &frame);
        decided.iter().for_each(|effect| fate.impose(*effect));
        if first && decided.contains(&Effect::Lose) {
            self.ledger.record(now, route, (now, ordinal), &frame, Outcome::Lost);
            self.break_handshake(id, now);
            return;
        }
        // A first message is never lost or reordered at random. Losing it amounts to a failed connection, which is
        // decided when the stream is opened.
        let exempt = first || sequence;
        wire.spared = fate.lost && first && route.channel == Channel::Client;
        if fate.lost && !exempt {
            self.decisions.log_effect(route, Effect::Lose);
            self.ledger.record(now, route, (now, ordinal), &frame, Outcome::Lost);
            return;
        }
        let counters = &mut self.ledger.counters;
        if let Some(topic) = self.holds.topic_of(route, first, &frame) {
            let draw = self.draws.draw("hold", link.number, ordinal);
            let bytes = frame.clone();
            let message = Flying {
                due: now,
                departs: now,
                sent_at: now,
                ordinal,
                copy: topic.is_request(),
                first: false,
                bytes,
            };
            if self.holds.keep(id, route, topic, message, draw) {
                counters.delayed += 1;
                if !topic.is_request() {
                    return;
                }
            }
        }
        let mut departs = now;
        if let Some(bytes_per_second) = link.config.bytes_per_second {
            let busy_until = self.busy_until.entry((route.from, route.to)).or_default();
            let nanos = (frame.len() as u64).saturating_mul(1_000_000_000) / bytes_per_second.max(1);
            departs = now.max(*busy_until) + Duration::from_nanos(nanos);
            *busy_until = departs;
            counters.slowed += 1;
        }
        let mut arrives = departs + fate.flight;
        if fate.late {
            arrives += fate.extra;
            counters.delayed += 1;
        }
        // Messages arrive in order, and a late message does not make the later ones late too: delays do not add up
        // along the stream.
        let mut due = wire.order_due.max(arrives);
        if fate.overtaken && !exempt {
            self.decisions.log_effect(route, Effect::Reorder { delay_ms: whole_ms(fate.extra) });
            due += fate.extra;
        } else {
            wire.order_due = due;
        }
        // A request is never duplicated: it would be answered twice, and the first answer may be a refusal while the
        // second copy is executed. No client's connection duplicates requests.
        if fate.twice && !exempt && route.channel != Channel::Client {
            self.ledger.record(now, route, (now, ordinal), &frame, Outcome::Duplicated);
            self.decisions.log_effect(route, Effect::Duplicate { delay_ms: whole_ms(fate.copy_extra) });
            let (bytes, due) = (frame.clone(), due + fate.copy_extra);
            wire.launch(Flying { due, departs, sent_at: now, ordinal, copy: true, first, bytes });
        }
        wire.launch(Flying { due, departs, sent_at: now, ordinal, copy: false, first, bytes: frame });
        if !receiver_paused && let Some(head) = wire.flying.front() {
            let due = head.due;
            wire.receiver.wake_at(&self.time, due);
        }
    }

    /// The next message of stream `id`, or why there is none.
    pub(super) fn take(&mut self, id: WireId, waker: &Waker) -> Taken {
        let now = self.time.elapsed();
        let Some(route) = self.wires.get(id).map(|wire| wire.route) else { return Taken::End };
        let paused = self.meets_pause(route.to);
        let Some(wire) = self.wires.get_mut(id) else { return Taken::End };
        if paused {
            wire.receiver.wait(waker);
            return Taken::Wait;
        }
        let held = wire.held.is_some();
        if !held && let Some(message) = wire.land(now) {
            let overtaken = !message.copy && message.ordinal < wire.arrived;
            self.ledger.counters.reordered += u64::from(overtaken);
            wire.arrived = wire.arrived.max(message.ordinal);
            if std::mem::take(&mut wire.blocked) {
                wire.sender.wake();
            }
            self.ledger.record(now, route, message.name(), &message.bytes, Outcome::Delivered);
            return Taken::Frame(message.bytes);
        }
        wire.receiver.wait(waker);
        let mut next = if held { None } else { wire.flying.front().map(|message| message.due) };
        if let Some(broken) =
            wire.broken.as_ref().filter(|broken| !(broken.kind == BreakKind::Told && wire.cut))
        {
            if broken.at <= now {
                return if std::mem::replace(&mut wire.receiver.told, true) {
                    Taken::End
                } else {
                    Taken::Fail(broken.reason.clone())
                };
            }
            next = next.into_iter().chain([broken.at]).min();
        }
        if let Some(ended) = wire.ended.filter(|_| !wire.cut) {
            if ended <= now && wire.flying.is_empty() {
                return Taken::End;
            }
            next = next.into_iter().chain([ended].into_iter().filter(|ended| *ended > now)).min();
        }
        if let Some(due) = next {
            wire.receiver.wake_at(&self.time, due);
        }
        Taken::Wait
    }

    /// Notes that the receiver has opened stream `id`. Returns false if there is no such stream any more.
    pub(super) fn bind(&mut self, id: WireId) -> bool {
        match self.wires.get_mut(id) {
            Some(wire) => {
                wire.bound = true;
                true
            }
            None => false,
        }
    }

    /// The sender has nothing more to send on stream `id`, or failed with a reason.
    pub(super) fn finish(&mut self, id: WireId, failed: Option<String>) {
        let now = self.time.elapsed();
        let Some(wire) = self.wires.get_mut(id) else { return };
        if wire.ended.is_some() || wire.is_broken() {
            return;
        }
        if failed.is_none() && wire.spared {
            self.lose_call(id, now);
            return;
        }
        let travels = self.links[wire.link].config.latency.min;
        let at = wire.last_due().max(wire.order_due).max(now + travels);
        match failed {
            None => wire.ended = Some(at),
            Some(reason) => wire.broken = Some(Break { at, reason, kind: BreakKind::Told }),
        }
        wire.receiver.wake_at(&self.time, at);
    }

    /// The sender's side of stream `id` is dropped.
    pub(super) fn leave_sender(&mut self, id: WireId) {
        let Some(wire) = self.wires.get_mut(id) else { return };
        wire.sender.gone = true;
        wire.sender.waker = None;
        if wire.receiver.gone {
            self.wires.remove(id);
        } else {
            let Route { from, to, .. } = wire.route;
            self.finish(id, Some(format!("{} -> {}: closed by the sender", name(from), name(to))));
        }
    }

    /// The receiver's side of stream `id` is dropped.
    pub(super) fn leave_receiver(&mut self, id: WireId) {
        let now = self.time.elapsed();
        let Some(wire) = self.wires.get_mut(id) else { return };
        wire.receiver.gone = true;
        wire.receiver.waker = None;
        drop_all(wire, &mut self.ledger, now);
        if wire.sender.gone {
            self.wires.remove(id);
            return;
        }
        if wire.ended.is_none() && !wire.is_broken() {
            let at = now + self.links[wire.link].config.latency.min;
            let reason =
                format!("{} -> {}: closed by the receiver", name(wire.route.from), name(wire.route.to));
            wire.broken = Some(Break { at, reason, kind: BreakKind::Told });
            wire.sender.wake_at(&self.time, at);
        }
    }

    /// What an attempt to connect along `route` meets.
    pub(super) fn reach(&self, route: Route) -> Reach {
        let Route { from, to, .. } = route;
        match self.death(to) {
            _ if self.is_cut(from, to) || self.is_cut(to, from) => Reach::Silent,
            _ if self.is_refusing(from, to) => Reach::Refused,
            None => Reach::Open,
            Some(Death::Process) => Reach::Refused,
            Some(Death::Power) => Reach::Silent,
        }
    }

    /// Draws how long an attempt to connect takes, there and back, and when it is given up.
    pub(super) fn connect_times(&mut self, route: Route) -> (Duration, Duration) {
        let place = self.link(route);
        let link = &mut self.links[place];
        link.connects += 1;
        let mut draw = self.draws.draw(link.connect_site(), link.number, link.connects);
        let latency = link.config.latency;
        let round_trip = latency.sample(&mut draw) + latency.sample(&mut draw);
        (round_trip, self.config.notice.connect_timeout.sample(&mut draw))
    }

    /// Samples the round trip of a connection attempt that only tests whether the port is open.
    pub(super) fn probe_time(&mut self, route: Route) -> Duration {
        let place = self.link(route);
        let link = &mut self.links[place];
        link.probes += 1;
        let mut draw = self.draws.draw("probe", link.number, link.probes);
        link.config.latency.sample(&mut draw) + link.config.latency.sample(&mut draw)
    }

    /// Counts an attempt to connect that failed.
    pub(super) fn connect_failed(&mut self, route: Route) {
        let cut = self.is_cut(route.from, route.to) || self.is_cut(route.to, route.from);
        let counters = &mut self.ledger.counters;
        *(if cut { &mut counters.connects_cut } else { &mut counters.connects_dead }) += 1;
    }

    fn break_handshake(&mut self, id: WireId, now: Duration) {
        let Some(wire) = self.wires.get_mut(id) else { return };
        let link = &self.links[wire.link];
        let silence = link.notice(&self.draws, wire.number, self.config.notice.silence);
        let reason = format!("{} -> {}: no answer", name(wire.route.from), name(wire.route.to));
        wire.broken = Some(Break { at: now + silence, reason, kind: BreakKind::Silent });
        arm_both(&self.time, wire, now + silence);
    }

    /// Loses the only message of stream `id`, a request or a reply. Neither end is told.
    fn lose_call(&mut self, id: WireId, now: Duration) {
        if let Some(wire) = self.wires.get_mut(id) {
            for message in wire.drop_after(now) {
                self.decisions.log_effect(wire.route, Effect::Lose);
                self.ledger.record(now, wire.route, message.name(), &message.bytes, Outcome::Lost);
            }
            self.break_handshake(id, now);
        }
    }

    /// The number of messages in flight.
    pub(super) fn in_flight(&self) -> usize {
        self.wires.values().map(|wire| wire.flying.len()).sum::<usize>() + self.holds.in_flight()
    }

    /// Open streams from or to `party`.
    pub(super) fn streams_of(&self, party: Party) -> usize {
        let touches = |wire: &&Wire| wire.route.from == party || wire.route.to == party;
        self.wires.values().filter(touches).count()
    }
}

/// Rounds to the nearest millisecond.
fn whole_ms(duration: Duration) -> u64 {
    u64::try_from((duration.as_micros() + 500) / 1_000).unwrap_or(u64::MAX)
}

fn arm_both(time: &madsim::time::TimeHandle, wire: &mut Wire, due: Duration) {
    wire.sender.wake_at(time, due);
    wire.receiver.wake_at(time, due);
}
