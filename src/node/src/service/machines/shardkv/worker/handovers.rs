//! Keeps a group that was restored from disk snapshots from serving a shard whose handover has ended since.
//!
//! The new owner has the controllers record the end of each handover. Every node reads the records after its start, and feeds the
//! [`HandoverGate`](eraft_machine::shardkv::HandoverGate) that admits its requests.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join, join_all};

use super::concerns::Topic;
use super::moves::Pull;
use super::restart::LOGGED_AFTER;
use super::{Failed, Worker};
use crate::replica::Decision;
use eraft_base::mutants::mutate;
use eraft_base::types::{ConfigNum, ShardId, Term};
use eraft_client::Which;
use eraft_client::internal::*;
use eraft_env::timers::Moment;
use eraft_machine::shardkv::{ShardQuery, leaving_copies};
use eraft_proto::ctrler::{Handover, Report};
use eraft_proto::shardkv as pb;
use eraft_proto::shardkv::command;

/// The controllers normally answer within this time. The other groups are asked only after it.
const GROUPS_ASKED_AFTER: Duration = Duration::from_secs(1);

impl Worker {
    /// Has the controllers record the end of the handover of `pull`, if that is still due. Returns whether it was.
    pub(super) async fn record_handover(&self, pull: &Pull<'_>) -> Result<bool, Failed> {
        mutate!(self.handle.mutants(), (), FencingHandoverUnrecorded => return Ok(false));
        if !pull.is_recordable || pull.is_recorded.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let handover = Some(Handover { shard: pull.shard.0, epoch: pull.handover.by.epoch.0 });
        let sender = Some(self.handle.identities());
        let report = Report { group: self.group.0, holds: true, sender, handover, ..Report::default() };
        let sent = self.ctrlers.send_report(report).await.into_result();
        sent.map_err(|reason| format!("the controllers cannot record the handover: {reason}"))?;
        pull.is_recorded.store(true, Ordering::Relaxed);
        Ok(true)
    }

    /// Reads the controllers' records, unless this process has them. A leader needs them before it proposes an entry that can make a
    /// shard `Leaving`, because the gate sees that entry's effect only after a delay. A group that has adopted a config is thus
    /// confirmed.
    pub(super) async fn learn_handovers(&self) -> Result<(), String> {
        if self.handle.with_gate(|gate| gate.is_checked()) { Ok(()) } else { self.ask_ctrlers().await }
    }

    /// Keeps the gate up to date, until it is open.
    pub(super) async fn maintain_handover_gate(&self) {
        join(self.observe_applied_state(), self.ask_groups_for_configs()).await;
    }

    /// Tells the gate the configs of the other groups, unless the controllers answer.
    async fn ask_groups_for_configs(&self) {
        let is_checked = || self.handle.with_gate(|gate| gate.is_checked());
        self.surroundings.clock.sleep(GROUPS_ASKED_AFTER).await;
        if is_checked() {
            return;
        }
        let Some(own) = self.follower_from(ConfigNum(0)).await.config else { return };
        let note = |config| self.handle.update_gate(|gate| gate.note_config(config));
        let others = own.groups.iter().filter(|(group, _)| **group != self.group);
        join_all(others.map(|(group, addresses)| {
            self.until_answered(move || async move {
                if is_checked() {
                    return Ok(());
                }
                let client = self.sources.connect(self.origin(), *group, addresses);
                // Any member can show a config, but only a leader can rule out a later one.
                client.adopted_config().await.into_iter().for_each(note);
                client
                    .query(Which::Latest)
                    .await
                    .into_result()
                    .map(|found| found.config.into_iter().for_each(note))
            })
        }))
        .await;
    }

    async fn observe_applied_state(&self) {
        let clock = &self.surroundings.clock;
        let (look_min, look_max) = self.options.look_ms;
        let started = clock.now();
        loop {
            let mut applied = std::pin::pin!(self.handle.applied());
            applied.as_mut().enable();
            let current_in = self.catch_up_as_leader().await;
            if let (Some(()), Some(term)) = (self.handle.refresh_gate().await, current_in) {
                self.handle.update_gate(|gate| gate.set_current_in(term));
            }
            self.tell_of_waiting_shards(started);
            if self.handle.with_gate(|gate| gate.is_open()) {
                return;
            }
            if self.handle.leadership().term().is_some() {
                // The next round repeats what has failed.
                let _ = self.freeze_handed_over().await;
            }
            clock.sleep(Duration::from_millis(look_min)).await;
            clock.timeout(Duration::from_millis(look_max), applied).await;
        }
    }

    /// If the gate needs that, waits until this leader has applied the entries of earlier terms. Returns its term then.
    async fn catch_up_as_leader(&self) -> Option<Term> {
        let term = self.handle.leadership().term()?;
        if !self.handle.with_gate(|gate| gate.may_lack_handovers(Some(term))) {
            return None;
        }
        let deadline = self.surroundings.clock.now().after(self.call_timeout());
        matches!(self.handle.query(ShardQuery::Standing, false, deadline).await, Decision::Done(..))
            .then_some(term)
    }

    /// Freezes the copies whose handovers were recorded before this process started. If one of those has not ended after all, its next
    /// owner finishes it from the frozen copy.
    async fn freeze_handed_over(&self) -> Result<(), Failed> {
        for pb::Confirm { shard, epoch, by } in self.handle.inspect(leaving_copies).await.unwrap_or_default()
        {
            if self.handle.with_gate(|gate| gate.is_handed_over(ShardId(shard), ConfigNum(epoch))) {
                self.propose(command::Operation::Freeze(pb::Freeze { shard, epoch, by })).await?;
                tracing::info!(
                    target: "eraft::node", node = %self.node, shard, owner = by.unwrap_or_default().group,
                    "froze the copy of a shard, because the controllers record the end of its handover"
                );
            }
        }
        Ok(())
    }

    fn tell_of_waiting_shards(&self, started: Moment) {
        let (is_checked, waiting) =
            self.handle.with_gate(|gate| (gate.is_checked(), gate.withheld(self.handle.mutants())));
        let is_overdue = !is_checked
            && !waiting.is_empty()
            && self.handle.shard_wait().is_none()
            && self.surroundings.clock.now().since(started) >= LOGGED_AFTER;
        let notice = is_overdue.then(|| {
            let shards: Vec<String> = waiting.iter().map(ShardId::to_string).collect();
            let words = format!(
                "group {} does not serve the shards that it is handing over ({}), because this node has restarted and the \
                 controllers have not told it whether the handovers have ended; make the controllers reachable",
                self.group,
                shards.join(", ")
            );
            (Topic::Handovers, words)
        });
        self.tell(|topic| *topic == Topic::Handovers, notice.into_iter().collect());
    }
}
