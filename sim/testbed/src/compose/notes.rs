//! What the user should know about the way in which the files were read.

use std::collections::BTreeMap;

use super::node::Position;
use crate::warnings::{Id, Warning};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Ignored,
    Inactive,
    Environment,
    Unset,
    Truncated,
}

/// The names under each topic, with their first position.
#[derive(Default)]
pub(super) struct Notes(BTreeMap<Topic, BTreeMap<String, Position>>);

impl Notes {
    pub fn add(&mut self, topic: Topic, name: &str, at: &Position) {
        let first = self.0.entry(topic).or_default().entry(name.to_owned()).or_insert_with(|| at.clone());
        if at.order() < first.order() {
            *first = at.clone();
        }
    }

    /// A warning for each topic and file.
    pub fn warnings(&self) -> Vec<Warning> {
        let mut warnings = Vec::new();
        for (topic, names) in &self.0 {
            let (id, heading) = match topic {
                Topic::Ignored => (Id::IgnoredKey, "ignored in the simulation"),
                Topic::Inactive => {
                    (Id::InactiveService, "not started (no replicas, or no profile in COMPOSE_PROFILES)")
                }
                Topic::Environment => {
                    (Id::ShellVariable, "taken from your environment, so a replay needs the same values")
                }
                Topic::Unset => (Id::UnsetVariable, "not set, and replaced with an empty string"),
                Topic::Truncated => (
                    Id::TruncatedCommand,
                    "cut off at the first of ; & | < >, as Compose does (use sh -c for a shell)",
                ),
            };
            let mut names: Vec<_> = names.iter().collect();
            names.sort_by_key(|(_, at)| at.order());
            for names in names.chunk_by(|one, other| one.1.file.name == other.1.file.name) {
                let list: Vec<_> =
                    names.iter().map(|(name, at)| format!("{name} (line {})", at.line)).collect();
                warnings.push(id.with(format!("{}: {heading}: {}", names[0].1.file.name, list.join(", "))));
            }
        }
        warnings
    }
}
