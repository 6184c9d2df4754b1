//! The timestamps that a leader puts into entries.
//!
//! Sessions expire by log time, which is the highest timestamp so far. After a leader whose clock was years ahead, log
//! time would not advance for years and no session would expire. A leader that finds log time ahead of its own clock
//! therefore continues from that time, at the rate of its own clock.
//!
//! This rule is enforced when entries are proposed, not when they are applied. An entry therefore has the same effect
//! in every version, and replicas of versions without the rule hold the same state.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use eraft_base::types::ShardId;
use eraft_env::timers::Moment;

/// The maximum advance of log time between two entries. During a longer pause, another node may have been leader and
/// advanced it.
const PACE_MAX: Duration = Duration::from_secs(60);

/// The log times that are ahead of this node's clock, one per session table. A shard group has one table per shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stamps {
    ahead: Arc<Mutex<BTreeMap<Option<ShardId>, Ahead>>>,
}

#[derive(Clone, Copy, Debug)]
struct Ahead {
    time_ms: u64,
    /// The moment at which `time_ms` was right.
    at: Moment,
}

impl Stamps {
    /// Records that the log time was recently `time_ms`.
    pub(crate) fn learn(&self, shard: Option<ShardId>, time_ms: u64, now: Moment) {
        let mut ahead = self.ahead.lock().expect("nothing panics while it holds the stamps");
        let known = ahead.entry(shard).or_insert(Ahead { time_ms, at: now });
        if known.time_ms < time_ms {
            *known = Ahead { time_ms, at: now };
        }
    }

    /// Returns the timestamp for an entry created at `now`, when the wall clock reads `wall_ms`.
    pub(crate) fn next(&self, shard: Option<ShardId>, wall_ms: u64, now: Moment) -> u64 {
        let mut ahead = self.ahead.lock().expect("nothing panics while it holds the stamps");
        let Some(known) = ahead.get_mut(&shard) else { return wall_ms };
        let passed = now.since(known.at);
        let passed_ms = passed.min(PACE_MAX).as_millis() as u64;
        known.time_ms = known.time_ms.saturating_add(passed_ms);
        // The rest below a millisecond counts towards the next entry.
        known.at = if passed > PACE_MAX { now } else { known.at.after(Duration::from_millis(passed_ms)) };
        let time_ms = known.time_ms;
        if time_ms <= wall_ms {
            ahead.remove(&shard);
        }
        time_ms.max(wall_ms)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap as Map;

    use prost::Message as _;

    use super::*;
    use eraft_base::mutants::Mutants;
    use eraft_base::types::{Index, Term};
    use eraft_machine::StateMachine as _;
    use eraft_machine::kv::{KvAnswer, KvLimits, KvMachine, KvQuery, KvReply, KvStatus};
    use eraft_machine::session::SessionLimits;
    use eraft_proto::kv::{ClientId, Command, OpenSession, command};
    use eraft_raft::Position;

    const HOUR_MS: u64 = 3_600_000;
    const NOW_MS: u64 = 1_800_000_000_000;
    const YEAR_2096_MS: u64 = 3_976_000_000_000;

    fn at(ms: u64) -> Moment {
        Moment(Duration::from_millis(ms))
    }

    #[test]
    fn a_clock_that_is_not_behind_is_what_counts() {
        let stamps = Stamps::default();
        assert_eq!(stamps.next(None, 500, at(0)), 500);
        stamps.learn(None, 400, at(0));
        assert_eq!(stamps.next(None, 500, at(0)), 500);
        assert_eq!(
            stamps.next(None, 450, at(0)),
            450,
            "it steps back as it likes: the machine does not follow"
        );
    }

    #[test]
    fn a_time_that_is_ahead_goes_on_at_the_pace_of_the_clock() {
        let stamps = Stamps::default();
        stamps.learn(None, 1_000_000, at(10));
        assert_eq!(stamps.next(None, 7, at(12)), 1_000_002);
        let micros = |us| Moment(Duration::from_micros(us));
        for step in 1..=10 {
            stamps.next(None, 7, micros(12_000 + 100 * step)); // ten entries in a millisecond
        }
        assert_eq!(stamps.next(None, 7, at(13)), 1_000_003);
        assert_eq!(stamps.next(Some(ShardId(1)), 7, at(13)), 7, "another shard has another time");
        stamps.learn(None, 1_000_001, at(14));
        assert_eq!(stamps.next(None, 7, at(14)), 1_000_004, "what is learnt late does not turn it back");
        assert_eq!(
            stamps.next(None, 7, at(14 + 10 * HOUR_MS)),
            1_060_004,
            "another node may have led for long"
        );
        assert_eq!(stamps.next(None, 2_000_000, at(15 + 10 * HOUR_MS)), 2_000_000, "the clock has caught up");
        assert_eq!(stamps.next(None, 7, at(15 + 10 * HOUR_MS)), 7);
    }

    /// A log that several nodes lead in turn, each with its own clock.
    struct Log {
        machine: KvMachine,
        map: Map<Vec<u8>, Vec<u8>>,
        index: u64,
    }

    impl Log {
        fn open(&mut self, client: u64, time_ms: u64) -> KvReply {
            self.index += 1;
            let client = Some(ClientId { high: client, low: 0 });
            let operation = Some(command::Operation::OpenSession(OpenSession { client }));
            let command = Command { time_ms, limits: None, operation }.encode_to_vec();
            let at = Position { index: Index(self.index), term: Term(1) };
            let (batch, reply) = self.machine.apply(&self.map, at, &command).expect("it is readable");
            for (key, value) in batch.writes {
                match value {
                    Some(value) => self.map.insert(key, value),
                    None => self.map.remove(&key),
                };
            }
            reply
        }

        fn status(&self) -> KvStatus {
            match self.machine.read(&self.map, &KvQuery::Status) {
                Ok(KvAnswer::Status(status)) => status,
                other => panic!("{other:?} is no status"),
            }
        }
    }

    #[test]
    fn after_a_leader_from_2096_sessions_expire_as_before() {
        let sessions = SessionLimits { session_idle_entries: 3, ..SessionLimits::default() };
        let machine = KvMachine::new(KvLimits { sessions, ..KvLimits::default() }, Mutants::default());
        let mut log = Log { machine: machine.expect("the limits make sense"), map: Map::new(), index: 0 };
        log.open(0, YEAR_2096_MS);
        let stamps = Stamps::default();
        // For ten hours a session is opened every ten minutes and not used.
        for client in 1..=60 {
            let passed_ms = client * HOUR_MS / 6;
            for second in 0..10 {
                stamps.next(None, NOW_MS, at(passed_ms - HOUR_MS / 6 + second * 60_000)); // others write
            }
            stamps.learn(None, log.status().time_ms, at(passed_ms));
            let time_ms = stamps.next(None, NOW_MS + passed_ms, at(passed_ms));
            assert_eq!(log.open(client, time_ms), KvReply::SessionOpened);
        }
        assert_eq!(log.status().sessions, 6, "those of the last hour");
    }
}
