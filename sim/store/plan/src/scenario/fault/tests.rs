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

#[test]
fn describe_names_every_parameter_and_the_direction() {
    let numbers = |number: u64, rot, stores, shape| Numbers {
        rate: 0.1 * number as f64,
        delay_ms: number,
        // This also selects the kind of a single message. A write and its reply, the kinds 1 and 2, imply their direction.
        bytes_per_second: number + 2,
        factor: number,
        speed: number as f64,
        jump_ms: number,
        rot,
        stores,
        shape,
        clients: number == 1,
    };
    let one = numbers(1, RotStore::Log, Stores::Log, Shape::Symmetric);
    let other = numbers(2, RotStore::State, Stores::State, Shape::Inbound);
    for kind in FaultKind::ALL {
        let sentence = kind.action(one).describe("n1", Direction::To);
        let [fields, others] =
            [one, other].map(|numbers| serde_json::to_value(kind.action(numbers)).unwrap());
        for (name, value) in others.as_object().unwrap().iter().filter(|(name, _)| *name != "action") {
            let mut changed = fields.clone();
            changed[name] = value.clone();
            let changed: Action = serde_json::from_value(changed).unwrap();
            assert_ne!(changed.describe("n1", Direction::To), sentence, "{kind} omits {name}");
        }
        assert_eq!(
            kind.action(one).describe("n1", Direction::From) != sentence,
            kind.has_direction(),
            "{kind}"
        );
    }
}
