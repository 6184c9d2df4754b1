//! The conditional form of joins and leaves.

use crate::ctrler::{Change, Resize, change, resize};

impl Resize {
    /// Returns the join or leave without its condition.
    pub fn unconditional(&self) -> Change {
        let change = self.change.clone().map(|change| match change {
            resize::Change::Join(groups) => change::Change::Join(groups),
            resize::Change::Leave(groups) => change::Change::Leave(groups),
        });
        Change { change }
    }
}
