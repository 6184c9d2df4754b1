//! The runbook for keys that were deleted by mistake: a partial restore into the running cluster.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use eraft_base::mutants::{MutantId, Mutants};
use eraft_client::Store;
use eraft_client::store::{Op, Transaction};
use eraft_ops::ConnectionExt as _;
use eraft_ops::backup::{Restore, RestoreOptions, Restored};
use eraft_ops::{Connection, Reporter};

use super::backup_files::save;
use super::disturbances::{disturbed, replicated};
use super::expect::Succeeds as _;
use super::group::Group;
use super::sandbox::{Sandbox, contents, delete, expect_contents, key};
use crate::drills::{Checked, ensure, same, sleep_ms};

/// The prefix of the keys 100 to 199.
const PREFIX: Bytes = Bytes::from_static(b"key-1");
/// No fault lasts for this many failed restores.
const FAILURES_MAX: u32 = 20;

fn missing_keys() -> RestoreOptions {
    RestoreOptions { prefixes: vec![PREFIX], missing_only: true, ..Default::default() }
}

/// Restores `path`, and resumes after each failure.
async fn restore(connection: &Connection, path: &Path, mut options: RestoreOptions) -> Checked<Restored> {
    for _ in 0..FAILURES_MAX {
        let restore = Restore::prepare(connection, path, &options, &Reporter::default()).await;
        match restore.succeeds("preparing a restore")?.run().await {
            Ok(restored) => return Ok(restored),
            Err(error) => options = error.resume,
        }
        sleep_ms(100).await;
    }
    Err("the restore keeps failing".to_owned())
}

pub(super) async fn under_faults(sandbox: &Sandbox) -> Checked {
    let cluster = replicated(sandbox, &[100, 101]).await?;
    let connection = &cluster.connection;
    let mut pairs = sandbox.write(connection, 90..140, 8).await?;
    let saved = pairs.clone();
    let path = save(connection, &sandbox.path("backups")).await.succeeds("a save")?.path;
    pairs.extend(sandbox.write(connection, 95..110, 8).await?);
    for number in (90..95).chain(110..140) {
        delete(connection, &mut pairs, number).await?;
    }

    let mut dry_run = missing_keys();
    dry_run.dry_run = true;
    let counted = disturbed(sandbox, &cluster, restore(connection, &path, dry_run)).await?;
    same("the counts of a dry run", (counted.keys, counted.existing_keys), (30, Some(10)))?;
    expect_contents("after a dry run", connection, &pairs).await?;

    disturbed(sandbox, &cluster, restore(connection, &path, missing_keys())).await?;
    pairs.extend((110..140).map(|number| (key(number), saved[&key(number)].clone())));
    expect_contents("after a restore of the missing keys", connection, &pairs).await
}

/// A client creates the keys after the restore has found them missing. One of them had a time to live.
pub(super) async fn with_concurrent_writes(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 1, 0);
    let connection = group.start_all().await?;
    let store = Store::from(connection.client(None));
    let old = Transaction::new().then(Op::put(key(100), "old")).then(Op::put_with_ttl(
        key(101),
        "old",
        Duration::from_secs(3_600),
    ));
    store.transact(old).await.succeeds("the first writes")?;
    let path = save(&connection, &sandbox.path("backups")).await.succeeds("a save")?.path;

    let writer = store.clone();
    let mut racing = connection.clone().before_action(move || {
        let writer = writer.clone();
        let new = Transaction::new().then(Op::put(key(100), "new")).then(Op::put(key(101), "new"));
        Box::pin(async move { drop(writer.transact(new).await) })
    });
    let mutant = Mutants::with(MutantId::BackupRestoreOverwritesNewKey);
    for (mutants, is_safe) in [(Mutants::default(), true), (mutant, false)] {
        store.delete_prefix(PREFIX).run().await.succeeds("the deletion")?;
        racing.set_mutants(mutants);
        let restored = restore(&racing, &path, missing_keys()).await?;
        let found = contents(&connection).await?;
        ensure(found.len() == 2, || format!("the cluster holds {found:?}"))?;
        same("whether the new values remain", found.values().all(|value| value == "new"), is_safe)?;
        same("whether the restore reports no key", restored.keys == 0, is_safe)?;
    }
    Ok(())
}

/// One key expires between the save and the restore, and another is deleted.
pub(super) async fn after_expiry(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 1, 0);
    let connection = group.start_all().await?;
    let store = Store::from(connection.client(None));
    let put = |number, seconds| Op::put_with_ttl(key(number), "old", Duration::from_secs(seconds));
    store.transact(Transaction::new().then(put(100, 5)).then(put(101, 60))).await.succeeds("the writes")?;
    let path = save(&connection, &sandbox.path("backups")).await.succeeds("a save")?.path;
    sleep_ms(10_000).await;

    let (mut restoring, mutant) = (connection.clone(), Mutants::with(MutantId::BackupRestoreRevivesExpired));
    for (mutants, is_right) in [(Mutants::default(), true), (mutant, false)] {
        store.delete_prefix(PREFIX).run().await.succeeds("the deletion")?;
        restoring.set_mutants(mutants);
        let restored = restore(&restoring, &path, missing_keys()).await?;
        same("whether the restore counts an expired key", restored.expired_keys == 1, is_right)?;
        same(
            "whether that key stays away",
            store.get(key(100)).await.succeeds("a read")?.is_none(),
            is_right,
        )?;
        let left =
            store.get_item(key(101)).await.succeeds("a read")?.and_then(|item| item.ttl).unwrap_or_default();
        same("whether the other key keeps its deadline", (45..=51).contains(&left.as_secs()), is_right)?;
    }
    Ok(())
}
