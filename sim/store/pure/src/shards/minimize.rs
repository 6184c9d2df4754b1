//! Minimizes a failing workload, of which every subsequence is a valid workload too.

use std::fmt::Display;

use crate::diagnosis::words::count;
use crate::shards::Broken;
use crate::statement;

/// Executes `steps`. If they fail, the violation's generated inputs are `setup` and the steps that the same oracle needs to fail.
pub(crate) fn first_violation<S: Clone + Display>(
    mut steps: Vec<S>,
    setup: &impl Display,
    mut execute: impl FnMut(&[S]) -> Result<(), Broken>,
) -> Result<(), Broken> {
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
    let inputs = std::iter::once(setup.to_string()).chain(steps.iter().map(S::to_string));
    let size = count(steps.len(), "step");
    Err((
        oracle,
        statement!("in a generated workload of {size}, {message}", message).generated_inputs(inputs),
    ))
}
