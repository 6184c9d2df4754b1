//! The background work of a shard group's leader: following configs, migrating shards, and reporting to the
//! controllers.
//!
//! - Every action goes through the group's log or is idempotent, so it is safe for two leaders to run it, or for one to
//!   be interrupted. The worker runs while the replica is the leader and is dropped when it loses leadership.
//! - Each shard migrates independently (`moves.rs`): an unresponsive source delays only its own shards and does not use
//!   up the task slots of other sources.
//! - A live copy (`live_copy.rs`) is paced while clients are being served, and throttles the writers if it cannot catch
//!   up otherwise (`convergence.rs`).
//! - A shard is pulled only while it fits on the disks (`space.rs`).
//! - Every call has a deadline, and every failure is followed by an increasing, jittered backoff. Slow transfers get
//!   longer timeouts (`sources.rs`). Nothing is proposed unless there is work to do, so an idle cluster's logs do not
//!   grow.
//! - After a loss of data, key versions keep rising and obsolete copies of shards are deleted (`loss.rs`).
//! - Every member has its config confirmed after its start (`restart.rs`).
//! - The controllers record the end of each handover, so that a restored old owner does not serve the shard again (`handovers.rs`).
//! - Persistent failures are reported to operators (`concerns.rs`).

mod addresses;
mod concerns;
mod configs;
mod convergence;
mod handovers;
mod live_copy;
mod loss;
mod moves;
mod rate;
mod registration;
mod restart;
mod sources;
mod space;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;

use super::{LiveMigration, entry};
use crate::replica::{Decision, Handle, Identity, cluster_name};
use concerns::Concerns;
use eraft_base::types::{GroupId, NodeId};
use eraft_client::internal::*;
use eraft_client::{Client, ClientOptions};
use eraft_env::Env;
use eraft_env::random::Site;
use eraft_machine::shardkv::{ShardAnswer, ShardMachine, ShardQuery, ShardReply, TaskId};
use eraft_proto::shardkv::command;
use rate::Rate;
use sources::Sources;

/// The timeouts, rate limit and concurrency of shard migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationOptions {
    /// The interval between linearizable queries for the next config. In between, the group long-polls any controller.
    pub config_poll_ms: u64,
    /// The timeout of a call to another group. Each node of that group gets half of this time to respond, or more on a
    /// slow link. The call fails after this time, or once every node has used up its share. A slow leader that
    /// answers pings gets up to a minute more.
    pub call_timeout_ms: u64,
    /// The pause after a failed step grows from the first value to the second, with jitter.
    pub backoff_ms: (u64, u64),
    /// The interval between checks for pending tasks: the first value if entries were applied since the last check, and
    /// the second otherwise.
    pub look_ms: (u64, u64),
    /// The maximum number of concurrent tasks per source, plus as many again that continue a partially received shard.
    /// It also limits the number of old copies that are deleted here concurrently. Each shard being pulled needs memory
    /// for two chunks.
    pub errands_per_source_max: usize,
    /// The rate limit for incoming migrations, in bytes of keys and values per second across all shards.
    pub pull_bytes_per_second_max: u64,
}

impl Default for MigrationOptions {
    fn default() -> Self {
        Self {
            config_poll_ms: 2_000,
            call_timeout_ms: 2_000,
            backoff_ms: (50, 2_000),
            look_ms: (50, 1_000),
            errands_per_source_max: 4,
            pull_bytes_per_second_max: 64 << 20,
        }
    }
}

impl MigrationOptions {
    /// Returns an error message if an option is out of range.
    pub fn check(&self) -> Result<(), String> {
        let bounds = [
            ("call_timeout_ms", self.call_timeout_ms),
            ("backoff_ms", self.backoff_ms.0),
            ("look_ms", self.look_ms.0),
            ("errands_per_source_max", self.errands_per_source_max as u64),
            ("pull_bytes_per_second_max", self.pull_bytes_per_second_max),
        ];
        if let Some((name, _)) = bounds.iter().find(|(_, bound)| *bound == 0) {
            return Err(format!("{name}: must be at least 1"));
        }
        for (name, (low, high)) in [("backoff_ms", self.backoff_ms), ("look_ms", self.look_ms)] {
            if low > high {
                return Err(format!("{name}: the minimum {low} exceeds the maximum {high}"));
            }
        }
        Ok(())
    }
}

/// The deadline of a call to the controllers.
const CTRLERS_DEADLINE_MS: u64 = 5_000;

/// The pause between attempts at one call grows from the first value to the second.
const CALL_BACKOFF_MS: (u64, u64) = (20, 500);

/// Why a step came to nothing.
struct Failed {
    reason: String,
    /// Whether the source or this group's machine has refused it. Otherwise it may have been done, and only the answer is lost.
    is_refused: bool,
}

impl From<String> for Failed {
    fn from(reason: String) -> Self {
        Self { reason, is_refused: false }
    }
}

impl From<Failed> for String {
    fn from(failed: Failed) -> Self {
        failed.reason
    }
}

/// The background work of a leader; see the module documentation.
pub(crate) struct Worker {
    group: GroupId,
    node: NodeId,
    /// An operator has declared the group's data permanently lost.
    data_lost: bool,
    options: MigrationOptions,
    surroundings: Env,
    handle: Handle<ShardMachine>,
    ctrlers: Arc<Client>,
    sources: Sources,
    rate: Mutex<Rate>,
    jitter: Mutex<Site>,
    /// Notified when there may be a new task.
    nudge: Notify,
    concerns: Mutex<Concerns>,
    listing: tokio::sync::Mutex<addresses::Listing>,
    live: Arc<LiveMigration>,
    /// The running tasks that have made progress, so that their earlier failures no longer count.
    advanced: Mutex<BTreeSet<TaskId>>,
    reservations: Mutex<space::Reservations>,
    /// See [`Self::handed_over_in`].
    handed_over_in: AtomicU64,
}

/// The options of the node's clients of other groups, without their nodes.
fn client_options(identity: &Identity) -> ClientOptions {
    ClientOptions {
        cluster_id: cluster_name(&identity.cluster_id).to_owned(),
        node: Some(identity.id),
        ..ClientOptions::new(BTreeMap::new())
    }
}

/// Creates a node's client of the controllers at `nodes`.
pub(crate) fn ctrlers_client(
    identity: &Identity,
    nodes: BTreeMap<NodeId, SocketAddr>,
    surroundings: Env,
) -> Client {
    let options = ClientOptions { nodes, deadline_ms: CTRLERS_DEADLINE_MS, ..client_options(identity) };
    let client = Client::new(options, surroundings, None);
    client.assign_cluster(0);
    client
}

impl Worker {
    pub(crate) fn new(
        group: GroupId,
        identity: &Identity,
        ctrlers: Arc<Client>,
        options: MigrationOptions,
        surroundings: Env,
        handle: Handle<ShardMachine>,
        data_lost: bool,
    ) -> Self {
        let of_sources = ClientOptions {
            deadline_ms: options.call_timeout_ms,
            attempt_ms: options.call_timeout_ms.div_ceil(2),
            backoff_ms: CALL_BACKOFF_MS,
            ..client_options(identity)
        };
        Self {
            group,
            node: identity.id,
            data_lost,
            ctrlers,
            sources: Sources::new(of_sources, surroundings.clone()),
            rate: Mutex::new(Rate::new(options.pull_bytes_per_second_max)),
            jitter: Mutex::new(surroundings.draws.site("migration-backoff", group.0)),
            nudge: Notify::new(),
            concerns: Mutex::default(),
            listing: Default::default(),
            live: Arc::default(),
            advanced: Mutex::default(),
            reservations: Mutex::default(),
            handed_over_in: AtomicU64::default(),
            options,
            surroundings,
            handle,
        }
    }

    /// Shares `live` with the node's client service.
    pub(crate) fn with(self, live: Arc<LiveMigration>) -> Self {
        Self { live, ..self }
    }

    /// Runs the worker; never returns.
    pub(crate) async fn run(self) {
        futures_util::future::join3(
            self.check_at_start(),
            self.maintain_handover_gate(),
            self.work_while_leading(),
        )
        .await;
    }

    async fn work_while_leading(&self) {
        let leadership = self.handle.leadership();
        loop {
            let term = leadership.begin().await;
            self.tell(|_| true, Concerns::new());
            self.reservations().clear();
            let work = futures_util::future::join3(
                self.follow_configs(),
                self.move_shards(),
                self.delete_obsolete_copies(),
            );
            tokio::select! {
                biased;
                () = leadership.end(term) => {}
                _ = work => {}
            }
        }
    }

    /// Proposes an entry and returns the machine's reply.
    async fn propose(&self, operation: command::Operation) -> Result<ShardReply, Failed> {
        let deadline = self.surroundings.clock.now().after(self.call_timeout());
        match self.handle.propose(entry(operation), deadline).await {
            Decision::Done(ShardReply::Refused(reason), _) => Err(Failed { reason, is_refused: true }),
            Decision::Done(reply, _) => Ok(reply),
            Decision::Refused(denial) => Err(denial.to_string().into()),
            Decision::Unknown(_) => Err("this node lost leadership".to_owned().into()),
        }
    }

    /// Reads the state that is applied on this node.
    async fn look(&self, query: ShardQuery) -> Result<ShardAnswer, String> {
        let deadline = self.surroundings.clock.now().after(self.call_timeout());
        match self.handle.query(query, true, deadline).await {
            Decision::Done(answer, _) => Ok(answer),
            Decision::Refused(denial) => Err(denial.to_string()),
            Decision::Unknown(_) => Err("the replica has stopped".to_owned()),
        }
    }

    fn call_timeout(&self) -> Duration {
        Duration::from_millis(self.options.call_timeout_ms)
    }

    /// Returns the pause after this many failures in a row.
    fn pause(&self, failures: u32) -> Duration {
        let (low, high) = self.options.backoff_ms;
        let pause_ms = high.min(low.saturating_mul(1 << failures.saturating_sub(1).min(16)));
        let mut jitter = self.jitter.lock().expect("nothing panics while it draws");
        Duration::from_millis(jitter.next().between(pause_ms.div_ceil(2), pause_ms))
    }
}
