//! A model test of the storage engine: one real store, with LevelDB, value files and compression, against a map in memory.
//!
//! The node is a process of its own, so a power loss also ends LevelDB's compactions. The client sends it one [`Step`] at a time,
//! together with all earlier ones, from which a restarted node rebuilds the model.
//!
//! | Oracle | Property |
//! |---|---|
//! | `model` | Every read of the store or of a view agrees with the model. After a restart, the store has every acknowledged write, and all or nothing of the last one. |
//! | `exit` | The node fails only after a disk error. |
//! | `panic` | The run reaches every [`Goal`]. The client adds steps until it has, up to a limit. |

mod goals;
mod host;
mod initial;
mod model;

use std::collections::BTreeSet;
use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_env::random::Draws;
use eraft_testbed::{Call, Client, Error, RequestId, Rng, Script, Sim, Test, Workload, always};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use self::goals::Goal;
use self::model::Step;
use crate::PORT;

/// The client repeats a step after this time, because it is not told of a power loss.
const ATTEMPT_MAX: Duration = Duration::from_millis(100);
const ATTEMPTS_MAX: u32 = 1_000;
/// An operation that takes longer fails the run. The testbed's own timeout would only drop it, along with the check of the goals.
const OPERATION_MAX: Duration = Duration::from_secs(119);
/// A run that has missed a goal after this many steps fails.
const STEPS_MAX: usize = 1_500;

struct Steps;

impl Workload for Steps {
    type Op = Step;
    type Ret = ();

    fn generate(rng: &mut Rng, id: RequestId) -> Option<Step> {
        Some(Step::random(&mut Draws::new(rng.bits(), "storage").draw("step", 0, 0), id))
    }
}

pub fn test(name: &str, mutants: Mutants) -> Test {
    Sim::tokio(name)
        .nodes(1, move |node| host::serve(node, mutants))
        .process_per_node()
        .clients(1, client)
        .script(lose_power_during_first_open)
        .operations(300)
        .fault_phase(Duration::from_secs(1))
        .latency(Duration::from_millis(1))
        .timeout(OPERATION_MAX + Duration::from_secs(1))
        .faults(["node.crash", "node.crash_at_sync", "node.kill", "disk.*"])
        .into()
}

/// Gives every run a power loss. The seed's latencies decide which part of the upgrade of the initial store it hits.
fn lose_power_during_first_open(script: &mut Script<'_, Steps>) {
    script.wait_until("the initial store exists", |script| script.label(1) == host::READY);
    script.request(1, Step::Check);
    let pause = Duration::from_millis(script.now().as_millis() as u64 % 16);
    script.sleep(pause);
    script.crash(1);
    script.heal();
}

/// The steps that the node has performed, and the goals that it has reached.
#[derive(Default)]
struct Session {
    steps: Vec<Step>,
    reached: BTreeSet<Goal>,
}

impl Session {
    async fn perform(&mut self, step: Step) {
        self.steps.push(step);
        for attempt in 0.. {
            always!(attempt < ATTEMPTS_MAX, "the store completes each step");
            match timeout(ATTEMPT_MAX, self.send()).await {
                Ok(Ok(goals)) => return self.reached.extend(goals),
                _ => sleep(Duration::from_millis(5)).await,
            }
        }
    }

    async fn send(&self) -> Result<Vec<Goal>, Error> {
        let mut stream = TcpStream::connect(("n1", PORT)).await?;
        let mut answer = Vec::new();
        stream.write_all(&serde_json::to_vec(&self.steps)?).await?;
        stream.shutdown().await?;
        stream.read_to_end(&mut answer).await?;
        Ok(serde_json::from_slice(&answer)?)
    }

    async fn finish(&mut self) {
        let mut draw = Draws::new(self.steps.len() as u64, "storage").draw("further steps", 0, 0);
        while let Some(goal) = Goal::ALL.iter().find(|goal| !self.reached.contains(goal)) {
            assert!(
                self.steps.len() < STEPS_MAX,
                "the run is vacuous: it has never reached the goal {goal:?}"
            );
            self.perform(Step::random(&mut draw, self.steps.len() as u64)).await;
        }
        self.perform(Step::Check).await;
    }
}

async fn client(client: Client<Steps>) -> Result<(), Error> {
    let session = Mutex::new(Session::default());
    let send = async move |call: Call<Steps>| {
        let operation = async {
            let mut session = session.lock().await;
            session.perform(call.op).await;
            if call.is_final {
                session.finish().await;
            }
        };
        timeout(OPERATION_MAX, operation)
            .await
            .expect("every operation ends, and the final ones reach all goals");
        Ok(())
    };
    client.run(send).await
}
