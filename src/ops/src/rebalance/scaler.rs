//! Adds and removes standby groups, and starts and stops their nodes.
//!
//! A scaler has no durable state. It may be killed at any point, several may run, and their commands may be delayed
//! without limit. Four rules make that safe:
//!
//! 1. A join or leave takes effect only if the config that it was planned for is still the latest.
//! 2. A group is stopped under config N only if, under N, the controllers have recorded that it holds nothing, and every
//!    other group has finished its migrations. The stop has generation 2N.
//! 3. A group joins after config N only once a start with generation 2N + 1 has succeeded.
//! 4. A stop runs only while the controllers record it as pending, and until then they refuse any other join of the group.
//!
//! A stop that was decided before a join therefore has a lower generation than the join's start. Either it runs before the
//! start, which undoes it, or the [`GroupCommand`] discards it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use easy_ext::ext;
use futures_util::future::join;
use serde::Serialize;

use super::policy::{Advice, ScaleOptions, Space, advise, check_moves, describe_full, relieve};
use super::standby::{Stopped, Survey};
use super::{Balancer, Load, measure_from, not_sharded, obstacles, reassign, submit, unsettled};
use crate::ConnectionExt as _;
use crate::inspect::inspect;
use crate::space::{Demand, Growth, capacities};
use crate::status::{ClusterStatus, Node, gather};
use crate::{Connection, Error, ErrorKind};
use eraft_base::addresses::Addresses;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{ConfigNum, GroupId};
use eraft_client::Client;
use eraft_client::internal::*;
use eraft_env::timers::{Clock, Moment};
use eraft_proto::ctrler::{self as pb, resize};

/// The number of consecutive windows with a high load after which a group joins.
pub(super) const WINDOWS_MIN: u32 = 3;

/// The longest wait for a finding that may be transient, and between two polls of a starting group.
pub(super) const PATIENCE_MAX: Duration = Duration::from_secs(2);

/// The kind of a [`Decision`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Action {
    /// Change nothing. With a group: leave that standby group running for now.
    Keep,
    /// Start a standby group and add it to the cluster.
    Join,
    /// Move all shards away from a standby group.
    Leave,
    /// Stop a standby group that holds no data.
    Stop,
    /// Move shards between the joined groups.
    Balance,
    /// Start a stopped standby group that someone else has added to the cluster.
    Start,
}

/// A decision of a [`Scaler`] and its result. Serialized fields may be added but are never renamed.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Decision {
    /// The config that the decision is based on.
    pub config: ConfigNum,
    /// The kind of decision.
    pub action: Action,
    /// The group that joins, leaves, starts or stops.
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
    pub(super) options: ScaleOptions,
    balancer: Balancer,
    /// The clock of the first round. Each connection may have its own, and the moments of two clocks are not comparable.
    clock: Option<Clock>,
    pub(super) streak: Option<Streak>,
    /// The groups that were last known to hold nothing.
    pub(super) released: BTreeSet<GroupId>,
    /// The config under which each group was last started. A stop under that config would be discarded.
    pub(super) started: BTreeMap<GroupId, ConfigNum>,
    /// For each group whose last stop has failed, the time of the next attempt and the pause before it.
    pub(super) retries: BTreeMap<GroupId, (Moment, Duration)>,
    /// The last successful stop of each group. It only avoids repeated commands.
    pub(super) stopped: BTreeMap<GroupId, Stopped>,
    /// The results of stops that the controllers have not acknowledged yet.
    pub(super) unreported: Vec<pb::Stop>,
    pub(super) on_wait: fn(&str),
    pub(super) mutants: Mutants,
}

/// The latest consecutive windows that have called for the same change.
#[derive(Debug)]
pub(super) struct Streak {
    pub config: ConfigNum,
    /// The group that should leave, or `None` if any should join.
    pub leaving: Option<GroupId>,
    pub windows: u32,
    pub since: Moment,
}

/// The means by which one round acts.
pub(super) struct Round<'a, E> {
    pub connection: &'a Connection,
    pub ctrlers: &'a Client,
    pub execute: &'a E,
}

impl Scaler {
    /// Creates a scaler. Fails if the options have no capacity, no standby group, or contradictory standby groups.
    pub fn new(options: ScaleOptions) -> Result<Self, Error> {
        options.check()?;
        Ok(Self {
            balancer: Balancer::new(options.rebalance),
            options,
            clock: None,
            streak: None,
            released: BTreeSet::new(),
            started: BTreeMap::new(),
            retries: BTreeMap::new(),
            stopped: BTreeMap::new(),
            unreported: Vec::new(),
            on_wait: |_| {},
            mutants: Mutants::default(),
        })
    }

    /// Sets a function that is told what a round waits for, such as a slow command or a group that is not ready yet.
    pub fn on_wait(self, on_wait: fn(&str)) -> Self {
        Self { on_wait, ..self }
    }

    /// Measures the load for one window and acts on it. `execute` runs the commands that start and stop groups.
    ///
    /// Fails with [`ErrorKind::Unavailable`], and changes nothing, while moving a shard would be unsafe. The error names the
    /// condition. The future may be dropped at any point.
    pub async fn round<F: Future<Output = Result<(), String>>>(
        &mut self,
        connection: &Connection,
        execute: &impl Fn(GroupCommand) -> F,
    ) -> Result<Vec<Decision>, Error> {
        let ctrlers = &connection.ctrlers().ok_or_else(not_sharded)?;
        let mut connection = connection.clone();
        connection.mutants = self.mutants;
        let clock = &mut connection.surroundings.clock;
        *clock = self.clock.get_or_insert_with(|| clock.clone()).clone();
        let decisions = self.decide(&Round { connection: &connection, ctrlers, execute }).await;
        ctrlers.close().await;
        decisions
    }

    async fn decide<F: Future<Output = Result<(), String>>>(
        &mut self,
        round: &Round<'_, impl Fn(GroupCommand) -> F>,
    ) -> Result<Vec<Decision>, Error> {
        let earlier = self.streak.take();
        self.report_stops(round.ctrlers).await;
        let (clock, mut connection) = (&round.connection.surroundings.clock, round.connection.clone());
        connection.released.clone_from(&self.released);
        let before = gather(&connection).await;
        if let Some(start) = self.follow_joins(round, &before).await {
            return Ok(vec![start]);
        }
        connection.released.clone_from(&self.released);
        let round = &Round { connection: &connection, ctrlers: round.ctrlers, execute: round.execute };
        let since = clock.now();
        let measuring = measure_from(round.connection, &before, self.options.window);
        let (load, survey) = join(measuring, self.survey(round.connection, &before)).await;
        let load = load.map_err(|error| self.explain(error, &before))?;
        let (config, status) = (load.config.num, self.check(round.connection, round.ctrlers, &load).await?);
        let space = space(&status.nodes);
        let (advice, reason) = self.advise(&load, &status, &survey);
        let leaving = if let Advice::Leave(group) = advice { Some(group) } else { None };
        let streak = match earlier.filter(|earlier| (earlier.config, earlier.leaving) == (config, leaving)) {
            Some(earlier) => Streak { windows: earlier.windows.saturating_add(1), ..earlier },
            None => Streak { config, leaving, windows: 1, since },
        };
        let (windows, required, dry_run) =
            (streak.windows, self.windows_required(&advice), self.options.dry_run);
        // Rounds can take longer than their windows.
        let has_lasted =
            windows >= WINDOWS_MIN && clock.now().since(streak.since) >= self.options.scale_in_after;
        let keep = |reason| (Action::Keep, None, reason, Ok(None));
        let (action, group, reason, result) = match &advice {
            Advice::Keep => match self.balancer.observe(load.clone()) {
                Some(plan) => {
                    let moves = plan.moves.iter().map(|it| format!("shard {} to group {}", it.shard, it.to));
                    let reason =
                        format!("{reason}; moving {} evens it out", moves.collect::<Vec<_>>().join(", "));
                    match obstacles::check_upgrade(&status).and_then(|()| check_moves(&load, &plan, &space)) {
                        Err(why) => keep(format!("{reason}, but {why}")),
                        Ok(()) if dry_run => (Action::Balance, None, reason, Ok(None)),
                        Ok(()) => {
                            round.connection.before_action.reached().await;
                            let result = submit(round.ctrlers, reassign(&plan)).await;
                            (Action::Balance, None, reason, result.map(Some).map_err(|error| error.message))
                        }
                    }
                }
                None => keep(reason),
            },
            // Shards are not balanced meanwhile, because a new config would restart the count.
            _ if windows < required && !has_lasted => {
                self.streak = Some(streak);
                self.balancer = Balancer::new(self.options.rebalance);
                keep(format!("{reason} (window {windows} of {required})"))
            }
            Advice::Leave(group) if dry_run => (Action::Leave, Some(*group), reason, Ok(None)),
            Advice::Join(group, addresses) => {
                let mut result = self.check_candidate(*group, &survey, &status).map(|()| None);
                if result.is_ok() && !dry_run {
                    self.started.insert(*group, config);
                    result = self.join(round, (&load, &status), *group, addresses).await.map(Some);
                }
                if result.is_err() {
                    // The next window tries again, and prefers another group.
                    self.options.standby.sort_by_key(|(other, _)| other == group);
                    self.streak = Some(streak);
                } else if !dry_run {
                    self.stopped.remove(group);
                }
                (Action::Join, Some(*group), reason, result)
            }
            Advice::Leave(group) => {
                let leave = resize::Change::Leave(pb::GroupIds { groups: vec![group.0] });
                let result = resize(round, config, leave).await;
                mutate!(self.mutants, (), AutoscaleStopsBeforeHandover => {
                    let standby = self.options.standby.iter().find(|(other, _)| other == group);
                    if let (Ok(left), Some((_, addresses))) = (&result, standby) {
                        let _ = self.command(round, false, *group, addresses, *left).await;
                    }
                });
                (Action::Leave, Some(*group), reason, result.map(Some))
            }
        };
        let is_outdated = matches!(result, Ok(Some(_)));
        let mut decisions = vec![self.decision(config, action, group, reason, result)];
        if !is_outdated && !matches!(advice, Advice::Join(..)) {
            decisions.extend(self.stop_idle(round, &load.config, survey, [&before, &status]).await);
        }
        Ok(decisions)
    }

    /// Applies the policy, with a preference for standby groups that can join.
    fn advise(&self, load: &Load, status: &ClusterStatus, survey: &Survey) -> (Advice, String) {
        let mut options = self.options.clone();
        options.standby.sort_by_key(|(group, _)| self.check_candidate(*group, survey, status).is_err());
        let full = obstacles::full_groups(status);
        if let Some(relief) = relieve(load, &full, &options) {
            return relief;
        }
        let may_shrink = obstacles::check_upgrade(status);
        match (advise(load, &space(&status.nodes), &options), may_shrink) {
            ((Advice::Leave(_), reason), Err(why)) => (Advice::Keep, format!("{reason}, but {why}")),
            ((Advice::Keep, reason), _) if !full.is_empty() => (
                Advice::Keep,
                format!("{reason}; {}, and no standby group can relieve it", describe_full(&full)),
            ),
            (advised, _) => advised,
        }
    }

    /// Turns a failed measurement into a reason to wait. The first join and the end of an upgrade are worth waiting for too.
    fn explain(&self, error: Error, cluster: &ClusterStatus) -> Error {
        let is_down = |group: &GroupId| {
            cluster.config.as_ref().is_some_and(|config| config.groups.contains_key(group))
                && obstacles::leader(&cluster.nodes, *group).is_none()
        };
        let advice = match self.options.standby.iter().any(|(group, _)| is_down(group)) {
            true => "; start any nodes that are down, because the autoscaler does not restart a joined group",
            false => "",
        };
        Error::new(ErrorKind::Unavailable, format!("{error}{advice}"))
    }

    pub(super) fn decision(
        &self,
        config: ConfigNum,
        action: Action,
        group: Option<GroupId>,
        reason: String,
        result: Result<Option<ConfigNum>, String>,
    ) -> Decision {
        let (applied, error) = (result.clone().unwrap_or_default(), result.err());
        Decision { config, action, group, reason, dry_run: self.options.dry_run, applied, error }
    }

    fn windows_required(&self, advice: &Advice) -> u32 {
        let low = self.options.scale_in_after.as_nanos().div_ceil(self.options.window.as_nanos());
        match advice {
            Advice::Leave(_) => u32::try_from(low).unwrap_or(u32::MAX).max(WINDOWS_MIN),
            Advice::Keep | Advice::Join(..) => WINDOWS_MIN,
        }
    }

    /// Returns the cluster's status if shards can move safely, and the cluster still has the config of `load`.
    pub(super) async fn check(
        &self,
        connection: &Connection,
        ctrlers: &Client,
        load: &Load,
    ) -> Result<ClusterStatus, Error> {
        let checked = async {
            let inspection = inspect(connection, self.options.window.min(PATIENCE_MAX)).await;
            obstacles::check_findings(&inspection.verdict.findings)?;
            if inspection.verdict.config != Some(load.config.num) {
                return Err("the shard config has changed since the measurement".to_owned());
            }
            let joined: Vec<GroupId> = load.config.groups.keys().copied().collect();
            let (registry, _) = ctrlers.registry(Default::default(), &joined).await?;
            joined.iter().try_for_each(|group| {
                obstacles::check_identity(&inspection.status.nodes, *group, &registry)
            })?;
            Ok(inspection.status)
        };
        checked.await.map_err(|why| unsettled(&why))
    }
}

/// The methods for the simulator. They are not part of the stable API.
#[ext(ScalerExt)]
impl Scaler {
    /// Activates `mutants` in the scaler and its operations.
    pub fn with_mutants(self, mutants: Mutants) -> Self {
        Self { mutants, ..self }
    }
}

/// Makes a join or leave, unless `config` is no longer the latest.
pub(super) async fn resize<E>(
    round: &Round<'_, E>,
    config: ConfigNum,
    change: resize::Change,
) -> Result<ConfigNum, String> {
    round.connection.before_action.reached().await;
    let change = pb::change::Change::Resize(pb::Resize { config: config.0, change: Some(change) });
    submit(round.ctrlers, change).await.map_err(|error| error.message)
}

/// Returns the bytes that each group can store on all of its nodes. Data needs twice its size on disk.
pub(super) fn space(nodes: &[Node]) -> Space {
    capacities(nodes, &Growth::new(), Demand::Recommended)
        .into_iter()
        .map(|(group, capacity)| (group, capacity.bytes))
        .collect()
}
