//! The controllers' record of the commands that may still stop a standby group.
//!
//! A scaler records a stop before it runs the stop command, and again after that command exits. In between, a join or a rollback
//! must not add the group. The scaler's own join may, because its start command has a newer generation than these stops.

use prost::Message as _;

use super::config::Config;
use super::records::damaged;
use crate::view::{Batch, View, ViewError};
use eraft_base::types::GroupId;
use eraft_messages::ctrler::{self as pb, StopPhase};

/// The number of pending stops that are kept for one group. Only commands that never exit accumulate.
const STOPS_MAX: usize = 16;

fn key(group: GroupId) -> Vec<u8> {
    [b"p/", &group.0.to_be_bytes()[..]].concat()
}

fn load(view: &dyn View, group: GroupId) -> Result<Vec<pb::Stop>, ViewError> {
    let key = key(group);
    let record = view.get(&key)?.unwrap_or_default();
    Ok(pb::Stops::decode(&record[..]).map_err(|error| damaged(&key, &error.to_string()))?.stops)
}

/// Applies `stop`, or returns why it is refused.
pub(super) fn record(
    view: &dyn View,
    latest: &Config,
    stop: pb::Stop,
    batch: &mut Batch,
) -> Result<Result<(), String>, ViewError> {
    let group = GroupId(stop.group);
    let mut stops = load(view, group)?;
    match stop.phase() {
        StopPhase::Pending if stop.config != latest.num.0 => {
            let (planned, latest) = (stop.config, latest.num);
            return Ok(Err(format!("the stop was planned for config {planned}, but the latest is {latest}")));
        }
        StopPhase::Pending if latest.groups.contains_key(&group) => {
            return Ok(Err(format!("group {group} has joined, so it must not be stopped")));
        }
        StopPhase::Pending => {
            stops.drain(..stops.len().saturating_sub(STOPS_MAX - 1));
            stops.push(stop);
        }
        StopPhase::Succeeded => stops.retain(|other| other.id != stop.id && other.config >= stop.config),
        StopPhase::Failed => stops.retain(|other| other.id != stop.id),
        StopPhase::Overridden => stops.clear(),
    }
    match stops.is_empty() {
        true => batch.delete(key(group)),
        false => batch.put(key(group), pb::Stops { stops }.encode_to_vec()),
    }
    Ok(Ok(()))
}

/// Checks the groups that `next` adds to `latest`. If a start command has fenced their stops, forgets those. Otherwise
/// returns the refusal for the first group that has one.
pub(super) fn admit(
    view: &dyn View,
    latest: &Config,
    next: &Config,
    is_fenced: bool,
    batch: &mut Batch,
) -> Result<Result<(), String>, ViewError> {
    for group in next.groups.keys().filter(|group| !latest.groups.contains_key(group)) {
        if load(view, *group)?.is_empty() {
            continue;
        }
        if !is_fenced {
            return Ok(Err(format!(
                "the autoscaler's stop command for group {group} has not finished, and would take the group offline after \
                 the join; try again when it has. If it timed out or its autoscaler has exited, make sure that it can no \
                 longer take effect, and pass --ignore-pending-stop"
            )));
        }
        batch.delete(key(*group));
    }
    Ok(Ok(()))
}
