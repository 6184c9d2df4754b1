//! The list of shard migration models, with the configurations and reachability conditions of each.

use eraft_base::mutants::Mutants;
use eraft_proto::ctrler::{self as pb, change::Change as Of};

use super::super::{Brake, Spec};
use super::{MOVING, Shards, State};
use crate::shards::judge;

/// What the report says of a model.
pub(in crate::model) fn spec(model: Shards) -> Spec<Shards> {
    let configs = (model.changes)().len() as u64;
    let bounds = [
        ("groups", model.groups),
        ("shards", model.shards),
        ("configs", configs),
        ("appends", model.appends),
    ];
    let explain = |model: &Shards, state: &State| match &state.broken {
        Some((_, message)) => message.clone(),
        None => judge::settled(&state.cluster.seen, state.cluster.controllers.latest())
            .map_or_else(|(_, message)| message, |()| format!("{} commands were given", model.name)),
    };
    Spec {
        name: model.name,
        about: model.about,
        bounds: bounds.map(|(name, bound)| (name.to_owned(), bound)).into(),
        depth_max: model.depth.into(),
        explain,
        model,
    }
}

fn join(groups: &[u64]) -> Of {
    let group = |group: &u64| pb::Group { group: *group, addresses: vec![format!("host:{group}")] };
    Of::Join(pb::Groups { groups: groups.iter().map(group).collect() })
}

fn leave(group: u64) -> Of {
    Of::Leave(pb::GroupIds { groups: vec![group] })
}

fn move_to(group: u64) -> Of {
    Of::Move(pb::Move { shard: MOVING.0, group })
}

/// The other shard is pinned to the first group.
const STAYS: Of = Of::Move(pb::Move { shard: 1, group: 1 });

/// The models of migration.
pub(in crate::model) fn all() -> Vec<Shards> {
    let there_and_back = Shards {
        name: "shards.back",
        about: "a shard goes to another group and comes back, and another one stays",
        groups: 2,
        shards: 2,
        changes: || vec![join(&[1]), STAYS, join(&[2]), move_to(1)],
        begins_with: 2,
        drops: false,
        until_pulled: true,
        appends: 2,
        depth: 0,
        reaches: &[
            "a shard has moved",
            "a shard is served although it leaves",
            "a shard has come back",
            "a shard came back while it was being deleted",
            "a confirmation comes again",
            "a chunk comes again",
            "another shard is served while one is on its way",
            "everything is where it belongs",
        ],
        mutants: Mutants::default(),
        brake: Brake::default(),
    };
    vec![
        Shards {
            name: "shards.move",
            about: "a shard goes to another group under a client that appends and retries",
            changes: || vec![join(&[1]), STAYS, join(&[2])],
            appends: 3,
            reaches: &[
                "a shard has moved",
                "a shard is served although it leaves",
                "a confirmation comes again",
                "a chunk comes again",
                "everything is where it belongs",
            ],
            ..there_and_back.clone()
        },
        there_and_back.clone(),
        Shards {
            name: "shards.older",
            about: "the same, in groups that stop a shard at the config which takes it from them",
            until_pulled: false,
            reaches: &["a shard has come back", "everything is where it belongs"],
            ..there_and_back.clone()
        },
        Shards {
            name: "shards.three",
            about: "a shard goes through a second group to a third one",
            groups: 3,
            shards: 1,
            changes: || vec![join(&[1]), join(&[2, 3]), move_to(2), move_to(3)],
            reaches: &["a shard has moved", "a confirmation comes again", "everything is where it belongs"],
            ..there_and_back.clone()
        },
        Shards {
            name: "shards.dropped",
            about: "a group leaves, is forgotten with the configs that it does not need, and comes back",
            shards: 1,
            begins_with: 1,
            changes: || {
                let alone = [move_to(1), Of::Unpin(MOVING.0)];
                [&[join(&[1]), join(&[2]), leave(2)], &alone[..], &[join(&[2]), move_to(2)]].concat()
            },
            drops: true,
            appends: 0,
            reaches: &["a config was left out", "a shard has moved", "everything is where it belongs"],
            ..there_and_back
        },
    ]
}
