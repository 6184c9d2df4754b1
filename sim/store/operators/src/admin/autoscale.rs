//! The fault `ops.autoscale`: two of the product's scalers and its rebalancer work under a load that rises and falls.
//!
//! The simulator plays the orchestrator. It executes start and stop commands after a random delay, also if their scaler has
//! been killed, and discards those with an outdated generation. Some stops wait until their group has joined again.
//!
//! The oracle admin.autoscale checks each executed stop and each new config against its preconditions. After the faults, the
//! scalers themselves must start every stopped group that is needed. If the scenario is about autoscaling, a steady load must
//! then bring the cluster to a fitting size without oscillation, even while a follower is down.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{ConfigNum, GroupId, NodeId};
use eraft_env::random::Draw;
use eraft_machine::ctrler::{Config, shard_of};
use eraft_ops::Connection;
use eraft_ops::ConnectionExt as _;
use eraft_ops::rebalance::ScalerExt as _;
use eraft_ops::rebalance::{
    Action, Decision, GroupCommand, Metric, Plan, RebalanceOptions, ScaleOptions, Scaler, apply, measure,
};
use eraft_proto::shardkv::tenure::Stage;
use eraft_sim_cluster::world::End;
use eraft_sim_plan::scenario::ActionKind::{
    OpsAutoscale, OpsDataLost, OpsJoin, OpsLeave, OpsRecover, OpsRollback,
};
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::ADMIN_AUTOSCALE;
use eraft_sim_pure::statement;
use futures_util::StreamExt as _;
use madsim::task::JoinHandle;
use madsim::time::{Instant, sleep, sleep_until};
use parking_lot::Mutex;

use super::{Admin, Order, ensure, while_operator};

const SCALERS: u64 = 2;
const GROUP_REQUESTS: u64 = 30;
const WINDOW: Duration = Duration::from_millis(400);
/// The timeout of the scalers' requests and commands.
const TIMEOUT: Duration = Duration::from_millis(800);
/// The time for which a stop may wait for its group to join again.
const STOP_HELD_MAX: Duration = Duration::from_secs(20);
/// A steady load must cause no change for this long.
const QUIET_FOR: Duration = Duration::from_secs(4);
/// Without faults, the scalers start a needed group within this time.
const STARTS_WITHIN: Duration = Duration::from_secs(20);
const SETTLES_WITHIN: Duration = Duration::from_secs(90);
/// A window holds only a few requests, so a scaler may misjudge the load by this many groups.
const MEASUREMENT_ERROR: f64 = 0.35;

/// The scalers, their load, and the orchestrator.
#[derive(Default)]
pub(super) struct State {
    scalers: BTreeMap<u64, JoinHandle<()>>,
    load: Option<JoinHandle<()>>,
    /// The highest generation that the orchestrator has seen for each group.
    generations: BTreeMap<GroupId, u64>,
    stopped: BTreeSet<GroupId>,
    /// Whether the orchestrator postpones commands, because the run needs all nodes.
    is_paused: bool,
}

/// The latest config, and whether its migrations had finished, at the moment when an operator's checks passed.
type Checked = Arc<Mutex<Option<(ConfigNum, Result<(), Statement>)>>>;

fn rebalance_options(draw: &mut Draw) -> RebalanceOptions {
    RebalanceOptions {
        metric: draw
            .pick(&[Metric::Requests, Metric::Requests, Metric::Bytes, Metric::Both])
            .copied()
            .unwrap_or_default(),
        threshold_percent: draw.between(1, 30) as u32,
        moves_max: draw.between(1, 4) as usize,
    }
}

impl Admin {
    /// Kills one of the scalers or the rebalancer if it is running, and starts it.
    pub(super) async fn restart_a_scaler(self: Arc<Self>, mut order: Order) -> bool {
        if !self.has_standby() {
            return false;
        }
        match order.draw.below(2 * SCALERS + 1) / 2 {
            SCALERS if !self.autoscaling.lock().scalers.is_empty() => self.start_rebalancer(),
            number => self.start_scaler(number % SCALERS),
        }
        if self.autoscaling.lock().load.is_none() {
            let (mut is_high, groups) = (false, self.world.plan.configuration.cluster.groups as f64);
            self.start_load(move || {
                is_high = !is_high;
                let load = if is_high { groups - order.draw.below(150) as f64 / 100.0 } else { 0.1 };
                (load, Duration::from_millis(order.draw.between(2_000, 5_000)))
            });
        }
        true
    }

    /// Checks that the scalers leave no needed group stopped once the faults have ended. Only then starts the other groups.
    pub async fn finish_autoscaling(self: &Arc<Self>) {
        let check = || {
            let stopped = self.autoscaling.lock().stopped.clone();
            stopped.into_iter().try_for_each(|group| self.check_unneeded(group))
        };
        if !self.autoscaling.lock().scalers.is_empty() {
            self.eventually(STARTS_WITHIN, || check().is_ok()).await;
            self.verify_scaling(
                check().err().map(|why| {
                    statement!("{why}, and no scaler restarts it after the faults have ended", why)
                }),
            );
        }
        self.pause_autoscaling();
    }

    /// Counts a check of admin.autoscale, and reports its `violation`.
    fn verify_scaling(&self, violation: Option<Statement>) {
        self.world.verify(ADMIN_AUTOSCALE, violation.map(|what| while_operator("runs the autoscaler", what)));
    }

    /// Ends the scalers and their load, and starts the stopped groups, which the checks of the run need.
    fn pause_autoscaling(&self) {
        let mut state = self.autoscaling.lock();
        state.is_paused = true;
        std::mem::take(&mut state.scalers)
            .into_values()
            .chain(state.load.take())
            .for_each(|task| task.abort());
        let stopped = state.stopped.clone();
        drop(state);
        stopped.into_iter().for_each(|group| self.start_group(group));
    }

    /// Whether the scenario itself starts the scalers, and not just its random faults.
    fn is_about_autoscaling(&self) -> bool {
        self.world.plan.faults.iter().any(|fault| fault.kind() == OpsAutoscale && !fault.is_random())
    }

    /// Whether a scaler can run. A scenario or the shrinker may have left only one group.
    fn has_standby(&self) -> bool {
        self.world.plan.configuration.cluster.groups > 1
    }

    fn start_scaler(self: &Arc<Self>, number: u64) {
        let standby = (1..self.world.plan.configuration.cluster.groups).map(places::group).map(|group| {
            let nodes = self.world.nodes_of(Place::Group(group)).into_iter();
            let addresses: Vec<_> = nodes.map(|id| places::address(id).to_string()).collect();
            (group, addresses.join(",").parse().expect("the addresses differ"))
        });
        let mut draw = self.world.draws.draw("scaler capacity", self.serial(), 0);
        // The other clients of a combined scenario hide the changes of the load, and its other operators leave little time
        // between two configs. So each scaler there finds the load always high or always low, and decides quickly.
        let is_steady = self.is_about_autoscaling();
        let capacity = NonZeroU64::new(if is_steady {
            GROUP_REQUESTS
        } else if draw.chance(0.6) {
            1 << 30
        } else {
            1
        });
        let (window, counts_bytes) =
            (if is_steady { WINDOW } else { WINDOW / 4 }, !is_steady && draw.chance(0.3));
        let starts_groups = is_steady || self.world.draws.draw("scalers start groups", 0, 0).chance(0.75);
        // The operators of these faults start and stop whole groups themselves.
        let stops_groups =
            starts_groups && ![OpsRecover, OpsDataLost].into_iter().any(|kind| self.world.plans(kind));
        let mut options = ScaleOptions {
            standby: standby.collect(),
            group_requests: capacity.filter(|_| !counts_bytes),
            group_bytes: capacity.filter(|_| counts_bytes),
            window,
            scale_in_after: window,
            command_timeout: TIMEOUT,
            starts_groups,
            stops_groups,
            // Such a scaler would not start the groups that another one has stopped.
            dry_run: !is_steady && !stops_groups && draw.chance(0.2),
            rebalance: if is_steady { RebalanceOptions::default() } else { rebalance_options(&mut draw) },
        };
        let is_dry_run = options.dry_run;
        // The two scalers prefer different groups, so that their changes conflict.
        if number == 1 {
            options.standby.reverse();
        }
        let mut scaler =
            Scaler::new(options).expect("the options are valid").with_mutants(self.world.mutants);
        let (admin, name) = (self.clone(), format!("scaler {number}"));
        self.world.watcher.remark(&name, "starts or restarts");
        let task = self.as_operator(Box::pin(async move {
            loop {
                let (connection, checked) = admin.connect_operator();
                let begun = admin.world.time.elapsed();
                match scaler.round(&connection, &|command| admin.clone().submit(command)).await {
                    Ok(decisions) => {
                        for decision in decisions {
                            admin.world.watcher.note(&name, "scaler.decision", &format!("{decision:?}"));
                            let has_acted = is_dry_run && decision.applied.is_some();
                            admin.verify_scaling(has_acted.then(|| "a dry run changes the config".into()));
                            admin.check_decision(&decision, &checked);
                            admin.check_receivers(&decision, begun);
                        }
                    }
                    Err(error) => {
                        admin.world.watcher.note(&name, "scaler.waits", &error.message);
                        sleep(WINDOW).await;
                    }
                }
            }
        }));
        self.replace_task(number, task);
    }

    /// Applies every plan immediately, so that it often races with the scalers.
    fn start_rebalancer(self: &Arc<Self>) {
        let (admin, options) =
            (self.clone(), rebalance_options(&mut self.world.draws.draw("rebalancer", self.serial(), 0)));
        self.world.watcher.remark("rebalancer", "starts or restarts");
        let task = self.as_operator(Box::pin(async move {
            loop {
                let (connection, checked) = admin.connect_operator();
                let plan = measure(&connection, WINDOW).await.map(|load| Plan::new(&load, &options));
                if let Some(plan) = plan.ok().filter(|plan| !plan.moves.is_empty())
                    && let Ok(applied) = apply(&connection, &plan).await
                {
                    admin.world.watcher.note("rebalancer", "scaler.decision", &format!("{:?}", plan.moves));
                    admin.check_change(plan.config, applied, &checked, || Ok(()));
                }
                sleep(4 * WINDOW).await;
            }
        }));
        self.replace_task(SCALERS, task);
    }

    fn replace_task(&self, number: u64, task: JoinHandle<()>) {
        if let Some(killed) = self.autoscaling.lock().scalers.insert(number, task) {
            killed.abort();
        }
    }

    /// Returns the connection for one round, and the state of the cluster before its first action.
    fn connect_operator(self: &Arc<Self>) -> (Connection, Checked) {
        let (mut connection, checked) = (self.connect_to_cluster(), Checked::default());
        connection.timeout = TIMEOUT;
        let (admin, state) = (self.clone(), checked.clone());
        let connection = connection.before_action(move || {
            if let Some(config) = admin.world.watcher.latest_config() {
                state.lock().get_or_insert_with(|| (config.num, admin.check_arrived(&config)));
            }
            admin.stalls.pass(&admin.world)
        });
        (connection, checked)
    }

    /// Checks that each shard has arrived at its owner.
    fn check_arrived(&self, config: &Config) -> Result<(), Statement> {
        let known = self.world.watcher.shards();
        config.placements().try_for_each(|(shard, placement)| {
            let tenures = placement.owner.and_then(|owner| known.get(&owner)?.tenures.get(&shard));
            let has_arrived = tenures
                .into_iter()
                .flatten()
                .any(|it| it.next.is_none() && matches!(it.stage, Some(Stage::Here(_))));
            ensure(has_arrived, || {
                statement!(
                    "shards are moved although shard {shard} is still migrating under config {config}",
                    shard,
                    config = config.num
                )
            })
        })
    }

    fn check_decision(&self, decision: &Decision, checked: &Checked) {
        let Some(applied) = decision.applied else { return };
        self.check_change(decision.config, applied, checked, || match (decision.action, decision.group) {
            (Action::Join, Some(group)) => {
                let generation = self.autoscaling.lock().generations.get(&group).copied();
                ensure(generation.is_some(), || {
                    statement!("{group} has joined without a start command", group)
                })
            }
            _ => check_leaves(
                &[decision.config, applied]
                    .into_iter()
                    .filter_map(|num| self.world.watcher.config(num))
                    .collect::<Vec<_>>(),
            ),
        });
    }

    /// Checks that `decision` has given no shard to a group whose disks have all been low since its round has `begun`.
    fn check_receivers(&self, decision: &Decision, begun: Duration) {
        let Some(config) = decision.applied.and_then(|num| self.world.watcher.config(num)) else { return };
        let mut receivers =
            config.shards.iter().filter(|it| it.epoch == config.num).filter_map(|it| it.owner);
        let is_low = |group: &GroupId| {
            self.world.nodes_of(Place::Group(*group)).into_iter().all(|id| self.world.has_been_low(id, begun))
        };
        let violation = receivers.find(is_low).map(|group| {
            statement!(
                "config {config} gives shards to {group}, whose disks have reached their reserve",
                config = config.num,
                group
            )
        });
        self.verify_scaling(violation);
    }

    /// Checks the config `applied`, which an operator has planned under the config `planned`. `own` checks the action itself.
    fn check_change(
        &self,
        planned: ConfigNum,
        applied: ConfigNum,
        checked: &Checked,
        own: impl FnOnce() -> Result<(), Statement>,
    ) {
        let mut result = ensure(applied == planned.next(), || {
            statement!(
                "a change that was planned under config {planned} creates config {actual} instead of \
                 {expected}; it must be rejected once another change has come first",
                planned,
                actual = applied,
                expected = planned.next()
            )
        });
        // After a loss, the operator and the oracles may know different configs and shards.
        if !Exemption::AutoscaleAfterLoss.applies(self.has_recovered_a_group() || self.has_lost_a_group()) {
            let arrived = checked.lock().clone().filter(|(config, _)| *config == planned);
            result = result.and(arrived.map_or(Ok(()), |(_, arrived)| arrived)).and_then(|()| own());
        }
        self.verify_scaling(result.err());
    }

    /// Reads from all shards in turn, without waiting for replies. `phase` returns the next load, in groups, and its duration.
    fn start_load(self: &Arc<Self>, mut phase: impl FnMut() -> (f64, Duration) + Send + 'static) {
        let shards = self.world.plan.configuration.cluster.shards;
        let key = |shard: u64| {
            let mut keys = (0..).map(|number| format!("load/{number}"));
            keys.find(|key| shard_of(key.as_bytes(), shards as usize).0 == shard).expect("keys are endless")
        };
        let (keys, admin): (Vec<String>, _) = ((0..shards).map(key).collect(), self.clone());
        let (mut due, mut phase_ends, mut interval) = (Instant::now(), Instant::now(), Duration::ZERO);
        let requests = keys.into_iter().cycle().map(move |key| {
            if due >= phase_ends {
                let (load, duration) = phase();
                (phase_ends, interval) =
                    (due + duration, Duration::from_secs_f64(1.0 / (load * GROUP_REQUESTS as f64)));
            }
            due += interval;
            (due, key)
        });
        let task = self.as_operator(Box::pin(async move {
            let mut connection = admin.connect_to_cluster();
            connection.timeout = WINDOW;
            let client = &connection.client(None);
            let requests = futures_util::stream::iter(requests).then(|(due, key)| async move {
                sleep_until(due).await;
                key
            });
            requests.for_each_concurrent(None, |key| async move { drop(client.get(key.into()).await) }).await;
        }));
        self.autoscaling.lock().load = Some(task);
    }

    /// Passes `command` to the orchestrator, which continues with it if the caller is killed.
    async fn submit(self: Arc<Self>, command: GroupCommand) -> Result<(), String> {
        let draw = self.world.draws.draw("scaler command", self.serial(), 0);
        self.world.spawn(self.clone().orchestrate(command, draw)).await.map_err(|error| error.to_string())?
    }

    async fn orchestrate(self: Arc<Self>, command: GroupCommand, mut draw: Draw) -> Result<(), String> {
        let GroupCommand { starts, group, generation, .. } = command;
        if !starts && draw.chance(0.4) {
            let is_joined =
                || self.world.watcher.latest_config().is_some_and(|it| it.groups.contains_key(&group));
            self.eventually(STOP_HELD_MAX, is_joined).await;
        }
        let mut delay =
            || Duration::from_millis(if draw.chance(0.15) { draw.below(2_000) } else { draw.below(100) });
        sleep(delay()).await;
        while self.autoscaling.lock().is_paused {
            sleep(WINDOW).await;
        }
        let highest = self.autoscaling.lock().generations.get(&group).copied().unwrap_or_default();
        if generation < highest {
            self.world.watcher.note("orchestrator", "scaler.discarded", &format!("{command:?}"));
            return Err(format!("generation {highest} has superseded it"));
        }
        self.world.watcher.note("orchestrator", "scaler.executed", &format!("{command:?}"));
        self.autoscaling.lock().generations.insert(group, generation);
        if starts {
            self.start_group(group);
        } else {
            let needed = self.check_unneeded(group).err();
            self.verify_scaling(
                needed.map(|why| statement!("{why}; no later command has superseded that stop", why)),
            );
            self.stop_group(group);
        }
        sleep(delay()).await;
        Ok(())
    }

    fn start_group(&self, group: GroupId) {
        if self.autoscaling.lock().stopped.remove(&group) {
            for id in
                self.world.nodes_of(Place::Group(group)).into_iter().filter(|id| !self.world.has_bad_log(*id))
            {
                self.world.reinstate(id);
                self.world.start(id);
            }
        }
    }

    fn stop_group(&self, group: GroupId) {
        self.autoscaling.lock().stopped.insert(group);
        for id in self.world.nodes_of(Place::Group(group)) {
            self.world.stop(id, End::Process, None);
            self.world.retire(id);
        }
    }

    /// Checks that `group` is not joined and holds nothing, and that no other group waits for it.
    fn check_unneeded(&self, group: GroupId) -> Result<(), Statement> {
        let is_joined =
            self.world.watcher.latest_config().is_some_and(|config| config.groups.contains_key(&group));
        ensure(!is_joined, || {
            statement!("{group} is stopped although it is part of the latest config", group)
        })?;
        for (holder, known) in self.world.watcher.shards() {
            for (shard, tenures) in known.tenures.iter().filter(|(_, tenures)| !tenures.is_empty()) {
                ensure(holder != group, || {
                    statement!("{group} is stopped although it holds shard {shard}", group, shard)
                })?;
                let waits = tenures
                    .iter()
                    .any(|it| !it.source_told && it.source.is_some_and(|from| from.group == group.0));
                ensure(!waits, || {
                    statement!(
                        "{group} is stopped although {holder} needs it for shard {shard}",
                        group,
                        holder,
                        shard
                    )
                })?;
            }
        }
        Ok(())
    }

    /// Returns the configs since `first`.
    fn configs_from(&self, first: ConfigNum) -> Vec<Config> {
        (first.0..).map_while(|num| self.world.watcher.config(ConfigNum(num))).collect()
    }

    /// Runs both scalers under a steady load, and then checks all leaves of the run, also those of killed scalers.
    pub(super) async fn autoscale_drill(self: &Arc<Self>, healthy: &[NodeId]) {
        if [OpsLeave, OpsRollback, OpsRecover].into_iter().any(|kind| self.world.plans(kind)) {
            return;
        }
        // The other clients of a combined scenario would make the load unsteady.
        if self.is_about_autoscaling() && self.has_standby() && healthy.len() == self.world.node_ids().len() {
            self.verify_scaling(self.scale_steadily().await.err());
            self.pause_autoscaling();
            for (_, members) in self.world.places() {
                self.verify_scaling(self.settle_group(&members).await.err());
            }
        }
        self.verify_scaling(check_leaves(&self.configs_from(ConfigNum(1))).err());
    }

    async fn scale_steadily(self: &Arc<Self>) -> Result<(), Statement> {
        // An operator's join may still be in flight, and would count as a decision of the scalers.
        if self.world.plans(OpsJoin) {
            madsim::time::sleep(Duration::from_millis(self.world.plan.configuration.operators.deadline_ms))
                .await;
        }
        let (mut draw, groups) =
            (self.world.draws.draw("steady load", 0, 0), self.world.plan.configuration.cluster.groups);
        let load = draw.between(10, groups * 100) as f64 / 100.0;
        self.world.watcher.note("world", "scaler.steady", &format!("a load of {load} groups"));
        let latest = || self.world.watcher.latest_config().map_or(ConfigNum(0), |config| config.num);
        let first = latest();
        self.autoscaling.lock().is_paused = false;
        self.start_load(move || (load, SETTLES_WITHIN));
        let members = self.world.nodes_of(Place::Group(places::group(0)));
        let down = draw.pick(&members).copied().filter(|_| members.len() >= 3 && draw.chance(0.5));
        down.inspect(|id| _ = self.world.stop(*id, End::Process, None));
        (0..SCALERS).for_each(|number| self.start_scaler(number));
        let begun = self.world.time.elapsed();
        loop {
            let before = latest();
            if self.eventually(QUIET_FOR, || latest() != before).await
                && self.world.time.elapsed() - begun < SETTLES_WITHIN
            {
                continue;
            }
            let configs = self.configs_from(first);
            check_monotonic(&configs.iter().map(|config| config.groups.len()).collect::<Vec<_>>())?;
            let fits = configs.last().map_or(Ok(()), |config| check_size(config, load));
            if fits.is_ok() || self.world.time.elapsed() - begun >= SETTLES_WITHIN {
                down.inspect(|id| _ = self.world.start(*id));
                return fits.and(ensure(latest() == before, || "a steady load keeps changing the config"));
            }
        }
    }
}

/// Checks that neither the first group nor a group with pinned shards has left.
fn check_leaves(configs: &[Config]) -> Result<(), Statement> {
    for (before, after) in configs.iter().zip(configs.iter().skip(1)) {
        for group in before.groups.keys().filter(|group| !after.groups.contains_key(group)) {
            let has_pins = before.shards.iter().any(|it| it.pinned && it.owner == Some(*group));
            ensure(*group != places::group(0) && !has_pins, || {
                statement!(
                    "config {config} removes {group}, which has pinned shards or is not a standby group",
                    config = after.num,
                    group
                )
            })?;
        }
    }
    Ok(())
}

/// Checks that the numbers of groups only rise or only fall.
fn check_monotonic(sizes: &[usize]) -> Result<(), Statement> {
    ensure(sizes.is_sorted() || sizes.iter().rev().is_sorted(), || {
        statement!("the number of groups oscillates under a steady load: {actual}", actual = sizes)
    })
}

/// Checks that the groups of `config` fit an even `load`. Pins may keep the cluster at any size.
fn check_size(config: &Config, load: f64) -> Result<(), Statement> {
    let groups = config.groups.len() as f64;
    let fits = load <= groups + MEASUREMENT_ERROR && load >= 0.7 * (groups - 1.0) - MEASUREMENT_ERROR;
    ensure(fits || config.shards.iter().any(|placement| placement.pinned), || {
        format!("the cluster stays at {groups} groups under a steady load that {load} groups would serve")
    })
}

#[cfg(test)]
mod tests {
    use eraft_base::types::ShardId;
    use eraft_machine::ctrler::Change;

    use super::*;

    #[test]
    fn autoscale_checks_reject_oscillation_wrong_sizes_and_forbidden_leaves() {
        assert!(check_monotonic(&[3, 2, 2, 1]).is_ok() && check_monotonic(&[1, 2, 1]).is_err());
        let [first, standby] = [0, 1].map(places::group);
        let groups = [first, standby].map(|group| (group, format!("g{group}:1").parse().unwrap()));
        let two = Change::Join(groups.into()).apply(&Config::empty(4)).unwrap();
        assert_eq!([0.2, 1.0, 2.5].map(|load| check_size(&two, load).is_ok()), [false, true, false]);
        let pinned = Change::Move { shard: ShardId(0), group: standby }.apply(&two).unwrap();
        let may_leave = |config: &Config, group| {
            check_leaves(&[config.clone(), Change::Leave([group].into()).apply(config).unwrap()]).is_ok()
        };
        assert_eq!(
            [may_leave(&two, standby), may_leave(&two, first), may_leave(&pinned, standby)],
            [true, false, false]
        );
    }
}
