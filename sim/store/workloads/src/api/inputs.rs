//! Generates the inputs of API calls. Most of them lie on some boundary.

use bytes::Bytes;
use eraft_env::random::Draw;
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::{Append, Cas, Delete, Idempotency, Put, Tags, Write, WriteKind};
use eraft_sim_cluster::world::limits::SLACK_BYTES;
use eraft_sim_oracles::observer::calls::{Moment, Range};
use eraft_sim_plan::schedule::OperationKind;
use eraft_sim_pure::reference::application::{Command, Verb};
use eraft_sim_pure::reference::hash;
use prost::Message as _;

use super::ApiClient;

/// The keys. They include the empty key, neighbors in the bytewise order, and the names of the state machine's own records. None
/// is a key of the ordinary workload.
const KEYS: [&[u8]; 16] = [
    b"a",
    b"",
    b"a\0",
    b"a\xff",
    b"b",
    b"\xff",
    b"t",
    b"ab",
    b"\0",
    b"a\xff\xff",
    b"s/",
    b"\xff\xff",
    b"k/",
    b"a/b",
    b"a\xff\0",
    b"ti",
];

const PREFIXES: [&[u8]; 10] = [b"", b"", b"", b"a", b"a", b"a\xff", b"\xff", b"\0", b"t", b"n/"];

/// The inputs of the calls of one planned operation.
pub(super) struct Inputs<'a> {
    client: &'a ApiClient,
    pub draw: Draw,
    /// The key of the operation.
    pub key: Bytes,
}

impl<'a> Inputs<'a> {
    pub fn new(client: &'a ApiClient, mut draw: Draw, key: u64) -> Self {
        let mut key = KEYS[key as usize % KEYS.len()].to_vec();
        if draw.chance(0.06) {
            key = vec![b'a'; near(client.limits.key_bytes_max, &mut draw)];
        }
        Self { client, draw, key: key.into() }
    }

    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        *self.draw.pick(items).expect("there are items")
    }

    pub fn any_key(&mut self) -> Bytes {
        self.pick(&KEYS).into()
    }

    pub fn range(&mut self) -> Range {
        let (prefix, after) = (self.pick(&PREFIXES).into(), self.draw.chance(0.4).then(|| self.any_key()));
        Range { prefix, after, shard: None, limit: self.pick(&[1, 2, 3, 5, 1_000]) }
    }

    /// Returns bytes that no other call has.
    pub fn unique(&self) -> Bytes {
        format!("{}.{},", self.client.number, self.client.serial()).into()
    }

    fn current(&self) -> Option<Bytes> {
        self.client.calls(|calls| calls.versions.value(&self.key, Moment::MAX).cloned())
    }

    /// Returns a value to store after `held` bytes: an empty one, a short one, or one that ends near the limit.
    fn value(&mut self, held: usize) -> Bytes {
        let mut value = self.unique().to_vec();
        match self.draw.below(10) {
            0 | 1 => value.clear(),
            2 | 3 => {
                let bytes = near(self.client.limits.value_bytes_max, &mut self.draw).saturating_sub(held);
                value.resize(bytes, self.pick(&[0, 0xff]));
            }
            _ => {}
        }
        value.into()
    }

    /// Returns the key's value, or something that is easily mistaken for it.
    pub fn guess(&mut self) -> Option<Bytes> {
        let current = self.current();
        match self.draw.below(8) {
            0 => None,
            1 => Some(Bytes::new()),
            2 => current.map(|value| value.slice(..value.len() / 2)),
            _ => current,
        }
    }

    /// Returns a mutation of the key without tags or an idempotency key, or a command of the application.
    pub fn plain(&mut self, kind: OperationKind) -> Operation {
        let key = self.key.clone();
        match kind {
            _ if self.client.world.runs_application() => self.command(kind),
            OperationKind::Put | OperationKind::Get => Operation::Put(Put { key, value: self.value(0) }),
            OperationKind::Append => {
                let held = self.current().map_or(0, |value| value.len());
                Operation::Append(Append { key, value: self.value(held) })
            }
            OperationKind::Delete => Operation::Delete(Delete { key }),
            OperationKind::Cas => Operation::Cas(Cas { key, expected: self.guess(), new: self.value(0) }),
        }
    }

    fn command(&mut self, kind: OperationKind) -> Operation {
        let verb = match kind {
            OperationKind::Cas if self.draw.chance(0.1) => Verb::Overflow,
            OperationKind::Append | OperationKind::Cas => Verb::Move,
            OperationKind::Delete => Verb::Clear,
            OperationKind::Put | OperationKind::Get => Verb::Replace,
        };
        let (key, other, value) = (self.key.to_vec(), self.any_key().into(), self.value(0).into());
        Operation::Application(Command { verb: verb.into(), key, other, value }.encode_to_vec().into())
    }

    fn tags(&mut self) -> Tags {
        let any = self.draw.chance(0.4);
        let count = if any { 0 } else { self.pick(&[1, 1, 1, 2, 0]) };
        Tags { any, hashes: (0..count).map(|_| hash(&self.guess().unwrap_or_default())).collect() }
    }

    /// Returns a write with conditions, with `idempotency`, or with both.
    pub fn conditional(&mut self, kind: OperationKind, idempotency: Option<Idempotency>) -> Write {
        let (kind, value) = match kind {
            OperationKind::Delete => (WriteKind::WriteDelete, Bytes::new()),
            OperationKind::Append => {
                (WriteKind::WriteAppend, self.value(self.current().map_or(0, |it| it.len())))
            }
            _ => (WriteKind::WritePut, self.value(0)),
        };
        let conditions = self.draw.between(1, if idempotency.is_some() { 6 } else { 3 });
        let if_match = matches!(conditions, 1 | 3).then(|| self.tags());
        let if_none_match = matches!(conditions, 2 | 3).then(|| self.tags());
        Write { kind: kind.into(), key: self.key.clone(), value, if_match, if_none_match, idempotency }
    }

    /// Returns a retry of `write`, or a request that has its idempotency key and differs in one field.
    pub fn repeat(&mut self, write: &Write) -> Write {
        let mut write = write.clone();
        match (self.draw.below(10), write.kind()) {
            (0, WriteKind::WritePut | WriteKind::WriteAppend) => write.value = self.unique(),
            (1, WriteKind::WritePut) => write.set_kind(WriteKind::WriteAppend),
            (2, _) => std::mem::swap(&mut write.if_match, &mut write.if_none_match),
            (3, _) => write.if_match = Some(self.tags()),
            (4, _) => write.key = self.any_key(),
            _ => {}
        }
        write
    }
}

/// Returns a size just below, at or just above the limit `max` of any node.
fn near(max: u64, draw: &mut Draw) -> usize {
    draw.between(max - 1, max + SLACK_BYTES + 1) as usize
}
