//! Names the promise that a violation breaks. This affects no verdict.

use std::sync::Arc;

use super::call::Request;
use super::refute::Refutation;
use super::{Store, StoreHistory, text};
use crate::value::Value;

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
            Refutation::Version { key, version, floor } => {
                let is_lock = matches!(*operation.op.request, Request::Lock { .. });
                let noun = if is_lock { "fencing token" } else { "version" };
                let sentence = no_rise(noun, key, floor.version, *version);
                let number =
                    |request| history.operations.iter().position(|it| Arc::ptr_eq(&it.op.request, request));
                let proof =
                    [&floor.shown_by].into_iter().chain(&floor.raised_by).filter_map(number).collect();
                Some(Diagnosis { sentence, proof: Some(proof) })
            }
        }
    }
}

fn no_rise(noun: &str, key: &Value, earlier: u64, later: u64) -> String {
    match later < earlier {
        true => format!("the {noun} of {key} fell from {earlier} to {later}"),
        false => format!("the {noun} of {key} did not rise with each write, from {earlier} to {later}"),
    }
}
