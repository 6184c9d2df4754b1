//! The `process` module of simulation builds. It has only the leadership transfer of graceful shutdown and draining, which
//! needs no signals, files or sockets.

mod transfer;

pub use transfer::{Drain, drain_of, lead_while_open, take_leave};

/// The part of the admin port's state that the leadership transfer reads.
pub mod admin {
    use std::sync::atomic::{AtomicBool, Ordering};

    /// Records whether a node is drained or shutting down.
    #[derive(Debug, Default)]
    pub struct Watch {
        is_draining: AtomicBool,
        is_stopping: AtomicBool,
    }

    impl Watch {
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
}
