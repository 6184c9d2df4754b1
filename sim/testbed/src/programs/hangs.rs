//! Describes what a command that does not finish is waiting for.

use eraft_testbed_os::kernel::{Host, Kernel};

use crate::hosts::Shared;
use crate::plan::FaultKind;

const LISTED_MAX: usize = 6;

/// Ends a message with the threads and the connections of the command with `label`.
pub(super) fn describe(kernel: &mut Kernel, shared: &Shared, host: Host, label: u32) -> String {
    let mut text = String::new();
    let peers = kernel.peers(host, label).into_iter().take(LISTED_MAX);
    let peers: Vec<String> = peers.map(|(peer, port)| describe_peer(shared, peer, port)).collect();
    if !peers.is_empty() {
        text += &format!("; it is connected to {}", peers.join(", "));
    }
    // The shell comes first, and matters least.
    let threads = kernel.describe_threads(host, label);
    if !threads.is_empty() {
        text +=
            &format!("; its threads are {}", threads[threads.len().saturating_sub(LISTED_MAX)..].join("; "));
    }
    text
}

/// A host that loses power closes no connection, so a reader without a timeout waits forever.
fn describe_peer(shared: &Shared, peer: Host, port: u16) -> String {
    let has_lost_power = shared.observe(|observer| {
        let mut hits = observer
            .outcome
            .hits
            .values()
            .filter(|hit| !hit.is_idle && hit.nodes.contains(&shared.node(peer)));
        hits.any(|hit| matches!(hit.kind, FaultKind::Crash | FaultKind::CrashAtSync))
    });
    format!(
        "{}:{port}{}",
        shared.lane(peer),
        if has_lost_power { " (which has had a power loss)" } else { "" }
    )
}
