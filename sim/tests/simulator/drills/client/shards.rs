//! Drills of the routing in a sharded cluster, above all with an outdated config.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use eraft_base::addresses::Addresses;
use eraft_base::types::{ConfigNum, GroupId};
use eraft_client::internal::*;
use eraft_client::{Client, ClientOptions, ErrorCode, Store};
use eraft_machine::ctrler::{Config, Placement, Source, shard_of};
use eraft_machine::kv::key_of;
use eraft_proto::ctrler::Answer;
use eraft_proto::kv::RefusedReason::{
    RefusedElsewhere, RefusedMalformed, RefusedNotArrived, RefusedNotServed,
};
use eraft_proto::kv::request::Operation;
use eraft_proto::kv::{self as pb, done};
use madsim::time::{Instant, sleep};

use super::Failure::{Permanent, Temporary, Unknown};
use super::replies::{
    Act, FORBIDDEN, MIGRATING, MOVED, WRONG_SERVICE, WRONG_SHARD, done, not_leader, redirect, refusal,
    refuse, serve,
};
use super::servers::{Accept, DOWN, Log, Seen, Servers};
use super::{ATTEMPT_MS, BACKOFF_MS, Drill, Returned as _, SLACK_MS, call, get, ms_since, put, settle};
use crate::drills::{Checked, Choose as _, in_case, ms, same, within};

/// The number of the controllers among the groups.
pub(super) const CTRLERS: usize = 0;
/// The number of groups, including the controllers.
const GROUPS: usize = 4;
/// A client doubts a config after this time.
pub(super) const CONFIG_AGE_MS: u64 = 30_000;

/// The behavior of all members of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The last member leads, and the others redirect to it.
    Serves,
    /// The group does not own the shard in the config with this number.
    Elsewhere(u64),
    NotArrived,
    Leaderless,
    Silent,
    Down,
    /// Connection attempts get no response.
    Unreachable,
    /// The addresses belong to nodes of another kind.
    Foreign,
}

/// Scripted controllers and shard groups with `size` members each.
pub(super) struct Cluster {
    pub servers: Servers,
    size: usize,
    pub config: Config,
    roles: [Role; GROUPS],
}

impl Cluster {
    /// Starts a cluster in which group 1 has owned all shards since config 5.
    pub async fn start(drill: &Drill, size: usize, shards: usize) -> Self {
        let servers = drill.servers(GROUPS * size).await;
        let mut cluster =
            Self { servers, size, config: Config::empty(shards), roles: [Role::Serves; GROUPS] };
        cluster.assign(5, 1, None);
        cluster
    }

    fn members(&self, group: usize) -> Range<usize> {
        group * self.size..(group + 1) * self.size
    }

    fn entry(&self, group: usize) -> (GroupId, Addresses) {
        let addresses = Addresses::new(self.servers.addresses(self.members(group)));
        (GroupId(group as u64), addresses.expect("the addresses are valid"))
    }

    /// Publishes config `num`, which gives all shards to `owner`. Their `source` has left.
    pub fn assign(&mut self, num: u64, owner: usize, source: Option<usize>) {
        let (num, left) = (ConfigNum(num), source.map(|group| self.entry(group)).into_iter().collect());
        let source = source.map(|group| Source { group: GroupId(group as u64), epoch: ConfigNum(num.0 - 1) });
        let placement = Placement { owner: Some(GroupId(owner as u64)), epoch: num, source, pinned: false };
        let shards = vec![placement; self.config.shards.len()];
        self.config = Config { num, shards, groups: [self.entry(owner)].into(), left };
        self.publish();
    }

    /// Publishes the first config of a cluster that was restored with `shards` shards.
    pub fn restore(&mut self, shards: usize, owner: usize) {
        self.config = Config::empty(shards);
        self.assign(1, owner, None);
    }

    pub fn set(&mut self, group: usize, role: Role) {
        let accept = match role {
            Role::Down => DOWN,
            Role::Unreachable => Accept::Never,
            _ => Accept::Yes,
        };
        self.servers.accept(self.members(group), accept);
        self.roles[group] = role;
        self.publish();
    }

    fn publish(&self) {
        self.publish_with(serve);
    }

    /// Lets the servers follow their roles. `leader` replies to the requests that a shard group accepts.
    pub fn publish_with(&self, mut leader: impl FnMut(&Seen) -> Act + Send + 'static) {
        let (size, roles, config) = (self.size, self.roles, self.config.clone());
        let shards = config.shards.len();
        let elsewhere = |config| Act::Refuse(pb::Refused { config, ..refusal(RefusedElsewhere, MOVED) });
        self.servers.script(move |seen| {
            let key = match &seen.request.operation {
                Some(Operation::Get(get)) => Some(&get.key[..]),
                _ => seen.execute().and_then(|it| key_of(it.mutation.as_ref()?.operation.as_ref()?)),
            };
            match roles[seen.server / size] {
                Role::Serves if seen.server < size => answer(&config),
                Role::Serves if seen.server % size != size - 1 => redirect(size as u64, String::new()),
                Role::Serves if seen.request.shard.is_none_or(|shard| shard >= shards as u64) => {
                    elsewhere(config.num.0)
                }
                Role::Serves
                    if key.is_some_and(|key| Some(shard_of(key, shards).0) != seen.request.shard) =>
                {
                    refuse(RefusedMalformed, WRONG_SHARD)
                }
                Role::Serves => leader(seen),
                Role::Elsewhere(config) => elsewhere(config),
                Role::NotArrived => refuse(RefusedNotArrived, MIGRATING),
                Role::Leaderless => not_leader(),
                Role::Foreign => refuse(RefusedNotServed, WRONG_SERVICE),
                Role::Silent | Role::Down | Role::Unreachable => Act::Hold,
            }
        });
    }

    pub fn client(&self) -> Client {
        self.client_with_deadline(super::DEADLINE_MS)
    }

    fn client_with_deadline(&self, deadline_ms: u64) -> Client {
        let options = ClientOptions { deadline_ms, ..self.servers.options(self.size) };
        Client::sharded(options, self.servers.env.clone(), None)
    }

    /// Returns a store that has the current config and a session.
    async fn warm_store(&self) -> Checked<Store> {
        let store = self.client().into();
        same("the first write", call(&store, true).wait().await, Ok(()))?;
        self.servers.take();
        Ok(store)
    }

    /// Takes the number of visits of each group.
    pub fn visits(&self) -> [usize; GROUPS] {
        self.count(&self.servers.take())
    }

    fn count(&self, log: &Log) -> [usize; GROUPS] {
        std::array::from_fn(|group| {
            log.visits.iter().filter(|server| self.members(group).contains(server)).count()
        })
    }
}

/// The reply of a controller whose latest config is `config`.
pub(super) fn answer(config: &Config) -> Act {
    done(done::Result::Query(Answer {
        config: Some(config.into()),
        latest: config.num.0,
        ..Answer::default()
    }))
}

/// One config serves all operations, even without controllers. Each shard has its own owner and session.
pub(super) async fn caches_the_config(mut drill: Drill) -> Checked {
    let (size, shards) = (drill.draw.count(1..=3), drill.draw.count(2..=5));
    let mut cluster = Cluster::start(&drill, size, shards).await;
    cluster.config.groups.extend([cluster.entry(2)]);
    cluster.config.shards.iter_mut().step_by(2).for_each(|placement| placement.owner = Some(GroupId(2)));
    cluster.publish();
    let client = Arc::new(cluster.client());
    let keys: Vec<_> = (0..8).map(|number| Bytes::from(format!("k{number}"))).collect();
    let writes: Vec<_> = keys.iter().map(|key| client.put(key.clone(), Bytes::new())).collect();
    for outcome in futures_util::future::join_all(writes).await {
        same("a first write", outcome.result(), Ok(()))?;
    }
    let log = cluster.servers.take();
    same("the queries of concurrent first writes", cluster.count(&log)[CTRLERS], 1)?;
    for seen in log.requests.iter().skip(1) {
        same(
            "the group of a request",
            Some(seen.server / size),
            seen.request.shard.map(|it| 2 - it as usize % 2),
        )?;
    }
    let used: BTreeSet<_> = keys.iter().map(|key| Some(shard_of(key, shards).0)).collect();
    let sessions = |log: &Log, id: fn(&Seen) -> Option<pb::ClientId>| -> BTreeMap<_, _> {
        log.requests.iter().filter_map(|seen| Some((id(seen)?.low, seen.request.shard))).collect()
    };
    let opened = sessions(&log, Seen::opens);
    same("the sessions", (opened.len(), opened.values().copied().collect()), (used.len(), used))?;

    cluster.set(CTRLERS, Role::Silent);
    cluster.servers.env.clock.jump(ms(2 * CONFIG_AGE_MS));
    let streams = cluster.servers.hellos().len();
    for key in &keys {
        same("a read without controllers", client.get(key.clone()).await.result(), Ok(Some(key.clone())))?;
    }
    same("the cached config", client.config().await.result(), Ok(Arc::new(cluster.config.clone())))?;
    same("the requests of later reads", cluster.servers.take().visits.len(), keys.len())?;
    same("the streams after later reads", cluster.servers.hellos().len(), streams)?;
    client.close().await;
    same("the closed sessions", sessions(&cluster.servers.take(), Seen::closes), opened)?;
    let result = client.scan_part(None, Bytes::new(), None, 1).await.result();
    same("a scan without a shard", result, Err(Permanent(ErrorCode::Rejected)))
}

/// A write follows its shard with the same sequence number, after one query and without a backoff.
pub(super) async fn follows_moved_shards(mut drill: Drill) -> Checked {
    let size = drill.draw.count(1..=3);
    let mut cluster = Cluster::start(&drill, size, 3).await;
    let store = cluster.warm_store().await?;
    cluster.assign(6, 2, Some(1));
    cluster.set(1, Role::Elsewhere(6));
    same("a write", call(&store, true).soon("a write to a moved shard").await?, Ok(()))?;
    let log = cluster.servers.take();
    same("the queries", cluster.count(&log)[CTRLERS], 1)?;
    same("the attempts", log.executes().first(), log.executes().last())?;

    // The group's leader has an address that the config does not list yet.
    let mut cluster = Cluster::start(&drill, 1, 3).await;
    let store = cluster.warm_store().await?;
    cluster
        .servers
        .assign([(0, answer(&cluster.config)), (1, redirect(2, cluster.servers.socket(2).to_string()))]);
    same("a read", call(&store, false).soon("a redirected read").await?, Ok(()))?;
    same("the visits of a redirected read", &cluster.visits()[1..], &[1, 1, 0][..])?;

    cluster.set(2, Role::Silent);
    let write = put(&store, "k", 3 * ATTEMPT_MS);
    settle().await;
    cluster.assign(6, 3, None);
    cluster.set(1, Role::Elsewhere(6));
    cluster.set(3, Role::NotArrived);
    same("a write that the old owner may have executed", write.wait().await, Err(Unknown))?;

    // A hint stays valid if the config that is fetched after it is unchanged.
    let cluster = Cluster::start(&drill, 3, 1).await;
    let config = answer(&cluster.config);
    cluster.servers.queue(vec![
        config.clone(),
        not_leader(),
        not_leader(),
        redirect(2, String::new()),
        config,
    ]);
    same("a read during an election", call(&cluster.client().into(), false).wait().await, Ok(()))?;
    same("the node that served it", cluster.servers.take().visits.pop(), Some(4))
}

/// If the owner in the cached config is permanently gone, the client fetches the config after trying each member.
pub(super) async fn leaves_dead_groups(mut drill: Drill) -> Checked {
    for role in [Role::Down, Role::Unreachable, Role::Silent, Role::Leaderless, Role::Foreign] {
        let previous = [
            Role::Down,
            Role::Silent,
            Role::Foreign,
            Role::Leaderless,
            Role::Elsewhere(6),
            Role::Elsewhere(2),
        ];
        let previous = drill.draw.chance(0.5).then(|| drill.draw.one_of(&previous));
        let case = (drill.draw.count(1..=3), role, previous, drill.draw.chance(0.3));
        in_case(case, leave_dead_group(&drill, case).await)?;
    }
    Ok(())
}

/// The owner assumes `role`, and the group that had the shards before it assumes `previous`.
async fn leave_dead_group(
    drill: &Drill,
    (size, role, previous, is_relocated): (usize, Role, Option<Role>, bool),
) -> Checked {
    let mut cluster = Cluster::start(drill, size, 2).await;
    cluster.assign(6, 2, previous.map(|_| 1));
    let store = cluster.warm_store().await?;
    if is_relocated {
        cluster.config.groups.insert(GroupId(2), cluster.entry(3).1);
        cluster.config.num = ConfigNum(7);
    } else {
        cluster.assign(7, 3, Some(2));
    }
    cluster.set(1, previous.unwrap_or(Role::Down));
    cluster.set(2, role);
    settle().await;
    let start = Instant::now();
    same("the result", call(&store, true).wait().await, Ok(()))?;
    let visits = cluster.visits();
    within("the visits of the dead groups", visits[1] + visits[2], 1..=size + 4)?;
    within("the queries", visits[CTRLERS], 1..=4)?;
    within("the latency", ms_since(start), 0..=(size as u64 + 4) * (ATTEMPT_MS + BACKOFF_MS.1))?;
    same("the next write", call(&store, true).wait().await, Ok(()))?;
    let [queries, _, dead, owner] = cluster.visits();
    same("the visits of the next write", (queries, dead, owner), (0, 0, 1))
}

/// The previous owner serves a shard that its new owner does not have yet, until it releases the shard.
pub(super) async fn asks_the_previous_owner(mut drill: Drill) -> Checked {
    let cases = [
        (Role::NotArrived, Temporary(ErrorCode::ShardMigrating)),
        (Role::Elsewhere(5), Temporary(ErrorCode::ShardMoved)),
        (Role::Elsewhere(6), Temporary(ErrorCode::ShardMoved)),
        (Role::Down, Temporary(ErrorCode::Unavailable)),
        (Role::Foreign, Permanent(ErrorCode::WrongService)),
    ];
    for (role, failure) in cases {
        let size = drill.draw.count(1..=3);
        let mut cluster = Cluster::start(&drill, size, 2).await;
        cluster.assign(6, 2, Some(1));
        cluster.set(2, role);
        let (store, case, start) = (cluster.client().into(), (size, role), Instant::now());
        in_case(case, same("a read", call(&store, false).wait().await, Ok(())))?;
        let is_prompt = !matches!(role, Role::Down | Role::Foreign);
        let most_ms = SLACK_MS + if is_prompt { 0 } else { (size as u64 + 1) * BACKOFF_MS.1 };
        in_case(case, within("its latency", ms_since(start), 0..=most_ms))?;
        cluster.visits();
        in_case(case, same("the next read", call(&store, false).wait().await, Ok(())))?;
        in_case(case, same("its visits", cluster.visits(), [0, 1, 0, 0]))?;

        cluster.set(1, Role::Elsewhere(drill.draw.between(6, 7)));
        in_case(
            case,
            same("a read during the handover", get(&store, "k", 2_000).wait().await, Err(failure)),
        )?;
        let visits = cluster.visits();
        in_case(case, same("the visits of the previous owner after its release", visits[1], 1))?;
        in_case(case, within("the visits of the new owner", visits[2], 1..=200))?;
        cluster.set(2, Role::Serves);
        in_case(case, same("a read after the handover", call(&store, false).wait().await, Ok(())))?;
    }
    // While the previous owner is unavailable, the client keeps asking both groups.
    for role in [Role::Elsewhere(4), Role::Leaderless, Role::Down, Role::Foreign] {
        let recovering = if role == Role::Foreign { 2 } else { drill.draw.count(1..=2) };
        let case = (drill.draw.count(1..=3), role, recovering);
        let mut cluster = Cluster::start(&drill, case.0, 2).await;
        cluster.assign(6, 2, Some(1));
        cluster.set(1, role);
        cluster.set(2, drill.draw.one_of(&[Role::NotArrived, Role::Elsewhere(6)]));
        let read = call(&cluster.client().into(), false);
        sleep(ms(2_000)).await;
        in_case(case, within("the visits", cluster.visits().iter().sum(), 3..=600))?;
        cluster.set(recovering, Role::Serves);
        let start = Instant::now();
        in_case(case, same("the read", read.wait().await, Ok(())))?;
        in_case(case, within("its latency", ms_since(start), 0..=3 * BACKOFF_MS.1 + SLACK_MS))?;
    }
    // One failed member of the owner is no reason to ask the previous owner.
    let mut cluster = Cluster::start(&drill, 3, 2).await;
    cluster.assign(6, 2, Some(1));
    cluster.servers.accept(6..7, DOWN);
    same("a read with one failed member", call(&cluster.client().into(), false).wait().await, Ok(()))?;
    same("its visits", cluster.visits(), [1, 0, 3, 0])?;

    // Only one member of the previous owner knows that it still serves the shard.
    let mut cluster = Cluster::start(&drill, 3, 2).await;
    cluster.assign(6, 2, Some(1));
    let behind = [(3, not_leader()), (4, not_leader()), (6, refuse(RefusedNotArrived, MIGRATING))];
    cluster.servers.assign(behind.into_iter().chain([(0, answer(&cluster.config))]));
    same("a read without leader hints", get(&cluster.client().into(), "k", 5_000).wait().await, Ok(()))
}

/// Without a config in which its shard has an owner, an operation waits until its deadline.
pub(super) async fn waits_for_a_config(mut drill: Drill) -> Checked {
    let mut cluster = Cluster::start(&drill, 2, 2).await;
    let (warm, empty) = (cluster.warm_store().await?, Config { num: ConfigNum(6), ..Config::empty(2) });
    let cold = Store::from(cluster.client());
    cluster.config = empty;
    cluster.set(1, Role::Elsewhere(6));
    for store in [&warm, &cold] {
        let (start, timeout_ms) = (Instant::now(), drill.draw.between(2_000, 3_000));
        same("a read", get(store, "k", timeout_ms).wait().await, Err(Temporary(ErrorCode::ShardUnassigned)))?;
        within("the time until the deadline", ms_since(start), timeout_ms..=timeout_ms + 5)?;
        within("the queries", cluster.visits()[CTRLERS], 4..=100)?;
    }
    let (client, start) = (cluster.client(), Instant::now());
    let joining = async {
        sleep(ms(1_000)).await;
        cluster.assign(7, 2, None);
    };
    let (outcome, ()) = futures_util::future::join(client.get("k".into()), joining).await;
    same("a read that waits for the first group", outcome.result(), Ok(Some("k".into())))?;
    within("its latency", ms_since(start), 0..=1_000 + BACKOFF_MS.1 + SLACK_MS)?;

    let unavailable = Temporary(ErrorCode::Unavailable);
    let cases = [
        (Act::Hold, unavailable),
        (done(done::Result::Query(Answer::default())), unavailable),
        (refuse(pb::RefusedReason::RefusedForbidden, FORBIDDEN), Permanent(ErrorCode::PermissionDenied)),
    ];
    for (act, failure) in cases {
        cluster.servers.assign([(0, act.clone()), (1, act.clone())]);
        let client = cluster.client_with_deadline(500);
        ensure!(client.config().await.result().is_err(), "the reply {act:?} gave a config");
        in_case(&act, same("a get", client.get("k".into()).await.result().err(), Some(failure)))?;
        in_case(&act, same("the parts", client.parts().await.result().err(), Some(failure)))?;
        in_case(
            &act,
            same("a scan", client.scan(Bytes::new(), None, 1).await.result().err(), Some(failure)),
        )?;
        in_case(&act, same("a write", call(&client.into(), true).wait().await, Err(failure)))?;
    }
    // The controllers fail just when the client needs a newer config.
    cluster.publish();
    let store = cluster.warm_store().await?;
    cluster.set(2, Role::Elsewhere(8));
    cluster.set(CTRLERS, Role::Foreign);
    same("a read", get(&store, "k", 1_000).wait().await, Err(Temporary(ErrorCode::ShardMoved)))
}

/// A client outlives a restore, after which the configs start again and the number of shards may differ.
pub(super) async fn follows_a_restore(mut drill: Drill) -> Checked {
    for shards in [1, 7] {
        let mut cluster = Cluster::start(&drill, 1, 4).await;
        let (client, store) = (cluster.client(), cluster.warm_store().await?);
        let mut keys = (drill.draw.below(100)..).map(|number| Bytes::from(number.to_string()));
        let key = keys.find(|key| shard_of(key, 4) != shard_of(key, shards)).unwrap_or_default();
        let mut watcher = cluster.warm_store().await?.watcher(key.clone());
        same("the first read", client.get(key.clone()).await.result(), Ok(Some(key.clone())))?;
        cluster.restore(shards, 1);
        if shards < 4 {
            cluster.servers.env.clock.jump(ms(CONFIG_AGE_MS));
        }
        let start = Instant::now();
        in_case(
            shards,
            same("a write of `Client`", client.put(key.clone(), Bytes::new()).await.result(), Ok(())),
        )?;
        in_case(shards, same("a write of `Store`", put(&store, key.clone(), 5_000).wait().await, Ok(())))?;
        in_case(shards, within("their latency", ms_since(start), 0..=2 * (BACKOFF_MS.0 + SLACK_MS)))?;
        let value = watcher.read(super::after(5_000)).await.result();
        in_case(shards, same("the read of a watcher", value, Ok(Some(key.clone()))))?;
        settle().await;
        let is_poll = |seen: &&Seen| matches!(seen.request.operation, Some(Operation::Changes(_)));
        let polled: Vec<_> =
            cluster.servers.take().requests.iter().filter(is_poll).map(|it| it.request.shard).collect();
        ensure!(
            polled.contains(&Some(shard_of(&key, shards).0)),
            "a watcher polled only the shards {polled:?}"
        );
    }
    // One read still has the old config when another one has fetched the new one.
    let mut cluster = Cluster::start(&drill, 1, 1).await;
    let store = cluster.warm_store().await?;
    cluster.set(1, Role::Silent);
    cluster.servers.env.clock.jump(ms(CONFIG_AGE_MS));
    let slow = call(&store, false);
    settle().await;
    let [held] = cluster.servers.take_exactly("a slow read")?;
    cluster.restore(1, 2);
    cluster.set(1, Role::Elsewhere(1));
    same("a read", call(&store, false).soon("a read after a restore").await?, Ok(()))?;
    cluster.servers.reply(&held, Act::Refuse(pb::Refused { config: 1, ..refusal(RefusedElsewhere, MOVED) }));
    same("the slow read", slow.soon("the slow read").await?, Ok(()))
}
