//! Reads the state files of earlier releases.

use std::path::{Path, PathBuf};

use eraft_sim_pure::oracles::{ADMIN_LEADERS, ADMIN_MEMBERS, ADMIN_UPGRADE, KV_PREFIX_DELETION};
use eraft_sim_pure::scope::Scope;
use eraft_testbed_core::results::Reader;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use crate::fuzz::{Build, Head, ResultsError, Source, Tally, results};
use crate::stored::SKIP_COMMENT;

/// The state files of `fuzz --forever` until 0.1.8, the later one first. The earlier one has a single line. The later one has a
/// further line for each kept seed and each finding, and an end marker.
const FOREVER_FILES: [&str; 2] = ["forever.jsonl", "forever.json"];
/// Until 0.1.8, `--no-premises` flipped these bits of a scenario's hash in the header of a campaign.
const NO_PREMISES_BITS: u64 = 0x5AFE;
/// The oracles that their families have gained since 0.1.8.
const GAINED: [(&str, &str); 4] = [
    ("admin.*", ADMIN_UPGRADE),
    ("admin.*", ADMIN_LEADERS),
    ("admin.*", ADMIN_MEMBERS),
    ("kv.*", KV_PREFIX_DELETION),
];

/// The latest of [`FOREVER_FILES`] in `out`.
pub(super) fn path_in(out: &Path) -> Option<PathBuf> {
    FOREVER_FILES.into_iter().map(|name| out.join(name)).find(|path| path.exists())
}

/// Reads one of [`FOREVER_FILES`] for the campaign with `head` and `sources`. Its build is unknown, so it has no totals but its findings.
pub(super) fn continuous_campaign<State: DeserializeOwned>(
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
    let is_gained =
        |id: &str| GAINED.iter().any(|(family, it)| *it == id && scope.skipping(family) == Ok(scope));
    let mut skipped = Vec::from_iter(scope.skipped().into_iter().filter(|id| !is_gained(id))).join(",");
    // These families have lost oracles, which followed the first one that is named here.
    for (family, kept, lost) in [
        ("admin.*", "admin.directories", "admin.runbook"),
        ("txn.*", "txn.serializable", "txn.atomic,txn.answer"),
    ] {
        if scope.skipping(family) == Ok(scope) {
            skipped = skipped.replace(kept, &format!("{kept},{lost}"));
        }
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
}
