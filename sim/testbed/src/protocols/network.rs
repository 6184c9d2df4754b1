//! The network of sans-IO nodes: decides when each message arrives, and whether it does.

use crate::description::config::Network;
use crate::execution::faults::Link;
use crate::rng::Rng;

/// A message in flight. Nodes are named by their positions in the plan.
#[derive(Clone)]
pub(super) struct Envelope<M> {
    pub from: usize,
    pub to: usize,
    pub message: M,
    pub sent: u64,
    /// The description.
    pub text: String,
    /// The connection on which it was sent.
    pub session: u64,
}

/// One direction between two nodes.
struct Channel<M> {
    link: Link,
    /// For streams: whether the connection is open, and how often it has been closed.
    is_open: bool,
    session: u64,
    /// For streams: the arrival time of the last message, and the messages that wait for a blocked link.
    last_arrival: u64,
    stalled: Vec<Envelope<M>>,
    /// The last time at which a message was sent, and how many were sent at that time.
    burst: (u64, u64),
}

pub(super) struct Channels<M> {
    kind: Network,
    nodes: usize,
    channels: Vec<Channel<M>>,
    /// The messages that holds have taken, each with the position of its fault.
    held: Vec<(usize, Envelope<M>)>,
    rng: Rng,
}

/// The maximum number of copies that one hold keeps.
const COPIES_MAX: usize = 64;

/// The fate of a message that is sent.
pub(super) enum Route {
    /// It arrives at this time, and perhaps a second time.
    Arrives(u64, Option<u64>),
    Lost(&'static str),
}

impl<M: Clone> Channels<M> {
    pub fn new(kind: Network, nodes: usize, seed: u64) -> Self {
        let channel = |_| Channel {
            link: Link::default(),
            is_open: true,
            session: 0,
            last_arrival: 0,
            stalled: Vec::new(),
            burst: (0, 0),
        };
        Self {
            kind,
            nodes,
            channels: (0..nodes * nodes).map(channel).collect(),
            held: Vec::new(),
            rng: Rng::new(seed, "network"),
        }
    }

    fn channel(&mut self, from: usize, to: usize) -> &mut Channel<M> {
        &mut self.channels[from * self.nodes + to]
    }

    /// Updates the condition of a link. Returns whether its connection has opened again, and the stalled messages that must
    /// now be delivered or dropped.
    pub fn update(
        &mut self,
        from: usize,
        to: usize,
        link: Link,
        are_up: [bool; 2],
    ) -> (bool, Vec<Envelope<M>>) {
        let is_open =
            self.kind == Network::Datagrams || (are_up == [true; 2] && !link.is_cut && !link.is_reset);
        let channel = self.channel(from, to);
        let was_open = std::mem::replace(&mut channel.is_open, is_open);
        channel.link = link;
        // If only the sender is down, its last messages can still arrive until it connects again.
        let is_draining = are_up == [false, true] && !link.is_blocked && !link.is_reset;
        if (!is_open && !is_draining) || (is_open && !was_open) {
            (channel.session, channel.last_arrival) = (channel.session + 1, 0);
        }
        let released =
            if link.is_blocked && is_open { Vec::new() } else { std::mem::take(&mut channel.stalled) };
        (is_open && !was_open, released)
    }

    /// Routes a message that is sent now. Also returns the connection that carries it.
    pub fn route(&mut self, now: u64, from: usize, to: usize) -> (Route, u64) {
        let (kind, number) = (self.kind, from * self.nodes + to);
        let channel = &mut self.channels[number];
        channel.burst = (now, if channel.burst.0 == now { channel.burst.1 + 1 } else { 0 });
        // The choices depend on the time, not on earlier messages, so removing a fault changes few of them.
        let mut rng = self.rng.at(now).at((number as u64) << 32 | channel.burst.1);
        let link = channel.link;
        let arrival = now + link.latency.0 + rng.below(link.latency.1);
        let route = match kind {
            Network::Streams if !channel.is_open => Route::Lost("broken"),
            Network::Streams => {
                channel.last_arrival = channel.last_arrival.max(arrival);
                Route::Arrives(channel.last_arrival, None)
            }
            Network::Datagrams if link.is_blocked => Route::Lost("cut"),
            Network::Datagrams if rng.percent(link.loss_percent) => Route::Lost("lost"),
            Network::Datagrams => {
                let again = rng.percent(link.duplicate_percent);
                Route::Arrives(arrival, again.then(|| arrival + rng.below(20 * link.latency.1)))
            }
        };
        (route, channel.session)
    }

    /// Returns a message that has arrived, unless it is held. `holds` are the positions of the holds that select it, and
    /// whether they take a copy. On a stream, it also waits behind an earlier message that is held.
    pub fn hold(
        &mut self,
        envelope: Envelope<M>,
        holds: impl Iterator<Item = (usize, bool)>,
    ) -> Option<Envelope<M>> {
        let connection = |it: &Envelope<M>| (it.from, it.to, it.session);
        let mut ahead = self.held.iter().filter(|(_, it)| connection(it) == connection(&envelope));
        let ahead =
            if self.kind == Network::Streams { ahead.next().map(|(place, _)| (*place, false)) } else { None };
        for (place, takes_copy) in ahead.into_iter().chain(holds) {
            if !takes_copy {
                self.held.push((place, envelope));
                return None;
            } else if self.kind == Network::Datagrams
                && self.held.iter().filter(|it| it.0 == place).count() < COPIES_MAX
            {
                self.held.push((place, envelope.clone()));
            }
        }
        Some(envelope)
    }

    /// Returns the messages of a hold, oldest first.
    pub fn release(&mut self, place: usize) -> Vec<Envelope<M>> {
        self.held.extract_if(.., |it| it.0 == place).map(|(_, envelope)| envelope).collect()
    }

    /// Whether the connection that carries a message has been closed.
    pub fn is_broken(&mut self, envelope: &Envelope<M>) -> bool {
        self.channel(envelope.from, envelope.to).session != envelope.session
    }

    /// Returns a message that can be delivered, or keeps it until its stream is no longer blocked.
    pub fn pass(&mut self, envelope: Envelope<M>) -> Option<Envelope<M>> {
        let is_stream = self.kind == Network::Streams;
        let channel = self.channel(envelope.from, envelope.to);
        if is_stream && channel.link.is_blocked && channel.session == envelope.session {
            channel.stalled.push(envelope);
            return None;
        }
        Some(envelope)
    }
}
