//! The fault `ops.restore_group`: an operator takes disk snapshots of a whole shard group at one moment while shards move, and later
//! restores the group from them, possibly while the controller or the other groups are down. Clients write all the time.
//!
//! A restore loses writes on purpose, so it uses a separate cluster. The oracle admin.directories requires that:
//! - every acknowledged write that began after the restore is readable once the operator has followed the manual;
//! - so is every write to a shard that the group has not held since the snapshots, and every write that the snapshots have;
//! - a group that is restarted member by member keeps serving without the controller;
//! - after the operator's consent, a group with the latest config serves the shards that it is not handing over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_client::{Client, Which};
use eraft_env::random::Draw;
use eraft_machine::ctrler::{Config, shard_of};
use eraft_machine::shardkv::ShardState;
use eraft_ops::members::confirm;
use eraft_proto::admin::Status;
use eraft_proto::ctrler::Move;
use eraft_proto::ctrler::change::Change;
use eraft_sim_cluster::disk::DirectoryCopy;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::ADMIN_DIRECTORIES;
use eraft_sim_pure::statement;
use eraft_sim_pure::timeline::OPERATOR_ACTION;
use futures_util::future::join_all;
use madsim::time::{Instant, sleep};
use parking_lot::Mutex;

use super::super::{Admin, Order, while_operator};
use super::cluster::{Cluster, GROUP, PATIENCE};

const SHARDS: usize = 3;
const GROUP_SIZES: [&[usize]; 4] = [&[1, 1], &[3, 1], &[1, 1, 1], &[3, 1, 1]];
const RESTORES_PER_FAULT: usize = 2;
/// The deadline of a write, which may be refused.
const ATTEMPT: Duration = Duration::from_millis(400);
const WRITE_EVERY: Duration = Duration::from_millis(250);
/// The deadline of a write by a client that has been idle since the snapshots.
const LATE_ATTEMPT: Duration = Duration::from_secs(1);
/// An outage lasts long enough for a group that tires of waiting for the controller to serve.
const OUTAGE: Duration = Duration::from_millis(4_500);
/// The operator waits this long for the moves to end, before concluding that the restored group has lost shards.
const MOVES_WITHIN: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(200);

/// An acknowledged write.
struct Write {
    begun: Instant,
    ended: Instant,
}

type Writes = Arc<Mutex<BTreeMap<Bytes, Write>>>;

/// The disks of one group at one moment.
struct Snapshots {
    group: GroupId,
    at: Instant,
    disks: Vec<(usize, DirectoryCopy)>,
    /// The status of a member shortly before.
    status: Status,
    /// A client that keeps the config of that moment, because it stays idle.
    idle: Client,
}

impl Snapshots {
    /// The shards whose state has a name that `is_selected` accepts.
    fn shards(&self, is_selected: impl Fn(&str) -> bool) -> BTreeSet<ShardId> {
        let held = self.status.shards.iter().filter(|held| is_selected(&held.state));
        held.map(|held| ShardId(held.shard)).collect()
    }
}

struct Operator {
    admin: Arc<Admin>,
    cluster: Cluster,
    groups: Vec<GroupId>,
    draw: Draw,
    writes: Writes,
    /// The latest config.
    config: Config,
    /// The shards that each group has owned or been assigned since the cluster was last at rest.
    held: BTreeSet<(GroupId, ShardId)>,
    /// Those that it has been assigned.
    received: BTreeSet<(GroupId, ShardId)>,
}

impl Admin {
    pub(in crate::admin) async fn restore_groups(self: Arc<Self>, Order { mut draw, .. }: Order) -> bool {
        let sizes = *draw.pick(&GROUP_SIZES).expect("there are shapes");
        let result = async {
            let cluster = Cluster::start_groups(self.clone(), sizes, SHARDS as u64).await?;
            let mut operator = Operator {
                admin: self.clone(),
                config: latest_config(&cluster).await?,
                cluster,
                groups: (GROUP.0..).take(sizes.len()).map(GroupId).collect(),
                draw,
                writes: Writes::default(),
                held: BTreeSet::new(),
                received: BTreeSet::new(),
            };
            operator.settle(PATIENCE).await?;
            if operator.cluster.size > 1 {
                operator.roll_without_ctrler().await?;
            }
            for _ in 0..RESTORES_PER_FAULT {
                operator.restore_under_load().await?;
            }
            operator.cluster.discard();
            Ok::<_, Statement>(())
        };
        let activity = "restores whole groups of a separate cluster from disk snapshots";
        self.world.verify(ADMIN_DIRECTORIES, result.await.err().map(|what| while_operator(activity, what)));
        true
    }
}

async fn latest_config(cluster: &Cluster) -> Result<Config, Statement> {
    let found = cluster.connect(PATIENCE, false).client(None).query(Which::Latest).await.into_result()?;
    found.config.ok_or_else(|| "the controller has no config".into())
}

/// Returns a key of `shard` that no other `serial` gives.
fn key_in(shard: ShardId, serial: u64) -> Bytes {
    let mut keys = (0..).map(|attempt| Bytes::from(format!("{serial}/{attempt}")));
    keys.find(|key| shard_of(key, SHARDS) == shard).expect("the keys reach every shard")
}

async fn write(client: &Client, key: Bytes, writes: &Writes) -> Result<(), String> {
    let begun = Instant::now();
    client.put(key.clone(), "written".into()).await.into_result()?;
    writes.lock().insert(key, Write { begun, ended: Instant::now() });
    Ok(())
}

impl Operator {
    fn note(&self, act: &str) {
        self.admin.world.watcher.note("operator", OPERATOR_ACTION, &format!("{act}, in a separate cluster"));
    }

    /// Restarts the members of the first group one at a time, while the controller is down.
    async fn roll_without_ctrler(&mut self) -> Result<(), Statement> {
        let client = self.cluster.connect(PATIENCE, true).client(None);
        client.config().await.into_result()?;
        self.note(&format!("restarts the members of group {GROUP} in turn, while the controller is down"));
        let ctrler = self.cluster.ctrler().expect("the cluster is sharded");
        self.cluster.settle().await?;
        self.cluster.stop(ctrler);
        for place in self.cluster.places_of(GROUP) {
            self.cluster.start_node(place);
            self.cluster.settle().await?;
        }
        self.expect_served(&client, GROUP, self.config.shards_of(GROUP).collect(), "a rolling restart")
            .await?;
        self.cluster.start_node(ctrler);
        Ok(())
    }

    async fn expect_served(
        &self,
        client: &Client,
        group: GroupId,
        shards: BTreeSet<ShardId>,
        after: &str,
    ) -> Result<(), String> {
        for shard in shards {
            let written = write(client, key_in(shard, self.admin.serial()), &self.writes).await;
            written.map_err(|why| {
                format!("group {group} does not serve its shard {shard} after {after} without the controller: {why}")
            })?;
        }
        Ok(())
    }

    async fn restore_under_load(&mut self) -> Result<(), Statement> {
        let writers = (0..SHARDS as u64).map(|shard| {
            let admin = self.admin.clone();
            let writes = self.writes.clone();
            let connection = self.cluster.connect(ATTEMPT, true);
            let mut draw = admin.world.draws.draw("restored groups", admin.serial(), 0);
            madsim::task::spawn(async move {
                let mut client = connection.client(None);
                loop {
                    let _ = write(&client, key_in(ShardId(shard), admin.serial()), &writes).await;
                    // A new client does not know that the old owner has let the shard go, and an old one may have an old config.
                    if draw.chance(0.1) {
                        client = connection.client(None);
                    }
                    sleep(WRITE_EVERY).await;
                }
            })
        });
        let writers: Vec<_> = writers.collect();
        let result = self.move_and_restore().await;
        writers.iter().for_each(|writer| writer.abort());
        result?;
        self.check_writes().await
    }

    async fn move_and_restore(&mut self) -> Result<(), Statement> {
        let owners =
            self.config.placements().filter_map(|(shard, placement)| Some((placement.owner?, shard)));
        self.held = owners.collect();
        self.received.clear();
        let owned = Vec::from_iter(self.held.clone());
        let (group, shard) = *self.draw.pick(&owned).expect("shards have owners");
        let others: Vec<GroupId> = self.groups.iter().copied().filter(|other| *other != group).collect();
        let receiver = *self.draw.pick(&others).expect("there are several groups");
        self.pause(500).await;

        let early = if self.draw.chance(0.35) { Some(self.take_snapshots(group).await?) } else { None };
        // A receiver that is down keeps the handover open.
        let is_delayed = self.draw.chance(0.6);
        if is_delayed {
            self.stop(receiver);
        }
        self.move_shard(shard, receiver).await?;
        self.move_randomly().await?;
        self.pause(if is_delayed { 600 } else { 150 }).await;
        let snapshots = match early {
            Some(snapshots) => snapshots,
            None => self.take_snapshots(group).await?,
        };
        if is_delayed {
            self.start(receiver);
        }
        self.move_randomly().await?;
        if self.draw.chance(0.6) {
            self.settle(PATIENCE).await?;
        }
        self.pause(1_000).await;

        self.restore(snapshots, &others).await?;
        if self.settle(MOVES_WITHIN).await.is_err() {
            self.note(&format!("restarts group {group} with --data-lost"));
            self.restart(group, true);
            self.settle(PATIENCE).await?;
            self.restart(group, false);
        }
        for shard in (0..SHARDS as u64).map(ShardId) {
            let client = self.cluster.connect(PATIENCE, true).client(None);
            let written = write(&client, key_in(shard, self.admin.serial()), &self.writes).await;
            written.map_err(|why| format!("shard {shard} takes no write after the restore: {why}"))?;
        }
        Ok(())
    }

    /// Restores a group, and lets it run for a while without the controller, some of the `others`, or both.
    async fn restore(&mut self, snapshots: Snapshots, others: &[GroupId]) -> Result<(), Statement> {
        let group = snapshots.group;
        let has_latest_config = ConfigNum(snapshots.status.config) == self.config.num;
        let is_ctrler_down = self.draw.chance(if has_latest_config { 0.5 } else { 0.8 });
        let are_others_down = self.draw.chance(0.8);
        let down = if are_others_down { others } else { &[] };
        // A client has to learn the config while the controller runs.
        let client = self.cluster.connect(PATIENCE, true).client(None);
        client.config().await.into_result()?;

        self.note(&format!("restores group {group}; the controller is down: {is_ctrler_down}, the other groups: {are_others_down}"));
        let ctrler = self.cluster.ctrler().expect("the cluster is sharded");
        if is_ctrler_down {
            self.cluster.stop(ctrler);
        }
        down.iter().for_each(|other| self.stop(*other));
        self.stop(group);
        let restored_at = Instant::now();
        let served = snapshots.shards(ShardState::is_served);
        let staying = snapshots.shards(|state| state == ShardState::Serving.name());
        for (place, disk) in snapshots.disks {
            self.cluster.restore(place, Some(disk));
        }
        self.start(group);

        // The manual allows the consent only for a group that has missed no config.
        if is_ctrler_down && has_latest_config {
            self.note(&format!("lets group {group} serve without the controller"));
            let consent = confirm(&self.cluster.connect_to_group(group)).await;
            consent.map_err(|why| format!("`eraft member confirm` fails: {why}"))?;
            self.expect_served(&client, group, staying, "the consent").await?;
        }
        let outage = if is_ctrler_down { OUTAGE } else { OUTAGE / 3 };
        sleep(outage.saturating_sub(restored_at.elapsed())).await;
        let late =
            |shard: &ShardId| write(&snapshots.idle, key_in(*shard, self.admin.serial()), &self.writes);
        join_all(served.iter().map(late)).await;
        self.note("ends the outage");
        if is_ctrler_down {
            self.cluster.start_node(ctrler);
            self.pause(1_000).await;
        }
        down.iter().for_each(|other| self.start(*other));

        self.writes.lock().retain(|key, write| {
            let shard = shard_of(key, SHARDS);
            let is_in_snapshots = write.ended < snapshots.at
                && served.contains(&shard)
                && !self.received.contains(&(group, shard));
            write.begun > restored_at || is_in_snapshots || !self.held.contains(&(group, shard))
        });
        Ok(())
    }

    async fn take_snapshots(&mut self, group: GroupId) -> Result<Snapshots, Statement> {
        let places = self.cluster.places_of(group);
        let idle = self.cluster.connect(LATE_ATTEMPT, true).client(None);
        idle.config().await.into_result()?;
        let status = self.cluster.status(places[0]).await?;
        self.note(&format!("takes disk snapshots of group {group} at config {}", status.config));
        let disks = places.into_iter().map(|place| (place, self.cluster.snapshot(place))).collect();
        Ok(Snapshots { group, at: Instant::now(), disks, status, idle })
    }

    /// Moves no shard about half of the time, and seldom more than two.
    async fn move_randomly(&mut self) -> Result<(), Statement> {
        while self.draw.chance(0.4) {
            let shard = ShardId(self.draw.below(SHARDS as u64));
            let group = *self.draw.pick(&self.groups).expect("there are groups");
            self.move_shard(shard, group).await?;
            self.pause(300).await;
        }
        Ok(())
    }

    async fn move_shard(&mut self, shard: ShardId, group: GroupId) -> Result<(), Statement> {
        if self.config.shards_of(group).any(|owned| owned == shard) {
            return Ok(());
        }
        self.cluster.change(Change::Move(Move { shard: shard.0, group: group.0 })).await?;
        let before = std::mem::replace(&mut self.config, latest_config(&self.cluster).await?);
        // The controller may move further shards to keep the balance.
        for ((shard, now), (_, before)) in self.config.placements().zip(before.placements()) {
            if let Some(owner) = now.owner
                && now.owner != before.owner
            {
                self.note(&format!("moves shard {shard} to group {owner} by config {}", self.config.num));
                self.held.insert((owner, shard));
                self.received.insert((owner, shard));
            }
        }
        Ok(())
    }

    /// Sleeps for a random time of up to `max_ms`.
    async fn pause(&mut self, max_ms: u64) {
        sleep(Duration::from_millis(self.draw.below(max_ms))).await;
    }

    fn stop(&self, group: GroupId) {
        self.cluster.places_of(group).into_iter().for_each(|place| self.cluster.stop(place));
    }

    fn start(&self, group: GroupId) {
        self.cluster.places_of(group).into_iter().for_each(|place| self.cluster.start_node(place));
    }

    fn restart(&mut self, group: GroupId, data_lost: bool) {
        for place in self.cluster.places_of(group) {
            self.cluster.nodes[place].data_lost = data_lost;
        }
        self.start(group);
    }

    /// Waits until each group has the latest config, serves its own shards, and at most keeps frozen copies of others.
    async fn settle(&self, within: Duration) -> Result<(), String> {
        let begun = Instant::now();
        loop {
            let result = self.check_placement().await;
            if result.is_ok() || begun.elapsed() >= within {
                return result;
            }
            sleep(POLL_EVERY).await;
        }
    }

    async fn check_placement(&self) -> Result<(), String> {
        for group in &self.groups {
            let mut statuses = Vec::new();
            for place in self.cluster.places_of(*group) {
                statuses.push(self.cluster.status(place).await?);
            }
            let leader = statuses.iter().find(|status| status.leader == status.node_id);
            let leader = leader.ok_or_else(|| format!("group {group} has no leader"))?;
            let held = leader.shards.iter().filter(|held| held.state != ShardState::BePulling.name());
            let held: Vec<_> = held.map(|held| (held.shard, held.state.as_str())).collect();
            let owned: Vec<_> =
                self.config.shards_of(*group).map(|shard| (shard.0, ShardState::Serving.name())).collect();
            if ConfigNum(leader.config) != self.config.num || held != owned {
                return Err(format!(
                    "the moves do not end: group {group} has config {} of {} and the shards {held:?} ({})",
                    leader.config, self.config.num, leader.notice
                ));
            }
        }
        Ok(())
    }

    async fn check_writes(&self) -> Result<(), Statement> {
        let client = self.cluster.connect(PATIENCE, true).client(None);
        let mut keys = BTreeSet::new();
        let mut has_more = true;
        while has_more {
            let page = client.scan(Bytes::new(), keys.last().cloned(), 1_000).await.into_result();
            let page = page.map_err(|why| statement!("the cluster serves no read: {why}"))?;
            keys.extend(page.pairs.into_iter().map(|(key, _)| key));
            has_more = page.more;
        }
        match self.writes.lock().keys().find(|key| !keys.contains(*key)) {
            Some(key) => Err(format!(
                "the acknowledged key \"{}\" of shard {} is missing, although the restore did not roll it back",
                key.escape_ascii(),
                shard_of(key, SHARDS)
            )
            .into()),
            None => Ok(()),
        }
    }
}
