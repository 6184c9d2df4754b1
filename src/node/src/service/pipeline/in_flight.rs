//! Attaches retries of a request to the first attempt while that attempt is still in flight on this node.
//!
//! A client retries when it gets no response. If each retry appended another log entry, retries would slow down an
//! already slow group. The same applies to requests that open or close a session. An attached retry gets the reply of
//! the first attempt, which the session would have returned anyway.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;

use eraft_base::types::ShardId;
use eraft_proto::kv::{command, reply};

/// The identity of a request: the shard if there are shards, the session, and the operation. Two requests with the same
/// key are the same request.
type Key = (Option<ShardId>, u64, u64, What);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum What {
    Open,
    /// The mutation with this sequence number.
    Execute(u64),
    Close,
}

/// Returns the key of a request, or `None` if it belongs to no session and so is never a retry.
fn key_of(shard: Option<ShardId>, command: &command::Operation) -> Option<Key> {
    let (client, what) = match command {
        command::Operation::OpenSession(open) => (open.client, What::Open),
        command::Operation::Execute(execute) => (execute.client, What::Execute(execute.sequence)),
        command::Operation::CloseSession(close) => (close.client, What::Close),
        command::Operation::Report(_)
        | command::Operation::Advertise(_)
        | command::Operation::Expire(_)
        | command::Operation::Step(_) => {
            return None;
        }
    };
    let client = client.unwrap_or_default();
    Some((shard, client.high, client.low, what))
}

/// The requests in flight on this node.
#[derive(Clone, Default)]
pub(crate) struct InFlight {
    waiters: Arc<Mutex<BTreeMap<Key, Vec<oneshot::Sender<reply::Outcome>>>>>,
}

/// Whether a request is a first attempt or a retry.
pub(crate) enum Entry {
    /// The first attempt. It goes through the log and passes its outcome on to the others.
    First(First),
    /// A retry. It waits for the outcome of the first attempt.
    Joined(oneshot::Receiver<reply::Outcome>),
}

/// The first attempt of a request. If it is dropped without an outcome, the channels of the retries close.
pub(crate) struct First {
    /// `None` if the request cannot be joined, or if it has finished.
    key: Option<Key>,
    in_flight: InFlight,
}

impl InFlight {
    /// Registers a request as a first attempt or as a retry.
    pub(crate) fn enter(&self, shard: Option<ShardId>, command: &command::Operation) -> Entry {
        let first = |key| Entry::First(First { key, in_flight: self.clone() });
        let Some(key) = key_of(shard, command) else { return first(None) };
        let mut waiters = self.waiters.lock().expect("nothing panics while it holds the waiters");
        match waiters.get_mut(&key) {
            Some(joined) => {
                let (waiter, outcome) = oneshot::channel();
                joined.push(waiter);
                Entry::Joined(outcome)
            }
            None => {
                waiters.insert(key, Vec::new());
                first(Some(key))
            }
        }
    }
}

impl First {
    /// Ends the request and passes its outcome on to the retries.
    pub(crate) fn finish(mut self, outcome: Option<&reply::Outcome>) {
        for waiter in self.leave() {
            if let Some(outcome) = outcome {
                let _ = waiter.send(outcome.clone());
            }
        }
    }

    /// Removes the request and returns the channels of its retries. Does so only once, because the next request with
    /// the same key may have entered since.
    fn leave(&mut self) -> Vec<oneshot::Sender<reply::Outcome>> {
        let Some(key) = self.key.take() else { return Vec::new() };
        let mut waiters = self.in_flight.waiters.lock().expect("nothing panics while it holds the waiters");
        waiters.remove(&key).unwrap_or_default()
    }
}

impl Drop for First {
    fn drop(&mut self) {
        drop(self.leave());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_proto::ctrler::Report;
    use eraft_proto::kv as pb;

    const CLIENT: Option<pb::ClientId> = Some(pb::ClientId { high: 1, low: 2 });

    fn execute(sequence: u64) -> command::Operation {
        command::Operation::Execute(pb::Execute { client: CLIENT, sequence, ..pb::Execute::default() })
    }

    fn unknown() -> reply::Outcome {
        reply::Outcome::Unknown(pb::Unknown { detail: "test".into(), leader: 3, ..Default::default() })
    }

    #[test]
    fn retries_join_the_first_and_get_its_answer() {
        let in_flight = InFlight::default();
        let Entry::First(first) = in_flight.enter(None, &execute(7)) else { panic!("the first is first") };
        let Entry::Joined(mut joined) = in_flight.enter(None, &execute(7)) else {
            panic!("the second joins")
        };
        let Entry::First(_other) = in_flight.enter(None, &execute(8)) else {
            panic!("another number is another")
        };
        let elsewhere = in_flight.enter(Some(ShardId(1)), &execute(7));
        assert!(matches!(elsewhere, Entry::First(_)), "another shard's session is another");
        first.finish(Some(&unknown()));
        assert_eq!(joined.try_recv(), Ok(unknown()));
        assert!(matches!(in_flight.enter(None, &execute(7)), Entry::First(_)), "the next one is first again");
    }

    /// Clients repeat the request to open a session every second until it is answered.
    #[test]
    fn a_session_is_opened_and_closed_once() {
        let in_flight = InFlight::default();
        let open = command::Operation::OpenSession(pb::OpenSession { client: CLIENT });
        let close = command::Operation::CloseSession(pb::CloseSession { client: CLIENT });
        let Entry::First(_opens) = in_flight.enter(None, &open) else { panic!("the first is first") };
        assert!(matches!(in_flight.enter(None, &open), Entry::Joined(_)));
        let Entry::First(_closes) = in_flight.enter(None, &close) else { panic!("closing is another") };
        assert!(matches!(in_flight.enter(None, &close), Entry::Joined(_)));
        let report = command::Operation::Report(Report::default());
        let Entry::First(_one) = in_flight.enter(None, &report) else {
            panic!("a report is not of a session")
        };
        assert!(matches!(in_flight.enter(None, &report), Entry::First(_)));
    }

    #[test]
    fn those_who_joined_a_request_that_went_away_are_told() {
        let in_flight = InFlight::default();
        let Entry::First(first) = in_flight.enter(None, &execute(7)) else { panic!("the first is first") };
        let Entry::Joined(mut joined) = in_flight.enter(None, &execute(7)) else {
            panic!("the second joins")
        };
        drop(first);
        assert_eq!(joined.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    }
}
