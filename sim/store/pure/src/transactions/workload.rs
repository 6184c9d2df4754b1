//! Generates the steps of one run. They use very few keys and leases, so that most of them interact.

use std::fmt;

use bytes::Bytes;
use eraft_machine::txn::{LOG_VERSION_OPEN_TURNS, LOG_VERSION_QUEUES, keys_of, operations_of};
use eraft_messages::txn::{Action, Compare, Decision, Operation, Transaction, compare::Expected};
use serde::{Deserialize, Serialize};

use super::recorded::{self, DecisionName, with_attachment};
use super::words;
use crate::core::dice::Dice;

pub(super) const KEYS: [&str; 3] = ["a", "ab", "b"];
const PREFIXES: [&str; 4] = ["", "a", "ab", "b"];
const TTLS_MS: [u64; 4] = [100, 100, 600, 3_000];
const WAITS_MS: [u64; 6] = [1, 99, 100, 101, 600, 1_500];
/// The longest duration in an artifact. The rounds in which a run settles must outlast it.
const TIME_MS_MAX: u64 = 10_000;
/// Leases with this ID or a higher one belong to another shard. This shard has only their keys.
pub(super) const REMOTE_LEASES: u64 = 1_000;

/// The settings of one run. A size of 0 selects that of production.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Setup {
    pub log_version: u32,
    pub events_max: u64,
    pub expired_max: u64,
    /// The value of all other limits.
    pub limit: Option<u16>,
}

impl Setup {
    /// Checks a deserialized setup.
    pub fn check(&self) -> Result<(), String> {
        let versions = [LOG_VERSION_QUEUES, LOG_VERSION_OPEN_TURNS];
        match versions.contains(&self.log_version) {
            true => Ok(()),
            false => Err(format!("`log_version` must be one of {versions:?}")),
        }
    }

    pub(super) fn sample(dice: &mut Dice) -> Self {
        Self {
            log_version: dice.pick(&[LOG_VERSION_QUEUES, LOG_VERSION_OPEN_TURNS, LOG_VERSION_OPEN_TURNS]),
            events_max: dice.pick(&[0, 2, 3, 4, 8]),
            expired_max: dice.pick(&[0, 1, 2]),
            limit: dice.pick(&[None, Some(1), Some(2)]),
        }
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a new shard starts at log version {}", self.log_version)?;
        let limits = [
            ("the events in a history", self.events_max),
            ("the expiries in one entry", self.expired_max),
            ("other pages and batches", self.limit.map_or(0, u64::from)),
        ];
        let mut lowered = limits.into_iter().filter(|(_, limit)| *limit != 0);
        lowered.try_for_each(|(what, limit)| write!(f, "; {what} are limited to {limit}"))
    }
}

/// One step of a run. It is skipped if no correct client or leader would take it in the current state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Step {
    Execute(#[serde(with = "recorded")] Transaction),
    Prepare {
        id: u64,
        is_primary: bool,
        #[serde(with = "recorded")]
        part: Transaction,
    },
    Decide {
        id: u64,
        #[serde(with = "DecisionName")]
        decision: Decision,
    },
    Forget(u64),
    Grant {
        lease: u64,
        ttl_ms: u64,
    },
    Renew(u64),
    Revoke(u64),
    Release(u64),
    Acquire {
        key: String,
        lease: u64,
    },
    Wait(u64),
    Tick,
    Failover,
    Watch(String),
    Poll,
    Untrack(u32),
    /// The last step of a run: all transactions finish, and all deadlines pass.
    Settle,
}

// The generated types lack `Eq`, although these have no floating-point field.
impl Eq for Step {}

impl Step {
    /// Checks a deserialized step. The oracles know only the generator's keys, and add times without saturating.
    pub fn check(&self, is_last: bool) -> Result<(), String> {
        let (keys, times_ms): (Vec<&[u8]>, Vec<u64>) = match self {
            Self::Settle if !is_last => return Err("`settle` must be the last step".to_owned()),
            Self::Execute(part) | Self::Prepare { part, .. } => {
                (keys_of(part).collect(), operations_of(part).map(|it| it.ttl_ms).collect())
            }
            Self::Acquire { key, .. } => (vec![key.as_bytes()], Vec::new()),
            Self::Grant { ttl_ms: ms, .. } | Self::Wait(ms) => (Vec::new(), vec![*ms]),
            _ => return Ok(()),
        };
        if !keys.iter().all(|key| KEYS.iter().any(|known| known.as_bytes() == *key)) {
            return Err(format!("a key must be one of {KEYS:?}"));
        }
        if times_ms.iter().any(|ms| *ms > TIME_MS_MAX) {
            return Err(format!("a duration must not exceed {TIME_MS_MAX} ms"));
        }
        Ok(())
    }

    /// Variants of a transaction that lack one of its parts.
    pub fn simpler(&self) -> Vec<Self> {
        let (Self::Execute(whole) | Self::Prepare { part: whole, .. }) = self else { return Vec::new() };
        let mut parts = vec![Transaction { then: whole.then.clone(), ..Transaction::default() }];
        let operations = || whole.then.iter().filter(|it| it.action() != Action::Attach).cloned();
        for removed in (0..operations().count()).filter(|_| operations().count() > 1) {
            let kept = operations().enumerate().filter(|(at, _)| *at != removed);
            parts.push(Transaction {
                then: kept.flat_map(|(_, it)| with_attachment(it)).collect(),
                ..whole.clone()
            });
        }
        let with = |part| match *self {
            Self::Prepare { id, is_primary, .. } => Self::Prepare { id, is_primary, part },
            _ => Self::Execute(part),
        };
        parts.into_iter().filter(|part| part != whole).map(with).collect()
    }

    /// The number of comparisons and operations.
    pub fn complexity(&self) -> usize {
        let (Self::Execute(part) | Self::Prepare { part, .. }) = self else { return 0 };
        part.compares.len() + operations_of(part).count()
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Execute(transaction) => {
                write!(f, "a client executes a transaction: {}", words::transaction(transaction))
            }
            Self::Prepare { id, is_primary, part } => {
                let role = if *is_primary { "primary" } else { "secondary" };
                write!(
                    f,
                    "a coordinator prepares transaction {id} at this shard as its {role}: {}",
                    words::transaction(part)
                )
            }
            Self::Decide { id, decision } => {
                write!(f, "the coordinator of transaction {id} asks for {}", words::decision(*decision))
            }
            Self::Forget(id) => write!(f, "the coordinator lets the primary forget transaction {id}"),
            Self::Grant { lease, ttl_ms } => write!(f, "a client gets lease {lease} for {ttl_ms} ms"),
            Self::Renew(lease) => write!(f, "a client renews lease {lease}"),
            Self::Revoke(lease @ REMOTE_LEASES..) | Self::Release(lease @ REMOTE_LEASES..) => {
                write!(
                    f,
                    "another shard's lease {lease} has ended, and that shard asks to delete the lease's keys"
                )
            }
            Self::Revoke(lease) => write!(f, "a client revokes lease {lease}"),
            Self::Release(lease) => {
                write!(f, "the leader deletes the keys of lease {lease}, if it has ended")
            }
            Self::Acquire { key, lease } => write!(f, "a client requests lock {key:?} with lease {lease}"),
            Self::Wait(ms) => write!(f, "{ms} ms pass"),
            Self::Tick => write!(f, "the leader proposes an expiry tick"),
            Self::Failover => write!(f, "a node with a different clock becomes leader"),
            Self::Watch(prefix) => write!(f, "a client starts to watch the prefix {prefix:?}"),
            Self::Poll => write!(f, "all watches read their new events"),
            Self::Untrack(slot) => write!(f, "the leader deletes event history {slot}"),
            Self::Settle => {
                write!(f, "the run ends: prepared transactions finish, watches read, and all deadlines pass")
            }
        }
    }
}

/// The transactions and leases on which a step would have an effect now.
#[derive(Default)]
pub(super) struct Targets {
    pub prepared: Vec<u64>,
    pub live_leases: Vec<u64>,
    /// The lease of each key that has one.
    pub owners: Vec<u64>,
}

/// Draws the steps of a run. It leaves out some kinds of steps and favors others (swarm testing).
pub(super) struct Generator<'a> {
    kinds: Vec<Kind>,
    targets: Targets,
    dice: &'a mut Dice,
    keys: &'static [&'static str],
    remote_percent: usize,
    transactions: u64,
    leases: u64,
    values: u64,
}

type Kind = fn(&mut Generator<'_>) -> Step;

/// The kinds of steps, each with its usual weight.
const KINDS: [(usize, Kind); 15] = [
    (4, |it| Step::Execute(it.transaction())),
    (3, |it| {
        it.transactions += 1;
        Step::Prepare { id: it.transactions, is_primary: it.dice.percent(50), part: it.transaction() }
    }),
    (3, |it| {
        let decision = it.dice.pick(&[Decision::Then, Decision::Then, Decision::Otherwise, Decision::Abort]);
        Step::Decide { id: target(it.dice, &it.targets.prepared, it.transactions), decision }
    }),
    (1, |it| Step::Forget(recent(it.dice, it.transactions))),
    (3, |it| {
        it.leases += 1;
        Step::Grant { lease: it.leases, ttl_ms: it.dice.pick(&TTLS_MS) }
    }),
    (1, |it| Step::Renew(it.local_lease())),
    (2, |it| Step::Revoke(target(it.dice, &it.targets.owners, it.leases))),
    (2, |it| Step::Release(target(it.dice, &it.targets.owners, it.leases))),
    (3, |it| Step::Acquire { key: it.dice.pick(it.keys).to_owned(), lease: it.local_lease() }),
    (2, |it| Step::Wait(it.dice.pick(&WAITS_MS))),
    (3, |_| Step::Tick),
    (1, |_| Step::Failover),
    (1, |it| Step::Watch(it.dice.pick(&PREFIXES).to_owned())),
    (1, |_| Step::Poll),
    (1, |it| Step::Untrack(it.dice.pick(&[0, 0, 1, 2]))),
];

/// Returns one of the last IDs up to `latest`.
fn recent(dice: &mut Dice, latest: u64) -> u64 {
    latest.saturating_sub(dice.pick(&[0, 0, 1, 1, 2, 3])).max(1)
}

/// Mostly returns one of the `current` IDs, and otherwise a recent one, as a delayed or repeated request would have.
fn target(dice: &mut Dice, current: &[u64], latest: u64) -> u64 {
    if !current.is_empty() && dice.percent(80) { dice.pick(current) } else { recent(dice, latest) }
}

impl<'a> Generator<'a> {
    pub fn new(dice: &'a mut Dice) -> Self {
        let mut kinds = vec![KINDS[0].1];
        for (weight, kind) in KINDS {
            kinds.extend(std::iter::repeat_n(kind, weight * dice.pick(&[0, 1, 1, 1, 1, 3])));
        }
        let keys = &KEYS[..=dice.below(KEYS.len())];
        let remote_percent = dice.pick(&[0, 50, 100]);
        Self {
            kinds,
            targets: Targets::default(),
            dice,
            keys,
            remote_percent,
            transactions: 0,
            leases: 0,
            values: 0,
        }
    }

    pub fn step(&mut self, targets: Targets) -> Step {
        self.targets = targets;
        self.dice.pick(&self.kinds)(self)
    }

    fn local_lease(&mut self) -> u64 {
        target(self.dice, &self.targets.live_leases, self.leases)
    }

    fn lease(&mut self) -> u64 {
        if self.dice.percent(self.remote_percent) {
            // Other shards grant a lease for every few writes.
            REMOTE_LEASES + recent(self.dice, self.values / 4)
        } else {
            self.local_lease()
        }
    }

    fn transaction(&mut self) -> Transaction {
        let then = self.branch();
        if self.dice.percent(60) {
            return Transaction { then, ..Transaction::default() };
        }
        let key = Bytes::from(self.dice.pick(self.keys));
        let expected = match self.dice.below(4) {
            0 => Expected::Version(0),
            1 => Expected::Value(recent(self.dice, self.values).to_string().into()),
            _ => Expected::Exists(self.dice.percent(50)),
        };
        let otherwise = if self.dice.percent(50) { self.branch() } else { Vec::new() };
        Transaction { compares: vec![Compare { key, expected: Some(expected) }], then, otherwise }
    }

    fn branch(&mut self) -> Vec<Operation> {
        let mut branch = Vec::new();
        for _ in 0..self.dice.pick(&[1, 1, 2, 3]) {
            self.values += 1;
            let key = Bytes::from(self.dice.pick(self.keys));
            let mut operation =
                Operation { key, value: self.values.to_string().into(), ..Operation::default() };
            operation.set_action(Action::Put);
            match self.dice.below(9) {
                0 => operation.set_action(Action::Get),
                1 => operation.set_action(Action::Append),
                2 => operation.set_action(Action::Delete),
                3 if self.values.is_multiple_of(2) => operation.set_action(Action::PutKeepTtl),
                3 => {}
                4 | 5 => operation.ttl_ms = self.dice.pick(&TTLS_MS),
                _ => operation.lease = self.lease(),
            }
            branch.extend(with_attachment(operation));
        }
        branch
    }
}
