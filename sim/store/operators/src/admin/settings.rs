//! The fault `ops.settings`: an operator changes a setting of a running node, to a valid or an invalid value.
//!
//! The oracle admin.settings checks that a replica accepts exactly the valid values. Its drill checks that accepted values
//! take effect immediately and that rejected values have no effect.

use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_node::replica::Tuning;
use eraft_proto::admin::{LogLevelRequest, ProfileRequest, Setting, SettingsRequest};
use eraft_sim_cluster::world::Phase;
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::ADMIN_SETTINGS;
use eraft_sim_pure::statement;
use madsim::time::sleep;

use super::Admin;
use super::drill::Settled;
use super::process::Process;
use super::{CLUSTER_NAME, Order, ensure};

const HEARTBEAT: &str = "heartbeat-ms";
const ELECTION_TIMEOUT: &str = "election-timeout-ms";
const APPLY_FLUSH: &str = "apply-flush-ms";
const LOG_BYTES: &str = "log-bytes-max";

/// The share of the changes that make a group full.
const FULL_SHARE: f64 = 0.4;
/// An election timeout that never fires during a drill.
const LONG_ELECTION_TIMEOUT: &str = "60000-60000";
const LONG_HEARTBEAT_MS: u64 = 30_000;
/// The number of heartbeats over which the drill measures their interval.
const MEASURED_HEARTBEATS: u64 = 10;
/// The drill lowers the limit of the log to this, and expects the log to shrink to twice the size.
const SMALL_LOG_BYTES: u64 = 200;

/// Lists the settings as the admin API reports them.
pub(super) fn list(tuning: &Tuning) -> Vec<Setting> {
    let (low, high) = tuning.election_timeout_ms;
    let values = [
        (HEARTBEAT, tuning.heartbeat_ms.to_string()),
        (ELECTION_TIMEOUT, format!("{low}-{high}")),
        (APPLY_FLUSH, tuning.apply_flush_ms.to_string()),
        (LOG_BYTES, tuning.log_bytes_max.to_string()),
    ];
    let setting = |(name, value): (&str, String)| Setting {
        name: name.to_owned(),
        value: Some(value),
        ..Setting::default()
    };
    values.map(setting).into()
}

/// Returns `tuning` with one setting changed, or `None` if the name or the value cannot be parsed.
pub(super) fn changed(mut tuning: Tuning, name: &str, value: &str) -> Option<Tuning> {
    match name {
        HEARTBEAT => tuning.heartbeat_ms = value.parse().ok()?,
        ELECTION_TIMEOUT => {
            let (low, high) = value.split_once('-')?;
            tuning.election_timeout_ms = (low.parse().ok()?, high.parse().ok()?);
        }
        APPLY_FLUSH => tuning.apply_flush_ms = value.parse().ok()?,
        LOG_BYTES => tuning.log_bytes_max = value.parse().ok()?,
        _ => return None,
    }
    Some(tuning)
}

/// Checks a replica's answer to `tuning` against the rules in docs/reference/SETTINGS.md.
fn check_answer(id: NodeId, tuning: &Tuning, is_accepted: bool) -> Result<(), Statement> {
    let (low, high) = tuning.election_timeout_ms;
    let is_valid = low <= high && (1..=low / 2).contains(&tuning.heartbeat_ms);
    ensure(is_valid == is_accepted, || {
        let verdict = if is_accepted { "accepted the invalid" } else { "rejected the valid" };
        statement!(
            "{id} {verdict} settings {HEARTBEAT}={heartbeat_ms} and {ELECTION_TIMEOUT}={low}-{high}",
            id,
            heartbeat_ms = tuning.heartbeat_ms
        )
    })
}

impl Admin {
    /// Changes one setting, and restores all settings after the order's duration.
    pub(super) async fn change_settings(self: Arc<Self>, mut order: Order) -> bool {
        let Some(process) = self.process(order.node) else { return false };
        if self.world.plan.steps.is_empty() && order.draw.chance(FULL_SHARE) {
            self.fill_group(order).await;
            return true;
        }
        let (Tuning { heartbeat_ms, election_timeout_ms: (low, high), .. }, draw) =
            (*process.tuning.lock(), &mut order.draw);
        let mut one_of = |values: &[u64]| draw.pick(values).copied().unwrap_or_default();
        let (name, value) = match one_of(&[0, 0, 1, 1, 2, 3]) {
            0 => {
                (HEARTBEAT, one_of(&[0, heartbeat_ms.div_ceil(2).max(10), low / 2, low / 2 + 1]).to_string())
            }
            1 => {
                let low = one_of(&[2 * heartbeat_ms - 1, 2 * heartbeat_ms, low, high]);
                (ELECTION_TIMEOUT, format!("{low}-{}", one_of(&[low - 1, low, 2 * low])))
            }
            2 => (APPLY_FLUSH, one_of(&[1, 20, 2_000]).to_string()),
            _ => (LOG_BYTES, one_of(&[500, 4_000, 1 << 26]).to_string()),
        };
        let is_answered = self.set(order.node, name, &value).await.is_ok();
        self.sleep_during_faults(order.duration).await;
        self.reset_settings(&process).await;
        is_answered
    }

    /// Raises the disk reserve of a whole group for the order's duration, so that it accepts only deletes, as at its quota.
    async fn fill_group(&self, order: Order) {
        let nodes = self.world.nodes_of(Place::of(order.node));
        let fault = self
            .world
            .watcher
            .inject(&places::name(order.node), "and its whole group are at their disk reserve");
        self.world.watcher.set_low_on_space(true);
        nodes.iter().for_each(|id| _ = self.world.tell_of_room(*id, true));
        self.sleep_during_faults(order.duration).await;
        nodes.iter().for_each(|id| _ = self.world.tell_of_room(*id, false));
        fault.end();
        // A leader learns this from its followers, which faults can delay.
        self.world.phases.reached(Phase::Final).await;
        self.world.watcher.set_low_on_space(false);
    }

    /// Applies `change` to the settings of a process, and checks the replica's answer.
    pub(super) async fn tune(
        self: &Arc<Self>,
        process: &Arc<Process>,
        change: impl FnOnce(Tuning) -> Option<Tuning>,
    ) -> Result<(), String> {
        let _changing = process.changing.lock().await;
        let current = *process.tuning.lock();
        let tuning = change(current).ok_or("unknown setting or malformed value")?;
        self.world.watcher.allow_log_limit(process.id, tuning.log_bytes_max);
        let replica = self.any_replica(process.id).filter(|_| self.is_running(process));
        let setting = replica.ok_or("the node is not running")?.set_tuning(tuning);
        let result = self.world.while_powered(process.id, setting).await.ok_or("the node has lost power")?;
        if result.is_ok() {
            *process.tuning.lock() = tuning;
        }
        // A replica that has stopped or is fenced rejects every change.
        let serves = self.world.status(process.id).await.is_some_and(|status| status.fenced_by.is_none());
        if result.is_ok() || serves && self.is_running(process) {
            self.world.verify(ADMIN_SETTINGS, check_answer(process.id, &tuning, result.is_ok()).err());
        }
        result
    }

    async fn reset_settings(self: &Arc<Self>, process: &Arc<Process>) {
        let _ = self.tune(process, |_| Some(process.initial)).await;
    }

    /// Changes a setting through the admin API. Returns whether the node accepted it, and whether it now reports it.
    async fn set(&self, id: NodeId, name: &str, value: &str) -> Result<(bool, bool), Statement> {
        let request = SettingsRequest {
            cluster_id: CLUSTER_NAME.to_owned(),
            name: name.to_owned(),
            value: value.to_owned(),
        };
        let reply = self.call(id, |mut node| async move { node.settings(request).await }).await;
        let reply = reply.map_err(|status| {
            statement!("the request to change {name} on {id} failed: {why}", id, why = status.message())
        })?;
        let answer = if reply.refused.is_empty() { "accepts" } else { "rejects" };
        self.world.watcher.remark(&places::name(id), format_args!("{answer} the setting {name}={value}"));
        let is_reported = |setting: &Setting| setting.name == name && setting.value.as_deref() == Some(value);
        Ok((reply.refused.is_empty(), reply.settings.iter().any(is_reported)))
    }

    async fn expect_set(&self, id: NodeId, name: &str, value: &str, is_valid: bool) -> Result<(), Statement> {
        let (is_accepted, is_reported) = self.set(id, name, value).await?;
        ensure(is_accepted == is_valid && is_reported == is_valid, || {
            let verdict = if is_accepted { "accepted" } else { "rejected" };
            let validity = if is_valid { "valid" } else { "invalid" };
            let report = if is_reported { "reports" } else { "does not report" };
            statement!(
                "{id} {verdict} the {validity} setting {name}={value}, and {report} that value afterwards",
                id
            )
        })
    }

    pub(super) async fn settings_drill(self: &Arc<Self>, group: &Settled) -> Result<(), Statement> {
        let result = self.exercise_timers(group).await;
        for process in group.members().into_iter().filter_map(|id| self.process(id)) {
            self.reset_settings(&process).await;
        }
        result?;
        self.exercise_diagnostics(group.leader).await?;
        self.exercise_log_limit(group).await
    }

    async fn exercise_timers(&self, group: &Settled) -> Result<(), Statement> {
        let (leader, journal) = (group.leader, &self.journal);
        for id in group.members() {
            self.expect_set(id, ELECTION_TIMEOUT, LONG_ELECTION_TIMEOUT, true).await?;
        }
        let timeouts = || group.members().iter().map(|id| journal.counts(*id).election_timeouts).sum::<u64>();
        let before = timeouts();
        self.expect_set(leader, HEARTBEAT, &LONG_HEARTBEAT_MS.to_string(), true).await?;
        sleep(self.election_timeout_max()).await;
        ensure(timeouts() == before, || {
            statement!(
                "an election timer fired on one of {members}, although {ELECTION_TIMEOUT} is \
                 {LONG_ELECTION_TIMEOUT}",
                members = group.members()
            )
        })?;

        // The timer of the long interval is still running, and must not delay the first heartbeat.
        let interval_ms = self.world.plan.configuration.cluster.heartbeat_ms.max(10) + 7;
        self.expect_set(leader, HEARTBEAT, &interval_ms.to_string(), true).await?;
        self.expect_set(leader, HEARTBEAT, &(LONG_HEARTBEAT_MS + 1).to_string(), false).await?;
        let before = journal.counts(leader).heartbeat_timeouts;
        let period = Duration::from_millis(MEASURED_HEARTBEATS * interval_ms);
        sleep(period).await;
        let beats = journal.counts(leader).heartbeat_timeouts - before;
        ensure(beats.abs_diff(MEASURED_HEARTBEATS) <= 2, || {
            statement!(
                "{leader} sent {actual} heartbeats in {time} instead of {expected}, although {HEARTBEAT} \
                 is {interval_ms}",
                leader,
                actual = beats,
                time = wording::ms(period),
                expected = MEASURED_HEARTBEATS
            )
        })
    }

    /// Lowers the limit of a follower's log, which must then be compacted at the next flush.
    async fn exercise_log_limit(self: &Arc<Self>, group: &Settled) -> Result<(), Statement> {
        let id = group.followers[0];
        self.expect_set(id, LOG_BYTES, &SMALL_LOG_BYTES.to_string(), true).await?;
        self.expect_set(id, APPLY_FLUSH, "1", true).await?;
        let log_bytes = || self.journal.latest(id).log_bytes;
        let flush = Duration::from_millis(self.world.plan.configuration.cluster.apply_flush_ms);
        let mut is_compacted = false;
        // The flush needs a new entry, and a request that joins a periodic comparison appends none.
        for _ in 0..2 {
            self.request_comparison(group.leader).await;
            let within = flush + self.election_timeout_max();
            is_compacted = self.eventually(within, || log_bytes() <= 2 * SMALL_LOG_BYTES).await;
            if is_compacted {
                break;
            }
        }
        if let Some(process) = self.process(id) {
            self.reset_settings(&process).await;
        }
        ensure(is_compacted, || {
            statement!(
                "the log of {id} has {actual} bytes, although {LOG_BYTES} is {expected}",
                id,
                actual = log_bytes(),
                expected = SMALL_LOG_BYTES
            )
        })
    }

    /// Sets a temporary log filter, reads it and reverts it, and requests a profile.
    async fn exercise_diagnostics(&self, id: NodeId) -> Result<(), Statement> {
        let debug = "raft=debug";
        for (filter, revert, expected) in
            [(debug, false, (debug, 500)), ("", false, (debug, 500)), ("", true, ("", 0))]
        {
            let request =
                LogLevelRequest { filter: filter.to_owned(), for_ms: 500, revert, ..Default::default() };
            let reply = self.call(id, |mut node| async move { node.log_level(request).await }).await;
            let reply = reply.map_err(|status| {
                statement!("the request for the log level of {id} failed: {why}", id, why = status.message())
            })?;
            ensure((&reply.filter[..], reply.left_ms) == expected, || {
                let shown = |(filter, ms): (&str, u64)| format!("`{filter}` for {ms} ms");
                statement!(
                    "{id} reports the log filter {actual} instead of {expected}",
                    id,
                    actual = shown((&reply.filter, reply.left_ms)),
                    expected = shown(expected)
                )
            })?;
        }
        let reply =
            self.call(id, |mut node| async move { node.profile(ProfileRequest::default()).await }).await;
        ensure(reply.is_ok_and(|reply| !reply.refused.is_empty()), || {
            statement!("{id} does not say why it cannot record a profile", id)
        })
    }
}

#[cfg(test)]
mod tests {
    use eraft_node::replica::Options;

    use super::*;

    #[test]
    fn check_answer_requires_acceptance_of_exactly_the_valid_settings() {
        for (name, value, is_valid) in [
            (HEARTBEAT, "150", true),
            (HEARTBEAT, "151", false),
            (HEARTBEAT, "0", false),
            (ELECTION_TIMEOUT, "100-100", true),
            (ELECTION_TIMEOUT, "200-199", false),
        ] {
            let tuning = changed(Options::default().tuning(), name, value).unwrap();
            assert_eq!(check_answer(NodeId(1), &tuning, is_valid), Ok(()), "{name}={value}");
            assert!(check_answer(NodeId(1), &tuning, !is_valid).is_err(), "{name}={value}");
        }
    }
}
