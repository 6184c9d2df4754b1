//! The availability and resource oracles that are checked on every event.

mod availability;
mod bounds;
mod calls;
mod clients;
mod compaction;
mod discards;
mod disturbances;
mod driver;
mod failover;
mod flow_control;
mod full_leaders;
mod handover;
mod impact;
mod leadership;
mod reserve;
mod retries;
mod sessions;
#[cfg(test)]
mod testing;
mod usage;

use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_env::link::Party;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::schedule::Plan;
use eraft_sim_pure::oracles::{DRIVER_PREMISES, RESOURCE_LOG, RESOURCE_SESSIONS};

use super::Watcher;
use super::monitor::Monitors;
use availability::Availability;
pub use calls::{Access, TimedCall};
pub use clients::Via;
use compaction::Compaction;
use discards::Discards;
use driver::Drivers;
use flow_control::FlowControl;
pub use full_leaders::DiskLevels;
use full_leaders::FullLeaders;
pub use impact::applies_to;
use reserve::Reserves;
use retries::Retries;
use sessions::Sessions;
pub(super) use sessions::command_in;
pub use usage::Usage;
use usage::Usages;

/// Appends the monitors of these oracles. `epoch` is the true wall-clock time at the start of the run.
pub(super) fn monitors(earlier: Monitors, plan: &Plan, epoch: Duration) -> Monitors {
    let configuration = &plan.configuration;
    let true_epoch = (!impact::has_clock_faults(plan)).then_some(epoch);
    let sessions = || Sessions::new(&configuration.cluster, true_epoch, plan.has(ActionKind::OpsRecover));
    earlier
        .with(Usages::new())
        .with(FullLeaders::default())
        .with_some(applies_to(plan, RESOURCE_LOG).then(|| Compaction::new(configuration)))
        .with(Discards::default())
        .with_some(plan.checks(DRIVER_PREMISES).then(|| Drivers::new(plan)))
        .with_some(Reserves::new(plan))
        .with(FlowControl::default())
        .with(Availability::new(plan))
        .with_some(applies_to(plan, RESOURCE_SESSIONS).then(sessions))
        .with(Retries::new(plan))
}

impl Watcher {
    /// Notes that an operator is about to set the size limit of the node's log to `bytes`.
    pub fn allow_log_limit(&self, node: NodeId, bytes: usize) {
        self.with(|drivers: &mut Drivers| drivers.allow_log_limit(node, bytes));
    }

    /// Records whether the process of `node` has been told that its disk is at its reserve.
    pub fn disk_is_low(&self, node: NodeId, is_low: bool) {
        self.with(|reserves: &mut Reserves| reserves.set_low(node, is_low));
    }

    /// Records the free space on the disks.
    pub fn disks_measured(&self, levels: DiskLevels) {
        self.with(|leaders: &mut FullLeaders| leaders.levels = levels);
    }

    /// Checks a `frame` that `from` has sent on a client's connection `at` that time, against resource.retries.
    pub fn client_frame_sent(&self, at: Duration, from: Party, frame: &Bytes) {
        if let Some(Err(violation)) = self.with(|retries: &mut Retries| retries.sent(at, from, frame)) {
            self.report(violation);
        }
    }

    /// Returns the resources that the running process of `node` uses.
    pub fn usage(&self, node: NodeId) -> Usage {
        self.lock().monitor::<Usages>().get(&node).copied().unwrap_or_default()
    }
}
