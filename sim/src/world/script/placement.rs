//! Script steps that send commands to the controllers, and assertions about their configs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::ctrler::Config;
use eraft_sim_operators::{Answer, Operator, Operators};
use eraft_sim_plan::scenario::{CommandKind, Step, places};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::statement;
use futures_util::future::join_all;
use madsim::runtime::NodeHandle;
use madsim::time::timeout;

use super::Checked;
use super::backend::Simulated;

/// Numbers of a script's operators begin after this; those of the scenario's stay below.
const NUMBER_BASE: u64 = places::OPERATORS + 50;
/// The deadline of a script's operators is long, because the script has its own time limits.
const DEADLINE_MS: u64 = 60_000;
/// The time for the answer to a query.
const ANSWER_WITHIN_MS: u64 = 10_000;

/// An operator on a machine of its own.
#[derive(Clone)]
struct Desk {
    node: NodeHandle,
    operator: Arc<Operator>,
}

/// What the script knows of placements.
#[derive(Default)]
pub(super) struct Placements {
    desks: Vec<Desk>,
    /// The config at the last claim about it.
    claimed: Option<Config>,
    /// Every config that was seen.
    seen: BTreeMap<ConfigNum, Config>,
}

impl Simulated {
    pub(super) async fn placement_step(&mut self, step: &Step) -> Checked {
        match step {
            Step::Operate { commands, at_once, refused, within_ms } => {
                let mut desks = Vec::new();
                for number in 0..commands.len() {
                    desks.push(self.desk(if *at_once { number } else { 0 }).await);
                }
                let all = desks.into_iter().zip(commands);
                let work = all.map(|(desk, list)| {
                    obeyed(self.run.operators.clone(), desk, list.clone(), *refused, *within_ms)
                });
                if *at_once {
                    return join_all(work).await.into_iter().collect();
                }
                for one in work {
                    one.await?;
                }
                Ok(())
            }
            Step::Placement { groups, moved, configs } => {
                let latest = self.latest().await?;
                let before = self.placements.claimed.replace(latest.clone());
                check(&self.run.operators, &latest, groups)?;
                let before = before.unwrap_or_else(|| Config::empty(latest.shards.len()));
                if let Some(wanted) = moved {
                    let owners = latest.shards.iter().zip(&before.shards);
                    let found = owners.filter(|(now, then)| now.owner != then.owner).count() as u64;
                    if found != *wanted {
                        return Err(statement!(
                            "{actual} shards changed their group in config {config}, instead of {expected}",
                            actual = found,
                            config = latest.num,
                            expected = wanted
                        ));
                    }
                }
                match configs {
                    Some(wanted) if latest.num.0 - before.num.0 != *wanted => Err(statement!(
                        "the latest config is {actual} instead of {expected}",
                        actual = latest.num,
                        expected = ConfigNum(before.num.0 + wanted)
                    )),
                    _ => Ok(()),
                }
            }
            Step::Placed { shards: (first, last), group } => {
                let latest = self.latest().await?;
                for shard in *first..=*last {
                    let owner = latest.placement(ShardId(shard)).and_then(|placement| placement.owner);
                    if owner != Some(*group) {
                        return Err(statement!(
                            "the owner of shard {shard} is {actual} instead of {expected}",
                            shard = ShardId(shard),
                            actual = owner,
                            expected = group
                        ));
                    }
                }
                Ok(())
            }
            Step::History => {
                let latest = self.latest().await?;
                for num in 0..=latest.num.0 {
                    let config = self.query(Some(num)).await?;
                    if config.num != ConfigNum(num) {
                        return Err(statement!(
                            "the controllers answer a query for config {expected} with config {actual}",
                            expected = ConfigNum(num),
                            actual = config.num
                        ));
                    }
                    let before = self.placements.seen.entry(config.num).or_insert_with(|| config.clone());
                    if *before != config {
                        let owners =
                            |it: &Config| it.shards.iter().map(|shard| shard.owner).collect::<Vec<_>>();
                        return Err(statement!(
                            "two queries for config {num} got different answers; the owners of its shards \
                             were {expected}, and are now {actual}",
                            num = config.num,
                            expected = owners(before),
                            actual = owners(&config)
                        ));
                    }
                }
                Ok(())
            }
            _ => Err("this is not a step about placement".into()),
        }
    }

    /// Whether the shard was at this group at the last claim about the placement.
    pub(super) fn was_at(&self, shard: ShardId, group: GroupId) -> bool {
        let placement = self.placements.claimed.as_ref().and_then(|config| config.placement(shard));
        placement.is_some_and(|placement| placement.owner == Some(group))
    }

    async fn latest(&mut self) -> Result<Config, Statement> {
        self.query(None).await
    }

    async fn query(&mut self, number: Option<u64>) -> Result<Config, Statement> {
        let (operators, desk) = (self.run.operators.clone(), self.desk(0).await);
        match ask(operators, desk, CommandKind::Query(number), ANSWER_WITHIN_MS).await? {
            Answer::Found(found) => found.config.ok_or_else(|| {
                statement!(
                    "the controllers do not have config {config}",
                    config = number.map_or(found.latest, ConfigNum)
                )
            }),
            other => Err(statement!("a query {answer}", answer = answered(&other))),
        }
    }

    /// The script's operator with this number.
    async fn desk(&mut self, number: usize) -> Desk {
        while self.placements.desks.len() <= number {
            let party = NUMBER_BASE + self.placements.desks.len() as u64;
            let (node, operator) = self.run.operators.script_operator(party, DEADLINE_MS).await;
            self.placements.desks.push(Desk { node, operator });
        }
        self.placements.desks[number].clone()
    }
}

/// How a command has ended, as the predicate of a sentence.
fn answered(answer: &Answer) -> Statement {
    match answer {
        Answer::Made(num) => statement!("created config {num}", num),
        Answer::Refused(why) => statement!("was rejected: {why}"),
        Answer::Found(_) => "was answered".into(),
        Answer::Unknown(why) => statement!("has an unknown outcome: {why}"),
    }
}

/// One command of one operator.
async fn ask(
    operators: Arc<Operators>,
    desk: Desk,
    command: CommandKind,
    within_ms: u64,
) -> Result<Answer, Statement> {
    let words = command.to_string();
    let asking = desk.node.spawn(async move { operators.command(&desk.operator, &command).await });
    match timeout(Duration::from_millis(within_ms), asking).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(error)) => Err(statement!("`{words}`: {error}")),
        Err(_) => Err(statement!("`{words}` was not answered within {within_ms} ms")),
    }
}

/// Gives one operator's commands in order. Each one has to take effect, or to be refused if the step says so.
async fn obeyed(
    operators: Arc<Operators>,
    desk: Desk,
    commands: Vec<CommandKind>,
    refused: bool,
    within_ms: u64,
) -> Checked {
    for command in commands {
        let words = command.to_string();
        match (ask(operators.clone(), desk.clone(), command, within_ms).await?, refused) {
            (Answer::Made(_) | Answer::Found(_), false) | (Answer::Refused(_), true) => {}
            (Answer::Made(num), true) => {
                return Err(statement!("`{words}` was not refused; it made config {num}", num));
            }
            (Answer::Refused(why), false) => return Err(statement!("`{words}` was refused: {why}")),
            (other, _) => return Err(statement!("`{words}` {answer}", answer = answered(&other))),
        }
    }
    Ok(())
}

/// Checks that the config has these groups with their addresses, and that no group has two shards more than another
/// one, apart from pins.
fn check(operators: &Operators, config: &Config, groups: &BTreeSet<GroupId>) -> Checked {
    let found: BTreeSet<GroupId> = config.groups.keys().copied().collect();
    if found != *groups {
        return Err(statement!(
            "config {num} has the groups {actual} instead of {expected}",
            num = config.num,
            actual = found,
            expected = groups
        ));
    }
    for (group, addresses) in &config.groups {
        if addresses.as_slice() != operators.addresses_of(*group) {
            return Err(statement!(
                "config {num} lists {group} at {actual} instead of {expected}",
                num = config.num,
                group,
                actual = addresses.to_string(),
                expected = operators.addresses_of(*group).join(",")
            ));
        }
    }
    let mut shares: BTreeMap<GroupId, usize> = groups.iter().map(|group| (*group, 0)).collect();
    for (shard, placement) in config.placements() {
        let share = placement.owner.and_then(|owner| shares.get_mut(&owner));
        match share {
            Some(share) => *share += 1,
            None if groups.is_empty() && placement.owner.is_none() => {}
            None => {
                return Err(statement!(
                    "the owner of shard {shard} is {actual}, which is not a group of config {num}",
                    shard,
                    actual = placement.owner,
                    num = config.num
                ));
            }
        }
    }
    let (least, most) = (shares.values().min(), shares.values().max());
    match least.zip(most) {
        Some((least, most)) if most > &(least + 1) => {
            let shares: Vec<_> =
                shares.iter().map(|(group, count)| statement!("{group} has {count}", group)).collect();
            Err(statement!("config {num} does not balance the shards: {shares}", num = config.num, shares))
        }
        _ => Ok(()),
    }
}
