//! The faults: their ids and their parameters.
//!
//! Ids are stable: scenarios, reports and artifacts use them.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Declares the faults in report order, each with its number, id, name, parameters, scenario keys besides `target`, and
/// description. The number seeds the fault's random choices, so a new fault takes the next unused one wherever it is
/// listed.
macro_rules! faults {
    ($(
        $place:literal: $id:literal $fault:ident $({ $( $(#[$attribute:meta])* $number:ident: $type:ty ),+ })?
            takes [$($key:literal),*], $about:literal;
    )*) => {
        /// A kind of fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum FaultKind {
            $( #[doc = $about] $fault = $place, )*
        }

        impl FaultKind {
            /// Every kind, in the order of reports.
            pub const ALL: [FaultKind; [$($place),*].len()] = [$( FaultKind::$fault ),*];

            /// Its stable id.
            pub fn id(self) -> &'static str {
                match self { $( FaultKind::$fault => $id, )* }
            }

            /// What it does, for `list`.
            pub fn about(self) -> &'static str {
                match self { $( FaultKind::$fault => $about, )* }
            }

            /// The parameters that this kind takes, besides `target`.
            pub fn parameters(self) -> &'static [&'static str] {
                match self { $( FaultKind::$fault => &[$($key),*], )* }
            }
        }

        /// What a fault does, with its numbers.
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        #[serde(tag = "action")]
        #[allow(missing_docs)]
        pub enum Action { $(
            #[serde(rename = $id)]
            $fault $({ $( $(#[$attribute])* $number: $type ),+ })?,
        )* }

        impl Action {
            /// Its kind.
            pub fn kind(&self) -> FaultKind {
                match self { $( Action::$fault { .. } => FaultKind::$fault, )* }
            }
        }
    };
}

faults! {
    0: "net.loss" NetLoss { rate: f64 } takes ["duration_ms", "rate", "direction"],
        "drop messages on the target's links";
    1: "net.delay" NetDelay { delay_ms: u64 } takes ["duration_ms", "delay_ms", "direction"],
        "delay messages on the target's links";
    2: "net.reorder" NetReorder { rate: f64, delay_ms: u64 } takes ["duration_ms", "rate", "delay_ms", "direction"],
        "reorder messages on the target's links";
    3: "net.duplicate" NetDuplicate { rate: f64 } takes ["duration_ms", "rate", "direction"],
        "duplicate messages on the target's links";
    4: "net.partition" NetPartition { shape: Shape, clients: bool } takes ["duration_ms", "shape", "clients"],
        "partition the network, in one direction or both";
    5: "net.slow" NetSlow { bytes_per_second: u64 } takes ["duration_ms", "bytes_per_second", "direction"],
        "limit the bandwidth of the target's links";
    6: "net.reset" NetReset takes [],
        "reset the target's open connections";
    29: "net.forgotten" NetForgotten takes [],
        "blackhole the target's open connections without notifying either end, as a firewall does";
    7: "node.kill" NodeKill takes ["duration_ms"],
        "kill the process; completed writes survive";
    8: "node.restart" NodeRestart takes [],
        "restart a node that is down";
    9: "node.crash" NodeCrash takes ["duration_ms"],
        "power loss: the in-flight write is lost, and peers get no connection reset";
    10: "node.crash_all" NodeCrashAll takes ["duration_ms"],
        "simultaneous power loss on all nodes";
    11: "node.pause" NodePause takes ["duration_ms"],
        "pause the process, then resume it";
    12: "disk.torn" DiskTorn takes ["duration_ms"],
        "torn write: power loss leaves only part of a write on disk";
    13: "disk.slow" DiskSlow { factor: u64 } takes ["duration_ms", "factor"],
        "increase the latency of every disk write";
    14: "disk.stall" DiskStall takes ["duration_ms"],
        "stall the disk so that no write completes";
    15: "disk.full" DiskFull { #[serde(default)] stores: Stores } takes ["duration_ms", "store"],
        "fail writes because the disk is full";
    16: "disk.io_error" DiskIoError { #[serde(default)] stores: Stores } takes ["duration_ms", "store"],
        "fail one write with an I/O error";
    17: "clock.skew" ClockSkew { speed: f64 } takes ["duration_ms", "speed"],
        "make the node's clock run fast or slow";
    18: "clock.jump" ClockJump { jump_ms: u64 } takes ["jump_ms"],
        "step the node's clock forward";
    31: "clock.set_back" ClockSetBack { jump_ms: u64 } takes ["duration_ms", "jump_ms"],
        "step the node's wall clock back; its timers are unaffected";
    19: "client.crash" ClientCrash takes ["duration_ms"],
        "crash the client; the outcome of its in-flight request is unknown";
    20: "client.pause" ClientPause takes ["duration_ms"],
        "pause the client, then resume it";
    21: "disk.bitrot" DiskBitrot { store: RotStore } takes ["store"],
        "flip a bit in the log or the state, on at most a minority of the disks";
    22: "disk.replaced" DiskReplaced takes ["duration_ms"],
        "power loss, then restart with an empty disk, on at most a minority of the nodes";
    23: "ops.transfer" OpsTransfer takes [],
        "transfer leadership to the target; counted only if the transfer succeeds";
    30: "ops.members" OpsMembers takes [],
        "change membership: add a spare node, remove a member, or do both in one step";
    24: "ops.join" OpsJoin takes [],
        "add a group to the sharded store";
    25: "ops.leave" OpsLeave takes [],
        "remove a group from the sharded store";
    26: "ops.move" OpsMove takes [],
        "move a shard to another group and pin it there";
    27: "ops.unpin" OpsUnpin takes [],
        "unpin a shard";
    28: "ops.rollback" OpsRollback takes [],
        "roll the shard placement back to an earlier config";
    32: "ops.other_list" OpsOtherList takes [],
        "restart the node with a wrong node list: an extra node, a wrong address or a different order";
    33: "ops.no_mount" OpsNoMount takes ["duration_ms"],
        "restart the node on an empty directory, as if its disk were not mounted, and later on its own data";
    34: "ops.other_group" OpsOtherGroup takes ["duration_ms"],
        "reassign the node's machine to another group with the same name while its own group still lists it";
    35: "ops.recover" OpsRecover takes ["duration_ms"],
        "the target's group is recovered from one member, and its old members return later; once in a run at most";
    36: "ops.other_cluster" OpsOtherCluster takes ["duration_ms"],
        "the node's address is reused by another cluster with the same name, which adds a member or is recovered";
}

impl FaultKind {
    /// The kind with this id.
    pub fn by_id(id: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.id() == id)
    }

    /// Whether it is an operator's change. Such a fault names a group (`all of g101`) or leaves the choice open, and
    /// hits no node.
    pub fn is_operation(self) -> bool {
        matches!(
            self,
            FaultKind::OpsJoin
                | FaultKind::OpsLeave
                | FaultKind::OpsMove
                | FaultKind::OpsUnpin
                | FaultKind::OpsRollback
        )
    }

    /// Whether a scenario has to name the fault in full. A pattern such as `ops.*` does not select it, because it changes
    /// which nodes count as the cluster.
    pub fn is_opt_in(self) -> bool {
        matches!(self, FaultKind::OpsRecover | FaultKind::OpsOtherCluster)
    }

    /// Whether the fault may omit its duration, in which case its effect persists.
    pub fn may_last(self) -> bool {
        matches!(
            self,
            FaultKind::NodeKill
                | FaultKind::NodeCrash
                | FaultKind::NodeCrashAll
                | FaultKind::DiskTorn
                | FaultKind::DiskReplaced
                | FaultKind::ClockSkew
                | FaultKind::ClockSetBack
        )
    }

    /// The parties that it may hit.
    pub fn hits(self) -> Hits {
        match self.id().split_once('.') {
            Some(("net", _)) => Hits::Parties,
            Some(("client", _)) => Hits::Clients,
            _ => Hits::Nodes,
        }
    }
}

/// What a fault may hit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hits {
    /// Nodes alone.
    Nodes,
    /// Clients alone.
    Clients,
    /// Both.
    Parties,
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.id())
    }
}

/// The shape of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Shape {
    /// No traffic passes between the target and the rest.
    Symmetric,
    /// The target can send but not receive.
    Inbound,
    /// The target can receive but not send.
    Outbound,
    /// Two halves, and one node (the target) that both see.
    Bridge,
    /// Every node sees a majority, and no two the same one.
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

    /// Whether it is the default, which is left out of files.
    #[allow(clippy::trivially_copy_pass_by_ref)] // as serde calls it
    pub fn is_both(&self) -> bool {
        *self == Direction::Both
    }
}

/// Which of a node's stores a disk fault affects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stores {
    /// Everything on the disk.
    #[default]
    Both,
    /// The store of the log alone.
    Log,
    /// The store of the state alone, as it is when the fault begins.
    State,
}

impl Stores {
    /// The names of the variants in a scenario file.
    pub const WORDS: [(&'static str, Stores); 3] =
        [("both", Stores::Both), ("log", Stores::Log), ("state", Stores::State)];
}

/// The store in which a value is corrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RotStore {
    /// The store of the log: its replica is permanently lost.
    Log,
    /// The store of the state: it is discarded and replaced by a snapshot.
    State,
}

impl RotStore {
    /// The names of the variants in a scenario file.
    pub const WORDS: [(&'static str, RotStore); 2] = [("log", RotStore::Log), ("state", RotStore::State)];
}

/// An event on a node that a fault can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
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
    /// A group adopted a config: shards that it lost are served until they are pulled, those that it got are to be pulled.
    Config,
    /// A shard arrived whole at its new owner.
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

    /// The word for it.
    pub fn word(self) -> &'static str {
        Self::WORDS.iter().find(|(_, known)| *known == self).map_or("", |(word, _)| word)
    }

    /// Whether it is a step of a migration, which only groups that serve shards take.
    pub fn is_of_shards(self) -> bool {
        matches!(self, Trigger::Config | Trigger::Arrival | Trigger::Release | Trigger::Deletion)
    }
}
