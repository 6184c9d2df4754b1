//! Names the promise that a violation breaks. This affects no verdict.

use super::refute::Refutation;
use super::{Store, StoreHistory, text};

/// A broken promise.
pub(crate) struct Diagnosis {
    pub(crate) sentence: String,
    /// The operations that prove it together with the impossible one. If this is `None`, the search's evidence stays.
    pub(crate) proof: Option<Vec<usize>>,
}

impl Store {
    /// `core` has the numbers of the operations in the evidence, and starts with the impossible one.
    pub(crate) fn diagnose(&self, history: &StoreHistory, core: &[usize]) -> Option<Diagnosis> {
        let operation = &history.operations[*core.first()?];
        match operation.op.refutation.as_ref()? {
            Refutation::Revoked { lease, by } => {
                let by = if *by == 0 { String::new() } else { format!(" by {}", text::time(*by)) };
                let sentence =
                    format!("lease {lease} was alive again after its revocation had been acknowledged{by}");
                Some(Diagnosis { sentence, proof: Some(Vec::new()) })
            }
        }
    }
}
