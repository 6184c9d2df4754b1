//! Nodes that speak Maelstrom's protocol on their standard input and output, and the clients of its workload `lin-kv`.
//!
//! Each message travels as one UDP datagram, so the simulated network can lose, delay and reorder it. The protocol is described
//! at <https://github.com/jepsen-io/maelstrom/blob/main/doc/protocol.md>.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::sync::{Arc, Mutex};

use eraft_testbed_os::kernel;
use serde::Deserialize;
use serde_json::{Value, json};

use super::client::{Waiting, quote, violate};
use super::launch::Launch;
use super::models::{CasOp, CasRegisters, CasRet, Model};
use crate::plan::host_name;
use crate::system::lock;
use crate::{Call, Client, Error, Node, Rejected};

pub(super) const CLIENTS: u64 = 3;
/// Maelstrom's nodes keep their state in memory, and do not expect a request to be duplicated.
pub(super) const FAULTS: [&str; 6] =
    ["net.partition", "net.link", "net.block_*", "net.delay", "net.loss", "node.pause"];
const PORT: u16 = 7_000;
const DATAGRAM_BYTES_MAX: usize = 65_507;
/// The sender of the message `init`.
const INITIALIZER: &str = "c0";
/// The names of the stores that nodes can use. All of them are linearizable here.
const SERVICES: [&str; 3] = ["lin-kv", "seq-kv", "lww-kv"];
const NOT_SUPPORTED: u64 = 10;
const KEY_DOES_NOT_EXIST: u64 = 20;
const PRECONDITION_FAILED: u64 = 22;
/// The error codes that say that a request has had no effect.
const DEFINITE: [u64; 9] = [1, NOT_SUPPORTED, 11, 12, 14, KEY_DOES_NOT_EXIST, 21, PRECONDITION_FAILED, 30];

#[derive(Deserialize)]
struct Message {
    dest: String,
    body: serde_json::Map<String, Value>,
}

/// The values of the [`SERVICES`], by the service and the key as JSON.
#[derive(Default)]
pub(super) struct Services(Mutex<BTreeMap<(String, String), Value>>);

impl Services {
    /// Executes a request, and returns the body of the reply.
    fn execute(&self, service: &str, body: &Value) -> Value {
        let (mut values, key) = (lock(&self.0), (service.to_owned(), body["key"].to_string()));
        let error = |code: u64, text: &str| json!({"type": "error", "code": code, "text": text});
        let kind = body["type"].as_str().unwrap_or_default();
        let new = match (kind, values.get(&key)) {
            ("read", Some(value)) => return json!({"type": "read_ok", "value": value}),
            ("write", _) => &body["value"],
            ("cas", None) if body["create_if_not_exists"] == true => &body["to"],
            ("cas", Some(value)) if *value == body["from"] => &body["to"],
            ("cas", Some(_)) => return error(PRECONDITION_FAILED, "the value differs"),
            ("read" | "cas", None) => return error(KEY_DOES_NOT_EXIST, "the key does not exist"),
            _ => return error(NOT_SUPPORTED, "expected read, write or cas"),
        };
        values.insert(key, new.clone());
        json!({"type": format!("{kind}_ok")})
    }
}

fn line(from: &str, to: &str, body: Value) -> String {
    json!({"src": from, "dest": to, "body": body}).to_string()
}

/// The type precedes the message, so that timelines and faults know its kind.
fn send(socket: &UdpSocket, to: &str, kind: &Value, line: &str) -> Result<(), Error> {
    let datagram = format!("{}\n{line}", kind.as_str().unwrap_or("message"));
    if datagram.len() > DATAGRAM_BYTES_MAX {
        return Err(format!(
            "the message {} exceeds {DATAGRAM_BYTES_MAX} bytes; send it in parts",
            quote(line)
        )
        .into());
    }
    let result = socket.send_to(datagram.as_bytes(), (to, PORT));
    result
        .map(drop)
        .map_err(|error| format!("cannot send the message {} to `{to}`: {error}", quote(line)).into())
}

/// Passes each message that arrives to `deliver`, on a new thread.
fn listen(socket: &Arc<UdpSocket>, mut deliver: impl FnMut(&str) + Send + 'static) {
    let (socket, mut buffer) = (socket.clone(), vec![0; DATAGRAM_BYTES_MAX]);
    std::thread::spawn(move || {
        while let Ok(length) = socket.recv(&mut buffer) {
            deliver(String::from_utf8_lossy(&buffer[..length]).rsplit('\n').next().unwrap_or_default());
        }
    });
}

/// The main function of a node.
pub(super) async fn node(node: Node, launch: Arc<Launch>, services: Arc<Services>) -> Result<(), Error> {
    let (socket, own) = (Arc::new(UdpSocket::bind(("0.0.0.0", PORT))?), host_name(node.id()));
    let (child, input, lines) = launch.start_piped(&node.shared)?;
    let ids: Vec<String> = node.shared.nodes.iter().copied().map(host_name).collect();
    input.send(line(
        INITIALIZER,
        &own,
        json!({"type": "init", "msg_id": 1, "node_id": own, "node_ids": ids}),
    ))?;
    for text in lines {
        let Message { dest, body } = serde_json::from_str(&text).map_err(|error| {
            format!(
                "cannot use the line {}: {error}; print only messages, and write logs to standard error",
                quote(&text)
            )
        })?;
        let body = Value::Object(body);
        if dest == INITIALIZER {
            let input = input.clone();
            listen(&socket, move |line| _ = input.send(line.to_owned()));
        } else if SERVICES.contains(&dest.as_str()) {
            let mut reply = services.execute(&dest, &body);
            reply["in_reply_to"] = body["msg_id"].clone();
            input.send(line(&dest, &own, reply))?;
        } else {
            send(&socket, &dest, &body["type"], &text)?;
        }
    }
    Err(launch.describe_exit(&node.shared, child.wait()?).into())
}

/// Unlike Maelstrom, this also checks the replies that report a missing key or another value.
fn result(op: &CasOp, body: &Value) -> Result<Result<CasRet, Error>, &'static str> {
    let code = body["code"].as_u64().filter(|_| body["type"] == "error");
    Ok(match (op, code) {
        (CasOp::Read { .. }, Some(KEY_DOES_NOT_EXIST)) => Ok(CasRet::Value(None)),
        (CasOp::Cas { .. }, Some(KEY_DOES_NOT_EXIST | PRECONDITION_FAILED)) => Ok(CasRet::Swapped(false)),
        (_, Some(code)) if DEFINITE.contains(&code) => Err(Rejected.into()),
        (_, Some(code)) => Err(format!("error {code}: {}", body["text"]).into()),
        (CasOp::Read { .. }, _) if body["type"] == "read_ok" => Ok(CasRegisters::result(op, &body["value"])?),
        (CasOp::Write { .. }, _) if body["type"] == "write_ok" => Ok(CasRet::Done),
        (CasOp::Cas { .. }, _) if body["type"] == "cas_ok" => Ok(CasRet::Swapped(true)),
        _ => return Err("the request's type followed by `_ok`, or an error with a code"),
    })
}

/// The main function of a client.
pub(super) async fn client(client: Client<CasRegisters>) -> Result<(), Error> {
    let (shared, waiting) = (client.shared.clone(), Waiting::<Value>::new());
    let (socket, replies) = (Arc::new(UdpSocket::bind(("0.0.0.0", PORT))?), waiting.clone());
    let own = shared.lane(kernel::current_host().ok_or("no host is running")?);
    listen(&socket, move |line| {
        if let Ok(Message { body, .. }) = serde_json::from_str(line)
            && let Some(id) = body.get("in_reply_to").and_then(Value::as_u64)
        {
            replies.reply(id, body.into());
        }
    });
    let request = async move |call: Call<CasRegisters>| {
        let (mut body, reply, to) =
            (CasRegisters::request(&call.op), waiting.add(call.id), host_name(call.node));
        let kind = body.as_object_mut().and_then(|fields| fields.remove("f")).unwrap_or_default();
        (body["type"], body["msg_id"]) = (kind.clone(), call.id.into());
        send(&socket, &to, &kind, &line(&own, &to, body))?;
        let reply = reply.await?;
        result(&call.op, &reply).unwrap_or_else(|expected| {
            let text = format!(
                "{to} has answered {:?} with {}; expected {expected}",
                call.op,
                quote(&reply.to_string())
            );
            violate(&shared, "clients", &text);
            Err(text.into())
        })
    };
    client.run(request).await
}
