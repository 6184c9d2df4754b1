//! The ring of a shard's latest events.
//!
//! Invariant: every write under a kept prefix adds one event, and a prefix stays covered forever. So the events from a cursor on are
//! either all there or the cursor is rejected.

use bytes::Bytes;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::edit::{CLOCK_VERSION_MAX, Edit};
use super::recovery::VERSION_JUMP_MAX;
use super::{EVENT_BYTES_MAX, EVENTS_MAX};
use crate::session::load;
use crate::view::{PageLimit, View, ViewError};
use eraft_base::mutants::{Mutants, mutate};
use eraft_proto::txn as pb;

/// Every write decodes the prefixes, so they are few and short. Beyond these limits, a shard keeps more events than necessary.
const PREFIXES_MAX: usize = 16;
const PREFIX_BYTES_MAX: usize = 64;

/// The size of one reply.
const REPLY_LIMIT: PageLimit = PageLimit { pairs_max: 1 << 10, bytes_max: 512 << 10 };

fn event_key(number: u64) -> Vec<u8> {
    [b"te", &((number % EVENTS_MAX) as u32).to_be_bytes()[..]].concat()
}

/// Whether the shard keeps the events of `key`, and of all keys that start with it.
pub fn covers(state: &pb::State, key: &[u8]) -> bool {
    state.prefixes.iter().any(|prefix| key.starts_with(prefix))
}

/// Returns the first events after a cursor, or no cursor if they are gone.
#[cfg_attr(not(feature = "mutants"), expect(unused_mut, reason = "only a mutant moves the cursor"))]
pub fn events_after(
    view: &dyn View,
    state: &pb::State,
    mut after: pb::Cursor,
    mutants: Mutants,
) -> Result<pb::Events, ViewError> {
    let (end, gone) = (state.next_event.unwrap_or_default(), pb::Events::default());
    mutate!(mutants, (), WatchTrimDropsEvent if after.number < state.first_event => after = {
        let first: Option<pb::Event> = load(view, &event_key(state.first_event))?;
        pb::Cursor { number: state.first_event, checksum: first.unwrap_or_default().checksum }
    });
    if state.prefixes.is_empty() || after.number < state.first_event || after.number >= end.number {
        return Ok(pb::Events {
            events: Vec::new(),
            next: Some(end).filter(|end| *end == after && !state.prefixes.is_empty()),
        });
    }
    let pairs_max = REPLY_LIMIT.pairs_max.min(state.events_max.div_ceil(2) as usize);
    let (mut events, mut bytes) = (Vec::new(), 0);
    for number in after.number..end.number {
        let Some(event) = load::<pb::Event>(view, &event_key(number))? else { return Ok(gone) };
        if number == after.number && event.checksum != after.checksum {
            return Ok(gone);
        } else if !(PageLimit { pairs_max, ..REPLY_LIMIT }).has_room(events.len(), bytes) {
            let next = mutate!(mutants, pb::Cursor { number, checksum: event.checksum }, WatchProgressOvertakes => end);
            return Ok(pb::Events { events, next: Some(next) });
        }
        bytes += event.encoded_len();
        events.push(event);
    }
    Ok(pb::Events { events, next: Some(end) })
}

/// Adds `prefix` to a sorted list in which no prefix covers another.
fn add_prefix(prefixes: &mut Vec<Bytes>, prefix: &[u8]) {
    prefixes.retain(|kept| !kept.starts_with(prefix));
    prefixes.insert(prefixes.partition_point(|kept| &kept[..] < prefix), Bytes::copy_from_slice(prefix));
    if prefixes.len() > PREFIXES_MAX {
        let common = |pair: &[Bytes]| {
            pair[0].slice(..pair[0].iter().zip(&pair[1]).take_while(|(a, b)| a == b).count())
        };
        let merged = prefixes.windows(2).map(common).max_by_key(Bytes::len).unwrap_or_default();
        add_prefix(prefixes, &merged);
    }
}

impl Edit<'_> {
    pub(super) fn start_events(&mut self) {
        let checksum = xxh3_64_with_seed(&[], self.state.first_version) as u32;
        (self.state.next_event, self.state.events_max) =
            (Some(pb::Cursor { number: 0, checksum }), EVENTS_MAX);
    }

    pub(super) fn track(
        &mut self,
        pb::Track { prefix, version_min, events_max, expired_max, exceeds_clock }: pb::Track,
    ) {
        if let Some(prefix) = prefix.filter(|prefix| !covers(&self.state, prefix)) {
            add_prefix(&mut self.state.prefixes, &prefix[..prefix.len().min(PREFIX_BYTES_MAX)]);
        }
        self.lift_versions(version_min.min(if exceeds_clock { VERSION_JUMP_MAX } else { CLOCK_VERSION_MAX }));
        if events_max != 0 {
            self.state.events_max = events_max.min(EVENTS_MAX);
        }
        if expired_max != 0 {
            self.state.expired_max = expired_max;
        }
    }

    pub(super) fn add_event(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        version: u64,
    ) -> Result<(), ViewError> {
        if !covers(&self.state, key) {
            return Ok(());
        }
        let pb::Cursor { number, checksum } = self.state.next_event.unwrap_or_default();
        let (key, value) = (Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice));
        let event = pb::Event { key, value, version, checksum }.encode_to_vec();
        self.state.event_bytes += event.len() as u64;
        while self.state.first_event < number
            && (number - self.state.first_event >= self.state.events_max
                || self.state.event_bytes > EVENT_BYTES_MAX)
        {
            let oldest = event_key(self.state.first_event);
            let bytes = self.peek(&oldest)?.map_or(0, |event| event.len() as u64);
            self.state.event_bytes = self.state.event_bytes.saturating_sub(bytes);
            self.state.first_event += 1;
            self.delete(oldest);
        }
        let checksum =
            mutate!(self.context.mutants, xxh3_64_with_seed(&event, number) as u32, VersionRewinds => 0);
        self.state.next_event = Some(pb::Cursor { number: number + 1, checksum });
        self.put(event_key(number), event);
        Ok(())
    }
}
