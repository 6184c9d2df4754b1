//! Starts and stops the members of a test.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::Channel;

use crate::config::Config;
use crate::server::{Server, StartError, StopError};

/// Returns a free port below the range of outgoing connections, so that it stays free while its member is stopped.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let first = 10_000 + (std::process::id() % 40) as u16 * 250;
    let mut ports = std::iter::repeat_with(|| first + NEXT.fetch_add(1, Ordering::Relaxed));
    ports.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).expect("the iterator is endless")
}

/// Fails the test instead of letting it hang.
pub async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future).await.expect("it finishes")
}

/// The signal that stops a member, and its task.
type Running = (oneshot::Sender<()>, JoinHandle<Result<(), StopError>>);

pub struct Ready(pub eraft_env::BoxFuture<()>);

pub struct Cluster {
    pub directory: tempfile::TempDir,
    /// The client port and the peer port of each member. Member 0 is named `m0`, and gets the ID 1.
    pub ports: Vec<(u16, u16)>,
    /// Further flags of every member. They override those of [`Self::config`].
    pub flags: String,
    running: BTreeMap<usize, Running>,
}

impl Cluster {
    pub fn new(size: usize, flags: &str) -> Self {
        let (directory, flags) = (tempfile::tempdir().expect("a directory"), flags.to_owned());
        Self {
            directory,
            ports: (0..size).map(|_| (free_port(), free_port())).collect(),
            flags,
            running: BTreeMap::new(),
        }
    }

    pub async fn started(size: usize, flags: &str) -> Self {
        let mut cluster = Self::new(size, flags);
        cluster.start_all().await;
        cluster
    }

    /// Starts all members, and waits until they serve requests.
    pub async fn start_all(&mut self) {
        let mut ready = Vec::new();
        for member in 0..self.ports.len() {
            ready.push(self.start(member, self.config(member, "")).await.expect("it starts"));
        }
        soon(futures_util::future::join_all(ready.into_iter().map(|Ready(ready)| ready))).await;
    }

    pub fn client_url(&self, member: usize) -> String {
        format!("http://127.0.0.1:{}", self.ports[member].0)
    }

    pub fn peer_url(&self, member: usize) -> String {
        format!("http://127.0.0.1:{}", self.ports[member].1)
    }

    pub fn data_dir(&self, member: usize) -> PathBuf {
        self.directory.path().join(format!("m{member}"))
    }

    /// The command line of a member.
    pub fn arguments(&self, member: usize, flags: &str) -> Vec<String> {
        let all: Vec<String> =
            (0..self.ports.len()).map(|it| format!("m{it}={}", self.peer_url(it))).collect();
        let line = format!(
            "--name m{member} --data-dir {} --listen-client-urls {} --listen-peer-urls {} --initial-cluster {} {} {flags}",
            self.data_dir(member).display(),
            self.client_url(member),
            self.peer_url(member),
            all.join(","),
            self.flags
        );
        line.split_whitespace().map(str::to_owned).collect()
    }

    pub fn config(&self, member: usize, flags: &str) -> Config {
        Config::parse(&self.arguments(member, flags), &[]).expect("valid flags")
    }

    pub async fn start(&mut self, member: usize, config: Config) -> Result<Ready, StartError> {
        let (server, (stop, stopped)) = (soon(Server::start(config)).await?, oneshot::channel());
        let ready = Ready(Box::pin(server.ready()));
        self.running.insert(member, (stop, tokio::spawn(server.run_until(stopped))));
        Ok(ready)
    }

    pub async fn stop(&mut self, member: usize) {
        let (stop, task) = self.running.remove(&member).expect("it runs");
        drop(stop);
        soon(task).await.expect("no panic").expect("a graceful shutdown");
    }

    /// Waits until a member stops by itself.
    pub async fn stopped(&mut self, member: usize) -> Result<(), StopError> {
        let (_stop, task) = self.running.remove(&member).expect("it runs");
        soon(task).await.expect("no panic")
    }

    pub fn channel(&self, member: usize) -> Channel {
        Channel::from_shared(self.client_url(member)).expect("a URL").connect_lazy()
    }
}
