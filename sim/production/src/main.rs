//! Runs eraft as it ships on the simulated kernel: its commands, LevelDB, the TCP transport, TLS, the HTTP and gRPC APIs and
//! name resolution. `docs/test/PRODUCTION_BUILD.md` describes the scenarios and their oracles.

mod api;
mod backups;
mod callers;
mod command;
mod coordination;
mod http;
mod imports;
mod lists;
mod members;
mod operator;
mod recovery;
mod security;
mod setup;
mod sharded;
mod tools;
mod transactions;

use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard};

use eraft::mutants::{MutantId, Mutants};
use eraft_testbed::{NodeId, Test};

const PORT: u16 = 5001;

/// Creates a test with the given name, in which the given mutant is active.
type Scenario = fn(&str, Mutants) -> Test;

const SCENARIOS: [(&str, Scenario); 5] = [
    ("members", members::test),
    ("sharded", sharded::test),
    ("transactions", sharded::transactions_test),
    ("recovery", recovery::test),
    ("api", api::test),
];

/// Each mutant is a test of its own, with the scenario that detects it.
const MUTANTS: [(MutantId, Scenario); 8] = [
    (MutantId::BackupBuildsOnOtherCluster, members::test),
    (MutantId::BackupPruneUnverified, members::test),
    (MutantId::OperatorGroupNotPinned, members::test),
    (MutantId::ClientTrustsNamedNodes, members::test),
    (MutantId::TlsRenewalUnchecked, members::test),
    (MutantId::BackupSplitsTransaction, sharded::transactions_test),
    (MutantId::FencingLaterEpochIgnored, recovery::test),
    (MutantId::ListenerNoHandshakeDeadline, api::test),
];

/// The addresses of `port` on the hosts `nodes`, as a list for a flag.
fn endpoints(nodes: impl IntoIterator<Item = NodeId>, port: u16) -> String {
    nodes.into_iter().map(|node| format!("n{node}:{port}")).collect::<Vec<_>>().join(",")
}

/// Locks what the oracles know. All hosts share it, and it survives their crashes.
fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().expect("a panic ends the run")
}

fn main() -> ExitCode {
    let scenarios = SCENARIOS.map(|(name, scenario)| scenario(name, Mutants::default()));
    // `fuzz` without a name runs all tests, and must not fail because of the mutants.
    let arguments: Vec<_> = std::env::args_os().collect();
    let is_fuzzing = arguments.get(1).is_some_and(|command| command == "fuzz");
    let mutants = MUTANTS.into_iter().map(|(id, scenario)| (id, id.to_string(), scenario));
    let mutants = mutants.filter(|(_, name, _)| !is_fuzzing || arguments.contains(&name.into()));
    let mutants = mutants.map(|(id, name, scenario)| scenario(&name, Mutants::with(id)));
    eraft_testbed::main(scenarios.into_iter().chain(mutants))
}
