//! The workload of transactions, which is checked for isolation.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use eraft_checker::transactions::{self, Consistency, MicroOp};
use serde::{Deserialize, Serialize};

use crate::description::workload::{Checked, History, Workload};
use crate::plan::RequestId;
use crate::rng::Rng;

/// More keys than the other workloads have, so that concurrent transactions can write different ones.
const KEYS: u64 = 4;
/// The largest number of operations in a transaction. It must not exceed 10, or values would repeat.
const OPS_MAX: u64 = 4;

/// Chooses the operations of [`Transactions`] and the model that they must satisfy.
///
/// ```
/// use eraft_testbed::workloads::{Consistency, TransactionSettings, Transactions};
///
/// struct Snapshots;
///
/// impl TransactionSettings for Snapshots {
///     fn consistency() -> Consistency {
///         Consistency::SnapshotIsolation
///     }
/// }
///
/// type Workload = Transactions<Snapshots>;
/// ```
pub trait TransactionSettings: 'static {
    /// Whether transactions access lists, which is the default, or registers. Lists reveal more anomalies.
    fn workload() -> transactions::Workload {
        transactions::Workload::ListAppend
    }

    /// The required model. The default is strict serializability.
    fn consistency() -> Consistency {
        Consistency::StrictSerializable
    }
}

/// Strictly serializable transactions on lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListAppend;

impl TransactionSettings for ListAppend {}

/// Strictly serializable transactions on registers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RwRegister;

impl TransactionSettings for RwRegister {
    fn workload() -> transactions::Workload {
        transactions::Workload::RwRegister
    }
}

/// Transactions of up to four reads and writes of a few keys, checked for isolation.
///
/// A request is a list of [`MicroOp`]s, such as `[["append",1,30],["r",2,null]]` in JSON. Its result repeats that list
/// with the values that were read. Reject a transaction only if it has definitely not committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent, bound = "")]
pub struct Transactions<S = ListAppend> {
    /// A register is a list of one value.
    lists: BTreeMap<u64, Vec<u64>>,
    settings: PhantomData<fn() -> S>,
}

impl<S> Default for Transactions<S> {
    fn default() -> Self {
        Self { lists: BTreeMap::new(), settings: PhantomData }
    }
}

impl<S: TransactionSettings> Transactions<S> {
    /// Executes a transaction.
    pub fn apply(&mut self, ops: &[MicroOp]) -> Vec<MicroOp> {
        let execute = |op: &MicroOp| {
            match *op {
                MicroOp::Append(key, element) => self.lists.entry(key).or_default().push(element),
                MicroOp::Write(key, value) => *self.lists.entry(key).or_default() = vec![value],
                MicroOp::Read(key, _) | MicroOp::ReadList(key, _) => {
                    let list = self.lists.get(&key).cloned().unwrap_or_default();
                    return match S::workload() {
                        transactions::Workload::RwRegister => MicroOp::Read(key, list.last().copied()),
                        _ => MicroOp::ReadList(key, list),
                    };
                }
                _ => {}
            }
            op.clone()
        };
        ops.iter().map(execute).collect()
    }
}

impl<S: TransactionSettings> Workload for Transactions<S> {
    type Op = Vec<MicroOp>;
    type Ret = Vec<MicroOp>;

    fn generate(rng: &mut Rng, id: RequestId) -> Option<Vec<MicroOp>> {
        let length = 1 + rng.below(OPS_MAX);
        let op = |place: u64| match (rng.below(KEYS), S::workload()) {
            (key, _) if rng.percent(50) => MicroOp::Read(key, None),
            (key, transactions::Workload::RwRegister) => MicroOp::Write(key, 10 * id + place),
            (key, _) => MicroOp::Append(key, 10 * id + place),
        };
        Some((0..length).map(op).collect())
    }

    fn check(history: &History<Self>) -> Option<Checked> {
        Some(history.isolated(history.consistency.unwrap_or_else(S::consistency), Vec::clone, |_, result| {
            result.clone()
        }))
    }

    fn describe_request(ops: &Vec<MicroOp>) -> String {
        serde_json::json!(ops).to_string()
    }

    fn describe_result(_: &Vec<MicroOp>, ops: &Vec<MicroOp>) -> String {
        Self::describe_request(ops)
    }
}

#[cfg(test)]
mod tests {
    use MicroOp::{Append, Read, ReadList};

    use super::*;
    use crate::description::workload::{Event, Findings};

    struct Snapshots;

    impl TransactionSettings for Snapshots {
        fn consistency() -> Consistency {
            Consistency::SnapshotIsolation
        }
    }

    /// Checks concurrent transactions, and returns the names of their anomalies or the error.
    fn anomalies<S: TransactionSettings>(
        calls: &[(Vec<MicroOp>, Vec<MicroOp>)],
    ) -> Result<Vec<String>, transactions::Error> {
        let invoked = (1..).zip(calls).map(|(id, (op, _))| (id, 0, Event::Invoke(op.clone())));
        let answered = (1..).zip(calls).map(|(id, (op, ret))| (id, 1, Event::Ok(op.clone(), ret.clone())));
        let history =
            History { events: invoked.chain(answered).collect(), wants_intervals: false, consistency: None };
        match Transactions::<S>::check(&history).unwrap().findings {
            Findings::Isolation(report) => {
                Ok(report.anomalies.iter().map(|one| one.anomaly.to_string()).collect())
            }
            Findings::Malformed(_, error) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn generated_transactions_fail_only_if_the_store_forgets() {
        fn run<S: TransactionSettings>(forgets: bool) -> Vec<String> {
            let (mut rng, mut store) = (Rng::new(1, "test"), Transactions::<S>::default());
            let call = |id| {
                if forgets && id % 5 == 0 {
                    store = Transactions::default();
                }
                let op = Transactions::<S>::generate(&mut rng, id).unwrap();
                (op.clone(), store.apply(&op))
            };
            anomalies::<S>(&(1..200).map(call).collect::<Vec<_>>()).unwrap()
        }
        assert_eq!([run::<ListAppend>(false), run::<RwRegister>(false)], [[""; 0]; 2]);
        assert!(!run::<ListAppend>(true).is_empty() && !run::<RwRegister>(true).is_empty());
    }

    #[test]
    fn settings_choose_the_model() {
        let skew = [0, 1].map(|key| {
            (vec![Read(key, None), Append(1 - key, 7)], vec![ReadList(key, vec![]), Append(1 - key, 7)])
        });
        assert_eq!(anomalies::<ListAppend>(&skew).unwrap(), ["G2-item"]);
        assert_eq!(anomalies::<Snapshots>(&skew).unwrap(), [""; 0]);
    }

    #[test]
    fn result_must_repeat_its_request() {
        let wrong = anomalies::<ListAppend>(&[(vec![Read(1, None)], vec![Read(2, None)])]);
        assert!(matches!(wrong, Err(transactions::Error::Mismatch { .. })), "{wrong:?}");
    }
}
