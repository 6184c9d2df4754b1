//! Evaluates the comparisons and branches of a transaction, without writing anything.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::edit::{Edit, Stored, item};
use super::{EXPIRING_MAX, RESULT_BYTES_MAX};
use crate::etag::ETag;
use crate::view::ViewError;
use eraft_base::mutants::mutate;
use eraft_messages::txn::{self as pb, Action, Failure, KeyRecord, compare::Expected};

/// The effect of a branch. A key that it writes several times changes once.
#[derive(Default)]
pub(super) struct Effect<'t> {
    results: Vec<pb::Item>,
    changes: BTreeMap<&'t [u8], Change>,
    /// Leases, each with a shard that gets a key of it.
    attachments: Vec<(u64, u64)>,
}

struct Change {
    old: Option<KeyRecord>,
    new: Option<(Vec<u8>, KeyRecord)>,
}

/// Returns the outcome of a branch, and takes the results out of its effect.
pub(super) fn outcome(succeeded: bool, effect: &mut Result<Effect<'_>, Failure>) -> pb::Outcome {
    match effect {
        Ok(effect) => pb::Outcome { succeeded, results: std::mem::take(&mut effect.results), failure: 0 },
        Err(failure) => pb::Outcome { succeeded, results: Vec::new(), failure: (*failure).into() },
    }
}

impl Edit<'_> {
    /// Executes a transaction whose keys are all in this shard.
    pub(super) fn execute(&mut self, transaction: &pb::Transaction) -> Result<pb::Outcome, ViewError> {
        let (holds, version) = (self.holds(&transaction.compares)?, self.next_version());
        if !holds {
            self.note_contenders(transaction)?;
        }
        let mut effect =
            self.evaluate(if holds { &transaction.then } else { &transaction.otherwise }, version, true)?;
        let outcome = outcome(holds, &mut effect);
        self.commit(effect.unwrap_or_default(), version)?;
        Ok(outcome)
    }

    pub(super) fn holds(&self, compares: &[pb::Compare]) -> Result<bool, ViewError> {
        for compare in compares {
            let stored = self.read(&compare.key)?;
            let record = stored.as_ref().map(|stored| stored.record).unwrap_or_default();
            let holds = match &compare.expected {
                Some(Expected::Version(version)) => record.version == *version,
                Some(Expected::Created(version)) => record.created == *version,
                Some(Expected::Value(value)) => stored.is_some_and(|stored| *stored.value == **value),
                Some(Expected::Etag(tag)) => {
                    stored.is_some_and(|stored| ETag::of(&stored.value).as_bytes()[..] == **tag)
                }
                Some(Expected::Exists(exists)) => stored.is_some() == *exists,
                None => false,
            };
            if !holds {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the effect of `branch`, whose writes get `version`. It cannot fail unless `is_checked`.
    pub(super) fn evaluate<'t>(
        &self,
        branch: &'t [pb::Operation],
        version: u64,
        is_checked: bool,
    ) -> Result<Result<Effect<'t>, Failure>, ViewError> {
        let (mut effect, mut read_bytes) = (Effect::default(), 0);
        for operation in branch {
            let failure = self.perform(operation, version, &mut effect)?;
            read_bytes += effect.results.last().map_or(0, |item| item.value.len());
            match failure {
                _ if !is_checked => {}
                Failure::None if read_bytes > RESULT_BYTES_MAX => return Ok(Err(Failure::ResultsTooLarge)),
                Failure::None => {}
                failure => return Ok(Err(failure)),
            }
        }
        Ok(Ok(effect))
    }

    /// Adds one operation to `effect`, even if it fails.
    fn perform<'t>(
        &self,
        operation: &'t pb::Operation,
        version: u64,
        effect: &mut Effect<'t>,
    ) -> Result<Failure, ViewError> {
        let pb::Operation { key, value, lease, ttl_ms, .. } = operation;
        if operation.action() == Action::Attach {
            effect.results.push(pb::Item::default());
            effect.attachments.push((*lease, operation.shard));
            let is_live = mutate!(self.context.mutants, self.live_lease(*lease)?.is_some(), LeaseAttachAfterEnd => true);
            return Ok(if is_live { Failure::None } else { Failure::LeaseNotFound });
        }
        let changed = effect.changes.get(&key[..]);
        let stored = match changed {
            Some(change) => change
                .new
                .as_ref()
                .map(|(value, record)| Stored { value: Cow::Borrowed(value), record: *record }),
            None => self.read(key)?,
        };
        let before = stored.as_ref().map(|stored| stored.record);
        let written =
            KeyRecord { version, created: before.map_or(version, |it| it.created), ..KeyRecord::default() };
        let new = match operation.action() {
            Action::Get | Action::Attach => {
                let read = |it: Stored<'_>| pb::Item {
                    value: it.value.into_owned().into(),
                    ..item(&it.record, &self.state)
                };
                let result = stored.map(read).unwrap_or_default();
                effect.results.push(result);
                return Ok(Failure::None);
            }
            Action::Put => {
                let deadline_ms = if *ttl_ms == 0 { 0 } else { self.state.clock_ms + ttl_ms };
                Some((value.to_vec(), KeyRecord { lease: *lease, deadline_ms, ..written }))
            }
            Action::PutKeepTtl => {
                let KeyRecord { lease, deadline_ms, .. } = before.unwrap_or_default();
                Some((value.to_vec(), KeyRecord { lease, deadline_ms, ..written }))
            }
            Action::Append => {
                let KeyRecord { lease, deadline_ms, .. } = before.unwrap_or_default();
                let whole = [stored.as_ref().map_or(&[][..], |stored| &stored.value), value].concat();
                Some((whole, KeyRecord { lease, deadline_ms, ..written }))
            }
            Action::Delete => None,
        };
        let (limits, is_full) =
            (&self.context.limits, self.state.leases + self.state.expiring_keys >= EXPIRING_MAX);
        let failure = match &new {
            _ if key.len() > limits.key_bytes_max => Failure::KeyTooLarge,
            Some((value, _)) if value.len() > limits.value_bytes_max => Failure::ValueTooLarge,
            Some((_, record)) if operation.action() == Action::PutKeepTtl && record.lease != 0 => {
                mutate!(self.context.mutants, Failure::KeyLeased, LeaseKeptByOtherWriter => Failure::None)
            }
            Some(_) if *ttl_ms != 0 && is_full && before.is_none_or(|it| it.deadline_ms == 0) => {
                Failure::TooManyLeases
            }
            _ => Failure::None,
        };
        let reported = new.as_ref().map(|(_, record)| *record).or(before);
        let old = changed.map_or(before, |change| change.old);
        effect.results.push(reported.map(|record| item(&record, &self.state)).unwrap_or_default());
        effect.changes.insert(key, Change { old, new });
        Ok(failure)
    }

    pub(super) fn commit(&mut self, effect: Effect<'_>, version: u64) -> Result<(), ViewError> {
        for (key, Change { old, new }) in effect.changes {
            self.write(key, old, new, version)?;
        }
        effect.attachments.into_iter().try_for_each(|(lease, shard)| self.attach(lease, shard))
    }
}
