//! Simulated clients with one session per shard, and a reference map to which each append is applied exactly
//! once.
//!
//! Every entry is applied in a single step, so step order is operation order and the correct reply is always
//! known. A key's value must be the tokens of all accepted appends, in order and without duplicates,
//! whichever group serves it.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::ShardId;
use eraft_machine::ctrler::shard_of;
use eraft_messages::kv::mutation::Operation;
use eraft_messages::kv::{self as pb, MutationResult, command};
use prost::Message as _;

use super::group::SESSION_WINDOW;
use super::{Broken, words};
use crate::diagnosis::words::count;
use crate::diagnosis::{Client, Key, Statement};
use crate::reference::words::result as result_words;
use crate::statement;

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Request {
    /// The client.
    pub client: u64,
    /// The shard.
    pub shard: ShardId,
    /// The operation.
    pub wants: Wants,
}

/// The operation of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Wants {
    /// Opens a session.
    Open,
    /// Appends the token for a sequence number.
    Append {
        /// The sequence number within the session.
        sequence: u64,
        /// All numbers below this are acknowledged.
        acknowledged_below: u64,
    },
    /// Reads the shard's key.
    Read,
}

impl Request {
    /// The command of the request; `None` if it is a read.
    pub fn command(&self, key: &[u8]) -> Option<command::Operation> {
        let client = Some(pb::ClientId { high: 0, low: self.client });
        Some(match self.wants {
            Wants::Read => return None,
            Wants::Open => command::Operation::OpenSession(pb::OpenSession { client }),
            Wants::Append { sequence, acknowledged_below } => {
                let append =
                    pb::Append { key: key.to_vec().into(), value: token(self.client, sequence).into() };
                command::Operation::Execute(pb::Execute {
                    client,
                    sequence,
                    acknowledged_below,
                    mutation: Some(pb::Mutation { operation: Some(Operation::Append(append)) }),
                })
            }
        })
    }
}

/// Three bytes that name an append.
fn token(client: u64, sequence: u64) -> Vec<u8> {
    let [high, low, ..] = sequence.to_le_bytes();
    vec![client as u8, high, low]
}

const TOKEN_BYTES: usize = 3;

/// The append that `token` names.
fn token_words(token: Option<&[u8]>) -> Statement {
    match token {
        Some(&[client, low, high]) => {
            let sequence = u16::from_le_bytes([low, high]);
            statement!("{client}'s append {sequence}", client = Client(format!("c{client}")))
        }
        Some(_) => "a part of an append".into(),
        None => "the end of the value".into(),
    }
}

/// A session as its client sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Session {
    open: bool,
    next: u64,
    /// Numbers that were sent and are not acknowledged.
    waiting: BTreeSet<u64>,
}

impl Session {
    fn acknowledged_below(&self) -> u64 {
        self.waiting.first().copied().unwrap_or(self.next)
    }
}

/// All clients, and the values that the cluster must hold.
// The checks describe a violation as a predicate of the group that has replied.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Clients {
    /// The key of each shard.
    pub keys: Vec<Vec<u8>>,
    sessions: BTreeMap<(u64, ShardId), Session>,
    /// The first result of each append, encoded.
    results: BTreeMap<(u64, ShardId, u64), Vec<u8>>,
    /// Sessions that some owner has opened.
    opened: BTreeSet<(u64, ShardId)>,
    values: Vec<Vec<u8>>,
}

impl Clients {
    /// Clients of a cluster of `shards` shards, with a key in each.
    pub fn new(shards: usize) -> Self {
        let key = |shard: usize| {
            let is_there = |key: &Vec<u8>| shard_of(key, shards).0 == shard as u64;
            (0u32..).map(|n| n.to_le_bytes().to_vec()).find(is_there).expect("every shard has keys")
        };
        Self {
            keys: (0..shards).map(key).collect(),
            sessions: BTreeMap::new(),
            results: BTreeMap::new(),
            opened: BTreeSet::new(),
            values: vec![Vec::new(); shards],
        }
    }

    /// The next request of `client` for `shard`. With `retries` it repeats an unacknowledged one, if there is any.
    pub fn next(&mut self, client: u64, shard: ShardId, retries: bool, reads: bool) -> Request {
        let session = self.sessions.entry((client, shard)).or_default();
        let acknowledged_below = session.acknowledged_below();
        let wants = match () {
            () if reads => Wants::Read,
            () if !session.open => Wants::Open,
            () => {
                let has_room = session.next - acknowledged_below < SESSION_WINDOW;
                let again = session.waiting.first().copied().filter(|_| retries || !has_room);
                let sequence = again.unwrap_or_else(|| {
                    session.next += 1;
                    session.waiting.insert(session.next - 1);
                    session.next - 1
                });
                Wants::Append { sequence, acknowledged_below }
            }
        };
        Request { client, shard, wants }
    }

    /// Records that the client received the acknowledgement of `request`.
    pub fn acknowledge(&mut self, request: &Request) {
        let session = self.sessions.entry((request.client, request.shard)).or_default();
        match request.wants {
            Wants::Open => session.open = true,
            Wants::Append { sequence, .. } => drop(session.waiting.remove(&sequence)),
            Wants::Read => {}
        }
    }

    /// Notes that a session was opened.
    pub fn opened(&mut self, request: &Request) {
        self.opened.insert((request.client, request.shard));
    }

    /// Checks a reply that the session is unknown. This is a violation if the session was opened, because no
    /// session is idle long enough to be evicted.
    pub(super) fn check_unknown_session(&self, request: &Request) -> Result<(), Broken> {
        require!(
            !self.opened.contains(&(request.client, request.shard)),
            "kv.exactly_once",
            "rejects {request} because it does not know the session, which was opened and has not expired",
            request = words::request(request)
        );
        Ok(())
    }

    /// Checks an accepted append. Returns true if it is new rather than a retry.
    pub(super) fn check_append(
        &mut self,
        request: &Request,
        result: &MutationResult,
    ) -> Result<bool, Broken> {
        let Wants::Append { sequence, .. } = request.wants else { return Ok(false) };
        let name = (request.client, request.shard, sequence);
        match self.results.get(&name) {
            Some(first) if *first != result.encode_to_vec() => Err((
                "kv.exactly_once",
                statement!(
                    "answers a retry of {request} with {actual} instead of its first result, {expected}",
                    request = words::request(request),
                    actual = result_words(result),
                    expected = result_words(&MutationResult::decode(&first[..]).unwrap_or_default())
                ),
            )),
            Some(_) => Ok(false),
            None => {
                self.results.insert(name, result.encode_to_vec());
                self.values[request.shard.0 as usize].extend(token(request.client, sequence));
                Ok(true)
            }
        }
    }

    /// Checks the value that a group serves for the key of `shard`.
    pub(super) fn check_value(&self, shard: ShardId, value: Option<&[u8]>) -> Result<(), Broken> {
        let (value, expected) = (value.unwrap_or_default(), &self.values[shard.0 as usize]);
        if value == expected {
            return Ok(());
        }
        let tokens: Vec<&[u8]> = value.chunks(TOKEN_BYTES).collect();
        let mut seen = BTreeSet::new();
        let oracle = match () {
            () if tokens.iter().any(|token| !seen.insert(*token)) => "kv.exactly_once",
            () if value.len() < expected.len() => "shard.no_loss",
            () => "kv.linearizable",
        };
        let accepted: Vec<&[u8]> = expected.chunks(TOKEN_BYTES).collect();
        let agreed = tokens.iter().zip(&accepted).take_while(|(one, other)| one == other).count();
        let difference = statement!(
            "serves key {key} of shard {shard} with {served}, but clients have made {made}: after the first {agreed} comes \
             {actual} instead of {expected}",
            key = Key(&self.keys[shard.0 as usize]),
            shard,
            served = count(tokens.len(), "append"),
            made = accepted.len(),
            actual = token_words(tokens.get(agreed).copied()),
            expected = token_words(accepted.get(agreed).copied())
        );
        Err((oracle, difference))
    }
}
