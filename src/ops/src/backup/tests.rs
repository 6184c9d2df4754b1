//! Tests of backup files that need no cluster.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::before::Before;
use super::chain::{self, Chain};
use super::difference::Difference;
use super::manifest::{Base, FORMAT, Manifest};
use super::rest::{self, Rest};
use super::retention::{self, Plan};
use super::writer::Writer;
use crate::{Error, ErrorKind, Reporter};
use eraft_machine::StateDigest;
use eraft_proto::backup::Pair;

type Keys = BTreeMap<Vec<u8>, Vec<u8>>;

/// Writes `keys` as the part for `shard`, imitating a node that has received the range hashes of `before`.
fn write(writer: &mut Writer, shard: u64, before: &Before<'_>, keys: &Keys) {
    let known = before.ranges(shard + 1).unwrap();
    let mut part = Difference::begin(writer, shard, before);
    let mut rest = keys.iter().peekable();
    let mut after = None;
    for range in known.iter().filter(|range| range.shard == shard) {
        let pairs: Vec<_> = std::iter::from_fn(|| rest.next_if(|(key, _)| **key <= range.up_to)).collect();
        let sum = pairs.iter().fold(StateDigest::default(), |sum, (key, value)| sum.with(key, value));
        if sum == (StateDigest { hash: range.hash, keys: range.keys, bytes: range.bytes }) {
            part.same(after, &range.up_to).unwrap();
        } else {
            for (key, value) in pairs {
                part.add(Pair { key: key.clone().into(), value: Some(value.clone().into()), deadline_ms: 0 })
                    .unwrap();
            }
        }
        after = Some(&range.up_to);
    }
    for (key, value) in rest {
        part.add(Pair { key: key.clone().into(), value: Some(value.clone().into()), deadline_ms: 0 })
            .unwrap();
    }
    part.end(Some(100), 1, (0, 0)).unwrap();
}

/// Saves `shards` to the file `number`, as an incremental backup if there is a `base`.
fn save_to(directory: &Path, number: u64, base: Option<&Chain>, shards: &[Keys]) -> PathBuf {
    let path = directory.join(format!("{number}.eraft"));
    let mut writer = Writer::create(&path).unwrap();
    for (shard, keys) in (0..).zip(shards) {
        write(&mut writer, shard, &base.map_or(Before::Nothing, Before::Base), keys);
    }
    finish(writer, number, base, shards);
    path
}

fn manifest(number: u64, base: Option<&Chain>, shards: &[Keys]) -> Manifest {
    Manifest {
        identities: Default::default(),
        format: FORMAT,
        id: number.to_string(),
        base: base.map(|base| Base { file: base.newest().name(), id: base.newest().manifest.id.clone() }),
        saved_at: String::new(),
        saved_ms: number,
        local_clock_ms: None,
        version: String::new(),
        cluster_id: "eraft".to_owned(),
        shards: Some(shards.len() as u64),
        config: None,
        key_version_max: 0,
        omitted_keys: 0,
        omitted_by_old_nodes: false,
        parts: Vec::new(),
    }
}

fn finish(writer: Writer, number: u64, base: Option<&Chain>, shards: &[Keys]) {
    writer.finish(manifest(number, base, shards)).unwrap();
}

fn load(path: &Path) -> Result<Vec<Keys>, Error> {
    let chain = Chain::open(path)?;
    let pair = |pair: Pair| (pair.key.to_vec(), pair.value().to_vec());
    chain.shards().map(|shard| chain.state(shard).map(|read| read.map(pair)).collect()).collect()
}

fn keys() -> impl Strategy<Value = Keys> {
    btree_map(vec(0..3u8, 0..3), vec(0..2u8, 0..3), 0..12)
}

proptest! {
    #[test]
    #[ignore = "slow"]
    fn a_full_backup_with_its_increments_is_the_last_state(saves in vec([keys(), keys()], 1..6)) {
        let directory = tempfile::tempdir().unwrap();
        let mut base: Option<Chain> = None;
        for (number, shards) in (1..).zip(&saves) {
            let path = save_to(directory.path(), number, base.as_ref(), shards);
            prop_assert_eq!(&load(&path).unwrap()[..], &shards[..]);
            base = Some(Chain::open(&path).unwrap());
        }
        prop_assert_eq!(chain::ends(directory.path()).unwrap().len(), 1);
    }

    #[test]
    #[ignore = "slow"]
    fn a_save_goes_on_from_what_an_interrupted_one_has_left(
        [first, second, now] in [keys(), keys(), keys()], cut in any::<prop::sample::Index>(), in_directory in any::<bool>(),
    ) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("2.eraft");
        let left = save_to(directory.path(), 1, None, &[first, second.clone()]);
        let bytes = fs::read(&left).unwrap();
        fs::remove_file(&left).unwrap();
        fs::write(directory.path().join(".2.eraft.partial"), &bytes[..cut.index(bytes.len())]).unwrap();
        let rest = Rest::take(&path, in_directory);
        let before = rest.as_ref().map_or(Before::Nothing, Before::Rest);
        let mut writer = Writer::create(&path).unwrap();
        let shards = [now, second];
        for (shard, keys) in (0..).zip(&shards) {
            write(&mut writer, shard, &before, keys);
        }
        finish(writer, 2, None, &shards);
        rest.into_iter().for_each(Rest::remove);
        prop_assert_eq!(&load(&path).unwrap()[..], &shards[..]);
        prop_assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    #[ignore = "slow"]
    fn damage_anywhere_is_refused_with_the_name_of_a_file(
        [first, second] in [keys(), keys()], in_full in any::<bool>(), at in any::<prop::sample::Index>(), bit in 0..8u8,
        cut in any::<bool>(),
    ) {
        let directory = tempfile::tempdir().unwrap();
        let full = save_to(directory.path(), 1, None, &[first]);
        let increment = save_to(directory.path(), 2, Some(&Chain::open(&full).unwrap()), &[second]);
        let damaged = if in_full { &full } else { &increment };
        let mut bytes = fs::read(damaged).unwrap();
        let at = at.index(bytes.len());
        if cut { bytes.truncate(at) } else { bytes[at] ^= 1 << bit };
        fs::write(damaged, bytes).unwrap();
        let failure = load(&increment).unwrap_err();
        prop_assert_eq!(failure.kind, ErrorKind::Corrupt);
        prop_assert!(failure.message.contains(&damaged.display().to_string()), "{}", failure.message);
    }

    #[test]
    fn any_bytes_behind_the_right_ends_are_refused(middle in vec(any::<u8>(), 0..200), at in 0..240u64) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("1.eraft");
        fs::write(&path, [&b"ERAFTBK1"[..], &middle, &at.to_le_bytes(), b"ERAFTEND"].concat()).unwrap();
        prop_assert_eq!(load(&path).unwrap_err().kind, ErrorKind::Corrupt);
    }
}

#[test]
fn what_a_backup_builds_on_is_missed() {
    let directory = tempfile::tempdir().unwrap();
    let keys = Keys::from([(b"a".to_vec(), b"1".to_vec())]);
    let full = save_to(directory.path(), 1, None, std::slice::from_ref(&keys));
    let increment = save_to(directory.path(), 2, Some(&Chain::open(&full).unwrap()), &[keys]);
    let other = save_to(directory.path(), 3, None, &[Keys::new()]);
    fs::rename(&other, &full).unwrap();
    assert!(load(&increment).unwrap_err().message.contains("has been replaced by a different backup"));
    fs::remove_file(&full).unwrap();
    assert!(load(&increment).unwrap_err().message.contains("is missing"));
}

#[test]
fn a_file_that_cannot_be_completed_takes_no_room() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("1.eraft");
    fs::create_dir(&path).unwrap();
    let mut writer = Writer::create(&path).unwrap();
    writer.keep_partial();
    assert!(writer.finish(manifest(1, None, &[])).is_err());
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[test]
fn what_is_needed_stays() {
    let directory = tempfile::tempdir().unwrap();
    let save = |number, base: Option<&PathBuf>| {
        save_to(
            directory.path(),
            number,
            base.map(|base| Chain::open(base).unwrap()).as_ref(),
            &[Keys::new()],
        )
    };
    let old = save(1, None);
    let old_increment = save(2, Some(&old));
    let full = save(3, None);
    let increment = save(4, Some(&full));
    let newest = save(5, Some(&increment));
    let since = |ms| std::time::UNIX_EPOCH + std::time::Duration::from_millis(ms);
    let removed = |ms| retention::plan(directory.path(), since(ms), &Reporter::default()).unwrap().remove;
    assert_eq!(removed(1), [] as [PathBuf; 0]);
    assert_eq!(removed(2), [] as [PathBuf; 0]);
    assert_eq!(removed(3), [old.clone(), old_increment.clone()]);
    assert_eq!(
        removed(1_000),
        [old.clone(), old_increment.clone()],
        "the latest backup and its bases are kept: {newest:?}"
    );
    // An unreadable backup is kept because its age and contents are unknown. Other backups are still deleted.
    fs::write(&old, "damaged").unwrap();
    let Plan { remove: removed, failures, .. } =
        retention::plan(directory.path(), since(1_000), &Reporter::default()).unwrap();
    assert_eq!(removed, [old_increment]);
    assert!(failures.len() == 1 && failures[0].message.contains(old.to_str().unwrap()), "{failures:?}");
}

/// Saves one key to the file `number`, as an incremental backup if there is a `base`.
fn save_key(directory: &Path, number: u64, base: Option<&Path>) -> PathBuf {
    let keys = Keys::from([(b"key".to_vec(), number.to_string().into_bytes())]);
    save_to(directory, number, base.map(|base| Chain::open(base).unwrap()).as_ref(), &[keys])
}

/// Corrupts the first data frame and leaves the manifest readable.
fn corrupt_data(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    bytes[28] ^= 1;
    fs::write(path, bytes).unwrap();
    assert!(Chain::open(path).is_ok() && load(path).is_err());
}

fn plan_with_all_expired(directory: &Path) -> Plan {
    retention::plan(directory, std::time::SystemTime::now(), &Reporter::default()).unwrap()
}

#[test]
fn retention_keeps_the_last_restorable_backup_when_newer_ones_are_corrupt() {
    let directory = tempfile::tempdir().unwrap();
    let [oldest, good, bad, latest] = [1, 2, 3, 4].map(|number| save_key(directory.path(), number, None));
    corrupt_data(&bad);
    corrupt_data(&latest);
    let plan = plan_with_all_expired(directory.path());
    assert_eq!((plan.remove, plan.spared), (vec![oldest], vec![bad, good]));
    assert_eq!(plan.failures.len(), 2);
    assert!(plan.failures[0].message.contains(latest.to_str().unwrap()), "{:?}", plan.failures);
}

#[test]
fn retention_keeps_the_previous_chain_when_the_latest_has_lost_its_base() {
    let directory = tempfile::tempdir().unwrap();
    let full = save_key(directory.path(), 1, None);
    let incremental = save_key(directory.path(), 2, Some(&full));
    let lost = save_key(directory.path(), 3, None);
    save_key(directory.path(), 4, Some(&lost));
    fs::remove_file(lost).unwrap();
    let plan = plan_with_all_expired(directory.path());
    assert_eq!((plan.remove, plan.spared, plan.failures.len()), (vec![], vec![incremental], 1));
}

#[test]
fn retention_relies_on_an_intact_full_backup_and_reports_its_corrupt_incremental() {
    let directory = tempfile::tempdir().unwrap();
    let [old, full] = [1, 2].map(|number| save_key(directory.path(), number, None));
    corrupt_data(&save_key(directory.path(), 3, Some(&full)));
    let plan = plan_with_all_expired(directory.path());
    assert_eq!((plan.remove, plan.failures.len()), (vec![old], 1));
}

#[test]
fn retention_keeps_the_target_of_a_link_to_the_latest_backup() {
    let directory = tempfile::tempdir().unwrap();
    let [old, target] = [1, 2].map(|number| save_key(directory.path(), number, None));
    std::os::unix::fs::symlink(target, directory.path().join("latest.eraft")).unwrap();
    assert_eq!(plan_with_all_expired(directory.path()).remove, [old]);
}

#[test]
fn retention_keeps_the_last_backup_of_each_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let [old, last] = [1, 2].map(|number| save_key(directory.path(), number, None));
    save_to(directory.path(), 3, None, &[Keys::new(), Keys::new()]);
    let plan = plan_with_all_expired(directory.path());
    assert_eq!((plan.remove, plan.spared), (vec![old], vec![last]));
}

#[test]
fn retention_keeps_the_base_of_an_unreadable_incremental_backup() {
    let directory = tempfile::tempdir().unwrap();
    let named = |number, is_incremental| directory.path().join(chain::name_in_series(number, is_incremental));
    for number in [1, 2, 4] {
        fs::rename(save_key(directory.path(), number, None), named(number, false)).unwrap();
    }
    fs::write(named(3, true), "still being copied").unwrap();
    assert_eq!(plan_with_all_expired(directory.path()).remove, [named(1, false)]);
}

#[test]
fn the_newest_backup_is_so_by_its_time_and_not_by_its_name() {
    let directory = tempfile::tempdir().unwrap();
    let save = |number, name: &str| {
        let path = save_to(directory.path(), number, None, &[Keys::new()]);
        let named = directory.path().join(name);
        fs::rename(path, &named).unwrap();
        named
    };
    let old = save(1, "before-upgrade.eraft");
    let (second, third) = (chain::name_in_series(2, false), chain::name_in_series(3, true));
    let series = [save(2, &second), save(3, &third)];
    assert_eq!(chain::backups(directory.path()).unwrap(), [&[old.clone()][..], &series].concat());
    assert_eq!(chain::newest(directory.path()).unwrap(), series[1]);
    assert!(chain::is_in_series(&series[0]) && chain::is_in_series(&series[1]) && !chain::is_in_series(&old));
    // A corrupt latest backup is not skipped, because the user did not ask for an older one.
    fs::write(&series[1], "damaged").unwrap();
    assert_eq!(chain::newest(directory.path()).unwrap(), series[1]);
}

#[test]
fn a_file_that_another_save_writes_is_left_alone() {
    let directory = tempfile::tempdir().unwrap();
    let keys = Keys::from([(b"a".to_vec(), b"1".to_vec())]);
    // Saving to a directory deletes the partial files of incremental backups.
    for name in ["1.eraft", "1-increment.eraft"] {
        let path = directory.path().join(name);
        let mut writer = Writer::create(&path).unwrap();
        write(&mut writer, 0, &Before::Nothing, &keys);
        assert_eq!(Writer::create(&path).err().map(|failure| failure.kind), Some(ErrorKind::Unavailable));
        assert!(Rest::take(&path, false).is_none());
        assert!(Rest::take(&directory.path().join("2.eraft"), true).is_none());
        rest::remove_all(directory.path());
        finish(writer, 1, None, std::slice::from_ref(&keys));
        assert_eq!(load(&path).unwrap(), std::slice::from_ref(&keys));
    }
}

#[test]
fn origin_reads_the_configuration_number_from_the_manifest() {
    let mut config = eraft_machine::ctrler::Config::empty(2);
    config.num.0 = 7;
    let config = Some(crate::config_json::config_as_json(&config));
    assert_eq!(super::origin::Origin::of(&Manifest { config, ..manifest(1, None, &[]) }).config, Some(7));
}
