//! A *wire* carries one stream from its sender to its receiver, and holds its in-flight messages and its
//! termination state.
//!
//! Invariants: messages are sorted by arrival time; `bytes` is their total size; a message is either in
//! flight or has exactly one final outcome; and each end is notified of a break at most once.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use eraft_env::link::Route;
use madsim::time::TimeHandle;

use super::event::name;
use crate::timing::Alarm;

/// The maximum number of in-flight messages per stream. At the limit the sender's stream is not polled, as if
/// the socket buffer were full.
pub const IN_FLIGHT_FRAMES_MAX: usize = 64;

/// An in-flight message.
#[derive(Debug)]
pub(super) struct Flying {
    pub(super) due: Duration,
    /// When a slow link has transmitted it; until then it waits at its sender.
    pub(super) departs: Duration,
    pub(super) sent_at: Duration,
    pub(super) ordinal: u64,
    pub(super) copy: bool,
    /// Whether it is the first message of its stream: the stream breaks without it.
    pub(super) first: bool,
    pub(super) bytes: Bytes,
}

impl Flying {
    /// Which message it is: when it was sent, and its number on its route.
    pub(super) fn name(&self) -> (Duration, u64) {
        (self.sent_at, self.ordinal)
    }
}

/// How a stream breaks, and when each end learns of it.
#[derive(Clone, Debug)]
pub(super) struct Break {
    pub(super) at: Duration,
    pub(super) reason: String,
    pub(super) kind: BreakKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BreakKind {
    /// The notice travels over the link, which may be cut.
    Told,
    /// Neither end is notified; each has to time out.
    Silent,
    /// Each end times out, unless the partition heals first.
    UnlessHealed,
    /// One host has lost power. The other end times out, unless its packets reach that host after a reboot.
    UnlessRebooted,
}

/// One end of a stream: the task that waits there, and whether the end still exists.
#[derive(Debug, Default)]
pub(super) struct End {
    pub(super) waker: Option<Waker>,
    alarm: Alarm,
    pub(super) gone: bool,
    /// Whether this end was told of the break.
    pub(super) told: bool,
}

impl End {
    pub(super) fn wait(&mut self, waker: &Waker) {
        match &self.waker {
            Some(old) if old.will_wake(waker) => {}
            _ => self.waker = Some(waker.clone()),
        }
    }

    pub(super) fn wake_at(&mut self, time: &TimeHandle, due: Duration) {
        if let Some(waker) = &self.waker {
            self.alarm.arm(time, due, waker);
        }
    }

    pub(super) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

/// A slow link gets another speed.
#[derive(Clone, Copy, Debug)]
pub(super) struct SpeedChange {
    pub(super) now: Duration,
    /// Bytes a second up to now.
    pub(super) before: u64,
    /// Bytes a second from now on; `None` is no limit.
    pub(super) after: Option<u64>,
}

impl SpeedChange {
    /// When something departs that was to do so at `planned`. Up to then the link is busy, so what it still has to
    /// carry is proportional to the time that is left.
    pub(super) fn departure(self, planned: Duration) -> Duration {
        let Some(left) = planned.checked_sub(self.now) else { return planned };
        let nanos = self
            .after
            .map_or(0, |after| left.as_nanos() * u128::from(self.before.max(1)) / u128::from(after.max(1)));
        self.now + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// A stream.
#[derive(Debug)]
pub(super) struct Wire {
    pub(super) route: Route,
    /// Its place in the table of links.
    pub(super) link: usize,
    /// Its number on its link.
    pub(super) number: u64,
    pub(super) opened_at: Duration,
    pub(super) flying: VecDeque<Flying>,
    pub(super) bytes: usize,
    /// The earliest arrival of the next message in order.
    pub(super) order_due: Duration,
    /// The greatest number that has arrived.
    pub(super) arrived: u64,
    pub(super) begun: bool,
    /// Whether its first message was to be lost and was spared. If it stays the only message, it is lost after all.
    pub(super) spared: bool,
    /// Whether its way is cut.
    pub(super) cut: bool,
    /// While the cut keeps its messages, the longest pause between two retransmissions.
    pub(super) held: Option<Duration>,
    /// When it sent the first message that a host without power has left unacknowledged.
    pub(super) unacknowledged_since: Option<Duration>,
    /// Whether the sender waits for room.
    pub(super) blocked: bool,
    /// When the sender finished; the receiver learns of it after the last message.
    pub(super) ended: Option<Duration>,
    pub(super) broken: Option<Break>,
    pub(super) sender: End,
    pub(super) receiver: End,
    /// Whether the receiver has opened the stream.
    pub(super) bound: bool,
}

impl Wire {
    pub(super) fn new(route: Route, link: usize, number: u64, opened_at: Duration) -> Self {
        Self {
            route,
            link,
            number,
            opened_at,
            flying: VecDeque::new(),
            bytes: 0,
            order_due: Duration::ZERO,
            arrived: 0,
            begun: false,
            spared: false,
            cut: false,
            held: None,
            unacknowledged_since: None,
            blocked: false,
            ended: None,
            broken: None,
            sender: End::default(),
            receiver: End::default(),
            bound: false,
        }
    }

    /// Whether a socket buffer of `buffer_bytes` is full. A message larger than the buffer is sent alone.
    pub(super) fn is_full(&self, buffer_bytes: usize) -> bool {
        self.flying.len() >= IN_FLIGHT_FRAMES_MAX || self.bytes >= buffer_bytes
    }

    /// Puts a message among those in flight, behind those due at the same time.
    pub(super) fn launch(&mut self, message: Flying) {
        self.bytes += message.bytes.len();
        let place = self.flying.partition_point(|other| other.due <= message.due);
        self.flying.insert(place, message);
    }

    /// Takes out the next message that has arrived.
    pub(super) fn land(&mut self, now: Duration) -> Option<Flying> {
        if self.flying.front()?.due > now {
            return None;
        }
        let message = self.flying.pop_front()?;
        self.bytes -= message.bytes.len();
        Some(message)
    }

    /// Changes the speed of the slow link: waiting messages get new times and keep their order. An end or break that was due
    /// with the last arrival moves with it; one that was due later never comes before it.
    pub(super) fn depart(&mut self, change: SpeedChange) {
        let planned = self.last_due();
        let order_due = std::mem::take(&mut self.order_due);
        let mut last = Duration::ZERO;
        for message in &mut self.flying {
            let departs = change.departure(message.departs);
            let due = (message.due + departs - message.departs).max(last);
            if message.due == order_due {
                self.order_due = due;
            }
            (message.departs, message.due, last) = (departs, due, due);
        }
        let moments = self.ended.iter_mut().chain(self.broken.iter_mut().map(|broken| &mut broken.at));
        for at in moments.filter(|at| **at >= planned) {
            *at = if *at == planned { last } else { (*at).max(last) };
        }
    }

    /// Lets nothing arrive before `at`, neither a message nor the end of the stream.
    pub(super) fn postpone(&mut self, at: Duration) {
        let notice =
            self.broken.as_mut().filter(|broken| broken.kind == BreakKind::Told).map(|broken| &mut broken.at);
        let arrivals = self.flying.iter_mut().map(|message| &mut message.due);
        arrivals
            .chain([&mut self.order_due])
            .chain(&mut self.ended)
            .chain(notice)
            .for_each(|due| *due = at.max(*due));
    }

    /// Takes out every message that has not arrived yet.
    pub(super) fn drop_after(&mut self, now: Duration) -> VecDeque<Flying> {
        let arrived = self.flying.partition_point(|message| message.due <= now);
        let dropped = self.flying.split_off(arrived);
        self.bytes -= dropped.iter().map(|message| message.bytes.len()).sum::<usize>();
        dropped
    }

    /// The arrival of the last message in flight.
    pub(super) fn last_due(&self) -> Duration {
        self.flying.back().map_or(Duration::ZERO, |message| message.due)
    }

    /// Whether nothing more can pass.
    pub(super) fn is_broken(&self) -> bool {
        self.broken.as_ref().is_some_and(|broken| broken.kind != BreakKind::UnlessHealed)
    }

    /// Breaks the stream without a notification between its ends. Each end detects the break at time `at`.
    pub(super) fn break_at(&mut self, at: Duration, why: &str) {
        let reason = format!("{} -> {}: {why}", name(self.route.from), name(self.route.to));
        self.broken = Some(Break { at, reason, kind: BreakKind::Silent });
        self.wake_both();
    }

    pub(super) fn wake_both(&mut self) {
        self.sender.wake();
        self.receiver.wake();
    }
}
