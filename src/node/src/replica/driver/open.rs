//! Opens a replica's stores and reconciles the log with the state after a crash.
//!
//! The state is authoritative. If it is ahead of the log, or the log has a different term at the state's applied index,
//! the node crashed between installing a snapshot and resetting the log, so the log is reset on open. If the log starts
//! after the state ends, entries are missing and the replica refuses to start. The exception is a replica whose state
//! is missing or corrupt and that has peers: it waits for a snapshot.

use super::super::LOG_STORE;
use super::super::log_store::LogStore;
use super::super::pointer::{self, StatePointer, Trust};
use super::super::state::State;
use super::{Opened, ReplicaError};
use eraft_base::mutants::{MutantId, Mutants};
use eraft_base::types::Index;
use eraft_raft::founding::Place;
use eraft_raft::{Base, Config, HardState, Membership, Position, Raft};
use eraft_storage::{StorageError, Volume};

impl Opened {
    /// Whether the data directory is as empty as a new one, so that its node has never voted, acknowledged or applied
    /// anything.
    pub fn is_blank(&self) -> bool {
        self.log_store.was_blank() && self.state.now().base.position == Position::default()
    }

    /// Writes the record of a new member into a blank data directory, durably.
    pub async fn join(&mut self, Place { membership, hard }: Place) -> Result<(), ReplicaError> {
        let base = Base { position: Position::default(), membership: membership.clone() };
        let log = self.log_store.reset(hard, base).await?;
        self.state.found(&membership);
        self.armed.clear();
        let store = self.raft.store();
        self.raft = Raft::new(self.raft.config().clone(), hard, log, Index(0), &mut self.armed);
        self.raft.set_store(store);
        Ok(())
    }
}

/// Opens the stores of a replica and applies the open-time rule: the state decides what the log may start with.
pub(in crate::replica) async fn open(
    volume: &dyn Volume,
    config: Config,
    members: &Membership,
) -> Result<Opened, ReplicaError> {
    open_stores(volume, config, members, false).await
}

/// As [`open`], for the last replica that is left of its group. No other copy of its state exists, so a damaged one is an
/// error and stays as it is, also if an earlier start has put an empty one in its place.
pub(in crate::replica) async fn open_survivor(
    volume: &dyn Volume,
    config: Config,
) -> Result<Opened, ReplicaError> {
    open_stores(volume, config, &Membership::default(), true).await
}

async fn open_stores(
    volume: &dyn Volume,
    config: Config,
    members: &Membership,
    is_last: bool,
) -> Result<Opened, ReplicaError> {
    let (mut log_store, hard, mut log) = match LogStore::open(volume.open(LOG_STORE).await?, members) {
        Err(_) if config.mutants.is(MutantId::DiskDamagedLogWiped) => {
            volume.remove(LOG_STORE).await?;
            LogStore::open(volume.open(LOG_STORE).await?, members)?
        }
        opened => opened?,
    };

    // A log that is not empty knows the members.
    let members = &log.membership().clone();
    let (mut pointer, state) = open_state(volume, members, is_last, config.mutants).await?;
    let (stores, mut has_leftover, mut earlier) = (volume.list().await?, false, Vec::new());
    for name in &stores {
        match pointer::store_number(name) {
            // No crash leaves such a store: the file that names it is gone. What is in it must not be deleted.
            Some(number) if number > pointer.number + 1 => {
                return Err(ReplicaError::Inconsistent(pointer::is_gone(name)));
            }
            // The store holds a partial snapshot, which its sender may resume.
            Some(number) if number == pointer.number + 1 => has_leftover = true,
            // The store holds the state before the last snapshot, or a damaged one.
            Some(number) if number != pointer.number => earlier.push(name),
            _ => {}
        }
    }

    let applied = state.now().base.clone();
    let position = applied.position;
    let may_lack_log = config.mutants.is(MutantId::DiskDamagedLogWiped);
    if log_store.was_blank() && position != Position::default() && !may_lack_log {
        return Err(ReplicaError::Inconsistent(format!(
            "the state is at entry {} but the Raft log is missing, and with it this node's votes and \
             acknowledged entries. Restore the log, or move the whole data directory aside so that the node \
             rejoins as it would after a disk replacement",
            position.index
        )));
    }
    let has_hole = log.first_index() > position.index.next();
    // A replica that is rebuilding its state gets a snapshot, if there is another member to send one.
    let is_alone = members.members().len() < 2;
    if has_hole && position == Position::default() && pointer.trust != Trust::Rebuilding && !is_alone {
        tracing::warn!(
            store = pointer.store(),
            "the state store is missing; waiting for a snapshot from the leader"
        );
        pointer.trust = Trust::Rebuilding;
        pointer.write(volume).await?;
    }
    if has_hole && (pointer.trust != Trust::Rebuilding || is_alone) {
        let advice = match has_leftover {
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
    if !has_hole && pointer.trust == Trust::Rebuilding {
        pointer = StatePointer::whole(pointer.number);
        pointer.write(volume).await?;
    }
    let damaged = pointer.damaged(&stores);
    if let Some(store) = &damaged {
        tracing::warn!(store, "keeping the corrupt state store until another member sends a snapshot");
    }
    for name in earlier.into_iter().filter(|name| damaged.as_ref() != Some(*name)) {
        volume.remove(name).await?;
    }
    let behind = position.index > log.last().index;
    let hard = if behind || log.term_at(position.index).is_some_and(|term| term != position.term) {
        // The term of the state may have been lost with the last write to the log. A vote of an earlier term does not
        // matter then.
        let vote = hard.vote.filter(|_| hard.term >= position.term);
        let hard = HardState { term: hard.term.max(position.term), vote };
        log = log_store.reset(hard, applied).await?;
        hard
    } else {
        hard
    };
    let mut armed = Vec::new();
    let raft = Raft::new(config, hard, log, position.index, &mut armed);
    Ok(Opened { raft, armed, log_store, state, state_number: pointer.number, has_leftover, damaged })
}

/// Whether a store could not be read because the process lacks files, memory or permission. The store may be intact then.
fn is_want(error: &StorageError) -> bool {
    let text = error.to_string();
    ["Too many open files", "Cannot allocate memory", "Permission denied"]
        .iter()
        .any(|want| text.contains(want))
}

/// Opens the state. If its store is damaged, an empty one takes its place, durably. A replica that `is_last` never does that;
/// it goes back to a store that was set aside as damaged, if that can be read after all.
async fn open_state(
    volume: &dyn Volume,
    members: &Membership,
    is_last: bool,
    mutants: Mutants,
) -> Result<(StatePointer, State), ReplicaError> {
    let named = StatePointer::read(volume).await?;
    let comes_back = is_last && named.damaged(&volume.list().await?).is_some();
    let pointer = match comes_back {
        true => StatePointer { number: named.number - 1, trust: Trust::Suspect },
        false => named,
    };
    let found = match volume.open(&pointer.store()).await {
        Ok(store) => State::open(store, members, mutants),
        Err(error @ StorageError::Corrupt { .. }) => Err(error),
        Err(other) => return Err(other.into()),
    };
    let error = match found {
        Ok(state) if pointer.trust != Trust::Suspect => return Ok((pointer, state)),
        Ok(state) => match state.verify() {
            Ok(()) => {
                if comes_back {
                    // It may hold a part of a snapshot, and nothing names it beside this state.
                    volume.remove(&pointer::store_name(named.number + 1)).await?;
                }
                let whole = StatePointer::whole(pointer.number);
                whole.write(volume).await?;
                return Ok((whole, state));
            }
            Err(error) => error,
        },
        Err(error) => error,
    };
    let has_copies = !is_last && members.members().len() > 1;
    if !has_copies || is_want(&error) {
        return Err(error.into());
    }
    tracing::warn!(%error, store = pointer.store(), "the state store is corrupt; rebuilding from an empty store");
    // A store that waits for a snapshot has nothing to keep, and the damaged one before it stays.
    let waits = pointer.damaged(&volume.list().await?).is_some();
    let rebuilding = StatePointer { number: pointer.number + u64::from(!waits), trust: Trust::Rebuilding };
    // A store of this name may hold a part of a snapshot.
    volume.remove(&rebuilding.store()).await?;
    rebuilding.write(volume).await?;
    let store = volume.open(&rebuilding.store()).await?;
    Ok((rebuilding, State::open(store, members, mutants)?))
}
