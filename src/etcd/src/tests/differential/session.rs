//! Sends the requests of one seed to one cluster.
//!
//! Events are compared at checkpoints. One precedes each compaction and cancellation, which would race with the delivery of events.

use serde_json::{Value, json};

use super::client::{Client, Transport};
use super::generator::{Generator, REQUESTS_PER_SEED, Step};
use super::mask::{self, number};
use super::watches::Watches;

#[derive(PartialEq)]
pub struct Exchange {
    pub call: String,
    pub request: Value,
    pub answer: Value,
}

struct Session {
    generator: Generator,
    members: Vec<Client>,
    /// The gRPC stream, and its member. Its watch 0 has all keys and is never cancelled.
    stream: Option<(Watches, usize)>,
    /// The gateway's streams, which end at the next checkpoint.
    json_streams: Vec<Watches>,
    /// The highest start revision of a watch.
    latest_start: i64,
    exchanges: Vec<Exchange>,
}

pub async fn run(seed: u64, urls: Vec<String>) -> Vec<Exchange> {
    let members = futures_util::future::join_all(urls.into_iter().map(Client::new)).await;
    let (json_streams, exchanges) = Default::default();
    let generator = Generator::new(seed);
    let mut session = Session { generator, members, stream: None, json_streams, latest_start: 0, exchanges };
    session.reopen().await;
    for _ in 0..REQUESTS_PER_SEED {
        let step = session.generator.step();
        session.take(step).await;
    }
    for step in session.generator.large_steps() {
        session.take(step).await;
    }
    for _ in 0..REQUESTS_PER_SEED / 10 {
        let step = session.generator.service_step();
        session.take(step).await;
    }
    session.checkpoint().await;
    session.exchanges
}

impl Session {
    fn note(&mut self, transport: Transport, path: &str, mut request: Value, mut answer: Value) {
        mask::shorten(&mut request);
        mask::shorten(&mut answer);
        let call = format!("{} {path}", if transport == Transport::Grpc { "grpc" } else { "json" });
        self.exchanges.push(Exchange { call, request, answer });
    }

    fn member(&mut self) -> usize {
        self.generator.below(3) as usize % self.members.len()
    }

    async fn take(&mut self, step: Step) {
        let transport = self.generator.transport();
        match step {
            Step::Call(path, request) => {
                let answer = self.call(transport, path, &request).await;
                self.note(transport, path, request, answer);
            }
            Step::AsLeader(path, mut request) => {
                let campaign = self.exchanges.iter().rfind(|exchange| exchange.answer["leader"].is_object());
                request["leader"]["rev"] =
                    campaign.map_or(json!("1"), |it| it.answer["leader"]["rev"].clone());
                Box::pin(self.take(Step::Call(path, request))).await;
            }
            Step::Undecodable(path, request) => {
                let mut answer = self.call(Transport::Json("v3"), path, &request).await;
                answer["message"] = answer["message"].is_string().into();
                self.note(Transport::Json("v3"), path, request, answer);
            }
            Step::Compact(request) => {
                self.checkpoint().await;
                let answer = self.call(transport, "kv/compaction", &request).await;
                if answer["header"].is_object() {
                    self.generator.floor = number(&request["revision"]);
                }
                self.note(transport, "kv/compaction", request, answer);
            }
            Step::BriefLease(request) => {
                let mut answer = self.call(transport, "lease/grant", &request).await;
                self.call(Transport::Grpc, "lease/revoke", &json!({ "ID": answer["ID"] })).await;
                answer["ID"] = (number(&answer["ID"]) > 0).into();
                self.note(transport, "lease/grant", request, answer);
            }
            Step::Watch(create) => {
                self.latest_start = self.latest_start.max(number(&create["start_revision"]));
                let (request, (watches, member)) =
                    (json!({ "create_request": create }), self.stream.as_mut().expect("a stream"));
                self.members[*member].catch_up().await;
                watches.stream.send(&request);
                let answer = watches.reply().await;
                self.note(Transport::Grpc, "watch", request, answer);
            }
            Step::JsonWatch(create) => {
                self.latest_start = self.latest_start.max(number(&create["start_revision"]));
                let (watches, _) = self.open(Transport::Json("v3"), create).await;
                self.json_streams.push(watches);
            }
            Step::Cancel(id) => {
                self.checkpoint().await;
                let (request, (watches, _)) = (
                    json!({ "cancel_request": { "watch_id": id } }),
                    self.stream.as_mut().expect("a stream"),
                );
                watches.stream.send(&request);
                // An answer for an unknown ID would show in the next exchange of the stream.
                let answer = if watches.ids.contains(&id) { watches.reply().await } else { Value::Null };
                self.note(Transport::Grpc, "watch/cancel", request, answer);
            }
            Step::Reopen => {
                self.checkpoint().await;
                self.reopen().await;
            }
        }
    }

    async fn call(&mut self, transport: Transport, path: &str, request: &Value) -> Value {
        let member = self.member();
        // A follower may answer a serializable read from an earlier state.
        if matches!(path, "kv/range" | "kv/txn") && request.to_string().contains("serializable") {
            self.members[member].catch_up().await;
        }
        let request = if transport == Transport::Grpc { request } else { &self.generator.respell(request) };
        let mut answer = self.members[member].call(transport, path, request).await;
        self.generator.revision = self.generator.revision.max(number(&answer["header"]["revision"]));
        mask::answer(path, &mut answer);
        answer
    }

    async fn open(&mut self, transport: Transport, create: Value) -> (Watches, usize) {
        let (request, member) = (json!({ "create_request": create }), self.member());
        self.members[member].catch_up().await;
        let sent = if transport == Transport::Grpc { &request } else { &self.generator.respell(&request) };
        let mut watches = Watches::new(self.members[member].watch(transport, sent).await);
        let answer = watches.reply().await;
        self.note(transport, "watch", request, answer);
        (watches, member)
    }

    async fn reopen(&mut self) {
        self.stream = Some(self.open(Transport::Grpc, json!({ "range_end": "AA==" })).await);
    }

    /// Makes a new revision that every watch has reached, and notes the events up to it.
    async fn checkpoint(&mut self) {
        for _ in 0..(self.latest_start - self.generator.revision).max(1) {
            self.call(Transport::Grpc, "kv/put", &Generator::marker()).await;
        }
        let (revision, (watches, member)) =
            (self.generator.revision, self.stream.as_mut().expect("a stream"));
        self.members[*member].catch_up().await;
        let events = watches.collect(revision).await;
        self.generator.double_changes.append(&mut watches.double_changes);
        self.note(Transport::Grpc, "watch/events", revision.into(), events);
        for mut watches in std::mem::take(&mut self.json_streams) {
            let events = watches.collect(revision).await;
            self.note(Transport::Json("v3"), "watch/events", revision.into(), events);
        }
    }
}
