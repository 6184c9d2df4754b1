//! Supervises the node processes. A node that exits on its own is restarted, and its exit is a violation
//! unless an injected fault explains it.

use std::sync::Arc;
use std::time::Duration;

use eraft_sim_pure::outcome::Violation;
use tokio::time::sleep;

use super::World;
use crate::cluster::process::UNHEALTHY;

/// The time between two looks at the processes.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The delay before restarting a node that exited on its own.
const RESTART_AFTER: Duration = Duration::from_millis(300);
/// Lines of a node's log in a message.
const LINES_SHOWN: usize = 3;

impl World {
    /// Restarts nodes that exit on their own, until the run ends.
    pub(super) async fn supervise(self: Arc<Self>) -> Result<(), String> {
        loop {
            sleep(LOOK_EVERY).await;
            for (id, status) in self.cluster.ended() {
                let name = self.cluster.layout().nodes()[&id].name();
                self.note(&format!("{name} exited on its own: {status}"));
                if status.code() != Some(UNHEALTHY) || !self.cluster.may_fail(id) {
                    let said = self.cluster.last_lines(id, LINES_SHOWN).join(" | ");
                    let message =
                        format!("{name} stopped although its disk had not failed: {status}: {said}");
                    self.violate(Violation::new("sim.exit", message));
                }
                if self.cluster.has_bad_log(id) {
                    self.cluster.retire(id);
                }
                let world = self.clone();
                self.spawn(async move {
                    sleep(RESTART_AFTER).await;
                    world.cluster.start(id).map(drop).map_err(|error| error.to_string())
                })
                .await;
            }
        }
    }
}
