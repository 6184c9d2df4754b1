//! Adds and removes standby groups, and starts and stops their nodes.
//!
//! A scaler has no durable state. It may be killed at any point, several may run, and their commands may be delayed
//! without limit. Three rules make that safe:
//!
//! 1. A join or leave takes effect only if the config that it was planned for is still the latest.
//! 2. A group is stopped under config N only if, under N, the controllers have recorded that it holds nothing, and every
//!    other group has finished its migrations. The stop has generation 2N.
//! 3. A group joins after config N only once a start with generation 2N + 1 has succeeded.
//!
//! A stop that was decided before a join therefore has a lower generation than the join's start. Either it runs before the
//! start, which undoes it, or the [`GroupCommand`] discards it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::policy::{Advice, ScaleOptions, Space, advise, check_receivers};
use super::{Balancer, Load, apply, measure, submit, unsettled};
use crate::inspect::{Finding, Severity, inspect};
use crate::status::{ClusterStatus, Node, gather_group};
use crate::{Connection, Error};
use eraft_base::addresses::Addresses;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{ConfigNum, GroupId};
use eraft_machine::ctrler::Change;
use eraft_proto::ctrler::{self as pb, resize};

/// The number of consecutive windows with a high load after which a group joins.
const WINDOWS_MIN: u32 = 3;

/// The longest wait for a finding that may be transient, and between two polls of a starting group.
const PATIENCE_MAX: Duration = Duration::from_secs(2);

/// The kind of a [`Decision`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Action {
    /// Change nothing.
    Keep,
    /// Start a standby group and add it to the cluster.
    Join,
    /// Move all shards away from a standby group.
    Leave,
    /// Stop a standby group that holds no data.
    Stop,
    /// Move shards between the joined groups.
    Balance,
}

/// A decision of a [`Scaler`] and its result. Serialized fields may be added but are never renamed.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Decision {
    /// The config that the decision is based on.
    pub config: ConfigNum,
    /// The kind of decision.
    pub action: Action,
    /// The group that joins, leaves or stops.
    pub group: Option<GroupId>,
    /// The explanation for an operator. The wording may change between releases.
    pub reason: String,
    /// Whether the action was only reported.
    pub dry_run: bool,
    /// The config that the action has created.
    pub applied: Option<ConfigNum>,
    /// The reason why the action failed, or why its outcome is unknown. Later rounds decide again.
    pub error: Option<String>,
}

/// A request to start or stop all nodes of a group. Stopping must keep their data directories.
///
/// The executor must store the highest `generation` that it has seen for each group, and discard a command with a lower
/// one. Comparing, storing and executing must be one atomic step. A discarded start must return an error.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupCommand {
    /// True to start the nodes and false to stop them. They may be in that state already.
    pub starts: bool,
    /// The group.
    pub group: GroupId,
    /// The addresses of its nodes.
    pub addresses: Addresses,
    /// The fencing token.
    pub generation: u64,
}

/// Keeps the number of groups and the placement of shards in line with the load. Call [`Scaler::round`] in a loop.
#[derive(Debug)]
pub struct Scaler {
    options: ScaleOptions,
    balancer: Balancer,
    /// The config and advice of the latest windows, and their number.
    streak: Option<(ConfigNum, Advice, u32)>,
    /// The config under which each group was last stopped. It only avoids repeated commands.
    stopped: BTreeMap<GroupId, ConfigNum>,
    mutants: Mutants,
}

impl Scaler {
    /// Creates a scaler. Fails if the options have no capacity, no standby group, or contradictory standby groups.
    pub fn new(options: ScaleOptions) -> Result<Self, Error> {
        options.check()?;
        let balancer = Balancer::new(options.rebalance);
        Ok(Self { options, balancer, streak: None, stopped: BTreeMap::new(), mutants: Mutants::default() })
    }

    #[doc(hidden)] // for the simulator
    pub fn with_mutants(self, mutants: Mutants) -> Self {
        Self { mutants, ..self }
    }

    /// Measures the load for one window and acts on it. `execute` runs the commands that start and stop groups.
    ///
    /// Fails with [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable), and changes nothing, while the cluster is
    /// unhealthy or a shard is migrating. The future may be dropped at any point.
    pub async fn round<F: Future<Output = Result<(), String>>>(
        &mut self,
        connection: &Connection,
        execute: &impl Fn(GroupCommand) -> F,
    ) -> Result<Vec<Decision>, Error> {
        let earlier = self.streak.take();
        let load = measure(connection, self.options.window).await?;
        let (config, status) = (load.config.num, self.healthy(connection, &load).await?);
        let (advice, reason) = advise(&load, &space(&status.nodes), &self.options);
        let earlier = earlier.filter(|(then, advised, _)| (*then, advised) == (config, &advice));
        let windows = earlier.map_or(1, |(.., windows)| windows.saturating_add(1));
        let (required, dry_run) = (self.windows_required(&advice), self.options.dry_run);
        let decide = |action, group, reason, result: Result<Option<ConfigNum>, String>| {
            let (applied, error) = (result.clone().unwrap_or_default(), result.err());
            Decision { config, action, group, reason, dry_run, applied, error }
        };
        let decision = match &advice {
            Advice::Keep => match self.balancer.observe(load) {
                Some(plan) => {
                    let moves = plan.moves.iter().map(|it| format!("shard {} to group {}", it.shard, it.to));
                    let reason =
                        format!("{reason}; moving {} evens it out", moves.collect::<Vec<_>>().join(", "));
                    let result = if dry_run { Ok(None) } else { apply(connection, &plan).await.map(Some) };
                    decide(Action::Balance, None, reason, result.map_err(|error| error.message))
                }
                None => decide(Action::Keep, None, reason, Ok(None)),
            },
            // Shards are not balanced meanwhile, because a new config would restart the count.
            _ if windows < required => {
                self.streak = Some((config, advice.clone(), windows));
                self.balancer = Balancer::new(self.options.rebalance);
                decide(Action::Keep, None, format!("{reason} (window {windows} of {required})"), Ok(None))
            }
            Advice::Join(group, _) if dry_run => decide(Action::Join, Some(*group), reason, Ok(None)),
            Advice::Leave(group) if dry_run => decide(Action::Leave, Some(*group), reason, Ok(None)),
            Advice::Join(group, addresses) => {
                let result = self.join(connection, &load, *group, addresses, execute).await;
                if result.is_err() {
                    // The next attempt prefers another group.
                    self.options.standby.sort_by_key(|(other, _)| other == group);
                }
                decide(Action::Join, Some(*group), reason, result.map(Some))
            }
            Advice::Leave(group) => {
                let leave = resize::Change::Leave(pb::GroupIds { groups: vec![group.0] });
                let result = resize(connection, config, leave).await;
                mutate!(self.mutants, (), AutoscaleStopsBeforeHandover => {
                    let standby = self.options.standby.iter().find(|(other, _)| other == group);
                    if let (Ok(left), Some((_, addresses))) = (&result, standby) {
                        let _ = self.command(connection, false, *group, addresses, *left, execute).await;
                    }
                });
                decide(Action::Leave, Some(*group), reason, result.map(Some))
            }
        };
        let mut decisions = vec![decision];
        if self.options.stops_groups && !matches!(advice, Advice::Join(..)) {
            for (group, addresses) in self.idle(connection, &status).await {
                let result = match dry_run {
                    true => Ok(()),
                    false => self.command(connection, false, group, &addresses, config, execute).await,
                };
                self.stopped.extend(result.is_ok().then_some((group, config)));
                let reason = "the group holds no data, and no other group needs it".to_owned();
                decisions.push(decide(Action::Stop, Some(group), reason, result.map(|()| None)));
            }
        }
        Ok(decisions)
    }

    fn windows_required(&self, advice: &Advice) -> u32 {
        let low = self.options.scale_in_after.as_nanos().div_ceil(self.options.window.as_nanos());
        match advice {
            Advice::Leave(_) => u32::try_from(low).unwrap_or(u32::MAX).max(WINDOWS_MIN),
            Advice::Keep | Advice::Join(..) => WINDOWS_MIN,
        }
    }

    /// Returns the cluster's status if the cluster is healthy and still has the config of `load`.
    async fn healthy(&self, connection: &Connection, load: &Load) -> Result<ClusterStatus, Error> {
        let inspection = inspect(connection, self.options.window.min(PATIENCE_MAX)).await;
        // A disk that is filling up is a reason to add a group, and `space` keeps shards away from it.
        let blocks = |it: &&Finding| {
            it.severity.needs_action() && (it.check, it.severity) != ("disk", Severity::Warning)
        };
        if let Some(finding) = inspection.verdict.findings.iter().find(blocks) {
            return Err(unsettled(&format!("the cluster is unhealthy: {}", finding.what)));
        }
        if inspection.verdict.config != Some(load.config.num) {
            return Err(unsettled("the shard config has changed since the measurement"));
        }
        Ok(inspection.status)
    }

    /// Starts `group`, waits until it is ready, and joins it.
    async fn join<F: Future<Output = Result<(), String>>>(
        &self,
        connection: &Connection,
        load: &Load,
        group: GroupId,
        addresses: &Addresses,
        execute: &impl Fn(GroupCommand) -> F,
    ) -> Result<ConfigNum, String> {
        let (config, clock) = (load.config.num, &connection.surroundings.clock);
        let change = Change::Join([(group, addresses.clone())].into());
        change.apply(&load.config).map_err(|refusal| format!("{refusal}; correct --standby"))?;
        self.command(connection, true, group, addresses, config, execute).await?;
        let begun = clock.now();
        let nodes = loop {
            let nodes = gather_group(connection, group, &addresses.clone().into()).await;
            match check_ready(&nodes, config) {
                Ok(()) => break nodes,
                Err(why) if clock.now().since(begun) >= self.options.command_timeout => {
                    return Err(format!("the group is not ready after --command-timeout: {why}"));
                }
                Err(_) => clock.sleep(self.options.window.min(PATIENCE_MAX)).await,
            }
        };
        if nodes.iter().filter_map(Node::status).any(|status| status.config > config.0) {
            return Err("the config has changed meanwhile, or the group follows other controllers".to_owned());
        }
        check_receivers(load, &change, &space(&nodes), [f64::INFINITY; 2])?;
        self.healthy(connection, load).await.map_err(|error| error.message)?;
        let groups = vec![pb::Group { group: group.0, addresses: addresses.as_slice().to_vec() }];
        resize(connection, config, resize::Change::Join(pb::Groups { groups })).await
    }

    /// Returns the standby groups that may be stopped under the config of `status`, in which every shard is served.
    async fn idle(&self, connection: &Connection, status: &ClusterStatus) -> Vec<(GroupId, Addresses)> {
        let (Some(config), Some(ctrlers)) = (&status.config, connection.ctrlers()) else { return Vec::new() };
        let mut idle = self.options.standby.clone();
        idle.retain(|(group, _)| {
            !config.groups.contains_key(group) && self.stopped.get(group) != Some(&config.num)
        });
        // Even a group that has passed a shard on may still need a confirmation from the shard's previous owner.
        let mut tenures = status.nodes.iter().filter_map(Node::status).flat_map(|status| &status.shards);
        if idle.is_empty() || tenures.any(|tenure| tenure.state != "Serving") {
            return Vec::new();
        }
        // A group that does not respond may still hold data, so only the controllers' record counts.
        let groups: Vec<GroupId> = idle.iter().map(|(group, _)| *group).collect();
        let Ok((registry, latest)) = ctrlers.registry(Default::default(), &groups).await else {
            return Vec::new();
        };
        let is_released = |group: GroupId| registry.groups.iter().any(|it| it.group == group.0 && !it.active);
        idle.retain(|(group, _)| latest == config.num && is_released(*group));
        idle
    }

    /// Runs a start or stop command that was decided under `config`.
    async fn command<F: Future<Output = Result<(), String>>>(
        &self,
        connection: &Connection,
        starts: bool,
        group: GroupId,
        addresses: &Addresses,
        config: ConfigNum,
        execute: &impl Fn(GroupCommand) -> F,
    ) -> Result<(), String> {
        let generation =
            2 * config.0 + mutate!(self.mutants, u64::from(starts), AutoscaleStartKeepsGeneration => 0);
        let running = execute(GroupCommand { starts, group, addresses: addresses.clone(), generation });
        let result =
            connection.surroundings.clock.within(self.options.command_timeout, std::pin::pin!(running)).await;
        let result = result.unwrap_or_else(|| Err("it did not finish within --command-timeout".to_owned()));
        result.map_err(|why| format!("the {} command failed: {why}", if starts { "start" } else { "stop" }))
    }
}

/// Makes a join or leave, unless `config` is no longer the latest.
async fn resize(
    connection: &Connection,
    config: ConfigNum,
    change: resize::Change,
) -> Result<ConfigNum, String> {
    let change = pb::change::Change::Resize(pb::Resize { config: config.0, change: Some(change) });
    submit(connection, change).await.map_err(|error| error.message)
}

/// Checks that all `nodes` of a standby group are running, and that their leader has adopted `config` and is empty.
fn check_ready(nodes: &[Node], config: ConfigNum) -> Result<(), String> {
    for node in nodes {
        let status = node.status().ok_or_else(|| node.describe_error())?;
        if let Some(problem) = [&status.unhealthy, &status.notice].into_iter().find(|text| !text.is_empty()) {
            return Err(format!("{}: {problem}", node.name()));
        }
        if status.process.as_ref().is_some_and(|process| process.drained) {
            return Err(format!("{} is drained or shutting down", node.name()));
        }
    }
    match nodes.iter().filter_map(Node::status).find(|status| status.role == "leader") {
        Some(leader) if leader.config == config.0 && !leader.shards.is_empty() => {
            Err("it holds shards; check that its addresses belong to this cluster".to_owned())
        }
        Some(leader) if leader.config >= config.0 => Ok(()),
        Some(_) => Err(format!("its leader has not adopted config {config}; check its --ctrlers")),
        None => Err("it has no leader".to_owned()),
    }
}

/// Returns the bytes that each group can store on all of its nodes. Data needs twice its size on disk.
pub(super) fn space(nodes: &[Node]) -> Space {
    let mut space = Space::new();
    for (group, status) in nodes.iter().filter_map(|node| node.group.zip(node.status())) {
        let disk = status.process.as_ref().filter(|process| process.disk_size_bytes > 0);
        let disk = disk.map(|disk| status.bytes.saturating_add(disk.disk_free_bytes / 2));
        let quota = (status.quota_bytes > 0).then_some(status.quota_bytes);
        let least = space.entry(group).or_insert(u64::MAX);
        *least = disk.into_iter().chain(quota).fold(*least, u64::min);
    }
    space
}
