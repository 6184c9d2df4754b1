//! Decides when buggify points fire in a run, and counts how often they did.
//!
//! The plan lists the enabled points and their probabilities. Each decision is a function of the seed, the point, the
//! node or client, and how often it has reached that point, so disabling one point changes no other decision. No point
//! fires after the fault phase.
//!
//! The points also carry the claims of nodes and clients to the oracles.

mod parking;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use eraft_base::limits::Limit;
use eraft_base::types::{Index, NodeId};
use eraft_env::BoxFuture;
use eraft_env::buggify::{Point, Switchboard};
use eraft_env::claims::{Claim, Receipt};
use eraft_env::link::Party;
use eraft_env::random::Draws;
use eraft_proto::kv::Request;
use eraft_sim_oracles::observer::Watcher;
use eraft_sim_plan::schedule::Configuration;
use parking_lot::{Mutex, MutexGuard};

use crate::disk::DiskSim;
use parking::Parking;

/// The points of one run.
pub struct Points {
    draws: Draws,
    chances: BTreeMap<Point, f64>,
    is_over: AtomicBool,
    state: Mutex<State>,
    /// `None` outside of a run, where no task is parked and no claim is checked.
    run: Option<Run>,
}

struct Run {
    watcher: Arc<Watcher>,
    disk: Arc<DiskSim>,
    parking: Parking,
}

#[derive(Default)]
struct State {
    passed: BTreeMap<(Point, Party), u64>,
    forced: BTreeMap<&'static str, u64>,
}

impl Points {
    /// The points of a plan. A name that this build does not know is from another version, and forces nothing.
    pub fn new(seed: u64, chances: &BTreeMap<String, f64>) -> Self {
        let known = |point: &Point| chances.get(point.id()).map(|chance| (*point, *chance));
        // A lowered limit holds for the whole run, and counts as forced once.
        let limits = chances.keys().filter_map(|id| Limit::named(id));
        let forced = limits.map(|limit| (limit.id(), 1)).collect();
        Self {
            draws: crate::reseed::draws(seed, "buggify"),
            chances: Point::ALL.iter().filter_map(known).collect(),
            is_over: AtomicBool::new(false),
            state: Mutex::new(State { forced, ..State::default() }),
            run: None,
        }
    }

    /// The points of a run. Call this inside of its runtime.
    pub(crate) fn of_run(seed: u64, configuration: &Configuration, watcher: Arc<Watcher>) -> Self {
        let parking = Parking::new(configuration);
        let run = Some(Run { watcher, disk: DiskSim::current(), parking });
        Self { run, ..Self::new(seed, &configuration.buggify) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// The probability of `point`, if it can still fire.
    fn chance(&self, point: Point) -> Option<f64> {
        self.chances.get(&point).copied().filter(|_| !self.is_over.load(Ordering::Relaxed))
    }

    /// Ends all points: nothing is forced after this.
    pub fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
        self.run.iter().for_each(|run| run.watcher.wake_parked());
    }

    /// How often each point was forced.
    pub fn forced(&self) -> BTreeMap<String, u64> {
        self.lock().forced.iter().map(|(id, count)| ((*id).to_owned(), *count)).collect()
    }
}

impl Switchboard for Points {
    fn forces(&self, party: Party, point: Point) -> bool {
        let Some(chance) = self.chance(point) else { return false };
        let mut state = self.lock();
        let passed = state.passed.entry((point, party)).or_default();
        *passed += 1;
        let is_forced = self.draws.draw(point.id(), stream_of(party), *passed).chance(chance);
        if is_forced {
            *state.forced.entry(point.id()).or_default() += 1;
        }
        is_forced
    }

    fn park(&self, party: Party, point: Point) -> Option<BoxFuture<()>> {
        let chance = self.chance(point)?;
        let Run { watcher, parking, .. } = self.run.as_ref()?;
        let mut draw = parking.windows_since_pass(party, point).find_map(|window| {
            let mut draw = self.draws.draw(point.id(), stream_of(party), window);
            draw.chance(chance).then_some(draw)
        })?;
        *self.lock().forced.entry(point.id()).or_default() += 1;
        Some(parking.park(party, point, &mut draw, watcher))
    }

    fn claim(&self, party: Party, claim: Claim<'_>) {
        if let Some(Run { watcher, disk, .. }) = &self.run {
            watcher.claimed(party, claim, &|node| last_stored_entry(disk, node));
        }
    }

    fn receipt(&self, party: Party, request: &Request) -> Receipt {
        match (&self.run, party) {
            (Some(run), Party::Node(node)) => run.watcher.receipt(node, request),
            _ => Receipt::default(),
        }
    }
}

/// Parks the tasks of a client of another cluster, whose claims the run's oracles cannot check.
pub struct ParkingOnly(pub Arc<Points>);

impl Switchboard for ParkingOnly {
    fn forces(&self, _: Party, _: Point) -> bool {
        false
    }

    fn park(&self, party: Party, point: Point) -> Option<BoxFuture<()>> {
        self.0.park(party, point)
    }
}

/// Returns the last entry in the durable log store of `node`, or 0. An entry's key is `e` and its index.
fn last_stored_entry(disk: &DiskSim, node: NodeId) -> Index {
    let store = disk.durable(node, "log").unwrap_or_default();
    let last = store.keys().rev().find_map(|key| key.strip_prefix(b"e")?.try_into().ok());
    Index(last.map_or(0, u64::from_be_bytes))
}

fn stream_of(party: Party) -> u64 {
    match party {
        Party::Node(id) => id.0,
        Party::Client(number) => CLIENTS + number,
    }
}

/// The RNG streams of clients are numbered from here, so that they differ from those of the nodes.
const CLIENTS: u64 = 1 << 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_fires_by_its_chance_alone_and_is_counted_until_the_end() {
        let one = Party::Node(NodeId(1));
        let fires = |chances: &[(&str, f64)]| {
            let chances = chances.iter().map(|(id, chance)| ((*id).to_owned(), *chance)).collect();
            let points = Points::new(7, &chances);
            let fired: Vec<bool> = (0..1_000).map(|_| points.forces(one, Point::FullInbox)).collect();
            (fired, points)
        };
        let (alone, points) = fires(&[("driver.full_inbox", 0.1)]);
        let count = alone.iter().filter(|forced| **forced).count() as u64;
        assert!((50..200).contains(&count), "{count}");
        assert_eq!(points.forced(), [("driver.full_inbox".to_owned(), count)].into());
        let (beside, _) = fires(&[("driver.full_inbox", 0.1), ("log.short_write", 1.0), ("gone.away", 1.0)]);
        assert_eq!(alone, beside, "another point moved its draws");
        points.end();
        assert!((0..1_000).all(|_| !points.forces(one, Point::FullInbox)));
    }

    #[test]
    fn point_names_are_unique_and_qualified() {
        let names: std::collections::BTreeSet<&str> = Point::ALL.iter().map(|point| point.id()).collect();
        assert_eq!(names.len(), Point::ALL.len());
        assert!(names.iter().all(|name| name.split_once('.').is_some()));
        assert!(!eraft_env::buggify::Buggify::default().forces(Point::FullInbox));
    }
}
