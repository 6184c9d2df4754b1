//! Client requests to the controllers: create a config, query configs, and wait for the next config.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use easy_ext::ext;

use super::{Client, Outcome, Refused, Target, unexpected};
use crate::session::{Request, Router};
use eraft_base::types::{ConfigNum, GroupId, NodeId};
use eraft_env::timers::Moment;
use eraft_machine::ctrler::{Config, Past};
use eraft_proto::ctrler::change::Change;
use eraft_proto::ctrler::query::Which as Asked;
use eraft_proto::ctrler::{self as pb};
use eraft_proto::kv::{Done, done, mutation, mutation_result, request};
use eraft_proto::raft::Identities;

/// Selects a config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Which {
    /// The latest config.
    Latest,
    /// The config with this number.
    Num(ConfigNum),
    /// The config after the one with this number.
    After(ConfigNum),
}

/// The controllers' answer to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The requested config, or `None` if it does not exist yet or is no longer retained.
    pub config: Option<Config>,
    /// The number of the latest config.
    pub latest: ConfigNum,
    /// The number of the oldest config that is kept.
    pub oldest: ConfigNum,
}

impl Client {
    /// Creates the next config and returns its number. The change takes effect at most once, even if it is retried.
    pub async fn change(&self, change: Change) -> Outcome<ConfigNum> {
        let (group, session) = self.one_group();
        let change = mutation::Operation::Change(pb::Change { change: Some(change) });
        session.execute(group, change, self.context.deadline()).await.and_then(changed)
    }

    /// Queries a config linearizably: a config returned as the latest was the latest at some point during this call.
    pub async fn query(&self, which: Which) -> Outcome<Found> {
        self.ask(which, pb::Query::default()).await
    }

    /// Long-polls for the config after `after`, for about half the attempt timeout; the result has no config if none
    /// exists yet. Any controller may respond, and a lagging one does not know the latest config, so a caller that
    /// waits in a loop should also call [`Client::query`] periodically.
    pub async fn await_config(&self, after: ConfigNum) -> Outcome<Found> {
        let wait_ms = self.context.options.attempt_ms / 2;
        self.ask(Which::After(after), pb::Query { stale: true, wait_ms, ..pb::Query::default() }).await
    }

    /// Reports that `group` has adopted all configs up to `reached`, and whether it still holds shard data; see
    /// [`eraft_machine::ctrler`].
    pub async fn report(&self, group: GroupId, reached: ConfigNum, holds: bool) -> Outcome<()> {
        self.send_report(pb::Report { group: group.0, reached: reached.0, holds, ..pb::Report::default() })
            .await
    }

    /// Sends one query of [`Client::registry`], for at most two groups.
    async fn registry_of_pair(
        &self,
        sender: Identities,
        pair: &[GroupId],
        handovers: bool,
    ) -> Result<(pb::Registry, ConfigNum), String> {
        let [identity_of, second_identity_of] = [0, 1].map(|index| pair.get(index).map(|group| group.0));
        // A query without groups is answered as one for this config, which does not exist.
        let which = Some(Asked::Num(u64::MAX));
        let query = pb::Query {
            which,
            sender: Some(sender),
            identity_of,
            second_identity_of,
            handovers,
            ..pb::Query::default()
        };
        let done = self.send_to_ctrlers(request::Operation::Query(query)).await.into_result()?;
        let Some(done::Result::Query(answer)) = done.result else {
            return unexpected(&done.result).into_result();
        };
        if answer.registry.is_none() && identity_of.is_some() {
            return Err(
                "the node that has answered for the controllers is not one, or runs a release before 0.1.8"
                    .to_owned(),
            );
        }
        let registry = answer.registry.unwrap_or_default();
        match sender.cluster {
            Some(cluster) if registry.controllers.unwrap_or_default().id != cluster.id => Err(format!(
                "this group belongs to cluster {cluster}, but the controllers do not report that cluster \
                 ID: --ctrlers names another cluster, or the controllers run on an old copy of their data"
            )),
            _ => Ok((registry, ConfigNum(answer.latest))),
        }
    }

    async fn tell(&self, operation: request::Operation) -> Outcome<()> {
        self.send_to_ctrlers(operation).await.and_then(|done| match done.result {
            Some(done::Result::Reported(_)) => Outcome::Ok(()),
            other => unexpected(&other),
        })
    }

    pub(crate) async fn ask(&self, which: Which, query: pb::Query) -> Outcome<Found> {
        let which = match which {
            Which::Latest => Asked::Latest(true),
            Which::Num(num) => Asked::Num(num.0),
            Which::After(num) => Asked::After(num.0),
        };
        let query = pb::Query { which: Some(which), ..query };
        self.send_to_ctrlers(request::Operation::Query(query)).await.and_then(|done| {
            // Without a cluster ID, the answer may come from another cluster.
            if let Some(done::Result::Query(answer)) =
                done.result.as_ref().filter(|_| self.context.cluster.id() != 0)
            {
                self.context.cluster.epochs.learn_encoded(&answer.epochs);
                self.context.cluster.epochs.controllers.name(answer.controllers);
            }
            found(done)
        })
    }

    async fn send_to_ctrlers(&self, operation: request::Operation) -> Outcome<Done> {
        self.one_group().0.send(&Request::new(operation), self.context.deadline()).await
    }

    /// The config that a client of a sharded store uses to find the groups. A client of one group has none.
    pub async fn config(&self) -> Outcome<Arc<Config>> {
        match &self.target {
            // A fetch by another operation may keep this call waiting.
            Target::Shards(shards) => {
                let clock = self.context.clock();
                let left = self.context.deadline().since(clock.now());
                clock.timeout(left, shards.configs().get()).await.unwrap_or_else(|| {
                    let detail = "the controllers did not answer before the deadline".to_owned();
                    Outcome::Refused(Refused::unavailable(detail))
                })
            }
            Target::Group(..) => {
                let detail =
                    "the client is connected to an unsharded cluster, which has no shard config".to_owned();
                Outcome::Refused(Refused::rejected(detail))
            }
        }
    }
}

/// The requests that shard groups and operators' tools send about configs and identities.
#[ext(ControllerExt)]
impl Client {
    /// Fetches the config after `after` on behalf of `group`, which has adopted config `after`. Long-polls like
    /// [`Client::await_config`] if `waits` is set, and otherwise queries like [`Client::query`]. Also returns the
    /// controllers' record of the group's history.
    pub async fn next_config(
        &self,
        after: ConfigNum,
        (group, sender): (GroupId, Identities),
        waits: bool,
    ) -> Outcome<(Found, Past)> {
        let wait_ms = if waits { self.context.options.attempt_ms / 2 } else { 0 };
        let (which, sender) = (Some(Asked::After(after.0)), Some(sender));
        let query =
            pb::Query { which, stale: waits, wait_ms, group: group.0, sender, ..pb::Query::default() };
        self.send_to_ctrlers(request::Operation::Query(query)).await.and_then(|done| {
            let past = match &done.result {
                Some(done::Result::Query(answer)) if answer.lost != 0 => Past::Lost(ConfigNum(answer.lost)),
                Some(done::Result::Query(answer)) if answer.left != 0 => Past::Left(ConfigNum(answer.left)),
                _ => Past::Clear,
            };
            found(done).and_then(|found| Outcome::Ok((found, past)))
        })
    }

    /// Asks the controllers to record `sender` as the identity of `group`, of which `node` is a member.
    pub async fn claim(
        &self,
        group: GroupId,
        node: NodeId,
        sender: Identities,
        claim: pb::Claim,
    ) -> Outcome<()> {
        let (sender, claim) = (Some(sender), claim.into());
        let (group, node) = (group.0, node.0);
        self.send_report(pb::Report { group, holds: true, sender, claim, node, ..pb::Report::default() })
            .await
    }

    /// Queries the recorded identities of `groups` linearizably, for a group with the identities `sender`. Also returns
    /// the number of the latest config.
    pub async fn registry(
        &self,
        sender: Identities,
        groups: &[GroupId],
    ) -> Result<(pb::Registry, ConfigNum), String> {
        let mut pairs = groups.chunks(2);
        let (mut registry, latest) =
            self.registry_of_pair(sender, pairs.next().unwrap_or_default(), false).await?;
        for pair in pairs {
            registry.groups.append(&mut self.registry_of_pair(sender, pair, false).await?.0.groups);
        }
        Ok((registry, latest))
    }

    /// Like [`Client::registry`] for one `group`, and also asks for the handovers that have ended.
    pub async fn registry_with_handovers(
        &self,
        sender: Identities,
        group: GroupId,
    ) -> Result<(pb::Registry, ConfigNum), String> {
        self.registry_of_pair(sender, &[group], true).await
    }

    /// As [`Client::query`], for a group with the identities `sender`.
    pub async fn query_as(&self, sender: Identities, which: Which) -> Outcome<Found> {
        self.ask(which, pb::Query { sender: Some(sender), ..pb::Query::default() }).await
    }

    /// Sends a group's report or claim.
    pub async fn send_report(&self, mut report: pb::Report) -> Outcome<()> {
        // A group with old data records its version only once all members have run this release. It must not count as an old group.
        let sender = report.sender.get_or_insert_default();
        sender.log_version = sender.log_version.max(eraft_machine::ctrler::LOG_VERSION_REPORTS);
        self.tell(request::Operation::Report(report)).await
    }

    /// Reports the addresses of a group's voters.
    pub async fn advertise(&self, advertise: pb::Advertise) -> Outcome<()> {
        self.tell(request::Operation::Advertise(advertise)).await
    }

    /// Returns the config that a node of a shard group has adopted. Neither the controllers nor a leader have to be available.
    pub async fn adopted_config(&self) -> Option<Config> {
        let query = pb::Query { stale: true, ..pb::Query::default() };
        self.ask(Which::Latest, query).await.into_result().ok()?.config
    }
}

fn changed(done: Done) -> Outcome<ConfigNum> {
    use mutation_result::Result as Did;
    match done.result {
        Some(done::Result::Mutation(mutation)) => match mutation.result {
            Some(Did::Config(num)) => Outcome::Ok(ConfigNum(num)),
            Some(Did::Refused(detail)) => Outcome::Refused(Refused::of_result(detail)),
            other => unexpected(&other),
        },
        other => unexpected(&other),
    }
}

pub(super) fn found(done: Done) -> Outcome<Found> {
    let Some(done::Result::Query(answer)) = done.result else {
        return unexpected(&done.result);
    };
    match answer.config.map(Config::try_from).transpose() {
        Ok(config) => {
            let (latest, oldest) = (ConfigNum(answer.latest), ConfigNum(answer.oldest));
            Outcome::Ok(Found { config, latest, oldest })
        }
        Err(reason) => {
            Outcome::Unknown(format!("the controllers returned an invalid shard config: {reason}"))
        }
    }
}

/// A group adopts a config within seconds. One that is behind it for longer than this is cut off from the controllers, or
/// it belongs to another cluster at the same addresses, whose configs count from 1 again: a backup was restored there.
const ADOPTED_WITHIN: Duration = Duration::from_secs(30);

/// A client's cached config, shared by all operations that use it for routing. It is fetched on first use and refetched
/// only when an operation finds it stale. Concurrent operations that find it stale share one fetch.
pub struct ConfigCache {
    ctrlers: Client,
    known: Mutex<Option<Known>>,
    /// Held by the operation that fetches the config, while the others wait.
    fetching: tokio::sync::Mutex<()>,
}

struct Known {
    config: Arc<Config>,
    /// The time from which a group that has not adopted it is a reason to doubt it; see [`ADOPTED_WITHIN`].
    doubtful_from: Moment,
}

impl ConfigCache {
    /// Creates a cache that fetches configs through `ctrlers`, a client of the controllers.
    pub fn new(ctrlers: Client) -> Self {
        Self { ctrlers, known: Mutex::new(None), fetching: tokio::sync::Mutex::new(()) }
    }

    /// The client of the controllers.
    pub fn ctrlers(&self) -> &Client {
        &self.ctrlers
    }

    /// Returns the known config, or fetches the latest if none is known.
    pub async fn get(&self) -> Outcome<Arc<Config>> {
        match self.known() {
            Some(config) => Outcome::Ok(config),
            None => self.fetch(None).await,
        }
    }

    /// Returns a config that was fetched after `stale` was found to be out of date. It may have the same number, if the
    /// controllers have no newer one.
    pub async fn newer_than(&self, stale: &Arc<Config>) -> Outcome<Arc<Config>> {
        self.fetch(Some(stale)).await
    }

    /// The known config, if there is one.
    pub(super) fn known(&self) -> Option<Arc<Config>> {
        self.lock().as_ref().map(|known| known.config.clone())
    }

    /// Uses `config`, which does not come from the controllers, unless a usable one that is at least as new is known.
    pub(super) fn seed(&self, config: Config) -> Arc<Config> {
        let mut known = self.lock();
        known.take_if(|known| known.config.groups.is_empty() || known.config.num < config.num);
        let doubtful_from = self.ctrlers.context.clock().now().after(ADOPTED_WITHIN);
        known.get_or_insert_with(|| Known { config: Arc::new(config), doubtful_from }).config.clone()
    }

    /// Whether `config` may be out of date: it is so old that every group should have adopted it, or another operation
    /// has since fetched a config with a lower number.
    pub(super) fn is_old(&self, config: &Arc<Config>) -> bool {
        let now = self.ctrlers.context.clock().now();
        self.lock().as_ref().is_some_and(|known| match Arc::ptr_eq(&known.config, config) {
            true => known.doubtful_from <= now,
            false => known.config.num < config.num,
        })
    }

    /// Keeps using the cached `config` for another period, because no controller responds.
    pub(super) fn keep(&self, config: &Arc<Config>) {
        let doubtful_from = self.ctrlers.context.clock().now().after(ADOPTED_WITHIN);
        if let Some(known) = self.lock().as_mut().filter(|known| Arc::ptr_eq(&known.config, config)) {
            known.doubtful_from = doubtful_from;
        }
    }

    /// Lets the known config be an old one.
    #[cfg(all(test, not(madsim)))]
    pub(super) fn age(&self) {
        self.lock().as_mut().expect("a known config").doubtful_from = Moment::default();
    }

    fn lock(&self) -> MutexGuard<'_, Option<Known>> {
        self.known.lock().expect("nothing panics while it holds the config")
    }

    async fn fetch(&self, stale: Option<&Arc<Config>>) -> Outcome<Arc<Config>> {
        let _one = self.fetching.lock().await;
        if let Some(known) = self.known()
            && stale.is_none_or(|stale| !Arc::ptr_eq(&known, stale))
        {
            return Outcome::Ok(known); // another operation has fetched it meanwhile
        }
        self.ctrlers.query(Which::Latest).await.and_then(|found| {
            let Some(config) = found.config.map(Arc::new) else {
                return Outcome::Unknown(
                    "the controllers did not return their latest shard config".to_owned(),
                );
            };
            let doubtful_from = self.ctrlers.context.clock().now().after(ADOPTED_WITHIN);
            *self.lock() = Some(Known { config: config.clone(), doubtful_from });
            Outcome::Ok(config)
        })
    }
}
