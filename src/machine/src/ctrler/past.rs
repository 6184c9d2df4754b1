//! Distinguishes a new group from one that has lost some or all of its data.
//!
//! A group that holds no data and is not joined in its adopted config may be new. It may also reuse the ID of a group
//! that left, or be a joined group whose disks were all replaced. Only the controllers can distinguish these cases. If
//! it followed the configs like a new group, it would serve shards without their data, as if nothing had ever been
//! written.
//!
//! A group that is joined in its adopted config may have been rolled back: it was restored from an older copy of its
//! disks, or recovered from a lagging member. It then does not know which shards other groups have pulled from it
//! since.

use super::config::Config;
use super::records::{State, load_config, load_progress};
use crate::view::{View, ViewError};
use eraft_base::types::{ConfigNum, GroupId};

/// The controllers' record of a group's history, relative to the config that the group has adopted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Past {
    /// Nothing prevents the group from adopting the next config.
    Clear,
    /// An earlier group with the same ID has left. The configs up to this number refer to that earlier group.
    Left(ConfigNum),
    /// A group with the same ID had adopted this config and held shards, so this group has lost that data or has an
    /// outdated copy.
    Lost(ConfigNum),
}

/// Returns the recorded history of `group`, which has adopted config `after`.
pub(super) fn past_of(
    view: &dyn View,
    state: &State,
    group: GroupId,
    after: ConfigNum,
) -> Result<Past, ViewError> {
    let is_joined = |num| -> Result<bool, ViewError> {
        Ok(load_config(view, state, num)?.is_some_and(|config| config.groups.contains_key(&group)))
    };
    let reached = load_progress(view)?.get(&group).map(|progress| progress.reached);
    if reached.is_some_and(|reached| reached <= after) {
        return Ok(Past::Clear);
    }
    // The record of a group that was joined goes only once it has left, and holds nothing at the latest config.
    if after < state.latest && is_joined(after)? {
        return Ok(Past::Lost(reached.unwrap_or(state.latest)));
    }
    // The record of a group's progress is made by the config that joins it, and holds the number of the config before.
    if let Some(reached) = reached
        && (is_joined(reached)? || !is_joined(reached.next())?)
    {
        return Ok(Past::Lost(reached));
    }
    let not_needed = reached.unwrap_or(state.latest);
    let next = after.next().max(state.oldest);
    let is_meant = |config: &Config| {
        let mut sources = config.shards.iter().filter_map(|placement| placement.source);
        config.groups.contains_key(&group)
            || sources.any(|source| source.group == group && source.epoch > after)
    };
    let is_of_another =
        next <= not_needed && load_config(view, state, next)?.is_some_and(|config| is_meant(&config));
    Ok(if is_of_another { Past::Left(not_needed) } else { Past::Clear })
}
