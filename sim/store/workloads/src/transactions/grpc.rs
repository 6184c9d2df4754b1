//! Sends transactions and prefix watches to the gRPC service of a node, whose own client then coordinates or polls. The way to the node
//! has no faults.

use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_client::ErrorCode;
use eraft_client::store::{CallOptions, Cursor};
use eraft_env::LinkExt as _;
use eraft_env::random::Draw;
use eraft_node::service::gateway::grpc::CODE_KEY;
use eraft_proto::api::coordination_client::CoordinationClient;
use eraft_proto::api::{self, compare::Expected as Wanted, operation::Kind};
use eraft_proto::txn::{self as pb, Action, compare::Expected};
use eraft_sim_plan::scenario::places;
use eraft_sim_pure::reference::transaction::KeyState;
use futures_util::{Stream, StreamExt as _, stream};
use madsim::time::timeout;

use super::inputs::{etag, lease_id};
use super::{Caller, Outcome};

/// The timeout of the node's own retries.
const TIMEOUT: Duration = Duration::from_secs(1);

impl Caller {
    /// Returns a node that runs, if the draw hits one.
    pub(super) fn gateway(&self, draw: &mut Draw) -> Option<NodeId> {
        Some(self.world.backend(draw.bits())).filter(|node| self.is_in_pool(*node))
    }

    fn is_in_pool(&self, node: NodeId) -> bool {
        self.world.is_up(node) && !self.world.is_astray(node) && self.world.outsider(node).is_none()
    }

    async fn connect(&self, node: NodeId) -> Option<CoordinationClient<tonic::transport::Channel>> {
        let channel = self.world.net.link().dial(places::address(node)).await.ok()?;
        self.is_in_pool(node).then(|| CoordinationClient::new(channel))
    }

    pub(super) async fn transact_at(
        &self,
        node: NodeId,
        transaction: &pb::Transaction,
        idempotency_key: &[u8],
    ) -> Result<Outcome, ErrorCode> {
        let mut request = tonic::Request::new(api::TransactRequest {
            compare: transaction.compares.iter().cloned().map(compare).collect(),
            then: transaction.then.iter().cloned().map(operation).collect(),
            otherwise: transaction.otherwise.iter().cloned().map(operation).collect(),
            idempotency_key: String::from_utf8_lossy(idempotency_key).into_owned(),
        });
        request.extensions_mut().insert(CallOptions { timeout: Some(TIMEOUT), ..CallOptions::default() });
        let call = async {
            let reply = self.connect(node).await.ok_or(ErrorCode::Unavailable)?.transact(request).await;
            reply.map_err(|status| {
                let code = status.metadata().get(CODE_KEY).and_then(|code| code.to_str().ok());
                code.and_then(ErrorCode::from_name).unwrap_or(ErrorCode::OutcomeUnknown)
            })
        };
        let reply = timeout(2 * TIMEOUT, call).await.unwrap_or(Err(ErrorCode::OutcomeUnknown))?.into_inner();
        Ok(Outcome::Executed {
            succeeded: reply.succeeded,
            results: reply.results.into_iter().map(state_of).collect(),
        })
    }

    /// Returns the batches of a prefix watch. The stream ends at an error.
    pub(super) fn watch_at(
        &self,
        node: NodeId,
        prefix: Bytes,
        after: Option<Cursor>,
    ) -> impl Stream<Item = (Vec<pb::Event>, Cursor)> + use<> {
        let (caller, cursor) = (self.clone(), after.map(|it| it.to_string()).unwrap_or_default());
        let responses = async move {
            caller.connect(node).await?.watch_prefix(api::WatchPrefixRequest { prefix, cursor }).await.ok()
        };
        let responses = stream::once(responses).filter_map(ready).flat_map(tonic::Response::into_inner);
        responses.scan((), |(), response| ready(response.ok())).map(|response| {
            let event = |api::Event { key, deleted, value, version }| pb::Event {
                key,
                value: (!deleted).then_some(value),
                version,
                checksum: 0,
            };
            (
                response.events.into_iter().map(event).collect(),
                response.cursor.parse().expect("it is a cursor"),
            )
        })
    }
}

fn compare(pb::Compare { key, expected }: pb::Compare) -> api::Compare {
    let expected = expected.map(|expected| match expected {
        Expected::Version(version) => Wanted::Version(version),
        Expected::Created(version) => Wanted::Created(version),
        Expected::Value(value) => Wanted::Value(value),
        Expected::Etag(hash) => Wanted::Etag(etag(&hash).to_string()),
        Expected::Exists(exists) => Wanted::Exists(exists),
    });
    api::Compare { key, expected }
}

fn operation(operation: pb::Operation) -> api::Operation {
    let kind = match operation.action() {
        Action::Get | Action::Attach => Kind::Get,
        Action::Put => Kind::Put,
        Action::PutKeepTtl => Kind::PutKeepTtl,
        Action::Append => Kind::Append,
        Action::Delete => Kind::Delete,
    };
    let pb::Operation { key, value, lease, ttl_ms, .. } = operation;
    let lease = if lease == 0 { String::new() } else { lease_id(lease).to_string() };
    api::Operation { kind: kind.into(), key, value, lease, ttl_ms }
}

fn state_of(api::Entry { value, version, created, lease, ttl_ms, .. }: api::Entry) -> KeyState {
    let lease = u64::from_str_radix(&lease, 16).unwrap_or_default();
    KeyState { value: (version != 0).then_some(value), version, created, lease, has_ttl: ttl_ms != 0 }
}
