//! Collects the responses of a watch stream in a form that does not depend on timing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use super::client::WatchStream;
use super::mask::number;
use crate::tests::cluster::soon;

/// etcd drops a progress request while a watch is behind, so the request is repeated after this time.
const PROGRESS_PATIENCE: Duration = Duration::from_millis(25);

pub struct Watches {
    pub stream: WatchStream,
    /// The IDs that are in use.
    pub ids: BTreeSet<i64>,
    /// The revisions that have been seen to change a key twice.
    pub double_changes: BTreeSet<i64>,
    /// For each watch, the lists of events that shared a revision and a response, and all other responses.
    received: BTreeMap<i64, Vec<Value>>,
    fragments: Vec<Value>,
    compacted: Vec<i64>,
    last_event: i64,
}

fn revision_of(event: &Value) -> i64 {
    number(&event["kv"]["mod_revision"])
}

impl Watches {
    pub fn new(stream: WatchStream) -> Self {
        let (ids, double_changes, received, fragments, compacted) = Default::default();
        Self { stream, ids, double_changes, received, fragments, compacted, last_event: 0 }
    }

    /// Files a response. Returns it if it answers a request to create or cancel a watch, or reports progress.
    fn file(&mut self, mut response: Value) -> Option<Value> {
        let id = number(&response["watch_id"]);
        if let Some(Value::Array(mut events)) = response.get_mut("events").map(Value::take) {
            let received = self.received.entry(id).or_default();
            if response["fragment"] == true {
                received.push(json!({ "fragment": events.len() }));
                self.fragments.append(&mut events);
                return None;
            }
            events.splice(..0, self.fragments.drain(..));
            for group in events.chunk_by(|one, next| revision_of(one) == revision_of(next)) {
                self.last_event = revision_of(&group[0]);
                assert!(
                    self.last_event <= number(&response["header"]["revision"]),
                    "an early header: {response}"
                );
                let keys: BTreeSet<_> = group.iter().map(|event| event["kv"]["key"].as_str()).collect();
                self.double_changes.extend((keys.len() < group.len()).then_some(self.last_event));
                received.push(group.into());
            }
        } else if response.get("compact_revision").is_some() {
            self.compacted.push(id);
            self.received.entry(id).or_default().push(response);
        } else {
            return Some(response);
        }
        None
    }

    /// Returns the next answer to a request to create or cancel a watch.
    pub async fn reply(&mut self) -> Value {
        loop {
            let response = soon(self.stream.next()).await;
            let Some(reply) = self.file(response) else { continue };
            let id = number(&reply["watch_id"]);
            match (reply["created"] == true, reply["canceled"] == true) {
                (true, false) => _ = self.ids.insert(id),
                (_, true) => _ = self.ids.remove(&id),
                // The answer to a repeated progress request.
                (false, false) if id == -1 => continue,
                (false, false) => {}
            }
            return reply;
        }
    }

    /// Returns all that has arrived since the last call, up to `revision`, which must be the current one and newer than in that call.
    pub async fn collect(&mut self, revision: i64) -> Value {
        let progress = match self.stream {
            WatchStream::Grpc(..) => soon(self.await_progress(revision)).await,
            // The stream has one watch, which gets the event of `revision`.
            WatchStream::Json(..) => loop {
                if self.last_event >= revision || !self.compacted.is_empty() || self.ids.is_empty() {
                    break Value::Null;
                }
                let response = soon(self.stream.next()).await;
                if let Some(unexpected) = self.file(response) {
                    break unexpected;
                }
            },
        };
        json!([std::mem::take(&mut self.received), progress])
    }

    async fn await_progress(&mut self, revision: i64) -> Value {
        loop {
            self.stream.send(&json!({ "progress_request": {} }));
            while let Ok(response) = tokio::time::timeout(PROGRESS_PATIENCE, self.stream.next()).await {
                match self.file(response) {
                    Some(other) if other["watch_id"] != "-1" || other["created"] == true => {
                        self.received.entry(number(&other["watch_id"])).or_default().push(other);
                    }
                    Some(progress) if number(&progress["header"]["revision"]) >= revision => return progress,
                    _ => {}
                }
                // A compacted watch blocks progress until it is cancelled.
                while let Some(id) = self.compacted.pop() {
                    self.stream.send(&json!({ "cancel_request": { "watch_id": id } }));
                    let reply = self.reply().await;
                    self.received.entry(id).or_default().push(reply);
                }
            }
        }
    }
}
