//! Sends one call through one of the three APIs, and returns its result in a common form.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_client::internal::*;
use eraft_client::store::{CallOptions, Written};
use eraft_client::{Error, ErrorCode, Outcome, Page};
use eraft_env::LinkExt as _;
use eraft_env::link::{Channel, Hook as _, Party, Route};
use eraft_node::service::gateway::grpc::CODE_KEY;
use eraft_proto::api::key_value_client::KeyValueClient;
use eraft_proto::api::{self, condition};
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::mutation_result::Result as Did;
use eraft_proto::kv::{Tags, Write, WriteKind};
use eraft_sim_cluster::world::Phase;
use eraft_sim_oracles::observer::calls::Range;
use eraft_sim_plan::scenario::places;
use eraft_sim_pure::diagnosis::{Diagnosis, Mention};
use tonic::{Code, Request, Status};

use super::ApiClient;
use super::inputs::Inputs;

/// The longest timeout that a call gives to a gateway.
const GATEWAY_TIMEOUT_MAX: Duration = Duration::from_secs(3);

/// How much longer than that timeout a call waits for the gateway's reply.
const REPLY_MARGIN: Duration = Duration::from_millis(300);

pub(super) type Api = KeyValueClient<tonic::transport::Channel>;

/// The API that a call uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frontend {
    Client,
    Store,
    /// The typed gRPC API of this node. Partitions refuse the connection, but the call itself meets no network faults.
    Gateway(NodeId),
}

impl std::fmt::Display for Frontend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Client => f.write_str("Client"),
            Self::Store => f.write_str("Store"),
            Self::Gateway(node) => write!(f, "the gateway of {}", places::name(*node)),
        }
    }
}

impl Mention for Frontend {
    fn mention(&self, diagnosis: &mut Diagnosis) -> String {
        match self {
            Self::Client | Self::Store => format!("`{self}`"),
            Self::Gateway(node) => format!("the gateway of {}", node.mention(diagnosis)),
        }
    }
}

/// The reason why a call has no result.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("not executed ({code}): {detail}")]
    Refused { code: ErrorCode, is_retryable: bool, detail: String },
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// The connection to a gateway broke or timed out.
    #[error("no reply: {0}")]
    Lost(String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error.code() {
            ErrorCode::OutcomeUnknown => Self::Unknown(error.message().to_owned()),
            code => {
                Self::Refused { code, is_retryable: error.is_retryable(), detail: error.message().to_owned() }
            }
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let name = status.metadata().get(CODE_KEY).and_then(|code| code.to_str().ok());
        let is_retryable = matches!(status.code(), Code::Unavailable | Code::ResourceExhausted);
        let detail = status.message().to_owned();
        match ErrorCode::ALL.iter().find(|code| Some(code.as_str()) == name) {
            Some(ErrorCode::OutcomeUnknown) => Self::Unknown(detail),
            Some(code) => Self::Refused { code: *code, is_retryable, detail },
            None => Self::Lost(detail),
        }
    }
}

pub(super) fn result_of<T>(outcome: Outcome<T>) -> Result<T, Failure> {
    match outcome {
        Outcome::Ok(value) => Ok(value),
        Outcome::Refused(refused) => Err(Failure::Refused {
            code: refused.code(),
            is_retryable: refused.unavailable,
            detail: refused.detail,
        }),
        Outcome::Unknown(detail) => Err(Failure::Unknown(detail)),
    }
}

const DONE: Did = Did::Done(true);

fn deleted(existed: bool) -> Did {
    if existed { DONE } else { Did::DeleteMissing(true) }
}

pub(super) fn swapped(matched: bool) -> Did {
    if matched { DONE } else { Did::CasMismatch(true) }
}

/// Returns the condition of `write` in the typed gRPC API, or an error if that API cannot express it.
fn condition_of(write: &Write) -> Result<Option<api::Condition>, ()> {
    let kind = match (&write.if_match, &write.if_none_match) {
        (None, None) => return Ok(None),
        (Some(Tags { any: true, .. }), None) => condition::Kind::Exists(true),
        (None, Some(Tags { any: true, .. })) => condition::Kind::Exists(false),
        (Some(Tags { hashes, .. }), None) if hashes.len() == 1 => {
            condition::Kind::Etag(data_encoding::HEXLOWER.encode(&hashes[0]))
        }
        _ => return Err(()),
    };
    Ok(Some(api::Condition { kind: Some(kind) }))
}

impl ApiClient {
    /// Selects an API for a read, or for `operation` among those that can express it.
    pub(super) fn frontend(&self, inputs: &mut Inputs<'_>, operation: Option<&Operation>) -> Frontend {
        // A gateway that stays down after the faults would fail every repetition of the same call.
        let node = inputs.pick(&self.world.node_ids());
        let is_available = self.world.phases.now() == Phase::Safety && self.may_ask(node);
        let gateway = if is_available { Frontend::Gateway(node) } else { Frontend::Store };
        match operation {
            _ if self.world.runs_application() => Frontend::Client,
            Some(Operation::Write(write)) if condition_of(write).is_ok() => {
                inputs.pick(&[Frontend::Store, gateway])
            }
            Some(Operation::Write(_)) => Frontend::Store,
            Some(Operation::Cas(_)) => inputs.pick(&[Frontend::Client, Frontend::Store]),
            _ => {
                inputs.pick(&[Frontend::Client, Frontend::Client, Frontend::Store, Frontend::Store, gateway])
            }
        }
    }

    /// Sends `operation` and returns its result.
    pub(super) async fn send(&self, frontend: Frontend, operation: Operation) -> Result<Did, Failure> {
        let (client, store) = (&self.client, &self.store);
        let did = match (frontend, operation) {
            (Frontend::Gateway(node), operation) => {
                match self.at_gateway(node, |api| self.send_to_gateway(api, operation)).await {
                    Err(Failure::Refused { code: ErrorCode::ConditionFailed, .. }) => swapped(false),
                    Err(Failure::Refused { code: ErrorCode::IdempotencyKeyReused, .. }) => {
                        Did::IdempotencyKeyReused(true)
                    }
                    result => result?,
                }
            }
            (_, Operation::Write(mut write)) => {
                // The node must replace the scope and the retention.
                if let Some(keyed) = &mut write.idempotency {
                    (keyed.caller, keyed.keep_ms, keyed.keep_entries) = ("another caller".to_owned(), 1, 1);
                }
                let written = store.write(Operation::Write(write), CallOptions::default()).await?;
                match written {
                    Written::Done => DONE,
                    Written::Missing => deleted(false),
                    Written::ConditionFailed => swapped(false),
                    Written::IdempotencyKeyReused => Did::IdempotencyKeyReused(true),
                }
            }
            (Frontend::Store, Operation::Put(put)) => {
                store.put(&put.key, put.value.to_vec()).await.map(|()| DONE)?
            }
            (Frontend::Store, Operation::Append(it)) => {
                store.append(Cow::from(&it.key[..]), it.value).await.map(|()| DONE)?
            }
            (Frontend::Store, Operation::Delete(delete)) => deleted(store.delete(delete.key).await?),
            (Frontend::Store, Operation::Cas(cas)) => swapped(match cas.expected {
                Some(expected) => store.compare_and_set(cas.key, expected, cas.new).await?,
                None => store.put_if_absent(cas.key, cas.new).await?,
            }),
            (_, Operation::Put(put)) => result_of(client.put(put.key, put.value).await).map(|()| DONE)?,
            (_, Operation::Append(it)) => result_of(client.append(it.key, it.value).await).map(|()| DONE)?,
            (_, Operation::Delete(delete)) => deleted(result_of(client.delete(delete.key).await)?),
            (_, Operation::Cas(cas)) => swapped(result_of(client.cas(cas.key, cas.expected, cas.new).await)?),
            (_, Operation::Application(command)) => Did::Application(result_of(client.apply(command).await)?),
            (_, Operation::Change(_) | Operation::PutBatch(_) | Operation::Step(_)) => {
                unreachable!("API clients send no config changes or batches")
            }
        };
        Ok(did)
    }

    async fn send_to_gateway(&self, mut api: Api, operation: Operation) -> Result<Did, Status> {
        let plain = |kind: WriteKind, key, value| Write { kind: kind.into(), key, value, ..Write::default() };
        let write = match operation {
            Operation::Put(put) => plain(WriteKind::WritePut, put.key, put.value),
            Operation::Append(append) => plain(WriteKind::WriteAppend, append.key, append.value),
            Operation::Delete(delete) => plain(WriteKind::WriteDelete, delete.key, Bytes::new()),
            Operation::Write(write) => *write,
            other => unreachable!("the typed gRPC API has no {other:?}"),
        };
        let (kind, condition) = (write.kind(), condition_of(&write).expect("the API was chosen for it"));
        let Write { key, value, idempotency, .. } = write;
        let idempotency_key = String::from_utf8_lossy(&idempotency.unwrap_or_default().key).into_owned();
        match kind {
            WriteKind::WritePut => {
                let put = api::PutRequest { key, value, condition, idempotency_key };
                api.put(self.request(put)).await.map(|_| DONE)
            }
            WriteKind::WriteAppend => {
                let append = api::AppendRequest { key, value, condition, idempotency_key };
                api.append(self.request(append)).await.map(|_| DONE)
            }
            WriteKind::WriteDelete => {
                let delete = api::DeleteRequest { key, condition, idempotency_key };
                api.delete(self.request(delete)).await.map(|reply| deleted(reply.into_inner().deleted))
            }
        }
    }

    /// Reads `key`. `Client` has no stale reads, so it ignores `stale`.
    pub(super) async fn get(
        &self,
        frontend: Frontend,
        key: Bytes,
        stale: bool,
    ) -> Result<Option<Bytes>, Failure> {
        match frontend {
            Frontend::Client => result_of(self.client.get(key).await),
            Frontend::Store if stale => Ok(self.store.get_stale(key).await?),
            Frontend::Store => Ok(self.store.get(key).await?),
            Frontend::Gateway(node) => {
                let request = self.request(api::GetRequest { key, stale });
                let got = self
                    .at_gateway(node, |mut api| async move { api.get(request).await })
                    .await?
                    .into_inner();
                Ok(got.found.then_some(got.value))
            }
        }
    }

    /// Reads one page of `range`.
    pub(super) async fn page(&self, frontend: Frontend, range: Range) -> Result<Page, Failure> {
        let Range { prefix, after, shard, limit } = range;
        match frontend {
            _ if shard.is_some() => result_of(self.client.scan_part(shard, prefix, after, limit).await),
            Frontend::Client => result_of(self.client.scan(prefix, after, limit).await),
            Frontend::Store => Ok(self.store.page(prefix, after, limit, CallOptions::default()).await?),
            Frontend::Gateway(node) => {
                let request = self.request(api::ScanRequest { prefix, after, limit: limit as u32 });
                let page = self
                    .at_gateway(node, |mut api| async move { api.scan(request).await })
                    .await?
                    .into_inner();
                let pairs: Vec<_> = page.items.into_iter().map(|item| (item.key, item.value)).collect();
                // A `next` other than the last key counts as the claim that there are no further keys.
                let more = page.next.is_some() && page.next.as_ref() == pairs.last().map(|(key, _)| key);
                Ok(Page { pairs, more })
            }
        }
    }

    fn gateway_timeout(&self) -> Duration {
        self.deadline.min(GATEWAY_TIMEOUT_MAX)
    }

    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let timeout = Some(self.gateway_timeout());
        request.extensions_mut().insert(CallOptions { timeout, ..CallOptions::default() });
        request
    }

    pub(super) async fn at_gateway<T, F: Future<Output = Result<T, Status>>>(
        &self,
        node: NodeId,
        call: impl FnOnce(Api) -> F,
    ) -> Result<T, Failure> {
        let calling = async { Ok(call(Api::new(self.dial(node).await.map_err(Failure::Lost)?)).await?) };
        let reply = madsim::time::timeout(self.gateway_timeout() + REPLY_MARGIN, calling).await;
        reply.unwrap_or_else(|_| Err(Failure::Lost("the call timed out".to_owned())))
    }

    pub(super) fn route(&self, node: NodeId) -> Route {
        Route { from: Party::Client(self.number), to: Party::Node(node), channel: Channel::Client }
    }

    /// Connects to `node`, unless the network prevents it.
    pub(super) async fn dial(&self, node: NodeId) -> Result<tonic::transport::Channel, String> {
        self.world.net.connect(self.route(node)).await?;
        let channel =
            self.world.net.link().dial(places::address(node)).await.map_err(|error| error.reason)?;
        self.may_ask(node).then_some(channel).ok_or_else(|| "the node has left the cluster".to_owned())
    }
}
