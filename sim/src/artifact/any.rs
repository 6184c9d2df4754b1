//! Reads the artifact of a simulated cluster, a pure scheduler or the model checker.

use std::path::Path;

pub(crate) use eraft_sim_schedulers::artifact::StepArtifact;

use super::{Artifact, ArtifactError, Head};
use crate::stored;

/// An artifact of either kind.
pub(crate) enum AnyArtifact {
    Cluster(Box<Artifact>),
    Steps(Box<StepArtifact>),
}

impl AnyArtifact {
    pub fn read(path: &Path) -> Result<Self, ArtifactError> {
        super::read_with(path, |text| match Head::parse(text)?.counterexample {
            Some(_) => {
                StepArtifact::parse(&stored::without_retired_ids(text).0).map(Box::new).map(Self::Steps)
            }
            None => Artifact::parse(text).map(Box::new).map(Self::Cluster),
        })
    }

    /// The oracle that has failed.
    pub fn oracle(&self) -> Option<&str> {
        match self {
            Self::Cluster(artifact) => artifact.violation.as_ref().map(|violation| &*violation.oracle),
            Self::Steps(finding) => Some(&finding.violation.oracle),
        }
    }
}
