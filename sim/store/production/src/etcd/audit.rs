//! The end of a run: every member must work again, and then the whole record is checked.

use std::time::Duration;

use eraft_etcd::proto::pb;
use eraft_etcd::proto::pb::lease_client::LeaseClient;
use eraft_etcd::proto::pb::maintenance_client::MaintenanceClient;
use eraft_etcd::proto::pb::request_op::Request;
use eraft_testbed::{Error, NodeId};
use tokio::time::sleep;

use super::client::{Client, Refusal};
use super::operations::{key, read_everything};
use super::{Violation, leases, locks, now, replay, watches};

const POLL: Duration = Duration::from_millis(100);

pub async fn run(client: &Client) -> Result<(), Violation> {
    sleep(POLL).await;
    while client.busy.get() > 0 {
        sleep(POLL).await;
    }
    await_expiries(client).await?;
    // These requests leave the oracles something to check even if all earlier ones have failed.
    for &member in &client.members {
        let put = pb::PutRequest { key: key(member), value: "last".into(), ..Default::default() };
        required(member, "Put", client.send(member, Request::RequestPut(put)).await)?;
    }
    let (revision, mut hashes) = (client.record.borrow().latest, Vec::new());
    for &member in &client.members {
        required(member, "Range", client.send(member, read_everything()).await)?;
        let hash =
            async |channel| MaintenanceClient::new(channel).hash_kv(pb::HashKvRequest { revision }).await;
        hashes.push(client.call(member, hash).await.map(|hash| hash.map(|hash| hash.into_inner().hash)));
    }
    await_witness(client).await?;

    let record = client.record.borrow();
    replay::check(&record)?;
    watches::check(&record)?;
    leases::check(&record)?;
    locks::check(&record)?;
    if let Some(kv) = record.history.state(record.history.last()).values().find(|kv| kv.lease != 0) {
        return Err(("lease", format!("a key has outlived its lease: {kv:?}")));
    }
    let hashes = client.members.iter().zip(hashes).map(|(member, hash)| required(*member, "HashKV", hash));
    let hashes = hashes.collect::<Result<Vec<_>, _>>()?;
    if hashes.iter().any(|hash| *hash != hashes[0]) {
        return Err(("revisions", format!("the members' hashes of revision {revision} differ: {hashes:?}")));
    }
    Ok(())
}

fn required<T>(
    member: NodeId,
    call: &str,
    result: Result<Result<T, Refusal>, Error>,
) -> Result<T, Violation> {
    let result = result.map_err(|error| error.to_string()).and_then(|it| it.map_err(|it| format!("{it:?}")));
    result.map_err(|reason| ("recovery", format!("{call} fails at n{member} after the faults: {reason}")))
}

/// No lease is renewed any more, so all must end.
async fn await_expiries(client: &Client) -> Result<(), Violation> {
    let (member, deadline) = (client.members[0], now() + 2 * leases::TTL);
    loop {
        let list = async |channel| LeaseClient::new(channel).lease_leases(pb::LeaseLeasesRequest {}).await;
        let left = required(member, "LeaseLeases", client.call(member, list).await)?.into_inner().leases;
        if left.is_empty() {
            return Ok(());
        } else if now() > deadline {
            return Err(("lease", format!("abandoned leases do not end after the faults: {left:?}")));
        }
        sleep(3 * POLL).await;
    }
}

async fn await_witness(client: &Client) -> Result<(), Violation> {
    let deadline = now() + 3 * Duration::from_millis(watches::WITNESS_STREAM_MS);
    loop {
        let (seen, latest) = (client.record.borrow().history.last(), client.record.borrow().latest);
        if seen >= latest {
            return Ok(());
        } else if now() > deadline {
            return Err((
                "watch",
                format!("a watch of all keys stays at revision {seen} of {latest} after the faults"),
            ));
        }
        sleep(POLL).await;
    }
}
