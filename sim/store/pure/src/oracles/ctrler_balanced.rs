//! ctrler.balanced: every shard is assigned to a joined group, as evenly as pins allow.
//!
//! Source: MIT 6.824 lab 4A ("divide the shards as evenly as possible"), with pins as `eraft_machine::ctrler` says. eRaft gave
//! shards to groups that do not exist (B10).

use std::collections::BTreeMap;

use eraft_base::types::GroupId;

use super::Invariant;
use super::configs::{Made, level_shares};
use crate::diagnosis::Statement;
use crate::diagnosis::configs as words;
use crate::statement;

/// The invariant.
#[derive(Default)]
pub struct Balanced {
    judged: u64,
}

impl Invariant for Balanced {
    fn judged(&self) -> u64 {
        self.judged
    }

    fn made(&mut self, made: &Made<'_>) -> Result<(), Statement> {
        let config = made.config;
        config
            .check()
            .map_err(|why| statement!("creates an invalid config {num}: {why}", num = config.num))?;
        if config.groups.is_empty() {
            return Ok(());
        }
        self.judged += 1;
        let mut shares: BTreeMap<GroupId, usize> = config.groups.keys().map(|group| (*group, 0)).collect();
        for owner in config.shards.iter().filter_map(|placement| placement.owner) {
            *shares.entry(owner).or_default() += 1;
        }
        let mut found: Vec<usize> = shares.values().copied().collect();
        found.sort_unstable();
        let wanted = level_shares(config);
        if found == wanted {
            return Ok(());
        }
        Err(statement!("creates {config}", config = words::unbalanced(config, &wanted)))
    }
}
