//! Copies of a data directory, like those of a file system snapshot.

use std::collections::BTreeMap;

use eraft_base::types::NodeId;
use eraft_machine::view::Batch;

use super::DiskSim;
use super::device::{Directory, Stored};

impl DiskSim {
    /// Returns the durable contents of the data directory of `node`, which may be running.
    pub fn copy(&self, node: NodeId) -> DirectoryCopy {
        self.with(node, |_, state| {
            let closed = |(name, stored): (&String, &Stored)| (name.clone(), stored.closed_copy());
            let stores: BTreeMap<String, Stored> = state.stores.iter().map(closed).collect();
            DirectoryCopy(Directory { stores, files: state.files.clone() })
        })
    }

    /// Replaces the data directory of `node` with `copy`. The node must not be running.
    pub fn restore(&self, node: NodeId, DirectoryCopy(copy): DirectoryCopy) {
        self.with(node, |_, state| (state.stores, state.files) = (copy.stores, copy.files));
    }
}

/// A data directory at one point in time.
pub struct DirectoryCopy(Directory);

impl DirectoryCopy {
    /// Replaces a small file, or deletes it if `content` is `None`.
    pub fn set_file(&mut self, name: &str, content: Option<&[u8]>) {
        match content {
            Some(content) => self.0.files.insert(name.to_owned(), content.to_vec()),
            None => self.0.files.remove(name),
        };
    }

    /// Deletes the store `name`.
    pub fn remove_store(&mut self, name: &str) {
        self.0.stores.remove(name);
    }

    /// Replaces a value in a store, or deletes it if `value` is `None`.
    pub fn set_key(&mut self, store: &str, key: &[u8], value: Option<&[u8]>) {
        let mut batch = Batch::new();
        batch.writes.push((key.to_vec(), value.map(<[u8]>::to_vec)));
        self.0.stores.entry(store.to_owned()).or_default().apply(batch);
    }
}
