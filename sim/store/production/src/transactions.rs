//! Clients that run transactions on lists, through every API. A transaction of one operation is a plain get or append.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Mutex;
use std::time::Duration;

use eraft_client::store::{Op, Transaction};
use eraft_client::{self as client, Store};
use eraft_proto::api::coordination_client::CoordinationClient;
use eraft_proto::api::{Operation, TransactRequest, operation::Kind};
use eraft_testbed::checker::transactions::MicroOp;
use eraft_testbed::workloads::{ListOp, Transactions};
use eraft_testbed::{Call, Client, Error, always, reachable};
use serde_json::{Value, json};
use tonic::transport::Channel;

use crate::callers::{Caller, Request};
use crate::coordination::{Checks, ROUND_MAX};
use crate::lists::{self, ACKNOWLEDGED, elements};
use crate::{backups, http, lock};

const REQUEST_MAX: Duration = Duration::from_secs(5);
/// The time after which a leader ends the hold of a backup.
const HOLD_MAX: Duration = Duration::from_secs(10);
/// The longest time that an operation takes, if it also waits for a hold and for the checks.
pub const TIMEOUT: Duration =
    Duration::from_secs(REQUEST_MAX.as_secs() + HOLD_MAX.as_secs() + 2 * ROUND_MAX.as_secs());

/// The appends of each transaction that has been sent, as keys and elements.
pub static SENT: Mutex<Vec<BTreeSet<(u64, u64)>>> = Mutex::new(Vec::new());

/// See [`Caller::new`] for `nodes` and `servers`.
pub async fn run(client: Client<Transactions>, nodes: String, servers: String) -> Result<(), Error> {
    let caller = Rc::new(Caller::new(&client, nodes, servers)?);
    let checks = Checks::start(caller.clone());
    let send = async move |call: Call<Transactions>| {
        let ops = call.op.iter().map(|op| match *op {
            MicroOp::Append(key, element) => ListOp::Append { key, element },
            MicroOp::Read(key, _) => ListOp::Read { key },
            _ => unreachable!("the workload only appends and reads"),
        });
        let batch = Batch { id: call.id, ops: ops.collect() };
        if call.is_final && backups::may_have_left_hold() {
            checks.await_progress(HOLD_MAX + ROUND_MAX).await;
        }
        let perform = async {
            match batch.ops[..] {
                [op] => lists::perform(&caller, call.id, op, 1)
                    .await
                    .map(|list| Vec::from([list.unwrap_or_default()])),
                _ => batch.recorded(caller.send(call.id, &batch)).await,
            }
        };
        let lists = tokio::time::timeout(REQUEST_MAX, perform).await??;
        always!(lists.len() == call.op.len(), "a transaction has one result for each operation");
        if call.is_final {
            checks.await_progress(ROUND_MAX).await;
        }
        let result =
            |(op, list)| if let MicroOp::Read(key, _) = op { MicroOp::ReadList(key, list) } else { op };
        Ok(call.op.into_iter().zip(lists).map(result).collect())
    };
    client.run(send).await
}

/// A transaction without comparisons. Its answer has a list for each operation, which is empty for an append.
pub struct Batch {
    pub id: u64,
    pub ops: Vec<ListOp>,
}

impl Batch {
    /// Awaits the `sending` of this transaction, and records its appends for the oracles of backups.
    pub async fn recorded<T, E>(&self, sending: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let append = |op: &ListOp| match *op {
            ListOp::Append { key, element } => Some((key, element)),
            ListOp::Read { .. } => None,
        };
        let appends: BTreeSet<_> = self.ops.iter().filter_map(append).collect();
        lock(&SENT).push(appends.clone());
        sending.await.inspect(|_| lock(&ACKNOWLEDGED).extend(appends))
    }

    /// Each operation's key, and the text that it appends.
    fn texts(&self) -> impl Iterator<Item = (String, Option<String>)> {
        self.ops.iter().map(|op| match op {
            ListOp::Append { key, element } => (key.to_string(), Some(format!("{element},"))),
            ListOp::Read { key } => (key.to_string(), None),
        })
    }
}

impl Request for Batch {
    type Answer = Vec<Vec<u64>>;

    async fn natively(&self, store: &Store) -> Result<Self::Answer, client::Error> {
        let ops = self.texts().map(|(key, text)| match text {
            Some(text) => Op::append(key, text),
            None => Op::get(key),
        });
        let results = store.transact(ops.fold(Transaction::new(), Transaction::then)).await?.results;
        Ok(results.into_iter().map(|item| item.map_or_else(Vec::new, |item| elements(&item.value))).collect())
    }

    async fn over_http(&self, server: &str) -> Result<Self::Answer, Error> {
        let ops = self.texts().map(|(key, text)| match text {
            Some(text) => json!({"op": "append", "key": key, "value": text}),
            None => json!({"op": "get", "key": key}),
        });
        let (body, idempotency) =
            (json!({"then": ops.collect::<Value>()}), format!("Idempotency-Key: {}", self.id));
        let headers = [&*idempotency, "Content-Type: application/json"];
        let response = http::send(server, "POST /v1/txn", &headers, &body.to_string()).await?;
        let answer: Value = serde_json::from_str(&response.body)?;
        let results = answer["results"].as_array().filter(|_| response.status == 200).ok_or(response.body)?;
        reachable!("a transaction succeeds over HTTP");
        Ok(results
            .iter()
            .map(|item| elements(item["value"].as_str().unwrap_or_default().as_bytes()))
            .collect())
    }

    async fn over_grpc(&self, channel: Channel) -> Result<Self::Answer, Error> {
        let ops = self.texts().map(|(key, text)| {
            let kind = if text.is_some() { Kind::Append } else { Kind::Get }.into();
            Operation { kind, key: key.into(), value: text.unwrap_or_default().into(), ..Default::default() }
        });
        let request = TransactRequest {
            then: ops.collect(),
            idempotency_key: self.id.to_string(),
            ..Default::default()
        };
        let results = CoordinationClient::new(channel).transact(request).await?.into_inner().results;
        reachable!("a transaction succeeds over gRPC");
        Ok(results.iter().map(|entry| elements(&entry.value)).collect())
    }
}
