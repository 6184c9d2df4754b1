//! The steps of a scenario's script: actions and assertions that run in order, concurrently with the clients.
//!
//! A scenario with steps runs until the last step, not for a fixed time. In the file, a step is a table whose `do` key
//! selects the kind of step. The two lists in this module define all steps and their fields; the parser in `steps.rs`
//! and the schema are both driven by them.

use std::collections::BTreeSet;
use std::fmt;

use eraft_base::types::GroupId;
use serde::{Deserialize, Serialize};

use super::CommandKind;
use super::error::Invalid;
use super::steps::Reader;
use super::who::Who;

/// The longest time in a step.
const TIME_MS_MAX: u64 = 600_000;
/// The largest count in a step.
const COUNT_MAX: u64 = 1_000_000;
/// The largest number of bytes in a claim.
const BYTES_MAX: u64 = 1 << 40;
/// The largest value of a command.
const VALUE_BYTES_MAX: u64 = 1 << 20;
/// The time for a leader, if the step does not set it: ten looks of half a second.
const LEADER_WITHIN_MS: u64 = 5_000;
/// The time for an agreement, if the step does not set it.
const AGREE_WITHIN_MS: u64 = 10_000;

/// Declares the keys of steps. Each has the name of its field in [`Step`] if that differs, the type that describes its
/// value in the schema, and a description.
macro_rules! keys {
    ($( $key:ident $(($field:ident))?: $type:ty, $about:literal; )*) => {
        /// The keys of all steps, except `do`.
        pub(super) const KEYS: &[&str] = &[$( stringify!($key), )*];

        /// Returns each key with its schema.
        #[cfg(test)]
        pub(super) fn key_schemas(generator: &mut schemars::SchemaGenerator) -> Vec<(&'static str, schemars::Schema)> {
            use super::schema::transforms::described;
            use super::schema::catalogues::{CountOrTexts, Steps, Texts};
            use super::schema::values::{CountOrRange, DefaultFalse, Probability};
            vec![$( (stringify!($key), described($about, generator.subschema_for::<$type>())), )*]
        }

        macro_rules! about {
            $( ($key) => { $about }; $( ($field) => { $about }; )? )*
        }
    };
}

keys! {
    ahead: CountOrRange, "The expected index distance from the last command of the previous `propose` to the first of \
                          this one.";
    as (name): String, "A lowercase name by which later steps refer to it.";
    at: String, "The node that gets the commands.";
    at_first: DefaultFalse, "The first attempt at each command has to succeed.";
    at_least: u64, "The minimum count.";
    at_most: u64, "The maximum count.";
    at_once: DefaultFalse, "Run concurrently instead of sequentially.";
    by: Loss, "How the leader is removed.";
    by_shard (spread): DefaultFalse, "Key n is in shard n.";
    bytes: u64, "The size of a command's value; in assertions, the maximum number of bytes.";
    chance: Probability, "The probability that a leader is removed. Defaults to 1.";
    client: String, "The client that an earlier step named; without it one that reaches all nodes.";
    commands: CountOrTexts, "The number of commands or, for `operate`, the operator commands: \"join g100; \
                             move 3 g100\".";
    configs: u64, "The expected number of configs created since the last such step.";
    count: u64, "The number of keys and values. They are numbered from 0, at `{n}` or as a suffix. Defaults \
                 to 1.";
    down_ms: u64, "How long the nodes stay down. Defaults to 0.";
    exactly: u64, "So many.";
    for_ms: u64, "The duration in milliseconds.";
    group: String, "The group: g100, g101 …";
    groups: Texts, "The groups: g100, g101 …";
    in_background: DefaultFalse, "The next step does not wait for it.";
    in_order: DefaultFalse, "Each command is at the next index, where nobody has applied anything.";
    in_turn: DefaultFalse, "The next one each time that the step is reached.";
    iterations: u64, "The number of repetitions.";
    key: String, "The key in the store.";
    moved: u64, "The expected number of shards moved since the last such step.";
    ms: u64, "How long, in milliseconds.";
    nodes: Texts, "n1 …, all, random, a group, or a name that an earlier step gave.";
    not: String, "The node to exclude.";
    of: Texts, "For `pick`, the nodes to choose from. For operations, use only keys of this group's shards.";
    on: u64, "The number of nodes that must apply each command. Defaults to all.";
    proposers: u64, "The number of concurrent proposers. Defaults to 3.";
    refused: DefaultFalse, "All of the commands must be rejected.";
    shard (shards): CountOrRange, "The shard, or a range of them.";
    steps: Steps, "The steps to repeat.";
    times: u64, "The number of repetitions.";
    unchanged: DefaultFalse, "The term must not have changed since the last such step.";
    value: String, "The value to write or, for `get`, the expected value.";
    via: Texts, "The nodes that the client reaches.";
    within_ms: u64, "The deadline for the assertion, in milliseconds.";
}

/// The keys that a field is read from; the first one is for its reader.
macro_rules! keys_of {
    (name) => {
        &["as"]
    };
    (shards) => {
        &["shard"]
    };
    (spread) => {
        &["by_shard", "of"]
    };
    ($field:ident) => {
        &[stringify!($field)]
    };
}

/// A word that may stand behind `do`.
pub(super) struct Word {
    pub(super) word: &'static str,
    /// The description in the schema.
    #[cfg(test)]
    pub(super) about: &'static str,
    /// The keys of each field.
    fields: &'static [&'static [&'static str]],
    pub(super) read: fn(&mut Reader<'_, '_>) -> Result<Step, Invalid>,
}

impl Word {
    /// The keys that may stand beside it.
    pub(super) fn keys(&self) -> Vec<&'static str> {
        self.fields.concat()
    }
}

/// Declares the steps: what each does or claims, its word, and its fields with the function of [`Reader`] that reads them.
macro_rules! steps {
    ($(
        $(#[doc = $about:literal])+
        $word:literal $step:ident $({
            $( $(#[$attribute:meta])* $field:ident: $type:ty = $read:ident($($argument:expr),*); )+
        })?
    )*) => {
        /// One step. A *command* is proposed on a node directly, without a client; a node is *connected* if it runs and
        /// is not partitioned.
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        #[serde(tag = "do")]
        pub enum Step { $(
            $(#[doc = $about])+
            #[serde(rename = $word)]
            $step $({ $(
                #[doc = about!($field)]
                $(#[$attribute])*
                $field: $type,
            )+ })?,
        )* }

        /// The words of steps.
        #[allow(unused_variables)] // a step without fields reads nothing
        pub(super) const WORDS: &[Word] = &[$( Word {
            word: $word,
            #[cfg(test)]
            about: concat!($($about),+),
            fields: &[$($( keys_of!($field), )+)?],
            read: |reader| Ok(Step::$step {
                $($( $field: reader.$read(keys_of!($field)[0] $(, $argument)*)?, )+)?
            }),
        }, )*];

        impl Step {
            /// Its word in a scenario.
            pub fn word(&self) -> String {
                let word = match self { $( Step::$step { .. } => $word, )* };
                word.to_owned()
            }
        }
    };
}

steps! {
    /// The connected nodes have exactly one leader in the latest term that has any.
    "one_leader" OneLeader {
        name: Option<String> = new_name();
        within_ms: u64 = number(1..=TIME_MS_MAX, LEADER_WITHIN_MS);
    }
    /// All connected nodes follow one leader, in its term.
    "followed" Followed { within_ms: u64 = number(1..=TIME_MS_MAX, LEADER_WITHIN_MS); }
    /// No running node considers itself the leader.
    "no_leader" NoLeader
    /// All connected nodes are in one term, at least 1.
    "same_term" SameTerm { unchanged: bool = flag(); }
    /// Waits for the given time.
    "wait" Wait { ms: u64 = needed(1..=TIME_MS_MAX); }
    /// Isolates each of the nodes from all other nodes, but not from clients.
    "cut" Cut { nodes: Vec<Who> = nodes(); }
    /// Partitions these nodes from the others. Clients can reach both sides.
    "split" Split { nodes: Vec<Who> = nodes(); }
    /// Reconnects these nodes. `all` also heals a split.
    "rejoin" Rejoin { nodes: Vec<Who> = nodes(); }
    /// Crashes the nodes, by a random choice of process kill or power loss.
    "crash" Crash { nodes: Vec<Who> = nodes(); }
    /// Starts those of the nodes that are down.
    "start" Start { nodes: Vec<Who> = nodes(); }
    /// Crashes all of the nodes and restarts them after a delay.
    "restart" Restart {
        nodes: Vec<Who> = nodes();
        down_ms: u64 = number(0..=TIME_MS_MAX, 0);
    }
    /// Names the first node in `of` other than `not`.
    "pick" Pick {
        name: String = needed_name();
        of: Vec<Who> = nodes();
        not: Option<Who> = optional_node();
        in_turn: bool = flag();
    }
    /// Proposes commands and waits until the given number of nodes has applied each. A lost command is proposed again.
    "agree" Agree {
        commands: u64 = number(1..=COUNT_MAX, 1);
        on: u64 = number_of_nodes();
        bytes: u64 = number(0..=VALUE_BYTES_MAX, 0);
        at_once: bool = flag();
        at_first: bool = flag();
        in_order: bool = flag();
        within_ms: u64 = number(1..=TIME_MS_MAX, AGREE_WITHIN_MS);
    }
    /// Commands are proposed at a leader, without waiting.
    "propose" Propose {
        at: Who = node();
        commands: u64 = number(1..=COUNT_MAX, 1);
        ahead: Option<(u64, u64)> = range(1..=COUNT_MAX);
    }
    /// The given number of nodes apply the commands of the last `propose`.
    "committed" Committed {
        on: u64 = number_of_nodes();
        within_ms: u64 = number(1..=TIME_MS_MAX, AGREE_WITHIN_MS);
    }
    /// No node applies any command of the last `propose`.
    "not_committed" NotCommitted { for_ms: u64 = needed(1..=TIME_MS_MAX); }
    /// Sets the mark from which later steps count.
    "mark" Mark
    /// Requests between nodes since the mark: votes, appends, heartbeats and offers of snapshots, without replies and
    /// pre-votes.
    "calls" Calls {
        at_least: u64 = number(0..=COUNT_MAX, 0);
        at_most: u64 = needed(0..=COUNT_MAX);
    }
    /// Bytes sent between nodes since the mark.
    "bytes_at_most" BytesAtMost { bytes: u64 = needed(1..=BYTES_MAX); }
    /// Bytes of the entries of each node that runs.
    "log_at_most" LogAtMost { bytes: u64 = needed(1..=BYTES_MAX); }
    /// Bytes of the keys and values of each node that runs, which is what a snapshot holds.
    "state_at_most" StateAtMost { bytes: u64 = needed(1..=BYTES_MAX); }
    /// No node has compacted its log: there is no snapshot.
    "uncompacted" Uncompacted
    /// Snapshots installed since the mark.
    "installed" Installed { at_least: u64 = needed(1..=COUNT_MAX); }
    /// Drops 10% of all messages, including client messages, and delays the rest.
    "unreliable" Unreliable
    /// Reorders messages by delaying them up to 2 s.
    "long_reordering" LongReordering
    /// Ends `unreliable` and `long_reordering`.
    "reliable" Reliable
    /// Repeatedly proposes a command and removes the leader, so that entries are left behind at every stage
    /// (Raft, figure 8); three nodes stay connected.
    "figure_eight" FigureEight {
        iterations: u64 = needed(1..=COUNT_MAX);
        by: Loss = loss();
        chance: f64 = chance();
    }
    /// Every 700 ms nodes are randomly partitioned, crashed and restarted.
    "churn" Churn {
        proposers: u64 = number(1..=64, 3);
        iterations: u64 = needed(1..=COUNT_MAX);
    }
    /// Random splits, every second or so.
    "partitions" Partitions { for_ms: u64 = needed(1..=TIME_MS_MAX); }
    /// The workload's clients have done all their operations, each acknowledged.
    "clients_done" ClientsDone { within_ms: u64 = needed(1..=TIME_MS_MAX); }
    /// A client of the script, new or known, reaches these nodes only.
    "client" Client {
        name: String = text();
        via: Vec<Who> = nodes();
    }
    /// A write, checked with the history.
    "put" Put {
        client: String = client();
        key: String = text();
        value: String = text();
        count: u64 = number(1..=COUNT_MAX, 1);
        #[serde(default, skip_serializing_if = "Spread::is_plain")]
        spread: Spread = spread();
        in_background: bool = flag();
        within_ms: u64 = number(1..=TIME_MS_MAX, AGREE_WITHIN_MS);
    }
    /// An append, checked with the history.
    "append" Append {
        client: String = client();
        key: String = text();
        value: String = text();
        count: u64 = number(1..=COUNT_MAX, 1);
        #[serde(default, skip_serializing_if = "Spread::is_plain")]
        spread: Spread = spread();
        in_background: bool = flag();
        within_ms: u64 = number(1..=TIME_MS_MAX, AGREE_WITHIN_MS);
    }
    /// A read, checked with the history.
    "get" Get {
        client: String = client();
        key: String = text();
        value: Option<String> = optional_text();
        #[serde(default = "one", skip_serializing_if = "is_one")]
        count: u64 = number(1..=COUNT_MAX, 1);
        #[serde(default, skip_serializing_if = "Spread::is_plain")]
        spread: Spread = spread();
        in_background: bool = flag();
        within_ms: u64 = number(1..=TIME_MS_MAX, AGREE_WITHIN_MS);
    }
    /// No background operation completes.
    "pending" Pending { for_ms: u64 = needed(1..=TIME_MS_MAX); }
    /// The given number of background operations complete.
    "ended" Ended {
        exactly: u64 = needed(0..=COUNT_MAX);
        for_ms: u64 = needed(1..=TIME_MS_MAX);
    }
    /// All background operations complete.
    "finished" Finished { within_ms: u64 = needed(1..=TIME_MS_MAX); }
    /// Sends operator commands, which must all succeed or all be rejected. Each string is one operator's sequence of
    /// commands.
    "operate" Operate {
        commands: Vec<Vec<CommandKind>> = operators_commands();
        at_once: bool = flag();
        refused: bool = flag();
        within_ms: u64 = number(1..=TIME_MS_MAX, AGREE_WITHIN_MS);
    }
    /// The latest config has exactly these groups, with their addresses, and balanced shard counts.
    "placement" Placement {
        groups: BTreeSet<GroupId> = groups();
        moved: Option<u64> = optional(0..=4_096);
        configs: Option<u64> = optional(0..=COUNT_MAX);
    }
    /// This shard, or this range of them, is at this group.
    "placed" Placed {
        shards: (u64, u64) = shards();
        group: GroupId = group();
    }
    /// No config has changed since it was first observed.
    "history" History
    /// Every shard is served by its owner in the latest config, and no store holds another group's data.
    "settled" Settled { within_ms: u64 = needed(1..=TIME_MS_MAX); }
    /// Bytes of logs and states of all nodes that run together.
    "stores_at_most" StoresAtMost { bytes: u64 = needed(1..=BYTES_MAX); }
    /// These nodes report low disk space.
    "no_room" NoRoom { nodes: Vec<Who> = nodes(); }
    /// These nodes report enough disk space again.
    "room" Room { nodes: Vec<Who> = nodes(); }
    /// Writes keys until the group rejects them for lack of space, and asserts that deletes still succeed.
    "takes_deletes" TakesDeletes { within_ms: u64 = number(1..=TIME_MS_MAX, AGREE_WITHIN_MS); }
    /// Deletes the keys that `takes_deletes` wrote until the group accepts new keys again.
    "takes_all" TakesAll { within_ms: u64 = number(1..=TIME_MS_MAX, AGREE_WITHIN_MS); }
    /// Flips a bit of a value in the state of these nodes, without a checksum error.
    "turn_bit" TurnBit { nodes: Vec<Who> = nodes(); }
    /// Runs a consistency check of the replicas. Exactly these nodes, or none, must discard their state.
    "compare" Compare {
        nodes: Vec<Who> = nodes_or_none();
        within_ms: u64 = number(1..=TIME_MS_MAX, AGREE_WITHIN_MS);
    }
    /// Repeats a list of steps.
    "repeat" Repeat {
        times: u64 = needed(1..=COUNT_MAX);
        steps: Vec<Step> = steps();
    }
}

impl Step {
    /// Whether a client of the script takes part in it.
    pub fn has_client(&self) -> bool {
        match self {
            Step::Put { .. } | Step::Append { .. } | Step::Get { .. } => true,
            Step::TakesDeletes { .. } | Step::TakesAll { .. } | Step::TurnBit { .. } => true,
            Step::Repeat { steps, .. } => steps.iter().any(Step::has_client),
            _ => false,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).unwrap_or_default())
    }
}

/// Which of several keys a step uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spread {
    /// Key `n` is in shard `n`, counted round.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_shard: bool,
    /// Only keys of the shards that this group had at the last claim about the placement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub of: Option<GroupId>,
}

impl Spread {
    fn is_plain(&self) -> bool {
        *self == Self::default()
    }
}

fn one() -> u64 {
    1
}

fn is_one(number: &u64) -> bool {
    *number == 1
}

/// How [`Step::FigureEight`] removes a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
#[serde(rename_all = "snake_case")]
pub enum Loss {
    /// The leader crashes.
    Crash,
    /// The leader is partitioned.
    Cut,
}
