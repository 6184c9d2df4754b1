//! ctrler.linearizable: the controllers' responses are consistent with a single order of configs.
//!
//! Configs are numbered in creation order and every response contains a number, so only real-time order needs checking.
//! A response is never older than one that was returned before the request started. An accepted command creates its own
//! config, which is newer than all configs known when the command was sent. Together with ctrler.refused and
//! ctrler.deterministic, this implies linearizability (Herlihy and Wing, 1990).

use std::collections::BTreeSet;

use eraft_base::types::ConfigNum;

use super::configs::{Asked, Told};

/// The invariant.
#[derive(Default)]
pub struct Linearizable {
    /// The latest config in any operator's answer.
    told: ConfigNum,
    /// Configs that were reported to an operator as the result of a command.
    made: BTreeSet<ConfigNum>,
    pub(super) judged: u64,
}

impl Linearizable {
    /// The latest config in any operator's answer.
    pub(super) fn told(&self) -> ConfigNum {
        self.told
    }

    /// Checks an answer. `floor` is the value of [`Linearizable::told`] when the request was made.
    pub(super) fn fits(&mut self, asked: &Asked, floor: ConfigNum, told: &Told) -> Result<(), String> {
        self.judged += 1;
        match (asked, told) {
            (Asked::Change(_), Told::Made(num)) => {
                self.told = self.told.max(*num);
                // The command that sets the number of shards makes config 0.
                if !self.made.insert(*num) {
                    return Err(format!("two commands were told to have made config {num}"));
                }
                if *num <= floor && floor.0 > 0 {
                    return Err(format!(
                        "a command made config {num}, and config {floor} was known before it"
                    ));
                }
            }
            (Asked::Query(number), Told::Config(config, oldest, latest)) => {
                self.told = self.told.max(*latest);
                if *latest < floor {
                    return Err(format!(
                        "an answer says that config {latest} is the latest, and config {floor} was known before"
                    ));
                }
                let num = number.unwrap_or(*latest);
                let found = config.as_ref().map(|config| config.num);
                let is_kept = (*oldest..=*latest).contains(&num);
                if is_kept != found.is_some() || (number.is_none() && found != Some(*latest)) {
                    return Err(format!(
                        "a question for config {num} found {found:?}, and {oldest} to {latest} are kept"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
