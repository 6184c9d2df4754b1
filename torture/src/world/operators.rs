//! Simulated operators, which run the real `eraft` CLI commands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{GroupId, NodeId};
use eraft_env::link::Party;
use eraft_env::random::Draw;
use eraft_machine::ctrler::SHARDS_DEFAULT;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::scenario::{ActionKind, Command, CommandKind};
use eraft_sim_plan::schedule::{FaultEvent, Placed};
use eraft_sim_pure::outcome::{Hit, Violation};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::{Phase, World};
use crate::cluster::process::{self, Said};

/// The deadline of one command, in seconds.
const DEADLINE_S: u64 = 5;
/// The pause before a command that was not answered is repeated.
const AGAIN: Duration = Duration::from_millis(200);
/// The exit code of a command that was refused.
const REFUSED: i32 = 1;
/// The exit code for a usage error.
const USAGE: i32 = 2;
/// The exit code of a command that may have taken effect.
const UNKNOWN: i32 = 4;
/// The time in which a new cluster has to be there.
const READY_MAX: Duration = Duration::from_secs(60);

impl Said {
    /// Whether it did what it was asked for.
    pub(crate) fn is_ok(&self) -> bool {
        self.code == Some(0)
    }

    /// Whether there is no use in trying again.
    pub(super) fn is_final(&self) -> bool {
        self.is_ok() || self.code == Some(REFUSED)
    }

    /// Whether it may have taken effect although it did not say so.
    pub(super) fn is_unknown(&self) -> bool {
        self.code == Some(UNKNOWN)
    }
}

/// The latest config, as `eraft query` prints it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
pub(super) struct Config {
    pub(super) config: u64,
    oldest: u64,
    shards: Vec<Shard>,
    groups: Vec<Group>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
struct Shard {
    shard: u64,
    group: Option<u64>,
    pinned: bool,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
struct Group {
    group: u64,
    joined: bool,
}

impl Config {
    /// The placement that an operator's change is chosen from. The first config has no groups, so no rollback goes to it.
    fn placed(&self) -> Placed {
        Placed {
            shards: self.shards.iter().map(|at| (at.group.map(GroupId), at.pinned)).collect(),
            joined: self.groups.iter().filter(|at| at.joined).map(|at| GroupId(at.group)).collect(),
            earlier: (self.oldest.max(2)..self.config).collect(),
        }
    }

    /// Whether these shards, from the first to the last one, are at `group`.
    pub(super) fn has_at(&self, (first, last): (u64, u64), group: GroupId) -> Result<(), String> {
        let mut shards = self.shards.iter().filter(|at| (first..=last).contains(&at.shard));
        match shards.find(|at| at.group != Some(group.0)) {
            Some(at) => Err(format!("shard {} is at {:?}, not at {group}", at.shard, at.group)),
            None => Ok(()),
        }
    }
}

impl World {
    /// Runs one of eraft's own commands.
    pub(super) async fn eraft(&self, mut arguments: Vec<String>) -> Result<Said, String> {
        arguments.extend(["--timeout".to_owned(), format!("{DEADLINE_S}s")]);
        process::run(&self.cluster.setup().eraft, &arguments).await
    }

    /// Runs a command to the controllers.
    pub(super) async fn command(&self, kind: &CommandKind) -> Result<Said, String> {
        let words: Vec<String> = match kind {
            CommandKind::Join(groups) => {
                let groups = groups.iter().map(|group| self.named(*group));
                std::iter::once(Ok("join".to_owned())).chain(groups).collect::<Result<_, _>>()?
            }
            CommandKind::Leave(groups) => {
                std::iter::once("leave".to_owned()).chain(groups.iter().map(ToString::to_string)).collect()
            }
            CommandKind::Move(shard, group) => vec!["move".to_owned(), shard.to_string(), group.to_string()],
            CommandKind::Unpin(shard) => vec!["unpin".to_owned(), shard.to_string()],
            CommandKind::Rollback(config) => vec!["rollback".to_owned(), config.to_string()],
            CommandKind::Query(None) => vec!["query".to_owned()],
            CommandKind::Query(Some(config)) => vec!["query".to_owned(), config.to_string()],
        };
        self.to_ctrlers(words).await
    }

    async fn to_ctrlers(&self, mut words: Vec<String>) -> Result<Said, String> {
        let ctrlers = self.cluster.layout().list(Place::Ctrlers);
        words.extend(["-o", "json", "--ctrlers", &ctrlers].map(str::to_owned));
        self.eraft(words).await
    }

    /// The addresses of a group's nodes, also for a group that does not exist.
    fn addresses_of(&self, group: GroupId) -> Result<String, String> {
        match self.cluster.layout().list(Place::Group(group)) {
            list if list.is_empty() => {
                self.cluster.nobody().addresses(group).map_err(|error| error.to_string())
            }
            list => Ok(list),
        }
    }

    fn named(&self, group: GroupId) -> Result<String, String> {
        Ok(format!("{group}={}", self.addresses_of(group)?))
    }

    /// The latest config, if the controllers tell it.
    pub(super) async fn config(&self) -> Option<Config> {
        serde_json::from_str(&self.command(&CommandKind::Query(None)).await.ok()?.out).ok()
    }

    /// Repeats a command until it is carried out. An error means that it was not, for so long that the cluster cannot be
    /// used.
    async fn insist(&self, words: Vec<String>) -> Result<(), String> {
        let begun = Instant::now();
        let mut may_be_done = false;
        loop {
            let said = self.to_ctrlers(words.clone()).await?;
            may_be_done |= said.is_unknown();
            // What has taken effect without an answer is refused the next time.
            if said.is_ok() || may_be_done && said.is_final() {
                return Ok(());
            }
            if said.is_final() || begun.elapsed() > READY_MAX {
                return Err(format!("eraft {}: {}", words.join(" "), said.error));
            }
            sleep(AGAIN).await;
        }
    }

    /// Sets the number of shards and joins the initial groups, before clients and faults start.
    pub async fn bootstrap(&self) -> Result<(), String> {
        let cluster = &self.plan.configuration.cluster;
        if cluster.ctrlers == 0 {
            return Ok(());
        }
        if cluster.shards != SHARDS_DEFAULT as u64 {
            self.insist(["create", "--shards", &cluster.shards.to_string()].map(str::to_owned).into())
                .await?;
        }
        let groups = (0..cluster.joined.min(cluster.groups)).map(places::group);
        let groups = groups.map(|group| self.named(group)).collect::<Result<Vec<String>, _>>()?;
        if groups.is_empty() {
            return Ok(());
        }
        self.insist([vec!["join".to_owned()], groups].concat()).await
    }

    /// Carries out a fault that is an operator's change of the placement.
    pub(super) async fn change_placement(&self, fault: &FaultEvent, draw: &mut Draw) -> Result<(), String> {
        let Some(config) = self.config().await else { return Ok(()) };
        let groups = self.plan.configuration.cluster.groups;
        let Some(command) = fault.command(&config.placed(), groups, draw) else { return Ok(()) };
        let words = command.to_string();
        self.note(&format!("an operator commands: {words}"));
        self.hits.lock().push(Hit {
            fault: fault.id.clone(),
            at_ms: self.elapsed_ms(),
            parties: vec![words],
        });
        let said = self.command(&command).await?;
        self.count(fault.kind(), said.is_ok());
        Ok(())
    }

    /// Lets an operator transfer the leadership to the first node of `hit`.
    pub(super) async fn transfer_leadership(&self, hit: &[Party]) -> Result<(), String> {
        let Some(Party::Node(id)) = hit.first() else { return Ok(()) };
        let node = &self.cluster.layout().nodes()[id];
        let cluster = self.cluster.layout().list(node.place);
        let words = ["member", "transfer", "--to", &node.number.to_string(), "--cluster", &cluster];
        let said = self.eraft(words.map(str::to_owned).into()).await?;
        self.count(ActionKind::OpsTransfer, said.is_ok());
        Ok(())
    }

    /// Runs an operator of the workload to the end of the run.
    pub(super) async fn run_operator(self: Arc<Self>, number: usize) -> Result<(), String> {
        let own = |lists: &[Vec<Command>]| lists.get(number).cloned().unwrap_or_default();
        for command in own(&self.plan.commands) {
            sleep(Duration::from_millis(command.think_ms)).await;
            if self.phases.now() != Phase::Safety {
                break;
            }
            self.command(&command.kind).await?;
        }
        self.phases.reached(Phase::Liveness).await;
        for command in own(&self.plan.liveness_commands) {
            sleep(Duration::from_millis(command.think_ms)).await;
            self.until_answered(&command.kind).await?;
        }
        self.phases.reached(Phase::Final).await;
        self.until_answered(&CommandKind::Query(None)).await
    }

    /// Repeats a command after the faults until it is carried out or refused; too long a wait is a violation.
    async fn until_answered(&self, kind: &CommandKind) -> Result<(), String> {
        let begun = Instant::now();
        let most = Duration::from_millis(self.plan.configuration.phases.acknowledge_ms);
        loop {
            let said = self.command(kind).await?;
            if said.is_final() {
                return Ok(());
            }
            if said.code == Some(USAGE) {
                return Err(format!("`{kind}` was not understood: {}", said.error));
            }
            if begun.elapsed() > most {
                let message = format!(
                    "`{kind}` had no answer {} s after the faults had stopped: {}",
                    most.as_secs(),
                    said.error
                );
                self.violate(Violation::new("sim.liveness", message));
                return Ok(());
            }
            sleep(AGAIN).await;
        }
    }

    /// Lets a group join whenever none is joined, because the store could not serve any client.
    pub(super) async fn keep_joined(self: Arc<Self>) -> Result<(), String> {
        loop {
            sleep(AGAIN * 5).await;
            let is_empty = |config: Config| !config.groups.iter().any(|group| group.joined);
            if self.config().await.is_some_and(is_empty) {
                self.command(&CommandKind::Join(BTreeSet::from([places::group(0)]))).await?;
            }
        }
    }

    /// Waits until every shard is served by the group that has it in the latest config; too long a wait is a violation.
    pub(super) async fn settle(&self) {
        if self.plan.configuration.cluster.groups == 0 {
            return;
        }
        let begun = Instant::now();
        let most = Duration::from_millis(self.plan.configuration.phases.settle_ms);
        while let Some(why) = self.unsettled().await {
            if begun.elapsed() > most {
                let message =
                    format!("not every shard is served where it belongs within {} s: {why}", most.as_secs());
                return self.violate(Violation::new("sim.liveness", message));
            }
            sleep(AGAIN).await;
        }
    }

    pub(super) async fn unsettled(&self) -> Option<String> {
        let Some(config) = self.config().await else {
            return Some("the controllers do not answer".to_owned());
        };
        let mut owned: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for shard in &config.shards {
            let Some(group) = shard.group else {
                return Some(format!("shard {} is at no group", shard.shard));
            };
            owned.entry(group).or_default().push(shard.shard);
        }
        for (group, shards) in owned {
            let nodes: Vec<NodeId> = self.cluster.layout().of(Place::Group(GroupId(group)));
            let said = crate::cluster::status::of_all(self.cluster.layout(), &nodes).await;
            let leader = crate::cluster::status::leader(&said).and_then(|leader| said.get(&leader));
            let Some(leader) = leader else { return Some(format!("g{group} has no leader")) };
            let serves =
                |shard: &u64| leader.shards.iter().any(|at| at.shard == *shard && at.state == "Serving");
            if let Some(shard) = shards.iter().find(|shard| !serves(shard)) {
                return Some(format!("g{group} does not serve shard {shard}"));
            }
        }
        None
    }
}
