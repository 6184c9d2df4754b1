//! Adopts configs in a group.
//!
//! Invariants:
//! - configs are adopted one at a time and in order, and a config that contradicts earlier ones is rejected;
//! - a config is skipped only if the controllers have discarded it and the group holds nothing. The controllers discard
//!   a config only when every group that needs configs has reported a later one. A group needs them from the config
//!   that joins it until it reports, at the latest config, that it is not joined and holds nothing (see
//!   [`crate::ctrler`]). The discarded configs therefore assigned no shard to this group. Neither condition is
//!   sufficient alone: a group that holds nothing may get a shard in the next config, and other groups need the data of
//!   a group that holds something. The contents of the config are also checked.

use super::machine::{ShardMachine, ShardReply};
use super::record::{
    Adopted, decode_config, load_adopted, load_config, load_tenures, save_config, save_tenures,
};
use crate::ctrler::Config;
use crate::view::{Batch, View, ViewError};
use eraft_base::mutants::mutate;
use eraft_base::types::ConfigNum;
use eraft_base::types::Position;
use eraft_messages::shardkv as pb;

impl ShardMachine {
    pub(super) fn adopt(
        &self,
        view: &dyn View,
        at: Position,
        adopt: &pb::Adopt,
        batch: &mut Batch,
    ) -> Result<ShardReply, ViewError> {
        let config = match decode_config(&adopt.config) {
            Ok(config) => config,
            Err(detail) => return Ok(ShardReply::Refused(detail)),
        };
        let adopted = load_adopted(view)?;
        if config.num <= adopted.config {
            return Ok(ShardReply::Adopted(adopted.config));
        }
        if mutate!(self.mutants, config.num != adopted.config.next(), ShardkvSkipConfig => false)
            && let Err(detail) = self.may_skip_to(view, &adopted, &config, ConfigNum(adopt.oldest))?
        {
            return Ok(ShardReply::Refused(detail));
        }
        if adopted.shards != 0 && adopted.shards != config.shards.len() {
            let detail = format!(
                "config {} has a different number of shards than this group's current config",
                config.num
            );
            return Ok(ShardReply::Refused(detail));
        }
        let mut changes = Batch::new();
        for (shard, placement) in config.placements() {
            let before = load_tenures(view, shard)?;
            mutate!(self.mutants, (),
                ShardkvUnaffectedBlocked if mutated::is_migrating(&before) =>
                    return Ok(mutated::blocked_by(shard)));
            let mut tenures = before.clone();
            if let Err(detail) = tenures.adopt(shard, self.group, config.num, placement, at.index.0) {
                mutate!(self.mutants, (), ShardkvSkipConfig => continue);
                return Ok(ShardReply::Refused(detail));
            }
            if adopt.until_pulled {
                tenures.serve_until_pulled(&before);
            }
            if adopt.live {
                tenures.serve_while_reachable(&before, self.group, placement);
            }
            tenures.locate(&config);
            save_tenures(shard, &before, &tenures, &mut changes);
        }
        save_config(adopted, &config, &adopt.config, &mut changes);
        *batch = changes;
        Ok(ShardReply::Adopted(config.num))
    }

    /// Returns why `config` must not follow on the adopted one although configs in between are left out, or `Ok` if it
    /// may. `oldest` is the oldest config that the controllers keep.
    fn may_skip_to(
        &self,
        view: &dyn View,
        adopted: &Adopted,
        config: &Config,
        oldest: ConfigNum,
    ) -> Result<Result<(), String>, ViewError> {
        let me = self.group;
        let (from, to) = (adopted.config, config.num);
        let detail = if to > oldest {
            "the controllers still retain the configs in between"
        } else if self.holds(view)? {
            "the group holds shards"
        } else if load_config(view)?.is_some_and(|before| before.groups.contains_key(&me)) {
            "the group is part of its current config"
        } else if config.groups.contains_key(&me) {
            "the group joined in one of the configs in between"
        } else if config.placements().any(|(_, placement)| {
            placement.source.is_some_and(|source| source.group == me && source.epoch > from)
        }) {
            "the group owned a shard in one of the configs in between"
        } else {
            return Ok(Ok(()));
        };
        Ok(Err(format!("cannot skip from config {from} to config {to}, because {detail}")))
    }

    /// Whether the group owns a shard, or keeps data that another group has yet to pull.
    pub(super) fn holds(&self, view: &dyn View) -> Result<bool, ViewError> {
        let mut holds = false;
        self.each_shard(view, |_, tenures| holds |= tenures.holds())?;
        Ok(holds)
    }
}

/// The incorrect code of this file's mutants.
#[cfg(feature = "mutants")]
mod mutated {
    use crate::shardkv::{ShardReply, ShardState, Tenures};
    use eraft_base::types::ShardId;

    pub(super) fn is_migrating(tenures: &Tenures) -> bool {
        tenures.0.values().any(|tenure| tenure.state() != ShardState::Serving)
    }

    /// Rejects a config only because `shard` is still migrating.
    pub(super) fn blocked_by(shard: ShardId) -> ShardReply {
        ShardReply::Refused(format!("shard {shard} is on its way"))
    }
}
