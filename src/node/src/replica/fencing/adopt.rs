//! Agreement on identities through the log: the ID of a group that an earlier version created, the identity of the
//! controllers that a shard group follows, and the log version that all members have reached.
//!
//! No state machine can decode such an entry, so it changes no state. The driver writes its content to the identity file
//! before it applies the entry, and a member that skips the entry with a snapshot gets it from the sender's hello. So
//! every member sees the first committed ID first, and later ones are ignored.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use super::LOG_VERSION_IDENTITIES;
use crate::replica::{Decision, Handle, LOG_VERSION};
use eraft_base::types::NodeId;
use eraft_env::Surroundings;
use eraft_env::timers::Moment;
use eraft_machine::StateMachine;
use eraft_proto::raft::{GroupIdentity, Identities};
use eraft_raft::{Entry, Payload};

/// The start of the command of an identity entry. Encoded [`Identities`] follow.
const PREFIX: &[u8] = b"\0eraft: identities ";

/// The interval at which the leader checks whether all members are upgraded.
const CHECK_EVERY: Duration = Duration::from_millis(200);

/// Returns the identities in `entry`, if it is an identity entry.
pub(in crate::replica) fn identities_in(entry: &Entry) -> Option<Identities> {
    let Payload::Command(command) = &entry.payload else { return None };
    Identities::decode(command.strip_prefix(PREFIX)?).ok()
}

/// Generates a random identity for a new group.
pub(in crate::replica) fn draw(surroundings: &Surroundings, node: NodeId) -> Identities {
    let id = surroundings.draws.own_site("group-id", node.0).next().between(1, u64::MAX);
    Identities { group: Some(GroupIdentity { id, epoch: 0, nonce: 0 }), cluster: None, log_version: 0 }
}

impl<M: StateMachine> Handle<M> {
    /// Replicates `identities` to all members, which must all understand them. Returns whether the entry was applied.
    pub(crate) async fn propose_identities(&self, identities: Identities, deadline: Moment) -> bool {
        let command = Bytes::from([PREFIX, &identities.encode_to_vec()].concat());
        matches!(self.propose(command, deadline).await, Decision::Done(..))
    }

    /// Gives the group an ID if it has none, and records its log version, once this replica leads and all members are upgraded.
    pub(crate) async fn adopt_identity(self) {
        let (membership_state, surroundings) = (&self.context.membership_state, &self.context.surroundings);
        let identities = draw(surroundings, membership_state.id());
        loop {
            self.leadership.begin().await;
            let own = self.identities();
            if own.of_group().id != 0 && own.log_version >= LOG_VERSION {
                return;
            }
            let group = identities.group.filter(|_| own.of_group().id == 0);
            let log_version = if membership_state.all_apply(LOG_VERSION) { LOG_VERSION } else { 0 };
            let news = Identities { group, cluster: None, log_version };
            // Members that have not applied the entry yet are recognized by their store IDs.
            if own.merged(news) != own
                && membership_state.has_records()
                && membership_state.all_apply(LOG_VERSION_IDENTITIES)
            {
                self.propose_identities(news, surroundings.clock.now().after(CHECK_EVERY)).await;
            }
            surroundings.clock.sleep(CHECK_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    /// The prefix is stored in the Raft log, and all members recognize the entry by it.
    #[test]
    fn identity_entry_prefix_is_stable() {
        assert_eq!(super::PREFIX, b"\0eraft: identities ");
    }
}
