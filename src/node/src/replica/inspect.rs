//! Inspects the stores of a stopped replica without repairing them.

use bytes::Bytes;

use super::driver::{is_ahead_of, lost_entries_error};
use super::outcome::ReplicaError;
use super::stores::findings;
use super::stores::log_store::{LOG_STORE, LogStore};
use super::stores::pointer::{StatePointer, Trust};
use super::stores::state::{State, Summary};
use eraft_base::limits::Limit;
use eraft_base::mutants::Mutants;
use eraft_machine::view::{KeyRange, PageLimit, PageLimitExt as _, Pair, View, ViewError};
use eraft_machine::{DRIVER_PREFIX, StateMachine};
use eraft_raft::{HardState, Log, Membership, Payload, Position};
use eraft_storage::Volume;
use eraft_storage::names::STORES_DIRECTORY;

/// The size of the pages in which keys are read.
const PAGE: PageLimit = PageLimit { pairs_max: 1024, bytes_max: 1 << 20 };

/// The log of a stopped replica.
pub struct StoppedLog {
    pub hard: HardState,
    pub log: Log,
    is_blank: bool,
}

/// The stores of a stopped replica. Either may be corrupt.
pub struct Inspection {
    pub log: Result<StoppedLog, ReplicaError>,
    state: Result<State, ReplicaError>,
    /// The store of a damaged state that is kept until a snapshot has come, and what can be read of it.
    damaged: Option<(String, Result<State, ReplicaError>)>,
    /// The intact state stores that repairs have replaced.
    replaced: Vec<String>,
    /// The one of them from which [`Inspection::pairs`] reads.
    selected: Option<Result<State, ReplicaError>>,
    trust: Trust,
}

/// Opens the stores in `volume`. The volume must be a copy, because opening a store writes to it.
pub(crate) async fn inspect(volume: &dyn Volume) -> Result<Inspection, ReplicaError> {
    let pointer = StatePointer::read(volume).await?;
    let log = open_log(volume).await;
    let members = log.as_ref().map(|found| found.log.membership().clone()).unwrap_or_default();
    let state = open_state(volume, &pointer.store(), &members).await;
    let stores = volume.list().await?;
    let replaced = findings::read_replaced(volume, &stores, pointer.number).await?;
    let damaged = match pointer.damaged(&stores).filter(|store| !replaced.contains(store)) {
        Some(name) => Some((name.clone(), open_state(volume, &name, &members).await)),
        None => None,
    };
    Ok(Inspection { log, state, damaged, replaced, selected: None, trust: pointer.trust })
}

pub(super) async fn open_log(volume: &dyn Volume) -> Result<StoppedLog, ReplicaError> {
    let stores = volume.list().await?;
    if !stores.is_empty() && !stores.iter().any(|store| store == LOG_STORE) {
        return Err(ReplicaError::Inconsistent(
            "the log store is missing; only the state store exists".to_owned(),
        ));
    }
    let (store, hard, log) = LogStore::open(volume.open(LOG_STORE).await?, &Membership::default())?;
    Ok(StoppedLog { hard, log, is_blank: store.was_blank() })
}

async fn open_state(volume: &dyn Volume, name: &str, members: &Membership) -> Result<State, ReplicaError> {
    Ok(State::open(volume.open(name).await?, members, Mutants::default())?)
}

impl Inspection {
    /// The applied position and checksum, as recorded in the state.
    pub fn summary(&self) -> Option<&Summary> {
        self.state.as_ref().ok().map(State::durable)
    }

    /// Reads all data, and returns the errors found and informational notes.
    pub fn verify(&self) -> (Vec<String>, Vec<String>) {
        let (mut wrong, mut known) = (Vec::new(), Vec::new());
        wrong.extend(self.log.as_ref().err().map(|error| format!("the log: {error}")));
        match &self.state {
            Err(error) => wrong.push(format!("the state: {error}")),
            Ok(state) => wrong.extend(state.verify().err().map(|error| format!("the state: {error}"))),
        }
        if let (Ok(log), Ok(state)) = (&self.log, &self.state) {
            let applied = state.durable().base.position;
            // The verification above reports a state that cannot be read.
            let is_from_log = state.is_from_log().unwrap_or(false);
            let Fit { wrong: bad, known: note } = fit(log, applied, is_from_log, self.trust);
            wrong.extend(bad);
            known.extend(note);
        }
        if let Some((store, state)) = &self.damaged {
            let why = match state {
                Ok(state) => state.verify().err().map(|error| error.to_string()),
                Err(error) => Some(error.to_string()),
            };
            known.push(match why {
                Some(why) => format!(
                    "the corrupt state is kept in {STORES_DIRECTORY}/{store} until the snapshot arrives; \
                     `eraft data dump` prints its readable part ({why})"
                ),
                None => format!(
                    "the state in {STORES_DIRECTORY}/{store} is readable again; if no other member survives, \
                     run `eraft data recover`"
                ),
            });
        }
        known.extend(self.replaced.iter().map(|store| {
            format!(
                "a repair has replaced the state in {STORES_DIRECTORY}/{store}; `eraft data dump --store {store}` prints its keys"
            )
        }));
        if self.trust == Trust::Suspect {
            known.push(
                "a read of the state failed or found corruption, so the node verifies the state at its next start".to_owned(),
            );
        }
        (wrong, known)
    }

    /// The state stores that repairs have replaced.
    pub fn replaced(&self) -> &[String] {
        &self.replaced
    }

    /// Makes [`Inspection::pairs`] read from `store`, which is one of [`Inspection::replaced`].
    pub async fn select(&mut self, volume: &dyn Volume, store: &str) {
        self.selected = Some(open_state(volume, store, &Membership::default()).await);
    }

    /// The selected state, or else the one with the node's data, damaged or not.
    fn data(&self) -> &Result<State, ReplicaError> {
        let damaged = self.damaged.as_ref().map(|(_, state)| state);
        self.selected.as_ref().or(damaged).unwrap_or(&self.state)
    }

    /// The commands in the log that the node's data lacks, or `None` if some of them are missing from the log. The log does not
    /// belong to a [selected](Inspection::select) state.
    pub fn unapplied(&self) -> Option<Vec<(Position, Bytes)>> {
        let (None, Ok(StoppedLog { log, .. }), Ok(state)) = (&self.selected, &self.log, self.data()) else {
            return Some(Vec::new());
        };
        let applied = state.durable().base.position;
        let has_lost_entries = is_ahead_of(log, applied) && state.is_from_log().unwrap_or(false);
        if has_lost_entries || log.first_index() > applied.index.next() {
            return None;
        }
        let entries = log.range(applied.index.next(), log.last().index).filter(|_| log.matches(applied));
        let commands = entries.filter_map(|entry| match &entry.payload {
            Payload::Command(command) => Some((entry.position(), command.clone())),
            Payload::Noop | Payload::Membership(_) => None,
        });
        Some(commands.collect())
    }

    /// Applies the [unapplied](Inspection::unapplied) `commands` in memory, so that [`Inspection::pairs`] includes their writes.
    pub fn replay(
        &mut self,
        machine: &impl StateMachine,
        commands: &[(Position, Bytes)],
    ) -> Result<(), ViewError> {
        let Ok(state) = self.damaged.as_mut().map_or(&mut self.state, |(_, state)| state) else {
            return Ok(());
        };
        for (position, command) in commands {
            let (batch, _) = machine.apply(state, *position, command)?;
            state.write(batch);
        }
        Ok(())
    }

    /// The members and the last log entry from which a forced recovery would continue.
    pub fn end(&self) -> Result<(Membership, Position), ReplicaError> {
        let stopped = self.log.as_ref().map_err(Clone::clone)?;
        let state = self.data().as_ref().map_err(Clone::clone)?;
        if self.trust != Trust::Whole {
            state.verify()?;
        }
        let applied = &state.durable().base;
        // A forced recovery accepts a log that has lost entries.
        if let Some(reason) = fit(stopped, applied.position, false, self.trust).wrong {
            return Err(ReplicaError::Inconsistent(reason));
        }
        Ok(match stopped.log.matches(applied.position) {
            true => (stopped.log.membership().clone(), stopped.log.last()),
            false => (applied.membership.clone(), applied.position),
        })
    }

    /// Whether there is a state from which [`Inspection::pairs`] can read.
    pub fn has_pairs(&self) -> bool {
        self.data().is_ok()
    }

    /// The state from which [`Inspection::pairs`] reads.
    pub fn view(&self) -> Option<&dyn View> {
        self.data().as_ref().ok().map(|state| state as &dyn View)
    }

    /// Returns the next pairs of the state after the key `after`, without the driver's own record.
    pub fn pairs(&self, after: Option<&[u8]>) -> Result<Vec<Pair>, ViewError> {
        let Ok(state) = self.data() else { return Ok(Vec::new()) };
        let all = KeyRange { start: vec![DRIVER_PREFIX + 1], end: None };
        state.page(&after.map_or(all.clone(), |key| all.after(key)), PAGE.lowered(Limit::StoragePage))
    }
}

/// Whether a log and a state belong together.
#[derive(Debug, Default, PartialEq)]
struct Fit {
    wrong: Option<String>,
    known: Option<String>,
}

/// Compares a log with a state that ends with `applied`, by the rule with which a replica opens them.
fn fit(
    StoppedLog { log, is_blank, .. }: &StoppedLog,
    applied: Position,
    is_from_log: bool,
    trust: Trust,
) -> Fit {
    let wrong = |why: String| Fit { wrong: Some(why), known: None };
    let known = |why: String| Fit { wrong: None, known: Some(why) };
    let ends = applied.index;
    if *is_blank && applied != Position::default() {
        return wrong(format!("the state ends at entry {ends}, but the Raft log is missing"));
    }
    if log.first_index() > ends.next() {
        return match trust {
            Trust::Rebuilding => {
                known("the state was corrupt, and the node is waiting for a snapshot".to_owned())
            }
            _ => wrong(format!(
                "the log starts at entry {} but the state ends at entry {ends}: the entries between are missing",
                log.first_index()
            )),
        };
    }
    if is_ahead_of(log, applied) {
        if is_from_log {
            return wrong(lost_entries_error(ends));
        }
        return known(
            "the state is ahead of the log, as after a crash while a snapshot was installed; the next start resets the log"
                .to_owned(),
        );
    }
    Fit::default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::{Index, Term};
    use eraft_raft::Base;

    #[test]
    fn a_hole_between_state_and_log_is_damage_unless_the_state_is_rebuilt() {
        let at = |index| Position { index: Index(index), term: Term(1) };
        let log = |base| StoppedLog {
            hard: HardState::default(),
            log: Log::new(Base { position: at(base), membership: Membership::default() }),
            is_blank: false,
        };
        assert_eq!(fit(&log(5), at(5), false, Trust::Whole), Fit::default());
        assert!(fit(&log(5), at(3), false, Trust::Whole).wrong.unwrap().contains("starts at entry 6"));
        assert!(
            fit(&log(5), at(0), false, Trust::Rebuilding).known.unwrap().contains("waiting for a snapshot")
        );
        assert!(fit(&log(5), at(9), false, Trust::Whole).known.unwrap().contains("ahead of the log"));
        assert!(fit(&log(5), at(9), true, Trust::Whole).wrong.unwrap().contains("has lost that entry"));
        assert_eq!(fit(&log(5), at(5), true, Trust::Whole), Fit::default());
        let blank = StoppedLog { is_blank: true, ..log(0) };
        assert!(fit(&blank, at(9), false, Trust::Whole).wrong.unwrap().contains("the Raft log is missing"));
    }
}
