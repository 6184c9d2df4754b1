//! Reachability conditions that keep a Raft group model from being vacuous.

use eraft_raft::{Body, Raft};

use super::group::Group;
use super::state::State;

/// A condition that must hold in at least one reachable state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reached {
    /// A node is the leader.
    Leader,
    /// Two nodes are leaders, in different terms.
    TwoLeaders,
    /// A node is the leader after a crash.
    LeaderAfterCrash,
    /// A proposal is committed.
    ProposalCommitted,
    /// Every node knows that an entry is committed.
    EverybodyCommitted,
    /// Two logs hold different entries at one index.
    LogsDiffer,
    /// An entry of an earlier term is committed.
    OldEntryCommitted,
    /// A read was answered.
    ReadAnswered,
    /// A node became leader through a leadership transfer.
    Transferred,
    /// A membership change has completed.
    MembersChanged,
    /// A node that was not initially a voter is the leader.
    NewVoterLeads,
}

impl Reached {
    /// The name of the property.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Leader => "a leader",
            Self::TwoLeaders => "two leaders in different terms",
            Self::LeaderAfterCrash => "a leader after a crash",
            Self::ProposalCommitted => "a proposal is committed",
            Self::EverybodyCommitted => "everybody knows of a commit",
            Self::LogsDiffer => "two logs differ",
            Self::OldEntryCommitted => "an entry of an earlier term is committed",
            Self::ReadAnswered => "a read is answered",
            Self::Transferred => "a node leads because its leader wanted it",
            Self::MembersChanged => "a change of members is over",
            Self::NewVoterLeads => "a new voter leads",
        }
    }

    /// Whether it has happened in a state.
    pub(super) fn condition(self) -> fn(&Group, &State) -> bool {
        match self {
            Self::Leader => |_, state| state.leaders().count() > 0,
            Self::TwoLeaders => |_, state| state.leaders().count() > 1,
            Self::LeaderAfterCrash => |_, state| state.spent.crashes > 0 && state.leaders().count() > 0,
            Self::ProposalCommitted => |_, state| state.ghost.holds_a_command(),
            Self::EverybodyCommitted => |_, state| state.cores().all(|raft| raft.commit().0 > 0),
            Self::LogsDiffer => |_, state| {
                let differ = |one: &Raft, other: &Raft| {
                    let (one, other) = (one.log(), other.log());
                    let mut entries = one.range(one.first_index(), one.last().index);
                    entries.any(|entry| other.entry(entry.index).is_some_and(|theirs| theirs != entry))
                };
                state.cores().any(|one| state.cores().any(|other| differ(one, other)))
            },
            Self::OldEntryCommitted => |_, state| state.ghost.holds_an_inherited_entry(),
            Self::ReadAnswered => |_, state| state.ghost.reads_answered() > 0,
            Self::Transferred => |_, state| {
                state.leaders().any(|leader| {
                    state.network.iter().any(|packet| {
                        packet.from == leader.id()
                            && packet.message.term == leader.hard().term
                            && matches!(packet.message.body, Body::Vote { transfer: true, .. })
                    })
                })
            },
            Self::MembersChanged => |group, state| {
                state.cores().any(|raft| {
                    let members = raft.log().membership_at(raft.commit());
                    members.outgoing.is_empty() && *members != group.membership()
                })
            },
            Self::NewVoterLeads => |group, state| {
                let members = group.membership();
                state.leaders().any(|leader| !members.is_voter(leader.id()))
            },
        }
    }
}
