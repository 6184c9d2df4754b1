//! Checks of the controllers' config, and of the shards that are on their way.

use std::collections::BTreeMap;

use bytesize::ByteSize;

use super::super::placement::ranges;
use super::super::status::Gathered;
use super::finding::Finding;
use super::finding::Severity::{Advice, Critical, Warning};
use super::groups::RaftGroup;
use crate::machine::ctrler::Config;
use crate::proto::admin::{ShardStatus, Status};
use crate::types::{ConfigNum, GroupId, ShardId};

pub(super) fn check(found: &Gathered, groups: &[RaftGroup<'_>]) -> Vec<Finding> {
    if let Some(reason) = &found.without_config {
        let (what, why) = ("the controllers do not say which groups there are", reason.clone());
        let remedy = "see to the controllers first; the groups were not looked at";
        return vec![Finding::new(Critical, "config", what, why, remedy).if_lasting("")];
    }
    let Some(config) = &found.config else { return Vec::new() };
    if config.groups.is_empty() {
        let (what, why) = ("no group has joined", "no key can be read or written");
        let remedy = "let groups join: `eraft join GID=HOST:PORT,HOST:PORT,HOST:PORT`; but if there were groups before, the \
                      controllers have lost their data: see docs/TROUBLESHOOTING.md";
        return vec![Finding::new(Warning, "joined", what, why, remedy)];
    }
    let of_shards = groups.iter().filter_map(|group| Some((group.id?, group)));
    let mut all = Vec::new();
    for (id, group) in of_shards {
        let Some(leader) = group.leader() else { continue };
        all.extend(on_their_way(config, id, leader, groups));
        all.extend(old_copies(config, id, leader, groups));
        if group.has_left && leader.shards.is_empty() {
            let (what, why) = (format!("group {id} has left and has no shard any more"), "nobody needs it");
            all.push(Finding::new(Advice, "left", what, why, "stop its nodes"));
        } else if !group.has_left && leader.config < config.num.0 {
            let what =
                format!("group {id} follows config {}, and the latest is {}", leader.config, config.num);
            let why = "it does not know yet which shards it has to serve or to give away";
            let remedy = "look whether its leader reaches the controllers, and what it logs";
            let standstill = format!("{id} {}", leader.config);
            all.push(Finding::new(Warning, "config", what, why, remedy).if_lasting(standstill));
        }
    }
    all
}

fn leader_of<'a>(group: GroupId, groups: &[RaftGroup<'a>]) -> Option<&'a Status> {
    groups.iter().find(|known| known.id == Some(group)).and_then(RaftGroup::leader)
}

/// The state of a shard in `leader`'s group.
fn state_of(shard: u64, leader: &Status) -> impl Iterator<Item = &str> {
    leader.shards.iter().filter(move |here| here.shard == shard).map(|here| &here.state[..])
}

/// Stands for the state of a shard whose source has given all of it away and deleted its copy.
const LOST: &str = "lost";

/// Shards of group `id` that have not arrived, or whose last owner has not let go of them.
fn on_their_way(config: &Config, id: GroupId, leader: &Status, groups: &[RaftGroup<'_>]) -> Vec<Finding> {
    let leaves = |group: GroupId, shard: u64| {
        leader_of(group, groups).is_some_and(|leader| state_of(shard, leader).any(|state| state == "Leaving"))
    };
    // A group that has not adopted config `given` yet does not know that it had the shard before.
    let has_nothing = |group: GroupId, shard: u64, given: ConfigNum| {
        leader_of(group, groups).is_some_and(|leader| {
            leader.config >= given.0 && state_of(shard, leader).all(|state| state == "Deleting")
        })
    };
    let mut waiting: BTreeMap<(&str, Option<GroupId>), Vec<&ShardStatus>> = BTreeMap::new();
    for shard in &leader.shards {
        let placement = config.placement(ShardId(shard.shard)).copied().unwrap_or_default();
        let source = placement.source.map(|source| source.group).filter(|_| shard.state != "Deleting");
        if ["Pulling", "GCing", "Deleting"].contains(&shard.state.as_str()) {
            // A shard that came back before it was pulled is still served here.
            let is_served =
                source.is_some_and(|source| leaves(source, shard.shard) || leaves(id, shard.shard));
            let is_lost = shard.state == "Pulling"
                && placement.owner == Some(id)
                && source.is_some_and(|source| has_nothing(source, shard.shard, placement.epoch));
            let state = match (is_served, is_lost) {
                (true, _) => "Leaving",
                (false, true) => LOST,
                (false, false) => &shard.state[..],
            };
            waiting.entry((state, source)).or_default().push(shard);
        }
    }
    let finding = |((state, source), shards): ((&str, Option<GroupId>), Vec<&ShardStatus>)| {
        if state == LOST {
            return lost(id, groups, &shards);
        }
        let which = ranges(shards.iter().map(|shard| ShardId(shard.shard)));
        let one = shards.len() == 1;
        let (shard, stay, are) = if one { ("shard", "stays", "is") } else { ("shards", "stay", "are") };
        let what = format!("{shard} {which} of group {id} {stay} in {state}");
        let (severity, effect) = match state {
            "Pulling" => (Critical, format!("{shard} {which} {are} not served until the data is there")),
            "Leaving" => (Warning, "all is served, by the last owner".to_owned()),
            "GCing" => (Warning, "all is served, but the last owner keeps its copy".to_owned()),
            _ => (Warning, "all is served, but what is left takes room".to_owned()),
        };
        let from = source.and_then(|source| groups.iter().find(|group| group.id == Some(source)));
        let silent = from.map(RaftGroup::silent).unwrap_or_default();
        let cause = from.map(|from| match (from.answers().next().is_some(), from.leader().is_some()) {
            (false, _) => format!("; no node of {}, which has the data, answers", from.name()),
            (true, false) => format!("; {}, which has the data, has no leader", from.name()),
            (true, true) => format!("; {}, which had them before, answers", from.name()),
        });
        let is_lost = |from: &&RaftGroup<'_>| from.has_left && from.answers().next().is_none();
        let remedy = match (silent.is_empty(), from.filter(is_lost).and_then(|from| from.id)) {
            (true, _) => "look at what the leaders of both groups log; the move goes on by itself".to_owned(),
            (false, None) => "start the nodes there again; the move goes on by itself".to_owned(),
            (false, Some(from)) => format!(
                "start the nodes there, even if they never ran; if their addresses were wrong, let the group join again at \
                 the right ones first: `eraft join {from}=HOST:PORT,…`"
            ),
        };
        let bytes: u64 = shards.iter().map(|shard| shard.bytes).sum();
        // What the last owner has frozen is all that there is to come.
        let there = from.and_then(RaftGroup::leader).map_or(&[][..], |leader| &leader.shards[..]);
        let there = there.iter().filter(|there| {
            there.state == "BePulling" && shards.iter().any(|shard| shard.shard == there.shard)
        });
        let whole: u64 = there.map(|there| there.bytes).sum();
        let progress = if state == "Pulling" && whole > 0 {
            format!(" ({} of {} are)", ByteSize(bytes), ByteSize(whole))
        } else {
            String::new()
        };
        let why = effect + &progress + &cause.unwrap_or_default();
        let finding = Finding::new(severity, "shards", what, why, remedy);
        let finding = finding.if_lasting(format!("{id} {state} {source:?} {which} {bytes}"));
        match from.zip(silent.first()) {
            Some((from, node)) => finding.command(from.start(node.id)),
            None => finding,
        }
    };
    waiting.into_iter().map(finding).collect()
}

/// Shards that had arrived at group `id` and are gone there. Their source has deleted its copy since.
fn lost(id: GroupId, groups: &[RaftGroup<'_>], shards: &[&ShardStatus]) -> Finding {
    let which = ranges(shards.iter().map(|shard| ShardId(shard.shard)));
    let (shard, begin) = if shards.len() == 1 { ("shard", "it begins") } else { ("shards", "they begin") };
    let what = format!("group {id} has lost the data of {shard} {which}");
    let why = "it had all of it, so nobody else kept a copy; clients wait for it";
    let remedy = format!(
        "start its nodes with the disks that they had last; if these are gone for good, start all of them with --data-lost: \
         {begin} empty then"
    );
    let finding = Finding::new(Critical, "lost", what, why, remedy).if_lasting(format!("{id} {which}"));
    let group = groups.iter().find(|group| group.id == Some(id));
    match group.and_then(|group| Some((group, group.nodes.first()?))) {
        Some((group, node)) => finding.command(group.start(node.id) + " --data-lost"),
        None => finding,
    }
}

/// Copies at group `id` that no group will pull any more, because the next owners have long had the shards.
fn old_copies(config: &Config, id: GroupId, leader: &Status, groups: &[RaftGroup<'_>]) -> Vec<Finding> {
    let is_elsewhere = |shard: &&ShardStatus| {
        let placement = config.placement(ShardId(shard.shard)).copied().unwrap_or_default();
        let next = placement.owner.filter(|owner| *owner != id).and_then(|owner| leader_of(owner, groups));
        placement.source.is_some_and(|source| source.group == id)
            && next.is_some_and(|next| state_of(shard.shard, next).any(|state| state == "Serving"))
    };
    let copies = |state: &str| {
        let copies = leader.shards.iter().filter(|shard| shard.state == state).filter(is_elsewhere);
        let which = ranges(copies.map(|shard| ShardId(shard.shard)));
        (which != "-").then_some(which)
    };
    let served = copies("Leaving").map(|which| {
        let what = format!("group {id} still serves old copies of shards that others serve: {which}");
        let why = "it has lost what it wrote last; clients that do not reach the owner read old values, and lose writes";
        let remedy = "have each shard go on to a third group, `eraft move SHARD GID`: that ends it here";
        Finding::new(Critical, "copies", what, why, remedy).if_lasting(format!("{id} {which}"))
    });
    let kept = copies("BePulling").map(|which| {
        let what = format!("group {id} keeps old copies of shards that others serve: {which}");
        let why = "its disks were put back from an older copy; nobody will fetch these, and they take room";
        let remedy = "nothing has to be done; if the group leaves, its nodes may be stopped with them";
        Finding::new(Advice, "copies", what, why, remedy).if_lasting(format!("{id} {which}"))
    });
    served.into_iter().chain(kept).collect()
}
