//! Restores a backup into a cluster that has keys, with random options, and checks each of a few keys against docs/operate/BACKUP.md.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::ShardId;
use eraft_client::Store;
use eraft_client::store::{Op, Transaction};
use eraft_env::random::Draw;
use eraft_ops::backup::{Restore, RestoreOptions, Restored};
use eraft_ops::loader::Deadlines;
use eraft_ops::{Connection, ConnectionExt as _, Error, ErrorKind, Reporter};
use eraft_sim_pure::diagnosis::{Key, Statement, Value};
use eraft_sim_pure::statement;
use madsim::time::sleep;
use parking_lot::Mutex;

use super::journal::Pairs;
use super::{Admin, ensure};

/// The value of a key that has been written since the save.
const LATER: &[u8] = b"later";
/// The fraction of restores that are interrupted and resumed.
const INTERRUPTED_FRACTION: f64 = 0.5;

/// A backup file, and what it is known to contain.
pub(super) struct Backup<'a> {
    pub path: &'a Path,
    pub pairs: &'a Pairs,
    /// The time of its save.
    pub saved: RangeInclusive<Duration>,
}

/// Counts the writes that a cluster has applied.
pub(super) type Writes<'a> = &'a (dyn Fn() -> usize + Sync);

/// The cluster that a backup is restored into, and the keys that are checked in it.
pub(super) struct Destination<'a> {
    pub connection: Connection,
    pub keys: Vec<Bytes>,
    /// The shard of a key, if the cluster has shards.
    pub shard_of: &'a (dyn Fn(&Bytes) -> Option<ShardId> + Sync),
    /// Whether the restore must leave all other keys alone.
    pub spares_others: bool,
    pub writes: Writes<'a>,
}

/// The value of a key, and whether it has a time to live.
type State = Option<(Bytes, bool)>;

/// The result of a restore, if it was made in one piece. The error is a violation.
type Run = Result<Result<Option<Restored>, Error>, Statement>;

/// Restores `path`. Sometimes interrupts that around one of its first `writes`, and resumes it.
pub(super) async fn run(
    connection: &Connection,
    path: &Path,
    options: &RestoreOptions,
    writes: Writes<'_>,
    draw: &mut Draw,
) -> Run {
    let first = match Restore::prepare(connection, path, options, &Reporter::default()).await {
        Ok(first) => first,
        Err(error) => return Ok(Err(error)),
    };
    if !draw.chance(INTERRUPTED_FRACTION) {
        return Ok(first.run().await.map(Some).map_err(|stopped| stopped.cause));
    }
    let (enough, delay) =
        (writes() + draw.below(4) as usize, Duration::from_micros(draw.below(10_000) >> draw.below(6)));
    let interruption = async {
        while writes() < enough {
            sleep(Duration::from_millis(1)).await;
        }
        sleep(delay).await;
    };
    let Err(stopped) = first.run_until(interruption).await else { return Ok(Ok(None)) };
    match Restore::prepare(connection, &stopped.path, &stopped.resume, &Reporter::default()).await {
        Ok(second) => Ok(second.run().await.map(|_| None).map_err(|stopped| stopped.cause)),
        Err(error) if error.kind == ErrorKind::Refused => {
            Err(statement!("an interrupted restore cannot be resumed: {error}"))
        }
        Err(error) => Ok(Err(error)),
    }
}

fn draw_options(backup: &Backup<'_>, destination: &Destination<'_>, draw: &mut Draw) -> RestoreOptions {
    let key = |draw: &mut Draw| draw.pick(&destination.keys).cloned().unwrap_or_default();
    let shortest = if destination.spares_others { 2 } else { 1 };
    let prefixes = (0..draw.below(4).saturating_sub(1).max(destination.spares_others.into())).map(|_| {
        let key = key(draw);
        key.slice(..key.len().min(draw.between(shortest, 4) as usize))
    });
    let prefixes = Vec::from_iter(prefixes.filter(|prefix| !prefix.is_empty()));
    let shards = Vec::from_iter((destination.shard_of)(&key(draw)).filter(|_| draw.chance(0.4)));
    let missing_only = draw.chance(0.35);
    let may_skip = prefixes.is_empty() && shards.is_empty() && !missing_only && draw.chance(0.2);
    RestoreOptions {
        // Without either, the restore must be refused unless it selects no existing key.
        into_existing: may_skip || draw.chance(if missing_only { 0.3 } else { 0.85 }),
        skip: if may_skip { draw.below(backup.pairs.len() as u64 + 1) } else { 0 },
        shards,
        prefixes,
        missing_only,
        dry_run: draw.chance(0.15),
        deadlines: draw
            .pick(&[Deadlines::Keep, Deadlines::Keep, Deadlines::Restart, Deadlines::Drop])
            .copied()
            .unwrap_or_default(),
    }
}

impl Admin {
    /// Overwrites or deletes the checked keys, and restores `backup`. Returns the violation, if any, or the error of a failed call.
    pub(super) async fn restore_partly(
        &self,
        backup: &Backup<'_>,
        destination: &Destination<'_>,
        draw: &mut Draw,
    ) -> Result<Option<Statement>, String> {
        let (store, options) =
            (Store::from(destination.connection.client(None)), draw_options(backup, destination, draw));
        // A restore that skips keys expects to find some.
        let mut before = BTreeMap::from_iter(
            destination.keys.iter().map(|key| (key.clone(), options.skip > 0 || draw.chance(0.5))),
        );
        let change = |(key, exists): (&Bytes, &bool)| {
            if *exists { Op::put(key.clone(), LATER) } else { Op::delete(key.clone()) }
        };
        store
            .transact(before.iter().map(change).fold(Transaction::new(), Transaction::then))
            .await
            .map_err(|error| error.to_string())?;
        if options.deadlines == Deadlines::Keep && backup.pairs.values().any(|it| it.ttl_ms() != 0) {
            sleep(Duration::from_millis(draw.below(600))).await;
        }

        // Another client creates a missing key between the restore's check and its write.
        let raced =
            before.iter().find(|(_, exists)| options.missing_only && !**exists).map(|(key, _)| key.clone());
        // The result of each attempt, which is unknown if the call fails or is cancelled.
        let attempts = Arc::<Mutex<Vec<Option<bool>>>>::default();
        let race = (store.clone(), raced.clone(), attempts.clone());
        let connection = destination.connection.clone().before_action(move || {
            let (store, key, attempts) = race.clone();
            Box::pin(async move {
                let Some(key) = key else { return };
                let number = attempts.lock().len();
                attempts.lock().push(None);
                let created = store.put_if_absent(key, LATER).await.ok();
                attempts.lock()[number] = created;
            })
        });
        let begun = self.world.time.elapsed();
        self.world.watcher.remark("operator", format!("restores with {options:?}"));
        let (is_refused, restored) = match run(&connection, backup.path, &options, destination.writes, draw)
            .await
        {
            Err(violation) => return Ok(Some(violation)),
            Ok(Err(error))
                if error.kind == ErrorKind::Refused && !options.into_existing && !options.missing_only =>
            {
                (true, None)
            }
            Ok(Err(error)) => return Err(error.message),
            Ok(Ok(restored)) => (false, restored),
        };
        match raced {
            Some(key) if attempts.lock().contains(&Some(true)) => _ = before.insert(key, true),
            Some(key) if attempts.lock().contains(&None) => _ = before.remove(&key),
            _ => {}
        }

        let is_selected = |key: &Bytes| {
            (options.prefixes.is_empty() || options.prefixes.iter().any(|prefix| key.starts_with(prefix)))
                && options.shards.iter().all(|shard| (destination.shard_of)(key) == Some(*shard))
        };
        for (key, exists) in &before {
            let item = store.get_item(key.clone()).await.map_err(|error| error.to_string())?;
            let saved = backup.pairs.get(key).filter(|_| is_selected(key) && !is_refused);
            let saved = saved.map(|it| (it.value.clone(), Duration::from_millis(it.ttl_ms())));
            let case = Case {
                exists: *exists,
                saved,
                saved_at: backup.saved.clone(),
                restored_at: begun..=self.world.time.elapsed(),
            };
            if let Err(why) = case.check(&options, &item.map(|item| (item.value, item.ttl.is_some()))) {
                return Ok(Some(statement!(
                    "{key} {why} after a restore with {options:?}",
                    key = Key(key),
                    why
                )));
            }
        }
        let selected = backup.pairs.keys().filter(|key| is_selected(key)).count() as u64;
        let counted = restored.map(|it| {
            it.total_keys + it.expired_keys + it.existing_keys.filter(|_| options.missing_only).unwrap_or(0)
        });
        Ok(counted.filter(|counted| *counted != selected).map(|counted| {
            statement!(
                "a restore with {options:?} accounts for {actual} keys instead of {expected}",
                actual = counted,
                expected = selected
            )
        }))
    }
}

/// The history of one key.
struct Case {
    /// Whether the cluster had the key before the restore.
    exists: bool,
    /// Its value and its time to live in the backup, if the restore selects it.
    saved: Option<(Bytes, Duration)>,
    saved_at: RangeInclusive<Duration>,
    /// From the start of the restore to the read of the key.
    restored_at: RangeInclusive<Duration>,
}

impl Case {
    fn possible(&self, options: &RestoreOptions) -> Vec<State> {
        let unchanged = self.exists.then(|| (Bytes::from_static(LATER), false));
        let may_write = !options.dry_run && (!self.exists || options.into_existing && !options.missing_only);
        let Some((value, ttl)) = self.saved.clone().filter(|_| may_write) else { return vec![unchanged] };
        let expires = !ttl.is_zero() && options.deadlines != Deadlines::Drop;
        let from = if options.deadlines == Deadlines::Keep { &self.saved_at } else { &self.restored_at };
        // Clock readings are whole milliseconds.
        let rounding = Duration::from_millis(2);
        if expires && *from.end() + ttl + rounding < *self.restored_at.start() {
            return vec![unchanged];
        }
        let may_have_expired = expires && *from.start() + ttl <= *self.restored_at.end() + rounding;
        let may_be_skipped = options.skip > 0 || may_have_expired && options.deadlines == Deadlines::Keep;
        [Some(Some((value, expires))), may_be_skipped.then_some(unchanged), may_have_expired.then_some(None)]
            .into_iter()
            .flatten()
            .collect()
    }

    fn check(&self, options: &RestoreOptions, found: &State) -> Result<(), Statement> {
        let shown = |state: &State| match state {
            Some((value, true)) => statement!("{value} with a time to live", value = Value(Some(value))),
            state => statement!("{value}", value = Value(state.as_ref().map(|(value, _)| value))),
        };
        let possible = self.possible(options);
        ensure(possible.contains(found), || {
            statement!(
                "is {actual} instead of {expected}",
                actual = shown(found),
                expected = shown(&possible[0])
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_allows_an_overwrite_only_with_consent_and_no_revival_of_an_expired_key() {
        let at = Duration::from_millis;
        let possible = |exists, ttl_ms, options: RestoreOptions| {
            let case = Case {
                exists,
                saved: Some(("saved".into(), at(ttl_ms))),
                saved_at: at(0)..=at(10),
                restored_at: at(500)..=at(510),
            };
            case.possible(&options)
        };
        let (later, saved) = (Some((LATER.into(), false)), |expires| Some(("saved".into(), expires)));
        let consent = || RestoreOptions { into_existing: true, ..RestoreOptions::default() };
        assert_eq!(possible(true, 0, consent()), [saved(false)]);
        assert_eq!(possible(true, 0, RestoreOptions { missing_only: true, ..consent() }), [later]);
        assert_eq!(possible(false, 100, consent()), [None]);
        assert_eq!(
            possible(false, 100, RestoreOptions { deadlines: Deadlines::Restart, ..consent() }),
            [saved(true)]
        );
        assert_eq!(possible(false, 0, RestoreOptions { dry_run: true, ..consent() }), [None]);
    }
}
