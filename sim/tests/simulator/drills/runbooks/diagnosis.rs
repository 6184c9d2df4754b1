//! Runbooks for `eraft inspect` and `eraft status`. Each step creates one problem, or a condition just short of one.

use eraft_base::errors::ErrorCode;
use eraft_base::types::GroupId;
use eraft_ops::inspect::Severity::{self, Advice, Critical, Warning};
use eraft_ops::inspect::{Inspection, check_node, cluster_of};
use eraft_ops::status::{ClusterStatus, gather, split_brain};
use eraft_proto::admin::{Process, ShardStatus, Status};

use super::expect::{Succeeds as _, check_findings, findings};
use super::group::Group;
use super::host::DISK_SIZE;
use super::sandbox::Sandbox;
use super::sharded::{Sharded, owned};
use crate::drills::{Checked, contains, same};

const PERCENT: u64 = DISK_SIZE / 100;
const DAY_MS: u64 = 24 * 3_600_000;

/// A state of a host, and its finding. The thresholds are those of docs/operate/MONITORING.md.
type HostState = (&'static str, fn(&mut Process), Option<(&'static str, Severity)>);

const HOST_STATES: [HostState; 17] = [
    ("30% free space", |host| host.disk_free_bytes = 30 * PERCENT, None),
    ("under 30% free space", |host| host.disk_free_bytes = 30 * PERCENT - 1, Some(("disk", Warning))),
    ("5% free space", |host| host.disk_free_bytes = 5 * PERCENT, Some(("disk", Warning))),
    ("under 5% free space", |host| host.disk_free_bytes = 5 * PERCENT - 1, Some(("disk", Critical))),
    ("10% free inodes", |host| host.files_free = 10 * PERCENT, None),
    ("under 10% free inodes", |host| host.files_free = 10 * PERCENT - 1, Some(("inodes", Warning))),
    ("a long-lived certificate", |host| host.certificate_ends_ms = host.clock_ms + 14 * DAY_MS + 1, None),
    (
        "a certificate for 14 days",
        |host| host.certificate_ends_ms = host.clock_ms + 14 * DAY_MS,
        Some(("certificate", Warning)),
    ),
    (
        "an expiring certificate",
        |host| host.certificate_ends_ms = host.clock_ms + 1,
        Some(("certificate", Warning)),
    ),
    (
        "an expired certificate",
        |host| host.certificate_ends_ms = host.clock_ms,
        Some(("certificate", Critical)),
    ),
    ("a clock 0.9 s ahead", |host| host.clock_ms += 900, None),
    ("a clock 1.1 s ahead", |host| host.clock_ms += 1_100, Some(("clocks", Warning))),
    ("a clock 1.1 s behind", |host| host.clock_ms -= 1_100, Some(("clocks", Warning))),
    ("log level warn", |host| host.log_level = "warn".to_owned(), None),
    ("log level debug", |host| host.log_level = "debug".to_owned(), Some(("log_level", Warning))),
    ("five recent leaders", |host| host.leaders_of_late = 5, None),
    ("six recent leaders", |host| host.leaders_of_late = 6, Some(("elections", Warning))),
];

/// Returns the descriptions and commands of all findings.
fn text(Inspection { verdict, .. }: &Inspection) -> String {
    let parts = verdict.findings.iter().flat_map(|finding| [Some(&finding.what), finding.command.as_ref()]);
    parts.flatten().cloned().collect::<Vec<_>>().join("; ")
}

pub(super) async fn of_group(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 3, 0);
    let connection = group.start_all().await?;
    sandbox.write(&connection, 0..3, 8).await?;
    let healthy = findings(&connection, "a healthy group", &[]).await?.status;
    same("the member list", cluster_of(&healthy, None), Some(group.addresses().join(",")))?;
    same("outage and split brain", (healthy.total_outage(), split_brain(&healthy.nodes)), (None, None))?;
    check_findings(&check_node(&ClusterStatus::new(None, healthy.nodes[..1].to_vec())), &[])?;

    for (situation, state, finding) in HOST_STATES {
        let id = sandbox.between(1, 3);
        group.set_condition(id, move |status| status.process.iter_mut().for_each(state));
        let inspection = findings(&connection, situation, finding.as_slice()).await?;
        if finding.is_some_and(|(check, _)| check != "elections") {
            contains(situation, &text(&inspection), &format!("n{id}"))?;
        }
        group.clear_conditions();
    }
    let id = sandbox.between(1, 3);
    group.set_condition(id, |status| status.version = "0.0.1".to_owned());
    findings(&connection, "an earlier version", &[("versions", Advice)]).await?;
    group.set_condition(id, |status| status.replica_hash ^= 1);
    findings(&connection, "a diverged replica", &[("diverged", Critical)]).await?;
    group.clear_conditions();

    let mut other = connection.clone();
    other.cluster_id = Some("other".to_owned());
    let refused = findings(&other, "another cluster's name", &[("refused", Warning)]).await?.status;
    let is_rejected = |code| code != Some(ErrorCode::Unavailable);
    same("refusals", refused.nodes.iter().filter(|node| node.refuses && is_rejected(node.code)).count(), 3)?;

    group.network.isolate(&[1, 2, 3]);
    let leaderless = findings(&connection, "all nodes partitioned", &[("leader", Critical)]).await?.status;
    let own = ClusterStatus::new(None, leaderless.nodes[..1].to_vec());
    check_findings(&check_node(&own), &[("leader", Critical)])?;
    for id in 1..=3 {
        group.stop(id).await;
    }
    let down = findings(&sandbox.connect(group.address(1))?, "no node", &[("majority", Critical)]).await?;
    contains("the outage", &down.status.total_outage().unwrap_or_default(), &group.address(1))
}

pub(super) async fn of_shards(sandbox: &Sandbox) -> Checked {
    let mut cluster = Sharded::new(sandbox, 100).await?;
    findings(&cluster.connection, "no group", &[("joined", Warning)]).await?;
    cluster.add_groups(&[100, 101, 102]).await?;
    sandbox.write(&cluster.connection, 0..20, 8).await?;
    let healthy = findings(&cluster.connection, "a healthy cluster", &[]).await?.status;
    let address = |gid: u64| cluster.groups[&gid].address(1);
    same("the members of a group", cluster_of(&healthy, Some(GroupId(101))), Some(address(101)))?;
    let groups = cluster.connection.groups().await.succeeds("finding the groups")?;
    let expected = vec![cluster.ctrlers.address(1), address(100), address(101), address(102)];
    same("the groups", groups.iter().map(ToString::to_string).collect(), expected)?;
    load(&cluster).await?;
    wrong_addresses(sandbox, &cluster).await?;
    old_disk(&cluster).await?;

    // Group 100 still repeats old migrations, so the remaining steps need a cluster of their own.
    for group in cluster.groups.values().chain([&cluster.ctrlers]) {
        group.stop(1).await;
    }
    findings(&cluster.connection, "no controller", &[("config", Critical), ("majority", Critical)]).await?;
    stopped_source(sandbox).await
}

async fn load(cluster: &Sharded<'_>) -> Checked {
    let (group, shards) = (&cluster.groups[&100], owned(&cluster.config().await?, 100));
    let set_requests = |first: u64, second: u64| {
        group.set_condition(1, move |status: &mut Status| {
            status.shards.iter_mut().zip([first, second]).for_each(|(shard, count)| shard.requests = count);
        });
    };
    set_requests(3_000, 2_999);
    findings(&cluster.connection, "a low load", &[]).await?;
    set_requests(60_000, 0);
    findings(&cluster.connection, "one busy shard, which no move helps", &[]).await?;
    set_requests(3_000, 3_000);
    let hot = findings(&cluster.connection, "one busy group", &[("hot", Advice)]).await?;
    contains("the advice", &text(&hot), &format!("eraft move {} 101", shards[0]))?;

    // Only an earlier version keeps serving a shard after its disks were rolled back.
    cluster.migrate(shards[0], &[101]).await?;
    let copy = ShardStatus { shard: shards[0], state: "Leaving".to_owned(), ..ShardStatus::default() };
    group.set_condition(1, move |status| status.shards.push(copy.clone()));
    findings(&cluster.connection, "a shard that two groups serve", &[("copies", Critical)]).await?;
    group.clear_conditions();
    Ok(())
}

async fn wrong_addresses(sandbox: &Sandbox, cluster: &Sharded<'_>) -> Checked {
    let direct = sandbox.connect(cluster.groups[&100].address(1))?;
    findings(&direct, "a shard group in --cluster", &[("refused", Warning)]).await?;
    let unsharded = Group::kv(sandbox, 1, 0);
    unsharded.start_all().await?;
    for wrong in [unsharded.address(1), sandbox.machine().address.to_string()] {
        cluster.update(102, wrong.clone()).await?;
        let status = gather(&cluster.connection).await;
        let node = status.nodes.last().map(|node| (node.address.clone(), node.online(), node.refuses));
        same("a node at a wrong address", node, Some((wrong.clone(), false, wrong == unsharded.address(1))))?;
    }
    unsharded.stop(1).await;
    cluster.update(102, cluster.groups[&102].address(1)).await?;
    cluster.settle().await.map(drop)
}

/// Group 100 forgets that it has received two shards, of which it still owns one, and that rebalancing has moved others away.
async fn old_disk(cluster: &Sharded<'_>) -> Checked {
    let disk = cluster.groups[&100].copy_disk(1).await?;
    let shards = owned(&cluster.settle().await?, 101);
    cluster.migrate(shards[0], &[100]).await?;
    cluster.migrate(shards[1], &[100, 102]).await?;
    cluster.groups[&100].restart_on(1, disk).await?;
    let expected = [("lost", Critical), ("stale", Warning), ("copies", Advice)];
    let found = findings(&cluster.connection, "an old disk", &expected).await?;
    contains("the findings", &text(&found), "--data-lost")
}

async fn stopped_source(sandbox: &Sandbox) -> Checked {
    let mut cluster = Sharded::new(sandbox, 100).await?;
    cluster.add_groups(&[100, 101]).await?;
    cluster.groups[&101].stop(1).await;
    cluster.leave(&[101]).await?;
    let found = findings(&cluster.connection, "a stopped source", &[("shards", Critical)]).await?;
    contains("the findings", &text(&found), "--gid 101")?;
    cluster.groups[&101].start(1);
    cluster.settle().await?;
    findings(&cluster.connection, "a group that has left", &[("left", Advice)]).await.map(drop)
}
