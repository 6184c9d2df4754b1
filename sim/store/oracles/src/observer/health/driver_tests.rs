//! Breaks each rule of driver.premises, next to the last step that keeps it.

use eraft_base::types::Term;
use eraft_raft::Message;

use super::super::testing::{Node, entry, message, plan};
use super::*;

const PEER: NodeId = NodeId(2);

fn rules() -> Rules {
    Drivers::new(&plan("[cluster]\nlog_bytes_max = 256\napply_overlay_bytes_max = 100")).rules
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[track_caller]
fn assert_breaks(ruling: Ruling, words: &str) {
    let violation = ruling.expect_err("driver.premises is violated");
    let text = violation.text();
    assert!(text.contains(words), "{text}");
}

#[test]
fn overlay_holds_two_full_layers_until_a_flush() {
    let (mut process, rules) = (Process::default(), rules());
    assert!((1..=7).all(|index| process.check_overlay(Index(index), 100, &rules).is_ok()));
    assert_breaks(process.check_overlay(Index(8), 100, &rules), "700 bytes wait for a flush");
    process.flushed(Index(1));
    assert_eq!(process.check_overlay(Index(8), 100, &rules), Ok(()));
}

#[test]
fn compaction_stops_at_the_durable_state_and_at_an_outgoing_snapshot() {
    let (mut node, rules) = (Node::leader(), rules());
    let mut process = Process { flushed: Index(1), ..Process::default() };
    let compact = |through| Input::Compact { through: Index(through) };
    assert_eq!(process.check_compaction(&compact(1), &[], &node.raft, &rules), Ok(()));
    assert_breaks(process.check_compaction(&compact(2), &[], &node.raft, &rules), "ends at entry 1");

    node.step(compact(1));
    let sent = Input::SnapshotSent { to: PEER, installed: Some(Index(0)) };
    process.snapshots.insert(PEER, true);
    assert_eq!(process.check_compaction(&sent, &[], &node.raft, &rules), Ok(()));
    let send = [Effect::SendSnapshot { to: PEER, term: Term(1) }];
    process.check_compaction(&Input::Timeout(Timer::Heartbeat), &send, &node.raft, &rules).unwrap();
    assert_breaks(process.check_compaction(&sent, &[], &node.raft, &rules), "needs another snapshot");
}

#[test]
fn compaction_may_pass_a_snapshot_only_on_the_node_whose_log_limit_was_lowered() {
    let compact_during_snapshot = |tuned: NodeId| {
        let (mut node, mut drivers) = (Node::leader(), Drivers::new(&plan("")));
        let id = node.raft.id();
        drivers.processes.insert(id, Process { flushed: Index(1), ..Process::default() });
        let step = |drivers: &mut Drivers, input: &Input, effects: &[Effect], raft: &Raft| {
            drivers.check(ms(0), id, &Event::Stepped { input: Some(input), effects, raft })
        };
        let send = [Effect::SendSnapshot { to: PEER, term: Term(1) }];
        step(&mut drivers, &Input::Timeout(Timer::Heartbeat), &send, &node.raft)?;
        drivers.allow_log_limit(tuned, 0);
        let compact = Input::Compact { through: Index(1) };
        node.step(compact.clone());
        step(&mut drivers, &compact, &[], &node.raft)?;
        step(&mut drivers, &Input::SnapshotSent { to: PEER, installed: Some(Index(0)) }, &[], &node.raft)
    };
    assert!(compact_during_snapshot(NodeId(1)).is_ok());
    assert!(compact_during_snapshot(PEER).is_err());
}

#[test]
fn full_log_accepts_only_the_rest_of_a_batch() {
    let (raft, rules) = (Node::leader().raft, rules());
    let previous = raft.log().last();
    let body = Body::Append { previous, entries: vec![entry(2, 8)], commit: Index(1) };
    let append = Input::Message { from: PEER, message: Message { term: Term(1), body } };
    let full = || Process { log_full_since: Some(ms(5)), ..Process::default() };
    assert_eq!(full().check_log_room(ms(5), &append, &raft, &rules), Ok(()));
    assert_breaks(full().check_log_room(ms(6), &append, &raft, &rules), "accepts more entries");
}

#[test]
fn election_timer_waits_for_the_shortest_timeout_except_in_a_failover() {
    let (raft, rules) = (Node::leader().raft, rules());
    let time_out = |at, is_failing_over| {
        let mut process = Process::default();
        let heartbeat = message(2, 1, Body::Heartbeat { commit: Index(0), round: 0 });
        process.check_election_timer(ms(0), &heartbeat, &[Effect::Arm(Timer::Election)], &raft, &rules)?;
        process.is_failing_over = is_failing_over;
        process.check_election_timer(ms(at), &Input::Timeout(Timer::Election), &[], &raft, &rules)
    };
    assert_eq!((time_out(300, false), time_out(299, true)), (Ok(()), Ok(())));
    assert_breaks(time_out(299, false), "has an election timeout");
}

#[test]
fn replacement_waits_for_silence_and_for_the_end_of_a_snapshot() {
    let (raft, rules, mut process) = (Node::leader().raft, rules(), Process::default());
    let reply = message(2, 1, Body::AppendAccepted { matched: Index(1) });
    process.check_replacement(ms(0), &reply, &raft, &rules).unwrap();
    let replace = Input::Identify { records: BTreeMap::new(), replaced: Some(PEER) };
    assert_breaks(process.check_replacement(ms(1_999), &replace, &raft, &rules), "after its last reply");
    assert_eq!(process.check_replacement(ms(2_000), &replace, &raft, &rules), Ok(()));
    process.snapshots.insert(PEER, false);
    assert_breaks(process.check_replacement(ms(2_000), &replace, &raft, &rules), "sends it a snapshot");
}
