//! Checks that programs written against a release still compile. `api` is the generated listing of the last release. The rest
//! of this file covers items of the first release (commit f6b3fce) that were later renamed or extended.

#[path = "released/api.rs"]
#[rustfmt::skip]
mod api;

use std::collections::BTreeMap;

use eraft::mutants::Mutants;
use eraft::shardkv::Chores;
#[cfg(madsim)]
use eraft::types::NodeId;
#[cfg(madsim)]
use eraft_sim::observer::{Face, Watcher};
use eraft_sim::scenario::Scenario;
use eraft_sim::schedule::Plan;
use eraft_sim::shards::group::Group;
use eraft_sim::{fuzz, model, places};

#[allow(unused_imports, reason = "they only have to be there")]
mod paths {
    use eraft_sim::invariants::facts::Face;
    use eraft_sim::model::group::Reached;
    use eraft_sim::oracles::ORACLES;
    use eraft_sim::scenario::ScriptedFault;
    #[cfg(madsim)]
    use eraft_sim::workload;
}

#[cfg(madsim)]
const _: fn(&Watcher) -> BTreeMap<NodeId, Face> = Watcher::faces;
const _: fn(fuzz::Summary) -> BTreeMap<&'static str, u64> = |summary| summary.verdicts;
const _: fn(&Group) -> Chores = Group::chores;
const _: fn(Mutants) -> model::Options =
    |mutants| model::Options { only: Vec::new(), jobs: 1, time_max: None, bounds: Vec::new(), mutants };

#[test]
fn places_name_the_parties_of_a_run() {
    let text = "[cluster]\nnodes = 3\n[workload]\nclients = 2\n";
    let plan = Plan::new(&Scenario::parse("s.toml", text).expect("a scenario"), 1);
    let (nodes, clients) = places::names(&plan.configuration);
    assert_eq!([nodes, clients].concat(), ["n1", "n2", "n3", "c1", "c2"]);
}
