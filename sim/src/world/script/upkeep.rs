//! Script steps for a group's safeguards: rejecting writes when disk space is low, and detecting and replacing a
//! diverged replica's state.

use std::collections::BTreeSet;
use std::time::Duration;

use eraft::client::Outcome;
use eraft::history::{Operation, OperationResult};
use eraft::types::{Index, NodeId};
use madsim::time::{Instant, sleep};

use super::{POLL_INTERVAL, Script, StepResult};
use crate::scenario::{Step, places};

/// The key whose value `turn_bit` corrupts. No other client reads it.
const TURNED: &str = "a bit of this turns";
/// The time in which a write reaches a replica's disk, and in which a replica learns the result of a consistency check.
const CALM: Duration = Duration::from_millis(500);

impl Script {
    pub(super) async fn upkeep_step(&mut self, step: &Step) -> StepResult {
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
            _ => Err("is about no upkeep".to_owned()),
        }
    }

    fn tell_of_room(&self, nodes: &[NodeId], is_short: bool) -> StepResult {
        match nodes.iter().find(|node| !self.backend.world.tell_of_room(**node, is_short)) {
            Some(node) => Err(format!("{} does not run", places::name(*node))),
            None => Ok(()),
        }
    }

    async fn turn_bit(&mut self, nodes: &[NodeId]) -> StepResult {
        let put = Operation::Put { key: TURNED.into(), value: "it does".into() };
        let outcome = self.write("put of what turns", put).await?;
        if !matches!(outcome, Outcome::Ok(OperationResult::Done)) {
            return Err(format!("the value was not written: {outcome:?}"));
        }
        sleep(CALM).await;
        match nodes.iter().find(|node| !self.backend.world.turn_bit(**node, TURNED)) {
            Some(node) => Err(format!("the value is not on the disk of {}", places::name(*node))),
            None => Ok(()),
        }
    }

    async fn compare(&mut self, different: &[NodeId], within_ms: u64) -> StepResult {
        let leader = self.leader().ok_or("nobody leads")?;
        let index = self.backend.world.compare(leader).await.ok_or("the comparison did not begin")?;
        let names = |nodes: &BTreeSet<NodeId>| match nodes.is_empty() {
            true => "none".to_owned(),
            false => nodes.iter().map(|node| places::name(*node)).collect::<Vec<_>>().join(", "),
        };
        let (begun, different) = (Instant::now(), different.iter().copied().collect::<BTreeSet<_>>());
        loop {
            let (judged, given_up) = self.given_up(index).await;
            let is_over = judged && given_up == different;
            if is_over || begun.elapsed() >= Duration::from_millis(within_ms) {
                sleep(CALM).await; // to check that no other node discards its state
                let (_, given_up) = self.given_up(index).await;
                return match given_up == different {
                    true => Ok(()),
                    false => Err(format!(
                        "{} gave up their states, and it should have been {}",
                        names(&given_up),
                        names(&different)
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
