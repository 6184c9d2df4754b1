//! Tests of the simulator. They share a binary, because each one costs a link of the whole simulator.

#[cfg(madsim)]
#[path = "../../../checker/tests/common/browser.rs"]
mod browser;
mod cli;
mod core_mutants;
mod cursor;
mod default_campaign;
mod degraded;
mod determinism;
mod disk;
mod drills;
mod exemptions;
mod explain;
mod findings;
mod health;
#[cfg(madsim)]
#[path = "../../../checker/tests/common/missing.rs"]
mod missing;
mod model;
mod mutation_results;
mod net;
mod ops;
mod scenarios;
mod script;
mod settings;
mod shards;
mod shrink;
mod sweep;
