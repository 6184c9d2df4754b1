//! Nodes and programs that have a process of their own.
//!
//! The main function of such a host still runs in the process of the run. It starts the other process, stands in for it towards
//! the observer, and ends when it does. The two exchange messages over simulated sockets, so the exchange is deterministic.

use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use eraft_assert::registry::{self, Forwarder, Site};
use eraft_testbed_core::panics::Panic;
use eraft_testbed_os::ambient;
use eraft_testbed_os::kernel::{self, Child};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::node::Action;
use super::reports::Report;
use super::shared::Shared;
use super::{Error, Main, Node, runtime};
use crate::lock::lock;
use crate::plan::NodeId;

/// The size of the main thread's stack on Linux.
const STACK_BYTES: usize = 8 << 20;

/// A process starts after a random part of this many nanoseconds. Programs such as etcd seed their generators with the time,
/// so with equal clocks they would choose equal election timeouts forever.
const START_DELAY_MAX: u64 = 5_000_000;

/// A message from the process of a node. The reply is a number.
#[derive(Serialize, Deserialize)]
enum Request {
    Report(Report),
    /// An evaluation of the assertion at a position.
    Assertion(usize, bool),
    /// The main function has returned, perhaps with an error.
    Returned(Option<String>),
}

/// In the process of a node, the socket for its requests.
static REQUESTS: OnceLock<Mutex<UnixStream>> = OnceLock::new();

pub(crate) fn send(mut socket: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    let bytes = postcard::to_vec(message).map_err(io::Error::other)?;
    socket.write_all(&[&(bytes.len() as u64).to_le_bytes()[..], &bytes].concat())
}

/// Returns `None` once the other process has closed the socket.
pub(crate) fn receive<T: DeserializeOwned>(mut socket: &UnixStream) -> Option<T> {
    let mut length = [0; 8];
    socket.read_exact(&mut length).ok()?;
    let mut bytes = vec![0; u64::from_le_bytes(length) as usize];
    socket.read_exact(&mut bytes).ok()?;
    postcard::from_bytes(&bytes).ok()
}

/// Starts a process with a first message and these standard streams. Returns it with the sockets for its requests and for its actions. One with a
/// [label](Child::spawn) starts immediately, because its time is planned.
pub(crate) fn spawn(
    start: &impl Serialize,
    streams: [RawFd; 3],
    label: u32,
) -> io::Result<(Child, [UnixStream; 2])> {
    if label == 0 {
        let mut random = [0; 4];
        ambient::fill(&mut random);
        std::thread::sleep(Duration::from_nanos(u64::from(u32::from_le_bytes(random)) % START_DELAY_MAX));
    }
    let ((requests, first), (actions, second)) = (UnixStream::pair()?, UnixStream::pair()?);
    let child = Child::spawn(&streams, &[first.as_raw_fd(), second.as_raw_fd()], label)?;
    send(&requests, start)?;
    Ok((child, [requests, actions]))
}

pub(crate) fn describe(status: ExitStatus) -> String {
    match status.signal() {
        Some(_) => format!("was ended by {status}"),
        None => format!("exited with status {}", status.code().unwrap_or_default()),
    }
}

/// The main function of a host whose node has its own process.
pub(crate) async fn stand_in(node: Node) -> Result<(), Error> {
    let (child, [requests, actions]) = spawn(&node.identity, [0, 1, 2], 0)?;
    let listener = node.clone();
    tokio::task::spawn_local(async move { while send(&actions, &listener.next_action().await).is_ok() {} });
    let serve = move || {
        while let Some(request) = receive(&requests) {
            let mut reply = 0;
            match request {
                Request::Report(report) => reply = node.report(report),
                Request::Assertion(place, holds) => {
                    registry::sites().nth(place).into_iter().for_each(|it| it.evaluate(holds))
                }
                Request::Returned(Some(error)) => return Err(error.into()),
                Request::Returned(None) if node.shared.is_terminating(node.identity.host) => return Ok(()),
                Request::Returned(None) => {}
            }
            let _ = send(&requests, &reply);
        }
        let status = child.wait()?;
        status.code().map_or_else(
            || Err(format!("its process {}", describe(status)).into()),
            |code| kernel::exit(code),
        )
    };
    tokio::task::spawn_blocking(serve).await?
}

/// Whether this is the process of a node.
pub(crate) fn is_node() -> bool {
    REQUESTS.get().is_some()
}

fn request(request: &Request) -> u64 {
    let exchange = |socket: &UnixStream| send(socket, request).ok().and_then(|()| receive(socket));
    REQUESTS.get().and_then(|socket| exchange(&lock(socket))).unwrap_or_default()
}

/// Sends a report from the process of a node, and returns the reply. In any other process, returns the report.
pub(crate) fn forward(report: Report) -> Result<u64, Report> {
    if is_node() { Ok(request(&Request::Report(report))) } else { Err(report) }
}

registry::submit!(Forwarder::new(forward_assertion));

fn forward_assertion(site: &Site, holds: bool) {
    if is_node()
        && let Some(place) = registry::sites().position(|other| std::ptr::eq(other, site))
    {
        request(&Request::Assertion(place, holds));
    }
}

/// In a new process, returns the first message of [`spawn`], and the sockets for its requests and for its actions.
pub(crate) fn spawned<T: DeserializeOwned>() -> Option<(T, [UnixStream; 2])> {
    let sockets = Child::inherited()?.map(UnixStream::from);
    Some((receive(&sockets[0])?, sockets))
}

/// The main function of the process of a node. `main_of` finds that of the node.
pub(crate) fn node_main(shared: &Arc<Shared>, main_of: impl Fn(NodeId) -> Main<Node>) {
    let Some((identity, [requests, actions])) = spawned() else { return };
    let _ = REQUESTS.set(requests.into());
    let (node, sender) = Node::new(shared.clone(), identity);
    std::thread::spawn(move || {
        std::iter::from_fn(|| receive::<Action>(&actions)).try_for_each(|it| sender.send(it))
    });
    run_node(main_of(node.id()), node);
}

fn run_node(main: Main<Node>, node: Node) {
    std::panic::set_hook(Box::new(|info| {
        let Panic { location, message, .. } = Panic::of(info);
        eprintln!("panicked at {location}: {message}");
        request(&Request::Report(Report::Panic(location, message)));
    }));
    let run = move || {
        runtime::run(true, async move {
            _ = request(&Request::Returned(main(node).await.err().map(|error| error.to_string())))
        })
    };
    // The thread-local variables of the first thread were initialized before the run, for example with real random keys.
    let _ =
        std::thread::Builder::new().stack_size(STACK_BYTES).spawn::<_, ()>(run).map(|thread| thread.join());
}
