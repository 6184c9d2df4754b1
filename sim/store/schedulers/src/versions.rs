//! Identifies the build that wrote an artifact.

use eraft_testbed_core::trace::TRACE_VERSION;
use serde::{Deserialize, Serialize};

/// The version of the artifact format.
pub const ARTIFACT_FORMAT: u32 = 1;
/// The commit, followed by ` with changes` if the sources differ from it, or `unknown`.
pub const COMMIT: &str = env!("ERAFT_BUILD_COMMIT");
/// A hash of the simulator's sources, which tells uncommitted changes apart.
pub const SOURCES: &str = env!("ERAFT_BUILD_SOURCES");

/// Build information of the simulator that produced a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// eraft's version.
    pub eraft: String,
    /// The commit, and whether the sources had uncommitted changes. Empty if unknown.
    pub commit: String,
    /// The git hash of Cargo.lock, if known.
    #[serde(default)]
    pub lockfile: String,
    /// The compiler version, if known.
    pub rustc: String,
    /// The version of the trace records and their digest: [`TRACE_VERSION`].
    pub trace: u32,
}

impl Versions {
    /// Returns the versions of this build.
    pub fn current() -> Self {
        Self {
            eraft: env!("CARGO_PKG_VERSION").to_owned(),
            commit: COMMIT.to_owned(),
            lockfile: env!("ERAFT_BUILD_LOCKFILE").to_owned(),
            rustc: env!("ERAFT_BUILD_RUSTC").to_owned(),
            trace: TRACE_VERSION,
        }
    }

    /// Describes each field that differs, with both values.
    pub fn differences(&self, other: &Self) -> Vec<String> {
        let fields = [
            ("eraft", &self.eraft, &other.eraft),
            ("commit", &self.commit, &other.commit),
            ("Cargo.lock", &self.lockfile, &other.lockfile),
            ("compiler", &self.rustc, &other.rustc),
            ("trace format", &self.trace.to_string(), &other.trace.to_string()),
        ];
        let differing = fields.into_iter().filter(|(_, ours, theirs)| ours != theirs);
        differing.map(|(what, ours, theirs)| format!("{what}: {ours}, now {theirs}")).collect()
    }
}
