//! Tells an operation whether one of its attempts ended without a reply, so that a node may still receive that request.
//!
//! A successful outcome does not show this, and only the connections know it. They run inside the operation's future.

use std::cell::Cell;

tokio::task_local! {
    static IS_UNANSWERED: Cell<bool>;
}

/// Runs `operation`. Also returns whether it has sent a request that got no reply.
pub(crate) async fn track<T>(operation: impl Future<Output = T>) -> (T, bool) {
    IS_UNANSWERED.scope(Cell::new(false), async { (operation.await, IS_UNANSWERED.with(Cell::get)) }).await
}

/// Records that a request of the current operation got no reply. Does nothing outside of [`track`].
pub(super) fn record() {
    let _ = IS_UNANSWERED.try_with(|is_unanswered| is_unanswered.set(true));
}
