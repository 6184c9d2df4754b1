//! Describes the changes that a power loss has undone.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::disk::{Inode, Name, ROOT, Transaction, apply};

/// The maximum number of ranges that the description of one file lists.
const RANGES_MAX: usize = 4;
/// The changes of one power loss beyond this number are only counted.
const CHANGES_MAX: usize = 16;

/// What one file has lost.
pub(super) struct Damage {
    /// The writes that are missing or torn, in order and with adjacent ones merged.
    ranges: Vec<Range<usize>>,
    before: usize,
    after: usize,
    /// Whether zeros have taken the place of some of the bytes.
    has_zeros: bool,
}

impl Damage {
    /// Takes the lost writes and the file's lengths. Returns `None` if the file is intact.
    pub fn new(mut ranges: Vec<Range<usize>>, before: usize, after: usize, has_zeros: bool) -> Option<Self> {
        ranges.sort_by_key(|range| range.start);
        ranges.dedup_by(|next, last| {
            let is_adjacent = next.start <= last.end;
            last.end = if is_adjacent { last.end.max(next.end) } else { last.end };
            is_adjacent
        });
        (!ranges.is_empty() || before != after).then_some(Self { ranges, before, after, has_zeros })
    }

    pub fn describe(&self, path: &str) -> String {
        let Self { ranges, before, after, has_zeros } = self;
        let length = match (before == after, has_zeros) {
            (true, false) => String::new(),
            (true, true) => " (the file keeps its length but holds zeros)".to_owned(),
            (false, false) => format!(" (its length is {after} instead of {before})"),
            (false, true) => format!(" (its length is {after} instead of {before}, and it holds zeros)"),
        };
        if ranges.is_empty() {
            return format!("resize of {path}{length}");
        }
        let listed: Vec<String> = ranges.iter().take(RANGES_MAX).map(|range| format!("{range:?}")).collect();
        let more = if ranges.len() > RANGES_MAX { " and more" } else { "" };
        format!("write to bytes {}{more} of {path}{length}", listed.join(", "))
    }
}

/// The absolute path of a name. A directory that has no name is shown as `?`.
pub(super) fn path(names: &BTreeMap<Name, Inode>, name: &Name) -> String {
    let parent = |name: &&Name| names.iter().find(|(_, inode)| **inode == name.0).map(|(name, _)| name);
    // Old and new names together can form a cycle.
    let parts: Vec<&Name> = std::iter::successors(Some(name), parent).take(names.len() + 1).collect();
    let root = if parts.last().is_some_and(|name| name.0 == ROOT) { "" } else { "?" };
    parts
        .iter()
        .rev()
        .fold(root.to_owned(), |path, name| format!("{path}/{}", String::from_utf8_lossy(&name.1)))
}

/// Describes each transaction, by its number, with the paths that it had when it was made.
pub(super) fn describe_journal(
    durable: &BTreeMap<Name, Inode>,
    journal: &[(u64, Transaction)],
) -> BTreeMap<u64, String> {
    let mut names = durable.clone();
    let describe = |(number, transaction): &(u64, Transaction)| {
        let text = match &transaction[..] {
            [(name, None)] => format!("removal of {}", path(&names, name)),
            [(from, _), (to, _)] => format!("rename of {} to {}", path(&names, from), path(&names, to)),
            changes => {
                changes.iter().map(|(name, _)| format!("creation of {}", path(&names, name))).collect()
            }
        };
        apply(&mut names, transaction.clone());
        (*number, text)
    };
    journal.iter().map(describe).collect()
}

/// The numbers of the lost transactions that make a difference: the last one for each name that leads to another file now.
pub(super) fn visible(
    lost: &[(u64, Transaction)],
    before: &BTreeMap<Name, Inode>,
    after: &BTreeMap<Name, Inode>,
) -> BTreeSet<u64> {
    let changes =
        lost.iter().flat_map(|(number, changes)| changes.iter().map(move |(name, _)| (name, *number)));
    let last: BTreeMap<&Name, u64> = changes.collect();
    last.into_iter()
        .filter(|(name, _)| before.get(name) != after.get(name))
        .map(|(_, number)| number)
        .collect()
}

pub(super) fn abridge(mut changes: Vec<String>) -> Vec<String> {
    if changes.len() > CHANGES_MAX + 1 {
        let more = changes.split_off(CHANGES_MAX).len();
        changes.push(format!("changes of {more} more names and files"));
    }
    changes
}
