use super::*;
use crate::scenario::{Scenario, Setting};
use crate::schedule::Plan;

/// Returns the action that `[[faults]]` yields for `kind` with the given extra lines.
fn action(kind: &str, lines: &str) -> Action {
    let text =
        format!("[[faults]]\nat_ms = 1\naction = \"{kind}\"\ntarget = \"n1\"\nduration_ms = 5\n{lines}");
    Plan::new(&Scenario::parse("s.toml", &text).unwrap(), 1).faults.remove(0).action
}

#[test]
fn parameters_list_the_duration_first_and_the_direction_last() {
    assert_eq!(FaultKind::NetReorder.parameters(), ["duration_ms", "rate", "delay_ms", "direction"]);
    assert_eq!(FaultKind::DiskBitrot.parameters(), ["store"]);
    assert!(FaultKind::NetReset.parameters().is_empty());
}

#[test]
fn profile_uses_the_default_of_its_own_fault_for_a_shared_slot() {
    let text = "[random_faults]\nkinds = [\"net.loss\", \"clock.jump\", \"clock.set_back\"]\n";
    let random = Scenario::parse("s.toml", text).unwrap().random_faults.unwrap();
    let jumps: Vec<_> = random.kinds.into_iter().map(|fault| fault.profile.jump_ms).collect();
    assert_eq!(jumps, [Setting::Range(20, 3_000), Setting::Range(20, 3_000), Setting::Range(20, 3_600_000)]);
}

#[test]
fn crashes_do_not_stay_active_but_corruption_does() {
    assert!(!FaultKind::NodeCrash.stays_active());
    assert!(FaultKind::DiskBitrot.stays_active());
}

#[test]
fn simpler_partition_changes_one_parameter_at_a_time() {
    assert_eq!(
        action("net.partition", "shape = \"bridge\"\nclients = true").simpler(),
        [action("net.partition", "shape = \"bridge\""), action("net.partition", "clients = true")]
    );
}
