//! Opens a replica's stores and reconciles the log with the state after a crash.
//!
//! If the state is ahead of the log, or the log has a different term at the state's applied index, the node crashed between
//! installing a snapshot and resetting the log, so the log is reset on open. A state to which entries have been flushed rules that out.
//! The log has then lost synced entries, and the replica refuses to start.
//!
//! If the log starts after the state ends, entries are missing and the replica refuses to start too. The exception is a replica whose
//! state is missing or corrupt and that has peers: it waits for a snapshot.

use crate::replica::migrate;
use crate::replica::outcome::ReplicaError;
use crate::replica::stores::findings;
use crate::replica::stores::log_store::{LOG_STORE, LogStore};
use crate::replica::stores::pointer::{self, StatePointer, Trust};
use crate::replica::stores::state::State;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::Index;
use eraft_raft::bootstrap::Place;
use eraft_raft::{Base, Config, Effect, HardState, Log, Membership, Position, Raft};
use eraft_storage::{StorageError, Volume, is_resource_error};

/// The opened stores and the recovered core with which a driver starts.
pub(in crate::replica) struct Opened {
    pub raft: Raft,
    /// The core's initial effects.
    pub effects: Vec<Effect>,
    pub log_store: LogStore,
    pub state: State,
    /// The number of the store that holds the state.
    pub state_number: u64,
    /// Whether the next store holds a partially received snapshot.
    pub has_partial_snapshot: bool,
    /// The name of a corrupt state store that is retained until a snapshot arrives.
    pub corrupt_store: Option<String>,
    /// The intact state stores that repairs have replaced.
    pub replaced_stores: Vec<String>,
    /// The commit index that a leader has contradicted.
    pub contradicted: Option<Index>,
    /// The highest committed entry that this node has acknowledged and lost.
    pub lost: Option<Index>,
    /// Whether this is the first start on a state in which deleted keys could return.
    pub is_upgraded: bool,
}

impl Opened {
    /// Whether the data directory is empty, which means that its node has never voted, acknowledged or applied anything.
    pub fn is_blank(&self) -> bool {
        self.log_store.was_blank() && self.state.now().base.position == Position::default()
    }

    /// Durably writes a new member's initial membership and hard state to an empty data directory.
    pub async fn join(&mut self, Place { membership, hard }: Place) -> Result<(), ReplicaError> {
        let base = Base { position: Position::default(), membership: membership.clone() };
        let log = self.log_store.reset(hard, base).await?;
        self.state.found(&membership);
        self.effects.clear();
        let store = self.raft.store();
        self.raft = Raft::new(self.raft.config().clone(), hard, log, Index(0), &mut self.effects);
        self.raft.set_store(store);
        Ok(())
    }
}

/// The reason for opening the stores.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::replica) enum Purpose {
    Start,
    /// The checks before a forced recovery. The result must not be written to.
    #[cfg_attr(madsim, allow(dead_code))]
    Look,
    /// A forced recovery, which accepts a log that has lost entries.
    Recover,
}

/// Opens the stores of a replica and reconciles its log with its state.
pub(in crate::replica) async fn open(
    volume: &dyn Volume,
    config: Config,
    members: &Membership,
) -> Result<Opened, ReplicaError> {
    open_stores(volume, config, members, Purpose::Start).await
}

/// Like [`open`], for the only surviving replica of a group. No other copy of the state exists, so a corrupt state is an
/// error and is left untouched, even if an earlier start has replaced it with an empty one.
pub(in crate::replica) async fn open_survivor(
    volume: &dyn Volume,
    config: Config,
    purpose: Purpose,
) -> Result<Opened, ReplicaError> {
    open_stores(volume, config, &Membership::default(), purpose).await
}

async fn open_stores(
    volume: &dyn Volume,
    config: Config,
    members: &Membership,
    purpose: Purpose,
) -> Result<Opened, ReplicaError> {
    let is_survivor = purpose != Purpose::Start;
    let store = volume.open(LOG_STORE).await?;
    let (mut log_store, hard, mut log) = mutate!(config.mutants, LogStore::open(store, members),
        DiskDamagedLogWiped => mutated::open_or_wipe_log(store, members, volume).await)?;

    // The membership in an existing log takes precedence.
    let members = &log.membership().clone();
    let (mut pointer, state) = open_state(volume, members, is_survivor, config.mutants).await?;
    let is_upgraded = migrate::finish_verification(state.store())?;
    let (stores, mut has_partial_snapshot, mut earlier) = (volume.list().await?, false, Vec::new());
    for name in &stores {
        match pointer::store_number(name) {
            // A crash cannot leave such a store, so the pointer file was lost. The store must not be deleted.
            Some(number) if number > pointer.number + 1 => {
                return Err(ReplicaError::Inconsistent(pointer::is_gone(name)));
            }
            // The store holds a partial snapshot, which its sender may resume.
            Some(number) if number == pointer.number + 1 => has_partial_snapshot = true,
            // The store holds the state before the last snapshot, or a corrupt state.
            Some(number) if number != pointer.number => earlier.push(name),
            _ => {}
        }
    }

    let applied = state.now().base.clone();
    let position = applied.position;
    let is_log_missing = log_store.was_blank() && position != Position::default();
    if mutate!(config.mutants, is_log_missing, DiskDamagedLogWiped => false) {
        return Err(ReplicaError::Inconsistent(format!(
            "the state machine has applied entries up to {}, but the Raft log is missing, so this node has \
             lost its votes and the entries that it acknowledged. Restore the log, or move the whole data \
             directory aside so that the node rejoins as it would after a disk replacement",
            position.index
        )));
    }
    let is_state_ahead = is_ahead_of(&log, position);
    let has_lost_entries = is_state_ahead && state.is_from_log()?;
    if has_lost_entries && purpose == Purpose::Start {
        return Err(ReplicaError::Inconsistent(lost_entries_error(position.index)));
    }
    let has_gap = log.first_index() > position.index.next();
    // A replica that is rebuilding its state gets a snapshot, if there is another member to send one.
    let is_alone = members.members().len() < 2;
    if has_gap && position == Position::default() && pointer.trust != Trust::Rebuilding && !is_alone {
        tracing::warn!(
            target: "eraft::replica::driver::open",
            store = pointer.store(),
            "the state store is missing; waiting for a snapshot from the leader"
        );
        pointer.trust = Trust::Rebuilding;
        pointer.write(volume).await?;
    }
    if has_gap && (pointer.trust != Trust::Rebuilding || is_alone) {
        let advice = match has_partial_snapshot {
            true => pointer::is_gone(&pointer::store_name(pointer.number + 1)),
            false => "restore the missing files, or restore a backup".to_owned(),
        };
        return Err(ReplicaError::Inconsistent(format!(
            "the log starts at entry {} but the state ends at entry {}: the entries between are missing, so \
             the node cannot start from this data directory; {advice}",
            log.first_index(),
            position.index
        )));
    }
    if !has_gap && pointer.trust == Trust::Rebuilding {
        pointer = StatePointer::whole(pointer.number);
        pointer.write(volume).await?;
    }
    let replaced_stores = findings::read_replaced(volume, &stores, pointer.number).await?;
    let corrupt_store = pointer.damaged(&stores).filter(|store| !replaced_stores.contains(store));
    if let Some(store) = &corrupt_store {
        tracing::warn!(
            target: "eraft::replica::driver::open",
            store,
            "keeping the corrupt state store until another member sends a snapshot"
        );
    }
    let is_kept = |name: &String| corrupt_store.as_ref() == Some(name) || replaced_stores.contains(name);
    for name in earlier.into_iter().filter(|name| !is_kept(name)) {
        volume.remove(name).await?;
    }
    let hard = if is_state_ahead {
        // The write that recorded the state's term may have been lost. A vote in an earlier term is then obsolete.
        let vote = hard.vote.filter(|_| hard.term >= position.term);
        let hard = HardState { term: hard.term.max(position.term), vote };
        log = match has_lost_entries && purpose != Purpose::Recover {
            true => Log::new(applied), // The next start must still notice the loss.
            false => log_store.reset(hard, applied).await?,
        };
        hard
    } else {
        hard
    };
    let mut effects = Vec::new();
    let raft = Raft::new(config, hard, log, position.index, &mut effects);
    Ok(Opened {
        raft,
        effects,
        log_store,
        state,
        state_number: pointer.number,
        has_partial_snapshot,
        corrupt_store,
        replaced_stores,
        contradicted: findings::read_contradicted(volume).await?,
        lost: findings::read_lost(volume).await?,
        is_upgraded,
    })
}

/// Whether `log` lacks the entry `applied`, which it has not compacted either.
pub(in crate::replica) fn is_ahead_of(log: &Log, applied: Position) -> bool {
    applied.index > log.last().index || log.term_at(applied.index).is_some_and(|term| term != applied.term)
}

/// The error message for a log that lacks the entry `applied`, which the state has got from it.
pub(in crate::replica) fn lost_entries_error(applied: Index) -> String {
    format!(
        "the state has applied entry {applied}, but the Raft log has lost that entry, so this node may also have lost votes and \
         later entries that it acknowledged. Move the whole data directory aside so that the node rejoins as it would after a disk \
         replacement. If no other member has the data, `eraft data recover` continues from the state, without those later entries"
    )
}

fn verify(state: &State) -> Result<(), StorageError> {
    let bytes = state.durable().content.bytes;
    tracing::info!(target: "eraft::replica::driver::open", bytes, "verifying the state");
    state.verify()
}

/// Opens the state, verifies it if necessary, and durably replaces a corrupt store with an empty one. The only survivor of a group never
/// replaces its store. It falls back to a store that was set aside as corrupt, if that store now passes verification.
async fn open_state(
    volume: &dyn Volume,
    members: &Membership,
    is_survivor: bool,
    mutants: Mutants,
) -> Result<(StatePointer, State), ReplicaError> {
    let named = StatePointer::read(volume).await?;
    let fallback = if is_survivor { named.fallback(&volume.list().await?) } else { None };
    let pointer = fallback.unwrap_or(named);
    let found = match volume.open(&pointer.store()).await {
        Ok(store) => State::open(store, members, mutants),
        Err(error @ StorageError::Corrupt { .. }) => Err(error),
        Err(other) => return Err(other.into()),
    };
    let error = match found {
        Ok(state) if pointer.trust != Trust::Suspect && !state.store().needs_verification() => {
            return Ok((pointer, state));
        }
        Ok(state) => match verify(&state) {
            Ok(()) if pointer.trust != Trust::Suspect => return Ok((pointer, state)),
            Ok(()) if fallback.is_some() => return Ok((named.fall_back(volume).await?, state)),
            Ok(()) => {
                let whole = StatePointer::whole(pointer.number);
                whole.write(volume).await?;
                return Ok((whole, state));
            }
            Err(error) => error,
        },
        Err(error) => error,
    };
    let has_copies = !is_survivor && members.members().len() > 1;
    if !has_copies || is_resource_error(&error) {
        return Err(error.into());
    }
    tracing::warn!(
        target: "eraft::replica::driver::open",
        %error, store = pointer.store(),
        "the state store is corrupt; rebuilding from an empty store"
    );
    // A store that waits for a snapshot holds no data, so its number is reused and the older corrupt store is kept.
    let is_rebuilding = pointer.damaged(&volume.list().await?).is_some();
    let rebuilding =
        StatePointer { number: pointer.number + u64::from(!is_rebuilding), trust: Trust::Rebuilding };
    // A store of this name may hold a partial snapshot.
    volume.remove(&rebuilding.store()).await?;
    rebuilding.write(volume).await?;
    let store = volume.open(&rebuilding.store()).await?;
    Ok((rebuilding, State::open(store, members, mutants)?))
}

#[cfg(feature = "mutants")]
mod mutated {
    use std::sync::Arc;

    use super::{HardState, LOG_STORE, LogStore, Membership, StorageError, Volume};
    use eraft_raft::Log;
    use eraft_storage::Store;

    /// `disk.damaged_log_wiped`: replaces a log that cannot be opened with an empty one.
    pub async fn open_or_wipe_log(
        store: Arc<dyn Store>,
        members: &Membership,
        volume: &dyn Volume,
    ) -> Result<(LogStore, HardState, Log), StorageError> {
        if let Ok(opened) = LogStore::open(store, members) {
            return Ok(opened);
        }
        volume.remove(LOG_STORE).await?;
        LogStore::open(volume.open(LOG_STORE).await?, members)
    }
}
