//! A cluster of controllers, groups and clients that checks invariants after every step. The caller chooses
//! the steps and holds the in-flight messages; it is either the scheduler ([`super`]) or a model
//! ([`crate::model::shards`]).

use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::ctrler::{CtrlerAnswer, CtrlerQuery};
use eraft_machine::kv::KvReply;
use eraft_machine::shardkv::{
    Answered, Follow, LIVE_START, Pulled, Question, ShardAnswer, ShardQuery, ShardReply,
};
use eraft_machine::view::PageLimit;
use eraft_messages::ctrler::{self as pb, change::Change as Of};
use eraft_messages::kv::RefusedReason;
use eraft_messages::shardkv::command::Operation;

use super::Broken;
use super::clients::{Clients, Request};
use super::controllers::Controllers;
use super::group::{Group, Map};
use super::judge::{self, Seen, ShardLedger};
use super::placement;
use super::premises::controllers::Retention;
use super::premises::migration::{Applied, ClusterView};
use super::words::{self, CONTROLLER, blame_group, configs, with_copies};
use crate::oracles::SHARD_PREMISES;
use crate::oracles::configs::oracle_of_invalid_config;
use crate::scope::Scope;
use crate::statement;

/// All controllers, groups and clients.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cluster {
    /// The groups, by number from 1.
    pub seen: Vec<Seen>,
    /// The controllers.
    pub controllers: Controllers,
    /// The clients.
    pub clients: Clients,
    ledger: ShardLedger,
    /// Set if the premises are checked too. The models check only consequences.
    premises: Option<Retention>,
    pub(crate) scope: Scope,
}

/// The result of applying an entry in a group.
#[derive(Clone, Debug, PartialEq)]
pub struct Entered {
    /// The reply to its proposer.
    pub reply: ShardReply,
    /// Whether anything was written.
    pub wrote: bool,
    /// Whether the group skipped configurations to adopt a later one.
    pub left_out: bool,
    /// The number of shards whose data finished arriving.
    pub arrived: u64,
    /// The number of those shards that the group had owned before.
    pub returned: u64,
}

/// The outcome of a client request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Served {
    /// It was executed for the first time.
    Done,
    /// It was answered without a new effect.
    Again,
    /// The group does not have its shard.
    Redirected,
    /// It was refused.
    Refused,
}

/// The index of a group in [`Cluster::seen`].
pub fn place_of(group: GroupId) -> usize {
    group.0 as usize - 1
}

impl Cluster {
    /// Creates a cluster of empty groups numbered 1 to `groups`, and controllers with only the initial
    /// configuration.
    pub fn new(groups: u64, shards: u64, history_configs: u64, mutants: Mutants) -> Self {
        Self {
            seen: (1..=groups).map(|id| Seen::new(Group::new(GroupId(id), mutants))).collect(),
            controllers: Controllers::new(shards, history_configs, mutants),
            clients: Clients::new(shards as usize),
            ledger: ShardLedger::new(shards as usize),
            premises: None,
            scope: Scope::ALL,
        }
    }

    /// Checks the oracles in `scope`. The cluster must be new.
    pub(super) fn within(self, scope: Scope) -> Self {
        let restricted = Self { scope, ..self };
        if scope.includes(SHARD_PREMISES) { restricted.with_premises() } else { restricted }
    }

    /// Also checks the rules in [`super::premises`]. The cluster must be new.
    pub(super) fn with_premises(self) -> Self {
        Self { premises: Some(Retention::new(self.controllers.history_configs)), ..self }
    }

    /// Applies an entry in the group at index `place`, then checks the cluster's invariants.
    pub(crate) fn enter(&mut self, place: usize, operation: Operation) -> Result<Entered, Broken> {
        let Some(retention) = &self.premises else {
            return self.apply(place, operation).map_err(|broken| with_copies(broken, &self.seen));
        };
        retention.check_reports()?;
        let (adopted, before) = (self.seen[place].adopted, &self.seen[place].held.clone());
        let entered = self.apply(place, operation.clone()).map_err(|(oracle, statement)| {
            let cause =
                format!("g{} has just applied {}", self.seen[place].group.id, words::entry(&operation));
            with_copies((oracle, statement.evidence([cause])), &self.seen)
        })?;
        let (seen, operation) = (&self.seen[place], &operation);
        let cluster = ClusterView {
            groups: &self.seen,
            configs: &self.controllers.configs,
            keys: &self.clients.keys,
            has_journal_overflow: false,
        };
        Applied { cluster, seen, operation, reply: &entered.reply, wrote: entered.wrote, adopted, before }
            .check()
            .map_err(blame_group)?;
        Ok(entered)
    }

    fn apply(&mut self, place: usize, operation: Operation) -> Result<Entered, Broken> {
        let touched = match &operation {
            Operation::Adopt(_) | Operation::VersionFloor(_) => None,
            Operation::Freeze(freeze) => Some(freeze.shard),
            Operation::Track(track) => Some(track.shard),
            Operation::Insert(insert) => Some(insert.shard),
            Operation::Confirm(confirm) => Some(confirm.shard),
            Operation::Told(confirmed) => Some(confirmed.shard),
            Operation::Delete(delete) => Some(delete.shard),
            Operation::Client(client) => Some(client.shard),
        };
        let is_client = matches!(operation, Operation::Client(_));
        let deletes = matches!(operation, Operation::Delete(_));
        let seen = &mut self.seen[place];
        let me = seen.group.id;
        let (reply, wrote) = seen.group.apply(operation).map_err(|error| words::unreadable(me, &error))?;
        require!(
            !(wrote && matches!(reply, ShardReply::Refused(_) | ShardReply::NotServed { .. })),
            "shard.refused",
            "{me} writes to its store while it answers an entry with {reply}; a rejected entry must have no effect",
            me,
            reply = words::reply(&reply)
        );
        let mut entered = Entered { reply, wrote, left_out: false, arrived: 0, returned: 0 };
        if !wrote {
            return Ok(entered);
        }
        let held = seen.group.held();
        let before = std::mem::replace(&mut seen.held, held);
        if is_client {
            return Ok(entered);
        }
        if let ShardReply::Adopted(to) = entered.reply {
            let from = std::mem::replace(&mut seen.adopted, to);
            entered.left_out = to != from.next();
            let oldest = self.controllers.oldest();
            judge::check_order(me, from, to, &before, &self.controllers.configs, oldest)?;
        }
        let shards = 0..self.clients.keys.len() as u64;
        for shard in shards.filter(|shard| touched.is_none_or(|touched| touched == *shard)).map(ShardId) {
            let came = self.ledger.check_changed(&self.seen, place, &before, shard)?;
            entered.arrived += u64::from(came.is_some());
            entered.returned += u64::from(came == Some(true));
        }
        if deletes {
            judge::check_stored(&self.seen[place]).map_err(|(oracle, mismatch)| {
                (oracle, statement!("after a step of deleting an old copy, {mismatch}", mismatch))
            })?;
        }
        Ok(entered)
    }

    /// Executes a client request in the group at index `place`.
    pub(crate) fn serve(&mut self, place: usize, request: &Request) -> Result<Served, Broken> {
        let shard = request.shard;
        let group = self.seen[place].group.id;
        let by_group = |(oracle, predicate): Broken| {
            blame_group((oracle, statement!("{group} {predicate}", group, predicate)))
        };
        let key = self.clients.keys[shard.0 as usize].clone();
        let Some(command) = request.command(&key) else {
            let Some(value) = self.seen[place].group.get(shard, &key) else { return Ok(Served::Redirected) };
            self.ledger.check_served(&self.seen[place], &self.controllers.configs, shard, None)?;
            self.clients.check_value(shard, value.as_deref()).map_err(by_group)?;
            return Ok(Served::Again);
        };
        let Entered { reply, wrote, .. } = self.enter(place, Group::client(shard, command))?;
        let ShardReply::Kv(reply, position) = reply else { return Ok(Served::Redirected) };
        let position = wrote.then_some(position);
        self.ledger.check_served(&self.seen[place], &self.controllers.configs, shard, position)?;
        let mut is_new = false;
        match reply {
            KvReply::SessionOpened => self.clients.opened(request),
            KvReply::Mutation(result) => {
                is_new = self.clients.check_append(request, &result).map_err(by_group)?
            }
            KvReply::Refused { reason: RefusedReason::RefusedSessionExpired, .. } => {
                self.clients.check_unknown_session(request).map_err(by_group)?;
                return Ok(Served::Refused);
            }
            KvReply::Refused { .. } | KvReply::SessionClosed => return Ok(Served::Refused),
        }
        let value = self.seen[place].group.get(shard, &key).flatten();
        self.clients.check_value(shard, value.as_deref()).map_err(by_group)?;
        Ok(if is_new { Served::Done } else { Served::Again })
    }

    /// Handles a request from another group in the group at index `source`, and returns the reply and whether
    /// anything was written. A pull is answered from the stale state `behind`, if given. If the shard is
    /// still being served in that state, the leader freezes it or seals its journal, and then replies.
    pub(crate) fn answer(
        &mut self,
        source: usize,
        question: Question,
        pairs_max: usize,
        behind: Option<&Map>,
    ) -> Result<(Option<Answered>, bool), Broken> {
        match question {
            Question::Confirm(confirm) => {
                let Entered { reply, wrote, .. } = self.enter(source, Operation::Confirm(confirm))?;
                Ok(((reply == ShardReply::Done).then_some(Answered::Confirmed), wrote))
            }
            Question::Pull { shard, epoch, by, after } => {
                let limit = PageLimit { pairs_max, bytes_max: usize::MAX };
                let is_live =
                    [source, place_of(by.group)].iter().all(|place| self.seen[*place].group.is_live);
                let after = if is_live && after.is_empty() { LIVE_START.to_vec() } else { after };
                let pull = ShardQuery::Pull { shard, epoch, by, after, limit };
                let group = &self.seen[source].group;
                let mut answer = group.read_at(behind.unwrap_or(&group.map), &pull);
                let mut wrote = false;
                if let Some(freeze) = answer.needs(&pull) {
                    wrote = self.enter(source, freeze)?.wrote;
                    answer = self.seen[source].group.read(&pull);
                }
                match answer {
                    ShardAnswer::Pulled(Pulled::Chunk(chunk)) => Ok((Some(Answered::Chunk(chunk)), wrote)),
                    _ => Ok((None, wrote)),
                }
            }
        }
    }

    /// Returns the command with which the group at index `place` adopts its next configuration, according to
    /// the controller leader or, if `behind`, the lagging replica. No group has lost data and all use the
    /// right controllers, so a refusal to advance is a violation.
    pub(crate) fn next_config(&self, place: usize, behind: bool) -> Result<Option<Operation>, Broken> {
        let group = &self.seen[place].group;
        let follower = group.follower();
        let next = CtrlerQuery::Next { after: follower.adopted(), group: group.id };
        let CtrlerAnswer::Next { config, latest, oldest, past } = self.controllers.ask(&next, behind)? else {
            unreachable!("the answer does not match the query")
        };
        let mut answer = CtrlerAnswer::Config { config, latest, oldest };
        // An oldest config may be dropped between two queries, but not within this loop.
        for _ in 0..3 {
            let refused = |why| {
                (
                    "sim.liveness",
                    statement!(
                        "{group} cannot adopt the config after config {adopted}: {why}",
                        group = group.id,
                        adopted = follower.adopted()
                    ),
                )
            };
            match follower.next(past, &answer).map_err(refused)? {
                Follow::Wait => return Ok(None),
                Follow::Ask(query) => answer = self.controllers.ask(&query, behind)?,
                Follow::Adopt(mut adopt) => {
                    adopt.until_pulled = group.until_pulled && follower.may_serve_until_pulled(past);
                    adopt.live = adopt.until_pulled && group.is_live;
                    return Ok(Some(Operation::Adopt(adopt)));
                }
            }
        }
        Ok(None)
    }

    /// Reports the configuration of the group at index `place` to the controllers.
    pub fn report(&mut self, place: usize) {
        let group = &self.seen[place].group;
        let (reached, holds) = group.standing();
        let report = pb::Report { group: group.id.0, reached: reached.0, holds, ..Default::default() };
        self.controllers.report(report);
        if let Some(retention) = &mut self.premises {
            retention.reported(&self.controllers, report);
        }
    }

    /// Executes an operator command. Returns the number of the resulting configuration, if any.
    pub(crate) fn change(&mut self, change: &Of) -> Result<Option<ConfigNum>, Broken> {
        self.execute(change).map_err(|(oracle, statement)| (oracle, statement.about(CONTROLLER)))
    }

    fn execute(&mut self, change: &Of) -> Result<Option<ConfigNum>, Broken> {
        let before = self.controllers.latest().clone();
        let must_not = placement::must_be_refused(&before, change);
        let made = match (self.controllers.change(change.clone()), must_not) {
            (Ok(num), Some(why)) => {
                let accepted = statement!(
                    "the controller accepts a command to {command} and creates config {num}, although {why}",
                    command = configs::change(change),
                    num
                );
                return Err(("ctrler.refused", accepted));
            }
            (Ok(_), None) => self.controllers.note_latest().map_err(|error| {
                let invalid = statement!(
                    "the controller creates an invalid config for a command to {command}: {why}",
                    command = configs::change(change),
                    why = self.controllers.invalid_config().unwrap_or(error)
                );
                (
                    oracle_of_invalid_config(&|oracle| self.scope.includes(oracle)),
                    invalid.about(before.num.next()),
                )
            })?,
            (Err(_), _) => None,
        };
        if let Some(after) = &made {
            // Another placement policy breaks premises here with its first config. The schedule must continue past them.
            let placed = placement::check_config(&before, after, change);
            placed.or_else(|broken| if self.scope.includes(broken.0) { Err(broken) } else { Ok(()) })?;
        }
        if let Some(retention) = &mut self.premises {
            retention.changed(&self.controllers, &before, change)?;
        }
        Ok(made.map(|after| after.num))
    }
}
