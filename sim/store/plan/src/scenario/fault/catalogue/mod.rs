//! The three catalogues of what a plan can do: faults, workloads and operators' actions. This file has what their entries share.
//!
//! An entry starts with a number, its ID and the name of its variant in [`ActionKind`] and [`Action`]. The number seeds its
//! random choices, so a new entry takes an unused one wherever it is listed.
//!
//! - `about` is the description in `cargo sim list` and in editors.
//! - `parameters` (optional) declares the fields of the action as `name: type = definition`. The definition gives the scenario
//!   key, description, allowed values and default. The key seeds the random choice of a value, unless `@ NUMBER` follows the type.
//! - `ends` states how the action ends, which also determines whether it has a `duration_ms`.
//! - `rules` gives its targets, its requirements on the cluster and the oracles that it brings. Its `needs` and `drawn` say how the
//!   default campaign composes a run with it.
//! - `impact` names the parties whose unavailability it excuses.
//! - `invalidates` (optional) lists the resource oracles that cannot check a run with it.
//! - `delays_by` (optional) names the parameter by which messages or writes are still late after its end.
//! - `describe` returns the clause for timelines and shrunk runs. It receives the target and, optionally, the direction
//!   as a preposition. The parameters are in scope.
//! - `simpler` (optional) lists the actions that the shrinker tries instead. Each must be strictly simpler than the
//!   original or equal to it, so that shrinking terminates. The parameters are in scope.

mod faults;
mod operations;
mod workloads;

use eraft_sim_pure::oracles::*;
use operations::operations;
use workloads::workloads;

use super::calls::{CallFailure, CallKind};
use super::decision::MessageKind;
use super::entry::Duration::{Optional, Required};
use super::entry::Need::{Followers, LargeState, LongTimeouts, Peers, SlowElections, Standby, With};
use super::entry::Requirement::{FixedMembership, ShardGroups, SpareNodes, StandaloneGroup};
use super::entry::{Catalogue, Ends, Hits, Impact, Rules, catalogue, percent, seconds};
use super::values::{Direction, RotStore, Shape, Stores};
use crate::scenario::Target::{All, Client, Follower, Leader, Majority, Minority, Random};
use crate::scenario::error::Invalid;
use crate::scenario::parameters::{
    Choice, FaultParameter, Flag, Parameter, Sampled, Sampler, TIME_MS_MAX, ordinal_of,
};
use crate::scenario::reader::Section;
use crate::scenario::{CommandKind, Setting, places};

// Rules that several faults start from.

const NODES: Rules = Rules {
    hits: Hits::Nodes,
    has_direction: false,
    default_target: |_| None,
    random_targets: &[Leader, Follower, Random, Minority],
    requires: &[],
    needs: &[Peers],
    drawn: "",
    is_opt_in: false,
    oracles: |_| &[],
    command: None,
};
const CLIENTS: Rules = Rules { hits: Hits::Clients, random_targets: &[Client], needs: &[], ..NODES };
const API_CLIENTS: Rules = Rules {
    drawn: "mean_interval_ms = 200",
    is_opt_in: true,
    oracles: |_| &[KV_MODEL, API_WRITE, API_READ, API_REFUSAL, API_STATUS],
    ..CLIENTS
};
const CONNECTIONS: Rules = Rules { hits: Hits::Parties, random_targets: &[Leader, Random, Client], ..NODES };
const MESSAGES: Rules =
    Rules { has_direction: true, random_targets: &[All, Leader, Random, Client], ..CONNECTIONS };
const NAMED_LINKS: Rules =
    Rules { has_direction: true, random_targets: &[Majority], needs: &[Followers], is_opt_in: true, ..NODES };
const ONE_MESSAGE: Rules =
    Rules { is_opt_in: true, drawn: "number = [1, 5]\nmean_interval_ms = [100, 400]", ..MESSAGES };
const DEGRADATION: Rules = Rules {
    random_targets: &[Leader, Follower, Minority, Majority, All],
    requires: &[FixedMembership],
    needs: &[Peers, LongTimeouts, SlowElections],
    drawn: "latency_ms = { choices = [30, 100, 400, 700, 1200] }\nmean_interval_ms = 1500",
    is_opt_in: true,
    oracles: |_| &[AVAILABILITY_PROGRESS],
    ..NODES
};
const PLACEMENT: Rules = Rules {
    default_target: |_| Some(Random),
    random_targets: &[Random],
    requires: &[ShardGroups],
    needs: &[],
    drawn: "mean_interval_ms = [200, 700]",
    ..NODES
};
const ADMIN: Rules = Rules { random_targets: &[Leader, Follower, Random], is_opt_in: true, ..NODES };
/// An operation on the whole cluster, whose target has no meaning.
const CLUSTER_WIDE: Rules =
    Rules { default_target: |_| Some(Random), random_targets: &[Random], needs: &[], ..ADMIN };

// Parameters that several faults share.

pub(in crate::scenario) const DIRECTION: Choice<Direction> = Choice {
    key: "direction",
    about: "Which messages: to the target, from it, or both.",
    words: &Direction::WORDS,
    default: Some(Direction::Both),
};
const RATE: Parameter<f64> = Parameter {
    key: "rate",
    about: "The fraction of messages affected.",
    bounds: 0.0..=1.0,
    default: Setting::Range(0.01, 0.3),
};
const DELAY_MS: Parameter<u64> = Parameter {
    key: "delay_ms",
    about: "The mean extra delay of an affected message, in milliseconds. It ranges from half to three times this.",
    bounds: 0..=TIME_MS_MAX,
    default: Setting::Range(5, 200),
};
const LASTING_LATENCY_MS: Parameter<u64> = Parameter {
    key: "latency_ms",
    about: "The latency that is added, in milliseconds. Of overlapping faults, the greatest counts.",
    bounds: 0..=60_000,
    default: Setting::Range(20, 2_000),
};
const MESSAGE: Choice<MessageKind> = Choice {
    key: "message",
    about: "The kind of message that is counted and affected.",
    words: &MessageKind::WORDS,
    default: Some(MessageKind::Any),
};
const NUMBER: Parameter<u64> = Parameter {
    key: "number",
    about: "Which message of that kind is affected, counted from 1 when the fault fires.",
    bounds: 1..=1 << 32,
    default: Setting::Fixed(1),
};
const STORES: Choice<Stores> = Choice {
    key: "store",
    about: "Which of the node's stores it affects.",
    words: &Stores::WORDS,
    default: Some(Stores::Both),
};

/// Limits a fault on the links among some nodes to the `direction`, which refers to the first of them.
fn one_way(direction: &str) -> String {
    let is_both = direction == Direction::Both.preposition();
    if is_both { String::new() } else { format!(", only {direction} the first of them") }
}

// Each catalogue appends its entries and calls the next macro, so that the last one generates the types from all of them.
faults::faults!(workloads operations catalogue;);
