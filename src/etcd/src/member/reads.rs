//! Reads from the member's own replica.
//!
//! A linearizable read first passes a barrier: the replica applies all that the leader had committed after the read arrived. A small
//! read then runs in the replica's event loop. A large one would delay heartbeats there, so it runs on a copy of the state.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::{mpsc, oneshot};

use super::replica::Query;
use super::{Member, budget};
use crate::error::{Error, Result};
use crate::proto::internal::{Question, Verdict};
use eraft_base::mutants::{Mutants, mutate};
use eraft_machine::view::{View, ViewError};
use eraft_node::replica::{Decision, StateCopy};

impl Member {
    /// Waits until the replica has applied every write that was acknowledged before this call. The caller sets the timeout.
    pub async fn barrier(&self) -> Result<()> {
        mutate!(Mutants::of_process(), (),
            EtcdStaleReadAfterPause if self.ready.is_set() && self.handle.leadership().term().is_some() => return Ok(()));
        let index = self.read_index().await?;
        mutate!(Mutants::of_process(), (), EtcdBarrierRestarts => {
            if tokio::time::timeout(self.config.election_timeout, self.applied(index)).await.is_err() {
                return Box::pin(self.barrier()).await;
            }
        });
        // The index is committed, so it stays right however long this replica lags, and whoever leads by then.
        self.applied(index).await;
        Ok(())
    }

    async fn read_index(&self) -> Result<u64> {
        let (sender, index) = oneshot::channel();
        let _ = self.barriers.send(sender);
        index.await.map_err(|_| Error::Stopped)
    }

    /// Whether the leader refuses writes for lack of space. If it does not answer quickly, its last answer counts.
    pub async fn is_full(&self) -> bool {
        if self.local.leadership().leader.is_some() {
            let _ = tokio::time::timeout(2 * self.config.heartbeat, self.read_index()).await;
        }
        self.was_full()
    }

    /// Like [`Self::is_full`], as of the last barrier.
    pub fn was_full(&self) -> bool {
        self.was_full.load(Relaxed)
    }

    /// Gets read indexes in rounds. A barrier never joins a round whose question has been sent.
    pub(super) async fn confirm_reads(
        self: Arc<Self>,
        mut queue: mpsc::UnboundedReceiver<oneshot::Sender<u64>>,
    ) {
        let mut round = Vec::new();
        while !round.is_empty() || queue.recv_many(&mut round, usize::MAX).await > 0 {
            round.extend(std::iter::from_fn(|| queue.try_recv().ok()));
            // The timeout lets the barriers of abandoned requests go while there is no leader.
            let leader = tokio::time::timeout(self.config.election_timeout, self.local.leader_after(0)).await;
            if let Ok(leader) = leader {
                let answer = self.ask(leader, Question::default()).await.unwrap_or_default();
                if answer.verdicts().next() == Some(Verdict::Accepted) {
                    self.was_full.store(answer.is_full, Relaxed);
                    round.drain(..).for_each(|barrier| _ = barrier.send(answer.read_index));
                } else {
                    self.pause(leader.1).await;
                }
            }
            round.retain(|barrier| !barrier.is_closed());
        }
    }

    pub(super) async fn applied(&self, index: u64) {
        loop {
            let applied = self.handle.applied();
            if self.local.applied.load(Relaxed) >= index {
                return;
            }
            applied.await;
        }
    }

    /// Runs `inspect` in the replica's event loop, so it must be quick. Waits while the replica cannot serve reads.
    pub async fn inspect<T: Send + 'static>(
        &self,
        inspect: impl Fn(&dyn View) -> Result<T> + Send + Sync + 'static,
    ) -> Result<T> {
        let query: Query = Arc::new(move |view| Box::new(inspect(view)));
        let deadline = tokio::time::Instant::now() + self.request_timeout();
        loop {
            if let Decision::Done(Some(answer), _) =
                self.handle.query(Some(query.clone()), true, self.admission_deadline()).await
            {
                return self.checked(*answer.downcast().expect("the query returns this type")).await;
            } else if self.stopping.is_set() {
                return Err(Error::Stopped);
            } else if tokio::time::Instant::now() >= deadline {
                return Err(Error::Timeout);
            }
            self.pause(u64::MAX).await;
        }
    }

    /// Runs a read of any size on the applied state.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl Fn(&dyn View) -> Result<T> + Send + Sync + 'static,
    ) -> Result<T> {
        let read = Arc::new(read);
        let small = read.clone();
        let bytes = self.config.tuning.small_read_bytes;
        let attempt = self.inspect(move |view| budget::within(view, bytes, &*small).transpose());
        if let Some(result) = attempt.await? {
            return Ok(result);
        }
        let permit = self.large_reads.clone().acquire_owned().await;
        let state = Box::pin(self.copy_state()).await?;
        let result = tokio::task::spawn_blocking(move || (read(&state), permit).0).await;
        self.checked(result.map_err(|_| Error::Stopped)?).await
    }

    /// Returns a copy of the applied state that later entries do not change.
    pub async fn copy_state(&self) -> Result<StateCopy> {
        loop {
            let shown = self.local.highest_applied.load(Relaxed);
            let state = self.handle.copy_state().await.ok_or(Error::Stopped)?;
            let state = state.map_err(|error| ViewError(error.to_string()))?;
            if state.at.index.0 >= shown {
                return Ok(state);
            }
            tokio::time::timeout(self.request_timeout(), self.applied(shown))
                .await
                .map_err(|_| Error::Timeout)?;
        }
    }

    /// Stops the replica if its state is unreadable, so that the next start verifies it. A shortage fails only the request.
    pub async fn checked<T>(&self, result: Result<T>) -> Result<T> {
        if let Err(Error::Storage(error)) = &result {
            self.handle.report_unreadable(error.clone()).await;
        }
        result
    }
}
