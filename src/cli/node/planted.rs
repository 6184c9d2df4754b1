//! Selects the mutant (a deliberately injected bug) that a node runs with under the torture tool.
//!
//! The `mutants` feature alone is not enough to activate one: Cargo unifies features, so `cargo build --workspace` enables
//! it for the `eraft` binary too. The program must also opt in by starting at `main_with_mutants`.

#[cfg(feature = "mutants")]
use std::sync::atomic::{AtomicBool, Ordering};

use crate::cli::common::failure::Failure;
use eraft_base::mutants::Mutants;
use eraft_base::types::NodeId;

/// Whether this process reads `ERAFT_MUTANT`.
#[cfg(feature = "mutants")]
static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Like [`main`](crate::cli::main), but nodes activate the mutant named by the `ERAFT_MUTANT` environment variable. For test
/// programs only: mutants lose data by design.
#[cfg(feature = "mutants")]
pub fn main_with_mutants() -> std::process::ExitCode {
    IS_ENABLED.store(true, Ordering::Relaxed);
    crate::cli::main()
}

/// Returns the mutant that `ERAFT_MUTANT` names for the process of node `id`, if the program has opted in.
#[cfg(feature = "mutants")]
pub(crate) fn planted(id: Option<NodeId>) -> Result<Mutants, Failure> {
    let name = IS_ENABLED.load(Ordering::Relaxed).then(|| std::env::var_os("ERAFT_MUTANT")).flatten();
    let Some(name) = name.filter(|name| !name.is_empty()) else {
        return Ok(Mutants::of_process());
    };
    let mutant = name.to_string_lossy().parse();
    let mutant =
        mutant.map_err(|error: eraft_base::mutants::UnknownMutant| Failure::usage(error.to_string()))?;
    Ok(Mutants::with(mutant).in_process(id.unwrap_or_default().0))
}

/// Returns no mutant, because this build lacks the `mutants` feature.
#[cfg(not(feature = "mutants"))]
#[allow(clippy::unnecessary_wraps, reason = "the variant with mutants can fail")]
pub(crate) fn planted(_: Option<NodeId>) -> Result<Mutants, Failure> {
    Ok(Mutants::default())
}
