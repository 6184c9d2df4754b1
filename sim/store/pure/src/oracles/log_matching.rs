//! Log Matching: two logs that contain an entry with the same index and term are identical up to that entry (Raft,
//! figure 3).

use eraft_base::types::Term;

use super::chain::Table;
use super::facts::appended;
use super::{Invariant, Kind, RAFT_LOG_MATCHING, Step, Violation};
use crate::statement;

/// Rows that are kept at least; older rows are forgotten once they are committed everywhere.
const ROWS_MAX: u64 = 1 << 16;

/// Remembers the prefix of every (index, term) that any node ever held.
#[derive(Default)]
pub struct LogMatching {
    seen: Table<Row>,
    judged: u64,
}

/// The terms seen at one index. Nearly always there is one, seldom two.
#[derive(Default)]
struct Row {
    first: Option<(Term, u64)>,
    more: Vec<(Term, u64)>,
}

impl Row {
    /// The prefix known for `term`. If none is known, remembers `prefix` and returns `None`.
    fn prefix(&mut self, term: Term, prefix: u64) -> Option<u64> {
        let Some((first, known)) = self.first else {
            self.first = Some((term, prefix));
            return None;
        };
        if first == term {
            return Some(known);
        }
        let known = self.more.iter().find(|(other, _)| *other == term).map(|(_, known)| *known);
        if known.is_none() {
            self.more.push((term, prefix));
        }
        known
    }
}

impl Invariant for LogMatching {
    fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let Kind::Stepped { effects, raft, .. } = step.kind else { return Ok(()) };
        for entry in appended(effects) {
            if self.seen.is_below(entry.index) {
                continue;
            }
            while self.seen.last() < entry.index {
                self.seen.push(Row::default());
            }
            // An entry that a later write of the same step truncates is not in the log any more.
            let Some(link) = step.me.memory.link(entry.index).filter(|link| link.term == entry.term) else {
                continue;
            };
            let row = self.seen.get_mut(entry.index).expect("the row was just made");
            let Some(known) = row.prefix(entry.term, link.prefix) else { continue };
            self.judged += 1;
            if known != link.prefix {
                let message = statement!(
                    "{node} appends {entry} to a log whose earlier entries differ from those of another log with that entry",
                    node = step.node,
                    entry = entry.position()
                );
                return Err(step.violation(
                    RAFT_LOG_MATCHING,
                    "two logs share a position and differ before it",
                    message,
                ));
            }
        }
        step.check_written(RAFT_LOG_MATCHING, raft)?;
        if self.seen.last().0.is_multiple_of(ROWS_MAX) {
            let lowest = step.facts.nodes.values().map(|node| node.durable.base().index).min();
            self.seen.forget_below(lowest.unwrap_or_default());
        }
        Ok(())
    }

    fn judged(&self) -> u64 {
        self.judged
    }
}
