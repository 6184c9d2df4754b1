//! Nodes that speak Maelstrom's protocol on their standard input and output.
//!
//! Each message travels as one UDP datagram, so the simulated network can lose, delay and reorder it. The protocol is described
//! at <https://github.com/jepsen-io/maelstrom/blob/main/doc/protocol.md>.

mod calls;
mod clients;
mod kafka;
mod weak;

use std::net::UdpSocket;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};

use super::client::quote;
use super::installation::Installation;
use super::launch::Launch;
use super::maelstrom_services::{KEY_DOES_NOT_EXIST, NOT_SUPPORTED, PRECONDITION_FAILED};
use super::models::{CasRegisters, read_back};
use super::run::Run;
use crate::description::config::Config;
use crate::description::programs::WorkloadName;
use crate::description::workload::Generate;
use crate::description::workloads::{ListAppend, RwRegister, Transactions};
use crate::execution::test::Test;
use crate::hosts::{Error, Node, erased, spawn_thread};
use crate::lock::lock;
use crate::plan::{NodeId, Plan, host_name};

const CLIENTS: u64 = 3;
/// Maelstrom's timeout of a request, and the time that it waits before its final reads.
const TIMEOUT: Duration = Duration::from_secs(5);
const RECOVERY: Duration = Duration::from_secs(10);
/// Maelstrom's nodes keep their state in memory, and do not expect a request to be duplicated.
const FAULTS: [&str; 6] = ["net.partition", "net.link", "net.block_*", "net.delay", "net.loss", "node.pause"];
const PORT: u16 = 7_000;
const DATAGRAM_BYTES_MAX: usize = 65_507;
/// The sender of the message `init`.
const INITIALIZER: &str = "c0";
/// The error codes that say that a request has had no effect.
const DEFINITE: [u64; 9] = [1, NOT_SUPPORTED, 11, 12, 14, KEY_DOES_NOT_EXIST, 21, PRECONDITION_FAILED, 30];

#[derive(Deserialize)]
struct Message {
    dest: String,
    body: serde_json::Map<String, Value>,
}

/// Completes a test with Maelstrom's clients, and with its defaults for what the test leaves open.
pub(super) fn test(mut config: Config, installation: Installation) -> Test {
    fn with<T: clients::Task>(config: Config, installation: Installation) -> Test {
        super::with_clients::<T>(config, installation, |_| erased(clients::run::<T>))
    }
    use WorkloadName::*;
    let (test, read) = (&installation.test, Some(weak::Op::final_read as Generate));
    let workload = test.workload.unwrap_or_default();
    let (finish, last): (fn(Config, Installation) -> Test, _) = match workload {
        LinKv => (with::<CasRegisters>, None),
        Echo => (with::<weak::Echo>, None),
        UniqueIds => (with::<weak::UniqueIds>, None),
        Broadcast => (with::<weak::Elements<true>>, read),
        GSet => (with::<weak::Elements<false>>, read),
        GCounter => (with::<weak::Counter<false>>, read),
        PnCounter => (with::<weak::Counter<true>>, read),
        Kafka => (with::<kafka::Kafka>, Some(kafka::Kafka::drain as Generate)),
        TxnRwRegister => (with::<Transactions<RwRegister>>, None),
        TxnListAppend => (with::<Transactions<ListAppend>>, None),
    };
    if test.faults.is_none() {
        config.fault_patterns = Some(FAULTS.map(str::to_owned).into());
    }
    if test.timeout.is_none() && workload != LinKv {
        config.timeout = TIMEOUT;
    }
    // A final read without an answer would check nothing.
    config.checks.recovery = config.checks.recovery.or(last.map(|_| config.calm.unwrap_or(RECOVERY)));
    config.read_back = match workload {
        LinKv => read_back::<CasRegisters>(test),
        TxnRwRegister | TxnListAppend => read_back::<Transactions<ListAppend>>(test),
        _ => None,
    };
    (config.final_operation, config.clients) = (last, CLIENTS);
    finish(config, installation)
}

/// The name of a node in messages, which is also one of its host names.
fn node_id(plan: &Plan, node: NodeId) -> String {
    host_name(node - NodeId::from(plan.counts_from_zero))
}

/// Maelstrom's default topology: a square grid, in which a node has up to four neighbors.
fn grid(ids: &[String]) -> Value {
    let side = (1..).find(|side| side * side >= ids.len()).unwrap_or(1);
    let distance = |a: usize, b: usize| (a / side).abs_diff(b / side) + (a % side).abs_diff(b % side);
    let neighbors =
        |own| (0..ids.len()).filter(move |other| distance(own, *other) == 1).map(|other| ids[other].as_str());
    (0..ids.len()).map(|own| (ids[own].as_str(), Value::from_iter(neighbors(own)))).collect()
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
    spawn_thread(Box::new(move || {
        while let Ok(length) = socket.recv(&mut buffer) {
            deliver(String::from_utf8_lossy(&buffer[..length]).rsplit('\n').next().unwrap_or_default());
        }
    }));
}

/// Returns a sender whose lines reach `input` in order, each not before its time.
fn delayed(input: mpsc::Sender<String>) -> mpsc::Sender<(Instant, String)> {
    let (sender, receiver) = mpsc::channel::<(Instant, String)>();
    std::thread::spawn(move || {
        for (at, line) in receiver {
            std::thread::sleep(at.saturating_duration_since(Instant::now()));
            let _ = input.send(line);
        }
    });
    sender
}

/// The main function of a node.
pub(super) async fn node(node: Node, launch: Arc<Launch>, run: Arc<Run>) -> Result<(), Error> {
    let (plan, test) = (&node.shared.plan, &run.installation.test);
    let (socket, own) = (Arc::new(UdpSocket::bind(("0.0.0.0", PORT))?), node_id(plan, node.id()));
    let (child, input, lines) = launch.start_piped(&run)?;
    let ids: Vec<String> = node.shared.nodes.iter().map(|node| node_id(plan, *node)).collect();
    input.send(line(
        INITIALIZER,
        &own,
        json!({"type": "init", "msg_id": 1, "node_id": own, "node_ids": ids}),
    ))?;
    let mut topology = (test.workload == Some(WorkloadName::Broadcast)).then(|| grid(&ids));
    let is_weak = test.linearizable_services != Some(true);
    let (mut rng, replies) = is_weak.then(|| (node.rng(), delayed(input.clone()))).unzip();
    for text in lines {
        let Message { dest, body } = serde_json::from_str(&text).map_err(|error| {
            format!(
                "cannot use the line {}: {error}; print only messages, and write logs to standard error",
                quote(&text)
            )
        })?;
        let body = Value::Object(body);
        if let Some(topology) = topology.take_if(|_| dest == INITIALIZER) {
            input.send(line(
                INITIALIZER,
                &own,
                json!({"type": "topology", "msg_id": 2, "topology": topology}),
            ))?;
        } else if dest == INITIALIZER {
            let input = input.clone();
            listen(&socket, move |line| _ = input.send(line.to_owned()));
        } else if super::maelstrom_services::NAMES.contains(&dest.as_str()) {
            let mut reply = lock(&run.maelstrom_services).answer(&dest, node.id(), &body, rng.as_mut());
            reply["in_reply_to"] = body["msg_id"].clone();
            // Without a latency, no other node could ever come between a read and a write.
            match replies.as_ref().zip(rng.as_mut()) {
                Some((replies, rng)) => {
                    let latency = Duration::from_micros(rng.below(plan.latency_us));
                    replies.send((Instant::now() + latency, line(&dest, &own, reply)))?;
                }
                None => input.send(line(&dest, &own, reply))?,
            }
        } else {
            send(&socket, &dest, &body["type"], &text)?;
        }
    }
    Err(launch.describe_exit(&run, child.wait()?).into())
}
