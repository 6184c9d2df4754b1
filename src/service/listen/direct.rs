//! Serves streams that come directly on TCP, and passes on the other connections.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};
use tokio::io::AsyncWrite;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::task::JoinSet;
use tonic::Status;

use super::limit::{Connection, ConnectionState, admit_peer};
use crate::env::BoxFuture;
use crate::env::caller::Caller;
use crate::env::direct::{MESSAGES, Reader, Writer, expect_preface, keep_alive};
use crate::env::timers::Clock;
use crate::service::access;
use crate::service::streams::Replies;

/// The gRPC methods that do the same. They need the same rights.
const METHOD: &str = "/eraft.kv.v1.Kv/Session";
const MESSAGES_METHOD: &str = "/eraft.raft.v1.Raft/Messages";

/// A connection on which no request has come and no reply has left for this long is closed: it is unused, or its client takes
/// nothing. A client opens another with its next request. No request takes that long.
const QUIET_MAX: Duration = Duration::from_secs(120);

/// A connection that has sent this much lets others have their turn before it goes on.
const SENT_AT_ONCE_MAX: u64 = 1 << 20;

/// Serves the streams of a node.
pub trait Streams: Send + Sync + 'static {
    /// Returns the replies to `requests`, or why they are not served.
    #[allow(clippy::result_large_err, reason = "tonic's type")]
    fn serve(
        &self,
        requests: BoxStream<'static, Result<bytes::Bytes, Status>>,
        caller: Caller,
    ) -> Result<Replies, Status>;

    /// Takes the messages of a member up to the end of its stream. The error says why it is not heard.
    fn receive(
        &self,
        messages: BoxStream<'static, Result<bytes::Bytes, Status>>,
        caller: Caller,
    ) -> BoxFuture<Result<(), String>>;
}

/// Serves the direct streams among `connections` until the result is dropped. The result yields all other connections.
pub(super) fn others(
    connections: impl Stream<Item = io::Result<Connection>> + Send,
    streams: Arc<dyn Streams>,
    clock: Clock,
) -> impl Stream<Item = io::Result<Connection>> + Send {
    async_stream::stream! {
        let mut connections = pin!(connections);
        // Each connection waits for its first bytes in a task of its own, so a slow caller holds up no other.
        let mut callers = JoinSet::new();
        loop {
            // Pass on connections that have spoken before accepting new ones: each holds an open file while it waits.
            let other = tokio::select! {
                biased;
                attended = callers.join_next(), if !callers.is_empty() => match attended {
                    Some(Ok(Ok(Some(connection)))) => Ok(connection),
                    _ => continue,
                },
                connection = connections.next() => match connection {
                    Some(Ok(connection)) => {
                        callers.spawn(attend(connection, streams.clone(), clock.clone()));
                        continue;
                    }
                    Some(Err(error)) => Err(error),
                    None => return,
                },
            };
            yield other;
        }
    }
}

/// Serves a stream to its end, or gives back a connection of another kind.
async fn attend(
    mut connection: Connection,
    streams: Arc<dyn Streams>,
    clock: Clock,
) -> io::Result<Option<Connection>> {
    if !connection.is_direct().await? {
        return Ok(Some(connection));
    }
    let preface = expect_preface(&mut connection).await?;
    let (stream, state) = connection.into_parts();
    keep_alive(&stream)?;
    let (read, write) = stream.into_split();
    let (caller, mut writer) = (state.caller(), Writer::new(write));
    if preface == MESSAGES {
        return receive(read, writer, &state, &*streams).await.map(|()| None);
    }
    let admitted = caller.check("Session", access::method(METHOD)).map_err(Status::permission_denied);
    let admitted = admitted.and_then(|()| state.admit().map_err(Status::resource_exhausted));
    let received = Arc::new(AtomicU64::new(0));
    let count = received.clone();
    let requests = Reader::new(read).inspect(move |_| {
        count.fetch_add(1, Ordering::Relaxed);
    });
    let served = admitted.and_then(|()| streams.serve(requests.boxed(), caller));
    writer.push_answer(served.as_ref().err());
    let Ok(mut replies) = served else {
        poll_fn(|context| writer.poll_flush(context)).await?;
        return Ok(None);
    };
    let mut silence = Silence::new(clock, QUIET_MAX);
    let serving = poll_fn(|context| match poll_send(&mut replies, &mut writer, context) {
        Poll::Ready(ended) => Poll::Ready(ended),
        Poll::Pending => {
            let activity = received.load(Ordering::Relaxed) + writer.written();
            silence.poll(activity, context).map(Ok)
        }
    });
    serving.await.map(|()| None)
}

/// Tells when nothing has happened for long. It is asked each time that a connection's task is woken, and looks at its timer only
/// when that has rung.
struct Silence {
    clock: Clock,
    most: Duration,
    timer: BoxFuture<()>,
    bell: Option<Arc<Bell>>,
    /// The activity when the timer began.
    before: u64,
}

/// Wakes a task for a timer, and remembers that.
struct Bell {
    has_rung: AtomicBool,
    task: Waker,
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.has_rung.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl Silence {
    fn new(clock: Clock, most: Duration) -> Self {
        let timer = Box::pin(clock.sleep(most));
        Self { clock, most, timer, bell: None, before: 0 }
    }

    /// Resolves if `activity` has been the same for the whole time of a timer. All calls must be of one task.
    fn poll(&mut self, activity: u64, context: &mut Context<'_>) -> Poll<()> {
        while self.bell.as_ref().is_none_or(|bell| bell.has_rung.load(Ordering::Acquire)) {
            let bell = Arc::new(Bell { has_rung: AtomicBool::new(false), task: context.waker().clone() });
            let waker = Waker::from(bell.clone());
            self.bell = Some(bell);
            ready!(self.timer.as_mut().poll(&mut Context::from_waker(&waker)));
            if activity == self.before {
                return Poll::Ready(());
            }
            self.before = activity;
            self.timer = Box::pin(self.clock.sleep(self.most));
            self.bell = None;
        }
        Poll::Pending
    }
}

/// Takes the messages of a member to their end, and tells it why they are not wanted.
async fn receive(
    read: OwnedReadHalf,
    mut writer: Writer<OwnedWriteHalf>,
    state: &ConnectionState,
    streams: &dyn Streams,
) -> io::Result<()> {
    let caller = state.caller();
    let admitted = caller.check("Messages", access::method(MESSAGES_METHOD));
    let admitted = admitted.and_then(|()| admit_peer(state)).map_err(Status::permission_denied);
    writer.push_answer(admitted.as_ref().err());
    poll_fn(|context| writer.poll_flush(context)).await?;
    // The log keeps entries for long. Copy each frame, or it would keep the whole read buffer in memory.
    let own = |frame: Result<bytes::Bytes, Status>| frame.map(|frame| bytes::Bytes::copy_from_slice(&frame));
    if admitted.is_ok()
        && let Err(reason) = streams.receive(Reader::new(read).map(own).boxed(), caller).await
    {
        writer.push_status(&Status::failed_precondition(reason));
        poll_fn(|context| writer.poll_flush(context)).await?;
    }
    Ok(())
}

/// Sends `replies` until they end. Those that are there at the same time leave together.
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
                Poll::Ready(Some(Ok(frame))) => writer.push(&frame),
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

/// Sends frames back, for tests of connections.
#[cfg(test)]
pub(super) struct Echo;

#[cfg(test)]
impl Streams for Echo {
    fn serve(
        &self,
        requests: BoxStream<'static, Result<bytes::Bytes, Status>>,
        _: Caller,
    ) -> Result<Replies, Status> {
        Ok(requests)
    }

    /// Gives the first message back as the reason to hear no more.
    fn receive(
        &self,
        mut messages: BoxStream<'static, Result<bytes::Bytes, Status>>,
        _: Caller,
    ) -> BoxFuture<Result<(), String>> {
        Box::pin(async move {
            let first = messages.next().await.expect("a message").expect("a frame");
            Err(String::from_utf8_lossy(&first).into_owned())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The loop of a leader, which sends its heartbeats, runs on the same threads.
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
        let mut silence = Silence::new(clock.clone(), most);
        // Each time that the timer rings, something has happened, but for the fourth time.
        let mut rung = 0;
        poll_fn(|context| {
            rung += 1;
            silence.poll(rung.min(4), context)
        })
        .await;
        assert!(clock.now().since(begun) >= 4 * most && rung >= 4, "{rung}");
    }
}
