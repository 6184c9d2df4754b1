//! Reads what earlier releases have stored in artifacts and results logs. No other module knows their formats.
//!
//! Their plans load as they are, because the fields that have been removed only selected a release's behavior. Such a plan gets
//! the same faults and operations, but its run may differ from the recorded one.

use std::collections::BTreeMap;
use std::path::Path;

use eraft_testbed_core::files;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::description::config::Kind;
use crate::plan::Overlap;
use crate::warnings::{Entry, Id, Level, Scope, Strictness};

/// The release of this build.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// Tells from the fields of its plan which release has recorded an artifact that does not say so.
pub(crate) fn release_of(artifact: &Value) -> Option<&'static str> {
    let plan = &artifact["case"]["plan"];
    let marks = [
        ("refines_verdicts", "0.1.8"),
        ("refines_restarts", "0.1.7"),
        ("refines_programs", if plan["crash"].is_null() { "0.1.6" } else { "0.1.6 or 0.1.7" }),
        ("refines_root", "0.1.5"),
        ("refines_tcp", "0.1.5 to 0.1.8"),
        ("digests_effects", "0.1.4"),
    ];
    marks.into_iter().find(|(field, _)| plan[field] == true).map(|(_, release)| release)
}

/// The release of an artifact for which [`release_of`] has no answer.
pub(crate) fn unmarked_release(kind: &Kind) -> &'static str {
    if kind.disks().is_some() { "0.1.3 or earlier" } else { "0.1.8 or earlier" }
}

/// Release 0.1.8 stored `unless_giving_up` for a test without `in_flight`.
impl<'de> Deserialize<'de> for Overlap {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match String::deserialize(deserializer)?.as_str() {
            "always" | "unless_giving_up" => Ok(Self::Always),
            "never" => Ok(Self::Never),
            other => Err(D::Error::unknown_variant(other, &["always", "never"])),
        }
    }
}

/// Reads the results of a release before 0.1.5, which consist of one tally without a header.
pub(crate) fn bare_tally<Tally: DeserializeOwned>(path: &Path) -> Option<Tally> {
    let stored: Value = serde_json::from_str(&files::read_text(path).ok()?).ok()?;
    let is_tally = stored["test"].is_string() && stored["runs"].is_u64();
    is_tally.then(|| tally(stored).ok())?
}

/// Deserializes a tally. Earlier releases list the shrunk exhibits under `groups`, either a second time or only there.
pub(crate) fn tally<'de, D: Deserializer<'de>, Tally: DeserializeOwned>(
    deserializer: D,
) -> Result<Tally, D::Error> {
    let mut fields = serde_json::Map::deserialize(deserializer)?;
    if let Some(Value::Array(groups)) = fields.remove("groups")
        && let Value::Array(exhibits) = fields.entry("exhibits").or_insert(Value::Array(Vec::new()))
    {
        exhibits.splice(..0, groups);
    }
    serde_json::from_value(fields.into()).map_err(D::Error::custom)
}

/// Deserializes a map from warnings. Release 0.1.6 and earlier had no IDs, and stored only the kind of a warning.
pub(crate) fn warnings<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<BTreeMap<Id, T>, D::Error> {
    const fn kind(name: &'static str, severity: Level, scope: Scope, strictness: Strictness) -> Entry {
        Entry { name, severity, scope, strictness, help: "" }
    }
    static KINDS: [Entry; 5] = [
        kind("Warning", Level::Warn, Scope::Run, Strictness::Lenient),
        kind("Persistent", Level::Warn, Scope::EveryRun, Strictness::Lenient),
        kind("Tolerated", Level::Warn, Scope::Run, Strictness::Strict),
        kind("Unreached", Level::Warn, Scope::EveryRun, Strictness::Strict),
        kind("Note", Level::Note, Scope::Run, Strictness::Lenient),
    ];
    let id = |name: &str| match name {
        "Absent" => Ok(Id::AbsentFeature),
        "Unknown" => Ok(Id::UnknownCall),
        "Unproved" => Ok(Id::Unproved),
        _ => KINDS.iter().find(|it| it.name == name).map_or_else(|| name.parse(), |it| Ok(Id::Unlisted(it))),
    };
    let stored = BTreeMap::<String, T>::deserialize(deserializer)?;
    stored.into_iter().map(|(name, value)| Ok((id(&name).map_err(D::Error::custom)?, value))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn release_of_artifact_follows_from_the_newest_field_of_its_plan() {
        let release = |plan: Value| release_of(&json!({"case": {"plan": plan}}));
        assert_eq!(release(json!({"refines_tcp": true, "refines_verdicts": true})), Some("0.1.8"));
        assert_eq!(release(json!({"refines_tcp": true, "refines_programs": true})), Some("0.1.6"));
        assert_eq!(release(json!({"refines_programs": true, "crash": {}})), Some("0.1.6 or 0.1.7"));
        assert_eq!(release(json!({"digests_effects": true, "refines_tcp": true})), Some("0.1.5 to 0.1.8"));
        assert_eq!(release(json!({"members": [1]})), None);
        assert_eq!(release_of(&json!({"case": 7})), None);
    }

    #[test]
    fn overlap_reads_the_names_of_all_releases() {
        let read = |name: Value| Overlap::deserialize(name).ok();
        assert_eq!(read(json!("unless_giving_up")), Some(Overlap::Always));
        assert_eq!(read(json!("sometimes")), None);
        for overlap in [Overlap::Always, Overlap::Never] {
            assert_eq!(read(json!(overlap)), Some(overlap));
        }
    }

    #[test]
    fn tally_lists_stored_groups_before_its_exhibits() {
        let read = |stored: Value| tally::<_, Value>(stored).unwrap();
        assert_eq!(read(json!({"groups": [1], "exhibits": [2]})), json!({"exhibits": [1, 2]}));
        assert_eq!(read(json!({"groups": [1]})), json!({"exhibits": [1]}));
    }

    #[test]
    fn warnings_without_ids_keep_their_levels() {
        let stored = json!({"Absent": 0, "Tolerated": 1, "Note": 2, "gave-up": 3});
        let read: BTreeMap<Id, u8> = warnings(stored).unwrap();
        let mut found =
            Vec::from_iter(read.iter().map(|(id, place)| (*place, id.entry().severity, id.tag())));
        found.sort();
        assert_eq!(found[0].2, Id::AbsentFeature.tag());
        assert_eq!(found[1..3], [(1, Level::Warn, String::new()), (2, Level::Note, String::new())]);
        assert_eq!(found[3].2, " [gave-up]");
        assert!(warnings::<_, u8>(json!({"Other": 0})).is_err());
    }
}
