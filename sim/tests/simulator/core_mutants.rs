//! The exam of the core's scheduler: healthy code passes, each planted bug of the core is found by the invariant
//! that it breaks, and by the invariant that its consequence breaks if only that one judges.

use eraft_base::mutants::{CATALOGUE, Layer, MutantId, Mutants};
use eraft_sim_pure::core::{CoreReport, Options, Verdict, run, run_within};
use eraft_sim_pure::counterexample::{Counterexample, Replay};
use eraft_sim_pure::scope::Scope;

/// What finds each bug first, from seed 0 on, and within how many seeds. Over many ranges of seeds something else may
/// find it more often: that is what the catalogue names.
const EXAM: [(MutantId, &str, u64); 39] = [
    (MutantId::ElectionVoteNotDurable, "raft.vote_once", 50),
    (MutantId::ElectionVoteWithoutLogCheck, "raft.leader_completeness", 100),
    (MutantId::ElectionVoteTwice, "raft.vote_once", 100),
    (MutantId::ElectionVoteRequestedBeforeDurable, "raft.vote_once", 50),
    (MutantId::ElectionStaleVoteCounted, "raft.quorum", 2000),
    (MutantId::ElectionNoStepDown, "raft.election_safety", 500),
    (MutantId::ElectionNoPreVote, "raft.pre_vote", 50),
    (MutantId::ElectionNoCheckQuorum, "raft.check_quorum", 100),
    (MutantId::ElectionTransferToLagging, "raft.transfer", 500),
    (MutantId::ElectionTransferVoteWithoutLogCheck, "raft.leader_completeness", 100),
    (MutantId::ElectionProposalsDuringTransfer, "raft.transfer", 500),
    (MutantId::ElectionStaleTimeoutNow, "raft.pre_vote", 2000),
    (MutantId::ElectionTransferToStateless, "raft.transfer", 5000),
    (MutantId::ElectionNoLeaderStickiness, "raft.pre_vote", 50),
    (MutantId::FoundingEmptyDiskVotes, "raft.pre_vote", 500),
    (MutantId::ReplicationCommitOldTerm, "raft.commit_current_term", 100),
    (MutantId::ReplicationQuorumOffByOne, "raft.ack_durable", 50),
    (MutantId::ReplicationLeaderCountsBeforePersisted, "raft.ack_durable", 50),
    (MutantId::ReplicationTruncateOnEveryAppend, "raft.ack_durable", 200),
    (MutantId::ReplicationCommitBeyondMatched, "raft.state_machine_safety", 1000),
    (MutantId::ReplicationMedianOfEvenGroup, "raft.ack_durable", 200),
    (MutantId::ReplicationMatchFromRejection, "raft.ack_durable", 500),
    (MutantId::ReplicationNoConsistencyCheck, "raft.log_matching", 500),
    (MutantId::ReplicationBacktrackingStopsShort, "raft.liveness", 500),
    (MutantId::ReplicationApplyBeforePersisted, "raft.ack_durable", 200),
    (MutantId::SnapshotOlderInstalled, "raft.snapshot", 2000),
    (MutantId::SnapshotConflictingTailKept, "raft.snapshot", 3000),
    (MutantId::KvReadWithoutBarrier, "raft.read_index", 300),
    (MutantId::KvReadIndexBeforeOwnTermCommit, "raft.read_index", 300),
    (MutantId::KvReadByLease, "raft.read_index", 100),
    (MutantId::KvReadJoinsRound, "raft.read_index", 1000),
    (MutantId::KvStaleRoundEchoed, "raft.read_index", 1000),
    (MutantId::MembersInOneStep, "raft.adjacent_majorities", 500),
    (MutantId::MembersJointLeftEarly, "raft.adjacent_majorities", 500),
    (MutantId::MembersChangesOverlap, "raft.adjacent_majorities", 500),
    (MutantId::MembersLearnersDecide, "raft.liveness", 500),
    (MutantId::MembersLearnersElect, "raft.pre_vote", 500),
    (MutantId::MembersJointByUnion, "raft.ack_durable", 500),
    (MutantId::MembersCommittedElect, "raft.quorum", 500),
];

/// For some bugs, what is found if only one other invariant judges: the bug, that invariant, the oracle that finds it,
/// and the number of seeds. The core's own assertions always judge too.
const CONSEQUENCES: [(MutantId, &str, &str, u64); 3] = [
    (MutantId::ElectionVoteTwice, "raft.election_safety", "raft.election_safety", 500),
    (MutantId::ElectionVoteWithoutLogCheck, "raft.state_machine_safety", "raft.state_machine_safety", 2000),
    (MutantId::ReplicationQuorumOffByOne, "raft.leader_completeness", "raft.leader_completeness", 500),
];

fn examine(mutant: MutantId, oracles: Vec<&'static str>, seeds_max: u64) -> CoreReport {
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    run(&Options { seeds_max, jobs, mutants: Mutants::with(mutant), oracles, ..Options::default() })
}

fn assert_found(mutant: MutantId, oracle: &str, report: &CoreReport) {
    let violation = report.violation.as_ref().map(|violation| &violation.violation);
    let found = violation.map(|violation| violation.oracle.as_str());
    assert_eq!(found, Some(oracle), "{mutant:?} after {} seeds: {violation:?}", report.seeds);
    assert_eq!(report.verdict, Verdict::Fail);
}

/// Checks that neither the violation nor the steps have `Debug` output, and that the violation names a party of the run first.
pub(crate) fn assert_readable(mutant: MutantId, replay: &Replay) {
    let violation = replay.violation.as_ref().expect("the replay fails");
    let (message, diagnosis, story) = (&violation.message, &violation.diagnosis, &replay.story);
    let steps = story.lines.iter().flat_map(|line| line.effects.iter().chain([&line.text]));
    for text in
        [message].into_iter().chain(&diagnosis.evidence).chain(&diagnosis.generated_inputs).chain(steps)
    {
        let has_tuple =
            text.as_bytes().windows(2).any(|pair| pair[0].is_ascii_alphabetic() && pair[1] == b'(');
        assert!(!has_tuple && !text.contains('{') && !text.contains("None"), "{mutant:?}: {text}");
    }
    let group = diagnosis.groups.first().map(|group| format!("g{group}"));
    let subject = diagnosis.parties().next().map(str::to_owned).or(group);
    let mut lanes = story.nodes.iter().chain(&story.parties);
    assert!(lanes.any(|lane| Some(lane) == subject.as_ref()), "{mutant:?} names {subject:?}: {message}");
}

#[test]
fn healthy_code_passes_and_every_invariant_judges() {
    let report = run(&Options { seeds_max: 1000, jobs: 2, ..Options::default() });
    assert_eq!(report.violation, None);
    assert_eq!(report.verdict, Verdict::Pass, "{:?}", report.judged);
    assert_eq!(report.seeds, 1000);
    let did =
        [report.steps, report.commits, report.elections, report.snapshots, report.reads, report.transfers];
    let changes = [report.changes, report.changes_refused];
    assert!(did.iter().chain(&changes).all(|count| *count > 100), "{report:?}");
}

#[test]
fn the_exam_is_that_of_the_catalogue() {
    let expected: Vec<MutantId> = CATALOGUE
        .iter()
        .filter(|mutant| mutant.layers.contains(&Layer::Core))
        .filter(|mutant| !["ctrler", "shardkv"].contains(&mutant.group)) // see shards.rs
        .map(|mutant| mutant.mutant)
        .collect();
    assert_eq!(EXAM.map(|(mutant, ..)| mutant).to_vec(), expected);
}

#[test]
fn every_planted_bug_is_found_by_the_invariant_that_it_breaks() {
    for (mutant, oracle, seeds_max) in EXAM {
        let report = examine(mutant, Vec::new(), seeds_max);
        assert_found(mutant, oracle, &report);
        let mutants = Mutants::with(mutant);
        let seed = report.violation.expect("the mutant is found").seed;
        let replay = Counterexample::of_raft_seed(seed, mutants, Scope::ALL).replay(mutants);
        assert_readable(mutant, &replay);
        let diagnosis = replay.violation.expect("the replay fails").diagnosis;
        let has_own_rule =
            eraft_sim_pure::oracles::ORACLES.iter().all(|oracle| oracle.about != diagnosis.rule);
        assert!(!diagnosis.is_premise || has_own_rule, "{mutant:?}");
    }
}

#[test]
fn scheduler_without_premises_passes_deliberate_changes() {
    for mutant in [
        MutantId::ElectionNoPreVote,
        MutantId::ElectionNoCheckQuorum,
        MutantId::ElectionNoLeaderStickiness,
        MutantId::ElectionProposalsDuringTransfer,
    ] {
        let options = Options { seeds_max: 100, mutants: Mutants::with(mutant), ..Options::default() };
        let report = run_within(&options, Scope::NO_PREMISES);
        assert_eq!((report.violation, report.verdict), (None, Verdict::Pass), "{mutant:?}");
    }
}

#[test]
fn scheduler_without_premises_finds_unsafe_changes() {
    for mutant in [
        MutantId::ElectionVoteTwice,
        MutantId::ElectionVoteWithoutLogCheck,
        MutantId::ReplicationCommitOldTerm,
        MutantId::ReplicationNoConsistencyCheck,
        MutantId::KvReadWithoutBarrier,
    ] {
        let mutants = Mutants::with(mutant);
        let found =
            run_within(&Options { seeds_max: 2000, mutants, ..Options::default() }, Scope::NO_PREMISES)
                .violation;
        let found = found.unwrap_or_else(|| panic!("{mutant:?} is not found"));
        let replay = Counterexample::of_raft_seed(found.seed, mutants, Scope::NO_PREMISES).replay(mutants);
        assert_eq!(replay.violation, Some(found.violation), "{mutant:?}");
        assert!(!replay.violation.as_ref().unwrap().diagnosis.is_premise, "{mutant:?}");
    }
}

#[test]
fn consequences_are_found_without_the_invariant_of_the_cause() {
    for (mutant, judge, oracle, seeds_max) in CONSEQUENCES {
        assert_found(mutant, oracle, &examine(mutant, vec![judge], seeds_max));
    }
}

#[test]
fn a_seed_is_a_reproduction_whatever_the_number_of_threads() {
    let report = |seed, jobs| {
        let mutants = Mutants::with(MutantId::KvReadWithoutBarrier);
        let report = run(&Options { seed, seeds_max: 300, jobs, mutants, ..Options::default() });
        (report.violation.expect("the planted bug is found"), report.seeds, report.steps)
    };
    let (first, seeds, steps) = report(0, 1);
    assert_eq!(report(0, 2), (first.clone(), seeds, steps));
    assert_eq!(report(first.seed, 1).0, first);
}
