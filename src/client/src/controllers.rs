//! Tells the controllers of a cluster from those of a copy, which have the same ID and list the same groups.
//!
//! Only their addresses differ. Each config therefore comes with the hash of one controller's address, each request names that hash,
//! and a shard node refuses a hash that it has never heard from its own controllers. Controllers that have moved look like a copy,
//! so the node refuses only for as long as its own controllers answer.
//!
//! After a move or a forced recovery, a client may still name an address that the controllers have left. Its controllers then do not
//! answer, so it asks the groups for the config. A node that remembers the address answers that query, and the client takes over the
//! node's hash. The node refuses all other requests with that hash, because a copy may run at the former address.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh3::xxh3_64;

/// What a client or a node knows about the addresses of its controllers.
#[derive(Default)]
pub struct Controllers {
    /// The hash for requests; 0 if none is known.
    named: AtomicU64,
    /// The hashes of all addresses that this process has followed. A client may have an old config, so none is forgotten.
    followed: Mutex<BTreeSet<u64>>,
    /// The hashes of the addresses that earlier processes on this data directory have followed.
    former: OnceLock<BTreeSet<u64>>,
    /// Whether the latest poll for the controllers' members has failed.
    are_silent: AtomicBool,
}

impl Controllers {
    /// The hash that stands for the controllers at `addresses`; 0 if there are none.
    pub fn hash_of(addresses: &[String]) -> u64 {
        addresses.first().map_or(0, |address| xxh3_64(address.as_bytes()))
    }

    fn followed(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.followed.lock()
    }

    /// The hash for requests; 0 if none is known.
    pub fn named(&self) -> u64 {
        self.named.load(Ordering::Relaxed)
    }

    /// Names `hash` in later requests. A node that knows no controllers sends 0, which changes nothing.
    pub fn name(&self, hash: u64) {
        if hash != 0 {
            self.named.store(hash, Ordering::Relaxed);
        }
    }

    /// Notes that this node's own controllers are at `addresses`.
    pub fn follow(&self, addresses: &[String]) {
        self.followed().extend(addresses.chunks(1).map(Self::hash_of));
        self.name(Self::hash_of(addresses));
        self.are_silent.store(false, Ordering::Relaxed);
    }

    /// Sets the `addresses` at which this node has known its controllers before it started.
    pub fn restore_history(&self, addresses: &[String]) {
        self.former.get_or_init(|| addresses.chunks(1).map(Self::hash_of).collect());
    }

    /// Whether `hash` stands for an address at which this node has known its controllers before it started.
    pub fn is_former(&self, hash: u64) -> bool {
        self.former.get().is_some_and(|former| former.contains(&hash))
    }

    /// Whether the latest poll for the controllers' members has failed.
    pub fn are_silent(&self) -> bool {
        self.are_silent.load(Ordering::Relaxed)
    }

    /// Notes that the controllers have not answered.
    pub(crate) fn note_silence(&self) {
        self.are_silent.store(true, Ordering::Relaxed);
    }

    /// Whether a request that names `hash` was routed by other controllers than the running ones that this node follows.
    pub fn are_others(&self, hash: u64) -> bool {
        if hash == 0 || hash == self.named() || self.are_silent() {
            return false;
        }
        let followed = self.followed();
        !followed.is_empty() && !followed.contains(&hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controllers_at_unknown_addresses_are_others_while_the_own_ones_answer() {
        let list = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let own = Controllers::default();
        let are_others = |text| own.are_others(Controllers::hash_of(&list(text)));
        assert!(!are_others("x"), "it is no shard node");
        own.follow(&list("a b"));
        own.follow(&list("b c"));
        assert_eq!(["a", "c", "x"].map(are_others), [false, false, true]);
        assert!(!own.are_others(0), "the client knows no controllers yet");
        own.note_silence();
        assert!(!are_others("x"), "they may have moved");
    }
}
