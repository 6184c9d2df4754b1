//! Keeps the [`HandoverGate`](eraft_machine::shardkv::HandoverGate) of a shard node in step with its applied config, and with the
//! configs that confirmed members announce.
//!
//! Both happen in the event loop, so a member that has caught up with a confirmed leader is confirmed, and a failover waits for no poll.

use std::sync::Arc;

use super::applier::Applier;
use crate::replica::condition::Condition;
use eraft_base::types::{ConfigNum, Index};
use eraft_machine::view::ViewError;
use eraft_raft::Raft;

pub(super) struct ShardConfig {
    condition: Arc<Condition>,
    /// The applied index of the state that the gate has last seen.
    seen: Option<Index>,
    /// The latest config that a member has announced.
    announced: Option<ConfigNum>,
}

impl ShardConfig {
    pub fn new(condition: Arc<Condition>) -> Self {
        Self { condition, seen: None, announced: None }
    }

    /// Records the `config` that a member announces with each batch of messages once it is confirmed.
    pub fn hear(&mut self, config: Option<u64>, raft: &Raft) {
        if let Some(config) = config.map(ConfigNum).filter(|config| Some(*config) > self.announced) {
            self.announced = Some(config);
            self.condition.update_gate(|gate| gate.confirmation.hear(config, raft.config().mutants));
        }
    }

    /// Stops confirming other members for the rest of this process, even if a restored majority overwrites the removal.
    pub fn note_removal(&self) {
        if self.condition.follows_ctrlers() {
            self.condition.update_gate(|gate| gate.was_removed = true);
        }
    }

    /// Shows the applied state to the gate if its config has changed.
    pub fn watch(&mut self, applier: &Applier, raft: &Raft) -> Result<(), ViewError> {
        let applied = (!raft.lacks_state()).then(|| applier.applied().index);
        if std::mem::replace(&mut self.seen, applied) == applied || applied.is_none() {
            return Ok(());
        }
        if self.condition.follows_ctrlers() && self.condition.gate().has_other_config(applier.state())? {
            self.condition.update_gate(|gate| gate.observe(applier.state()))?;
        }
        Ok(())
    }
}
