//! Finds an earlier backup with the selected keys, if the latest backup in a directory has none of them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use eraft_proto::backup::Pair;

use super::chain::{self, Chain};
use super::reader::Backup;
use super::selection::Selection;
use crate::Error;

/// Returns the newest backup in `directory` that `would_restore` a selected key, unless `latest` has one.
pub(super) fn with_keys(
    directory: &Path,
    latest: &Chain,
    selection: &Selection,
    would_restore: impl Fn(&Chain) -> Result<bool, Error>,
) -> Result<Option<PathBuf>, Error> {
    if selects_any(latest.shards().flat_map(|shard| latest.state(shard)), selection)? {
        return Ok(None);
    }
    // The IDs of the backups that are known to have no such key.
    let mut lacking = BTreeSet::from([latest.newest().manifest.id.clone()]);
    // A corrupt backup is no alternative, and must not prevent the restore of an intact one.
    for backup in chain::backups(directory)?.iter().rev().filter_map(|path| Backup::open(path).ok()) {
        if !lacking.contains(&backup.manifest.id) {
            match Chain::open(&backup.path).and_then(|chain| would_restore(&chain)) {
                Ok(true) => return Ok(Some(backup.path)),
                Ok(false) => {}
                Err(_) => continue,
            }
        }
        // This saves reading the whole chain again for each of its files.
        if let Some(base) = &backup.manifest.base {
            let changes = (0..backup.manifest.parts_expected()).flat_map(|shard| backup.changes(shard));
            if matches!(selects_any(changes, selection), Ok(false)) {
                lacking.insert(base.id.clone());
            }
        }
    }
    Ok(None)
}

fn selects_any(
    pairs: impl Iterator<Item = Result<Pair, Error>>,
    selection: &Selection,
) -> Result<bool, Error> {
    for pair in pairs {
        if selection.contains(&pair?.key) {
            return Ok(true);
        }
    }
    Ok(false)
}
