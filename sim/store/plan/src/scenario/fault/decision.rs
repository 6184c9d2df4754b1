//! Decisions: faults that lose, duplicate or reorder one particular message.
//!
//! With a rate such as `loss = 0.01`, a message's fate depends on how many messages its link has carried before. A
//! decision names its message by kind and number instead, so traffic of other kinds does not affect it.

use serde::{Deserialize, Serialize};

use super::catalogue::Action;

/// The kind of message that a fault such as `net.lose_one` counts and affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MessageKind {
    /// Every message, except snapshot chunks and the handshakes between nodes.
    Any,
    /// A client's write. Retries have the number of the original request.
    Write,
    /// The reply with the result of a write. It has the number of that write.
    WriteReply,
    /// Any other client request.
    Request,
    /// Any other reply to a client, including the rejection of a write.
    Reply,
    /// RequestVote, a pre-vote, TimeoutNow, or a response.
    Vote,
    /// AppendEntries or its response.
    Append,
    /// A heartbeat or its response.
    Heartbeat,
}

impl MessageKind {
    /// The names of the variants in a scenario file.
    pub(super) const WORDS: [(&'static str, Self); 8] = [
        ("any", Self::Any),
        ("write", Self::Write),
        ("write_reply", Self::WriteReply),
        ("request", Self::Request),
        ("reply", Self::Reply),
        ("vote", Self::Vote),
        ("append", Self::Append),
        ("heartbeat", Self::Heartbeat),
    ];

    /// Whether messages of this kind are numbered by the write that they belong to.
    pub fn is_numbered_by_write(self) -> bool {
        matches!(self, Self::Write | Self::WriteReply)
    }

    /// Names one message, such as "the reply to write 3 of c1". `direction` is a preposition.
    pub(super) fn describe(self, number: u64, direction: &str, target: &str) -> String {
        let noun = match self {
            Self::Write => return format!("write {number} of {target}"),
            Self::WriteReply => return format!("the reply to write {number} of {target}"),
            Self::Any => "message",
            Self::Request => "request",
            Self::Reply => "reply",
            Self::Vote => "election message",
            Self::Append => "replication message",
            Self::Heartbeat => "heartbeat message",
        };
        format!("{noun} {number} {} {target}", direction.replace(" and ", " or "))
    }
}

/// What a decision does to its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Lose,
    /// A copy arrives this much later than the original.
    Duplicate {
        delay_ms: u64,
    },
    /// The message is delayed by this much, and later messages overtake it.
    Reorder {
        delay_ms: u64,
    },
}

/// The parameters that the three decision faults share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The effect on the message.
    pub effect: Effect,
    /// The kind of messages that are counted.
    pub message: MessageKind,
    /// The message's position among those of its kind, from 1.
    pub number: u64,
}

impl Decision {
    /// Returns `None` for the other faults.
    pub fn of(action: &Action) -> Option<Self> {
        let (effect, message, number) = match *action {
            Action::NetLoseOne { message, number } => (Effect::Lose, message, number),
            Action::NetDuplicateOne { message, number, delay_ms } => {
                (Effect::Duplicate { delay_ms }, message, number)
            }
            Action::NetReorderOne { message, number, delay_ms } => {
                (Effect::Reorder { delay_ms }, message, number)
            }
            _ => return None,
        };
        Some(Self { effect, message, number })
    }

    /// The fault that makes this decision.
    pub fn action(self) -> Action {
        let Self { effect, message, number } = self;
        match effect {
            Effect::Lose => Action::NetLoseOne { message, number },
            Effect::Duplicate { delay_ms } => Action::NetDuplicateOne { message, number, delay_ms },
            Effect::Reorder { delay_ms } => Action::NetReorderOne { message, number, delay_ms },
        }
    }
}
