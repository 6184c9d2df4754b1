//! The fault `ops.backup`: an operator saves a full or incremental backup, verifies and prunes the directory, and restores
//! the backup into a new cluster.
//!
//! The oracle admin.backup checks the promises of docs/operate/BACKUP.md: each shard is restored as it was at one log index,
//! with every write that had been acknowledged when the save began, and with all or none of each transaction. Keys keep their
//! remaining times to live and get higher versions, and keys with a lease are omitted and counted. The files are real, in a
//! temporary directory. Nothing in a run depends on that directory's name.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{ConfigNum, GroupId, Index, ShardId};
use eraft_env::random::Draw;
use eraft_env::timers::Clock;
use eraft_ops::backup::{self, Compression, PruneOptions, SaveOptions, Saved};
use eraft_ops::{Error, ErrorKind, Event, Reporter};
use eraft_sim_oracles::observer::transactions::check_whole_after_losses;
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_plan::schedule::Plan;
use eraft_sim_pure::diagnosis::{Key, Statement, Value};
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::{ADMIN_BACKUP, ADMIN_COPIES, VERSION_RISES};
use eraft_sim_pure::statement;
use eraft_testbed_core::RunError;
use futures_util::future::{Either, select};
use serde::Deserialize;
use tempfile::TempDir;
use tokio::sync::{Mutex, Notify};

use super::Admin;
use super::journal::{Pairs, Stored, Write};
use super::partial_restore::Backup;
use super::{Order, ensure, while_operator};

/// The fractions of saves that are forced to be full, that resume an interrupted save, that find the latest backup
/// corrupt, and that are followed by pruning.
const FULL_FRACTION: f64 = 0.15;
const INTERRUPTED_FRACTION: f64 = 0.25;
const CORRUPTED_FRACTION: f64 = 0.15;
const PRUNED_FRACTION: f64 = 0.3;
/// The retention periods of pruning, and the ages after which a series begins with a new full backup.
const KEEP_MS: [u64; 3] = [0, 300, 800];
const FULL_EVERY_MS: [u64; 3] = [600, 3_600_000, 3_600_000];

/// Creates the directory for the backups of a run, if its plan has any. Call this outside the runtime, whose random
/// numbers would give concurrent runs of a seed the same name.
pub fn directory(plan: &Plan) -> Result<Option<TempDir>, RunError> {
    let has_backups = plan.has(ActionKind::OpsBackup);
    has_backups.then(|| TempDir::with_prefix("eraft-sim-")).transpose().map_err(|error| {
        RunError::Internal(format!("cannot create a temporary directory for backups: {error}; check TMPDIR"))
    })
}

/// The backup files of a run.
pub(super) struct Backups {
    pub root: PathBuf,
    /// The latest backup in the directory of incremental backups. Locked while an operator uses that directory.
    latest: Mutex<Option<PathBuf>>,
    /// The start of the save of the backup on which the next one can build.
    begun: parking_lot::Mutex<Duration>,
    /// The file that was compared last, and the keys that it has restored.
    pub compared: parking_lot::Mutex<Option<(PathBuf, Pairs)>>,
}

impl Backups {
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root, latest: Mutex::default(), begun: Default::default(), compared: Default::default() }
    }

    /// The copy of the run's first full backup, which is neither pruned nor corrupted.
    pub(super) fn first(&self) -> PathBuf {
        self.root.join("first.eraft")
    }

    /// Removes the name of the temporary directory from a message, because a violation must be the same in every replay.
    pub(super) fn anonymized(&self, message: Statement) -> Statement {
        Statement::new(
            message.text().replace(&*self.root.to_string_lossy(), "DIR"),
            message.diagnosis().clone(),
        )
    }

    /// The operator's report of a backup that is wrong or has failed.
    fn failure(&self, why: Statement) -> Statement {
        while_operator("saves a backup and restores it into a new cluster", self.anonymized(why))
    }
}

/// One shard in the manifest of a backup.
#[derive(Deserialize)]
struct Part {
    shard: u64,
    group: Option<u64>,
    index: u64,
    #[serde(default)]
    clock_ms: u64,
}

/// A save's result, unless it violates the oracle. The inner error says why the cluster was unavailable.
type Attempt = Result<Result<Saved, Error>, Statement>;

impl Admin {
    /// Whether the cluster has keys.
    pub(super) fn can_back_up(&self) -> bool {
        self.world.plan.configuration.cluster.ctrlers == 0 || self.world.is_sharded()
    }

    pub(super) async fn back_up(self: Arc<Self>, mut order: Order) -> bool {
        self.can_back_up() && self.checked_backup(&mut order.draw).await.is_ok()
    }

    pub(super) async fn backup_drill(self: &Arc<Self>) -> Result<(), Statement> {
        let draw = &mut self.world.draws.draw("backup drill", self.serial(), 0);
        if self.world.watcher.checks(VERSION_RISES) {
            self.restore_first_backup(draw).await.map_err(|message| self.backups.failure(message))?;
        }
        match self.world.watcher.checks(ADMIN_COPIES) {
            true => self.copies_drill(draw).await,
            false => self.checked_backup(draw).await,
        }
    }

    /// Saves a backup and reports any violation. Returns an error if no backup was saved.
    pub(super) async fn checked_backup(self: &Arc<Self>, draw: &mut Draw) -> Result<(), Statement> {
        let backups = &self.backups;
        let attempt = match backups.latest.try_lock() {
            Ok(mut latest) => self.extend_directory(&mut latest, draw).await,
            Err(_) => {
                let file = backups.root.join(format!("{}.eraft", self.serial()));
                self.save_and_restore(&file, &save_options(false, draw), draw).await
            }
        };
        let attempt = attempt.map_err(|message| backups.failure(message));
        self.world.verify(ADMIN_BACKUP, attempt.as_ref().err().cloned());
        attempt?.map(drop).map_err(|error| backups.failure(error.message.into()))
    }

    async fn extend_directory(&self, latest: &mut Option<PathBuf>, draw: &mut Draw) -> Attempt {
        let directory = self.backups.root.join("series");
        let corrupted = latest.take_if(|_| draw.chance(CORRUPTED_FRACTION));
        if let Some(file) = &corrupted {
            corrupt(file, draw)?;
            self.world.watcher.remark("operator", "corrupts the latest file of its series of backups");
            *self.backups.begun.lock() = Duration::ZERO;
        }
        // This backup may record the epoch from before a recent recovery, and the next one then needs `--new-cluster` too.
        let begun =
            if self.world.has_unannounced_recovery() { Duration::ZERO } else { self.world.time.elapsed() };
        let options = save_options(self.world.had_other_history(*self.backups.begun.lock()), draw);
        let last_full_ms = last_full_ms(&directory);
        let is_due = || {
            last_full_ms.is_some_and(|saved_ms| {
                Duration::from_millis(Clock::default().wall_ms().saturating_sub(saved_ms))
                    >= options.full_every
            })
        };
        let was_due = is_due();
        let saved = self.save_and_restore(&directory, &options, draw).await?;
        if let Some(file) = &corrupted {
            std::fs::remove_file(file).map_err(|error| format!("{}: {error}", file.display()))?;
        }
        let Ok(Saved { path, manifest, .. }) = &saved else { return Ok(saved) };
        let is_full = manifest.kind() == "full";
        let must_be_full = options.full || options.new_cluster || corrupted.is_some() || was_due;
        ensure(is_full == must_be_full || (is_full && (latest.is_none() || is_due())), || {
            statement!(
                "the backup {path} is {actual}, but must be {expected}",
                path = path.display().to_string(),
                actual = manifest.kind().to_string(),
                expected = if must_be_full { "full" } else { "incremental" }
            )
        })?;
        (*latest, *self.backups.begun.lock()) = (Some(path.clone()), begun);
        if draw.chance(PRUNED_FRACTION) {
            prune(&directory, path, draw)?;
        }
        let verified = backup::verify(&directory, &Reporter::default()).map_err(|error| error.message)?;
        ensure(verified.errors.is_empty(), || {
            format!("intact backups fail verification: {}", verified.errors[0])
        })?;
        Ok(saved)
    }

    async fn save_and_restore(&self, path: &Path, options: &SaveOptions, draw: &mut Draw) -> Attempt {
        let mut written = self.journal.write_count();
        let (begun, mut saved) = (self.world.time.elapsed(), None);
        let first_config = self.world.watcher.latest_config().map_or(ConfigNum(0), |config| config.num);
        if draw.chance(INTERRUPTED_FRACTION) {
            saved = self
                .save_partly(path, options, draw.below(self.world.plan.configuration.workload.keys))
                .await;
        }
        let saved = match saved {
            Some(saved) => saved,
            None => {
                written = self.journal.write_count();
                backup::save(&self.connect_to_cluster(), path, options, &Reporter::default()).await
            }
        };
        let saved_at = begun..=self.world.time.elapsed();
        if Exemption::BackupDuringLoss.applies(self.world.has_lost_history(begun)) {
            return Ok(saved);
        }
        let configs = (1..).map_while(|num| self.world.watcher.config(ConfigNum(num)));
        let last_without_groups =
            configs.filter(|config| config.groups.is_empty()).map(|config| config.num).max();
        let saved = match saved {
            Ok(saved) if Exemption::ForeignBackup.applies(self.is_foreign(&saved, begun)) => {
                return Ok(Ok(saved));
            }
            Ok(saved) => saved,
            Err(error)
                if is_excusable(error.kind, first_config, last_without_groups)
                    || Exemption::ForeignBackup.applies(self.world.had_other_history(begun)) =>
            {
                return Ok(Err(error));
            }
            Err(error) => {
                return Err(statement!("the save fails for a reason that no fault explains: {error}"));
            }
        };
        let (leased, expected): (Pairs, Pairs) =
            self.expected_contents(&saved, written)?.into_iter().partition(|(_, it)| it.record.lease != 0);
        // Restoring a directory can be refused if its latest backup is empty, or from another cluster or epoch, so name the file.
        let path = if expected.is_empty() || self.world.had_other_history(Duration::ZERO) {
            &saved.path
        } else {
            path
        };
        let restored = self
            .restored(path, &Backup { path: &saved.path, pairs: &expected, saved: saved_at }, draw)
            .await?;
        check_contents(&expected, &restored)?;
        let values = restored.iter().map(|(key, stored)| (key.clone(), stored.value.clone())).collect();
        self.world
            .watcher
            .applied(|applied| check_whole_after_losses(&values, applied))
            .map_err(|part| format!("the backup contains {part}"))?;
        ensure(saved.manifest.keys() == expected.len() as u64, || {
            statement!(
                "the manifest counts {actual} keys instead of {expected}",
                actual = saved.manifest.keys(),
                expected = expected.len()
            )
        })?;
        ensure(saved.manifest.omitted_keys() == leased.len() as u64, || {
            statement!(
                "the manifest counts {actual} omitted keys instead of {expected}",
                actual = saved.manifest.omitted_keys(),
                expected = leased.len()
            )
        })?;
        if saved.manifest.kind() == "full" && !self.backups.first().exists() {
            std::fs::copy(&saved.path, self.backups.first()).map_err(|error| error.to_string())?;
        }
        *self.backups.compared.lock() = Some((saved.path.clone(), restored));
        Ok(Ok(saved))
    }

    /// Starts a save and cancels it after more than `keys` keys. Returns its result if it ended first.
    async fn save_partly(
        &self,
        path: &Path,
        options: &SaveOptions,
        keys: u64,
    ) -> Option<Result<Saved, Error>> {
        let enough = Arc::new(Notify::new());
        let reached = enough.clone();
        let reporter = Reporter::new(move |event| {
            if matches!(event, Event::Progress(progress) if progress.keys > keys) {
                reached.notify_one();
            }
        });
        let connection = self.connect_to_cluster();
        let saving = Box::pin(backup::save(&connection, path, options, &reporter));
        match select(Box::pin(enough.notified()), saving).await {
            Either::Left(_) => None,
            Either::Right((saved, _)) => Some(saved),
        }
    }

    /// Whether a save that has started at `begun` may have made its first contact with a foreign cluster, and has saved that one.
    fn is_foreign(&self, saved: &Saved, begun: Duration) -> bool {
        let place = self.first_contact();
        let members = self.world.nodes_of(place).into_iter().filter(|id| !self.world.is_astray(*id));
        let mut ids = members.map(|id| self.world.identities_of(id).of_group());
        let manifest = serde_json::to_value(&saved.manifest).unwrap_or_default();
        let cluster = manifest["identities"]["cluster"].as_str().unwrap_or_default();
        self.had_other_history_at(place, begun) && !ids.any(|own| own.has_id(cluster))
    }

    /// Returns the keys at the log indexes and the lease clocks in the manifest. `written` writes had been applied before the save.
    fn expected_contents(&self, saved: &Saved, written: usize) -> Result<Pairs, Statement> {
        let parts =
            serde_json::to_value(&saved.manifest).and_then(|json| Vec::<Part>::deserialize(&json["parts"]));
        let (writes, mut expected) = (self.journal.writes(), Pairs::new());
        for Part { shard, group, index, clock_ms } in
            parts.map_err(|error| format!("the manifest is malformed: {error}"))?
        {
            let place = group.map_or(Place::Alone, |group| Place::Group(GroupId(group)));
            let read = || {
                statement!(
                    "the backup reads shard {shard} at entry {index} of {group}",
                    shard = ShardId(shard),
                    index = Index(index),
                    group = wording::group(place)
                )
            };
            let applied = self.journal.applied(place, index);
            let included = applied
                .ok_or_else(|| statement!("{read}, which no replica has applied", read = read()))?
                .writes;
            for (key, stored) in replay(&writes, shard, included, written)
                .map_err(|why| statement!("{read}, {why}", read = read(), why))?
            {
                ensure(stored.ttl_ms_at(clock_ms) <= stored.ttl_ms(), || {
                    statement!(
                        "{read} with a lease clock from before the write to {key}",
                        read = read(),
                        key = Key(&key)
                    )
                })?;
                expected.insert(key, Stored { clock_ms, ..stored });
            }
        }
        Ok(expected)
    }
}

fn save_options(new_cluster: bool, draw: &mut Draw) -> SaveOptions {
    SaveOptions {
        full: draw.chance(FULL_FRACTION),
        full_every: Duration::from_millis(draw.pick(&FULL_EVERY_MS).copied().unwrap_or_default()),
        new_cluster,
        compression: draw
            .pick(&[Compression::None, Compression::Fast, Compression::Best])
            .copied()
            .unwrap_or_default(),
    }
}

/// The time of the latest full backup in `directory`.
fn last_full_ms(directory: &Path) -> Option<u64> {
    let backups = backup::list(directory).ok()?.backups;
    backups.iter().filter(|it| it.manifest.kind() == "full").map(|it| it.manifest.saved_ms).max()
}

/// Whether faults can explain an error of this `kind`, in a save that began under `first_config`.
fn is_excusable(kind: ErrorKind, first_config: ConfigNum, last_without_groups: Option<ConfigNum>) -> bool {
    Exemption::BackupUnavailable.applies(match kind {
        ErrorKind::Unavailable | ErrorKind::OutcomeUnknown => true,
        ErrorKind::Refused => last_without_groups >= Some(first_config),
        _ => false,
    })
}

/// Returns the contents of `shard` after the first `included` writes. Fails if that omits any of the first `required`.
fn replay(writes: &[Write], shard: u64, included: usize, required: usize) -> Result<Pairs, Statement> {
    let mut pairs = Pairs::new();
    for (number, Write { key, value, .. }) in
        writes.iter().enumerate().filter(|(_, write)| write.shard == shard)
    {
        match value {
            _ if number >= included && number < required => {
                return Err(statement!("which lacks a write to {key} from before the save", key = Key(key)));
            }
            _ if number >= included => break,
            Some(value) => pairs.insert(key.clone(), value.clone()),
            None => pairs.remove(key),
        };
    }
    Ok(pairs)
}

fn check_contents(expected: &Pairs, restored: &Pairs) -> Result<(), Statement> {
    let promised = |it: &Stored| (it.value.clone(), it.ttl_ms(), it.record.lease);
    let shown = |stored: Option<&Stored>| match stored {
        Some(it) if it.ttl_ms() != 0 => statement!(
            "{value} with a time to live of {ms} ms",
            value = Value(Some(&it.value)),
            ms = it.ttl_ms()
        ),
        _ => statement!("{value}", value = Value(stored.map(|it| &it.value))),
    };
    expected.keys().chain(restored.keys()).try_for_each(|key| {
        let (is, was, key) = (restored.get(key), expected.get(key), Key(key));
        ensure(is.map(promised) == was.map(promised), || {
            statement!(
                "{key} is restored with {actual}, but had {expected} when it was saved",
                key,
                actual = shown(is),
                expected = shown(was)
            )
        })?;
        let [new, old] = [is, was].map(|stored| stored.map_or(0, |it| it.record.version));
        ensure(old == 0 || new > old, || {
            statement!(
                "{key} had version {old}, and is restored with version {actual}; a restore must raise \
                 every version",
                key,
                actual = new
            )
        })
    })
}

/// Flips one bit of a backup file, which must then fail verification.
fn corrupt(file: &Path, draw: &mut Draw) -> Result<(), Statement> {
    let failed = |error: std::io::Error| format!("{}: {error}", file.display());
    let mut bytes = std::fs::read(file).map_err(failed)?;
    let offset = draw.below(bytes.len() as u64) as usize;
    bytes[offset] ^= 1 << draw.below(8);
    std::fs::write(file, bytes).map_err(failed)?;
    let errors = backup::verify(file, &Reporter::default()).map_err(|error| error.message)?.errors;
    ensure(!errors.is_empty(), || {
        format!("{} passes verification with a flipped bit at offset {offset}", file.display())
    })
}

/// Prunes `directory`, which must keep its `latest` backup and all recent ones.
fn prune(directory: &Path, latest: &Path, draw: &mut Draw) -> Result<(), Statement> {
    let keep = Duration::from_millis(draw.pick(&KEEP_MS).copied().unwrap_or_default());
    let options = PruneOptions { keep, dry_run: draw.chance(0.2) };
    let before = backup::list(directory).map_err(|error| error.message)?.backups;
    let pruned = backup::prune(directory, &options, &Reporter::default()).map_err(|error| error.message)?;
    let now_ms = Clock::default().wall_ms();
    before.iter().try_for_each(|backup| {
        let is_recent = Duration::from_millis(now_ms.saturating_sub(backup.manifest.saved_ms)) < keep;
        let is_removed = pruned.removed.contains(&backup.path);
        ensure(
            (is_removed && !options.dry_run) != backup.path.exists()
                && !(is_removed && (is_recent || backup.path == latest)),
            || format!("pruning wrongly deleted or kept {}", backup.path.display()),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_checks_find_stale_and_wrong_contents() {
        let stored = |value: &'static str| Stored { value: value.into(), ..Stored::default() };
        let write =
            |shard, value: Option<&'static str>| Write { shard, key: "a".into(), value: value.map(stored) };
        let writes = [write(0, Some("1")), write(1, Some("2")), write(0, None)];
        let first = replay(&writes, 0, 1, 2).expect("the second write is to another shard");
        assert_eq!(first, Pairs::from([("a".into(), stored("1"))]));
        assert!(replay(&writes, 0, 2, 3).is_err(), "the deletion preceded the save");
        let last = replay(&writes, 0, 3, 3).unwrap();
        assert_eq!(check_contents(&last, &Pairs::new()), Ok(()));
        assert!(check_contents(&last, &first).is_err() && check_contents(&first, &last).is_err());
        let expiring = |version, deadline_ms, clock_ms| {
            let record = eraft_proto::txn::KeyRecord { version, deadline_ms, ..Default::default() };
            Pairs::from([("a".into(), Stored { record, clock_ms, ..stored("1") })])
        };
        let is_copy = |restored| check_contents(&expiring(7, 900, 400), &restored).is_ok();
        assert!(is_copy(expiring(8, 510, 10)));
        assert!(
            !is_copy(expiring(8, 900, 10)) && !is_copy(expiring(8, 0, 10)) && !is_copy(expiring(7, 510, 10))
        );
    }

    #[test]
    fn is_excusable_accepts_a_refusal_only_if_no_group_was_joined_during_the_save() {
        let is_excused = |kind, first_config| is_excusable(kind, ConfigNum(first_config), Some(ConfigNum(3)));
        assert!(Exemption::BackupUnavailable.is_used_by(|| assert!(is_excused(ErrorKind::Refused, 3))));
        assert!(is_excused(ErrorKind::Unavailable, 4));
        assert!(!is_excused(ErrorKind::Refused, 4), "a group had joined again before the save");
    }
}
