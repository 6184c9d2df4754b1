//! Tests of the metric for the round-trip time between members.

use crate::support::{wait_for, wait_until};
use crate::watched::Watched;

fn series(suffix: &str, peer: u16) -> String {
    format!(r#"eraft_peer_round_trip_time_seconds_{suffix}{{peer="n{peer}"}}"#)
}

#[test]
#[ignore = "slow"]
fn round_trip_time_is_measured_in_both_directions_until_a_member_is_removed() {
    let group = Watched::start(&[]);
    let leader = group.leader();
    let [kept, removed] = Watched::others(leader);
    for (from, to) in [(leader, kept), (leader, removed), (kept, leader), (removed, leader)] {
        wait_for("an idle group produces samples", || {
            (group.count(from, &series("count", to)) > 0.0).then_some(())
        });
        assert!(group.metric(from, &series("sum", to)) > 0.0);
    }
    let said = group.run(&["member", "remove", &removed.to_string()]);
    assert_eq!(said.code, Some(0), "{said:?}");
    wait_until(|| {
        let (_, text) = group.get(leader, "/metrics");
        let has_series = |peer| text.contains(&series("count", peer));
        if has_series(kept) && !has_series(removed) { Ok(()) } else { Err(text) }
    });
}
