//! Interprets the string fields of a node's status.

use crate::admin::Status;

impl Status {
    /// The `role` of a fenced node. Other nodes and the command line compare it, so it must not change.
    #[doc(hidden)] // the node sets it
    pub const FENCED_ROLE: &str = "fenced";

    /// Whether the node is fenced, because a forced recovery has replaced its group.
    pub fn is_fenced(&self) -> bool {
        self.role == Self::FENCED_ROLE
    }
}
