//! A log of the messages that were sent, and the numbering by which a [`Decision`] names one of them.
//!
//! The network uses the numbering to find a decision's message. The shrinker uses it in the other direction, to name a
//! message that was lost at random.
//!
//! [`Decision`]: crate::scenario::fault::Decision
#![cfg_attr(not(madsim), allow(dead_code, reason = "only the simulation build sends messages"))]

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use eraft_env::link::Party;

use crate::scenario::fault::Effect;
use crate::scenario::{Direction, MessageKind};

/// The properties of a message that decide its number.
#[derive(Clone, Copy, Debug)]
pub struct Message {
    /// The sender.
    pub from: Party,
    /// The receiver.
    pub to: Party,
    /// [`MessageKind::Any`] if the message has none of the other kinds.
    pub kind: MessageKind,
    /// Identifies the write that the message requests or answers. Retries have the same value.
    pub write: Option<u64>,
}

/// An entry in the log of messages.
#[derive(Clone, Debug)]
pub struct Sent {
    /// The time at which the message was sent.
    pub at: Duration,
    /// The message.
    pub message: Message,
    /// What the network did to the message at random.
    pub effects: Vec<Effect>,
}

/// The log of messages. A run fills it if it is attached to the run's stage.
#[derive(Debug, Default)]
pub struct Log(Mutex<Vec<Sent>>);

impl Log {
    /// Locks the entries.
    pub fn lock(&self) -> MutexGuard<'_, Vec<Sent>> {
        self.0.lock()
    }
}

/// Numbers the messages of one kind from or to some parties.
pub struct Numbering {
    kind: MessageKind,
    parties: Vec<Party>,
    direction: Direction,
    count: u64,
    writes: BTreeMap<u64, u64>,
}

impl Numbering {
    /// Starts before the first message.
    pub fn new(kind: MessageKind, parties: Vec<Party>, direction: Direction) -> Self {
        Self { kind, parties, direction, count: 0, writes: BTreeMap::new() }
    }

    /// Counts the next message. Returns its number, or `None` if it is not one of the numbered messages.
    pub fn count(&mut self, message: &Message) -> Option<u64> {
        let (is_from, is_to) = (self.parties.contains(&message.from), self.parties.contains(&message.to));
        let is_numbered = self.direction.bends(is_from, is_to)
            && (self.kind == MessageKind::Any || self.kind == message.kind);
        if self.kind.is_numbered_by_write() {
            // The requests determine the numbers, so replies that arrive out of order keep theirs.
            let write = message.write.filter(|_| is_from || is_to)?;
            let next = self.writes.len() as u64 + 1;
            let number = *self.writes.entry(write).or_insert(next);
            return is_numbered.then_some(number);
        }
        self.count += u64::from(is_numbered);
        is_numbered.then_some(self.count)
    }
}

#[cfg(test)]
mod tests {
    use eraft_base::types::NodeId;

    use super::*;

    #[test]
    fn numbering_gives_retries_and_replies_the_number_of_their_write() {
        let (client, node) = (Party::Client(1), Party::Node(NodeId(1)));
        let request =
            |write| Message { from: client, to: node, kind: MessageKind::Write, write: Some(write) };
        let reply =
            |write| Message { from: node, to: client, kind: MessageKind::WriteReply, ..request(write) };
        let other = Message { from: Party::Client(2), ..request(5) };
        let messages = [other, request(70), request(70), request(30), reply(30), reply(70)];
        let numbers = |kind, direction| {
            let mut numbering = Numbering::new(kind, vec![client], direction);
            messages.map(|message| numbering.count(&message).unwrap_or(0))
        };
        assert_eq!(numbers(MessageKind::Write, Direction::Both), [0, 1, 1, 2, 0, 0]);
        assert_eq!(numbers(MessageKind::WriteReply, Direction::Both), [0, 0, 0, 0, 2, 1]);
        assert_eq!(numbers(MessageKind::Any, Direction::From), [0, 1, 2, 3, 0, 0]);
    }
}
