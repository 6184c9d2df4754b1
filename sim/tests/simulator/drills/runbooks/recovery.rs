//! The runbook for a forced recovery that turns out to be a mistake, because the other members were only partitioned.

use eraft_base::types::NodeId;
use eraft_node::service::recovery::{UnfenceError, UnfenceOptions, force_new_group, unfence};
use eraft_ops::ErrorKind::Refused;
use eraft_ops::Reporter;
use eraft_ops::backup::{SaveOptions, save};
use eraft_ops::inspect::Severity::{Advice, Critical, Warning};
use eraft_ops::inspect::check_node;
use eraft_ops::members::{leader_status, transfer_leadership};
use eraft_ops::status::split_brain;

use super::expect::{Fails as _, Succeeds as _, check_findings, findings};
use super::group::Group;
use super::sandbox::{Sandbox, expect_contents};
use crate::drills::{Checked, ensure, same, sleep_ms};

const RECOVERED_NAME: &str = "sandbox~2";

pub(super) async fn run(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 3, 0);
    let connection = group.start_all().await?;
    let mut pairs = sandbox.write(&connection, 0..5, 8).await?;
    let (backups, options, reporter) = (sandbox.path("backups"), SaveOptions::default(), Reporter::default());
    save(&connection, &backups, &options, &reporter).await.succeeds("a save")?;
    sleep_ms(300).await;

    let survivor = sandbox.between(1, 3);
    let old: Vec<u64> = (1..=3).filter(|id| *id != survivor).collect();
    let disk = |id: u64| group.node(id).disk.borrow().clone();
    group.stop(survivor).await;
    group.network.isolate(&[survivor]);
    let recovered = force_new_group(&disk(survivor), RECOVERED_NAME, &sandbox.env()).await;
    let epoch = recovered.succeeds("the recovery")?.identity.epoch;
    group.node(survivor).recovered_as.set(Some(RECOVERED_NAME));
    group.start(survivor);
    group.elected().await?;
    let (new_side, old_side) =
        (sandbox.connect(group.list(&[survivor]))?, sandbox.connect(group.list(&old))?);
    sleep_ms(1_000).await;
    expect_contents("the recovered group", &new_side, &pairs).await?;
    sandbox.write(&new_side, 5..7, 8).await?;
    pairs.extend(sandbox.write(&old_side, 7..9, 8).await?);

    let split = findings(&connection, "two epochs", &[("epochs", Critical)]).await?.status;
    ensure(split_brain(&split.nodes).is_some(), || "status does not report a split brain".to_owned())?;
    leader_status(&connection).await.fails("a membership change in two epochs", Refused)?;
    transfer_leadership(&connection, NodeId(old[0])).await.fails("a transfer in two epochs", Refused)?;
    save(&new_side, &backups, &options, &reporter).await.fails("a save of another epoch", Refused)?;
    let foreign = Group::kv(sandbox, 1, 0);
    foreign.start_all().await?;
    let mixed = sandbox.connect(format!("{},{}", group.address(survivor), foreign.address(1)))?;
    findings(&mixed, "two groups", &[("epochs", Critical)]).await?;

    group.network.isolate(&[]);
    findings(&connection, "fenced members", &[("fenced", Warning), ("redundancy", Advice)]).await?;
    same("the leader", leader_status(&connection).await.succeeds("member list")?.node_id, survivor)?;
    group.stop(survivor).await;
    let fenced = findings(&old_side, "only fenced members", &[("fenced", Critical)]).await?.status;
    check_findings(&check_node(&fenced), &[("fenced", Critical)])?;

    let mut options = UnfenceOptions::default();
    let result = unfence(&disk(survivor), &options).await;
    ensure(matches!(result, Err(UnfenceError::NotFenced(_))), || {
        format!("unfencing the survivor: {result:?}")
    })?;
    for id in &old {
        group.stop(*id).await;
    }
    for id in &old {
        options.epoch = Some(epoch);
        let result = unfence(&disk(*id), &options).await;
        ensure(matches!(result, Err(UnfenceError::EpochTooLow { least, .. }) if least == epoch + 1), || {
            format!("unfencing with the epoch {epoch} of the fence: {result:?}")
        })?;
        options.epoch = sandbox.pick(&[None, Some(epoch + 1)]);
        same("the epoch", unfence(&disk(*id), &options).await.succeeds("unfencing")?.epoch, epoch + 1)?;
        group.start(*id);
    }
    group.elected().await?;
    expect_contents("the unfenced group", &old_side, &pairs).await
}
