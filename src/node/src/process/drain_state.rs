//! Whether a node is drained or shutting down.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Records whether a node is drained or shutting down. A node that is shutting down stays drained.
#[derive(Debug, Default)]
pub struct DrainState {
    /// Shared with the metrics and the health checks.
    pub(super) is_draining: Arc<AtomicBool>,
    pub(super) is_stopping: AtomicBool,
}

impl DrainState {
    /// Records that the node is shutting down.
    pub fn drains(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.is_draining.store(true, Ordering::Relaxed);
    }

    /// Starts or ends a drain. Returns whether the node was drained before. Fails if the node is shutting down.
    pub fn drained_by_operator(&self, is_drained: bool) -> Result<bool, String> {
        if self.is_stopping.load(Ordering::Relaxed) {
            return Err("the node is shutting down".to_owned());
        }
        Ok(self.is_draining.swap(is_drained, Ordering::Relaxed))
    }

    /// Whether the node is drained or shutting down.
    pub fn is_drained(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }
}
