//! The inference for one list. Every read is a prefix of the list's final value, so the longest read gives the order of
//! its appends, and the committed appends that it lacks come after all of them.

use super::consistency::{AnomalyKind, Order};
use super::graph::Dependency;
use super::history::{History, NIL, Outcome};
use super::infer::Inference;

impl History {
    /// The first of the longest reads of `key`.
    pub(super) fn longest_read(&self, key: u32) -> Option<u32> {
        let reads = self.accesses.of(key).iter().copied().filter(|op| !self.op(*op).is_write);
        reads.rev().max_by_key(|read| self.op(*read).length)
    }
}

impl Inference<'_> {
    pub(super) fn list(&mut self, key: u32) {
        let history = self.history;
        let Some(longest) = history.longest_read(key) else { return };
        history.visits(key).for_each(|ops| self.check_own_list(ops));
        let Some(appends) = self.appends_in(longest) else { return };
        // The appends of committed transactions, each with its position.
        let order: Vec<(usize, u32)> =
            appends.iter().copied().enumerate().filter(|(_, append)| self.is_committed(*append)).collect();
        for pair in order.windows(2) {
            self.depend(Dependency::WriteWrite, [pair[0].1, pair[1].1], Order::None);
        }
        let (mut last_reads, mut has_one_order) = (Vec::new(), true);
        for read in history.accesses.of(key).iter().copied().filter(|op| !history.op(*op).is_write) {
            let list = history.list(read);
            if !history.list(longest).starts_with(list) {
                has_one_order = false;
                self.fact(AnomalyKind::IncompatibleOrder, read, [longest, NIL], NIL);
                let appends = self.appends_in(read).unwrap_or_default();
                self.read_list(read, &appends);
            } else if self.read_list(read, &appends[..list.len()]) {
                match order.get(order.partition_point(|(position, _)| *position < list.len())) {
                    Some((_, next)) => self.depend(Dependency::ReadWrite, [read, *next], Order::None),
                    None => last_reads.push(read),
                }
            }
        }
        if !has_one_order {
            return;
        }
        let mut observed = appends;
        observed.sort_unstable();
        let is_unobserved = |op: &u32| {
            history.op(*op).is_write && self.is_committed(*op) && observed.binary_search(op).is_err()
        };
        let (mut unobserved, mut skipped) = (Vec::new(), None);
        for ops in history.visits(key) {
            let Some(place) = ops.iter().position(is_unobserved) else { continue };
            unobserved.push(ops[place]);
            let later = ops[place + 1..].iter().find(|op| observed.binary_search(op).is_ok());
            skipped = skipped.or(later.map(|later| [ops[place], *later]));
        }
        if let Some(appends) = skipped {
            self.fact(AnomalyKind::IncompatibleOrder, longest, appends, NIL);
        }
        if let Some((_, last)) = order.last() {
            unobserved
                .iter()
                .for_each(|append| self.depend(Dependency::WriteWrite, [*last, *append], Order::None));
        }
        self.precede(&last_reads, &unobserved, Order::None);
    }

    /// Checks the elements that `read` returned, and returns their appends unless an element is repeated.
    fn appends_in(&mut self, read: u32) -> Option<Vec<u32>> {
        let history = self.history;
        let list = history.list(read);
        let appends: Vec<u32> =
            list.iter().map(|element| history.writer(history.op(read).key, *element)).collect();
        let mut failed = NIL;
        for (element, append) in list.iter().zip(&appends).map(|(element, append)| (*element, *append)) {
            self.check_origin(read, element, append);
            if append != NIL && history.outcome(append) == Outcome::Fail {
                failed = append;
            } else if failed != NIL && self.is_committed(append) {
                self.fact(AnomalyKind::DirtyUpdate, read, [failed, append], NIL);
            }
        }
        let mut positions: Vec<(u32, usize)> =
            appends.iter().copied().zip(0..).filter(|(append, _)| *append != NIL).collect();
        positions.sort_unstable();
        if let Some(pair) = positions.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            self.fact(AnomalyKind::DuplicateElements, read, [pair[0].0, NIL], list[pair[0].1]);
            return None;
        }
        let is_reversed = |pair: &&[(u32, usize)]| {
            pair[0].1 > pair[1].1 && history.owner(pair[0].0).ops.contains(&pair[1].0)
        };
        if let Some(pair) = positions.windows(2).find(is_reversed) {
            self.fact(AnomalyKind::IncompatibleOrder, read, [pair[0].0, pair[1].0], NIL);
        }
        Some(appends)
    }

    /// Like [`Inference::read_from`], for a `read` that returned the elements of `appends`.
    fn read_list(&mut self, read: u32, appends: &[u32]) -> bool {
        let later = read + 1..self.history.owner(read).ops.end;
        if let Some(own) = appends.iter().find(|append| later.contains(append)) {
            self.fact(AnomalyKind::FutureRead, read, [*own, NIL], self.history.op(*own).value);
        }
        appends.last().is_none_or(|last| self.read_from(read, *last))
    }

    /// Checks that each read among `ops` returns its transaction's previous read, followed by the appends since then.
    fn check_own_list(&mut self, ops: &[u32]) {
        let history = self.history;
        let (mut previous, mut start) = (None, 0);
        for (place, read) in ops.iter().enumerate().filter(|(_, op)| !history.op(**op).is_write) {
            let (list, appends) = (history.list(*read), &ops[start..place]);
            let (before, end) = list.split_at(list.len().saturating_sub(appends.len()));
            if !end.iter().copied().eq(appends.iter().map(|append| history.op(*append).value)) {
                self.fact(AnomalyKind::Internal, *read, [appends[0], appends[appends.len() - 1]], NIL);
            } else if let Some(previous) = previous.filter(|previous| history.list(*previous) != before) {
                self.fact(AnomalyKind::Internal, *read, [previous, ops[place - 1]], NIL);
            }
            (previous, start) = (Some(*read), place + 1);
        }
    }
}
