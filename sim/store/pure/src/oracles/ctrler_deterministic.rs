//! ctrler.deterministic: all controllers compute and return the same configs.
//!
//! Source: state machine replication (Schneider 1990). eRaft's controllers returned different configs for the same
//! query after a restart (B2), and assigned shards in hash map order (B32).

use eraft_machine::ctrler::{Config, SHARDS_DEFAULT};

use super::Invariant;
use super::configs::{Answer, Asked, Computed, Told};
use crate::diagnosis::Statement;
use crate::diagnosis::configs as words;
use crate::statement;

/// The invariant.
#[derive(Default)]
pub struct Deterministic {
    judged: u64,
}

impl Invariant for Deterministic {
    fn judged(&self) -> u64 {
        self.judged
    }

    fn computed(&mut self, &Computed { node, config, kept }: &Computed<'_>) -> Result<(), Statement> {
        let Some(known) = kept.get(&config.num) else { return Ok(()) };
        self.judged += 1;
        if known == config {
            return Ok(());
        }
        Err(statement!(
            "{node} computes a config {num} that differs from another controller's for the same command: it {difference}",
            node,
            num = config.num,
            difference = words::difference(config, known)
        ))
    }

    fn told(&mut self, &Answer { asked, told, kept, .. }: &Answer<'_>) -> Result<(), Statement> {
        let (Asked::Query(number), Told::Config(Some(config), ..)) = (asked, told) else { return Ok(()) };
        self.judged += 1;
        if let Some(number) = number
            && *number != config.num
        {
            return Err(statement!(
                "the controllers answer a query for config {expected} with config {actual}",
                expected = number,
                actual = config.num
            ));
        }
        // The answer may come from a controller that has applied no command yet. The number of shards is chosen by the
        // first command.
        if *config == Config::empty(SHARDS_DEFAULT) {
            return Ok(());
        }
        match kept.get(&config.num) {
            Some(known) if known != config => Err(statement!(
                "the controllers return a config {num} that differs from the one that they created: it {difference}",
                num = config.num,
                difference = words::difference(config, known)
            )),
            // Config 0 is empty, and exists before the first command.
            None if config.num.0 > 0 => Err(statement!(
                "the controllers return config {num}, which none of them has created",
                num = config.num
            )),
            _ => Ok(()),
        }
    }
}
