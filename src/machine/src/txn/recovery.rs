//! Keeps versions rising, and invalidates watch cursors, when a forced recovery or a restore discards the end of a history.
//!
//! Versions follow the clock, but each jump puts them a day further ahead of it. A shard group that loses its disks cannot know how far
//! ahead they were. The controllers therefore keep a *version floor*: groups report versions that are ahead of the clock, the floor
//! jumps when a group that has lost data registers, and every group adopts the floor before it adopts a config or pulls a shard.

use prost::Message as _;

use super::edit::{CLOCK_VERSION_MAX, STATE_KEY, load_state};
use super::events::{change_checksum, put_histories, take_histories};
use crate::session::load_table;
use crate::view::{Batch, View, ViewError};
use eraft_base::mutants::{Mutants, mutate};
use eraft_messages::txn as pb;

/// The jump of versions after a loss: as far as they rise in one day.
const VERSION_MARGIN: u64 = 24 * 3_600 * 1_000_000;

/// The jump of the version floor. It covers the jumps that a group has made since its last report.
const FLOOR_MARGIN: u64 = 30 * VERSION_MARGIN;

/// The jump of a restore. It covers the jumps that the old cluster has made since the backup: three of the floor and nine others. A
/// larger margin would reach [`VERSION_JUMP_MAX`] after fewer than 500 generations of backups.
const RESTORE_MARGIN: u64 = 3 * FLOOR_MARGIN + 10 * VERSION_MARGIN;

/// A group reports a version that is this far ahead of both the floor and the clock: as far as versions rise in an hour.
const REPORTED_LEAD: u64 = VERSION_MARGIN / 24;

/// The highest version to which a loss jumps. It leaves space for counting below 2^53, the limit of JSON numbers.
pub(super) const VERSION_JUMP_MAX: u64 = 3 << 51;

/// A log time that is less than this ahead of a wall clock is ordinary skew.
const SKEW_MS_MAX: u64 = 1_000;

/// The start of a recovery entry. It is not valid protobuf, so other state machines ignore the entry.
const PREFIX: &[u8] = b"\0eraft: recovery ";

/// Returns the version from which a history continues that had `reached` a version before its end was lost.
pub fn version_after_loss(reached: u64, now_ms: u64) -> u64 {
    reached.max(version_at(now_ms)).saturating_add(VERSION_MARGIN).min(VERSION_JUMP_MAX)
}

/// Like [`version_after_loss`], for a restore, whose lost history may contain further losses.
pub fn version_after_restore(reached: u64, now_ms: u64) -> u64 {
    reached.max(version_at(now_ms)).saturating_add(RESTORE_MARGIN).min(VERSION_JUMP_MAX)
}

/// Returns the version floor after a group has reported that it has `reached` a version.
pub(crate) fn floor_at(floor: u64, reached: u64) -> u64 {
    floor.max(reached).min(VERSION_JUMP_MAX)
}

/// Like [`floor_at`], for a group that has lost data.
pub(crate) fn floor_after_loss(floor: u64, reached: u64) -> u64 {
    floor_at(floor.max(reached).saturating_add(FLOOR_MARGIN), 0)
}

/// Returns a group's `highest` version, if the controllers' `floor` has to be raised to it.
pub fn version_to_report(highest: u64, floor: u64, now_ms: u64) -> Option<u64> {
    Some(floor_at(0, highest))
        .filter(|highest| highest.saturating_sub(REPORTED_LEAD) > floor.max(version_at(now_ms)))
}

/// Versions follow the time in microseconds.
pub fn version_at(time_ms: u64) -> u64 {
    time_ms.saturating_mul(1_000).min(CLOCK_VERSION_MAX)
}

/// Returns the version that the shard's next write would exceed, or 0 if the shard keeps no versions and would start them at
/// the present time.
pub(super) fn version_reached(view: &dyn View, state: &pb::State, now_ms: u64) -> Result<u64, ViewError> {
    let time_ms = load_table(view)?.time_ms;
    let is_ahead = time_ms > now_ms.saturating_add(SKEW_MS_MAX);
    Ok(if state.version != 0 || is_ahead { state.version.max(version_at(time_ms)) } else { 0 })
}

/// The entry that a forced recovery appends to the survivor's log. Requires log version 8.
#[derive(Clone, Copy, Debug)]
pub struct Recovery {
    /// The nonce of the new recovery epoch.
    pub nonce: u64,
    /// The wall clock time of the recovery.
    pub time_ms: u64,
}

impl Recovery {
    /// Returns the command of the entry.
    pub fn encode(self) -> Vec<u8> {
        [PREFIX, &self.nonce.to_be_bytes(), &self.time_ms.to_be_bytes()].concat()
    }

    /// The inverse of [`Self::encode`].
    pub fn decode(command: &[u8]) -> Option<Self> {
        let (nonce, time_ms) = command.strip_prefix(PREFIX)?.split_first_chunk()?;
        Some(Self {
            nonce: u64::from_be_bytes(*nonce),
            time_ms: u64::from_be_bytes(time_ms.try_into().ok()?),
        })
    }

    /// Returns the entry's writes to the shard in `view`, whose group has the version `floor`.
    pub(crate) fn apply(self, view: &dyn View, floor: u64, mutants: Mutants) -> Result<Batch, ViewError> {
        let (mut state, mut batch) = (load_state(view)?.unwrap_or_default(), Batch::new());
        let reached = version_reached(view, &state, self.time_ms)?.max(floor);
        // The lost history may have used versions even if this one has not.
        state.version = mutate!(mutants, reached.max(version_after_loss(reached, self.time_ms)),
                VersionRepeatsAfterRecovery => state.version);
        // A watch that has started in the lost history may have this cursor, although the shard does not keep its prefix.
        let mut histories = take_histories(&mut state);
        for history in &mut histories {
            mutate!(mutants, change_checksum(history, self.nonce), WatchCursorSurvivesRecovery => ());
        }
        put_histories(&mut state, histories);
        batch.put(STATE_KEY, state.encode_to_vec());
        Ok(batch)
    }
}
