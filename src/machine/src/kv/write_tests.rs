//! Tests of conditional writes and idempotency keys.

use prost::Message as _;

use super::machine_tests::{Group, append, execute, open};
use super::{ETag, KvLimits, KvReply};
use eraft_messages::kv::mutation::Operation;
use eraft_messages::kv::mutation_result::Result as Did;
use eraft_messages::kv::{Command, Expire, Idempotency, Tags, Write, WriteKind, command};

const DONE: Did = Did::Done(true);
const MISMATCH: Did = Did::CasMismatch(true);
const KEEP_MS: u64 = 1_000;
const KEEP_ENTRIES: u64 = 10;

/// Runs each mutation in a new session, as if every attempt went through another node.
struct Cluster {
    group: Group,
    time_ms: u64,
}

impl Cluster {
    fn new() -> Self {
        Self { group: Group::new(KvLimits::default()), time_ms: 0 }
    }

    fn run(&mut self, operation: Operation) -> Did {
        let client = self.group.index;
        self.group.apply(&open(client, self.time_ms));
        match self.group.apply(&execute(client, 1, 1, operation, self.time_ms)).1 {
            KvReply::Mutation(result) => result.result.expect("a result"),
            other => panic!("{other:?}"),
        }
    }

    fn write(&mut self, write: Write) -> Did {
        self.run(Operation::Write(Box::new(write)))
    }

    fn value(&self) -> Option<String> {
        self.group.get("k").map(|value| String::from_utf8(value).expect("text"))
    }

    /// The number of stored idempotency records and queue entries.
    fn records(&self) -> usize {
        self.group.map.keys().filter(|key| key.starts_with(b"t") && key.len() > 1).count()
    }
}

fn write(kind: WriteKind, value: &'static str) -> Write {
    Write { kind: kind.into(), key: "k".into(), value: value.into(), ..Write::default() }
}

fn keyed(caller: &str, key: &str, write: Write) -> Write {
    let (caller, key) = (caller.to_owned(), key.to_owned().into());
    Write {
        idempotency: Some(Idempotency {
            key,
            caller,
            keep_ms: KEEP_MS,
            keep_entries: KEEP_ENTRIES,
            holder: String::new(),
        }),
        ..write
    }
}

fn one_of(values: &[&str]) -> Option<Tags> {
    Some(Tags {
        any: false,
        hashes: values.iter().map(|value| ETag::of(value.as_bytes()).as_bytes().to_vec().into()).collect(),
    })
}

fn any() -> Option<Tags> {
    Some(Tags { any: true, hashes: Vec::new() })
}

#[test]
fn write_happens_exactly_if_both_conditions_hold() {
    let cases = [
        (None, any(), None, false),
        (None, one_of(&[""]), None, false),
        (None, None, any(), true),
        (None, None, one_of(&[""]), true),
        (Some(""), None, any(), false),
        (Some(""), any(), None, true),
        (Some("a"), one_of(&["b", "a"]), None, true),
        (Some("a"), one_of(&["b"]), None, false),
        (Some("a"), one_of(&[]), None, false),
        (Some("a"), any(), one_of(&["a"]), false),
        (Some("a"), any(), one_of(&["b"]), true),
    ];
    for (before, if_match, if_none_match, holds) in cases {
        let appended = format!("{}x", before.unwrap_or_default());
        let kinds = [
            (WriteKind::WritePut, Some("x")),
            (WriteKind::WriteAppend, Some(&appended[..])),
            (WriteKind::WriteDelete, None),
        ];
        for (kind, after) in kinds {
            let mut cluster = Cluster::new();
            before.map(|value| cluster.run(append("k", value)));
            let conditional = Write {
                if_match: if_match.clone(),
                if_none_match: if_none_match.clone(),
                ..write(kind, "x")
            };
            assert_eq!(cluster.write(conditional.clone()) != MISMATCH, holds, "{before:?} {conditional:?}");
            assert_eq!(
                cluster.value().as_deref(),
                if holds { after } else { before },
                "{before:?} {conditional:?}"
            );
        }
    }
}

#[test]
fn idempotency_key_deduplicates_per_caller_and_user_key() {
    let (mut cluster, append) = (Cluster::new(), || write(WriteKind::WriteAppend, "x"));
    for (caller, key) in [("a", "bc"), ("a", "bc"), ("ab", "c"), ("", "bc"), ("ab", "c")] {
        assert_eq!(cluster.write(keyed(caller, key, append())), DONE);
    }
    assert_eq!(cluster.value().as_deref(), Some("xxx"));
    assert_eq!(cluster.write(keyed("a", "bc", Write { key: "other".into(), ..append() })), DONE);
    assert_eq!(cluster.group.get("other"), Some("x".into()));
}

#[test]
fn idempotency_scope_is_the_holder_and_honors_records_under_the_common_name() {
    // Each case has two attempts as (common name, holder), and the number of executions.
    for (attempts, executions) in [
        ([("pod-1", "app"), ("pod-2", "app")], 1),
        ([("pod-1", "app"), ("app", "")], 1),
        ([("pod-1", ""), ("pod-1", "app")], 1),
        ([("pod-1", "app"), ("pod-1", "")], 1),
        ([("host", "shop"), ("host", "billing")], 2),
    ] {
        let mut cluster = Cluster::new();
        for (caller, holder) in attempts.iter().chain(&attempts) {
            let mut append = keyed(caller, "1", write(WriteKind::WriteAppend, "x"));
            append.idempotency.as_mut().expect("it has a key").holder = (*holder).to_owned();
            assert_eq!(cluster.write(append), DONE);
        }
        assert_eq!(cluster.value(), Some("x".repeat(executions)), "{attempts:?}");
    }
}

#[test]
fn idempotency_key_rejects_a_different_request_and_keeps_the_first_result() {
    let (mut cluster, first) = (Cluster::new(), write(WriteKind::WritePut, "x"));
    assert_eq!(cluster.write(keyed("", "1", first.clone())), DONE);
    for other in [
        write(WriteKind::WritePut, "y"),
        write(WriteKind::WriteAppend, "x"),
        Write { if_match: any(), ..first.clone() },
        Write { if_none_match: one_of(&[]), ..first.clone() },
    ] {
        assert_eq!(cluster.write(keyed("", "1", other)), Did::IdempotencyKeyReused(true));
    }
    assert_eq!((cluster.write(keyed("", "1", first)), cluster.value().as_deref()), (DONE, Some("x")));
}

#[test]
fn idempotency_key_replays_a_failed_condition() {
    let mut cluster = Cluster::new();
    let conditional = keyed("", "1", Write { if_match: any(), ..write(WriteKind::WritePut, "late") });
    assert_eq!(cluster.write(conditional.clone()), MISMATCH);
    cluster.run(append("k", "x"));
    assert_eq!((cluster.write(conditional), cluster.value().as_deref()), (MISMATCH, Some("x")));
}

#[test]
fn idempotency_record_expires_only_after_both_its_time_and_its_entries() {
    for (time_ms, writes, is_kept) in
        [(KEEP_MS - 1, KEEP_ENTRIES, true), (KEEP_MS, 1, true), (KEEP_MS, KEEP_ENTRIES, false)]
    {
        let (mut cluster, retried) = (Cluster::new(), keyed("", "1", write(WriteKind::WriteAppend, "x")));
        cluster.write(retried.clone());
        cluster.time_ms = time_ms;
        (0..writes).for_each(|_| drop(cluster.run(append("other", "."))));
        cluster.write(retried);
        assert_eq!(
            cluster.value().as_deref(),
            Some(if is_kept { "x" } else { "xx" }),
            "{time_ms} ms, {writes} writes"
        );
    }
}

#[test]
fn idempotency_records_stay_bounded_and_disappear_under_plain_writes() {
    let mut cluster = Cluster::new();
    for number in 0..200 {
        cluster.time_ms += KEEP_MS / 10;
        cluster.write(keyed("", &number.to_string(), write(WriteKind::WritePut, "x")));
    }
    assert_eq!(cluster.records(), 2 * 10);
    cluster.time_ms += KEEP_MS;
    (0..KEEP_ENTRIES).for_each(|_| drop(cluster.run(append("other", "."))));
    assert_eq!(cluster.records(), 0);
}

#[test]
fn expire_deletes_a_bounded_number_of_the_records_below_its_limit() {
    let mut cluster = Cluster::new();
    for number in 0..300 {
        cluster.write(keyed("", &number.to_string(), write(WriteKind::WritePut, "x")));
    }
    for (below, left) in [(10, 290), (10, 290), (u64::MAX, 34), (u64::MAX, 0)] {
        let operation = Some(command::Operation::Expire(Expire { below }));
        cluster.group.apply(&Command { operation, ..Command::default() }.encode_to_vec());
        assert_eq!(cluster.records(), 2 * left);
    }
}

/// Nodes of different versions must derive the same state from these entries.
#[test]
fn idempotency_record_encoding_is_stable() {
    let mut cluster = Cluster::new();
    cluster.write(keyed(
        "app",
        "1",
        Write { if_none_match: one_of(&["a"]), ..write(WriteKind::WriteAppend, "x") },
    ));
    let records = cluster.group.map.iter().filter(|(key, _)| key.starts_with(b"t"));
    let bytes: Vec<u8> = records.flat_map(|(key, value)| [&key[..], value].concat()).collect();
    assert_eq!(
        ETag::of(&bytes).to_string(),
        "33ed653b89948df2f5824249030cf58e2185ebc40cc7dfaaf11b57de8a2367a6"
    );
}
