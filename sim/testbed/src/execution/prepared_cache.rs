//! Keeps the [prepared](super::prepared) files for later commands, such as the replay of a failure.
//!
//! They depend only on the test, the testbed, and the real paths that the preparation has seen. A file that was missing shows in the
//! change time of its directory. Any error only makes the preparation run again.

use std::borrow::Cow;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::images::checksum;
use crate::recording::outcome::Outcome;

/// Each may take 1 GiB, so only the newest are kept.
const ENTRIES_MAX: usize = 4;

/// Unlike the modification time, the change time cannot be set by tools that copy files.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Stamp {
    inode: u64,
    bytes: u64,
    changed_ns: i128,
}

fn stamp(path: impl AsRef<Path>) -> Option<Stamp> {
    let status = fs::symlink_metadata(path).ok()?;
    let changed_ns = i128::from(status.ctime()) * 1_000_000_000 + i128::from(status.ctime_nsec());
    Some(Stamp { inode: status.ino(), bytes: status.len(), changed_ns })
}

#[derive(Serialize, Deserialize)]
struct Contents<'a> {
    key: &'a str,
    inputs: Vec<(&'a str, Stamp)>,
    preparation: Cow<'a, Outcome>,
}

/// The place of one test file in the cache.
pub(super) struct Entry {
    pub path: PathBuf,
    /// The inputs other than real paths.
    key: String,
    begun: SystemTime,
}

impl Entry {
    /// Must be called before the preparation begins.
    pub fn new(test: &str, source_digest: Option<u64>, continues_on_unknown: bool) -> Self {
        let test = std::path::absolute(test).unwrap_or_default();
        let testbed = std::env::current_exe().ok().and_then(stamp);
        let key =
            format!("{:?}", (&test, source_digest, continues_on_unknown, testbed, std::env::var_os("PATH")));
        let name = format!("prepared/{:016x}", xxh3_64(test.as_os_str().as_encoded_bytes()));
        Self { path: crate::images::cache_location().join(name), key, begun: SystemTime::now() }
    }

    /// Returns the outcome of the preparation, unless it is missing, corrupt or out of date.
    pub fn load(&self) -> Option<Outcome> {
        let bytes = fs::read(&self.path).ok()?;
        let Contents { key, inputs, preparation } = postcard::from_bytes(checksum::verify(&bytes)?).ok()?;
        let is_current =
            key == self.key && inputs.into_iter().all(|(path, recorded)| stamp(path) == Some(recorded));
        is_current.then(|| preparation.into_owned())
    }

    pub fn store(&self, preparation: &Outcome) {
        // The preparation may have read either version of an input that has changed since it began.
        let begun_ns = self.begun.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as i128;
        let settled = |path: &str| stamp(path).filter(|it| it.changed_ns < begun_ns);
        let inputs: Option<Vec<_>> =
            preparation.visited_paths.iter().map(|path| Some((path.as_str(), settled(path)?))).collect();
        if let Some(inputs) = inputs {
            let _ = self.write(&Contents { key: &self.key, inputs, preparation: Cow::Borrowed(preparation) });
        }
    }

    fn write(&self, contents: &Contents<'_>) -> io::Result<()> {
        let directory = self.path.parent().ok_or(io::ErrorKind::NotFound)?;
        fs::create_dir_all(directory)?;
        let body = postcard::to_vec(contents).map_err(io::Error::other)?;
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        checksum::write(&mut file, &body)?;
        file.persist(&self.path)?;
        let mut entries: Vec<PathBuf> =
            fs::read_dir(directory)?.flatten().map(|entry| entry.path()).collect();
        entries.sort_by_cached_key(|path| stamp(path).map(|it| it.changed_ns));
        entries.iter().rev().skip(ENTRIES_MAX).try_for_each(fs::remove_file)
    }
}
