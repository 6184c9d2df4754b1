//! The runbook for the addresses that operators type, and for the discovery of a cluster from any of its nodes.

use std::time::Duration;

use eraft_client::{Addresses, Endpoints, ErrorCode, Topology, members};
use eraft_ops::Cluster;
use eraft_ops::ErrorKind::InvalidInput;
use futures_util::future::join;
use madsim::time::{Instant, timeout};
use tonic::Code;

use super::expect::{Fails as _, Succeeds as _};
use super::group::Group;
use super::sandbox::Sandbox;
use super::sharded::Sharded;
use super::stub::Stub;
use crate::drills::rig::Behavior;
use crate::drills::{Checked, contains, ensure, same, sleep_ms};

const TIMEOUT: Duration = Duration::from_secs(3);
/// Discovery may end this much before or after its timeout, because it pauses between rounds.
const TOLERANCE: Duration = Duration::from_millis(250);

/// Returns one of the usual spellings of an endpoint without TLS.
fn spelled(sandbox: &Sandbox, address: impl ToString) -> String {
    let scheme = sandbox.pick(&["", " ", "http://", "HTTP://", "grpc://", "tcp://"]);
    format!("{scheme}{}{}", address.to_string(), sandbox.pick(&["", "/", " ", ","]))
}

/// Discovers the cluster at `addresses` in one round. An error consists of its code and whether it is retryable.
async fn discover(sandbox: &Sandbox, addresses: &[String]) -> Checked<Result<Topology, (ErrorCode, bool)>> {
    let endpoints = Endpoints::parse(addresses.iter().map(|address| spelled(sandbox, address)));
    let endpoints = endpoints.succeeds("parsing endpoints")?;
    same("TLS for plaintext endpoints", endpoints.requires_tls(), false)?;
    let found = endpoints.discover_once(&sandbox.env(), TIMEOUT).await;
    Ok(found.map_err(|error| (error.code(), error.is_retryable())))
}

/// Discovery with retries must fail after `expected`, with a message that contains `subject`.
async fn expect_failure(sandbox: &Sandbox, address: &str, expected: Duration, subject: &str) -> Checked {
    let (addresses, env, begun) = (list(&[address.to_owned()])?, sandbox.env(), Instant::now());
    let found = timeout(2 * TIMEOUT, eraft_client::discover(&addresses, &env, TIMEOUT)).await;
    let error =
        found.succeeds("discovery")?.err().ok_or_else(|| format!("a cluster was found at {address}"))?;
    ensure(begun.elapsed().abs_diff(expected) < TOLERANCE, || {
        format!("discovery failed after {:?} instead of {expected:?}: {error}", begun.elapsed())
    })?;
    contains("the error", error.message(), subject)
}

fn list(addresses: &[String]) -> Checked<Addresses> {
    Addresses::new(addresses.to_vec()).succeeds("an address list")
}

pub(super) async fn run(sandbox: &Sandbox) -> Checked {
    parsing()?;
    let group = Group::kv(sandbox, 3, 0);
    let (all, one) = (group.addresses(), [group.address(sandbox.between(1, 3))]);
    let single = Ok(Topology::Single(list(&all)?));
    same("stopped nodes", discover(sandbox, &all[1..]).await?, Err((ErrorCode::Unavailable, true)))?;
    expect_failure(sandbox, &one[0], TIMEOUT, &one[0]).await?;

    // A node that waits for its group knows no members, so the endpoints stand in for them.
    let (endpoints, env) = (all.join(",").parse::<Endpoints>().succeeds("parsing endpoints")?, sandbox.env());
    let start = async {
        sleep_ms(sandbox.between(200, 1_000)).await;
        group.start(1);
    };
    let found = join(endpoints.discover(&env, TIMEOUT), start).await.0.succeeds("waiting for a node")?;
    same("a node that starts late", &Ok(found), &single)?;
    group.start(2);
    group.start(3);
    group.elected().await?;
    same("one member", &discover(sandbox, &one).await?, &single)?;
    let resolved = members(&list(&[&all[..], &["unknown.invalid:1".to_owned()]].concat())?, &env.link).await;
    same(
        "resolved members",
        resolved
            .map(|nodes| nodes.iter().map(|(id, address)| (id.0, address.to_string())).collect::<Vec<_>>()),
        Ok((1..).zip(all.clone()).collect()),
    )?;

    // A forwarded port replaces the advertised address only if that leads to another process.
    let balancer =
        Stub { status: Some(group.status(1).await?), behavior: Behavior::Hang }.start(sandbox).await;
    group.set_condition(1, move |status| status.members[0].address = balancer.to_string());
    let advertised = list(&[balancer.to_string(), group.address(2), group.address(3)])?;
    same("a forwarded port", discover(sandbox, &all[..1]).await?, Ok(Topology::Single(advertised)))?;
    let unreachable = sandbox.machine().address;
    group.set_condition(1, move |status| status.members[0].address = unreachable.to_string());
    same("an unreachable advertised address", &discover(sandbox, &all[..1]).await?, &single)?;

    let gateway = Stub { status: None, behavior: Behavior::Fail(Code::Unimplemented) }.start(sandbox).await;
    same("a gateway", discover(sandbox, &[gateway.to_string()]).await?, Err((ErrorCode::NotANode, false)))?;

    expect_failure(sandbox, &gateway.to_string(), Duration::ZERO, "gateway").await?;
    let silent = Stub { status: None, behavior: Behavior::Hang }.start(sandbox).await.to_string();
    expect_failure(sandbox, &silent, TIMEOUT, &silent).await?;

    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.add_groups(&[100]).await?;
    let (ctrlers, shard) = (cluster.ctrlers.addresses(), cluster.groups[&100].addresses());
    let sharded = Ok(Topology::Sharded(list(&ctrlers)?));
    same("a controller", &discover(sandbox, &ctrlers).await?, &sharded)?;
    same("a shard node", &discover(sandbox, &shard).await?, &sharded)?;
    cluster.groups[&100].set_condition(1, |status| status.ctrlers.clear());
    same(
        "a shard node of an earlier version",
        discover(sandbox, &shard).await?,
        Err((ErrorCode::NotANode, false)),
    )
}

/// None of these addresses is contacted.
fn parsing() -> Checked {
    let many = |count: u16| (1..=count).map(|port| format!("db:{port}")).collect::<Vec<_>>().join(",");
    let parse = |text: &str| text.parse::<Endpoints>();
    for (text, other, requires_tls) in [
        ("http://db", "db:80", false),
        ("https://db/", "grpcs://db:443", true),
        ("https://a,https://b,c:1", "grpcs://a:443,b:443,c:1", true),
        ("[::1]:5001, tcp://[::1]:5001", "[::1]:5001", false),
        (&many(256), &format!("{},db:1", many(256)), false),
    ] {
        let endpoints = parse(text).succeeds(text)?;
        same(text, (endpoints.requires_tls(), endpoints), (requires_tls, parse(other).succeeds(other)?))?;
    }
    let noisy = "\u{1b}[2J\n".repeat(100);
    for text in ["", " , ", "db", "db:0", "ftp://db:1", "http://db:1/path", "[db]:1", &many(257), &noisy] {
        let error = parse(text).err().ok_or_else(|| format!("the endpoint {text:?} is accepted"))?;
        same(text, error.code(), ErrorCode::InvalidAddress)?;
        let message = error.message();
        ensure(message.len() < 500 && !message.contains(char::is_control), || {
            format!("an error message is not one short line: {message:?}")
        })?;
    }
    for (text, normalized) in
        [("2=b:1, 1 = a:1", "a:1,b:1"), ("4=b:1,1=a:1", "1=a:1,4=b:1"), (&many(15), &many(15))]
    {
        same(text, &text.parse::<Cluster>().succeeds(text)?.to_string()[..], normalized)?;
    }
    for text in ["", "a:1,a:1", "1=a:1,b:1", "0=a:1", "x=a:1", "1=a:1,1=b:1", "1=a:1,2=a:1", &many(16)] {
        text.parse::<Cluster>().fails(&format!("--cluster {text:?}"), InvalidInput)?;
    }
    Ok(())
}
