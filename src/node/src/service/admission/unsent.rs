//! Limits the memory of the responses that a server has produced and its clients have not read.
//!
//! A response counts until the transport drops its bytes. At the limit, the connections that have left a response unread for a
//! while are closed, and if that frees too little, large reads are rejected as overloaded. Below the limit no reader is too slow.

#![cfg_attr(madsim, allow(dead_code, reason = "simulated transports do not report what is unsent"))]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use eraft_env::timers::{Clock, Moment};

const BYTES_MAX: usize = 128 << 20;

/// Smaller responses are neither counted nor rejected. They cost less than the state of their connection or stream.
pub(crate) const COUNTED_BYTES_MIN: usize = 4 << 10;

/// A client that has left a response unread for this long is disconnected when the memory is needed.
const STALL: Duration = Duration::from_secs(5);

/// The message for a response that does not fit.
pub(crate) const NO_ROOM: &str =
    "the node is overloaded: clients have not read its earlier responses; retry later";

/// The unsent responses of one server.
pub(crate) struct Unsent {
    clock: Clock,
    bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    bytes: usize,
    last: u64,
    /// Oldest first.
    responses: BTreeMap<u64, Response>,
}

struct Response {
    bytes: usize,
    since: Moment,
    /// Closes the response's connection.
    close: Arc<Notify>,
}

/// The owner of a response's bytes.
struct Counted {
    data: Bytes,
    number: u64,
    unsent: Arc<Unsent>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.unsent.lock().remove(self.number);
    }
}

impl State {
    fn remove(&mut self, number: u64) -> Option<Response> {
        self.responses.remove(&number).inspect(|response| self.bytes -= response.bytes)
    }
}

impl Unsent {
    pub fn new(clock: Clock) -> Arc<Self> {
        Self::with_limit(clock, BYTES_MAX)
    }

    pub fn with_limit(clock: Clock, bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { clock, bytes_max, state: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Whether a response of `bytes` may be sent. Closes stalled connections if necessary.
    pub fn make_room(&self, bytes: usize) -> bool {
        bytes < COUNTED_BYTES_MIN || self.make_room_at(bytes, self.clock.now())
    }

    fn make_room_at(&self, bytes: usize, now: Moment) -> bool {
        let mut state = self.lock();
        while state.bytes + bytes > self.bytes_max {
            let oldest =
                state.responses.first_key_value().filter(|(_, oldest)| now.since(oldest.since) >= STALL);
            let Some(stalled) = oldest.map(|(number, _)| *number).and_then(|number| state.remove(number))
            else {
                return false;
            };
            stalled.close.notify_one();
        }
        true
    }

    /// Counts `data` until the returned bytes are dropped. `close` is notified if their connection must be closed.
    pub fn count(self: &Arc<Self>, data: Bytes, close: &Arc<Notify>) -> Bytes {
        if data.len() < COUNTED_BYTES_MIN {
            return data;
        }
        let response = Response { bytes: data.len(), since: self.clock.now(), close: close.clone() };
        let mut state = self.lock();
        state.bytes += data.len();
        state.last += 1;
        let number = state.last;
        state.responses.insert(number, response);
        drop(state);
        Bytes::from_owner(Counted { data, number, unsent: self.clone() })
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn unsent_rejects_at_its_limit_until_a_response_is_sent_or_has_stalled() {
        let unsent = Unsent::new(Clock::default());
        let (half, begun) = (Bytes::from(vec![0; BYTES_MAX / 2]), unsent.clock.now());
        let connections: [Arc<Notify>; 3] = Default::default();
        let [_first, second] = [0, 1].map(|index| unsent.count(half.clone(), &connections[index]));
        assert!(!unsent.make_room_at(COUNTED_BYTES_MIN, begun) && unsent.make_room(COUNTED_BYTES_MIN - 1));
        drop(second);
        assert!(unsent.make_room_at(half.len(), begun));

        let _third = unsent.count(half.clone(), &connections[2]);
        assert!(unsent.make_room_at(half.len(), unsent.clock.now().after(STALL)));
        let is_closed = connections.each_ref().map(|close| close.notified().now_or_never().is_some());
        assert_eq!(is_closed, [true, false, false], "only as many as necessary, oldest first");
    }
}
