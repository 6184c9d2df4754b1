//! Applies the invariants of Raft to each group of a cluster.

use std::collections::BTreeMap;

use eraft_base::types::NodeId;
use eraft_node::observe::Event;
use eraft_sim_plan::scenario::Cluster;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::core::suite_of;
use eraft_sim_pure::oracles::{Suite, Violation};

use super::monitor::{Counts, Monitor, Notice, Run};

pub(super) struct Suites {
    suites: BTreeMap<Place, Suite>,
    /// The numbers of checks of the suites that have been replaced.
    judged_earlier: Vec<(&'static str, u64)>,
}

fn new_suite<'a>(checks: impl IntoIterator<Item = &'a String>) -> Suite {
    suite_of(&Vec::from_iter(checks.into_iter().map(String::as_str)))
}

impl Suites {
    pub fn new(cluster: &Cluster, checks: &[String]) -> Self {
        let suite = |(place, _)| (place, new_suite(checks));
        Self { suites: places::of(cluster).into_iter().map(suite).collect(), judged_earlier: Vec::new() }
    }

    /// Gives the group at `place` invariants that know nothing about its past.
    fn restart(&mut self, run: &Run<'_>, place: Place) {
        if let Some(replaced) = self.suites.insert(place, new_suite(run.checks)) {
            self.judged_earlier.extend(replaced.judged());
        }
    }

    fn of(&mut self, node: NodeId, action: impl FnOnce(&mut Suite)) {
        self.suites.get_mut(&Place::of(node)).map(action);
    }
}

impl Monitor for Suites {
    fn observe(&mut self, run: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        let suite = self.suites.get_mut(&Place::of(node));
        suite.map_or(Ok(()), |suite| suite.observe(node, run.now.as_nanos() as u64, event))
    }

    fn notice(&mut self, run: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        match notice {
            // The node must still keep its term, its vote and the entries that it has acknowledged.
            Notice::StateIsBad(node) | Notice::StateDiscarded(node, _) => {
                self.of(node, |suite| suite.state_is_bad(node));
            }
            Notice::DiskIsNew(node) => self.of(node, |suite| suite.disk_is_new(node)),
            // A node reports only a suspicion that its core has accepted, which is one about its current term.
            Notice::LeaderSuspected { node, leader } => {
                if let Some(view) = run.views.get(&node) {
                    self.of(node, |suite| suite.leader_suspected(node, leader, view.term));
                }
            }
            // Forced recovery breaks Raft's rules on purpose, so they apply again from the log that the survivor opens.
            Notice::Recovered(survivor) => self.restart(run, Place::of(survivor)),
            Notice::GroupIsNew(group) => self.restart(run, Place::Group(group)),
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        let all = self.suites.values().flat_map(Suite::judged).chain(self.judged_earlier.iter().copied());
        all.map(|(oracle, checks)| (oracle.to_owned(), checks)).collect()
    }

    /// `raft.premises` reports a broken rule under the property that depends on it.
    fn is_binding(&self) -> bool {
        true
    }
}
