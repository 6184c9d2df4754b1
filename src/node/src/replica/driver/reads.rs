//! Tracks and serves client reads.
//!
//! A linearizable read waits until the core has confirmed its read index (ReadIndex), and then until that index is
//! applied. A stale read skips both steps. Either kind is deferred while its client has no buffer space for the reply.

use std::collections::VecDeque;
use std::time::Duration;

use super::applier::Applier;
use super::context::Context;
use super::inbox::RequestIds;
use super::timers::{Alarm, Timers};
use crate::observe::Event as Observed;
use crate::replica::event::Answer;
use crate::replica::machine::{AnyAnswer, AnyQuery};
use crate::replica::outcome::{Decision, Denial};
use eraft_base::types::Index;
use eraft_env::buggify::Point;
use eraft_env::claims::Claim;
use eraft_env::timers::Moment;
use eraft_env::trace::Stages;
use eraft_raft::RequestId;

/// The delay after which deferred reads are retried.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// A query and the client that waits for its answer.
pub(super) struct Read {
    query: AnyQuery,
    reply: Answer<AnyAnswer>,
    stages: Stages,
    /// The ID under which the core confirms a linearizable read.
    id: Option<RequestId>,
}

impl Read {
    pub fn new(query: AnyQuery, reply: Answer<AnyAnswer>) -> Self {
        Self { query, reply, stages: Stages::default(), id: None }
    }

    fn reject(self, denial: Denial) {
        self.reply.send(Decision::Refused(denial));
    }
}

/// The pending reads of a replica.
#[derive(Default)]
pub(super) struct Reads {
    /// The reads that wait for their read index, in ID order.
    unconfirmed: VecDeque<(RequestId, Read)>,
    /// The reads that wait until their read index is applied. The indexes are ascending, except that a retried read has
    /// index 0.
    confirmed: VecDeque<(Index, Read)>,
    /// The reads whose clients have not consumed earlier replies.
    deferred: Vec<Read>,
    /// The end of this loop iteration's time slice, or `None` if the iteration has not served a read yet.
    slice_end: Option<Moment>,
}

impl Reads {
    /// Admits a linearizable read and returns the ID under which the core must confirm it. Rejects the read instead if
    /// its deadline has passed or too many reads wait for the state.
    pub fn admit(
        &mut self,
        mut read: Read,
        deadline: Moment,
        ids: &mut RequestIds,
        context: &Context,
    ) -> Option<RequestId> {
        let now = context.now();
        if now >= deadline {
            read.reject(Denial::Deadline);
            return None;
        }
        if self.confirmed.len() >= context.options.reads_max {
            read.reject(Denial::Overloaded);
            return None;
        }
        let id = ids.allocate();
        read.id = Some(id);
        read.stages.taken = Some(now);
        self.unconfirmed.push_back((id, read));
        Some(id)
    }

    /// Records that the read `id` may be served once `index` is applied.
    pub fn confirm(&mut self, id: RequestId, index: Index, context: &Context) {
        if let Some(mut read) = self.take_unconfirmed(id) {
            read.stages.committed = Some(context.now());
            self.confirmed.push_back((index, read));
        }
    }

    /// Removes the read that the core has rejected. Returns `None` if `id` is not a pending read.
    pub fn take_rejected(&mut self, id: RequestId) -> Option<Answer<AnyAnswer>> {
        self.take_unconfirmed(id).map(|read| read.reply)
    }

    fn take_unconfirmed(&mut self, id: RequestId) -> Option<Read> {
        let slot = self.unconfirmed.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        self.unconfirmed.remove(slot).map(|(_, read)| read)
    }

    /// Whether the next read can be served from a state that has applied the index `applied`.
    pub fn has_ready(&self, applied: Index) -> bool {
        self.confirmed.front().is_some_and(|(index, _)| *index <= applied)
    }

    /// Grants a new time slice.
    pub fn begin_iteration(&mut self) {
        self.slice_end = None;
    }

    /// Serves the reads whose index is applied, until the time slice ends.
    pub fn serve_ready(&mut self, applier: &mut Applier, timers: &mut Timers, context: &Context) {
        while self.has_ready(applier.applied().index) && self.has_time(context) {
            let (_, read) = self.confirmed.pop_front().expect("a read is ready");
            self.serve(read, applier, timers, context);
        }
    }

    /// Whether this loop iteration may serve another read. The first read is always served.
    fn has_time(&mut self, context: &Context) -> bool {
        let now = context.now();
        match self.slice_end {
            Some(end) => now < end && !context.forces(Point::ShortBatch),
            None => {
                self.slice_end = Some(now.after(context.time_slice()));
                true
            }
        }
    }

    /// Serves `read` from the current state, or defers it if its client has no buffer space for the reply.
    pub fn serve(&mut self, read: Read, applier: &mut Applier, timers: &mut Timers, context: &Context) {
        if !read.reply.has_room() || context.forces(Point::FullStream) {
            return self.defer(read, timers, context);
        }
        let Read { query, reply, mut stages, id } = read;
        let applied = applier.applied();
        let answer = applier.query(&query);
        stages.applied = Some(context.now());
        match answer {
            Ok(answer) => {
                context.observe(&Observed::ReadServed { applied });
                if let Some(id) = id {
                    context.claim(Claim::ReadServed { id, applied: applied.index });
                }
                reply.send_after(stages, Decision::Done(answer, applied.index));
            }
            Err(error) => {
                applier.report_unreadable(error);
                reply.send(Decision::Refused(Denial::Unhealthy));
            }
        }
    }

    fn defer(&mut self, read: Read, timers: &mut Timers, context: &Context) {
        if self.deferred.len() >= context.options.reads_max {
            return read.reject(Denial::Overloaded);
        }
        self.deferred.push(read);
        timers.ensure_armed(Alarm::RetryReads, RETRY_DELAY, context);
    }

    /// Queues the deferred reads again, behind the confirmed ones.
    pub fn retry_deferred(&mut self) {
        self.confirmed.extend(self.deferred.drain(..).map(|read| (Index(0), read)));
    }

    /// Rejects every pending read, because the core and the state are being replaced.
    pub fn abort(&mut self) {
        self.retry_deferred();
        let confirmed = self.confirmed.drain(..).map(|(_, read)| read);
        for read in confirmed.chain(self.unconfirmed.drain(..).map(|(_, read)| read)) {
            read.reject(Denial::NotLeader(None));
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use tokio::sync::oneshot;

    use super::super::testing::context;
    use super::super::tests::soon;
    use super::*;
    use eraft_machine::kv::{KvAnswer, KvQuery};

    #[tokio::test]
    async fn reads_are_ready_only_when_confirmed_and_applied() {
        let (context, mut ids, mut reads) = (context(), RequestIds::default(), Reads::default());
        let [(first, first_outcome), (_, second_outcome)] = [(); 2].map(|()| {
            let (reply, outcome) = oneshot::channel();
            let id = reads.admit(
                Read::new(AnyQuery::new(KvQuery::Status), reply.into()),
                soon(),
                &mut ids,
                &context,
            );
            (id.expect("the read is admitted"), outcome)
        });
        assert!(!reads.has_ready(Index(9)), "no read is confirmed");
        reads.confirm(first, Index(5), &context);
        assert!(!reads.has_ready(Index(4)) && reads.has_ready(Index(5)));

        reads.abort();
        assert!(!reads.has_ready(Index(5)));
        for mut outcome in [first_outcome, second_outcome] {
            assert_eq!(
                outcome.try_recv().map(Decision::downcast::<KvAnswer>),
                Ok(Decision::Refused(Denial::NotLeader(None)))
            );
        }
    }
}
