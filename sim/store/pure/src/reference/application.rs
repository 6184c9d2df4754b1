//! The custom state machine of `client.application`.
//!
//! Its commands read ranges and write several keys atomically. Its sequential model is the same code on a plain map, so a
//! difference is the fault of what lies between an application and the disk: key prefixes, the overlay, flushes and snapshots.

use bytes::Bytes;
use eraft_machine::application::Application;
use eraft_machine::view::{Batch, KeyRange, PageLimit, Pair, View, ViewError};
use eraft_messages::kv::{self, ScanResult};
use prost::Message;

use super::Pairs;

/// The smallest reply that an application may not give.
const OVERSIZED_BYTES: usize = (1 << 20) + 1;

/// A store with commands that change several keys. A query is a key prefix, and its answer is a [`ScanResult`].
#[derive(Clone)]
pub struct Shelf;

/// The action of a [`Command`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Verb {
    /// Deletes `key` and sets it again in the same batch. Replies with the old value.
    Replace = 0,
    /// Moves the value of `key` to `other`, or stores `value` there if `key` is missing. Replies with the old value of `other`.
    Move = 1,
    /// Deletes the first two keys that start with `key`. Replies with them.
    Clear = 2,
    /// Sets `key`, and gives a reply that is too large, so that the write must be discarded.
    Overflow = 3,
}

/// A command of [`Shelf`].
#[derive(Clone, PartialEq, Message)]
pub struct Command {
    #[prost(enumeration = "Verb", tag = "1")]
    pub verb: i32,
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub other: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    pub value: Vec<u8>,
}

impl Command {
    /// Whether the command must be refused because of the size of its reply.
    pub fn overflows(command: &[u8]) -> bool {
        Self::decode(command).is_ok_and(|command| command.verb() == Verb::Overflow)
    }
}

impl Application for Shelf {
    fn apply(&self, view: &dyn View, command: &[u8], batch: &mut Batch) -> Result<Vec<u8>, ViewError> {
        let Ok(command) = Command::decode(command) else { return Ok(Vec::new()) };
        let (verb, Command { key, other, value, .. }) = (command.verb(), command);
        let old = |key: &[u8]| -> Result<Vec<Pair>, ViewError> {
            Ok(view.peek(key)?.map(|value| (key.to_vec(), value.into_owned())).into_iter().collect())
        };
        let pairs = match verb {
            Verb::Replace => {
                batch.delete(key.clone());
                batch.put(key.clone(), value);
                old(&key)?
            }
            Verb::Move => {
                batch.put(other.clone(), view.get(&key)?.unwrap_or(value));
                batch.delete(key);
                old(&other)?
            }
            Verb::Clear => {
                let mut pairs = list(view, &key)?;
                pairs.truncate(2);
                pairs.iter().for_each(|(key, _)| batch.delete(key.clone()));
                pairs
            }
            Verb::Overflow => {
                batch.put(key, value);
                return Ok(vec![0; OVERSIZED_BYTES]);
            }
        };
        Ok(encode(pairs))
    }

    fn read(&self, view: &dyn View, query: &[u8]) -> Result<Vec<u8>, ViewError> {
        list(view, query).map(encode)
    }
}

/// Returns the reply to `command` and its writes, if `pairs` is the whole state.
pub(super) fn run(pairs: &Pairs, command: &[u8]) -> Option<(Vec<u8>, Batch)> {
    let mut batch = Batch::new();
    Some((Shelf.apply(pairs, command, &mut batch).ok()?, batch))
}

/// Reads the pairs whose keys start with `prefix`, in small pages.
fn list(view: &dyn View, prefix: &[u8]) -> Result<Vec<Pair>, ViewError> {
    let (mut range, mut pairs) = (KeyRange::prefix(prefix), Vec::new());
    loop {
        let page = view.page(&range, PageLimit { pairs_max: 3, bytes_max: 40 })?;
        let Some((last, _)) = page.last() else { return Ok(pairs) };
        // A range that does not advance would hang the run instead of failing it.
        let is_stuck = pairs.last().is_some_and(|(previous, _)| previous >= last);
        range = range.after(last);
        pairs.extend(page);
        if is_stuck {
            return Ok(pairs);
        }
    }
}

fn encode(pairs: Vec<Pair>) -> Vec<u8> {
    let pair = |(key, value): Pair| kv::Pair { key: Bytes::from(key), value: Bytes::from(value) };
    ScanResult { pairs: pairs.into_iter().map(pair).collect(), more: false }.encode_to_vec()
}
