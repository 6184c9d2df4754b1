use super::*;
use crate::schedule::Plan;

const WRITTEN: &str = "compose = true\n";

/// The scenarios that `text` composes, from seed 0 on.
fn composed(text: &str) -> impl Iterator<Item = (u64, Composed)> {
    let written = Scenario::parse("s.toml", text).unwrap();
    (0..).map(move |seed| (seed, Composed::new(&written, "s.toml", text, seed)))
}

fn entries_of(seed: u64) -> BTreeSet<ActionKind> {
    entries(&mut Draws::new(seed, "compose").draw("entries", 0, 0))
}

fn pairs(kinds: &BTreeSet<ActionKind>) -> impl Iterator<Item = [ActionKind; 2]> {
    kinds.iter().flat_map(|one| kinds.range(one..).skip(1).map(|other| [*one, *other]))
}

#[test]
fn entries_are_few_and_include_exactly_the_pairs_that_can_meet() {
    let runs = Vec::from_iter((0..20_000).map(entries_of));
    assert!(runs.iter().all(|run| (1..=11).contains(&run.len())));
    let all = ActionKind::ALL.into();
    let possible = BTreeSet::from_iter(pairs(&all).filter(|[one, other]| one.can_meet(*other)));
    let drawn = BTreeSet::from_iter(runs.iter().flat_map(pairs));
    assert_eq!(Vec::from_iter(possible.symmetric_difference(&drawn)), [] as [&[ActionKind; 2]; 0]);
}

#[test]
fn first_attempt_is_a_valid_scenario_with_the_drawn_entries() {
    let mut planned = BTreeSet::new();
    for (seed, Composed { scenario, text }) in composed(WRITTEN).take(250) {
        let kinds = scenario.random_faults.iter().flat_map(|random| &random.kinds).map(|it| it.profile.kind);
        assert_eq!(BTreeSet::from_iter(kinds), entries_of(seed), "{text}");
        assert!(!scenario.is_composed);
        planned.extend(Plan::new(&scenario, seed).faults.iter().map(|fault| fault.kind()));
    }
    assert_eq!(planned, ActionKind::ALL.into());
}

#[test]
fn cluster_has_only_what_the_entries_need() {
    let written = Scenario::parse("s.toml", WRITTEN).unwrap();
    let cluster = |entries: &[ActionKind]| {
        let table = drawn(&written, &entries.iter().copied().collect(), Draws::new(0, "test").draw("", 0, 0));
        let cluster = Scenario::parse("s.toml", &table.to_string()).unwrap().cluster.smallest();
        (cluster.groups, cluster.nodes, cluster.spares)
    };
    assert_eq!(cluster(&[ActionKind::ClientCrash, ActionKind::ClientApi]), (0, 1, 0));
    assert_eq!(cluster(&[ActionKind::ClientCrash, ActionKind::OpsMembers]), (0, 1, 2));
    assert_eq!(cluster(&[ActionKind::NetLoss, ActionKind::OpsMove]), (2, 1, 0));
    assert_eq!(cluster(&[ActionKind::NetLoss, ActionKind::DiskBitrot]), (0, 3, 0));
}

#[test]
fn written_settings_take_precedence_and_stay_in_the_command() {
    let set = ["cluster.spares=1", "workload.clients=5", "protocol.pre_vote=false"];
    let text = Override::apply_all(&set.map(|it| Override::parse(it).unwrap()), WRITTEN).unwrap();
    for (seed, Composed { scenario, text }) in composed(&text).take(30) {
        let configuration = Plan::new(&scenario, seed).configuration;
        assert_eq!((configuration.cluster.spares, configuration.workload.clients), (1, 5));
        assert!(!scenario.checks.contains(&RAFT_PREMISES.to_owned()));
        assert!(Override::recorded_in(&text).eq(set), "{text}");
    }
}

#[test]
fn composed_scenario_cannot_choose_its_own_faults_or_steps() {
    for (key, own) in [
        ("faults", "faults = []"),
        ("random_faults", "[random_faults]"),
        ("steps", "steps = [{ do = 'sleep', ms = 5 }]"),
    ] {
        let error = Scenario::parse("s.toml", &format!("{WRITTEN}{own}")).unwrap_err();
        assert_eq!((error.line, &error.key[..]), (2, key), "{error}");
    }
}

#[test]
fn settings_that_fit_no_composed_run_are_refused() {
    let text = "compose = true\nphases.measure_from_ms = 9000";
    let error = Scenario::parse("s.toml", text).unwrap_err();
    assert!(
        error.key == "compose" && error.message.contains("phases.measure_from_ms: is too late"),
        "{error}"
    );
}

/// The settings that no composed run draws, each with the reason.
const NOT_DRAWN: [(&str, &str); 15] = [
    ("cluster.sessions_max", "most workloads need a session, and `swarm/limits.toml` exhausts them"),
    ("cluster.quota_bytes", "only API clients expect the refusals, in `swarm/api.toml`"),
    ("cluster.election_timeout_max_ms", "the oracles of availability assume the default"),
    ("workload.own_keys", "shared keys have more conflicts"),
    ("workload.liveness_operations", "one shows that the cluster works"),
    ("workload.arrivals_per_second", "the oracles of availability assume a closed loop"),
    ("network.loss", "if it lasts, a reply of many lowered frames never arrives whole; `net.loss` ends"),
    ("network.reorder", "as for `network.loss`"),
    ("network.regions", "the faults on links have the same effect"),
    ("network.links", "the faults on links have the same effect"),
    ("network.reset_ms", "the default is already random"),
    ("phases.liveness_ms", "it only extends the run"),
    ("phases.settle_ms", "it is the bound of an oracle"),
    ("phases.acknowledge_ms", "it is the bound of an oracle"),
    ("phases.measure_from_ms", "only sweeps measure"),
];

#[test]
fn every_setting_is_drawn_or_has_a_reason() {
    let runs = Vec::from_iter(composed(WRITTEN).take(100).map(|(_, it)| it.text.parse::<Table>().unwrap()));
    let schema = crate::scenario::schema();
    for section in ["cluster", "workload", "network", "disk", "phases"] {
        for key in schema["properties"][section]["properties"].as_object().unwrap().keys() {
            let values = Vec::from_iter(runs.iter().map(|run| run[section].get(key)));
            let is_set = |value: &&Value| value.is_array() || value.is_table();
            let varies = values.iter().any(|value| *value != values[0] || value.as_ref().is_some_and(is_set));
            let has_reason = NOT_DRAWN.iter().any(|(name, _)| *name == format!("{section}.{key}"));
            assert_ne!(
                varies, has_reason,
                "{section}.{key} needs either a draw in settings.toml or a reason"
            );
        }
    }
}
