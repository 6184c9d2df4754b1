//! Interprets the string fields of a node's status.

use crate::admin::Status;
use crate::fencing::Relation;

impl Status {
    /// The `role` of a fenced node. Other nodes and the command line compare it, so it must not change.
    #[doc(hidden)] // the node sets it
    pub const FENCED_ROLE: &str = "fenced";

    /// Whether the node is fenced, because a forced recovery has replaced its group.
    pub fn is_fenced(&self) -> bool {
        self.role == Self::FENCED_ROLE
    }

    /// Whether the node has started alone on an empty or old directory, and was fenced by the group that it belongs to.
    #[doc(hidden)]
    pub fn is_second_cluster(&self) -> bool {
        let own = self.identities.unwrap_or_default().of_group();
        self.fenced_by.is_some_and(|by| by == own || by.relation_to(own) == Relation::Foreign)
    }
}
