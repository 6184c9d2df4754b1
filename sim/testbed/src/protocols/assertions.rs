//! Collects the assertions that hold in sans-IO nodes, which are events of the run.

use std::sync::Mutex;

use eraft_assert::registry::{self, Listener};

use crate::lock::lock;

/// The assertions that have held since [`take`], once the run listens.
static HELD: Mutex<Option<Vec<&'static str>>> = Mutex::new(None);

registry::submit!(Listener::new(|name| lock(&HELD).iter_mut().for_each(|held| held.push(name))));

/// Collects assertions for the rest of the process.
pub(super) fn listen() {
    *lock(&HELD) = Some(Vec::new());
}

pub(super) fn take() -> Vec<&'static str> {
    lock(&HELD).as_mut().map(std::mem::take).unwrap_or_default()
}
