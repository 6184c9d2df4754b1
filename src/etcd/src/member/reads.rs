//! Reads from the member's own replica.
//!
//! A linearizable read first passes a barrier: the replica applies all that the leader had committed after the read arrived. A small
//! read then runs in the replica's event loop. A large one would delay heartbeats there, so it runs on a copy of the state.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::{mpsc, oneshot};

use super::Member;
use super::replica::Query;
use crate::error::{Error, Result};
use crate::proto::internal::{Question, Verdict};
use eraft_base::mutants::{Mutants, mutate};
use eraft_machine::view::{KeyRange, PageLimit, Pair, View, ViewError};
use eraft_node::replica::{Decision, StateCopy};

/// The cost of looking up a record, in bytes that could be copied in that time.
const RECORD_COST: usize = 2 << 10;

/// A view that fails once its budget is spent.
struct Budgeted<'a> {
    view: &'a dyn View,
    /// `None` after the failure.
    left: Cell<Option<usize>>,
}

impl Budgeted<'_> {
    /// The read that spends the budget still succeeds, so that a get of one large value needs no copy of the state.
    fn spend<T>(&self, read: impl FnOnce() -> Viewed<T>, cost: impl FnOnce(&T) -> usize) -> Viewed<T> {
        let Some(left) = self.left.take().filter(|left| *left > 0) else {
            return Err(ViewError("the read is too large for the event loop".to_owned()));
        };
        let result = read();
        self.left.set(Some(left.saturating_sub(result.as_ref().map_or(0, cost))));
        result
    }
}

type Viewed<T> = std::result::Result<T, ViewError>;

impl View for Budgeted<'_> {
    fn get(&self, key: &[u8]) -> Viewed<Option<Vec<u8>>> {
        self.spend(|| self.view.get(key), |value| RECORD_COST + value.as_ref().map_or(0, Vec::len))
    }

    fn page(&self, range: &KeyRange, limit: PageLimit) -> Viewed<Vec<Pair>> {
        let size = |page: &Vec<Pair>| {
            page.iter().map(|(key, value)| RECORD_COST / 8 + key.len() + value.len()).sum::<usize>()
        };
        self.spend(|| self.view.page(range, limit), |page| 4 * RECORD_COST + size(page))
    }
}

impl Member {
    /// Waits until the replica has applied every write that was acknowledged before this call. The caller sets the timeout.
    pub async fn barrier(&self) -> Result<()> {
        mutate!(Mutants::of_process(), (),
            EtcdStaleReadAfterPause if self.ready.is_set() && self.handle.leadership().term().is_some() => return Ok(()));
        let (sender, passed) = oneshot::channel();
        let _ = self.barriers.send(sender);
        passed.await.map_err(|_| Error::Stopped)
    }

    /// Serves the barriers in rounds. A barrier never joins a round whose question has been sent.
    pub(super) async fn confirm_reads(
        self: Arc<Self>,
        mut queue: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
    ) {
        let mut round = Vec::new();
        while !round.is_empty() || queue.recv_many(&mut round, usize::MAX).await > 0 {
            round.extend(std::iter::from_fn(|| queue.try_recv().ok()));
            // The timeout lets the barriers of abandoned requests go while there is no leader.
            let leader = tokio::time::timeout(self.config.election_timeout, self.local.leader_after(0)).await;
            if let Ok(leader) = leader {
                let answer = self.ask(leader, Question::default()).await.unwrap_or_default();
                if answer.verdicts().next() == Some(Verdict::Accepted) {
                    self.is_full.store(answer.is_full, Relaxed);
                    let applied = self.applied(answer.read_index);
                    if tokio::time::timeout(self.config.election_timeout, applied).await.is_ok() {
                        round.drain(..).for_each(|barrier| _ = barrier.send(()));
                    }
                } else {
                    self.pause(leader.1).await;
                }
            }
            round.retain(|barrier| !barrier.is_closed());
        }
    }

    async fn applied(&self, index: u64) {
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
        loop {
            if let Decision::Done(Some(answer), _) =
                self.handle.query(Some(query.clone()), true, self.admission_deadline()).await
            {
                return self.checked(*answer.downcast().expect("the query returns this type")).await;
            } else if self.stopping.is_set() {
                return Err(Error::Stopped);
            }
            self.pause(u64::MAX).await;
        }
    }

    /// Runs a read of any size on the applied state.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl Fn(&dyn View) -> Result<T> + Send + Sync + 'static,
    ) -> Result<T> {
        let (read, budget) = (Arc::new(read), self.config.tuning.small_read_bytes);
        let small = read.clone();
        let attempt = self.inspect(move |view| {
            let view = Budgeted { view, left: Cell::new(Some(budget)) };
            let result = small(&view);
            if view.left.get().is_some() { result.map(Some) } else { Ok(None) }
        });
        if let Some(result) = attempt.await? {
            return Ok(result);
        }
        let permit = self.large_reads.clone().acquire_owned().await;
        let state = self.copy_state().await?;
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
            self.applied(shown).await;
        }
    }

    /// Stops the replica if its state is unreadable, so that the next start verifies it.
    pub async fn checked<T>(&self, result: Result<T>) -> Result<T> {
        if let Err(Error::Storage(error)) = &result {
            self.handle.report_unreadable(error.clone()).await;
        }
        result
    }
}
