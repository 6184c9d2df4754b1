//! The replicated state machine: a multi-version key-value store with leases. This module is pure.

mod history;
pub mod layout;
pub mod read;
mod stale;
mod txn;
mod views;

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;

pub use self::history::{after_lost_writes, entry_after_recovery};
pub use self::stale::stale_records;
pub use self::txn::branch;
use self::views::Overlay;
use crate::error::{Error, Result};
use crate::proto::internal::command::Operation;
use crate::proto::internal::{Command, Lease, Load, Meta};
use crate::proto::{KeyValue, pb};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::Position;
use eraft_machine::txn::Recovery;
use eraft_machine::view::{Batch, View, ViewError};

/// A command starts with these bytes and its version. A release that changes the effect of any command needs a new version.
const MAGIC: &[u8] = b"etcd";
const VERSION: u8 = 2;

/// The oldest version that has `command`, so that members of that release can still apply it.
fn version_of(command: &Command) -> u8 {
    match &command.operation {
        Some(Operation::Load(Load { chunk: Some(chunk), .. })) if !chunk.deletions.is_empty() => 2,
        _ => 1,
    }
}

pub fn encode(command: &Command) -> Bytes {
    let mut entry = Vec::with_capacity(MAGIC.len() + 1 + command.encoded_len());
    entry.extend(MAGIC);
    entry.push(version_of(command));
    command.encode(&mut entry).expect("a vector grows as needed");
    entry.into()
}

/// The result of a command.
#[derive(Debug, PartialEq)]
pub enum Reply {
    Put(pb::PutResponse),
    DeleteRange(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    /// The store's counters after any other command, and the TTL of the lease that it has granted or renewed.
    Done(Meta, i64),
    /// The command was appended in the wrong term.
    Void,
}

/// The effects of a log entry.
#[derive(Default)]
pub struct Applied {
    pub batch: Batch,
    /// The store's counters before and after the entry.
    pub before: Meta,
    pub after: Meta,
    /// The changed keys in the order of their operations. A deletion has version 0.
    pub changes: Vec<KeyValue>,
    /// The ID of the lease that has changed, and its record unless it has ended.
    pub lease: Option<(i64, Option<Lease>)>,
    pub changes_note: bool,
    /// The sequence number and the result, if the entry is a command of the given origin.
    pub reply: Option<(u64, Result<Reply>)>,
}

/// Applies the entry at `at`. Only the reply depends on `origin`.
pub fn apply(
    view: &dyn View,
    at: Position,
    entry: &[u8],
    origin: u64,
) -> std::result::Result<Applied, ViewError> {
    let command = match entry.strip_prefix(MAGIC) {
        // The log has checksums, so a command that cannot be decoded was proposed that way. Every replica skips it alike, and no
        // client is told that it succeeded. An error would instead stop all of them at this entry, at every start.
        Some([1..=VERSION, command @ ..]) => Command::decode(command).unwrap_or_default(),
        Some([version, ..]) if *version > VERSION => {
            return Err(ViewError(format!(
                "the log has a command of version {version}; upgrade this member"
            )));
        }
        // The node library has entries of its own.
        _ => Command::default(),
    };
    let changes_note = matches!(command.operation, Some(Operation::Note(_)));
    let is_own = command.origin == origin;
    let mut edit = Edit::new(view, is_own)?;
    let before = edit.meta;
    let mut result = match command.operation {
        Some(operation) if command.term == at.term.0 => edit.run(operation, at),
        _ => Recovery::decode(entry)
            .map_or(Ok(()), |recovery| edit.recover(recovery.time_ms))
            .map(|()| Reply::Void),
    };
    match result {
        Err(Error::Storage(error)) => return Err(error),
        Err(_) => edit = Edit::new(view, is_own)?,
        Ok(_) => result = edit.check_size().and(result),
    }
    let Edit { mut view, meta: after, changes, lease, room: _ } = edit;
    if after != before {
        view.put(layout::META.to_vec(), &after);
    }
    let batch = Batch { writes: view.writes.into_iter().collect() };
    Ok(Applied {
        batch,
        before,
        after,
        changes,
        lease,
        changes_note,
        reply: is_own.then_some((command.sequence, result)),
    })
}

/// Executes a Txn that has no writes.
pub fn read_txn(view: &dyn View, request: &pb::TxnRequest) -> Result<pb::TxnResponse> {
    let mut edit = Edit::new(view, true)?;
    let response = edit.txn(request)?;
    edit.check_size().map(|()| response)
}

/// The state while one command is executed.
struct Edit<'a> {
    view: Overlay<'a>,
    meta: Meta,
    changes: Vec<KeyValue>,
    lease: Option<(i64, Option<Lease>)>,
    /// The bytes that the reply may still take. `None` if no reply is needed or it has become too large.
    room: Option<usize>,
}

impl<'a> Edit<'a> {
    fn new(view: &'a dyn View, needs_reply: bool) -> std::result::Result<Self, ViewError> {
        let (meta, room) = (layout::meta(view)?, needs_reply.then_some(read::RESPONSE_BYTES_MAX));
        Ok(Self {
            view: Overlay { base: view, writes: BTreeMap::new() },
            meta,
            changes: Vec::new(),
            lease: None,
            room,
        })
    }

    fn check_size(&self) -> Result<()> {
        self.room.map(drop).ok_or(Error::ResponseTooLarge)
    }

    fn run(&mut self, operation: Operation, at: Position) -> Result<Reply> {
        match operation {
            Operation::Put(request) => return self.put(&request).map(Reply::Put),
            Operation::DeleteRange(request) => return self.delete_range(&request).map(Reply::DeleteRange),
            Operation::Txn(request) => return self.txn(&request).map(Reply::Txn),
            Operation::Compact(floor) => self.compact(floor)?,
            Operation::Sweep(events) => self.sweep(events)?,
            Operation::Grant(lease) if read::lease(&self.view, lease.id)?.is_some() => {
                return Err(Error::LeaseExists);
            }
            Operation::Grant(lease) => self.renew(lease, at),
            Operation::Renew(id) => self.renew(self.existing_lease(id)?, at),
            Operation::Revoke(id) => self.revoke(self.existing_lease(id)?.id)?,
            Operation::Expire(seen) => {
                let is_last = self.existing_lease(seen.id)?.renewal == seen.renewal;
                if mutate!(Mutants::of_process(), is_last, EtcdDeposedLeaderRevokes => true) {
                    self.revoke(seen.id)?;
                }
            }
            Operation::Note(note) => match note.member {
                Some(member) => self.view.put(layout::note(&note.name), &member),
                None => self.view.delete(layout::note(&note.name)),
            },
            Operation::Load(load) => self.load(load),
        }
        Ok(Reply::Done(self.meta, self.lease.and_then(|(_, lease)| lease).map_or(0, |lease| lease.ttl)))
    }

    fn existing_lease(&self, id: i64) -> Result<Lease> {
        read::lease(&self.view, id)?.ok_or(Error::LeaseNotFound)
    }

    fn renew(&mut self, lease: Lease, at: Position) {
        let lease = Lease { renewal: at.index.0, ..lease };
        self.view.put(layout::lease(lease.id), &lease);
        self.lease = Some((lease.id, Some(lease)));
    }

    fn revoke(&mut self, id: i64) -> Result<()> {
        for key in read::attached_keys(&self.view, id)? {
            let stamp =
                self.stamp(&key)?.ok_or_else(|| layout::corrupt(&layout::live(&key), "it is missing"))?;
            self.delete(key, stamp);
        }
        self.view.delete(layout::lease(id));
        self.lease = Some((id, None));
        Ok(())
    }
}

/// `etcd.revision_from_live_keys`: applies an entry as if the revision had been recomputed from the keys after a restart.
#[cfg(feature = "mutants")]
pub fn apply_with_guessed_revision(
    view: &dyn View,
    at: Position,
    entry: &[u8],
    origin: u64,
) -> std::result::Result<Applied, ViewError> {
    let mut edit = Edit::new(view, false)?;
    let request = pb::RangeRequest { range_end: vec![0].into(), keys_only: true, ..Default::default() };
    let kvs = read::range(view, &edit.meta, &request, &mut { usize::MAX }).unwrap_or_default().kvs;
    let revision = kvs.iter().map(|kv| kv.mod_revision).max().unwrap_or(1).max(edit.meta.floor);
    edit.view.put(layout::META.to_vec(), &Meta { revision, ..edit.meta });
    let mut applied = apply(&edit.view, at, entry, origin)?;
    applied.batch.put(layout::META, applied.after.encode_to_vec());
    Ok(applied)
}

#[cfg(test)]
mod tests;
