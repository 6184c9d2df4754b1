//! A model of etcd's key-value store that keeps a full copy of every revision. It covers the requests that `operations` generates.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use eraft_client::Bytes;
use eraft_etcd::proto::pb::compare::{CompareResult, TargetUnion};
use eraft_etcd::proto::pb::request_op::Request;
use eraft_etcd::proto::pb::response_op::Response;
use eraft_etcd::proto::{KeyValue, pb};

pub type State = BTreeMap<Bytes, KeyValue>;

/// The changes of each revision, in the order of their operations. A deletion has version 0.
pub struct History {
    revisions: Vec<(Vec<KeyValue>, State)>,
}

/// The result of a request.
pub struct Prediction {
    pub response: Response,
    pub changes: Vec<KeyValue>,
    /// The revisions that its ranges have named.
    pub read: Vec<i64>,
}

pub fn selects(key: &[u8], range_end: &[u8], candidate: &[u8]) -> bool {
    match range_end {
        [] => candidate == key,
        [0] => candidate >= key,
        end => key <= candidate && candidate < end,
    }
}

pub fn deletion(key: &Bytes, revision: i64) -> KeyValue {
    KeyValue { key: key.clone(), mod_revision: revision, ..Default::default() }
}

pub fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..Default::default() })
}

fn apply(state: &mut State, change: &KeyValue) {
    match change.version {
        0 => state.remove(&change.key),
        _ => state.insert(change.key.clone(), change.clone()),
    };
}

fn selected(state: &State, key: &[u8], range_end: &[u8]) -> Vec<KeyValue> {
    state.values().filter(|kv| selects(key, range_end, &kv.key)).cloned().collect()
}

impl Default for History {
    /// An empty store has revision 1.
    fn default() -> Self {
        Self { revisions: vec![Default::default(); 2] }
    }
}

impl History {
    pub fn last(&self) -> i64 {
        self.revisions.len() as i64 - 1
    }

    pub fn push(&mut self, changes: Vec<KeyValue>) {
        let mut state = self.state(self.last()).clone();
        changes.iter().for_each(|change| apply(&mut state, change));
        self.revisions.push((changes, state));
    }

    pub fn changes(&self, revision: i64) -> &[KeyValue] {
        &self.revisions[revision as usize].0
    }

    pub fn state(&self, revision: i64) -> &State {
        &self.revisions[revision as usize].1
    }

    /// Executes `request` on the revision `base`, without compaction. Returns `None` if it reads a later revision.
    pub fn predict(&self, request: &Request, base: i64) -> Option<Prediction> {
        let state = self.state(base).clone();
        let mut run = Run { history: self, base, state, changes: Vec::new(), read: Vec::new() };
        let mut response = run.execute(request)?;
        if let Response::ResponseTxn(txn) = &mut response {
            txn.header = run.header();
        }
        Some(Prediction { response, changes: run.changes, read: run.read })
    }
}

/// One request while it is executed.
struct Run<'a> {
    history: &'a History,
    base: i64,
    state: State,
    changes: Vec<KeyValue>,
    read: Vec<i64>,
}

impl Run<'_> {
    fn header(&self) -> Option<pb::ResponseHeader> {
        header(self.base + i64::from(!self.changes.is_empty()))
    }

    fn change(&mut self, change: KeyValue) {
        apply(&mut self.state, &change);
        self.changes.push(change);
    }

    fn execute(&mut self, request: &Request) -> Option<Response> {
        let revision = self.base + 1;
        Some(match request {
            Request::RequestRange(range) => {
                let state = match range.revision {
                    0 => &self.state,
                    future if future > self.base => return None,
                    past => {
                        self.read.push(past);
                        self.history.state(past)
                    }
                };
                let mut kvs = selected(state, &range.key, &range.range_end);
                let count = kvs.len() as i64;
                let more = range.limit > 0 && count > range.limit;
                kvs.truncate(if more { range.limit } else { count } as usize);
                Response::ResponseRange(pb::RangeResponse { header: self.header(), kvs, more, count })
            }
            Request::RequestPut(put) => {
                let old = self.state.get(&put.key).cloned();
                self.change(KeyValue {
                    key: put.key.clone(),
                    create_revision: old.as_ref().map_or(revision, |old| old.create_revision),
                    mod_revision: revision,
                    version: old.as_ref().map_or(1, |old| old.version + 1),
                    value: put.value.clone(),
                    lease: put.lease,
                });
                Response::ResponsePut(pb::PutResponse {
                    header: self.header(),
                    prev_kv: old.filter(|_| put.prev_kv),
                })
            }
            Request::RequestDeleteRange(delete) => {
                let old = selected(&self.state, &delete.key, &delete.range_end);
                old.iter().for_each(|kv| self.change(deletion(&kv.key, revision)));
                let (deleted, prev_kvs) = (old.len() as i64, if delete.prev_kv { old } else { Vec::new() });
                Response::ResponseDeleteRange(pb::DeleteRangeResponse {
                    header: self.header(),
                    deleted,
                    prev_kvs,
                })
            }
            Request::RequestTxn(txn) => {
                let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
                let mut responses = Vec::new();
                for request in
                    if succeeded { &txn.success } else { &txn.failure }.iter().flat_map(|op| &op.request)
                {
                    responses.push(pb::ResponseOp { response: Some(self.execute(request)?) });
                }
                Response::ResponseTxn(pb::TxnResponse { header: header(0), succeeded, responses })
            }
        })
    }

    /// Even a nested comparison sees the state before the request.
    fn holds(&self, compare: &pb::Compare) -> bool {
        let kv = self.history.state(self.base).get(&compare.key).cloned().unwrap_or_default();
        let ordering = match &compare.target_union {
            Some(TargetUnion::Version(version)) => kv.version.cmp(version),
            Some(TargetUnion::CreateRevision(revision)) => kv.create_revision.cmp(revision),
            Some(TargetUnion::ModRevision(revision)) => kv.mod_revision.cmp(revision),
            other => unreachable!("no operation compares {other:?}"),
        };
        match compare.result() {
            CompareResult::Equal => ordering == Ordering::Equal,
            CompareResult::NotEqual => ordering != Ordering::Equal,
            CompareResult::Greater => ordering == Ordering::Greater,
            CompareResult::Less => ordering == Ordering::Less,
        }
    }
}
