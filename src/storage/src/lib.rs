//! Durable storage: the traits that all three storage engines implement.
//!
//! This crate is internal. Only the items that the `eraft` crate re-exports are stable, and any release may change the others.
//!
//! A [`Store`] is an ordered key-value store. A write batch is atomic, and **durable when its future
//! resolves**. There are no unsynced writes, because LevelDB does not guarantee that a crash loses only a
//! suffix of them: it rotates its log without an fsync, so an unsynced batch can vanish while later ones
//! survive. A [`Volume`] is one replica's data directory, which holds named stores and small, atomically
//! replaced files.
//!
//! The engines are `leveldb` (production builds), [`memory`] (unit tests) and the simulated disk in the
//! simulator crate. All of them pass the conformance tests in [`suite`].

#[cfg(not(madsim))]
pub mod leveldb;
pub mod memory;
pub mod names;
mod shortage;
pub mod suite;

use std::sync::Arc;

use eraft_machine::view::{Batch, View};

pub use eraft_env::BoxFuture;
pub use shortage::is_resource_error;

/// An error from the disk, the file system or the storage engine. Failed operations are never retried on the
/// assumption that they might have succeeded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// The device or the file system reported an error.
    #[error("{action}: {reason}")]
    Io {
        /// The action that failed, with the path.
        action: String,
        /// The engine's or the operating system's message.
        reason: String,
    },
    /// The disk is full. No part of the batch is guaranteed to be durable.
    #[error("{action}: no space left on the device")]
    Full {
        /// The action that failed, with the path.
        action: String,
    },
    /// A file system quota is used up, although the disk may have space. No part of the batch is guaranteed to be durable.
    #[error(
        "{action}: {reason}; raise the file system quota (of the user, the group, the project or the btrfs qgroup) or free space \
         within it, and restart the node; --disk-reserve does not see such quotas"
    )]
    Quota {
        /// The action that failed, with the path.
        action: String,
        /// The evidence of a quota.
        reason: String,
    },
    /// Another process has locked the directory. This does not indicate a problem with the data.
    #[error("{path} is in use by another process")]
    InUse {
        /// The locked file.
        path: String,
    },
    /// The data on disk is corrupt.
    #[error("{path}: corrupt at byte {offset}: {reason}")]
    Corrupt {
        /// The file.
        path: String,
        /// The position in the file, in bytes.
        offset: u64,
        /// A description of the corruption.
        reason: String,
    },
    /// The store was closed, its node was stopped, or an earlier failure made it read-only.
    #[error("the store is closed: {0}")]
    Closed(String),
}

/// A durable, ordered key-value store.
///
/// Writes take effect and complete in the order in which `write` is called, regardless of when their futures
/// are polled. After one write fails, all later writes fail, and the store's owner must stop acknowledging
/// requests.
pub trait Store: View + Send + Sync + 'static {
    /// Applies `batch` atomically. The batch is durable when the future resolves to `Ok`. After an error and
    /// a restart, the batch is either fully present or fully absent.
    fn write(&self, batch: Batch) -> BoxFuture<Result<(), StorageError>>;

    /// Returns a point-in-time view of all completed writes.
    fn snapshot(&self) -> Result<Arc<dyn View + Send + Sync>, StorageError>;

    /// Reports the size of the keys and values that are durable, which only the owner knows. A store frees disk space more thoroughly after
    /// that size has fallen.
    fn report_live_bytes(&self, _bytes: u64) {}

    /// Whether deleted keys may have returned, because release 0.1.6 or an earlier one created the store. Only its owner can tell.
    fn needs_verification(&self) -> bool {
        false
    }

    /// Records that the owner has found the contents correct.
    fn mark_verified(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Reads the whole store, and returns the keys whose separately stored values are corrupt or missing.
    fn keys_without_values(&self) -> Result<Vec<Vec<u8>>, StorageError> {
        Ok(Vec::new())
    }
}

/// The data directory of one replica.
pub trait Volume: Send + Sync + 'static {
    /// Opens the store `name`, creating it if needed. Fails if the store is already open.
    fn open(&self, name: &str) -> BoxFuture<Result<Arc<dyn Store>, StorageError>>;

    /// Deletes the store `name`, if it exists. The store must not be open.
    fn remove(&self, name: &str) -> BoxFuture<Result<(), StorageError>>;

    /// The names of all stores, in order.
    fn list(&self) -> BoxFuture<Result<Vec<String>, StorageError>>;

    /// Reads the small file `name`. Returns `None` if it does not exist.
    fn read_file(&self, name: &str) -> BoxFuture<Result<Option<Vec<u8>>, StorageError>>;

    /// Atomically replaces the small file `name`: writes a temporary file, fsyncs it, renames it and fsyncs
    /// the directory. A crash leaves either the old or the new contents, and the new contents are durable
    /// once the future resolves.
    fn replace_file(&self, name: &str, content: Vec<u8>) -> BoxFuture<Result<(), StorageError>>;

    /// An estimate of the disk space used, in bytes, for the node status.
    fn bytes_used(&self) -> BoxFuture<Result<u64, StorageError>>;

    /// An estimate of the disk space that deleting the store `name` would free, in bytes; 0 if that is not known.
    fn store_bytes(&self, _name: &str) -> BoxFuture<Result<u64, StorageError>> {
        Box::pin(std::future::ready(Ok(0)))
    }

    /// The free space on the disk, in bytes, or `None` if it is not known. A replica calls this often, so it must be quick.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
}
