//! The state of all nodes at one moment, which `--until` prints. The timeline's cursor shows the same data.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use eraft_testbed_core::timeline::{Cell, Reading, Replica};
use serde::Serialize;

use super::report::{Report, Wanted};
use crate::artifact::RunRequest;
use crate::runner::{RunError, Simulate};

/// The text lists this many of each group's last entries, and of the keys that changed last. JSON has all of them.
const ENTRIES_LISTED: usize = 8;
const KEYS_LISTED: usize = 16;

/// The state of a cluster after all events up to and including `at_us`.
#[derive(Debug, Serialize)]
pub(crate) struct State {
    at_us: u64,
    nodes: Vec<Node>,
}

/// A node that is down has the values from before it stopped.
#[derive(Debug, Default, Serialize)]
struct Node {
    name: String,
    group: Option<String>,
    /// The role, or `down`, `starting` or `not started`.
    status: String,
    term: u64,
    vote: Option<String>,
    commit: u64,
    applied: u64,
    compacted: u64,
    log: Vec<Entry>,
    config: Option<u64>,
    /// The owner of each shard, on a controller.
    owners: BTreeMap<u64, String>,
    shards: BTreeMap<u64, String>,
    keys: Vec<Key>,
    /// Whether the node has loaded a state that no applied entry produced. Only later writes are known then.
    incomplete: bool,
}

#[derive(Debug, Serialize)]
struct Entry {
    index: u64,
    term: u64,
    command: String,
}

#[derive(Debug, Serialize)]
struct Key {
    key: String,
    shard: Option<u64>,
    /// The config that created this copy of the shard. A group may have several copies.
    copy: Option<u64>,
    value: String,
    changed_at_us: u64,
}

impl Node {
    fn new(replica: &Replica, cells: &BTreeMap<&Cell, Reading<'_>>) -> Self {
        let number = |cell| cells.get(&cell).map(|reading| reading.number);
        let text = |cell| cells.get(&cell).map(|reading| reading.text.to_owned());
        let mut node = Self {
            name: replica.name.clone(),
            group: Some(replica.group.clone()).filter(|group| !group.is_empty()),
            status: text(Cell::Status).unwrap_or_else(|| "not started".to_owned()),
            term: number(Cell::Term).unwrap_or(0),
            vote: text(Cell::Vote),
            commit: number(Cell::Commit).unwrap_or(0),
            applied: number(Cell::Applied).unwrap_or(0),
            compacted: number(Cell::Compacted).unwrap_or(0),
            config: number(Cell::Config),
            incomplete: number(Cell::Incomplete).is_some(),
            ..Self::default()
        };
        let indexes = node.compacted + 1..=number(Cell::Last).unwrap_or(0);
        for (cell, reading) in cells {
            let text = reading.text.to_owned();
            match cell {
                Cell::Entry(index) if indexes.contains(index) => {
                    node.log.push(Entry { index: *index, term: reading.number, command: text });
                }
                Cell::Owner(shard) => _ = node.owners.insert(*shard, text),
                Cell::Shard(shard) => _ = node.shards.insert(*shard, text),
                Cell::Key(key, copy) => {
                    let (shard, copy) = copy.unzip();
                    node.keys.push(Key {
                        key: key.clone(),
                        shard,
                        copy,
                        value: text,
                        changed_at_us: reading.since,
                    });
                }
                _ => {}
            }
        }
        node
    }

    fn summary(&self) -> String {
        let mut parts = vec![self.status.clone(), format!("term {}", self.term)];
        parts.extend(self.vote.as_ref().map(|vote| format!("voted for {vote}")));
        parts.push(format!("commit {}", self.commit));
        parts.push(format!("applied {}", self.applied));
        parts.push(match self.log.first().zip(self.log.last()) {
            Some((first, last)) => format!("log {} to {}", first.index, last.index),
            None => format!("log empty after {}", self.compacted),
        });
        parts.extend(self.config.map(|config| format!("config {config}")));
        parts.extend(self.incomplete.then(|| "earlier keys and shards unknown".to_owned()));
        parts.join(", ")
    }

    /// The value of `key` in each of this node's copies of its shard.
    fn value(&self, key: &str) -> Option<String> {
        let copies: Vec<&Key> = self.keys.iter().filter(|it| it.key == key).collect();
        let text = |it: &&Key| match it.copy.filter(|_| copies.len() > 1) {
            Some(config) => format!("{} (copy from config {config})", it.value),
            None => it.value.clone(),
        };
        (!copies.is_empty()).then(|| copies.iter().map(text).collect::<Vec<_>>().join(", "))
    }
}

impl State {
    /// Runs `request` until `at_us`. If the run ends earlier, this is its last state.
    pub fn of_run(simulate: Simulate, request: &RunRequest, at_us: u64) -> Result<Self, RunError> {
        let wanted =
            Wanted { events: true, replicas: true, until_ms: Some(at_us / 1_000 + 1), ..Wanted::default() };
        let Report { scene, .. } = Report::of(simulate, request, wanted)?;
        let replicas = scene.replicas.iter().flat_map(|replicas| replicas.at(at_us));
        let nodes = replicas.map(|(replica, cells)| Node::new(replica, &cells)).collect();
        Ok(Self { at_us: at_us.min(scene.end), nodes })
    }

    /// The state as labelled lines.
    pub fn facts(&self) -> Vec<(String, String)> {
        let mut facts = vec![("state at".to_owned(), format!("{:.6} s", self.at_us as f64 / 1e6))];
        let groups: Vec<&[Node]> = self.nodes.chunk_by(|left, right| left.group == right.group).collect();
        for nodes in &groups {
            facts.extend(nodes.iter().map(|node| (node.name.clone(), node.summary())));
            facts.extend(entry_facts(nodes));
        }
        facts.extend(shard_facts(&groups));
        facts.extend(self.key_facts());
        facts
    }

    fn key_facts(&self) -> Vec<(String, String)> {
        let mut keys: Vec<&Key> = self.nodes.iter().flat_map(|node| &node.keys).collect();
        keys.sort_by_key(|key| Reverse(key.changed_at_us));
        let mut seen = BTreeSet::new();
        keys.retain(|key| seen.insert(key.key.clone()));
        let fact = |key: &&Key| {
            let shard = key.shard.map(|shard| format!("shard {shard}; ")).unwrap_or_default();
            let values = by_value(&self.nodes, |node| node.value(&key.key));
            ("key".to_owned(), format!("{:?}: {shard}{values}", key.key))
        };
        let mut facts: Vec<_> = keys.iter().take(KEYS_LISTED).map(fact).collect();
        if keys.len() > KEYS_LISTED {
            facts.push(("other keys".to_owned(), format!("{}; -o json lists all", keys.len() - KEYS_LISTED)));
        }
        facts
    }
}

/// The last entries of a group's logs.
fn entry_facts(nodes: &[Node]) -> Vec<(String, String)> {
    let indexes: BTreeSet<u64> = nodes.iter().flat_map(|node| &node.log).map(|entry| entry.index).collect();
    let fact = |index: &u64| {
        let words = |node: &Node| {
            let entry = node.log.iter().rfind(|entry| entry.index == *index)?;
            Some(format!("term {}, {}", entry.term, entry.command))
        };
        (format!("  entry {index}"), by_value(nodes, words))
    };
    indexes.iter().skip(indexes.len().saturating_sub(ENTRIES_LISTED)).map(fact).collect()
}

/// Each shard's owner and its state in each group, according to the group's node that has applied the most entries.
fn shard_facts(groups: &[&[Node]]) -> Vec<(String, String)> {
    let mut shards: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for node in groups.iter().filter_map(|nodes| nodes.iter().min_by_key(|node| Reverse(node.applied))) {
        let group = node.group.as_deref().unwrap_or_default();
        for (shard, owner) in &node.owners {
            shards.entry(*shard).or_default().push(format!("owner {owner}"));
        }
        for (shard, state) in &node.shards {
            shards.entry(*shard).or_default().push(format!("{group}: {state}"));
        }
    }
    shards.into_iter().map(|(shard, parts)| (format!("shard {shard}"), parts.join("; "))).collect()
}

/// Lists each different value with the nodes that have it, as in `n1 n2: "a"; n3: "b"`.
fn by_value(nodes: &[Node], value_of: impl Fn(&Node) -> Option<String>) -> String {
    let mut values: Vec<(String, Vec<&str>)> = Vec::new();
    for node in nodes {
        let Some(value) = value_of(node) else { continue };
        match values.iter_mut().find(|(other, _)| *other == value) {
            Some((_, names)) => names.push(&node.name),
            None => values.push((value, vec![&node.name])),
        }
    }
    let parts: Vec<String> =
        values.iter().map(|(value, names)| format!("{}: {value}", names.join(" "))).collect();
    parts.join("; ")
}
