//! Each answer to a read is a state that the store had while the node held the request.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use eraft_base::types::{ConfigNum, Index, NodeId};
use eraft_machine::kv::change_hash;
use eraft_proto::ctrler::Query;
use eraft_proto::kv::{self, done};
use eraft_proto::txn::{Form, Item};
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::diagnosis::{Key, Statement, Value};
use eraft_sim_pure::statement;

use super::ledger::{KeyLedger, Moment, Shard};
use super::{Arrival, Ruling, broken};
use crate::observer::transactions::decoded;

pub(super) fn wrong_type() -> Ruling {
    broken(
        "a result of another request",
        "answers a request with the result of another kind of request".into(),
    )
}

/// A get or a scan of one shard.
pub(super) struct Read<'a> {
    pub shard: &'a Shard,
    pub arrived: Moment,
    pub form: Form,
}

impl Read<'_> {
    pub fn check_get(&self, get: &kv::Get, result: &done::Result) -> Ruling {
        let done::Result::Get(answer) = result else { return wrong_type() };
        let key = &get.key;
        let Some(difference) = self.difference_throughout(get.stale, |at| {
            self.difference(key, answer.value.as_ref(), at, get.stale)
        }) else {
            return Ok(());
        };
        broken("a get returned no state of its time", statement!("answers a get {difference}", difference))
    }

    pub fn check_scan(&self, scan: &kv::Scan, result: &done::Result) -> Ruling {
        let done::Result::Scan(page) = result else { return wrong_type() };
        let returned: BTreeMap<&Bytes, &Bytes> = page.pairs.iter().map(|it| (&it.key, &it.value)).collect();
        let is_asked = |key: &Bytes| key.starts_with(&scan.prefix) && scan.after.as_ref() < Some(key);
        let is_ordered = page.pairs.is_sorted_by(|left, right| left.key < right.key);
        if !is_ordered || !returned.keys().all(|key| is_asked(key)) {
            let what = statement!(
                "answers a scan of the prefix {prefix} with keys that are out of order or out of range",
                prefix = Key(&scan.prefix)
            );
            return broken("a scan returned keys out of range", what);
        }
        // A page vouches for the absence of the keys that it skips, and the last page for all keys after it.
        let is_covered = |key: &Bytes| !page.more || Some(&key) <= returned.keys().next_back();
        let known = self.shard.keys.range::<Bytes, _>((Bound::Included(&scan.prefix), Bound::Unbounded));
        let known =
            known.map(|(key, _)| key).take_while(|key| key.starts_with(&scan.prefix) && is_covered(key));
        let skipped = known.filter(|key| is_asked(key) && !returned.contains_key(key));
        let keys: Vec<&Bytes> = returned.keys().copied().chain(skipped).collect();
        let Some(difference) = self.difference_throughout(scan.stale, |at| {
            keys.iter().find_map(|key| self.difference(key, returned.get(key).copied(), at, scan.stale))
        }) else {
            return Ok(());
        };
        let what = statement!(
            "answers a scan of the prefix {prefix} {difference}",
            prefix = Key(&scan.prefix),
            difference
        );
        broken("a scan returned no state of its time", what)
    }

    /// Returns the difference at the read's arrival, unless there is none at some moment that the read may reflect.
    fn difference_throughout<'a>(
        &self,
        is_stale: bool,
        difference: impl Fn(Moment) -> Option<Difference<'a>>,
    ) -> Option<Statement> {
        let earliest = if is_stale { 0 } else { self.arrived };
        let is_explained = self.shard.moments_since(earliest).any(|at| difference(at).is_none());
        if is_explained { None } else { difference(self.arrived).map(|it| it.describe(self.form)) }
    }

    fn difference<'a>(
        &'a self,
        key: &'a Bytes,
        returned: Option<&'a Bytes>,
        at: Moment,
        is_stale: bool,
    ) -> Option<Difference<'a>> {
        let state = self.shard.state_at(key, at);
        let is_same = match self.form {
            Form::Values | Form::Items => returned.map(|it| value_in(it, self.form)) == state.value,
            Form::Keys | Form::Versions => returned.is_some() == state.value.is_some(),
        };
        let is_locked = state.is_in_doubt && !is_stale;
        (!is_same || is_locked).then_some(Difference {
            key,
            returned,
            stored: state.value.as_ref(),
            is_locked,
        })
    }
}

fn value_in(returned: &Bytes, form: Form) -> Bytes {
    match form {
        Form::Values | Form::Keys => returned.clone(),
        Form::Items | Form::Versions => decoded::<Item>(Some(returned)).value,
    }
}

/// The reason why an answer does not describe a key at some moment.
struct Difference<'a> {
    key: &'a Bytes,
    returned: Option<&'a Bytes>,
    stored: Option<&'a Bytes>,
    is_locked: bool,
}

impl Difference<'_> {
    fn describe(self, form: Form) -> Statement {
        let key = Key(self.key);
        let actual = Value(self.returned.map(|it| value_in(it, form)));
        if self.is_locked {
            return statement!(
                "with {actual} for {key}, although a prepared transaction that writes this key may already have committed",
                actual,
                key
            );
        }
        statement!(
            "with {actual} for {key}, but the key had {expected} when the request arrived, and no later state explains the answer",
            actual,
            key,
            expected = Value(self.stored)
        )
    }
}

/// Checks that the controllers know every config that was applied before a linearizable query arrived.
pub(super) fn check_config(query: &Query, result: &done::Result, latest: ConfigNum) -> Ruling {
    let done::Result::Query(answer) = result else { return wrong_type() };
    if query.stale || answer.latest >= latest.0 {
        return Ok(());
    }
    let what = statement!(
        "answers that the latest config is {actual}, but config {expected} existed when the query arrived",
        actual = ConfigNum(answer.latest),
        expected = latest
    );
    broken("a query missed a config", what)
}

/// The cursors of change logs, each with the last entry that its node had applied when it first issued the cursor.
#[derive(Default)]
pub(super) struct ChangeCursors(BTreeMap<(NodeId, u64, u64), Index>);

impl ChangeCursors {
    /// Checks that the answer to a poll names every key that the node has written since it issued the poll's cursor.
    pub fn check(
        &mut self,
        arrival: &Arrival,
        poll: &kv::Changes,
        result: &done::Result,
        applied: Index,
        ledger: &KeyLedger,
    ) -> Ruling {
        let done::Result::Changes(changes) = result else { return wrong_type() };
        let id_of = |cursor: kv::Cursor| (arrival.node, cursor.log, cursor.position);
        let issued = poll.after.and_then(|cursor| self.0.get(&id_of(cursor)).copied());
        if let Some(next) = changes.next {
            self.0.entry(id_of(next)).or_insert(applied);
        }
        let (Some(issued), Some(shard), false) = (issued, arrival.shard, changes.reset) else {
            return Ok(());
        };
        let place = Place::of(arrival.node);
        let of_group = ledger.shard(shard).writes.iter().rev().filter(|write| write.place == place);
        let mut since =
            of_group.take_while(|write| write.index > issued).filter(|write| write.index <= applied);
        let Some(missed) = since.find(|write| !changes.keys.contains(&change_hash(&write.key))) else {
            return Ok(());
        };
        let what = statement!(
            "answers a poll for changes without {key}, which entry {index} has written since the poll's cursor",
            key = Key(&missed.key),
            index = missed.index
        );
        broken("a poll missed a change", what)
    }
}
