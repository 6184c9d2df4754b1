//! Selects the events that explain a violation: those concerning the terms, entries, shards, keys and nodes in its
//! diagnosis. The operators' actions are always included.
//!
//! Terms and indexes are scoped to one Raft group, so the same index in another group is not evidence. A
//! violation that names no group applies to all groups.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use eraft_base::types::GroupId;
use eraft_checker::Role;
use eraft_testbed_core::timeline::{Asked, Happening, Scene};

use super::{OPERATOR_ACTION, STALL};
use crate::diagnosis::Diagnosis;
use crate::outcome::Violation;
use crate::places::{self, Place};

/// Events in the evidence at most: a longer list does not help a reader.
const EVIDENCE_MAX: usize = 40;

/// What a violation is about.
#[derive(Debug)]
pub struct Subjects<'a> {
    /// The data of the violation.
    pub diagnosis: &'a Diagnosis,
    /// The groups that it names, and those of its nodes.
    places: BTreeSet<Place>,
    /// Whether only events on the named nodes are evidence, because the violation is about one disk.
    is_own: bool,
    /// The time in which writes to its keys matter: that of the operations that contradict each other, or else the run up to the
    /// offending event.
    period: RangeInclusive<u64>,
    /// The words that name its keys in the timeline, and the leases and transactions that have written them.
    names: BTreeSet<String>,
    /// The shards of its keys. Their migrations during the period are evidence too.
    shards_of_keys: BTreeSet<u64>,
}

impl<'a> Subjects<'a> {
    /// Finds the subjects of `violation` in `scene`.
    pub fn of(scene: &Scene, violation: &'a Violation, operations: &[Asked]) -> Self {
        let diagnosis = &*violation.diagnosis;
        let of_nodes = diagnosis.nodes.iter().filter_map(|name| places::node_of(name)).map(Place::of);
        let groups = diagnosis.groups.iter().map(|group| Place::Group(GroupId(*group)));
        let disputed = disputed(operations).filter(|_| violation.oracle == "kv.linearizable");
        let mut subjects = Self {
            diagnosis,
            names: diagnosis.keys.iter().cloned().chain(writers_in(&violation.message)).collect(),
            places: of_nodes.chain(groups).collect(),
            shards_of_keys: BTreeSet::new(),
            is_own: violation.oracle == "sim.exit",
            period: disputed.unwrap_or(0..=diagnosis.at_us.unwrap_or(u64::MAX)),
        };
        // The oracle knows only that locks remain. The leaders keep trying to end their transaction, so it is the last one in a log.
        if violation.oracle == "txn.locks_end" {
            let applied = scene.happenings.iter().rev().filter(|it| scene.kinds.word(it.kind) == "applied");
            subjects.names.extend(applied.flat_map(|it| writers_in(scene.texts.word(it.text))).next());
        }
        // The entry that decides a transaction or ends a lease does not name the keys that it changes.
        let writes = scene
            .happenings
            .iter()
            .filter(|it| scene.kinds.word(it.kind) == "applied" && subjects.is_of_key(scene, it));
        let writes: Vec<&str> = writes.map(|it| scene.texts.word(it.text)).collect();
        subjects.names.extend(writes.iter().flat_map(|text| writers_in(text)));
        subjects.shards_of_keys.extend(writes.into_iter().filter_map(shard_in));
        subjects
    }

    /// The moment after which events cannot have caused the violation.
    pub fn until(&self) -> u64 {
        *self.period.end()
    }

    /// Whether `happening` is evidence.
    fn concerns(&self, scene: &Scene, happening: &Happening) -> bool {
        let kind = scene.kinds.word(happening.kind);
        let lane = scene.lanes.word(happening.lane);
        let is_named =
            self.diagnosis.parties().next().is_none() || self.diagnosis.parties().any(|named| named == lane);
        let (low, high) = happening.indexes;
        match kind {
            "violation" | STALL => true,
            "down" | "unsynced" | "up" | "opened" | "disk error" => is_named && self.includes_group_of(lane),
            "applied" if self.is_of_shards(happening) || self.is_of_key(scene, happening) => true,
            _ if !self.includes_group_of(lane) || (self.is_own && !is_named) => false,
            "applied" if self.diagnosis.at_us == Some(happening.at) => true,
            "role" | "votes" => self.diagnosis.terms.contains(&happening.term),
            "log" | "commit" | "applied" | "snapshot" => {
                self.diagnosis.entries.iter().any(|index| (low..=high).contains(index))
            }
            _ => false,
        }
    }

    /// Whether `lane` is in a group that is named, or no group is named.
    pub fn includes_group_of(&self, lane: &str) -> bool {
        let place = places::node_of(lane).map(Place::of);
        self.places.is_empty() || place.is_none_or(|place| self.places.contains(&place))
    }

    /// Whether `happening` is about a named shard or config. A shard moves from group to group, so the group does not
    /// matter.
    fn is_of_shards(&self, happening: &Happening) -> bool {
        let about = &happening.about;
        let is_of_key = |shard| self.shards_of_keys.contains(shard) && self.period.contains(&happening.at);
        about.shards.iter().any(|shard| self.diagnosis.shards.contains(shard) || is_of_key(shard))
            || about.config.is_some_and(|config| self.diagnosis.configs.contains(&config))
    }

    fn is_of_key(&self, scene: &Scene, happening: &Happening) -> bool {
        self.period.contains(&happening.at) && self.is_named_in(scene.texts.word(happening.text))
    }

    /// Whether `text` names one of the keys, or a lease or transaction that concerns them.
    pub fn is_named_in(&self, text: &str) -> bool {
        words_of(text).any(|word| self.names.contains(word.trim_end_matches(':')))
            || self.names_writer_in(text)
    }

    /// Whether `text` names a lease or a transaction that concerns the violation.
    pub fn names_writer_in(&self, text: &str) -> bool {
        writers_in(text).any(|it| self.names.contains(&it))
    }
}

fn words_of(text: &str) -> impl Iterator<Item = &str> {
    text.split([' ', ',', ';', '(', ')'])
}

/// The shard in the description of a client's entry, such as `shard 3: put k1`.
fn shard_in(text: &str) -> Option<u64> {
    words_of(text).skip_while(|word| *word != "shard").nth(1)?.strip_suffix(':')?.parse().ok()
}

/// The leases and transactions in the description of an entry, such as `transaction 1a2b`.
fn writers_in(text: &str) -> impl Iterator<Item = String> {
    let pairs = words_of(text).zip(words_of(text).skip(1).map(|id| id.trim_end_matches(':')));
    let is_id = |id: &str| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    pairs
        .filter(move |(kind, id)| matches!(*kind, "lease" | "transaction") && is_id(id))
        .map(|(kind, id)| format!("{kind} {id}"))
}

/// The time that the non-linearizable operations cover.
fn disputed(operations: &[Asked]) -> Option<RangeInclusive<u64>> {
    let guilty =
        || operations.iter().filter(|it| matches!(it.role, Some(Role::Unplaceable | Role::Conflict)));
    let begin = guilty().map(|operation| operation.begin).min()?;
    let end = guilty().map(|operation| operation.end.unwrap_or(u64::MAX)).max()?;
    Some(begin..=end)
}

/// The numbers of the happenings that concern the `named` subjects, in the order of time.
pub fn of(scene: &Scene, named: &Subjects<'_>) -> Vec<usize> {
    // All replicas of a group apply the same changes of shards and keys, and again after a restart. Each is shown once.
    let mut told: BTreeSet<(Option<Place>, u64)> = BTreeSet::new();
    let mut is_first = |happening: &Happening| {
        let place = places::node_of(scene.lanes.word(happening.lane)).map(Place::of);
        let is_news =
            scene.kinds.word(happening.kind) != "applied" || told.insert((place, happening.indexes.0));
        is_news || !(named.is_of_shards(happening) || named.is_of_key(scene, happening))
    };
    // The first start of each node is left out; a start after its process ended is shown.
    let mut ended: BTreeSet<usize> = BTreeSet::new();
    let mut is_news = |happening: &Happening| match scene.kinds.word(happening.kind) {
        "down" => {
            ended.insert(happening.lane);
            true
        }
        "opened" => ended.contains(&happening.lane),
        _ => true,
    };
    let mut found: Vec<usize> = (0..scene.happenings.len())
        .filter(|place| is_news(&scene.happenings[*place]))
        .filter(|place| is_first(&scene.happenings[*place]))
        .filter(|place| named.concerns(scene, &scene.happenings[*place]))
        .collect();
    // Starts and ends of processes only matter from the first event on that is about something else.
    let is_about_processes = |place: &usize| {
        matches!(
            scene.kinds.word(scene.happenings[*place].kind),
            "down" | "unsynced" | "up" | "opened" | "violation" | STALL
        )
    };
    let stall = found.iter().copied().find(|place| scene.kinds.word(scene.happenings[*place].kind) == STALL);
    if let Some(first) = found.iter().position(|place| !is_about_processes(place)) {
        found.drain(..first);
    }
    // The last ones are nearest to what went wrong.
    found.drain(..found.len().saturating_sub(EVIDENCE_MAX));
    if let Some(stall) = stall.filter(|stall| !found.contains(stall)) {
        found.insert(0, stall);
    }
    found.extend(
        (0..scene.happenings.len())
            .filter(|place| scene.kinds.word(scene.happenings[*place].kind) == OPERATOR_ACTION),
    );
    found.sort_unstable();
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::{At, Client, Key, Statement};
    use eraft_base::types::{ConfigNum, Index, NodeId, ShardId, Term};
    use eraft_testbed_core::timeline::About;

    /// The evidence of a violation of `oracle`, whose message says nothing.
    fn evidence(scene: &Scene, oracle: &str, stated: &Statement, operations: &[Asked]) -> Vec<usize> {
        of(scene, &Subjects::of(scene, &Violation::new(oracle, stated.clone()), operations))
    }

    fn about(subject: impl crate::diagnosis::Mention) -> Statement {
        Statement::default().about(subject)
    }

    #[test]
    fn evidence_has_the_writes_of_a_key_in_any_position_up_to_the_offending_event() {
        let mut scene = Scene::new(["n1".to_owned()]);
        for (index, text) in [(1, "put k4, get k3"), (2, "put k40"), (3, "get k3, put k4"), (4, "put k4")] {
            scene.happened(index * 1_000, "n1", "applied", text, 1, (index, index));
        }
        let stated = about(Key("k4")).about(At(std::time::Duration::from_millis(3)));
        scene.happened(3_000, "n1", "applied", "advance the lease clock", 1, (5, 5));
        assert_eq!(evidence(&scene, "lease.not_early", &stated, &[]), [0, 2, 4]);
    }

    #[test]
    fn evidence_follows_the_leases_and_transactions_that_have_written_a_key() {
        let mut scene = Scene::new(["n1".to_owned()]);
        let entries = [
            "prepare transaction 1a2b: put k4 with lease 00a1",
            "prepare transaction 3c4d: put k5 with lease 00b2",
            "decide transaction 3c4d: commit",
            "decide transaction 1a2b: abort",
            "revoke lease 00b2",
            "delete the keys of the ended lease 00c3, lease 00a1",
        ];
        for (index, text) in (1..).zip(entries) {
            scene.happened(index, "n1", "applied", text, 1, (index, index));
        }
        assert_eq!(evidence(&scene, "lease.not_early", &about(Key("k4")), &[]), [0, 3, 5]);
    }

    #[test]
    fn evidence_has_the_migration_of_the_shard_of_a_key() {
        let mut scene = Scene::new(["g100n1".to_owned()]);
        scene.happened(1, "g100n1", "applied", "shard 3: put k4", 1, (1, 1));
        for shard in [2, 3] {
            scene.happened(shard, "g100n1", "applied", "freeze", 1, (shard, shard));
            scene.is_about(About { shards: vec![shard], config: None });
        }
        assert_eq!(evidence(&scene, "kv.linearizable", &about(Key("k4")), &[]), [0, 2]);
    }

    #[test]
    fn evidence_is_what_concerns_them() {
        let mut scene = Scene::new(["n1", "n2", "n3"].map(str::to_owned));
        scene.happened(1, "n1", "role", "leads term 1", 1, (0, 0));
        scene.happened(2, "n2", "log", "entries 2..4", 1, (2, 4));
        scene.happened(3, "n2", "log", "entries 5..5", 1, (5, 5));
        scene.happened(4, "n3", "down", "loses power", 0, (0, 0));
        scene.happened(5, "n1", "violation", "it", 0, (0, 0));
        let stated = about(NodeId(1)).about(Index(3)).about(Term(1));
        assert_eq!(evidence(&scene, "raft.x", &stated, &[]), [0, 1, 4]);
        let mut scene = Scene::new(["n1", "n2"].map(str::to_owned));
        for (at, lane, kind) in
            [(1, "n1", "opened"), (2, "n2", "opened"), (3, "n1", "down"), (4, "n1", "opened")]
        {
            scene.happened(at, lane, kind, "it", 0, (0, 0));
        }
        assert_eq!(
            evidence(&scene, "kv.x", &about(Key("k1")), &[]),
            [2, 3],
            "that every node begins is no news"
        );
    }

    #[test]
    fn evidence_includes_operator_actions_before_the_first_related_event() {
        let mut scene = Scene::new(["g100n1", "o1"].map(str::to_owned));
        scene.happened(1, "o1", OPERATOR_ACTION, "leave g101: config-2", 0, (0, 0));
        for at in 2..100 {
            scene.happened(at, "g100n1", "log", "entries 3..3", 1, (3, 3));
        }
        let found = evidence(&scene, "raft.x", &about(GroupId(100)).about(Index(3)), &[]);
        assert_eq!((found[0], found.len()), (0, EVIDENCE_MAX + 1));
    }

    #[test]
    fn what_is_about_no_entry_is_no_evidence_where_entry_0_is_named() {
        let mut scene = Scene::new(["n1", "n2"].map(str::to_owned));
        scene.happened(1, "n1", "snapshot", "sends n2 a snapshot", 0, (0, 0));
        scene.happened(2, "n2", "log", "entries 1..3", 1, (1, 3));
        let stated = about(NodeId(2)).about(Index(2)).about(Index(0));
        assert_eq!(evidence(&scene, "raft.x", &stated, &[]), [1]);
    }

    #[test]
    fn why_a_node_cannot_start_is_told_by_its_own_disk() {
        let mut scene = Scene::new(["n1", "n2"].map(str::to_owned));
        for (at, lane, kind, indexes) in [
            (1, "n2", "log", (1, 1)),
            (2, "n1", "log", (1, 1)),
            (3, "n1", "log", (2, 2)),
            (4, "n1", "snapshot", (15, 16)),
            (5, "n1", "log", (15, 16)),
            (6, "n1", "down", (0, 0)),
        ] {
            scene.happened(at, lane, kind, "it", 1, indexes);
        }
        let stated = about(NodeId(1)).about(Index(16)).about(Index(1));
        assert_eq!(evidence(&scene, "sim.exit", &stated, &[]), [1, 3, 4, 5]);
    }

    #[test]
    fn terms_and_entries_of_other_groups_are_no_evidence_but_what_they_do_with_the_shard_is() {
        let mut scene = Scene::new(["s1", "g100n1", "g100n2", "g101n1"].map(str::to_owned));
        scene.happened(1, "s1", "role", "leads term 1", 1, (0, 0));
        scene.happened(2, "g101n1", "log", "entries 2..4", 1, (2, 4));
        scene.happened(3, "g100n1", "log", "entries 2..4", 1, (2, 4));
        let shard = |shard| About { shards: vec![shard], config: None };
        for (at, lane, about) in [(4, "g101n1", 7), (5, "g100n1", 6), (6, "g100n1", 7), (7, "g100n2", 7)] {
            scene.happened(at, lane, "applied", "it", 1, (at.min(6) + 10, at.min(6) + 10));
            scene.is_about(shard(about));
        }
        let entries = about(GroupId(100)).about(Index(3)).about(Term(1));
        assert_eq!(evidence(&scene, "raft.x", &entries, &[]), [2]);
        let shards = about(GroupId(100)).about(ShardId(7)).about(ConfigNum(2));
        assert_eq!(
            evidence(&scene, "shard.x", &shards, &[]),
            [3, 5],
            "the other replica of g100 says the same"
        );
    }

    #[test]
    fn of_operations_that_do_not_fit_it_is_what_was_applied_to_their_key_at_the_time() {
        let mut scene = Scene::new(["n1", "n2", "c1"].map(str::to_owned));
        for (at, lane, index, text) in [
            (1, "n1", 1, "applied 1@1 put k1 (number 1)"),
            (3, "n2", 1, "applied 1@1 put k1 (number 1)"),
            (4, "n1", 2, "applied 2@1 put k1 (number 2)"),
            (5, "n2", 2, "applied 2@1 put k1 (number 2)"),
            (5, "n1", 3, "applied 3@1 put k10 (number 3)"),
            (6, "n1", 4, "applied 4@1 put k1 (number 2)"),
        ] {
            scene.happened(at, lane, "applied", text, 1, (index, index));
        }
        let asked = |begin, end, role| Asked {
            begin,
            end: Some(end),
            partition: r#""k1""#.to_owned(),
            role: Some(role),
            ..Asked::default()
        };
        let operations =
            [asked(3, 5, Role::Conflict), asked(7, 9, Role::Unplaceable), asked(0, 1, Role::Before)];
        let stated = about(Client("c1")).about(Key("k1"));
        assert_eq!(evidence(&scene, "kv.linearizable", &stated, &operations), [2, 5]);
    }
}
