//! Stores the controllers' addresses that a shard node has learned, so that it finds them after a restart with unchanged flags,
//! and recognizes their former addresses after a restart with new ones.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::replica::group_file;
use eraft_client::Client;
use eraft_client::internal::*;
use eraft_proto::ctrler::KnownCtrlers;
use eraft_storage::Volume;

const FILE: &str = "ctrlers";

/// The most addresses in the history.
const HISTORY_MAX: usize = 64;

/// Gives the stored addresses to `ctrlers`, and then stores those that it learns. Never returns.
pub(crate) async fn maintain(ctrlers: Arc<Client>, configured: Vec<String>, volume: Arc<dyn Volume>) {
    // The file is only a hint, so a corrupt one counts as missing.
    let mut stored: KnownCtrlers = group_file::read_as(&*volume, FILE).await.unwrap_or_default();
    ctrlers.epochs().controllers.restore_history(&history(&stored, &[]));
    // Changed flags take precedence. A clone of a cluster must not find the controllers of the original.
    let learned = if stored.configured == configured { stored.learned.clone() } else { Vec::new() };
    if ctrlers.followed_members().addresses.is_empty() {
        ctrlers.restore_members(learned);
    }
    loop {
        ctrlers.members_heard().await;
        let Some(known) = updated(&stored, &configured, ctrlers.followed_members().addresses) else {
            continue;
        };
        // A failed write is repeated after the next poll.
        if group_file::write_as(&*volume, FILE, &known).await.is_ok() {
            stored = known;
        }
    }
}

/// Returns the file that must replace `stored` after the controllers have reported their `latest` addresses, if any.
fn updated(stored: &KnownCtrlers, configured: &[String], latest: Vec<String>) -> Option<KnownCtrlers> {
    let is_stored = |address: &String| configured.contains(address) || stored.learned.contains(address);
    if stored.configured == configured && latest.iter().all(is_stored) {
        return None;
    }
    let history = history(stored, &[&latest[..], configured].concat());
    Some(KnownCtrlers { configured: configured.to_vec(), learned: latest, history })
}

/// The `current` addresses, followed by all others in `stored`.
fn history(stored: &KnownCtrlers, current: &[String]) -> Vec<String> {
    let all = current.iter().chain(&stored.learned).chain(&stored.configured).chain(&stored.history);
    let mut seen = BTreeSet::new();
    all.filter(|address| seen.insert(*address)).take(HISTORY_MAX).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn history_keeps_the_addresses_of_earlier_flags() {
        let first = updated(&KnownCtrlers::default(), &list("a"), list("a b")).expect("there is no file");
        assert_eq!(updated(&first, &list("a"), list("b")), None);
        let second = updated(&first, &list("c"), list("c")).expect("the flags have changed");
        let third = updated(&second, &list("c"), list("d")).expect("the controller was replaced");
        assert_eq!(third.learned, list("d"));
        assert_eq!(third.history, list("d c a b"));
    }

    #[test]
    fn history_drops_the_oldest_addresses_at_its_limit() {
        let stored = KnownCtrlers {
            history: (0..HISTORY_MAX).map(|age| age.to_string()).collect(),
            ..Default::default()
        };
        let kept = history(&stored, &list("new"));
        assert_eq!(kept[0], "new");
        assert_eq!(kept[1..], stored.history[..HISTORY_MAX - 1]);
    }
}
