//! Measures the free disk space, and tells the peers whether it is below the reserve and how much the state may still grow.
//!
//! Entries that are in the log but not in the flushed state count as used space, because the node cannot refuse to apply them.
//! The disk is measured once per heartbeat interval, and whenever the log has taken a part of the space above the reserve. A
//! fast writer therefore cannot use up the reserve between two measurements. Below the reserve, the margin takes that place: a node that
//! has used it hands over the leadership, and gets no entries while the group can do without it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytesize::ByteSize;

use super::Driver;
use super::context::Context;
use crate::replica::condition::Condition;
use crate::replica::options::ms;
use crate::replica::space::{is_low, margin, recovery_level};
use crate::replica::stores::state::State;
use eraft_base::mutants::mutate;
use eraft_base::types::{NodeId, Term};
use eraft_env::timers::Moment;
use eraft_raft::{Body, Entry, Log, Message, Raft};

/// The disk is measured again once the log has grown by the space above the reserve divided by this.
const GROWTH_PARTS: u64 = 16;

/// Within the margin, one request may take the free space divided by this. Deletes then still commit, but a backlog waits.
const REQUEST_PARTS: u64 = 16;

/// An entry is written to the log and to the state.
const COPIES: u64 = 2;

pub(super) struct DiskSpace {
    condition: Arc<Condition>,
    due: Moment,
    /// The smallest size of the log since the last measurement.
    log_bytes: usize,
    /// The space above the reserve; `None` if the volume does not report its free space.
    spare_bytes: Option<u64>,
    /// The free space that remains once all entries are in the log and in the state.
    left_bytes: Option<u64>,
    margin_bytes: u64,
    is_low: bool,
    is_exhausted: bool,
    /// Whether the last request with entries did not fit.
    is_dropping: bool,
    attempts: Attempts,
}

/// A leader's attempts to hand over for lack of space. It rejects writes during each, so it pauses once all successors have failed.
///
/// Nothing from an earlier term delays an attempt. The leadership cannot circulate, because every successor has space above its reserve.
#[derive(Default)]
struct Attempts {
    term: Term,
    tried: BTreeSet<NodeId>,
    /// The end of the pause, if one has begun.
    paused_until: Option<Moment>,
}

impl Attempts {
    /// Chooses among `successors`, which are in the order of preference.
    fn next(&mut self, term: Term, successors: &[NodeId], context: &Context) -> Option<NodeId> {
        let now = context.now();
        if self.term != term || self.paused_until.is_some_and(|until| now >= until) {
            *self = Self { term, ..Self::default() };
        }
        let next = successors.iter().copied().find(|node| self.tried.insert(*node));
        if next.is_none() && !successors.is_empty() {
            self.paused_until.get_or_insert(now.after(context.election_timeouts(1)));
        }
        next
    }
}

impl DiskSpace {
    pub fn new(condition: Arc<Condition>) -> Self {
        Self {
            condition,
            due: Moment::default(),
            log_bytes: 0,
            spare_bytes: None,
            left_bytes: None,
            margin_bytes: 0,
            is_low: false,
            is_exhausted: false,
            is_dropping: false,
            attempts: Attempts::default(),
        }
    }

    /// Measures the disk if that is due. Returns whether there is a new result.
    pub fn poll(&mut self, raft: &Raft, state: &State, context: &Context) -> bool {
        let log = raft.log();
        self.log_bytes = self.log_bytes.min(log.bytes());
        let growth = (log.bytes() - self.log_bytes) as u64;
        let has_grown =
            self.spare_bytes.is_some_and(|spare| growth > spare.max(self.margin_bytes) / GROWTH_PARTS);
        (has_grown || context.now() >= self.due) && self.measure(raft, state, context)
    }

    /// Returns whether the disk can take the entries of `message`. The leader learns too late of a lack of space to hold back those in
    /// flight.
    ///
    /// Uncommitted entries may need this node's acknowledgement, and all later deletes queue behind them. A request with such entries is
    /// therefore shortened to those that fit, which Raft allows. That could fill the disk bit by bit, so it applies neither to a backlog
    /// of committed entries nor to the last part of the margin.
    pub fn admit(&mut self, message: &mut Message, log: &Log) -> bool {
        let (Some(left), Body::Append { previous, entries, commit }) = (self.left_bytes, &mut message.body)
        else {
            return true;
        };
        if entries.is_empty() {
            return true;
        }
        let growth = log.bytes().saturating_sub(self.log_bytes) as u64;
        let left = left.saturating_sub(COPIES * growth);
        let allowed = left.saturating_sub(self.margin_bytes).max(left / REQUEST_PARTS);
        let mut needed = 0;
        let fits = |entry: &&Entry| {
            needed += COPIES * entry.bytes() as u64;
            needed <= allowed
        };
        let fitting = entries.iter().take_while(fits).count();
        let is_backlog = *commit > previous.index;
        let may_shorten = !is_backlog && left >= self.margin_bytes / REQUEST_PARTS;
        self.is_dropping = fitting == 0 || (fitting < entries.len() && !may_shorten);
        if !self.is_dropping {
            entries.truncate(fitting);
        }
        !self.is_dropping
    }

    /// Tells operators why this follower does not acknowledge entries.
    pub fn notice(&self, raft: &Raft) -> Option<String> {
        (self.is_dropping && !raft.is_leader()).then(|| {
            "the next log entries do not fit on this node's disk, so writes that need this node wait, including deletes; free up \
             space or enlarge the disk"
                .to_owned()
        })
    }

    /// Measures the disk, and publishes the result. Returns false if the volume does not report its free space, as before.
    pub fn measure(&mut self, raft: &Raft, state: &State, context: &Context) -> bool {
        let log = raft.log();
        self.due = context.now().after(ms(context.options.heartbeat_ms));
        self.log_bytes = log.bytes();
        let free = context.volume.free_bytes();
        if free.is_none() && self.spare_bytes.is_none() {
            return false;
        }
        let bytes_from = |first| log.range(first, log.last().index).map(Entry::bytes).sum::<usize>() as u64;
        let free =
            free.map(|free| free.saturating_sub(bytes_from(state.durable().base.position.index.next())));
        self.left_bytes = free.map(|free| free.saturating_sub(bytes_from(raft.durable().next())));
        let reserve = self.condition.disk_reserve().unwrap_or(0);
        self.spare_bytes = free.map(|free| free.saturating_sub(reserve));
        self.margin_bytes = self.condition.disk_margin();
        self.is_exhausted = free.is_some_and(|free| free < self.margin_bytes)
            || self.condition.lacks_inodes.load(Ordering::Relaxed);
        self.set_low(free.is_some_and(|free| is_low(free, reserve, self.is_low)), reserve);
        // Unlike the free space, this limit stays true for a leader whose state is ahead of this one.
        let limit =
            |spare: u64| state.now().content.bytes.saturating_add(spare).saturating_sub(margin(reserve));
        self.condition.tell(|own| {
            own.state_bytes_max = self.spare_bytes.map(limit);
            own.disk_exhausted = self.is_exhausted;
        });
        true
    }

    fn set_low(&mut self, is_low: bool, reserve: u64) {
        if std::mem::replace(&mut self.is_low, is_low) == is_low {
            return;
        }
        // The reason stays until the disk has recovered, so it names that level. The reserve may be exceeded by then.
        let needed = ByteSize(recovery_level(reserve));
        let why = is_low.then(|| format!("less than {needed} free on its disk"));
        match is_low {
            true => tracing::warn!(
                target: "eraft::node",
                "low on disk space: this node has less than its --disk-reserve of {} free, and recovers at {needed}",
                ByteSize(reserve)
            ),
            false => tracing::info!(target: "eraft::node", "free disk space is above --disk-reserve again"),
        }
        self.condition.set_low_space(|low| low.measured = why);
    }
}

impl Driver {
    /// Transfers the leadership if this node has used its margin, because a leader has to store every entry.
    pub(super) fn hand_over_if_exhausted(&mut self) {
        mutate!(self.context.mutants, (), RoomExhaustedMemberFed => return);
        let is_paused = mutate!(self.context.mutants, false,
            RoomHandoverPaused => self.handover_pause.is_active(self.context.now()));
        if !self.disk_space.is_exhausted || !self.raft.is_leader() || is_paused {
            return;
        }
        let own = self.context.id;
        let voters = self.raft.membership().voters.iter().copied();
        let is_reachable = |node| self.members.liveness().is_reachable(node, &self.context);
        let mut successors: Vec<NodeId> =
            voters.filter(|node| *node != own && is_reachable(*node) && self.can_lead(*node)).collect();
        successors.sort_by_key(|node| self.is_named_slow(own, *node));
        let term = self.raft.hard().term;
        let Some(to) = self.disk_space.attempts.next(term, &successors, &self.context) else { return };
        tracing::warn!(target: "eraft::node", node = %own, %to, "transferring the leadership, because this node's disk is almost full");
        mutate!(self.context.mutants, (),
            RoomHandoverPaused => self.handover_pause.start(self.context.now(), false));
        self.hand_over(to);
    }
}
