//! Drills of the client library against scripted servers. They follow `proto/README.md` and the library's documentation.
//!
//! The network has no faults of its own here, so a drill knows which requests the client must send and how long it may take.

mod connections;
mod forwarding;
mod gateway;
mod history;
mod leases;
mod methods;
mod outcomes;
mod replies;
mod routing;
mod scans;
mod servers;
mod sessions;
mod shards;
mod slowness;
mod watches;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::AtomicU16;

use bytes::Bytes;
use eraft_base::mutants::{MutantId, Mutants};
use eraft_client::internal::*;
use eraft_client::store::CallOptions;
use eraft_client::{Error, ErrorCode, Outcome, Store};
use eraft_env::BoxFuture;
use eraft_env::random::Draw;
use madsim::task::JoinHandle;
use madsim::time::{Instant, sleep, timeout};

use crate::drills::{Checked, Lab, ms};

/// The address of the machine that runs the clients and servers.
const IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 250, 1));
/// The port of the first server. Outgoing connections use lower ports.
const FIRST_PORT: u16 = 20_000;

/// The usual options of a drill's client.
const DEADLINE_MS: u64 = 30_000;
const ATTEMPT_MS: u64 = 1_000;
const BACKOFF_MS: (u64, u64) = (200, 400);
/// The longest time that a few connections and round trips take. It is shorter than any backoff.
const SLACK_MS: u64 = 60;

/// The environment of one drill.
struct Drill {
    lab: Lab,
    draw: Draw,
    next_port: Arc<AtomicU16>,
}

async fn start<F: Future<Output = Checked> + 'static>(lab: Lab, drill: fn(Drill) -> F) -> Checked {
    let (machine, draw, next_port) = (lab.machine(IP), lab.draw(), Arc::new(AtomicU16::new(FIRST_PORT)));
    Lab::run_on(machine, move || drill(Drill { lab, draw, next_port })).await
}

drills! {
    80 seeds of start;
    client_follows_redirects: routing::follows_redirects,
    client_tries_members_in_turn: routing::tries_members_in_turn,
    client_backs_off: routing::backs_off,
    client_finds_replaced_members: routing::finds_replaced_members,
    client_leaves_failed_leader: routing::leaves_failed_leader,
    client_waits_for_slow_commits: slowness::waits_for_slow_commits,
    client_waits_for_slow_links: slowness::waits_for_slow_links,
    client_extends_timeouts_of_servers: slowness::extends_timeouts_of_servers,
    client_fails_over_after_slow_commits: slowness::fails_over_after_slow_commits,
    client_repeats_at_a_live_leader: slowness::repeats_at_a_live_leader,
    client_reports_refusals: outcomes::reports_refusals,
    client_reports_timeouts: outcomes::reports_timeouts,
    client_stops_when_rejected_everywhere: outcomes::stops_when_rejected_everywhere,
    client_encodes_requests_and_decodes_results: methods::encodes_requests_and_decodes_results,
    client_passes_traces_on: methods::passes_traces_on,
    recorder_records_operations: history::records_operations,
    recorder_reuses_processes: history::recorder_reuses_processes,
    recorder_reports_errors: history::recorder_reports_errors,
    client_matches_replies_to_requests: connections::matches_replies_to_requests,
    client_replaces_silent_streams: connections::replaces_silent_streams,
    client_survives_backpressure: connections::survives_backpressure,
    client_notices_closed_streams: connections::notices_closed_streams,
    client_outlives_its_runtime: connections::outlives_its_runtime,
    client_keeps_to_the_window: sessions::keeps_to_the_window,
    client_renews_expired_sessions: sessions::renews_expired_sessions,
    client_separates_old_and_new_sessions: sessions::separates_old_and_new_sessions,
    client_closes_sessions: sessions::closes_sessions,
    client_opens_one_session: sessions::opens_one_session,
    client_survives_late_open: sessions::survives_late_open,
    client_pools_sessions: sessions::pools_sessions,
    client_batches_concurrent_renewals: leases::batches_concurrent_renewals,
    client_caches_the_config: shards::caches_the_config,
    client_follows_moved_shards: shards::follows_moved_shards,
    client_leaves_dead_groups: shards::leaves_dead_groups,
    client_asks_the_previous_owner: shards::asks_the_previous_owner,
    client_waits_for_a_config: shards::waits_for_a_config,
    client_follows_a_restore: shards::follows_a_restore,
    scan_merges_shards: scans::merges_shards,
    scan_refreshes_old_configs: scans::refreshes_old_configs,
    watch_delivers_changes: watches::delivers_changes,
    watch_survives_failed_polls: watches::survives_failed_polls,
    watch_never_goes_back: watches::never_goes_back,
    watch_limits_reads: watches::limits_reads,
    forwarding_client_prefers_its_host: forwarding::prefers_its_host,
    gateway_enforces_limits: gateway::enforces_limits,
}

#[test]
fn client_drill_catches_a_client_that_keeps_its_list() {
    let mutants = Mutants::with(MutantId::MembersClientKeepsList);
    assert!(super::harness::run(0, mutants, &|lab| start(lab, routing::finds_replaced_members)).is_err());
}

#[test]
fn client_drills_catch_too_little_and_too_much_patience() {
    for mutant in [MutantId::ClientAttemptTimeoutFixed, MutantId::ClientStuckLeaderAwaited] {
        let drill = |lab| start(lab, slowness::fails_over_after_slow_commits);
        assert!(super::harness::run(0, Mutants::with(mutant), &drill).is_err(), "{mutant:?}");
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
        timeout(ms(SLACK_MS), self.wait()).await.map_err(|_| format!("{what} did not return in time"))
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
    CallOptions { timeout: Some(ms(timeout_ms)), ..CallOptions::default() }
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
    sleep(ms(transfer_ms(count))).await;
}

/// The longest time for `count` concurrent requests. A simulated stream carries one frame per millisecond.
fn transfer_ms(count: usize) -> u64 {
    SLACK_MS + 2 * count as u64
}
