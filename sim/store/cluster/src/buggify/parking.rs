//! Parks a task between two steps of its activity, until an event of a random kind has overtaken it.
//!
//! A point decides once for each party and window of time, and the next task that passes it is parked. A step that runs once in a
//! run therefore gets as many chances as one that runs a thousand times, and removing an operation changes no other decision.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use eraft_env::BoxFuture;
use eraft_env::buggify::Point;
use eraft_env::link::Party;
use eraft_env::random::Draw;
use eraft_sim_oracles::observer::{Overtaker, Watcher};
use eraft_sim_plan::scenario::places;
use eraft_sim_plan::schedule::Configuration;
use madsim::time::TimeHandle;
use parking_lot::Mutex;

const WINDOW_MS: u64 = 250;
/// A parked task stalls its client or its shard, so a longer wait would leave too little of a dense run.
const WAIT_MS_MAX: u64 = 1_000;

pub(super) struct Parking {
    time: TimeHandle,
    /// The times after which a task continues without its event. They lie around the run's timeouts.
    waits_ms: Vec<u64>,
    /// The last window in which each party has passed each point.
    windows: Mutex<BTreeMap<(Point, Party), u64>>,
}

impl Parking {
    pub fn new(configuration: &Configuration) -> Self {
        let waits_ms = configuration.timeouts_ms().into_iter().flat_map(Configuration::around);
        let waits_ms = waits_ms.map(|wait_ms| wait_ms.min(WAIT_MS_MAX)).collect();
        Self { time: TimeHandle::current(), waits_ms, windows: Mutex::default() }
    }

    /// Returns the windows that have begun since `party` last passed `point`.
    pub fn windows_since_pass(&self, party: Party, point: Point) -> RangeInclusive<u64> {
        let window = u64::try_from(self.time.elapsed().as_millis()).unwrap_or(u64::MAX) / WINDOW_MS;
        let previous = self.windows.lock().insert((point, party), window);
        previous.map_or(0, |previous| previous + 1)..=window
    }

    /// Returns the wait of a task that `party` parks now.
    pub fn park(&self, party: Party, point: Point, draw: &mut Draw, watcher: &Arc<Watcher>) -> BoxFuture<()> {
        let awaited = *draw.pick(&Overtaker::ALL).expect("there are kinds of events");
        let wait_ms = draw.pick(&self.waits_ms).copied().unwrap_or(WAIT_MS_MAX);
        let name = places::party_name(party);
        let until = format!("{}, until the next {} event or for {wait_ms} ms", point.id(), awaited.id());
        watcher.note(&name, "task.parked", &until);
        let overtaken = watcher.park(party, point, awaited);
        let watcher = watcher.clone();
        Box::pin(async move {
            let _ = madsim::time::timeout(Duration::from_millis(wait_ms), overtaken).await;
            watcher.note(&name, "task.resumed", point.id());
        })
    }
}
