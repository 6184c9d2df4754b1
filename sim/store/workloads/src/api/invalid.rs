//! Sends requests that a node must refuse, and requests just within the same bounds, for api.refusal.

use bytes::Bytes;
use eraft_base::limits::Limit;
use eraft_base::types::{NodeId, ShardId};
use eraft_client::{Client, ClientOptions, ErrorCode, Outcome};
use eraft_env::frames::FRAME_PAYLOAD_BYTES_MAX;
use eraft_proto::api::{self, condition};
use eraft_proto::kv::RefusedReason::{
    self, RefusedDeadline, RefusedElsewhere, RefusedMalformed, RefusedNotArrived, RefusedNotLeader,
    RefusedNotServed, RefusedOverloaded, RefusedSessionExpired, RefusedTooLarge, RefusedUnhealthy,
};
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::request::Operation::{Execute, Get, Read};
use eraft_proto::kv::{self as pb, WriteKind, reply};
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::places;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::API_REFUSAL;
use eraft_sim_pure::statement;

use super::ApiClient;
use super::frontend::{Failure, Frontend};
use super::protocol::request;

/// A key that no call writes.
const KEY: Bytes = Bytes::from_static(b"unused");

/// A session that no call opens.
const CLIENT: Option<pb::ClientId> = Some(pb::ClientId { high: 0, low: 1 });

/// The documented limits for the size of an idempotency key, the ETags of a condition and the pairs of a gateway's page.
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
const ETAGS_MAX: usize = 64;
const SCAN_LIMIT_MAX: u32 = 4_096;

/// The reasons for which a node may refuse any request.
const TEMPORARY: [RefusedReason; 6] = [
    RefusedNotLeader,
    RefusedOverloaded,
    RefusedUnhealthy,
    RefusedDeadline,
    RefusedElsewhere,
    RefusedNotArrived,
];

impl ApiClient {
    /// Returns requests for the leader of `shard`, each with its name and the reason for its refusal. A valid write is
    /// refused because its session is not open.
    fn invalid_requests(&self, shard: Option<ShardId>) -> Vec<(&'static str, pb::Request, RefusedReason)> {
        let execute = |client, operation| {
            let mutation = Some(pb::Mutation { operation });
            request(
                Execute(pb::Execute { client, sequence: self.serial(), acknowledged_below: 0, mutation }),
                shard,
            )
        };
        let write = |change: &dyn Fn(&mut pb::Write)| {
            let mut write = pb::Write { kind: WriteKind::WriteDelete.into(), key: KEY, ..Default::default() };
            change(&mut write);
            execute(CLIENT, Some(Operation::Write(write.into())))
        };
        let keyed = |bytes| {
            let idempotency = pb::Idempotency { key: vec![1; bytes].into(), ..Default::default() };
            write(&|write| write.idempotency = Some(idempotency.clone()))
        };
        let tags = |count, bytes| Some(pb::Tags { any: false, hashes: vec![vec![1; bytes].into(); count] });
        let get = request(Get(pb::Get { key: KEY, stale: false }), shard);
        let delete = Some(Operation::Delete(pb::Delete { key: KEY }));
        let command = execute(CLIENT, Some(Operation::Application(Bytes::new())));
        let mut requests = vec![
            ("no operation", pb::Request { operation: None, ..get.clone() }, RefusedMalformed),
            ("no time", pb::Request { deadline_ms: 0, ..get.clone() }, RefusedDeadline),
            (
                "a config change",
                execute(CLIENT, Some(Operation::Change(Default::default()))),
                RefusedNotServed,
            ),
        ];
        if self.world.runs_application() {
            requests.push(("a get", get, RefusedNotServed));
            requests.push(("a delete", execute(CLIENT, delete), RefusedNotServed));
            requests.push(("a command", command, RefusedSessionExpired));
            return requests;
        }
        requests.extend([
            ("no mutation", execute(CLIENT, None), RefusedMalformed),
            ("no session", execute(None, delete.clone()), RefusedMalformed),
            ("an application's command", command, RefusedNotServed),
            ("an application's query", request(Read(pb::Read::default()), shard), RefusedNotServed),
            ("an unknown kind of write", write(&|write| write.kind = 9), RefusedTooLarge),
            ("a short ETag", write(&|write| write.if_match = tags(1, 31)), RefusedTooLarge),
            ("the most ETags", write(&|write| write.if_match = tags(ETAGS_MAX, 32)), RefusedSessionExpired),
            (
                "too many ETags",
                write(&|write| write.if_none_match = tags(ETAGS_MAX + 1, 32)),
                RefusedTooLarge,
            ),
            ("an empty idempotency key", keyed(0), RefusedTooLarge),
            ("the longest idempotency key", keyed(IDEMPOTENCY_KEY_BYTES_MAX), RefusedSessionExpired),
            ("too long an idempotency key", keyed(IDEMPOTENCY_KEY_BYTES_MAX + 1), RefusedTooLarge),
        ]);
        let shards = self.world.plan.configuration.cluster.shards;
        if let Some(ShardId(own)) = shard.filter(|_| shards > 1) {
            let shard = Some((own + 1) % shards);
            requests.extend([
                ("no shard", pb::Request { shard: None, ..get.clone() }, RefusedNotServed),
                ("an unknown shard", pb::Request { shard: Some(shards), ..get.clone() }, RefusedElsewhere),
                ("a get in the wrong shard", pb::Request { shard, ..get }, RefusedMalformed),
                (
                    "a delete in the wrong shard",
                    pb::Request { shard, ..execute(CLIENT, delete) },
                    RefusedMalformed,
                ),
            ]);
        }
        requests
    }

    /// Checks the refusals of the session protocol.
    pub(super) async fn check_invalid_requests(&self) -> Result<(), Statement> {
        let shard = self.shard_of(&KEY);
        let node = self.world.leader_of(&self.nodes_of(shard)).ok_or("there is no leader")?;
        let cases = self.invalid_requests(shard);
        let requests = cases.iter().map(|(_, request, _)| request.clone()).collect();
        let outcomes = self.exchange(node, Some(self.new_caller()), requests).await?;
        for ((name, request, expected), mut outcome) in cases.into_iter().zip(outcomes) {
            // The requests together may exceed the leader's limit on uncommitted entries, and would do so in every attempt.
            if matches!(&outcome, Some(reply::Outcome::Refused(it)) if it.reason() == RefusedOverloaded) {
                outcome = self.exchange(node, Some(self.new_caller()), vec![request]).await?.pop().flatten();
            }
            let checked = match outcome {
                Some(reply::Outcome::Refused(it)) if it.reason() == expected => Ok(()),
                Some(reply::Outcome::Refused(it)) if TEMPORARY.contains(&it.reason()) => {
                    return Err(it.detail.into());
                }
                Some(reply::Outcome::Unknown(_)) | None => continue,
                Some(other) => Err(statement!(
                    "got {actual} instead of {expected}",
                    actual = wording::reply(&other),
                    expected = wording::rejection(expected)
                )),
            };
            self.check(API_REFUSAL, || statement!("a request to {node} with {name}", node), checked);
        }
        self.check_other_cluster(node).await
    }

    /// Checks that `node` rejects a client of another cluster.
    async fn check_other_cluster(&self, node: NodeId) -> Result<(), Statement> {
        let (nodes, cluster_id) = ([(node, places::address(node))].into(), "another".to_owned());
        let options = ClientOptions { nodes, cluster_id, ..self.world.client_options(self.number, 3_000) };
        let client = Client::new(options, self.world.client_surroundings("other cluster", self.number), None);
        match client.get(KEY).await {
            Outcome::Refused(refused) if refused.code() == ErrorCode::WrongCluster => Ok(()),
            other => {
                let outcome = other.into_result().err().unwrap_or_else(|| "a value".to_owned());
                Err(statement!(
                    "{node} must reject a client of another cluster, but that client got: {outcome}",
                    node
                ))
            }
        }
    }

    /// Checks the refusals of the typed gRPC API, and that of a value that needs several frames.
    pub(super) async fn check_invalid_calls(&self) -> Result<(), Statement> {
        let node = self.world.leader_of(&self.nodes_of(self.shard_of(&KEY))).ok_or("there is no leader")?;
        let etag = |text: &str| Some(api::Condition { kind: Some(condition::Kind::Etag(text.to_owned())) });
        let deletes = [
            ("an empty condition", Some(api::Condition::default()), 0, true),
            ("a short ETag", etag("00"), 0, true),
            ("a quoted ETag", etag(&format!("\"{}\"", "0A".repeat(32))), 0, false),
            ("the longest idempotency key", None, IDEMPOTENCY_KEY_BYTES_MAX, false),
            ("too long an idempotency key", None, IDEMPOTENCY_KEY_BYTES_MAX + 1, true),
        ];
        for (name, condition, bytes, is_invalid) in deletes {
            let delete =
                self.request(api::DeleteRequest { key: KEY, condition, idempotency_key: "i".repeat(bytes) });
            let result = self.at_gateway(node, |mut api| async move { api.delete(delete).await }).await;
            self.check_validity(node, &format!("a delete with {name}"), result.err(), is_invalid);
        }
        for limit in [0, SCAN_LIMIT_MAX, SCAN_LIMIT_MAX + 1] {
            let scan = self.request(api::ScanRequest { prefix: KEY, after: None, limit });
            let result = self.at_gateway(node, |mut api| async move { api.scan(scan).await }).await;
            self.check_validity(
                node,
                &format!("a scan with limit {limit}"),
                result.err(),
                limit > SCAN_LIMIT_MAX,
            );
        }
        let frame_bytes = Limit::FrameBytes.of(FRAME_PAYLOAD_BYTES_MAX);
        let put = Operation::Put(pb::Put { key: KEY, value: vec![b'.'; frame_bytes + 9].into() });
        self.write(Frontend::Client, put).await.map(drop)
    }

    /// Checks that a call has failed as an invalid request exactly if it `is_invalid`.
    fn check_validity(&self, node: NodeId, what: &str, failure: Option<Failure>, is_invalid: bool) {
        let is_rejected = match &failure {
            Some(Failure::Refused { code: ErrorCode::RateLimited, .. } | Failure::Lost(_)) => return,
            Some(Failure::Refused { code, .. }) => *code == ErrorCode::InvalidRequest,
            Some(Failure::Unknown(_)) | None => false,
        };
        let wrong = || {
            let validity = if is_invalid { "invalid" } else { "valid" };
            let outcome = failure.as_ref().map_or_else(|| "success".to_owned(), ToString::to_string);
            statement!("is {validity}, but the result was: {actual}", actual = outcome)
        };
        self.check(
            API_REFUSAL,
            || statement!("{what} at the gateway of {node}", node),
            (is_rejected == is_invalid).then_some(()).ok_or_else(wrong),
        );
    }
}
