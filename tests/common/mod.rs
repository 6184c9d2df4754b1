//! What tests of several nodes need: the binary, ports on loopback, surroundings, and patience.
//!
//! The ports are free, each is given only once while the test runs, and no outgoing connection takes them. So a node can
//! have its own port again after a restart.
#![allow(dead_code, reason = "no test needs all of it")]

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::os::fd::OwnedFd;
#[cfg(target_os = "linux")]
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use eraft::env::Surroundings;
use eraft::proto::admin::admin_client::AdminClient;
use eraft::proto::admin::{Status, StatusRequest};
use eraft::types::NodeId;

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

/// `command` without the `ERAFT_…` variables of the environment, and with no input.
pub fn without_settings(mut command: Command) -> Command {
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("ERAFT_")) {
        command.env_remove(name);
    }
    command.stdin(Stdio::null());
    command
}

/// Makes the child end when this thread ends, even by a panic or a kill.
#[cfg(target_os = "linux")]
pub fn dies_with_us(command: &mut Command) -> &mut Command {
    // SAFETY: between fork and exec only prctl is called, which is async-signal-safe.
    unsafe {
        command.pre_exec(|| {
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
            Ok(())
        })
    }
}

/// Other systems have no such signal, so a child outlives a test that is killed.
#[cfg(not(target_os = "linux"))]
pub fn dies_with_us(command: &mut Command) -> &mut Command {
    command
}

/// Returns the resident bytes that the kernel counts for a process: at present (`VmRSS`), or the most since
/// [`forget_peak`] (`VmHWM`).
pub fn resident_bytes(pid: u32, line: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let text = status.lines().find_map(|found| found.strip_prefix(line)).expect("a line of proc(5)");
    let kib = text.trim_start_matches(':').trim().trim_end_matches(" kB");
    kib.parse::<u64>().expect("a number of KiB") << 10
}

/// Resets the peak to what is resident at present.
pub fn forget_peak(pid: u32) {
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("proc(5): resets the peak");
}

/// The surroundings of a real node or client. They start a timer, so they are made inside a runtime.
pub fn surroundings() -> Surroundings {
    eraft::process::surroundings("test").expect("randomness")
}

/// The first port of the range. The range is below the ports that systems give to outgoing connections, and above those
/// that this project uses by default. It ends where that of `eraft-torture` begins, whose tests run at the same time.
const FIRST: u16 = 11_000;
const BLOCKS: u16 = 250;

/// Each process has blocks of so many ports of its own. It listens on the first one of each, which keeps others out while
/// it runs: a node that a test has stopped for a moment needs its port again.
const BLOCK: u16 = 40;

/// Returns the first of `count` consecutive ports.
pub fn free_ports(count: u16) -> u16 {
    /// The blocks of this process, and what is left of the last one.
    static OWN: Mutex<(Vec<TcpListener>, Range<u16>)> = Mutex::new((Vec::new(), 0..0));
    let listen = |port: u16| TcpListener::bind(("127.0.0.1", port)).ok();
    // Closing is not enough: a process that another thread is starting has a copy of the socket until its exec.
    let release = |probe: TcpListener| TcpStream::from(OwnedFd::from(probe)).shutdown(Shutdown::Both);
    let mut own = OWN.lock().unwrap_or_else(PoisonError::into_inner);
    let (blocks, left) = &mut *own;
    loop {
        while left.len() >= usize::from(count) {
            let first = left.start;
            // Programs that are no tests know nothing of blocks.
            match (first..first + count).rfind(|port| listen(*port).map(release).is_none()) {
                Some(taken) => left.start = taken + 1,
                None => {
                    left.start += count;
                    return first;
                }
            }
        }
        let place = (std::process::id() % u32::from(BLOCKS)) as u16;
        let mut others = (0..BLOCKS).map(|nth| FIRST + (place + nth) % BLOCKS * BLOCK);
        let next = others.find_map(|first| Some((first, listen(first)?)));
        let (first, listener) = next.expect("a free block of ports");
        blocks.push(listener);
        *left = first + 1..first + BLOCK;
    }
}

/// Returns addresses for nodes 1 to `count`.
pub fn free_addresses(count: u64) -> BTreeMap<NodeId, SocketAddr> {
    let ports = free_ports(count as u16)..;
    let address = |(id, port)| (NodeId(id), SocketAddr::from(([127, 0, 0, 1], port)));
    (1..=count).zip(ports).map(address).collect()
}
