//! Steps that crash, restart and partition nodes.

use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_sim_plan::scenario::Who;
use tokio::time::{Instant, sleep};

use super::{Backend, Interpreter, StepResult};

/// The fraction of messages that `unreliable` drops.
pub(super) const LOSS_RATE: f64 = 0.1;
/// The typical delay that `unreliable` adds to a message.
pub(super) const DELAY_MS: u64 = 13;
/// The name of the partition that `split` creates.
const SPLIT: &str = "script split";
/// The minimum duration of each split in `partitions`.
const SPLIT_MS: u64 = 1_000;
/// The bound for the random time that is added to [`SPLIT_MS`].
const SPLIT_JITTER_MS: u64 = 200;

impl<B: Backend> Interpreter<B> {
    /// Isolates `node` from all other nodes.
    pub(crate) fn cut(&mut self, node: NodeId) {
        if self.isolated.insert(node) {
            self.backend.partition(&format!("script cut {node}"), &[node]);
        }
    }

    /// Reconnects a node that [`Self::cut`] has isolated.
    pub(crate) fn rejoin(&mut self, node: NodeId) {
        if self.isolated.remove(&node) {
            self.backend.heal(&format!("script cut {node}"));
        }
    }

    /// Heals the previous split, and partitions `side` from the other nodes.
    pub(super) fn split(&self, side: &[NodeId]) {
        self.backend.heal(SPLIT);
        if !side.is_empty() && side.len() < self.backend.nodes().len() {
            self.backend.partition(SPLIT, side);
        }
    }

    pub(super) async fn partitions(&mut self, for_ms: u64) {
        let started = Instant::now();
        while started.elapsed() < Duration::from_millis(for_ms) {
            let mut draw = self.names.draw();
            let side: Vec<NodeId> = self.backend.nodes().into_iter().filter(|_| draw.chance(0.5)).collect();
            self.split(&side);
            sleep(Duration::from_millis(SPLIT_MS + draw.below(SPLIT_JITTER_MS))).await;
        }
    }

    /// Crashes `node` by a random choice of power loss or process kill.
    pub(crate) fn crash(&mut self, node: NodeId) -> StepResult {
        let loses_power = self.names.draw().chance(0.5);
        self.backend.crash(node, loses_power)
    }

    pub(super) async fn restart(&mut self, nodes: &[Who], down_ms: u64) -> StepResult {
        let nodes = self.names.resolve(nodes)?;
        nodes.iter().try_for_each(|node| self.crash(*node))?;
        if down_ms > 0 {
            sleep(Duration::from_millis(down_ms)).await;
        }
        nodes.into_iter().try_for_each(|node| self.backend.start(node))
    }
}
