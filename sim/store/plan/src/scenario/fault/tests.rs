use super::*;
use crate::scenario::Scenario;
use crate::scenario::parameters::Sampler;
use crate::scenario::reader::with_root;
use crate::schedule::Plan;

/// Returns the action that `[[faults]]` yields for `kind` with the given extra lines.
fn action(kind: &str, lines: &str) -> Action {
    let text =
        format!("[[faults]]\nat_ms = 1\naction = \"{kind}\"\ntarget = \"n1\"\nduration_ms = 5\n{lines}");
    Plan::new(&Scenario::parse("s.toml", &text).unwrap(), 1).faults.remove(0).action
}

#[test]
fn parameters_list_the_duration_first_and_the_direction_last() {
    assert_eq!(ActionKind::NetReorder.parameters(), ["duration_ms", "rate", "delay_ms", "direction"]);
    assert_eq!(ActionKind::DiskBitrot.parameters(), ["store"]);
    assert!(ActionKind::NetReset.parameters().is_empty());
}

#[test]
fn crashes_do_not_stay_active_but_corruption_does() {
    assert!(!ActionKind::NodeCrash.stays_active());
    assert!(ActionKind::DiskBitrot.stays_active());
}

#[test]
fn simpler_partition_changes_one_parameter_at_a_time() {
    let partition = |shape, clients, backlog_ms| {
        action("net.partition", &format!("shape = '{shape}'\nclients = {clients}\nbacklog_ms = {backlog_ms}"))
    };
    assert_eq!(
        partition("bridge", true, 7).simpler(),
        [partition("bridge", true, 0), partition("bridge", false, 7), partition("symmetric", true, 7)]
    );
}

#[test]
fn describe_names_every_parameter_and_the_direction() {
    let draws = eraft_env::random::Draws::new(1, "test");
    let text = "rate = [0.1, 0.9]\nloss = [0.1, 0.9]\nspeed = [0.5, 2]\n".to_owned()
        + &ActionKind::all_parameters()
            .into_iter()
            .filter(|key| {
                ![
                    "rate",
                    "loss",
                    "speed",
                    "shape",
                    "clients",
                    "hold",
                    "reads",
                    "tool",
                    "store",
                    "message",
                    "direction",
                    "call",
                    "failure",
                ]
                .contains(key)
            })
            .map(|key| format!("{key} = {}\n", if key == "lock_contenders" { "[1, 8]" } else { "[16, 99]" }))
            .collect::<String>();
    for kind in ActionKind::ALL {
        let ranges = with_root("s.toml", &text, |root| kind.read_ranges(root, true)).unwrap();
        let samples =
            Vec::from_iter((0..20).map(|number| ranges.sample(Sampler { draws: &draws, site: "", number })));
        let fields = Vec::from_iter(samples.iter().map(|action| serde_json::to_value(action).unwrap()));
        for name in fields[0].as_object().unwrap().keys().filter(|name| *name != "action") {
            let shows = |(action, (own, other)): (&Action, (&serde_json::Value, &serde_json::Value))| {
                let mut changed = own.clone();
                changed[name] = other[name].clone();
                let changed: Action = serde_json::from_value(changed).unwrap();
                changed.describe("n1", Direction::To) != action.describe("n1", Direction::To)
            };
            assert!(samples.iter().zip(fields.iter().zip(&fields[1..])).any(shows), "{kind} omits {name}");
        }
        let shows_direction =
            |it: &Action| it.describe("n1", Direction::From) != it.describe("n1", Direction::To);
        assert_eq!(samples.iter().any(shows_direction), kind.has_direction(), "{kind}");
    }
}
