//! Deliberate nondeterminism, for tests of the digest.

use std::fmt;
use std::sync::Arc;

/// A number from outside of the simulation. The clients of a run with a leak wait for this many milliseconds before
/// they begin. That stands for code that iterates a hash map, reads a clock or draws a number behind the simulator's
/// back.
#[derive(Clone)]
pub struct Leak(pub Arc<dyn Fn() -> u64 + Send + Sync>);

impl fmt::Debug for Leak {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Leak")
    }
}
impl PartialEq for Leak {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Leak {}
