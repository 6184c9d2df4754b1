//! A look at the data directory of a stopped node that changes nothing in it.
//!
//! Opening a LevelDB writes: its log becomes a table, and a new MANIFEST begins. So the directory is copied to a
//! temporary one. Tables, which are most of the data, never change, and the copy only links to them. It links to no table
//! that the MANIFEST does not name: LevelDB could give the number of such a leftover to a new table, and overwrite the
//! original through the link.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::Path;

use tempfile::TempDir;

use super::error::from_io;
use super::files::{lock_opened, names_in};
use super::manifest;
use super::volume::LOCK_FILE;
use crate::storage::StorageError;
use crate::storage::names::{STORES_DIRECTORY, check_store_name};

/// A copy of a data directory. It is deleted when this value is dropped; the original is locked until then.
pub struct Copy {
    directory: TempDir,
    _lock: Option<File>,
}

impl Copy {
    /// Copies the data directory `from`. Returns an error if a process uses it.
    pub fn of(from: &Path) -> Result<Self, StorageError> {
        let from = &from.canonicalize().map_err(|error| from_io("looking for", from, &error))?;
        let lock = lock(&from.join(LOCK_FILE))?;
        let directory = TempDir::with_prefix("eraft-");
        let directory = directory.map_err(|error| from_io("copying", from, &error))?;
        let (to, stores) = (directory.path(), from.join(STORES_DIRECTORY));
        copy_files(from, to, |name| name != LOCK_FILE && !name.starts_with('.'))?;
        let names = if stores.is_dir() { names_in(&stores)? } else { Vec::new() };
        for name in names.iter().filter(|name| check_store_name(name).is_ok()) {
            copy_store(&stores.join(name), &to.join(STORES_DIRECTORY).join(name))?;
        }
        Ok(Self { directory, _lock: lock })
    }

    /// Where the copy is.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

fn copy_store(from: &Path, to: &Path) -> Result<(), StorageError> {
    fs::create_dir_all(to).map_err(|error| from_io("making the directory", to, &error))?;
    copy_files(from, to, |name| {
        name == "CURRENT" || name.starts_with("MANIFEST-") || name.ends_with(".log")
    })?;
    // If the MANIFEST is damaged, opening the copy says so.
    for number in manifest::read(to).into_iter().flat_map(|manifest| manifest.tables.into_keys()) {
        let name = format!("{number:06}.ldb");
        let (table, link) = (from.join(&name), to.join(&name));
        if table.exists() {
            symlink(&table, &link).map_err(|error| from_io("making the link", &link, &error))?;
        }
    }
    Ok(())
}

/// Copies the files in `from` whose name `is_wanted`.
fn copy_files(from: &Path, to: &Path, is_wanted: impl Fn(&str) -> bool) -> Result<(), StorageError> {
    for name in names_in(from)?.iter().filter(|name| is_wanted(name)) {
        let path = from.join(name);
        if path.is_file() {
            fs::copy(&path, to.join(name)).map_err(|error| from_io("copying", &path, &error))?;
        }
    }
    Ok(())
}

/// Locks a data directory's lock file, so that no node opens the directory. Returns `None` if there is no such file.
fn lock(path: &Path) -> Result<Option<File>, StorageError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(from_io("opening", path, &error)),
    };
    lock_opened(file, path).map(Some)
}
