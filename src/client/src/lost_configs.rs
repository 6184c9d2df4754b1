//! Keeps controllers that have lost their latest configs from giving one of those numbers to a different config.
//!
//! A group that has adopted the lost config would never adopt the new one, so a shard could get two owners or none.

use easy_ext::ext;
use futures_util::future::join_all;

use crate::ctrler::ControllerExt;
use crate::{Addresses, Client, ClientOptions, Found, Outcome, Refused, Which, named_members};
use eraft_base::types::{ConfigNum, GroupId};
use eraft_machine::ctrler::{Change, Config, Placement, parse_change};
use eraft_proto::ctrler as pb;
use eraft_proto::raft::{GroupIdentity, Identities};

/// The time for a group to report its config, if the change proceeds without its answer.
const GROUP_DEADLINE_MS: u64 = 1_000;

/// The time for a group whose answer is required. It outlasts a restart and an election.
const REQUIRED_DEADLINE_MS: u64 = 8_000;

impl Client {
    /// Returns an error if a group has, or may have, adopted a config after `latest` that contradicts `next`.
    async fn check_number_is_free(
        &self,
        latest: &Config,
        next: &Config,
        ignores_silence: bool,
    ) -> Result<(), Refused> {
        let refused = |detail: String| Err(Refused::rejected(detail));
        let Some(any_group) = latest.groups.keys().chain(latest.left.keys()).next() else { return Ok(()) };
        // Only the records of groups that have left matter, but the query needs at least one group.
        let asked: Vec<GroupId> = std::iter::once(any_group).chain(latest.left.keys()).copied().collect();
        let registry = self.registry(Identities::default(), &asked).await;
        let (registry, _) = registry.map_err(Refused::of_failed_step)?;
        let Some(controllers) = registry.controllers else { return Ok(()) };
        // A group that has left may be stopped once it holds no data.
        let holds_data = |group| latest.groups.contains_key(&group) || registry.of(group).active;
        let answers = join_all(latest.groups.iter().chain(&latest.left).map(|(&group, addresses)| {
            let is_required = controllers.epoch > 0 && !ignores_silence && holds_data(group);
            let deadline_ms = if is_required { REQUIRED_DEADLINE_MS } else { GROUP_DEADLINE_MS };
            let asking =
                self.config_of(next.groups.get(&group).unwrap_or(addresses), controllers, deadline_ms);
            async move { (group, is_required, asking.await) }
        }))
        .await;
        let configs =
            answers.iter().filter_map(|(group, _, answer)| Some((group, answer.as_ref()?.config.as_ref()?)));
        if let Some((group, adopted)) = configs.max_by_key(|(_, config)| config.num)
            && adopted.num > latest.num
            && !may_lead_to(next, adopted)
            // Another operator may have made that config meanwhile.
            && self.query(Which::Latest).await.into_result().map_or(true, |found| found.latest < adopted.num)
        {
            return refused(format!(
                "group {group} has adopted config {}, but the controllers have lost the configs after {}, and this change is not the \
                 first of the lost ones. Start the controllers on their latest disks, or repeat the lost changes in their order; see \
                 \"Recovered controllers\" in docs/operate/RECOVERY.md",
                adopted.num, latest.num
            ));
        }
        match answers.iter().find(|(_, is_required, answer)| *is_required && answer.is_none()) {
            Some((group, ..)) => refused(format!(
                "group {group} does not answer, and may have adopted a config that the controllers lost in their forced recovery. This \
                 change could then give a shard two owners or none. Start the group, or correct its addresses with `eraft update`; \
                 --ignore-silent-groups accepts the risk"
            )),
            None => Ok(()),
        }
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

    /// Asks the group at `addresses` for its latest config. Returns `None` if no member answers.
    async fn config_of(
        &self,
        addresses: &Addresses,
        controllers: GroupIdentity,
        deadline_ms: u64,
    ) -> Option<Found> {
        let surroundings = &self.context.surroundings;
        let options = ClientOptions {
            nodes: named_members(addresses, &surroundings.link),
            attempt_ms: deadline_ms / 3,
            deadline_ms,
            ..self.context.options.clone()
        };
        // A wrong address may lead to a group of another cluster, which rejects this sender.
        let sender = Identities { cluster: Some(controllers), ..Identities::default() };
        // Any member's config is committed, so the group needs no leader.
        let query = pb::Query { sender: Some(sender), stale: true, ..pb::Query::default() };
        Client::new(options, surroundings.clone(), None).ask(Which::Latest, query).await.into_result().ok()
    }
}

/// The config change of an operator.
#[ext(LostConfigsExt)]
impl Client {
    /// As [`Client::change`]. If a group has a config that the controllers lack, only a repetition of the lost changes is allowed.
    ///
    /// Recovered controllers also need an answer from every group, unless the operator `ignores_silence`.
    pub async fn change_after_asking_groups(
        &self,
        change: pb::change::Change,
        ignores_silence: bool,
    ) -> Outcome<ConfigNum> {
        let latest = match self.query(Which::Latest).await {
            Outcome::Refused(refused) if refused.unavailable => return Outcome::Refused(refused),
            other => other.into_result().ok().and_then(|found| found.config),
        };
        if let Some(latest) = latest
            && let Some(next) = self.preview(&latest, &change).await
        {
            // An update may be the repair of the silent group.
            let ignores_silence = ignores_silence || matches!(change, pb::change::Change::Update(_));
            if let Err(refused) = self.check_number_is_free(&latest, &next, ignores_silence).await {
                return Outcome::Refused(refused);
            }
        }
        self.change(change).await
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
