//! Scheduled reconfigurations of a sharded store: group joins and leaves, and shard moves.
//!
//! Like a role, the group or shard is resolved when the fault fires, from the latest config. A change counts as
//! delivered if the controllers created a config for it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{ConfigNum, GroupId};
use eraft_env::buggify::Point;
use eraft_env::random::Draw;
use eraft_machine::ctrler::Config;
use eraft_sim_cluster::world::AGAIN;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_plan::scenario::{ActionKind, CommandKind, places};
use eraft_sim_plan::schedule::{FaultEvent, Placed};
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::Violation;
use eraft_sim_pure::statement;
use madsim::runtime::NodeHandle;

use super::Operators;
use super::commands::{Answer, Operator};

/// The number of the operator that makes the schedule's changes.
const STEWARD: u64 = places::OPERATORS + 99;
/// How long one change may take.
const DEADLINE_MS: u64 = 5_000;

/// An operator with a machine of its own.
#[derive(Clone)]
pub(crate) struct Steward {
    node: NodeHandle,
    operator: Arc<Operator>,
}

impl Operators {
    /// Sets the number of shards and lets the first groups join, before clients and faults begin.
    pub async fn bootstrap(self: &Arc<Self>) {
        let cluster = &self.world.plan.configuration.cluster;
        if cluster.groups == 0 {
            return;
        }
        let (node, operator) = self.script_operator(STEWARD, DEADLINE_MS).await;
        *self.steward.lock() = Some(Steward { node: node.clone(), operator: operator.clone() });
        if cluster.shards != eraft_machine::ctrler::SHARDS_DEFAULT as u64 {
            // A redirect opens a connection from the machine of the calling task.
            let operators = self.clone();
            _ = node.spawn(async move { operators.create(&operator).await }).await;
        }
        let first: BTreeSet<GroupId> = (0..cluster.joined.min(cluster.groups)).map(places::group).collect();
        if !first.is_empty() {
            self.insist(CommandKind::Join(first)).await;
        }
    }

    /// Joins a group whenever none is joined, because the store could not serve clients otherwise. Runs until the end
    /// of the run, since a leave requested during the fault phase may commit later and remove the last group.
    pub async fn keep_joined(self: Arc<Self>) {
        if !self.world.is_sharded() || !self.world.plan.steps.is_empty() {
            return;
        }
        loop {
            let groups = self.world.watcher.latest_config().map(|config| config.groups).unwrap_or_default();
            if groups.is_empty() {
                self.insist(CommandKind::Join(BTreeSet::from([places::group(0)]))).await;
            }
            if self.world.plan.configuration.cluster.spares > 0 {
                for (group, known) in groups {
                    // A group that never got to report the listed addresses as its own takes them for an operator's choice.
                    let voters = self.addresses_of(group);
                    if !known.as_slice().iter().any(|address| voters.contains(address)) {
                        self.relocate(group).await;
                    }
                }
            }
            madsim::time::sleep(AGAIN).await;
        }
    }

    /// Waits for the changes that faults have begun, which would otherwise move shards during the final checks. Each has a deadline.
    pub async fn finish_planned_changes(&self) {
        while self.world.outstanding.has(STEWARD) {
            madsim::time::sleep(AGAIN).await;
        }
    }

    /// Waits until the config lists the voters of every joined group; a wait of too long is a violation.
    pub async fn check_addresses(&self) {
        let world = &self.world;
        let within = Duration::from_millis(world.plan.configuration.phases.settle_ms);
        let deadline = world.time.elapsed() + within;
        // A group of an earlier release needs all of its members to finish the upgrade.
        let may_be_old = world.points.forced().contains_key(Point::BootstrapWithoutId.id());
        while world.plans(ActionKind::OpsMembers)
            && !Exemption::EarlierRelease.applies(may_be_old)
            && let Some(config) = world.watcher.latest_config()
        {
            let is_complete = |group, listed: &[String]| {
                self.addresses_of(group).iter().all(|voter| listed.contains(voter))
            };
            let Some((group, listed)) =
                config.groups.iter().find(|(group, listed)| !is_complete(**group, listed.as_slice()))
            else {
                return;
            };
            if world.time.elapsed() >= deadline {
                let voters = self.addresses_of(*group).join(",");
                let message = statement!(
                    "the members of {group} have changed, but config {config} still lists it at {actual} \
                     instead of its voters' addresses {expected}",
                    group = world.group_with_leader(Place::Group(*group)),
                    config = config.num,
                    actual = listed.to_string(),
                    expected = voters
                );
                if world.watcher.checks("sim.liveness") {
                    world.watcher.report(Violation::of_kind(
                        "sim.liveness",
                        "addresses not updated",
                        message,
                    ));
                }
                return;
            }
            madsim::time::sleep(AGAIN).await;
        }
    }

    /// Tells the controllers where the members of `group` are, as the commands do that change them.
    pub(crate) async fn relocate(self: &Arc<Self>, group: GroupId) {
        let Some(Steward { node, operator }) = self.steward.lock().clone() else { return };
        loop {
            let (operators, operator) = (self.clone(), operator.clone());
            let told = node.spawn(async move { operators.update(&operator, group).await }).await;
            if !matches!(told, Ok(Answer::Unknown(_))) {
                return;
            }
            madsim::time::sleep(AGAIN).await;
        }
    }

    /// Repeats one change until it is made or refused.
    async fn insist(self: &Arc<Self>, command: CommandKind) {
        while matches!(self.change_by_steward(command.clone()).await, Some(Answer::Unknown(_))) {
            madsim::time::sleep(AGAIN).await;
        }
    }

    async fn change_by_steward(self: &Arc<Self>, command: CommandKind) -> Option<Answer> {
        let Steward { node, operator } = self.steward.lock().clone()?;
        let operators = self.clone();
        node.spawn(async move { operators.command(&operator, &command).await }).await.ok()
    }

    /// Carries out a fault that is an operator's change.
    pub async fn operate_as_planned(self: &Arc<Self>, fault: &FaultEvent) {
        let mut draw = self.world.draws.draw(&fault.id, 0, 0);
        let Some(command) = self.planned(fault, &mut draw) else { return };
        self.world.record_hit(fault, vec![command.to_string()]);
        let answer = self.change_by_steward(command).await;
        self.world.count(fault.kind(), matches!(answer, Some(Answer::Made(_))));
        self.world.watcher.note("world", "fault.end", &fault.id);
    }

    /// The command that a fault stands for at this moment, or `None` if none makes sense.
    fn planned(&self, fault: &FaultEvent, draw: &mut Draw) -> Option<CommandKind> {
        let latest = self.world.watcher.latest_config()?;
        let differs = |config: Config| !config.groups.is_empty() && is_other(&config, &latest);
        let now = Placed {
            shards: latest.shards.iter().map(|placement| (placement.owner, placement.pinned)).collect(),
            joined: latest.groups.keys().copied().collect(),
            earlier: (1..latest.num.0)
                .filter(|num| self.world.watcher.config(ConfigNum(*num)).is_some_and(differs))
                .collect(),
        };
        fault.command(&now, self.world.plan.configuration.cluster.groups, draw)
    }
}

/// Whether a rollback to `earlier` would change anything.
fn is_other(earlier: &Config, latest: &Config) -> bool {
    let places = |config: &Config| -> Vec<_> {
        config.shards.iter().map(|placement| (placement.owner, placement.pinned)).collect()
    };
    places(earlier) != places(latest) || !earlier.groups.keys().eq(latest.groups.keys())
}
