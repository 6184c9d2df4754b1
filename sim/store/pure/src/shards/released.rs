//! The released forms of the checks, which return a violation's message without its diagnosis.

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::ctrler::{Config, CtrlerAnswer, CtrlerQuery};
use eraft_machine::shardkv::{Answered, Held, Question};
use eraft_machine::view::Batch;
use eraft_messages::ctrler::change::Change;
use eraft_messages::kv::MutationResult;
use eraft_messages::shardkv::command::Operation;
use eraft_raft::Entry;

use super::clients::{Clients, Request};
use super::cluster::{Cluster, Entered, Served};
use super::controllers::Controllers;
use super::group::Map;
use super::judge::{Ledger, Seen, check_order, check_settled, check_stored};
use super::{Broken, Mirror, placement};
use crate::invariants::configs::Kept;
use crate::outcome::Violation;

/// A violation: the oracle and its message.
pub type Wrong = (&'static str, String);

fn text((oracle, statement): Broken) -> Wrong {
    (oracle, statement.to_string())
}

/// [`Clients`] does not know which group has replied.
fn of_unknown_group((oracle, predicate): Broken) -> Wrong {
    (oracle, format!("the shard's owner {predicate}"))
}

impl Clients {
    /// Checks a reply that the session is unknown. This is a violation if the session was opened.
    pub fn forgotten(&self, request: &Request) -> Result<(), Wrong> {
        self.check_unknown_session(request).map_err(of_unknown_group)
    }

    /// Checks an accepted append. Returns true if it is new rather than a retry.
    pub fn appended(&mut self, request: &Request, result: &MutationResult) -> Result<bool, Wrong> {
        self.check_append(request, result).map_err(of_unknown_group)
    }

    /// Checks the value that a group serves for the key of `shard`.
    pub fn check(&self, shard: ShardId, value: Option<&[u8]>) -> Result<(), Wrong> {
        self.check_value(shard, value).map_err(of_unknown_group)
    }
}

impl Cluster {
    /// Applies an entry in the group at index `place`, then checks the cluster's invariants.
    pub fn enter(&mut self, place: usize, operation: Operation) -> Result<Entered, Wrong> {
        self.checked_enter(place, operation).map_err(text)
    }

    /// Executes a client request in the group at index `place`.
    pub fn serve(&mut self, place: usize, request: &Request) -> Result<Served, Wrong> {
        self.checked_serve(place, request).map_err(text)
    }

    /// Handles a request from another group in the group at index `source`, and returns the reply and whether anything was
    /// written. A pull is answered from the stale state `behind`, if given.
    pub fn answer(
        &mut self,
        source: usize,
        question: Question,
        pairs_max: usize,
        behind: Option<&Map>,
    ) -> Result<(Option<Answered>, bool), Wrong> {
        self.checked_answer(source, question, pairs_max, behind).map_err(text)
    }

    /// Queries the controller leader or, if `behind`, the lagging replica.
    pub fn ask(&self, query: &CtrlerQuery, behind: bool) -> Result<CtrlerAnswer, Wrong> {
        self.controllers.checked_ask(query, behind).map_err(text)
    }

    /// Returns the command with which the group at index `place` adopts its next configuration, according to the controller
    /// leader or, if `behind`, the lagging replica.
    pub fn next_config(&self, place: usize, behind: bool) -> Result<Option<Operation>, Wrong> {
        self.checked_next_config(place, behind).map_err(text)
    }

    /// Executes an operator command. Returns the number of the resulting configuration, if any.
    pub fn change(&mut self, change: &Change) -> Result<Option<ConfigNum>, Wrong> {
        self.checked_change(change).map_err(text)
    }
}

impl Controllers {
    /// Asks the lagging replica if `behind`, or the leader. Returns an error if the answer is wrong.
    pub fn ask(&self, query: &CtrlerQuery, behind: bool) -> Result<CtrlerAnswer, String> {
        self.checked_ask(query, behind).map_err(|(_, statement)| statement.to_string())
    }
}

impl Ledger {
    /// Checks a reply from `seen` to a client of `shard`. `position` is the shard position in that reply.
    pub fn served(
        &mut self,
        seen: &Seen,
        configs: &[Config],
        shard: ShardId,
        position: Option<u64>,
    ) -> Result<(), Wrong> {
        self.check_served(seen, configs, shard, position).map_err(text)
    }

    /// Checks a write to `shard` by the group at index `place`, which previously held `before`. If the write completed the
    /// shard's arrival, returns whether the group had owned the shard before.
    pub fn changed(
        &mut self,
        all: &[Seen],
        place: usize,
        before: &[Held],
        shard: ShardId,
    ) -> Result<Option<bool>, Wrong> {
        self.check_changed(all, place, before, shard).map_err(text)
    }
}

impl Mirror {
    /// Checks the configs in `kept` that a controller has just created by applying `entry`.
    pub fn controller_applied(&mut self, entry: &Entry, kept: &Kept) -> Result<(), Violation> {
        Ok(self.check_controller(entry, kept)?)
    }

    /// Checks `entry`, which has written `batch` at a replica of `group`, unless another replica has applied it before.
    pub fn group_applied(&mut self, group: GroupId, entry: &Entry, batch: &Batch) -> Result<(), Violation> {
        Ok(self.check_group(group, entry, batch)?)
    }
}

/// Checks that a group at configuration `from`, holding the shards `before`, may adopt `to`.
pub fn order(
    me: GroupId,
    from: ConfigNum,
    to: ConfigNum,
    before: &[Held],
    configs: &[Config],
    oldest: ConfigNum,
) -> Result<(), Wrong> {
    check_order(me, from, to, before, configs, oldest).map_err(text)
}

/// Checks that the data in the store is what the records say.
pub fn stored(seen: &Seen) -> Result<(), Wrong> {
    check_stored(seen).map_err(text)
}

/// Checks that every shard is at its owner and nowhere else.
pub fn settled(all: &[Seen], config: &Config) -> Result<(), Wrong> {
    check_settled(all, config).map_err(text)
}

/// Checks the configuration `after`, which resulted from applying `change` to `before`.
pub fn judge(before: &Config, after: &Config, change: &Change) -> Result<(), Wrong> {
    placement::check_config(before, after, change).map_err(text)
}
