//! Detects a leader that lacks an entry which this node has committed, as after a restore of disk snapshots of different times.
//!
//! The group then has two histories, and the majority's prevails. A contradicted node ignores that leader, and counts as different
//! from it in elections (`spot_check.rs`). Only other such nodes vote for it, so it can lead, and send its history to others, only if a
//! majority contradicts the leader. The finding is durable, because a restart must not make the node a candidate again.
//!
//! Entries cannot clear the node, because a term that was used twice makes two histories look like one. It therefore stays
//! *unconfirmed* until its state hash has matched a leader's, a snapshot has replaced its state, or a majority has elected it.
//!
//! A leader that has written enough shows the contradiction by its entries. Otherwise the node reports its commit index, and the leader
//! compares that with its log.

use std::sync::Arc;

use super::context::Context;
use super::peers::PeerConditions;
use crate::replica::condition::Condition;
use crate::replica::stores::findings;
use eraft_base::mutants::mutate;
use eraft_base::types::{Index, NodeId};
use eraft_proto::raft as pb;
use eraft_raft::{Body, Effect, Message, Raft};
use eraft_storage::StorageError;

/// A committed entry of this node that a leader lacks.
struct Contradiction {
    /// `None` after a restart, because the operator may have restored the leader's latest data meanwhile.
    leader: Option<NodeId>,
    index: Index,
    /// This node's commit index at that time. The node ignores the leader's entries, so only another leader raises it.
    commit: Index,
}

pub(super) struct Contradictions {
    condition: Arc<Condition>,
    latest: Option<Contradiction>,
    /// The commit index of the last contradiction, until the state is known to have the group's history.
    unconfirmed: Option<Index>,
    /// The commit index that is on disk.
    stored: Option<Index>,
    /// The commit index that this node reports to its leader.
    reported: Option<pb::Committed>,
}

impl Contradictions {
    pub fn new(condition: Arc<Condition>, stored: Option<Index>) -> Self {
        let latest = stored.map(|commit| Contradiction { leader: None, index: commit, commit });
        Self { condition, latest, unconfirmed: stored, stored, reported: None }
    }

    fn lasting(&self, raft: &Raft) -> Option<&Contradiction> {
        mutate!(raft.config().mutants, (), CopiesContradictionOnlyLogged => return None);
        self.latest.as_ref().filter(|it| raft.commit() <= it.commit)
    }

    /// The committed entry that a leader lacks or has lacked, until the state is known to have the group's history.
    pub fn index(&self, raft: &Raft) -> Option<Index> {
        self.lasting(raft).map(|it| it.index).or(self.unconfirmed)
    }

    /// Notes that the state as of entry `applied` is that of a leader.
    pub fn state_confirmed(&mut self, applied: Index) {
        self.unconfirmed.take_if(|commit| applied >= *commit);
    }

    /// Whether `message` would keep or put a node in office that lacks an entry which this node has committed. Without this node's
    /// support it leads only if a majority agrees with its log.
    pub fn is_from_contradicting_leader(&self, from: NodeId, message: &Message, raft: &Raft) -> bool {
        message.body.is_request() && self.lasting(raft).is_some_and(|it| it.leader == Some(from))
    }

    /// Compares a leader's heartbeat with this node's commit index.
    pub fn check(&mut self, from: NodeId, message: &Message, peers: &PeerConditions, raft: &Raft) {
        let Body::Heartbeat { commit, .. } = message.body else { return };
        if message.term < raft.hard().term {
            return;
        }
        // A heartbeat confirms only entries that this node has acknowledged to its sender.
        self.latest.take_if(|it| commit >= it.commit);
        let own = pb::Committed { store: raft.store().0, term: message.term.0, index: raft.commit().0 };
        self.report((commit < raft.commit()).then_some(own));
        let names_own = |leader: &pb::Condition| {
            let mut ahead = leader.stores_ahead.iter().zip(&leader.commits_ahead);
            ahead.any(|named| named == (&own.store, &own.index))
        };
        if peers.reported(from).is_some_and(names_own) {
            self.found(from, raft.commit(), raft);
        }
    }

    /// Notes the contradictions among the `effects` of a step. That cannot wait for their execution, because this node must ignore the
    /// leader's next message already.
    pub fn stepped(&mut self, raft: &Raft, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Contradicted { leader, index } = *effect {
                self.found(leader, index, raft);
            }
        }
    }

    fn found(&mut self, from: NodeId, index: Index, raft: &Raft) {
        let previous =
            self.latest.replace(Contradiction { leader: Some(from), index, commit: raft.commit() });
        if previous.is_none_or(|previous| previous.leader != Some(from)) {
            tracing::error!(
                target: "eraft::node", node = %raft.id(), leader = %from, index = index.0,
                "log regression: the leader lacks an entry that this node has committed, so the group has lost \
                 writes. This node ignores the leader's entries. Stop it and keep its data directory, which has \
                 the lost writes"
            );
        }
    }

    fn report(&mut self, committed: Option<pb::Committed>) {
        if std::mem::replace(&mut self.reported, committed) != committed {
            self.condition.tell(|own| own.committed = committed);
        }
    }

    /// On a leader, tells its members which of their commit indexes lie beyond its log. By Leader Completeness, it has every entry that
    /// was committed up to its term, so no delay of a report can make a correct leader find one.
    pub fn announce_lacked(&self, raft: &Raft, peers: &PeerConditions) {
        let is_lacked = |committed: &pb::Committed| {
            raft.is_leader()
                && committed.term <= raft.hard().term.0
                && committed.index > raft.log().last().index.0
        };
        let reported = peers.all_verified(raft).filter_map(|(_, condition)| condition.committed);
        let lacked: Vec<pb::Committed> = mutate!(raft.config().mutants, reported.filter(is_lacked).collect(),
            CopiesMemberAheadUnnoticed => Vec::new());
        self.condition.tell(|own| {
            (own.stores_ahead, own.commits_ahead) = lacked.iter().map(|it| (it.store, it.index)).unzip()
        });
    }

    /// Notes that a contradiction has begun or ended.
    pub fn update(&mut self, raft: &Raft) {
        // A rebuild lowers the commit index, which must not revive an old contradiction.
        self.latest.take_if(|it| raft.commit() > it.commit);
        let earlier = self.unconfirmed.filter(|_| !raft.is_leader());
        self.unconfirmed = self.lasting(raft).map(|it| it.commit).or(earlier);
    }

    /// Makes the result of [`Self::update`] durable.
    pub async fn store(&mut self, context: &Context) -> Result<(), StorageError> {
        if self.unconfirmed != self.stored {
            findings::write_contradicted(&*context.volume, self.unconfirmed).await?;
            self.stored = self.unconfirmed;
        }
        Ok(())
    }

    /// Tells operators why this node does not follow its leader, for as long as that lasts.
    pub fn notice(&self, raft: &Raft) -> Option<String> {
        let index = self.index(raft)?;
        if self.lasting(raft).is_none() {
            return Some(format!(
                "a leader has lacked entries up to {index}, which this node had committed. This node serves no reads until its \
                 state has matched a leader's, or has been replaced; run `eraft compare` if this persists"
            ));
        }
        Some(format!(
            "the leader lacks entry {index}, which this node has committed, as after a restore of disk snapshots of different \
             times. This node ignores the leader's entries. Stop it, move its data directory aside and keep it, because it has the \
             writes that the group has lost, and start the node on an empty one"
        ))
    }
}
