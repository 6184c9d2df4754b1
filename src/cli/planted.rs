//! The planted bug that the testbed lets a node have.

use super::failure::Failure;
use crate::mutants::Mutants;
use crate::types::NodeId;

/// The bug that the variable `ERAFT_MUTANT` names, in the process of node `id`. Builds without the feature `mutants` know
/// neither the bugs nor the variable.
#[cfg(feature = "mutants")]
pub(super) fn planted(id: Option<NodeId>) -> Result<Mutants, Failure> {
    let Some(name) = std::env::var_os("ERAFT_MUTANT").filter(|name| !name.is_empty()) else {
        return Ok(Mutants::default());
    };
    let mutant = name.to_string_lossy().parse();
    let mutant = mutant.map_err(|error: crate::mutants::UnknownMutant| Failure::usage(error.to_string()))?;
    Ok(Mutants::with(mutant).in_process(id.unwrap_or_default().0))
}

/// Returns no planted bug: this build lacks the feature `mutants`.
#[cfg(not(feature = "mutants"))]
#[allow(clippy::unnecessary_wraps, reason = "the other one may fail")]
pub(super) fn planted(_: Option<NodeId>) -> Result<Mutants, Failure> {
    Ok(Mutants::default())
}
