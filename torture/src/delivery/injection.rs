//! Defines how each kind of fault is injected into real processes.
//!
//! [`of`] has one match arm per fault, which selects a mechanism. `delivery.rs` derives from that mechanism what is
//! reported before a run, and `world/faults.rs` executes it.

use eraft_sim_plan::scenario::{Action, RotStore, Shape};

use crate::net::How;
use crate::shim::{Count, stores_bits};

/// The reason why operator errors are injected only in the simulator.
pub(super) const NO_MISTAKES: &str = "real nodes always start with the correct node list and data directory";

const NO_GATEWAY_CLIENTS: &str = "the clients of real nodes use only the session protocol";

/// Returns how `action` is injected.
pub(crate) fn of(action: &Action) -> Injection {
    const HEALTHY: Condition = Condition::HEALTHY;
    match *action {
        Action::NetLoss { rate } => Injection::Links(How::Lossy(rate)),
        Action::NetDelay { delay_ms } => Injection::Links(How::Late(delay_ms)),
        Action::NetSlow { bytes_per_second } => Injection::Links(How::Slow(bytes_per_second)),
        Action::NetReorder { .. } | Action::NetDuplicate { .. } => {
            Injection::Unsupported("TCP delivers every byte once and in order")
        }
        Action::NetLoseOne { .. }
        | Action::NetDuplicateOne { .. }
        | Action::NetReorderOne { .. }
        | Action::NetCalls { .. }
        | Action::NetStale { .. } => {
            Injection::Unsupported("the proxy sees a TCP stream, not individual messages")
        }
        Action::NetPartition { shape, clients, .. } => Injection::Partition { shape, clients },
        Action::NetReset => Injection::ResetConnections,
        Action::NetForgotten => Injection::BlackholeConnections,
        Action::NetCutLink | Action::NetBadLink { .. } => {
            Injection::Unsupported("faults on named links exist only in the simulator")
        }
        Action::NetDegraded { .. } | Action::DiskDegraded { .. } => {
            Injection::Unsupported("its oracle derives its bounds from the simulator's latencies")
        }
        Action::NetRefuse => Injection::Unsupported("the proxy accepts every connection"),
        Action::NodeKill => Injection::Kill,
        Action::NodeRestart => Injection::Restart,
        Action::NodeCrash | Action::NodeCrashAll => Injection::PowerLoss { is_torn: false },
        Action::NodePause => Injection::PauseNodes,
        Action::DiskTorn => Injection::PowerLoss { is_torn: true },
        Action::DiskSlow { factor } => {
            let slowness = i64::try_from(factor).unwrap_or(i64::MAX);
            Injection::Shim(Condition { slowness, ..HEALTHY }, Count::Slowed)
        }
        Action::DiskStall { .. } => Injection::Shim(Condition { is_stalled: true, ..HEALTHY }, Count::Held),
        Action::DiskFull { stores } => {
            Injection::Shim(Condition { full: stores_bits(stores), ..HEALTHY }, Count::Refused)
        }
        Action::DiskIoError { stores } => {
            Injection::Shim(Condition { failing: stores_bits(stores), ..HEALTHY }, Count::Failed)
        }
        Action::DiskReadError => Injection::Unsupported("the preloaded library does not intercept reads"),
        Action::DiskBitrot { store } => Injection::FlipBit(store),
        Action::DiskReplaced => Injection::ReplaceDisks,
        Action::ClockSkew { speed } => Injection::Shim(Condition { speed, ..HEALTHY }, Count::Misread),
        Action::ClockJump { jump_ms } => Injection::JumpClocks(jump_ms),
        Action::ClockSetBack { jump_ms } => {
            Injection::Shim(Condition { back_ms: jump_ms, ..HEALTHY }, Count::Misdated)
        }
        Action::ClientCrash => Injection::CrashClients,
        Action::ClientPause => Injection::PauseClients,
        Action::ClientGateway { .. } => Injection::Unsupported(NO_GATEWAY_CLIENTS),
        Action::ClientApi { .. } | Action::ClientApplication | Action::ClientTransactions { .. } => {
            Injection::Unsupported(
                "their calls are checked against the log, which only the simulator observes",
            )
        }
        Action::OpsTransfer => Injection::TransferLeadership,
        Action::OpsMembers { .. } => Injection::ChangeMembers,
        Action::OpsJoin | Action::OpsLeave | Action::OpsMove | Action::OpsUnpin | Action::OpsRollback => {
            Injection::ChangePlacement
        }
        Action::ClientIdle
        | Action::ClientBulk
        | Action::OpsUpgrade { .. }
        | Action::OpsLeaders
        | Action::DiskLow
        | Action::DiskSmall { .. }
        | Action::OpsBackup
        | Action::OpsShutdown
        | Action::OpsDrain
        | Action::OpsSettings
        | Action::OpsInspect
        | Action::OpsAutoscale
        | Action::OpsStall
        | Action::OpsCompare
        | Action::OpsReplace
        | Action::OpsOldDisk
        | Action::OpsBadStart
        | Action::OpsDirectories
        | Action::OpsRestoreGroup
        | Action::OpsDataLost => {
            Injection::Unsupported("its oracle needs the simulator's view of every node")
        }
        Action::OpsOtherList
        | Action::OpsNoMount
        | Action::OpsOtherGroup
        | Action::OpsRecover
        | Action::OpsOtherCluster => Injection::Unsupported(NO_MISTAKES),
    }
}

/// A mechanism for injecting faults into real processes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Injection {
    /// The fault cannot be injected, for the reason given.
    Unsupported(&'static str),
    /// The proxies degrade the targets' links while the fault is active.
    Links(How),
    /// The proxies block traffic while the fault is active.
    Partition {
        shape: Shape,
        clients: bool,
    },
    /// The shim degrades the targets' disks or clocks while the fault is active, and counts the effects.
    Shim(Condition, Count),
    ResetConnections,
    BlackholeConnections,
    Kill,
    Restart,
    /// Kills the targets and discards their unsynced writes. With `is_torn`, part of the last write may survive.
    PowerLoss {
        is_torn: bool,
    },
    PauseNodes,
    FlipBit(RotStore),
    ReplaceDisks,
    /// Steps the targets' clocks forward by this many milliseconds.
    JumpClocks(u64),
    CrashClients,
    PauseClients,
    TransferLeadership,
    ChangeMembers,
    /// Sends the controller command that the fault's catalogue entry chooses.
    ChangePlacement,
}

impl Injection {
    /// Whether the mechanism relies on the shim inside the node's process.
    pub(crate) fn needs_shim(self) -> bool {
        matches!(self, Self::Shim(..) | Self::PowerLoss { .. } | Self::JumpClocks(_))
    }
}

/// The state of a node's disk and clocks that the shim enforces.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Condition {
    /// The bit mask of the stores that are full.
    pub(crate) full: i64,
    /// The bit mask of the stores whose writes fail.
    pub(crate) failing: i64,
    /// The factor by which fsync is slower.
    pub(crate) slowness: i64,
    pub(crate) is_stalled: bool,
    /// The speed of the clocks relative to real time.
    pub(crate) speed: f64,
    /// How far the wall clock is set back.
    pub(crate) back_ms: u64,
}

impl Condition {
    const HEALTHY: Self =
        Self { full: 0, failing: 0, slowness: 1, is_stalled: false, speed: 1.0, back_ms: 0 };

    /// Combines the conditions of the faults that are active on one node.
    pub(crate) fn of<'a>(actions: impl Iterator<Item = &'a Action>) -> Self {
        actions.fold(Self::HEALTHY, |sum, action| match of(action) {
            Injection::Shim(condition, _) => Self {
                full: sum.full | condition.full,
                failing: sum.failing | condition.failing,
                slowness: sum.slowness.max(condition.slowness),
                is_stalled: sum.is_stalled || condition.is_stalled,
                speed: sum.speed * condition.speed,
                back_ms: sum.back_ms + condition.back_ms,
            },
            _ => sum,
        })
    }
}
