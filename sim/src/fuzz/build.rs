//! Identifies the code that a campaign has tested, so that its results never count for other code.

use std::fmt;

use eraft_sim_schedulers::versions::{COMMIT, SOURCES};
use serde::{Deserialize, Serialize};

/// The version, commit and sources of a simulator. The compiler and the profile change no run, so each machine of a campaign may
/// build its own. The default value stands for the releases that recorded no build.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Build(Option<String>);

impl Build {
    pub(crate) fn current() -> Self {
        // The hash of the sources covers those uncommitted changes that matter.
        let commit = COMMIT.split(' ').next().unwrap_or_default();
        let version = env!("CARGO_PKG_VERSION");
        let sources = SOURCES;
        Self(Some(format!("eraft-sim {version} (commit {commit}, sources {sources})")))
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.as_deref().unwrap_or("an unknown build of eraft-sim 0.1.6 or earlier"))
    }
}
