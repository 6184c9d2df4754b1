//! The inference for one register. A read does not show which versions came before, so three rules order them:
//!
//! - The initial value precedes every write.
//! - The version that a transaction read precedes the one that it wrote. The opposite order would be a G1c cycle.
//! - The version that a transaction last had precedes the one that a later transaction first has, by process order or by
//!   real time. The opposite order would be a cycle with that order and at most one anti-dependency.
//!
//! The rules yield only anti-dependencies. Every model that forbids a cycle with them also forbids the opposite orders.

use super::consistency::{AnomalyKind, Order};
use super::history::{NIL, Outcome};
use super::infer::{Inference, Successor};
use crate::sorted;

/// The number of concurrent transactions that a later one is ordered after. The bound keeps the graph linear in size.
const PREDECESSORS_MAX: usize = 8;

/// The first and the last operation of a committed transaction on the register, apart from overwritten writes.
type Visit = [u32; 2];

impl Inference<'_> {
    pub(super) fn register(&mut self, key: u32) {
        let history = self.history;
        // The reads of versions that other transactions committed, each after its version.
        let mut reads: Vec<(u32, u32)> = Vec::new();
        let (mut successors, mut visits) = (Vec::new(), Vec::new());
        for ops in history.visits(key) {
            let start = reads.len();
            let mut write = None;
            for (place, op) in ops.iter().copied().enumerate() {
                if history.op(op).is_write {
                    write = Some(op);
                } else if self.read_register(
                    op,
                    place.checked_sub(1).map(|before| ops[before]),
                    write.is_none(),
                ) {
                    reads.push((history.version(op), op));
                }
            }
            let own_reads = &reads[start..];
            if let Some(write) = write.filter(|write| self.is_committed(*write)) {
                let versions = own_reads.iter().map(|(version, _)| *version).chain([NIL]);
                let successor =
                    |version| Successor { version, write, order: Order::None, witnesses: [NIL; 2] };
                successors.extend(versions.map(successor));
            }
            let [first, last] = [own_reads.first(), own_reads.last()].map(|read| read.map(|(_, op)| *op));
            if let Some((first, last)) =
                first.or(write).zip(write.or(last)).filter(|_| self.is_committed(ops[0]))
            {
                visits.push([first, last]);
            }
        }
        self.order_visits(visits, &mut successors);
        reads.sort_unstable();
        successors.sort_unstable();
        successors.dedup_by_key(|successor| (successor.version, successor.write));
        for reads in reads.chunk_by(|one, other| one.0 == other.0) {
            let (version, reads) = (reads[0].0, reads.iter().map(|(_, op)| *op).collect::<Vec<_>>());
            let later = &successors[successors.partition_point(|successor| successor.version < version)..];
            let later = || later.iter().take_while(|successor| successor.version == version);
            for order in [Order::None, Order::Process, Order::Realtime] {
                let writes =
                    later().filter(|successor| successor.order == order).map(|successor| successor.write);
                self.precede(&reads, &writes.collect::<Vec<_>>(), order);
            }
            self.successors.extend(later().filter(|successor| successor.order != Order::None));
        }
    }

    /// Checks `read`, which follows the operation `previous` of its transaction on the same key. Returns whether it
    /// precedes the next version. A read is external if its transaction has not yet written the key.
    fn read_register(&mut self, read: u32, previous: Option<u32>, is_external: bool) -> bool {
        let history = self.history;
        let version = history.version(read);
        if let Some(previous) = previous.filter(|previous| history.version(*previous) != version) {
            self.fact(AnomalyKind::Internal, read, [previous; 2], NIL);
        }
        if version == NIL {
            return is_external;
        }
        let write = history.writer(history.op(read).key, version);
        self.check_origin(read, version, write);
        if (read..history.owner(read).ops.end).contains(&write) {
            self.fact(AnomalyKind::FutureRead, read, [write, NIL], version);
        }
        self.read_from(read, write) && is_external
    }

    /// Applies the third rule to `visits`, which are in the order of their invocations.
    fn order_visits(&self, mut visits: Vec<Visit>, successors: &mut Vec<Successor>) {
        let history = self.history;
        let mut link = |[_, old]: Visit, [new, _]: Visit, order| {
            let (version, next) = (history.version(old), history.version(new));
            if version != next && version != NIL && next != NIL {
                let write =
                    if history.op(new).is_write { new } else { history.writer(history.op(new).key, next) };
                successors.push(Successor { version, write, order, witnesses: [old, new] });
            }
        };
        let owner = |visit: &Visit| history.owner(visit[0]);
        if history.has_invocations {
            let mut by_commit = visits.clone();
            sorted::by_rank(&mut by_commit, |visit| [owner(visit).committed_at(), 0]);
            let mut by_commit = by_commit.into_iter().peekable();
            // The committed visits that no other committed visit follows.
            let mut latest: Vec<Visit> = Vec::new();
            for visit in &visits {
                let invoked = owner(visit).invoked.event;
                while let Some(done) = by_commit.next_if(|done| owner(done).committed_at() < invoked) {
                    latest.retain(|other| owner(other).committed_at() > owner(&done).invoked.event);
                    latest.push(done);
                    latest.drain(..latest.len().saturating_sub(PREDECESSORS_MAX));
                }
                latest.iter().for_each(|before| link(*before, *visit, Order::Realtime));
            }
        }
        if history.has_processes {
            sorted::by_rank(&mut visits, |visit| [owner(visit).process as usize, 0]);
            for pair in visits.windows(2) {
                let (before, after) = (owner(&pair[0]), owner(&pair[1]));
                if before.process == after.process && before.outcome == Outcome::Ok {
                    link(pair[0], pair[1], Order::Process);
                }
            }
        }
    }
}
