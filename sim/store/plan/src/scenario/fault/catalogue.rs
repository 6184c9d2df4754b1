//! The definition of every fault, in the order in which reports list them.
//!
//! An entry starts with a number, the fault's ID and the name of its variant in [`FaultKind`] and [`Action`]. The number
//! seeds the fault's random choices, so a new fault takes the next unused number wherever it is listed.
//!
//! - `about` is the description in `cargo sim list` and in editors.
//! - `parameters` (optional) declares the fields of the action as `name: type in slot = definition`. The slot is the
//!   field of [`Numbers`] that carries the sampled value; any field of the right type that the fault does not already
//!   use will do. The definition gives the scenario key, description, allowed values and default.
//! - `ends` states how the fault ends, which also determines whether it has a `duration_ms`.
//! - `rules` gives the fault's targets, its requirements on the cluster and its oracles.
//! - `describe` returns the clause for timelines and shrunk runs. It receives the target and, optionally, the direction
//!   as a preposition. The parameters are in scope.
//! - `simpler` (optional) lists the actions that the shrinker tries instead. Each must be strictly simpler than the
//!   original or equal to it, so that shrinking terminates. The parameters are in scope.

use super::decision::MessageKind;
use super::entry::Duration::{Optional, Required};
use super::entry::FromSlot;
use super::entry::Requirement::{FixedMembership, ShardGroups, SpareNodes, StandaloneGroup};
use super::entry::{Ends, Hits, Rules, catalogue, percent, profile_field, seconds};
use super::profile::{Numbers, Profile};
use super::values::{Direction, RotStore, Shape, Stores};
use crate::scenario::Target::{All, Client, Follower, Leader, Majority, Minority, Random};
use crate::scenario::oracles::{
    ADMIN_BACKUP, ADMIN_BAD_START, ADMIN_CATCH_UP, ADMIN_COMPARE, ADMIN_DATA_LOST, ADMIN_DRAIN,
    ADMIN_SETTINGS, ADMIN_SHUTDOWN, ADMIN_STATUS, FENCING_FOREIGN, FENCING_HANDOVER, FENCING_SUPERSEDED,
    GATEWAY_ERROR_CODE, GATEWAY_IDEMPOTENCY, GATEWAY_WATCH_LIVENESS, GATEWAY_WATCH_ORDER,
};
use crate::scenario::oracles::{API_ORACLES, TRANSACTION_ORACLES};
use crate::scenario::parameters::Indexed;
use crate::scenario::parameters::{Choice, FaultParameter, Flag, Parameter, TIME_MS_MAX};
use crate::scenario::reader::{ScenarioError, Section};
use crate::scenario::{CommandKind, Setting, places};

// Rules that several faults start from.

const NODES: Rules = Rules {
    hits: Hits::Nodes,
    has_direction: false,
    default_target: |_| None,
    random_targets: &[Leader, Follower, Random, Minority],
    requires: &[],
    is_opt_in: false,
    oracles: |_| &[],
    command: None,
};
const CLIENTS: Rules = Rules { hits: Hits::Clients, random_targets: &[Client], ..NODES };
const API_CLIENTS: Rules = Rules { is_opt_in: true, oracles: |_| &API_ORACLES, ..CLIENTS };
const CONNECTIONS: Rules = Rules { hits: Hits::Parties, random_targets: &[Leader, Random, Client], ..NODES };
const MESSAGES: Rules =
    Rules { has_direction: true, random_targets: &[All, Leader, Random, Client], ..CONNECTIONS };
const NAMED_LINKS: Rules =
    Rules { has_direction: true, random_targets: &[Majority], is_opt_in: true, ..NODES };
const ONE_MESSAGE: Rules = Rules { is_opt_in: true, ..MESSAGES };
const DEGRADATION: Rules = Rules {
    random_targets: &[Leader, Follower, Minority, Majority, All],
    requires: &[FixedMembership],
    is_opt_in: true,
    oracles: |_| &[crate::scenario::oracles::AVAILABILITY_PROGRESS],
    ..NODES
};
const PLACEMENT: Rules =
    Rules { default_target: |_| Some(Random), random_targets: &[Random], requires: &[ShardGroups], ..NODES };
const ADMIN: Rules = Rules { random_targets: &[Leader, Follower, Random], is_opt_in: true, ..NODES };
/// An operation on the whole cluster, whose target has no meaning.
const CLUSTER_WIDE: Rules = Rules { default_target: |_| Some(Random), random_targets: &[Random], ..ADMIN };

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
const MESSAGE: Indexed<MessageKind> = Indexed(Choice {
    key: "message",
    about: "The kind of message that is counted and affected.",
    words: &MessageKind::WORDS,
    default: Some(MessageKind::Any),
});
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

catalogue! {
    0: "net.loss" NetLoss {
        about: "drop messages on the target's links",
        parameters: { rate: f64 in rate = RATE; },
        ends: Ends::ByUndo(Required),
        rules: MESSAGES,
        describe: |target, direction| format!("{} of the messages {direction} {target} are lost", percent(rate)),
        simpler: [Action::NetLoss { rate: 1.0 }],
    }
    1: "net.delay" NetDelay {
        about: "delay half of the messages on the target's links by a random time, which holds up those behind them",
        parameters: { delay_ms: u64 in delay_ms = DELAY_MS; },
        ends: Ends::ByUndo(Required),
        rules: MESSAGES,
        describe: |target, direction| format!("half of the messages {direction} {target} are delayed by about {delay_ms} ms"),
    }
    2: "net.reorder" NetReorder {
        about: "reorder messages on the target's links",
        parameters: {
            rate: f64 in rate = RATE;
            delay_ms: u64 in delay_ms = DELAY_MS;
        },
        ends: Ends::ByUndo(Required),
        rules: MESSAGES,
        describe: |target, direction| {
            format!("{} of the messages {direction} {target} are reordered, by about {delay_ms} ms", percent(rate))
        },
    }
    3: "net.duplicate" NetDuplicate {
        about: "duplicate messages on the target's links",
        parameters: { rate: f64 in rate = RATE; },
        ends: Ends::ByUndo(Required),
        // Client requests are never duplicated.
        rules: Rules { random_targets: &[All, Leader, Random], ..MESSAGES },
        describe: |target, direction| {
            format!("{} of the messages {direction} {target} are duplicated", percent(rate))
        },
        simpler: [Action::NetDuplicate { rate: 1.0 }],
    }
    4: "net.partition" NetPartition {
        about: "partition the network, in one direction or both",
        parameters: {
            shape: Shape in shape = Choice {
                key: "shape",
                about: "The partition's shape. inbound: the target cannot receive; outbound: it cannot send; \
                        bridge: two halves, and the target sees both; ring: every node sees a majority, no two \
                        the same.",
                words: &Shape::WORDS,
                default: Some(Shape::Symmetric),
            };
            clients: bool in clients = Flag {
                key: "clients",
                about: "Also partition the target from the clients.",
            };
        },
        ends: Ends::ByUndo(Required),
        rules: Rules {
            default_target: |profile| (profile.shapes == [Shape::Ring]).then_some(All),
            random_targets: &[Leader, Minority, Random, Client],
            ..CONNECTIONS
        },
        describe: |target| {
            let is_client = target.starts_with('c') || target == "a client";
            let others = match (is_client, clients) {
                (true, _) => "the nodes",
                (false, true) => "the other nodes and the clients",
                (false, false) => "the other nodes",
            };
            match shape {
                Shape::Symmetric => format!("{target} is partitioned from {others}"),
                Shape::Inbound => format!("{target} can send to {others} but not receive from them"),
                Shape::Outbound => format!("{target} can receive from {others} but not send to them"),
                Shape::Bridge => format!("the group splits into two halves, bridged by {target}"),
                Shape::Ring => "a ring partition leaves each node with a different majority".to_owned(),
            }
        },
        simpler: [
            Action::NetPartition { shape, clients: false },
            Action::NetPartition { shape: Shape::Symmetric, clients },
        ],
    }
    145: "net.cut_link" NetCutLink {
        about: "cut the links among the targets, such as n1+n2, and no others",
        ends: Ends::ByUndo(Required),
        rules: NAMED_LINKS,
        describe: |target, direction| format!("links among {target} are cut{}", one_way(direction)),
    }
    146: "net.bad_link" NetBadLink {
        about: "add a fixed latency to the links among the targets, such as n1+n2, and drop some of their messages",
        parameters: {
            latency_ms: u64 in delay_ms = Parameter {
                key: "latency_ms",
                about: "The latency that is added to every message, in milliseconds.",
                bounds: 0..=TIME_MS_MAX,
                default: Setting::Fixed(0),
            };
            loss: f64 in rate = Parameter { key: "loss", about: "The fraction of messages that is lost.", default: Setting::Fixed(0.0), ..RATE };
        },
        ends: Ends::ByUndo(Required),
        rules: NAMED_LINKS,
        describe: |target, direction| format!(
            "the links among {target} take {latency_ms} ms longer, and lose {} of their messages{}", percent(loss), one_way(direction)
        ),
    }
    160: "net.degraded" NetDegraded {
        about: "add a latency to every message on the target's links, which stays after the other faults have ended",
        parameters: { latency_ms: u64 in delay_ms = LASTING_LATENCY_MS; },
        ends: Ends::WithDegradedPhase,
        rules: DEGRADATION,
        describe: |target| format!("every message to and from {target} takes {latency_ms} ms longer from now on"),
    }
    5: "net.slow" NetSlow {
        about: "limit the bandwidth of the target's links",
        parameters: {
            bytes_per_second: u64 in bytes_per_second = Parameter {
                key: "bytes_per_second",
                about: "The bandwidth of a throttled link.",
                bounds: 1..=1 << 40,
                default: Setting::Range(1_000, 100_000),
            };
        },
        ends: Ends::ByUndo(Required),
        rules: Rules { has_direction: true, ..CONNECTIONS },
        describe: |target, direction| {
            format!("links {direction} {target} are throttled to {bytes_per_second} bytes per second")
        },
    }
    6: "net.reset" NetReset {
        about: "reset the target's open connections",
        ends: Ends::Immediately,
        rules: CONNECTIONS,
        describe: |target| format!("the open connections of {target} are reset"),
    }
    29: "net.forgotten" NetForgotten {
        about: "blackhole the target's open connections without notifying either end, as a firewall does",
        ends: Ends::Immediately,
        rules: CONNECTIONS,
        describe: |target| format!("a firewall silently drops the open connections of {target}"),
    }
    125: "net.refuse" NetRefuse {
        about: "reset and refuse the connections between the target and its leader, or one follower if the target leads",
        ends: Ends::ByUndo(Required),
        rules: Rules { random_targets: &[Follower], is_opt_in: true, ..NODES },
        describe: |target| format!("a firewall refuses connections between {target} and its leader, or else its first peer"),
    }
    141: "net.stale" NetStale {
        about: "hold the target's control messages until the config, ownership, leadership, membership or epoch that they describe has changed",
        parameters: { rate: f64 in rate = RATE; },
        ends: Ends::ByUndo(Required),
        rules: Rules { random_targets: &[All, Leader, Random], is_opt_in: true, ..NODES },
        describe: |target| format!("{} of the control messages to and from {target} are held until they are out of date", percent(rate)),
        simpler: [Action::NetStale { rate: 1.0 }],
    }
    60: "net.lose_one" NetLoseOne {
        about: "drop one particular message",
        parameters: {
            message: MessageKind in bytes_per_second = MESSAGE;
            number: u64 in factor = NUMBER;
        },
        ends: Ends::Immediately,
        rules: ONE_MESSAGE,
        describe: |target, direction| format!("{} is lost", message.describe(number, direction, target)),
        simpler: [
            Action::NetLoseOne { message, number: 1 },
            Action::NetLoseOne { message, number: number.div_ceil(2) },
        ],
    }
    61: "net.duplicate_one" NetDuplicateOne {
        about: "duplicate one particular message between nodes",
        parameters: {
            message: MessageKind in bytes_per_second = MESSAGE;
            number: u64 in factor = NUMBER;
            delay_ms: u64 in delay_ms = DELAY_MS;
        },
        ends: Ends::Immediately,
        rules: Rules { hits: Hits::Nodes, random_targets: &[All, Leader, Random], ..ONE_MESSAGE },
        describe: |target, direction| {
            format!("{} is duplicated with a delay of {delay_ms} ms", message.describe(number, direction, target))
        },
        simpler: [
            Action::NetDuplicateOne { message, number: 1, delay_ms },
            Action::NetDuplicateOne { message, number: number.div_ceil(2), delay_ms },
        ],
    }
    62: "net.reorder_one" NetReorderOne {
        about: "delay one particular message, so that later ones overtake it",
        parameters: {
            message: MessageKind in bytes_per_second = MESSAGE;
            number: u64 in factor = NUMBER;
            delay_ms: u64 in delay_ms = DELAY_MS;
        },
        ends: Ends::Immediately,
        rules: ONE_MESSAGE,
        describe: |target, direction| {
            format!("{} is held back for {delay_ms} ms", message.describe(number, direction, target))
        },
        simpler: [
            Action::NetReorderOne { message, number: 1, delay_ms },
            Action::NetReorderOne { message, number: number.div_ceil(2), delay_ms },
        ],
    }
    7: "node.kill" NodeKill {
        about: "kill the process; completed writes survive",
        ends: Ends::ByRestart(Optional),
        rules: NODES,
        describe: |target| format!("the process of {target} is killed"),
    }
    8: "node.restart" NodeRestart {
        about: "restart a node that is down",
        ends: Ends::Immediately,
        rules: Rules { default_target: |_| Some(All), random_targets: &[Random, All], ..NODES },
        describe: |target| format!("{target} is restarted"),
    }
    9: "node.crash" NodeCrash {
        about: "power loss: the in-flight write is lost, and peers get no connection reset",
        ends: Ends::ByRestart(Optional),
        rules: NODES,
        describe: |target| format!("{target} loses power"),
    }
    10: "node.crash_all" NodeCrashAll {
        about: "simultaneous power loss on all nodes",
        ends: Ends::ByRestart(Optional),
        rules: Rules { default_target: |_| Some(All), random_targets: &[All], ..NODES },
        describe: |target| format!("{target} loses power"),
    }
    11: "node.pause" NodePause {
        about: "pause the process, then resume it",
        ends: Ends::ByUndo(Required),
        rules: NODES,
        describe: |target| format!("{target} is paused"),
    }
    12: "disk.torn" DiskTorn {
        about: "torn write: power loss leaves only part of a write on disk",
        ends: Ends::ByRestart(Optional),
        rules: NODES,
        describe: |target| format!("{target} loses power in the middle of a write"),
    }
    13: "disk.slow" DiskSlow {
        about: "increase the latency of every disk write",
        parameters: {
            factor: u64 in factor = Parameter {
                key: "factor",
                about: "The factor by which write latency increases.",
                bounds: 1..=1_000_000,
                default: Setting::Range(5, 100),
            };
        },
        ends: Ends::ByUndo(Required),
        rules: NODES,
        describe: |target| format!("the disk of {target} is {factor} times slower"),
    }
    161: "disk.degraded" DiskDegraded {
        about: "add a latency to every disk operation, which stays after the other faults have ended",
        parameters: { latency_ms: u64 in delay_ms = LASTING_LATENCY_MS; },
        ends: Ends::WithDegradedPhase,
        rules: DEGRADATION,
        describe: |target| format!("every disk operation of {target} takes {latency_ms} ms longer from now on"),
    }
    14: "disk.stall" DiskStall {
        about: "stall the disk so that no write completes",
        ends: Ends::ByUndo(Required),
        rules: NODES,
        describe: |target| format!("the disk of {target} stalls"),
    }
    15: "disk.full" DiskFull {
        about: "fail writes because the disk is full",
        parameters: { #[serde(default)] stores: Stores in stores = STORES; },
        ends: Ends::ByUndo(Required),
        rules: Rules { random_targets: &[Leader, Follower], ..NODES },
        describe: |target| match stores {
            Stores::Both => format!("the disk of {target} is full"),
            Stores::Log => format!("there is no space left for the log of {target}"),
            Stores::State => format!("there is no space left for the state of {target}"),
        },
        simpler: [Action::DiskFull { stores: Stores::Both }],
    }
    143: "disk.low" DiskLow {
        about: "lower the free disk space below the reserve, until the fault ends or the node restarts",
        ends: Ends::ByUndo(Required),
        rules: Rules { random_targets: &[Random], is_opt_in: true, ..NODES },
        describe: |target| format!("the disk of {target} reaches its reserve"),
    }
    170: "disk.small" DiskSmall {
        about: "limit the disk's capacity to little more than its data, until all progress that fits has been made after the fault phase",
        parameters: {
            free_percent: u64 in factor = Parameter {
                key: "free_percent",
                about: "The free space above the reserve, as a percentage of the size of the group's state.",
                bounds: 0..=100_000,
                default: Setting::Range(20, 200),
            };
            reserve_bytes: u64 in bytes_per_second = Parameter {
                key: "reserve_bytes",
                about: "The node's disk reserve. It should exceed the log and the writes in flight.",
                bounds: 0..=1 << 40,
                default: Setting::Fixed(16_000),
            };
        },
        ends: Ends::Immediately,
        rules: Rules { random_targets: &[All, Random], is_opt_in: true, ..NODES },
        describe: |target| format!(
            "the disk of {target} has {free_percent}% of the state's size free above a reserve of {reserve_bytes} bytes"
        ),
    }
    16: "disk.io_error" DiskIoError {
        about: "fail one write with an I/O error",
        parameters: { #[serde(default)] stores: Stores in stores = STORES; },
        ends: Ends::ByUndo(Required),
        rules: Rules { random_targets: &[Leader, Follower], ..NODES },
        describe: |target| match stores {
            Stores::Both => format!("the next write of {target} fails"),
            Stores::Log => format!("the next write to the log of {target} fails"),
            Stores::State => format!("the next write to the state of {target} fails"),
        },
        simpler: [Action::DiskIoError { stores: Stores::Both }],
    }
    50: "disk.read_error" DiskReadError {
        about: "fail one read of the state with an I/O error, on at most a minority of the disks",
        ends: Ends::ByUndo(Required),
        rules: Rules { random_targets: &[Leader, Follower], is_opt_in: true, ..NODES },
        describe: |target| format!("the next read from the state of {target} fails"),
    }
    17: "clock.skew" ClockSkew {
        about: "make the node's clock run fast or slow",
        parameters: {
            speed: f64 in speed = Parameter {
                key: "speed",
                about: "The clock's speed relative to real time.",
                bounds: 0.5..=2.0,
                default: Setting::Range(0.8, 1.2),
            };
        },
        ends: Ends::ByUndo(Optional),
        rules: Rules { random_targets: &[Leader, Follower, Minority, All], ..NODES },
        describe: |target| format!("the clock of {target} runs {speed} times as fast"),
    }
    18: "clock.jump" ClockJump {
        about: "step the node's clock forward",
        parameters: {
            jump_ms: u64 in jump_ms = Parameter {
                key: "jump_ms",
                about: "The size of the clock step, in milliseconds.",
                bounds: 1..=TIME_MS_MAX,
                // Deadlines expire immediately if a clock jumps ahead, so the default is a few seconds.
                default: Setting::Range(20, 3_000),
            };
        },
        ends: Ends::Immediately,
        rules: NODES,
        describe: |target| format!("the clock of {target} jumps {} forward", seconds(jump_ms)),
    }
    31: "clock.set_back" ClockSetBack {
        about: "step the node's wall clock back; its timers are unaffected",
        parameters: {
            jump_ms: u64 in jump_ms = Parameter {
                key: "jump_ms",
                about: "How far the wall clock is set back, in milliseconds.",
                bounds: 1..=TIME_MS_MAX,
                // No timer uses the wall clock, so it may be off by an hour, as after a daylight saving change.
                default: Setting::Range(20, 3_600_000),
            };
        },
        ends: Ends::ByUndo(Optional),
        rules: NODES,
        describe: |target| format!("the wall clock of {target} is set back by {}", seconds(jump_ms)),
    }
    19: "client.crash" ClientCrash {
        about: "crash the client; the outcome of its in-flight request is unknown",
        ends: Ends::ByRestart(Required),
        rules: CLIENTS,
        describe: |target| format!("the process of {target} crashes"),
    }
    20: "client.pause" ClientPause {
        about: "pause the client, then resume it",
        ends: Ends::ByUndo(Required),
        rules: CLIENTS,
        describe: |target| format!("{target} is paused"),
    }
    142: "client.idle" ClientIdle {
        about: "start a further client that reads after a long pause, or over a slow link",
        ends: Ends::Immediately,
        rules: CLUSTER_WIDE,
        describe: |_| "a further client connects, and reads later".to_owned(),
    }
    37: "client.gateway" ClientGateway {
        about: "switch the client to the typed gRPC API, behind a round-robin load balancer over all nodes",
        parameters: {
            watched_keys: u64 in factor = Parameter {
                key: "watched_keys",
                about: "The number of keys that each client watches.",
                bounds: 0..=1_000,
                default: Setting::Fixed(8),
            };
        },
        ends: Ends::Immediately,
        rules: Rules {
            is_opt_in: true,
            oracles: |_| &[GATEWAY_ERROR_CODE, GATEWAY_IDEMPOTENCY, GATEWAY_WATCH_ORDER, GATEWAY_WATCH_LIVENESS],
            ..CLIENTS
        },
        describe: |target| {
            format!("a load balancer takes over the requests of {target} (watched keys: {watched_keys})")
        },
        simpler: [
            Action::ClientGateway { watched_keys: 0 },
            Action::ClientGateway { watched_keys: watched_keys / 2 },
        ],
    }
    70: "client.api" ClientApi {
        about: "switch the client to the whole API with awkward inputs, and set small limits on all nodes",
        parameters: {
            key_bytes_max: u64 in factor = Parameter {
                key: "key_bytes_max",
                about: "The nodes' limit for the size of a key, for the whole run.",
                bounds: 8..=4_096,
                default: Setting::Fixed(16),
            };
            value_bytes_max: u64 in delay_ms = Parameter {
                key: "value_bytes_max",
                about: "The nodes' limit for the size of a value, for the whole run.",
                bounds: 16..=1_048_576,
                default: Setting::Fixed(48),
            };
            session_window: u64 in jump_ms = Parameter {
                key: "session_window",
                about: "The number of writes that one session may have in flight, for the whole run.",
                bounds: 1..=1_024,
                default: Setting::Fixed(4),
            };
            requests_per_second: u64 in bytes_per_second = Parameter {
                key: "requests_per_second",
                about: "The per-client rate limit of the nodes of a standalone group, for the whole run; 0 means none.",
                bounds: 0..=1_000,
                default: Setting::Fixed(0),
            };
        },
        ends: Ends::Immediately,
        rules: API_CLIENTS,
        describe: |target| {
            let rate = if requests_per_second == 0 { "no".to_owned() } else { format!("{requests_per_second} requests per second as the") };
            format!(
                "the whole API is used by {target}, with keys of up to {key_bytes_max} and values of up to {value_bytes_max} bytes, \
                 a session window of {session_window}, and {rate} rate limit"
            )
        },
        simpler: [Action::ClientApi { key_bytes_max, value_bytes_max, session_window, requests_per_second: 0 }],
    }
    71: "client.application" ClientApplication {
        about: "switch the client to the commands of a custom state machine, which the group runs for the whole run",
        ends: Ends::Immediately,
        rules: Rules { requires: &[StandaloneGroup], ..API_CLIENTS },
        describe: |target| format!("a custom state machine serves {target}"),
    }
    72: "client.transactions" ClientTransactions {
        about: "make the client also use transactions, leases, locks and prefix watches",
        parameters: {
            events_max: u64 in factor = Parameter {
                key: "events_max",
                about: "The number of events that each shard keeps, for the whole run; 0 means the default.",
                bounds: 0..=8_192,
                default: Setting::Fixed(0),
            };
            #[serde(default)]
            lock_contenders: u64 in bytes_per_second = Parameter {
                key: "lock_contenders",
                about: "Unless it is 0, c1 takes the lock as release 0.1.3 does, while this many callers keep the lock's queue busy.",
                bounds: 0..=8,
                default: Setting::Fixed(0),
            };
        },
        ends: Ends::Immediately,
        rules: Rules { is_opt_in: true, oracles: |_| &TRANSACTION_ORACLES, ..CLIENTS },
        describe: |target| {
            let locks = (lock_contenders > 0).then(|| format!(", and locks as in release 0.1.3 against {lock_contenders} contenders"));
            let events = (events_max > 0).then(|| format!(", and shards keep {events_max} events"));
            format!("transactions, leases and prefix watches are used by {target}{}{}", locks.unwrap_or_default(), events.unwrap_or_default())
        },
        simpler: [
            Action::ClientTransactions { events_max: 0, lock_contenders },
            Action::ClientTransactions { events_max, lock_contenders: 0 },
        ],
    }
    21: "disk.bitrot" DiskBitrot {
        about: "flip a bit in the log or the state, on at most a minority of the disks",
        parameters: {
            store: RotStore in rot = Choice {
                key: "store",
                about: "The store in which a bit flips.",
                words: &RotStore::WORDS,
                default: None,
            };
        },
        ends: Ends::WithFaultPhase,
        rules: NODES,
        describe: |target| match store {
            RotStore::Log => format!("a bit flips in the log of {target}"),
            RotStore::State => format!("a bit flips in the state of {target}"),
        },
    }
    22: "disk.replaced" DiskReplaced {
        about: "power loss, then restart with an empty disk, on at most a minority of the nodes",
        ends: Ends::ByRestart(Optional),
        rules: NODES,
        describe: |target| format!("{target} loses power and restarts with an empty disk"),
    }
    23: "ops.transfer" OpsTransfer {
        about: "transfer leadership to the target; counted only if the target then leads",
        ends: Ends::Immediately,
        rules: Rules { random_targets: &[Follower, Random], ..NODES },
        describe: |target| format!("an operator requests a leadership transfer to {target}"),
    }
    30: "ops.members" OpsMembers {
        about: "change membership: add a spare node, remove a member, or do both in one step",
        ends: Ends::Immediately,
        rules: Rules { requires: &[SpareNodes], ..NODES },
        describe: |_| "an operator starts a membership change".to_owned(),
    }
    24: "ops.join" OpsJoin {
        about: "add a group to the sharded store",
        ends: Ends::Immediately,
        rules: Rules {
            command: Some(|chooser| {
                let joined = &chooser.placement.joined;
                let others = (0..chooser.groups).map(places::group).filter(|group| !joined.contains(group));
                chooser.group(others.collect()).map(|group| CommandKind::Join([group].into()))
            }),
            ..PLACEMENT
        },
        describe: |command| format!("an operator runs: {command}"),
    }
    25: "ops.leave" OpsLeave {
        about: "remove a group from the sharded store",
        ends: Ends::Immediately,
        rules: Rules {
            command: Some(|chooser| match chooser.placement.joined.as_slice() {
                // The last group never leaves, because no shard could be served afterwards.
                [] | [_] => None,
                joined => chooser.group(joined.to_vec()).map(|group| CommandKind::Leave([group].into())),
            }),
            ..PLACEMENT
        },
        describe: |command| format!("an operator runs: {command}"),
    }
    26: "ops.move" OpsMove {
        about: "move a shard to another group and pin it there",
        ends: Ends::Immediately,
        rules: Rules {
            command: Some(|chooser| {
                let placement = chooser.placement;
                let shard = chooser.draw.below(placement.shards.len() as u64);
                let (owner, _) = *placement.shards.get(usize::try_from(shard).ok()?)?;
                let others = placement.joined.iter().copied().filter(|group| Some(*group) != owner);
                chooser.group(others.collect()).map(|group| CommandKind::Move(shard, group))
            }),
            ..PLACEMENT
        },
        describe: |command| format!("an operator runs: {command}"),
    }
    27: "ops.unpin" OpsUnpin {
        about: "unpin a shard",
        ends: Ends::Immediately,
        rules: Rules {
            command: Some(|chooser| {
                let pinned = (0..).zip(&chooser.placement.shards).filter(|(_, (_, is_pinned))| *is_pinned);
                let pinned: Vec<u64> = pinned.map(|(shard, _)| shard).collect();
                chooser.draw.pick(&pinned).map(|shard| CommandKind::Unpin(*shard))
            }),
            ..PLACEMENT
        },
        describe: |command| format!("an operator runs: {command}"),
    }
    28: "ops.rollback" OpsRollback {
        about: "roll the shard placement back to an earlier config",
        ends: Ends::Immediately,
        rules: Rules {
            command: Some(|chooser| {
                chooser.draw.pick(&chooser.placement.earlier).map(|config| CommandKind::Rollback(*config))
            }),
            ..PLACEMENT
        },
        describe: |command| format!("an operator runs: {command}"),
    }
    40: "ops.backup" OpsBackup {
        about: "save a full or incremental backup, verify it, and restore it into a new cluster",
        ends: Ends::Immediately,
        rules: Rules { oracles: |_| &[ADMIN_BACKUP], ..CLUSTER_WIDE },
        describe: |_| "an operator saves and restores a backup".to_owned(),
    }
    41: "ops.shutdown" OpsShutdown {
        about: "shut the node down gracefully, with a leadership transfer and a final flush",
        ends: Ends::ByRestart(Required),
        rules: Rules { oracles: |_| &[ADMIN_SHUTDOWN], ..ADMIN },
        describe: |target| format!("{target} shuts down gracefully"),
    }
    42: "ops.drain" OpsDrain {
        about: "drain the node, so that it gives up leadership, and later return it to service",
        ends: Ends::ByUndo(Required),
        rules: Rules { oracles: |_| &[ADMIN_DRAIN], ..ADMIN },
        describe: |target| format!("an operator drains {target}"),
    }
    43: "ops.settings" OpsSettings {
        about: "change a timeout or the log limit of the running node, to a valid or an invalid value",
        ends: Ends::ByUndo(Required),
        rules: Rules { oracles: |_| &[ADMIN_SETTINGS], ..ADMIN },
        describe: |target| format!("an operator changes a setting of {target}"),
    }
    44: "ops.inspect" OpsInspect {
        about: "request the status of all nodes and diagnose the cluster",
        ends: Ends::Immediately,
        rules: Rules { oracles: |_| &[ADMIN_STATUS], ..CLUSTER_WIDE },
        describe: |_| "an operator inspects the cluster".to_owned(),
    }
    45: "ops.compare" OpsCompare {
        about: "start a consistency check of the replicas in the target's group",
        ends: Ends::Immediately,
        rules: Rules { oracles: |_| &[ADMIN_COMPARE], ..ADMIN },
        describe: |target| format!("an operator asks {target} to compare the replicas"),
    }
    46: "ops.replace" OpsReplace {
        about: "empty the node's disk, declare it lost with `eraft member replace`, and restart the node",
        ends: Ends::ByRestart(Required),
        rules: Rules { requires: &[FixedMembership], oracles: |_| &[ADMIN_CATCH_UP], ..ADMIN },
        describe: |target| format!("an operator replaces the disk of {target}"),
    }
    47: "ops.old_disk" OpsOldDisk {
        about: "copy the node's disk, and later restart the node on that older copy",
        ends: Ends::ByUndo(Required),
        rules: Rules { requires: &[FixedMembership], oracles: |_| &[ADMIN_CATCH_UP], ..ADMIN },
        describe: |target| format!("the disk of {target} is copied, and later replaced with that copy"),
    }
    48: "ops.data_lost" OpsDataLost {
        about: "the target's shard group restarts on empty disks, and later with --data-lost; once in a run at most",
        ends: Ends::ByUndo(Required),
        rules: Rules { requires: &[ShardGroups, FixedMembership], oracles: |_| &[ADMIN_DATA_LOST], ..ADMIN },
        describe: |target| format!("the group of {target} loses all of its disks"),
    }
    49: "ops.bad_start" OpsBadStart {
        about: "start an isolated node on a copy of the target's disk, with a wrong identity or a damaged file",
        ends: Ends::Immediately,
        rules: Rules { requires: &[FixedMembership], oracles: |_| &[ADMIN_BAD_START], ..ADMIN },
        describe: |target| format!("an isolated node is started on a defective copy of the disk of {target}"),
    }
    144: "ops.directories" OpsDirectories {
        about: "wipe, copy, restore and move the data directories of a separate cluster, in a random order",
        ends: Ends::Immediately,
        rules: Rules { oracles: |_| &[crate::scenario::oracles::ADMIN_DIRECTORIES], ..CLUSTER_WIDE },
        describe: |_| "an operator wipes, copies, restores and moves the data directories of a separate cluster".to_owned(),
    }
    181: "ops.restore_group" OpsRestoreGroup {
        about: "restore whole groups of a separate sharded cluster from disk snapshots, during moves and outages",
        ends: Ends::Immediately,
        rules: Rules { oracles: |_| &[crate::scenario::oracles::ADMIN_DIRECTORIES], ..CLUSTER_WIDE },
        describe: |_| "an operator restores whole groups of a separate cluster from disk snapshots".to_owned(),
    }
    126: "ops.autoscale" OpsAutoscale {
        about: "start one of two autoscalers or a rebalancer, or kill and restart it, under a load that rises and falls; all groups but the first are standby",
        ends: Ends::Immediately,
        rules: Rules {
            requires: &[ShardGroups, FixedMembership],
            oracles: |_| &[crate::scenario::oracles::ADMIN_AUTOSCALE, crate::scenario::oracles::ADMIN_LOAD],
            ..CLUSTER_WIDE
        },
        describe: |_| "an autoscaler or the rebalancer starts or restarts".to_owned(),
    }
    140: "ops.stall" OpsStall {
        about: "pause the autoscalers, the rebalancer, backups, drains and member replacements between their checks and their actions",
        ends: Ends::ByUndo(Required),
        rules: CLUSTER_WIDE,
        describe: |_| "the operator's tools pause between their checks and their actions".to_owned(),
    }
    32: "ops.other_list" OpsOtherList {
        about: "restart the node with a wrong node list: an extra node, a wrong address or a different order",
        ends: Ends::Immediately,
        rules: NODES,
        describe: |target| format!("{target} is restarted with a wrong node list"),
    }
    33: "ops.no_mount" OpsNoMount {
        about: "restart the node on an empty directory, as if its disk were not mounted, and later on its own data",
        ends: Ends::ByUndo(Required),
        rules: Rules { requires: &[FixedMembership], ..NODES },
        describe: |target| format!("{target} is restarted on an empty directory, as if its disk were not mounted"),
    }
    34: "ops.other_group" OpsOtherGroup {
        about: "reassign the node's machine to another group with the same name while its own group still lists it",
        ends: Ends::ByUndo(Required),
        rules: Rules { requires: &[StandaloneGroup], ..NODES },
        describe: |target| format!("{target} is reassigned to another group with the same name"),
    }
    35: "ops.recover" OpsRecover {
        about: "the target's group is recovered from one member, and its old members return later; once in a run at most",
        ends: Ends::ByRestart(Required),
        rules: Rules {
            requires: &[FixedMembership],
            is_opt_in: true,
            oracles: |cluster| match cluster.groups {
                0 => &[FENCING_SUPERSEDED],
                _ => &[FENCING_SUPERSEDED, FENCING_HANDOVER],
            },
            ..NODES
        },
        describe: |target| format!("the group of {target} is recovered from one member"),
    }
    36: "ops.other_cluster" OpsOtherCluster {
        about: "the node's address is reused by another cluster with the same name, which adds a member or is recovered",
        ends: Ends::ByUndo(Required),
        rules: Rules { requires: &[FixedMembership], is_opt_in: true, oracles: |_| &[FENCING_FOREIGN], ..NODES },
        describe: |target| format!("the address of {target} is reused by another cluster"),
    }
}
