//! Script steps for a group's safeguards: rejecting writes when disk space is low, and detecting and replacing a
//! diverged replica's state.

use std::collections::BTreeSet;
use std::time::Duration;

use eraft::client::{ErrorCode, Outcome};
use eraft::history::{Operation, OperationResult};
use eraft::types::{Index, NodeId};
use madsim::time::{Instant, sleep};

use super::{Held, LOOK_EVERY, Script};
use crate::scenario::{Step, places};

/// The script's client that fills the group.
const FILLER: &str = "filler";
/// The size of the values that it writes: small compared with any quota that a scenario would set.
const FILLER_BYTES: usize = 200;
/// The time for one write, which no fault disturbs for long.
const WRITE_MS: u64 = 10_000;
/// A bit turns in this key, which no other client reads.
const TURNED: &str = "a bit of this turns";
/// A replica knows within this time that a write is on its disk, and that the leader has checked its state.
const CALM: Duration = Duration::from_millis(500);

impl Script {
    pub(super) async fn upkeep_step(&mut self, step: &Step) -> Held {
        match step {
            Step::NoRoom { nodes } => {
                let nodes = self.names.resolve(nodes)?;
                self.tell_of_room(&nodes, true)
            }
            Step::Room { nodes } => {
                let nodes = self.names.resolve(nodes)?;
                self.tell_of_room(&nodes, false)
            }
            Step::TakesDeletes { within_ms } => self.takes_deletes(*within_ms).await,
            Step::TakesAll { within_ms } => self.takes_all(*within_ms).await,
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

    fn tell_of_room(&self, nodes: &[NodeId], is_short: bool) -> Held {
        match nodes.iter().find(|node| !self.world.tell_of_room(**node, is_short)) {
            Some(node) => Err(format!("{} does not run", places::name(*node))),
            None => Ok(()),
        }
    }

    async fn takes_deletes(&mut self, within_ms: u64) -> Held {
        let begun = Instant::now();
        while self.put_filler().await?.is_none() {
            if begun.elapsed() >= Duration::from_millis(within_ms) {
                return Err(format!("the group still takes new keys after {within_ms} ms"));
            }
            sleep(LOOK_EVERY).await;
        }
        self.delete_filler().await
    }

    async fn takes_all(&mut self, within_ms: u64) -> Held {
        let begun = Instant::now();
        while let Some(why) = self.put_filler().await? {
            if begun.elapsed() >= Duration::from_millis(within_ms) {
                return Err(format!("the group takes no new keys after {within_ms} ms: {why}"));
            }
            self.delete_filler().await?;
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Writes a new key. Returns the reason if the group rejects it for lack of space.
    async fn put_filler(&mut self) -> Result<Option<String>, String> {
        let is_full = |detail: &str| {
            matches!(
                ErrorCode::from_message(detail),
                Some(ErrorCode::QuotaExceeded | ErrorCode::DiskSpaceLow)
            )
        };
        let key = format!("filler {}", self.fillers.len());
        let put = Operation::Put { key: key.clone().into(), value: vec![b'x'; FILLER_BYTES].into() };
        match self.outcome(FILLER, &format!("put of {key}"), put, WRITE_MS).await? {
            Outcome::Ok(_) => {
                self.fillers.push(key);
                Ok(None)
            }
            Outcome::Refused(refused) if is_full(&refused.detail) => Ok(Some(refused.detail)),
            // The outcome is unknown because the first attempt went to a leader that has crashed.
            Outcome::Unknown(detail) if is_full(&detail) => Ok(Some(detail)),
            other => {
                Err(format!("the put of {key} was neither taken nor refused for lack of room: {other:?}"))
            }
        }
    }

    /// Deletes one of the keys that were written, or one that is not there.
    async fn delete_filler(&mut self) -> Held {
        let key = self.fillers.pop().unwrap_or_else(|| "filler".to_owned());
        let delete = Operation::Delete { key: key.clone().into() };
        match self.outcome(FILLER, &format!("delete of {key}"), delete, WRITE_MS).await? {
            Outcome::Ok(_) => Ok(()),
            other => Err(format!("a delete was not taken: {other:?}")),
        }
    }

    async fn turn_bit(&mut self, nodes: &[NodeId]) -> Held {
        let put = Operation::Put { key: TURNED.into(), value: "it does".into() };
        let outcome = self.outcome(FILLER, "put of what turns", put, WRITE_MS).await?;
        if !matches!(outcome, Outcome::Ok(OperationResult::Done)) {
            return Err(format!("the value was not written: {outcome:?}"));
        }
        sleep(CALM).await;
        match nodes.iter().find(|node| !self.world.turn_bit(**node, TURNED)) {
            Some(node) => Err(format!("the value is not on the disk of {}", places::name(*node))),
            None => Ok(()),
        }
    }

    async fn compare(&mut self, different: &[NodeId], within_ms: u64) -> Held {
        let leader = self.leader().ok_or("nobody leads")?;
        let index = self.world.compare(leader).await.ok_or("the comparison did not begin")?;
        let names = |nodes: &BTreeSet<NodeId>| match nodes.is_empty() {
            true => "none".to_owned(),
            false => nodes.iter().map(|node| places::name(*node)).collect::<Vec<_>>().join(", "),
        };
        let (begun, different) = (Instant::now(), different.iter().copied().collect::<BTreeSet<_>>());
        loop {
            let (judged, given_up) = self.given_up(index).await;
            let is_over = judged && given_up == different;
            if is_over || begun.elapsed() >= Duration::from_millis(within_ms) {
                sleep(CALM).await; // to see that no further node gives up its state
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
            sleep(LOOK_EVERY).await;
        }
    }

    /// Returns whether all running nodes have summed up their states at `index`, and the nodes that gave up a state that
    /// differed.
    async fn given_up(&self, index: Index) -> (bool, BTreeSet<NodeId>) {
        let (mut are_summed_up, mut given_up) = (true, BTreeSet::new());
        for node in self.running() {
            let Some(status) = self.world.status(node).await else { continue };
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
