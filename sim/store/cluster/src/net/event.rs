//! Message outcomes, as counters and as per-message records for the trace.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use eraft_env::link::{Party, Route};
use eraft_sim_plan::scenario::places;

/// The outcome of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The message was delivered.
    Delivered,
    /// A duplicate of the message is in flight.
    Duplicated,
    /// The message was lost in transit.
    Lost,
    /// The message was dropped by a partition.
    Cut,
    /// The message's stream was broken, or its receiver was dead or had closed the stream.
    Broken,
}

/// The record of one message's outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageEvent {
    /// Simulated time since the start of the run.
    pub at: Duration,
    /// When it entered its stream.
    pub sent_at: Duration,
    /// Its sender, receiver and channel.
    pub route: Route,
    /// The message's 1-based sequence number on this route, across all streams.
    pub ordinal: u64,
    /// xxh3-64 of its bytes.
    pub hash: u64,
    /// Its length in bytes.
    pub bytes: usize,
    /// The outcome.
    pub outcome: Outcome,
}

impl Outcome {
    /// The outcome's display name.
    pub fn word(self) -> &'static str {
        match self {
            Outcome::Delivered => "delivered",
            Outcome::Duplicated => "duplicated",
            Outcome::Lost => "lost",
            Outcome::Cut => "cut",
            Outcome::Broken => "broken",
        }
    }
}

/// A callback that receives every message's record and bytes. It runs inside the network and must not call
/// back into it.
pub type Sink = Box<dyn FnMut(&MessageEvent, &Bytes) + Send>;

/// Selects one record for each message that a party has sent. A duplicate adds two more: one when the network makes it, and one with
/// its outcome.
#[derive(Default)]
pub(crate) struct Originals {
    /// The route and the ordinal of each duplicate in flight.
    duplicated: BTreeSet<(Route, u64)>,
}

impl Originals {
    /// Whether `message` is the selected record of its message.
    pub(crate) fn selects(&mut self, message: &MessageEvent) -> bool {
        let name = (message.route, message.ordinal);
        if message.outcome == Outcome::Duplicated {
            self.duplicated.insert(name);
            return false;
        }
        !self.duplicated.remove(&name)
    }
}

/// Message counts, and how often each fault actually affected traffic. At all times, `sent + duplicated ==
/// delivered + lost + cut + broken + in flight`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetCounters {
    /// Messages that entered a stream.
    pub sent: u64,
    /// Bytes sent between nodes.
    pub peer_bytes: u64,
    /// Messages delivered, including duplicates.
    pub delivered: u64,
    /// Messages lost in transit (net.loss).
    pub lost: u64,
    /// Messages dropped by a partition (net.partition).
    pub cut: u64,
    /// Messages dropped because their stream was reset or closed, or an endpoint crashed.
    pub broken: u64,
    /// Duplicates created (net.duplicate).
    pub duplicated: u64,
    /// Messages that were delayed and held up those behind them (net.delay).
    pub delayed: u64,
    /// Messages that arrived after one that was sent later (net.reorder).
    pub reordered: u64,
    /// Messages that waited for a slow link (net.slow).
    pub slowed: u64,
    /// Open streams that were reset (net.reset).
    pub resets: u64,
    /// Open streams silently dropped by a firewall (net.forgotten).
    pub forgotten: u64,
    /// Calls whose request or reply was made to fail (net.calls).
    pub failed_calls: u64,
    /// Streams held up by a partition.
    pub held: u64,
    /// Connection attempts blocked by a partition.
    pub connects_cut: u64,
    /// Attempts to connect to a dead party.
    pub connects_dead: u64,
    /// Node pauses that delayed something (node.pause).
    pub pauses: u64,
    /// Client pauses that delayed something (client.pause).
    pub client_pauses: u64,
    /// Streams broken by a crash.
    pub deaths: u64,
}

/// A party's name in messages.
pub(super) fn name(party: Party) -> String {
    match party {
        Party::Node(node) => places::name(node),
        Party::Client(client) => places::client_name(client),
    }
}

#[cfg(test)]
mod tests {
    use Outcome::{Cut, Delivered, Duplicated};
    use eraft_base::types::NodeId;
    use eraft_env::link::Channel;

    use super::*;

    /// Returns the ordinals of the selected records.
    fn selected(records: &[(u64, Outcome)]) -> Vec<u64> {
        let route = Route { from: Party::Client(1), to: Party::Node(NodeId(1)), channel: Channel::Client };
        let at = Duration::ZERO;
        let messages = records.iter().map(|&(ordinal, outcome)| MessageEvent {
            at,
            sent_at: at,
            route,
            ordinal,
            hash: 0,
            bytes: 0,
            outcome,
        });
        let mut originals = Originals::default();
        messages.filter(|message| originals.selects(message)).map(|message| message.ordinal).collect()
    }

    #[test]
    fn originals_count_a_duplicated_message_once_and_each_retry_separately() {
        assert_eq!(selected(&[(1, Delivered), (1, Duplicated), (1, Delivered)]), [1]);
        assert_eq!(selected(&[(1, Duplicated), (2, Delivered), (1, Cut), (1, Delivered)]), [2, 1]);
        assert_eq!(selected(&[(1, Cut), (2, Delivered), (3, Delivered)]), [1, 2, 3]);
    }
}
