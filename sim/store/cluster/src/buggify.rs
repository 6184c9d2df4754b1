//! Decides when buggify points fire in a run, and counts how often they did.
//!
//! The plan lists the enabled points and their probabilities. Each decision is a function of the seed, the point, the
//! node or client, and how often it has reached that point, so disabling one point changes no other decision. No point
//! fires after the fault phase.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use eraft_base::limits::Limit;
use eraft_env::buggify::{Point, Switchboard};
use eraft_env::link::Party;
use eraft_env::random::Draws;

/// The points of one run.
pub struct Points {
    draws: Draws,
    chances: BTreeMap<Point, f64>,
    is_over: AtomicBool,
    state: Mutex<State>,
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
        }
    }

    /// Ends all points: nothing is forced after this.
    pub fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    /// How often each point was forced.
    pub fn forced(&self) -> BTreeMap<String, u64> {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.forced.iter().map(|(id, count)| ((*id).to_owned(), *count)).collect()
    }
}

impl Switchboard for Points {
    fn forces(&self, party: Party, point: Point) -> bool {
        let Some(chance) = self.chances.get(&point) else { return false };
        if self.is_over.load(Ordering::Relaxed) {
            return false;
        }
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let passed = state.passed.entry((point, party)).or_default();
        *passed += 1;
        let number = match party {
            Party::Node(id) => id.0,
            Party::Client(number) => CLIENTS + number,
        };
        let is_forced = self.draws.draw(point.id(), number, *passed).chance(*chance);
        if is_forced {
            *state.forced.entry(point.id()).or_default() += 1;
        }
        is_forced
    }
}

/// The RNG streams of clients are numbered from here, so that they differ from those of the nodes.
const CLIENTS: u64 = 1 << 32;

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::NodeId;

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
