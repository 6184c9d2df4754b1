//! Detects lost wakeups: tasks that wait forever. The symptom is a lack of progress while simulated time advances.
//!
//! - A client operation finishes by its deadline even if no node responds, because its own timer wakes it. An operation
//!   that is still open long after its deadline was never woken.
//! - Running nodes are never idle for long: a leader sends heartbeats, and a node that receives none starts an
//!   election. If no node does anything for a long time, all of them are stuck.
//!
//! Both conditions are checked only after the fault phase, during which a node or client may be paused.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use eraft_sim_oracles::observer::wording;
use eraft_sim_pure::diagnosis::{Key, Statement};
use eraft_sim_pure::statement;
use parking_lot::Mutex;

use super::{Phase, World};

/// An operation that is open for this long after its deadline was not woken.
const LATE: Duration = Duration::from_secs(10);
/// The time without any event on a node, while clients wait, that counts as a standstill.
const SILENCE: Duration = Duration::from_secs(20);

/// An in-flight operation.
#[derive(Clone, Debug)]
struct Open {
    client: u64,
    what: String,
    /// The operation's key, if it has one.
    key: Option<Bytes>,
    due: Duration,
}

impl Open {
    fn waiting(&self) -> Statement {
        let waiting = statement!(
            "{client} still waits for `{what}`",
            client = wording::client(self.client),
            what = self.what
        );
        self.key.iter().map(Key).fold(waiting, Statement::about)
    }
}

/// The in-flight operations.
#[derive(Debug, Default)]
pub struct Outstanding(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    next: u64,
    open: BTreeMap<u64, Open>,
    ended: u64,
}

/// An in-flight operation; dropping this ends it.
pub struct Entry<'a> {
    table: &'a Outstanding,
    number: u64,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let mut table = self.table.0.lock();
        table.ended += u64::from(table.open.remove(&self.number).is_some());
    }
}

impl Outstanding {
    /// Notes that `client` begins `what`, with the deadline `due`.
    pub fn begin(&self, client: u64, what: String, due: Duration) -> Entry<'_> {
        self.begin_on(client, what, None, due)
    }

    /// Like [`Self::begin`], for an operation that may have a key.
    pub fn begin_on(&self, client: u64, what: String, key: Option<Bytes>, due: Duration) -> Entry<'_> {
        let mut table = self.0.lock();
        table.next += 1;
        let number = table.next;
        table.open.insert(number, Open { client, what, key, due });
        Entry { table: self, number }
    }

    /// Forgets the operations of `client`, because its process has exited.
    pub fn forget(&self, client: u64) {
        self.0.lock().open.retain(|_, open| open.client != client);
    }

    /// Whether `client` has an operation in flight.
    pub fn has(&self, client: u64) -> bool {
        self.0.lock().open.values().any(|open| open.client == client)
    }

    /// The number of operations that have ended.
    pub fn ended(&self) -> u64 {
        self.0.lock().ended
    }

    /// Describes the oldest operation in flight.
    fn oldest(&self) -> Option<Statement> {
        self.0.lock().open.values().next().map(Open::waiting)
    }

    /// Describes an operation that should have ended by `now`, if there is one.
    fn late(&self, now: Duration) -> Option<Statement> {
        let table = self.0.lock();
        let late = table.open.values().find(|open| now > open.due + LATE)?;
        let after_ms = (now - late.due).as_millis();
        Some(statement!(
            "{waiting}, {after_ms} ms after its deadline; no timer has ended the wait",
            waiting = late.waiting()
        ))
    }
}

/// The events of nodes that were seen so far.
#[derive(Debug, Default)]
pub struct Pulse {
    events: u64,
    since: Duration,
    healed_at: Option<Duration>,
}

impl Pulse {
    /// Describes what waits for ever, if anything does. `events` is the number of events on nodes up to `now`.
    fn waits_for_ever(&mut self, now: Duration, events: u64, outstanding: &Outstanding) -> Option<Statement> {
        let healed_at = *self.healed_at.get_or_insert(now);
        if events != self.events || self.since < healed_at {
            (self.events, self.since) = (events, now);
        }
        // An operation may be late because of a pause that has just ended, so it is only checked some time after that.
        let late = outstanding.late(now).filter(|_| now - healed_at > LATE);
        let silence = now - self.since;
        late.or_else(|| {
            let waiting = (silence > SILENCE).then(|| outstanding.oldest())??;
            Some(statement!(
                "no node has done anything for {time}, while {waiting}",
                time = wording::ms(silence),
                waiting
            ))
        })
    }
}

impl World {
    /// Looks for tasks that wait for ever, and reports a violation. It is called from time to time.
    pub fn look_for_lost_wakeups(&self, pulse: &mut Pulse) {
        if self.phases.now() == Phase::Safety || !self.watcher.checks("sim.no_lost_wakeup") {
            return;
        }
        let (now, events) = (self.time.elapsed(), self.watcher.events());
        if let Some(what) = pulse.waits_for_ever(now, events, &self.outstanding) {
            self.fail("sim.no_lost_wakeup", what);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_is_late_well_after_its_deadline_unless_it_has_ended_or_its_process_has() {
        let outstanding = Outstanding::default();
        let at = Duration::from_secs;
        let first = outstanding.begin_on(1, "get k1".to_owned(), Some("k1".into()), at(5));
        let second = outstanding.begin(2, "put k2".to_owned(), at(6));
        assert_eq!(outstanding.late(at(15)), None);
        let late = outstanding.late(at(16)).unwrap();
        assert_eq!(
            late.text(),
            "c1 still waits for `get k1`, 11000 ms after its deadline; no timer has ended the wait"
        );
        assert_eq!(late.diagnosis().clients, ["c1"]);
        assert_eq!(late.diagnosis().keys, ["k1"]);
        drop(first);
        assert_eq!((outstanding.late(at(16)), outstanding.ended()), (None, 1));
        assert!(outstanding.late(at(17)).unwrap().text().starts_with("c2 "));
        outstanding.forget(2);
        drop(second);
        assert_eq!((outstanding.late(at(99)), outstanding.ended()), (None, 1));
    }

    #[test]
    fn nodes_that_do_nothing_while_somebody_waits_are_noticed_and_those_that_nobody_needs_are_not() {
        let outstanding = Outstanding::default();
        let at = Duration::from_secs;
        let mut pulse = Pulse::default();
        assert_eq!(pulse.waits_for_ever(at(100), 7, &outstanding), None);
        assert_eq!(pulse.waits_for_ever(at(130), 7, &outstanding), None, "nobody waits");
        let _open = outstanding.begin(1, "get k1".to_owned(), at(900));
        let found = pulse.waits_for_ever(at(132), 7, &outstanding).unwrap();
        assert_eq!(found.text(), "no node has done anything for 32000 ms, while c1 still waits for `get k1`");
        assert_eq!(pulse.waits_for_ever(at(134), 8, &outstanding), None, "one did something");
        assert_eq!(pulse.waits_for_ever(at(154), 8, &outstanding), None);
        assert!(pulse.waits_for_ever(at(155), 8, &outstanding).is_some());
    }

    #[test]
    fn an_operation_that_a_pause_has_just_released_is_not_late_yet() {
        let outstanding = Outstanding::default();
        let at = Duration::from_secs;
        let mut pulse = Pulse::default();
        let _open = outstanding.begin(1, "get k1".to_owned(), at(5));
        assert_eq!(pulse.waits_for_ever(at(100), 1, &outstanding), None);
        assert_eq!(pulse.waits_for_ever(at(110), 2, &outstanding), None);
        assert!(pulse.waits_for_ever(at(111), 3, &outstanding).unwrap().text().starts_with("c1 still waits"));
    }
}
