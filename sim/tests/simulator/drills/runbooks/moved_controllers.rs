//! Runbooks in which groups must tell the clients of their own controllers at an old address from those of a copy.

use eraft_base::mutants::{MutantId, Mutants};
use eraft_base::types::NodeId;
use eraft_client::Client;
use eraft_node::replica::Service;
use eraft_node::service::recovery::force_new_group;

use super::expect::Succeeds as _;
use super::group::Group;
use super::sandbox::{Sandbox, expect_contents};
use super::sharded::Sharded;
use crate::drills::rig::Machine;
use crate::drills::{Checked, mentions, sleep_ms};

const RECOVERED_NAME: &str = "sandbox~2";

/// Longer than a poll for the controllers' members, and the pause after a failed one.
const POLLS_MS: u64 = 15_000;

/// A cluster of one group, in which `key` has the value `old`.
async fn cluster(sandbox: &Sandbox) -> Checked<Sharded<'_>> {
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.add_groups(&[100]).await?;
    put(&cluster.connection.client(None), "old").await?;
    sleep_ms(POLLS_MS).await;
    Ok(cluster)
}

async fn put(client: &Client, value: &'static str) -> Checked {
    client.put("key".into(), value.into()).await.into_result().map(drop)
}

async fn expect_value(cluster: &Sharded<'_>, value: &'static str) -> Checked {
    expect_contents("the cluster", &cluster.connection, &[("key".into(), value.into())].into()).await
}

/// Force-recovers the controller at a new address, and restarts the group with that address.
async fn recover_controller(sandbox: &Sandbox, cluster: &mut Sharded<'_>) -> Checked {
    cluster.ctrlers.stop(1).await;
    let disk = cluster.ctrlers.node(1).disk.borrow().clone();
    force_new_group(&disk, RECOVERED_NAME, &sandbox.env()).await.succeeds("the recovery")?;
    cluster.ctrlers.node(1).recovered_as.set(Some(RECOVERED_NAME));
    cluster.ctrlers.move_node(1).await;
    cluster.reconnect().await?;
    let group = cluster.groups.get_mut(&100).expect("it was added");
    group.ctrlers = [(NodeId(1), cluster.ctrlers.node(1).machine.address)].into();
    // The second restart must not erase what the first one has remembered.
    for _ in 0..2 {
        group.stop(1).await;
        group.start(1);
        sleep_ms(POLLS_MS).await;
    }
    Ok(())
}

/// Starts a copy of the controller on `machine`, and returns it with a client that has its config.
async fn start_copy<'a>(
    sandbox: &'a Sandbox,
    cluster: &Sharded<'_>,
    machine: Machine,
) -> Checked<(Group<'a>, Client)> {
    let mut copy = Group::new(sandbox, Service::Ctrler, 1, 0);
    copy.place(1, machine, cluster.ctrlers.copy_disk(1).await?);
    copy.node(1).recovered_as.set(cluster.ctrlers.node(1).recovered_as.get());
    // A copy starts only while its original is down.
    cluster.ctrlers.stop(1).await;
    copy.start_all().await?;
    cluster.ctrlers.start(1);
    sleep_ms(POLLS_MS).await;
    let client = sandbox.connect_sharded(&copy.address(1))?.client(None);
    client.config().await.into_result().succeeds("the config of the copy")?;
    Ok((copy, client))
}

/// Regression: such a client was taken for that of a copy.
pub(super) async fn stale_client(sandbox: &Sandbox) -> Checked {
    let mut cluster = cluster(sandbox).await?;
    let stale = cluster.connection.client(None);
    put(&stale, "old").await?;
    recover_controller(sandbox, &mut cluster).await?;
    // The new owner has never known the old address.
    cluster.add_groups(&[101]).await?;
    cluster.migrate(cluster.config().await?.shard_of(b"key").0, &[101]).await?;
    put(&stale, "new").await?;
    expect_value(&cluster, "new").await
}

pub(super) async fn copy_at_former_address(sandbox: &Sandbox) -> Checked {
    let mut cluster = cluster(sandbox).await?;
    let former = cluster.ctrlers.node(1).machine;
    recover_controller(sandbox, &mut cluster).await?;
    let (_copy, client) = start_copy(sandbox, &cluster, former).await?;
    let refusal = put(&client, "new").await.err().unwrap_or_default();
    mentions("the refusal", &refusal, "controllers have left", true)?;
    expect_value(&cluster, "old").await
}

pub(super) async fn stopped_copy(sandbox: &Sandbox) -> Checked {
    let mut cluster = cluster(sandbox).await?;
    recover_controller(sandbox, &mut cluster).await?;
    let (copy, client) = start_copy(sandbox, &cluster, sandbox.machine()).await?;
    copy.stop(1).await;
    let refusal = put(&client, "new").await.err().unwrap_or_default();
    mentions("the refusal", &refusal, "eraft data clone", true)?;

    // The group cannot check the hash while its controller is down. A scan with an old config asks the group for a newer one.
    cluster.ctrlers.stop(1).await;
    sleep_ms(3 * POLLS_MS).await;
    client.scan("".into(), None, 1).await.into_result().succeeds("a scan while the controller is down")?;
    cluster.ctrlers.start(1);
    sleep_ms(POLLS_MS).await;
    let refusal = put(&client, "new").await.err().unwrap_or_default();
    mentions("the refusal after an outage of the controller", &refusal, "eraft data clone", true)?;
    expect_value(&cluster, "old").await
}

#[test]
fn stale_client_drill_catches_a_node_that_forgets_the_old_address() {
    let mutants = Mutants::with(MutantId::CopiesFormerControllersForgotten);
    let result = crate::drills::harness::run(0, mutants, &|lab| super::start(lab, stale_client));
    assert!(result.as_ref().is_err_and(|why| why.contains("eraft data clone")), "{result:?}");
}
