//! The `backup list`, `backup verify` and `backup prune` commands.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::json;

use super::super::failure::Failure;
use super::super::output::{Output, note};
use super::super::values::duration;
use super::chain::{self, Chain};
use super::reader::Backup;
use super::{progress_bar, retention, size};

const HEADER: [&str; 7] = ["FILE", "KIND", "SAVED", "KEYS", "CHANGED", "SIZE", "CLUSTER"];

#[derive(Clone, Debug, clap::Args)]
pub(in crate::cli) struct List {
    /// A backup directory or a single backup file.
    path: PathBuf,
}

#[derive(Clone, Debug, clap::Args)]
pub(in crate::cli) struct Verify {
    /// A backup directory, or a single backup file, which is verified together with the files it depends on.
    path: PathBuf,
}

#[derive(Clone, Debug, clap::Args)]
pub(in crate::cli) struct Prune {
    /// The backup directory.
    path: PathBuf,
    /// Retention period. Newer backups, and the files they depend on, are kept.
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = duration)]
    keep: Duration,
    /// Show which files would be deleted, without deleting them.
    #[arg(long)]
    dry_run: bool,
}

impl List {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let paths = if self.path.is_dir() { chain::backups(&self.path)? } else { vec![self.path] };
        let (mut backups, mut failures) = (Vec::new(), Vec::new());
        for path in &paths {
            match Backup::open(path) {
                Ok(backup) => backups.push(backup),
                Err(failure) => failures.push(failure),
            }
        }
        Self::print(&backups, output)?;
        report_failures(failures)
    }

    fn print(backups: &[Backup], output: Output) -> Result<(), Failure> {
        if output.is_json() {
            for backup in backups {
                let mut json = json!(backup.manifest);
                json["file"] = json!(backup.path);
                json["file_bytes"] = json!(backup.file_bytes);
                output.json(&json)?;
            }
            return Ok(());
        }
        let row = |backup: &Backup| {
            let manifest = &backup.manifest;
            vec![
                backup.name(),
                manifest.kind().to_owned(),
                manifest.saved_at.clone(),
                manifest.keys().to_string(),
                manifest.changes().to_string(),
                size(backup.file_bytes),
                manifest.cluster_id.clone(),
            ]
        };
        output.rows(&HEADER, backups.iter().map(row).collect())
    }
}

impl Verify {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let (mut files, mut keys, mut failures) = (0, 0, Vec::new());
        for end in chain::ends(&self.path)? {
            match Chain::open(&end).and_then(|chain| verify(&chain).map(|()| chain)) {
                Ok(chain) => {
                    files += chain.backups.len();
                    keys += chain.newest().manifest.keys();
                }
                Err(failure) => failures.push(failure),
            }
        }
        if output.is_json() {
            output.json(&json!({ "verified": files, "keys": keys }))?;
        } else if files > 0 {
            let ok = if failures.is_empty() { "OK: " } else { "" };
            let keys = format!("{keys} keys in total in the latest backup of each chain");
            output.line(&format!("{ok}{files} files are intact, with {keys}"))?;
        }
        report_failures(failures)
    }
}

/// Reports every failure, and returns the last one as the command's error.
fn report_failures(mut failures: Vec<Failure>) -> Result<(), Failure> {
    let Some(last) = failures.pop() else { return Ok(()) };
    failures.iter().for_each(|failure| note(&failure.message));
    Err(last)
}

/// Reads all data in `chain` and checks it against the checksums and the manifest.
pub(super) fn verify(chain: &Chain) -> Result<(), Failure> {
    let bar = progress_bar(chain.newest().manifest.keys());
    bar.set_message("verified");
    for shard in chain.shards() {
        for pair in chain.state(shard) {
            pair?;
            bar.inc(1);
        }
    }
    bar.finish_and_clear();
    Ok(())
}

impl Prune {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let _lock = chain::lock(&self.path)?;
        let oldest = SystemTime::now().checked_sub(self.keep).unwrap_or(UNIX_EPOCH);
        let retention::Plan { mut remove, spared, mut failures } = retention::plan(&self.path, oldest)?;
        // Deleting the newest file first means that an interruption leaves only complete chains.
        for at in (0..remove.len()).rev().filter(|_| !self.dry_run) {
            if let Err(error) = fs::remove_file(&remove[at]) {
                failures.push(Failure::from_io(
                    format_args!("backup: cannot delete {}", remove[at].display()),
                    &error,
                ));
                remove.drain(..=at);
                break;
            }
        }
        if output.is_json() {
            output.json(&json!({ "removed": remove, "spared": spared, "dry_run": self.dry_run }))?;
            return report_failures(failures);
        }
        for path in &remove {
            let action = if self.dry_run { "would remove" } else { "removed" };
            output.line(&format!("{action} {}", path.display()))?;
        }
        for path in &spared {
            let reason = "it has expired, but no newer backup of the same cluster is restorable";
            output.line(&format!("kept {}: {reason}", path.display()))?;
        }
        report_failures(failures)
    }
}
