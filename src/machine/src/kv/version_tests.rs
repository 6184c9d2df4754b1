//! Uses pinned state hashes to check that entries have the same effect in every version.

use super::machine_tests::{Group, append, close, execute, open, small};

/// The effect of entries never changes, because nodes of an older version apply the same ones beside newer nodes. The third
/// entry comes from a leader whose clock is far ahead.
#[test]
fn the_state_that_entries_make_is_the_same_in_every_version() {
    let mut group = Group::new(small());
    let commands = [
        open(1, 1_000),
        execute(1, 1, 1, append("k", "a"), 1_010),
        open(2, 3_976_000_000_000),
        execute(2, 1, 1, append("k", "b"), 1_020),
        close(1, 1_030),
        execute(1, 2, 2, append("k", "c"), 1_040),
        open(3, 3_976_000_000_200),
    ];
    let mut content = crate::StateDigest::default();
    let mut hashes = vec![];
    for command in commands {
        let before = group.map.clone();
        let (batch, _) = group.apply(&command);
        content = content.after(crate::hash_delta(&before, &batch).unwrap());
        hashes.push(format!("{:016x}", content.hash));
    }
    let known = [
        "58e45aa6e385b3f5",
        "5b5e195c96ca733a",
        "3fe0d79a497d1fd5",
        "bf04bb0c08cf11ca",
        "d6cd468f57b972ae",
        "d6cd468f57b972ae",
        "438a65ba0fd27655",
    ];
    assert_eq!(hashes, known);
}
