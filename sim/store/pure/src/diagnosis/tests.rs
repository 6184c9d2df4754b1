use eraft_base::types::{GroupId, Index, NodeId, ShardId, Term};
use eraft_raft::Position;

use super::*;
use crate::oracles::Violation;
use crate::statement;

#[test]
fn statement_puts_each_argument_into_text_and_diagnosis() {
    let node = NodeId(2);
    let attempts = 3;
    let stated = statement!(
        "{node} applies {actual} instead of {expected} after {attempts} attempts",
        node,
        actual = Position { index: Index(5), term: Term(1) },
        expected = Position { index: Index(5), term: Term(2) },
    );
    assert_eq!(stated.text(), "n2 applies entry 5 of term 1 instead of entry 5 of term 2 after 3 attempts");
    let diagnosis = Diagnosis {
        nodes: vec!["n2".to_owned()],
        terms: vec![1, 2],
        entries: vec![5],
        expected: Some("entry 5 of term 2".to_owned()),
        actual: Some("entry 5 of term 1".to_owned()),
        ..Diagnosis::default()
    };
    assert_eq!(*stated.diagnosis(), diagnosis);
}

#[test]
fn statement_inherits_the_subjects_of_its_parts() {
    let part = statement!("{key} has {actual}", key = Key("k1"), actual = Value::<&str>(None)).premise();
    let groups = vec![GroupId(100), GroupId(101), GroupId(102)];
    let whole = statement!("in {groups}, {part}", groups, part).about(ShardId(4));
    assert_eq!(whole.text(), "in g100, g101 and g102, \"k1\" has no value");
    let diagnosis = whole.diagnosis();
    assert_eq!(diagnosis.keys, ["k1"]);
    assert_eq!(diagnosis.groups, [100, 101, 102]);
    assert_eq!(diagnosis.shards, [4]);
    assert_eq!(diagnosis.actual.as_deref(), Some("no value"));
    assert!(diagnosis.is_premise);
}

#[test]
fn value_is_escaped_and_keeps_both_ends() {
    let text = |value: &[u8]| statement!("{actual}", actual = Value(Some(value))).to_string();
    assert_eq!(text(b"a\"\x1b\xff"), r#""a\"\x1b\xff""#);
    let long = text(&[b"first ".as_slice(), &[b'.'; 100], b" last"].concat());
    assert!(long.starts_with("\"first ") && long.contains(" last\" (111 bytes, hash "), "{long}");
}

#[test]
fn index_zero_is_not_an_entry() {
    let stated = statement!("after {previous}", previous = Index(0));
    assert_eq!(stated.text(), "after 0");
    assert!(stated.diagnosis().entries.is_empty());
}

#[test]
fn shard_violations_of_different_rules_have_different_fingerprints() {
    let fingerprint = |text: &str, rule: &str| {
        crate::shards::violation(("shard.no_loss", Statement::from(text).rule(rule))).fingerprint.clone()
    };
    assert_eq!(fingerprint("a key is missing", "first"), fingerprint("a session is missing", "first"));
    assert_ne!(fingerprint("a key is missing", "first"), fingerprint("a key is missing", "second"));
}

#[test]
fn violation_of_a_premise_says_how_to_turn_premises_off() {
    let stated = || statement!("{node} skips the pre-vote", node = NodeId(1));
    assert_eq!(Violation::new("raft.pre_vote", stated()).message, "n1 skips the pre-vote");
    assert!(Violation::new("raft.pre_vote", stated().premise()).message.contains("--no-premises"));
}
