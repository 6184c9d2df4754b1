//! The limits of the exemptions of api.refusal.

use std::sync::Arc;

use eraft_proto::kv::{Delete, Put};
use eraft_sim_oracles::observer::Watcher;
use eraft_sim_plan::scenario::Scenario;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_plan::schedule::Plan;
use eraft_sim_pure::exemptions::Exemption;
use eraft_testbed_core::trace::Recorder;

use super::*;

/// Returns the observer of a group of three nodes.
fn watcher() -> Arc<Watcher> {
    let plan = Plan::new(&Scenario::parse("s.toml", "checks.oracles = 'kv.model'").unwrap(), 0);
    madsim::runtime::Runtime::new().block_on(async move {
        let watcher = Watcher::new(Recorder::new(None), &plan, Default::default(), None);
        watcher.track_calls(&plan.configuration.cluster, Default::default());
        watcher
    })
}

/// Checks a call that begins now, and is refused with `code`.
fn refuse(watcher: &Watcher, operation: &Operation, code: ErrorCode) -> Result<(), Statement> {
    let limits =
        Limits { key_bytes_max: 16, value_bytes_max: 48, session_window: 64, requests_per_second: 0 };
    let failure =
        Failure::Refused { code, is_retryable: code == ErrorCode::QuotaExceeded, detail: String::new() };
    watcher.calls(|calls| {
        let call =
            Failed { frontend: Frontend::Client, key: b"a", operation: Some(operation), begun: calls.now() };
        call.check(&failure, limits, calls)
    })
}

#[test]
fn refusal_for_a_wrong_cluster_is_accepted_only_while_all_nodes_are_foreign() {
    let watcher = watcher();
    let put = Operation::Put(Put::default());
    (1..=3).for_each(|number| watcher.set_foreign(Place::Alone.node(number), true));
    assert!(Exemption::ForeignGroup.is_used_by(|| refuse(&watcher, &put, ErrorCode::WrongCluster).unwrap()));
    assert!(refuse(&watcher, &put, ErrorCode::KeyTooLarge).is_err(), "another error");
    watcher.set_foreign(Place::Alone.node(3), false);
    assert!(refuse(&watcher, &put, ErrorCode::WrongCluster).is_err(), "one node is back");
}

#[test]
fn refusal_for_a_full_group_is_accepted_only_for_growth_during_the_shortage() {
    let watcher = watcher();
    let put = Operation::Put(Put::default());
    watcher.set_low_on_space(true);
    assert!(Exemption::FullGroup.is_used_by(|| refuse(&watcher, &put, ErrorCode::QuotaExceeded).unwrap()));
    let delete = Operation::Delete(Delete::default());
    assert!(refuse(&watcher, &delete, ErrorCode::QuotaExceeded).is_err(), "a full group accepts deletes");
    watcher.set_low_on_space(false);
    assert!(refuse(&watcher, &put, ErrorCode::QuotaExceeded).is_err(), "the shortage has ended");
}
