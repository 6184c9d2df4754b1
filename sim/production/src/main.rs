//! Runs eraft as it ships on the simulated kernel: LevelDB, the TCP transport, TLS, the HTTP API, name resolution and the
//! operations library. `docs/test/PRODUCTION_BUILD.md` describes the cluster and its oracles.

mod clients;
mod operator;
mod security;
mod servers;

use std::process::ExitCode;
use std::time::Duration;

use eraft::mutants::Mutants;
use eraft_testbed::{Error, Node, NodeId, Sim, Test, oracles};

const PORT: u16 = 5001;
/// The nodes besides the three initial members: one that can be added, the only member of another cluster, and the operator's
/// machine.
const JOINER: NodeId = 4;
const FOREIGN: NodeId = 5;
const OPERATOR: NodeId = 6;

/// The mutants that show that the oracles can fail here.
const MUTANTS: [&str; 1] = ["kv.no_dedup"];

fn endpoints(nodes: impl IntoIterator<Item = NodeId>) -> Vec<String> {
    nodes.into_iter().map(|node| format!("n{node}:{PORT}")).collect()
}

async fn node(node: Node, mutants: Mutants) -> Result<(), Error> {
    if node.id() == OPERATOR { operator::run(node).await } else { servers::run(node, mutants).await }
}

/// Starts the process-wide parts of the libraries, which a crash of one node must not take from the others.
async fn setup() -> Result<(), Error> {
    servers::start_compaction_thread()?;
    servers::fill_resolver_cache().await
}

fn test(name: &str, mutants: Mutants) -> Test {
    Sim::tokio(name)
        .setup(setup)
        .nodes(3, move |handle| node(handle, mutants))
        .spares(3)
        .clients(2, clients::run)
        .operations(60)
        .timeout(Duration::from_secs(5))
        .faults(["node.*", "net.*", "clock.*", "disk.*", "dns.slow"])
        .actions(operator::ACTIONS)
        .action_label(operator::LABEL)
        .check(oracles::recovers_within(Duration::from_secs(3)))
        .into()
}

fn main() -> ExitCode {
    let mutant = |id: &str| test(id, Mutants::with(id.parse().expect("a mutant of the catalogue")));
    eraft_testbed::main([test("eraft", Mutants::default())].into_iter().chain(MUTANTS.map(mutant)))
}
