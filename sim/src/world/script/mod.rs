//! Runs a scenario's steps in the simulator, concurrently with the client workload.
//!
//! [`crate::script`] interprets the steps that also run on real processes. This module provides its backend, and the
//! steps that need access to the internals of nodes.
//!
//! A failed assertion is a violation of `sim.script` and ends the run. A script that proposed commands has an implicit
//! final assertion: with every node connected, all nodes agree on one more command, and every replica has applied each
//! acknowledged command exactly once.

mod backend;
mod counts;
mod loops;
mod placement;
mod probe;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use eraft_env::random::Draws;
use eraft_sim_plan::scenario::{Names, Step};
use eraft_sim_pure::diagnosis::Client;
use eraft_sim_pure::oracles::SCRIPT;
use eraft_sim_pure::statement;
use futures_util::future::{Either, select};
use madsim::time::sleep;

use crate::script::{Checked, Interpreter};
use crate::world::Simulation;
use backend::Simulated;

/// The time limit for a whole script.
const SCRIPT_TIME_MAX: Duration = Duration::from_secs(120);
/// The interval at which a step polls for its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A script that runs in the simulator.
type Script = Interpreter<Simulated>;

/// Runs the steps of the world's plan. If a step fails, the run ends and this function never returns.
pub(crate) async fn run(run: &Arc<Simulation>) {
    let world = &run.world;
    let names = Names::new(world.places(), Draws::new(world.seed, "script").site("script", 0));
    let mut script = Script::new(Simulated::new(run), names);
    let running = Box::pin(script.run_and_verify(&world.plan.steps));
    let result = match select(running, Box::pin(sleep(SCRIPT_TIME_MAX))).await {
        Either::Left((result, _)) => result,
        Either::Right(_) => {
            Err(statement!("because it is not over after {seconds} s", seconds = SCRIPT_TIME_MAX.as_secs()))
        }
    };
    if let Err(why) = result
        && world.watcher.checks(SCRIPT)
    {
        // The script has a lane of its own, which is used if `why` names no node or client.
        world.fail(SCRIPT, statement!("the {script} fails {why}", why, script = Client("script")));
        std::future::pending::<()>().await;
    }
}

impl Script {
    /// Runs `steps`, and then the implicit final assertion.
    async fn run_and_verify(&mut self, steps: &[Step]) -> Checked {
        self.check(steps).await.map_err(|why| statement!("at {why}", why))?;
        self.kept().await.map_err(|why| statement!("after its last step: {why}", why))
    }
}

/// Polls until `condition` is true. Returns false on timeout.
async fn until(within: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let started = madsim::time::Instant::now();
    loop {
        if condition() {
            return true;
        }
        if started.elapsed() >= within {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
}
