//! The diagnosis of a violation as artifacts and reports store it.

use eraft_sim_pure::diagnosis::Diagnosis;
use serde::Serialize;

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

/// The JSON object of `report`, with the additional key `diagnosis`.
#[derive(Serialize)]
pub(crate) struct Diagnosed<'a, R> {
    #[serde(flatten)]
    pub report: &'a R,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diagnosis: Option<&'a Diagnosis>,
}
