//! A member's background work. Two members may briefly both act as the leader, so each command is safe to repeat.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, join3};
use tokio::time::{Instant, sleep};

use super::Member;
use crate::config::{Retention, Url};
use crate::error::{Error, Result};
use crate::mvcc::{after_lost_writes, entry_after_recovery, layout, read};
use crate::proto::internal::change::Kind;
use crate::proto::internal::command::Operation;
use crate::proto::internal::{Load, Meta, Note};
use crate::proto::pb;
use crate::snapshot::{Reader, SnapshotError};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::NodeId;
use eraft_env::names::one_dialable;
use eraft_node::replica::Decision;
use eraft_proto::status::MemberRole;

/// The interval at which the leader checks leases, and repeats work that has failed.
const TICK: Duration = Duration::from_millis(100);
const EXPIRIES_PER_ROUND: usize = 512;

/// The name of the note that has the name and the client URLs of a member.
pub fn attributes_note(id: u64) -> String {
    format!("member/{id}")
}

/// The name of the note which says that the member at `address` was added as a voter. Raft adds every member as a learner.
pub fn voter_note(address: &str) -> String {
    format!("voter/{address}")
}

const ADDRESS_NOTES: &str = "address/";

/// The name of the note that has the ID of a member, and the peer URL that `MemberUpdate` has given it.
pub fn address_note(id: u64) -> String {
    format!("{ADDRESS_NOTES}{id}")
}

impl Member {
    /// Passes the updated peer addresses on to the node. The member may need them to become ready.
    pub(super) async fn follow_addresses(self: Arc<Self>) {
        mutate!(Mutants::of_process(), (), EtcdUpdatedAddressIgnored => return);
        let address_of = |note: &pb::Member| {
            let url: Url = note.peer_ur_ls.first()?.parse().ok()?;
            Some((NodeId(note.id), one_dialable(&url.address)?))
        };
        loop {
            self.local.work.note.notified().await;
            match self.inspect(|view| read::notes(view, ADDRESS_NOTES)).await {
                Ok(notes) => self.handle.assign_addresses(notes.iter().filter_map(address_of).collect()),
                Err(_) => {
                    sleep(TICK).await;
                    self.local.work.note.notify_one();
                }
            }
        }
    }

    pub(super) async fn keep_up(self: Arc<Self>) {
        while let Err(error) = self.become_ready().await {
            tracing::warn!(target: "eraft::etcd", "not ready to serve clients: {error}");
            sleep(self.config.election_timeout).await;
        }
        self.ready.set();
        tracing::info!(target: "eraft::etcd", "ready to serve client requests");
        let lead = async {
            loop {
                let term = self.handle.leadership().begin().await;
                let deposed = async {
                    self.handle.leadership().end(term).await;
                    mutate!(Mutants::of_process(), (), EtcdDeposedLeaderRevokes => sleep(Duration::from_secs(10)).await);
                };
                tokio::select! {
                    biased;
                    () = deposed => {}
                    _ = join3(self.expire_leases(), self.sweep(), self.promote_learners()) => {}
                }
            }
        };
        futures_util::future::join(lead, self.compact_automatically()).await;
    }

    pub async fn meta(&self) -> Result<Meta> {
        self.inspect(|view| Ok(layout::meta(view)?)).await
    }

    async fn become_ready(&self) -> Result<()> {
        self.barrier().await?;
        self.cluster_id.get_or_init(|| self.handle.identities().of_group().id);
        if let Some(path) = &self.seed {
            while !self.meta().await?.is_loaded {
                if self.handle.leadership().term().is_some() {
                    self.load(path.clone()).await?;
                }
                sleep(TICK).await;
            }
            let _ = std::fs::remove_file(path);
        }
        if self.handle.identities().of_group().epoch > 0 {
            self.finish_recovery().await?;
        }
        let client_ur_ls = self.config.advertised_client_urls.clone();
        let own = pb::Member { name: self.config.name.clone(), client_ur_ls, ..Default::default() };
        let name = attributes_note(self.id.0);
        let stored = name.clone();
        if self.inspect(move |view| read::note(view, &stored)).await?.as_ref() != Some(&own) {
            self.execute(Operation::Note(Note { name, member: Some(own) })).await?;
        }
        Ok(())
    }

    /// Raises the revision of a survivor. As the only member, and before it serves clients, it has no other proposal to race with.
    async fn finish_recovery(&self) -> Result<()> {
        let Some(entry) = entry_after_recovery(&self.meta().await?, self.env.clock.wall_ms()) else {
            return Ok(());
        };
        if self.status().await?.members.len() > 1 {
            return Ok(());
        }
        match self.handle.propose(entry.into(), self.admission_deadline()).await {
            Decision::Done(..) => Ok(()),
            Decision::Refused(_) | Decision::Unknown(_) => Err(Error::LeaderChanged),
        }
    }

    /// Proposes the rest of the snapshot at `path`.
    async fn load(&self, path: PathBuf) -> Result<()> {
        let failed =
            |error: SnapshotError| Error::Refused(format!("cannot load {}: {error}", path.display()));
        let file = path.clone();
        let opened = tokio::task::spawn_blocking(move || Reader::open(&file)).await;
        let (mut reader, mut meta) =
            (opened.map_err(|_| Error::Stopped)?.map_err(failed)?, self.meta().await?);
        tracing::info!(target: "eraft::etcd", "loading the restored snapshot");
        while !meta.is_loaded {
            let offset = meta.loaded_offset;
            let (mut chunk, next_offset) = reader.chunk(offset).map_err(failed)?;
            if chunk.revision != 0 && !chunk.is_final {
                chunk.revision = after_lost_writes(chunk.revision, self.env.clock.wall_ms());
                chunk.is_final = true;
            }
            meta = self
                .execute(Operation::Load(Load { offset, next_offset, chunk: Some(chunk), ..Load::default() }))
                .await?
                .0;
        }
        Ok(())
    }

    /// Proposes an operation of the background work, which is repeated later if it fails.
    async fn attempt(&self, operation: Operation) -> Result<Meta> {
        self.in_time(self.execute(operation)).await.map(|(meta, _)| meta)
    }

    async fn expire_leases(&self) {
        let stored = async || self.barrier().await.and(self.read(read::leases).await);
        let leases = loop {
            match stored().await {
                Ok(leases) => break leases,
                Err(_) => sleep(TICK).await,
            }
        };
        for leases in leases.chunks(EXPIRIES_PER_ROUND) {
            let mut timers = self.local.leases.lock();
            leases.iter().for_each(|lease| timers.add(*lease));
        }
        loop {
            if self.local.leases.lock().is_empty() {
                self.local.work.lease.notified().await;
            }
            let expired = self.local.leases.lock().expired(EXPIRIES_PER_ROUND);
            let results = join_all(expired.iter().map(|lease| self.attempt(Operation::Expire(*lease)))).await;
            for (lease, _) in
                expired.iter().zip(&results).filter(|(_, result)| **result == Err(Error::LeaseNotFound))
            {
                self.local.leases.lock().forget(lease);
            }
            if expired.is_empty() || results.iter().any(Result::is_err) {
                sleep(TICK).await;
            }
        }
    }

    /// Deletes the compacted history, in entries that are small enough not to delay others.
    pub async fn finish_sweep(&self) -> Result<()> {
        let mut meta = self.meta().await?;
        while meta.sweep.is_some() {
            meta = self.attempt(Operation::Sweep(self.config.tuning.sweep_events)).await?;
        }
        Ok(())
    }

    async fn sweep(&self) {
        loop {
            if self.finish_sweep().await.is_ok() {
                self.local.work.compaction.notified().await;
            }
            sleep(TICK).await;
        }
    }

    async fn promote_learners(&self) {
        loop {
            self.local.work.learner.notified().await;
            let members = self.status().await.map(|status| status.members).unwrap_or_default();
            for learner in members.into_iter().filter(|member| member.is(MemberRole::Learner)) {
                let name = voter_note(&learner.address);
                if self.inspect(move |view| read::note(view, &name)).await.is_ok_and(|note| note.is_some()) {
                    self.change_members(Kind::Promote(learner.id)).await;
                }
            }
            sleep(2 * TICK).await;
        }
    }

    /// Every member samples its revision, so that a new leader can continue the schedule.
    async fn compact_automatically(&self) {
        let mut samples = VecDeque::new();
        loop {
            let Ok(meta) = self.meta().await else {
                sleep(TICK).await;
                continue;
            };
            let mut floor = 0;
            let interval = match self.config.retention {
                Retention::Everything => return,
                Retention::Revisions(count) => {
                    floor = meta.revision - count;
                    Duration::from_secs(300)
                }
                Retention::Period(period) => {
                    samples.push_back((Instant::now(), meta.revision));
                    while let Some(&(sampled, revision)) = samples.front()
                        && sampled.elapsed() >= period
                    {
                        floor = revision;
                        samples.pop_front();
                    }
                    period.min(Duration::from_secs(3600))
                }
            };
            if floor > meta.floor.max(0) && self.handle.leadership().term().is_some() {
                let result = self.attempt(Operation::Compact(floor)).await;
                tracing::info!(target: "eraft::etcd", revision = floor, succeeded = result.is_ok(), "automatic compaction");
            }
            sleep(interval).await;
        }
    }
}
