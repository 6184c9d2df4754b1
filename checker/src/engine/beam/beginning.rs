//! Determines whether an operation produces a prefix of the value that a read returned.

use crate::engine::OperationOf;
use crate::engine::fast::begins_with;
use crate::model::{Content, Model, Reveal};

/// Whether the state that an operation leaves is the beginning of what a read shows.
pub(super) fn is_beginning<M: Model>(
    model: &M,
    made: &OperationOf<M>,
    state: &M::State,
    read: &OperationOf<M>,
) -> bool {
    let grown;
    let content = match model.reveal(&made.op, None) {
        Reveal::Writes(content) | Reveal::Swaps { new: content, .. } => content,
        Reveal::Appends(_) => match model.starting_at(state) {
            Some(model) => {
                grown = model;
                grown.initial().unwrap_or(Content::Absent)
            }
            None => return false,
        },
        Reveal::Nothing | Reveal::Reads(_) => return true,
    };
    match model.reveal(&read.op, read.ret()) {
        Reveal::Reads(shown) | Reveal::Swaps { expected: shown, .. } => begins_with(shown, content),
        _ => false,
    }
}
