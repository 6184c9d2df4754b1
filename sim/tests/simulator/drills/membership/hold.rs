//! Holds the upgrade of a group of the previous release, rolls a member back, and finishes the upgrade.

use eraft_node::replica::{Identity, Service};
use eraft_node::service::upgrade;
use eraft_proto::admin::Status;
use eraft_proto::raft::Identities;

use super::group::{Group, identities};
use super::node::{ID, NEVER_MS, PROMPTLY_MS};
use super::upgrade::{IDENTITY_ENTRY, run_version};
use crate::drills::rig::{Rig, rpc};
use crate::drills::{Checked, mentions, same, sleep_ms};

/// The only member that is started with the hold.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Holder {
    /// The real node.
    Leader,
    /// The scripted peer n2, which later forgets the hold, as if it had been replaced.
    Follower,
}

/// The signs of the log version that a group uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Version {
    recorded: u32,
    /// The entries that record a version, in a follower's log.
    entries: usize,
    /// Whether the real node reports that it holds the upgrade.
    holds: bool,
}

impl Version {
    fn unfinished(recorded: u32, holds: bool) -> Self {
        Self { recorded, entries: 0, holds }
    }

    fn finished(recorded: u32) -> Self {
        Self { recorded, entries: 1, holds: false }
    }
}

async fn check_version(group: &Group, when: &str, expected: Version) -> Checked {
    sleep_ms(500).await;
    let status = group.node.settle().await?;
    let found = Version {
        recorded: status.identities.unwrap_or_default().log_version,
        entries: group.peer(2).script().commands.values().filter(|it| it.starts_with(IDENTITY_ENTRY)).count(),
        holds: status.holds_upgrade,
    };
    same(&format!("the version {when}"), found, expected)
}

/// Returns a group that has recorded the version `old`. The node and n2 run the current release, and n3 still runs that version.
async fn upgrading(rig: &Rig, old: u32) -> Checked<Group> {
    let mut group = Group::new(rig, 3);
    group.join().await?;
    for (id, version) in [(2, group.peer(2).hello().log_version), (3, old)] {
        group.peer(id).script().hello.identities =
            Some(Identities { log_version: old, ..identities(group.identity) });
        run_version(&group, id, version, true);
    }
    rpc::greet(group.node.address, group.peer(3).hello()).await?;
    let has_recorded = |status: &Status| status.identities.unwrap_or_default().log_version == old;
    group.node.until("the recorded version", PROMPTLY_MS, has_recorded).await?;
    Ok(group)
}

/// Restarts the node, with or without `--hold-upgrade`, and lets it lead.
async fn restart(group: &mut Group, has_flag: bool) -> Checked {
    group.node.kill().await;
    if has_flag {
        upgrade::hold(&group.node.disk).await.map_err(|error| error.to_string())?;
    }
    group.node.start().await?;
    group.reconnect();
    group.node.lead(100, NEVER_MS).await.map(drop)
}

/// Restarts n3 with `version`, and checks whether the node admits it.
async fn check_rollback(group: &Group, version: u32, is_admitted: bool) -> Checked {
    run_version(group, 3, version, true);
    let greeted = rpc::greet(group.node.address, group.peer(3).hello()).await;
    same(&format!("whether a member of version {version} is admitted"), greeted.is_ok(), is_admitted)
}

/// The log version of this release.
fn current_version() -> u32 {
    let identity =
        Identity { cluster_id: String::new(), service: Service::Kv, id: ID, nodes: Default::default() };
    identity.hello(ID).log_version
}

pub(super) async fn run(rig: Rig, holder: Holder) -> Checked {
    let current = current_version();
    let old = current - 1;
    let mut group = upgrading(&rig, old).await?;
    let has_flag = holder == Holder::Leader;
    if holder == Holder::Follower {
        group.peer(2).script().hello.held_version = current;
    }
    let held = Version::unfinished(old, true);
    restart(&mut group, has_flag).await?;
    run_version(&group, 3, current, true);
    check_version(&group, "after the last member's upgrade", held).await?;
    group.peer(2).script().hello.held_version = 0;
    restart(&mut group, false).await?;
    check_version(&group, "after a restart without the flag", held).await?;

    check_rollback(&group, old, true).await?;
    mentions("the refusal", &rpc::finish_upgrade(group.node.address).await?, "n3 has not connected", true)?;
    check_version(&group, "after a rollback", held).await?;
    run_version(&group, 3, current, true);
    check_version(&group, "after the second upgrade", held).await?;

    for _ in 0..2 {
        same("the refusal", rpc::finish_upgrade(group.node.address).await?.as_str(), "")?;
        check_version(&group, "after the finish", Version::finished(current)).await?;
    }
    restart(&mut group, true).await?;
    check_version(&group, "after a restart with the flag", Version::finished(current)).await?;
    check_rollback(&group, current - 1, false).await
}

pub(super) async fn without_hold(rig: Rig) -> Checked {
    let current = current_version();
    let old = current - 1;
    let mut group = upgrading(&rig, old).await?;
    // The hold of an earlier upgrade stays in a member's hello.
    group.peer(2).script().hello.held_version = old;
    restart(&mut group, false).await?;
    check_version(&group, "before the last member's upgrade", Version::unfinished(old, false)).await?;
    run_version(&group, 3, current, true);
    check_version(&group, "after the last member's upgrade", Version::finished(current)).await?;
    restart(&mut group, true).await?;
    check_version(&group, "after a late hold", Version::finished(current)).await
}

/// Rolls the node back from a later release whose upgrade has finished.
pub(super) async fn later_release(rig: Rig) -> Checked {
    let later = current_version() + 1;
    let mut group = upgrading(&rig, later).await?;
    let refusal = group.node.start().await.err().unwrap_or_default();
    mentions("the refusal", &refusal, &format!("has finished an upgrade to log version {later}"), true)
}
