//! The runbook for slow disks: a slow leader hands over and stays a follower, and no leader changes without that reason.

use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_ops::Connection;
use eraft_ops::ErrorKind::Refused;
use eraft_ops::inspect::Severity::Warning;
use eraft_ops::members::{drain, transfer_leadership, undrain};
use madsim::time::Instant;

use super::expect::{Fails as _, Succeeds as _, findings};
use super::group::Group;
use super::sandbox::Sandbox;
use crate::drills::{Checked, ensure, same, sleep_ms};

/// The default range of election timeouts ends here. One split vote doubles the time of a failover.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(600);

/// Starts a group whose operator waits for a minute.
async fn start(group: &Group<'_>) -> Checked<Connection> {
    let mut connection = group.start_all().await?;
    connection.timeout = Duration::from_secs(60);
    Ok(connection)
}

/// Keeps writing for `seconds`.
async fn write_for(sandbox: &Sandbox, connection: &Connection, seconds: u64) -> Checked {
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(seconds) {
        sandbox.write(connection, [0], 8).await?;
        sleep_ms(200).await;
    }
    Ok(())
}

pub(super) async fn one_slow_disk(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 5, 0);
    let connection = start(&group).await?;
    // The member with the lowest ID has the first turn in a fast failover.
    transfer_leadership(&connection, NodeId(1)).await.succeeds("a transfer to a healthy member")?;
    group.node(1).set_latency_ms(sandbox.pick(&[55, 55, 100, 1_200]));
    write_for(sandbox, &connection, 8).await?;
    let is_replaced = async |when: &str| {
        let leader = group.elected().await?;
        ensure(leader != 1, || format!("the slow n1 leads {when}")).map(|()| leader)
    };
    let mut leader = is_replaced("after eight seconds").await?;
    let inspection = findings(&connection, "one slow disk", &[("slow_disk", Warning)]).await?;
    let what = &inspection.verdict.findings[0].what;
    ensure(what.starts_with("the disk of n1 is slow"), || format!("inspect says: {what}"))?;
    transfer_leadership(&connection, NodeId(1)).await.fails("a transfer to the slow member", Refused)?;

    drain(&connection, NodeId(leader)).await.succeeds("a drain")?;
    undrain(&connection, NodeId(leader)).await.succeeds("the end of a drain")?;
    leader = is_replaced("after a drain").await?;
    for _ in 0..3 {
        write_for(sandbox, &connection, 3).await?;
        group.network.isolate(&[leader]);
        let successor = is_replaced("after a partition").await?;
        group.network.isolate(&[]);
        write_for(sandbox, &connection, 3).await?;
        group.stop(successor).await;
        leader = is_replaced("after a crash").await?;
        group.start(successor);
    }

    group.node(1).set_latency_ms(0);
    write_for(sandbox, &connection, 6).await?;
    same("a transfer to the repaired member", transfer_leadership(&connection, NodeId(1)).await, Ok(true))
}

pub(super) async fn hiccups(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 3, 0);
    let connection = start(&group).await?;
    let leader = group.elected().await?;
    let term = group.core(leader).term;
    let client = connection.client(None);
    for latency_ms in [0, 1_500, 0, 0, 0, 1_500].repeat(2).into_iter().chain([0]) {
        group.node(leader).set_latency_ms(latency_ms);
        client.put("key".into(), "value".into()).await.into_result().succeeds("a put")?;
        group.node(leader).set_latency_ms(0);
        write_for(sandbox, &connection, 2).await?;
    }
    same("the term after the hiccups", group.core(leader).term, term)
}

pub(super) async fn all_disks_slow(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 3, 0);
    let connection = start(&group).await?;
    let (leader, followers) = group.roles().await?;
    let term = group.core(leader).term;
    let set_all = |latency_ms| (1..=3).for_each(|id| group.node(id).set_latency_ms(latency_ms));
    // The leader's disk is slower than the others by more than seven election timeouts, but only twice as slow.
    set_all(5_000);
    group.node(leader).set_latency_ms(10_000);
    write_for(sandbox, &connection, 40).await?;
    same("the term while all disks are slow", group.core(leader).term, term)?;
    findings(&connection, "three slow disks", &[("slow_disk", Warning); 3]).await?;
    // A write of the leader that outlasted the recovery of the others would be a stall of its disk alone.
    sleep_ms(20_000).await;
    set_all(0);
    write_for(sandbox, &connection, 10).await?;
    same("the term after all disks have recovered", group.core(leader).term, term)?;

    // A voter that is slower than the candidate makes the timeouts grow.
    group.node(followers[0]).set_latency_ms(3_000);
    group.stop(leader).await;
    group.elected().await?;
    set_all(0);
    group.start(leader);
    write_for(sandbox, &connection, 10).await?;
    group.network.isolate(&[group.elected().await?]);
    let started = Instant::now();
    group.elected().await?;
    let took = started.elapsed();
    ensure(took < 3 * ELECTION_TIMEOUT_MAX, || format!("a failover after the slow period took {took:?}"))
}
