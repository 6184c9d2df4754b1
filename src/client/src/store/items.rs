//! Reads that return versions, or only keys.

use bytes::Bytes;
use easy_ext::ext;
use futures_util::{Stream, TryStreamExt as _};
use prost::Message as _;

use super::internal::*;
use super::streams::pairs;
use super::{CallOptions, Error, IntoBytes, Item, Store};
use crate::{ErrorCode, Page};
use eraft_proto::txn::{self as pb, Form};

/// The wire format of a key's state.
#[ext(ItemExt)]
impl Item {
    /// Decodes a value that was read in [`Form::Items`] or [`Form::Versions`].
    pub fn decode(value: Bytes) -> Result<Item, Error> {
        let item = pb::Item::decode(value).ok().and_then(Self::of);
        item.ok_or_else(|| Error::permanent(ErrorCode::Rejected, "the node sent a malformed key state"))
    }
}

impl Store {
    /// Like [`Self::get`], but also returns the key's version, lease and time to live.
    ///
    /// A shard starts to keep versions when they are first needed, which makes its later writes somewhat slower.
    pub async fn get_item(&self, key: impl IntoBytes) -> Result<Option<Item>, Error> {
        self.read_item(key.into_bytes(), CallOptions::default()).await
    }

    /// Returns whether `key` exists, without transferring its value. The read is linearizable.
    pub async fn exists(&self, key: impl IntoBytes) -> Result<bool, Error> {
        Ok(self.read_as(Form::Keys, key.into_bytes(), false, CallOptions::default()).await?.is_some())
    }

    /// Like [`Self::scan`], but returns the state of each key as [`Self::get_item`] does.
    pub fn scan_items(
        &self,
        prefix: impl IntoBytes,
    ) -> impl Stream<Item = Result<(Bytes, Item), Error>> + Send + Unpin + 'static {
        pairs(self.clone(), prefix.into_bytes(), Form::Items)
            .and_then(|(key, value)| std::future::ready(Item::decode(value).map(|item| (key, item))))
    }

    /// Like [`Self::scan`], but transfers only the keys.
    pub fn scan_keys(
        &self,
        prefix: impl IntoBytes,
    ) -> impl Stream<Item = Result<Bytes, Error>> + Send + Unpin + 'static {
        pairs(self.clone(), prefix.into_bytes(), Form::Keys).map_ok(|(key, _)| key)
    }
}

/// Reads in another form than plain values, with the options of a call.
#[ext(FormExt)]
impl Store {
    /// Like [`Store::get_item`], with `options`.
    pub async fn read_item(&self, key: Bytes, options: CallOptions) -> Result<Option<Item>, Error> {
        self.read_as(Form::Items, key, false, options).await?.map(Item::decode).transpose()
    }

    /// Like [`Store::page`], with values in the given `form`.
    pub async fn page_as(
        &self,
        form: Form,
        prefix: Bytes,
        after: Option<Bytes>,
        limit: usize,
        options: CallOptions,
    ) -> Result<Page, Error> {
        let deadline = self.deadline(options);
        Error::of_read(self.0.client.scan_in(options.parent, form, prefix, after, limit, deadline).await)
    }
}
