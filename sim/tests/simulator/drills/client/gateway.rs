//! Drills of a gateway's limits and errors.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use eraft_client::internal::*;
use eraft_client::{Client, ErrorCode};
use eraft_env::caller::{Caller, Party};
use eraft_node::service::RateLimiter;
use eraft_node::service::gateway::grpc::KeyValueService;
use eraft_node::service::gateway::{
    Admitted, Change, Class, ETag, Gateway, GatewayOptions, Problem, Tags, WAIT_MAX, Waited, Write,
};
use eraft_proto::api::WatchPrefixRequest;
use eraft_proto::api::coordination_server::Coordination as _;
use eraft_proto::kv::RefusedReason::{RefusedForbidden, RefusedFull};
use tonic::{Code, Status};

use super::replies::{Act, FORBIDDEN, refuse, serve};
use super::{DEADLINE_MS, Drill, after};
use crate::drills::{Checked, ms, same};

const KEY: Bytes = Bytes::from_static(b"k");

fn problem<T>(result: Result<T, Problem>) -> Option<(Class, ErrorCode)> {
    result.err().map(|problem| (problem.class, problem.code))
}

/// A gateway admits requests, watches and bytes exactly up to its limits, and classifies its errors.
pub(super) async fn enforces_limits(drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let mut options = GatewayOptions::default();
    (options.requests_max, options.watches_max) = (2, 1);
    (options.value_bytes_max, options.write_bytes_max) = (8, 10);
    let client = || Client::forwarding(servers.options(1), servers.env.clone(), false, None);
    let gateway = Gateway::new(client(), options.clone(), None);
    let admit_at = |gateway: &Gateway, caller| gateway.admit("get", caller, after(DEADLINE_MS));
    let admit =
        || -> Checked<Admitted> { admit_at(&gateway, Caller::internal()).map_err(|it| it.to_string()) };
    let overloaded = Some((Class::Overloaded, ErrorCode::Overloaded));
    let invalid = Some((Class::Invalid, ErrorCode::InvalidRequest));

    let (mut first, mut second) = (admit()?, admit()?);
    same("a request above the limit", problem(admit_at(&gateway, Caller::internal())), overloaded)?;
    same("a growing value", [first.reserve(3), first.reserve(8), second.reserve(2)].map(problem), [None; 3])?;
    same("a byte above the limit of all writes", problem(second.reserve(3)), overloaded)?;
    same("too large a value", problem(first.reserve(9)), Some((Class::TooLarge, ErrorCode::ValueTooLarge)))?;
    drop((first, second));
    let watch = admit()?.watch(KEY);
    same("a watch above the limit", problem(admit()?.watch(KEY)), overloaded)?;
    let service = KeyValueService::new(gateway.clone());
    let prefix_watch = service.watch_prefix(tonic::Request::new(WatchPrefixRequest::default())).await;
    same(
        "a prefix watch above the limit",
        prefix_watch.err().map(|it| it.code()),
        Some(Code::ResourceExhausted),
    )?;
    same("the first watch", problem(watch), None)?;

    let tag = ETag::of(&KEY);
    same(
        "a wait for any value",
        admit()?.wait(KEY, Some(Tags::Any), ms(10)).await,
        Ok(Waited::Unchanged(Some(tag))),
    )?;
    same("too long a wait", problem(admit()?.wait(KEY, None, WAIT_MAX + ms(1)).await), invalid)?;
    for (count, expected) in [(64, None), (65, invalid)] {
        let write =
            Write { if_match: Some(Tags::OneOf(vec![tag; count])), ..Write::new(KEY, Change::Delete) };
        same(&format!("a write with {count} ETags"), problem(admit()?.write(write).await), expected)?;
    }
    let quota = "the group takes only deletes: its keys and values have reached the --quota of 1";
    let failures = [
        (refuse(RefusedForbidden, FORBIDDEN), (Class::Unavailable, ErrorCode::PermissionDenied)),
        (refuse(RefusedFull, quota), (Class::Full, ErrorCode::QuotaExceeded)),
    ];
    for (act, expected) in failures {
        servers.script(move |seen| if seen.is_get() { act.clone() } else { Act::Hold });
        same(
            "a wait whose read fails",
            problem(admit()?.wait(KEY, None, Duration::ZERO).await),
            Some(expected),
        )?;
    }
    servers.script(serve);

    let (name, id) = ("nobody".to_owned(), "nobody".to_owned());
    let nobody =
        Caller::new(Party { name, id, roles: Vec::new(), nodes: None, has_tls: true, refusals: None });
    let code = admit_at(&gateway, nobody).err().map(|problem| (problem.code, Status::from(problem).code()));
    same("a caller without a role", code, Some((ErrorCode::PermissionDenied, Code::PermissionDenied)))?;
    let limited = Gateway::new(client(), options, Some(Arc::new(RateLimiter::new(NonZeroU32::MIN))));
    let results = [(); 2].map(|()| problem(admit_at(&limited, Caller::trusted(servers.socket(0)))));
    same(
        "two requests at a rate limit of one",
        results,
        [None, Some((Class::Overloaded, ErrorCode::RateLimited))],
    )
}
