//! Writes a plan as a scenario, and changes the settings of a plan through that scenario.

use std::collections::BTreeSet;

use eraft_base::limits::Limit;
use serde_json::Value as Json;
use toml::{Table, Value};

use super::error::Invalid;
use super::faults::{Known, read_one_timed};
use super::reader::{Section, with_root};
use super::{Override, Scenario};
use crate::schedule::{FaultEvent, Plan};

const PREFACE: &str = "# The plan of an artifact. Each seed draws its own client operations, steps stay as they were written, and the\n\
                       # buggify points share their probabilities.\n";

/// A shrunk plan may have a single operation at the right moment. Newly sampled ones need a few more to meet its faults.
const OPERATIONS_MIN: usize = 10;

/// A plan as the text of a valid scenario.
pub struct Exported {
    pub text: String,
    /// For each of its `[[faults]]`, the position in the plan. A scenario cannot have a fault whose target does not exist.
    positions: Vec<usize>,
    file: String,
}

fn table_of(value: impl serde::Serialize) -> Table {
    Table::try_from(value).expect("the settings of a plan are tables of values")
}

fn fault_table(fault: &FaultEvent) -> Table {
    let mut table = table_of(fault);
    table.retain(|key, _| ["at_ms", "after", "action", "target", "direction", "duration_ms"].contains(&key));
    table.extend(fault.action.settings().into_iter().map(|(key, value)| (key.to_owned(), value)));
    table.extend(fault.after.map(|_| ("within_ms".to_owned(), Value::Integer(fault.delay_after_ms as i64))));
    table
}

/// The scenario `original` with the settings of `plan`, but without faults and checks.
fn settings(plan: &Plan, mut root: Table) -> Table {
    let has_random_faults = root.contains_key("random_faults");
    root.retain(|key, _| !["faults", "random_faults", "buggify", "checks", "sweep"].contains(&key));
    let mut configuration = plan.configuration.clone();
    let longest = plan.operations.iter().map(Vec::len).max().filter(|longest| *longest > 0);
    configuration.workload.operations = longest.map_or(0, |longest| longest.max(OPERATIONS_MIN)) as u64;
    configuration.workload.keys = configuration.workload.keys.max(1);
    let mut sections = table_of(&configuration);
    let has_keys = configuration.cluster.ctrlers == 0 || configuration.cluster.groups > 0;
    let names = ["cluster", "workload", "operators", "network", "disk", "phases"];
    for name in names.into_iter().filter(|name| has_keys || *name != "workload") {
        let Some(Value::Table(mut values)) = sections.remove(name) else { continue };
        values.extend(
            sections.get("heal").filter(|_| name == "phases").map(|heal| ("heal".to_owned(), heal.clone())),
        );
        // A plan lacks some keys, and has only whole numbers for latencies.
        let written = root.get(name).and_then(Value::as_table).cloned().unwrap_or_default();
        let kept = Vec::from_iter(written.into_iter().filter(|(key, value)| {
            value.is_float() && values.get(key).is_some_and(Value::is_integer) || !values.contains_key(key)
        }));
        values.extend(kept);
        // Real groups replace the names that operators would invent.
        values.retain(|key, _| (name, key) != ("operators", "names") || configuration.cluster.groups == 0);
        root.insert(name.to_owned(), values.into());
    }
    if !configuration.buggify.is_empty() {
        let points = configuration.buggify.iter().filter(|(id, _)| Limit::named(id).is_none());
        let chances: BTreeSet<u64> = points.map(|(_, chance)| chance.to_bits()).collect();
        let mut buggify =
            table_of(serde_json::json!({"points": Vec::from_iter(configuration.buggify.keys()), "share": 1}));
        if !chances.is_empty() {
            let choices = Vec::from_iter(chances.into_iter().map(f64::from_bits));
            buggify.insert(
                "chance".to_owned(),
                Table::from_iter([("choices".to_owned(), choices.into())]).into(),
            );
        }
        root.insert("buggify".to_owned(), buggify.into());
    }
    // Without this table, a run is vacuous unless each of its faults has an effect.
    root.extend(has_random_faults.then(|| ("random_faults".to_owned(), toml::toml! { kinds = [] }.into())));
    root
}

/// Whether the scenario can have each of its `[[faults]]`.
fn valid_faults(root: &Section<'_>) -> Result<Vec<bool>, Invalid> {
    let (file, _) = super::read_settings(root)?;
    let smallest = file.cluster.smallest();
    let known = Known::of(&file, &smallest);
    Ok(root
        .tables("faults")?
        .iter()
        .map(|fault| read_one_timed(fault, &known, &file.phases).is_ok())
        .collect())
}

impl Exported {
    /// `original` is the text of the scenario `file`, from which `plan` was generated.
    pub fn new(plan: &Plan, file: &str, original: &str) -> Result<Self, String> {
        let mut root = settings(plan, original.parse().map_err(|error| format!("not TOML: {error}"))?);
        let parse = |root: &Table| Scenario::parse(file, &root.to_string());
        let invalid = |error: super::ScenarioError| {
            format!("its plan is not a valid scenario: {}: {}", error.key, error.message)
        };
        let with_faults = |positions: &[usize]| {
            let faults =
                Vec::from_iter(positions.iter().map(|position| fault_table(&plan.faults[*position])));
            root.clone().into_iter().chain([("faults".to_owned(), faults.into())]).collect::<Table>()
        };
        let all = Vec::from_iter(0..plan.faults.len());
        let is_valid = with_root(file, &with_faults(&all).to_string(), valid_faults).map_err(invalid)?;
        let (positions, omitted): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|position| is_valid[*position]);
        root = with_faults(&positions);
        let (usual, checks) = (parse(&root).map_err(invalid)?.checks, &plan.configuration.checks);
        let only_in = |one: &[String], other: &[String]| {
            Value::from(Vec::from_iter(one.iter().filter(|id| !other.contains(id)).cloned()))
        };
        let checks = [("also", only_in(checks, &usual)), ("skip", only_in(&usual, checks))];
        root.insert(
            "checks".to_owned(),
            Table::from_iter(checks.map(|(key, ids)| (key.to_owned(), ids))).into(),
        );
        parse(&root).map_err(invalid)?;
        let omitted = omitted.iter().map(|position| {
            format!(
                "# A scenario cannot have the plan's fault {:?}, so it is left out.\n",
                plan.faults[*position].id
            )
        });
        Ok(Self {
            text: format!("{PREFACE}{}\n{root}", String::from_iter(omitted)),
            positions,
            file: file.to_owned(),
        })
    }

    /// Returns `plan` with the changes that `overrides` make to its scenario, and the text of that scenario. All else stays as
    /// it was, including the IDs of the faults, from which their random choices follow.
    pub fn change(&self, plan: &Plan, overrides: &[Override], seed: u64) -> Result<(Plan, String), String> {
        let sound = Override::dropping_unsound_checks(overrides, &self.text);
        let text = Override::apply_all(&[overrides, sound.as_slice()].concat(), &self.text)
            .map_err(|why| format!("cannot set {why}"))?;
        let generate = |text: &str| {
            let scenario =
                Scenario::parse(&self.file, text).map_err(|it| format!("{}: {}", it.key, it.message))?;
            let mut plan = Plan::new(&scenario, seed);
            plan.faults.sort_by_key(|fault| fault.index_in_scenario().unwrap_or(usize::MAX));
            Ok::<_, String>(plan)
        };
        let (before, after) = (generate(&self.text)?, generate(&text)?);
        let mut changed = plan.clone();
        // The scenario has only those faults, and `overrides` may add others.
        if after.faults.len() == before.faults.len() {
            if let Some(idle) = overrides.iter().find(|it| it.key().starts_with("random_faults.")) {
                return Err(format!(
                    "cannot set {idle}: this run's faults have already been drawn; change one with --set faults.N.KEY=VALUE, \
                     and see them with --scenario FILE"
                ));
            }
            for ((position, before), after) in self.positions.iter().zip(&before.faults).zip(&after.faults) {
                changed.faults[*position] = merged(&plan.faults[*position], before, after)?;
            }
        } else {
            changed.faults.clone_from(&after.faults);
        }
        changed.faults.sort_by_key(|fault| fault.at_ms);
        let [before, after] = [before, after].map(|plan| Plan { faults: Vec::new(), ..plan });
        let mut changed = merged(&changed, &before, &after)?;
        changed.kinds.retain(|kind| changed.faults.iter().any(|fault| fault.kind().id() == kind));
        Ok((changed, text))
    }
}

/// Applies to `own` what has changed between `before` and `after`.
fn merged<T: serde::Serialize + serde::de::DeserializeOwned>(
    own: &T,
    before: &T,
    after: &T,
) -> Result<T, String> {
    fn merge(own: &mut Json, before: &Json, after: &Json) {
        match (own, before, after) {
            _ if before == after => {}
            (Json::Object(own), Json::Object(before), Json::Object(after)) => {
                own.retain(|key, _| after.contains_key(key) || !before.contains_key(key));
                for (key, after) in after.iter().filter(|(key, after)| before.get(*key) != Some(after)) {
                    merge(
                        own.entry(key).or_insert(Json::Null),
                        before.get(key).unwrap_or(&Json::Null),
                        after,
                    );
                }
            }
            (own, ..) => own.clone_from(after),
        }
    }
    let mut own = serde_json::json!(own);
    merge(&mut own, &serde_json::json!(before), &serde_json::json!(after));
    serde_json::from_value(own).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan_of(text: &str, seed: u64) -> Plan {
        Plan::new(&Scenario::parse("s.toml", text).unwrap(), seed)
    }

    #[test]
    fn exported_plan_has_the_settings_and_faults_of_every_dense_scenario() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../scenarios/dense");
        for (seed, file) in (0..).zip(std::fs::read_dir(directory).unwrap()) {
            let original = std::fs::read_to_string(file.unwrap().path()).unwrap();
            let plan = plan_of(&original, seed % 3);
            let exported =
                Exported::new(&plan, "s.toml", &original).unwrap_or_else(|why| panic!("{why}\n{original}"));
            let mut again = plan_of(&exported.text, 99);
            again.faults.sort_by_key(FaultEvent::index_in_scenario);
            let kept = exported.positions.iter().map(|position| &plan.faults[*position]);
            let without_id = |fault: &FaultEvent| FaultEvent { id: String::new(), ..fault.clone() };
            assert_eq!(
                Vec::from_iter(again.faults.iter().map(without_id)),
                Vec::from_iter(kept.map(without_id))
            );
            assert!(2 * exported.positions.len() >= plan.faults.len(), "{}", exported.text);
            let (now, then) = (&again.configuration, &plan.configuration);
            assert_eq!((&now.cluster, &now.phases, now.heal), (&then.cluster, &then.phases, then.heal));
            assert!(now.buggify.keys().eq(then.buggify.keys()));
            assert_eq!(BTreeSet::from_iter(&now.checks), BTreeSet::from_iter(&then.checks));
        }
    }

    #[test]
    fn change_keeps_all_that_the_overrides_do_not_name() {
        let original =
            "disk.latency_ms = 0.5\n[random_faults]\nkinds = ['node.pause']\nmean_interval_ms = 2000\n";
        let mut plan = plan_of(original, 1);
        plan.operations[0].truncate(1);
        let exported = Exported::new(&plan, "s.toml", original).unwrap();
        let change = |set: &str| exported.change(&plan, &[Override::parse(set).unwrap()], 1);
        let mut expected = plan.clone();
        expected.faults[1].duration_ms = Some(7);
        let (changed, text) = change("faults.1.duration_ms=7").unwrap();
        assert!(changed == expected && text.contains("latency_ms = 0.5"), "{text}");
        expected = plan.clone();
        expected.configuration.cluster.nodes = 5;
        assert_eq!(change("cluster.nodes=5").unwrap().0, expected);
        assert!(
            !change("protocol.pre_vote=false")
                .unwrap()
                .0
                .configuration
                .checks
                .contains(&"raft.pre_vote".to_owned())
        );
        assert!(change("random_faults.duration_ms=5").unwrap_err().contains("already been drawn"));
        assert!(change("cluster.nodez=5").unwrap_err().contains("did you mean `nodes`"));
    }
}
