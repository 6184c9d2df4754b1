//! Lists, verifies and prunes backups. None of these operations needs a cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::chain::{self, Chain};
use super::reader::Backup;
use super::retention;
use crate::{Error, Reporter, Stage};

/// The result of [`list`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Listing {
    /// The backups with a valid manifest, oldest first.
    pub backups: Vec<Backup>,
    /// One error for each file that could not be opened.
    pub errors: Vec<Error>,
}

/// Reads the manifests of the backups in the directory `path`, or of the single file `path`.
pub fn list(path: &Path) -> Result<Listing, Error> {
    let paths = if path.is_dir() { chain::backups(path)? } else { vec![path.to_owned()] };
    let mut listing = Listing::default();
    for path in &paths {
        match Backup::open(path) {
            Ok(backup) => listing.backups.push(backup),
            Err(error) => listing.errors.push(error),
        }
    }
    Ok(listing)
}

/// The result of [`verify`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
#[must_use = "corrupt backups are reported in `errors`"]
pub struct Verified {
    /// The number of files in intact chains.
    pub files: usize,
    /// The total number of keys in the latest backup of each intact chain.
    pub keys: u64,
    /// The number of keys that those backups [omit](super::Manifest::omitted_keys).
    pub omitted_keys: u64,
    /// Whether those keys [may include](super::Manifest::may_omit_expiring_keys) some with a time to live.
    pub may_omit_expiring_keys: bool,
    /// One error for each chain that cannot be restored.
    pub errors: Vec<Error>,
}

/// Verifies all backups in the directory `path`, or the file `path` and the backups that it depends on.
///
/// A corrupt backup does not stop the verification. It is reported in [`Verified::errors`].
pub fn verify(path: &Path, reporter: &Reporter) -> Result<Verified, Error> {
    let mut verified = Verified::default();
    for end in chain::ends(path)? {
        match Chain::open(&end).and_then(|chain| verify_chain(&chain, reporter).map(|()| chain)) {
            Ok(chain) => {
                verified.files += chain.backups.len();
                verified.keys += chain.newest().manifest.keys();
                verified.omitted_keys += chain.newest().manifest.omitted_keys();
                verified.may_omit_expiring_keys |= chain.newest().manifest.may_omit_expiring_keys();
            }
            Err(error) => verified.errors.push(error),
        }
    }
    Ok(verified)
}

/// Reads all data in `chain` and checks it against the checksums and the manifest.
pub(super) fn verify_chain(chain: &Chain, reporter: &Reporter) -> Result<(), Error> {
    let mut meter = reporter.start(Stage::Verifying, chain.newest().manifest.keys());
    for shard in chain.shards() {
        for pair in chain.state(shard) {
            pair?;
            meter.advance(1);
        }
    }
    Ok(())
}

/// The options of [`prune`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(madsim), non_exhaustive)]
pub struct PruneOptions {
    /// The retention period. Newer backups, and the files they depend on, are kept. The default is 7 days.
    pub keep: Duration,
    /// Whether to report the files that would be deleted, without deleting them.
    pub dry_run: bool,
}

impl Default for PruneOptions {
    fn default() -> Self {
        Self { keep: Duration::from_secs(7 * 24 * 3600), dry_run: false }
    }
}

/// The result of [`prune`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Pruned {
    /// The deleted backups, oldest first. In a dry run, the backups that would be deleted.
    pub removed: Vec<PathBuf>,
    /// Expired backups that were kept because no newer backup of the same cluster is restorable.
    pub spared: Vec<PathBuf>,
    /// One error for each file that is corrupt or could not be deleted.
    pub errors: Vec<Error>,
}

/// Deletes the expired backups in `directory`.
///
/// A backup is deleted only if a newer backup of the same cluster remains and passes verification.
pub fn prune(directory: &Path, options: &PruneOptions, reporter: &Reporter) -> Result<Pruned, Error> {
    let _lock = chain::lock(directory)?;
    let oldest = SystemTime::now().checked_sub(options.keep).unwrap_or(UNIX_EPOCH);
    let retention::Plan { mut remove, spared, mut failures } = retention::plan(directory, oldest, reporter)?;
    // Deleting the newest file first means that an interruption leaves only complete chains.
    for at in (0..remove.len()).rev().filter(|_| !options.dry_run) {
        if let Err(error) = fs::remove_file(&remove[at]) {
            failures
                .push(Error::from_io(format_args!("backup: cannot delete {}", remove[at].display()), &error));
            remove.drain(..=at);
            break;
        }
    }
    Ok(Pruned { removed: remove, spared, errors: failures })
}
