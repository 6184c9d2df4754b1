//! admin.copies: the drill of `ops.backup`, with keys whose times to live and leases change while their values do not.
//!
//! admin.backup compares each backup with the log. This drill adds what only a clock can tell, the remaining time to live in a backup
//! and in an export, and a restore into the running cluster.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use eraft_client::Store;
use eraft_client::internal::*;
use eraft_client::store::{Op, Transaction};
use eraft_env::random::Draw;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_pure::diagnosis::{Key, Statement};
use eraft_sim_pure::oracles::ADMIN_COPIES;
use eraft_sim_pure::statement;
use madsim::time::sleep;

use super::partial_restore::{Backup, Destination};
use super::{Admin, while_operator};

const PREFIX: &str = "b/";
const KEYS: u64 = 4;
/// The number of backups after the first. One key changes before each, so that no other change hides it.
const INCREMENTS: usize = 2;
/// The range of the times to live, which outlast the run.
const TTL_MS: (u64, u64) = (600_000, 3_600_000);
/// The idle time before the last backup, in which the shards do not store their lease clocks.
const IDLE: Duration = Duration::from_millis(400);
/// Clock readings are whole milliseconds.
const ROUNDING_MS: u64 = 2;
/// The time that a lease clock loses until its first tick.
const FIRST_TICK_MS: u64 = 150;

/// The time to live that a key has got, and the interval of that call.
type Expiries = BTreeMap<Bytes, (u64, RangeInclusive<Duration>)>;

impl Admin {
    /// Returns an error if no backup was saved, or if a time to live was too long, which an election can cause.
    pub(super) async fn copies_drill(self: &Arc<Self>, draw: &mut Draw) -> Result<(), Statement> {
        let (store, mut expiries) = (Store::from(self.connect_to_cluster().client(None)), Expiries::new());
        for number in 0..KEYS {
            // A full group or one of an earlier release refuses these writes.
            if self.change_key(&store, number, draw, &mut expiries).await.is_err() {
                return self.checked_backup(draw).await;
            }
        }
        for _ in 0..INCREMENTS {
            self.checked_backup(draw).await?;
            if self.change_key(&store, draw.below(KEYS), draw, &mut expiries).await.is_err() {
                return Ok(());
            }
        }
        sleep(IDLE).await;
        let (begun, _) = (self.world.time.elapsed(), self.backups.compared.lock().take());
        self.checked_backup(draw).await?;
        let Some((path, saved)) = self.backups.compared.lock().take() else { return Ok(()) };
        let exported = self.export().await?;
        let read = begun..=self.world.time.elapsed();
        for (key, (ttl_ms, put)) in &expiries {
            let copies = [
                ("a backup", saved.get(key).map(|it| it.ttl_ms())),
                ("an export", exported.get(key).map(|it| it.1)),
            ];
            for (copy, left_ms) in copies {
                let checked = check_ttl(left_ms.unwrap_or_default(), *ttl_ms, put, &read);
                let checked = checked.map_err(|(is_certain, why)| {
                    (
                        is_certain,
                        while_operator(
                            "copies keys with a time to live",
                            statement!("{copy} has {key} {why}", key = Key(key), why),
                        ),
                    )
                });
                self.world.verify(
                    ADMIN_COPIES,
                    checked.clone().err().filter(|(is_certain, _)| *is_certain).map(|(_, why)| why),
                );
                checked.map_err(|(_, why)| why)?;
            }
        }
        let destination = Destination {
            connection: self.connect_to_cluster(),
            keys: (0..=KEYS).map(|number| format!("{PREFIX}{number}").into()).collect(),
            shard_of: &|key| self.world.watcher.latest_config().map(|config| config.shard_of(key)),
            // api.write would take a restored key for a second execution of its put.
            spares_others: self.world.plans(ActionKind::ClientApi),
            writes: &|| self.journal.write_count(),
        };
        // The cluster may refuse it for the same reasons as a write.
        if let Ok(violation) =
            self.restore_partly(&Backup { path: &path, pairs: &saved, saved: read }, &destination, draw).await
        {
            let activity = "restores a backup into the running cluster";
            self.world.verify(
                ADMIN_COPIES,
                violation.map(|what| while_operator(activity, self.backups.anonymized(what))),
            );
        }
        Ok(())
    }

    /// Gives a key a new time to live or a lease, makes it permanent, or deletes it.
    async fn change_key(
        &self,
        store: &Store,
        number: u64,
        draw: &mut Draw,
        expiries: &mut Expiries,
    ) -> Result<(), eraft_client::Error> {
        let (key, ttl_ms) = (Bytes::from(format!("{PREFIX}{number}")), draw.between(TTL_MS.0, TTL_MS.1));
        let (ttl, begun, choice) = (Duration::from_millis(ttl_ms), self.world.time.elapsed(), draw.below(7));
        let (op, words) = match choice {
            0 => (Op::delete(key.clone()), "delete"),
            1 => (Op::put(key.clone(), "saved"), "put"),
            2 => (Op::put_with_lease(key.clone(), "saved", store.grant(ttl).await?), "put with a lease on"),
            _ => (Op::put_with_ttl(key.clone(), "saved", ttl), "put with a time to live on"),
        };
        self.world.watcher.note("operator", "client.call", &format!("{words} {}", key.escape_ascii()));
        store.transact(Transaction::new().then(op)).await?;
        // The read waits for the second phase of the commit.
        store.get(key.clone()).await?;
        expiries.remove(&key);
        expiries.extend((choice > 2).then(|| (key, (ttl_ms, begun..=self.world.time.elapsed()))));
        Ok(())
    }

    /// Reads the drill's keys as `eraft export` does. Returns their values and their times to live.
    async fn export(&self) -> Result<BTreeMap<Bytes, (Bytes, u64)>, Statement> {
        let (client, mut exported) = (self.connect_to_cluster().client(None), BTreeMap::new());
        for part in client.parts().await.into_result()? {
            let (items, _) =
                client.export_part(part, PREFIX.into(), None, 2 * KEYS as usize).await.into_result()?;
            exported.extend(items.into_iter().map(|(key, item)| (key, (item.value, item.ttl_ms))));
        }
        Ok(exported)
    }
}

/// admin.copies: checks the time that a copy has `left_ms` for a key that was `put` with `ttl_ms`, and `read` later. The error says
/// whether it is certain, because an election prolongs a time to live but never shortens it.
fn check_ttl(
    left_ms: u64,
    ttl_ms: u64,
    put: &RangeInclusive<Duration>,
    read: &RangeInclusive<Duration>,
) -> Result<(), (bool, Statement)> {
    let after =
        |from: &Duration, to: &Duration| ttl_ms.saturating_sub(to.saturating_sub(*from).as_millis() as u64);
    let (least, most) =
        (after(put.start(), read.end()) - ROUNDING_MS, after(put.end(), read.start()) + FIRST_TICK_MS);
    match (least..=most).contains(&left_ms) {
        true => Ok(()),
        false => Err((
            left_ms < least,
            statement!(
                "with {actual} left, but it had {expected}",
                actual = format!("{left_ms} ms"),
                expected = format!("{least} to {most} ms")
            ),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_ttl_rejects_a_time_that_is_lost_restarted_or_cut_short() {
        let at = Duration::from_millis;
        let check = |left_ms| {
            check_ttl(left_ms, 60_000, &(at(0)..=at(10)), &(at(1_000)..=at(1_100))).map_err(|it| it.0)
        };
        assert_eq!([0, 58_000, 59_000, 60_000].map(check), [Err(true), Err(true), Ok(()), Err(false)]);
    }
}
