//! Gets a command into the log exactly once, through whichever member leads.
//!
//! The proposer takes the reply from its own replica, so it learns the outcome even if the leader fails. A command is valid in one
//! term only. Once the replica has applied an entry of a later term without it, the command can be repeated safely.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::{mpsc, oneshot};

use super::leader::Unanswered;
use super::{Local, Member};
use crate::error::{Error, Result};
use crate::mvcc::{self, Reply};
use crate::proto::internal::change::Kind;
use crate::proto::internal::command::Operation;
use crate::proto::internal::{Change, Command, Meta, Proposal, Question, Verdict};
use crate::proto::pb;
use crate::proto::pb::request_op::Request;
use eraft_base::mutants::{Mutants, mutate};

/// More waiting writes are refused.
const WAITING_MAX: usize = 20_000;
/// A batch for the leader ends once it has this many commands or bytes.
const BATCH_COMMANDS_MAX: usize = 512;
const BATCH_BYTES: usize = 1 << 20;

/// The registration of a proposal, which ends when it is dropped.
struct Waiting<'a>(&'a Local, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.lock().remove(&self.1);
    }
}

/// Whether a full cluster refuses the operation.
fn needs_space(operation: &Operation) -> bool {
    fn has_put(txn: &pb::TxnRequest) -> bool {
        mvcc::branch(txn, true).chain(mvcc::branch(txn, false)).any(|request| match request {
            Request::RequestTxn(nested) => has_put(nested),
            other => matches!(other, Request::RequestPut(_)),
        })
    }
    match operation {
        Operation::Txn(txn) => has_put(txn),
        other => matches!(other, Operation::Put(_) | Operation::Grant(_)),
    }
}

/// Whether a second execution of the operation is harmless.
fn is_repeatable(operation: &Operation) -> bool {
    mutate!(Mutants::of_process(), (), EtcdLostProposalAwaited => return false);
    matches!(
        operation,
        Operation::Renew(_)
            | Operation::Expire(_)
            | Operation::Sweep(_)
            | Operation::Note(_)
            | Operation::Load(_)
    )
}

impl Member {
    /// Executes `operation`. The caller sets the timeout.
    pub async fn propose(&self, operation: Operation) -> Result<Reply> {
        let needs_space = needs_space(&operation);
        let is_repeatable = is_repeatable(&operation);
        let mut command =
            Command { origin: self.local.origin, operation: Some(operation), ..Command::default() };
        loop {
            let (leader, term) = self.local.leader_after(0).await;
            (command.sequence, command.term) = (self.next_sequence(), term);
            let replacements = self.local.replacements.load(Relaxed);
            let (_waiting, mut reply) = self.register(command.sequence)?;
            let refusal = async {
                let proposal = Proposal { command: mvcc::encode(&command), needs_space };
                let mut patience = 2 * self.config.election_timeout;
                loop {
                    let verdict = if leader == self.id {
                        Some(self.submit(proposal.clone()).await)
                    } else {
                        self.send(proposal.clone()).await
                    };
                    // A repetition has the same sequence number, so the reply to a slow first attempt still counts.
                    match verdict {
                        None | Some(Verdict::Accepted) if !is_repeatable => std::future::pending().await,
                        None => self.pause(term).await,
                        // A snapshot may hide the command from this replica, but its disk may also just be slow.
                        Some(Verdict::Accepted) => {
                            tokio::time::sleep(patience).await;
                            patience = patience.saturating_mul(2);
                        }
                        Some(refusal) => break refusal,
                    }
                }
            };
            let outcome = tokio::select! {
                biased;
                reply = &mut reply => reply.ok(),
                verdict = refusal => match verdict {
                    Verdict::NoSpace => Some(Err(Error::NoSpace)),

                    _ => {
                        self.pause(term).await;
                        None
                    }
                },
                _ = self.local.leader_after(term) => {
                    mutate!(Mutants::of_process(), Box::pin(self.barrier()).await?, EtcdWriteRepeatedBlindly => ());
                    // A snapshot may have hidden the command.
                    let is_unknown = self.local.replacements.load(Relaxed) != replacements && !is_repeatable;
                    reply.try_recv().ok().or(is_unknown.then_some(Err(Error::LeaderChanged)))
                }
            };
            match outcome {
                None | Some(Ok(Reply::Void)) => {}
                Some(result) => return result,
            }
        }
    }

    /// Executes an operation that has no response of its own. Returns the store's counters and the TTL of its lease.
    pub async fn execute(&self, operation: Operation) -> Result<(Meta, i64)> {
        match self.propose(operation).await? {
            Reply::Done(meta, ttl) => Ok((meta, ttl)),
            other => unreachable!("the reply {other:?} belongs to another operation"),
        }
    }

    fn register(&self, sequence: u64) -> Result<(Waiting<'_>, oneshot::Receiver<Result<Reply>>)> {
        let (mut waiting, (sender, reply)) = (self.local.waiting.lock(), oneshot::channel());
        if waiting.len() >= WAITING_MAX {
            return Err(Error::TooManyRequests);
        }
        waiting.insert(sequence, sender);
        Ok((Waiting(&self.local, sequence), reply))
    }

    /// Returns `None` if the proposal or its verdict was lost.
    async fn send(&self, proposal: Proposal) -> Option<Verdict> {
        let (sender, verdict) = oneshot::channel();
        let _ = self.proposals.send((proposal, sender));
        verdict.await.ok()
    }

    /// Sends this member's proposals to the leader, in batches.
    pub(super) async fn forward(
        self: Arc<Self>,
        mut queue: mpsc::UnboundedReceiver<(Proposal, oneshot::Sender<Verdict>)>,
    ) {
        while let Some(first) = queue.recv().await {
            // The other connections that are ready add their proposals first.
            tokio::task::yield_now().await;
            let leader = self.local.leader_after(0).await;
            let (mut proposals, mut senders, mut bytes) = (Vec::new(), Vec::new(), 0);
            let mut next = Some(first);
            while let Some((proposal, sender)) = next.take() {
                if !sender.is_closed() {
                    bytes += proposal.command.len();
                    proposals.push(proposal);
                    senders.push(sender);
                }
                if bytes < BATCH_BYTES && proposals.len() < BATCH_COMMANDS_MAX {
                    next = queue.try_recv().ok();
                }
            }
            if proposals.is_empty() {
                continue;
            }
            let member = self.clone();
            tokio::spawn(async move {
                let verdicts = match member.ask(leader, Question { proposals, ..Question::default() }).await {
                    Ok(answer) => answer.verdicts().collect(),
                    Err(Unanswered::NotSent) => vec![Verdict::Retry; senders.len()],
                    Err(Unanswered::Unknown) => Vec::new(),
                };
                senders.into_iter().zip(verdicts).for_each(|(sender, verdict)| _ = sender.send(verdict));
            });
        }
    }

    /// Makes a membership change through the leader. The caller sets the timeout.
    pub async fn request_change(&self, kind: Kind) -> Result<()> {
        loop {
            let (leader, change) =
                (self.local.leader_after(0).await, Some(Change { kind: Some(kind.clone()) }));
            let answer =
                self.ask(leader, Question { change, ..Question::default() }).await.unwrap_or_default();
            let verdict = answer.verdicts().next();
            match verdict {
                Some(Verdict::Accepted) => return Ok(()),
                Some(Verdict::LearnerBehind) => return Err(Error::LearnerBehind),
                Some(Verdict::Unhealthy) => return Err(Error::Unhealthy),
                Some(Verdict::Refused) => return Err(Error::Refused(answer.reason)),
                _ => self.pause(leader.1).await,
            }
        }
    }
}
