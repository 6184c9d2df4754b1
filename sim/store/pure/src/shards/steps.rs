//! The sharding scheduler's steps in explicit form: how a run is recorded, replayed and simplified.
//!
//! Stopped groups and failovers need no steps. A stopped group is one that takes no step, and in a replay a worker
//! forgets its in-flight tasks before it starts new ones.

use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, ShardId};
use eraft_machine::ctrler::CtrlerQuery;
use eraft_messages::ctrler::{self as pb, change::Change as Of};
use serde::{Deserialize, Serialize};

use super::Broken;
use super::swarm::Swarm;
use super::world::{Mail, ShardWorld};
use super::{story, violation};
use crate::core::dice::Dice;
use crate::core::quiet;
use crate::core::replay::{self, Driven, Matching, Network, Recorder, Replayed, Route, Step, violation_of};
use crate::oracles::Violation;
use crate::scope::Scope;

/// The maximum number of groups, shards and clients in a counterexample.
const COUNT_MAX: u64 = 64;

/// The size and limits of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Setup {
    pub(super) groups: u64,
    pub(super) shards: u64,
    pub(super) clients: u64,
    pub(super) pairs_max: u32,
    pub(super) per_source_max: u32,
    pub(super) history_configs: u32,
    /// A bit for each group that supports live migration, from the lowest.
    #[serde(default)]
    pub(super) live_groups: u64,
    #[serde(default, skip_serializing_if = "Scope::is_all")]
    pub(crate) scope: Scope,
}

/// The action of a step. Groups and clients are numbered from 1. `stale` selects the lagging controller replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Action {
    /// The step's message arrives. With `fault`, a pull is served by the group's lagging replica, or the reply to a
    /// client is lost.
    Deliver { fault: bool },
    /// A group starts its pending migration tasks.
    Work { group: u64 },
    /// A group asks the controllers for its next config.
    Follow { group: u64, stale: bool, until_pulled: bool },
    /// A group reports its config to the controllers.
    Report { group: u64 },
    /// A replica of the group stops applying entries.
    Lag { group: u64 },
    /// A group proposes a config that may not be its next one.
    Stray { group: u64, config: ConfigNum, names_oldest: bool },
    /// A client sends a request to a group.
    Request { client: u64, shard: ShardId, group: u64, retries: bool, reads: bool },
    /// An operator changes the config.
    Change(Change),
    /// An operator reads a config, or the latest one.
    Query { config: Option<ConfigNum>, stale: bool },
    /// The lagging controller replica applies up to this many entries.
    CatchUp { entries: u32 },
    /// The step's message is still in flight when the faults end.
    Delay,
    /// The faults end and the liveness check runs, at first without the group `down`.
    Settle { down: Option<u64> },
}

/// An operator's command. Groups are listed with their addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Change {
    Create { shards: u64 },
    Join(Vec<(u64, Vec<String>)>),
    Leave(Vec<u64>),
    Move { shard: u64, group: u64 },
    Unpin { shard: u64 },
    Update(Vec<(u64, Vec<String>)>),
    Rollback { config: u64 },
}

impl From<&Of> for Change {
    fn from(change: &Of) -> Self {
        let list =
            |groups: &pb::Groups| groups.groups.iter().map(|it| (it.group, it.addresses.clone())).collect();
        match change {
            Of::Create(create) => Self::Create { shards: create.shards },
            Of::Join(groups) => Self::Join(list(groups)),
            Of::Leave(leave) => Self::Leave(leave.groups.clone()),
            Of::Move(to) => Self::Move { shard: to.shard, group: to.group },
            Of::Unpin(shard) => Self::Unpin { shard: *shard },
            Of::Update(groups) => Self::Update(list(groups)),
            Of::Rollback(config) => Self::Rollback { config: *config },
            Of::Reassign(_) | Of::Resize(_) | Of::Stop(_) => {
                unreachable!("the scheduler does not rebalance by load")
            }
        }
    }
}

impl Change {
    pub(super) fn command(&self) -> Of {
        let list = |groups: Vec<(u64, Vec<String>)>| pb::Groups {
            groups: groups.into_iter().map(|(group, addresses)| pb::Group { group, addresses }).collect(),
        };
        match self.clone() {
            Self::Create { shards } => Of::Create(pb::Create { shards }),
            Self::Join(groups) => Of::Join(list(groups)),
            Self::Leave(groups) => Of::Leave(pb::GroupIds { groups }),
            Self::Move { shard, group } => Of::Move(pb::Move { shard, group }),
            Self::Unpin { shard } => Of::Unpin(shard),
            Self::Update(groups) => Of::Update(list(groups)),
            Self::Rollback { config } => Of::Rollback(config),
        }
    }
}

/// The additional state of a run that is recorded or replayed.
#[derive(Default)]
pub(super) struct Recording {
    pub recorder: Recorder<Action, Mail>,
    /// In a replay, whether the current delivery has a fault.
    fault: Option<bool>,
    /// The messages that are delivered after the faults end.
    delayed: Vec<Mail>,
}

fn within(name: &str, value: u64, first: u64, last: u64) -> Result<(), String> {
    match (first..=last).contains(&value) {
        true => Ok(()),
        false => Err(format!("{name}: {value} is not within {first} to {last}")),
    }
}

impl Setup {
    fn of(swarm: &Swarm, scope: Scope) -> Self {
        Self {
            groups: swarm.groups,
            shards: swarm.shards,
            clients: swarm.clients,
            pairs_max: swarm.pairs_max as u32,
            per_source_max: swarm.per_source_max as u32,
            history_configs: swarm.history_configs as u32,
            live_groups: swarm.live_groups,
            scope,
        }
    }

    fn world(&self, mutants: Mutants) -> ShardWorld {
        // Explicit steps replace the event rates, so any swarm will do.
        let mut dice = Dice::new(0);
        let mut swarm = Swarm::draw(&mut dice);
        (swarm.groups, swarm.shards, swarm.clients) = (self.groups, self.shards, self.clients);
        (swarm.pairs_max, swarm.per_source_max) = (self.pairs_max as usize, self.per_source_max as usize);
        swarm.history_configs = self.history_configs.into();
        swarm.live_groups = self.live_groups;
        ShardWorld::with(swarm, dice, mutants).within(self.scope)
    }

    /// Checks a setup that was read from a file.
    pub(crate) fn check(&self) -> Result<(), String> {
        within("groups", self.groups, 1, COUNT_MAX)?;
        within("shards", self.shards, 1, COUNT_MAX)?;
        within("clients", self.clients, 1, COUNT_MAX)?;
        within("pairs_max", self.pairs_max.into(), 1, u32::MAX.into())?;
        within("per_source_max", self.per_source_max.into(), 1, u32::MAX.into())
    }

    /// Checks that `step` is well-formed and names only groups, shards and clients of this setup.
    pub(crate) fn check_step(&self, step: &Step<Action>, is_last: bool) -> Result<(), String> {
        step.check_message(matches!(step.action, Action::Deliver { .. } | Action::Delay))?;
        match &step.action {
            Action::Settle { .. } if !is_last => Err("`settle` must be the last step".to_owned()),
            Action::Work { group }
            | Action::Follow { group, .. }
            | Action::Report { group }
            | Action::Lag { group }
            | Action::Stray { group, .. }
            | Action::Settle { down: Some(group) } => within("group", *group, 1, self.groups),
            Action::Request { client, shard, group, .. } => {
                within("client", *client, 1, self.clients)?;
                within("shard", shard.0, 0, self.shards - 1)?;
                within("group", *group, 1, self.groups)
            }
            // Operators may make mistakes, but a group that joins must exist.
            Action::Change(Change::Join(groups)) => {
                groups.iter().try_for_each(|(group, _)| within("group", *group, 0, self.groups))
            }
            _ => Ok(()),
        }
    }

    /// Measures the parts of a counterexample that shrinking reduces, other than the number of steps.
    pub(crate) fn complexity(&self, steps: &[Step<Action>]) -> usize {
        let details = steps.iter().map(|step| match &step.action {
            Action::Change(Change::Join(groups)) => groups.len(),
            Action::Change(Change::Leave(groups)) => groups.len(),
            action => simpler_actions(action).len(),
        });
        (self.groups + self.shards + self.clients) as usize + details.sum::<usize>()
    }
}

/// Reruns `seed` with a recorder. Returns its setup and the replay of its steps.
pub(crate) fn record(seed: u64, mutants: Mutants, scope: Scope) -> (Setup, Replayed<Action>) {
    let setup = Setup::of(&Swarm::draw(&mut Dice::new(seed)), scope);
    let actions = quiet::catch(|| ShardWorld::new(seed, mutants).within(scope))
        .map_or_else(|_| Vec::new(), ShardWorld::run_recorded);
    let replayed = replay::name_messages(|| setup.world(mutants), &actions);
    (setup, replayed)
}

pub(crate) fn replay(
    setup: &Setup,
    steps: &[Step<Action>],
    mutants: Mutants,
    matching: Matching,
    narrates: bool,
) -> Replayed<Action> {
    replay::replay(|| setup.world(mutants), steps, matching, narrates.then(|| story::begin(setup)))
}

/// Variants of `setup` with fewer groups, shards or clients.
pub(crate) fn simpler_setups(setup: &Setup) -> [Setup; 4] {
    [
        Setup { groups: setup.groups - 1, ..setup.clone() },
        Setup { shards: 1, ..setup.clone() },
        Setup { shards: setup.shards - 1, ..setup.clone() },
        Setup { clients: setup.clients - 1, ..setup.clone() },
    ]
}

/// Variants of `action` with one fault or one group less.
pub(crate) fn simpler_actions(action: &Action) -> Vec<Action> {
    fn without_one<T: Clone>(items: &[T]) -> impl Iterator<Item = Vec<T>> {
        (0..items.len()).map(|at| [&items[..at], &items[at + 1..]].concat())
    }
    match *action {
        Action::Deliver { fault: true } => vec![Action::Deliver { fault: false }],
        Action::Follow { group, stale: true, until_pulled } => {
            vec![Action::Follow { group, stale: false, until_pulled }]
        }
        Action::Query { config, stale: true } => vec![Action::Query { config, stale: false }],
        Action::Settle { down: Some(_) } => vec![Action::Settle { down: None }],
        Action::Change(Change::Join(ref groups)) => {
            without_one(groups).map(|groups| Action::Change(Change::Join(groups))).collect()
        }
        Action::Change(Change::Leave(ref groups)) => {
            without_one(groups).map(|groups| Action::Change(Change::Leave(groups))).collect()
        }
        _ => Vec::new(),
    }
}

impl ShardWorld {
    /// Returns the actions of the random phase, followed by the liveness check if that phase passes.
    fn run_recorded(mut self) -> Vec<(Action, Option<Mail>)> {
        self.recorder();
        let found = violation_of(|| self.run().map_err(violation));
        let mut actions = std::mem::take(&mut self.recorder().actions);
        if found.is_none() {
            actions.extend(self.mail.iter().map(|mail| (Action::Delay, Some(mail.clone()))));
            actions.push((Action::Settle { down: self.draw_down().map(|place| place as u64 + 1) }, None));
        }
        actions
    }

    /// Records an action that is about to be executed.
    pub(super) fn note(&mut self, action: impl FnOnce() -> Action, mail: Option<&Mail>) {
        let Some(recording) = &mut self.recording else { return };
        let action = action();
        if let Some(story) = &mut recording.recorder.story {
            story::action(story, &self.cluster, &action, mail);
        }
        recording.recorder.actions.push((action, mail.cloned()));
    }

    /// Decides whether the current delivery has a fault: at random in a seeded run, and as recorded in a replay.
    pub(super) fn has_fault(&mut self, percent: usize) -> bool {
        let Some(recording) = &mut self.recording else { return self.dice.percent(percent) };
        let has_fault = recording.fault.unwrap_or_else(|| self.dice.percent(percent));
        if let Some((Action::Deliver { fault }, _)) = recording.recorder.actions.last_mut() {
            *fault = has_fault;
        }
        has_fault
    }

    fn perform_action(&mut self, action: &Action, mail: Option<Mail>) -> Result<(), Broken> {
        let place = |group: u64| group as usize - 1;
        let latest = self.cluster.controllers.latest().num;
        self.recording.get_or_insert_default().fault = Some(*action == Action::Deliver { fault: true });
        match (action, mail) {
            (Action::Deliver { .. }, Some(mail)) => {
                self.arrive(mail)?.into_iter().for_each(|answer| self.send(answer));
            }
            (Action::Delay, Some(mail)) => {
                self.note(|| Action::Delay, Some(&mail));
                self.recording.get_or_insert_default().delayed.push(mail);
            }
            (Action::Deliver { .. } | Action::Delay, None) => {}
            (&Action::Work { group }, _) => {
                self.workers[place(group)].under_way.clear();
                self.work(place(group));
            }
            (&Action::Follow { group, stale, until_pulled }, _) => {
                self.fetch_config(place(group), stale, until_pulled)?;
            }
            (&Action::Report { group }, _) => self.report(place(group)),
            (&Action::Lag { group }, _) => self.lag(place(group)),
            (&Action::Stray { group, config, names_oldest }, _) => {
                self.propose_config(place(group), config.min(latest), names_oldest);
            }
            (&Action::Request { client, shard, group, retries, reads }, _) => {
                self.submit(client, shard, place(group), retries, reads);
            }
            (Action::Change(change), _) => self.execute(&change.command())?,
            (&Action::Query { config, stale }, _) => {
                let query = config.map_or(CtrlerQuery::Latest, |config| CtrlerQuery::Num(config.min(latest)));
                self.query(&query, stale)?;
            }
            (&Action::CatchUp { entries }, _) => self.catch_up(entries as usize),
            (&Action::Settle { down }, _) => {
                self.note(|| action.clone(), None);
                self.mail = std::mem::take(&mut self.recording.get_or_insert_default().delayed).into();
                self.prove_liveness_without(down.map(place))?;
            }
        }
        Ok(())
    }
}

impl Driven for ShardWorld {
    type Action = Action;
    type Packet = Mail;

    fn recorder(&mut self) -> &mut Recorder<Action, Mail> {
        &mut self.recording.get_or_insert_default().recorder
    }

    fn begin(&mut self) -> Result<(), Violation> {
        Ok(())
    }

    fn perform(&mut self, action: &Action, mail: Option<Mail>, _: &Network<Mail>) -> Result<(), Violation> {
        self.perform_action(action, mail).map_err(violation)
    }

    fn end_step(&mut self) -> Vec<Mail> {
        self.narrate(story::observe);
        self.mail.drain(..).collect()
    }

    fn route(mail: &Mail) -> Route {
        story::route(mail)
    }

    fn is_repeatable(_: &Mail) -> bool {
        true
    }
}
