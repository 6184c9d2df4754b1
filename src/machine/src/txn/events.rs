//! The histories of a shard, which are rings of its latest events. A watched prefix gets its own history while there is space, and
//! all other prefixes share one.
//!
//! Invariant: every write adds one event to each history that covers its key, and a history loses a prefix only together with
//! all its cursors. So the events from a cursor on are either all there or the cursor is rejected.

use bytes::Bytes;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::edit::{CLOCK_VERSION_MAX, Edit, LOG_VERSION_QUEUES};
use super::recovery::VERSION_JUMP_MAX;
use super::{EVENT_BYTES_MAX, EVENTS_MAX};
use crate::session::load;
use crate::view::{PageLimit, View, ViewError};
use eraft_base::limits::Limit;
use eraft_base::mutants::{Mutants, mutate};
use eraft_messages::txn as pb;

/// Every write decodes the prefixes, so they are few and short. Beyond these limits, a shard keeps more events than necessary.
const PREFIXES_MAX: usize = 16;
const PREFIX_BYTES_MAX: usize = 64;

/// The number of histories, including the shared one.
const SLOTS: u32 = 32;

/// The most separate histories that cover one key. Each stores its own copy of an event.
const NESTED_MAX: usize = 4;

/// The total size of all histories. Beyond it, the largest one loses events.
const HISTORIES_BYTES_MAX: u64 = 4 * EVENT_BYTES_MAX;

/// The size of one reply.
const REPLY_LIMIT: PageLimit = PageLimit { pairs_max: 1 << 10, bytes_max: 512 << 10 };

/// The number of events that one entry deletes from an abandoned history.
const UNTRACKED_MAX: u64 = 512;

/// The key of the event with this `number`.
pub fn event_key(history: &pb::History, number: u64) -> Vec<u8> {
    let slot = if history.slot == 0 { &[][..] } else { &[history.slot as u8] };
    [b"te", slot, &((number % EVENTS_MAX) as u32).to_be_bytes()].concat()
}

fn end(history: &pb::History) -> pb::Cursor {
    history.next_event.unwrap_or_default()
}

fn has_prefix_of(prefixes: &[Bytes], key: &[u8]) -> bool {
    prefixes.iter().any(|prefix| key.starts_with(prefix))
}

/// Returns a checksum that names the history in `slot`.
fn checksum_in(slot: u32, hash: u64) -> u32 {
    hash as u32 / SLOTS * SLOTS + slot
}

fn shared(state: &pb::State) -> pb::History {
    let pb::State { first_event, next_event, event_bytes, .. } = *state;
    pb::History { slot: 0, prefixes: state.prefixes.clone(), first_event, next_event, event_bytes }
}

/// Takes all histories out of `state`, the shared one last.
pub(super) fn take_histories(state: &mut pb::State) -> Vec<pb::History> {
    let mut all = std::mem::take(&mut state.histories);
    all.push(shared(state));
    all
}

/// The inverse of [`take_histories`]. Drops the separate histories without a prefix.
pub(super) fn put_histories(state: &mut pb::State, mut all: Vec<pb::History>) {
    let shared = all.pop().unwrap_or_default();
    state.prefixes = shared.prefixes;
    state.first_event = shared.first_event;
    state.next_event = shared.next_event;
    state.event_bytes = shared.event_bytes;
    all.retain(|history| !history.prefixes.is_empty());
    state.histories = all;
}

/// Invalidates the cursor at the end of `history`.
pub(super) fn change_checksum(history: &mut pb::History, nonce: u64) {
    if let Some(next) = &mut history.next_event {
        next.checksum = checksum_in(history.slot, xxh3_64_with_seed(&next.checksum.to_be_bytes(), nonce));
    }
}

/// The histories that keep events.
pub fn histories(state: &pb::State) -> impl Iterator<Item = pb::History> {
    state.histories.iter().cloned().chain((!state.prefixes.is_empty()).then(|| shared(state)))
}

/// Whether the shard keeps the events of `key`, and of all keys that start with it.
pub fn covers(state: &pb::State, key: &[u8]) -> bool {
    has_prefix_of(&state.prefixes, key) || state.histories.iter().any(|it| has_prefix_of(&it.prefixes, key))
}

fn shortened(prefix: &[u8]) -> &[u8] {
    &prefix[..prefix.len().min(PREFIX_BYTES_MAX)]
}

/// Returns the slot for a separate history of `prefix`, if it may have one.
fn free_slot(state: &pb::State, prefix: &[u8], mutants: Mutants) -> Option<u32> {
    mutate!(mutants, (), WatchCursorSurvivesRecovery => return None);
    let all = || state.histories.iter().flat_map(|it| &it.prefixes).map(|it| &it[..]).chain([prefix]);
    let is_shallow = all().all(|inner| all().filter(|outer| inner.starts_with(outer)).count() <= NESTED_MAX);
    // A test that lowers the size of the rings also reaches the shared history.
    let mut slots = (1..SLOTS).take(state.events_max as usize / 4);
    let slot = slots.find(|slot| state.histories.iter().all(|history| history.slot != *slot));
    slot.filter(|_| is_shallow && state.log_version >= LOG_VERSION_QUEUES)
}

/// Returns the history in which a watch of `prefix` starts, or `None` if a `track` step has to come first.
pub fn history_for(state: &pb::State, prefix: &[u8], mutants: Mutants) -> Option<pb::History> {
    let prefix = shortened(prefix);
    histories(state).find(|history| match history.slot {
        0 => has_prefix_of(&history.prefixes, prefix) && free_slot(state, prefix, mutants).is_none(),
        _ => history.prefixes == [prefix],
    })
}

/// Returns the history that has all events after a cursor.
pub fn history_at(
    view: &dyn View,
    state: &pb::State,
    after: pb::Cursor,
    mutants: Mutants,
) -> Result<Option<pb::History>, ViewError> {
    // The checksums of log version 7 name no slot.
    for history in histories(state).filter(|history| [after.checksum % SLOTS, 0].contains(&history.slot)) {
        let is_valid = if (history.first_event..end(&history).number).contains(&after.number) {
            load::<pb::Event>(view, &event_key(&history, after.number))?
                .is_some_and(|it| it.checksum == after.checksum)
        } else {
            mutate!(mutants, after == end(&history), WatchTrimDropsEvent if after.number < history.first_event => true)
        };
        if is_valid {
            return Ok(Some(history));
        }
    }
    Ok(None)
}

/// Returns the first events after a cursor, or no cursor if they are gone.
pub fn events_after(
    view: &dyn View,
    state: &pb::State,
    after: pb::Cursor,
    mutants: Mutants,
) -> Result<pb::Events, ViewError> {
    let history = history_at(view, state, after, mutants)?;
    history.map_or(Ok(pb::Events::default()), |history| {
        events_in(view, state, &history, after.number, b"", mutants)
    })
}

/// Returns the first events of `history` under `prefix`, from the one with the number `first` on.
pub fn events_in(
    view: &dyn View,
    state: &pb::State,
    history: &pb::History,
    first: u64,
    prefix: &[u8],
    mutants: Mutants,
) -> Result<pb::Events, ViewError> {
    let limit = PageLimit {
        pairs_max: Limit::EventPage.of(REPLY_LIMIT.pairs_max).min(state.events_max.div_ceil(2) as usize),
        ..REPLY_LIMIT
    };
    let (mut events, mut bytes) = (Vec::new(), 0);
    for (read, number) in (first.max(history.first_event)..end(history).number).enumerate() {
        let Some(event) = load::<pb::Event>(view, &event_key(history, number))? else {
            return Ok(pb::Events::default());
        };
        if !limit.has_room(read, bytes) {
            let next = mutate!(mutants, pb::Cursor { number, checksum: event.checksum }, WatchProgressOvertakes => end(history));
            return Ok(pb::Events { events, next: Some(next) });
        } else if event.key.starts_with(prefix) {
            bytes += event.encoded_len();
            events.push(event);
        }
    }
    Ok(pb::Events { events, next: history.next_event })
}

/// Adds `prefix` to a sorted list in which no prefix covers another.
fn add_prefix(prefixes: &mut Vec<Bytes>, prefix: &[u8]) {
    prefixes.retain(|kept| !kept.starts_with(prefix));
    prefixes.insert(prefixes.partition_point(|kept| &kept[..] < prefix), Bytes::copy_from_slice(prefix));
    if prefixes.len() > Limit::WatchedPrefixes.of(PREFIXES_MAX) {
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
        let mutants = self.context.mutants;
        if let Some(prefix) =
            prefix.as_deref().map(shortened).filter(|it| history_for(&self.state, it, mutants).is_none())
        {
            match free_slot(&self.state, prefix, mutants) {
                Some(slot) => {
                    let checksum = checksum_in(slot, xxh3_64_with_seed(prefix, self.next_version()));
                    let (prefixes, next_event) =
                        (vec![Bytes::copy_from_slice(prefix)], Some(pb::Cursor { number: 0, checksum }));
                    self.state.histories.push(pb::History {
                        slot,
                        prefixes,
                        next_event,
                        ..Default::default()
                    });
                }
                None => add_prefix(&mut self.state.prefixes, prefix),
            }
        }
        self.lift_versions(version_min.min(if exceeds_clock { VERSION_JUMP_MAX } else { CLOCK_VERSION_MAX }));
        if events_max != 0 {
            self.state.events_max = events_max.min(EVENTS_MAX);
        }
        if expired_max != 0 {
            self.state.expired_max = expired_max;
        }
    }

    /// Deletes the oldest events of a history, and the history itself with its last event. Returns whether events are left.
    pub(super) fn untrack(&mut self, slot: u32) -> Result<bool, ViewError> {
        let (mut all, mut has_more) = (take_histories(&mut self.state), false);
        if let Some(history) = all.iter_mut().find(|history| history.slot == slot) {
            let events = end(history).number - history.first_event;
            let deleted_max = Limit::EventPage.of(UNTRACKED_MAX);
            (0..events.min(deleted_max)).try_for_each(|_| self.trim(history))?;
            has_more = events > deleted_max;
            if !has_more {
                history.prefixes.clear();
                change_checksum(history, self.next_version());
            }
        }
        put_histories(&mut self.state, all);
        Ok(has_more)
    }

    /// Deletes the oldest event of a history that has one.
    fn trim(&mut self, history: &mut pb::History) -> Result<(), ViewError> {
        debug_assert!(history.first_event < end(history).number, "an empty history is trimmed");
        let oldest = event_key(history, history.first_event);
        let bytes = self.peek(&oldest)?.map_or(0, |event| event.len() as u64);
        history.event_bytes = history.event_bytes.saturating_sub(bytes);
        history.first_event += 1;
        self.delete(oldest);
        Ok(())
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
        let (key, value) = (Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice));
        let mut all = take_histories(&mut self.state);
        for history in all.iter_mut().filter(|history| has_prefix_of(&history.prefixes, &key)) {
            let pb::Cursor { number, checksum } = end(history);
            let event =
                pb::Event { key: key.clone(), value: value.clone(), version, checksum }.encode_to_vec();
            history.event_bytes += event.len() as u64;
            while history.first_event < number
                && (number - history.first_event >= self.state.events_max
                    || history.event_bytes > EVENT_BYTES_MAX)
            {
                self.trim(history)?;
            }
            let hash = mutate!(self.context.mutants, xxh3_64_with_seed(&event, number), VersionRewinds => 0);
            let checksum = if self.has_queues() { checksum_in(history.slot, hash) } else { hash as u32 };
            history.next_event = Some(pb::Cursor { number: number + 1, checksum });
            self.put(event_key(history, number), event);
        }
        while self.has_queues()
            && all.iter().map(|history| history.event_bytes).sum::<u64>() > HISTORIES_BYTES_MAX
            && let Some(largest) =
                all.iter_mut().filter(|it| it.first_event < end(it).number).max_by_key(|it| it.event_bytes)
        {
            self.trim(largest)?;
        }
        put_histories(&mut self.state, all);
        Ok(())
    }
}
