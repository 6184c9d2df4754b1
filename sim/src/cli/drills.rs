//! Handles scenarios that name drills on a machine that cannot run them, such as one with only the simulator's binary.

use super::Failure;
use super::output::{self, Stream};
use crate::fuzz::Source;
use crate::scenario::FaultKind;

/// Returns the scenarios that this machine can run.
pub(super) fn runnable(sources: Vec<Source>) -> Result<Vec<Source>, Failure> {
    if crate::drills::are_available() { Ok(sources) } else { without_drills(sources) }
}

/// Omits the scenarios whose faults are all drills, and names the test of every drill. Fails if no
/// scenario is left.
fn without_drills(sources: Vec<Source>) -> Result<Vec<Source>, Failure> {
    let (mut left, mut notices) = (Vec::new(), Vec::new());
    for source in sources {
        let random = source.scenario.random_faults.iter().flat_map(|random| &random.kinds);
        let timed = source.scenario.faults.iter().map(|fault| fault.profile.kind);
        let kinds: Vec<FaultKind> = timed.chain(random.map(|fault| fault.profile.kind)).collect();
        notices.extend(kinds.iter().filter_map(|drill| {
            let (file, module) = (&source.file, drill.drill_module()?);
            Some(format!("{file}: not checked: {drill} needs the sources of the simulator; in a checkout, run `make drills ONLY={module}`"))
        }));
        if kinds.is_empty() || kinds.iter().any(|kind| kind.drill_module().is_none()) {
            left.push(source);
        }
    }
    if left.is_empty() {
        return Err(Failure::usage(notices.join("\n")));
    }
    for notice in notices {
        output::line(&mut Stream(std::io::stderr()), format!("eraft-sim: {notice}"))?;
    }
    Ok(left)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn swarm(name: &str) -> Source {
        Source::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../scenarios/swarm/{name}.toml")))
            .unwrap()
    }

    #[test]
    fn drill_scenario_is_omitted_and_names_a_test_that_exists() {
        let left = without_drills(vec![swarm("runbooks"), swarm("kv")]).unwrap();
        assert_eq!(left.iter().map(|source| &source.scenario.name[..]).collect::<Vec<_>>(), ["kv"]);
        let refusal = without_drills(vec![swarm("runbooks")]).err().unwrap().message;
        assert!(refusal.ends_with("`make drills ONLY=runbooks`"), "{refusal}");
        let tests = include_str!("../../tests/simulator/drills/mod.rs");
        let mut modules = FaultKind::ALL.into_iter().filter_map(FaultKind::drill_module);
        assert!(modules.all(|module| tests.contains(&format!("mod {module};"))));
    }
}
