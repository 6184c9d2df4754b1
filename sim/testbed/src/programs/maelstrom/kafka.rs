//! The workload `kafka`: logs whose messages have increasing offsets, with gaps allowed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::calls::{Call, Ending, calls};
use super::clients::{Failure, Rpc, Task};
use crate::description::workload::{Checked, History, Workload};
use crate::plan::RequestId;
use crate::rng::Rng;

const KEYS: u64 = 3;

pub(super) struct Kafka;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Op {
    Send {
        key: u64,
        message: u64,
    },
    /// Polls the key from the beginning, or it and the client's other keys from where it has stopped. Commits the last offsets.
    Poll {
        key: u64,
        resumes: bool,
    },
    ListCommitted {
        key: u64,
    },
    /// After the calm phase, polls all logs from their beginnings to their ends.
    Drain,
}

/// The pairs of an offset and a message that the poll of a key has returned.
#[derive(Clone, Debug)]
pub(super) struct Page {
    key: u64,
    from: u64,
    pairs: Vec<(u64, u64)>,
}

#[derive(Clone, Debug)]
pub(super) enum Ret {
    /// The offset, and the node that has assigned it.
    Sent(u64, String),
    Polled(Vec<Page>),
    Committed(Option<u64>),
}

impl Kafka {
    pub fn drain(_: &mut Rng, _: RequestId) -> Option<Value> {
        Some(json!(Op::Drain))
    }
}

type Violation = (&'static str, String, Vec<RequestId>);

type Calls<'a> = BTreeMap<RequestId, Call<'a, Kafka>>;
/// The message at each offset of each key, with the first request that has seen it.
type Log = BTreeMap<(u64, u64), (u64, RequestId)>;

fn pages<'a>(call: &'a Call<'_, Kafka>) -> &'a [Page] {
    if let Some(Ret::Polled(pages)) = call.result() { pages } else { &[] }
}

fn check(history: &History<Kafka>) -> Result<(), Violation> {
    let calls = calls(history);
    check_reads(&calls, &check_offsets(&calls)?)
}

/// Requires that the sends and polls agree on one log, and returns it.
fn check_offsets(calls: &Calls<'_>) -> Result<Log, Violation> {
    let sent: BTreeMap<_, _> = calls
        .iter()
        .filter_map(|(id, call)| match (*call.op, &call.ending) {
            (_, Ending::Failed) => None,
            (Op::Send { key, message }, _) => Some(((key, message), *id)),
            _ => None,
        })
        .collect();
    // `offsets` is the reverse of `log`.
    let (mut log, mut offsets, mut acknowledged) =
        (BTreeMap::new(), BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
    for (id, call) in calls {
        let mut seen: Vec<_> =
            pages(call).iter().flat_map(|page| page.pairs.iter().map(|pair| (page.key, *pair))).collect();
        if let (Op::Send { key, message }, Ending::Succeeded(ended, Ret::Sent(offset, node))) =
            (*call.op, &call.ending)
        {
            seen.push((key, (*offset, message)));
            acknowledged.entry((key, node)).or_default().push((*offset, call.began, *ended, *id));
        }
        for (key, (offset, message)) in seen {
            let (other, first) = *log.entry((key, offset)).or_insert((message, *id));
            let (elsewhere, earlier) = *offsets.entry((key, message)).or_insert((offset, *id));
            if !sent.contains_key(&(key, message)) {
                return Err((
                    "phantom",
                    format!("key {key} has the message {message}, which nobody has sent"),
                    vec![*id],
                ));
            } else if other != message {
                return Err((
                    "offsets",
                    format!("offset {offset} of key {key} has both {other} and {message}"),
                    vec![first, *id],
                ));
            } else if elsewhere != offset {
                return Err((
                    "duplicate",
                    format!("key {key} has {message} at the offsets {elsewhere} and {offset}"),
                    vec![earlier, *id],
                ));
            }
        }
    }
    for sends in acknowledged.values_mut() {
        sends.sort_unstable();
        let mut latest = sends[0];
        for send in sends.iter().copied() {
            if send.2 < latest.1 {
                return Err((
                    "offsets",
                    "a later send got a smaller offset".to_owned(),
                    vec![send.3, latest.3],
                ));
            }
            latest = if send.1 > latest.1 { send } else { latest };
        }
    }
    Ok(log)
}

/// Requires that polls skip no message, and that committed offsets lie within the log.
fn check_reads(calls: &Calls<'_>, log: &Log) -> Result<(), Violation> {
    for (id, call) in calls {
        for Page { key, from, pairs } in pages(call) {
            if !pairs.is_sorted_by(|left, right| left.0 < right.0)
                || pairs.first().is_some_and(|first| first.0 < *from)
            {
                return Err((
                    "offsets",
                    format!("a poll of key {key} from offset {from} goes backward"),
                    vec![*id],
                ));
            }
            // An empty page ends a final poll, so nothing may follow it.
            let Some(last) =
                pairs.last().map(|last| last.0).or(matches!(call.op, Op::Drain).then_some(u64::MAX))
            else {
                continue;
            };
            let mut known = log.range((*key, *from)..=(*key, last));
            if let Some(((_, offset), (message, first))) =
                known.find(|((_, offset), _)| pairs.binary_search_by_key(offset, |it| it.0).is_err())
            {
                return Err((
                    "lost",
                    format!("a poll of key {key} lacks the message {message} at offset {offset}"),
                    vec![*first, *id],
                ));
            }
        }
        if let (Op::ListCommitted { key }, Some(Ret::Committed(Some(offset)))) = (*call.op, call.result())
            && *offset
                > log
                    .range((key, 0)..=(key, u64::MAX))
                    .next_back()
                    .map_or(0, |((_, last), _)| last.saturating_add(1))
            && calls.values().all(|it| !matches!((it.op, &it.ending), (Op::Poll { .. }, Ending::Unknown)))
        {
            return Err((
                "offsets",
                format!("the committed offset of key {key} lies beyond its messages"),
                vec![*id],
            ));
        }
    }
    Ok(())
}

impl Workload for Kafka {
    type Op = Op;
    type Ret = Ret;

    fn generate(rng: &mut Rng, id: RequestId) -> Option<Op> {
        let key = rng.below(KEYS);
        Some(match rng.below(10) {
            0..6 => Op::Send { key, message: id },
            6..9 => Op::Poll { key, resumes: rng.percent(70) },
            _ => Op::ListCommitted { key },
        })
    }

    fn check(history: &History<Self>) -> Option<Checked> {
        check(history).err().map(|(oracle, text, requests)| Checked::violation(oracle, text, requests))
    }

    fn describe_request(op: &Op) -> String {
        match op {
            Op::Send { key, message } => format!("send {message} to key {key}"),
            Op::Poll { key, .. } => format!("poll key {key}"),
            Op::ListCommitted { key } => format!("list the committed offset of key {key}"),
            Op::Drain => "final poll of all keys".to_owned(),
        }
    }

    fn describe_result(_: &Op, ret: &Ret) -> String {
        let page = |Page { key, from, pairs }: &Page| format!("key {key} from {from}: {}", json!(pairs));
        match ret {
            Ret::Sent(offset, _) | Ret::Committed(Some(offset)) => format!("offset {offset}"),
            Ret::Polled(pages) => pages.iter().map(page).collect::<Vec<_>>().join(", "),
            Ret::Committed(None) => "none".to_owned(),
        }
    }
}

/// Polls each key from an offset.
async fn poll(rpc: &Rpc<'_>, offsets: BTreeMap<u64, u64>) -> Result<Vec<Page>, Failure> {
    let reply = rpc.call(json!({"type": "poll", "offsets": offsets})).await?;
    let page = |(key, from): (u64, u64)| {
        let pairs = reply.get("msgs").and_then(|all| Option::deserialize(&all[key.to_string()]).ok());
        let pairs = pairs.ok_or(Failure::Expected("`msgs` with a list of [offset, message] for each key"))?;
        Ok(Page { key, from, pairs: pairs.unwrap_or_default() })
    };
    offsets.into_iter().map(page).collect()
}

impl Task for Kafka {
    async fn perform(op: &Op, rpc: &Rpc<'_>) -> Result<Ret, Failure> {
        match *op {
            Op::Send { key, message } => {
                let offset = rpc
                    .call(json!({"type": "send", "key": key.to_string(), "msg": message}))
                    .await?["offset"]
                    .as_u64();
                Ok(Ret::Sent(offset.ok_or(Failure::Expected("an `offset` of at least 0"))?, rpc.node.clone()))
            }
            Op::Poll { key, resumes } => {
                let mut offsets = if resumes { rpc.polled.borrow().clone() } else { BTreeMap::new() };
                offsets.values_mut().for_each(|last| *last = last.saturating_add(1));
                offsets.entry(key).or_insert(0);
                let pages = poll(rpc, offsets).await?;
                let ends: BTreeMap<u64, u64> =
                    pages.iter().filter_map(|page| Some((page.key, page.pairs.last()?.0))).collect();
                if !ends.is_empty() {
                    rpc.polled.borrow_mut().extend(&ends);
                    let commit = rpc.call(json!({"type": "commit_offsets", "offsets": ends})).await;
                    if let Err(failure @ Failure::Expected(_)) = commit {
                        return Err(failure);
                    }
                }
                Ok(Ret::Polled(pages))
            }
            Op::ListCommitted { key } => {
                let reply =
                    rpc.call(json!({"type": "list_committed_offsets", "keys": [key.to_string()]})).await?;
                let offsets =
                    reply.get("offsets").ok_or(Failure::Expected("`offsets` with an offset for each key"))?;
                Ok(Ret::Committed(offsets[key.to_string()].as_u64()))
            }
            Op::Drain => {
                let mut pages = Vec::new();
                for key in 0..KEYS {
                    let mut next = Some(0);
                    while let Some(from) = next {
                        let page = poll(rpc, [(key, from)].into()).await?.remove(0);
                        next = page
                            .pairs
                            .last()
                            .and_then(|(last, _)| last.checked_add(1))
                            .filter(|next| *next > from);
                        pages.push(page);
                    }
                }
                Ok(Ret::Polled(pages))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::description::workload::Event;

    /// The oracle that a sequence of calls violates, after 7 and 8 have been sent to the offsets 10 and 20.
    fn oracle(op: Op, ret: Ret) -> Option<&'static str> {
        let send = |message, offset| (Op::Send { key: 0, message }, Ret::Sent(offset, "n0".to_owned()));
        let calls = (1..).zip([send(7, 10), send(8, 20), (op, ret)]);
        let events = calls.flat_map(|(id, (op, ret))| {
            [(id, 2 * id, Event::Invoke(op)), (id, 2 * id + 1, Event::Ok(op, ret))]
        });
        check(&History { events: events.collect(), wants_intervals: false, consistency: None })
            .err()
            .map(|violation| violation.0)
    }

    #[test]
    #[ignore = "slower"]
    fn kafka_check_names_each_anomaly_and_allows_gaps() {
        let (poll, send) = (Op::Poll { key: 0, resumes: false }, Op::Send { key: 0, message: 9 });
        let page =
            |from, pairs: &[(u64, u64)]| Ret::Polled(vec![Page { key: 0, from, pairs: pairs.to_vec() }]);
        let sent = |offset, node: &str| Ret::Sent(offset, node.to_owned());
        for (op, ret, expected) in [
            (poll, page(0, &[(10, 7), (20, 8)]), None),
            (poll, page(11, &[]), None),
            (send, sent(15, "n1"), None),
            (Op::ListCommitted { key: 0 }, Ret::Committed(Some(21)), None),
            (Op::ListCommitted { key: 0 }, Ret::Committed(Some(22)), Some("offsets")),
            (send, sent(15, "n0"), Some("offsets")),
            (send, sent(20, "n1"), Some("offsets")),
            (poll, page(0, &[(20, 8), (10, 7)]), Some("offsets")),
            (poll, page(11, &[(10, 7)]), Some("offsets")),
            (poll, page(0, &[(20, 8)]), Some("lost")),
            (Op::Drain, page(11, &[]), Some("lost")),
            (poll, page(21, &[(30, 8)]), Some("duplicate")),
            (poll, page(21, &[(30, 9)]), Some("phantom")),
        ] {
            assert_eq!(oracle(op, ret.clone()), expected, "{ret:?}");
        }
    }
}
