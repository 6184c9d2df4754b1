//! The workloads whose histories need not be linearizable: echo, unique IDs, and the sets and counters that only converge.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::calls::{Ending, calls};
use super::clients::{Failure, Rpc, Task};
use crate::description::workload::{Checked, History, Workload};
use crate::plan::RequestId;
use crate::rng::Rng;

/// With more additions of unknown outcome than this, only the smallest and the largest possible sum are known.
const UNCERTAIN_MAX: usize = 200;

pub(super) struct Echo;

impl Workload for Echo {
    type Op = String;
    type Ret = Value;

    fn generate(_: &mut Rng, id: RequestId) -> Option<String> {
        Some(format!("Please echo {id}"))
    }

    fn check(history: &History<Self>) -> Option<Checked> {
        let calls = calls(history);
        let (id, _) = calls.iter().find(|(_, call)| call.result().is_some_and(|echo| echo != call.op))?;
        Some(Checked::violation("echo", "the reply differs from the request".to_owned(), vec![*id]))
    }

    fn describe_request(text: &String) -> String {
        format!("echo {text:?}")
    }

    fn describe_result(_: &String, echo: &Value) -> String {
        echo.to_string()
    }
}

impl Task for Echo {
    async fn perform(text: &String, rpc: &Rpc<'_>) -> Result<Value, Failure> {
        Ok(rpc.call(json!({"type": "echo", "echo": text})).await?["echo"].take())
    }
}

pub(super) struct UniqueIds;

impl Workload for UniqueIds {
    type Op = ();
    /// The ID as JSON.
    type Ret = String;

    fn generate(_: &mut Rng, _: RequestId) -> Option<()> {
        Some(())
    }

    fn check(history: &History<Self>) -> Option<Checked> {
        let (calls, mut owners) = (calls(history), BTreeMap::new());
        let (first, second) =
            calls.iter().find_map(|(id, call)| Some((owners.insert(call.result()?, *id)?, *id)))?;
        Some(Checked::violation("uniqueness", "two requests got the same ID".to_owned(), vec![first, second]))
    }

    fn describe_request((): &()) -> String {
        "generate".to_owned()
    }

    fn describe_result((): &(), id: &String) -> String {
        id.clone()
    }
}

impl Task for UniqueIds {
    async fn perform((): &(), rpc: &Rpc<'_>) -> Result<String, Failure> {
        let reply = rpc.call(json!({"type": "generate"})).await?;
        reply.get("id").map(Value::to_string).ok_or(Failure::Expected("an `id`"))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Op {
    Add(i64),
    Read,
    /// A read after the calm phase, which must show all acknowledged additions.
    FinalRead,
}

impl Op {
    pub fn final_read(_: &mut Rng, _: RequestId) -> Option<Value> {
        Some(json!(Self::FinalRead))
    }

    fn describe(self, verb: &str) -> String {
        match self {
            Self::Add(number) => format!("{verb} {number}"),
            Self::Read => "read".to_owned(),
            Self::FinalRead => "final read".to_owned(),
        }
    }
}

/// `broadcast`, or else `g-set`.
pub(super) struct Elements<const IS_BROADCAST: bool>;

impl<const IS_BROADCAST: bool> Workload for Elements<IS_BROADCAST> {
    type Op = Op;
    type Ret = Option<BTreeSet<i64>>;

    fn generate(rng: &mut Rng, id: RequestId) -> Option<Op> {
        Some(if rng.percent(30) { Op::Read } else { Op::Add(id as i64) })
    }

    fn check(history: &History<Self>) -> Option<Checked> {
        let calls = calls(history);
        let additions = calls.iter().filter_map(|(id, call)| match (call.op, &call.ending) {
            (Op::Add(element), ending) if !matches!(ending, Ending::Failed) => {
                Some((*element, (*id, call.result().is_some())))
            }
            _ => None,
        });
        let additions: BTreeMap<_, _> = additions.collect();
        calls.iter().find_map(|(id, call)| {
            let read = call.result()?.as_ref()?;
            if let Some(element) = read.iter().find(|element| !additions.contains_key(element)) {
                return Some(Checked::violation(
                    "phantom",
                    format!("a read has {element}, which nobody has added"),
                    vec![*id],
                ));
            }
            let mut required = additions.iter().take(if *call.op == Op::FinalRead { usize::MAX } else { 0 });
            let (element, (added, _)) =
                required.find(|(element, (_, is_certain))| *is_certain && !read.contains(element))?;
            Some(Checked::violation(
                "lost",
                format!("a final read lacks {element}, which was acknowledged"),
                vec![*added, *id],
            ))
        })
    }

    fn describe_request(op: &Op) -> String {
        op.describe(if IS_BROADCAST { "broadcast" } else { "add" })
    }

    fn describe_result(_: &Op, read: &Self::Ret) -> String {
        read.as_ref().map_or_else(|| "ok".to_owned(), |read| format!("{read:?}"))
    }
}

impl<const IS_BROADCAST: bool> Task for Elements<IS_BROADCAST> {
    async fn perform(op: &Op, rpc: &Rpc<'_>) -> Result<Self::Ret, Failure> {
        let ([kind, one, all], expected) = match IS_BROADCAST {
            true => (["broadcast", "message", "messages"], "a list of numbers in `messages`"),
            false => (["add", "element", "value"], "a list of numbers in `value`"),
        };
        if let Op::Add(element) = op {
            return rpc.call(json!({"type": kind, one: element})).await.map(|_| None);
        }
        let reply = rpc.call(json!({"type": "read"})).await?;
        // Go encodes an empty slice as null.
        let read = reply.get(all).and_then(|list| Option::<BTreeSet<i64>>::deserialize(list).ok());
        read.map(|read| Some(read.unwrap_or_default())).ok_or(Failure::Expected(expected))
    }
}

/// `pn-counter`, or else `g-counter`.
pub(super) struct Counter<const SUBTRACTS: bool>;

impl<const SUBTRACTS: bool> Workload for Counter<SUBTRACTS> {
    type Op = Op;
    type Ret = Option<i64>;

    fn generate(rng: &mut Rng, _: RequestId) -> Option<Op> {
        let delta = if SUBTRACTS { rng.below(10) as i64 - 5 } else { rng.below(5) as i64 };
        Some(if rng.percent(30) { Op::Read } else { Op::Add(delta) })
    }

    fn check(history: &History<Self>) -> Option<Checked> {
        let (calls, mut certain, mut uncertain) = (calls(history), 0i64, Vec::new());
        for call in calls.values() {
            match (call.op, &call.ending) {
                (Op::Add(delta), Ending::Succeeded(..)) => certain = certain.saturating_add(*delta),
                (Op::Add(delta), Ending::Unknown) => uncertain.push(*delta),
                _ => {}
            }
        }
        let extreme = |part: fn(i64, i64) -> i64| {
            uncertain.iter().fold(certain, |sum, it| sum.saturating_add(part(*it, 0)))
        };
        let (range, mut sums) = (extreme(i64::min)..=extreme(i64::max), BTreeSet::from([certain]));
        for delta in uncertain.iter().take(UNCERTAIN_MAX) {
            sums.extend(
                sums.clone()
                    .into_iter()
                    .map(|sum| sum.saturating_add(*delta))
                    .filter(|sum| sum.abs_diff(certain) < 10_000),
            );
        }
        let is_possible =
            |sum: &i64| sums.contains(sum) || (uncertain.len() > UNCERTAIN_MAX && range.contains(sum));
        let mut finals = calls.iter().filter(|(_, call)| *call.op == Op::FinalRead);
        let (id, _) = finals
            .find(|(_, call)| call.result().copied().flatten().is_some_and(|sum| !is_possible(&sum)))?;
        let more = if uncertain.is_empty() {
            String::new()
        } else {
            format!(", plus any of the uncertain {uncertain:?}")
        };
        Some(Checked::violation(
            "sum",
            format!("a final read differs from the acknowledged sum {certain}{more}"),
            vec![*id],
        ))
    }

    fn describe_request(op: &Op) -> String {
        op.describe("add")
    }

    fn describe_result(_: &Op, sum: &Option<i64>) -> String {
        sum.map_or_else(|| "ok".to_owned(), |sum| sum.to_string())
    }
}

impl<const SUBTRACTS: bool> Task for Counter<SUBTRACTS> {
    async fn perform(op: &Op, rpc: &Rpc<'_>) -> Result<Option<i64>, Failure> {
        if let Op::Add(delta) = op {
            return rpc.call(json!({"type": "add", "delta": delta})).await.map(|_| None);
        }
        let sum = rpc.call(json!({"type": "read"})).await?["value"].as_i64();
        sum.map(Some).ok_or(Failure::Expected("an integer in `value`"))
    }
}
