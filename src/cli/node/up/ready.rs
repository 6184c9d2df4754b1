//! Waits until the started cluster is ready: leaders are elected and, in a sharded cluster, the groups have joined and
//! serve their shards.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::join_all;

use super::layout::RaftGroup;
use crate::cli::cluster::status;
use crate::cli::common::client::surroundings;
use crate::cli::common::failure::{Code, Failure, outcome};
use crate::cli::common::output::note;
use crate::cli::node::serve::group_directory;
use eraft_base::errors::ErrorCode;
use eraft_base::types::{ConfigNum, GroupId};
use eraft_client::{Client, ClientOptions, Found, Outcome, Which};
use eraft_env::Env;
use eraft_machine::ctrler::Config;
use eraft_ops::Connection;
use eraft_ops::space::warnings_about;
use eraft_proto::admin::Status;
use eraft_proto::ctrler::change::Change;
use eraft_proto::ctrler::{Create, Group, Groups};
use eraft_proto::status::NodeRole;

/// The most time that a new cluster may take until it serves.
const READY_MAX: Duration = Duration::from_secs(30);

/// The longest wait for the groups to report their sizes.
const SIZES_MAX: Duration = Duration::from_secs(3);

/// The most time for one attempt to find the cluster ready.
const ATTEMPT: Duration = Duration::from_millis(500);
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(50);

/// What is needed to ask the nodes, and to explain a failure.
pub(super) struct Waiting {
    pub around: Env,
    /// The paths of the nodes' logs.
    pub logs: String,
    /// Where all data is.
    pub data: PathBuf,
    pub cluster_id: String,
    /// Whether groups with missing data may restart empty.
    pub data_lost: bool,
}

impl Waiting {
    /// Returns the leader of a single group, if it answers.
    pub(super) async fn single(&self, group: &RaftGroup) -> Result<Option<u64>, Failure> {
        let client = self.client(group)?;
        let ask = async || matches!(client.get("".into()).await, Outcome::Ok(_)).then_some(());
        self.until("no leader is available", ask).await?;
        Ok(status::leader(self.ask_all(group).await.iter()))
    }

    /// Returns the config under which the groups serve all shards. Lets groups join that have no data yet; the first
    /// time, all groups.
    pub(super) async fn sharded(
        &self,
        ctrlers: &RaftGroup,
        groups: &[RaftGroup],
        fresh: &BTreeSet<GroupId>,
        shards: Option<u64>,
    ) -> Result<Config, Failure> {
        let client = self.client(ctrlers)?;
        let latest = async || match client.query(Which::Latest).await {
            Outcome::Ok(Found { config, .. }) => config,
            _ => None,
        };
        let mut config = self.until("no controller is available", latest).await?;
        if let Some(shards) = shards.filter(|shards| *shards != config.shards.len() as u64) {
            outcome(
                "--shards",
                client.change(Change::Create(Create { shards })).await,
                "check the node logs",
            )?;
        }
        let is_first = config.num == ConfigNum(0);
        let at = |group: &RaftGroup| {
            let addresses = group.nodes.values().map(ToString::to_string).collect();
            group.id().map(|id| Group { group: id.0, addresses })
        };
        let (known, others): (Vec<_>, Vec<_>) =
            groups.iter().filter_map(at).partition(|group| config.groups.contains_key(&GroupId(group.group)));
        let new: Vec<_> =
            others.into_iter().filter(|group| is_first || fresh.contains(&GroupId(group.group))).collect();
        let without_data = known.iter().map(|group| GroupId(group.group)).find(|group| fresh.contains(group));
        if let Some(group) = without_data.filter(|_| !self.data_lost) {
            let message = format!(
                "group {group} owns shards, but its directory {} was missing: restore it in place of the new \
                 empty one, or start with --data-lost if the data is permanently lost",
                group_directory(&self.data, group).display()
            );
            return Err(Failure::new(Code::Unhealthy, message));
        }
        // With another `--port-base` the groups have other addresses than before.
        let moved = known.into_iter().filter(|group| {
            config.addresses(GroupId(group.group)).is_none_or(|at| at.as_slice() != group.addresses)
        });
        let moved: Vec<_> = moved.collect();
        for change in [Change::Update(Groups { groups: moved }), Change::Join(Groups { groups: new })] {
            if matches!(&change, Change::Update(groups) | Change::Join(groups) if groups.groups.is_empty()) {
                continue;
            }
            let answer = client.change(change).await;
            // The groups may have reported their addresses meanwhile.
            if answer.code() != Some(ErrorCode::NoChange) {
                let num = outcome("joining the groups", answer, "check the node logs")?;
                if !is_first {
                    self.warn_of_shortages(ctrlers, groups, &client, num).await;
                }
            }
        }
        config = self.until("no controller is available", latest).await?;
        for group in groups {
            let what = format!("group {} is not ready", group.id().unwrap_or_default());
            let serves =
                async || self.ask_all(group).await.iter().any(|node| serves(node, &config)).then_some(());
            let ready = self.until(&what, serves).await;
            let nodes = self.ask_all(group).await;
            if let Err(mut failure) = ready {
                let notices = nodes.iter().map(|node| &node.notice[..]).filter(|notice| !notice.is_empty());
                let notices: BTreeSet<&str> = notices.collect();
                for notice in notices {
                    failure.message += &format!("; it reports: {notice}");
                }
                return Err(failure);
            }
            if let Some(ahead) = nodes.iter().find(|node| is_first && node.config > config.num.0) {
                note(&format!(
                    "group {} is at config {}, which the controllers have lost: shards moved since config {} \
                     are unreachable. Stop the cluster and restore the controllers' data directory",
                    ahead.group, ahead.config, config.num
                ));
            }
        }
        Ok(config)
    }

    /// Warns if the shards that config `num` moves do not fit.
    async fn warn_of_shortages(
        &self,
        ctrlers: &RaftGroup,
        groups: &[RaftGroup],
        client: &Client,
        num: ConfigNum,
    ) {
        // The nodes have only just been started. If one is late, the wait for its shards reports that.
        let is_led = async |group| self.ask_all(group).await.iter().any(|node| node.is(NodeRole::Leader));
        let are_led = async || join_all(groups.iter().map(is_led)).await.iter().all(|led| *led).then_some(());
        let _ = self.around.clock.within(SIZES_MAX, pin!(self.until("no leader", are_led))).await;
        let mut connection = Connection::sharded(ctrlers.cluster(), self.around.clone());
        connection.cluster_id = Some(self.cluster_id.clone());
        warnings_about(&connection, client, num).await.iter().for_each(|warning| note(warning));
    }

    /// Creates a client of `group`.
    fn client(&self, group: &RaftGroup) -> Result<Client, Failure> {
        let mut options = ClientOptions::new(group.nodes.clone());
        options.cluster_id = self.cluster_id.clone();
        options.deadline_ms = u64::try_from(ATTEMPT.as_millis()).unwrap_or(u64::MAX);
        Ok(Client::new(options, surroundings()?, None))
    }

    async fn ask_all(&self, group: &RaftGroup) -> Vec<Status> {
        let asked = group.nodes.values().map(|address| status::ask(*address, ATTEMPT, &self.around));
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Repeats `ask` until it returns a value, or fails if that takes too long.
    async fn until<T>(&self, what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> Result<T, Failure> {
        let begun = self.around.clock.now();
        loop {
            if let Some(answer) = ask().await {
                return Ok(answer);
            }
            if self.around.clock.now().since(begun) > READY_MAX {
                let message = format!("{what} after {} s; see {}", READY_MAX.as_secs(), self.logs);
                return Err(Failure::new(Code::Unavailable, message));
            }
            self.around.clock.sleep(PAUSE).await;
        }
    }
}

/// Whether `node` leads a group that serves the shards that it has in `config`.
fn serves(node: &Status, config: &Config) -> bool {
    let serving = |shard: u64| {
        let mut here = node.shards.iter().filter(|here| here.shard == shard);
        here.any(|here| matches!(&here.state[..], "Serving" | "GCing" | "Leaving"))
    };
    let mut owned = config.shards_of(GroupId(node.group));
    node.is(NodeRole::Leader) && node.config >= config.num.0 && owned.all(|shard| serving(shard.0))
}
