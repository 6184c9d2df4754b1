//! Checks resource.log: a log above its size limit is compacted, and about half of the limit is retained so that a
//! follower with a small lag needs no snapshot.

use std::collections::BTreeMap;

use eraft_base::limits::Limit;
use eraft_base::types::{Index, NodeId};
use eraft_env::buggify::Point;
use eraft_node::observe::Event;
use eraft_raft::{Effect, Entry, Input, Log};
use eraft_sim_plan::schedule::Configuration;
use eraft_sim_pure::allowances::Allowance;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::{RESOURCE_LOG, Violation};
use eraft_sim_pure::statement;

use super::usage::{Usage, Usages};
use crate::observer::monitor::{Counts, Monitor, Notice, Run, count};

/// A long compaction takes several log writes, so the log may exceed its limit after this many flushes in a row.
const EXCESSIVE_FLUSHES_MAX: u32 = 3;
/// A log with this many entries is compacted in several batches, and may be truncated between them.
const BATCH_ENTRIES: u64 = 2_048;

/// The evidence for a compaction that has left no applied entry.
const ALL_APPLIED: &str = "It has deleted all applied entries, as a node does before it replaces its state. Look for a consistency \
                           check that has wrongly found a difference.";

/// The log of one node.
#[derive(Debug, Default)]
struct Watched {
    base: Index,
    largest_entry: usize,
    /// Whether the state was flushed since the last step.
    is_due: bool,
    /// The number of consecutive flushes after which the log was too long.
    excessive_flushes: u32,
    /// The bytes that this process has appended, which a log without compactions would keep.
    appended_bytes: usize,
    is_batched: bool,
    /// Whether a batch of a compaction waits for its write, before which no other one can begin.
    awaits_write: bool,
    /// Whether the node is deleting its state, and all entries in it.
    is_discarding: bool,
}

/// The logs of all nodes.
#[derive(Debug)]
pub(super) struct Compaction {
    bytes_max: usize,
    /// Whether a buggify point makes compactions delete more than usual, or less at a time.
    is_eager: bool,
    is_short: bool,
    logs: BTreeMap<NodeId, Watched>,
    judged: u64,
}

impl Compaction {
    pub(super) fn new(configuration: &Configuration) -> Self {
        let forces = |point: Point| configuration.buggify.contains_key(point.id());
        Self {
            bytes_max: usize::try_from(configuration.cluster.log_bytes_max).unwrap_or(usize::MAX),
            is_eager: forces(Point::EagerCompaction),
            is_short: forces(Point::ShortCompaction),
            logs: BTreeMap::new(),
            judged: 0,
        }
    }

    fn check(&mut self, node: NodeId, event: &Event<'_>, usage: &Usage) -> Result<(), Violation> {
        match event {
            Event::Opened { raft, .. } => {
                let log = raft.log();
                let largest_entry = largest(log.range(log.first_index(), log.last().index));
                self.logs
                    .insert(node, Watched { base: log.base().index, largest_entry, ..Watched::default() });
            }
            Event::Flushed { .. } => self.logs.entry(node).or_default().is_due = true,
            Event::Stepped { input, effects, raft } => {
                let is_compaction = matches!(input, Some(Input::Compact { .. }));
                if matches!(input, Some(Input::Persisted(_))) {
                    self.logs.entry(node).or_default().awaits_write = false;
                }
                return self
                    .stepped(node, is_compaction, effects, raft.log(), usage)
                    .map_err(|what| Violation::new(RESOURCE_LOG, statement!("{node} {what}", node, what)));
            }
            _ => {}
        }
        Ok(())
    }

    fn stepped(
        &mut self,
        node: NodeId,
        is_compaction: bool,
        effects: &[Effect],
        log: &Log,
        usage: &Usage,
    ) -> Result<(), Statement> {
        let (watched, bytes_max) = (self.logs.entry(node).or_default(), self.bytes_max);
        for effect in effects {
            if let Effect::Persist(persist) = effect {
                watched.largest_entry = watched.largest_entry.max(largest(persist.append.iter()));
                watched.appended_bytes += persist.append.iter().map(Entry::bytes).sum::<usize>();
            }
        }
        let base = log.base().index;
        let deleted = base.0.saturating_sub(std::mem::replace(&mut watched.base, base).0);
        watched.is_batched |=
            self.is_short || (is_compaction && deleted >= Limit::LogCompaction.of(BATCH_ENTRIES));
        let may_delete_more = self.is_eager || watched.is_batched || watched.is_discarding;
        if is_compaction
            && deleted > 0
            && !may_delete_more
            && log.bytes() + watched.largest_entry <= bytes_max / 2
        {
            let message = statement!(
                "compacted its log to {actual} bytes, but must retain about {expected}, half of its size \
                 limit",
                actual = log.bytes(),
                expected = bytes_max / 2
            );
            return Err(message.evidence((base == usage.flushed).then(|| ALL_APPLIED.to_owned())));
        }
        if watched.is_batched && deleted > 0 {
            watched.excessive_flushes = 0;
            watched.awaits_write |= is_compaction;
        }
        if !std::mem::take(&mut watched.is_due) || watched.awaits_write {
            return Ok(());
        }
        self.judged += 1;
        // Only entries that the durable state covers can be deleted.
        let limit = usage.log_bytes_max(bytes_max);
        let flushed = || log.range(log.first_index(), usage.flushed).map(Entry::bytes).sum::<usize>();
        let is_excessive = log.bytes() > limit && flushed() > limit;
        if !is_excessive {
            let used = log.bytes().min(limit);
            Allowance { used, allowed: limit, reachable: watched.appended_bytes }.record(RESOURCE_LOG);
        }
        watched.excessive_flushes = if is_excessive { watched.excessive_flushes + 1 } else { 0 };
        if watched.excessive_flushes > EXCESSIVE_FLUSHES_MAX {
            return Err(statement!(
                "does not compact its log: it keeps {actual} bytes of entries that its durable state \
                 covers, and the size limit is {expected}",
                actual = flushed(),
                expected = limit
            ));
        }
        Ok(())
    }
}

fn largest<'a>(entries: impl Iterator<Item = &'a Entry>) -> usize {
    entries.map(Entry::bytes).max().unwrap_or(0)
}

impl Monitor for Compaction {
    fn observe(&mut self, run: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        self.check(node, event, &run.earlier::<Usages>()[&node])
    }

    fn notice(&mut self, _: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        if let Notice::StateDiscarded(node, _) = notice {
            self.logs.entry(node).or_default().is_discarding = true;
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        count(RESOURCE_LOG, self.judged)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{empty_log, entry, plan};
    use super::*;

    /// Returns the oracle for a limit of 1,000 bytes, and a flushed log of 20 entries of 100 bytes that it has seen.
    fn long_log() -> (Compaction, Log, Usage) {
        let mut compaction = Compaction::new(&plan("[cluster]\nlog_bytes_max = 1000").configuration);
        compaction.logs.entry(NodeId(1)).or_default().largest_entry = 100;
        let mut log = empty_log();
        (1..=20).for_each(|index| log.push(entry(index, 68)));
        (compaction, log, Usage { flushed: Index(20), ..Usage::default() })
    }

    #[test]
    fn compaction_rejects_a_log_that_stays_above_its_limit() {
        let (mut compaction, log, usage) = long_log();
        let mut flush = |usage: Usage| {
            compaction.check(NodeId(1), &Event::Flushed { applied: log.last() }, &usage).unwrap();
            compaction.stepped(NodeId(1), false, &[], &log, &usage)
        };
        assert!((0..9).all(|_| flush(Usage { has_sent_snapshot: true, ..usage }).is_ok()));
        assert!((0..9).all(|_| flush(Usage { flushed: Index(10), ..usage }).is_ok()));
        let error = (0..9).find_map(|_| flush(usage).err()).expect("resource.log is violated");
        assert!(error.text().contains("keeps 2000 bytes"), "{error}");
    }

    #[test]
    fn compaction_rejects_a_log_that_is_cut_too_short() {
        let (mut compaction, mut log, usage) = long_log();
        log.compact(Index(15));
        assert_eq!(compaction.stepped(NodeId(1), true, &[], &log, &usage), Ok(()));
        log.compact(Index(16));
        let error = compaction.stepped(NodeId(1), true, &[], &log, &usage).unwrap_err();
        assert!(error.text().contains("to 400 bytes") && error.diagnosis().evidence.is_empty());
        log.compact(Index(20));
        let error = compaction.stepped(NodeId(1), true, &[], &log, &usage).unwrap_err();
        assert_eq!(error.diagnosis().evidence, [ALL_APPLIED]);
    }
}
