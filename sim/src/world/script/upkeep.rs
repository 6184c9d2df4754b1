//! Script steps for a group's safeguards: rejecting writes when disk space is low, and detecting and replacing a
//! diverged replica's state.

use std::collections::BTreeSet;
use std::time::Duration;

use eraft_base::types::{Index, NodeId};
use eraft_client::Outcome;
use eraft_client::history::{Operation, OperationResult};
use eraft_sim_plan::scenario::Step;
use eraft_sim_pure::statement;
use madsim::time::{Instant, sleep};

use super::{Checked, POLL_INTERVAL, Script};

/// The key whose value `turn_bit` corrupts. No other client reads it.
const TURNED: &str = "a bit of this turns";
/// The time in which a write reaches a replica's disk, and in which a replica learns the result of a consistency check.
const CALM: Duration = Duration::from_millis(500);

impl Script {
    pub(super) async fn upkeep_step(&mut self, step: &Step) -> Checked {
        match step {
            Step::NoRoom { nodes } => {
                let nodes = self.names.resolve(nodes)?;
                self.tell_of_room(&nodes, true)
            }
            Step::Room { nodes } => {
                let nodes = self.names.resolve(nodes)?;
                self.tell_of_room(&nodes, false)
            }
            Step::TurnBit { nodes } => {
                let nodes = self.names.resolve(nodes)?;
                self.turn_bit(&nodes).await
            }
            Step::Compare { nodes, within_ms } => {
                let different = self.names.resolve(nodes)?;
                self.compare(&different, *within_ms).await
            }
            _ => Err("this is not a step about disk space or consistency checks".into()),
        }
    }

    fn tell_of_room(&self, nodes: &[NodeId], is_short: bool) -> Checked {
        match nodes.iter().find(|node| !self.backend.world.tell_of_room(**node, is_short)) {
            Some(node) => Err(statement!("{node} does not run", node)),
            None => Ok(()),
        }
    }

    async fn turn_bit(&mut self, nodes: &[NodeId]) -> Checked {
        let put = Operation::Put { key: TURNED.into(), value: "it does".into() };
        let outcome = self.write("put of what turns", put.clone()).await?;
        if !matches!(outcome, Outcome::Ok(OperationResult::Done)) {
            return Err(self.written(&put, &outcome));
        }
        sleep(CALM).await;
        match nodes.iter().find(|node| !self.backend.world.turn_bit(**node, TURNED)) {
            Some(node) => Err(statement!("the value to corrupt is not on the disk of {node}", node)),
            None => Ok(()),
        }
    }

    async fn compare(&mut self, different: &[NodeId], within_ms: u64) -> Checked {
        let leader = self.leader().ok_or("no connected node leads")?;
        let index = self
            .backend
            .world
            .compare(leader)
            .await
            .ok_or_else(|| statement!("the leader {leader} did not begin a consistency check", leader))?;

        let (begun, different) = (Instant::now(), different.iter().copied().collect::<BTreeSet<_>>());
        loop {
            let (judged, given_up) = self.given_up(index).await;
            let is_over = judged && given_up == different;
            if is_over || begun.elapsed() >= Duration::from_millis(within_ms) {
                sleep(CALM).await; // to check that no other node discards its state
                let (_, given_up) = self.given_up(index).await;
                return match given_up == different {
                    true => Ok(()),
                    false => Err(statement!(
                        "after the consistency check at entry {index}, the replicas that discarded their \
                         state are {actual}, but the corrupt ones are {expected}; the leader is {leader}",
                        index,
                        actual = given_up,
                        expected = different,
                        leader
                    )),
                };
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether all running nodes have hashed their state at `index`, and the nodes that discarded a diverged
    /// state.
    async fn given_up(&self, index: Index) -> (bool, BTreeSet<NodeId>) {
        let (mut are_summed_up, mut given_up) = (true, BTreeSet::new());
        for node in self.backend.running() {
            let Some(status) = self.backend.world.status(node).await else { continue };
            let has_given_up = status.compared.is_some_and(|sum| sum.index == index.0 && sum.given_up);
            let is_read =
                status.compared.is_some_and(|sum| sum.index == index.0 && !sum.under_way && !sum.awaited);
            are_summed_up &= has_given_up || is_read;
            if has_given_up {
                given_up.insert(node);
            }
        }
        (are_summed_up, given_up)
    }
}
