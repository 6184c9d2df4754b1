//! Reads the artifacts of earlier releases. All other modules know only the current format, apart from the `#[serde(default)]`
//! of fields that were added later.

use std::borrow::Cow;

use eraft_sim_plan::scenario::Scenario;
use eraft_sim_pure::scope::Scope;
use serde_json::Value;

/// Until 0.1.8, `--skip` appended this comment and its oracles to the text of a scenario.
pub(crate) const SKIP_COMMENT: &str = "# --skip ";

/// The faults that ran drills until 0.1.8, each with the module of its drills.
const RETIRED_FAULTS: [(&str, &str); 12] = [
    ("client.commands", "machines"),
    ("client.contract", "client"),
    ("ops.admission_drills", "membership"),
    ("ops.identity_drills", "membership"),
    ("ops.member_drills", "membership"),
    ("ops.runbook", "runbooks"),
    ("replica.protocol", "replica"),
    ("replica.requests", "replica"),
    ("replica.snapshots", "replica"),
    ("replica.status", "replica"),
    ("replica.storage", "replica"),
    ("replica.throttle", "replica"),
];

/// The oracles of those faults, and those of the model of the commit protocol.
const RETIRED_ORACLES: [&str; 9] = [
    "admin.runbook",
    "contract.client",
    "contract.machines",
    "membership.admission",
    "membership.changes",
    "membership.identity",
    "replica.drill",
    "txn.answer",
    "txn.atomic",
];

/// Removes the retired faults and oracles from the text of an artifact of either kind. Also returns a sentence for each kind of
/// fault that was removed. Any other text is returned unchanged, so that errors have its line numbers.
pub(crate) fn without_retired_ids(text: &str) -> (Cow<'_, str>, Vec<String>) {
    let ids = || RETIRED_FAULTS.into_iter().map(|(id, _)| id).chain(RETIRED_ORACLES);
    let is_affected = ids().any(|id| text.contains(&format!("\"{id}\"")));
    let Some(mut artifact) = is_affected.then(|| serde_json::from_str::<Value>(text).ok()).flatten() else {
        return (text.into(), Vec::new());
    };
    let mut remove = |list: &str, is_retired: &dyn Fn(&Value) -> bool| -> Vec<Value> {
        let items = artifact.pointer_mut(list).and_then(Value::as_array_mut);
        items.map(|items| items.extract_if(.., |item| is_retired(item)).collect()).unwrap_or_default()
    };
    let is_retired = |id: &Value| ids().any(|retired| id == retired);
    let faults = remove("/plan/faults", &|fault| is_retired(&fault["action"]));
    remove("/hits", &|hit| faults.iter().any(|fault| fault["id"] == hit["fault"]));
    remove("/plan/kinds", &is_retired);
    remove("/plan/configuration/checks", &is_retired);
    // `--skip 'admin.*'` is stored as a list of all oracles of that family.
    for owner in ["raft/setup", "shard/setup", "model", "seed"] {
        remove(&format!("/counterexample/{owner}/scope/without/oracles"), &is_retired);
    }
    let removed =
        RETIRED_FAULTS.into_iter().filter(|(id, _)| faults.iter().any(|fault| fault["action"] == *id));
    let sentences = removed.map(|(id, module)| {
        format!(
            "{id} is no longer a fault, so its drills did not run; run them with `DRILL_SEEDS={} make drills ONLY={module}`",
            artifact["seed"]
        )
    });
    (format!("{artifact:#}").into(), sentences.collect())
}

/// Recovers the scope of an artifact that has no key for it, from the `text` of its scenario and the `checks` of its plan.
pub(crate) fn scope_of(file: &str, text: &str, checks: &[String]) -> Scope {
    let recorded = text.lines().last().and_then(|line| line.strip_prefix(SKIP_COMMENT)).unwrap_or_default();
    // A scenario may end with such a comment of its own.
    let skipped = recorded.split(',').filter(|id| checks.iter().all(|checked| checked != id));
    let skipping = skipped.filter_map(|id| Scope::ALL.skipping(id).ok()).fold(Scope::ALL, Scope::and);
    let has_premises =
        |checks: &[String]| checks.iter().any(|id| skipping.includes(id) && !Scope::NO_PREMISES.includes(id));
    let had_premises = || Scenario::parse(file, text).is_ok_and(|written| has_premises(&written.checks));
    if !has_premises(checks) && had_premises() { skipping.and(Scope::NO_PREMISES) } else { skipping }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scope_ignores_a_comment_about_an_oracle_that_is_checked() {
        let text = "# --skip kv.linearizable\n";
        let checks = Scenario::parse("a.toml", text).unwrap().checks;
        assert_eq!(scope_of("a.toml", text, &checks), Scope::ALL);
    }
}
