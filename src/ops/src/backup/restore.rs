//! Restores a backup into a cluster.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use eraft_base::limits::Limit;
use eraft_base::mutants::mutate;
use eraft_base::types::{GroupId, ShardId};
use eraft_client::internal::*;
use eraft_client::store::CallOptions;
use eraft_client::{Client, ErrorCode, Store};
use eraft_env::permissions::Access;
use eraft_machine::ctrler::Config;
use eraft_machine::txn::{ttl_left_ms, version_after_restore, version_to_report};
use eraft_proto::admin::{Status, StatusRequest};
use eraft_proto::txn::{Track, step::Kind};
use futures_util::future::join_all;

use super::chain::{self, Chain, State};
use super::keep::verify_chain;
use super::origin::{Origin, discontinuity};
use super::reader::Backup;
use super::save::CLOCK_SKEW_MAX_MS;
use super::selection::Selection;
use super::{Manifest, earlier, time};
use crate::ConnectionExt as _;
use crate::loader::{Deadlines, Destination, Entry, KeyByKey, Lifetime, Loader, WriteCounts};
use crate::rpc::{ANSWER_MAX, ask_each};
use crate::text::{command_line, shown};
use crate::{Connection, Error, ErrorKind, Reporter, Stage, outcome};

/// The maximum number of shards loaded concurrently. Loading several keeps all groups of the new cluster busy.
const SHARDS_AT_ONCE_MAX: usize = 8;
/// The maximum number of open file cursors. Each uses a few hundred KiB of memory.
const PLACES_MAX: usize = 256;
/// After passing over this much unselected data, a restore completes its requests and lets other tasks run.
const UNSELECTED_BYTES_MAX: u64 = 4 << 20;
/// The latest time that can be printed.
const YEAR_9999_MS: u64 = 253_402_300_799_999;

/// The options of a [`Restore`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(not(madsim), non_exhaustive)]
pub struct RestoreOptions {
    /// Whether the cluster may already have keys. Keys in the backup are overwritten, and other keys are kept.
    pub into_existing: bool,
    /// The number of leading keys to skip. See [`RestoreError::resume`].
    pub skip: u64,
    /// If not empty, only the keys of these shards are restored. This cannot be combined with `skip`.
    pub shards: Vec<ShardId>,
    /// If not empty, only the keys that start with one of these prefixes are restored, and the cluster may have any other keys.
    /// No prefix may be empty. This cannot be combined with `skip`.
    pub prefixes: Vec<Bytes>,
    /// Whether to restore only the keys that the cluster lacks. No key is overwritten, even with `into_existing` or if it is
    /// created during the restore. This cannot be combined with `skip`.
    pub missing_only: bool,
    /// Whether to count the keys that would be restored, without changing the cluster.
    pub dry_run: bool,
    /// What becomes of keys that have a time to live.
    pub deadlines: Deadlines,
}

impl RestoreOptions {
    /// Whether only some keys of the backup may be written.
    fn is_partial(&self) -> bool {
        !self.shards.is_empty() || !self.prefixes.is_empty() || self.missing_only
    }

    fn check(&self) -> Result<(), Error> {
        if self.skip > 0 && self.is_partial() {
            return Err(Error::invalid_input(
                "restore: --skip cannot be combined with --shard, --prefix or --missing-only",
            ));
        }
        if self.prefixes.iter().any(Bytes::is_empty) {
            return Err(Error::invalid_input(
                "restore: --prefix is empty, so it matches every key; omit it if that is intended",
            ));
        }
        Ok(())
    }
}

/// The result of a [`Restore`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The backup file that was restored.
    pub path: PathBuf,
    /// The number of keys that this restore wrote or, in a dry run, would write.
    pub keys: u64,
    /// The total size of the keys and values that `keys` counts.
    pub bytes: u64,
    /// The number of selected keys that the cluster already had. With `missing_only` they are unchanged, and otherwise `keys`
    /// includes them. Only `missing_only` and a dry run count them.
    pub existing_keys: Option<u64>,
    /// The number of selected keys that were left out because they have expired since the save.
    pub expired_keys: u64,
    /// Like `keys`, but including the skipped keys.
    pub total_keys: u64,
    /// Like `bytes`, but including the skipped keys.
    pub total_bytes: u64,
    /// See [`Manifest::omitted_keys`](super::Manifest::omitted_keys).
    pub omitted_keys: u64,
    /// See [`Manifest::may_omit_expiring_keys`](super::Manifest::may_omit_expiring_keys).
    pub may_omit_expiring_keys: bool,
}

/// A restore stopped before all keys were written.
#[derive(Clone, Debug, thiserror::Error)]
#[error("restore: {cause}; {counts}")]
#[non_exhaustive]
pub struct RestoreError {
    /// The reason why the restore stopped.
    pub cause: Error,
    /// The outcomes of the writes up to then.
    pub counts: WriteCounts,
    /// The backup file that was being restored.
    pub path: PathBuf,
    /// The options that resume the restore of `path`.
    pub resume: RestoreOptions,
}

/// A restore that has passed all checks and has not written any key yet.
#[must_use = "no key is written until the restore is run"]
pub struct Restore {
    chain: Chain,
    destination: Destination,
    connection: Connection,
    selection: Selection,
    raises_versions: bool,
    expired_keys: u64,
    expired_bytes: u64,
    options: RestoreOptions,
    reporter: Reporter,
}

impl Restore {
    /// Verifies the backup file `path`, or the latest backup in the directory `path`, and checks that the cluster is
    /// empty unless `options` allow otherwise. The cluster may have any number of nodes, groups and shards.
    pub async fn prepare(
        connection: &Connection,
        path: &Path,
        options: &RestoreOptions,
        reporter: &Reporter,
    ) -> Result<Self, Error> {
        options.check()?;
        let chain = Chain::open(&chain::newest(path)?)?;
        let manifest = &chain.newest().manifest;
        if options.skip > manifest.keys() {
            let message =
                format!("restore: --skip {}: the backup has only {} keys", options.skip, manifest.keys());
            return Err(Error::invalid_input(message));
        }
        verify_chain(&chain, reporter)?;
        let checks = Checks { connection, path, options, reporter };
        if path.is_dir() {
            checks.check_latest(chain.newest())?;
        }
        let loader = Loader::new(connection);
        checks.check_destination(loader.client(), manifest).await?;
        let config = checks.config(loader.client()).await?;
        let selection = Selection::new(&options.prefixes, &options.shards, config);
        if path.is_dir() {
            checks.check_selected_keys(&chain, &selection)?;
        }
        checks.check_clock(&chain, &selection)?;
        if !options.shards.is_empty() && manifest.key_version_max > 0 {
            reporter.warn(
                "restore: --shard restores only some shards, so a transaction across shards may be left partly applied",
            );
        }
        // The saved cluster's own versions have kept rising, unless it has lost a shard. Another jump would only use up the
        // range that restores may raise.
        let is_undo =
            options.is_partial() && options.shards.is_empty() && checks.is_saved_cluster(manifest).await;
        checks.check_permissions(is_undo)?;
        let destination = match options.missing_only || options.dry_run {
            true => Destination::KeyByKey(Box::new(KeyByKey::new(connection, options.dry_run))),
            false => Destination::Batches(Box::new(loader)),
        };
        Ok(Self {
            chain,
            destination,
            connection: connection.clone(),
            selection,
            expired_keys: 0,
            expired_bytes: 0,
            raises_versions: !options.dry_run && !is_undo,
            options: options.clone(),
            reporter: reporter.clone(),
        })
    }

    /// Writes the keys to the cluster.
    #[allow(clippy::result_large_err, reason = "the signature is released")]
    pub async fn run(self) -> Result<Restored, RestoreError> {
        self.run_until(std::future::pending()).await
    }

    /// Like [`Self::run`], but stops as soon as `cancel` completes: with [`ErrorKind::OutcomeUnknown`] or, in a dry run, with
    /// [`ErrorKind::Unavailable`].
    #[allow(clippy::result_large_err, reason = "the signature is released")]
    pub async fn run_until(mut self, cancel: impl Future<Output = ()>) -> Result<Restored, RestoreError> {
        let interrupted =
            if self.options.dry_run { ErrorKind::Unavailable } else { ErrorKind::OutcomeUnknown };
        let loaded = tokio::select! {
            biased;
            () = cancel => Err(Error::new(interrupted, "interrupted")),
            loaded = self.load() => loaded,
        };
        match loaded {
            Ok(selected_bytes) => {
                self.destination.close().await;
                self.warn_of_unmatched_prefixes();
                Ok(self.result(selected_bytes))
            }
            Err(cause) => Err(self.error(cause)),
        }
    }

    /// Passes the selected keys to the destination. Returns their total size.
    async fn load(&mut self) -> Result<u64, Error> {
        let manifest = &self.chain.newest().manifest;
        let mut meter = self.reporter.start(Stage::Restoring, manifest.keys());
        meter.advance(self.options.skip);
        if self.raises_versions {
            raise_versions(&self.connection, manifest, &self.reporter).await?;
        }
        let mut selected_bytes = 0;
        let mut unselected_bytes = 0;
        let deadlines = mutate!(self.connection.mutants, self.options.deadlines, BackupRestoreRevivesExpired => Deadlines::Restart);
        // `Iterator::skip` would discard read errors along with the skipped keys.
        for (number, saved) in (0..).zip(Interleaved::new(&self.chain)) {
            let now_ms = self.connection.surroundings.clock.wall_ms();
            let entry = saved?.entry(deadlines, now_ms);
            if number < self.options.skip {
                continue;
            }
            if !self.selection.takes(&entry.key) {
                unselected_bytes += entry.bytes();
            } else if entry.lifetime.has_ended(now_ms) {
                self.expired_keys += 1;
                self.expired_bytes += entry.bytes();
                unselected_bytes += entry.bytes();
                if let Destination::Batches(loader) = &mut self.destination {
                    loader.skip();
                }
            } else {
                selected_bytes += entry.bytes();
                self.destination.add(entry, None).await?;
            }
            // Reading never waits, so requests would time out and signals go unnoticed in a long run of unselected keys.
            if unselected_bytes >= UNSELECTED_BYTES_MAX {
                unselected_bytes = 0;
                self.destination.finish().await?;
                tokio::task::yield_now().await;
            }
            meter.advance(1);
        }
        self.destination.finish().await?;
        Ok(selected_bytes)
    }

    fn warn_of_unmatched_prefixes(&self) {
        for prefix in &self.selection.unmatched {
            self.reporter.warn(&format!(
                "restore: {} has no key with the prefix {}; if it was saved after the keys were deleted, pass an earlier \
                 file from `eraft backup list`; keys with a lease are in no backup",
                self.chain.newest().path.display(),
                shown(prefix)
            ));
        }
    }

    fn result(&self, selected_bytes: u64) -> Restored {
        let Backup { path, manifest, .. } = self.chain.newest();
        let (keys, bytes, existing_keys) = match &self.destination {
            Destination::Batches(loader) => (loader.counts().written, selected_bytes, None),
            Destination::KeyByKey(found) if self.options.missing_only => {
                (found.missing_keys, found.missing_bytes, Some(found.existing_keys))
            }
            Destination::KeyByKey(found) => {
                (found.missing_keys + found.existing_keys, selected_bytes, Some(found.existing_keys))
            }
        };
        Restored {
            path: path.clone(),
            keys,
            bytes,
            existing_keys,
            expired_keys: self.expired_keys,
            total_keys: self.options.skip + keys,
            total_bytes: if self.options.is_partial() {
                bytes
            } else {
                manifest.bytes().saturating_sub(self.expired_bytes)
            },
            omitted_keys: manifest.omitted_keys(),
            may_omit_expiring_keys: manifest.may_omit_expiring_keys(),
        }
    }

    fn error(self, cause: Error) -> RestoreError {
        let mut resume = self.options;
        let counts = self.destination.counts();
        // Otherwise, the same options find what is still missing.
        if let Destination::Batches(loader) = &self.destination {
            // A resumed restore refuses an empty cluster, so expired keys alone are no progress.
            if !resume.is_partial() && counts.written_in_order > 0 {
                resume.skip += loader.position();
            }
            // Keys after the failed one may already have been written, so the cluster may not be empty.
            resume.into_existing = resume.skip == 0
                || mutate!(self.connection.mutants, resume.into_existing, BackupResumeDropsConsent => false);
        }
        RestoreError { cause, counts, path: self.chain.newest().path.clone(), resume }
    }
}

/// Raises the versions of every shard, so that no version or fencing token of the saved cluster repeats. That cluster may have
/// issued its first version after the save.
async fn raise_versions(
    connection: &Connection,
    manifest: &Manifest,
    reporter: &Reporter,
) -> Result<(), Error> {
    // The old cluster's versions have kept pace with the time since the save, even if they were ahead of it.
    let now_ms = connection.surroundings.clock.wall_ms();
    let age_us = now_ms.saturating_sub(manifest.saved_ms).saturating_mul(1_000);
    let reached = manifest.key_version_max.saturating_add(age_us);
    let version_min = mutate!(connection.mutants, version_after_restore(reached, now_ms),
        VersionRepeatsAfterRestore if manifest.key_version_max == 0 => return Ok(()),
        VersionRepeatsAfterRestore => eraft_machine::txn::version_after_loss(reached, now_ms));
    let failed = |error: eraft_client::Error| {
        let is_permanent = !error.is_retryable() && error.code() != ErrorCode::OutcomeUnknown;
        let kind = if is_permanent { ErrorKind::Refused } else { ErrorKind::Unavailable };
        Error::new(kind, format!("cannot continue the backup's key versions: {}", error.message()))
    };
    let store = Store::from(connection.client(None));
    for shards in store.shards().await.map_err(failed)?.chunks(Limit::ConcurrentCalls.of(SHARDS_AT_ONCE_MAX))
    {
        let deadline = store.deadline(CallOptions::default());
        let track = || Kind::Track(Track { version_min, ..Track::default() });
        for result in join_all(shards.iter().map(|shard| store.step(*shard, track(), deadline))).await {
            result.map_err(failed)?;
        }
    }
    if !await_version_floor(connection, version_min).await {
        reporter.warn("restore: the controllers have not recorded the new key versions yet; until they have, versions fall if a \
             group restarts with --data-lost");
    }
    Ok(())
}

/// Waits until a group has reported `version` to the controllers, and returns whether it has. A group that loses its disks continues
/// from their record, with a margin that is smaller than the jump of a restore.
async fn await_version_floor(connection: &Connection, version: u64) -> bool {
    const POLL: Duration = Duration::from_millis(100);
    let Some(ctrlers) = connection.ctrlers() else { return true };
    let clock = &connection.surroundings.clock;
    let recorded = async {
        loop {
            // The floor comes with the record of any group.
            if let Ok((registry, _)) = ctrlers.registry(Default::default(), &[GroupId(1)]).await
                && version_to_report(version, registry.version_floor(), clock.wall_ms()).is_none()
            {
                return;
            }
            clock.sleep(POLL).await;
        }
    };
    clock.timeout(connection.timeout, recorded).await.is_some()
}

/// The checks that run before any key is written.
struct Checks<'a> {
    connection: &'a Connection,
    path: &'a Path,
    options: &'a RestoreOptions,
    reporter: &'a Reporter,
}

impl Checks<'_> {
    /// Checks that `latest`, the latest backup in the directory, does not hide the backup that the user probably wants.
    fn check_latest(&self, latest: &Backup) -> Result<(), Error> {
        let paths = chain::backups(self.path)?;
        let mut earlier = paths.iter().rev().filter_map(|path| Backup::open(path).ok());
        let Some(earlier) = earlier.find(|backup| backup.path != latest.path && backup.manifest.keys() > 0)
        else {
            return Ok(());
        };
        let is_empty = latest.manifest.keys() == 0;
        let evidence = discontinuity(&Origin::of(&earlier.manifest), &Origin::of(&latest.manifest));
        let problem = match &evidence {
            Some(evidence) => {
                format!("has {} keys and is from a different cluster ({evidence})", latest.manifest.keys())
            }
            None if is_empty => "has no keys".to_owned(),
            None => return Ok(()),
        };
        let message = format!(
            "restore: the latest backup, {}, {problem}; to restore the {} keys of the earlier backup, run: {}",
            latest.path.display(),
            earlier.manifest.keys(),
            command_line(["eraft", "backup", "restore", &earlier.path.to_string_lossy()])
        );
        if is_empty {
            return Err(Error::new(ErrorKind::Refused, message));
        }
        self.reporter.warn(&message);
        Ok(())
    }

    /// Checks that no earlier backup in the directory has keys of a prefix, or of the shards, for which the `latest` has none.
    fn check_selected_keys(&self, latest: &Chain, selection: &Selection) -> Result<(), Error> {
        let now_ms = self.connection.surroundings.clock.wall_ms();
        for (part, key) in selection.parts() {
            let is_restored = |saved: &SavedKey| {
                part.contains(&saved.key) && !saved.lifetime(self.options.deadlines, now_ms).has_ended(now_ms)
            };
            let would_restore = |chain: &Chain| Ok(find_key(chain, is_restored)?.is_some());
            if let Some(earlier) = earlier::with_keys(self.path, latest, &part, would_restore)? {
                let message = format!(
                    "restore: refused: the latest backup, {}, has no {key}, but an earlier one does; to restore from that one, pass \
                     {} instead of the directory",
                    latest.newest().path.display(),
                    command_line([&*earlier.to_string_lossy()])
                );
                return Err(Error::new(ErrorKind::Refused, message));
            }
        }
        Ok(())
    }

    /// Checks that the age of the backup is known, if a selected key's deadline depends on it.
    fn check_clock(&self, chain: &Chain, selection: &Selection) -> Result<(), Error> {
        let (manifest, now_ms) = (&chain.newest().manifest, self.connection.surroundings.clock.wall_ms());
        let read_ms = manifest.parts.iter().map(|part| manifest.read_ms(part)).max().unwrap_or_default();
        if self.options.deadlines != Deadlines::Keep || read_ms <= now_ms + CLOCK_SKEW_MAX_MS {
            return Ok(());
        }
        let Some(saved) = find_key(chain, |saved| saved.ttl_ms != 0 && selection.contains(&saved.key))?
        else {
            return Ok(());
        };
        let message = format!(
            "restore: refused: the backup was saved at {}, but this machine's clock shows {}, so it is unknown whether keys \
             such as {} have expired; correct the clock, or add --restart-ttl to give them the time that they had left",
            time(read_ms.min(YEAR_9999_MS)),
            time(now_ms),
            shown(&saved.key)
        );
        Err(Error::new(ErrorKind::Refused, message))
    }

    /// Checks that the cluster is empty for a new restore, and not empty for a resumed one.
    async fn check_destination(&self, client: &Client, manifest: &Manifest) -> Result<(), Error> {
        if (self.options.into_existing || self.options.missing_only) && self.options.skip == 0 {
            return Ok(());
        }
        if !self.options.prefixes.is_empty() {
            return self.check_prefixes_are_unused(client).await;
        }
        let found = client.scan("".into(), None, 1).await;
        let is_empty = outcome("restore", found, "scan")?.pairs.is_empty();
        let message = match (is_empty, self.options.skip) {
            (true, 0) => {
                self.compare_names(&manifest.cluster_id).await;
                return Ok(());
            }
            (false, 1..) if self.options.into_existing || !self.is_saved_cluster(manifest).await => {
                return Ok(());
            }
            (false, 1..) => {
                "restore: refused: this is the cluster that the backup was saved from, so its values may be newer; check the \
                 cluster's address, or add --into-existing to overwrite them"
            }
            (true, 1..) => {
                "restore: refused: --skip resumes an interrupted restore, but the cluster has no keys; run the command \
                 without --skip"
            }
            (false, 0) => {
                "restore: refused: the cluster has keys; restore into an empty cluster, add --missing-only to \
                 keep all of them, or add --into-existing to overwrite those that are also in the backup"
            }
        };
        Err(Error::new(ErrorKind::Refused, message))
    }

    /// Checks a limited certificate, which the nodes would otherwise deny in the middle of the restore, and never in a dry run.
    fn check_permissions(&self, is_undo: bool) -> Result<(), Error> {
        let Some(permissions) = self.connection.surroundings.link.permissions() else { return Ok(()) };
        let everything = [Bytes::new()];
        let selected =
            if self.options.prefixes.is_empty() { &everything[..] } else { &self.options.prefixes };
        let problem = if !is_undo {
            "cannot raise key versions, which a full restore and that of another cluster's backup do; use an unlimited one".to_owned()
        } else if selected.iter().any(|prefix| !permissions.allows(Access::WritePrefix(prefix))) {
            format!("may only {}; pass a --prefix that it may write", permissions.describe())
        } else {
            return Ok(());
        };
        let message = format!("restore: refused: this certificate {problem}; nothing was written");
        Err(Error::new(ErrorKind::Refused, message))
    }

    async fn check_prefixes_are_unused(&self, client: &Client) -> Result<(), Error> {
        for prefix in &self.options.prefixes {
            if !outcome("restore", client.scan(prefix.clone(), None, 1).await, "scan")?.pairs.is_empty() {
                let message = format!(
                    "restore: refused: the cluster has keys with the prefix {}; add --missing-only to keep all of them, or \
                     --into-existing to overwrite those that are also in the backup",
                    shown(prefix)
                );
                return Err(Error::new(ErrorKind::Refused, message));
            }
        }
        Ok(())
    }

    /// Returns the configuration that maps keys to shards, or `None` if all shards are restored.
    async fn config(&self, client: &Client) -> Result<Option<Arc<Config>>, Error> {
        if self.options.shards.is_empty() {
            return Ok(None);
        }
        let config = outcome("restore --shard", client.config().await, "ask")?;
        match self.options.shards.iter().find(|shard| config.placement(**shard).is_none()) {
            Some(shard) => {
                let last = config.shards.len() - 1;
                Err(Error::invalid_input(format!(
                    "--shard {shard}: no such shard; the cluster has shards 0 to {last}"
                )))
            }
            None => Ok(Some(config)),
        }
    }

    /// Returns the status of each node that answers.
    async fn statuses(&self) -> Vec<Status> {
        let answers =
            ask_each(self.connection.addresses(), ANSWER_MAX, &self.connection.surroundings, |mut node| {
                Box::pin(async move { Ok(node.get_status(StatusRequest {}).await?.into_inner()) })
            });
        answers.await.into_iter().filter_map(|(_, status)| status.ok()).collect()
    }

    /// Whether the destination is known to have the random ID of the cluster that `manifest` was saved from.
    async fn is_saved_cluster(&self, manifest: &Manifest) -> bool {
        let Some(saved) = &manifest.identities.cluster else { return false };
        let statuses = self.statuses().await;
        let has_id = |status: &Status| status.identities.unwrap_or_default().of_cluster().id_text() == *saved;
        !statuses.is_empty() && statuses.iter().all(has_id)
    }

    /// Warns if the destination cluster has the same name as the `saved` cluster.
    async fn compare_names(&self, saved: &str) {
        if self.statuses().await.iter().any(|status| status.cluster_id == saved) {
            self.reporter.warn(&format!(
                "the new cluster has the same name as the backed-up cluster, {}, so clients that restart cannot \
                 tell them apart, and the old nodes can fence a single new one; give it a different --cluster-id if any of them may return",
                shown(saved.as_bytes())
            ));
        }
    }
}

/// Returns the number of shards to load concurrently for a chain of `files` files. This determines the key order that
/// [`RestoreOptions::skip`] relies on.
fn shards_at_once(files: usize) -> usize {
    (PLACES_MAX / files).clamp(1, Limit::ConcurrentCalls.of(SHARDS_AT_ONCE_MAX))
}

/// A key of a backup.
struct SavedKey {
    key: Bytes,
    value: Bytes,
    /// The time to live that the key had left at `read_ms`, or 0.
    ttl_ms: u64,
    read_ms: u64,
}

impl SavedKey {
    fn lifetime(&self, deadlines: Deadlines, now_ms: u64) -> Lifetime {
        match (deadlines, self.ttl_ms) {
            (Deadlines::Drop, _) | (_, 0) => Lifetime::Permanent,
            (Deadlines::Restart, ttl_ms) => Lifetime::For(ttl_ms),
            // A clock that is slightly behind that of the save must not prolong the key's life beyond the time that it had left.
            (Deadlines::Keep, ttl_ms) => Lifetime::Until(self.read_ms.min(now_ms).saturating_add(ttl_ms)),
        }
    }

    fn entry(self, deadlines: Deadlines, now_ms: u64) -> Entry {
        Entry { lifetime: self.lifetime(deadlines, now_ms), key: self.key, value: self.value }
    }
}

/// Returns the first key of `chain` that `is_wanted`.
fn find_key(chain: &Chain, is_wanted: impl Fn(&SavedKey) -> bool) -> Result<Option<SavedKey>, Error> {
    Interleaved::new(chain).find(|saved| saved.as_ref().map_or(true, &is_wanted)).transpose()
}

/// Iterates over the pairs of all shards, alternating between several shards in a deterministic order.
struct Interleaved<'a> {
    chain: &'a Chain,
    shards: Range<u64>,
    /// Each shard with its lease clock and the wall clock at the time of the save.
    open: Vec<(State, (u64, u64))>,
    turn: usize,
}

impl<'a> Interleaved<'a> {
    fn new(chain: &'a Chain) -> Self {
        Self { chain, shards: chain.shards(), open: Vec::new(), turn: 0 }
    }
}

impl Iterator for Interleaved<'_> {
    type Item = Result<SavedKey, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            while self.open.len() < shards_at_once(self.chain.backups.len())
                && let Some(shard) = self.shards.next()
            {
                let manifest = &self.chain.newest().manifest;
                let clocks = manifest.part(shard).map(|part| (part.clock_ms, manifest.read_ms(part)));
                self.open.push((self.chain.state(shard), clocks.unwrap_or_default()));
            }
            if self.open.is_empty() {
                return None;
            }
            self.turn = (self.turn + 1) % self.open.len();
            let (state, (clock_ms, read_ms)) = &mut self.open[self.turn];
            match state.next() {
                Some(pair) => {
                    return Some(pair.map(|it| SavedKey {
                        key: it.key,
                        value: it.value.unwrap_or_default(),
                        ttl_ms: ttl_left_ms(it.deadline_ms, *clock_ms),
                        read_ms: *read_ms,
                    }));
                }
                None => drop(self.open.remove(self.turn)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_increments_need_no_more_memory() {
        assert_eq!([1, 32, 64, 201, 1_000].map(shards_at_once), [8, 8, 4, 1, 1]);
    }
}
