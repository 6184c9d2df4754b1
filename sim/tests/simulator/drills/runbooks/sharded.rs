//! A sharded cluster in a sandbox, with one controller.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::{GroupId, NodeId};
use eraft_client::{Client, Which};
use eraft_machine::ctrler::Config;
use eraft_node::replica::Service;
use eraft_ops::Connection;
use eraft_proto::admin::ShardStatus;
use eraft_proto::ctrler::change::Change;
use eraft_proto::ctrler::{self as pb, Create, GroupIds, Groups, Move};
use madsim::time::Instant;

use super::expect::{Succeeds as _, WITHIN};
use super::group::Group;
use super::sandbox::Sandbox;
use crate::drills::{Checked, same, sleep_ms};

pub(super) const SHARDS: u64 = 8;

pub(super) struct Sharded<'a> {
    sandbox: &'a Sandbox,
    pub ctrlers: Group<'a>,
    pub groups: BTreeMap<u64, Group<'a>>,
    pub connection: Connection,
    operator: Client,
}

impl<'a> Sharded<'a> {
    /// Starts a controller that retains `history_configs` old configs. No group has joined yet.
    pub(super) async fn new(sandbox: &'a Sandbox, history_configs: u64) -> Checked<Self> {
        let mut ctrlers = Group::new(sandbox, Service::Ctrler, 1, 0);
        ctrlers.history_configs = history_configs;
        Self::with_ctrlers(sandbox, ctrlers).await
    }

    pub(super) async fn with_ctrlers(sandbox: &'a Sandbox, ctrlers: Group<'a>) -> Checked<Self> {
        let operator = ctrlers.start_all().await?.client(None);
        let connection = sandbox.connect_sharded(&ctrlers.address(1))?;
        let cluster = Self { sandbox, ctrlers, groups: BTreeMap::new(), connection, operator };
        cluster.change(Change::Create(Create { shards: SHARDS })).await?;
        Ok(cluster)
    }

    /// Connects to the present address of the first controller.
    pub(super) async fn reconnect(&mut self) -> Checked {
        self.ctrlers.elected().await?;
        self.operator = self.ctrlers.connect()?.client(None);
        self.connection = self.sandbox.connect_sharded(&self.ctrlers.address(1))?;
        Ok(())
    }

    /// Prepares the group `gid` on new machines, in place of any earlier one.
    pub(super) fn prepare(&mut self, gid: u64, size: u64, spares: u64) -> &Group<'a> {
        let mut group = Group::new(self.sandbox, Service::Shard(GroupId(gid)), size, spares);
        group.ctrlers = [(NodeId(1), self.ctrlers.node(1).machine.address)].into();
        self.groups.insert(gid, group);
        &self.groups[&gid]
    }

    /// Starts and joins groups of one node.
    pub(super) async fn add_groups(&mut self, gids: &[u64]) -> Checked {
        for gid in gids {
            self.prepare(*gid, 1, 0).start(1);
        }
        self.join(gids).await?;
        self.settle().await.map(drop)
    }

    pub(super) async fn change(&self, change: Change) -> Checked {
        let what = format!("{change:?}");
        self.operator.change(change).await.into_result().succeeds(&what).map(drop)
    }

    pub(super) async fn join(&self, gids: &[u64]) -> Checked {
        let group = |gid: &u64| pb::Group { group: *gid, addresses: self.groups[gid].addresses() };
        self.change(Change::Join(Groups { groups: gids.iter().map(group).collect() })).await
    }

    pub(super) async fn leave(&self, gids: &[u64]) -> Checked {
        self.change(Change::Leave(GroupIds { groups: gids.to_vec() })).await
    }

    /// Lists the group `gid` at one address.
    pub(super) async fn update(&self, gid: u64, address: String) -> Checked {
        self.change(Change::Update(Groups {
            groups: vec![pb::Group { group: gid, addresses: vec![address] }],
        }))
        .await
    }

    /// Moves a shard to the group `gid`, unless it is there.
    pub(super) async fn move_shard(&self, shard: u64, gid: u64) -> Checked {
        if owned(&self.config().await?, gid).contains(&shard) {
            return Ok(());
        }
        self.change(Change::Move(Move { shard, group: gid })).await
    }

    /// Moves a shard through `gids`, and waits for each migration.
    pub(super) async fn migrate(&self, shard: u64, gids: &[u64]) -> Checked {
        for gid in gids {
            self.move_shard(shard, *gid).await?;
            self.settle().await?;
        }
        Ok(())
    }

    pub(super) async fn config(&self) -> Checked<Config> {
        let found = self.operator.query(Which::Latest).await.into_result().succeeds("a query")?;
        found.config.ok_or_else(|| "the controller has no config".to_owned())
    }

    /// Waits until each group serves exactly its shards, and has no others. Returns the config.
    pub(super) async fn settle(&self) -> Checked<Config> {
        let (config, begun) = (self.config().await?, Instant::now());
        loop {
            match self.check_placement(&config).await {
                Ok(()) => return Ok(config),
                Err(why) if begun.elapsed() >= WITHIN => {
                    return Err(format!("migrations do not finish: {why}"));
                }
                Err(_) => sleep_ms(100).await,
            }
        }
    }

    async fn check_placement(&self, config: &Config) -> Checked {
        for (gid, group) in &self.groups {
            let status = group.status(group.elected().await?).await?;
            same(&format!("the config of group {gid} ({})", status.notice), status.config, config.num.0)?;
            // A group on old disks keeps the keys of a shard if the controllers have forgotten its next owner.
            let is_kept =
                |shard: &&ShardStatus| group.data_lost.get() && shard.state == "BePulling" && shard.keys > 0;
            let held: BTreeSet<_> = status
                .shards
                .iter()
                .filter(|shard| !is_kept(shard))
                .map(|shard| (shard.shard, shard.state.as_str()))
                .collect();
            let expected = owned(config, *gid).into_iter().map(|shard| (shard, "Serving")).collect();
            same(&format!("the shards of group {gid} ({})", status.notice), held, expected)?;
        }
        Ok(())
    }
}

/// Returns the shards of the group `gid`.
pub(super) fn owned(config: &Config, gid: u64) -> Vec<u64> {
    config.shards_of(GroupId(gid)).map(|shard| shard.0).collect()
}
