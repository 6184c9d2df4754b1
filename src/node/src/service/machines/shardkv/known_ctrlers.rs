//! Stores the controllers' addresses that a shard node has learned, so that it finds them after a restart with unchanged flags.

use std::sync::Arc;

use crate::replica::group_file;
use eraft_client::Client;
use eraft_proto::ctrler::KnownCtrlers;
use eraft_storage::Volume;

const FILE: &str = "ctrlers";

/// Gives the stored addresses to `ctrlers`, and then stores those that it learns. Never returns.
pub(crate) async fn maintain(ctrlers: Arc<Client>, configured: Vec<String>, volume: Arc<dyn Volume>) {
    // The file is only a hint, so a corrupt one counts as missing.
    let stored: KnownCtrlers = group_file::read_as(&*volume, FILE).await.unwrap_or_default();
    // Changed flags take precedence. A clone of a cluster must not find the controllers of the original.
    let mut learned = if stored.configured == configured { stored.learned } else { Vec::new() };
    if ctrlers.followed_members().addresses.is_empty() {
        ctrlers.restore_members(learned.clone());
    }
    loop {
        ctrlers.members_heard().await;
        let latest = ctrlers.followed_members().addresses;
        if latest.iter().all(|address| configured.contains(address) || learned.contains(address)) {
            continue;
        }
        let known = KnownCtrlers { configured: configured.clone(), learned: latest };
        // A failed write is repeated after the next poll.
        if group_file::write_as(&*volume, FILE, &known).await.is_ok() {
            learned = known.learned;
        }
    }
}
