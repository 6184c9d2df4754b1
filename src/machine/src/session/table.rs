//! The session table, and the rules for deduplication and eviction.
//!
//! A session stores `acknowledged_below`, the lowest sequence number whose reply the client has not
//! acknowledged, and caches the replies to executed requests at or above it. Invariants:
//! - `acknowledged_below` never decreases. Replies below it are discarded, and requests below it are rejected
//!   as stale.
//! - Every cached sequence number is below `acknowledged_below + session_window`, so at most `session_window`
//!   replies are cached. Requests within the window may arrive in any order.
//! - A request with a cached reply is never executed again; it gets the original reply.
//! - The table's `time_ms` never decreases, even if the clocks of successive leaders disagree.
//!
//! The table's time does not advance while the proposer's clock is behind it. Proposers adjust their
//! timestamps so that this does not last long (`service/pipeline/stamps.rs`).
//!
//! # Eviction
//!
//! Each `OpenSession` examines the next [`SWEEP_SESSIONS`] sessions after the table's cursor, wrapping
//! around, and evicts those that are idle by both timestamp *and* entry count. Time advances only through the
//! timestamps of ordinary entries. There are no tick entries, so an idle store evicts nothing, and does not
//! need to. A client whose session was evicted must not reopen it under the same ID, because a delayed
//! duplicate of an old request would execute in the new session. IDs are random, so a new one is free.
//!
//! # Closing
//!
//! A client closes its session on exit; otherwise a loop of one-shot commands would fill the table for an
//! hour. A closed session no longer counts towards the limit, but its record is retained for
//! [`CLOSED_KEPT_MS`] and [`CLOSED_KEPT_ENTRIES`]. During that time, a delayed duplicate of its `OpenSession`
//! followed by a duplicate mutation finds the session closed and executes nothing.

use std::borrow::Cow;

use prost::Message;

use super::SessionLimits;
use super::idempotency::{self, Keyed};
use super::record::{Kept, Session};
use crate::view::{Batch, KeyRange, PageLimit, Pair, View, ViewError};
use eraft_base::limits::Limit;
use eraft_base::types::Index;
use eraft_base::types::Position;
use eraft_messages::kv::{ClientId, MutationResult, SessionTable};

/// The number of sessions that one `OpenSession` examines for eviction.
pub const SWEEP_SESSIONS: usize = 32;

/// How long a closed session's record is retained, measured by the timestamps in the log. This is twice the
/// longest allowed request deadline.
pub const CLOSED_KEPT_MS: u64 = 2 * 60_000;

/// The number of log entries for which a closed session's record is *also* retained. Both retention limits
/// are capped at the corresponding limits for idle sessions.
pub const CLOSED_KEPT_ENTRIES: u64 = 1_000;

/// The page size for reading session records, in bytes. A sweep reads as many pages as it needs.
const SWEEP_PAGE_BYTES: usize = 64 << 10;

/// The prefix of the keys of sessions.
pub const SESSION_PREFIX: &[u8] = b"s/";
const TABLE_KEY: &[u8] = b"t";

/// The prefixes of all keys of this module. No other key of a machine that uses it begins with one of them.
pub const OWN_PREFIXES: &[&[u8]] = &[SESSION_PREFIX, TABLE_KEY];

/// The session table while one entry is being applied.
pub(crate) struct Sessions<'a> {
    view: &'a dyn View,
    limits: &'a SessionLimits,
    at: Position,
    stored: SessionTable,
    table: SessionTable,
}

/// The state of a sequence number in its session.
#[derive(Debug, PartialEq)]
pub(super) enum Number<'a> {
    /// The client has acknowledged the reply, and the reply was discarded.
    Stale,
    /// The number is too far above the lowest unacknowledged one.
    AboveWindow,
    /// The mutation was executed, with this result.
    Known(Kept<'a>),
    /// The mutation has not been executed.
    New,
}

/// The result of a request to open a session.
#[derive(Debug, PartialEq)]
pub(super) enum Opening {
    /// The session is open, as a result of this request or an earlier one.
    Open,
    /// The session table is full.
    Full,
    /// The session was open and has been closed, so the request is a late duplicate.
    Closed,
}

impl<'a> Sessions<'a> {
    /// The index of this entry in the log.
    pub(crate) fn index(&self) -> Index {
        self.at.index
    }

    /// The log time, including this entry.
    pub(crate) fn time_ms(&self) -> u64 {
        self.table.time_ms
    }

    /// Whether the shard keeps versions. The table records this because every write reads it anyway.
    pub(crate) fn is_versioned(&mut self) -> &mut bool {
        &mut self.table.is_versioned
    }

    /// Reads the table, and moves its time forward to `time_ms`.
    pub(super) fn load(
        view: &'a dyn View,
        limits: &'a SessionLimits,
        at: Position,
        time_ms: u64,
    ) -> Result<Self, ViewError> {
        let stored = load_table(view)?;
        let table = SessionTable { time_ms: stored.time_ms.max(time_ms), ..stored.clone() };
        Ok(Self { view, limits, at, stored, table })
    }

    /// Opens the client's session, unless it is open already.
    pub(super) fn open(&mut self, client: &ClientId, batch: &mut Batch) -> Result<Opening, ViewError> {
        let key = session_key(client);
        let known = self.record(client)?;
        self.sweep(&key, batch)?;
        let session = match known {
            Some(session) if session.closed => return Ok(Opening::Closed),
            Some(session) => session,
            None if self.table.sessions >= self.limits.sessions_max => return Ok(Opening::Full),
            None => {
                self.table.sessions += 1;
                Session::default()
            }
        };
        self.save(client, session, batch);
        Ok(Opening::Open)
    }

    /// Closes the client's session, if it is open.
    pub(super) fn close(&mut self, client: &ClientId, batch: &mut Batch) -> Result<(), ViewError> {
        let Some(session) = self.find(client)? else { return Ok(()) };
        self.count_one_less()?;
        let acknowledged_below = session.acknowledged_below;
        self.save(client, Session { acknowledged_below, closed: true, ..Session::default() }, batch);
        Ok(())
    }

    /// The client's session, if it is open.
    pub(super) fn find(&self, client: &ClientId) -> Result<Option<Session>, ViewError> {
        Ok(self.record(client)?.filter(|session| !session.closed))
    }

    fn record(&self, client: &ClientId) -> Result<Option<Session>, ViewError> {
        let key = session_key(client);
        self.view.peek(&key)?.map(|record| decode_session(&key, &record)).transpose()
    }

    /// The result in a reply that the client's session keeps.
    pub(super) fn result(&self, client: &ClientId, kept: Kept<'_>) -> Result<MutationResult, ViewError> {
        kept.result().map_err(|error| damaged(&session_key(client), &error.to_string()))
    }

    /// Writes the client's session, active as of this entry.
    pub(super) fn save(&self, client: &ClientId, mut session: Session, batch: &mut Batch) {
        // `decode_session` has checked the old record, and would refuse this one on every replica.
        let oldest_reply = session.replies.first();
        assert!(
            oldest_reply.is_none_or(|oldest| oldest >= session.acknowledged_below && !session.closed),
            "a session would cache a discarded reply"
        );
        session.active_index = self.at.index.0;
        session.active_time_ms = self.table.time_ms;
        batch.put(session_key(client), session.encode());
    }

    /// Returns the result for a write whose idempotency key has been used before.
    pub(crate) fn replay(&self, keyed: &Keyed) -> Result<Option<MutationResult>, ViewError> {
        keyed.replay(self.view, self.at.index)
    }

    /// Stores the result of a write under its idempotency key.
    pub(crate) fn record_result(
        &mut self,
        keyed: Keyed,
        result: &MutationResult,
        batch: &mut Batch,
    ) -> Result<(), ViewError> {
        keyed.record(self.view, result, &mut self.table, batch)
    }

    /// Deletes the oldest idempotency records whose numbers are less than `below`.
    pub(super) fn expire_below(&mut self, below: u64, batch: &mut Batch) -> Result<(), ViewError> {
        idempotency::expire_below(self.view, below, &mut self.table, batch)
    }

    /// Deletes expired idempotency records, and writes the table if this entry changed it.
    pub(super) fn finish(mut self, batch: &mut Batch) -> Result<(), ViewError> {
        idempotency::expire(self.view, self.at.index, &mut self.table, self.stored.expiry_next, batch)?;
        assert!(self.table.time_ms >= self.stored.time_ms, "the time of the sessions would go back");
        debug_assert!(
            self.table.expiry_first <= self.table.expiry_next,
            "more idempotency records expired than were created"
        );
        if self.table != self.stored {
            batch.put(TABLE_KEY, self.table.encode_to_vec());
        }
        Ok(())
    }

    /// Examines the next sessions after the cursor and evicts the idle ones, except the one that is being opened.
    fn sweep(&mut self, opening: &[u8], batch: &mut Batch) -> Result<(), ViewError> {
        let all = KeyRange::prefix(SESSION_PREFIX);
        let onward = all.after(&[SESSION_PREFIX, &self.table.sweep_cursor].concat());
        let from_the_start = KeyRange { start: all.start, end: Some(onward.start.clone()) };
        let mut left = Limit::SessionSweep.of(SWEEP_SESSIONS);
        for mut range in [onward, from_the_start] {
            while left > 0 {
                // The view decides how much a page holds. The sessions that are examined must not depend on that.
                let limit = PageLimit { pairs_max: Limit::StoragePage.of(left), bytes_max: SWEEP_PAGE_BYTES };
                let page = self.view.page(&range, limit)?;
                let Some((last, _)) = page.last() else { break };
                range = range.after(last);
                self.table.sweep_cursor = last[SESSION_PREFIX.len()..].to_vec().into();
                left = left.saturating_sub(page.len());
                for (key, record) in &page {
                    let session = decode_session(key, record)?;
                    if key != opening && self.is_idle(&session) {
                        if !session.closed {
                            self.count_one_less()?;
                        }
                        batch.delete(key.clone());
                    }
                }
            }
        }
        Ok(())
    }

    fn is_idle(&self, session: &Session) -> bool {
        let idle_ms = self.table.time_ms.saturating_sub(session.active_time_ms);
        let idle_entries = self.at.index.0.saturating_sub(session.active_index);
        let SessionLimits { session_idle_ms, session_idle_entries, .. } = *self.limits;
        let (kept_ms, kept_entries) = if session.closed {
            (session_idle_ms.min(CLOSED_KEPT_MS), session_idle_entries.min(CLOSED_KEPT_ENTRIES))
        } else {
            (session_idle_ms, session_idle_entries)
        };
        idle_ms >= kept_ms && idle_entries >= kept_entries
    }

    fn count_one_less(&mut self) -> Result<(), ViewError> {
        let fewer = self.table.sessions.checked_sub(1);
        self.table.sessions = fewer.ok_or_else(|| {
            damaged(TABLE_KEY, "the session count is lower than the number of stored sessions")
        })?;
        Ok(())
    }
}

/// Advances the session's lowest unacknowledged sequence number and discards the replies below it.
pub(super) fn acknowledge(session: &mut Session, acknowledged_below: u64) {
    session.acknowledged_below = session.acknowledged_below.max(acknowledged_below);
    session.replies.discard_below(session.acknowledged_below);
}

/// Returns the state of `sequence` in `session`.
pub(super) fn look_up(session: &Session, sequence: u64, window: u64) -> Number<'_> {
    let Some(offset) = sequence.checked_sub(session.acknowledged_below) else { return Number::Stale };
    if offset >= window {
        return Number::AboveWindow;
    }
    session.replies.get(sequence).map_or(Number::New, Number::Known)
}

/// Reads the table from the store; it is empty before the first session.
pub fn load_table(view: &dyn View) -> Result<SessionTable, ViewError> {
    let Some(record) = view.peek(TABLE_KEY)? else { return Ok(SessionTable::default()) };
    let table = SessionTable::decode(&*record).map_err(|error| damaged(TABLE_KEY, &error.to_string()))?;
    if table.expiry_first > table.expiry_next {
        return Err(damaged(TABLE_KEY, "more idempotency records have expired than were created"));
    }
    Ok(table)
}

/// Counts the open sessions by scanning their records instead of reading the session table.
pub fn count_open(view: &dyn View) -> Result<u64, ViewError> {
    let (mut range, mut open) = (KeyRange::prefix(SESSION_PREFIX), 0);
    let limit = PageLimit { pairs_max: Limit::StoragePage.of(usize::MAX), bytes_max: SWEEP_PAGE_BYTES };
    loop {
        let page = view.page(&range, limit)?;
        let Some((last, _)) = page.last() else { return Ok(open) };
        range = range.after(last);
        for (key, record) in &page {
            open += u64::from(!decode_session(key, record)?.closed);
        }
    }
}

/// Returns a table that counts `sessions` open sessions, to replace a lost one. Its key sorts after those of all sessions.
pub fn table_of(sessions: u64) -> Pair {
    (TABLE_KEY.to_vec(), SessionTable { sessions, ..SessionTable::default() }.encode_to_vec())
}

fn session_key(client: &ClientId) -> Vec<u8> {
    [SESSION_PREFIX, &client.high.to_be_bytes(), &client.low.to_be_bytes()].concat()
}

fn decode_session(key: &[u8], record: &[u8]) -> Result<Session, ViewError> {
    Session::decode(record).map_err(|error| damaged(key, &error.to_string()))
}

pub(crate) fn load<M: Message + Default>(view: &dyn View, key: &[u8]) -> Result<Option<M>, ViewError> {
    decode_record(key, view.peek(key)?)
}

pub(crate) fn decode_record<M: Message + Default>(
    key: &[u8],
    record: Option<Cow<'_, [u8]>>,
) -> Result<Option<M>, ViewError> {
    record.map(|bytes| M::decode(&*bytes).map_err(|error| damaged(key, &error.to_string()))).transpose()
}

pub(crate) fn damaged(key: &[u8], reason: &str) -> ViewError {
    // The stored key may contain a user's key.
    let key = crate::view::redacted(key);
    ViewError(format!(
        "the record at key `{key}` of the state store is corrupt: {reason}; rebuild this replica's state \
         store"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::Term;
    use std::collections::BTreeMap;

    fn result(text: &str) -> MutationResult {
        let refused = eraft_messages::kv::mutation_result::Result::Refused(text.into());
        MutationResult { result: Some(refused), index: 1 }
    }

    #[test]
    fn acknowledgement_discards_replies_and_never_goes_back() {
        let mut session = Session::default();
        for sequence in [5, 3, 4, 9] {
            session.replies.insert(sequence, &result("x"));
        }
        for acknowledged_below in [5, 2] {
            acknowledge(&mut session, acknowledged_below);
            assert_eq!((session.acknowledged_below, session.replies.first()), (5, Some(5)));
        }
    }

    #[test]
    fn the_window_has_exact_edges_even_at_the_end_of_the_numbers() {
        let mut session = Session { acknowledged_below: 10, ..Session::default() };
        assert_eq!(look_up(&session, 9, 4), Number::Stale);
        assert_eq!(look_up(&session, 10, 4), Number::New);
        assert_eq!(look_up(&session, 13, 4), Number::New);
        assert_eq!(look_up(&session, 14, 4), Number::AboveWindow);
        session.replies.insert(13, &result("first"));
        assert!(
            matches!(look_up(&session, 13, 4), Number::Known(kept) if kept.result() == Ok(result("first")))
        );
        acknowledge(&mut session, u64::MAX);
        assert_eq!(look_up(&session, u64::MAX, 4), Number::New);
        assert_eq!(look_up(&session, u64::MAX - 1, 4), Number::Stale);
    }

    #[test]
    fn a_damaged_record_is_an_error_that_names_its_key() {
        let client = ClientId { high: 0x6162636465666768, low: 1 };
        let mut acknowledged = Session { acknowledged_below: 2, ..Session::default() };
        acknowledged.replies.insert(1, &result("x"));
        let at = Position { index: Index(1), term: Term(1) };
        for (record, reason) in
            [(vec![0xff, 0xff], "does not decode"), (acknowledged.encode(), "acknowledged")]
        {
            let view = BTreeMap::from([(session_key(&client), record)]);
            let limits = SessionLimits::default();
            let sessions = Sessions::load(&view, &limits, at, 0).unwrap();
            let error = sessions.find(&client).unwrap_err().to_string();
            assert!(error.contains(&crate::view::redacted(&session_key(&client))), "{error}");
            assert!(error.contains(reason), "{error}");
        }
        let view = BTreeMap::from([(TABLE_KEY.to_vec(), vec![0xff])]);
        let error = load_table(&view).unwrap_err().to_string();
        assert!(error.contains(&crate::view::redacted(TABLE_KEY)), "{error}");
    }
}
