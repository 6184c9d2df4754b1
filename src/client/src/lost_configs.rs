//! Keeps controllers that have lost their latest configs from giving one of those numbers to a different config.
//!
//! A group that has adopted the lost config would never adopt the new one, so a shard could get two owners or none.

use futures_util::future::join_all;

use crate::{Client, ClientOptions, Outcome, Refused, Which, named_members};
use eraft_base::types::{ConfigNum, GroupId};
use eraft_machine::ctrler::{Change, Config, Placement, parse_change};
use eraft_proto::ctrler as pb;
use eraft_proto::raft::Identities;

/// A group that is down must not block a change, which may be its repair.
const GROUP_DEADLINE_MS: u64 = 1_000;

impl Client {
    /// As [`Client::change`]. If a group has a config that the controllers lack, only a repetition of the lost changes is allowed.
    #[doc(hidden)]
    pub async fn change_after_asking_groups(&self, change: pb::change::Change) -> Outcome<ConfigNum> {
        let latest = match self.query(Which::Latest).await {
            Outcome::Refused(refused) if refused.unavailable => return Outcome::Refused(refused),
            other => other.into_result().ok().and_then(|found| found.config),
        };
        if let Some(latest) = latest
            && let Some(next) = self.preview(&latest, &change).await
            && let Some((group, adopted)) = self.furthest_group(&latest).await
            && adopted.num > latest.num
            && !may_lead_to(&next, &adopted)
            // Another operator may have made that config meanwhile.
            && self.query(Which::Latest).await.into_result().map_or(true, |found| found.latest < adopted.num)
        {
            let detail = format!(
                "group {group} has adopted config {}, but the controllers have lost the configs after {}, and this change is not the \
                 first of the lost ones. Start the controllers on their latest disks, or repeat the lost changes in their order; see \
                 \"Recovered controllers\" in docs/operate/RECOVERY.md",
                adopted.num, latest.num
            );
            return Outcome::Refused(Refused { unavailable: false, detail });
        }
        self.change(change).await
    }

    /// Returns the config that an operator's `change` would make, unless the controllers would refuse it.
    async fn preview(&self, latest: &Config, change: &pb::change::Change) -> Option<Config> {
        let change = match change {
            pb::change::Change::Rollback(num) => {
                Change::Rollback(self.query(Which::Num(ConfigNum(*num))).await.into_result().ok()?.config?)
            }
            other => parse_change(&pb::Change { change: Some(other.clone()) }).ok()?,
        };
        change.apply(latest).ok()
    }

    /// Returns the group of `latest` that reports the highest config, and that config.
    async fn furthest_group(&self, latest: &Config) -> Option<(GroupId, Config)> {
        let any_group = *latest.groups.keys().chain(latest.left.keys()).next()?;
        let (registry, _) = self.registry(Identities::default(), &[any_group]).await.ok()?;
        // A wrong address may lead to a group of another cluster, which rejects this sender.
        let sender = Identities { cluster: Some(registry.controllers?), ..Identities::default() };
        let surroundings = &self.context.surroundings;
        let mut queries = Vec::new();
        for (&group, addresses) in latest.groups.iter().chain(&latest.left) {
            let nodes = named_members(addresses, &surroundings.link);
            let attempt_ms = GROUP_DEADLINE_MS / 3;
            let options = ClientOptions {
                nodes,
                attempt_ms,
                deadline_ms: GROUP_DEADLINE_MS,
                ..self.context.options.clone()
            };
            let client = Client::new(options, surroundings.clone(), None);
            // Any member's config is committed, so the group needs no leader.
            let query = pb::Query { sender: Some(sender), stale: true, ..pb::Query::default() };
            queries.push(async move {
                Some((group, client.ask(Which::Latest, query).await.into_result().ok()?.config?))
            });
        }
        join_all(queries).await.into_iter().flatten().max_by_key(|(_, config)| config.num)
    }
}

/// Whether `next` agrees with everything that the same or a `later` config shows about the owners at its time.
fn may_lead_to(next: &Config, later: &Config) -> bool {
    let agrees = |(then, now): (&Placement, &Placement)| match now.source {
        _ if now.epoch <= next.num => (then.owner, then.epoch) == (now.owner, now.epoch),
        Some(source) if source.epoch <= next.num => then.home() == Some(source.group),
        _ => true,
    };
    (next.num < later.num || next.groups == later.groups) && next.shards.iter().zip(&later.shards).all(agrees)
}
