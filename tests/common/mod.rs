//! What tests of several nodes need: the binary, ports on loopback, surroundings, and patience.
#![allow(dead_code, reason = "no test needs all of it")]

pub mod in_process;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_launcher::{usage, without_settings};
use eraft_proto::admin::admin_client::AdminClient;
use eraft_proto::admin::{Status, StatusRequest};

/// The longest wait for anything. It normally takes far less; the rest is for a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The shortest and the longest pause before a condition is checked again.
const POLL: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(100));

/// Waits until `ready` returns a value.
pub fn wait_for<T>(what: &str, mut ready: impl FnMut() -> Option<T>) -> T {
    wait_until(|| ready().ok_or(what))
}

/// Waits until `ready` is `Ok`. If that takes too long, the last error says what there was instead.
pub fn wait_until<T, E: Debug>(mut ready: impl FnMut() -> Result<T, E>) -> T {
    let begun = Instant::now();
    loop {
        let instead = match ready() {
            Ok(value) => return value,
            Err(instead) => instead,
        };
        let waited = begun.elapsed();
        assert!(waited < PATIENCE, "not within {PATIENCE:?}: {instead:#?}");
        // More and more seldom, because many conditions cost a process.
        std::thread::sleep((waited / 20).clamp(POLL.0, POLL.1));
    }
}

/// The status of the node at `address`; `None` if it does not answer.
pub async fn status_at(address: SocketAddr) -> Option<Status> {
    let asking = async move {
        let mut admin = AdminClient::connect(format!("http://{address}")).await.ok()?;
        Some(admin.get_status(StatusRequest {}).await.ok()?.into_inner())
    };
    tokio::time::timeout(Duration::from_secs(5), asking).await.ok()?
}

/// The binary, without the `ERAFT_…` variables of the environment. Its default endpoint is an unused port of this process, so
/// that a command without an address never reaches a developer's own cluster.
pub fn eraft() -> Command {
    static UNUSED_PORT: LazyLock<u16> = LazyLock::new(|| free_ports(1));
    let mut command = without_settings(Command::new(env!("CARGO_BIN_EXE_eraft")));
    command.env("ERAFT_PORT_BASE", UNUSED_PORT.to_string());
    command
}

/// Returns the resident bytes that the kernel counts for a process: at present (`VmRSS`), or the most since
/// [`forget_peak`] (`VmHWM`).
pub fn resident_bytes(pid: u32, line: &str) -> u64 {
    usage::memory_bytes(pid, line).expect("the process runs")
}

/// Resets the peak to what is resident at present.
pub fn forget_peak(pid: u32) {
    usage::forget_peak(pid).expect("the process runs");
}

/// The surroundings of a real node or client. They start a timer, so they are made inside a runtime.
pub fn surroundings() -> Env {
    eraft_node::process::surroundings("test").expect("randomness")
}

/// Returns the first of `count` consecutive ports.
pub fn free_ports(count: u16) -> u16 {
    eraft_launcher::free_ports(count).expect("free ports")
}

/// Returns addresses for nodes 1 to `count`.
pub fn free_addresses(count: u64) -> BTreeMap<NodeId, SocketAddr> {
    let ports = free_ports(count as u16)..;
    let address = |(id, port)| (NodeId(id), SocketAddr::from(([127, 0, 0, 1], port)));
    (1..=count).zip(ports).map(address).collect()
}
