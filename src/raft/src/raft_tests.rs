//! Tests of the core's response to malformed or delayed messages and to a stalled disk.

use bytes::Bytes;
use eraft_base::mutants::Mutants;
use proptest::prelude::*;

use super::super::effect::RequestId;
use super::super::election::STANDSTILL_TIMEOUTS;
use super::*;

const GROUP: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// The first node of a group of these members, at its start.
fn first_of(members: &[NodeId]) -> Raft {
    let membership = Membership::of(members.iter().copied());
    let log = Log::new(Base { position: Position::default(), membership });
    Raft::new(Config::new(members[0]), HardState::default(), log, Index(0), &mut Vec::new())
}

fn step(raft: &mut Raft, input: Input) -> Vec<Effect> {
    let mut effects = Vec::new();
    raft.step(input, &mut effects);
    effects
}

/// The second node says this in term 1.
fn hears(body: Body) -> Input {
    Input::Message { from: GROUP[1], message: Message { term: Term(1), body } }
}

/// The first node of [`GROUP`], which leads term 1 and has made nothing durable since.
fn leader() -> Raft {
    let mut raft = first_of(&GROUP);
    step(&mut raft, Input::Timeout(Timer::Election));
    step(&mut raft, hears(Body::PreVoteReply { granted: true }));
    step(&mut raft, Input::Persisted(WriteId(1)));
    step(&mut raft, hears(Body::VoteReply { granted: true }));
    assert!(raft.is_leader());
    raft
}

/// These nodes have written what `raft` has sent them, up to `matched`.
fn acknowledge(raft: &mut Raft, nodes: &[NodeId], matched: u64) {
    for from in nodes {
        let message = Message { term: Term(1), body: Body::AppendAccepted { matched: Index(matched) } };
        step(raft, Input::Message { from: *from, message });
    }
}

/// The number of election timeouts (at most 99) for which `raft` stays leader while `nodes` acknowledge
/// entries up to `matched`.
fn timeouts_led(raft: &mut Raft, nodes: &[NodeId], matched: u64) -> usize {
    let leads_on = |_: &i32| {
        acknowledge(raft, nodes, matched);
        step(raft, Input::Timeout(Timer::Election));
        raft.is_leader()
    };
    (1..100).take_while(leads_on).count()
}

/// The first node leads term 2 with its first entry committed, and has just received a read.
fn reelected_leader_with_a_read() -> Raft {
    let mut raft = leader();
    let in_term_2 = |body| Input::Message { from: GROUP[1], message: Message { term: Term(2), body } };
    // The leader fails its second quorum check, and campaigns after the next timeout.
    (0..3).for_each(|_| drop(step(&mut raft, Input::Timeout(Timer::Election))));
    step(&mut raft, in_term_2(Body::PreVoteReply { granted: true }));
    step(&mut raft, Input::Persisted(WriteId(3)));
    step(&mut raft, in_term_2(Body::VoteReply { granted: true }));
    step(&mut raft, Input::Persisted(WriteId(4)));
    step(&mut raft, in_term_2(Body::AppendAccepted { matched: Index(2) }));
    assert_eq!((raft.is_leader(), raft.commit()), (true, Index(2)));
    step(&mut raft, Input::Read(RequestId(1)));
    raft
}

fn confirms_a_read(raft: &mut Raft, message: Message) -> bool {
    let effects = step(raft, Input::Message { from: GROUP[1], message });
    effects.iter().any(|effect| matches!(effect, Effect::ReadReady { .. }))
}

/// The reply may have been sent long before the read arrived, so it does not rule out a newer leader.
#[test]
fn read_is_not_confirmed_by_the_reply_to_a_heartbeat_of_an_earlier_term() {
    let log = Log::new(Base { position: Position::default(), membership: Membership::of(GROUP) });
    let hard = HardState { term: Term(2), vote: Some(GROUP[0]) };
    let mut follower = Raft::new(Config::new(GROUP[1]), hard, log, Index(0), &mut Vec::new());
    let delayed = Message { term: Term(1), body: Body::Heartbeat { commit: Index(0), round: 1 } };
    let effects = step(&mut follower, Input::Message { from: GROUP[0], message: delayed });
    let [Effect::Send { message: reply, .. }] = &effects[..] else { panic!("{effects:?}") };
    assert!(!confirms_a_read(&mut reelected_leader_with_a_read(), reply.clone()));
}

#[test]
fn read_is_not_confirmed_by_a_round_that_was_never_started() {
    let reply = |round| Message { term: Term(2), body: Body::HeartbeatReply { round, lacks_state: false } };
    let mut raft = reelected_leader_with_a_read();
    assert!(!confirms_a_read(&mut raft, reply(2)));
    assert!(confirms_a_read(&mut raft, reply(1)));
}

/// Heartbeats need no disk. So all nodes would follow such a leader, and no client could write until an operator stepped in.
#[test]
fn a_leader_whose_disk_stands_still_lets_another_node_lead() {
    let mut raft = leader();
    assert_eq!(timeouts_led(&mut raft, &GROUP[1..], 1), STANDSTILL_TIMEOUTS as usize);
    step(&mut raft, Input::Timeout(Timer::Election));
    assert_eq!(*raft.role(), Role::Follower, "it cannot make its own vote durable");
    step(&mut raft, Input::Persisted(WriteId(2)));
    step(&mut raft, Input::Timeout(Timer::Election));
    assert!(matches!(raft.role(), Role::PreCandidate { .. }), "the disk goes on");
}

/// If it stepped down, there would be no leader at all: an election needs the disks of a majority, too.
#[test]
fn a_leader_leads_on_if_no_majority_is_faster_without_it() {
    let mut slow = leader();
    for write in 2..40 {
        step(&mut slow, Input::Propose(vec![(RequestId(write), Bytes::new())]));
        acknowledge(&mut slow, &GROUP[1..], write);
        step(&mut slow, Input::Timeout(Timer::Election));
        step(&mut slow, Input::Persisted(WriteId(write)));
    }
    assert!(slow.is_leader(), "something was under way all the time, and never the same for long");

    assert_eq!(timeouts_led(&mut leader(), &GROUP[1..], 0), 99, "the other disks stand still, too");
    assert_eq!(timeouts_led(&mut leader(), &GROUP[1..2], 1), 99, "the third node is gone");
    let mut alone = first_of(&GROUP[..1]);
    step(&mut alone, Input::Timeout(Timer::Election));
    step(&mut alone, Input::Persisted(WriteId(1)));
    assert_eq!(timeouts_led(&mut alone, &[], 0), 99);
}

/// Guards against the node taking the wrong entry for committed, applying it, and panicking when the right one comes.
#[test]
fn a_heartbeat_commits_nothing_in_an_older_copy_that_ends_with_other_entries() {
    let mut raft = first_of(&GROUP);
    step(&mut raft, hears(append(Position::default(), &[1, 1])));
    let mut later = |body| {
        step(&mut raft, Input::Message { from: GROUP[2], message: Message { term: Term(2), body } });
        raft.commit()
    };
    let beat = || Body::Heartbeat { commit: Index(2), round: 0 };
    assert_eq!(later(beat()), Index(0), "the second entry is not this leader's");
    later(append(Position::default(), &[1, 2]));
    assert_eq!(later(beat()), Index(2));
}

/// Guards against the node appending such entries, which would end its process.
#[test]
fn entries_from_below_the_log_that_are_older_than_what_is_committed_there_are_lost() {
    let base = Position { index: Index(3), term: Term(2) };
    let log = Log::new(Base { position: base, membership: Membership::of(GROUP) });
    let mut raft = Raft::new(Config::new(GROUP[0]), HardState::default(), log, base.index, &mut Vec::new());
    let mut appends = |terms: &[u64]| {
        let body = append(Position { index: Index(1), term: Term(1) }, terms);
        step(&mut raft, Input::Message { from: GROUP[1], message: Message { term: Term(2), body } });
        raft.log().last().index
    };
    assert_eq!(appends(&[1, 1, 1]), base.index);
    assert_eq!(appends(&[1, 2, 2]), Index(4), "those of a leader that works");
}

#[test]
fn append_that_contradicts_a_committed_entry_is_dropped() {
    let mut raft = leader();
    step(&mut raft, Input::Persisted(WriteId(2)));
    acknowledge(&mut raft, &GROUP[1..], 1);
    assert_eq!(raft.commit(), Index(1));
    let message = Message { term: Term(5), body: append(Position::default(), &[5]) };
    let effects = step(&mut raft, Input::Message { from: GROUP[1], message });
    assert_eq!(raft.log().last(), Position { index: Index(1), term: Term(1) });
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Send { .. })), "{effects:?}");
}

/// Regression: after a restore of disk snapshots, a follower acknowledged a write that it had not stored.
#[test]
fn append_with_a_known_position_but_another_command_is_stored_or_dropped() {
    let cases = [(Index(0), Mutants::default(), "new"), (Index(1), Mutants::default(), "old")];
    #[cfg(feature = "mutants")]
    let cases = cases.into_iter().chain([(
        Index(0),
        Mutants::with(eraft_base::mutants::MutantId::CopiesPayloadsNotCompared),
        "old",
    )]);
    for (commit, mutants, kept) in cases {
        let entry = |command: &'static str| Entry {
            index: Index(1),
            term: Term(1),
            payload: Payload::Command(command.into()),
        };
        let append = |command| {
            hears(Body::Append { previous: Position::default(), entries: vec![entry(command)], commit })
        };
        let mut raft = first_of(&GROUP);
        raft.config.mutants = mutants;
        step(&mut raft, append("old"));
        let effects = step(&mut raft, append("new"));
        assert_eq!(raft.log().entry(Index(1)), Some(&entry(kept)));
        let is_report = |effect: &Effect| matches!(effect, Effect::Contradicted { index: Index(1), .. });
        assert_eq!(effects.iter().any(is_report), commit == Index(1));
    }
}

#[test]
fn rejection_beyond_the_leaders_log_causes_a_probe_at_its_end() {
    let mut raft = leader();
    acknowledge(&mut raft, &GROUP[1..], 0);
    let conflict = Position { index: Index(3), term: Term(0) };
    let effects = step(&mut raft, hears(Body::AppendRejected { previous: Index(3), conflict }));
    let probe = Message { term: Term(1), body: append(raft.log().last(), &[]) };
    assert!(matches!(&effects[..], [Effect::Send { message, .. }] if *message == probe), "{effects:?}");
}

#[test]
fn snapshot_that_contradicts_the_commit_or_its_senders_term_is_refused() {
    let at = |index, term| Position { index: Index(index), term: Term(term) };
    for (position, is_valid) in [(at(3, 2), true), (at(3, 1), false), (at(4, 2), true), (at(4, 3), false)] {
        let log = Log::new(Base { position: at(3, 2), membership: Membership::of(GROUP) });
        let mut without_state =
            Raft::new(Config::new(GROUP[0]), HardState::default(), log, Index(0), &mut Vec::new());
        let effects =
            step(&mut without_state, Input::SnapshotOffered { from: GROUP[1], term: Term(2), position });
        assert_eq!(
            effects.contains(&Effect::AcceptSnapshot { from: GROUP[1], position }),
            is_valid,
            "{position}"
        );
    }
}

/// What happens to a node among broken peers.
#[derive(Clone, Debug)]
enum Happening {
    /// A peer sends a message of a term that is later than the node's by this much.
    Hears { from: NodeId, later: u64, body: Body },
    /// The election timer fires.
    Waits,
    /// All writes are completed.
    Writes,
}

/// Small numbers, and the last ones.
fn numbers() -> impl Strategy<Value = u64> {
    proptest::sample::select(vec![0, 0, 1, 2, 3, u64::MAX - 1, u64::MAX])
}

fn positions() -> impl Strategy<Value = Position> {
    (numbers(), 0..3u64).prop_map(|(index, term)| Position { index: Index(index), term: Term(term) })
}

/// An append of entries with these terms, also beyond the last index.
fn append(previous: Position, terms: &[u64]) -> Body {
    let entry = |(nth, term): (u64, &u64)| Entry {
        index: Index(previous.index.0.wrapping_add(nth)),
        term: Term(*term),
        payload: Payload::Noop,
    };
    Body::Append { previous, entries: (1..).zip(terms).map(entry).collect(), commit: Index(0) }
}

/// Generates messages with arbitrary numbers.
fn bodies() -> impl Strategy<Value = Body> {
    let indexes = || numbers().prop_map(Index);
    prop_oneof![
        positions().prop_map(|last| Body::PreVote { last }),
        any::<bool>().prop_map(|granted| Body::PreVoteReply { granted }),
        (positions(), any::<bool>()).prop_map(|(last, transfer)| Body::Vote { last, transfer }),
        any::<bool>().prop_map(|granted| Body::VoteReply { granted }),
        (positions(), proptest::collection::vec(1..9u64, 0..4))
            .prop_map(|(previous, terms)| append(previous, &terms)),
        indexes().prop_map(|matched| Body::AppendAccepted { matched }),
        (numbers(), positions())
            .prop_map(|(previous, conflict)| Body::AppendRejected { previous: Index(previous), conflict }),
        (indexes(), numbers()).prop_map(|(commit, round)| Body::Heartbeat { commit, round }),
        (numbers(), any::<bool>())
            .prop_map(|(round, lacks_state)| Body::HeartbeatReply { round, lacks_state }),
        Just(Body::TimeoutNow),
    ]
}

fn happenings() -> impl Strategy<Value = Vec<Happening>> {
    let later = proptest::sample::select(vec![0, 0, 0, 0, 0, 0, 0, 0, 1, u64::MAX]);
    let from = proptest::sample::select(vec![GROUP[1], GROUP[2]]);
    let happening = prop_oneof![
        6 => (from, later, bodies()).prop_map(|(from, later, body)| Happening::Hears { from, later, body }),
        1 => Just(Happening::Waits),
        2 => Just(Happening::Writes),
    ];
    proptest::collection::vec(happening, 1..60)
}

proptest! {
    /// Regression: a malformed peer message (a rejection at the maximum index, or an entry with a term above
    /// the sender's) could crash a node, and an extreme term could block all later elections.
    #[test]
    fn no_message_of_a_broken_peer_ends_the_process(leads in any::<bool>(), happenings in happenings()) {
        let mut raft = if leads { leader() } else { first_of(&GROUP) };
        let mut last_write = WriteId(if leads { 2 } else { 0 });
        for happening in happenings {
            let input = match happening {
                Happening::Hears { from, later, body } => {
                    // No peer sends a message of term 0.
                    let term = Term(raft.hard().term.0.saturating_add(later).max(1));
                    Input::Message { from, message: Message { term, body } }
                }
                Happening::Waits => Input::Timeout(Timer::Election),
                Happening::Writes => Input::Persisted(last_write),
            };
            for effect in step(&mut raft, input) {
                if let Effect::Persist(write) = effect {
                    last_write = write.id;
                }
            }
            // A log that is ahead of the term is refused when it is opened.
            prop_assert!(raft.log().last().term <= raft.hard().term, "{:?}", raft.log());
        }
    }
}
