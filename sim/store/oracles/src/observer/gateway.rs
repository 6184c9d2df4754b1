//! The applied writes, as the reference for the oracles of gateway clients.

use std::collections::BTreeMap;

use bytes::Bytes;
use eraft_base::types::{Index, NodeId};
use eraft_machine::kv::{ETag, USER_PREFIX};
use eraft_machine::view::Batch;
use eraft_node::observe::Event;
use eraft_proto::kv;
use eraft_raft::Entry;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::diagnosis::{Key, Statement, Value};
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::shards::DataKey;
use eraft_sim_pure::oracles::{GATEWAY_IDEMPOTENCY, Violation};
use eraft_sim_pure::statement;

use super::health::command_in;
use super::monitor::{Counts, Monitor, Notice, Run, count};
use super::{Loss, Watcher};

/// The prefix of the idempotency records in a state store.
const RECORD_PREFIX: &[u8] = b"ti";

/// Every state that each key has had, and the idempotency keys that were used.
#[derive(Default)]
pub(super) struct Writes {
    /// The last entry of each group that was looked at; all replicas apply the same ones.
    seen: BTreeMap<Place, Index>,
    /// The states of each key. Version 0 is the missing key, and each write that takes effect adds a version.
    versions: BTreeMap<Bytes, Vec<Option<ETag>>>,
    /// The index at which the write with each pair of key and idempotency key was executed.
    first: BTreeMap<(Bytes, Bytes), Index>,
    /// The pair that each stored idempotency record belongs to.
    records: BTreeMap<Bytes, (Bytes, Bytes)>,
    /// The values that the simulator has corrupted on a disk, beneath all checksums.
    corrupted: Vec<(Bytes, Option<ETag>)>,
    /// The number of later entries with such a pair.
    retries: u64,
}

impl Writes {
    /// Records an entry that a replica at `place` has applied. Returns an error if it violates gateway.idempotency.
    fn applied(&mut self, place: Place, entry: &Entry, batch: &Batch) -> Result<(), Violation> {
        let seen = self.seen.entry(place).or_default();
        if entry.index <= *seen {
            return Ok(());
        }
        *seen = entry.index;
        let Some((_, command)) = command_in(place, entry) else { return Ok(()) };
        // An entry that was rejected, for example because its shard has moved, stores neither the key nor a result.
        let (mut is_executed, mut record) = (false, None);
        for (key, value) in &batch.writes {
            let key = DataKey::of(key).filter(|_| place != Place::Alone).map_or(&key[..], |data| data.key);
            if let Some(key) = key.strip_prefix(USER_PREFIX) {
                self.write(Bytes::copy_from_slice(key), value.as_deref());
                is_executed = true;
            }
            record = record.or(key.strip_prefix(RECORD_PREFIX).filter(|_| value.is_some()));
        }
        let Some(kv::command::Operation::Execute(execute)) = command.operation else { return Ok(()) };
        let Some(kv::mutation::Operation::Write(write)) = execute.mutation.and_then(|it| it.operation) else {
            return Ok(());
        };
        let Some(idempotency) = write.idempotency else { return Ok(()) };
        self.records.extend(
            record.map(|name| (Bytes::copy_from_slice(name), (write.key.clone(), idempotency.key.clone()))),
        );
        self.attempt(write.key, idempotency.key, entry.index, is_executed || record.is_some())
    }

    fn write(&mut self, key: Bytes, value: Option<&[u8]>) {
        self.versions.entry(key).or_insert_with(|| vec![None]).push(value.map(ETag::of));
    }

    /// A restored value counts as a new version, and a write whose record is lost may be executed again.
    fn rewind(&mut self, loss: &Loss) {
        self.seen.insert(loss.place, loss.kept);
        loss.under(USER_PREFIX).for_each(|(_, key, value)| self.write(key, value.as_deref()));
        // A record that the lost entries have only changed or deleted is back, and still answers retries.
        let lost = loss.under(RECORD_PREFIX).filter(|(.., restored)| restored.is_none());
        for pair in lost.filter_map(|(_, name, _)| self.records.remove(&name)) {
            Exemption::LostRecords.apply();
            self.first.remove(&pair);
        }
    }

    /// Records an entry with the idempotency key `id`. A write whose condition failed counts as executed, because the caller may
    /// have been told about that failure.
    fn attempt(&mut self, key: Bytes, id: Bytes, index: Index, is_executed: bool) -> Result<(), Violation> {
        let pair = (key, id);
        let Some(first) = self.first.get(&pair) else {
            self.first.extend(is_executed.then_some((pair, index)));
            return Ok(());
        };
        self.retries += 1;
        if !is_executed {
            return Ok(());
        }
        let message = statement!(
            "the write to {key} with idempotency key {id} was executed at log index {first} and again at \
             index {index}; a retry must return the first result instead",
            key = Key(&pair.0),
            id = Value(Some(&pair.1)),
            first,
            index
        );
        Err(Violation::new(GATEWAY_IDEMPOTENCY, message))
    }

    fn is_corrupt(&self, key: &Bytes, state: Option<ETag>) -> bool {
        Exemption::CorruptValue.applies(self.corrupted.contains(&(key.clone(), state)))
    }

    fn versions(&self, key: &[u8]) -> &[Option<ETag>] {
        self.versions.get(key).map_or(&[None], Vec::as_slice)
    }
}

/// gateway.watch_order: returns the first version from `oldest` on that has `state`, or describes what a watch has delivered instead.
fn find(versions: &[Option<ETag>], state: Option<ETag>, oldest: usize) -> Result<usize, Statement> {
    (oldest..versions.len()).find(|version| versions[*version] == state).ok_or_else(|| {
        match versions.iter().rposition(|known| *known == state) {
            Some(version) => statement!(
                "reported the stale version {actual} of the key, but version {expected} or a later one \
                 was due",
                actual = version,
                expected = oldest
            ),
            None => "delivered a value that the key never had".into(),
        }
    })
}

impl Monitor for Writes {
    fn observe(&mut self, _: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Applied { entry, batch, .. } = event else { return Ok(()) };
        self.applied(Place::of(node), entry, batch)
    }

    fn notice(&mut self, _: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        if let Notice::Lost { loss, .. } = notice {
            self.rewind(loss);
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        count(GATEWAY_IDEMPOTENCY, self.retries)
    }
}

impl Watcher {
    /// Returns the number and the state of the latest version of `key`.
    pub fn latest_version(&self, key: &[u8]) -> (usize, Option<ETag>) {
        let state = self.lock();
        let versions = state.monitor::<Writes>().versions(key);
        (versions.len() - 1, versions[versions.len() - 1])
    }

    /// Notes that one replica now stores the corrupt `value` for `key`, which only a consistency check can detect.
    pub fn value_is_corrupt(&self, key: &[u8], value: &[u8]) {
        self.with(|writes: &mut Writes| {
            writes.corrupted.push((Bytes::copy_from_slice(key), Some(ETag::of(value))))
        });
    }

    /// Whether [`Self::value_is_corrupt`] has named this `state` of `key`.
    pub fn is_corrupt(&self, key: &Bytes, state: Option<ETag>) -> bool {
        self.with(|writes: &mut Writes| writes.is_corrupt(key, state)).unwrap_or(false)
    }

    /// Returns the first version of `key` from `oldest` on that has `state`.
    pub fn find_version(&self, key: &[u8], state: Option<ETag>, oldest: usize) -> Result<usize, String> {
        self.check_version(key, state, oldest).map_err(|why| why.to_string())
    }

    /// [`Self::find_version`], with the data of the violation.
    pub fn check_version(&self, key: &[u8], state: Option<ETag>, oldest: usize) -> Result<usize, Statement> {
        find(self.lock().monitor::<Writes>().versions(key), state, oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn find_rejects_values_that_are_too_old_or_were_never_written() {
        let tag = |value: &str| Some(ETag::of(value.as_bytes()));
        let versions = [None, tag("a"), None, tag("b")];
        assert_eq!((find(&versions, None, 0), find(&versions, None, 1)), (Ok(0), Ok(2)));
        assert_eq!(
            find(&versions, tag("a"), 2).unwrap_err().text(),
            "reported the stale version 1 of the key, but version 2 or a later one was due"
        );
        assert!(find(&versions, tag("b"), 4).is_err());
        assert_eq!(
            find(&versions, tag("c"), 0).unwrap_err().text(),
            "delivered a value that the key never had"
        );
    }

    #[test]
    fn writes_reject_a_retry_that_takes_effect() {
        let mut writes = Writes::default();
        let mut apply = |key: &'static str, index, is_executed| {
            writes.attempt(key.into(), "id".into(), Index(index), is_executed).is_ok()
        };
        assert!(apply("a", 1, false) && apply("b", 2, true) && apply("b", 3, false));
        assert!(apply("a", 4, true), "the first attempt was rejected");
        assert!(!apply("a", 5, true));
    }

    #[test]
    fn writes_accept_a_second_execution_only_if_its_record_is_lost() {
        let mut writes = Writes::default();
        let mut loss = Loss::new(Place::Alone, Index(1), Default::default(), Default::default());
        // The lost entries have deleted the record of the first write, and stored that of the second.
        for (index, id, restored) in [(1, "kept", Some(Bytes::new())), (2, "lost", None)] {
            writes.attempt("a".into(), id.into(), Index(index), true).unwrap();
            writes.records.insert(id.into(), ("a".into(), id.into()));
            loss.restored.insert((0, [RECORD_PREFIX, id.as_bytes()].concat().into()), restored);
        }
        assert!(Exemption::LostRecords.is_used_by(|| writes.rewind(&loss)));
        writes.attempt("a".into(), "lost".into(), Index(2), true).unwrap();
        let repeated = writes.attempt("a".into(), "kept".into(), Index(3), true);
        assert_eq!(repeated.unwrap_err().oracle, GATEWAY_IDEMPOTENCY);
    }

    #[test]
    fn writes_excuse_only_the_corrupted_value_of_the_corrupted_key() {
        let tag = |value: &str| Some(ETag::of(value.as_bytes()));
        let writes = Writes { corrupted: vec![("a".into(), tag("flipped"))], ..Writes::default() };
        let is_accepted = |key: &'static str, value| {
            writes.is_corrupt(&key.into(), tag(value))
                || find(writes.versions(key.as_bytes()), tag(value), 0).is_ok()
        };
        assert!(Exemption::CorruptValue.is_used_by(|| assert!(is_accepted("a", "flipped"))));
        assert!(!is_accepted("a", "invented") && !is_accepted("b", "flipped"));
    }
}
