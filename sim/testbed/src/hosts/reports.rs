//! What a node tells the observer. A node in a process of its own sends these as messages.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::shared::Shared;
use crate::plan::NodeId;

/// Most variants are the methods of [`Node`](super::Node) with the same names.
#[derive(Serialize, Deserialize)]
pub(crate) enum Report {
    Decided(u64, String),
    Stored(u64, Vec<String>),
    StoredSnapshot(u64),
    Label(String),
    Show(String, String),
    State(String),
    Note(String),
    Violate(String, String),
    /// Asks for the state of a new generator.
    Rng,
    /// Asks for the position of one of these values.
    Setting(String, Vec<String>),
    /// The location and the message of a panic.
    Panic(String, String),
}

/// A value of a setting, with its position.
struct Choice(u64, String);

impl fmt::Debug for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.1)
    }
}

impl Report {
    /// Returns what the report asks for, or 0.
    pub fn apply(self, shared: &Shared, id: NodeId) -> u64 {
        shared.observe(|observer| {
            match self {
                Self::Decided(index, entry) => observer.decided(id, index, entry),
                Self::Stored(first, entries) => observer.stored(id, first, entries),
                Self::StoredSnapshot(last) => observer.stored_snapshot(id, last),
                Self::Label(label) => observer.label(id, &label),
                Self::Show(field, value) => observer.show(id, &field, &value),
                Self::State(state) => observer.state(id, state),
                Self::Note(text) => observer.event(id, "note", format_args!("{text}")),
                Self::Violate(invariant, message) => observer.violate(id, &invariant, "", message),
                Self::Rng => return observer.generator(id).0,
                Self::Setting(name, values) => {
                    return observer
                        .setting(&name, (0..).zip(values).map(|(place, text)| Choice(place, text)))
                        .0;
                }
                Self::Panic(location, message) => {
                    observer.panicked_at(id, &shared.plan.name(id), &location, &message)
                }
            }
            0
        })
    }
}
