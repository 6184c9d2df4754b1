//! The two ways in which an import or a restore writes its keys.

use super::{Entry, KeyByKey, Loader, WriteCounts};
use crate::Error;

/// Writes make progress only while one of the methods is awaited, so the caller must end with [`Self::finish`].
pub(crate) enum Destination {
    /// Overwrites existing keys.
    Batches(Box<Loader>),
    KeyByKey(Box<KeyByKey>),
}

impl Destination {
    /// Starts to write `entry`, which may come from a `line` of a file.
    pub(crate) async fn add(&mut self, entry: Entry, line: Option<u64>) -> Result<(), Error> {
        match self {
            Self::Batches(loader) => loader.put_from(entry, line).await,
            Self::KeyByKey(writer) => writer.add(entry).await,
        }
    }

    pub(crate) async fn finish(&mut self) -> Result<(), Error> {
        match self {
            Self::Batches(loader) => loader.finish().await,
            Self::KeyByKey(writer) => writer.finish().await,
        }
    }

    pub(crate) fn counts(&self) -> WriteCounts {
        match self {
            Self::Batches(loader) => loader.counts(),
            Self::KeyByKey(writer) => writer.counts(),
        }
    }

    pub(crate) async fn close(&mut self) {
        match self {
            Self::Batches(loader) => loader.close().await,
            Self::KeyByKey(writer) => writer.close().await,
        }
    }
}
