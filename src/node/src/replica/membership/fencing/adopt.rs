//! Agreement on identities through the log: the ID of a group that an earlier version created, the identity of the
//! controllers that a shard group follows, and the log version that all members have reached.
//!
//! No state machine can decode such an entry, so it changes no state. The driver writes its content to the identity file
//! before it applies the entry, and a member that skips the entry with a snapshot gets it from the sender's hello. So
//! every member sees the first committed ID first, and later ones are ignored.

use prost::Message as _;

use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_proto::raft::{GroupIdentity, Identities};
use eraft_raft::{Entry, Payload};

/// The start of the command of an identity entry. Encoded [`Identities`] follow.
pub(in crate::replica) const PREFIX: &[u8] = b"\0eraft: identities ";

/// Returns the identities in `entry`, if it is an identity entry.
pub(in crate::replica) fn identities_in(entry: &Entry) -> Option<Identities> {
    let Payload::Command(command) = &entry.payload else { return None };
    Identities::decode(command.strip_prefix(PREFIX)?).ok()
}

/// Generates a random identity for a new group.
pub(in crate::replica) fn draw(surroundings: &Env, node: NodeId) -> Identities {
    let id = surroundings.draws.own_site("group-id", node.0).next().between(1, u64::MAX);
    Identities { group: Some(GroupIdentity { id, epoch: 0, nonce: 0 }), cluster: None, log_version: 0 }
}

#[cfg(test)]
mod tests {
    /// The prefix is stored in the Raft log, and all members recognize the entry by it.
    #[test]
    fn identity_entry_prefix_is_stable() {
        assert_eq!(super::PREFIX, b"\0eraft: identities ");
    }
}
