//! The sending and receiving ends of a simulated stream, which wrap the caller's streams.
//!
//! Messages do not travel through madsim's connection, which would cost a sleep and a timer per message and
//! would lose them when their sender dies. The sending end puts them on a [wire](super::wire), and sends only
//! a *token* that identifies the wire through madsim. The receiving end reads the token and then takes
//! messages from that wire. Connections are therefore opened, accepted and closed by madsim as usual, while
//! this module controls all traffic on them.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use eraft_env::link::{Frames, Route};
use futures_util::Stream;

use super::Shared;
use super::traffic::{Taken, Turn};
use super::wires::WireId;
use crate::timing::Alarm;

/// The pause before a token is sent again for the first time, if the receiver has not opened the stream. Each further
/// pause is twice as long.
const REMINDER_GAP_MIN: Duration = Duration::from_millis(50);

/// What a token begins with.
const TOKEN_MAGIC: &[u8; 8] = b"sim-wire";

fn token(id: WireId) -> Bytes {
    [*TOKEN_MAGIC, id.number.to_le_bytes(), (id.place as u64).to_le_bytes()].concat().into()
}

fn parse_token(frame: &[u8]) -> Option<WireId> {
    let (number, place) = frame.strip_prefix(TOKEN_MAGIC.as_slice())?.split_first_chunk()?;
    let place = usize::try_from(u64::from_le_bytes(place.try_into().ok()?)).ok()?;
    Some(WireId { number: u64::from_le_bytes(*number), place })
}

/// The sender's end. It yields the token, again while the receiver has not read it, and then nothing until the stream
/// ends or breaks.
pub(super) struct Outbound {
    shared: Arc<Shared>,
    id: WireId,
    input: Option<Frames>,
    token_sent: bool,
    /// The receiver has read the token.
    taken_up: bool,
    /// When the token is sent again if the receiver has not read it by then, and the pause after that.
    reminder_due: Duration,
    reminder_gap: Duration,
    reminder: Alarm,
    /// The first item of the caller's stream, if the token had to be sent before it.
    after_token: Option<Option<Result<Bytes, String>>>,
}

impl Outbound {
    pub(super) fn new(shared: Arc<Shared>, route: Route, input: Frames) -> Self {
        let id = shared.lock().open(route);
        Self {
            shared,
            id,
            input: Some(input),
            token_sent: false,
            taken_up: false,
            reminder_due: Duration::ZERO,
            reminder_gap: REMINDER_GAP_MIN,
            reminder: Alarm::default(),
            after_token: None,
        }
    }

    /// Whether the token is due to be resent. A madsim connection detects that it was closed only when it
    /// sends, and a server may reject a call without reading its stream. The token is not resent across a
    /// partition or to a dead party, because madsim would report the failure immediately.
    fn reminds(&mut self, context: &Context<'_>) -> bool {
        if self.taken_up {
            return false;
        }
        let state = self.shared.lock();
        let Some(wire) = state.wires.get(self.id) else { return false };
        self.taken_up = wire.bound;
        if wire.bound || wire.cut || wire.broken.is_some() {
            return false;
        }
        let now = state.time.elapsed();
        let due = now >= self.reminder_due;
        if due {
            self.reminder_due = now + self.reminder_gap;
            self.reminder_gap *= 2;
        } else {
            self.reminder.arm(&state.time, self.reminder_due, context.waker());
        }
        due
    }

    /// Moves messages from the caller's stream to the wire while there are some and there is room.
    fn pump(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, String>>> {
        loop {
            let turn = self.shared.lock().sender_turn(self.id, context.waker());
            let Some(input) = &mut self.input else { return Poll::Ready(None) };
            // The caller's stream is polled outside of the lock: it may use the network itself.
            let item = match turn {
                Turn::Poll => input.as_mut().poll_next(context),
                Turn::Wait => return Poll::Pending,
                Turn::Fail(reason) => Poll::Ready(Some(Err(reason))),
                Turn::End => Poll::Ready(None),
            };
            match item {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Some(Ok(frame))) => self.shared.lock().send(self.id, frame),
                Poll::Ready(Some(Err(reason))) => {
                    self.input = None;
                    self.shared.lock().finish(self.id, Some(reason.clone()));
                    return Poll::Ready(Some(Err(reason)));
                }
                Poll::Ready(None) => {
                    self.input = None;
                    self.shared.lock().finish(self.id, None);
                    return Poll::Ready(None);
                }
            }
        }
    }
}

impl Stream for Outbound {
    type Item = Result<Bytes, String>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(item) = self.after_token.take() {
            return Poll::Ready(item);
        }
        // This is done before the token is sent, because the caller of a unary call takes one item and no more.
        let pumped = self.pump(context);
        let first = !std::mem::replace(&mut self.token_sent, true);
        let reminds = (first || pumped.is_pending()) && self.reminds(context);
        if !first && !reminds {
            return pumped;
        }
        if let Poll::Ready(item) = pumped {
            self.after_token = Some(item);
        }
        Poll::Ready(Some(Ok(token(self.id))))
    }
}

impl Drop for Outbound {
    fn drop(&mut self) {
        self.shared.lock().leave_sender(self.id);
    }
}

/// The receiver's end.
pub(super) struct Inbound {
    shared: Arc<Shared>,
    /// madsim's stream. It is not polled after the token, but kept so that the connection stays open.
    input: Frames,
    id: Option<WireId>,
    done: bool,
}

impl Inbound {
    pub(super) fn new(shared: Arc<Shared>, input: Frames) -> Self {
        Self { shared, input, id: None, done: false }
    }

    fn finish(&mut self, item: Option<Result<Bytes, String>>) -> Poll<Option<Result<Bytes, String>>> {
        self.done = true;
        Poll::Ready(item)
    }
}

impl Stream for Inbound {
    type Item = Result<Bytes, String>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.done {
            return Poll::Ready(None);
        }
        let id = match self.id {
            Some(id) => id,
            None => match std::task::ready!(self.input.as_mut().poll_next(context)) {
                Some(Ok(frame)) => {
                    let id = parse_token(&frame).filter(|id| self.shared.lock().bind(*id));
                    let Some(id) = id else {
                        let reason = "a stream that was not opened through the link, or long ago";
                        return self.finish(Some(Err(reason.into())));
                    };
                    self.id = Some(id);
                    id
                }
                other => return self.finish(other),
            },
        };
        let taken = self.shared.lock().take(id, context.waker());
        match taken {
            Taken::Frame(frame) => Poll::Ready(Some(Ok(frame))),
            Taken::Wait => Poll::Pending,
            Taken::Fail(reason) => self.finish(Some(Err(reason))),
            Taken::End => self.finish(None),
        }
    }
}

impl Drop for Inbound {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.shared.lock().leave_receiver(id);
        }
    }
}
