//! The streams that [`Store::scan`] and [`Store::watch`] return.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{BoxStream, Stream, StreamExt as _};

use super::internal::*;
use super::{CallOptions, Error, IntoBytes, Store};
use eraft_base::limits::Limit;
use eraft_proto::txn::Form;

/// The maximum number of pairs that a scan requests at a time.
const PAGE_PAIRS_MAX: usize = 256;

impl Store {
    /// Returns the keys that start with `prefix` and their values, in key order. An empty prefix selects all keys.
    ///
    /// The stream reads one page at a time, and the timeout applies to each page. **A scan is not a snapshot.** It returns no
    /// key twice and misses no key that exists throughout, but it may or may not reflect concurrent writes. The stream ends
    /// after an error.
    ///
    /// ```no_run
    /// # async fn example(store: eraft_client::Store) -> Result<(), eraft_client::Error> {
    /// let mut users = store.scan("user/");
    /// while let Some(pair) = users.next().await {
    ///     let (key, value) = pair?;
    ///     println!("{key:?} = {value:?}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn scan(&self, prefix: impl IntoBytes) -> Scan {
        Scan(pairs(self.clone(), prefix.into_bytes(), Form::Values))
    }

    /// Returns the current value of `key`, and then its new value whenever it has changed. `None` means that the key does not
    /// exist.
    ///
    /// The first value is read linearizably when the stream is first polled, and later values are never older. **Intermediate
    /// values may be skipped**, but the latest value always arrives. The watch continues across failovers and shard
    /// migrations. All watches of a shard share one long poll.
    ///
    /// The stream ends after an error. If the client cannot reach the key's leader, it returns a
    /// [retryable](Error::is_retryable) error within 20 seconds, because the key may have changed. Call `watch` again to continue.
    ///
    /// ```no_run
    /// # async fn example(store: eraft_client::Store) -> Result<(), eraft_client::Error> {
    /// let mut config = store.watch("config");
    /// while let Some(value) = config.next().await {
    ///     println!("the configuration is now {:?}", value?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch(&self, key: impl IntoBytes) -> Watch {
        Watch(self.watcher(key.into_bytes()).into_stream(CallOptions::default()).boxed())
    }
}

/// A stream of keys and values. Created by [`Store::scan`].
#[must_use = "streams do nothing unless polled"]
pub struct Scan(BoxStream<'static, Result<(Bytes, Bytes), Error>>);

/// Reads the keys that start with `prefix` page by page, with their values in the given `form`.
pub(super) fn pairs(
    store: Store,
    prefix: Bytes,
    form: Form,
) -> BoxStream<'static, Result<(Bytes, Bytes), Error>> {
    Box::pin(async_stream::try_stream! {
        let mut after = None;
        loop {
            let page = store.page_as(form, prefix.clone(), after, Limit::ScanPage.of(PAGE_PAIRS_MAX), CallOptions::default()).await?;
            after = page.pairs.last().filter(|_| page.more).map(|(key, _)| key.clone());
            for pair in page.pairs {
                yield pair;
            }
            if after.is_none() {
                break;
            }
        }
    })
}

impl Scan {
    /// Returns the next key and its value, or `None` at the end of the scan. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<(Bytes, Bytes), Error>> {
        self.0.next().await
    }
}

impl Stream for Scan {
    type Item = Result<(Bytes, Bytes), Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl fmt::Debug for Scan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scan").finish_non_exhaustive()
    }
}

/// A stream of the values of one key. Created by [`Store::watch`]. Dropping the stream ends the watch.
#[must_use = "streams do nothing unless polled"]
pub struct Watch(BoxStream<'static, Result<Option<Bytes>, Error>>);

impl Watch {
    /// Waits for the next value. Returns `None` only after an error has been returned. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<Option<Bytes>, Error>> {
        self.0.next().await
    }
}

impl Stream for Watch {
    type Item = Result<Option<Bytes>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}
