//! The limits of the exemptions that a loss of entries grants.

use eraft_base::types::Index;
use eraft_machine::kv::USER_PREFIX;
use eraft_sim_oracles::observer::Loss;
use eraft_sim_oracles::observer::transactions::element;
use eraft_sim_plan::scenario::places::Place;

use super::super::inputs::{compare, only, operation};
use super::*;

const LOST: &str = "t/r0";
const OTHER: &str = "t/r1";
/// The last entry that a forced recovery keeps, and that a loss of disks keeps.
const RECOVERY: Index = Index(4);
const DISKS: Index = Index(0);

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn state(call: usize, version: u64) -> KeyState {
    KeyState { value: Some(element(call, 0, "")), version, created: version, ..KeyState::default() }
}

/// Records that `key` got the state `written` in this `second`. Only `LOST` is in shard 0.
fn write(applied: &mut Applied, key: &'static str, written: KeyState, second: u64) {
    let change = Change { written, shard: u64::from(key != LOST), at: seconds(second), ..Change::default() };
    applied.keys.entry(key.into()).or_insert_with(|| vec![Change::default()]).push(change);
}

/// Loses the entries from second 2 to second 4, which have created `key`.
fn lose(applied: &mut Applied, key: &'static str, kept: Index) {
    let mut loss = Loss::new(Place::Alone, kept, seconds(2), seconds(4));
    loss.restored.insert((0, [USER_PREFIX, key.as_bytes()].concat().into()), None);
    loss.keys.insert(key.into());
    applied.rewind(&mut loss);
}

/// A call that begins and succeeds in this `second`.
fn call(transaction: pb::Transaction, result: KeyState, second: u64) -> Call {
    let end = Some((seconds(second), Outcome::Executed { succeeded: true, results: vec![result] }));
    Call { transaction, begun: seconds(second), end, ..Call::default() }
}

#[test]
fn check_calls_excuses_only_calls_on_lost_keys_during_the_loss() {
    let reads_lost_value = |key, second| {
        let mut applied = Applied::default();
        write(&mut applied, LOST, state(0, 5), 2);
        lose(&mut applied, LOST, RECOVERY);
        let put = call(only([operation(Action::Put, LOST)]), state(0, 5), 2);
        check_calls(&[put, call(only([operation(Action::Get, key)]), state(0, 5), second)], &applied)
    };
    assert!(Exemption::LostTransactions.is_used_by(|| reads_lost_value(LOST, 3).unwrap()));
    assert_eq!(reads_lost_value(LOST, 5).unwrap_err().0, TXN_SERIALIZABLE, "the read follows the loss");
    assert_eq!(reads_lost_value(OTHER, 3).unwrap_err().0, TXN_SERIALIZABLE, "its key has lost nothing");
}

#[test]
fn check_versions_lets_only_a_key_on_lost_disks_fall_after_a_clock_fault() {
    let falls = |key, kept, had_wrong_clock| {
        let mut applied = Applied::default();
        write(&mut applied, LOST, state(0, 5), 2);
        write(&mut applied, OTHER, state(0, 5), 2);
        lose(&mut applied, LOST, kept);
        write(&mut applied, key, state(1, 3), 5);
        check_versions(&applied, had_wrong_clock)
    };
    assert!(Exemption::LostVersions.is_used_by(|| falls(LOST, DISKS, true).unwrap()));
    for (key, kept, had_wrong_clock) in [(OTHER, DISKS, true), (LOST, RECOVERY, true), (LOST, DISKS, false)] {
        assert_eq!(falls(key, kept, had_wrong_clock).unwrap_err().0, VERSION_RISES, "{key} {kept}");
    }
}

#[test]
fn check_versions_lets_only_the_lost_write_itself_repeat_its_version() {
    let repeats_version = |writer| {
        let mut applied = Applied::default();
        write(&mut applied, LOST, state(0, 5), 2);
        lose(&mut applied, LOST, RECOVERY);
        write(&mut applied, LOST, state(writer, 5), 5);
        check_versions(&applied, false)
    };
    assert!(Exemption::RedoneWrite.is_used_by(|| repeats_version(0).unwrap()));
    assert_eq!(repeats_version(1).unwrap_err().0, VERSION_RISES);
}

#[test]
fn check_tokens_lets_a_token_fall_only_across_the_loss_of_its_lock() {
    let falls = |lost_key, first_second| {
        let mut applied = Applied::default();
        lose(&mut applied, lost_key, RECOVERY);
        let mut calls = Vec::new();
        for (token, second) in [(9, first_second), (7, 6)] {
            write(&mut applied, GUARDED, state(calls.len(), second), second);
            let mut guarded = only([operation(Action::Append, GUARDED)]);
            guarded.compares.push(compare(MUTEX, Expected::Created(token)));
            calls.push(call(guarded, KeyState::default(), second));
        }
        check_tokens(&calls, &applied)
    };
    assert!(Exemption::LostToken.is_used_by(|| falls(MUTEX, 1).unwrap()));
    assert_eq!(falls(MUTEX, 5).unwrap_err().0, TXN_SERIALIZABLE, "both writes follow the loss");
    assert_eq!(falls(LOST, 1).unwrap_err().0, TXN_SERIALIZABLE, "the lock was not rolled back");
}
