//! The state that a node must be in, and the order in which the rules are applied to a step.

use eraft_base::types::{Index, NodeId, Term};
use eraft_raft::{Body, Effect, HardState, Input, Message, Raft, Role, Timer, WriteId};

use super::context::Overview;
use super::election::HIGHER_TERM;
use super::leader::Leadership;
use super::log::{LogWrite, Nodes, ShadowLog};
use super::{
    ACK_DURABLE, CHECK_QUORUM, Checked, ELECTION_SAFETY, FLOW_CONTROL, LOG_MATCHING, MEMBERSHIP, PRE_VOTE,
    QUORUM, READ_INDEX, SNAPSHOT, STATE_MACHINE_SAFETY, TRANSFER, VOTE_ONCE,
};
use crate::statement;
use crate::words;

const COMMIT_RULE: &str = "a follower must advance its commit index towards the leader's, but only over entries that are known to match the leader's log";

/// A [`Role`] without its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoleKind {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

impl RoleKind {
    fn of(raft: &Raft) -> Self {
        match raft.role() {
            Role::Follower => Self::Follower,
            Role::PreCandidate { .. } => Self::PreCandidate,
            Role::Candidate { .. } => Self::Candidate,
            Role::Leader(_) => Self::Leader,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }
}

/// The state that a node must be in, given its inputs since it started.
#[derive(Clone)]
pub(super) struct Shadow {
    pub id: NodeId,
    pub hard: HardState,
    pub role: RoleKind,
    /// The leader from which the node has heard since its last election timeout or suspicion.
    pub leader: Option<NodeId>,
    /// Whether the node has suspected its leader, and has not known a leader since.
    pub is_failing_over: bool,
    pub commit: Index,
    pub applied: Index,
    pub log: ShadowLog,
    /// The latest write that was requested.
    pub issued: WriteId,
    /// The latest write that is durable.
    pub completed: WriteId,
    /// The write that makes the current term and vote durable.
    pub hard_write: WriteId,
    /// The nodes that granted the current vote or pre-vote.
    pub granted: Nodes,
    /// The nodes that rejected the current vote or pre-vote.
    pub rejected: Nodes,
    pub is_removed: bool,
    /// The value of `completed` when the leader's disk fell behind a quorum, and the quorum checks since then.
    pub stall: Option<(WriteId, u32)>,
    pub leadership: Option<Box<Leadership>>,
    /// The [`Shadow::summary`] at which a probe was last considered.
    pub last_summary: u64,
}

/// One step of a node, and what the rules require of it.
pub(super) struct Transition<'a> {
    pub input: &'a Input,
    pub effects: &'a [Effect],
    /// The core after the step.
    pub raft: &'a Raft,
    /// The oracle of the mechanism that handles the input.
    pub oracle: &'static str,
    /// The rule that decided what the step must do. It explains a wrong role, effect or log write.
    pub rule: &'static str,
    pub before: Overview,
    /// The replies, vote requests and request outcomes that the step must produce. It may produce no others.
    pub required: Vec<Effect>,
    pub write: LogWrite,
    pub resets_election_timer: bool,
    /// The higher term that the input makes the node adopt.
    pub adopted: Option<Term>,
    /// Whether the input is a message from an earlier term.
    pub is_stale: bool,
    /// Whether the node handled the input as the leader. It may have stepped down afterwards.
    pub led: bool,
}

impl Transition<'_> {
    /// Requires a message. `outputs.rs` checks which write it waits for.
    pub fn must_send(&mut self, to: NodeId, term: Term, body: Body) {
        self.required.push(Effect::Send { to, message: Message { term, body }, after: None });
    }
}

impl Shadow {
    /// The shadow of a node that has just started with its state machine at `applied`.
    pub fn open(raft: &Raft, applied: Index) -> Self {
        let log = ShadowLog::open(raft.log());
        Self {
            id: raft.id(),
            hard: raft.hard(),
            role: RoleKind::Follower,
            leader: None,
            is_failing_over: false,
            commit: applied.max(log.base.index),
            applied,
            log,
            issued: WriteId(0),
            completed: WriteId(0),
            hard_write: WriteId(0),
            granted: Nodes::default(),
            rejected: Nodes::default(),
            is_removed: false,
            stall: None,
            leadership: None,
            last_summary: 0,
        }
    }

    pub fn check_opened(&self, raft: &Raft) -> Checked {
        self.check_role(raft, ELECTION_SAFETY, "a node must start as a follower that knows no leader")?;
        self.check_commit(
            raft,
            "a node must start with the commit index that its state machine or snapshot proves",
        )?;
        self.check_log(raft, true)
    }

    /// Checks one step and advances the shadow. `raft` is the core after the step.
    pub fn step(&mut self, input: &Input, effects: &[Effect], raft: &Raft) -> Checked {
        let mut step = Transition {
            input,
            effects,
            raft,
            oracle: self.oracle_of(input),
            rule: "a node must not change its role, send a message or write an entry unless its input calls for it",
            before: self.overview(),
            required: Vec::new(),
            write: LogWrite::default(),
            resets_election_timer: false,
            adopted: None,
            is_stale: false,
            led: false,
        };
        self.apply_rules(&mut step).map_err(|mut broken| {
            broken.evidence = self.evidence(step.before);
            broken.after(self.id, &words::input(self.id, input))
        })
    }

    fn apply_rules(&mut self, step: &mut Transition<'_>) -> Checked {
        let hard = step.before.hard;
        let was_leader = step.before.role == RoleKind::Leader;
        if self.admit(step) {
            self.elect(step)?;
            self.replicate(step);
            self.lead(step)?;
        } else {
            self.refuse(step);
        }
        let deposed = was_leader && self.hard.term > hard.term;
        let keeps_role =
            step.before.role != RoleKind::Follower && RoleKind::of(step.raft) == step.before.role;
        let ignores_term = step.adopted.is_some_and(|term| step.raft.hard().term < term || keeps_role);
        let rule = if ignores_term { HIGHER_TERM } else { step.rule };
        self.check_role(step.raft, if deposed { ELECTION_SAFETY } else { step.oracle }, rule)?;
        self.check_required(step)?;
        self.check_writes(step, hard)?;
        self.check_commit(step.raft, COMMIT_RULE)?;
        self.check_flow(step)?;
        self.check_applied(step)?;
        self.check_timers(step, was_leader)
    }

    fn oracle_of(&self, input: &Input) -> &'static str {
        match input {
            Input::Timeout(Timer::Election) if self.role == RoleKind::Leader => CHECK_QUORUM,
            Input::Timeout(Timer::Election) => PRE_VOTE,
            Input::Timeout(Timer::Heartbeat) => CHECK_QUORUM,
            Input::Message { message, .. } => match message.body {
                Body::PreVote { .. } | Body::PreVoteReply { .. } => PRE_VOTE,
                Body::Vote { .. } => VOTE_ONCE,
                Body::VoteReply { .. } => QUORUM,
                Body::Append { .. } | Body::AppendRejected { .. } => LOG_MATCHING,
                Body::AppendAccepted { .. } => ACK_DURABLE,
                Body::Heartbeat { .. } | Body::HeartbeatReply { .. } => READ_INDEX,
                Body::TimeoutNow if message.term < self.hard.term => PRE_VOTE,
                Body::TimeoutNow => TRANSFER,
            },
            Input::Propose(_) if self.leadership.as_ref().is_some_and(|it| it.transfer.is_some()) => TRANSFER,
            Input::Propose(_) | Input::Forgot { .. } => FLOW_CONTROL,
            Input::Read(_) => READ_INDEX,
            Input::Transfer { .. } => TRANSFER,
            Input::Change { .. } | Input::Identify { .. } | Input::Removed => MEMBERSHIP,
            Input::Persisted(_) if self.role == RoleKind::Candidate => QUORUM,
            Input::Persisted(_) => ACK_DURABLE,
            Input::Compact { .. }
            | Input::SnapshotOffered { .. }
            | Input::SnapshotReceived { .. }
            | Input::SnapshotSent { .. } => SNAPSHOT,
        }
    }

    fn check_role(&self, raft: &Raft, oracle: &'static str, rule: &str) -> Checked {
        let (role, hard, leader) = (RoleKind::of(raft), raft.hard(), raft.leader());
        require!(
            role == self.role,
            oracle,
            "wrong role",
            rule,
            "ends up as a {actual} in term {term}, but must be a {expected} in term {due}",
            actual = role.name(),
            term = hard.term,
            expected = self.role.name(),
            due = self.hard.term
        );
        require!(
            hard == self.hard,
            oracle,
            "wrong term or vote",
            rule,
            "has {actual}, but must have {expected}",
            actual = hard,
            expected = self.hard
        );
        require!(
            leader == self.leader,
            oracle,
            "wrong known leader",
            rule,
            "has {actual} as its known leader, but must have {expected}",
            actual = leader,
            expected = self.leader
        );
        Ok(())
    }

    fn check_commit(&self, raft: &Raft, rule: &str) -> Checked {
        require!(
            raft.commit() == self.commit,
            STATE_MACHINE_SAFETY,
            "the commit index is not the end of the prefix that is known to be committed",
            rule,
            "has commit index {actual}, but must have {expected}",
            actual = raft.commit(),
            expected = self.commit
        );
        Ok(())
    }

    /// Compares the core's log with the shadow. Only a `thorough` check compares memberships and sizes.
    pub fn check_log(&self, raft: &Raft, thorough: bool) -> Checked {
        let (log, durable) = (raft.log(), self.log.durable(self.completed));
        require!(
            log.base() == self.log.base && log.last() == self.log.last,
            LOG_MATCHING,
            "the log in memory differs from the log that was written",
            "a node must write every change of its log to disk",
            "has a log in memory that spans {actual}, but its disk writes leave one that spans {expected}",
            actual = statement!("{base} to {last}", base = log.base(), last = log.last()),
            expected = statement!("{base} to {last}", base = self.log.base, last = self.log.last)
        );
        require!(
            raft.durable() == durable,
            ACK_DURABLE,
            "wrong durable index",
            "a node must count an entry as durable exactly when its write has been fsynced",
            "counts its log as durable up to index {actual}, but its disk has fsynced up to index {expected}",
            actual = raft.durable(),
            expected = durable
        );
        if !thorough {
            return Ok(());
        }
        for index in [self.log.last.index, self.commit] {
            let (expected, found) = (self.log.membership_at(index).1, log.membership_at(index));
            require!(
                found == expected,
                MEMBERSHIP,
                "the membership is not that of the latest membership entry",
                "a node must use the latest membership entry in its log, whether or not that entry is committed",
                "uses {actual} at index {index}, but its log has {expected}{records}",
                actual = words::sets(found),
                index,
                expected = words::sets(expected),
                records = if words::members(found) == words::members(expected) {
                    " with other records"
                } else {
                    ""
                }
            );
        }
        let bytes: usize = self.log.after(Index(0)).map(|entry| entry.bytes()).sum();
        require!(
            log.bytes() == bytes,
            SNAPSHOT,
            "wrong log size",
            "a node must count the size of exactly the entries in its log, because the size triggers compaction",
            "counts {actual} bytes in its log, but its entries have {expected}",
            actual = log.bytes(),
            expected = bytes
        );
        Ok(())
    }

    pub fn lacks_state(&self) -> bool {
        self.applied < self.log.base.index
    }

    /// A hash of the numbers that describe the node's progress.
    pub fn summary(&self) -> u64 {
        let mut hash = self.id.0;
        let (last, base) = (self.log.last.index.0, self.log.base.index.0);
        for number in [self.hard.term.0, self.role as u64, last, base, self.commit.0, self.completed.0] {
            hash = (hash ^ number).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29);
        }
        hash
    }
}
