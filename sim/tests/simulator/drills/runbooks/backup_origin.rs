//! Runbooks for saves from the wrong cluster, and for restores with the wrong backup or options.

use std::path::Path;
use std::time::Duration;

use eraft_base::types::ShardId;
use eraft_ops::ErrorKind::{InvalidInput, Refused, Unavailable};
use eraft_ops::backup::{self, Restore, RestoreOptions, SaveOptions, Saved};
use eraft_ops::{Connection, Error, Reporter};
use eraft_proto::backup::Opened;
use eraft_proto::backup::piece::Content;
use serde_json::{Value, json};

use super::backup_files::{read, save, write};
use super::expect::{Fails as _, Messages, Succeeds as _};
use super::forged::{MANIFEST, with_manifest};
use super::group::Group;
use super::sandbox::{Sandbox, expect_contents};
use super::sharded::{SHARDS, Sharded};
use super::stub::{Defect, Proxy};
use crate::drills::{Checked, contains, ensure, same, sleep_ms};

async fn prepare(connection: &Connection, path: &Path, skip: u64, shards: &[u64]) -> Result<Restore, Error> {
    let mut options = RestoreOptions::default();
    (options.skip, options.shards) = (skip, shards.iter().copied().map(ShardId).collect());
    Restore::prepare(connection, path, &options, &Reporter::default()).await
}

/// A cluster is lost, and the scheduled save runs against its empty successor before the restore.
pub(super) async fn of_groups(sandbox: &Sandbox) -> Checked {
    let (old, new, mut renamed) =
        (Group::kv(sandbox, 1, 0), Group::kv(sandbox, 1, 0), Group::kv(sandbox, 1, 0));
    renamed.name = "renamed";
    let (connection, directory) = (old.start_all().await?, sandbox.path("backups with spaces"));
    let disk = old.copy_disk(1).await?;
    let mut pairs = sandbox.write(&connection, 0..sandbox.between(10, 20), 8).await?;
    let first = save(&connection, &directory).await.succeeds("a save")?.path;
    old.restart_on(1, disk).await?;
    save(&connection, &directory).await.fails("a save of a cluster on an older disk", Refused)?;
    let (connection, renamed) = (new.start_all().await?, renamed.start_all().await?);
    save(&renamed, &directory).await.fails("a save of a cluster with another name", Refused)?;
    save(&connection, &directory).await.fails("a save of another cluster with the same name", Refused)?;
    same("the backups after refused saves", backup::list(&directory).succeeds("listing")?.backups.len(), 1)?;

    let (mut options, messages) = (SaveOptions::default(), Messages::default());
    let (reporter, fresh) = (messages.reporter(), RestoreOptions::default());
    options.new_cluster = true;
    backup::save(&connection, &directory, &options, &reporter).await.succeeds("a save with --new-cluster")?;
    prepare(&connection, &directory, 0, &[]).await.fails("restoring an empty successor", Refused)?;
    prepare(&connection, &first, 1, &[]).await.fails("resuming into an empty cluster", Refused)?;
    prepare(&connection, &first, 1, &[0]).await.fails("--skip with --shard", InvalidInput)?;
    prepare(&connection, &first, pairs.len() as u64 + 1, &[])
        .await
        .fails("too high a --skip", InvalidInput)?;
    drop(Restore::prepare(&connection, &first, &fresh, &reporter).await.succeeds("a restore")?);
    contains("the warning", &messages.warnings("a restore under the same name", 1)?, new.name)?;

    let later = sandbox.write(&connection, [0, 99], 8).await?;
    save(&connection, &directory).await.succeeds("a save of the successor")?;
    let restore = Restore::prepare(&renamed, &directory, &fresh, &reporter).await.succeeds("a restore")?;
    let name = first.file_name().unwrap_or_default().to_string_lossy();
    contains("the warning", &messages.warnings("restoring a successor", 1)?, &name)?;
    restore.run().await.succeeds("a restore")?;
    expect_contents("the restored successor", &renamed, &later).await?;

    let options = RestoreOptions { into_existing: true, ..Default::default() };
    let restore =
        Restore::prepare(&renamed, &first, &options, &reporter).await.succeeds("--into-existing")?;
    restore.run().await.succeeds("--into-existing")?;
    pairs.extend(later.into_iter().skip(1));
    expect_contents("after a restore into existing keys", &renamed, &pairs).await
}

pub(super) async fn of_shards(sandbox: &Sandbox) -> Checked {
    let (mut cluster, directory) = (Sharded::new(sandbox, 100).await?, sandbox.path("backups"));
    save(&cluster.connection, &directory).await.fails("a save before a group has joined", Refused)?;
    cluster.add_groups(&[100, 101]).await?;
    let mut pairs = sandbox.write(&cluster.connection, 0..30, 8).await?;
    let direct = cluster.groups[&100].connect()?;
    save(&direct, &directory).await.fails("a save of one shard group", Refused)?;
    let saved = save(&cluster.connection, &directory).await.succeeds("a save")?;

    let unsharded = Group::kv(sandbox, 1, 0);
    let other = unsharded.start_all().await?;
    save_after_edit(&other, &saved, "/identities/cluster", Value::Null, "an unsharded cluster").await?;
    save_after_edit(&cluster.connection, &saved, "/config/config", json!(99), "an earlier config").await?;
    unsharded.stop(1).await;
    wrong_group(sandbox, &cluster, &directory).await?;

    let mut target = Sharded::new(sandbox, 100).await?;
    target.add_groups(&[100]).await?;
    prepare(&target.connection, &directory, 0, &[SHARDS]).await.fails("an unknown shard", InvalidInput)?;
    let shards = [sandbox.between(0, SHARDS - 1), sandbox.between(0, SHARDS - 1)];
    let restore = prepare(&target.connection, &directory, 0, &shards).await.succeeds("--shard")?;
    let config = target.config().await?;
    pairs.retain(|key, _| shards.contains(&config.shard_of(key).0));
    same("the restored keys", restore.run().await.succeeds("--shard")?.keys, pairs.len() as u64)?;
    expect_contents("after a restore of two shards", &target.connection, &pairs).await
}

/// Sets one field in the manifest of `saved`, so that the cluster of `connection` cannot continue that backup.
async fn save_after_edit(
    connection: &Connection,
    saved: &Saved,
    field: &str,
    value: Value,
    what: &str,
) -> Checked {
    let (intact, mut manifest) = (read(&saved.path)?, json!(saved.manifest));
    *manifest.pointer_mut(field).expect("manifests have this field") = value;
    write(&saved.path, &with_manifest(&intact, MANIFEST, &manifest))?;
    save(connection, saved.path.parent().expect("it is in a directory")).await.fails(what, Refused)?;
    write(&saved.path, &intact)
}

fn opened(pieces: &mut [Content]) -> impl Iterator<Item = &mut Opened> {
    pieces
        .iter_mut()
        .filter_map(|piece| if let Content::Opened(opened) = piece { Some(opened) } else { None })
}

/// The address of group 101 leads to something else than the group.
async fn wrong_group(sandbox: &Sandbox, cluster: &Sharded<'_>, directory: &Path) -> Checked {
    let proxy = Proxy::start(sandbox, cluster.groups[&101].node(1).machine.address).await;
    cluster.update(101, proxy.address.to_string()).await?;
    let mut connection = cluster.connection.clone();
    connection.timeout = Duration::from_millis(500);
    proxy.add(Defect::Pieces(|pieces| {
        opened(pieces).for_each(|opened| opened.cluster_id = "other".to_owned())
    }));
    save(&connection, directory).await.fails("a save of groups from two clusters", Refused)?;

    proxy.add(Defect::Pieces(|pieces| opened(pieces).for_each(|opened| opened.identities = None)));
    proxy.add(Defect::Pieces(|pieces| opened(pieces).for_each(|opened| opened.shards = vec![SHARDS])));
    let saved = save(&connection, directory).await.succeeds("a save after streams of the wrong group")?;
    same("the changes and the defects left", (saved.manifest.changes(), proxy.defects.lock().len()), (0, 0))?;

    cluster.groups[&101].stop(1).await;
    save(&connection, directory).await.fails("a save without one group", Unavailable)?;
    cluster.groups[&100].stop(1).await;
    Ok(())
}

/// While one group is down, the other acknowledges later keys. The resumed restore must begin at the first missing one.
pub(super) async fn resumed_after_gap(sandbox: &Sandbox) -> Checked {
    let (source, path, silent) = (Group::kv(sandbox, 1, 0), sandbox.path("backup"), Reporter::default());
    let connection = source.start_all().await?;
    let pairs = sandbox.write(&connection, 0..60, 8).await?;
    backup::save(&connection, &path, &SaveOptions::default(), &silent).await.succeeds("a save")?;
    let mut cluster = Sharded::new(sandbox, 1).await?;
    cluster.add_groups(&[100, 101]).await?;
    let first = Restore::prepare(&cluster.connection, &path, &RestoreOptions::default(), &silent).await;
    let (first, down) = (first.succeeds("preparing a restore")?, &cluster.groups[&sandbox.pick(&[100, 101])]);
    // A restore first raises the versions of all groups, and then waits for the controllers to learn of that.
    let outage = async {
        while down.status(1).await.is_ok_and(|status| status.txn.is_none()) {
            sleep_ms(1).await;
        }
        sleep_ms(50).await;
        down.stop(1).await;
        sleep_ms(4_000).await;
    };
    let stopped = first.run_until(outage).await.err().ok_or("a restore ended without one group")?;
    ensure(stopped.counts.written > stopped.counts.written_in_order, || {
        "the restore left no gap".to_owned()
    })?;
    down.start(1);
    cluster.settle().await?;
    let second = Restore::prepare(&cluster.connection, &stopped.path, &stopped.resume, &silent).await;
    second.succeeds("preparing to resume")?.run().await.succeeds("the resumed restore")?;
    expect_contents("after the resumed restore", &cluster.connection, &pairs).await
}
