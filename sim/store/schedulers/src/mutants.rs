//! Looks up the mutant of `--mutant`.

use std::path::Path;

use eraft_base::mutants::{CATALOGUE, Layer, Mutant};
use eraft_sim_pure::invocation::program;
use eraft_sim_pure::scheduler::Scheduler;
use eraft_sim_pure::spelling::suggestion;
use eraft_testbed_core::failure::Failure;

/// Mutants of these groups are seen by the scheduler over the machines of the sharded store.
pub const SHARDED_GROUPS: [&str; 2] = ["ctrler", "shardkv"];

/// The scheduler that runs the code of `mutant`.
pub(crate) fn scheduler_of(mutant: &Mutant) -> Scheduler {
    if SHARDED_GROUPS.contains(&mutant.group) { Scheduler::Shard } else { Scheduler::Raft }
}

/// Looks up a mutant by its id. An unknown id is an error.
pub fn mutant(asked: Option<&str>) -> Result<Option<&'static Mutant>, Failure> {
    let Some(asked) = asked else { return Ok(None) };
    let found = CATALOGUE.iter().find(|mutant| mutant.id == asked);
    found.map(Some).ok_or_else(|| {
        let mut hint = suggestion(asked, CATALOGUE.iter().map(|mutant| mutant.id));
        if hint.is_empty() {
            hint = format!("; `{} list` shows all mutants", program());
        }
        Failure::usage(format!("unknown mutant `{asked}`{hint}"))
    })
}

/// Looks up the mutant of the artifact at `path`.
pub fn mutant_of(path: &Path, id: Option<&str>) -> Result<Option<&'static Mutant>, Failure> {
    mutant(id).map_err(|_| {
        let (file, id) = (path.display(), id.unwrap_or_default());
        Failure::usage(format!(
            "{file}: this build has no mutant `{id}`; use the build that wrote the artifact"
        ))
    })
}

/// Rejects a mutant that has no effect at `layer`, and names the commands that can find it.
pub fn check_layer(mutant: &Mutant, layer: Layer) -> Result<(), Failure> {
    if mutant.layers.contains(&layer) {
        return Ok(());
    }
    let id = mutant.id;
    let others = mutant.layers.iter().map(|layer| match layer {
        Layer::Unit => "unit tests (make test)".to_owned(),
        Layer::Core => format!("{} core --mutant {id}", program()),
        Layer::Model => format!("{} model --mutant {id}", program()),
        Layer::Simulation => format!("{} mutants --layer simulation --only {id}", program()),
    });
    let others = others.collect::<Vec<_>>().join(" or ");
    Err(Failure::usage(format!(
        "--mutant: this command cannot detect `{id}`, so a pass would be meaningless; try {others}"
    )))
}
