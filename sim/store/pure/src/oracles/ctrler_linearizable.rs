//! ctrler.linearizable: the controllers' responses are consistent with a single order of configs.
//!
//! Configs are numbered in creation order and every response contains a number, so only real-time order needs checking.
//! A response is never older than one that was returned before the request started. An accepted command creates its own
//! config, which is newer than all configs known when the command was sent. Together with ctrler.refused and
//! ctrler.deterministic, this implies linearizability (Herlihy and Wing, 1990).

use std::collections::BTreeSet;

use eraft_base::types::ConfigNum;

use super::Invariant;
use super::configs::{Answer, Asked, Told};
use crate::diagnosis::Statement;
use crate::statement;

/// The invariant.
#[derive(Default)]
pub struct Linearizable {
    /// Configs that were reported to an operator as the result of a command.
    made: BTreeSet<ConfigNum>,
    judged: u64,
}

impl Invariant for Linearizable {
    fn judged(&self) -> u64 {
        self.judged
    }

    fn told(&mut self, &Answer { asked, told, floor, .. }: &Answer<'_>) -> Result<(), Statement> {
        self.judged += 1;
        match (asked, told) {
            (Asked::Change(_), Told::Made(num)) => {
                // The command that sets the number of shards makes config 0.
                if !self.made.insert(*num) {
                    return Err(statement!(
                        "the controllers report config {num} as the result of two different commands",
                        num
                    ));
                }
                if *num <= floor && floor.0 > 0 {
                    return Err(statement!(
                        "the controllers report config {actual} as the result of a command, although an \
                         operator had seen config {floor} before the command was sent",
                        actual = num,
                        floor
                    ));
                }
            }
            (Asked::Query(number), Told::Config(config, oldest, latest)) => {
                if *latest < floor {
                    return Err(statement!(
                        "the controllers report config {actual} as the latest, although an operator had \
                         seen config {expected} before the query was sent",
                        actual = latest,
                        expected = floor
                    ));
                }
                let num = number.unwrap_or(*latest);
                let found = config.as_ref().map(|config| config.num);
                let is_kept = (*oldest..=*latest).contains(&num);
                if is_kept != found.is_some() || (number.is_none() && found != Some(*latest)) {
                    return Err(statement!(
                        "the controllers answer a query for config {num} with {actual}, although they \
                         report that they keep configs {oldest} to {latest}",
                        num,
                        actual = found
                            .map_or_else(|| "no config".into(), |found| statement!("config {found}", found)),
                        oldest,
                        latest
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
