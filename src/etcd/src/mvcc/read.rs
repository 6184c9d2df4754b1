//! Reads of keys at any revision, of events, and of leases.

use std::cmp::Ordering;

use bytes::Bytes;
use prost::Message as _;
use xxhash_rust::xxh3::Xxh3Default;

use super::layout::{self, Span};
use super::views::Cursor;
use crate::error::{Error, Result};
use crate::proto::internal::{EventId, Lease, Meta, Stamp};
use crate::proto::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::pb::range_request::{SortOrder, SortTarget};
use crate::proto::{Event, EventType, KeyValue, pb};
use eraft_machine::view::{KeyRange, View};

/// The limit of the keys and values in one response. [`Error::ResponseTooLarge`] states it.
pub const RESPONSE_BYTES_MAX: usize = 512 << 20;

/// A key and one of its versions.
pub type Version = (Bytes, Stamp);

impl Meta {
    /// Checks the revision of a read, and replaces zero or less with the current one.
    pub fn resolve(&self, revision: i64) -> Result<i64> {
        match revision {
            ..=0 => Ok(self.revision),
            _ if revision > self.revision => Err(Error::FutureRevision),
            _ if revision < self.floor => Err(Error::Compacted),
            _ => Ok(revision),
        }
    }

    pub fn header(&self) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader { revision: self.revision, ..Default::default() })
    }
}

impl Stamp {
    pub fn event(&self) -> EventId {
        EventId { revision: self.mod_revision, ordinal: self.ordinal }
    }

    pub fn with(&self, key: Bytes, value: Bytes) -> KeyValue {
        let Self { create_revision, mod_revision, version, lease, ordinal: _ } = *self;
        KeyValue { key, create_revision, mod_revision, version, value, lease }
    }

    /// Reads the version's key and value.
    pub fn load(&self, view: &dyn View) -> Result<KeyValue> {
        let stored = layout::event(self.event());
        let value = view.get(&stored)?.ok_or_else(|| layout::corrupt(&stored, "it is missing"))?;
        Ok(layout::record(&stored, value)?.0)
    }
}

/// The keys of a span at one revision, in ascending order. It merges the current versions that are old enough with the replaced
/// versions that were current then.
pub struct Versions<'a> {
    revision: i64,
    live: Option<Cursor<'a>>,
    history: Option<Cursor<'a>>,
    next_live: Option<Version>,
    next_replaced: Option<Version>,
}

impl<'a> Versions<'a> {
    pub fn new(view: &'a dyn View, meta: &Meta, span: Span<'_>, revision: i64) -> Result<Self> {
        let (mut live, mut next_live) = (None, None);
        if span.range_end.is_empty() {
            let stamp = layout::get::<Stamp>(view, &layout::live(span.key))?;
            let stamp = stamp.filter(|stamp| stamp.mod_revision <= revision);
            next_live = stamp.map(|stamp| (Bytes::copy_from_slice(span.key), stamp));
        } else {
            live = Some(Cursor::new(view, span.live()));
        }
        let needs_history = revision < meta.revision && next_live.is_none();
        let history = needs_history.then(|| {
            let mut history = Cursor::new(view, span.history());
            history.skip_to(layout::history(span.key, revision + 1));
            history
        });
        Ok(Self { revision, live, history, next_live, next_replaced: None })
    }

    pub fn next(&mut self) -> Result<Option<Version>> {
        while self.next_live.is_none()
            && let Some(live) = &mut self.live
            && let Some((stored, value)) = live.next()?
        {
            let stamp: Stamp = layout::decode(&stored, &value[..])?;
            self.next_live =
                (stamp.mod_revision <= self.revision).then(|| (Bytes::from(stored).slice(1..), stamp));
        }
        while self.next_replaced.is_none()
            && let Some(history) = &mut self.history
            && let Some((stored, value)) = history.next()?
        {
            let (key, replaced_at) = layout::split_history(&stored)?;
            if replaced_at <= self.revision {
                history.skip_to(layout::history(&key, self.revision + 1));
                continue;
            }
            history.skip_to(layout::history(&key, i64::MAX));
            let stamp: Stamp = layout::decode(&stored, &value[..])?;
            self.next_replaced = (stamp.mod_revision <= self.revision).then(|| (key.into(), stamp));
        }
        Ok(match (&self.next_live, &self.next_replaced) {
            (Some((live, _)), Some((replaced, _))) if replaced < live => self.next_replaced.take(),
            _ => self.next_live.take().or_else(|| self.next_replaced.take()),
        })
    }

    /// Counts the remaining keys. Every page of a list needs that number, so current versions are not copied for it.
    fn count(mut self) -> Result<i64> {
        let mut count = 0;
        let mut decoded = Ok(());
        if let Some(live) = self.live.take() {
            let is_latest = self.history.is_none();
            live.visit_rest(&mut |stored, value| {
                if is_latest {
                    count += 1;
                    return;
                }
                match layout::decode::<Stamp>(stored, value) {
                    Ok(stamp) => count += i64::from(stamp.mod_revision <= self.revision),
                    Err(error) => decoded = Err(error),
                }
            })?;
        }
        decoded?;
        while self.next()?.is_some() {
            count += 1;
        }
        Ok(count)
    }
}

/// Executes a Range request, and subtracts the size of the result from `room`.
pub fn range(
    view: &dyn View,
    meta: &Meta,
    request: &pb::RangeRequest,
    room: &mut usize,
) -> Result<pb::RangeResponse> {
    let is_within = |revision, min, max| (min == 0 || revision >= min) && (max == 0 || revision <= max);
    let filters = [
        (request.min_mod_revision, request.max_mod_revision),
        (request.min_create_revision, request.max_create_revision),
    ];
    let (target, limit) =
        (request.sort_target(), usize::try_from(request.limit).ok().filter(|limit| *limit > 0));
    let order = match request.sort_order() {
        SortOrder::None if target != SortTarget::Key => SortOrder::Ascend,
        order => order,
    };
    // Without an explicit order or a filter, etcd sorts only the first keys.
    let needs_all = order == SortOrder::Descend
        || target != SortTarget::Key && (request.sort_order() != SortOrder::None || filters != [(0, 0); 2]);
    let wanted = match limit {
        _ if request.count_only => 0,
        Some(limit) if !needs_all => limit.saturating_add(1),
        _ => usize::MAX,
    };
    let span = Span::of(&request.key, &request.range_end);
    let mut versions = Versions::new(view, meta, span, meta.resolve(request.revision)?)?;
    let mut take =
        |bytes: usize| room.checked_sub(bytes).map(|left| *room = left).ok_or(Error::ResponseTooLarge);
    let (mut found, mut count) = (Vec::new(), 0);
    while found.len() < wanted
        && let Some((key, stamp)) = versions.next()?
    {
        count += 1;
        let mut revisions = [stamp.mod_revision, stamp.create_revision].into_iter().zip(filters);
        if revisions.all(|(revision, (min, max))| is_within(revision, min, max)) {
            let value = if target == SortTarget::Value { stamp.load(view)?.value } else { Bytes::new() };
            take(key.len() + value.len())?;
            found.push((key, stamp, value));
        }
    }
    count += versions.count()?;
    found.sort_by(|(key, stamp, value), (other_key, other, other_value)| {
        let ascending = match target {
            SortTarget::Key => key.cmp(other_key),
            SortTarget::Version => stamp.version.cmp(&other.version),
            SortTarget::Create => stamp.create_revision.cmp(&other.create_revision),
            SortTarget::Mod => stamp.mod_revision.cmp(&other.mod_revision),
            SortTarget::Value => value.cmp(other_value),
        };
        if order == SortOrder::Descend { ascending.reverse() } else { ascending }
    });
    let more = limit.is_some_and(|limit| found.len() > limit);
    let kvs = found.into_iter().take(limit.unwrap_or(usize::MAX)).map(|(key, stamp, value)| match target {
        _ if request.keys_only => Ok(stamp.with(key, Bytes::new())),
        SortTarget::Value => Ok(stamp.with(key, value)),
        _ => stamp.load(view).and_then(|kv| take(kv.value.len()).map(|()| kv)),
    });
    Ok(pb::RangeResponse { header: meta.header(), kvs: kvs.collect::<Result<_>>()?, more, count })
}

/// Whether a Txn's comparison holds for every key of its span.
pub fn holds(view: &dyn View, meta: &Meta, compare: &pb::Compare) -> Result<bool> {
    let holds_for = |stamp: Stamp| -> Result<bool> {
        let ordering = match (compare.target(), &compare.target_union) {
            // etcd takes an unknown target as equal, and an unknown operator as true.
            _ if CompareTarget::try_from(compare.target).is_err() => Ordering::Equal,
            (CompareTarget::Version, Some(TargetUnion::Version(operand))) => stamp.version.cmp(operand),
            (CompareTarget::Create, Some(TargetUnion::CreateRevision(operand))) => {
                stamp.create_revision.cmp(operand)
            }
            (CompareTarget::Mod, Some(TargetUnion::ModRevision(operand))) => stamp.mod_revision.cmp(operand),
            (CompareTarget::Lease, Some(TargetUnion::Lease(operand))) => stamp.lease.cmp(operand),
            (CompareTarget::Value, Some(TargetUnion::Value(operand))) => stamp.load(view)?.value.cmp(operand),
            // An operand that does not belong to the target counts as zero or empty.
            (CompareTarget::Version, _) => stamp.version.cmp(&0),
            (CompareTarget::Create, _) => stamp.create_revision.cmp(&0),
            (CompareTarget::Mod, _) => stamp.mod_revision.cmp(&0),
            (CompareTarget::Lease, _) => stamp.lease.cmp(&0),
            (CompareTarget::Value, _) => stamp.load(view)?.value.len().cmp(&0),
        };
        Ok(match compare.result() {
            _ if CompareResult::try_from(compare.result).is_err() => true,
            CompareResult::Equal => ordering == Ordering::Equal,
            CompareResult::NotEqual => ordering != Ordering::Equal,
            CompareResult::Greater => ordering == Ordering::Greater,
            CompareResult::Less => ordering == Ordering::Less,
        })
    };
    let mut versions = Versions::new(view, meta, Span::of(&compare.key, &compare.range_end), meta.revision)?;
    let mut is_empty = true;
    while let Some((_, stamp)) = versions.next()? {
        is_empty = false;
        if !holds_for(stamp)? {
            return Ok(false);
        }
    }
    Ok(!is_empty || compare.target() != CompareTarget::Value && holds_for(Stamp::default())?)
}

/// A hash of the keys at `revision`. It does not depend on how much of the history has been deleted.
pub fn hash(view: &dyn View, meta: &Meta, revision: i64) -> Result<u32> {
    let (mut versions, mut hasher) =
        (Versions::new(view, meta, Span::ALL, meta.resolve(revision)?)?, Xxh3Default::new());
    while let Some((_, stamp)) = versions.next()? {
        hasher.update(&stamp.load(view)?.encode_length_delimited_to_vec());
    }
    Ok(hasher.digest() as u32)
}

/// Returns the stored changes from the revision `first` on.
pub fn changes(view: &dyn View, first: i64) -> impl Iterator<Item = Result<KeyValue>> {
    let mut cursor = Cursor::new(view, layout::events_from(EventId { revision: first, ordinal: 0 }));
    std::iter::from_fn(move || cursor.next().transpose()).map(|pair| {
        let (stored, value) = pair?;
        Ok(layout::record(&stored, value)?.0)
    })
}

/// Returns the event of a change. `view` may be from before the change.
pub fn event(view: &dyn View, meta: &Meta, change: &KeyValue, wants_previous: bool) -> Result<Event> {
    let mut prev_kv = None;
    let before = change.mod_revision - 1;
    if wants_previous && change.version != 1 && before >= meta.floor {
        let is_stored = change.mod_revision <= meta.revision;
        let replaced = if is_stored {
            layout::history(&change.key, change.mod_revision)
        } else {
            layout::live(&change.key)
        };
        prev_kv = layout::get::<Stamp>(view, &replaced)?.map(|stamp| stamp.load(view)).transpose()?;
    }
    let kind = if change.version == 0 { EventType::Delete } else { EventType::Put };
    Ok(Event { r#type: kind.into(), kv: Some(change.clone()), prev_kv })
}

pub fn lease(view: &dyn View, id: i64) -> Result<Option<Lease>> {
    Ok(layout::get(view, &layout::lease(id))?)
}

fn records<M: prost::Message + Default>(view: &dyn View, prefix: &[u8]) -> Result<Vec<M>> {
    let mut cursor = Cursor::new(view, KeyRange::prefix(prefix));
    let mut records = Vec::new();
    while let Some((stored, value)) = cursor.next()? {
        records.push(layout::decode(&stored, &value[..])?);
    }
    Ok(records)
}

pub fn leases(view: &dyn View) -> Result<Vec<Lease>> {
    records(view, layout::LEASES)
}

/// The notes whose names start with `prefix`.
pub fn notes(view: &dyn View, prefix: &str) -> Result<Vec<pb::Member>> {
    records(view, &layout::note(prefix))
}

/// The keys that are attached to a lease, in ascending order.
pub fn attached_keys(view: &dyn View, lease: i64) -> Result<Vec<Bytes>> {
    let prefix = layout::attachment(lease, &[]);
    let (mut cursor, mut keys) = (Cursor::new(view, KeyRange::prefix(&prefix)), Vec::new());
    while let Some((stored, _)) = cursor.next()? {
        keys.push(Bytes::from(stored).slice(prefix.len()..));
    }
    Ok(keys)
}

pub fn note(view: &dyn View, name: &str) -> Result<Option<pb::Member>> {
    Ok(layout::get(view, &layout::note(name))?)
}
