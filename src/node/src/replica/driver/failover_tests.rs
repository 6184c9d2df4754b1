//! Tests of the turns in a failover, and of the requests that wait for it.

use super::super::testing::context;
use super::*;
use crate::replica::event::Answer;
use eraft_base::types::Index;
use eraft_raft::{Base, Config, HardState, Input, Log, Membership, Timer, WriteId};

/// A follower in a group of three that has just lost n3, its leader in term 1.
struct Follower {
    raft: Raft,
    failover: Failover,
    timers: Timers,
    context: Context,
}

impl Follower {
    fn new(id: u64) -> Self {
        let membership = Membership::of([1, 2, 3].map(NodeId));
        let log = Log::new(Base { position: Position::default(), membership });
        let raft = Raft::new(Config::new(NodeId(id)), HardState::default(), log, Index(0), &mut Vec::new());
        let mut context = context();
        // A slot takes 1,000 seconds, so the speed of the test does not matter.
        context.options.heartbeat_ms = 5_000_000;
        context.options.election_timeout_ms = (10_000_000, 20_000_000);
        let mut node = Self { raft, failover: Failover::new(), timers: Timers::new(&context), context };
        node.receive(3, 1, Body::Heartbeat { commit: Index(0), round: 0 });
        assert!(node.raft.suspect_leader(NodeId(3), Term(1)));
        node.failover.start_election(NodeId(3), false, &node.raft, &mut node.timers, &node.context);
        node
    }

    fn step(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.raft.step(input, &mut effects);
        self.failover.stepped(&self.raft, &effects, &mut self.timers, &self.context);
    }

    fn receive(&mut self, from: u64, term: u64, body: Body) {
        self.step(Input::Message { from: NodeId(from), message: Message { term: Term(term), body } });
    }

    fn slots_until_turn(&self) -> f64 {
        let due = self.timers.next_deadline().expect("a turn is scheduled");
        due.since(self.context.now()).div_duration_f64(slot(&self.context)).round()
    }

    fn take_turn(&mut self) -> bool {
        self.failover.take_turn(&self.raft, &mut self.timers, &self.context)
    }
}

#[tokio::test]
async fn failover_staggers_turns_and_postpones_one_only_once() {
    assert_eq!(Follower::new(1).slots_until_turn(), 0.0);
    let mut node = Follower::new(2);
    assert_eq!(node.slots_until_turn(), 1.0);
    node.receive(1, 2, Body::PreVote { last: Position::default() });
    assert_eq!(node.slots_until_turn(), 3.0);
    let due = node.timers.next_deadline();
    node.receive(1, 2, Body::PreVote { last: Position::default() });
    assert_eq!(node.timers.next_deadline(), due);
    assert!(node.take_turn());
    assert_eq!(node.slots_until_turn(), 2.0);
}

#[tokio::test]
async fn failover_interrupts_a_vote_only_if_it_is_split() {
    let mut voter = Follower::new(2);
    voter.receive(1, 2, Body::Vote { last: Position::default(), transfer: false });
    assert!(!voter.take_turn());

    let mut candidate = Follower::new(1);
    candidate.step(Input::Timeout(Timer::Election));
    candidate.receive(2, 2, Body::PreVoteReply { granted: true });
    candidate.step(Input::Persisted(WriteId(2)));
    assert!(!candidate.take_turn());
    candidate.receive(2, 2, Body::VoteReply { granted: false });
    assert!(candidate.take_turn());
}

#[tokio::test]
async fn failover_holds_a_bounded_number_of_requests_until_a_leader_is_known() {
    let mut node = Follower::new(2);
    let mut is_held = || {
        let reply = Answer::then(|_, _| {});
        let request = Event::Propose { command: "x".into(), deadline: Moment::default(), reply };
        node.failover.hold(request, &node.timers).is_none()
    };
    assert!((0..HELD_MAX).all(|_| is_held()) && !is_held());
    assert!(node.failover.release(&node.timers).is_empty());
    node.receive(1, 2, Body::Heartbeat { commit: Index(0), round: 0 });
    assert_eq!(node.failover.release(&node.timers).len(), HELD_MAX);
    assert_eq!(node.timers.next_deadline(), None);
}
