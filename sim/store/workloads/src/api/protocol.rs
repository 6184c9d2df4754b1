//! Speaks the session protocol without the client library, as `proto/README.md` allows other clients to do.
//!
//! These requests reach what a correct client avoids: stale sequence numbers, numbers above the window, closed sessions and
//! stale scans. Some commands are proposed directly at the leader's replica, because only those can carry an idempotency
//! record whose retention ends within a run.

use std::collections::BTreeMap;
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::{Index, NodeId, ShardId};
use eraft_env::caller::Caller;
use eraft_env::timers::{self, Clock};
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::{self as pb, RefusedReason, command, done, reply, request};
use eraft_proto::shardkv;
use eraft_sim_cluster::world::Reached;
use eraft_sim_oracles::observer::calls::{Atomic, Calls, DIRECT_SESSION, Moment, Range, session_id};
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::places;
use eraft_sim_plan::schedule::OperationKind;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::{API_READ, API_WRITE};
use eraft_sim_pure::reference::Reply;
use eraft_sim_pure::statement;
use madsim::time::timeout;
use prost::Message as _;

use super::ApiClient;
use super::inputs::Inputs;
use super::reads::page_of;
use crate::raw;

/// The upper half of the ID of a session whose requests are sent over a stream.
const STREAM_SESSION: u64 = 2;

/// How long a request may take.
const PATIENCE: Duration = Duration::from_millis(500);

/// The maximum number of requests in one session.
const STEPS_MAX: u64 = 7;

pub(super) fn request(operation: request::Operation, shard: Option<ShardId>) -> pb::Request {
    let (deadline_ms, shard) = (PATIENCE.as_millis() as u64, shard.map(|shard| shard.0));
    pb::Request { id: 0, deadline_ms, operation: Some(operation), shard, ..Default::default() }
}

impl ApiClient {
    /// Sends `requests` on a new stream to `node`, and returns their outcomes in the same order. An outcome is `None` if the
    /// network has lost the request or its reply.
    pub(super) async fn exchange(
        &self,
        node: NodeId,
        caller: Option<Caller>,
        requests: Vec<pb::Request>,
    ) -> Result<Vec<Option<reply::Outcome>>, String> {
        let requests = requests.into_iter().map(|request| (request, None)).collect();
        let exchanging = async {
            raw::exchange(&self.world, self.number, (node, self.dial(node).await?), caller, requests).await
        };
        timeout(PATIENCE, exchanging).await.unwrap_or_else(|_| Err("no reply".to_owned()))
    }

    /// Returns a caller that the rate limit has not seen yet.
    pub(super) fn new_caller(&self) -> Caller {
        let ip = Ipv6Addr::from_bits(u128::from(self.number) << 64 | u128::from(self.serial()));
        Caller::trusted(SocketAddr::new(ip.into(), 1))
    }

    /// Sends one request to `node`. Also returns the first moment of the call.
    pub(super) async fn ask(
        &self,
        what: &str,
        node: NodeId,
        request: pb::Request,
    ) -> Result<(Moment, reply::Outcome), Statement> {
        let (begun, outcomes) = self.call(what, self.exchange(node, None, vec![request])).await;
        Ok((begun, outcomes?.remove(0).ok_or("no reply")?))
    }

    /// Scans at some replica, and checks that the page is the state at the position that the reply names.
    pub(super) async fn read_at_position(&self, inputs: &mut Inputs<'_>) -> Result<(), Statement> {
        let (range, stale) =
            (Range { shard: self.shard_of(&inputs.key), ..inputs.range() }, inputs.draw.chance(0.6));
        let node = *inputs.draw.pick(&self.nodes_of(range.shard)).ok_or("no replica runs")?;
        // 0 selects the node's maximum, which no run reaches.
        let (pairs_max, limit) = inputs.pick(&[(range.limit as u64, range.limit), (0, usize::MAX)]);
        let range = Range { limit, ..range };
        let scan = pb::Scan { prefix: range.prefix.clone(), after: range.after.clone(), pairs_max, stale };
        let what = format!("{}{range} at {}", if stale { "stale " } else { "" }, places::name(node));
        let (begun, outcome) =
            self.ask(&what, node, request(request::Operation::Scan(scan), range.shard)).await?;
        let reply::Outcome::Done(pb::Done { result: Some(done::Result::Scan(result)), index }) = outcome
        else {
            return Err(statement!("{node} did not serve {range}", node, range));
        };
        let page = page_of(result);
        let check = |calls: &mut Calls| {
            let moment = calls.versions.moment_of(range.shard.unwrap_or(ShardId(0)), index);
            let scan = |window| calls.versions.check_scan(&range, &page, Atomic::Shard, &window);
            scan(moment..=moment).and_then(|()| scan(if stale { 0 } else { begun }..=Moment::MAX))
        };
        let staleness = if stale { "stale" } else { "linearizable" };
        let what = || {
            statement!(
                "{range}, a {staleness} read that {node} served at index {index},",
                range,
                node,
                index = Index(index)
            )
        };
        self.check(API_READ, what, self.calls(check));
        Ok(())
    }

    /// Opens a session and sends requests with arbitrary sequence numbers, in between opening and closing it again.
    pub(super) async fn misuse_session(
        &self,
        inputs: &mut Inputs<'_>,
        kind: OperationKind,
    ) -> Result<(), Statement> {
        let shard = self.shard_of(&inputs.key);
        let node = self.world.leader_of(&self.nodes_of(shard)).ok_or("there is no leader")?;
        let is_direct =
            !self.world.runs_application() && self.has_short_retention() && inputs.draw.chance(0.7);
        let high = if is_direct { DIRECT_SESSION } else { STREAM_SESSION };
        let client = Some(pb::ClientId { high, low: self.number << 32 | self.serial() });
        let (mut first, window) = (inputs.pick(&[0, 1, 1, u64::MAX - 10_000]), self.limits.session_window);
        let offsets = [0, 1, 2, window - 1, window, window + 1];
        let mut mutations = BTreeMap::new();
        for step in 0..inputs.draw.between(3, STEPS_MAX) {
            let command = match inputs.draw.below(12) {
                choice if step == 0 || choice == 0 => {
                    // The session may have been evicted, in which case an earlier number would be executed again.
                    first += if step == 0 { 0 } else { window + 2 };
                    command::Operation::OpenSession(pb::OpenSession { client })
                }
                1 => command::Operation::CloseSession(pb::CloseSession { client }),
                _ => {
                    let (sequence, acknowledged_below) =
                        (first + inputs.pick(&offsets), first + inputs.draw.below(3));
                    let new = || if is_direct { short_lived(inputs, kind) } else { inputs.plain(kind) };
                    let operation = mutations.entry(sequence).or_insert_with(new).clone();
                    self.calls(|calls| calls.begin_write(&operation));
                    let mutation = Some(pb::Mutation { operation: Some(operation) });
                    command::Operation::Execute(pb::Execute {
                        client,
                        sequence,
                        acknowledged_below,
                        mutation,
                    })
                }
            };
            match is_direct {
                true => self.propose(node, shard, command, 0).await?,
                false => self.check_command(node, shard, command).await?,
            }
        }
        Ok(())
    }

    /// Sends `command` to `node`, and checks that the reply is one that the model has given.
    async fn check_command(
        &self,
        node: NodeId,
        shard: Option<ShardId>,
        command: command::Operation,
    ) -> Result<(), Statement> {
        use RefusedReason::{
            RefusedAboveWindow, RefusedSessionExpired, RefusedSessionsFull, RefusedStaleSequence,
        };
        let (name, client, sequence, operation) = match command {
            command::Operation::OpenSession(it) => {
                ("open", it.client, None, request::Operation::OpenSession(it))
            }
            command::Operation::CloseSession(it) => {
                ("close", it.client, None, request::Operation::CloseSession(it))
            }
            command::Operation::Execute(it) => {
                ("execute", it.client, Some(it.sequence), request::Operation::Execute(it))
            }
            command::Operation::Report(_)
            | command::Operation::Advertise(_)
            | command::Operation::Expire(_)
            | command::Operation::Step(_) => {
                unreachable!("only nodes send these")
            }
        };
        let (session, number) = (session_id(client), sequence.map(|it| format!(" {it}")).unwrap_or_default());
        let what = format!(
            "{name}{number} in session {:016x}{:016x} at {}",
            session.0,
            session.1,
            places::name(node)
        );
        let (_, outcome) = self.ask(&what, node, request(operation, shard)).await?;
        let reply = match outcome.clone() {
            reply::Outcome::Done(done) => match done.result {
                Some(done::Result::SessionOpened(_)) => Some(Reply::Opened),
                Some(done::Result::SessionClosed(_)) => Some(Reply::Closed),
                Some(done::Result::Mutation(result)) if result.index == done.index => {
                    Some(Reply::Executed(result))
                }
                _ => None,
            },
            reply::Outcome::Refused(refused) => match refused.reason() {
                reason @ (RefusedSessionExpired
                | RefusedStaleSequence
                | RefusedAboveWindow
                | RefusedSessionsFull) => Some(Reply::Refused(reason)),
                _ => return Err(refused.detail.into()),
            },
            reply::Outcome::Unknown(unknown) => return Err(unknown.detail.into()),
        };
        let is_known =
            reply.is_some_and(|reply| self.calls(|calls| calls.has_replied(session, sequence, &reply)));
        let what = || statement!("the session request `{name}{number}` to {node}", node);
        let wrong = || {
            statement!(
                "got {actual}, which is not the result of any of its log entries",
                actual = wording::reply(&outcome)
            )
        };
        self.check(API_WRITE, what, is_known.then_some(()).ok_or_else(wrong));
        Ok(())
    }

    /// Tries to set `key` to a `value` that exceeds the nodes' limit.
    pub(super) async fn put_directly(&self, key: Bytes, value: Bytes) -> Result<(), Statement> {
        let shard = self.shard_of(&key);
        let node = self.world.leader_of(&self.nodes_of(shard)).ok_or("there is no leader")?;
        let client = Some(pb::ClientId { high: DIRECT_SESSION, low: self.number << 32 | self.serial() });
        let slack = value.len() as u64;
        let mutation = Some(pb::Mutation { operation: Some(Operation::Put(pb::Put { key, value })) });
        let execute = pb::Execute { client, mutation, ..Default::default() };
        self.propose(node, shard, command::Operation::OpenSession(pb::OpenSession { client }), 0).await?;
        self.propose(node, shard, command::Operation::Execute(execute), slack).await
    }

    /// Proposes `operation` at the replica of `node`, with a value limit that is `slack` bytes higher than usual. Only
    /// kv.model checks its effect.
    async fn propose(
        &self,
        node: NodeId,
        shard: Option<ShardId>,
        operation: command::Operation,
        slack: u64,
    ) -> Result<(), Statement> {
        let value_bytes_max = self.limits.value_bytes_max + slack;
        let limits = Some(pb::Limits { value_bytes_max, ..self.world.command_limits(self.limits, 0) });
        let command = pb::Command { time_ms: Clock::default().wall_ms(), limits, operation: Some(operation) };
        let (command, never) = (command.encode_to_vec().into(), timers::Moment(Duration::MAX));
        let proposing = async {
            match (self.world.reached(node).filter(|_| self.may_ask(node)), shard) {
                (Some(Reached::Kv(handle)), None) => drop(handle.propose(command, never).await),
                (Some(Reached::Shard(handle)), Some(ShardId(shard))) => {
                    let operation =
                        Some(shardkv::command::Operation::Client(shardkv::Client { shard, command }));
                    drop(handle.propose(shardkv::Command { operation }.encode_to_vec().into(), never).await);
                }
                _ => {}
            }
        };
        timeout(PATIENCE, proposing).await.map_err(|_| "the proposal timed out".into())
    }
}

/// Returns a write whose idempotency record expires soon. There are few different ones, so that they meet each other's records.
fn short_lived(inputs: &mut Inputs<'_>, kind: OperationKind) -> Operation {
    let idempotency = pb::Idempotency {
        key: inputs.pick(&["1", "2"]).into(),
        caller: inputs.pick(&["", "", "x"]).to_owned(),
        keep_ms: inputs.pick(&[0, 20, 400]),
        keep_entries: inputs.pick(&[0, 3, 30]),
        holder: String::new(),
    };
    let mut write = inputs.conditional(kind, Some(idempotency));
    if inputs.draw.chance(0.6) {
        (write.value, write.if_match, write.if_none_match) = Default::default();
    }
    Operation::Write(write.into())
}
