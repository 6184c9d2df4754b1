//! Interprets the string fields of a node's status. Nodes and commands of all releases compare these texts, so they must not change.

use crate::admin::notice::Cause;
use crate::admin::{MemberStatus, Status};
use crate::fencing::Relation;
use crate::raft::GroupIdentity;

/// Declares an enum whose variants are sent as texts.
macro_rules! roles {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)+
        }

        impl $name {
            /// The text in a status.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }
        }
    };
}

roles! {
    /// What a node is doing in its group.
    NodeRole {
        /// It has no group yet.
        Waiting = "waiting",
        /// It follows a leader, or waits for one.
        Follower = "follower",
        /// It asks whether it could win an election.
        PreCandidate = "pre-candidate",
        /// It stands for election.
        Candidate = "candidate",
        /// It leads its group.
        Leader = "leader",
        /// It has stopped serving.
        Fenced = "fenced",
    }
}

roles! {
    /// The place of a member in its group.
    MemberRole {
        /// It has been added, and its data directory is not recorded yet.
        Awaited = "awaited",
        /// It receives the log without voting.
        Learner = "learner",
        /// It votes in the new membership of a joint consensus.
        Joining = "joining",
        /// It votes.
        Voter = "voter",
        /// It votes in the old membership of a joint consensus.
        Leaving = "leaving",
    }
}

impl Status {
    /// The `role` of a fenced node.
    pub const FENCED_ROLE: &str = NodeRole::Fenced.name();

    /// Whether the node has this `role`.
    pub fn is(&self, role: NodeRole) -> bool {
        self.role == role.name()
    }

    /// Whether the node is fenced, because a forced recovery has replaced its group.
    pub fn is_fenced(&self) -> bool {
        self.is(NodeRole::Fenced)
    }

    /// The disk space that a copy of the node's state takes. The data directory is smaller than the state only if that is compressed.
    pub fn stored_bytes(&self) -> u64 {
        if self.disk_bytes == 0 { self.bytes } else { self.bytes.min(self.disk_bytes) }
    }

    /// The disk space that the node needs to receive a snapshot beside its state. The only member of a group never receives one.
    pub fn snapshot_bytes(&self) -> u64 {
        // The new store also has a write-ahead log.
        let overhead = (self.stored_bytes() / 16).min(16 << 20);
        if self.members.len() > 1 { self.stored_bytes().saturating_add(overhead) } else { 0 }
    }

    /// Whether a shard node with data has left out its config and its shards, as an overloaded node does.
    pub fn omits_shards(&self) -> bool {
        self.config == 0 && self.user_bytes > 0
    }

    /// A leader's report of why its group does not follow the configs, or does not finish a migration.
    pub fn migration_notice(&self) -> Option<&str> {
        self.notices
            .iter()
            .find(|notice| notice.cause() == Cause::Migration)
            .map(|notice| notice.text.as_str())
    }

    /// Whether the node has started alone on an empty or old directory, and was fenced by the group that it belongs to.
    pub fn is_second_cluster(&self) -> bool {
        let own = self.identities.unwrap_or_default().of_group();
        self.fenced_by.is_some_and(|by| by == own || by.relation_to(own) == Relation::Foreign)
    }

    /// Whether the node was fenced because the rest of its cluster was restored to a time before its group joined.
    pub fn is_rolled_back(&self) -> bool {
        self.fenced_by == Some(self.identities.unwrap_or_default().of_group().rollback_mark())
    }
}

impl GroupIdentity {
    /// The value of `fenced_by` after a rollback of the cluster. No recovery draws this nonce, and the epoch is no later one, so it
    /// fences no peer.
    pub fn rollback_mark(self) -> Self {
        Self { nonce: !self.nonce, ..self }
    }
}

impl MemberStatus {
    /// Whether the member has this `role`.
    pub fn is(&self, role: MemberRole) -> bool {
        self.role == role.name()
    }

    /// Whether the member has one of these `roles`.
    pub fn is_any(&self, roles: &[MemberRole]) -> bool {
        roles.iter().any(|role| self.is(*role))
    }
}
