//! Generates the commands and queries of one run. Keys, values and limits are tiny, so that every boundary is reached.

use std::fmt;

use bytes::Bytes;
use eraft_machine::kv::{ETag, KvLimits, KvQuery};
use eraft_machine::session::SessionLimits;
use eraft_machine::view::PageLimit;
use eraft_messages::kv::{self as pb, command, mutation};

use crate::core::dice::Dice;
use crate::reference::words;

const KEYS: [&[u8]; 10] = [b"a", b"a", b"a", b"ab", b"ab", b"", b"b", b"a\0", b"a\xff", b"abcd"];
const VALUES: [&[u8]; 7] = [b"", b"x", b"x", b"y", b"xy", b"1234", b"12345"];
/// More keys than one step of deleting a shard removes.
const FILL_KEYS: u64 = 1100;
/// The client that writes those keys. Other clients have a `high` below 3.
const FILLER: pb::ClientId = pb::ClientId { high: 9, low: 9 };

/// Names the clients from `c1` on, and the [`FILLER`] `c0`.
pub(super) fn client_name(id: pb::ClientId) -> Option<String> {
    Some(format!("c{}", if id == FILLER { 0 } else { id.low * 3 + id.high + 1 }))
}

/// The parameters of one run.
pub(super) struct Setup {
    /// The limits of the machine.
    pub limits: KvLimits,
    pub is_sharded: bool,
    /// Whether commands are applied while the shard is being copied.
    is_live: bool,
    /// The limits that some commands carry instead.
    carried: KvLimits,
    clients: u64,
    /// The unit in which time advances.
    tick_ms: u64,
    /// The unit in which the log index advances.
    stride: u64,
}

impl Setup {
    pub fn sample(dice: &mut Dice) -> Self {
        // The large units reach the fixed retention limits of closed sessions.
        let (tick_ms, stride) = dice.pick(&[(1, 1), (1, 1), (20_000, 100)]);
        let clients = dice.pick(&[1, 2, 3, 5, 80]);
        let mut limits = || KvLimits {
            value_bytes_max: dice.pick(&[4, 8]),
            key_bytes_max: dice.pick(&[2, 3, 4]),
            sessions: SessionLimits {
                session_window: dice.pick(&[1, 2, 4]),
                sessions_max: dice.pick(&[clients / 2 + 1, clients, 1000]),
                session_idle_ms: tick_ms * dice.pick(&[0, 4, 12, clients]),
                session_idle_entries: stride * dice.pick(&[0, 4, 16, clients]),
            },
        };
        let (limits, carried, is_sharded) = (limits(), limits(), dice.percent(50));
        Self {
            limits,
            carried,
            is_sharded,
            is_live: is_sharded && dice.percent(70),
            clients,
            tick_ms,
            stride,
        }
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let store = if self.is_sharded { "a new store, whose only shard is at g1," } else { "a new store" };
        write!(f, "{store} allows {}", words::limits(&self.limits.into()))
    }
}

/// One step of a run. Any subsequence of a run's steps is a valid run.
#[derive(Clone)]
pub(super) enum Step {
    /// A command is applied, this many log entries after the previous one.
    Apply {
        entries: u64,
        command: pb::Command,
    },
    /// Many keys are written.
    Fill {
        commands: Vec<pb::Command>,
    },
    Query(KvQuery),
    /// The shard moves to the other group, in chunks of this size.
    Migrate {
        until_pulled: bool,
        limit: PageLimit,
    },
    /// A live migration to the other group starts, or takes one step with a chunk of this size.
    Copy(PageLimit),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Apply { entries, command } => {
                let gap = if *entries > 1 { format!("{entries} log entries later, ") } else { String::new() };
                write!(
                    f,
                    "{gap}at {} ms, the store applies {}",
                    command.time_ms,
                    words::command(command, &client_name)
                )?;
                if let Some(command::Operation::Execute(execute)) = &command.operation
                    && execute.acknowledged_below > 0
                {
                    write!(f, ", which acknowledges the requests below {}", execute.acknowledged_below)?;
                }
                command
                    .limits
                    .map_or(Ok(()), |limits| write!(f, "; this entry allows {}", words::limits(&limits)))
            }
            Step::Fill { .. } => write!(f, "c0 writes {FILL_KEYS} keys"),
            Step::Query(query) => write!(f, "the store answers {}", words::query(query)),
            Step::Migrate { limit, .. } => {
                write!(
                    f,
                    "the shard's migration to the other group runs to its end, in chunks of {}",
                    words::page_limit(*limit)
                )
            }
            Step::Copy(limit) => {
                write!(
                    f,
                    "a live migration to the other group starts or continues with one chunk of {}",
                    words::page_limit(*limit)
                )
            }
        }
    }
}

/// Samples the steps of a run.
pub(super) fn sample(setup: &Setup, dice: &mut Dice) -> Vec<Step> {
    let mut clients: Vec<(u64, u64)> = (0..setup.clients).map(|id| (id, 0)).collect();
    let mut last_keyed = None;
    let open_percent = if setup.clients > 32 { 60 } else { 15 };
    let (mut steps, mut now) = (Vec::new(), 10 * setup.tick_ms);
    if setup.is_sharded && dice.percent(2) {
        steps.push(fill(setup.limits));
    }
    for _ in 0..dice.pick(&[30, 100, 200]) {
        now += setup.tick_ms * dice.pick(&[0, 0, 1, 1, 2]);
        let (id, next) = &mut clients[dice.below(setup.clients as usize)];
        if dice.percent(3) {
            // The client restarts with a new ID.
            (*id, *next) = (*id + setup.clients, 0);
        }
        let client = (!dice.percent(1)).then_some(pb::ClientId { high: *id % 3, low: *id / 3 });
        let operation = match dice.below(100) {
            0 | 1 if setup.is_sharded => {
                steps.push(Step::Migrate { until_pulled: dice.percent(50), limit: page_limit(dice, 40) });
                continue;
            }
            2..=9 if setup.is_live => {
                steps.push(Step::Copy(page_limit(dice, 40)));
                continue;
            }
            2..=14 => {
                steps.push(Step::Query(query(dice)));
                continue;
            }
            15..=18 => command::Operation::CloseSession(pb::CloseSession { client }),
            19..=21 => command::Operation::Expire(pb::Expire { below: dice.pick(&[0, 1, 2, 4, 8, 1000]) }),
            _ if dice.percent(open_percent) => command::Operation::OpenSession(pb::OpenSession { client }),
            _ => {
                let sequence = (*next + dice.pick(&[0, 1, 2, 2, 3, 3, 3, 3, 4])).saturating_sub(3);
                let acknowledged_below = sequence.saturating_sub(dice.pick(&[0, 0, 0, 1, 1, 2, 4]));
                *next = (*next).max(sequence + 1);
                let retried = last_keyed.as_ref().filter(|_| dice.percent(20));
                let operation = match retried {
                    Some(write) => mutation::Operation::Write(retry(write, dice)),
                    None => mutation(setup, dice),
                };
                if let mutation::Operation::Write(write) = &operation
                    && write.idempotency.is_some()
                {
                    last_keyed = Some(pb::Write::clone(write));
                }
                let mutation = Some(pb::Mutation { operation: Some(operation) });
                command::Operation::Execute(pb::Execute { client, sequence, acknowledged_below, mutation })
            }
        };
        let limits = match dice.below(100) {
            0 => Some(pb::Limits { session_window: dice.pick(&[0, 1025]), ..setup.carried.into() }),
            1..=30 => Some(setup.carried.into()),
            _ => None,
        };
        // The clock of a new leader may be behind.
        let time_ms = now - if dice.percent(10) { 5 * setup.tick_ms } else { 0 };
        let command = pb::Command { time_ms, limits, operation: Some(operation) };
        steps.push(Step::Apply { entries: setup.stride * dice.pick(&[1, 1, 1, 2]), command });
    }
    steps
}

fn fill(limits: KvLimits) -> Step {
    let client = Some(FILLER);
    let put = |sequence: u64| {
        let key = Bytes::copy_from_slice(&(0xC000 + sequence as u16).to_be_bytes());
        let mutation = Some(pb::Mutation {
            operation: Some(mutation::Operation::Put(pb::Put { key, value: "v".into() })),
        });
        command::Operation::Execute(pb::Execute { client, sequence, acknowledged_below: sequence, mutation })
    };
    let operations = std::iter::once(command::Operation::OpenSession(pb::OpenSession { client }));
    let command =
        |operation| pb::Command { time_ms: 0, limits: Some(limits.into()), operation: Some(operation) };
    Step::Fill { commands: operations.chain((0..FILL_KEYS).map(put)).map(command).collect() }
}

fn page_limit(dice: &mut Dice, bytes: usize) -> PageLimit {
    let small = 1 + dice.below(bytes);
    PageLimit { pairs_max: dice.pick(&[1, 2, 3, 1000]), bytes_max: dice.pick(&[small, 1 << 20]) }
}

fn query(dice: &mut Dice) -> KvQuery {
    let key = Bytes::from_static(dice.pick(&KEYS));
    match dice.below(4) {
        0 => KvQuery::Get { key },
        1 => KvQuery::Status,
        _ => {
            let prefix = Bytes::from_static(dice.pick::<&[u8]>(&[b"", b"", b"a", b"ab", b"a\xff", b"\xff"]));
            KvQuery::Scan { prefix, after: dice.percent(50).then_some(key), limit: page_limit(dice, 12) }
        }
    }
}

fn mutation(setup: &Setup, dice: &mut Dice) -> mutation::Operation {
    let (key, value) = (Bytes::from_static(dice.pick(&KEYS)), Bytes::from_static(dice.pick(&VALUES)));
    match dice.below(10) {
        0 | 1 => mutation::Operation::Put(pb::Put { key, value }),
        2 => mutation::Operation::Append(pb::Append { key, value }),
        3 => mutation::Operation::Delete(pb::Delete { key }),
        4 | 5 => {
            let expected = dice.percent(70).then(|| Bytes::from_static(dice.pick(&VALUES)));
            mutation::Operation::Cas(pb::Cas { key, expected, new: value })
        }
        _ => {
            let idempotency = dice.percent(70).then(|| pb::Idempotency {
                key: Bytes::from_static(dice.pick::<&[u8]>(&[b"1", b"1", b"1", b"b1"])),
                caller: dice.pick(&["", "", "", "a"]).to_owned(),
                keep_ms: setup.tick_ms * dice.pick(&[0, 3, 20]),
                keep_entries: setup.stride * dice.pick(&[0, 3, 30]),
                holder: String::new(),
            });
            let kind = dice.pick(&[0, 0, 0, 1, 1, 2]);
            let (if_match, if_none_match) = (tags(dice), tags(dice));
            mutation::Operation::Write(Box::new(pb::Write {
                kind,
                key,
                value,
                if_match,
                if_none_match,
                idempotency,
            }))
        }
    }
}

/// Repeats a write that has an idempotency key, with at most one of its parts changed.
fn retry(write: &pb::Write, dice: &mut Dice) -> Box<pb::Write> {
    let mut write = write.clone();
    let tags = write.if_match.as_mut().or(write.if_none_match.as_mut());
    match (dice.below(10), tags, write.idempotency.as_mut()) {
        (0, ..) => write.value = Bytes::from_static(dice.pick(&VALUES)),
        (1, ..) => write.kind = dice.pick(&[0, 1, 2]),
        (2, ..) => write.key = Bytes::from_static(dice.pick(&KEYS)),
        (3, ..) => std::mem::swap(&mut write.if_match, &mut write.if_none_match),
        (4, Some(tags), _) => tags.any ^= true,
        (5, Some(tags), _) => tags.hashes.iter_mut().for_each(|hash| *hash = vec![0; 32].into()),
        (6, _, Some(idempotency)) => idempotency.caller.push('a'),
        _ => {}
    }
    Box::new(write)
}

fn tags(dice: &mut Dice) -> Option<pb::Tags> {
    dice.percent(25).then(|| {
        let (any, count) = (dice.percent(40), dice.pick(&[0, 0, 1, 1, 2]));
        let hash = |_| Bytes::copy_from_slice(ETag::of(dice.pick(&VALUES)).as_bytes());
        pb::Tags { any, hashes: (0..count).map(hash).collect() }
    })
}
