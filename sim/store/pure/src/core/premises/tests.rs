//! Tests of the rules, on steps of a correct core whose effects were tampered with.

use eraft_base::mutants::{MutantId, Mutants};
use eraft_base::types::{Index, NodeId, Term};
use eraft_raft::{
    Base, Body, Config, Effect, HardState, Input, Log, Membership, Message, Position, Raft, RequestId, Timer,
    WriteId,
};

use super::generated::{self, Generated, Replica};
use super::log::{Nodes, Quorums};
use super::shadow::Shadow;

/// The first node of a group of three, with its shadow.
#[derive(Clone)]
struct Bench(Raft, Shadow);

fn from_second(term: u64, body: Body) -> Input {
    Input::Message { from: NodeId(2), message: Message { term: Term(term), body } }
}

impl Bench {
    fn follower() -> Self {
        Self::follower_with(Mutants::default())
    }

    fn follower_with(mutants: Mutants) -> Self {
        let log = Log::new(Base {
            position: Position::default(),
            membership: Membership::of([1, 2, 3].map(NodeId)),
        });
        let raft = Raft::new(
            Config { mutants, ..Config::new(NodeId(1)) },
            HardState::default(),
            log,
            Index(0),
            &mut Vec::new(),
        );
        let shadow = Shadow::open(&raft, Index(0));
        Self(raft, shadow)
    }

    /// The leader of term 1, with its first entry committed.
    fn leader() -> Self {
        Self::follower().after([
            Input::Timeout(Timer::Election),
            from_second(1, Body::PreVoteReply { granted: true }),
            Input::Persisted(WriteId(1)),
            from_second(1, Body::VoteReply { granted: true }),
            Input::Persisted(WriteId(2)),
            from_second(1, Body::AppendAccepted { matched: Index(1) }),
        ])
    }

    fn after(mut self, inputs: impl IntoIterator<Item = Input>) -> Self {
        inputs.into_iter().for_each(|input| assert_eq!(self.step(input, |_| {}), None));
        self
    }

    /// Returns the kind of violation of the step once `tamper` has changed its effects.
    fn step(&mut self, input: Input, tamper: impl FnOnce(&mut Vec<Effect>)) -> Option<&'static str> {
        self.broken(input, tamper).map(|broken| &*broken.kind.into_owned().leak())
    }

    fn broken(&mut self, input: Input, tamper: impl FnOnce(&mut Vec<Effect>)) -> Option<Box<super::Broken>> {
        let mut effects = Vec::new();
        self.0.step(input.clone(), &mut effects);
        tamper(&mut effects);
        self.1.step(&input, &effects, &self.0).err()
    }
}

#[test]
fn read_is_not_confirmed_by_a_round_that_was_sent_before_it_arrived() {
    let mut bench = Bench::leader().after([Input::Read(RequestId(1)), Input::Read(RequestId(2))]);
    let reply = from_second(1, Body::HeartbeatReply { round: 1, lacks_state: false });
    let answer_both =
        |effects: &mut Vec<Effect>| effects.push(Effect::ReadReady { id: RequestId(2), index: Index(1) });
    assert_eq!(bench.clone().step(reply.clone(), |_| {}), None);
    assert_eq!(
        bench.step(reply, answer_both),
        Some("a read was answered before a quorum confirmed the leader")
    );
}

#[test]
fn read_must_start_a_heartbeat_round() {
    let broken = Bench::leader().step(Input::Read(RequestId(1)), Vec::clear);
    assert_eq!(broken, Some("no heartbeat round was started for a read"));
}

#[test]
fn pre_vote_must_be_answered_and_must_not_reset_the_election_timer() {
    let request = || from_second(1, Body::PreVote { last: Position::default() });
    assert_eq!(Bench::follower().step(request(), Vec::clear), Some("a required effect is missing"));
    let broken = Bench::follower().step(request(), |effects| effects.push(Effect::Arm(Timer::Election)));
    assert_eq!(broken, Some("the election timer is reset"));
}

#[test]
fn pre_vote_is_granted_against_a_leader_only_after_a_suspicion() {
    let heartbeat = Message { term: Term(1), body: Body::Heartbeat { commit: Index(0), round: 0 } };
    let mut bench = Bench::follower().after([Input::Message { from: NodeId(3), message: heartbeat }]);
    let request = || from_second(2, Body::PreVote { last: Position::default() });
    assert!(bench.0.suspect_leader(NodeId(3), Term(1)));
    assert_eq!(bench.clone().step(request(), |_| {}), Some("wrong known leader"));
    assert!(bench.1.suspect(NodeId(3), Term(1)));
    assert_eq!(bench.step(request(), |_| {}), None);
}

#[test]
fn vote_must_wait_for_its_own_write() {
    let request = from_second(1, Body::Vote { last: Position::default(), transfer: false });
    let wait_for_the_term_only = |effects: &mut Vec<Effect>| {
        if let Some(Effect::Send { after, .. }) = effects.last_mut() {
            *after = Some(WriteId(1));
        }
    };
    let broken = Bench::follower().step(request, wait_for_the_term_only);
    assert_eq!(broken, Some("a message does not wait for the write that it depends on"));
}

#[test]
fn leader_must_send_a_proposal_exactly_once() {
    let proposal = || Input::Propose(vec![(RequestId(1), "x".into())]);
    let broken = Bench::leader().step(proposal(), |effects| drop(effects.pop()));
    assert_eq!(broken, Some("a member is not sent the entries or the probe that it needs"));
    let broken = Bench::leader().step(proposal(), |effects| effects.extend(effects.last().cloned()));
    assert_eq!(broken, Some("AppendEntries does not resume where the member's replies point"));
}

#[test]
fn joint_quorum_needs_a_majority_of_both_halves_and_ignores_learners() {
    let quorums = Quorums::of(&Membership {
        outgoing: [3, 4].map(NodeId).into(),
        learners: [NodeId(5)].into(),
        ..Membership::of([1, 2, 3].map(NodeId))
    });
    let is_quorum = |nodes: &[u64]| quorums.is_quorum(Nodes::of(nodes.iter().copied().map(NodeId)));
    assert!(is_quorum(&[1, 3, 4]));
    assert!(!is_quorum(&[1, 2, 3, 5]) && !is_quorum(&[3, 4, 5]));
}

#[test]
fn wrong_effect_names_the_input_both_effects_and_the_rule() {
    let request = from_second(1, Body::PreVote { last: Position::default() });
    let deny = |effects: &mut Vec<Effect>| {
        let message = Message { term: Term(0), body: Body::PreVoteReply { granted: false } };
        *effects = vec![Effect::Send { to: NodeId(2), message, after: None }];
    };
    let statement = Bench::follower().broken(request, deny).expect("a rule is broken").statement;
    assert_eq!(
        statement.text(),
        "n1 receives PreVote (term 1, last entry 0@0) from n2; n1 then sends PreVoteReply (term 0, denied) to n2, \
         but must send PreVoteReply (term 1, granted) to n2"
    );
    assert!(statement.diagnosis().rule.contains("must grant a PreVote"));
    assert_eq!(statement.diagnosis().nodes, ["n1", "n2"]);
}

#[test]
fn generated_inputs_are_announced_first_and_shrunk_to_the_needed_ones() {
    let Bench(raft, shadow) = Bench::follower_with(Mutants::with(MutantId::ElectionVoteTwice));
    let vote = |from| {
        let body = Body::Vote { last: Position::default(), transfer: false };
        Input::Message { from: NodeId(from), message: Message { term: Term(1), body } }
    };
    let inputs = [
        Input::Timeout(Timer::Election),
        vote(2),
        Input::Persisted(WriteId(1)),
        Input::Read(RequestId(1)),
        vote(4),
    ]
    .map(Generated::Input);
    let mut copy = Replica::of(&shadow, &raft);
    let broken = inputs.iter().try_for_each(|input| copy.take(input)).unwrap_err();
    let broken = generated::explain(&shadow, &raft, inputs.to_vec(), broken);

    assert!(
        broken
            .statement
            .text()
            .starts_with("with generated inputs that did not occur in the run, a copy of n1 ")
    );
    let diagnosis = broken.statement.diagnosis();
    let sentence = |from| format!("n1 receives RequestVote (term 1, last entry 0@0) from {from}");
    assert_eq!(diagnosis.generated_inputs, ["n2", "n4"].map(sentence));
    assert_eq!(diagnosis.nodes[0], "n1");
    assert!(broken.evidence[0].contains("a follower with term 0 and no vote"), "{broken:?}");
    assert!(broken.evidence.iter().any(|sentence| sentence.starts_with("n4 is not a member")), "{broken:?}");
}

#[test]
fn panic_of_a_copy_is_a_broken_rule_with_the_fingerprint_of_a_panic() {
    let broken = generated::caught(|| panic!("index 7 is missing")).unwrap_err();
    assert_eq!((broken.oracle, &*broken.kind), ("sim.panic", "index # is missing"));
}
