//! Follows the controllers' configs: adopts each in order as soon as it is available, and reports progress to the
//! controllers.
//!
//! The group long-polls any controller for its next config. A lagging or partitioned controller may not have it, so the
//! group also sends a periodic linearizable query. Neither appends to a log. A config that the controllers no longer
//! retain did not affect the group, as [`eraft_machine::ctrler`] explains, so the group skips to the oldest retained
//! config. [`Follower`] makes all of these decisions.

use std::time::Duration;

use super::Worker;
use super::concerns::{Concerns, TOLD_AFTER, TOLD_AFTER_FAILURES, Topic};
use super::registration::Checked;
use crate::replica::Decision;
use eraft_base::errors::ErrorCode;
use eraft_base::limits::Limit;
use eraft_base::types::ConfigNum;
use eraft_client::internal::*;
use eraft_client::{Found, Which};
use eraft_env::buggify::Point;
use eraft_env::park;
use eraft_machine::ctrler::{CtrlerAnswer, CtrlerQuery, Past};
use eraft_machine::shardkv::{Follow, Follower, ShardAnswer, ShardQuery, ShardReply, receiving_since};
use eraft_proto::ctrler::Report;
use eraft_proto::shardkv as pb;
use eraft_proto::shardkv::command;

/// The most queries in a row that one answer may lead to.
const QUESTIONS_MAX: usize = 3;

/// A group that has many configs to catch up with reports its progress after this many.
const REPORT_EVERY_CONFIGS: u64 = 16;

/// When the simulator delays a group on purpose, the group pauses as long as after this many failures.
const LATE_AS_AFTER_FAILURES: u32 = 4;

/// The progress that was last reported to the controllers.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Reported {
    reached: ConfigNum,
    holds: bool,
}

impl Worker {
    /// Follows the configs. Never returns.
    pub(super) async fn follow_configs(&self) {
        let clock = &self.surroundings.clock;
        let poll = Duration::from_millis(self.options.config_poll_ms);
        let (mut reported, mut checked) = (None, None);
        let mut polled = clock.now();
        let mut failures = 0;
        let mut failures_told = 0;
        let mut answered = polled;
        loop {
            let is_due = clock.now().since(polled) >= poll;
            if is_due {
                polled = clock.now();
            }
            if self.surroundings.buggify.forces(Point::LateConfig) {
                clock.sleep(self.pause(LATE_AS_AFTER_FAILURES)).await;
            }
            match self.follow(is_due, &mut reported, &mut checked).await {
                Ok(()) => {
                    failures = 0;
                    // Only what a majority of the controllers says shows that all is well.
                    if is_due {
                        failures_told = 0;
                        answered = clock.now();
                        self.tell(|topic| *topic == Topic::Configs, Concerns::new());
                    }
                }
                Err(reason) => {
                    failures += 1;
                    failures_told += 1;
                    if failures_told >= TOLD_AFTER_FAILURES
                        || clock.now().since(answered) >= poll + TOLD_AFTER
                    {
                        self.tell_of_configs(&reason);
                    }
                    clock.sleep(self.pause(failures)).await;
                }
            }
        }
    }

    /// Waits until the applied state is readable and has adopted at least `config`.
    pub(super) async fn follower_from(&self, config: ConfigNum) -> Follower {
        loop {
            match self.follower().await {
                Ok(follower) if follower.adopted() >= config => return follower,
                _ => self.surroundings.clock.sleep(Duration::from_millis(self.options.look_ms.0)).await,
            }
        }
    }

    /// Tells operators why the group does not follow the configs.
    fn tell_of_configs(&self, reason: &str) {
        let cause = match ErrorCode::from_message(reason) {
            Some(ErrorCode::WrongCluster) => {
                "--ctrlers names another cluster, or the controllers have lost their data: "
            }
            _ => "",
        };
        let words =
            format!("group {} cannot apply the controllers' next config: {cause}{reason}", self.group);
        self.tell(|topic| *topic == Topic::Configs, [(Topic::Configs, words)].into());
    }

    /// Tells operators that the group has followed the configs up to `reached` once, and has forgotten it.
    fn tell_of_older_data(&self, reached: ConfigNum) {
        let words = format!(
            "group {} had reached config {reached}, but its data is older: it was restored from an older copy \
             or recovered from a lagging member. Later writes to its shards are lost, except in shards that \
             it had already handed over. This notice ends with the next change of leader",
            self.group
        );
        self.tell(|topic| *topic == Topic::Older, [(Topic::Older, words)].into());
    }

    /// Waits for the next config for a while, and adopts it if it comes. Asks for it linearizably if that `is_due`.
    async fn follow(
        &self,
        is_due: bool,
        reported: &mut Option<Reported>,
        checked: &mut Option<Checked>,
    ) -> Result<(), String> {
        if is_due || checked.is_none() {
            *checked = Some(self.register().await?);
        }
        let follower = self.follower().await?;
        if checked.as_ref().is_some_and(|checked| checked.latest <= follower.adopted()) {
            self.handle.set_replaying(false);
        }
        let mut progress = Reported { reached: follower.adopted(), holds: follower.holds };
        let next = self
            .ctrlers
            .next_config(follower.adopted(), (self.group, self.handle.identities()), !is_due)
            .await;
        let (mut found, past) = next.into_result()?;
        // A new config may have joined this group, or changed its addresses.
        if checked.as_ref().is_none_or(|checked| checked.latest < found.latest) {
            *checked = Some(self.register().await?);
        }
        let conflict = checked.as_ref().and_then(|checked| checked.conflict.clone());
        if is_due {
            let checked =
                follower.check_latest(found.latest).and_then(|()| self.check_handovers(found.latest));
            checked.inspect_err(|why| self.tell_of_configs(why))?;
        }
        if past != Past::Clear && !self.is_up_to_date(progress).await {
            return Err("this node has not yet applied all of its group's committed entries".to_owned());
        }
        for _ in 0..QUESTIONS_MAX {
            let Found { config, latest, oldest } = found.clone();
            let next = follower.next(past, &CtrlerAnswer::Config { config, latest, oldest });
            let which = match next.inspect_err(|why| self.tell_of_configs(why))? {
                Follow::Ask(CtrlerQuery::Num(num)) => Which::Num(num),
                Follow::Ask(CtrlerQuery::After(num)) => Which::After(num),
                Follow::Adopt(adopt) => {
                    if let Some(reached) = follower.was_further(past).filter(|_| !self.data_lost) {
                        self.tell_of_older_data(reached);
                    }
                    // Another group is recorded under this number. This one must not begin to serve shards, and no new
                    // owner will pull the shards that it loses.
                    if let Some(conflict) = conflict.as_ref().filter(|_| follower.is_stranger()) {
                        return Err(conflict.clone());
                    }
                    let is_replay = follower.adopted() < self.handed_over_in();
                    let until_pulled =
                        conflict.is_none() && !is_replay && follower.may_serve_until_pulled(past);
                    park!(self.surroundings.buggify, ParkConfigFetched);
                    self.adopt(adopt, until_pulled).await?;
                    self.nudge.notify_one();
                    let follower = self.follower().await?;
                    progress = Reported { reached: follower.adopted(), holds: follower.holds };
                    break;
                }
                Follow::Ask(_) | Follow::Wait => break,
            };
            found = self.ctrlers.query_as(self.handle.identities(), which).await.into_result()?;
        }
        let latest = found.latest;
        let told = reported.map_or(ConfigNum(0), |reported| reported.reached);
        let is_far = progress.reached.0 >= told.0 + Limit::ConfigsPerReport.of(REPORT_EVERY_CONFIGS);
        if conflict.is_none() && *reported != Some(progress) && (progress.reached >= latest || is_far) {
            // The end of a handover needs no report of its own, because only further configs make the controllers discard any.
            let receiving = self.handle.inspect(receiving_since).await.ok_or("the replica has stopped")?;
            let report = Report {
                group: self.group.0,
                reached: progress.reached.0,
                holds: progress.holds,
                sender: Some(self.handle.identities()),
                receiving_since: receiving.unwrap_or_default().0,
                ..Report::default()
            };
            self.ctrlers.send_report(report).await.into_result()?;
            *reported = Some(progress);
        }
        Ok(())
    }

    /// Fails if the group waits for a config after the controllers' `latest`.
    fn check_handovers(&self, latest: ConfigNum) -> Result<(), String> {
        match self.handed_over_in() {
            config if config > latest => Err(format!(
                "the controllers' latest shard config is {latest}, but another group serves this group's shards by config {config}, so \
                 this group serves no keys: the controllers have lost their data"
            )),
            _ => Ok(()),
        }
    }

    pub(super) async fn follower(&self) -> Result<Follower, String> {
        match self.look(ShardQuery::Following).await? {
            ShardAnswer::Following { config, holds } => {
                Ok(Follower { me: self.group, config, holds, data_lost: self.data_lost })
            }
            other => Err(format!("unexpected response type: {other:?}")),
        }
    }

    /// Whether the group's progress is `progress`, and not only as far as this node has applied the log.
    async fn is_up_to_date(&self, progress: Reported) -> bool {
        let deadline = self.surroundings.clock.now().after(self.call_timeout());
        let Decision::Done(ShardAnswer::Standing { config, holds }, _) =
            self.handle.query(ShardQuery::Standing, false, deadline).await
        else {
            return false;
        };
        progress == Reported { reached: config, holds }
    }

    async fn adopt(&self, adopt: pb::Adopt, until_pulled: bool) -> Result<(), String> {
        self.learn_handovers().await?;
        let until_pulled = until_pulled && !self.surroundings.buggify.forces(Point::OldMember);
        let live = until_pulled && self.live.is_allowed(&self.surroundings);
        let adopt = pb::Adopt { until_pulled, live, ..adopt };
        match self.propose(command::Operation::Adopt(adopt)).await? {
            ShardReply::Adopted(_) => Ok(()),
            other => Err(format!("unexpected response type: {other:?}")),
        }
    }
}
