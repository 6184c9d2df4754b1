//! Reduces a violation to a few operations.
//!
//! A write is removed together with every trace of it: its element in the lists that were read, or the reads of its
//! register value. A serial order of the whole history is then also one of the rest, so removal creates no violation.

use std::time::Instant;

use rustc_hash::FxHashMap;

use super::consistency::Consistency;
use super::history::{History, NIL, Op, Transaction, Workload};
use crate::check::Options;

/// Removes ever smaller chunks from `kept`, as long as the rest `suffices`. Stops with `None` if that function does.
pub(super) fn reduce(kept: &mut Vec<u32>, mut suffices: impl FnMut(&[u32]) -> Option<bool>) -> Option<()> {
    let mut size = kept.len().div_ceil(2).max(1);
    loop {
        let (before, mut start) = (kept.len(), 0);
        while start < kept.len() {
            let rest = [&kept[..start], &kept[kept.len().min(start + size)..]].concat();
            if suffices(&rest)? { *kept = rest } else { start += size }
        }
        if size == 1 && kept.len() == before {
            return Some(());
        }
        size = size.div_ceil(2);
    }
}

impl History {
    /// Returns a history with the first anomaly that [`History::check`] reports, from which no single operation can be
    /// removed. Returns `None` if there is no violation, or if [`Options::timeout`] is reached.
    pub fn minimize(&self, models: &[Consistency], options: &Options) -> Option<History> {
        let deadline = options.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let options = Options { verdict_only: false, ..*options };
        let finding = self.check(models, &options).anomalies.into_iter().next()?;
        let has_anomaly = |ops: &[u32]| {
            self.restricted(ops)
                .check(models, &options)
                .anomalies
                .iter()
                .any(|other| other.anomaly == finding.anomaly)
        };
        let mut kept = Vec::new();
        for op in finding
            .transactions
            .iter()
            .flat_map(|member| self.transactions[member.number as usize].ops.clone())
        {
            let values = self.list(op).iter().copied().chain([self.version(op)]);
            kept.extend(
                values.map(|value| self.writer(self.op(op).key, value)).filter(|write| *write != NIL),
            );
            kept.push(op);
        }
        kept.sort_unstable();
        kept.dedup();
        if !has_anomaly(&kept) {
            kept = (0..self.ops.len() as u32).collect();
        }
        let is_in_time = || deadline.is_none_or(|deadline| Instant::now() < deadline);
        reduce(&mut kept, |ops| is_in_time().then(|| has_anomaly(ops)))?;
        Some(self.restricted(&kept))
    }

    /// The history of the operations in `kept`, which is sorted.
    pub(super) fn restricted(&self, kept: &[u32]) -> History {
        let mut small = History::new(self.workload);
        (small.names, small.initial) = (self.names.clone(), self.initial.clone());
        (small.has_invocations, small.has_processes) = (self.has_invocations, self.has_processes);
        let (mut keys, mut previous) = (FxHashMap::default(), NIL);
        for number in kept.iter().copied() {
            let mut op = *self.op(number);
            let remains = |value: &u32| {
                let write = self.writer(self.op(number).key, *value);
                write == NIL || kept.binary_search(&write).is_ok()
            };
            if self.workload == Workload::RwRegister && !op.is_write && !remains(&op.value) {
                continue;
            }
            if op.length > 0 {
                op.value = small.elements.len() as u32;
                small.elements.extend(self.list(number).iter().copied().filter(remains));
                op.length = small.elements.len() as u32 - op.value;
            }
            let end = small.ops.len() as u32 + 1;
            match small.transactions.last_mut().filter(|_| op.transaction == previous) {
                Some(transaction) => transaction.ops.end = end,
                None => {
                    small.transactions.push(Transaction { ops: end - 1..end, ..self.owner(number).clone() })
                }
            }
            previous = op.transaction;
            let key = *keys.entry(op.key).or_insert_with(|| {
                small.keys.push(self.keys[op.key as usize]);
                small.keys.len() as u32 - 1
            });
            small.ops.push(Op { transaction: small.transactions.len() as u32 - 1, key, ..op });
        }
        small.index();
        small
    }
}
