//! Starts, joins and stops standby groups, by the rules at the top of `scaler.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, join_all, select};

use super::policy::{Advice, Space, advise, check_receivers};
use super::scaler::{
    Action, Decision, GroupCommand, PATIENCE_MAX, Round, Scaler, Streak, WINDOWS_MIN, resize, space,
};
use super::{Load, measure, obstacles, submit};
use crate::status::{ClusterStatus, Node, gather_group};
use crate::{Connection, Error, ErrorKind};
use eraft_base::addresses::Addresses;
use eraft_base::mutants::mutate;
use eraft_base::types::{ConfigNum, GroupId};
use eraft_client::Client;
use eraft_client::internal::*;
use eraft_env::timers::Moment;
use eraft_machine::ctrler::{Change, Config};
use eraft_proto::ctrler::{self as pb, StopPhase};

/// The addresses and the nodes of the standby groups that have not joined.
pub(super) type Survey = BTreeMap<GroupId, (Addresses, Vec<Node>)>;

/// A stop that has succeeded.
#[derive(Debug)]
pub(super) struct Stopped {
    config: ConfigNum,
    at: Moment,
    /// The IDs of the processes that ran before it, and that may take a while to exit.
    runs: BTreeSet<u64>,
}

/// The reason why a command has not succeeded.
pub(super) struct Unsuccessful {
    message: String,
    /// Whether the command was abandoned, so that it may still take effect.
    is_abandoned: bool,
}

impl Scaler {
    pub(super) async fn survey(&self, connection: &Connection, cluster: &ClusterStatus) -> Survey {
        let mut idle = self.options.standby.clone();
        idle.retain(|(group, _)| {
            cluster.config.as_ref().is_some_and(|config| !config.groups.contains_key(group))
        });
        let asked = idle.into_iter().map(|(group, addresses)| async move {
            let nodes = gather_group(connection, group, &addresses.clone().into()).await;
            (group, (addresses, nodes))
        });
        join_all(asked).await.into_iter().collect()
    }

    /// Returns the reason why `group` cannot join, if that is evident without starting it.
    pub(super) fn check_candidate(
        &self,
        group: GroupId,
        survey: &Survey,
        cluster: &ClusterStatus,
    ) -> Result<(), String> {
        let (Some((addresses, nodes)), Some(config)) = (survey.get(&group), &cluster.config) else {
            return Ok(());
        };
        obstacles::check_addresses(nodes, group, addresses, cluster)?;
        obstacles::check_release(nodes, cluster)?;
        obstacles::check_capacity(nodes, cluster)?;
        match self.options.starts_groups {
            true => Ok(()),
            false => obstacles::check_standby(nodes, group, config.num, cluster),
        }
    }

    /// Starts `group`, waits until it is ready, and joins it.
    pub(super) async fn join<F: Future<Output = Result<(), String>>>(
        &self,
        round: &Round<'_, impl Fn(GroupCommand) -> F>,
        (load, cluster): (&Load, &ClusterStatus),
        group: GroupId,
        addresses: &Addresses,
    ) -> Result<ConfigNum, String> {
        let (config, clock) = (load.config.num, &round.connection.surroundings.clock);
        let change = Change::Join([(group, addresses.clone())].into());
        self.command(round, true, group, addresses, config).await.map_err(|failure| failure.message)?;
        let (begun, mut reported) = (clock.now(), None);
        let stragglers_until =
            self.options.window.saturating_mul(WINDOWS_MIN).min(self.options.command_timeout);
        let nodes = loop {
            let nodes = gather_group(round.connection, group, &addresses.clone().into()).await;
            obstacles::check_addresses(&nodes, group, addresses, cluster)?;
            obstacles::check_release(&nodes, cluster)?;
            obstacles::check_capacity(&nodes, cluster)?;
            let (waited, mut ready) =
                (clock.now().since(begun), obstacles::check_standby(&nodes, group, config, cluster));
            if waited < stragglers_until {
                ready = ready.and_then(|()| nodes.iter().try_for_each(obstacles::check_node));
            }
            let Err(why) = ready else { break nodes };
            if waited >= self.options.command_timeout {
                return Err(format!("the group is not ready after --command-timeout: {why}"));
            }
            if reported.is_none_or(|at| clock.now().since(at) >= self.options.window) {
                reported = Some(clock.now());
                (self.on_wait)(&format!("group {group} is starting, and is not ready to join yet: {why}"));
            }
            clock.sleep(self.options.window.min(PATIENCE_MAX)).await;
        };
        if nodes.iter().filter_map(Node::status).any(|status| status.config > config.0) {
            return Err("the config has changed meanwhile, or the group follows other controllers".to_owned());
        }
        check_receivers(load, &change, &space(&nodes), [f64::INFINITY; 2])?;
        let cluster =
            self.check(round.connection, round.ctrlers, load).await.map_err(|error| error.message)?;
        obstacles::check_standby(&nodes, group, config, &cluster)?;
        let (registry, _) = round.ctrlers.registry(Default::default(), &[group]).await?;
        obstacles::check_identity(&nodes, group, &registry)?;
        let groups = vec![pb::Group { group: group.0, addresses: addresses.as_slice().to_vec() }];
        resize(round, config, pb::resize::Change::Join(pb::Groups { groups })).await
    }

    /// Adopts the addresses of the joined standby groups, and starts one that was given shards while it was stopped.
    pub(super) async fn follow_joins<F: Future<Output = Result<(), String>>>(
        &mut self,
        round: &Round<'_, impl Fn(GroupCommand) -> F>,
        cluster: &ClusterStatus,
    ) -> Option<Decision> {
        let config = cluster.config.as_ref()?;
        for (group, addresses) in &mut self.options.standby {
            if let Some(joined) = config.groups.get(group) {
                addresses.clone_from(joined);
            }
        }
        let (connection, clock) = (round.connection, &round.connection.surroundings.clock);
        let standby = self.options.standby.iter().map(|(group, _)| group);
        let groups: BTreeSet<GroupId> = standby.chain(config.left.keys()).copied().collect();
        self.released.clear();
        let (registry, latest) =
            round.ctrlers.registry(Default::default(), &Vec::from_iter(groups)).await.ok()?;
        self.released.extend(
            registry.groups.iter().filter(|record| !record.active).map(|record| GroupId(record.group)),
        );
        if !self.options.stops_groups || self.options.dry_run {
            return None;
        }
        for (group, addresses) in self.options.standby.iter().filter(|_| latest == config.num) {
            // A group that has run since its join has claimed its record. If it is down now, an operator may be repairing it.
            let record = registry.of(*group);
            let was_shutting_down = self
                .stopped
                .get(group)
                .is_some_and(|stop| clock.now().since(stop.at) < self.options.command_timeout);
            if !record.active || (record.current().is_some() && !was_shutting_down) {
                continue;
            }
            let nodes = gather_group(connection, *group, &addresses.clone().into()).await;
            if 2 * nodes.iter().filter(|node| node.online()).count() > nodes.len() {
                continue;
            }
            self.started.insert(*group, config.num);
            let result = self.command(round, true, *group, addresses, config.num).await;
            // A group that does not come up must not be started in a tight loop.
            clock.sleep(self.options.window).await;
            let (reason, result) =
                ("the group has joined while it was stopped", result.map_err(|it| it.message));
            return Some(self.decision(
                config.num,
                Action::Start,
                Some(*group),
                reason.to_owned(),
                result.map(|()| None),
            ));
        }
        None
    }

    /// Stops the standby groups that nothing needs under `config`, and explains why others keep running. `statuses` were
    /// gathered one after the other, because a single one does not show all groups at the same moment.
    pub(super) async fn stop_idle<F: Future<Output = Result<(), String>>>(
        &mut self,
        round: &Round<'_, impl Fn(GroupCommand) -> F>,
        config: &Config,
        survey: Survey,
        statuses: [&ClusterStatus; 2],
    ) -> Vec<Decision> {
        let (clock, mut decisions) = (&round.connection.surroundings.clock, Vec::new());
        for (group, (addresses, nodes)) in survey {
            let keep = |scaler: &Self, why: String| {
                scaler.decision(config.num, Action::Keep, Some(group), why, Ok(None))
            };
            if let Err(why) = obstacles::check_addresses(&nodes, group, &addresses, statuses[1]) {
                decisions.push(keep(self, why));
                continue;
            }
            let (retry_at, pause) = self.retries.get(&group).copied().unwrap_or_default();
            if !self.options.stops_groups || clock.now() < retry_at {
                continue;
            }
            let runs: BTreeSet<u64> =
                nodes.iter().filter_map(Node::status).map(|status| status.run).collect();
            if self.started.get(&group) == Some(&config.num) {
                let why = "it keeps running until the next config, because its start command has fenced all stops before that";
                decisions.extend((!runs.is_empty()).then(|| keep(self, why.to_owned())));
                continue;
            }
            let reason = match self.stopped.get(&group).filter(|stop| stop.config == config.num) {
                None => "the group holds no data, and no other group needs it",
                Some(stop) if !runs.is_subset(&stop.runs) => {
                    "the group was started again, but nothing needs it"
                }
                Some(stop)
                    if !runs.is_empty() && clock.now().since(stop.at) >= self.options.command_timeout =>
                {
                    "the group still runs after its last stop"
                }
                Some(_) => continue,
            };
            if let Err(why) = check_unneeded(round.ctrlers, group, statuses).await {
                decisions.push(keep(self, format!("it is not stopped yet, because {why}")));
                continue;
            }
            let begun = clock.now();
            let result = match self.options.dry_run {
                true => Ok(()),
                false => self.stop(round, group, &addresses, config.num).await,
            };
            if result.is_ok() {
                self.stopped.insert(group, Stopped { config: config.num, at: clock.now(), runs });
                self.retries.remove(&group);
            } else {
                let pause =
                    Duration::saturating_mul(pause, 2).max(self.options.window).max(clock.now().since(begun));
                let pause = pause.min(self.options.command_timeout);
                self.retries.insert(group, (clock.now().after(pause), pause));
            }
            decisions.push(self.decision(
                config.num,
                Action::Stop,
                Some(group),
                reason.to_owned(),
                result.map(|()| None),
            ));
            if self.streak.as_ref().is_some_and(|streak| streak.leaving.is_none()) {
                break; // a join is due
            }
        }
        decisions
    }

    /// Runs the stop command, while the controllers record it as pending.
    async fn stop<F: Future<Output = Result<(), String>>>(
        &mut self,
        round: &Round<'_, impl Fn(GroupCommand) -> F>,
        group: GroupId,
        addresses: &Addresses,
        config: ConfigNum,
    ) -> Result<(), String> {
        round.connection.before_action.reached().await;
        let id = round.connection.surroundings.draws.own_site("stop", group.0).next().bits();
        let record =
            |phase: StopPhase| pb::Stop { group: group.0, config: config.0, id, phase: phase.into() };
        if let Err(Error { kind, message }) =
            submit(round.ctrlers, pb::change::Change::Stop(record(StopPhase::Pending))).await
        {
            self.unreported.extend((kind == ErrorKind::OutcomeUnknown).then(|| record(StopPhase::Failed)));
            return Err(format!("the controllers have not recorded the stop: {message}"));
        }
        let finished = {
            let (running, growing) = (
                pin!(self.command(round, false, group, addresses, config)),
                pin!(self.await_high_load(round.connection)),
            );
            match select(running, growing).await {
                Either::Left((result, _)) => Some(result),
                Either::Right(_) => None,
            }
        };
        let result = finished.unwrap_or_else(|| {
            let since = round.connection.surroundings.clock.now();
            self.streak = Some(Streak { config, leaving: None, windows: WINDOWS_MIN, since });
            Err(Unsuccessful {
                message: "the stop command was killed, because the load calls for a join".to_owned(),
                is_abandoned: true,
            })
        });
        self.unreported.extend(match &result {
            Ok(()) => Some(record(StopPhase::Succeeded)),
            Err(failure) => (!failure.is_abandoned).then(|| record(StopPhase::Failed)),
        });
        self.report_stops(round.ctrlers).await;
        result.map_err(|failure| failure.message)
    }

    /// Resolves once the load has called for another group in enough consecutive windows.
    async fn await_high_load(&self, connection: &Connection) {
        let (clock, mut windows) = (&connection.surroundings.clock, 0);
        while windows < WINDOWS_MIN {
            if windows == 0 {
                clock.sleep(self.options.window.min(PATIENCE_MAX)).await;
            }
            let load = measure(connection, self.options.window).await;
            let is_high = load
                .is_ok_and(|load| matches!(advise(&load, &Space::new(), &self.options).0, Advice::Join(..)));
            windows = if is_high { windows + 1 } else { 0 };
        }
    }

    /// Tells the controllers which stops have ended. The next round repeats the reports that fail.
    pub(super) async fn report_stops(&mut self, ctrlers: &Client) {
        while let Some(stop) = self.unreported.last()
            && submit(ctrlers, pb::change::Change::Stop(*stop)).await.is_ok()
        {
            self.unreported.pop();
        }
    }

    /// Runs a start or stop command that was decided under `config`.
    pub(super) async fn command<F: Future<Output = Result<(), String>>>(
        &self,
        round: &Round<'_, impl Fn(GroupCommand) -> F>,
        starts: bool,
        group: GroupId,
        addresses: &Addresses,
        config: ConfigNum,
    ) -> Result<(), Unsuccessful> {
        let generation =
            2 * config.0 + mutate!(self.mutants, u64::from(starts), AutoscaleStartKeepsGeneration => 0);
        let (clock, name) = (&round.connection.surroundings.clock, if starts { "start" } else { "stop" });
        let failure = |why: &str, is_abandoned| Unsuccessful {
            message: format!("the {name} command failed: {why}"),
            is_abandoned,
        };
        let mut running =
            pin!((round.execute)(GroupCommand { starts, group, addresses: addresses.clone(), generation }));
        let until = clock.now().after(self.options.command_timeout);
        loop {
            match clock.within(self.options.window.min(until.since(clock.now())), running.as_mut()).await {
                Some(result) => return result.map_err(|why| failure(&why, false)),
                None if clock.now() >= until => {
                    return Err(failure("it did not finish within --command-timeout", true));
                }
                None => (self.on_wait)(&format!("the {name} command of group {group} is still running")),
            }
        }
    }
}

/// Checks that `group` holds nothing, and that no other group may need it.
async fn check_unneeded(
    ctrlers: &Client,
    group: GroupId,
    statuses: [&ClusterStatus; 2],
) -> Result<(), String> {
    statuses.into_iter().try_for_each(obstacles::check_handovers)?;
    // A group that does not respond may still hold data, so only the controllers' record counts.
    let (registry, _) = ctrlers.registry(Default::default(), &[group]).await?;
    match registry.groups.iter().any(|record| record.group == group.0 && !record.active) {
        true => Ok(()),
        false => Err("the group has not reported to the controllers that it holds no data; its nodes must run until then".to_owned()),
    }
}
