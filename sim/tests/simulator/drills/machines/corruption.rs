//! Checks that a corrupt record gives an error that names its key, and never a panic or a wrong result.

use std::fmt::Debug;

use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_env::random::Draw;
use eraft_machine::StateMachine;
use eraft_machine::ctrler::{Config, CtrlerQuery};
use eraft_machine::kv::{KvMachine, KvQuery};
use eraft_machine::shardkv::{ShardQuery, adopt};
use eraft_machine::view::redacted;
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::{self as pb, command};
use eraft_proto::{ctrler, shardkv};
use prost::Message;

use super::ctrler::{Compared, create, join};
use super::shards::{self, encode, of_client};
use super::{Replica, close, entry, execute, open, put};
use crate::drills::{Checked, in_case, same};

/// A key, and the value that replaces its record. `None` deletes the record.
type Damage = (Vec<u8>, Option<Vec<u8>>);

/// Bytes that no message decodes from.
const GARBAGE: [u8; 1] = [0xff];

/// A healthy replica, and the entries and queries that together read all of its records.
struct Probes<M: StateMachine> {
    replica: Replica<M>,
    entries: Vec<Vec<u8>>,
    queries: Vec<M::Query>,
}

impl<M: StateMachine<Answer: Debug>> Probes<M> {
    fn results(&self, replica: &Replica<M>) -> Vec<Checked<String>> {
        let applied =
            self.entries.iter().map(|entry| replica.clone().prepare(entry).map(|it| format!("{it:?}")));
        applied
            .chain(self.queries.iter().map(|query| replica.read(query).map(|it| format!("{it:?}"))))
            .collect()
    }

    fn damaged(&self, (key, value): &Damage) -> Replica<M> {
        let mut replica = self.replica.clone();
        super::write(
            &mut replica.view.pairs,
            &eraft_machine::view::Batch { writes: vec![(key.clone(), value.clone())] },
        );
        replica
    }

    /// Checks `damages`, and garbage in each record whose key starts with one of `prefixes`.
    fn check(&self, prefixes: &[&[u8]], damages: Vec<Damage>) -> Checked {
        let healthy = self.results(&self.replica);
        let keys = self.replica.view.pairs.keys().filter(|key| prefixes.iter().any(|it| key.starts_with(it)));
        for damage in keys.map(|key| (key.clone(), Some(GARBAGE.to_vec()))).chain(damages) {
            let (results, key) = (self.results(&self.damaged(&damage)), damage.0.escape_ascii().to_string());
            ensure!(
                results.iter().any(Result::is_err),
                "nothing notices {:?} in the record `{key}`",
                damage.1
            );
            // A key that may contain a user's key is named by its hash.
            let names = [format!("`{key}`"), format!("`{}`", redacted(&damage.0))];
            for (result, healthy) in results.iter().zip(&healthy) {
                if !result.as_ref().is_err_and(|error| names.iter().any(|name| error.contains(name))) {
                    in_case((&key, &damage.1), same("a result", result, healthy))?;
                }
            }
        }
        Ok(())
    }

    /// Returns the first record whose key starts with `prefix`.
    fn record<R: Message + Default>(&self, prefix: &[u8]) -> Checked<(Vec<u8>, R)> {
        let record = self.replica.view.pairs.iter().find(|(key, _)| key.starts_with(prefix));
        let (key, value) = record.ok_or_else(|| format!("there is no record `{}`", prefix.escape_ascii()))?;
        Ok((key.clone(), R::decode(&value[..]).map_err(|error| error.to_string())?))
    }

    /// Returns that record after `change`.
    fn changed<R: Message + Default>(&self, prefix: &[u8], change: impl FnOnce(&mut R)) -> Checked<Damage> {
        let (key, mut record) = self.record(prefix)?;
        change(&mut record);
        Ok((key, Some(record.encode_to_vec())))
    }
}

pub(super) fn check(mutants: Mutants, draw: &mut Draw) -> Checked {
    check_sessions(draw)?;
    check_configs(mutants, draw)
}

fn check_sessions(draw: &mut Draw) -> Checked {
    let idempotency = Some(pb::Idempotency { key: "1".into(), keep_ms: 5, ..Default::default() });
    let keyed = Operation::Write(pb::Write { key: "k".into(), idempotency, ..Default::default() }.into());
    let mut replica = Replica::new(KvMachine::default(), draw);
    for operation in [open(1), execute(1, 1, 1, put(b"a")), execute(1, 2, 1, keyed.clone())] {
        replica.apply(&entry(operation))?;
    }
    let later = pb::Command { time_ms: 5, limits: None, operation: Some(open(2)) }.encode_to_vec();
    let entries =
        vec![entry(execute(1, 1, 1, put(b"a"))), entry(execute(1, 3, 1, keyed)), entry(close(1)), later];
    let probes = Probes { replica, entries, queries: vec![KvQuery::Status] };
    let (key, session) = probes.record::<pb::Session>(b"s/")?;
    let with_reply = |reply: &[u8]| {
        let rest = pb::Session { replies: Vec::new(), ..session.clone() }.encode_to_vec();
        (key.clone(), Some([&rest[..], &[0x12, reply.len() as u8], reply].concat()))
    };
    let damages = vec![
        probes.changed(b"s/", |it: &mut pb::Session| it.replies.reverse())?,
        probes.changed(b"s/", |it: &mut pb::Session| it.replies.iter_mut().for_each(|it| it.sequence = 1))?,
        probes.changed(b"s/", |it: &mut pb::Session| it.acknowledged_below = 2)?,
        probes.changed(b"s/", |it: &mut pb::Session| it.closed = true)?,
        probes
            .changed(b"s/", |it: &mut pb::Session| it.replies.iter_mut().for_each(|it| it.result = None))?,
        // A result that has only an index, one that is longer than the record, and one that is a number.
        with_reply(&[0x08, 1, 0x12, 2, 0x28, 2]),
        with_reply(&[0x08, 1, 0x12, 3, 0x08, 1]),
        with_reply(&[0x08, 1, 0x10, 0]),
        probes.changed(b"ti", |it: &mut pb::IdempotencyRecord| it.result = None)?,
        (probes.record::<pb::IdempotencyExpiry>(b"tq")?.0, None),
    ];
    probes.check(&[b"s/", b"t"], damages)?;

    let uncounted = probes.changed(b"t", |it: &mut pb::SessionTable| it.sessions = 0)?;
    ensure!(probes.damaged(&uncounted).apply(&probes.entries[2]).is_err(), "a session count fell below zero");
    let undecodable = with_reply(&[0x08, 1, 0x12, 1, 0x08]);
    ensure!(probes.damaged(&undecodable).apply(&probes.entries[0]).is_err(), "a corrupt result was returned");
    // A field of a later version is no corruption.
    let extended = with_reply(&[0x08, 1, 0x18, 9, 0x12, 4, 0x08, 1, 0x28, 2]);
    same(
        "a retry",
        probes.damaged(&extended).apply(&probes.entries[0]),
        probes.replica.clone().apply(&probes.entries[0]),
    )
}

fn check_configs(mutants: Mutants, draw: &mut Draw) -> Checked {
    let mut compared = Compared::new(mutants, draw, 5)?;
    [create(1), join(1)].into_iter().try_for_each(|change| compared.change(change))?;
    let config: Config = compared.configs()?.pop().ok_or("there is no config")?;
    let report = command::Operation::Report(ctrler::Report { group: 1, reached: 1, ..Default::default() });
    let change = Operation::Change(ctrler::Change { change: join(2) });
    let next = CtrlerQuery::Next { after: ConfigNum(0), group: GroupId(1) };
    let queries = vec![CtrlerQuery::Num(ConfigNum(0)), CtrlerQuery::Latest, next, CtrlerQuery::Status];
    let probes = Probes {
        replica: compared.replica,
        entries: vec![entry(report), entry(execute(1, 9, 9, change))],
        queries,
    };
    let damages = vec![
        (probes.record::<ctrler::Config>(b"c/")?.0, None),
        probes.changed(b"c/", |it: &mut ctrler::Config| it.num = 1)?,
        probes.changed(b"c/", |it: &mut ctrler::Config| it.epochs.clear())?,
        (b"g/short".to_vec(), Some(Vec::new())),
    ];
    probes.check(&[b""], damages)?;

    let mut replica = shards::replica(mutants, GroupId(1), draw)?;
    replica.apply(&encode(shardkv::command::Operation::Adopt(adopt(&config, ConfigNum(0)))))?;
    let get = ShardQuery::Kv { shard: ShardId(0), query: KvQuery::Get { key: "k".into() } };
    let queries = vec![get, ShardQuery::Following, ShardQuery::Status];
    let probes = Probes { replica, entries: vec![of_client(0, open(1))], queries };
    let tenure = |change: fn(&mut shardkv::Tenure)| {
        probes.changed(b"h/", |it: &mut shardkv::Tenures| it.tenures.iter_mut().for_each(change))
    };
    let damages = vec![
        tenure(|it| it.stage = None)?,
        tenure(|it| it.content = None)?,
        tenure(|it| it.source_at = vec!["no-port".to_owned()])?,
        (b"h/too long".to_vec(), Some(Vec::new())),
    ];
    probes.check(&[b"c", b"h/", b"n"], damages)
}
