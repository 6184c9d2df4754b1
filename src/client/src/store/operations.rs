//! The single-key operations of [`Store`].

use bytes::Bytes;

use super::internal::*;
use super::{CallOptions, ETag, Error, IntoBytes, Store, Written};
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::{self as pb, WriteKind};

impl Store {
    /// Returns the value of `key`, or `None` if the key does not exist. The read is linearizable: it reflects every write that
    /// was acknowledged before the call.
    pub async fn get(&self, key: impl IntoBytes) -> Result<Option<Bytes>, Error> {
        self.read(key.into_bytes(), false, CallOptions::default()).await
    }

    /// Like [`Self::get`], but any replica may answer, even without a quorum. The value can be arbitrarily old, and older than
    /// one that this client has already read or written.
    pub async fn get_stale(&self, key: impl IntoBytes) -> Result<Option<Bytes>, Error> {
        self.read(key.into_bytes(), true, CallOptions::default()).await
    }

    /// Sets `key` to `value`.
    pub async fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Result<(), Error> {
        let put = pb::Put { key: key.into_bytes(), value: value.into_bytes() };
        self.mutate(Operation::Put(put)).await.map(drop)
    }

    /// Appends `value` to the value of `key`, and creates the key if it does not exist.
    pub async fn append(&self, key: impl IntoBytes, value: impl IntoBytes) -> Result<(), Error> {
        let append = pb::Append { key: key.into_bytes(), value: value.into_bytes() };
        self.mutate(Operation::Append(append)).await.map(drop)
    }

    /// Deletes `key`. Returns whether it existed.
    pub async fn delete(&self, key: impl IntoBytes) -> Result<bool, Error> {
        self.mutate(Operation::Delete(pb::Delete { key: key.into_bytes() })).await
    }

    /// Atomically sets `key` to `new` if its value is `expected`. Returns whether the key was set. A missing key matches no
    /// value; use [`Self::put_if_absent`] to create it.
    pub async fn compare_and_set(
        &self,
        key: impl IntoBytes,
        expected: impl IntoBytes,
        new: impl IntoBytes,
    ) -> Result<bool, Error> {
        let cas =
            pb::Cas { key: key.into_bytes(), expected: Some(expected.into_bytes()), new: new.into_bytes() };
        self.mutate(Operation::Cas(cas)).await
    }

    /// Atomically creates `key` if it does not exist. Returns whether the key was created.
    pub async fn put_if_absent(&self, key: impl IntoBytes, value: impl IntoBytes) -> Result<bool, Error> {
        let cas = pb::Cas { key: key.into_bytes(), expected: None, new: value.into_bytes() };
        self.mutate(Operation::Cas(cas)).await
    }

    /// Atomically deletes `key` if its value is `expected`. Returns whether the key was deleted.
    pub async fn delete_if(&self, key: impl IntoBytes, expected: impl IntoBytes) -> Result<bool, Error> {
        let tag = ETag::of(&expected.into_bytes());
        let write = pb::Write {
            kind: WriteKind::WriteDelete.into(),
            key: key.into_bytes(),
            if_match: Some(pb::Tags { any: false, hashes: vec![Bytes::copy_from_slice(tag.as_bytes())] }),
            ..pb::Write::default()
        };
        self.mutate(Operation::Write(Box::new(write))).await
    }

    /// Returns whether `mutation` changed its key.
    async fn mutate(&self, mutation: Operation) -> Result<bool, Error> {
        Ok(self.write(mutation, CallOptions::default()).await? == Written::Done)
    }
}
