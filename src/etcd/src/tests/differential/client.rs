//! Calls one member by gRPC or through the JSON gateway. Messages are in their JSON form either way.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tonic::transport::Channel;

use crate::proto::pb;
use crate::proto::pb::cluster_client::ClusterClient;
use crate::proto::pb::{kv_client::KvClient, lease_client::LeaseClient, watch_client::WatchClient};
use crate::proto::v3electionpb::election_client::ElectionClient;
use crate::proto::v3lockpb::lock_client::LockClient;
use crate::tests::cluster::soon;

#[derive(Clone, Copy, PartialEq)]
pub enum Transport {
    Grpc,
    /// The gateway below a path such as `v3`.
    Json(&'static str),
}

pub struct Client {
    address: String,
    channel: Channel,
    gateway: Option<SendRequest<Full<Bytes>>>,
}

fn typed<M: DeserializeOwned>(message: &Value) -> M {
    M::deserialize(message).expect("the generator makes valid messages")
}

fn untyped(result: Result<impl Serialize, tonic::Status>) -> Value {
    match result {
        Ok(message) => json!(message),
        Err(status) => json!({ "code": status.code() as i32, "message": status.message() }),
    }
}

async fn connect(address: &str) -> SendRequest<Full<Bytes>> {
    let stream = tokio::net::TcpStream::connect(address).await.expect("the server listens");
    stream.set_nodelay(true).expect("a socket");
    let (sender, connection) = handshake(hyper_util::rt::TokioIo::new(stream)).await.expect("a connection");
    tokio::spawn(connection);
    sender
}

async fn post(
    gateway: &mut SendRequest<Full<Bytes>>,
    path: String,
    body: &Value,
) -> hyper::Response<Incoming> {
    let request = hyper::Request::post(path).header("host", "127.0.0.1").body(body.to_string().into());
    gateway.ready().await.expect("the connection stays open");
    gateway.send_request(request.expect("a request")).await.expect("a response")
}

impl Client {
    pub async fn new(url: String) -> Self {
        let address = url.trim_start_matches("http://").to_owned();
        let channel = Channel::from_shared(url).expect("a URL").connect_lazy();
        let mut client = Self { gateway: None, address, channel };
        client.catch_up().await;
        client
    }

    /// Waits until the member has applied all acknowledged writes.
    pub async fn catch_up(&mut self) {
        let answer =
            self.call(Transport::Grpc, "kv/range", &json!({ "key": "AA==", "count_only": true })).await;
        assert!(answer["header"].is_object(), "a linearizable read failed: {answer}");
    }

    /// Makes the call that the gateway has at `path`.
    pub async fn call(&mut self, transport: Transport, path: &str, request: &Value) -> Value {
        let Transport::Json(version) = transport else { return soon(self.grpc(path, request)).await };
        // A member closes a new connection that stays silent, so it is opened only now.
        let mut gateway = match self.gateway.take() {
            Some(gateway) => gateway,
            None => connect(&self.address).await,
        };
        let (head, body) = soon(post(&mut gateway, format!("/{version}/{path}"), request)).await.into_parts();
        let body = soon(body.collect()).await.expect("a body").to_bytes();
        self.gateway = Some(gateway);
        let mut answer: Value = serde_json::from_slice(&body).expect("the body is JSON");
        if head.status != 200 || head.headers["content-type"] != "application/json" {
            answer["http"] = json!([head.status.as_u16(), head.headers["content-type"].to_str().ok()]);
        }
        answer
    }

    async fn grpc(&self, path: &str, request: &Value) -> Value {
        macro_rules! unary {
            ($client:ident.$method:ident) => {
                untyped(
                    $client::new(self.channel.clone())
                        .$method(tonic::Request::new(typed(request)))
                        .await
                        .map(tonic::Response::into_inner),
                )
            };
        }
        match path.strip_prefix("kv/").unwrap_or(path) {
            "range" => unary!(KvClient.range),
            "put" => unary!(KvClient.put),
            "deleterange" => unary!(KvClient.delete_range),
            "txn" => unary!(KvClient.txn),
            "compaction" => unary!(KvClient.compact),
            "lease/grant" => unary!(LeaseClient.lease_grant),
            "lease/revoke" => unary!(LeaseClient.lease_revoke),
            "lease/timetolive" => unary!(LeaseClient.lease_time_to_live),
            "lease/leases" => unary!(LeaseClient.lease_leases),
            "lock/lock" => unary!(LockClient.lock),
            "lock/unlock" => unary!(LockClient.unlock),
            "election/campaign" => unary!(ElectionClient.campaign),
            "election/proclaim" => unary!(ElectionClient.proclaim),
            "election/leader" => unary!(ElectionClient.leader),
            "election/resign" => unary!(ElectionClient.resign),
            "cluster/member/update" => unary!(ClusterClient.member_update),
            "lease/keepalive" => {
                let requests = futures_util::stream::iter([typed::<pb::LeaseKeepAliveRequest>(request)]);
                let call = LeaseClient::new(self.channel.clone()).lease_keep_alive(requests).await;
                let mut responses = call.expect("a stream").into_inner();
                json!([untyped(responses.message().await), untyped(responses.message().await)])
            }
            _ => unreachable!("{path} is not a call"),
        }
    }

    /// Opens a watch stream. etcd's gateway takes no further requests once it has answered.
    pub async fn watch(&self, transport: Transport, first: &Value) -> WatchStream {
        if let Transport::Json(version) = transport {
            let response =
                soon(post(&mut connect(&self.address).await, format!("/{version}/watch"), first)).await;
            return WatchStream::Json(response.into_body(), Vec::new());
        }
        let (sender, mut receiver) = mpsc::unbounded_channel::<pb::WatchRequest>();
        sender.send(typed(first)).expect("the receiver exists");
        let requests = futures_util::stream::poll_fn(move |context| receiver.poll_recv(context));
        let responses = soon(WatchClient::new(self.channel.clone()).watch(requests)).await;
        WatchStream::Grpc(sender, Box::new(responses.expect("a stream").into_inner()))
    }
}

pub enum WatchStream {
    Grpc(mpsc::UnboundedSender<pb::WatchRequest>, Box<tonic::Streaming<pb::WatchResponse>>),
    /// The body, and its bytes that have not been parsed.
    Json(Incoming, Vec<u8>),
}

impl WatchStream {
    pub fn send(&self, request: &Value) {
        let Self::Grpc(sender, _) = self else { unreachable!("the gateway takes only one request") };
        sender.send(typed(request)).expect("the stream is open");
    }

    /// Cancel safe.
    pub async fn next(&mut self) -> Value {
        match self {
            Self::Grpc(_, responses) => json!(responses.message().await.expect("no error").expect("no end")),
            Self::Json(body, buffer) => loop {
                if let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                    let line: Vec<u8> = buffer.drain(..=end).collect();
                    return serde_json::from_slice::<Value>(&line).expect("a line of JSON")["result"].take();
                }
                let frame = body.frame().await.expect("no end").expect("no error");
                buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            },
        }
    }
}
