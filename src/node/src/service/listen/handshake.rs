//! The deadline by which an incoming connection must complete its handshake.
//!
//! The handshake consists of the TLS handshake, if any, followed by the HTTP/2 connection preface with its SETTINGS
//! frame, the head of an HTTP/1 request, or the preface and first frame of a direct stream. The deadline is checked only
//! while the node is waiting for the caller, so a node that was itself paused does not drop callers whose bytes have
//! already arrived.

use std::io;
use std::task::{Context, Poll, ready};

use eraft_env::BoxFuture;

/// The length of the fixed string that starts an HTTP/2 connection. A direct stream's preface is equally long.
const PREFACE_BYTES: usize = 24;
/// The length of an HTTP/2 frame header, whose first three bytes are the payload length.
const FRAME_HEADER_BYTES: usize = 9;

/// An unfinished handshake.
pub(super) struct Handshake {
    /// Completes at the deadline. `None` once the deadline has passed.
    timer: Option<BoxFuture<()>>,
    /// The number of bytes received, after decryption.
    received: usize,
    /// The payload length of the first HTTP/2 frame, as far as it has been received.
    settings_bytes: usize,
}

impl Handshake {
    pub fn new(timer: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { timer: Some(Box::pin(timer)), received: 0, settings_bytes: 0 }
    }

    /// Records received bytes. Returns whether they complete an HTTP/2 handshake.
    pub fn advance(&mut self, bytes: &[u8]) -> bool {
        for (position, byte) in (self.received..PREFACE_BYTES + 3).zip(bytes) {
            if position >= PREFACE_BYTES {
                self.settings_bytes = (self.settings_bytes << 8) | usize::from(*byte);
            }
        }
        self.received += bytes.len();
        self.received >= PREFACE_BYTES + FRAME_HEADER_BYTES + self.settings_bytes
    }

    /// Returns an error once the deadline has passed, and otherwise wakes the task at the deadline.
    pub fn poll_expired(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if let Some(timer) = &mut self.timer {
            ready!(timer.as_mut().poll(context));
            self.timer = None;
        }
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "the handshake was not completed in time"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handshake_completes_with_the_last_byte_of_the_settings_however_they_are_split() {
        let bytes = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\x01\x02\x04\0\0\0\0\0"[..], &[0; 0x102]].concat();
        for size in 1..=bytes.len() {
            let mut handshake = Handshake::new(std::future::pending());
            let complete = bytes.chunks(size).position(|chunk| handshake.advance(chunk));
            assert_eq!(complete, Some(bytes.len().div_ceil(size) - 1), "chunks of {size}");
        }
    }
}
