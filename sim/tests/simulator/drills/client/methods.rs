//! Drills of the request that each method sends, and of its result for each kind of reply.

use std::borrow::Cow;
use std::fmt::Debug;

use bytes::Bytes;
use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_client::internal::*;
use eraft_client::store::{CallOptions, Written};
use eraft_client::{Client, ErrorCode, Found, Handover, Page, Store, Which};
use eraft_env::trace::{TraceContext, TraceId, TraceParent};
use eraft_machine::ctrler::{Config, Past};
use eraft_machine::shardkv::TenureId;
use eraft_proto::kv::mutation::Operation as Mutation;
use eraft_proto::kv::mutation_result::Result as Did;
use eraft_proto::kv::request::Operation;
use eraft_proto::kv::{self as pb, done};
use eraft_proto::raft::Identities;
use eraft_proto::{ctrler, shardkv};
use eraft_sim_pure::reference::hash;
use futures_util::future::BoxFuture;

use super::replies::{did, done, found, put_of, serve};
use super::servers::Servers;
use super::{ATTEMPT_MS, Drill, Failure, Returned as _};
use crate::drills::{Checked, in_case, same};

/// A call whose result is shown as text.
type Call<'a> = Box<dyn Fn() -> BoxFuture<'a, Result<String, Failure>> + Send + Sync + 'a>;

struct Method<'a> {
    name: &'static str,
    call: Call<'a>,
    /// The request, without its session and sequence numbers.
    request: Operation,
    /// The valid replies, each with the method's result.
    results: Vec<(done::Result, String)>,
}

macro_rules! method {
    ($call:expr, $request:expr, $results:expr) => {
        Method {
            name: stringify!($call),
            call: Box::new(move || Box::pin(async move { $call.await.result().map(shown) })),
            request: $request,
            results: $results,
        }
    };
}

const KEY: Bytes = Bytes::from_static(b"key");
const OLD: Bytes = Bytes::from_static(b"old");
const NEW: Bytes = Bytes::from_static(b"new");

fn shown(value: impl Debug) -> String {
    format!("{value:?}")
}

fn execute(operation: Mutation) -> Operation {
    let mutation = Some(pb::Mutation { operation: Some(operation) });
    Operation::Execute(pb::Execute { mutation, ..pb::Execute::default() })
}

fn cas(expected: Option<Bytes>) -> Operation {
    execute(Mutation::Cas(pb::Cas { key: KEY, expected, new: NEW }))
}

/// The results of a write that returns whether it has changed its key.
fn changed_unless(unchanged: Did) -> Vec<(done::Result, String)> {
    vec![(did(Did::Done(true)), shown(true)), (did(unchanged), shown(false))]
}

fn key_methods<'a>(client: &'a Client, store: &'a Store) -> Vec<Method<'a>> {
    let get = |stale| Operation::Get(pb::Get { key: KEY, stale });
    let large = Bytes::from(vec![b'.'; 4_096]);
    let values = || {
        [None, Some(Bytes::new()), Some(OLD), Some(large.clone())]
            .map(|it| (found(it.clone()), shown(it)))
            .to_vec()
    };
    let unit = || vec![(did(Did::Done(true)), shown(()))];
    let (deleted, swapped) =
        (|| changed_unless(Did::DeleteMissing(true)), || changed_unless(Did::CasMismatch(true)));
    let append = || execute(Mutation::Append(pb::Append { key: KEY, value: NEW }));
    let delete = || execute(Mutation::Delete(pb::Delete { key: KEY }));
    let if_match = Some(pb::Tags { any: false, hashes: vec![hash(&OLD)] });
    let delete_if =
        pb::Write { kind: pb::WriteKind::WriteDelete.into(), key: KEY, if_match, ..Default::default() };
    let scan =
        |pairs_max| Operation::Scan(pb::Scan { prefix: KEY, after: Some(OLD), pairs_max, stale: false });
    let page = || {
        let result = pb::ScanResult { pairs: vec![pb::Pair { key: KEY, value: NEW }], more: true };
        vec![(done::Result::Scan(result), shown(Page { pairs: vec![(KEY, NEW)], more: true }))]
    };
    let written = [
        (Did::Done(true), Written::Done),
        (Did::DeleteMissing(true), Written::Missing),
        (Did::CasMismatch(true), Written::ConditionFailed),
        (Did::IdempotencyKeyReused(true), Written::IdempotencyKeyReused),
    ];
    let written = written.map(|(result, written)| (did(result), shown(written))).to_vec();
    let read = Operation::Read(pb::Read { query: KEY, stale: false });
    vec![
        method!(client.get(KEY), get(false), values()),
        method!(client.put(KEY, NEW), execute(put_of(KEY, NEW)), unit()),
        method!(client.append(KEY, NEW), append(), unit()),
        method!(client.delete(KEY), delete(), deleted()),
        method!(client.cas(KEY, Some(OLD), NEW), cas(Some(OLD)), swapped()),
        method!(client.scan(KEY, Some(OLD), 0), scan(1), page()),
        method!(client.scan_part(None, KEY, Some(OLD), 3), scan(3), page()),
        method!(
            client.apply(KEY),
            execute(Mutation::Application(KEY)),
            vec![(did(Did::Application(NEW)), shown(NEW))]
        ),
        method!(client.read(KEY), read, vec![(done::Result::Read(NEW), shown(NEW))]),
        method!(store.get(*b"key"), get(false), values()),
        method!(store.get_stale(Cow::from("key")), get(true), values()),
        method!(store.put("key", Cow::from(&b"new"[..])), execute(put_of(KEY, NEW)), unit()),
        method!(store.append("key".to_owned(), NEW), append(), unit()),
        method!(store.delete(KEY), delete(), deleted()),
        method!(store.compare_and_set(KEY, OLD, NEW), cas(Some(OLD)), swapped()),
        method!(store.put_if_absent(KEY, NEW), cas(None), swapped()),
        method!(store.delete_if(KEY, OLD), execute(Mutation::Write(delete_if.into())), swapped()),
        method!(store.write(put_of(KEY, NEW), CallOptions::default()), execute(put_of(KEY, NEW)), written),
        method!(store.page(KEY, Some(OLD), 5, CallOptions::default()), scan(5), page()),
    ]
}

fn cluster_methods(client: &Client) -> Vec<Method<'_>> {
    use ctrler::query::Which::{After, Latest, Num};
    let sender = Identities { cluster: Some(Default::default()), ..Identities::default() };
    let (group, three) = (GroupId(5), ConfigNum(3));
    let plain = |which| ctrler::Query { which: Some(which), ..ctrler::Query::default() };
    let query = |which| Operation::Query(plain(which));
    let waiting = ctrler::Query { stale: true, wait_ms: ATTEMPT_MS / 2, ..plain(After(3)) };
    let of_group = |query| Operation::Query(ctrler::Query { group: 5, sender: Some(sender), ..query });
    let answer = ctrler::Answer {
        config: Some((&Config::empty(2)).into()),
        latest: 4,
        oldest: 2,
        ..Default::default()
    };
    let config = Found { config: Some(Config::empty(2)), latest: ConfigNum(4), oldest: ConfigNum(2) };
    let configs = || vec![(done::Result::Query(answer.clone()), shown(&config))];
    let pasts = || {
        let pasts = [(0, 0, Past::Clear), (2, 0, Past::Left(ConfigNum(2))), (0, 3, Past::Lost(three))];
        let reply = |left, lost| done::Result::Query(ctrler::Answer { left, lost, ..answer.clone() });
        pasts.map(|(left, lost, past)| (reply(left, lost), shown((&config, past)))).to_vec()
    };
    let unpin = || ctrler::change::Change::Unpin(1);
    let change = execute(Mutation::Change(ctrler::Change { change: Some(unpin()) }));
    let reporter = Some(Identities { log_version: 11, ..Identities::default() });
    let report = Operation::Report(ctrler::Report {
        group: 5,
        reached: 3,
        holds: true,
        sender: reporter,
        ..Default::default()
    });
    let (source, by) =
        (TenureId { group, epoch: ConfigNum(1) }, TenureId { group: GroupId(6), epoch: three });
    let handover = Handover { source, by, sender, expected: None };
    let (source, by) = (Some(source.into()), Some(by.into()));
    let confirm =
        shardkv::ConfirmRequest { shard: 2, source, by, sender: Some(sender), ..Default::default() };
    let as_sender = Operation::Query(ctrler::Query { sender: Some(sender), ..plain(Num(3)) });
    vec![
        method!(client.change(unpin()), change, vec![(did(Did::Config(3)), shown(three))]),
        method!(client.query(Which::Latest), query(Latest(true)), configs()),
        method!(client.query(Which::Num(three)), query(Num(3)), configs()),
        method!(client.query(Which::After(three)), query(After(3)), configs()),
        method!(client.query_as(sender, Which::Num(three)), as_sender, configs()),
        method!(client.await_config(three), Operation::Query(waiting), configs()),
        method!(client.next_config(three, (group, sender), true), of_group(waiting), pasts()),
        method!(client.next_config(three, (group, sender), false), of_group(plain(After(3))), pasts()),
        method!(client.report(group, three, true), report, vec![(done::Result::Reported(true), shown(()))]),
        method!(
            client.confirm(ShardId(2), handover),
            Operation::Arrived(confirm),
            vec![(done::Result::Confirmed(true), shown(()))]
        ),
    ]
}

async fn check(servers: &Servers, method: Method<'_>) -> Checked {
    let is_write = matches!(method.request, Operation::Execute(_));
    let is_read_of_store = !is_write && method.name.starts_with("store");
    let unexpected =
        if is_read_of_store { Failure::Permanent(ErrorCode::Rejected) } else { Failure::Unknown };

    let invalid_config = ctrler::Answer { config: Some(ctrler::Config::default()), ..Default::default() };
    let mut cases: Vec<_> = method.results.into_iter().map(|(reply, result)| (reply, Ok(result))).collect();
    cases.extend([
        (done::Result::Query(invalid_config), Err(unexpected)),
        (done::Result::SessionOpened(true), Err(unexpected)),
        (done::Result::Mutation(pb::MutationResult::default()), Err(unexpected)),
    ]);
    if is_write {
        let refused = did(Did::Refused("the value would have 9 bytes; at most 8 are allowed".to_owned()));
        cases.push((refused, Err(Failure::Permanent(ErrorCode::ValueTooLarge))));
    }
    for (reply, expected) in cases {
        let act = done(reply.clone());
        servers.script(move |seen| if seen.opens().is_some() { serve(seen) } else { act.clone() });
        in_case(&reply, same("the result", (method.call)().await, expected))?;
        let request = servers.take().requests.pop().and_then(|seen| match seen.request.operation? {
            Operation::Execute(sent) => Some(execute(sent.mutation?.operation?)),
            operation => Some(operation),
        });
        same("the request", request.as_ref(), Some(&method.request))?;
    }
    Ok(())
}

/// Each method sends its arguments, returns the result in the reply, and treats a reply of another kind as an error.
pub(super) async fn encodes_requests_and_decodes_results(drill: Drill) -> Checked {
    let servers = drill.servers(2).await;
    let (client, store) = (servers.client_with(servers.options(2)), servers.store(2));
    for method in key_methods(&client, &store).into_iter().chain(cluster_methods(&client)) {
        in_case(method.name, check(&servers, method).await)?;
    }
    same("the parts of one group", client.parts().await.result(), Ok(vec![None]))?;
    same(
        "the config of one group",
        client.config().await.result(),
        Err(Failure::Permanent(ErrorCode::Rejected)),
    )
}

/// Requests carry the client's trace, or the span of their call.
pub(super) async fn passes_traces_on(mut drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let trace = TraceId::drawn(drill.draw.clone());
    let parent = TraceParent::parse(&format!("00-{trace}-{:016x}-01", drill.draw.bits() | 1));
    let parent = parent.ok_or("a trace parent does not parse")?;
    let store = Store::from(servers.client_with(servers.options(1)).traced(trace));
    same("the first write", store.put(KEY, NEW).await.result(), Ok(()))?;
    let options = CallOptions { parent: Some(parent), ..CallOptions::default() };
    same("a write", store.write(put_of(KEY, NEW), options).await.result(), Ok(Written::Done))?;
    same("a read", store.read(KEY, false, options).await.result(), Ok(Some(KEY)))?;
    same("a scan", store.page(KEY, None, 1, options).await.result(), Ok(Page::default()))?;
    let traces: Vec<_> = servers.take().requests.iter().map(|seen| seen.trace).collect();
    let (trace, parent) = (Some(TraceContext::from(trace)), Some(TraceContext::from(parent)));
    same("the traces", traces, vec![trace, trace, parent, parent, parent])
}
