//! Finds the replies that contradict an earlier reply in every order, through facts that the model's state does not keep.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::call::{Reply, Request, Verb};
use super::deadlines::Clock;
use super::repeats::Merged;
use crate::value::Value;

/// Why a reply is impossible.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Refutation {
    /// The call needs a live lease, but its revocation had been acknowledged, by this time.
    Revoked { lease: String, by: u64 },
    /// The call shows a version of the key that is below the floor.
    Version { key: Value, version: u64, floor: Floor },
}

/// The highest version of a key that a reply has shown, and a write that followed that reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Floor {
    pub(super) version: u64,
    pub(super) shown_by: Arc<Request>,
    pub(super) raised_by: Option<Arc<Request>>,
}

impl Floor {
    /// The lowest version that the key can have from now on.
    fn lowest(&self) -> u64 {
        self.version.saturating_add(self.raised_by.is_some().into())
    }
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
    let mut refuted = fallen_versions(merged, clock);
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

/// Returns the calls that show a lower version than one that was shown before their invocation, or the same one after a write.
///
/// The model's state cannot tell, because reads leave it unchanged and blind writes discard it.
fn fallen_versions(merged: &[Merged<'_>], clock: &Clock) -> BTreeMap<usize, Refutation> {
    let mut events = Vec::new();
    for it in merged {
        events.push((clock.start(it.call.invoked), false, it));
        events.push((clock.end(it.call.returned()), true, it));
    }
    events.sort_by_key(|(time, is_end, _)| (*time, *is_end));
    let mut refuted = BTreeMap::new();
    let mut floors: BTreeMap<&Value, Floor> = BTreeMap::new();
    // The floors that each pending call establishes once it ends.
    let mut pending: BTreeMap<usize, Vec<(&Value, Floor)>> = BTreeMap::new();
    for (_, is_end, it) in events {
        let (event, request) = (it.call.invoked.event, &it.call.op);
        if is_end {
            for (key, floor) in pending.remove(&event).into_iter().flatten() {
                if floors.get(key).is_none_or(|known| known.lowest() < floor.lowest()) {
                    floors.insert(key, floor);
                }
            }
            continue;
        }
        for (key, version, writes) in versions(it) {
            let established = match floors.get(key) {
                Some(floor) if version == 0 => {
                    writes.then(|| Floor { raised_by: Some(request.clone()), ..floor.clone() })
                }
                Some(floor) if version - u64::from(writes) < floor.lowest() => {
                    refuted.insert(
                        event,
                        Refutation::Version { key: key.clone(), version, floor: floor.clone() },
                    );
                    None
                }
                _ => (version > 0).then(|| Floor { version, shown_by: request.clone(), raised_by: None }),
            };
            pending.entry(event).or_default().extend(established.map(|floor| (key, floor)));
        }
    }
    refuted
}

/// The keys that a call has certainly found or written, each with its version or 0, and with whether the call wrote it.
fn versions<'a>(merged: &'a Merged<'_>) -> Vec<(&'a Value, u64, bool)> {
    match (&*merged.call.op, merged.call.ret(), merged.certain_result()) {
        (Request::Lock { key, .. }, Some(Reply::Token(token)), _) => vec![(key, *token, true)],
        (Request::Transact(it), _, Some(result)) => {
            let held = it.compare.iter().filter(|_| result.succeeded);
            let compared = held.filter_map(|it| Some((&it.key, it.version.as_ref()?.as_u64()?, false)));
            let steps = it.branch(result.succeeded).iter().enumerate().map(|(at, step)| {
                let version = result.results.get(at).and_then(Option::as_ref).map_or(0, |item| item.version);
                (&step.key, version, matches!(step.op, Verb::Put | Verb::Append))
            });
            compared.chain(steps).collect()
        }
        _ => Vec::new(),
    }
}
