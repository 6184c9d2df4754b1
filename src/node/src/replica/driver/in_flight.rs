//! A slot for one storage write that proceeds while the event loop handles other events.

use eraft_storage::{BoxFuture, StorageError};

/// At most one write in flight, with a tag that describes it.
pub(super) struct InFlight<T>(Option<(T, BoxFuture<Result<(), StorageError>>)>);

impl<T> Default for InFlight<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> InFlight<T> {
    pub fn is_idle(&self) -> bool {
        self.0.is_none()
    }

    /// Tracks `write`. The slot must be idle.
    pub fn start(&mut self, tag: T, write: BoxFuture<Result<(), StorageError>>) {
        debug_assert!(self.is_idle(), "a write is already in flight");
        self.0 = Some((tag, write));
    }

    /// Waits for the write and frees the slot. Never resolves if the slot is idle. Cancel safe.
    pub async fn completed(&mut self) -> (T, Result<(), StorageError>) {
        let Some((_, write)) = &mut self.0 else { return std::future::pending().await };
        let result = write.await;
        let (tag, _) = self.0.take().expect("the write was in flight");
        (tag, result)
    }

    /// Waits for the write and frees the slot. Returns `None` immediately if the slot is idle.
    pub async fn finish(&mut self) -> Result<Option<T>, StorageError> {
        let Some((tag, write)) = self.0.take() else { return Ok(None) };
        write.await.map(|()| Some(tag))
    }
}
