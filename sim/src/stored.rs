//! Reads the formats of earlier releases. All other modules know only the current ones, apart from the `#[serde(default)]`
//! of fields that were added later.

use std::borrow::Cow;
use std::path::Path;

use eraft_sim_pure::scope::Scope;
use eraft_testbed_core::results::Reader;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use crate::fuzz::{Build, Head, ResultsError, Source, Tally, results};
use crate::scenario::Scenario;

/// The state files of `fuzz --forever` until 0.1.8, the later one first. The earlier one has a single line. The later one has a
/// further line for each kept seed and each finding, and an end marker.
pub(crate) const FOREVER_FILES: [&str; 2] = ["forever.jsonl", "forever.json"];

/// Until 0.1.8, `--skip` appended this comment and its oracles to the text of a scenario.
const SKIP_COMMENT: &str = "# --skip ";
/// Until 0.1.8, `--no-premises` flipped these bits of a scenario's hash in the header of a campaign.
const NO_PREMISES_BITS: u64 = 0x5AFE;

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

/// The oracles of those faults.
const RETIRED_ORACLES: [&str; 7] = [
    "admin.runbook",
    "contract.client",
    "contract.machines",
    "membership.admission",
    "membership.changes",
    "membership.identity",
    "replica.drill",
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

/// Reads one of [`FOREVER_FILES`] for the campaign with `head` and `sources`. Its build is unknown, so it has no totals but its findings.
pub(crate) fn continuous_campaign<State: DeserializeOwned>(
    path: &Path,
    head: &Head,
    sources: &[Source],
) -> Result<(Head, Build, State), ResultsError> {
    let malformed = |error| ResultsError(format!("{}: {error}", path.display()));
    let (mut state, mut reader) = Reader::open::<serde_json::Map<String, Value>>(path)?;
    let mut take = |key| state.remove(key).unwrap_or_default();
    let mut is_complete = take("forever_format") == 1;
    let (stored, unlisted_runs) = (take("head"), take("further"));
    let [mut kept, mut findings] =
        ["kept", "findings"].map(|key| take(key).as_array().cloned().unwrap_or_default());
    while let Some(entry) = reader.read::<Value>()? {
        kept.extend(entry.get("kept").cloned());
        findings.extend(entry.get("finding").cloned());
        is_complete |= entry == "end";
    }
    if !is_complete {
        return Err(results::truncated(path));
    }
    let mut stored: Head = serde_json::from_value(stored).map_err(malformed)?;
    let old_hashes = sources.iter().map(|it| (it.file.clone(), scenario_hash(&it.text, head.scope)));
    if stored.scope.is_all() && old_hashes.eq(stored.scenarios.iter().cloned()) {
        stored = Head { scenarios: head.scenarios.clone(), scope: head.scope, ..stored };
    }
    let listed = Vec::from_iter(findings.iter().map(|it| json!({"first": it["line"], "runs": it["times"]})));
    let mut tally = Tally::default();
    *tally.findings_mut() =
        serde_json::from_value(json!({"findings": listed, "unlisted_runs": unlisted_runs}))
            .map_err(malformed)?;
    let converted = [("kept", kept.into()), ("sightings", findings.into()), ("tally", json!(tally))];
    state.extend(converted.map(|(key, value)| (key.to_owned(), value)));
    Ok((stored, Build::default(), serde_json::from_value(state.into()).map_err(malformed)?))
}

/// The hash of a scenario's `text` in the header of a campaign that has no key for its `scope`.
fn scenario_hash(text: &str, scope: Scope) -> u64 {
    let mut skipped = scope.skipped().join(",");
    // This is the only family that has lost an oracle and still exists.
    if scope.skipping("admin.*") == Ok(scope) {
        skipped = skipped.replace("admin.directories", "admin.directories,admin.runbook");
    }
    let comment = if skipped.is_empty() { String::new() } else { format!("\n{SKIP_COMMENT}{skipped}\n") };
    xxh3_64([text, &comment].concat().as_bytes()) ^ if scope.has_premises() { 0 } else { NO_PREMISES_BITS }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenario_hash_lists_the_retired_oracle_of_a_skipped_family() {
        let hash = |skip| scenario_hash("#\n", Scope::ALL.skipping(skip).unwrap());
        assert_eq!(hash("admin.directories"), xxh3_64(b"#\n\n# --skip admin.directories\n"));
        assert_eq!(hash("admin.*"), 2_913_824_014_925_470_120);
    }

    #[test]
    fn scope_ignores_a_comment_about_an_oracle_that_is_checked() {
        let text = "# --skip kv.linearizable\n";
        let checks = Scenario::parse("a.toml", text).unwrap().checks;
        assert_eq!(scope_of("a.toml", text, &checks), Scope::ALL);
    }
}
