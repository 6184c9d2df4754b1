//! Generates the operations of a plan.
//!
//! A plan cannot know the revisions of its run, so its requests have relative ones, which [`Revisions`] resolves.

use eraft_client::Bytes;
use eraft_etcd::proto::pb;
use eraft_etcd::proto::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use eraft_etcd::proto::pb::request_op::Request;
use eraft_testbed::{RequestId, Rng, Workload};
use serde::{Deserialize, Serialize};

use super::leases::Holder;
use super::locks::Contender;
use super::watches::Watcher;

const KEYS: u64 = 6;
/// The relative revisions that stand for the latest known revision, and for that of the latest compaction.
const LATEST: i64 = 100;
const FLOOR: i64 = 200;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// A Put, DeleteRange, Range or Txn.
    Request(pb::RequestOp),
    /// A Put, and then a linearizable Range at every member.
    PutAndRead(pb::PutRequest),
    Compact(Compaction),
    Lease(Holder),
    Watch(Watcher),
    /// Makes the operation's member the leader.
    MoveLeader,
    /// Two callers of consecutive members.
    Lock([Contender; 2]),
    /// These must succeed, so only the script sends them.
    RequireRead,
    RequireRenewal,
}

/// Compacts the history, and then watches from the revision that remains.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Compaction {
    /// The distance from the last witnessed revision. The witness must never need a compacted one.
    pub before: i64,
    /// Whether to choose the last witnessed revision with a deletion instead, if there is one.
    pub at_deletion: bool,
    pub physical: bool,
}

pub struct Operations;

impl Workload for Operations {
    type Op = Operation;
    type Ret = ();

    fn generate(rng: &mut Rng, id: RequestId) -> Option<Operation> {
        let first = rng.below(KEYS);
        let mut keys = (first..first + KEYS).map(key);
        Some(match rng.below(106) {
            0..12 => Operation::Request(wrap(Request::RequestPut(put(rng, id, key(first))))),
            12..22 => Operation::PutAndRead(put(rng, id, key(first))),
            22..36 => {
                let (key, range_end) = if rng.percent(50) { (key(first), Bytes::new()) } else { span(rng) };
                Operation::Request(wrap(delete(rng, key, range_end)))
            }
            36..56 => Operation::Request(wrap(Request::RequestTxn(txn(rng, id, &mut keys, true)))),
            56..68 => Operation::Request(wrap(range(rng))),
            68..76 => Operation::Compact(Compaction {
                before: rng.pick(&[0, 0, 1, 3, 8]),
                at_deletion: rng.percent(50),
                physical: rng.percent(50),
            }),
            76..86 => Operation::Lease(Holder {
                key: first,
                renewals: rng.pick(&[1, 2, 3, 5, 9]),
                stays: rng.percent(50),
                revokes: rng.percent(20),
            }),
            86..98 => {
                let (key, range_end) = if rng.percent(50) { everything() } else { span(rng) };
                let request = pb::WatchCreateRequest {
                    key,
                    range_end,
                    start_revision: revision(rng),
                    prev_kv: rng.percent(50),
                    progress_notify: rng.percent(30),
                    ..Default::default()
                };
                Operation::Watch(Watcher {
                    request,
                    streams: 1 + rng.below(3) as usize,
                    stream_ms: rng.pick(&[100, 300, 700]),
                    is_slow: rng.percent(25),
                    requests_progress: rng.percent(60),
                })
            }
            98..100 => Operation::MoveLeader,
            _ => Operation::Lock([(); 2].map(|()| Contender {
                campaigns: rng.percent(50),
                renewals: rng.pick(&[0, 0, 2, 4]),
                patience_ms: rng.pick(&[10, 300, 2_000, 2_000]),
                unlocks: rng.percent(60),
            })),
        })
    }
}

/// One of the keys that all operations share.
pub fn key(number: u64) -> Bytes {
    format!("k{}", number % KEYS).into()
}

/// The key and the range end that select all keys.
pub fn everything() -> (Bytes, Bytes) {
    (Bytes::from_static(&[0]), Bytes::from_static(&[0]))
}

pub fn read_everything() -> Request {
    let (key, range_end) = everything();
    Request::RequestRange(pb::RangeRequest { key, range_end, ..Default::default() })
}

pub fn wrap(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// Some of the shared keys.
fn span(rng: &mut Rng) -> (Bytes, Bytes) {
    let first = rng.below(KEYS);
    (key(first), if rng.percent(25) { Bytes::new() } else { format!("k{}", first + 1 + rng.below(4)).into() })
}

fn revision(rng: &mut Rng) -> i64 {
    match rng.below(10) {
        0..2 => 0,
        2..6 => LATEST - rng.below(12) as i64,
        6..8 => FLOOR - rng.below(2) as i64,
        _ => LATEST + 1 + rng.below(4) as i64,
    }
}

fn put(rng: &mut Rng, id: RequestId, key: Bytes) -> pb::PutRequest {
    pb::PutRequest { key, value: id.to_string().into(), prev_kv: rng.percent(50), ..Default::default() }
}

fn delete(rng: &mut Rng, key: Bytes, range_end: Bytes) -> Request {
    Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: rng.percent(50) })
}

fn range(rng: &mut Rng) -> Request {
    let (key, range_end) = if rng.percent(30) { everything() } else { span(rng) };
    let (limit, revision, serializable) = (rng.pick(&[0, 0, 2]), revision(rng), rng.percent(25));
    Request::RequestRange(pb::RangeRequest {
        key,
        range_end,
        limit,
        revision,
        serializable,
        ..Default::default()
    })
}

/// etcd refuses a Txn that may write a key twice, so each write takes another one of `keys`.
fn txn(
    rng: &mut Rng,
    id: RequestId,
    keys: &mut dyn Iterator<Item = Bytes>,
    may_nest: bool,
) -> pb::TxnRequest {
    let compare = (0..rng.below(3)).map(|_| compare(rng)).collect();
    let mut request = |rng: &mut Rng| match rng.below(10) {
        0 if may_nest => Request::RequestTxn(txn(rng, id, keys, false)),
        0..4 => range(rng),
        kind => match keys.next() {
            Some(key) if kind < 8 => Request::RequestPut(put(rng, id, key)),
            Some(key) => delete(rng, key, Bytes::new()),
            None => range(rng),
        },
    };
    let [success, failure] = [3, 2].map(|most| (0..=rng.below(most)).map(|_| wrap(request(rng))).collect());
    pb::TxnRequest { compare, success, failure }
}

fn compare(rng: &mut Rng) -> pb::Compare {
    let (target, operand) = match rng.below(3) {
        0 => (CompareTarget::Version, TargetUnion::Version(rng.below(3) as i64)),
        1 => (CompareTarget::Create, TargetUnion::CreateRevision(0)),
        _ => (CompareTarget::Mod, TargetUnion::ModRevision(LATEST - rng.below(8) as i64)),
    };
    let result = rng.pick(&[CompareResult::Equal, CompareResult::Greater, CompareResult::Less]).into();
    let key = key(rng.below(KEYS));
    pb::Compare { result, target: target.into(), key, target_union: Some(operand), ..Default::default() }
}

/// The revisions to which those of a plan are relative.
#[derive(Clone, Copy)]
pub struct Revisions {
    pub latest: i64,
    pub floor: i64,
}

impl Revisions {
    pub fn resolve(self, revision: &mut i64) {
        *revision = match *revision {
            0 => 0,
            relative if relative < (LATEST + FLOOR) / 2 => (self.latest + relative - LATEST).max(1),
            relative => (self.floor + relative - FLOOR).max(1),
        };
    }

    pub fn resolve_in(self, request: &mut Request) {
        match request {
            Request::RequestRange(range) => self.resolve(&mut range.revision),
            Request::RequestTxn(txn) => {
                for compare in &mut txn.compare {
                    if let Some(TargetUnion::ModRevision(revision)) = &mut compare.target_union {
                        self.resolve(revision);
                    }
                }
                let requests = txn.success.iter_mut().chain(&mut txn.failure);
                requests.flat_map(|op| &mut op.request).for_each(|request| self.resolve_in(request));
            }
            Request::RequestPut(_) | Request::RequestDeleteRange(_) => {}
        }
    }
}
