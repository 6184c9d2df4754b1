//! Validation of store and file names. All engines share these rules, so a name that works in a test also
//! works on a real file system.

use super::StorageError;

/// The subdirectory of a data directory that holds the stores. Small files are its siblings, so they cannot
/// use this name.
pub const STORES_DIRECTORY: &str = "stores";

/// The name of the store that holds the Raft log.
pub const LOG_STORE: &str = "log";

/// The maximum length of a name in bytes, well below file system limits.
pub const NAME_BYTES_MAX: usize = 100;

/// Names become file names: lower-case letters, digits, dots and dashes, not beginning with a dot.
fn check_name(what: &str, name: &str) -> Result<(), StorageError> {
    let allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-');
    if !name.is_empty()
        && name.len() <= NAME_BYTES_MAX
        && !name.starts_with('.')
        && name.bytes().all(allowed)
        && name != STORES_DIRECTORY
    {
        return Ok(());
    }
    Err(StorageError::Io {
        action: format!("using {name:?} as the name of a {what}"),
        reason: format!(
            "a name must have 1 to {NAME_BYTES_MAX} characters from a-z, 0-9, '.' and '-', must not start \
             with '.', and must not be {STORES_DIRECTORY:?}"
        ),
    })
}

/// Returns an error if `name` cannot be the name of a store.
pub fn check_store_name(name: &str) -> Result<(), StorageError> {
    check_name("store", name)
}

/// Returns an error if `name` cannot be the name of a small file.
pub fn check_file_name(name: &str) -> Result<(), StorageError> {
    check_name("file", name)
}
