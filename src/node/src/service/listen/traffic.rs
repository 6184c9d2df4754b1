//! Counts the bytes that the process exchanges with clients.

use std::sync::LazyLock;

use prometheus_client::metrics::counter::Counter;

/// The bytes received on client connections, after decryption.
pub(crate) static RECEIVED_BYTES: LazyLock<Counter> = LazyLock::new(Counter::default);

/// The bytes sent on client connections, before encryption.
pub(crate) static SENT_BYTES: LazyLock<Counter> = LazyLock::new(Counter::default);

/// The bytes of one connection that are not in the counters yet. Only a connection's first request shows whether it
/// belongs to a client.
#[derive(Default)]
pub(super) struct Uncounted {
    pub received: u64,
    pub sent: u64,
}

impl Uncounted {
    /// Moves the bytes to the counters.
    pub fn count(&mut self) {
        for (bytes, counter) in [(&mut self.received, &RECEIVED_BYTES), (&mut self.sent, &SENT_BYTES)] {
            if *bytes > 0 {
                counter.inc_by(std::mem::take(bytes));
            }
        }
    }
}
