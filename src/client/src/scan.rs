//! Paginated scans in key order, over one group or all shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use easy_ext::ext;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use prost::Message as _;

use super::group::read_operation;
use super::shards::Shards;
use super::{Client, Outcome, Target, own, unexpected};
use crate::session::{Request, Router};
use eraft_base::limits::Limit;
use eraft_base::types::ShardId;
use eraft_env::park;
use eraft_env::timers::Moment;
use eraft_env::trace::TraceParent;
use eraft_proto::kv::{self as pb, done};
use eraft_proto::txn::{Form, Item};

/// The most shards that one scan asks at the same time.
const SHARDS_AT_ONCE: usize = 16;

/// A page of a scan, in the order of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Keys and values.
    pub pairs: Vec<(Bytes, Bytes)>,
    /// True if there may be further keys. The next page begins after the last key of this one.
    pub more: bool,
}

/// The size limit for the keys and values of a page that has more than one pair. gRPC clients accept 4 MiB by default.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// The most pages that wait to be merged, unless they exceed the size of a page first. There may be thousands of shards.
const PAGES_MAX: usize = 64;

impl Page {
    fn bytes(&self) -> usize {
        self.pairs.iter().map(|(key, value)| key.len() + value.len()).sum()
    }
}

/// The parameters of a scan.
#[derive(Clone)]
struct Query {
    prefix: Bytes,
    after: Option<Bytes>,
    pairs_max: usize,
    parent: Option<TraceParent>,
    form: Form,
    /// Whether a shard without versions answers without starting to keep them.
    is_passive: bool,
}

impl Client {
    /// Returns, in key order, the first pairs whose keys start with `prefix` and sort after `after`: at most
    /// `pairs_max` and 2 MiB, but at least one if any exists. While the page reports more pairs, pass its last key as `after` to
    /// continue.
    ///
    /// For a single group, a page is a snapshot from one point during this call. For a sharded store, it is merged from
    /// all shards: **each shard's part is a snapshot from some point during this call, but not all from the same
    /// point**, so a page may include a later write to one shard and miss an earlier write to another. Different pages
    /// of a scan always come from different points in time. No key is returned twice, and no key that existed
    /// throughout the scan is missed.
    pub async fn scan(&self, prefix: Bytes, after: Option<Bytes>, pairs_max: usize) -> Outcome<Page> {
        self.scan_in(None, Form::Values, prefix, after, pairs_max, self.context.deadline()).await
    }

    /// Like [`Client::scan`], as a part of the span `parent`.
    pub(super) async fn scan_in(
        &self,
        parent: Option<TraceParent>,
        form: Form,
        prefix: Bytes,
        after: Option<Bytes>,
        pairs_max: usize,
        deadline: Moment,
    ) -> Outcome<Page> {
        let query = Query { prefix, after, pairs_max: pairs_max.max(1), parent, form, is_passive: false };
        self.merged_page(&query, deadline).await
    }

    async fn merged_page(&self, query: &Query, deadline: Moment) -> Outcome<Page> {
        match &self.target {
            Target::Group(group, _) => {
                let page = page(&**group, None, query, deadline).await;
                page.and_then(|page| Outcome::Ok(merge(vec![page], query.pairs_max)))
            }
            Target::Shards(shards) => whole_page(shards, query, deadline).await,
        }
    }

    /// Reads from one shard of each group concurrently, until one read succeeds.
    pub(super) async fn probe(&self, deadline: Moment) -> Outcome<()> {
        // Few keys have this prefix, so the scan is cheap.
        let query = Query {
            prefix: Bytes::from_static(&[0xff; 16]),
            after: None,
            pairs_max: 1,
            parent: None,
            form: Form::Values,
            is_passive: false,
        };
        let mut shards = BTreeMap::from([(None, None)]);
        if let Target::Shards(router) = &self.target {
            shards = match router.recent_config(deadline).await {
                Ok(config) => {
                    (0..).zip(&config.shards).map(|(shard, it)| (it.owner, Some(ShardId(shard)))).collect()
                }
                Err(refused) => return Outcome::Refused(refused),
            };
        }
        let mut reads: FuturesUnordered<_> =
            shards.into_values().map(|shard| page(self, shard, &query, deadline)).collect();
        loop {
            match reads.next().await {
                Some(Outcome::Ok(_)) | None => return Outcome::Ok(()),
                Some(failed) if reads.is_empty() => return failed.and_then(|_| Outcome::Ok(())),
                Some(_) => {}
            }
        }
    }

    /// The parts of the store that [`Client::scan_part`] reads: each shard, or `None` for a single group.
    pub async fn parts(&self) -> Outcome<Vec<Option<ShardId>>> {
        match &self.target {
            Target::Group(..) => Outcome::Ok(vec![None]),
            Target::Shards(shards) => match shards.recent_config(self.context.deadline()).await {
                Ok(config) => Outcome::Ok((0..config.shards.len() as u64).map(ShardId).map(Some).collect()),
                Err(refused) => Outcome::Refused(refused),
            },
        }
    }

    /// Like [`Client::scan`], within one part of the store. For reading all keys this is cheaper by a factor of the
    /// number of shards, but keys are ordered only within each part.
    pub async fn scan_part(
        &self,
        part: Option<ShardId>,
        prefix: Bytes,
        after: Option<Bytes>,
        pairs_max: usize,
    ) -> Outcome<Page> {
        let query = Query {
            prefix,
            after,
            pairs_max: pairs_max.max(1),
            parent: None,
            form: Form::Values,
            is_passive: false,
        };
        let deadline = self.context.deadline();
        match &self.target {
            Target::Group(group, _) => page(&**group, part, &query, deadline).await,
            Target::Shards(shards) => page(&**shards, part, &query, deadline).await,
        }
    }
}

/// The reads of an export.
#[ext(ExportExt)]
impl Client {
    /// Like [`Client::scan_part`], with each key's lease and time to live. It does not make the shard keep versions. Also returns
    /// whether more keys may follow.
    pub async fn export_part(
        &self,
        part: Option<ShardId>,
        prefix: Bytes,
        after: Option<Bytes>,
        pairs_max: usize,
    ) -> Outcome<(Vec<(Bytes, Item)>, bool)> {
        let read = |query| async move { page(self, part, &query, self.context.deadline()).await };
        items(prefix, after, pairs_max, read).await
    }

    /// Like [`Self::export_part`], in the key order of the whole store.
    pub async fn export_page(
        &self,
        prefix: Bytes,
        after: Option<Bytes>,
        pairs_max: usize,
    ) -> Outcome<(Vec<(Bytes, Item)>, bool)> {
        let read = |query| async move { self.merged_page(&query, self.context.deadline()).await };
        items(prefix, after, pairs_max, read).await
    }
}

/// Reads a page with each key's lease and time to live, and returns whether more keys may follow.
async fn items<F: Future<Output = Outcome<Page>>>(
    prefix: Bytes,
    after: Option<Bytes>,
    pairs_max: usize,
    read: impl Fn(Query) -> F,
) -> Outcome<(Vec<(Bytes, Item)>, bool)> {
    let query = Query {
        prefix,
        after,
        pairs_max: pairs_max.max(1),
        parent: None,
        form: Form::Items,
        is_passive: true,
    };
    let item = |(key, value)| Ok((key, Item::decode(value)?));
    read(query).await.and_then(|page| {
        match page.pairs.into_iter().map(item).collect::<Result<_, prost::DecodeError>>() {
            Ok(items) => Outcome::Ok((items, page.more)),
            Err(error) => unexpected(&error),
        }
    })
}

/// Reads a page from all shards.
async fn whole_page(shards: &Shards, query: &Query, deadline: Moment) -> Outcome<Page> {
    let config = match shards.recent_config(deadline).await {
        Ok(config) => config,
        Err(refused) => return Outcome::Refused(refused),
    };
    let query = Arc::new(query.clone());
    let asked = (0..config.shards.len() as u64).map(|shard| {
        let query = query.clone();
        async move {
            let page = page(shards, Some(ShardId(shard)), &query, deadline).await;
            park!(shards.context().surroundings.buggify, ParkPageRead);
            page
        }
    });
    let mut parts = futures_util::stream::iter(asked).buffered(Limit::ConcurrentCalls.of(SHARDS_AT_ONCE));
    let (mut pages, mut bytes) = (Vec::new(), 0);
    while let Some(part) = parts.next().await {
        let Outcome::Ok(page) = part else { return part };
        bytes += page.bytes();
        pages.push(page);
        if pages.len() == Limit::MergedPages.of(PAGES_MAX) || bytes > PAGE_BYTES_MAX {
            (pages, bytes) = (vec![merge(pages, query.pairs_max)], 0);
        }
    }
    Outcome::Ok(merge(pages, query.pairs_max))
}

/// Merges pages and returns the first pairs. Stops at the end of an incomplete page, because the keys after it are not
/// known.
fn merge(pages: Vec<Page>, pairs_max: usize) -> Page {
    let incomplete = pages.iter().filter(|page| page.more);
    let known_to = incomplete.filter_map(|page| page.pairs.last().map(|(key, _)| key.clone())).min();
    let mut pairs: Vec<(Bytes, Bytes)> = pages.into_iter().flat_map(|page| page.pairs).collect();
    pairs.sort_unstable();
    let (found, is_incomplete) = (pairs.len(), known_to.is_some());
    if let Some(last) = known_to {
        pairs.retain(|(key, _)| *key <= last);
    }
    let mut bytes = 0;
    let fitting = pairs.iter().take_while(|(key, value)| {
        bytes += key.len() + value.len();
        bytes <= PAGE_BYTES_MAX
    });
    pairs.truncate(fitting.count().max(1).min(pairs_max));
    if pairs.len() < found {
        // Copies the small keys and values that stay: they would keep the memory of their whole pages alive.
        pairs.iter_mut().flat_map(|(key, value)| [key, value]).for_each(|part| *part = own(part.clone()));
    }
    let more = is_incomplete || pairs.len() < found;
    Page { pairs, more }
}

/// Reads a page from one group or shard. It has at least `pairs_max` pairs, or all, or as many as fit into one answer.
async fn page(
    router: &impl Router,
    shard: Option<ShardId>,
    query: &Query,
    deadline: Moment,
) -> Outcome<Page> {
    let scan = pb::Scan {
        prefix: query.prefix.clone(),
        after: query.after.clone(),
        pairs_max: query.pairs_max as u64,
        stale: false,
    };
    let mut operation = read_operation(query.form, pb::lookup::Read::Scan(scan));
    if let pb::request::Operation::Lookup(lookup) = &mut operation {
        lookup.is_passive = query.is_passive;
    }
    let request = Request { shard, parent: query.parent, ..Request::new(operation) };
    router.send(&request, deadline).await.and_then(page_of)
}

pub(crate) fn page_of(done: pb::Done) -> Outcome<Page> {
    match done.result {
        Some(done::Result::Scan(result)) => {
            let pairs = result.pairs.into_iter().map(|pair| (pair.key, pair.value)).collect();
            Outcome::Ok(Page { pairs, more: result.more })
        }
        other => unexpected(&other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(keys: &[&'static str], more: bool) -> Page {
        Page { pairs: keys.iter().map(|key| ((*key).into(), "v".into())).collect(), more }
    }

    #[test]
    fn a_page_of_all_shards_ends_where_one_shard_is_not_known_further() {
        let merged = merge(vec![part(&["a", "d"], true), part(&["b", "c", "e"], true)], 10);
        assert_eq!(merged, part(&["a", "b", "c", "d"], true), "the first shard may have something before e");
        let merged = merge(vec![part(&["a", "d"], false), part(&["b", "e"], true)], 10);
        assert_eq!(merged, part(&["a", "b", "d", "e"], true), "the second may have something behind e");
    }

    #[test]
    fn pages_may_be_merged_in_steps() {
        let parts = [part(&["a", "f"], true), part(&["b", "c", "g"], false), part(&["d", "e"], true)];
        for pairs_max in 1..10 {
            let [first, second, third] = parts.clone();
            let in_steps = merge(vec![merge(vec![first, second], pairs_max), third], pairs_max);
            assert_eq!(in_steps, merge(parts.to_vec(), pairs_max), "{pairs_max}");
        }
    }

    #[test]
    fn merge_stops_at_the_byte_limit_but_returns_at_least_one_pair() {
        let page =
            |key: u8, bytes| Page { pairs: vec![(vec![key].into(), vec![0; bytes].into())], more: false };
        for (bytes, count) in [(PAGE_BYTES_MAX / 4 - 1, 4), (PAGE_BYTES_MAX / 4, 3), (2 * PAGE_BYTES_MAX, 1)]
        {
            let merged = merge((0..5).map(|key| page(key, bytes)).collect(), 10);
            assert_eq!((merged.pairs.len(), merged.more), (count, true));
        }
    }

    #[test]
    fn a_page_is_bounded_and_says_whether_there_is_more() {
        let parts = || vec![part(&["a", "d"], false), part(&["b"], false)];
        assert_eq!(merge(parts(), 2), part(&["a", "b"], true));
        assert_eq!(merge(parts(), 10), part(&["a", "b", "d"], false));
        assert_eq!(merge(Vec::new(), 10), Page::default());
    }
}
