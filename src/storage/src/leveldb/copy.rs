//! A scratch copy of a stopped node's data directory, for reading the data without modifying it.
//!
//! Opening a LevelDB database writes to it: the write-ahead log becomes a table and a new MANIFEST is created. The
//! directory is therefore copied first. Tables and value files hold most of the data and are not modified, so the copy
//! only has symlinks to them. Tables that the MANIFEST does not list are not linked, because LevelDB could reuse the number of such a
//! leftover and overwrite the original through the link.

use std::env;
use std::fs::{File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use tempfile::TempDir;

use super::error::from_io;
use super::files::{FileLock, lock_opened, names_in};
use super::migrate::split_keys::SAVED_MANIFEST;
use super::values::SUFFIX;
use super::volume::LOCK_FILE;
use super::{manifest, private};
use crate::StorageError;
use crate::names::{STORES_DIRECTORY, check_store_name};

/// A copy of a data directory. Dropping it deletes the copy and unlocks the original.
pub struct Copy {
    directory: TempDir,
    _lock: Option<FileLock>,
}

impl Copy {
    /// Copies the data directory `from`. Returns an error if another process has it open.
    ///
    /// The copy is made in `TMPDIR` if that is set. Otherwise it is made in the system's temporary directory or, if that
    /// fails, next to `from`: in a container with a read-only root file system only the data volume is writable.
    pub fn of(from: &Path) -> Result<Self, StorageError> {
        let from = &from.canonicalize().map_err(|error| from_io("resolving", from, &error))?;
        let lock = lock(&from.join(LOCK_FILE))?;
        let directory = match env::var_os("TMPDIR").filter(|chosen| !chosen.is_empty()) {
            Some(chosen) => copy_into(from, Path::new(&chosen))?,
            None => copy_into_or_beside(from, Path::new("/tmp"))?,
        };
        Ok(Self { directory, _lock: lock })
    }

    /// The path of the copy.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

/// Copies `from` into `temporary`, or next to `from` if that fails. Returns the first error if both attempts fail.
fn copy_into_or_beside(from: &Path, temporary: &Path) -> Result<TempDir, StorageError> {
    copy_into(from, temporary)
        .or_else(|error| from.parent().and_then(|parent| copy_into(from, parent).ok()).ok_or(error))
}

/// Copies `from` to a new directory in `parent`.
fn copy_into(from: &Path, parent: &Path) -> Result<TempDir, StorageError> {
    let directory = tempfile::Builder::new()
        .prefix(".eraft-copy-")
        .permissions(Permissions::from_mode(private::DIRECTORY_MODE))
        .tempdir_in(parent)
        .map_err(|error| from_io("creating a temporary directory in", parent, &error))?;
    let (to, stores) = (directory.path(), from.join(STORES_DIRECTORY));
    copy_files(from, to, |name| name != LOCK_FILE && !name.starts_with('.'))?;
    let names = if stores.is_dir() { names_in(&stores)? } else { Vec::new() };
    for name in names.iter().filter(|name| check_store_name(name).is_ok()) {
        copy_store(&stores.join(name), &to.join(STORES_DIRECTORY).join(name))?;
    }
    Ok(directory)
}

fn copy_store(from: &Path, to: &Path) -> Result<(), StorageError> {
    private::create_directories(to).map_err(|error| from_io("creating the directory", to, &error))?;
    copy_files(from, to, |name| {
        ["CURRENT", SAVED_MANIFEST].contains(&name) || name.starts_with("MANIFEST-") || name.ends_with(".log")
    })?;
    // A corrupt MANIFEST is reported later, when the copy is opened.
    let tables = manifest::read(to).into_iter().flat_map(|manifest| manifest.tables.into_keys());
    let value_files = names_in(from)?.into_iter().filter(|name| name.ends_with(SUFFIX));
    for name in tables.map(|number| format!("{number:06}.ldb")).chain(value_files) {
        let (table, link) = (from.join(&name), to.join(&name));
        if table.exists() {
            symlink(&table, &link).map_err(|error| from_io("creating the symlink", &link, &error))?;
        }
    }
    Ok(())
}

/// Copies the files in `from` whose names satisfy `is_wanted`.
fn copy_files(from: &Path, to: &Path, is_wanted: impl Fn(&str) -> bool) -> Result<(), StorageError> {
    for name in names_in(from)?.iter().filter(|name| is_wanted(name)) {
        let path = from.join(name);
        if path.is_file() {
            let copied = File::open(&path)
                .and_then(|mut file| io::copy(&mut file, &mut private::create(&to.join(name))?));
            copied.map_err(|error| from_io("copying", &path, &error))?;
        }
    }
    Ok(())
}

/// Takes the lock of a data directory, so that no node can open it. Returns `None` if the lock file does not exist.
fn lock(path: &Path) -> Result<Option<FileLock>, StorageError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(from_io("opening", path, &error)),
    };
    lock_opened(file, path).map(Some)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn copy_is_made_beside_the_data_only_if_the_temporary_directory_is_unusable() {
        let (volume, temporary) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let data = volume.path().join("n1");
        fs::create_dir(&data).unwrap();
        fs::write(data.join("identity"), "n1").unwrap();
        let missing = temporary.path().join("missing");
        for (offered, used) in [(temporary.path(), temporary.path()), (&*missing, volume.path())] {
            let copy = copy_into_or_beside(&data, offered).unwrap();
            assert_eq!(copy.path().parent(), Some(used));
            let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
            assert_eq!((mode(copy.path()), mode(&copy.path().join("identity"))), (0o700, 0o600));
            assert_eq!(fs::read(copy.path().join("identity")).unwrap(), b"n1");
        }
        assert_eq!(names_in(volume.path()).unwrap(), ["n1"], "the copy is removed");
    }
}
