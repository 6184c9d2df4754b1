//! Models of shard migration that run the production state machines, with a controller, groups and one
//! client. Each group is abstracted as an atomic log.
//!
//! Leaders send the requests and propose the commands that the production code prescribes (`Task::question`,
//! `Task::command`, `follow`). Any task that a leader ever had may run at any later time and any number of
//! times, and requests and proposals are never discarded. This covers the loss, delay, duplication and
//! reordering of every message, and a failover at any point to a leader with no in-memory state. An idle
//! group models one that is down. Client requests may arrive at any group, at any time, repeatedly.
//!
//! Only new appends advance the entry index, and for a duplicate append only the reply is checked. Redundant
//! messages therefore leave the state unchanged. The scheduler ([`crate::shards`]) checks that positions
//! increase and that sessions are kept alive.
//!
//! `kv.linearizable` compares each reply with a map to which the steps are applied in order. This is
//! equivalent to a linearizability check. Each operation takes effect in one step between its request and
//! reply, so if all replies match the map, the step order is a linearization. If a reply does not match,
//! there is an execution in which every reply arrives before the next step. No operations overlap in that
//! execution, so no other order can explain it.

mod list;
mod story;

use std::collections::BTreeSet;

use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, ShardId};
use eraft_machine::shardkv::{ShardState, Task, adopt, decode_cursor};
use eraft_messages::ctrler::change::Change as Of;
use eraft_messages::shardkv::{Command, CopyPhase, Insert, command::Operation};
use prost::Message as _;
use stateright::{Model, Property};

use super::Brake;
use super::shared::Shared;
use crate::shards::Broken;
use crate::shards::clients::{Request, Wants};
use crate::shards::cluster::{Cluster, Served, place_of};
use crate::shards::group::is_whole;
use crate::shards::judge;

pub(super) use list::{all, spec};

/// The shard that moves, and that the client uses.
const MOVING: ShardId = ShardId(0);
/// The pairs in a chunk: a shard with a value, a session and their table takes two chunks.
const PAIRS_MAX: usize = 2;

/// A shard migration model.
#[derive(Clone, Debug)]
pub struct Shards {
    /// Its name.
    pub name: &'static str,
    /// A short description.
    pub about: &'static str,
    /// The number of groups.
    pub groups: u64,
    /// The number of shards.
    pub shards: u64,
    /// The operator commands, in order.
    pub changes: fn() -> Vec<Of>,
    /// The number of commands that are already executed in the initial state, with their configurations
    /// adopted by all groups.
    pub begins_with: usize,
    /// If true, commands are issued one at a time, groups report their progress, and configurations are
    /// discarded once no group needs them. Otherwise all configurations exist from the start.
    pub drops: bool,
    /// Whether groups keep serving a shard until its new owner pulls it. Groups with a member that runs the
    /// first release do not.
    pub until_pulled: bool,
    /// The number of appends by the client.
    pub appends: u64,
    /// The maximum number of steps in one execution; 0 means unlimited.
    pub depth: u8,
    /// States that the model has to reach.
    pub reaches: &'static [&'static str],
    /// The enabled mutant, if any.
    pub mutants: Mutants,
    /// Ends the search early.
    pub brake: Brake,
}

/// A message that may arrive at any time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mail {
    /// The group at this index sends another group the request for a migration task.
    Ask(usize, ShardId, Task),
    /// The encoded command is committed in the group at this index.
    Enter(usize, Vec<u8>),
}

/// A state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    cluster: Shared<Cluster>,
    mail: Shared<BTreeSet<Mail>>,
    /// Appends that some group has executed.
    appended: u64,
    /// Commands that operators have given.
    changed: usize,
    broken: Option<Broken>,
}

/// A transition of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A message arrives.
    Arrive(Mail),
    /// A group adopts its next configuration from the controller.
    Follow(usize),
    /// An out-of-order configuration is committed in a group's log.
    Stray(usize, ConfigNum),
    /// A group reports its config to the controllers.
    Report(usize),
    /// The operator gives the next command.
    Change,
    /// The client sends an append to a group.
    Append(usize, u64),
}

/// Whether a property holds in a state.
type Holds = fn(&Shards, &State) -> bool;

macro_rules! oracles {
    ($($id:literal)*) => {
        /// The properties checked in every state.
        const ORACLES: &[(&str, Holds)] =
            &[$(($id, |_, state| state.broken.as_ref().is_none_or(|(oracle, _)| *oracle != $id))),*];
    };
}

oracles! {
    "shard.single_owner"
    "shard.no_loss"
    "shard.config_order"
    "shard.position"
    "shard.refused"
    "shard.gc"
    "kv.exactly_once"
    "kv.linearizable"
    "ctrler.deterministic"
    "ctrler.balanced"
    "ctrler.minimal"
    "ctrler.refused"
}

/// States that a model can be asked to reach.
const REACHED: [(&str, Holds); 11] = [
    ("a shard has moved", |_, state| state.owners(MOVING) > 1),
    ("a shard is served in the Leaving state", |_, state| {
        let leaves = |seen: &judge::Seen| seen.of(MOVING).any(|held| held.state == ShardState::Leaving);
        state.cluster.seen.iter().any(leaves)
    }),
    ("a shard has returned", |_, state| {
        let first = &state.cluster.seen[0];
        let is_back = first.of(MOVING).any(|held| is_whole(held.state) && held.epoch > ConfigNum(1));
        is_back && first.of(MOVING).all(|held| held.epoch > ConfigNum(1))
    }),
    ("a shard returned while its old copy was being deleted", |_, state| {
        state.cluster.seen.iter().any(|seen| {
            let deletes = seen.of(MOVING).any(|held| held.state == ShardState::Deleting);
            deletes && seen.of(MOVING).any(|held| is_whole(held.state))
        })
    }),
    ("a confirmation is duplicated", |_, state| {
        state.mail.iter().any(|mail| match mail {
            Mail::Ask(_, shard, Task::Tell { source, .. }) => {
                let seen = &state.cluster.seen[place_of(source.group)];
                !seen.of(*shard).any(|held| held.epoch == source.epoch && is_whole(held.state))
            }
            _ => false,
        })
    }),
    ("a chunk is duplicated", |_, state| {
        state.mail.iter().any(|mail| match mail {
            Mail::Enter(place, command) => match operation(command) {
                Some(Operation::Insert(insert)) => {
                    let born = ConfigNum(insert.born);
                    let is_here = |held: &&eraft_machine::shardkv::Held| held.state != ShardState::Pulling;
                    state.cluster.seen[*place].of(MOVING).any(|held| held.epoch == born && is_here(&held))
                }
                _ => false,
            },
            Mail::Ask(..) => false,
        })
    }),
    ("one shard is served while another migrates", |_, state| {
        let pulls = |seen: &judge::Seen| seen.of(MOVING).any(|held| held.state == ShardState::Pulling);
        let other = |seen: &judge::Seen| seen.of(ShardId(1)).any(|held| held.state == ShardState::Serving);
        state.cluster.seen.iter().any(pulls) && state.cluster.seen.iter().any(other)
    }),
    ("changes are copied while the shard is served", |_, state| {
        state.mail.iter().any(|mail| match mail {
            Mail::Enter(_, command) => match operation(command) {
                Some(Operation::Insert(Insert { chunk: Some(chunk), .. })) => {
                    decode_cursor(&chunk.after).is_some_and(|cursor| cursor.phase() == CopyPhase::Changes)
                        && !chunk.pairs.is_empty()
                        && chunk.live.is_some_and(|live| !live.is_frozen)
                }
                _ => false,
            },
            Mail::Ask(..) => false,
        })
    }),
    ("a shard is served by a group that received it after it was reassigned", |_, state| {
        state.cluster.seen[1].of(MOVING).any(|held| held.state == ShardState::Leaving)
            && state.cluster.seen[0].of(MOVING).any(|held| held.state == ShardState::BePulling)
    }),
    ("all migrations are complete", Shards::is_settled),
    ("a config was skipped", |_, state| {
        let oldest = state.cluster.controllers.oldest();
        oldest > ConfigNum(2) && state.cluster.seen.iter().any(|seen| seen.adopted.next() < oldest)
    }),
];

impl State {
    /// The number of groups that have or had all data of `shard`, as far as the state shows.
    fn owners(&self, shard: ShardId) -> usize {
        let has = |seen: &&judge::Seen| seen.of(shard).any(|held| held.state != ShardState::Pulling);
        self.cluster.seen.iter().filter(has).count()
    }
}

fn operation(command: &[u8]) -> Option<Operation> {
    Command::decode(command).ok()?.operation
}

impl Shards {
    /// Whether shards are served while they are copied, as they are in the models whose names begin with `shards.live`.
    fn is_live(&self) -> bool {
        self.name.starts_with("shards.live")
    }

    /// Whether the latest config is made and adopted, all shards are at their owners, and no other group has data of
    /// them.
    fn is_settled(&self, state: &State) -> bool {
        state.changed == (self.changes)().len()
            && judge::check_settled(&state.cluster.seen, state.cluster.controllers.latest()).is_ok()
    }

    /// Applies an entry of the group at `place`. Returns whether it changed anything.
    fn enter(&self, cluster: &mut Cluster, place: usize, operation: Operation) -> Result<bool, Broken> {
        let index = cluster.seen[place].group.index;
        let entered = cluster.enter(place, operation)?;
        cluster.seen[place].group.index = index;
        Ok(entered.wrote)
    }

    /// Adds the present tasks of the groups to `mail`.
    fn note(&self, cluster: &Cluster, mail: &mut BTreeSet<Mail>) {
        for (place, seen) in cluster.seen.iter().enumerate() {
            let tasks = seen.group.tasks();
            for (shard, task) in tasks.todo {
                mail.insert(match task.command(shard, None) {
                    Some(operation) => enters(place, operation),
                    None => Mail::Ask(place, shard, task),
                });
            }
        }
    }

    fn step(&self, state: &mut State, action: Action) -> Result<bool, Broken> {
        let mut cluster = Cluster::clone(&state.cluster);
        let mut mail = BTreeSet::clone(&state.mail);
        let did = match action {
            Action::Arrive(Mail::Ask(place, shard, task)) => {
                let Some((group, question)) = task.question(shard) else { return Ok(false) };
                let source = place_of(group);
                let index = cluster.seen[source].group.index;
                // An append changes two pairs. With smaller chunks, it puts off the cutover and needs a round of its own.
                let pairs_max = if self.name == "shards.live" { 1 } else { PAIRS_MAX };
                let (answer, wrote) = cluster.answer(source, question, pairs_max, None)?;
                cluster.seen[source].group.index = index;
                // Each cursor of a live copy has several possible chunks. The one that was inserted stays in the mail as
                // a stale chunk, and more of them would only multiply the states.
                let is_outdated = self.is_live()
                    && matches!(task, Task::Pull { .. })
                    && !cluster.seen[place].group.tasks().todo.contains(&(shard, task.clone()));
                let command =
                    answer.filter(|_| !is_outdated).and_then(|answer| task.command(shard, Some(answer)));
                command.is_some_and(|operation| mail.insert(enters(place, operation))) || wrote
            }
            Action::Arrive(Mail::Enter(place, command)) => match operation(&command) {
                Some(operation) => self.enter(&mut cluster, place, operation)?,
                None => false,
            },
            Action::Follow(place) => match cluster.next_config(place, false)? {
                Some(operation) => self.enter(&mut cluster, place, operation)?,
                None => false,
            },
            Action::Stray(place, num) => {
                let config = &cluster.controllers.configs[num.0 as usize];
                let operation = Operation::Adopt(adopt(config, cluster.controllers.oldest()));
                self.enter(&mut cluster, place, operation)?
            }
            Action::Report(place) => {
                cluster.report(place);
                true
            }
            Action::Change => {
                let change = (self.changes)().swap_remove(state.changed);
                cluster.change(&change)?;
                state.changed += 1;
                true
            }
            Action::Append(place, sequence) => {
                let wants = Wants::Append { sequence, acknowledged_below: 0 };
                let request = Request { client: 1, shard: MOVING, wants };
                let index = cluster.seen[place].group.index;
                let served = cluster.serve(place, &request)?;
                if served != Served::Done {
                    cluster.seen[place].group.index = index;
                }
                state.appended = state.appended.max(sequence + u64::from(served == Served::Done));
                served == Served::Done
            }
        };
        if !did {
            return Ok(false);
        }
        cluster.controllers.catch_up(usize::MAX);
        // The group that serves the shard must have the value that clients expect.
        for place in 0..cluster.seen.len() {
            let request = Request { client: 1, shard: MOVING, wants: Wants::Read };
            cluster.serve(place, &request)?;
        }
        self.note(&cluster, &mut mail);
        if mail != *state.mail {
            state.mail = Shared::new(mail);
        }
        state.cluster = Shared::new(cluster);
        Ok(true)
    }

    /// The state after the first configs, which all groups have adopted, with an open session of the client.
    fn begin(&self) -> Result<State, Broken> {
        let mut cluster = Cluster::new(self.groups, self.shards, 0, self.mutants);
        cluster.scope = self.brake.scope;
        for seen in &mut cluster.seen {
            (seen.group.until_pulled, seen.group.is_live) = (self.until_pulled, self.is_live());
        }
        let changes = (self.changes)();
        let given = if self.drops { self.begins_with } else { changes.len() };
        for change in &changes[..self.begins_with] {
            cluster.change(change)?;
            for place in 0..cluster.seen.len() {
                if let Some(operation) = cluster.next_config(place, false)? {
                    self.enter(&mut cluster, place, operation)?;
                }
            }
        }
        for change in &changes[self.begins_with..given] {
            cluster.change(change)?;
        }
        cluster.serve(0, &Request { client: 1, shard: MOVING, wants: Wants::Open })?;
        cluster.controllers.catch_up(usize::MAX);
        let mail = Shared::new(BTreeSet::new());
        Ok(State { cluster: Shared::new(cluster), mail, appended: 0, changed: given, broken: None })
    }
}

fn enters(place: usize, operation: Operation) -> Mail {
    Mail::Enter(place, Command { operation: Some(operation) }.encode_to_vec())
}

impl Model for Shards {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.begin().unwrap_or_else(|(oracle, message)| {
            let cluster = Shared::new(Cluster::new(self.groups, self.shards, 0, self.mutants));
            let mail = Shared::new(BTreeSet::new());
            State { cluster, mail, appended: 0, changed: 0, broken: Some((oracle, message)) }
        })]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.broken.is_some() || self.brake.is_on() {
            return;
        }
        let latest = state.cluster.controllers.latest().num;
        for (place, seen) in state.cluster.seen.iter().enumerate() {
            if seen.adopted < latest {
                actions.push(Action::Follow(place));
                let later = seen.adopted.0 + 2..=latest.0;
                actions.extend(later.map(|num| Action::Stray(place, ConfigNum(num))));
            }
            if self.drops {
                actions.push(Action::Report(place));
            }
            // A new append follows the last one that was executed; earlier ones may be repeated.
            let known = (state.appended + 1).min(self.appends);
            actions.extend((0..known).map(|sequence| Action::Append(place, sequence)));
        }
        if state.changed < (self.changes)().len() {
            actions.push(Action::Change);
        }
        actions.extend(state.mail.iter().cloned().map(Action::Arrive));
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match self.step(&mut state, action) {
            Ok(true) if state != *last => Some(state),
            Ok(_) => None,
            Err(broken) => {
                state.broken = Some(broken);
                Some(state)
            }
        }
    }

    fn format_action(&self, action: &Action) -> String {
        match action {
            Action::Arrive(Mail::Enter(place, command)) => {
                format!("group {} applies {:?}", place + 1, operation(command))
            }
            Action::Arrive(Mail::Ask(place, shard, task)) => {
                format!("group {} runs a task for shard {shard}: {task:?}", place + 1)
            }
            other => format!("{other:?}"),
        }
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let always = ORACLES.iter().map(|(name, holds)| Property::always(name, *holds));
        let reached = REACHED.into_iter().filter(|(name, _)| self.reaches.contains(name));
        let sometimes = reached.map(|(name, holds)| Property::sometimes(name, holds));
        // Wherever nothing more can happen, all shards must be at their owners.
        let liveness: Holds = |model, state| state.broken.is_some() || model.is_settled(state);
        always.chain(sometimes).chain([Property::eventually("sim.liveness", liveness)]).collect()
    }
}
