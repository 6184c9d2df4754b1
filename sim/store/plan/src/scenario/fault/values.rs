//! The named values of fault parameters, and the triggers that a fault can wait for.

use serde::{Deserialize, Serialize};

/// The shape of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
#[serde(rename_all = "snake_case")]
pub enum Shape {
    /// No traffic passes between the target and the rest.
    Symmetric,
    /// The target can send but not receive.
    Inbound,
    /// The target can receive but not send.
    Outbound,
    /// The group splits into two halves that can both reach the target.
    Bridge,
    /// Each node reaches a different majority.
    Ring,
}

impl Shape {
    /// The names of the variants in a scenario file.
    pub const WORDS: [(&'static str, Shape); 5] = [
        ("symmetric", Shape::Symmetric),
        ("inbound", Shape::Inbound),
        ("outbound", Shape::Outbound),
        ("bridge", Shape::Bridge),
        ("ring", Shape::Ring),
    ];
}

/// Which of the target's links a network fault affects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// Messages from and to the target.
    #[default]
    Both,
    /// Messages to the target.
    To,
    /// Messages from the target.
    From,
}

impl Direction {
    /// The names of the variants in a scenario file.
    pub const WORDS: [(&'static str, Direction); 3] =
        [("both", Direction::Both), ("to", Direction::To), ("from", Direction::From)];

    /// Whether a link is affected, given whether the fault hits the link's sender and its receiver.
    pub fn bends(self, hits_sender: bool, hits_receiver: bool) -> bool {
        match self {
            Direction::Both => hits_sender || hits_receiver,
            Direction::To => hits_receiver,
            Direction::From => hits_sender,
        }
    }

    /// Returns the preposition that precedes the target in a fault's description.
    pub(super) fn preposition(self) -> &'static str {
        match self {
            Direction::Both => "from and to",
            Direction::To => "to",
            Direction::From => "from",
        }
    }

    /// Whether this is the default, which artifacts omit.
    #[allow(clippy::trivially_copy_pass_by_ref)] // serde passes a reference
    pub fn is_both(&self) -> bool {
        *self == Direction::Both
    }
}

/// Which of a node's stores a disk fault affects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
#[serde(rename_all = "snake_case")]
pub enum Stores {
    /// Everything on the disk.
    #[default]
    Both,
    /// Only the log store.
    Log,
    /// Only the state store that is in use when the fault starts.
    State,
}

impl Stores {
    /// The names of the variants in a scenario file.
    pub const WORDS: [(&'static str, Stores); 3] =
        [("both", Stores::Both), ("log", Stores::Log), ("state", Stores::State)];
}

/// The store in which a value is corrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
#[serde(rename_all = "snake_case")]
pub enum RotStore {
    /// The log store. The replica is permanently lost.
    Log,
    /// The state store. The node discards it and installs a snapshot.
    State,
}

impl RotStore {
    /// The names of the variants in a scenario file.
    pub const WORDS: [(&'static str, RotStore); 2] = [("log", RotStore::Log), ("state", RotStore::State)];
}

/// An event on a node that a fault can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
#[serde(rename_all = "snake_case")]
pub enum Trigger {
    /// A node voted for another.
    Vote,
    /// A node became leader.
    Election,
    /// A write to the log completed.
    Sync,
    /// A node sent or installed a snapshot.
    Snapshot,
    /// A node has received a snapshot and is about to switch to it.
    Install,
    /// Applied state became durable.
    Flush,
    /// A group adopted a config, which starts the migration of the shards that it gains or loses.
    Config,
    /// A complete shard arrived at its new owner.
    Arrival,
    /// An old owner has learned that its copy of a shard is not needed any more.
    Release,
    /// An old owner has deleted its copy of a shard.
    Deletion,
}

impl Trigger {
    /// The names of the variants in a scenario file.
    pub const WORDS: [(&'static str, Trigger); 10] = [
        ("vote", Trigger::Vote),
        ("election", Trigger::Election),
        ("sync", Trigger::Sync),
        ("snapshot", Trigger::Snapshot),
        ("install", Trigger::Install),
        ("flush", Trigger::Flush),
        ("config", Trigger::Config),
        ("arrival", Trigger::Arrival),
        ("release", Trigger::Release),
        ("deletion", Trigger::Deletion),
    ];

    /// Returns the trigger's name in a scenario file.
    pub fn word(self) -> &'static str {
        Self::WORDS.iter().find(|(_, known)| *known == self).map_or("", |(word, _)| word)
    }

    /// Whether the trigger is a step of a shard migration, which occurs only in sharded clusters.
    pub fn is_of_shards(self) -> bool {
        matches!(self, Trigger::Config | Trigger::Arrival | Trigger::Release | Trigger::Deletion)
    }
}
