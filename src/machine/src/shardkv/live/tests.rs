//! Tests of live migration between in-process groups.

use super::decode_cursor;
use crate::shardkv::testing::{Mail, Map, World, is_done};
use crate::shardkv::{NotServed, ShardReply, ShardState, Task, data_of_key};
use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, ShardId};
use eraft_messages::kv::{self as kvpb, mutation::Operation};
use eraft_messages::shardkv::{CopyCursor, CopyPhase, command};

const SHARD: ShardId = ShardId(0);

/// One shard, which group 1 serves and group 2 is to copy in chunks of four pairs.
struct Migration {
    world: World,
    sequence: u64,
}

impl Migration {
    fn new(keys: u64, mutants: Mutants) -> Self {
        let mut world = World::with(3, 1, mutants);
        (world.until_pulled, world.is_live, world.pairs_max) = (true, true, 4);
        assert!(world.join(1) && world.join(2) && world.join(3));
        world.settle_all();
        world.group(1).open(SHARD, 1);
        let mut migration = Self { world, sequence: 0 };
        (0..keys).for_each(|key| migration.write(&format!("{key:04}"), Some("old")));
        migration.assign(2);
        migration
    }

    fn assign(&mut self, group: u64) {
        assert!(self.world.pin(0, group));
        (1..=3).for_each(|group| assert!(self.world.adopt_next(group)));
    }

    /// Puts or deletes a key at group 1.
    fn write(&mut self, key: &str, value: Option<&str>) {
        let key = key.to_owned().into();
        let operation = Some(match value {
            Some(value) => Operation::Put(kvpb::Put { key, value: value.to_owned().into() }),
            None => Operation::Delete(kvpb::Delete { key }),
        });
        let execute = kvpb::Execute {
            client: Some(kvpb::ClientId { high: 1, low: !1 }),
            sequence: self.sequence,
            acknowledged_below: self.sequence,
            mutation: Some(kvpb::Mutation { operation }),
        };
        self.sequence += 1;
        let reply = self.world.group(1).client(SHARD, kvpb::command::Operation::Execute(execute));
        assert!(is_done(&reply), "{reply:?}");
    }

    fn task(&mut self) -> Task {
        self.world.group(2).tasks().remove(0).1
    }

    fn cursor(&mut self) -> CopyCursor {
        let Task::Pull { after, .. } = self.task() else { panic!("group 2 is not pulling") };
        decode_cursor(&after).unwrap_or_default()
    }

    /// Runs the next task of group 2, and returns the chunk that it has inserted.
    fn step(&mut self) -> Option<Mail> {
        let task = self.task();
        let mail = self.world.start(2, SHARD, &task)?;
        self.world.deliver(mail.clone());
        self.world.check();
        Some(mail)
    }

    fn step_until(&mut self, phase: CopyPhase) {
        while self.cursor().phase() != phase {
            self.step();
            assert!(self.world.group(1).serves(0));
        }
    }

    fn pairs(&mut self, group: u64) -> Map {
        let pairs = self.world.group(group).map.iter();
        pairs.filter_map(|(key, value)| Some((data_of_key(key)?.2.to_vec(), value.clone()))).collect()
    }

    /// Completes the migration. Returns whether group 2 has exactly the data that group 1 had.
    fn finish(&mut self) -> bool {
        let expected = self.pairs(1);
        self.world.settle_all();
        self.world.check_settled();
        self.pairs(2) == expected
    }
}

/// Writes, deletes and a delayed chunk during the copy.
fn copy_under_writes(mutants: Mutants) -> bool {
    let mut migration = Migration::new(10, mutants);
    let first = migration.step().expect("a chunk");
    migration.step_until(CopyPhase::Cutover);
    (0..3).for_each(|key| migration.write(&format!("{key:04}"), Some("new")));
    migration.write("0005", None);
    migration.write("added", Some("new"));
    migration.step();
    while migration.world.group(1).serves(0) && migration.cursor().phase() != CopyPhase::Cutover {
        migration.step();
    }
    migration.world.deliver(first);
    migration.finish()
}

#[test]
fn live_copy_includes_writes_deletes_and_sessions_and_ignores_stale_chunks() {
    assert!(copy_under_writes(Mutants::default()));
}

#[cfg(feature = "mutants")]
#[test]
fn live_copy_mutants_are_detected() {
    use eraft_base::mutants::MutantId;
    for mutant in [
        MutantId::ShardkvLiveWriteLost,
        MutantId::ShardkvLiveDeleteLost,
        MutantId::ShardkvLiveStaleChunk,
        MutantId::ShardkvLiveSessionsEarly,
    ] {
        assert!(!copy_under_writes(Mutants::with(mutant)), "{mutant:?}");
    }
}

#[test]
fn cutover_is_put_off_until_the_changes_fit_into_one_chunk() {
    let mut migration = Migration::new(100, Mutants::default());
    migration.step_until(CopyPhase::Cutover);
    (0..50).for_each(|key| migration.write(&format!("{key:04}"), Some("new")));
    migration.step_until(CopyPhase::Changes);
    migration.step_until(CopyPhase::Cutover);
    migration.write("0001", Some("newer"));
    migration.step();
    assert!(migration.world.group(2).serves(0), "one chunk is copied during the freeze");
    assert!(migration.finish());
}

#[test]
fn cutover_ignores_the_largest_value_but_not_the_others() {
    for (values, is_frozen) in [(1, true), (2, false)] {
        let mut migration = Migration::new(1, Mutants::default());
        migration.world.pairs_max = 100;
        migration.step_until(CopyPhase::Cutover);
        (0..values).for_each(|key| migration.write(&key.to_string(), Some(&"v".repeat(300 << 10))));
        migration.step();
        assert_eq!(migration.world.group(1).serves(0), !is_frozen);
        assert!(migration.finish());
    }
}

#[test]
fn journal_stays_bounded_without_the_next_owner_whose_copy_then_restarts() {
    let mut migration = Migration::new(1500, Mutants::default());
    migration.step_until(CopyPhase::Cutover);
    (0..10).for_each(|key| migration.write(&format!("{key:04}"), None));
    for key in 0..2000 {
        migration.write(&format!("job {key}"), Some("queued"));
        migration.write(&format!("job {key}"), None);
    }
    let journal = migration.world.group(1).map.keys().filter(|key| key.starts_with(b"x/")).count();
    assert_eq!(journal, 2 * (migration.pairs(1).len() + 16), "two records per entry");
    migration.step_until(CopyPhase::Changes);
    migration.step();
    assert!(matches!(migration.task(), Task::Delete { .. }));
    (0..2).for_each(|_| drop(migration.step()));
    assert_eq!((migration.pairs(2).len(), migration.cursor().overflows), (0, 1));
    assert!(migration.finish());
}

#[test]
fn copy_restarts_if_the_source_was_rolled_back() {
    // The source goes back to before its journal, to before a seal, and to before a write that was already copied.
    for steps_before in [0, 1, 2] {
        let mut migration = Migration::new(20, Mutants::default());
        (0..steps_before).for_each(|_| drop(migration.step()));
        let older = migration.world.group(1).clone();
        (10..20).for_each(|key| migration.write(&format!("{key:04}"), Some("lost")));
        migration.step_until(if steps_before == 2 { CopyPhase::Changes } else { CopyPhase::Cutover });
        *migration.world.group(1) = older;
        assert!(migration.finish(), "{steps_before}");
    }
}

#[test]
fn reassigned_shard_is_served_throughout_both_copies() {
    for last in [1, 3] {
        let mut migration = Migration::new(20, Mutants::default());
        migration.step();
        migration.assign(last);
        migration.write("0000", Some("new"));
        let refusal = ShardReply::NotServed { why: NotServed::Elsewhere, config: ConfigNum(4) };
        assert_eq!(migration.world.group(2).open(SHARD, 2), refusal, "it has not handed the shard over");
        migration.step_until(CopyPhase::Cutover);
        migration.step();
        assert_eq!(migration.world.group(2).state(0), [ShardState::Leaving]);
        migration.world.settle_all();
        migration.world.check_settled();
        assert_eq!(migration.world.group(last).get(1, "0000"), Some(Some(b"new".to_vec())));
    }
}

#[test]
fn shard_that_clients_cannot_find_any_more_is_frozen_and_its_copy_continues() {
    let mut migration = Migration::new(20, Mutants::default());
    migration.step();
    migration.write("0000", None);
    migration.assign(3);
    migration.assign(2);
    assert_eq!(migration.world.group(1).state(0), [ShardState::BePulling]);
    assert!(migration.finish());
}

#[test]
fn empty_shard_leaves_no_journal() {
    let mut world = World::new(2, 2);
    (world.until_pulled, world.is_live) = (true, true);
    assert!(world.join(1) && world.join(2));
    world.settle_all();
    world.check_settled();
}

#[test]
fn salvage_keeps_the_copied_keys_and_drops_the_sessions() {
    let mut migration = Migration::new(5, Mutants::default());
    migration.step_until(CopyPhase::Cutover);
    let Task::Pull { by, after, .. } = migration.task() else { panic!("group 2 is not pulling") };
    let chunk = Some(migration.world.group(2).rest(SHARD, by, &after));
    let insert = eraft_messages::shardkv::Insert { shard: 0, born: by.epoch.0, chunk };
    assert_eq!(
        migration.world.group(2).apply(command::Operation::Insert(insert)),
        ShardReply::Inserted(true)
    );
    assert_eq!(migration.pairs(2).len(), 5);
    migration.world.group(2).open(SHARD, 1);
    assert!(is_done(&migration.world.group(2).append(1, 1, 0, "0000", "+")));
}
