//! Elections, members and transfers.

use super::*;

/// Two members and a learner under `raft.quorum`; `ONE` has `mutant`, and asks for votes in term 1.
fn candidate_beside_a_learner(mutant: MutantId) -> (Bench, Raft) {
    let mut bench = Bench { learners: vec![THREE], ..Bench::new("raft.quorum", &[ONE, TWO]) };
    let mut raft = with_mutant(bench.fresh(ONE), mutant);
    for input in [
        Input::Timeout(Timer::Election),
        from(TWO, 1, Body::PreVoteReply { granted: true }),
        Input::Persisted(WriteId(1)),
    ] {
        bench.step(&mut raft, input, |_| {}).expect("a candidate violates nothing");
    }
    (bench, raft)
}

#[test]
fn a_leader_by_the_vote_of_a_learner_or_of_another_term() {
    let granted = Body::VoteReply { granted: true };
    for (mutant, voter, term) in
        [(MutantId::MembersLearnersElect, THREE, 1), (MutantId::ElectionStaleVoteCounted, TWO, 0)]
    {
        let (mut bench, mut raft) = candidate_beside_a_learner(mutant);
        let result = bench.step(&mut raft, from(voter, term, granted.clone()), |_| {});
        let message = &result.as_ref().unwrap_err().message;
        assert!(message.contains(&format!("on receiving the vote of {voter} for term {term}")), "{message}");
        assert_eq!(fingerprint(result), "raft.quorum: a leader without the votes of a quorum");
    }
}

#[test]
fn a_commit_by_the_word_of_a_learner() {
    let (mut bench, mut raft) = candidate_beside_a_learner(MutantId::MembersLearnersDecide);
    for input in [from(TWO, 1, Body::VoteReply { granted: true }), Input::Persisted(WriteId(2))] {
        bench.step(&mut raft, input, |_| {}).expect("a quorum voted for it");
    }
    let acknowledged = || Body::AppendAccepted { matched: Index(1) };
    let result = bench.step(&mut raft, from(THREE, 1, acknowledged()), |_| {});
    assert_eq!(fingerprint(result), "raft.quorum: a node without a vote was counted");

    let (mut bench, mut raft) = candidate_beside_a_learner(MutantId::KvNoDedup);
    for input in [
        from(TWO, 1, Body::VoteReply { granted: true }),
        Input::Persisted(WriteId(2)),
        from(THREE, 1, acknowledged()),
        from(TWO, 1, acknowledged()),
    ] {
        bench.step(&mut raft, input, |_| {}).expect("a quorum holds the entry");
    }
    assert_eq!(raft.commit(), Index(1));
}

#[test]
fn new_members_that_could_decide_without_the_old_ones() {
    for (mutant, is_found) in [(MutantId::MembersInOneStep, true), (MutantId::KvNoDedup, false)] {
        let mut bench = Bench::new("raft.adjacent_majorities", &[ONE]);
        let mut raft = with_mutant(bench.fresh(ONE), mutant);
        for input in
            [Input::Timeout(Timer::Election), Input::Persisted(WriteId(1)), Input::Persisted(WriteId(2))]
        {
            bench.step(&mut raft, input, |_| {}).expect("an election violates nothing");
        }
        let change = Input::Change { id: RequestId(1), to: Membership::of([ONE, TWO, THREE]) };
        let result = bench.step(&mut raft, change, |_| {});
        assert_eq!(raft.membership().voters.len(), 3, "the change has begun");
        if is_found {
            let expected = "raft.adjacent_majorities: two majorities that could decide without each other";
            assert_eq!(fingerprint(result), expected);
        } else {
            assert_eq!(result, Ok(()));
        }
    }
}

#[test]
fn a_term_that_nobody_agreed_to() {
    let mut bench = Bench::new("raft.pre_vote", &[ONE, TWO, THREE]);
    let mut raft = with_mutant(bench.fresh(ONE), MutantId::ElectionNoPreVote);
    let result = bench.step(&mut raft, Input::Timeout(Timer::Election), |_| {});
    assert_eq!(fingerprint(result), "raft.pre_vote: a term was raised without the consent of a quorum");

    // One of three members agrees: with the node itself that is a quorum.
    let mut bench = Bench::new("raft.pre_vote", &[ONE, TWO, THREE]);
    let mut raft = bench.fresh(ONE);
    for input in [Input::Timeout(Timer::Election), from(TWO, 1, Body::PreVoteReply { granted: true })] {
        bench.step(&mut raft, input, |_| {}).expect("a quorum agreed");
    }
    assert_eq!(raft.hard().term, Term(1));
}

#[test]
fn a_leader_that_nobody_answers() {
    for (mutant, stays) in [(MutantId::ElectionNoCheckQuorum, true), (MutantId::KvNoDedup, false)] {
        let mut bench = Bench::new("raft.check_quorum", &[ONE, TWO, THREE]);
        let mut raft = with_mutant(bench.fresh(ONE), mutant);
        for input in [
            Input::Timeout(Timer::Election),
            from(TWO, 1, Body::PreVoteReply { granted: true }),
            Input::Persisted(WriteId(1)),
            from(TWO, 1, Body::VoteReply { granted: true }),
            Input::Timeout(Timer::Election),
        ] {
            bench.step(&mut raft, input, |_| {}).expect("a new leader has an election timeout of grace");
        }
        assert!(raft.is_leader());
        let result = bench.step(&mut raft, Input::Timeout(Timer::Election), |_| {});
        if stays {
            let expected = "raft.check_quorum: a leader without a quorum leads on";
            assert_eq!(fingerprint(result), expected);
        } else {
            assert!(result.is_ok() && !raft.is_leader());
        }
    }
}

/// The leader of a group of two, which has asked the other member to take over.
fn transferring(bench: &mut Bench, mutant: MutantId) -> Raft {
    let mut raft = with_mutant(bench.fresh(ONE), mutant);
    for input in [
        Input::Timeout(Timer::Election),
        from(TWO, 1, Body::PreVoteReply { granted: true }),
        Input::Persisted(WriteId(1)),
        from(TWO, 1, Body::VoteReply { granted: true }),
    ] {
        bench.step(&mut raft, input, |_| {}).expect("an election violates nothing");
    }
    raft
}

#[test]
fn a_transfer_to_a_member_that_lacks_entries_and_a_proposal_meanwhile() {
    let wants_two = || Input::Transfer { id: RequestId(1), to: TWO };
    let mut bench = Bench::new("raft.transfer", &[ONE, TWO]);
    let mut raft = transferring(&mut bench, MutantId::ElectionTransferToLagging);
    let result = bench.step(&mut raft, wants_two(), |_| {});
    assert_eq!(fingerprint(result), "raft.transfer: a member was told to lead that lacks entries");

    let mut bench = Bench::new("raft.transfer", &[ONE, TWO]);
    let mut raft = transferring(&mut bench, MutantId::ElectionProposalsDuringTransfer);
    bench.step(&mut raft, wants_two(), |_| {}).expect("it waits for the member");
    let proposal = Input::Propose(vec![(RequestId(2), bytes::Bytes::from_static(b"a"))]);
    let result = bench.step(&mut raft, proposal, |_| {});
    assert_eq!(fingerprint(result), "raft.transfer: a proposal was taken during a transfer");
}

#[test]
fn a_member_is_told_to_lead_and_does_so_without_asking_first() {
    for (told_in, is_wanted) in [(1, true), (0, false)] {
        let mut bench = Bench::new("raft.pre_vote", &[ONE, TWO, THREE]);
        let mut raft = with_mutant(bench.fresh(ONE), MutantId::ElectionStaleTimeoutNow);
        bench
            .step(&mut raft, from(TWO, 1, Body::Heartbeat { commit: Index(0), round: 0 }), |_| {})
            .expect("a heartbeat violates nothing");
        let result = bench.step(&mut raft, from(TWO, told_in, Body::TimeoutNow), |_| {});
        assert_eq!(raft.hard().term, Term(2));
        assert_eq!(result.is_ok(), is_wanted, "{result:?}");
    }
}
