//! Request routing in a sharded store: from a key to its shard, to the group that serves the shard, to that group's
//! leader.
//!
//! - The config is cached, and refetched only when a group reports that it does not serve the shard, or a request
//!   makes no progress. While the controllers are unreachable, the cached config stays in use, and newer ones come from the groups.
//!   A client may outlive a cluster that has no ID: after a restore from a backup, the config has a lower number and
//!   possibly a different number of shards.
//! - Each shard has its own session, which migrates with it. An operation keeps its sequence number across attempts at
//!   the old and the new owner, so it takes effect at most once.
//! - A migrating shard is served by its old owner until the new owner has copied most of it, so a request that reaches
//!   the new owner too early is retried at the old one. If the old owner is itself still receiving the shard, the request
//!   goes to that group's source. While the shard is frozen, its operations poll the new owner until their deadline. Other
//!   shards are not affected.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::ctrler::{ConfigCache, found};
use super::group::{Attempt, Attempts, Group};
use super::members::named_members;
use super::session::Session;
use super::{ClientOptions, Outcome, Refused, Which, read_or_mutate};
use crate::context::Context;
use crate::history::Operation;
use crate::session::{Request, Router};
use eraft_base::addresses::Addresses;
use eraft_base::errors::ErrorCode;
use eraft_base::mutants::mutate;
use eraft_base::types::{ConfigNum, GroupId, NodeId, ShardId};
use eraft_env::buggify::Point;
use eraft_env::park;
use eraft_env::timers::Moment;
use eraft_machine::ctrler::{Config, Placement};
use eraft_proto::ctrler::{Query, query};
use eraft_proto::kv as pb;

/// A handover normally takes less than this. For so long, a request is retried at short intervals instead of backing off.
const HANDOVER: Duration = Duration::from_millis(100);

/// During a handover, a request pauses for the time that it has already waited, divided by this.
const HANDOVER_PAUSE_DIVISOR: u32 = 4;

/// The interval at which a request refetches the config while it waits for a longer migration.
const REFRESH_EVERY: Duration = Duration::from_millis(500);

pub(super) struct Shards {
    context: Arc<Context>,
    configs: Arc<ConfigCache>,
    known: Mutex<Known>,
}

/// The groups and sessions that a client has used so far.
#[derive(Default)]
struct Known {
    groups: BTreeMap<GroupId, (Addresses, Arc<Group>)>,
    sessions: BTreeMap<ShardId, Arc<Session>>,
    /// What is known of the groups that had the shards before their owners, each with the epoch of the owner.
    lasts: BTreeMap<ShardId, (ConfigNum, Last)>,
    /// The configs that assigned the shards to those groups, as far as they were needed.
    earlier: BTreeMap<ShardId, Arc<Config>>,
    /// The group that was last asked for its config because the controllers did not answer.
    consulted: Option<GroupId>,
}

/// A group that had a shard before its owner.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Last {
    /// It may still serve the shard, and is asked first.
    MayServe,
    /// It has let the shard go, and will never serve it again in this epoch.
    HasLetGo,
    /// It has not received the shard yet, so its own source is asked first.
    IsPulling,
}

/// The group that is asked for a shard.
struct Asked {
    group: Arc<Group>,
    /// The epoch of the shard's owner.
    epoch: ConfigNum,
    /// Whether it is not the owner, but the group that had the shard before.
    is_last: bool,
    /// Whether it is even the group before that one.
    is_earlier: bool,
}

impl Shards {
    pub(super) fn new(context: Arc<Context>, configs: ConfigCache) -> Self {
        Self { context, configs: Arc::new(configs), known: Mutex::default() }
    }

    /// Returns a router with the same config cache and its own connections.
    pub(super) fn sibling(&self) -> Self {
        Self { context: self.context.clone(), configs: self.configs.clone(), known: Mutex::default() }
    }

    pub(super) fn context(&self) -> &Arc<Context> {
        &self.context
    }

    pub(super) fn configs(&self) -> &ConfigCache {
        &self.configs
    }

    /// The session of `shard`.
    pub(super) fn session(&self, shard: ShardId) -> Arc<Session> {
        let mut known = self.lock();
        let new = || Arc::new(Session::new(self.context.clone(), Some(shard)));
        known.sessions.entry(shard).or_insert_with(new).clone()
    }

    /// Closes as many sessions as possible before the deadline.
    pub(super) async fn close(&self, deadline: Moment) {
        let sessions: Vec<Arc<Session>> = self.lock().sessions.values().cloned().collect();
        Session::close_all(&sessions, self, deadline).await;
    }

    /// Runs one operation to completion on the shard that holds its key.
    pub(super) async fn execute(&self, operation: &Operation, deadline: Moment) -> Outcome<pb::Done> {
        let mut config = match self.config(deadline).await {
            Ok(config) => config,
            Err(refused) => return Outcome::Refused(refused),
        };
        loop {
            let shard = config.shard_of(operation.key());
            let session = self.session(shard);
            let outcome = read_or_mutate(self, &session, Some(shard), operation, deadline).await;
            if !matches!(outcome, Outcome::Refused(_)) {
                return outcome;
            }
            match self.config(deadline).await {
                // In another cluster the key may have another shard.
                Ok(latest) if latest.shards.len() != config.shards.len() => config = latest,
                _ => return outcome,
            }
        }
    }

    /// Returns a config in which shards have owners. The number of shards is fixed for the life of a cluster.
    pub(super) async fn config(&self, deadline: Moment) -> Result<Arc<Config>, Refused> {
        if let Some(config) = self.configs.known().filter(|config| !config.groups.is_empty()) {
            return Ok(config);
        }
        Box::pin(self.context.await_join(deadline)).await.map_err(Refused::unavailable)?;
        if let Some(config) = self.context.host_config().await {
            return Ok(self.configs.seed(config));
        }
        if let Some(config) = Box::pin(self.config_of_endpoints(deadline)).await {
            return Ok(self.configs.seed(config));
        }
        let nobody = || Refused::new(ErrorCode::ShardUnassigned, true, "no group has joined the cluster");
        let clock = self.context.clock();
        let mut config = match clock.timeout(deadline.since(clock.now()), self.configs.get()).await {
            Some(Outcome::Ok(config)) => config,
            Some(Outcome::Refused(refused)) => return Err(refused),
            Some(Outcome::Unknown(detail)) => return Err(Refused::of_failed_step(detail)),
            None => return Err(Refused::unavailable("the controllers did not answer before the deadline")),
        };
        let mut pause_ms = self.context.options.backoff_ms.0;
        while config.groups.is_empty() {
            let left = deadline.since(clock.now());
            if left.is_zero() {
                return Err(nobody());
            }
            clock.sleep(Duration::from_millis(pause_ms).min(left)).await;
            pause_ms = self.context.longer(pause_ms);
            config = self.newer_than(&config, deadline).await;
        }
        Ok(config)
    }

    /// Like [`Self::config`], but refetches the config if the cached one is old, because a scan that used the config of
    /// a replaced cluster could miss shards.
    pub(super) async fn recent_config(&self, deadline: Moment) -> Result<Arc<Config>, Refused> {
        let config = self.config(deadline).await?;
        if !self.configs.is_old(&config) {
            return Ok(config);
        }
        let recent = self.newer_than(&config, deadline).await;
        if Arc::ptr_eq(&recent, &config) {
            self.configs.keep(&config); // otherwise each page of a scan would wait for the controllers
        }
        Ok(recent)
    }

    /// Fetches a newer config. If the controllers do not answer, returns the host node's config, that of a group, or `stale`.
    async fn newer_than(&self, stale: &Arc<Config>, deadline: Moment) -> Arc<Config> {
        if self.context.surroundings.buggify.forces(Point::StaleRoute) {
            return stale.clone();
        }
        let ctrlers = self.configs.ctrlers().one_group().0;
        let first = ctrlers.first();
        match self.ask_ctrlers(1, deadline, self.configs.newer_than(stale)).await {
            Some(Outcome::Ok(config)) => return config,
            // This timeout cancels the attempt before the attempt's own timeout can select another controller. The client
            // would otherwise keep asking a silent one.
            None => ctrlers.skip_silent(first),
            Some(_) => {}
        }
        if let Some(config) = self.context.host_config().await.filter(|config| config.num > stale.num) {
            return self.configs.seed(config);
        }
        // A previous owner that has been stopped cannot tell of its successor, so all groups are asked in turn.
        let next = {
            let consulted = &mut self.lock().consulted;
            let mut groups = stale.groups.keys().copied();
            *consulted = groups.clone().find(|id| Some(*id) > *consulted).or(groups.next());
            *consulted
        };
        match next.and_then(|id| self.group(stale, id).ok()) {
            Some(group) => self.newer_at(&group, stale, deadline).await,
            None => stale.clone(),
        }
    }

    /// Awaits a `query` of the controllers for the time of so many `attempts`, or for longer if they are only slow.
    async fn ask_ctrlers<T>(
        &self,
        attempts: u32,
        deadline: Moment,
        query: impl Future<Output = T>,
    ) -> Option<T> {
        let earliest =
            self.context.clock().now().after(self.context.attempt_timeout().saturating_mul(attempts));
        self.configs.ctrlers().context.while_progressing(earliest, deadline, query).await
    }

    /// Returns the config that `group` has adopted if it is newer than `stale`, and `stale` otherwise.
    async fn newer_at(&self, group: &Group, stale: &Arc<Config>, deadline: Moment) -> Arc<Config> {
        match self.adopted_by(group, deadline).await {
            Some(config) if config.num > stale.num => self.configs.seed(config),
            _ => stale.clone(),
        }
    }

    /// Returns the config of the nodes through which the client has found the cluster, unless the controllers answer.
    async fn config_of_endpoints(&self, deadline: Moment) -> Option<Config> {
        let Context { cluster, options, surroundings, .. } = &*self.context;
        let shard_nodes = cluster
            .endpoints
            .get()?
            .iter()
            .filter(|address| !options.nodes.values().any(|ctrler| ctrler == *address));
        let nodes: BTreeMap<_, _> = (1..)
            .zip(shard_nodes)
            .map(|(place, address)| (surroundings.link.node_at(*address, place), *address))
            .collect();
        let now = self.context.clock().now();
        let halfway = now.after(deadline.since(now) / 2);
        if nodes.is_empty()
            || matches!(self.ask_ctrlers(2, halfway, self.configs.get()).await, Some(Outcome::Ok(_)))
        {
            return None;
        }
        let options = ClientOptions { nodes, ..options.clone() };
        let endpoints = Group::configured(self.context.with_options(options));
        self.adopted_by(&endpoints, deadline).await
    }

    /// Returns the config that `group` has adopted, if that has any groups.
    async fn adopted_by(&self, group: &Group, deadline: Moment) -> Option<Config> {
        // Without a cluster ID, the group may belong to another cluster.
        if self.context.cluster.id() == 0 {
            return None;
        }
        let query = Query { which: Some(query::Which::Latest(true)), ..Query::default() };
        let request =
            Request { extends_to: Some(deadline), ..Request::new(pb::request::Operation::Query(query)) };
        let deadline = deadline.min(self.context.deadline_within(self.context.options.attempt_ms));
        let done = Box::pin(group.send(&request, deadline)).await.into_result().ok()?;
        // A node that does not reach its controllers also answers the client of a copy, which must not learn the original's hash.
        if let Some(pb::done::Result::Query(answer)) = &done.result
            && answer.controllers_answer
        {
            self.context.cluster.epochs.controllers.name(answer.controllers);
        }
        let adopted = found(done).into_result().ok()?;
        adopted.config.filter(|config| !config.groups.is_empty())
    }

    /// The group to ask for `shard`: its owner, or the one that had it before if the owner does not have it yet. `last_takes`
    /// says whether the latter takes the request.
    fn asked(&self, config: &Config, shard: ShardId, last_takes: bool) -> Result<Asked, String> {
        let Placement { owner, epoch, source, .. } = config.placement(shard).copied().unwrap_or_default();
        let owner = owner.ok_or_else(|| format!("shard {shard} is not assigned to any group"))?;
        let state = self.lock().lasts.get(&shard).copied().filter(|(of, _)| last_takes && *of == epoch);
        if state == Some((epoch, Last::IsPulling))
            && let Some((id, addresses)) = self.earlier_owner(config, shard)
        {
            let group = self.group_at(config, id, &addresses);
            return Ok(Asked { group, epoch, is_last: true, is_earlier: true });
        }
        let may_serve = state == Some((epoch, Last::MayServe));
        let last =
            source.map(|source| source.group).filter(|last| may_serve && config.addresses(*last).is_some());
        let group = self.group(config, last.unwrap_or(owner))?;
        Ok(Asked { group, epoch, is_last: last.is_some(), is_earlier: false })
    }

    /// The source of the previous owner of `shard`, if the config that names it has been fetched.
    fn earlier_owner(&self, config: &Config, shard: ShardId) -> Option<(GroupId, Addresses)> {
        let since = config.placement(shard)?.source?.epoch;
        let earlier = self.lock().earlier.get(&shard).filter(|earlier| earlier.num == since)?.clone();
        let id = earlier.placement(shard)?.source?.group;
        Some((id, config.addresses(id).or(earlier.addresses(id))?.clone()))
    }

    /// Turns to the source of the previous owner of `shard`, which has not received the shard yet. Returns whether there
    /// is such a group.
    async fn turn_to_earlier(&self, config: &Config, shard: ShardId, deadline: Moment) -> bool {
        let Placement { epoch, source, .. } = config.placement(shard).copied().unwrap_or_default();
        let since = source.map(|source| source.epoch).unwrap_or_default();
        if self.lock().earlier.get(&shard).is_none_or(|earlier| earlier.num != since) {
            let query = self.configs.ctrlers().query(Which::Num(since));
            if let Some(Outcome::Ok(found)) = self.ask_ctrlers(1, deadline, query).await {
                self.lock().earlier.extend(found.config.map(|earlier| (shard, Arc::new(earlier))));
            }
        }
        let turns = self.earlier_owner(config, shard).is_some();
        if turns {
            self.lock().lasts.insert(shard, (epoch, Last::IsPulling));
        }
        turns
    }

    /// Pauses briefly for a shard that no group serves at the moment. `since` is the time of the request's first such
    /// pause. Returns false without pausing once the request has waited for longer than a handover takes.
    async fn await_handover(&self, since: &mut Option<Moment>, deadline: Moment) -> bool {
        let clock = self.context.clock();
        let now = clock.now();
        let waited = now.since(*since.get_or_insert(now));
        if waited >= HANDOVER {
            return false;
        }
        let least = Duration::from_millis(self.context.options.backoff_ms.0.max(1));
        clock.sleep(least.max(waited / HANDOVER_PAUSE_DIVISOR).min(deadline.since(now))).await;
        true
    }

    /// Turns to the group that had `shard` before, if there is one that may still serve it. Returns whether there is.
    fn turn_to_last(&self, config: &Config, shard: ShardId) -> bool {
        let Placement { owner, epoch, source, .. } = config.placement(shard).copied().unwrap_or_default();
        let mut known = self.lock();
        let has_let_go = known.lasts.get(&shard) == Some(&(epoch, Last::HasLetGo));
        let turns = !has_let_go && source.is_some_and(|source| Some(source.group) != owner);
        if turns {
            known.lasts.insert(shard, (epoch, Last::MayServe));
        }
        turns
    }

    /// Routes requests to the owner of `shard` again. If the previous owner has released the shard, this is permanent
    /// for the epoch `let_go`.
    fn turn_to_owner(&self, shard: ShardId, let_go: Option<ConfigNum>) {
        let mut known = self.lock();
        match let_go {
            Some(epoch) => known.lasts.insert(shard, (epoch, Last::HasLetGo)),
            None => known.lasts.remove(&shard),
        };
    }

    /// Connects to the group `id`.
    fn group(&self, config: &Config, id: GroupId) -> Result<Arc<Group>, String> {
        let addresses = config.addresses(id).ok_or_else(|| format!("group {id} has no addresses"))?;
        Ok(self.group_at(config, id, addresses))
    }

    /// Connects to the group `id` at `addresses`, and disconnects from the other groups that `config` does not list.
    fn group_at(&self, config: &Config, id: GroupId, addresses: &Addresses) -> Arc<Group> {
        let is_forgotten = self.context.surroundings.buggify.forces(Point::ForgottenGroup);
        if let Some((known, group)) = self.lock().groups.get(&id)
            && known == addresses
            && !is_forgotten
        {
            return group.clone();
        }
        let members = named_members(addresses, &self.context.surroundings.link);
        let group = Arc::new(Group::of_shards(self.context.clone(), id, &members));
        let mut known = self.lock();
        known.groups.retain(|group, _| config.addresses(*group).is_some());
        known.groups.insert(id, (addresses.clone(), group.clone()));
        group
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().expect("nothing panics while it holds what is known")
    }
}

impl Router for Shards {
    async fn send(&self, request: &Request<'_>, deadline: Moment) -> Outcome<pb::Done> {
        self.start_sending(request, deadline).await
    }
}

impl Shards {
    /// Boxed, so that the retry loop is compiled once and not in every crate that awaits it.
    #[inline(never)]
    fn start_sending<'a>(
        &'a self,
        request: &'a Request<'_>,
        deadline: Moment,
    ) -> BoxFuture<'a, Outcome<pb::Done>> {
        Box::pin(self.send_with_retries(request, deadline))
    }

    async fn send_with_retries(&self, request: &Request<'_>, deadline: Moment) -> Outcome<pb::Done> {
        let Some(shard) = request.shard else {
            let detail = "the operation does not specify a shard".to_owned();
            return Outcome::Refused(Refused::rejected(detail));
        };
        let mut config = match self.config(deadline).await {
            Ok(config) => config,
            Err(refused) => return Outcome::Refused(refused),
        };
        park!(self.context.surroundings.buggify, ParkRequestRouted);
        let mut attempts = Attempts::new(&self.context, request, deadline);
        let mut next: Option<NodeId> = None;
        let mut unanswered = 0;
        let mut source_redirects = 0;
        // False once every node of the shard's previous owner has permanently rejected this request.
        let mut last_takes = true;
        let mut frozen_since = None;
        let mut refresh_at = Moment::default();
        let mut polled: Option<(Arc<Group>, NodeId)> = None;
        while attempts.has_time() {
            if config.placement(shard).is_none() {
                attempts.note(ErrorCode::Rejected, format!("there is no shard {shard}"));
                return attempts.turned_down();
            }
            let Asked { group, epoch, is_last, is_earlier } = match self.asked(&config, shard, last_takes) {
                Ok(asked) => asked,
                Err(detail) => {
                    attempts.note(ErrorCode::ShardUnassigned, detail);
                    attempts.pause().await;
                    config = self.newer_than(&config, deadline).await;
                    continue;
                }
            };
            let first = group.first_for(request);
            let again = polled.take().filter(|(polled, _)| Arc::ptr_eq(polled, &group)).map(|(_, node)| node);
            let node = next.take().or(again).unwrap_or(first);
            let attempt = attempts.at(&group, node).await;
            // A slow group's answer may arrive after the first deadline, and extends it. Without time to fetch the config, the request
            // would return to that group again and again.
            let is_misrouted = matches!(attempt, Attempt::Elsewhere(_) | Attempt::NotArrived);
            let deadline = if is_misrouted { attempts.extends_to() } else { deadline };
            match attempt {
                Attempt::Ended(outcome) if !attempts.is_barred(&group) => return outcome,
                // None of the group's nodes ever takes this request. Perhaps others are at its addresses.
                Attempt::Ended(_) if is_last => last_takes = false,
                Attempt::Ended(outcome) => {
                    let newer = self.newer_than(&config, deadline).await;
                    let is_same = newer.num == config.num;
                    config = newer;
                    if is_same && !(last_takes && self.turn_to_last(&config, shard)) {
                        return outcome;
                    }
                }
                Attempt::Again(Some(referral)) if is_last => {
                    next = Some(attempts.follow(&group, node, Some(referral)).await);
                    source_redirects += 1;
                    // The redirects form a cycle, or lead to a node that has stopped.
                    if source_redirects > group.size() {
                        source_redirects = 0;
                        next = None;
                        self.turn_to_owner(shard, None);
                        config = self.newer_than(&config, deadline).await;
                    }
                }
                Attempt::Elsewhere(theirs) if is_last && !is_earlier && theirs >= epoch => {
                    self.turn_to_owner(shard, Some(epoch))
                }
                // The shard was reassigned before this group had received it, or the group before it has just frozen it.
                Attempt::Elsewhere(_) | Attempt::NotArrived if is_last => {
                    if !is_earlier && self.turn_to_earlier(&config, shard, deadline).await {
                        continue;
                    }
                    self.turn_to_owner(shard, None);
                    if !self.await_handover(&mut frozen_since, deadline).await {
                        attempts.pause().await;
                        config = self.newer_than(&config, deadline).await;
                    }
                }
                // It does not serve the shard now. It may later, if its nodes elect a leader, or if they are behind. Or the
                // config is behind, and the group is at other addresses.
                _ if is_last => {
                    self.turn_to_owner(shard, None);
                    group.turn(first);
                    attempts.pause().await;
                    config = self.newer_than(&config, deadline).await;
                }
                Attempt::Again(referral) => {
                    let is_gone = group.is_out_of_reach();
                    next = Some(attempts.follow(&group, node, referral).await);
                    unanswered += 1;
                    if is_gone && last_takes && self.turn_to_last(&config, shard) {
                        next = None;
                    } else if unanswered >= group.size() {
                        // No node of the group answers. The group may have left or moved.
                        unanswered = 0;
                        let newer = self.newer_than(&config, deadline).await;
                        if newer.num != config.num {
                            next = None;
                        }
                        config = newer;
                    }
                }
                Attempt::Elsewhere(theirs) if theirs >= epoch || self.configs.is_old(&config) => {
                    let owner = config.placement(shard).and_then(|placement| placement.owner);
                    if theirs >= config.num || self.configs.is_old(&config) {
                        config = self.newer_than(&config, deadline).await;
                    }
                    // The controllers are unreachable, or are members that a forced recovery has replaced.
                    if theirs > config.num {
                        config = self.newer_at(&group, &config, deadline).await;
                    }
                    // The config still names the same group. Either the config is behind the group, or another group is at
                    // its addresses.
                    if config.placement(shard).and_then(|placement| placement.owner) == owner
                        && !(last_takes && self.turn_to_last(&config, shard))
                    {
                        attempts.pause().await;
                    }
                }
                // The owner has not got the shard yet, or does not even know that it is the owner.
                Attempt::Elsewhere(_) | Attempt::NotArrived => {
                    if last_takes && self.turn_to_last(&config, shard) {
                        continue;
                    }
                    if self.await_handover(&mut frozen_since, deadline).await {
                        // Asking the same node again saves a redirect, which would back off.
                        polled = Some((group, node));
                    } else {
                        attempts.pause().await;
                    }
                    // The shard may be migrating back to this group. The cached config then has the right owner, but not the source
                    // that serves it meanwhile.
                    let has_stalled = polled.is_none() && refresh_at <= self.context.clock().now();
                    if mutate!(self.context.options.mutants, has_stalled || self.configs.is_old(&config), MembersClientKeepsConfig => false)
                    {
                        config = self.newer_than(&config, deadline).await;
                        self.configs.keep(&config);
                        refresh_at = self.context.clock().now().after(REFRESH_EVERY);
                    }
                }
                Attempt::OtherShard => {
                    self.newer_than(&config, deadline).await;
                    return attempts.turned_down();
                }
            }
        }
        attempts.given_up()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests;
