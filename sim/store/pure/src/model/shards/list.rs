//! The list of shard migration models, with the configurations and reachability conditions of each.

use eraft_base::mutants::Mutants;
use eraft_messages::ctrler::{self as pb, change::Change as Of};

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
    let explain = |_: &Shards, state: &State| match &state.broken {
        Some((_, statement)) => statement.clone(),
        None => match judge::check_settled(&state.cluster.seen, state.cluster.controllers.latest()) {
            Err((_, statement)) => statement,
            Ok(()) => "no further step is possible, although an operator's command is still pending".into(),
        },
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

const REASSIGNED: &str = "a shard is served by a group that received it after it was reassigned";

/// The models of migration.
pub(in crate::model) fn all() -> Vec<Shards> {
    let there_and_back = Shards {
        name: "shards.back",
        about: "a shard migrates to another group and back, while a second shard stays",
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
            "a shard is served in the Leaving state",
            "a shard has returned",
            "a shard returned while its old copy was being deleted",
            "a confirmation is duplicated",
            "a chunk is duplicated",
            "one shard is served while another migrates",
            "all migrations are complete",
        ],
        mutants: Mutants::default(),
        brake: Brake::default(),
    };
    vec![
        Shards {
            name: "shards.move",
            about: "a shard migrates while a client appends and retries",
            changes: || vec![join(&[1]), STAYS, join(&[2])],
            appends: 3,
            reaches: &[
                "a shard has moved",
                "a shard is served in the Leaving state",
                "a confirmation is duplicated",
                "a chunk is duplicated",
                "all migrations are complete",
            ],
            ..there_and_back.clone()
        },
        there_and_back.clone(),
        Shards {
            name: "shards.older",
            about: "a migration between older groups, which freeze a shard on adopting the config",
            until_pulled: false,
            reaches: &["a shard has returned", "all migrations are complete"],
            ..there_and_back.clone()
        },
        Shards {
            name: "shards.three",
            about: "a shard migrates through a second group to a third",
            groups: 3,
            shards: 1,
            changes: || vec![join(&[1]), join(&[2, 3]), move_to(2), move_to(3)],
            reaches: &["a shard has moved", "a confirmation is duplicated", "all migrations are complete"],
            ..there_and_back.clone()
        },
        Shards {
            name: "shards.live",
            about: "a shard is served while it is copied, and a client appends and retries",
            shards: 1,
            begins_with: 1,
            changes: || vec![join(&[1]), join(&[2]), move_to(2)],
            reaches: &[
                "changes are copied while the shard is served",
                "a chunk is duplicated",
                "all migrations are complete",
            ],
            ..there_and_back.clone()
        },
        Shards {
            name: "shards.live_back",
            about: "a shard is assigned back to its source during a live copy",
            shards: 1,
            changes: || vec![join(&[1]), join(&[2]), move_to(2), move_to(1)],
            appends: 1,
            reaches: &[REASSIGNED, "a shard has returned", "all migrations are complete"],
            ..there_and_back.clone()
        },
        Shards {
            name: "shards.live_three",
            about: "a shard is assigned to a third group during a live copy",
            groups: 3,
            shards: 1,
            changes: || vec![join(&[1]), join(&[2, 3]), move_to(2), move_to(3)],
            appends: 1,
            reaches: &[REASSIGNED, "all migrations are complete"],
            ..there_and_back.clone()
        },
        Shards {
            name: "shards.dropped",
            about: "a group leaves, the configs that it does not need are dropped, and it rejoins",
            shards: 1,
            begins_with: 1,
            changes: || {
                let alone = [move_to(1), Of::Unpin(MOVING.0)];
                [&[join(&[1]), join(&[2]), leave(2)], &alone[..], &[join(&[2]), move_to(2)]].concat()
            },
            drops: true,
            appends: 0,
            reaches: &["a config was skipped", "a shard has moved", "all migrations are complete"],
            ..there_and_back
        },
    ]
}
