//! The runbook for a backup directory: incremental chains, corrupt files, locks and retention.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use eraft_ops::ErrorKind::{Corrupt, InvalidInput, Refused, Unavailable, WriteFailed};
use eraft_ops::backup::{self, PruneOptions, Restore, RestoreOptions, SaveOptions, Saved};
use eraft_ops::{Connection, Error, ErrorKind, Reporter};
use eraft_proto::backup::{Chunk, Pair};
use serde_json::{Value, json};

use super::expect::{Fails as _, Messages, Succeeds as _};
use super::forged::{Header, MANIFEST, with_chunk, with_manifest};
use super::group::Group;
use super::sandbox::{Sandbox, delete, key};
use crate::drills::{Checked, contains, same, sleep_ms};

pub(super) async fn save(connection: &Connection, path: &Path) -> Result<Saved, Error> {
    backup::save(connection, path, &SaveOptions::default(), &Reporter::default()).await
}

pub(super) fn read(path: &Path) -> Checked<Vec<u8>> {
    fs::read(path).succeeds("reading a file")
}

pub(super) fn write(path: &Path, bytes: &[u8]) -> Checked {
    fs::write(path, bytes).succeeds("writing a file")
}

fn kinds(errors: &[Error]) -> Vec<ErrorKind> {
    errors.iter().map(|error| error.kind).collect()
}

pub(super) async fn run(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 1, 0);
    let (connection, directory) = (group.start_all().await?, sandbox.path("backups"));
    let (mut pairs, mut chain) = (sandbox.write(&connection, 0..20, 50).await?, Vec::new());
    for is_full in [true, false, true, false] {
        let puts = sandbox.between(1, 5);
        pairs.extend(sandbox.write(&connection, 0..puts, 50).await?);
        delete(&connection, &mut pairs, 10 + chain.len() as u64).await?;
        let options = SaveOptions { full: is_full, ..Default::default() };
        let saved =
            backup::save(&connection, &directory, &options, &Reporter::default()).await.succeeds("a save")?;
        same("the changes", saved.manifest.changes(), if is_full { pairs.len() as u64 } else { puts + 1 })?;
        sandbox.expect_backup("restoring a chain", &directory, &pairs).await?;
        chain.push(saved);
    }
    bad_paths(sandbox, &connection, &chain[0].path).await?;
    corruption(sandbox, &connection, &chain[2], &chain[3]).await?;
    sleep_ms(5).await;
    retention(&directory, &chain.into_iter().map(|saved| saved.path).collect::<Vec<_>>())?;
    sandbox.expect_backup("restoring after pruning", &directory, &pairs).await
}

/// The clock is a year ahead for the first save, and right for the others.
pub(super) async fn wrong_clock(sandbox: &Sandbox) -> Checked {
    const YEAR: Duration = Duration::from_secs(366 * 24 * 3600);
    let group = Group::kv(sandbox, 1, 0);
    let connection = group.start_all().await?;
    let directory = sandbox.path("backups");
    let ahead = group.connect()?;
    ahead.surroundings.clock.jump(YEAR);
    let mut files = vec![save(&ahead, &directory).await.succeeds("a save with a wrong clock")?.path];

    let messages = Messages::default();
    let options = SaveOptions { full_every: Duration::from_secs(10), ..Default::default() };
    for (pause_ms, kind) in [(0, "full"), (0, "increment"), (11_000, "full")] {
        sleep_ms(pause_ms).await;
        let pairs = sandbox.write(&connection, 0..3, 8).await?;
        let saved =
            backup::save(&connection, &directory, &options, &messages.reporter()).await.succeeds("a save")?;
        contains("the warning", &messages.warnings("a save after the wrong one", 1)?, "dated in the future")?;
        same("the kind of the backup", saved.manifest.kind(), kind)?;
        sandbox.expect_backup("restoring the latest backup", &directory, &pairs).await?;
        files.push(saved.path);
    }
    for (keep, expired) in [(Duration::from_secs(3_600), 0), (Duration::from_secs(10), 3)] {
        let options = PruneOptions { keep, ..Default::default() };
        let pruned = backup::prune(&directory, &options, &Reporter::default()).succeeds("pruning")?;
        same("the pruned backups", &pruned.removed[..], &files[..expired])?;
    }

    // The clocks of two machines may differ slightly.
    let directory = sandbox.path("shared");
    let skewed = group.connect()?;
    skewed.surroundings.clock.jump(Duration::from_secs(30));
    save(&skewed, &directory).await.succeeds("a save with a skewed clock")?;
    let saved =
        backup::save(&connection, &directory, &options, &messages.reporter()).await.succeeds("a save")?;
    messages.warnings("a save after a skewed one", 0)?;
    same("the kind of the backup", saved.manifest.kind(), "increment")
}

async fn bad_paths(sandbox: &Sandbox, connection: &Connection, existing: &Path) -> Checked {
    let (directory, reporter) = (sandbox.path("empty"), Reporter::default());
    let prune = || backup::prune(&directory, &PruneOptions::default(), &reporter);
    prune().fails("pruning a missing directory", InvalidInput)?;
    let file = directory.join("file.eraft");
    save(connection, &file).await.fails("a save into a missing directory", WriteFailed)?;
    save(connection, existing).await.fails("a save over a backup", InvalidInput)?;
    save(connection, &existing.join("below")).await.fails("a save below a file", InvalidInput)?;
    fs::create_dir(&directory).succeeds("creating a directory")?;
    backup::verify(&directory, &reporter).fails("verifying an empty directory", Refused)?;

    let held = [File::open(&directory), File::create(directory.join(".file.eraft.partial"))];
    for file in &held {
        same("a free lock", file.as_ref().ok().and_then(|file| backup::try_lock(file).ok()), Some(true))?;
    }
    save(connection, &directory).await.fails("a save into a locked directory", Unavailable)?;
    save(connection, &file).await.fails("a save to a file that another save writes", Unavailable)?;
    prune().fails("pruning a locked directory", Unavailable)?;
    drop(held);

    save(connection, &file).await.succeeds("a save after the locks were released")?;
    write(&directory.join("notes.eraft"), b"not a backup")?;
    let listing = backup::list(&directory).succeeds("listing backups")?;
    same("the listing", (listing.backups.len(), kinds(&listing.errors)), (1, vec![Corrupt]))
}

/// Each defect of a file must fail the verification, and a restore before it writes a key.
async fn corruption(sandbox: &Sandbox, connection: &Connection, full: &Saved, last: &Saved) -> Checked {
    let reporter = Reporter::default();
    let verify = || Checked::Ok(kinds(&backup::verify(&last.path, &reporter).succeeds("verifying")?.errors));
    let options = RestoreOptions { into_existing: true, ..Default::default() };
    for saved in [full, last] {
        let (intact, manifest) = (read(&saved.path)?, json!(saved.manifest));
        write(&saved.path, &with_manifest(&intact, MANIFEST, &manifest))?;
        same("the errors of a rewritten intact backup", verify()?, vec![])?;
        for (what, defective) in defects(sandbox, &intact, &manifest, saved.path == full.path) {
            write(&saved.path, &defective)?;
            same(&format!("the errors of a backup with {what}"), verify()?, vec![Corrupt])?;
            Restore::prepare(connection, &last.path, &options, &reporter).await.fails(what, Corrupt)?;
        }
        write(&saved.path, &intact)?;
    }
    let aside = sandbox.path("aside");
    fs::rename(&full.path, &aside).succeeds("moving a file")?;
    same("the errors of a backup without its base", verify()?, vec![Corrupt])?;
    fs::rename(&aside, &full.path).succeeds("moving a file")
}

fn defects(
    sandbox: &Sandbox,
    intact: &[u8],
    manifest: &Value,
    is_base: bool,
) -> Vec<(&'static str, Vec<u8>)> {
    let flipped = |offset: u64| {
        let mut file = intact.to_vec();
        file[offset as usize] ^= 1 << sandbox.between(0, 7);
        file
    };
    let edited = |pointer: &str, value: Value| {
        let mut manifest = manifest.clone();
        *manifest.pointer_mut(pointer).expect("manifests have this field") = value;
        with_manifest(intact, MANIFEST, &manifest)
    };
    let framed = |header| with_manifest(intact, header, manifest);
    let chunk = |before: u64, keys: [u64; 2]| {
        let pairs = keys.map(|number| Pair { key: key(number), value: None, deadline_ms: 0 }).into();
        with_chunk(&Chunk { before, pairs, last: true, ..Chunk::default() }, manifest.clone())
    };
    let last = intact.len() as u64 - 1;
    let mut defects = vec![
        ("a flipped bit", flipped(sandbox.between(0, last))),
        ("another magic number", flipped(sandbox.between(0, 7))),
        ("an invalid frame length", flipped(13)),
        ("no trailer", intact[..sandbox.between(24, last) as usize].to_vec()),
        ("no frame", intact[..sandbox.between(0, 23) as usize].to_vec()),
        ("a chunk as its manifest", framed(Header { kind: 1, ..MANIFEST })),
        ("an unknown frame kind", framed(Header { kind: 3, ..MANIFEST })),
        ("an unknown compression", framed(Header { compression: 2, ..MANIFEST })),
        ("a short frame", framed(Header { excess: 1, ..MANIFEST })),
        ("a later format", edited("/format", json!(u32::MAX))),
        ("a missing shard", edited("/parts", json!([]))),
        ("a gap before a shard", edited("/parts/0/begin", json!(9))),
        ("a wrong number of changes", edited("/parts/0/changes", json!(1_000))),
        ("another shard count than its chain", edited("/shards", json!(1))),
        ("a missing chunk", chunk(1, [1, 2])),
        ("unsorted keys", chunk(0, [2, 1])),
    ];
    defects.push(match is_base {
        true => ("a replaced base", edited("/id", json!("another"))),
        false => ("a wrong state hash", edited("/parts/0/state/hash", json!("0"))),
    });
    defects
}

/// `files` are two expired chains of two backups. The first may go only while a later backup is restorable.
fn retention(directory: &Path, files: &[PathBuf]) -> Checked {
    let prune = |dry_run: bool, reporter: &Reporter| {
        let mut options = PruneOptions::default();
        (options.keep, options.dry_run) = (Duration::ZERO, dry_run);
        let pruned = backup::prune(directory, &options, reporter).succeeds("pruning")?;
        let numbers = |paths: &[PathBuf]| (0..files.len()).filter(|at| paths.contains(&files[*at])).collect();
        Checked::<(Vec<usize>, Vec<usize>, _)>::Ok((
            numbers(&pruned.removed),
            numbers(&pruned.spared),
            kinds(&pruned.errors),
        ))
    };
    let quiet = Reporter::default();
    same("a dry run", prune(true, &quiet)?, (vec![0, 1], vec![], vec![]))?;
    // Byte 0 is in the magic number, and byte 30 in the first chunk.
    for (what, file, offset, removed, spared) in [
        ("an unreadable incremental backup", 3, 0, vec![0, 1], vec![]),
        ("a corrupt incremental backup", 3, 30, vec![0, 1], vec![]),
        ("a corrupt full backup", 2, 30, vec![], vec![1]),
    ] {
        let mut bytes = read(&files[file])?;
        bytes[offset] ^= 1;
        write(&files[file], &bytes)?;
        same(&format!("pruning with {what}"), prune(true, &quiet)?, (removed, spared, vec![Corrupt]))?;
        bytes[offset] ^= 1;
        write(&files[file], &bytes)?;
    }
    // If a file cannot be deleted, its base must stay.
    let vanishing = files[1].clone();
    let interfering = Reporter::new(move |_| drop(fs::remove_file(&vanishing)));
    same(
        "pruning with a failed deletion",
        prune(false, &interfering)?,
        (vec![], vec![], vec![InvalidInput]),
    )?;
    same("pruning", prune(false, &quiet)?, (vec![0], vec![], vec![]))?;
    same("the files", files.iter().map(|file| file.exists()).collect(), vec![false, false, true, true])
}
