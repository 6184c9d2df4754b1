//! Runbooks for `eraft member`: bootstrapping a group, changing its members, and replacing their disks.

use std::collections::BTreeSet;

use eraft_base::types::NodeId;
use eraft_ops::ErrorKind::{InvalidInput, Refused, Unavailable};
use eraft_ops::inspect::Severity::{Advice, Critical, Warning};
use eraft_ops::inspect::{check, check_node};
use eraft_ops::members::{self, ChangeOptions, Changed, bootstrap_without, leader_status};
use eraft_ops::status::gather;
use eraft_ops::{Cluster, Reporter};
use futures_util::future::join;

use super::expect::{Fails as _, Messages, Succeeds as _, check_findings, findings, until};
use super::group::Group;
use super::sandbox::{Sandbox, expect_contents};
use crate::drills::rig::Disk;
use crate::drills::{Checked, contains, ensure, same, sleep_ms};

/// Checks that an operation's result and the group itself have the `expected` voters.
pub(super) async fn expect_voters(group: &Group<'_>, changed: &Changed, expected: &BTreeSet<u64>) -> Checked {
    same("the reported voters", &changed.voters.iter().map(|id| id.0).collect(), expected)?;
    same("the voters", &group.voters().await?, expected)
}

/// One of the initial nodes never starts.
pub(super) async fn bootstrap(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, sandbox.between(3, 4), 0);
    let (connection, all) = (group.connect()?, 1..=group.addresses().len() as u64);
    let absent = NodeId(sandbox.between(1, *all.end()));
    let present: BTreeSet<u64> = all.clone().filter(|id| *id != absent.0).collect();
    bootstrap_without(&connection, &[absent]).await.fails("a bootstrap of stopped nodes", Unavailable)?;
    leader_status(&connection).await.fails("listing the members of stopped nodes", Unavailable)?;

    present.iter().for_each(|id| group.start(*id));
    let waiting = findings(&connection, "a missing initial node", &[("begun", Critical)]).await?;
    check_findings(&check_node(&waiting.status), &[("begun", Critical)])?;
    leader_status(&connection).await.fails("listing the members before the bootstrap", Unavailable)?;
    for without in [all.map(NodeId).collect(), vec![absent, absent], vec![NodeId(9)]] {
        let what = format!("a bootstrap without {without:?}");
        bootstrap_without(&connection, &without).await.fails(&what, InvalidInput)?;
    }
    let sharded = sandbox.connect_sharded(&group.addresses().join(","))?;
    bootstrap_without(&sharded, &[absent]).await.fails("a bootstrap with --ctrlers", InvalidInput)?;
    let mut other = connection.clone();
    other.cluster_id = Some("other".to_owned());
    bootstrap_without(&other, &[absent]).await.fails("a bootstrap of another cluster", Refused)?;

    let remaining = bootstrap_without(&connection, &[absent]).await.succeeds("the bootstrap")?;
    same("the remaining nodes", &remaining.iter().map(|id| id.0).collect(), &present)?;
    let leader = group.elected().await?;
    same("the leader", leader_status(&connection).await.succeeds("member list")?.node_id, leader)?;
    let pairs = sandbox.write(&connection, 0..3, 8).await?;
    bootstrap_without(&connection, &[absent]).await.fails("a second bootstrap", Refused)?;
    expect_contents("after a second bootstrap", &connection, &pairs).await
}

/// Adds, promotes, replaces and removes members.
pub(super) async fn change(sandbox: &Sandbox) -> Checked {
    let mut group = Group::kv(sandbox, 3, 4);
    group.has_short_log = true;
    let connection = group.start_all().await?;
    let mut pairs = sandbox.write(&connection, 0..30, 400).await?;
    let (options, messages) = (ChangeOptions::default(), Messages::default());
    let (reporter, mut voters) = (messages.reporter(), BTreeSet::from([1, 2, 3]));
    let add = async |address: &str| members::add(&connection, address, &options, &reporter).await;

    let foreign = Group::kv(sandbox, 1, 0);
    foreign.start_all().await?;
    add(&foreign.address(1)).await.fails("adding a node of another group", Refused)?;
    add("no port").await.fails("adding an invalid address", InvalidInput)?;

    let added = members::add_learner(&connection, &group.address(4), &options, &reporter).await;
    let (id, changed) = added.succeeds("adding a learner")?;
    same("the learner's ID", id, NodeId(4))?;
    expect_voters(&group, &changed, &voters).await?;
    findings(&connection, "a learner that has not started", &[("awaited", Warning)]).await?;
    let promote = async || members::promote(&connection, &[id], &options, &reporter).await;
    promote().await.fails("promoting a learner that has not started", Refused)?;
    group.start(4);
    findings(&connection, "a learner that has caught up", &[("learner", Advice)]).await?;
    voters.insert(4);
    expect_voters(&group, &promote().await.succeeds("the promotion")?, &voters).await?;
    findings(&connection, "four voters", &[("redundancy", Advice)]).await?;
    messages.warnings("adding members", 0)?;

    // The replacement starts late, and catches up over a slow link while a client writes.
    let old = sandbox.between(1, 3);
    let replace = async |new: u64| {
        members::replace(&connection, NodeId(old), Some(&group.address(new)), &options, &reporter).await
    };
    replace(4).await.fails("replacing a member with a voter", Refused)?;
    let start_late = async {
        sleep_ms(sandbox.between(700, 1_000)).await;
        same("the voters before the replacement starts", &group.voters().await?, &voters)?;
        group.network.slow_down(Some(5));
        group.start(5);
        for number in 30..70 {
            pairs.extend(sandbox.write(&connection, [number], 8).await?);
            sleep_ms(30).await;
        }
        group.network.slow_down(None);
        Checked::Ok(())
    };
    let (replaced, started) = join(replace(5), start_late).await;
    started?;
    voters.remove(&old);
    voters.insert(5);
    expect_voters(&group, &replaced.succeeds("the replacement")?.1, &voters).await?;
    messages.waited_for(&group.address(5))?;
    let list = group.list(&voters).parse::<Cluster>().succeeds("--cluster")?.to_string();
    contains("the warning", &messages.warnings("replacing a listed node", 1)?, &list)?;
    group.stop(old).await;
    same("a repeated replacement", replace(5).await.succeeds("a repeated replacement")?.0, NodeId(5))?;
    replace(6).await.fails("replacing a removed member again", Refused)?;

    let cancel = async {
        sleep_ms(sandbox.between(300, 900)).await;
        members::remove(&connection, &[NodeId(6)], &options, &Reporter::default()).await
    };
    let (added, removed) = join(add(&group.address(6)), cancel).await;
    added.fails("adding a member that is removed meanwhile", Refused)?;
    expect_voters(&group, &removed.succeeds("removing a member that has not started")?, &voters).await?;

    let start = async {
        sleep_ms(sandbox.between(0, 500)).await;
        group.start(7);
    };
    let (id, changed) = join(add(&group.address(7)), start).await.0.succeeds("adding a voter")?;
    same("the voter's ID", id, NodeId(7))?;
    voters.insert(7);
    expect_voters(&group, &changed, &voters).await?;
    let connection = sandbox.connect(group.list(&voters))?;
    findings(&connection, "nodes whose --cluster lists a removed member", &[("notice", Warning)]).await?;
    expect_contents("after the membership changes", &connection, &pairs).await
}

/// Members lose their disks or fail, up to the loss of the quorum.
pub(super) async fn repair(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 3, 0);
    let connection = group.start_all().await?;
    let pairs = sandbox.write(&connection, 0..5, 8).await?;
    let (options, messages) = (ChangeOptions::default(), Messages::default());
    let (reporter, voters) = (messages.reporter(), BTreeSet::from([1, 2, 3]));
    let readmit = async |id: u64| members::replace(&connection, NodeId(id), None, &options, &reporter).await;
    readmit(9).await.fails("replacing the disk of a non-member", Refused)?;

    // A member that is only partitioned keeps its data directory.
    let (leader, followers) = group.roles().await?;
    let (id, store) = (followers[0], group.core(leader).members.store_of(NodeId(followers[0])));
    group.network.isolate(&[id]);
    findings(&connection, "a partitioned follower", &[("reach", Warning)]).await?;
    let heal = async {
        sleep_ms(1_000).await;
        group.network.isolate(&[]);
    };
    join(readmit(id), heal).await.0.succeeds("replacing the disk of a running member")?;
    same("the store of a running member", group.core(leader).members.store_of(NodeId(id)), store)?;
    messages.waited_for(&NodeId(id).to_string())?;

    group.stop(id).await;
    group.node(id).disk.replace(Disk::default());
    let start = async {
        sleep_ms(sandbox.between(2_500, 4_000)).await;
        group.start(id);
    };
    let (kept, changed) = join(readmit(id), start).await.0.succeeds("replacing a disk")?;
    same("the ID of the member with a new disk", kept, NodeId(id))?;
    expect_voters(&group, &changed, &voters).await?;
    sleep_ms(500).await;
    same("the keys on the new disk", group.status(id).await?.keys, pairs.len() as u64)?;

    // Without the second follower, the remaining voters are no quorum until the first is back.
    let (leader, followers) = group.roles().await?;
    group.stop(followers[0]).await;
    findings(&connection, "a stopped follower", &[("online", Warning)]).await?;
    sleep_ms(2_500).await;
    let remove = async |id: u64, force: bool| {
        let options = ChangeOptions { force, ..Default::default() };
        members::remove(&connection, &[NodeId(id)], &options, &reporter).await
    };
    remove(followers[1], false).await.fails("a removal that loses the quorum", Refused)?;
    let restart = async {
        until("joint consensus", || (!group.core(leader).members.outgoing.is_empty()).then_some(())).await?;
        let found = check(&gather(&connection).await);
        let is_leader = group.core(leader).leader == Some(leader);
        group.start(followers[0]);
        ensure(!is_leader || found.iter().any(|finding| finding.check == "changing"), || {
            format!("inspect misses a stuck membership change: {found:?}")
        })
    };
    let (changed, inspected) = join(remove(followers[1], true), restart).await;
    inspected?;
    expect_voters(&group, &changed.succeeds("a forced removal")?, &[leader, followers[0]].into()).await?;
    group.stop(followers[1]).await;
    expect_contents("after the repairs", &connection, &pairs).await?;

    group.stop(followers[0]).await;
    findings(&connection, "one of two voters", &[("majority", Critical)]).await?;
    remove(followers[0], true).await.fails("a removal without a quorum", Unavailable)?;
    members::transfer_leadership(&connection, NodeId(leader))
        .await
        .fails("a transfer without a quorum", Unavailable)
}
