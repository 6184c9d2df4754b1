//! The runbook for spreading the leaders after a rolling restart. Node N of every group stands for machine N.

use futures_util::future::join;

use eraft_base::types::NodeId;
use eraft_ops::members::transfer_leadership;
use eraft_ops::rebalance::LeaderPlan;
use eraft_ops::status::gather;
use eraft_ops::{Connection, Reporter};

use super::disturbances::{disturbed, replicated};
use super::expect::{Messages, Succeeds as _};
use super::group::Group;
use super::sandbox::{Sandbox, expect_contents};
use super::sharded::Sharded;
use crate::drills::{Checked, ensure, same, sleep_ms};

const GROUPS: [u64; 3] = [100, 101, 102];

async fn plan(connection: &Connection) -> LeaderPlan {
    LeaderPlan::with_machines(&gather(connection).await, |node| format!("{} {}", node.service, node.id))
}

/// Makes machine 1 lead all groups, and waits until the leaders have heard from their followers.
async fn skew(cluster: &Sharded<'_>) -> Checked {
    for group in cluster.groups.values() {
        group.elected().await?;
        transfer_leadership(&group.connect()?, NodeId(1)).await.succeeds("a transfer")?;
    }
    sleep_ms(500).await;
    Ok(())
}

/// Applies a plan, and returns the sorted machines of the leaders afterwards.
async fn rebalance(cluster: &Sharded<'_>) -> Checked<Vec<u64>> {
    let connection = &cluster.connection;
    plan(connection).await.apply(connection, &Reporter::default()).await.succeeds("spreading the leaders")?;
    let mut leaders = Vec::new();
    for group in cluster.groups.values() {
        leaders.push(group.elected().await?);
    }
    leaders.sort_unstable();
    same("the transfers of a second plan", plan(connection).await.transfers.len(), 0)?;
    Ok(leaders)
}

pub(super) async fn under_faults(sandbox: &Sandbox) -> Checked {
    let cluster = replicated(sandbox, &GROUPS).await?;
    let mut connection = cluster.connection.clone();
    connection.timeout *= 4;

    // A drained machine gets no leadership.
    skew(&cluster).await?;
    for group in cluster.groups.values() {
        group.set_condition(3, |status| status.process.get_or_insert_default().drained = true);
    }
    same("the leaders beside a drained machine", rebalance(&cluster).await?, vec![1, 1, 2])?;
    cluster.groups.values().for_each(Group::clear_conditions);

    // A target that stops after the plan was made fails only its own transfer.
    skew(&cluster).await?;
    let (outdated, messages) = (plan(&connection).await, Messages::default());
    let [first, second] = &outdated.transfers[..] else {
        return Err(format!("unexpected plan: {outdated:?}"));
    };
    let [first_group, second_group] =
        [first, second].map(|it| &cluster.groups[&it.group.unwrap_or_default().0]);
    first_group.stop(first.to_id).await;
    let result = outdated.apply(&connection, &messages.reporter()).await;
    ensure(result.is_err(), || "a transfer to a stopped node succeeded".to_owned())?;
    messages.warnings("a failed transfer", 1)?;
    same("the leader after the other transfer", second_group.elected().await?, second.to_id)?;
    first_group.start(first.to_id);

    // Under faults a plan may fail, but writes must not be lost.
    let spreading = async {
        for _ in 0..6 {
            let _ = plan(&connection).await.apply(&connection, &Reporter::default()).await;
            sleep_ms(sandbox.between(0, 500)).await;
        }
    };
    let work = async { join(sandbox.write(&connection, 0..100, 8), spreading).await.0 };
    let written = disturbed(sandbox, &cluster, work).await?;
    sleep_ms(3_000).await;
    same("the leaders after the faults", rebalance(&cluster).await?, vec![1, 2, 3])?;
    expect_contents("after the transfers", &connection, &written).await
}
