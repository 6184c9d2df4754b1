//! The diagnosis of a violation as artifacts and reports store it.

use eraft_sim_pure::diagnosis::Diagnosis;
use serde::Serialize;

use crate::outcome::Violation;
use crate::scenario::oracles::ORACLES;

/// The diagnosis of a scheduler's or model's replay, if it has a violation.
#[cfg(madsim)]
pub(crate) fn of_replay(replay: &eraft_sim_pure::counterexample::Replay) -> Option<Diagnosis> {
    replay.violation.as_ref().map(|violation| with_rule(replay.diagnosis.clone(), violation))
}

/// The diagnosis in the artifact of either kind at `path`. Artifacts of earlier releases have none.
#[cfg(madsim)]
pub(crate) fn in_artifact(path: &std::path::Path) -> Option<Diagnosis> {
    #[derive(serde::Deserialize)]
    struct Stored {
        diagnosis: Diagnosis,
    }
    let text = eraft_testbed_core::files::read_text(path).ok()?;
    serde_json::from_str::<Stored>(&text).ok().map(|stored| stored.diagnosis)
}

/// Gives `diagnosis` the description of its oracle as the rule, unless it has a more specific one.
pub(crate) fn with_rule(mut diagnosis: Diagnosis, violation: &Violation) -> Diagnosis {
    let oracle = ORACLES.iter().find(|oracle| oracle.id == violation.oracle);
    if let Some(oracle) = oracle.filter(|_| diagnosis.rule.is_empty()) {
        oracle.about.clone_into(&mut diagnosis.rule);
    }
    diagnosis
}

/// The JSON object of `report`, with the additional key `diagnosis`.
#[derive(Serialize)]
pub(crate) struct Diagnosed<'a, R> {
    #[serde(flatten)]
    pub report: &'a R,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diagnosis: Option<&'a Diagnosis>,
}
