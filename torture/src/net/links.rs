//! The network faults that are currently active on each link.
//!
//! All faults are kept in one table, and a link's behavior is derived from all of them, so overlapping faults
//! do not undo each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use eraft_env::link::Party;
use eraft_env::random::Draw;
use eraft_sim_plan::partition::{Parties, Partition};
use eraft_sim_plan::scenario::Direction;
use tokio::sync::watch;

/// TCP repeats a lost packet after this time at the earliest, and after twice as long each further time.
const REPEAT_AFTER: Duration = Duration::from_millis(200);
/// A packet is taken for lost so many times in a row at most.
const LOSSES_MAX: u32 = 5;

/// The effect of a fault on links.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Blocks all traffic across the partition.
    Cut(Partition),
    /// Degrades the links of some parties.
    Bad {
        /// The affected parties.
        parties: Parties,
        /// The affected direction.
        direction: Direction,
        /// The kind of degradation.
        how: How,
    },
}

/// A kind of link degradation.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum How {
    /// Adds about this many milliseconds of latency.
    Late(u64),
    /// Limits bandwidth to this many bytes per second.
    Slow(u64),
    /// Loses this fraction of packets, which arrive after a TCP retransmission delay.
    Lossy(f64),
}

/// An active network fault.
#[derive(Debug)]
pub struct Fault {
    name: String,
    effect: Effect,
    met: AtomicU64,
}

impl Fault {
    /// The number of times the fault has blocked or delayed traffic.
    pub fn met(&self) -> u64 {
        self.met.load(Ordering::Relaxed)
    }

    fn touches(&self, from: Party, to: Party) -> bool {
        match &self.effect {
            Effect::Cut(partition) => partition.cuts(from, to),
            Effect::Bad { parties, direction, .. } => {
                direction.bends(parties.contains(&from), parties.contains(&to))
            }
        }
    }
}

/// The faults that affect one direction of a link.
#[derive(Clone, Debug, Default)]
pub struct Way(Vec<Arc<Fault>>);

impl Way {
    /// The fault that blocks this direction, if any.
    pub fn cut(&self) -> Option<&Fault> {
        self.0.iter().find(|fault| matches!(fault.effect, Effect::Cut(_))).map(|fault| &**fault)
    }

    /// Returns the added latency and the transmission time for `bytes` bytes.
    pub fn cost(&self, bytes: usize, draw: impl FnOnce() -> Draw) -> (Duration, Duration) {
        let (mut late, mut busy) = (Duration::ZERO, Duration::ZERO);
        if self.0.is_empty() {
            return (late, busy);
        }
        let mut draw = draw();
        for fault in &self.0 {
            let Effect::Bad { how, .. } = fault.effect else { continue };
            let cost = match how {
                How::Late(ms) => {
                    let more = Duration::from_millis(draw.between(ms / 2, ms + ms / 2));
                    late += more;
                    more
                }
                How::Slow(bytes_per_second) => {
                    let needed = Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64);
                    busy = busy.max(needed);
                    needed
                }
                How::Lossy(rate) => {
                    let losses = (0..LOSSES_MAX).take_while(|_| draw.chance(rate)).count() as u32;
                    let more = REPEAT_AFTER * (2u32.pow(losses) - 1);
                    late += more;
                    more
                }
            };
            fault.met.fetch_add(u64::from(!cost.is_zero()), Ordering::Relaxed);
        }
        (late, busy)
    }
}

/// The fault state of all links. Clones share it.
#[derive(Clone, Debug)]
pub struct Links {
    faults: Arc<watch::Sender<Vec<Arc<Fault>>>>,
}

impl Default for Links {
    fn default() -> Self {
        Self { faults: Arc::new(watch::Sender::default()) }
    }
}

impl Links {
    /// Starts a fault, which can later be ended by `name`.
    pub fn begin(&self, name: &str, effect: Effect) -> Arc<Fault> {
        let fault = Arc::new(Fault { name: name.to_owned(), effect, met: AtomicU64::new(0) });
        self.faults.send_modify(|faults| faults.push(fault.clone()));
        fault
    }

    /// Ends the faults of this name.
    pub fn end(&self, name: &str) {
        self.faults.send_modify(|faults| faults.retain(|fault| fault.name != name));
    }

    /// Ends all faults.
    pub fn end_all(&self) {
        self.faults.send_modify(Vec::clear);
    }

    /// The names of the faults.
    pub fn names(&self) -> Vec<String> {
        self.faults.borrow().iter().map(|fault| fault.name.clone()).collect()
    }

    /// The faults that affect traffic from one party to another.
    pub fn way(&self, from: Party, to: Party) -> Way {
        Way(self.faults.borrow().iter().filter(|fault| fault.touches(from, to)).cloned().collect())
    }

    /// Waits until no partition blocks traffic from one party to another.
    pub async fn open(&self, from: Party, to: Party) {
        let mut changes = self.faults.subscribe();
        loop {
            changes.borrow_and_update();
            match self.way(from, to).cut() {
                None => return,
                Some(fault) => _ = fault.met.fetch_add(1, Ordering::Relaxed),
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use eraft_base::types::NodeId;
    use eraft_env::random::Draws;

    use super::*;

    fn node(id: u64) -> Party {
        Party::Node(NodeId(id))
    }

    fn bad(direction: Direction, how: How) -> Effect {
        Effect::Bad { parties: [node(1)].into(), direction, how }
    }

    #[test]
    fn overlapping_faults_end_one_by_one() {
        let links = Links::default();
        links.begin("a", Effect::Cut(Partition::Isolate(node(1))));
        links.begin("b", Effect::Cut(Partition::Mute(node(1))));
        assert!(links.way(node(2), node(1)).cut().is_some());
        links.end("a");
        assert!(links.way(node(2), node(1)).cut().is_none());
        assert!(links.way(node(1), node(2)).cut().is_some());
        links.end_all();
        assert!(links.way(node(1), node(2)).cut().is_none());
    }

    #[test]
    fn a_bad_link_costs_time_in_its_direction_only_and_counts_it() {
        let links = Links::default();
        let draw = || Draws::new(1, "test").draw("cost", 0, 0);
        let late = links.begin("late", bad(Direction::From, How::Late(100)));
        links.begin("slow", bad(Direction::From, How::Slow(1_000)));
        let (more, busy) = links.way(node(1), node(2)).cost(500, draw);
        assert!((50..=150).contains(&more.as_millis()), "{more:?}");
        assert_eq!((busy, late.met()), (Duration::from_millis(500), 1));
        assert_eq!(links.way(node(2), node(1)).cost(500, draw), (Duration::ZERO, Duration::ZERO));
        links.end_all();
        links.begin("lossy", bad(Direction::Both, How::Lossy(1.0)));
        assert_eq!(links.way(node(2), node(1)).cost(1, draw).0, REPEAT_AFTER * 31);
    }

    #[tokio::test]
    async fn who_waits_at_a_cut_goes_on_when_it_ends() {
        let links = Links::default();
        let cut = links.begin("cut", Effect::Cut(Partition::Isolate(node(1))));
        let waiting = tokio::spawn({
            let links = links.clone();
            async move { links.open(node(1), node(2)).await }
        });
        while cut.met() == 0 {
            tokio::task::yield_now().await;
        }
        assert!(!waiting.is_finished());
        links.end("cut");
        waiting.await.unwrap();
    }
}
