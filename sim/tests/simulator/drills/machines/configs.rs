//! Checks the validation of configs and the decisions of a group that follows them, on real and on altered configs.

use std::collections::BTreeSet;

use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_env::random::Draw;
use eraft_machine::ctrler::{Config, CtrlerAnswer, CtrlerQuery, Past, Source, shard_of};
use eraft_machine::shardkv::{Follow, Follower, follow};
use eraft_proto::ctrler as pb;
use prost::Message as _;

use super::ctrler::{Compared, GROUPS};
use crate::drills::{Checked, Choose as _, in_case, same};

/// Returns the configs of a random history.
pub(super) fn history(mutants: Mutants, draw: &mut Draw) -> Checked<Vec<Config>> {
    Compared::evolve(mutants, draw, u64::from(u32::MAX), 50)?.configs()
}

/// Changes one detail of `config`.
fn alter(config: &mut Config, draw: &mut Draw) {
    let (group, addresses) = (GroupId(draw.between(1, GROUPS)), "other:1".parse().expect("it is an address"));
    let shard = draw.below(config.shards.len() as u64) as usize;
    let placement = &mut config.shards[shard];
    let near = |num: ConfigNum, draw: &mut Draw| ConfigNum((num.0 + 1).saturating_sub(draw.below(3)));
    match draw.below(11) {
        0 => placement.owner = draw.chance(0.6).then_some(group),
        1 => placement.epoch = near(config.num, draw),
        2 => {
            placement.source =
                draw.chance(0.7).then_some(Source { group, epoch: near(placement.epoch, draw) })
        }
        3 => placement.pinned = !placement.pinned,
        4 => drop(config.groups.remove(&group)),
        5 => drop(config.groups.insert(draw.one_of(&[group, group, GroupId(0)]), addresses)),
        6 => drop(config.left.pop_first()),
        7 => drop(config.left.insert(group, addresses)),
        8 => config.shards.push(config.shards[shard]),
        _ => {}
    }
}

/// Whether `config` has the documented invariants.
fn is_valid(config: &pb::Config) -> bool {
    let ids = |groups: &[pb::Group]| groups.iter().map(|group| group.group).collect::<BTreeSet<_>>();
    let (joined, sources) = (ids(&config.groups), config.source_groups.iter().copied().filter(|it| *it != 0));
    let is_placed = |shard: usize| {
        let (owner, epoch) = (config.owners[shard], config.epochs[shard]);
        let is_unowned = owner == 0 && joined.is_empty() && !config.pinned.contains(&(shard as u64));
        let has_earlier_source = config.source_groups[shard] == 0 || config.source_epochs[shard] < epoch;
        (is_unowned || joined.contains(&owner)) && epoch <= config.num && has_earlier_source
    };
    (0..config.owners.len()).all(is_placed)
        && !joined.contains(&0)
        && ids(&config.left) == sources.filter(|group| !joined.contains(group)).collect()
}

/// Whether a single command could turn `before` into `after`, as far as a group can tell.
fn may_follow(before: &pb::Config, after: &pb::Config) -> bool {
    let is_consistent = |shard: usize| {
        let (owner, epoch) = (before.owners[shard], before.epochs[shard]);
        let has_source =
            owner == 0 || (after.source_groups[shard], after.source_epochs[shard]) == (owner, epoch);
        match after.owners[shard] == owner {
            true => after.epochs[shard] == epoch,
            false => after.epochs[shard] == after.num && has_source,
        }
    };
    let ids = |config: &pb::Config| config.groups.iter().map(|group| group.group).collect::<Vec<_>>();
    let is_update =
        (ids(before), &before.owners, &before.pinned) == (ids(after), &after.owners, &after.pinned);
    let stays = |old: &pb::Group| {
        after.groups.iter().chain(&after.left).find(|new| new.group == old.group).is_none_or(|new| new == old)
    };
    before.owners.len() == after.owners.len()
        && (0..before.owners.len()).all(is_consistent)
        && (is_update || before.groups.iter().all(stays))
}

pub(super) fn check_validation(mutants: Mutants, draw: &mut Draw) -> Checked {
    let configs = history(mutants, draw)?;
    for _ in 0..250 {
        let num = draw.below(configs.len() as u64) as usize;
        let (before, mut config) = (&configs[num.saturating_sub(1)], configs[num].clone());
        (0..draw.between(1, 2)).for_each(|_| alter(&mut config, draw));
        let (old, new) = (pb::Config::from(before), pb::Config::from(&config));
        in_case(
            &config,
            same(
                "the decoded config",
                Config::try_from(new.clone()).ok().as_ref(),
                is_valid(&new).then_some(&config),
            ),
        )?;
        in_case(
            (before, &config),
            same("whether it follows", config.follows(before).is_ok(), may_follow(&old, &new)),
        )?;
        let has_moved = |shard: &usize| {
            let home = if old.owners[*shard] == 0 { old.source_groups[*shard] } else { old.owners[*shard] };
            home != 0 && ![0, home].contains(&new.owners[*shard])
        };
        in_case(
            (before, &config),
            same("the moves", config.moves_since(before), (0..old.owners.len()).filter(has_moved).count()),
        )?;
        let group = draw.between(1, GROUPS);
        let owned =
            (0..).zip(&new.owners).filter(|(_, owner)| **owner == group).map(|(shard, _)| ShardId(shard));
        same("a group's shards", config.shards_of(GroupId(group)).collect::<Vec<_>>(), owned.collect())?;
    }
    let valid = pb::Config::from(&Config::empty(2));
    let defects = [
        pb::Config::default(),
        pb::Config { epochs: vec![0], ..valid.clone() },
        pb::Config { source_groups: vec![0; 3], ..valid.clone() },
        pb::Config { source_epochs: Vec::new(), ..valid.clone() },
        pb::Config { pinned: vec![1], ..valid.clone() },
        pb::Config { groups: vec![pb::Group::default()], ..valid.clone() },
        pb::Config { left: vec![pb::Group::default()], ..valid },
        pb::Config::from(&Config::empty(4_097)),
    ];
    for (number, config) in defects.into_iter().enumerate() {
        ensure!(Config::try_from(config).is_err(), "the invalid config number {number} was decoded");
    }
    // These are test vectors of `proto/README.md`.
    let shards = [shard_of(b"", 10), shard_of(b"greeting", 4_096), Config::empty(10).shard_of(b"a")];
    same("the shards of known keys", shards, [8, 4_093, 1].map(ShardId))
}

/// A step of a follower. An adoption is reduced to the number of its config and the oldest config that it names.
#[derive(Debug, PartialEq)]
enum Step {
    Adopt(u64, u64),
    Ask(CtrlerQuery),
    Wait,
    Stop,
}

fn step_of(next: Result<Follow, String>) -> Step {
    match next {
        Ok(Follow::Adopt(adopt)) => {
            Step::Adopt(pb::Config::decode(adopt.config).unwrap_or_default().num, adopt.oldest)
        }
        Ok(Follow::Ask(query)) => Step::Ask(query),
        Ok(Follow::Wait) => Step::Wait,
        Err(_) => Step::Stop,
    }
}

pub(super) fn check_following(mutants: Mutants, draw: &mut Draw) -> Checked {
    let configs = history(mutants, draw)?;
    let last = configs.len() as u64 - 1;
    for _ in 0..300 {
        let adopted = draw.below(last + 1);
        let near = |draw: &mut Draw| (adopted + draw.below(5)).saturating_sub(1).min(last);
        let (oldest, latest, num) = (draw.one_of(&[0, 1]) * near(draw), near(draw), near(draw));
        let mut config = draw.chance(0.8).then(|| configs[num as usize].clone());
        let before = (adopted > 0).then(|| configs[adopted as usize].clone());
        let (me, holds, data_lost) =
            (GroupId(draw.between(1, GROUPS)), draw.chance(0.3) && adopted > 0, draw.chance(0.2));
        let past = draw.one_of(&[
            Past::Clear,
            Past::Clear,
            Past::Lost(ConfigNum(latest)),
            Past::Left(ConfigNum(latest)),
        ]);
        if let Some(config) =
            config.as_mut().filter(|_| past == Past::Clear && !data_lost && draw.chance(0.3))
        {
            config.shards[0].epoch = ConfigNum(config.shards[0].epoch.0 + 1);
        }
        let found = config.as_ref().map(|config| config.num.0);
        let plain = match found {
            Some(num) if num > adopted && num <= oldest.max(adopted + 1) => Step::Adopt(num, oldest),
            _ if oldest > adopted + 1 => Step::Ask(CtrlerQuery::Num(ConfigNum(oldest))),
            _ if latest > adopted => Step::Ask(CtrlerQuery::After(ConfigNum(adopted))),
            _ => Step::Wait,
        };
        let contradicts = before.iter().zip(&config).any(|(old, new)| !may_follow(&old.into(), &new.into()));
        let is_new = !holds && before.iter().all(|config| !config.groups.contains_key(&me));
        let answer = CtrlerAnswer::Config { config, latest: ConfigNum(latest), oldest: ConfigNum(oldest) };
        let follower = Follower { me, config: before, holds, data_lost };
        let case = (&follower, past, &answer);
        in_case(case, same("the plain step", &step_of(Ok(follow(ConfigNum(adopted), &answer))), &plain))?;
        let step = step_of(follower.next(past, &answer));
        // A group without data may skip to any config before the one that it has found.
        let made_up = match step {
            Step::Adopt(made_up, _) if is_new => made_up.min(num.saturating_sub(1)).max(adopted + 1),
            _ => adopted + 1,
        };
        let expected = match (past, plain) {
            (Past::Lost(_), _) if is_new && !data_lost => Step::Stop,
            (Past::Left(_), _) if is_new && found == Some(latest) => Step::Adopt(latest, latest),
            (Past::Left(last), _) if is_new => Step::Ask(CtrlerQuery::Num(last)),
            (_, Step::Adopt(num, _)) if num > adopted + 1 && data_lost => Step::Adopt(made_up, num),
            (_, Step::Adopt(num, _)) if num > adopted + 1 && !is_new => Step::Stop,
            (_, Step::Adopt(num, _)) if num == adopted + 1 && contradicts && !data_lost => Step::Stop,
            (_, step) => step,
        };
        in_case(case, same("the step", step, expected))?;
        let further = (!is_new && past != Past::Clear).then_some(ConfigNum(latest));
        in_case(case, same("the config before a rollback", follower.was_further(past), further))?;
        in_case(
            case,
            same(
                "whether it may serve",
                follower.may_serve_until_pulled(past),
                !data_lost && further.is_none(),
            ),
        )?;
        in_case(
            case,
            same("whether it is ahead", follower.check_latest(ConfigNum(latest)).is_err(), latest < adopted),
        )?;
    }
    Ok(())
}
