//! The faults: failures of the network, the machines, the disks, the clocks and the clients. `mod.rs` explains an entry.

macro_rules! faults { ($next:ident $($rest:ident)*; $($earlier:tt)*) => { $next! { $($rest)*; $($earlier)* Fault {
    0: "net.loss" NetLoss {
        about: "drop messages on the target's links",
        parameters: { rate: f64 @ 3 = RATE; },
        ends: Ends::ByUndo(Required),
        rules: MESSAGES,
        impact: Impact::Targets,
        describe: |target, direction| format!("{} of the messages {direction} {target} are lost", percent(rate)),
        simpler: [Action::NetLoss { rate: 1.0 }],
    }
    1: "net.delay" NetDelay {
        about: "delay half of the messages on the target's links by a random time, which holds up those behind them",
        parameters: { delay_ms: u64 @ 4 = DELAY_MS; },
        ends: Ends::ByUndo(Required),
        rules: Rules { needs: &[Peers, SlowElections], ..MESSAGES },
        impact: Impact::Targets,
        delays_by: delay_ms,
        describe: |target, direction| format!("half of the messages {direction} {target} are delayed by about {delay_ms} ms"),
    }
    2: "net.reorder" NetReorder {
        about: "reorder messages on the target's links",
        parameters: {
            rate: f64 @ 3 = RATE;
            delay_ms: u64 @ 4 = DELAY_MS;
        },
        ends: Ends::ByUndo(Required),
        rules: MESSAGES,
        impact: Impact::Targets,
        delays_by: delay_ms,
        describe: |target, direction| {
            format!("{} of the messages {direction} {target} are reordered, by about {delay_ms} ms", percent(rate))
        },
    }
    3: "net.duplicate" NetDuplicate {
        about: "duplicate messages on the target's links",
        parameters: { rate: f64 @ 3 = RATE; },
        ends: Ends::ByUndo(Required),
        // Client requests are never duplicated.
        rules: Rules { random_targets: &[All, Leader, Random], ..MESSAGES },
        impact: Impact::Targets,
        describe: |target, direction| {
            format!("{} of the messages {direction} {target} are duplicated", percent(rate))
        },
        simpler: [Action::NetDuplicate { rate: 1.0 }],
    }
    4: "net.partition" NetPartition {
        about: "partition the network, in one direction or both",
        parameters: {
            shape: Shape @ 6 = Choice {
                key: "shape",
                about: "The partition's shape. inbound: the target cannot receive; outbound: it cannot send; \
                        bridge: two halves, and the target sees both; ring: every node sees a majority, no two \
                        the same.",
                words: &Shape::WORDS,
                default: Some(Shape::Symmetric),
            };
            clients: bool @ 7 = Flag {
                key: "clients",
                about: "Also partition the target from the clients.",
            };
            #[serde(default, skip_serializing_if = "crate::schedule::is_zero")]
            backlog_ms: u64 = Parameter {
                key: "backlog_ms",
                about: "Unless it is 0, messages are kept as in TCP, and arrive in order up to this long after the partition has healed.",
                bounds: 0..=TIME_MS_MAX,
                default: Setting::Fixed(0),
            };
        },
        ends: Ends::ByUndo(Required),
        rules: Rules {
            drawn: "backlog_ms = { choices = [0, 0, 200, 600] }",
            default_target: |ranges| matches!(ranges, Ranges::NetPartition { shape, .. } if *shape == [Shape::Ring]).then_some(All),
            random_targets: &[Leader, Minority, Random, Client],
            ..CONNECTIONS
        },
        impact: Impact::Links,
        delays_by: backlog_ms,
        describe: |target| {
            let is_client = target.starts_with('c') || target == "a client";
            let others = match (is_client, clients) {
                (true, _) => "the nodes",
                (false, true) => "the other nodes and the clients",
                (false, false) => "the other nodes",
            };
            let cut = match shape {
                Shape::Symmetric => format!("{target} is partitioned from {others}"),
                Shape::Inbound => format!("{target} can send to {others} but not receive from them"),
                Shape::Outbound => format!("{target} can receive from {others} but not send to them"),
                Shape::Bridge => format!("the group splits into two halves, bridged by {target}"),
                Shape::Ring => "a ring partition leaves each node with a different majority".to_owned(),
            };
            if backlog_ms == 0 { cut } else { format!("{cut}, and the backlog arrives up to {backlog_ms} ms after the end") }
        },
        simpler: [
            Action::NetPartition { shape, clients, backlog_ms: 0 },
            Action::NetPartition { shape, clients: false, backlog_ms },
            Action::NetPartition { shape: Shape::Symmetric, clients, backlog_ms },
        ],
    }
    145: "net.cut_link" NetCutLink {
        about: "cut the links among the targets, such as n1+n2, and no others",
        ends: Ends::ByUndo(Required),
        rules: NAMED_LINKS,
        impact: Impact::Links,
        describe: |target, direction| format!("links among {target} are cut{}", one_way(direction)),
    }
    146: "net.bad_link" NetBadLink {
        about: "add a fixed latency to the links among the targets, such as n1+n2, and drop some of their messages",
        parameters: {
            latency_ms: u64 @ 4 = Parameter {
                key: "latency_ms",
                about: "The latency that is added to every message, in milliseconds.",
                bounds: 0..=TIME_MS_MAX,
                default: Setting::Fixed(0),
            };
            loss: f64 @ 3 = Parameter { key: "loss", about: "The fraction of messages that is lost.", default: Setting::Fixed(0.0), ..RATE };
        },
        ends: Ends::ByUndo(Required),
        rules: Rules { needs: &[Followers, SlowElections], drawn: "latency_ms = [0, 100]\nloss = [0.0, 0.3]", ..NAMED_LINKS },
        impact: Impact::Targets,
        describe: |target, direction| format!(
            "the links among {target} take {latency_ms} ms longer, and lose {} of their messages{}", percent(loss), one_way(direction)
        ),
    }
    160: "net.degraded" NetDegraded {
        about: "add a latency to every message on the target's links, which stays after the other faults have ended",
        parameters: { latency_ms: u64 @ 4 = LASTING_LATENCY_MS; },
        ends: Ends::WithDegradedPhase,
        rules: DEGRADATION,
        // The clients of availability.progress leave a lease and their sessions behind.
        impact: Impact::Targets,
        invalidates: [RESOURCE_IDLE],
        delays_by: latency_ms,
        describe: |target| format!("every message to and from {target} takes {latency_ms} ms longer from now on"),
    }
    5: "net.slow" NetSlow {
        about: "limit the bandwidth of the target's links",
        parameters: {
            bytes_per_second: u64 @ 5 = Parameter {
                key: "bytes_per_second",
                about: "The bandwidth of a throttled link.",
                bounds: 1..=1 << 40,
                default: Setting::Range(1_000, 100_000),
            };
        },
        ends: Ends::ByUndo(Required),
        rules: Rules { has_direction: true, needs: &[Peers, SlowElections], ..CONNECTIONS },
        impact: Impact::Targets,
        describe: |target, direction| {
            format!("links {direction} {target} are throttled to {bytes_per_second} bytes per second")
        },
    }
    6: "net.reset" NetReset {
        about: "reset the target's open connections",
        ends: Ends::Immediately,
        rules: CONNECTIONS,
        impact: Impact::Targets,
        describe: |target| format!("the open connections of {target} are reset"),
    }
    29: "net.forgotten" NetForgotten {
        about: "blackhole the target's open connections without notifying either end, as a firewall does",
        ends: Ends::Immediately,
        rules: CONNECTIONS,
        impact: Impact::Targets,
        describe: |target| format!("a firewall silently drops the open connections of {target}"),
    }
    125: "net.refuse" NetRefuse {
        about: "reset and refuse the connections between the target and its leader, or one follower if the target leads",
        ends: Ends::ByUndo(Required),
        rules: Rules { needs: &[Followers], random_targets: &[Follower], is_opt_in: true, ..NODES },
        impact: Impact::Links,
        describe: |target| format!("a firewall refuses connections between {target} and its leader, or else its first peer"),
    }
    141: "net.stale" NetStale {
        about: "hold the target's control messages until the config, ownership, leadership, membership or epoch that they describe has changed",
        parameters: { rate: f64 @ 3 = RATE; },
        ends: Ends::ByUndo(Required),
        rules: Rules { drawn: "duration_ms = [200, 1500]", random_targets: &[All, Leader, Random], is_opt_in: true, ..NODES },
        impact: Impact::Targets,
        describe: |target| format!("{} of the control messages to and from {target} are held until they are out of date", percent(rate)),
        simpler: [Action::NetStale { rate: 1.0 }],
    }
    190: "net.calls" NetCalls {
        about: "make every call of one kind to the target fail, from clients and from other nodes",
        parameters: {
            call: CallKind = Choice {
                key: "call",
                about: "The kind of request. With `seen`, one of the kinds that the run has sent so far, each equally likely.",
                words: &CallKind::WORDS,
                default: Some(CallKind::Seen),
            };
            failure: CallFailure = Choice {
                key: "failure",
                about: "How each call fails.",
                words: &CallFailure::WORDS,
                default: Some(CallFailure::LostReply),
            };
        },
        ends: Ends::ByUndo(Required),
        rules: Rules { needs: &[], drawn: "call = ['seen', 'seen', 'methods']\nduration_ms = [100, 1200]", random_targets: &[All, All, Leader], is_opt_in: true, ..NODES },
        impact: Impact::Targets,
        describe: |target| format!("{} to {target} {}", call.describe(), failure.describe()),
    }
    60: "net.lose_one" NetLoseOne {
        about: "drop one particular message",
        parameters: {
            message: MessageKind @ 5 = MESSAGE;
            number: u64 @ 10 = NUMBER;
        },
        ends: Ends::Immediately,
        rules: ONE_MESSAGE,
        // It waits for its message, so it may take effect at any later time.
        impact: Impact::ClusterPermanently,
        describe: |target, direction| format!("{} is lost", message.describe(number, direction, target)),
        simpler: [
            Action::NetLoseOne { message, number: 1 },
            Action::NetLoseOne { message, number: number.div_ceil(2) },
        ],
    }
    61: "net.duplicate_one" NetDuplicateOne {
        about: "duplicate one particular message between nodes",
        parameters: {
            message: MessageKind @ 5 = MESSAGE;
            number: u64 @ 10 = NUMBER;
            delay_ms: u64 @ 4 = DELAY_MS;
        },
        ends: Ends::Immediately,
        rules: Rules { hits: Hits::Nodes, random_targets: &[All, Leader, Random], ..ONE_MESSAGE },
        // It waits for its message, so it may take effect at any later time.
        impact: Impact::ClusterPermanently,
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
            message: MessageKind @ 5 = MESSAGE;
            number: u64 @ 10 = NUMBER;
            delay_ms: u64 @ 4 = DELAY_MS;
        },
        ends: Ends::Immediately,
        rules: ONE_MESSAGE,
        // It waits for its message, so it may take effect at any later time.
        impact: Impact::ClusterPermanently,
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
        impact: Impact::Targets,
        describe: |target| format!("the process of {target} is killed"),
    }
    8: "node.restart" NodeRestart {
        about: "restart a node that is down",
        ends: Ends::Immediately,
        rules: Rules { default_target: |_| Some(All), random_targets: &[Random, All], ..NODES },
        impact: Impact::Targets,
        describe: |target| format!("{target} is restarted"),
    }
    9: "node.crash" NodeCrash {
        about: "power loss: the in-flight write is lost, and peers get no connection reset",
        ends: Ends::ByRestart(Optional),
        rules: NODES,
        impact: Impact::Targets,
        describe: |target| format!("{target} loses power"),
    }
    10: "node.crash_all" NodeCrashAll {
        about: "simultaneous power loss on all nodes",
        ends: Ends::ByRestart(Optional),
        rules: Rules { drawn: "mean_interval_ms = [700, 2000]", default_target: |_| Some(All), random_targets: &[All], ..NODES },
        impact: Impact::Targets,
        describe: |target| format!("{target} loses power"),
    }
    11: "node.pause" NodePause {
        about: "pause the process, then resume it",
        ends: Ends::ByUndo(Required),
        rules: NODES,
        impact: Impact::Targets,
        describe: |target| format!("{target} is paused"),
    }
    12: "disk.torn" DiskTorn {
        about: "torn write: power loss leaves only part of a write on disk",
        ends: Ends::ByRestart(Optional),
        rules: NODES,
        impact: Impact::Targets,
        describe: |target| format!("{target} loses power in the middle of a write"),
    }
    13: "disk.slow" DiskSlow {
        about: "increase the latency of every disk write",
        parameters: {
            factor: u64 @ 10 = Parameter {
                key: "factor",
                about: "The factor by which write latency increases.",
                bounds: 1..=1_000_000,
                default: Setting::Range(5, 100),
            };
        },
        ends: Ends::ByUndo(Required),
        rules: NODES,
        impact: Impact::Targets,
        describe: |target| format!("the disk of {target} is {factor} times slower"),
    }
    161: "disk.degraded" DiskDegraded {
        about: "add a latency to every disk operation, which stays after the other faults have ended",
        parameters: { latency_ms: u64 @ 4 = LASTING_LATENCY_MS; },
        ends: Ends::WithDegradedPhase,
        rules: DEGRADATION,
        // The clients of availability.progress leave a lease and their sessions behind.
        impact: Impact::Targets,
        invalidates: [RESOURCE_IDLE],
        delays_by: latency_ms,
        describe: |target| format!("every disk operation of {target} takes {latency_ms} ms longer from now on"),
    }
    14: "disk.stall" DiskStall {
        about: "stall the disk so that no write completes",
        parameters: {
            #[serde(default)]
            reads: bool = Flag {
                key: "reads",
                about: "Reads miss the cache, so the first one blocks the node's event loop until the stall ends. Only in simulation.",
            };
        },
        ends: Ends::ByUndo(Required),
        rules: NODES,
        impact: Impact::Targets,
        describe: |target| format!("the disk of {target} stalls{}", if reads { ", also for reads" } else { "" }),
        simpler: [Action::DiskStall { reads: false }],
    }
    15: "disk.full" DiskFull {
        about: "fail writes because the disk is full",
        parameters: { #[serde(default)] stores: Stores @ 15 = STORES; },
        ends: Ends::ByUndo(Required),
        rules: Rules { random_targets: &[Leader, Follower], ..NODES },
        impact: Impact::Targets,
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
        rules: Rules { drawn: "duration_ms = [100, 1000]", random_targets: &[Random], is_opt_in: true, ..NODES },
        impact: Impact::ClientsPermanently,
        describe: |target| format!("the disk of {target} reaches its reserve"),
    }
    170: "disk.small" DiskSmall {
        about: "limit the disk's capacity to little more than its data, until all progress that fits has been made after the fault phase",
        parameters: {
            free_percent: u64 @ 10 = Parameter {
                key: "free_percent",
                about: "The free space above the reserve, as a percentage of the size of the group's state.",
                bounds: 0..=100_000,
                default: Setting::Range(20, 200),
            };
            reserve_bytes: u64 @ 5 = Parameter {
                key: "reserve_bytes",
                about: "The node's disk reserve. It should exceed the log and the writes in flight.",
                bounds: 0..=1 << 40,
                default: Setting::Fixed(16_000),
            };
        },
        ends: Ends::Immediately,
        rules: Rules { needs: &[Peers, LargeState], drawn: "reserve_bytes = 24000\nmean_interval_ms = 1500", random_targets: &[All, Random], is_opt_in: true, ..NODES },
        // A disk keeps its capacity, and whenever clients fill it, its node exits.
        impact: Impact::ClusterPermanently,
        describe: |target| format!(
            "the disk of {target} has {free_percent}% of the state's size free above a reserve of {reserve_bytes} bytes"
        ),
    }
    16: "disk.io_error" DiskIoError {
        about: "fail one write with an I/O error",
        parameters: { #[serde(default)] stores: Stores @ 15 = STORES; },
        ends: Ends::ByUndo(Required),
        rules: Rules { random_targets: &[Leader, Follower], ..NODES },
        impact: Impact::Targets,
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
        rules: Rules { needs: &[Followers], random_targets: &[Leader, Follower], is_opt_in: true, ..NODES },
        // The node may discard its state at its next start.
        impact: Impact::TargetsPermanently,
        describe: |target| format!("the next read from the state of {target} fails"),
    }
    17: "clock.skew" ClockSkew {
        about: "make the node's clock run fast or slow",
        parameters: {
            speed: f64 @ 11 = Parameter {
                key: "speed",
                about: "The clock's speed relative to real time.",
                bounds: 0.5..=2.0,
                default: Setting::Range(0.8, 1.2),
            };
        },
        ends: Ends::ByUndo(Optional),
        rules: Rules { random_targets: &[Leader, Follower, Minority, All], ..NODES },
        impact: Impact::Targets,
        describe: |target| format!("the clock of {target} runs {speed} times as fast"),
    }
    18: "clock.jump" ClockJump {
        about: "step the node's clock forward",
        parameters: {
            jump_ms: u64 @ 12 = Parameter {
                key: "jump_ms",
                about: "The size of the clock step, in milliseconds.",
                bounds: 1..=TIME_MS_MAX,
                // Deadlines expire immediately if a clock jumps ahead, so the default is a few seconds.
                default: Setting::Range(20, 3_000),
            };
        },
        ends: Ends::Immediately,
        rules: NODES,
        impact: Impact::Targets,
        describe: |target| format!("the clock of {target} jumps {} forward", seconds(jump_ms)),
    }
    31: "clock.set_back" ClockSetBack {
        about: "step the node's wall clock back; its timers are unaffected",
        parameters: {
            jump_ms: u64 @ 12 = Parameter {
                key: "jump_ms",
                about: "How far the wall clock is set back, in milliseconds.",
                bounds: 1..=TIME_MS_MAX,
                // No timer uses the wall clock, so it may be off by an hour, as after a daylight saving change.
                default: Setting::Range(20, 3_600_000),
            };
        },
        ends: Ends::ByUndo(Optional),
        rules: NODES,
        // Timers do not use the wall clock.
        impact: Impact::Nobody,
        describe: |target| format!("the wall clock of {target} is set back by {}", seconds(jump_ms)),
    }
    19: "client.crash" ClientCrash {
        about: "crash the client; the outcome of its in-flight request is unknown",
        ends: Ends::ByRestart(Required),
        rules: CLIENTS,
        impact: Impact::Targets,
        describe: |target| format!("the process of {target} crashes"),
    }
    20: "client.pause" ClientPause {
        about: "pause the client, then resume it",
        ends: Ends::ByUndo(Required),
        rules: CLIENTS,
        impact: Impact::Targets,
        describe: |target| format!("{target} is paused"),
    }
    21: "disk.bitrot" DiskBitrot {
        about: "flip a bit in the log or the state, on at most a minority of the disks",
        parameters: {
            store: RotStore @ 13 = Choice {
                key: "store",
                about: "The store in which a bit flips.",
                words: &RotStore::WORDS,
                default: None,
            };
        },
        ends: Ends::WithFaultPhase,
        rules: Rules { needs: &[Followers], ..NODES },
        impact: Impact::TargetsPermanently,
        describe: |target| match store {
            RotStore::Log => format!("a bit flips in the log of {target}"),
            RotStore::State => format!("a bit flips in the state of {target}"),
        },
    }
    22: "disk.replaced" DiskReplaced {
        about: "power loss, then restart with an empty disk, on at most a minority of the nodes",
        ends: Ends::ByRestart(Optional),
        rules: Rules { needs: &[Followers], ..NODES },
        impact: Impact::TargetsPermanently,
        describe: |target| format!("{target} loses power and restarts with an empty disk"),
    }
} } } }

pub(super) use faults;
