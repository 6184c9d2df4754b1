//! The logs, shards and keys of every replica over time, which the timeline shows at its cursor.
//!
//! A replica is a set of [`Cell`]s, and only changes of their values are stored. The changes are never trimmed, so the state is exact
//! at every moment of a run.

use std::collections::BTreeMap;

use serde::Serialize;

use super::lexicon::Words;

/// One part of a replica's state.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Cell {
    /// The text is the role, or why the node has none. The number is 1 while the node is running.
    Status,
    /// The current term.
    Term,
    /// The text names the candidate that got the node's vote in that term.
    Vote,
    /// The commit index.
    Commit,
    /// The index of the last applied entry.
    Applied,
    /// The index after which the log starts.
    Compacted,
    /// The index of the last entry.
    Last,
    /// The term and command of the entry at this index. It is valid only after `Compacted` and up to `Last`.
    Entry(u64),
    /// The number of the latest config that the replica has created or adopted.
    Config,
    /// The text names the owner of this shard in that config.
    Owner(u64),
    /// The text is the state of this shard. The number is 1 if the replica serves it.
    Shard(u64),
    /// The text is the value of a key. In a sharded store, a key has a shard and the config that created this copy of the shard.
    Key(String, Option<(u64, u64)>),
    /// The number is 1 if the state machine has contents that no recorded write has produced.
    Incomplete,
}

impl Cell {
    /// Whether a snapshot replaces this cell.
    fn is_of_state_machine(&self) -> bool {
        matches!(self, Self::Config | Self::Owner(_) | Self::Shard(_) | Self::Key(..) | Self::Incomplete)
    }
}

/// A number, and a position in [`Replicas::texts`]. The default stands for no value.
type Value = (u64, usize);

/// The value of a cell at some moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reading<'a> {
    /// The number.
    pub number: u64,
    /// The text.
    pub text: &'a str,
    /// The time of the change to this value.
    pub since: u64,
}

/// A replica, with its latest state.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Replica {
    /// The name of its lane.
    pub name: String,
    /// The name of its group, which is empty if there are no other groups.
    pub group: String,
    #[serde(skip)]
    values: BTreeMap<usize, Value>,
    /// The last write to its state machine, as a position in [`Replicas::writes`].
    #[serde(skip)]
    last_write: Option<usize>,
}

/// A write to a state machine. Following `previous` gives all writes that have produced a state.
#[derive(Clone, Debug)]
struct Write {
    previous: Option<usize>,
    cell: usize,
    value: Value,
}

/// The changes in the order of time, with one list for each field, because that compresses best.
#[derive(Clone, Debug, Default, Serialize)]
struct Changes {
    at: Vec<u64>,
    replica: Vec<usize>,
    cell: Vec<usize>,
    number: Vec<u64>,
    text: Vec<usize>,
}

/// The history of all replicas. Methods take a replica as the position that [`Self::find`] returns.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Replicas {
    replicas: Vec<Replica>,
    cells: Vec<Cell>,
    texts: Words,
    changes: Changes,
    #[serde(skip)]
    cell_positions: BTreeMap<Cell, usize>,
    #[serde(skip)]
    writes: Vec<Write>,
    /// The last write of each known state, by its group and hash.
    #[serde(skip)]
    states: BTreeMap<(String, u64), Option<usize>>,
}

impl Replicas {
    /// Creates the history of these replicas, each with its name and its group.
    pub fn new(replicas: impl IntoIterator<Item = (String, String)>) -> Self {
        let replicas =
            replicas.into_iter().map(|(name, group)| Replica { name, group, ..Replica::default() });
        let mut history = Self { replicas: replicas.collect(), ..Self::default() };
        history.texts.place("");
        history
    }

    /// The position of the replica with this name.
    pub fn find(&self, name: &str) -> Option<usize> {
        self.replicas.iter().position(|replica| replica.name == name)
    }

    /// The latest number in a cell, or 0.
    pub fn number(&self, replica: usize, cell: &Cell) -> u64 {
        let value = self.cell_positions.get(cell).and_then(|cell| self.replicas[replica].values.get(cell));
        value.map_or(0, |(number, _)| *number)
    }

    /// Sets a cell from `at` on. With 0 and an empty text, it has no value.
    pub fn set(&mut self, at: u64, replica: usize, cell: Cell, number: u64, text: &str) {
        let is_of_state_machine = cell.is_of_state_machine();
        let cell = *self.cell_positions.entry(cell).or_insert_with_key(|cell| {
            self.cells.push(cell.clone());
            self.cells.len() - 1
        });
        let value = (number, self.texts.place(text));
        if self.change(at, replica, cell, value) && is_of_state_machine {
            let previous = self.replicas[replica].last_write.replace(self.writes.len());
            self.writes.push(Write { previous, cell, value });
        }
    }

    /// Records a change, unless the cell already has this value. Returns whether it did.
    fn change(&mut self, at: u64, replica: usize, cell: usize, value: Value) -> bool {
        if self.replicas[replica].values.insert(cell, value).unwrap_or_default() == value {
            return false;
        }
        self.changes.at.push(at);
        self.changes.replica.push(replica);
        self.changes.cell.push(cell);
        self.changes.number.push(value.0);
        self.changes.text.push(value.1);
        true
    }

    /// Notes that the replica's state machine now has this hash, so that [`Self::restore`] can find its contents.
    pub fn remember(&mut self, replica: usize, hash: u64) {
        let Replica { group, last_write, .. } = &self.replicas[replica];
        self.states.entry((group.clone(), hash)).or_insert(*last_write);
    }

    /// Replaces the replica's state machine by the one with this hash, as a restart or a snapshot does. The empty state has hash 0.
    pub fn restore(&mut self, at: u64, replica: usize, hash: u64) {
        let known = self.states.get(&(self.replicas[replica].group.clone(), hash)).copied();
        let last_write = known.flatten();
        let mut contents = BTreeMap::new();
        for write in std::iter::successors(last_write, |write| self.writes[*write].previous) {
            contents.entry(self.writes[write].cell).or_insert(self.writes[write].value);
        }
        for cell in
            self.replicas[replica].values.keys().filter(|cell| self.cells[**cell].is_of_state_machine())
        {
            contents.entry(*cell).or_default();
        }
        for (cell, value) in contents {
            self.change(at, replica, cell, value);
        }
        self.replicas[replica].last_write = last_write;
        if known.is_none() && hash != 0 {
            self.set(at, replica, Cell::Incomplete, 1, "");
        }
    }

    /// Each replica with the cells that have a value after all changes up to and including `at`.
    pub fn at(&self, at: u64) -> Vec<(&Replica, BTreeMap<&Cell, Reading<'_>>)> {
        let mut states: Vec<_> = self.replicas.iter().map(|replica| (replica, BTreeMap::new())).collect();
        let changes = &self.changes;
        for change in 0..changes.at.partition_point(|since| *since <= at) {
            let cells = &mut states[changes.replica[change]].1;
            let cell = &self.cells[changes.cell[change]];
            let number = changes.number[change];
            let text = self.texts.word(changes.text[change]);
            if number == 0 && text.is_empty() {
                cells.remove(cell);
            } else {
                cells.insert(cell, Reading { number, text, since: changes.at[change] });
            }
        }
        states
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Cell {
        Cell::Key(name.to_owned(), None)
    }

    fn texts(history: &Replicas, replica: usize, at: u64) -> Vec<&str> {
        history.at(at)[replica].1.values().map(|reading| reading.text).collect()
    }

    /// n1 writes `a` twice and then `b`, at the times 1 to 3. Each state's hash is its time.
    fn history() -> Replicas {
        let mut history = Replicas::new(["n1", "n2"].map(|name| (name.to_owned(), String::new())));
        for (at, name, value) in [(1, "a", "old"), (2, "a", "new"), (3, "b", "other")] {
            history.set(at, 0, key(name), 0, value);
            history.remember(0, at);
        }
        history
    }

    #[test]
    fn restore_rolls_back_the_state_machine_and_keeps_the_log() {
        let mut history = history();
        history.set(3, 0, Cell::Entry(1), 1, "no-op");
        history.restore(5, 0, 1);
        assert_eq!(texts(&history, 0, 4), ["no-op", "new", "other"]);
        assert_eq!(texts(&history, 0, 5), ["no-op", "old"]);
    }

    #[test]
    fn restore_copies_the_state_of_another_replica() {
        let mut history = history();
        history.restore(5, 1, 2);
        assert_eq!(texts(&history, 1, 5), ["new"]);
    }

    #[test]
    fn restore_marks_an_unknown_state_as_incomplete() {
        let mut history = history();
        history.restore(5, 0, 99);
        assert_eq!(history.at(5)[0].1.keys().collect::<Vec<_>>(), [&&Cell::Incomplete]);
        history.restore(6, 0, 0);
        assert!(history.at(6)[0].1.is_empty());
    }
}
