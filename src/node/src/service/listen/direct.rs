//! Serves direct streams.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use tokio::io::AsyncWrite;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tonic::Status;

use super::handshake::Handshake;
use super::limit::{Connection, ConnectionState, admit_peer};
use super::traffic::{RECEIVED_BYTES, SENT_BYTES};
use crate::service::admission::access;
use crate::service::admission::unsent::Unsent;
use crate::service::pipeline::requests::{Pipeline, Services};
use crate::service::pipeline::streams::Replies;
use eraft_env::BoxFuture;
use eraft_env::caller::Caller;
use eraft_env::direct::{MESSAGES, Reader, Writer, expect_preface, keep_alive};
use eraft_env::timers::Clock;

/// The equivalent gRPC methods. Direct streams require the same roles.
const METHOD: &str = "/eraft.kv.v1.Kv/Session";
const MESSAGES_METHOD: &str = "/eraft.raft.v1.Raft/Messages";

/// A connection is closed if no request is received and no reply is sent for this long. It is then either unused or
/// its client has stopped reading, because no request takes that long. A client reconnects with its next request.
const IDLE_MAX: Duration = Duration::from_secs(120);

/// A connection yields to other tasks after sending this many bytes.
const SENT_AT_ONCE_MAX: u64 = 1 << 20;

/// The size of the length field that precedes each frame.
const LENGTH_BYTES: usize = 4;

/// The node's handlers for direct streams.
pub trait Streams: Send + Sync + 'static {
    /// Returns the replies to `requests`, or the reason for rejecting the stream.
    #[allow(clippy::result_large_err, reason = "tonic's type")]
    fn serve(
        &self,
        requests: BoxStream<'static, Result<Bytes, Status>>,
        caller: Caller,
    ) -> Result<Replies, Status>;

    /// Receives a peer's messages until its stream ends. An error is the reason for rejecting the peer.
    fn receive(
        &self,
        messages: BoxStream<'static, Result<Bytes, Status>>,
        caller: Caller,
    ) -> BoxFuture<Result<(), String>>;
}

/// Serves a direct stream until it ends.
pub(super) async fn serve(
    mut connection: Connection,
    streams: Arc<dyn Streams>,
    clock: Clock,
    unsent: Arc<Unsent>,
) -> io::Result<()> {
    let preface = expect_preface(&mut connection).await?;
    let (stream, state, mut handshake) = connection.into_parts();
    keep_alive(&stream)?;
    let (read, write) = stream.into_split();
    let (caller, mut writer) = (state.caller(), Writer::new(write));
    if preface == MESSAGES {
        return receive(read, handshake, writer, &state, &*streams).await;
    }
    let admitted = caller.check("Session", access::method(METHOD)).map_err(Status::permission_denied);
    let admitted = admitted.and_then(|()| state.admit().map_err(Status::resource_exhausted));
    let received = Arc::new(AtomicU64::new(0));
    let count = received.clone();
    let requests = Reader::new(read).inspect(move |frame| {
        count.fetch_add(1, Ordering::Relaxed);
        RECEIVED_BYTES.inc_by(frame.as_ref().map_or(0, |frame| (LENGTH_BYTES + frame.len()) as u64));
    });
    let served = admitted.and_then(|()| streams.serve(requests.boxed(), caller));
    writer.push_answer(served.as_ref().err());
    let Ok(replies) = served else {
        poll_fn(|context| writer.poll_flush(context)).await?;
        return Ok(());
    };
    let close = state.close.clone();
    let mut replies = replies.map(move |frame| Ok(unsent.count(frame?, &close))).boxed();
    let mut idle = IdleTimer::new(clock, IDLE_MAX);
    let serving = poll_fn(|context| match poll_send_counted(&mut replies, &mut writer, context) {
        Poll::Ready(ended) => Poll::Ready(ended),
        Poll::Pending => {
            let received = received.load(Ordering::Relaxed);
            // No status is sent after a missed deadline, because the client would take it for a permanent rejection.
            if let Some(handshake) = handshake.as_mut().filter(|_| received == 0) {
                return handshake.poll_expired(context).map(Err);
            }
            idle.poll(received + writer.written(), context).map(Ok)
        }
    });
    serving.await
}

/// Detects an idle connection. It is polled whenever the connection's task wakes, but polls its timer only after the
/// timer has fired.
struct IdleTimer {
    clock: Clock,
    most: Duration,
    timer: BoxFuture<()>,
    timer_waker: Option<Arc<TimerWaker>>,
    /// The value of the activity counter when the timer was started.
    before: u64,
}

/// A waker that records that the timer has fired.
struct TimerWaker {
    has_fired: AtomicBool,
    task: Waker,
}

impl Wake for TimerWaker {
    fn wake(self: Arc<Self>) {
        self.has_fired.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl IdleTimer {
    fn new(clock: Clock, most: Duration) -> Self {
        let timer = Box::pin(clock.sleep(most));
        Self { clock, most, timer, timer_waker: None, before: 0 }
    }

    /// Completes once `activity` has not changed for a whole timer period. All calls must come from the same task.
    fn poll(&mut self, activity: u64, context: &mut Context<'_>) -> Poll<()> {
        while self
            .timer_waker
            .as_ref()
            .is_none_or(|timer_waker| timer_waker.has_fired.load(Ordering::Acquire))
        {
            let timer_waker =
                Arc::new(TimerWaker { has_fired: AtomicBool::new(false), task: context.waker().clone() });
            let waker = Waker::from(timer_waker.clone());
            self.timer_waker = Some(timer_waker);
            ready!(self.timer.as_mut().poll(&mut Context::from_waker(&waker)));
            if activity == self.before {
                return Poll::Ready(());
            }
            self.before = activity;
            self.timer = Box::pin(self.clock.sleep(self.most));
            self.timer_waker = None;
        }
        Poll::Pending
    }
}

/// Receives a peer's messages until the stream ends, and sends the reason if the peer is rejected.
async fn receive(
    read: OwnedReadHalf,
    mut handshake: Option<Handshake>,
    mut writer: Writer<OwnedWriteHalf>,
    state: &ConnectionState,
    streams: &dyn Streams,
) -> io::Result<()> {
    let caller = state.caller();
    let admitted = caller.check("Messages", access::method(MESSAGES_METHOD));
    let admitted = admitted.and_then(|()| admit_peer(state)).map_err(Status::permission_denied);
    writer.push_answer(admitted.as_ref().err());
    poll_fn(|context| writer.poll_flush(context)).await?;
    if admitted.is_err() {
        return Ok(());
    }
    let mut frames = Reader::new(read);
    let first = poll_fn(|context| match (frames.poll_next_unpin(context), &mut handshake) {
        (Poll::Pending, Some(handshake)) => handshake.poll_expired(context).map(Err),
        (first, _) => first.map(Ok),
    });
    let frames = futures_util::stream::iter(first.await?).chain(frames);
    // Log entries are long-lived. Copy each frame so that it does not keep the whole read buffer in memory.
    let own = |frame: Result<Bytes, Status>| frame.map(|frame| bytes::Bytes::copy_from_slice(&frame));
    if let Err(reason) = streams.receive(frames.map(own).boxed(), caller).await {
        writer.push_status(&Status::failed_precondition(reason));
        poll_fn(|context| writer.poll_flush(context)).await?;
    }
    Ok(())
}

/// Like [`poll_send`], and adds the bytes to the traffic counter.
fn poll_send_counted(
    replies: &mut Replies,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
    context: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    let before = writer.written();
    let sent = poll_send(replies, writer, context);
    SENT_BYTES.inc_by(writer.written() - before);
    sent
}

/// Sends `replies` until they end. Replies that are ready at the same time are sent in one write.
fn poll_send(
    replies: &mut Replies,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
    context: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    let before = writer.written();
    loop {
        let (mut waits, mut has_ended) = (false, false);
        while !waits && !has_ended && writer.has_room() {
            match replies.as_mut().poll_next(context) {
                Poll::Ready(Some(Ok(frame))) => writer.push_shared(frame),
                Poll::Ready(Some(Err(status))) => {
                    writer.push_status(&status);
                    has_ended = true;
                }
                Poll::Ready(None) => has_ended = true,
                Poll::Pending => waits = true,
            }
        }
        ready!(writer.poll_flush(context))?;
        if has_ended {
            return Poll::Ready(Ok(()));
        }
        if waits {
            return Poll::Pending;
        }
        if writer.written() - before >= SENT_AT_ONCE_MAX {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
    }
}

/// Echoes frames, for connection tests.
#[cfg(test)]
pub(super) struct Echo;

#[cfg(test)]
impl Streams for Echo {
    fn serve(
        &self,
        requests: BoxStream<'static, Result<Bytes, Status>>,
        _: Caller,
    ) -> Result<Replies, Status> {
        Ok(requests)
    }

    /// Rejects the peer, with its first message as the reason.
    fn receive(
        &self,
        mut messages: BoxStream<'static, Result<Bytes, Status>>,
        _: Caller,
    ) -> BoxFuture<Result<(), String>> {
        Box::pin(async move {
            let first = messages.next().await.expect("a message").expect("a frame");
            Err(String::from_utf8_lossy(&first).into_owned())
        })
    }
}

impl<S: Services> Streams for Pipeline<S> {
    fn serve(
        &self,
        requests: BoxStream<'static, Result<Bytes, Status>>,
        caller: Caller,
    ) -> Result<Replies, Status> {
        self.converse(requests, caller, None)
    }

    fn receive(
        &self,
        messages: BoxStream<'static, Result<Bytes, Status>>,
        caller: Caller,
    ) -> BoxFuture<Result<(), String>> {
        let handle = self.handle.clone();
        Box::pin(async move { handle.receive_messages(messages, &caller).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The leader's loop, which sends heartbeats, runs on the same threads.
    #[tokio::test]
    async fn others_have_their_turn_while_a_client_takes_much() {
        let frame = bytes::Bytes::from(vec![0; 256 << 10]);
        let mut replies: Replies = futures_util::stream::repeat_with(move || Ok(frame.clone())).boxed();
        let mut writer = Writer::new(tokio::io::sink());
        let sent = poll_fn(|context| Poll::Ready(poll_send(&mut replies, &mut writer, context)));
        assert!(sent.await.is_pending());
        assert!(writer.written() < 2 * SENT_AT_ONCE_MAX, "{}", writer.written());
    }

    #[tokio::test]
    async fn a_connection_is_silent_once_nothing_happens_for_the_whole_time() {
        let (clock, most) = (Clock::default(), Duration::from_millis(50));
        let begun = clock.now();
        let mut idle = IdleTimer::new(clock.clone(), most);
        // The activity counter changes in every timer period until it reaches 4.
        let mut rung = 0;
        poll_fn(|context| {
            rung += 1;
            idle.poll(rung.min(4), context)
        })
        .await;
        assert!(clock.now().since(begun) >= 4 * most && rung >= 4, "{rung}");
    }
}
