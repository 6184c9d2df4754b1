//! Minimizes a failing workload, of which every subsequence is a valid workload too.

use std::fmt::{Debug, Display};

use crate::shards::clients::Wrong;

/// Executes `steps`. If they fail, the error also names `setup` and the steps that the same oracle needs to fail.
pub(crate) fn first_violation<S: Clone + Display>(
    mut steps: Vec<S>,
    setup: &impl Debug,
    mut execute: impl FnMut(&[S]) -> Result<(), Wrong>,
) -> Result<(), Wrong> {
    let Err((oracle, mut message)) = execute(&steps) else { return Ok(()) };
    let mut size = steps.len();
    while size > 1 {
        size = size.div_ceil(2);
        let mut at = 0;
        while at < steps.len() {
            let fewer = [&steps[..at], &steps[steps.len().min(at + size)..]].concat();
            match execute(&fewer) {
                Err((same, shorter)) if same == oracle => {
                    steps = fewer;
                    message = shorter;
                }
                _ => at += size,
            }
        }
    }
    let steps: Vec<String> = steps.iter().map(S::to_string).collect();
    Err((oracle, format!("{message}, in a new store with {setup:?} after: {}", steps.join("; "))))
}
