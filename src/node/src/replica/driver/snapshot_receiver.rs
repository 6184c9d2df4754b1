//! Tracks the snapshot that a follower receives (InstallSnapshot), from the leader's offer until its installation.
//!
//! The core decides whether an offer is accepted. The stream's own task then writes the snapshot to a staging store,
//! and the core decides whether the staged snapshot is installed. Only one snapshot is received at a time.

use tokio::sync::oneshot;

use super::context::Context;
use super::timers::{Alarm, Timers};
use crate::replica::event::{OfferReply, SnapshotOrder, Staged, StateStore};
use crate::replica::options::ms;
use crate::replica::outcome::ReplicaError;
use crate::replica::snapshots::BUSY;
use crate::replica::stores::pointer;
use eraft_base::types::Term;
use eraft_raft::Base;

/// An accepted snapshot stream.
struct Stream {
    /// The sender's term.
    term: Term,
    /// Dropped to tell the stream that a leader of a later term has offered another snapshot.
    supersede: Option<oneshot::Sender<()>>,
}

/// The incoming snapshot of a replica.
#[derive(Default)]
pub(super) struct SnapshotReceiver {
    /// The offer on which the core is deciding, with its sender's term.
    offer: Option<(Term, OfferReply)>,
    stream: Option<Stream>,
    /// The complete snapshot that has yet to be installed.
    staged: Option<Staged>,
}

impl SnapshotReceiver {
    pub fn is_streaming(&self) -> bool {
        self.stream.is_some()
    }

    /// Whether the staging store is being written or holds a snapshot that has yet to be installed.
    pub fn uses_staging_store(&self) -> bool {
        self.is_streaming() || self.staged.is_some()
    }

    pub fn is_idle(&self) -> bool {
        self.offer.is_none() && !self.uses_staging_store()
    }

    /// Registers an offer and returns true if the core must decide on it. Rejects the offer if another is in progress.
    pub fn offer(&mut self, term: Term, reply: OfferReply) -> bool {
        if self.stream.is_none() && self.offer.is_none() {
            self.offer = Some((term, reply));
            return true;
        }
        // The stream of an earlier leader may be dead, so its timeout is shortened. The later leader retries soon.
        if let Some(stream) = self.stream.as_mut().filter(|stream| stream.term < term) {
            stream.supersede = None;
        }
        let _ = reply.send(Err(BUSY.to_owned()));
        false
    }

    /// Accepts the pending offer, and directs its stream to the store that follows the `current` one.
    pub fn accept_offer(&mut self, current: StateStore, timers: &mut Timers) {
        let Some((term, reply)) = self.offer.take() else { return };
        let (supersede, superseded) = oneshot::channel();
        let name = pointer::store_name(current.number + 1);
        if reply.send(Ok(SnapshotOrder { name, current, superseded })).is_ok() {
            self.stream = Some(Stream { term, supersede: Some(supersede) });
            timers.disarm(Alarm::DeletePartialSnapshot);
        }
    }

    /// Rejects the pending offer, if any.
    pub fn reject_offer(&mut self) {
        if let Some((_, reply)) = self.offer.take() {
            let reason = "the snapshot is not newer than the local state, or is not from the current leader";
            let _ = reply.send(Err(reason.to_owned()));
        }
    }

    /// Records the end of the stream. Returns the sender's term and the base of the staged snapshot, for the core, or
    /// the stream's error.
    pub fn stream_ended(
        &mut self,
        result: Result<Staged, String>,
        timers: &mut Timers,
        context: &Context,
    ) -> Result<(Term, Base), String> {
        self.stream = None;
        let staged = self.staged.insert(result.inspect_err(|_| keep_partial(timers, context))?);
        Ok((staged.term, staged.base.clone()))
    }

    /// Records the end of a stream whose snapshot does not fit on the disk.
    pub fn stream_abandoned(&mut self, timers: &mut Timers, context: &Context) {
        self.stream = None;
        keep_partial(timers, context);
    }

    /// Closes the staged snapshot, which the core has rejected.
    pub fn reject_staged(&mut self, timers: &mut Timers, context: &Context) {
        self.staged = None;
        keep_partial(timers, context);
    }

    /// Removes the staged snapshot for installation. It must be the one that the core names with `base`.
    pub fn take_staged(&mut self, base: &Base) -> Result<Staged, ReplicaError> {
        self.staged.take().filter(|staged| staged.base == *base).ok_or_else(|| {
            ReplicaError::Inconsistent("cannot install a snapshot that was not received".to_owned())
        })
    }
}

/// Keeps the staging store for `snapshot_hold_ms`, because the sender may offer the same snapshot again.
pub(super) fn keep_partial(timers: &mut Timers, context: &Context) {
    timers.arm(Alarm::DeletePartialSnapshot, ms(context.options.snapshot_hold_ms), context);
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::super::testing::context;
    use super::*;

    #[tokio::test]
    async fn snapshot_receiver_schedules_deletion_of_a_partial_snapshot_until_it_is_resumed() {
        let context = context();
        let (mut receiver, mut timers) = (SnapshotReceiver::default(), Timers::new(&context));
        for _ in 0..2 {
            let (reply, _order) = oneshot::channel();
            assert!(receiver.offer(Term(1), reply));
            receiver.accept_offer(StateStore::default(), &mut timers);
            assert!(receiver.uses_staging_store() && !timers.is_armed(Alarm::DeletePartialSnapshot));
            assert!(receiver.stream_ended(Err("reset".to_owned()), &mut timers, &context).is_err());
            assert!(receiver.is_idle() && timers.is_armed(Alarm::DeletePartialSnapshot));
        }
    }

    #[tokio::test]
    async fn snapshot_receiver_stays_idle_if_the_sender_has_disconnected() {
        let (mut receiver, mut timers) = (SnapshotReceiver::default(), Timers::new(&context()));
        assert!(receiver.offer(Term(1), oneshot::channel().0));
        receiver.accept_offer(StateStore::default(), &mut timers);
        assert!(receiver.is_idle());
    }
}
