//! The `backup` commands: arguments and output. [`eraft_ops::backup`] does the work.

use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use serde_json::json;

use crate::cli::common::client::{ClientArgs, signals};
use crate::cli::common::failure::Failure;
use crate::cli::common::operations::reporter;
use crate::cli::common::output::{Output, command_line, note};
use crate::cli::common::target::Fallback;
use crate::cli::common::values::{argument, duration, shown};
use crate::cli::keys::deadlines::DeadlineArgs;
use eraft_base::types::ShardId;
use eraft_ops::Error;
use eraft_ops::backup::{
    self, Listing, PruneOptions, Pruned, RestoreError, RestoreOptions, Restored, SaveOptions, Saved, Verified,
};
use eraft_ops::loader::Deadlines;

const HEADER: [&str; 7] = ["FILE", "KIND", "SAVED", "KEYS", "CHANGED", "SIZE", "CLUSTER"];

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum Backup {
    /// Back up a running cluster. After the first backup in a directory, only changes are saved.
    #[command(after_help = "Examples:
  eraft backup save /backup                      add a backup to this directory
  eraft backup save /backup --full               force a full backup
  eraft backup save before-upgrade.eraft         save a standalone full backup

The backup contains every write that was acknowledged before the command started. Each group is read from a
consistent snapshot, and a transaction is included completely or not at all. Keys with a lease are
omitted. The file gets its final name only after it is complete and fsynced. A directory that holds backups of a
different cluster is refused.")]
    Save(Save),
    /// List the backups in a directory.
    #[command(after_help = "Examples:
  eraft backup list /backup
  eraft backup list /backup -o json | jq .parts      JSON output has one manifest per line")]
    List(List),
    /// Verify the checksums of backups. No cluster is needed.
    #[command(after_help = "Examples:
  eraft backup verify /backup                    verify every backup
  eraft backup verify /backup/20260102T030405.678Z-full.eraft

Exits with code 5 and names the file if a backup is corrupt or incomplete.")]
    Verify(Verify),
    /// Restore a backup into a new cluster of any shape, or bring deleted keys back.
    #[command(after_help = "Examples:
  eraft backup restore /backup                   restore the latest backup
  eraft backup restore /backup/20260102T030405.678Z-increment.eraft
  eraft backup restore /backup --prefix orders/ --missing-only --dry-run
                                                 count the deleted keys under orders/ that would come back

The backup is verified before any key is written. Unless --missing-only or --into-existing is given, the cluster must
be empty or, with --prefix, have no key with that prefix. A restore never deletes a key. Keys keep their deadlines, and
those that have expired since the save are skipped and counted.")]
    Restore(Restore),
    /// Delete expired backups from a directory.
    #[command(after_help = "Examples:
  eraft backup prune /backup                     keep the last 7 days and the files they depend on
  eraft backup prune /backup --keep 30d --dry-run

A backup is deleted only if a newer backup of the same cluster remains and passes verification, so the latest
restorable backup is always kept. Exits with code 5 if a remaining backup is corrupt.")]
    Prune(Prune),
}

impl Backup {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Save(save) => save.run(output).await,
            Self::List(list) => list.run(output),
            Self::Verify(verify) => verify.run(output),
            Self::Restore(restore) => restore.run(output).await,
            Self::Prune(prune) => prune.run(output),
        }
    }
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Save {
    /// A backup directory, or the name of a new file ending in .eraft.
    path: PathBuf,
    /// Save a full backup instead of only the changes since the last backup in the directory.
    #[arg(long)]
    full: bool,
    /// Save a full backup if the last full backup is older than this.
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = duration)]
    full_every: Duration,
    /// Save a full backup even though the directory holds backups of a different cluster, for example after a restore.
    #[arg(long)]
    new_cluster: bool,
    /// Compression of the backup file: none, fast or best.
    #[arg(long, value_name = "LEVEL", default_value = "fast", value_parser = compression)]
    compression: backup::Compression,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct List {
    /// A backup directory or a single backup file.
    path: PathBuf,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Verify {
    /// A backup directory, or a single backup file, which is verified together with the files it depends on.
    path: PathBuf,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Prune {
    /// The backup directory.
    path: PathBuf,
    /// Retention period. Newer backups, and the files they depend on, are kept.
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = duration)]
    keep: Duration,
    /// Show which files would be deleted, without deleting them.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Clone, Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("existing").args(["into_existing", "missing_only"]).multiple(true))]
pub(crate) struct Restore {
    /// A backup file, or a directory to restore the latest backup from.
    path: PathBuf,
    /// Restore into a cluster that already has keys. Keys in the backup are overwritten, and other keys are kept.
    #[arg(long)]
    into_existing: bool,
    /// Restore only the keys that the cluster lacks. No key is overwritten, even if it is written during the restore, and even
    /// with --into-existing.
    #[arg(long)]
    missing_only: bool,
    /// Restore only the keys that start with this text. May be repeated.
    #[arg(long = "prefix", value_name = "TEXT")]
    prefixes: Vec<String>,
    /// Interpret the prefixes as hexadecimal.
    #[arg(long)]
    key_hex: bool,
    /// Count the keys that would be restored and those that exist, and write nothing.
    #[arg(long)]
    dry_run: bool,
    /// Skip the first N keys, to resume an interrupted restore of the same backup.
    #[arg(long, value_name = "N", default_value = "0")]
    skip: u64,
    /// Restore only the keys of this shard, after it has lost its data. May be repeated. This can leave a transaction
    /// across shards partly applied.
    #[arg(long = "shard", value_name = "SHARD", requires = "existing", conflicts_with = "skip")]
    shards: Vec<u64>,
    #[command(flatten)]
    deadlines: DeadlineArgs,
    #[command(flatten)]
    client: ClientArgs,
}

fn compression(text: &str) -> Result<backup::Compression, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "none" => Ok(backup::Compression::None),
        "fast" => Ok(backup::Compression::Fast),
        "best" => Ok(backup::Compression::Best),
        _ => Err("expected none, fast or best"),
    }
}

impl Save {
    async fn run(self, output: Output) -> Result<(), Failure> {
        let mut options = SaveOptions::default();
        options.full = self.full;
        options.full_every = self.full_every;
        options.new_cluster = self.new_cluster;
        options.compression = self.compression;
        let Saved { path, manifest, file_bytes, received_bytes, elapsed, .. } =
            backup::save(&self.client.connect(Fallback::Never).await?, &self.path, &options, &reporter())
                .await?;
        if output.is_json() {
            return output.json(&json!({
                "file": path, "kind": manifest.kind(), "keys": manifest.keys(), "bytes": manifest.bytes(),
                "changes": manifest.changes(), "received_bytes": received_bytes, "file_bytes": file_bytes,
                "omitted_keys": manifest.omitted_keys(), "seconds": elapsed.as_secs_f64(),
            }));
        }
        let omitted = omitted(manifest.omitted_keys(), manifest.may_omit_expiring_keys());
        output.line(&format!(
            "saved {}: {}, {} keys, {} changed, {} received, {} on disk, {:.1} s{omitted}",
            path.display(),
            manifest.kind(),
            manifest.keys(),
            manifest.changes(),
            size(received_bytes),
            size(file_bytes),
            elapsed.as_secs_f64()
        ))
    }
}

impl List {
    fn run(self, output: Output) -> Result<(), Failure> {
        let Listing { backups, errors, .. } = backup::list(&self.path)?;
        Self::print(&backups, output)?;
        report_errors(errors)
    }

    fn print(backups: &[backup::Backup], output: Output) -> Result<(), Failure> {
        if output.is_json() {
            for backup in backups {
                let mut json = json!(backup.manifest);
                json["file"] = json!(backup.path);
                json["file_bytes"] = json!(backup.file_bytes);
                output.json(&json)?;
            }
            return Ok(());
        }
        let row = |backup: &backup::Backup| {
            let manifest = &backup.manifest;
            vec![
                backup.name(),
                manifest.kind().to_owned(),
                manifest.local_clock().unwrap_or_else(|| manifest.saved_at.clone()),
                manifest.keys().to_string(),
                manifest.changes().to_string(),
                size(backup.file_bytes),
                manifest.cluster_id.clone(),
            ]
        };
        output.rows(&HEADER, backups.iter().map(row).collect())?;
        for backup in backups {
            if let Some(clock) = backup.manifest.local_clock() {
                note(&format!(
                    "{} was saved when the clock showed {clock}, which was earlier than the date of the previous backup",
                    backup.name()
                ));
            }
        }
        for backup in backups.iter().filter(|backup| backup.manifest.omitted_keys() > 0) {
            note(&format!(
                "{} has {} keys{}",
                backup.name(),
                backup.manifest.keys(),
                omitted(backup.manifest.omitted_keys(), backup.manifest.may_omit_expiring_keys())
            ));
        }
        Ok(())
    }
}

impl Verify {
    fn run(self, output: Output) -> Result<(), Failure> {
        let Verified { files, keys, omitted_keys, may_omit_expiring_keys, errors, .. } =
            backup::verify(&self.path, &reporter())?;
        if output.is_json() {
            output.json(&json!({ "verified": files, "keys": keys, "omitted_keys": omitted_keys }))?;
        } else if files > 0 {
            let ok = if errors.is_empty() { "OK: " } else { "" };
            let keys = format!("{keys} keys in total in the latest backup of each chain");
            let omitted = omitted(omitted_keys, may_omit_expiring_keys);
            output.line(&format!("{ok}{files} files are intact, with {keys}{omitted}"))?;
        }
        report_errors(errors)
    }
}

impl Prune {
    fn run(self, output: Output) -> Result<(), Failure> {
        let mut options = PruneOptions::default();
        options.keep = self.keep;
        options.dry_run = self.dry_run;
        let Pruned { removed, spared, errors, .. } = backup::prune(&self.path, &options, &reporter())?;
        if output.is_json() {
            output.json(&json!({ "removed": removed, "spared": spared, "dry_run": self.dry_run }))?;
            return report_errors(errors);
        }
        for path in &removed {
            let action = if self.dry_run { "would remove" } else { "removed" };
            output.line(&format!("{action} {}", path.display()))?;
        }
        for path in &spared {
            let reason = "it has expired, but no newer backup of the same cluster is restorable";
            output.line(&format!("kept {}: {reason}", path.display()))?;
        }
        report_errors(errors)
    }
}

impl Restore {
    async fn run(self, output: Output) -> Result<(), Failure> {
        let mut options = RestoreOptions::default();
        options.into_existing = self.into_existing;
        options.skip = self.skip;
        options.shards = self.shards.iter().copied().map(ShardId).collect();
        let prefixes = self.prefixes.iter().map(|prefix| argument("--prefix", prefix, self.key_hex));
        options.prefixes = prefixes.collect::<Result<_, _>>()?;
        options.missing_only = self.missing_only;
        options.deadlines = self.deadlines.into();
        options.dry_run = self.dry_run;
        let restore = backup::Restore::prepare(
            &self.client.connect(Fallback::Never).await?,
            &self.path,
            &options,
            &reporter(),
        )
        .await?;
        let mut signals = signals()?;
        let interrupted = async {
            signals.next().await;
        };
        let restored =
            restore.run_until(interrupted).await.map_err(|error| self.with_resume_command(error))?;
        if output.is_json() {
            return output.json(&json!({
                "file": restored.path, "keys": restored.total_keys, "bytes": restored.total_bytes, "skipped": self.skip,
                "omitted_keys": restored.omitted_keys, "existing_keys": restored.existing_keys,
                "expired_keys": restored.expired_keys, "dry_run": self.dry_run,
            }));
        }
        output.line(&summary(&options, &restored))
    }

    /// Converts `error` to a failure that ends with the command for resuming the restore.
    fn with_resume_command(&self, error: RestoreError) -> Failure {
        let message = match self.dry_run {
            true => format!("restore: {}; nothing was written", error.cause),
            false => format!("{error}; to resume, run: {}", self.resume_command(&error)),
        };
        Failure::new(Failure::from(error.cause).code, message)
    }

    /// The command repeats every flag that limits the restore or selects its cluster. Without one of them, it would overwrite
    /// other keys, or the cluster that a variable names.
    fn resume_command(&self, RestoreError { path, resume, .. }: &RestoreError) -> String {
        let mut flags = vec![match resume.skip {
            _ if resume.missing_only => "--missing-only".to_owned(),
            0 => "--into-existing".to_owned(),
            skip if resume.into_existing => format!("--skip {skip} --into-existing"),
            skip => format!("--skip {skip}"),
        }];
        flags.extend(self.shards.iter().map(|shard| format!("--shard {shard}")));
        // With `=`, a prefix may start with a dash.
        flags.extend(
            self.prefixes.iter().map(|prefix| format!("--prefix={}", command_line([prefix.as_str()]))),
        );
        flags.extend(match resume.deadlines {
            Deadlines::Keep => None,
            Deadlines::Restart => Some("--restart-ttl".to_owned()),
            Deadlines::Drop => Some("--drop-ttl".to_owned()),
        });
        flags.extend(self.key_hex.then(|| "--key-hex".to_owned()));
        let arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());
        flags.extend(ClientArgs::flags_in(arguments).iter().map(|word| command_line([word.as_str()])));
        format!("eraft backup restore {} {}", command_line([&*path.to_string_lossy()]), flags.join(" "))
    }
}

/// Describes the result of a restore. It names the prefixes, because ERAFT_PREFIX may have been set for another command.
fn summary(options: &RestoreOptions, restored: &Restored) -> String {
    let action = if options.dry_run { "would restore" } else { "restored" };
    let mut line = format!(
        "{action} {} keys, {}, from {}",
        restored.keys,
        size(restored.bytes),
        restored.path.display()
    );
    if !options.prefixes.is_empty() {
        let prefixes: Vec<String> = options.prefixes.iter().map(|prefix| shown(prefix)).collect();
        line += &format!("; only keys with the prefix {}", prefixes.join(" or "));
    }
    if let Some(existing) = restored.existing_keys {
        line += &match (options.missing_only, options.dry_run) {
            (true, false) => format!("; kept {existing} existing keys"),
            (true, true) => format!("; would keep {existing} existing keys"),
            (false, _) => format!("; would overwrite {existing} existing keys"),
        };
    }
    if restored.expired_keys > 0 {
        line += &format!(
            "; left out {} keys that have expired, which --restart-ttl restores",
            restored.expired_keys
        );
    }
    if options.skip > 0 {
        line += &format!("; skipped the first {}", options.skip);
    }
    line + &omitted(restored.omitted_keys, restored.may_omit_expiring_keys)
}

/// Prints all errors but the last, which becomes the failure of the command.
fn report_errors(mut errors: Vec<Error>) -> Result<(), Failure> {
    let Some(last) = errors.pop() else { return Ok(()) };
    errors.iter().for_each(|error| note(&error.message));
    Err(last.into())
}

/// The end of a summary, for a backup that omits `keys`.
fn omitted(keys: u64, may_be_expiring: bool) -> String {
    match keys {
        0 => String::new(),
        _ if may_be_expiring => format!(
            "; omitted {keys} keys with a lease or a time to live, because releases before 0.1.4 back up neither"
        ),
        _ => format!("; omitted {keys} keys with a lease"),
    }
}

/// Formats a byte count in human-readable units.
fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}
