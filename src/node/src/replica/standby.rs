//! A fenced replica. It keeps running so that operators and its peers can see why it does not serve, and rejects
//! everything except requests for its status.

use std::future::Future;

use tokio::sync::mpsc;

use crate::replica::event::Event;
use crate::replica::membership::core::Fence;
use eraft_proto::admin::Status;

use eraft_proto::raft::GroupIdentity;

/// The role of a fenced node in its status.
pub(crate) const FENCED: &str = Status::FENCED_ROLE;

/// Explains a fence to operators and clients.
pub(in crate::replica) fn notice(own: GroupIdentity, by: GroupIdentity) -> String {
    match Fence::decode(own, by) {
        Fence::OldCopy => "this node is fenced and does not serve: its data directory is an old copy, and another member has later entries. Stop the node \
                and move the directory aside. Then start the node on its latest directory, or on an empty one to rejoin. If the other \
                members are all learners, run `eraft data recover` on one of them instead of rejoining".to_owned(),
        Fence::RolledBack => "this node is fenced and does not serve: the controllers were restored to a time before this group joined, and a \
            restored group serves one of its shards again. Keep this data directory, which may have the only copy of other shards, and follow \
            \"Restoring a sharded cluster\" in docs/operate/RECOVERY.md".to_owned(),
        Fence::SecondCluster(by) => format!(
            "this node is fenced and does not serve: it bootstrapped group {own} on an empty data directory, but group {by} has a \
             member with its ID at its address. Stop the node and move the directory aside; it may hold writes that the other group \
             lacks. Then start the node on its original directory, or on an empty one to rejoin. If it is meant to be a separate \
             cluster, run `eraft data unfence` on this directory instead"
        ),
        Fence::Superseded(by) => format!(
        "this node is fenced and does not serve: it belongs to group {own}, which a forced recovery has replaced with {by}. Its \
         data directory may hold writes that the recovered group lacks, so stop the node and keep the directory. If the recovery \
         was a mistake or a drill, stop the recovered node and run `eraft data unfence` on this directory"
        ),
    }
}

/// Answers requests until `shutdown` resolves or all handles are dropped. `last` is the replica's status when it was fenced.
pub(in crate::replica) async fn stand_by(
    mut inbox: mpsc::Receiver<Event>,
    last: Status,
    shutdown: impl Future<Output = ()>,
) {
    let mut shutdown = std::pin::pin!(shutdown);
    loop {
        tokio::select! {
            biased;
            () = &mut shutdown => return,
            event = inbox.recv() => match event {
                Some(event) => event.reject("this node is fenced", || last.clone()),
                None => return,
            },
        }
    }
}
