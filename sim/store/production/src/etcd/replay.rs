//! Replays the requests in the order of the revisions, and compares each reply and each witnessed revision with the model.

use std::collections::{BTreeMap, BTreeSet};

use eraft_etcd::proto::KeyValue;
use eraft_etcd::proto::pb::request_op::Request;
use eraft_etcd::proto::pb::response_op::Response;
use eraft_testbed::sometimes;

use super::Violation;
use super::client::{Record, Refusal, Sent, header_of};
use super::model::{History, Prediction, deletion};

pub fn check(record: &Record) -> Result<(), Violation> {
    let (history, mut acknowledged) = (&record.history, BTreeMap::new());
    for sent in &record.requests {
        match &sent.outcome {
            Some(Ok(response)) => {
                if let Some(revision) = check_response(history, sent, response)?
                    && let Some(other) = acknowledged.insert(revision, sent)
                {
                    return Err((
                        "revisions",
                        format!("two writes have revision {revision}: {other:?} and {sent:?}"),
                    ));
                }
            }
            Some(Err(refusal)) => check_refusal(history, sent, *refusal)?,
            None => {}
        }
    }
    let mut unknown = Unknown { record, effects: BTreeMap::new() };
    for revision in (2..=history.last()).filter(|revision| !acknowledged.contains_key(revision)) {
        if !ends_lease(history, revision) && !unknown.assign(revision, &mut BTreeSet::new()) {
            let changes = history.changes(revision);
            let message =
                format!("revision {revision} repeats a request, or no request explains it: {changes:?}");
            return Err(("revisions", message));
        }
    }
    sometimes!(!unknown.effects.is_empty(), "an etcd write takes effect without a reply");
    // A divergence also looks like a stale read, so it is reported first.
    record.requests.iter().try_for_each(|sent| check_order(history, sent))
}

fn has_written(response: &Response) -> bool {
    match response {
        Response::ResponseRange(_) => false,
        Response::ResponsePut(_) => true,
        Response::ResponseDeleteRange(delete) => delete.deleted > 0,
        Response::ResponseTxn(txn) => txn.responses.iter().flat_map(|op| &op.response).any(has_written),
    }
}

/// The revision on which the request was executed.
fn base_of(response: &Response) -> i64 {
    header_of(&mut response.clone()).unwrap_or_default().revision - i64::from(has_written(response))
}

fn is_serializable(request: &Request) -> bool {
    let is_serializable_range =
        |it: &Request| matches!(it, Request::RequestRange(range) if range.serializable);
    match request {
        Request::RequestTxn(txn) => {
            txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request).all(is_serializable_range)
        }
        other => is_serializable_range(other),
    }
}

/// Returns the revision that the request has created, if any.
fn check_response(history: &History, sent: &Sent, response: &Response) -> Result<Option<i64>, Violation> {
    let base = base_of(response);
    let revision = has_written(response).then_some(base + 1);
    let exists = base >= 1 && revision.unwrap_or(base) <= history.last();
    let problem = match (exists.then(|| history.predict(&sent.request, base)).flatten(), revision) {
        (None, _) => "the revision does not exist".to_owned(),
        (Some(prediction), _) if prediction.response != *response => {
            format!("the model replies {:?}", prediction.response)
        }
        (Some(prediction), Some(revision)) if prediction.changes != history.changes(revision) => {
            format!("the witness has seen {:?}", history.changes(revision))
        }
        _ => return Ok(revision),
    };
    Err((
        "revisions",
        format!("a reply of n{} at revision {base} is wrong: {sent:?}, but {problem}", sent.member),
    ))
}

/// A refusal has no revision, so it must be right for one of those on which the request may have been executed.
fn check_refusal(history: &History, sent: &Sent, refusal: Refusal) -> Result<(), Violation> {
    let first = if is_serializable(&sent.request) { 1 } else { sent.known.0.max(1) };
    let is_right = |base| match (history.predict(&sent.request, base), refusal) {
        (None, Refusal::FutureRevision) => true,
        // The Txn has one range at a future revision, and may have another one at a compacted revision before it.
        (None, Refusal::Compacted) => matches!(sent.request, Request::RequestTxn(_)) && sent.floor_max > 1,
        (Some(prediction), Refusal::Compacted) => prediction.read.iter().any(|read| *read < sent.floor_max),
        (Some(prediction), Refusal::LeaseNotFound) => prediction.changes.iter().any(|kv| kv.lease != 0),
        _ => false,
    };
    if (first..=history.last()).any(is_right) {
        return Ok(());
    }
    Err(("linearizability", format!("no revision from {first} on explains the refusal of {sent:?}")))
}

/// Revisions order all requests, so this is all that linearizability adds to the replay.
fn check_order(history: &History, sent: &Sent) -> Result<(), Violation> {
    let Some(Ok(response)) = sent.outcome.as_ref().filter(|_| !is_serializable(&sent.request)) else {
        return Ok(());
    };
    let (base, (latest, floor)) = (base_of(response), sent.known);
    let read = history.predict(&sent.request, base).and_then(|prediction| prediction.read.into_iter().min());
    let problem = match read {
        _ if base < latest => format!("executes a request on revision {base}, after {latest} was visible"),
        Some(read) if read < floor => format!("reads revision {read}, after the compaction of {floor}"),
        _ => return Ok(()),
    };
    Err(("linearizability", format!("n{} {problem}: {sent:?}", sent.member)))
}

/// Whether the revision deletes exactly the keys of one lease, in their order. `leases` checks the time.
fn ends_lease(history: &History, revision: i64) -> bool {
    let (before, changes) = (history.state(revision - 1), history.changes(revision));
    let lease = changes.first().and_then(|change| before.get(&change.key)).map_or(0, |kv| kv.lease);
    let attached = before.values().filter(|kv| kv.lease == lease);
    lease != 0 && attached.map(|kv| deletion(&kv.key, revision)).collect::<Vec<KeyValue>>() == changes
}

/// A matching of revisions to the requests with an unknown outcome. Different deletions can have the same effect.
struct Unknown<'a> {
    record: &'a Record,
    /// The revision that each request has created, by the request's index.
    effects: BTreeMap<usize, i64>,
}

impl Unknown<'_> {
    /// Finds a request for `revision`, if necessary by finding another one for a revision that has taken it.
    fn assign(&mut self, revision: i64, tried: &mut BTreeSet<usize>) -> bool {
        let Record { history, requests, .. } = self.record;
        for (index, sent) in requests.iter().enumerate() {
            let explains = |it: Prediction| it.changes == history.changes(revision);
            if sent.outcome.is_none()
                && sent.known.0 < revision
                && history.predict(&sent.request, revision - 1).is_some_and(explains)
                && tried.insert(index)
                && self.effects.get(&index).copied().is_none_or(|taken| self.assign(taken, tried))
            {
                self.effects.insert(index, revision);
                return true;
            }
        }
        false
    }
}
