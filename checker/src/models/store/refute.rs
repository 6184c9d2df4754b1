//! Finds the replies that contradict an earlier reply in every order, through facts that the model's state does not keep.

use std::collections::BTreeMap;

use super::call::{Reply, Request};
use super::deadlines::Clock;
use super::repeats::Merged;

/// Why a reply is impossible.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Refutation {
    /// The call needs a live lease, but its revocation had been acknowledged, by this time.
    Revoked { lease: String, by: u64 },
}

/// Returns the refuted calls by their invocation events.
pub(super) fn refutations(merged: &[Merged<'_>], clock: &Clock) -> BTreeMap<usize, Refutation> {
    let mut revoked = BTreeMap::new();
    for Merged { call, .. } in merged {
        if let (Request::Revoke { lease }, Some(Reply::Revoked), Some(returned)) =
            (&*call.op, call.ret(), call.returned())
        {
            let end = (clock.end(Some(returned)), clock.latest(returned));
            revoked.entry(&**lease).and_modify(|first| *first = end.min(*first)).or_insert(end);
        }
    }
    let mut refuted = BTreeMap::new();
    for it in merged {
        for lease in it.live_leases() {
            if let Some((_, by)) = revoked.get(lease).filter(|(end, _)| *end < clock.start(it.call.invoked)) {
                refuted
                    .insert(it.call.invoked.event, Refutation::Revoked { lease: lease.to_owned(), by: *by });
            }
        }
    }
    refuted
}
