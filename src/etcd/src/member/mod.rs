//! One member of a cluster: the operations on which the API's handlers build.

mod budget;
mod leader;
mod leases;
mod membership;
mod reads;
mod replica;
mod upkeep;
mod watches;
mod writes;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;

pub use self::leader::PEER_PREFIX;
pub use self::replica::{Local, Machine};
pub use self::upkeep::{address_note, attributes_note, voter_note};
pub use self::watches::{Queued, Subscription};
use crate::config::Config;
use crate::error::{Error, Result};
use crate::proto::internal::{Proposal, Verdict};
use crate::proto::pb;
use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_node::replica::Handle;
use eraft_proto::admin::Status;

/// The number of large reads that run at the same time.
const LARGE_READS_MAX: usize = 2;

/// The longest extension of a timeout while the cluster is slow but has a leader.
const EXTENSION_MAX: Duration = Duration::from_secs(60);

/// An event that happens once.
#[derive(Default)]
pub struct Latch {
    is_set: AtomicBool,
    notify: Notify,
}

impl Latch {
    pub fn set(&self) {
        self.is_set.store(true, std::sync::atomic::Ordering::SeqCst);
        self.notify.notify_waiters();
    }

    pub fn is_set(&self) -> bool {
        self.is_set.load(std::sync::atomic::Ordering::SeqCst)
    }

    pub async fn wait(&self) {
        let notified = self.notify.notified();
        if !self.is_set() {
            notified.await;
        }
    }
}

pub struct Member {
    pub id: NodeId,
    pub config: Config,
    pub handle: Handle<Machine>,
    pub local: Arc<Local>,
    /// Set once the member has caught up with its cluster. Requests wait for it, so that a restart shows no old state.
    pub ready: Latch,
    pub stopping: Latch,
    /// Whether the leader refused writes for lack of space when it last sent a read index.
    was_full: AtomicBool,
    /// The writes of clients that have failed for lack of a leader or of time.
    pub failed_writes: AtomicU64,
    /// The snapshot from which the cluster was created. A member deletes the file once the cluster has loaded it.
    pub seed: Option<PathBuf>,
    env: Env,
    cluster_id: OnceLock<u64>,
    last_sequence: AtomicU64,
    proposals: mpsc::UnboundedSender<(Proposal, oneshot::Sender<Verdict>)>,
    barriers: mpsc::UnboundedSender<oneshot::Sender<u64>>,
    connection: leader::Connection,
    large_reads: Arc<Semaphore>,
}

impl Member {
    /// Returns the member, and its background tasks.
    pub fn start(
        id: NodeId,
        config: Config,
        (handle, local, env): (Handle<Machine>, Arc<Local>, Env),
        seed: Option<PathBuf>,
    ) -> (Arc<Self>, JoinSet<()>) {
        let ((proposals, to_forward), (barriers, to_confirm)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        handle.announce_commits();
        let member = Arc::new(Self {
            id,
            config,
            handle,
            local,
            ready: Latch::default(),
            stopping: Latch::default(),
            was_full: AtomicBool::default(),
            failed_writes: AtomicU64::default(),
            seed,
            env,
            cluster_id: OnceLock::new(),
            last_sequence: AtomicU64::default(),
            proposals,
            barriers,
            connection: leader::Connection::default(),
            large_reads: Arc::new(Semaphore::new(LARGE_READS_MAX)),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(member.clone().forward(to_forward));
        tasks.spawn(member.clone().confirm_reads(to_confirm));
        tasks.spawn(member.clone().keep_up());
        tasks.spawn(member.clone().replay());
        tasks.spawn(member.clone().follow_addresses());
        (member, tasks)
    }

    /// The header of a response.
    pub fn header(&self, revision: i64) -> Option<pb::ResponseHeader> {
        let (cluster_id, raft_term) =
            (self.cluster_id.get().copied().unwrap_or_default(), self.local.leadership().term);
        Some(pb::ResponseHeader { cluster_id, member_id: self.id.0, revision, raft_term })
    }

    /// Completes a header that has only its revision.
    pub fn fill(&self, header: &mut Option<pb::ResponseHeader>) {
        *header = self.header(header.map_or(0, |header| header.revision));
    }

    /// Returns a number that this process has not used.
    pub fn next_sequence(&self) -> u64 {
        self.last_sequence.fetch_add(1, Relaxed) + 1
    }

    pub async fn status(&self) -> Result<Status> {
        self.handle.status().await.ok_or(Error::Stopped)
    }

    /// Runs a client's request once the member is ready, with etcd's timeout. Slow commits extend that.
    pub fn in_time<T>(&self, request: impl Future<Output = Result<T>>) -> impl Future<Output = Result<T>> {
        // Without the box, each future around this one would hold and move another copy of it.
        let request = Box::pin(request);
        async move {
            let request = async {
                self.ready.wait().await;
                request.await
            };
            let expiry = async {
                tokio::time::sleep(self.request_timeout()).await;
                let _ = Box::pin(tokio::time::timeout(EXTENSION_MAX, self.slow_commits())).await;
            };
            tokio::select! {
                biased;
                result = request => result,
                () = expiry => Err(Error::Timeout),
            }
        }
    }

    /// Resolves once slow commits cannot explain a late response: there is no leader, or the log is applied promptly.
    async fn slow_commits(&self) {
        let Config { heartbeat, election_timeout, .. } = self.config;
        // One look may fall on the end of a slow commit.
        let mut prompt_looks = 0;
        while prompt_looks < 2 {
            let Ok(Ok(status)) = tokio::time::timeout(election_timeout, self.status()).await else { return };
            let next_look = tokio::time::Instant::now() + heartbeat;
            tokio::select! {
                biased;
                () = self.local.leadership_when(|now| now.leader.is_none().then_some(())) => return,
                () = self.applied(status.log_last) => {}
            }
            prompt_looks = if tokio::time::Instant::now() < next_look { prompt_looks + 1 } else { 0 };
            tokio::time::sleep_until(next_look).await;
        }
    }

    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.config.election_timeout
    }

    /// Returns an error unless a leader is known within `patience`.
    pub async fn require_leader(&self, patience: Duration) -> Result<()> {
        tokio::time::timeout(patience, self.local.leader_after(0))
            .await
            .map(drop)
            .map_err(|_| Error::NoLeader)
    }

    /// Waits until the member has had no leader for three election timeouts, as etcd does before it ends streams.
    pub async fn leader_lost(&self) {
        loop {
            self.local.leadership_when(|now| now.leader.is_none().then_some(())).await;
            if self.require_leader(3 * self.config.election_timeout).await.is_err() {
                return;
            }
        }
    }

    /// Waits until the member is low on disk space and does not catch up. Its leader may withhold entries indefinitely, which would leave
    /// its watches silent.
    pub async fn held_back(&self) {
        let interval = self.config.election_timeout;
        loop {
            tokio::time::sleep(interval).await;
            if self.handle.is_low_on_space()
                && Box::pin(tokio::time::timeout(3 * interval, self.barrier())).await.is_err()
            {
                return;
            }
        }
    }

    /// Waits before a request that the leader of `term` has not taken is repeated.
    async fn pause(&self, term: u64) {
        let _ = tokio::time::timeout(Duration::from_millis(20), self.local.leader_after(term)).await;
    }
}
