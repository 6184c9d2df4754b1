//! contract.client: runs the client library against scripted servers, and checks it against `proto/README.md` and its own
//! documentation.
//!
//! The network has no faults of its own here, so a drill knows which requests the client must send and how long it may take.

mod connections;
mod forwarding;
mod gateway;
mod history;
mod methods;
mod outcomes;
mod replies;
mod routing;
mod scans;
mod servers;
mod sessions;
mod shards;
mod watches;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::AtomicU16;
use std::time::Duration;

use bytes::Bytes;
use eraft::client::store::CallOptions;
use eraft::client::{Error, ErrorCode, Outcome, Store};
use eraft::env::BoxFuture;
use eraft::env::random::Draw;
use madsim::task::JoinHandle;
use madsim::time::{Instant, sleep, timeout};

use super::Checked;
use crate::scenario::oracles::CLIENT_CONTRACT;
use crate::world::{World, lock};

/// The address of the machine that runs the clients and servers of all drills.
const IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 250, 1));
/// The port of the first server. Outgoing connections use lower ports.
const FIRST_PORT: u16 = 20_000;

/// The usual options of a drill's client.
const DEADLINE_MS: u64 = 30_000;
const ATTEMPT_MS: u64 = 1_000;
const BACKOFF_MS: (u64, u64) = (200, 400);
/// The longest time that a few connections and round trips take. It is shorter than any backoff.
const SLACK_MS: u64 = 60;
/// A drill that takes longer than this is taken to hang.
const DRILL_TIMEOUT: Duration = Duration::from_secs(900);

type Run = fn(Drill) -> BoxFuture<Checked>;

macro_rules! drills {
    ($($module:ident: $($name:ident),+;)+) => {
        &[$($((stringify!($name), |drill| Box::pin($module::$name(drill)))),+),+]
    };
}

const DRILLS: &[(&str, Run)] = drills! {
    routing: follows_redirects, tries_members_in_turn, backs_off, finds_replaced_members, leaves_failed_leader;
    outcomes: reports_refusals, reports_timeouts, stops_when_rejected_everywhere;
    methods: encodes_requests_and_decodes_results, passes_traces_on;
    history: records_operations, recorder_reuses_processes, recorder_reports_errors;
    connections: matches_replies_to_requests, replaces_silent_streams, survives_backpressure, notices_closed_streams,
        outlives_its_runtime;
    sessions: keeps_to_the_window, renews_expired_sessions, separates_old_and_new_sessions, closes_sessions,
        opens_one_session, survives_late_open, pools_sessions;
    shards: caches_the_config, follows_moved_shards, leaves_dead_groups, asks_the_previous_owner, waits_for_a_config,
        follows_a_restore;
    scans: merges_shards, refreshes_old_configs;
    watches: delivers_changes, survives_failed_polls, never_goes_back, limits_reads;
    forwarding: prefers_its_host;
    gateway: enforces_limits;
};

/// The environment of one drill.
struct Drill {
    world: Arc<World>,
    draw: Draw,
    next_port: Arc<AtomicU16>,
}

impl World {
    /// Runs all drills concurrently, each with its own servers.
    pub(super) async fn drill_client(self: &Arc<Self>) {
        let machine = self.handle.create_node().name("drills").ip(IP).build();
        lock(&self.machines).push(machine.id());
        let next_port = Arc::new(AtomicU16::new(FIRST_PORT));
        let start = |(name, run): &(&'static str, Run)| {
            let draw = self.draws.draw(&format!("drill {name}"), 0, 0);
            let drill = run(Drill { world: self.clone(), draw, next_port: next_port.clone() });
            (*name, machine.spawn(async move { timeout(DRILL_TIMEOUT, drill).await.ok() }))
        };
        let tasks: Vec<_> = DRILLS.iter().map(start).collect();
        for (name, task) in tasks {
            let result = task.await.ok().flatten().unwrap_or_else(|| Err("a call never returned".to_owned()));
            self.report_drill(CLIENT_CONTRACT, name, result);
        }
    }
}

/// The reason why a call has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    Permanent(ErrorCode),
    Temporary(ErrorCode),
    Unknown,
}

/// The results of `Client` and of `Store`.
trait Returned<T> {
    fn result(self) -> Result<T, Failure>;
}

impl<T> Returned<T> for Outcome<T> {
    fn result(self) -> Result<T, Failure> {
        match (self.code(), self) {
            (None, Outcome::Ok(value)) => Ok(value),
            (Some(code), Outcome::Refused(refused)) if refused.unavailable => Err(Failure::Temporary(code)),
            (Some(ErrorCode::OutcomeUnknown), Outcome::Unknown(_)) => Err(Failure::Unknown),
            (code, _) => Err(Failure::Permanent(code.unwrap_or(ErrorCode::OutcomeUnknown))),
        }
    }
}

impl<T> Returned<T> for Result<T, Error> {
    fn result(self) -> Result<T, Failure> {
        self.map_err(|error| match error.code() {
            code if error.is_retryable() => Failure::Temporary(code),
            ErrorCode::OutcomeUnknown => Failure::Unknown,
            code => Failure::Permanent(code),
        })
    }
}

/// A call that runs in the background. Dropping it cancels the call.
struct Pending<T>(JoinHandle<T>);

impl<T: Send + 'static> Pending<T> {
    fn start(call: BoxFuture<T>) -> Self {
        Self(madsim::task::spawn(call))
    }

    async fn wait(mut self) -> T {
        (&mut self.0).await.expect("only dropping the handle cancels the call")
    }

    /// Returns the result of a call that must end without further delay.
    async fn soon(self, what: &str) -> Checked<T> {
        timeout(millis(SLACK_MS), self.wait()).await.map_err(|_| format!("{what} did not return in time"))
    }
}

impl<T> Drop for Pending<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

type Call = Pending<Result<(), Failure>>;

/// Starts a read of `key`. The call fails unless it returns the key itself, as the servers usually do.
fn get(store: &Store, key: impl Into<Bytes>, timeout_ms: u64) -> Call {
    let (store, key) = (store.clone(), key.into());
    Pending::start(Box::pin(async move {
        let value = store.read(key.clone(), false, after(timeout_ms)).await.result()?;
        (value == Some(key)).then_some(()).ok_or(Failure::Permanent(ErrorCode::KeyNotFound))
    }))
}

/// Starts a write of `key`.
fn put(store: &Store, key: impl Into<Bytes>, timeout_ms: u64) -> Call {
    let (store, put) = (store.clone(), replies::put_of(key.into(), Bytes::new()));
    Pending::start(Box::pin(async move { store.write(put, after(timeout_ms)).await.result().map(drop) }))
}

/// Starts a read or a write with the usual deadline.
fn call(store: &Store, is_write: bool) -> Call {
    if is_write { put(store, "k", DEADLINE_MS) } else { get(store, "k", DEADLINE_MS) }
}

fn after(timeout_ms: u64) -> CallOptions {
    CallOptions { timeout: Some(millis(timeout_ms)), ..CallOptions::default() }
}

fn millis(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn ms_since(start: Instant) -> u64 {
    start.elapsed().as_millis() as u64
}

/// Waits until everything that involves no timeout or backoff has happened.
async fn settle() {
    settle_after(0).await;
}

/// Like [`settle`], after `count` concurrent requests.
async fn settle_after(count: usize) {
    sleep(millis(transfer_ms(count))).await;
}

/// The longest time for `count` concurrent requests. A simulated stream carries one frame per millisecond.
fn transfer_ms(count: usize) -> u64 {
    SLACK_MS + 2 * count as u64
}
