//! The clients of all workloads, and the two workloads that use the checker: `lin-kv` and transactions.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::sync::Arc;

use eraft_testbed_os::kernel;
use serde_json::{Value, json};

use super::super::client::{Waiting, quote, violate};
use super::super::models::{CasOp, CasRegisters, CasRet, Model};
use super::{DEFINITE, Message, PORT, line, listen, node_id, send};
use crate::description::workload::Workload;
use crate::description::workloads::{MicroOp, TransactionSettings, Transactions};
use crate::hosts::{Call, Client, Error, Rejected};
use crate::plan::RequestId;
use crate::programs::maelstrom_services::{KEY_DOES_NOT_EXIST, PRECONDITION_FAILED};

/// Why an operation has no result.
pub(super) enum Failure {
    /// The node has answered with an error.
    Code(u64, String),
    /// The last reply breaks the protocol, which expects this.
    Expected(&'static str),
    Other(Error),
}

/// The connection of one operation to its node.
pub(super) struct Rpc<'a> {
    socket: &'a UdpSocket,
    waiting: &'a Waiting<Value>,
    own: &'a str,
    pub node: String,
    /// The client counts its messages from 1, as Maelstrom's do.
    next_id: &'a Cell<RequestId>,
    last_reply: RefCell<Value>,
    /// For `kafka`, the last offset of each key that this client has polled.
    pub polled: &'a RefCell<BTreeMap<u64, u64>>,
}

impl Rpc<'_> {
    /// Sends a request, and returns the body of its successful reply.
    pub async fn call(&self, mut body: Value) -> Result<Value, Failure> {
        let (id, kind) = (self.next_id.replace(self.next_id.get() + 1), body["type"].clone());
        let reply = self.waiting.add(id);
        body["msg_id"] = id.into();
        send(self.socket, &self.node, &kind, &line(self.own, &self.node, body)).map_err(Failure::Other)?;
        let reply = reply.await.map_err(|error| Failure::Other(error.into()))?;
        self.last_reply.replace(reply.clone());
        match reply["code"].as_u64().filter(|_| reply["type"] == "error") {
            Some(code) => Err(Failure::Code(code, reply["text"].to_string())),
            None if reply["type"].as_str().and_then(|it| it.strip_suffix("_ok")) == kind.as_str() => {
                Ok(reply)
            }
            None => Err(Failure::Expected("the request's type followed by `_ok`, or an error with a code")),
        }
    }
}

pub(super) trait Task: Workload {
    async fn perform(op: &Self::Op, rpc: &Rpc<'_>) -> Result<Self::Ret, Failure>;
}

impl Task for CasRegisters {
    /// Unlike Maelstrom, this also checks the replies that report a missing key or another value.
    async fn perform(op: &CasOp, rpc: &Rpc<'_>) -> Result<CasRet, Failure> {
        let mut body = Self::request(op);
        body["type"] = body.as_object_mut().and_then(|fields| fields.remove("f")).unwrap_or_default();
        match (op, rpc.call(body).await) {
            (CasOp::Read { .. }, Err(Failure::Code(KEY_DOES_NOT_EXIST, _))) => Ok(CasRet::Value(None)),
            (CasOp::Cas { .. }, Err(Failure::Code(KEY_DOES_NOT_EXIST | PRECONDITION_FAILED, _))) => {
                Ok(CasRet::Swapped(false))
            }
            (CasOp::Cas { .. }, reply) => reply.map(|_| CasRet::Swapped(true)),
            (_, reply) => Self::result(op, &reply?["value"]).map_err(Failure::Expected),
        }
    }
}

impl<S: TransactionSettings> Task for Transactions<S> {
    async fn perform(ops: &Vec<MicroOp>, rpc: &Rpc<'_>) -> Result<Vec<MicroOp>, Failure> {
        let reply = rpc.call(json!({"type": "txn", "txn": ops})).await?;
        Self::result(ops, &reply["txn"]).or(Err(Failure::Expected("the `txn` with the results of its reads")))
    }
}

/// The main function of a client.
pub(super) async fn run<T: Task>(client: Client<T>) -> Result<(), Error> {
    let (shared, waiting, polled) = (client.shared.clone(), Waiting::<Value>::new(), RefCell::default());
    let (socket, replies) = (Arc::new(UdpSocket::bind(("0.0.0.0", PORT))?), waiting.clone());
    let own = shared.lane(kernel::current_host().ok_or("no host is running")?);
    listen(&socket, move |line| {
        if let Ok(Message { body, .. }) = serde_json::from_str(line)
            && let Some(id) = body.get("in_reply_to").and_then(Value::as_u64)
        {
            replies.reply(id, body.into());
        }
    });
    let count = Cell::new(1);
    let request = async move |call: Call<T>| {
        let (node, last_reply) = (node_id(&shared.plan, call.node), RefCell::default());
        let rpc = Rpc {
            socket: &socket,
            waiting: &waiting,
            own: &own,
            node,
            next_id: &count,
            last_reply,
            polled: &polled,
        };
        T::perform(&call.op, &rpc).await.map_err(|failure| match failure {
            Failure::Code(code, _) if DEFINITE.contains(&code) => Rejected.into(),
            Failure::Code(code, text) => format!("error {code}: {text}").into(),
            Failure::Other(error) => error,
            Failure::Expected(expected) => {
                let (request, reply) =
                    (T::describe_request(&call.op), quote(&rpc.last_reply.borrow().to_string()));
                let text = format!("{} has answered `{request}` with {reply}; expected {expected}", rpc.node);
                violate(&shared, "clients", &text);
                text.into()
            }
        })
    };
    client.run(request).await
}
