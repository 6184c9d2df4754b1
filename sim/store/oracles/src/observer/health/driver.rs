//! Checks driver.premises: the rules that the modules of a replica's driver state, as far as its events show them.
//!
//! Most of these rules protect progress or memory. A broken one leaves the data intact, and costs time only under a load or
//! for a duration that no run has, so no other oracle would notice.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use eraft_base::types::{Index, NodeId};
use eraft_env::buggify::Point;
use eraft_node::observe::Event;
use eraft_raft::{Body, Effect, Input, Raft, Timer};
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::schedule::Plan;
use eraft_sim_pure::allowances::Allowance;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::{DRIVER_PREMISES, Violation};
use eraft_sim_pure::statement;

use super::impact::has_clock_faults;
use crate::observer::monitor::{Counts, Monitor, Notice, Run, count};
use crate::observer::wording;

/// While a snapshot is being sent, the log may grow to this multiple of its size limit.
const SNAPSHOT_LOG_FACTOR: usize = 2;
/// Entries are not applied while this multiple of the overlay's limit waits for a flush. As much again may be in a flush.
const OVERLAY_FACTOR: usize = 2;
/// A member's data directory may be replaced once it has been silent for this long.
const REPLACEABLE_AFTER: Duration = Duration::from_secs(2);

type Ruling = Result<(), Statement>;

/// The settings that the rules depend on.
#[derive(Clone, Debug)]
struct Rules {
    /// The lowest and the highest limit that the node has been given. No event shows when a change takes effect.
    log_bytes_max: RangeInclusive<usize>,
    overlay_bytes_max: usize,
    /// `None` if the plan can shorten an election timeout.
    election_timeout: Option<Duration>,
    /// Whether no node's clock runs faster than the true time.
    has_true_clocks: bool,
}

/// What one process has done since its core was opened.
#[derive(Debug, Default)]
struct Process {
    flushed: Index,
    /// The entries that were applied since, with the bytes that each has written.
    unflushed: VecDeque<(Index, usize)>,
    unflushed_bytes: usize,
    /// The bytes of all entries that the process has applied, which would wait if it never flushed.
    applied_bytes: usize,
    largest_batch: usize,
    /// The followers to which a snapshot is being sent, and whether the log has outgrown its limit meanwhile.
    snapshots: BTreeMap<NodeId, bool>,
    /// The size of the log after the previous step.
    log_bytes: usize,
    /// The step since which the log has been full.
    log_full_since: Option<Duration>,
    /// When a message has last restarted the election timer, unless a fast failover has begun since.
    timer_restarted: Option<Duration>,
    is_failing_over: bool,
    /// When each member has last replied to this node as the leader.
    replied: BTreeMap<NodeId, Duration>,
}

/// The drivers of all nodes.
#[derive(Debug)]
pub(super) struct Drivers {
    rules: Rules,
    /// The rules of the nodes whose settings an operator has changed.
    tuned: BTreeMap<NodeId, Rules>,
    processes: BTreeMap<NodeId, Process>,
    judged: u64,
}

impl Drivers {
    pub(super) fn new(plan: &Plan) -> Self {
        let cluster = &plan.configuration.cluster;
        let buggify = &plan.configuration.buggify;
        let bytes = |setting: u64| usize::try_from(setting).unwrap_or(usize::MAX);
        let has_true_clocks = !has_clock_faults(plan);
        let is_tuned = plan.has(ActionKind::OpsSettings);
        let keeps_timeouts = has_true_clocks && !is_tuned && !buggify.contains_key(Point::EarlyElection.id());
        let rules = Rules {
            log_bytes_max: bytes(cluster.log_bytes_max)..=bytes(cluster.log_bytes_max),
            overlay_bytes_max: bytes(cluster.apply_overlay_bytes_max),
            election_timeout: keeps_timeouts.then(|| Duration::from_millis(cluster.election_timeout_ms)),
            has_true_clocks,
        };
        Self { rules, tuned: BTreeMap::new(), processes: BTreeMap::new(), judged: 0 }
    }

    /// Notes that `node` may use `bytes` as the size limit of its log from now on.
    pub(super) fn allow_log_limit(&mut self, node: NodeId, bytes: usize) {
        let limits = &mut self.tuned.entry(node).or_insert_with(|| self.rules.clone()).log_bytes_max;
        *limits = bytes.min(*limits.start())..=bytes.max(*limits.end());
    }

    fn check(&mut self, now: Duration, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        self.judged += 1;
        let process = self.processes.entry(node).or_default();
        let rules = self.tuned.get(&node).unwrap_or(&self.rules);
        let ruling = match event {
            Event::Opened { applied, .. } => {
                // A rebuild opens a new core, but does not end a failover.
                let is_failing_over = process.is_failing_over;
                *process = Process { flushed: applied.index, is_failing_over, ..Process::default() };
                Ok(())
            }
            Event::Flushed { applied } | Event::SnapshotInstalled { applied, .. } => {
                process.flushed(applied.index);
                Ok(())
            }
            Event::Applied { entry, batch, .. } => process.check_overlay(entry.index, batch.bytes(), rules),
            Event::Stepped { input: Some(input), effects, raft } => process
                .check_compaction(input, effects, raft, rules)
                .and_then(|()| process.check_log_room(now, input, raft, rules))
                .and_then(|()| process.check_election_timer(now, input, effects, raft, rules))
                .and_then(|()| process.check_replacement(now, input, raft, rules)),
            _ => Ok(()),
        };
        ruling.map_err(|what| Violation::new(DRIVER_PREMISES, statement!("{node} {what}", node, what)))
    }
}

impl Monitor for Drivers {
    fn observe(&mut self, run: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        self.check(run.now, node, event)
    }

    fn notice(&mut self, _: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        // In a fast failover, a node campaigns without waiting for its timer.
        if let Notice::LeaderSuspected { node, .. } = notice {
            self.processes.entry(node).or_default().is_failing_over = true;
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        count(DRIVER_PREMISES, self.judged)
    }
}

impl Process {
    fn flushed(&mut self, index: Index) {
        self.flushed = self.flushed.max(index);
        self.log_full_since = None;
        while let Some((_, bytes)) = self.unflushed.front().filter(|(applied, _)| *applied <= index) {
            self.unflushed_bytes -= bytes;
            self.unflushed.pop_front();
        }
    }

    /// `applier.rs`: applying pauses while the overlay is full.
    fn check_overlay(&mut self, index: Index, bytes: usize, rules: &Rules) -> Ruling {
        let layer_max = rules.overlay_bytes_max.saturating_mul(OVERLAY_FACTOR) + self.largest_batch;
        Allowance { used: self.unflushed_bytes / 2, allowed: layer_max, reachable: self.applied_bytes / 2 }
            .record(DRIVER_PREMISES);
        if self.unflushed_bytes / 2 > layer_max {
            return Err(statement!(
                "applies entry {index} although {actual} bytes wait for a flush; the limit is {expected}",
                index,
                actual = self.unflushed_bytes,
                expected = 2 * layer_max
            ));
        }
        self.unflushed.push_back((index, bytes));
        self.unflushed_bytes += bytes;
        self.applied_bytes += bytes;
        self.largest_batch = self.largest_batch.max(bytes);
        Ok(())
    }

    /// `compaction.rs`: the log keeps the entries that are not flushed, and up to a limit those after an outgoing snapshot.
    fn check_compaction(&mut self, input: &Input, effects: &[Effect], raft: &Raft, rules: &Rules) -> Ruling {
        match *input {
            Input::Compact { through } if through > self.flushed => {
                return Err(statement!(
                    "compacts its log up to entry {through}, but its durable state ends at entry {flushed}",
                    through,
                    flushed = self.flushed
                ));
            }
            Input::SnapshotSent { to, installed } => {
                let has_outgrown = self.snapshots.remove(&to);
                let base = raft.log().base().index;
                if let Some(index) = installed.filter(|index| *index < base && has_outgrown == Some(false)) {
                    return Err(statement!(
                        "has sent {to} a snapshot up to entry {index}, and has meanwhile compacted its log up to entry \
                         {base} without need, so that {to} needs another snapshot",
                        to,
                        index,
                        base
                    ));
                }
            }
            _ => {}
        }
        for effect in effects {
            if let Effect::SendSnapshot { to, .. } = effect {
                self.snapshots.entry(*to).or_default();
            }
        }
        // A snapshot that this node receives replaces its log too.
        let is_replaced = matches!(input, Input::SnapshotReceived { .. });
        // The limit may have been lowered since the previous step, and this step may already have compacted the log.
        let log_bytes = std::mem::replace(&mut self.log_bytes, raft.log().bytes()).max(raft.log().bytes());
        if is_replaced || log_bytes > rules.log_bytes_max.start().saturating_mul(SNAPSHOT_LOG_FACTOR) {
            self.snapshots.values_mut().for_each(|has_outgrown| *has_outgrown = true);
        }
        Ok(())
    }

    /// `capacity.rs`: a follower accepts no entries while its log is full. It decides once for all messages of an instant.
    fn check_log_room(&mut self, now: Duration, input: &Input, raft: &Raft, rules: &Rules) -> Ruling {
        let has_entries = matches!(input, Input::Message { message, .. }
            if matches!(&message.body, Body::Append { entries, .. } if !entries.is_empty()));
        let bytes_max = (rules.log_bytes_max.end().saturating_mul(SNAPSHOT_LOG_FACTOR))
            .saturating_add(raft.config().uncommitted_bytes_max);
        if has_entries && self.log_full_since.is_some_and(|since| since < now) {
            return Err(statement!(
                "accepts more entries although its log has {actual} bytes; the limit is {expected}",
                actual = raft.log().bytes(),
                expected = bytes_max
            ));
        }
        let is_full = raft.log().bytes() > bytes_max && self.flushed < raft.commit();
        self.log_full_since = is_full.then(|| self.log_full_since.unwrap_or(now));
        Ok(())
    }

    /// `timers.rs`: a message that restarts the election timer postpones the election by at least the shortest timeout.
    fn check_election_timer(
        &mut self,
        now: Duration,
        input: &Input,
        effects: &[Effect],
        raft: &Raft,
        rules: &Rules,
    ) -> Ruling {
        match input {
            Input::Timeout(Timer::Election) => {
                let waited = self.timer_restarted.take().map(|restarted| now - restarted);
                let is_early =
                    |(waited, timeout): &(Duration, Duration)| waited < timeout && !self.is_failing_over;
                if let Some((waited, timeout)) = waited.zip(rules.election_timeout).filter(is_early) {
                    return Err(statement!(
                        "has an election timeout {actual} after a message has restarted its timer; the minimum is {expected}",
                        actual = wording::ms(waited),
                        expected = wording::ms(timeout)
                    ));
                }
            }
            Input::Message { .. } if effects.contains(&Effect::Arm(Timer::Election)) => {
                self.timer_restarted = Some(now);
            }
            _ => {}
        }
        self.is_failing_over &= raft.leader().is_none();
        Ok(())
    }

    /// `members.rs`: a data directory is replaced only after it has been silent, and not while it receives a snapshot.
    fn check_replacement(&mut self, now: Duration, input: &Input, raft: &Raft, rules: &Rules) -> Ruling {
        if !raft.is_leader() {
            self.replied.clear();
            return Ok(());
        }
        match input {
            Input::Message { from, message } if message.body.is_counted() => {
                self.replied.insert(*from, now);
            }
            Input::Identify { replaced: Some(member), .. } if self.snapshots.contains_key(member) => {
                return Err(statement!(
                    "replaces the data directory of {member} while it sends it a snapshot",
                    member
                ));
            }
            Input::Identify { replaced: Some(member), .. } if rules.has_true_clocks => {
                let silence = self.replied.get(member).map(|replied| now - *replied);
                if let Some(silence) = silence.filter(|silence| *silence < REPLACEABLE_AFTER) {
                    return Err(statement!(
                        "replaces the data directory of {member} only {actual} after its last reply; the minimum is {expected}",
                        member,
                        actual = wording::ms(silence),
                        expected = wording::ms(REPLACEABLE_AFTER)
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "driver_tests.rs"]
mod tests;
