//! The empty files that tell which releases have written a store.

use std::path::Path;

use crate::StorageError;
use crate::leveldb::error::from_io;
use crate::leveldb::files::sync_parent;
use crate::leveldb::private;

/// A file in each store that was created or verified by release 0.1.7 or a later one.
const VERIFIED_FILE: &str = "VERIFIED";

/// A file next to the stores, which is created before the first encoded value. Earlier versions would return encoded
/// values to clients. They take every hidden name for an unfinished store, fail to delete this one as a directory, and exit.
pub(in crate::leveldb) const ENCODED_FILE: &str = ".this-data-needs-a-newer-eraft";

pub(in crate::leveldb) fn is_verified(store: &Path) -> bool {
    store.join(VERIFIED_FILE).exists()
}

/// The file need not be durable, because its loss only repeats the verification.
pub(in crate::leveldb) fn mark_verified(store: &Path) -> Result<(), StorageError> {
    create(&store.join(VERIFIED_FILE))
}

/// Durably marks the data directory of `store` as one with encoded values.
pub(in crate::leveldb) fn mark_encoded(store: &Path) -> Result<(), StorageError> {
    let path = store.with_file_name(ENCODED_FILE);
    create(&path)?;
    sync_parent(&path)
}

fn create(path: &Path) -> Result<(), StorageError> {
    private::create(path).map(drop).map_err(|error| from_io("creating", path, &error))
}
