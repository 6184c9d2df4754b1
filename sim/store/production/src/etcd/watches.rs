//! The client's watches, and the check of their responses.

use std::rc::Rc;
use std::time::Duration;

use eraft_etcd::proto::pb::watch_client::WatchClient;
use eraft_etcd::proto::pb::watch_request::RequestUnion;
use eraft_etcd::proto::{Event, EventType, KeyValue, pb};
use eraft_testbed::{Error, NodeId, reachable, sometimes};
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;

use super::client::{Client, Record};
use super::model::{History, selects};
use super::operations::everything;
use super::{CLIENT_PORT, Violation, host};

/// The interval of a watcher's progress requests, and the pause of a slow one after each response.
const INTERVAL: Duration = Duration::from_millis(150);
/// The HTTP/2 window of a slow watcher. It is so small that the server's queue fills.
const SLOW_WINDOW_BYTES: u32 = 64;
/// The time after which the witness continues at the next member, because its own may be partitioned.
pub const WITNESS_STREAM_MS: u64 = 700;

/// A watch that continues at the next member after each of its streams.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Watcher {
    pub request: pb::WatchCreateRequest,
    pub streams: usize,
    pub stream_ms: u64,
    pub is_slow: bool,
    pub requests_progress: bool,
}

/// The responses of one stream, each with the highest compaction that had been sent when it arrived.
pub struct Stream {
    member: NodeId,
    request: pb::WatchCreateRequest,
    responses: Vec<(pb::WatchResponse, i64)>,
}

fn changes(response: &pb::WatchResponse) -> impl Iterator<Item = &KeyValue> {
    response.events.iter().flat_map(|event| &event.kv)
}

/// The revision up to which a response claims that the watch is complete. A client resumes after it.
fn reached(request: &pb::WatchCreateRequest, response: &pb::WatchResponse) -> Option<i64> {
    match changes(response).last() {
        Some(change) => Some(change.mod_revision),
        None if response.canceled || response.created && request.start_revision != 0 => None,
        None => response.header.map(|header| header.revision),
    }
}

/// Adds each revision to the history. Every revision changes a key, so a watch of all keys must get consecutive ones.
pub async fn witness(client: Rc<Client>) {
    for member in client.members_from(client.members[0]) {
        let next = client.record.borrow().history.last() + 1;
        let add = |record: &mut Record, response: &pb::WatchResponse| {
            let changes: Vec<_> = changes(response).cloned().collect();
            for changes in changes.chunk_by(|one, next| one.mod_revision == next.mod_revision) {
                let (revision, last) = (changes[0].mod_revision, record.history.last());
                if revision != last + 1 {
                    host::violate((
                        "watch",
                        format!("n{member} sends revision {revision} of all keys after {last}"),
                    ));
                }
                record.history.push(changes.to_vec());
            }
        };
        Watcher::of_everything(next, WITNESS_STREAM_MS, false).stream(&client, member, add).await;
    }
}

impl Watcher {
    pub fn of_everything(start_revision: i64, stream_ms: u64, requests_progress: bool) -> Self {
        let (key, range_end) = everything();
        let request = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        Self { request, streams: 1, stream_ms, is_slow: false, requests_progress }
    }

    pub async fn follow(mut self, client: &Client, first: NodeId) {
        for member in client.members_from(first).take(self.streams) {
            let mut last = None;
            self.stream(client, member, |_, response| last = reached(&self.request, response).or(last)).await;
            self.request.start_revision = last.map_or(self.request.start_revision, |last| last + 1);
        }
    }

    /// Watches at `member` until the stream fails or its time is over.
    async fn stream(
        &self,
        client: &Client,
        member: NodeId,
        mut receive: impl FnMut(&mut Record, &pb::WatchResponse),
    ) {
        let index = client.record.borrow().streams.len();
        client.record.borrow_mut().streams.push(Stream {
            member,
            request: self.request.clone(),
            responses: Vec::new(),
        });
        let read = async {
            let mut responses = self.open(client, member).await?;
            while let Some(response) = responses.message().await? {
                {
                    let record = &mut *client.record.borrow_mut();
                    record.saw(response.header);
                    changes(&response).for_each(|change| record.saw_change(change));
                    receive(record, &response);
                    record.streams[index].responses.push((response, record.floor_max));
                }
                if self.is_slow {
                    sleep(INTERVAL).await;
                }
            }
            Ok::<_, Error>(())
        };
        if timeout(Duration::from_millis(self.stream_ms), read).await.is_ok() {
            sleep(INTERVAL).await;
        }
    }

    async fn open(
        &self,
        client: &Client,
        member: NodeId,
    ) -> Result<tonic::Streaming<pb::WatchResponse>, Error> {
        let channel = if self.is_slow && !client.has_tls {
            let endpoint = Endpoint::from_shared(format!("http://n{member}:{CLIENT_PORT}"))?;
            endpoint.initial_stream_window_size(SLOW_WINDOW_BYTES).connect().await?
        } else {
            client.channel(member).await?
        };
        // The first progress request arrives while the watch catches up.
        let progress = stream::iter([false, true, true]).then(|waits| async move {
            if waits {
                sleep(INTERVAL).await;
            }
            RequestUnion::ProgressRequest(Default::default())
        });
        let requests = stream::iter([RequestUnion::CreateRequest(self.request.clone())])
            .chain(progress.take(if self.requests_progress { usize::MAX } else { 0 }))
            .map(|request| pb::WatchRequest { request_union: Some(request) });
        Ok(WatchClient::new(channel).watch(requests).await?.into_inner())
    }
}

pub fn check(record: &Record) -> Result<(), Violation> {
    record.streams.iter().try_for_each(|stream| {
        let Stream { member, request, .. } = stream;
        let violation = |problem| ("watch", format!("n{member} {problem}; the watch is {request:?}"));
        stream.check(&record.history).map_err(violation)
    })
}

impl Stream {
    fn check(&self, history: &History) -> Result<(), String> {
        let mut done = self.request.start_revision - 1;
        for (response, floor_max) in &self.responses {
            if response.canceled {
                if !(done + 2..=*floor_max).contains(&response.compact_revision) {
                    return Err(format!(
                        "cancels a watch after revision {done} without a reason: {response:?}"
                    ));
                }
                reachable!("a compaction cancels an etcd watch");
            }
            let Some(reached) = reached(&self.request, response) else { continue };
            if reached < done || reached > history.last() {
                return Err(format!("continues after revision {done} with revision {reached}: {response:?}"));
            } else if !response.created {
                let mut expected = self.events(history, done + 1..=reached);
                // The previous version is gone once the event's revision has been compacted.
                for (expected, event) in expected.iter_mut().zip(&response.events) {
                    let is_compacted = event.kv.as_ref().is_some_and(|kv| kv.mod_revision <= *floor_max);
                    expected.prev_kv.take_if(|_| is_compacted && event.prev_kv.is_none());
                }
                if response.events != expected {
                    return Err(format!("sends {response:?} after revision {done}, instead of {expected:?}"));
                }
                sometimes!(expected.is_empty(), "an etcd watch gets a progress notification");
            }
            done = reached;
        }
        Ok(())
    }

    fn events(&self, history: &History, revisions: impl Iterator<Item = i64>) -> Vec<Event> {
        let pb::WatchCreateRequest { key, range_end, prev_kv, .. } = &self.request;
        let changes = revisions.flat_map(|revision| history.changes(revision));
        let event = |change: &KeyValue| Event {
            r#type: if change.version == 0 { EventType::Delete } else { EventType::Put }.into(),
            kv: Some(change.clone()),
            prev_kv: history.state(change.mod_revision - 1).get(&change.key).filter(|_| *prev_kv).cloned(),
        };
        changes.filter(|change| selects(key, range_end, &change.key)).map(event).collect()
    }
}
