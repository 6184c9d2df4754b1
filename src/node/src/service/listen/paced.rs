//! Bounds the memory of reset HTTP/2 streams with backpressure. The limits of h2 would close the connection instead, which also
//! hits a healthy client that cancels many calls.
//!
//! h2 reads all available frames before it accepts a stream, and queues its own resets for as long as the peer does not read.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Reading yields after this many bytes, so that the new streams are accepted and the reset ones are freed.
const BURST_BYTES: usize = 64 << 10;

/// Reading pauses once it is this many bytes ahead of a peer that does not take its responses.
const BACKLOG_BYTES: usize = 256 << 10;

/// More reset streams than one burst can have. Each takes two frames with at least 22 bytes.
pub(super) const RESETS_MAX: usize = BURST_BYTES / 8;

pub(super) struct Paced<S> {
    stream: S,
    /// The bytes read since the connection's task was last polled. That task has to reset the number.
    pub burst: Arc<AtomicUsize>,
    backlog: usize,
    is_write_blocked: bool,
}

impl<S> Paced<S> {
    pub fn new(stream: S) -> Self {
        Self { stream, burst: Arc::default(), backlog: 0, is_write_blocked: false }
    }

    fn is_paused(&self) -> bool {
        self.is_write_blocked && self.backlog >= BACKLOG_BYTES
    }

    fn after_write<T>(&mut self, context: &Context<'_>, polled: Poll<T>) -> Poll<T> {
        if polled.is_ready() && self.is_paused() {
            context.waker().wake_by_ref();
        }
        self.is_write_blocked = polled.is_pending();
        polled
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Paced<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_paused() {
            return Poll::Pending;
        } else if self.burst.load(Ordering::Relaxed) >= BURST_BYTES {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let bytes = buffer.filled().len() - before;
        self.burst.fetch_add(bytes, Ordering::Relaxed);
        self.backlog = if self.is_write_blocked { self.backlog + bytes } else { 0 };
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Paced<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        let written = ready!(self.after_write(context, polled))?;
        // A reset can be larger than the frame that has caused it.
        self.backlog = self.backlog.saturating_sub(written / 2);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        self.after_write(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, join, repeat};

    use super::*;

    #[test]
    fn paced_stream_reads_in_bursts_and_pauses_while_its_peer_does_not_read() {
        let (own, mut peer) = duplex(1);
        let mut paced = Paced::new(join(repeat(0), own));
        let burst = |paced: &mut Paced<_>| {
            paced.burst.store(0, Ordering::Relaxed);
            (0..1_000).map_while(|_| paced.read(&mut [0; 1_024]).now_or_never()?.ok()).sum::<usize>()
        };
        assert_eq!(burst(&mut paced), BURST_BYTES);
        assert!(paced.write_all(b"ab").now_or_never().is_none());
        assert_eq!((0..10).map(|_| burst(&mut paced)).sum::<usize>(), BACKLOG_BYTES);
        assert!(peer.read_u8().now_or_never().is_some() && paced.write_all(b"b").now_or_never().is_some());
        assert_eq!(burst(&mut paced), BURST_BYTES);
    }
}
