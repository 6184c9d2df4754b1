//! The runbook for deleting keys by prefix, through the Rust client and through a gateway.

use std::time::Duration;

use bytes::Bytes;
use eraft_base::limits::{Limit, Lowered};
use eraft_base::mutants::{MutantId, Mutants};
use eraft_base::types::NodeId;
use eraft_client::{Client, ClientOptions, Store};
use eraft_ops::rpc::dial;
use eraft_proto::api::DeletePrefixRequest;
use eraft_proto::api::prefixes_client::PrefixesClient;

use super::Pairs;
use super::disturbances::{disturbed, replicated};
use super::expect::Succeeds as _;
use super::sandbox::{Sandbox, contents, expect_contents};
use super::sharded::Sharded;
use crate::drills::{Checked, ensure, same, sleep_ms};

const PREFIX: Bytes = Bytes::from_static(b"key-1");
/// The number of keys with the prefix.
const MATCHES: u64 = 100;
/// No fault lasts for this many failed requests.
const FAILURES_MAX: u32 = 100;

/// Writes the keys with the prefix and their neighbors. Returns the neighbors.
async fn fill(sandbox: &Sandbox, cluster: &Sharded<'_>) -> Checked<Pairs> {
    let mut others = sandbox.write(&cluster.connection, 90..210, 8).await?;
    others.retain(|key, _| !key.starts_with(&PREFIX));
    Ok(others)
}

/// A client whose timeout is shorter than some faults.
fn store(sandbox: &Sandbox, cluster: &Sharded<'_>, mutants: Mutants) -> Store {
    let mut options = ClientOptions::new([(NodeId(1), cluster.ctrlers.node(1).machine.address)].into());
    options.deadline_ms = 1_000;
    options.mutants = mutants;
    Client::sharded(options, sandbox.env(), None).into()
}

/// Returns the number of keys that the successful batches report.
async fn delete_with_client(store: &Store, is_dry_run: bool) -> Checked<u64> {
    let deletion = store.delete_prefix(PREFIX);
    let mut deletion = if is_dry_run { deletion.dry_run() } else { deletion };
    let (mut total, mut failures) = (0, 0);
    loop {
        match deletion.next_batch().await {
            Ok(Some(keys)) => total += keys,
            Ok(None) => return Ok(total),
            Err(error) if failures == FAILURES_MAX => return Err(format!("a batch keeps failing: {error}")),
            Err(_) => failures += 1,
        }
        sleep_ms(20).await;
    }
}

/// Like [`delete_with_client`]. Each request goes to a random node.
async fn delete_with_gateways(sandbox: &Sandbox, cluster: &Sharded<'_>, dry_run: bool) -> Checked<u64> {
    let mut request = DeletePrefixRequest { prefix: PREFIX, dry_run, ..DeletePrefixRequest::default() };
    let (mut total, mut failures) = (0, 0);
    loop {
        let address = cluster.groups[&sandbox.pick(&[100, 101])].node(sandbox.between(1, 3)).machine.address;
        let call = async {
            PrefixesClient::new(dial(address, &sandbox.env()).await?).delete_prefix(request.clone()).await
        };
        match madsim::time::timeout(Duration::from_secs(2), call).await {
            Ok(Ok(response)) => {
                let batch = response.into_inner();
                total += batch.keys;
                if batch.cursor.is_empty() {
                    return Ok(total);
                }
                request.cursor = batch.cursor;
            }
            failed if failures == FAILURES_MAX => return Err(format!("a request keeps failing: {failed:?}")),
            _ => failures += 1,
        }
        sleep_ms(20).await;
    }
}

pub(super) async fn under_faults(sandbox: &Sandbox) -> Checked {
    let batch_keys = sandbox.pick(&[1, 7, 70]);
    let _lowered = Lowered::new(|limit| (limit == Limit::ScanPage).then_some(batch_keys));
    let cluster = replicated(sandbox, &[100, 101]).await?;
    let store = store(sandbox, &cluster, Mutants::default());
    for uses_gateways in [false, true] {
        let delete = async |is_dry_run| match uses_gateways {
            true => delete_with_gateways(sandbox, &cluster, is_dry_run).await,
            false => delete_with_client(&store, is_dry_run).await,
        };
        let others = fill(sandbox, &cluster).await?;
        let before = contents(&cluster.connection).await?;
        same("the count of a dry run", disturbed(sandbox, &cluster, delete(true)).await?, MATCHES)?;
        expect_contents("after a dry run", &cluster.connection, &before).await?;
        let deleted = disturbed(sandbox, &cluster, delete(false)).await?;
        ensure(deleted <= MATCHES, || format!("{deleted} of {MATCHES} keys were counted as deleted"))?;
        expect_contents("after the deletion", &cluster.connection, &others).await?;
        same("the count of a repeated deletion", delete(false).await?, 0)?;
    }
    Ok(())
}

/// The group stops after the scan of a batch, as soon as the batch has opened a session.
pub(super) async fn after_failure(sandbox: &Sandbox) -> Checked {
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.add_groups(&[100]).await?;
    let mutant = Mutants::with(MutantId::ClientDeletionSkipsFailedBatch);
    for (mutants, is_complete) in [(Mutants::default(), true), (mutant, false)] {
        let others = fill(sandbox, &cluster).await?;
        let group = &cluster.groups[&100];
        let mut deletion = store(sandbox, &cluster, mutants).delete_prefix(PREFIX);
        let entries = group.core(1).last.index;
        let crash = async {
            while group.core(1).last.index == entries {
                sleep_ms(1).await;
            }
            group.stop(1).await;
        };
        let (interrupted, ()) = futures_util::future::join(deletion.next_batch(), crash).await;
        ensure(interrupted.is_err(), || {
            format!("the batch ended with {interrupted:?} although its group was down")
        })?;
        group.start(1);
        cluster.settle().await?;
        deletion.run().await.succeeds("the rest of the deletion")?;
        same(
            "whether only the other keys remain",
            contents(&cluster.connection).await? == others,
            is_complete,
        )?;
    }
    Ok(())
}

/// Cancels a batch after each possible number of milliseconds.
pub(super) async fn cancelled(sandbox: &Sandbox) -> Checked {
    const KEYS: u64 = 16;
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.add_groups(&[100]).await?;
    let mutant = Mutants::with(MutantId::ClientDeletionIgnoresUnanswered);
    for (mutants, is_truthful) in [(Mutants::default(), true), (mutant, false)] {
        let store = store(sandbox, &cluster, mutants);
        let mut has_bounds = true;
        let mut gone = KEYS;
        for delay_ms in 0.. {
            if gone > 0 {
                sandbox.write(&cluster.connection, 100..100 + KEYS, 8).await?;
            }
            let mut deletion = store.delete_prefix(PREFIX);
            let batch = madsim::time::timeout(Duration::from_millis(delay_ms), deletion.next_batch()).await;
            // The requests that were sent take effect meanwhile.
            sleep_ms(200).await;
            gone = KEYS - contents(&cluster.connection).await?.len() as u64;
            let counts = deletion.counts();
            has_bounds &= (counts.deleted..=counts.deleted + counts.unknown).contains(&gone);
            if let Ok(batch) = batch {
                batch.succeeds("the last batch")?;
                same("the counts of a complete batch", (counts.deleted, counts.unknown), (KEYS, 0))?;
                break;
            }
        }
        same("whether the counts cover the missing keys", has_bounds, is_truthful)?;
    }
    Ok(())
}
