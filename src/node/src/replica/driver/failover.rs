//! Fast failover: detects that the leader's process has died, and starts the election without waiting for the timeout.
//!
//! - When the leader's stream closes, the follower connects to the leader's port. Only a refused connection is evidence.
//!   A closed stream alone may be a reset, and a silent host may be slow.
//! - A leader that restarts before that probe accepts the connection. It therefore tells its peers at startup that it
//!   no longer leads.
//! - The voters campaign one slot apart, in the order of their IDs. They keep taking turns, because the first candidate's
//!   log may be behind and a voter may get its evidence later or, if it runs an older version, never.
//! - Client requests are held meanwhile, and then executed or redirected to the new leader.

use std::time::Duration;

use super::context::Context;
use super::timers::{Alarm, Timers};
use crate::replica::event::Event;
use crate::replica::options::ms;
use eraft_base::limits::Limit;
use eraft_base::mutants::mutate;
use eraft_base::types::{NodeId, Position, Term};
use eraft_env::LinkExt as _;
use eraft_env::link::{Channel, Party, Route};
use eraft_env::timers::Moment;
use eraft_raft::quorum::{self, Outcome};
use eraft_raft::{Body, Effect, Message, Raft, Role};

/// The number of slots in a heartbeat interval. A slot should be longer than a round trip between two members.
const SLOTS_PER_HEARTBEAT: u32 = 5;

/// The pauses before the connection attempts of one probe, in quarters of a slot. The kernel may close the streams of a
/// dying process before its listening socket, so one accepted connection proves nothing.
const PROBE_PAUSES: [u32; 4] = [0, 1, 3, 8];

/// The pause between a voter's turns grows by the time since the failure, divided by this number.
const SLOWDOWN_DIVISOR: u32 = 4;

/// Client requests are held for at most this many heartbeat intervals.
const HOLD_HEARTBEATS: u64 = 2;

/// The maximum number of held requests. Further requests are rejected immediately.
const HELD_MAX: usize = 4096;

/// The progress of a failover.
enum Phase {
    Idle,
    /// The stream of the leader of this term has closed.
    Probing(Term),
    Electing(Election),
}

struct Election {
    /// The leader that is down.
    lost: NodeId,
    since: Moment,
    /// The term of this node's last turn. A later term means that a vote is in progress.
    term: Term,
    /// Whether this node has postponed its next turn for another candidate.
    has_yielded: bool,
    /// Whether this node is much slower than a majority. It then leaves all turns to the other voters.
    is_slow: bool,
}

/// The failover in progress, and the client requests that wait for its end.
pub(super) struct Failover {
    phase: Phase,
    held: Vec<Event>,
}

impl Failover {
    pub fn new() -> Self {
        Self { phase: Phase::Idle, held: Vec::new() }
    }

    /// Records that the leader of `term` is being probed.
    pub fn probe_started(&mut self, term: Term, timers: &mut Timers, context: &Context) {
        self.phase = Phase::Probing(term);
        start_holding(timers, context);
    }

    /// Records that a probe has ended without evidence against the current leader.
    pub fn probe_dismissed(&mut self, timers: &mut Timers) {
        if matches!(self.phase, Phase::Probing(_)) {
            self.end(timers);
        }
    }

    /// Schedules this node's first turn, after the core has given up on the leader `lost`.
    pub fn start_election(
        &mut self,
        lost: NodeId,
        is_slow: bool,
        raft: &Raft,
        timers: &mut Timers,
        context: &Context,
    ) {
        let election =
            Election { lost, since: context.now(), term: raft.hard().term, has_yielded: false, is_slow };
        timers.arm(Alarm::Campaign, election.stagger(raft, context), context);
        start_holding(timers, context);
        self.phase = Phase::Electing(election);
    }

    /// Follows a step of the core, which has returned `effects`.
    pub fn stepped(&mut self, raft: &Raft, effects: &[Effect], timers: &mut Timers, context: &Context) {
        let has_leader = raft.leader().is_some();
        match &mut self.phase {
            Phase::Probing(term) if has_leader && raft.hard().term > *term => self.end(timers),
            Phase::Electing(_) if has_leader => self.end(timers),
            // Only one postponement per turn, so that a candidate that cannot win does not block this node.
            Phase::Electing(election) if !election.has_yielded && effects.iter().any(grants_pre_vote) => {
                election.has_yielded = true;
                let pause = election.round(raft, context) + election.stagger(raft, context);
                timers.arm(Alarm::Campaign, pause, context);
            }
            _ => {}
        }
    }

    /// Handles [`Alarm::Campaign`], and returns whether the node should start a pre-vote now.
    pub fn take_turn(&mut self, raft: &Raft, timers: &mut Timers, context: &Context) -> bool {
        let Phase::Electing(election) = &mut self.phase else { return false };
        let campaigns =
            !election.is_slow && (raft.hard().term == election.term || election.was_defeated(raft));
        if campaigns {
            (election.term, election.has_yielded) = (raft.hard().term, false);
        }
        // After the longest election timeout, the voters without evidence have given up on the leader too.
        let elapsed = context.now().since(election.since);
        if elapsed < context.election_timeouts(1) {
            timers.arm(Alarm::Campaign, election.round(raft, context) + elapsed / SLOWDOWN_DIVISOR, context);
        } else {
            self.end(timers);
        }
        campaigns
    }

    fn end(&mut self, timers: &mut Timers) {
        self.phase = Phase::Idle;
        timers.disarm(Alarm::Campaign);
        timers.disarm(Alarm::ReleaseRequests);
    }

    /// Holds `event` if it is a client request that needs the next leader. Otherwise returns it.
    pub fn hold(&mut self, event: Event, timers: &Timers) -> Option<Event> {
        let needs_leader = matches!(event, Event::Propose { .. } | Event::Query { stale: false, .. });
        // A new request must not overtake those that are about to be released.
        let is_holding = !self.held.is_empty() || timers.is_armed(Alarm::ReleaseRequests);
        if !(needs_leader && is_holding && self.held.len() < Limit::HeldRequests.of(HELD_MAX)) {
            return Some(event);
        }
        self.held.push(event);
        None
    }

    /// Returns the held requests once the failover has ended or has taken too long.
    pub fn release(&mut self, timers: &Timers) -> Vec<Event> {
        if timers.is_armed(Alarm::ReleaseRequests) { Vec::new() } else { std::mem::take(&mut self.held) }
    }
}

impl Election {
    /// The voters that take turns, in order.
    fn candidates<'a>(&self, raft: &'a Raft) -> impl Iterator<Item = NodeId> + use<'a> {
        let (members, lost) = (raft.membership(), self.lost);
        members.voters.union(&members.outgoing).copied().filter(move |node| *node != lost)
    }

    /// The delay of this node's turn within a round.
    fn stagger(&self, raft: &Raft, context: &Context) -> Duration {
        slot(context) * self.candidates(raft).filter(|node| *node < raft.id()).count() as u32
    }

    /// The time in which every voter has one turn.
    fn round(&self, raft: &Raft, context: &Context) -> Duration {
        slot(context) * self.candidates(raft).count().max(1) as u32
    }

    /// Whether this node has requested votes in the current term, and cannot win unless the lost leader answers.
    fn was_defeated(&self, raft: &Raft) -> bool {
        let Role::Candidate { votes, .. } = raft.role() else { return raft.hard().vote == Some(raft.id()) };
        let answer = |node| votes.get(&node).copied().or((node == self.lost).then_some(false));
        quorum::tally(raft.membership(), answer) == Outcome::Lost
    }
}

fn slot(context: &Context) -> Duration {
    ms(context.options.heartbeat_ms) / SLOTS_PER_HEARTBEAT
}

fn start_holding(timers: &mut Timers, context: &Context) {
    timers.ensure_armed(Alarm::ReleaseRequests, ms(HOLD_HEARTBEATS * context.options.heartbeat_ms), context);
}

fn grants_pre_vote(effect: &Effect) -> bool {
    matches!(effect, Effect::Send { message: Message { body: Body::PreVoteReply { granted: true }, .. }, .. })
}

/// Returns a task that finds out whether `leader` refuses connections at `address`.
pub(super) fn probe(
    leader: NodeId,
    address: std::net::SocketAddr,
    context: &Context,
) -> impl Future<Output = bool> + Send + use<> {
    let route = Route { from: Party::Node(context.id), to: Party::Node(leader), channel: Channel::Peer };
    let (link, clock) = (context.surroundings.link.clone(), context.surroundings.clock.clone());
    let (quarter, timeout) = (slot(context) / 4, ms(context.options.connect_timeout_ms));
    let mutants = context.mutants;
    async move {
        mutate!(mutants, (), FailoverResetIsEvidence => return true, FailoverEvidenceIgnored => return false);
        let attempts = async {
            for pause in PROBE_PAUSES {
                if pause > 0 {
                    clock.sleep(quarter * pause).await;
                }
                if link.is_refused(route, address).await {
                    return true;
                }
            }
            false
        };
        clock.timeout(timeout, attempts).await == Some(true)
    }
}

/// Returns the message with which a restarted node tells its peers that it no longer leads, if it may have been the
/// leader of its current term.
///
/// The message is a pre-vote request for an empty log, which every version understands and no follower grants. The node
/// does not campaign itself, because it must first give its peers time to report a forced recovery.
pub(super) fn resignation(raft: &Raft) -> Option<Message> {
    let hard = raft.hard();
    let may_have_led = hard.vote == Some(raft.id()) && raft.log().last().term == hard.term;
    may_have_led
        .then(|| Message { term: hard.term.next(), body: Body::PreVote { last: Position::default() } })
}

/// Whether `message` shows that its sender is not the leader of `term`. A leader never asks for pre-votes.
pub(super) fn is_resignation(message: &Message, term: Term) -> bool {
    matches!(message.body, Body::PreVote { .. }) && message.term > term
}

#[cfg(all(test, not(madsim)))]
#[path = "failover_tests.rs"]
mod tests;
