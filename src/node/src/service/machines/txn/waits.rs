//! The leader's queue of requests that wait for a transaction's locks.
//!
//! The queue only decides when a request proceeds. The state machine checks the locks again, so an outdated queue costs a retry.
//! Prepares proceed in the order of their arrival, so shared locks cannot starve a writer. They also wait here while the
//! shard has its maximum of prepared transactions. Plain requests take no locks, and go first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use eraft_base::limits::Limit;
use eraft_base::types::ShardId;
use eraft_env::timers::Moment;
use eraft_machine::txn::{PREPARED_MAX, conflicts, is_locked, must_wait};
use eraft_proto::txn::{Claim, Decision, Pending, Prepare, StepResult, TransactionId};

/// The maximum length of a shard's queue.
const REQUESTS_MAX: usize = 1_024;

/// The time for which a request that has stopped waiting keeps its place for a retry.
const PLACE_KEPT: Duration = Duration::from_secs(1);

/// The queues of all shards with locks.
#[derive(Default)]
pub(super) struct Waits {
    is_leading: AtomicBool,
    /// Whether there is any queue. It spares plain requests the mutex.
    is_active: AtomicBool,
    queues: Mutex<Queues>,
}

#[derive(Default)]
struct Queues {
    by_shard: BTreeMap<Option<ShardId>, Queue>,
    arrivals: u64,
}

#[derive(Default)]
struct Queue {
    pending: Pending,
    requests: Vec<Request>,
    /// The time of the last heartbeat for each claim.
    heartbeats: Vec<(TransactionId, Moment)>,
    /// The commits that the next prepare is to forget, each with the request that waits for it.
    forgets: Vec<(TransactionId, oneshot::Sender<()>)>,
}

struct Request {
    number: u64,
    wanted: Claim,
    stage: Stage,
    expires: Moment,
}

enum Stage {
    Waiting(oneshot::Sender<()>),
    Admitted,
    /// The request was refused, and its retry has not arrived yet.
    Away,
}

/// A request's place in a queue. Keep it until the request has its reply.
pub(crate) struct Turn {
    waits: Arc<Waits>,
    shard: Option<ShardId>,
    number: u64,
    /// Fails if the request has lost its place.
    pub(super) admitted: oneshot::Receiver<()>,
}

impl Request {
    fn is_prepare(&self) -> bool {
        self.wanted.id.is_some()
    }
}

impl Queue {
    fn claim(&self, id: TransactionId) -> Option<&Claim> {
        self.pending.claims.iter().find(|claim| claim.id == Some(id))
    }

    fn is_blocked(&self, wanted: &Claim, place: usize) -> bool {
        let goes_first = |(other_place, other): (usize, &Request)| {
            let is_ahead = wanted.id.is_some() && (other_place < place || !other.is_prepare());
            other.wanted.id != wanted.id
                && conflicts(&other.wanted, wanted)
                && match other.stage {
                    Stage::Admitted => true,
                    Stage::Waiting(_) => is_ahead,
                    Stage::Away => is_ahead && must_wait(&self.pending, &other.wanted),
                }
        };
        must_wait(&self.pending, wanted)
            || (wanted.id.is_some() && self.is_full())
            || self.requests.iter().enumerate().any(goes_first)
    }

    /// Whether the shard would turn a further prepare away, which would cost that prepare its place.
    fn is_full(&self) -> bool {
        let (limit, claims) = (Limit::PreparedTransactions.of(PREPARED_MAX), self.pending.claims.len());
        let is_coming = |it: &&Request| {
            matches!(it.stage, Stage::Admitted) && it.wanted.id.is_some_and(|id| self.claim(id).is_none())
        };
        claims + self.requests.len() >= limit
            && claims + self.requests.iter().filter(is_coming).count() >= limit + self.forgets.len()
    }

    fn admit(&mut self) {
        for place in 0..self.requests.len() {
            let Request { wanted, stage: Stage::Waiting(_), .. } = &self.requests[place] else { continue };
            // The retry of a prepare that has its locks only fetches the reply.
            if (!self.is_blocked(wanted, place) || wanted.id.is_some_and(|id| self.claim(id).is_some()))
                && let Stage::Waiting(admitted) =
                    std::mem::replace(&mut self.requests[place].stage, Stage::Admitted)
            {
                let _ = admitted.send(());
            }
        }
    }
}

impl Waits {
    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock()
    }

    /// Changes a queue, and then admits the requests that can proceed. `change` also gets a unique number.
    fn change<T: Default>(&self, shard: Option<ShardId>, change: impl FnOnce(&mut Queue, u64) -> T) -> T {
        let Queues { by_shard, arrivals } = &mut *self.lock();
        if !self.is_leading() {
            return T::default();
        }
        *arrivals += 1;
        let queue = by_shard.entry(shard).or_default();
        let result = change(queue, *arrivals);
        queue.admit();
        if queue.requests.is_empty() && queue.pending == Pending::default() {
            by_shard.remove(&shard);
        }
        self.is_active.store(!by_shard.is_empty(), Ordering::Relaxed);
        result
    }

    pub fn is_leading(&self) -> bool {
        self.is_leading.load(Ordering::Relaxed)
    }

    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Ends all waits. Only a leader has queues.
    pub fn reset(&self, is_leading: bool) {
        let mut queues = self.lock();
        self.is_leading.store(is_leading, Ordering::Relaxed);
        self.is_active.store(false, Ordering::Relaxed);
        queues.by_shard.clear();
    }

    /// Records the applied locks of a shard.
    pub fn set_pending(&self, shard: Option<ShardId>, pending: Pending) {
        self.change(shard, |queue, _| {
            queue.heartbeats.retain(|(id, _)| pending.claims.iter().any(|claim| claim.id == Some(*id)));
            queue.pending = pending;
        });
    }

    /// Drops the places that nobody has returned to. Returns whether any place is left.
    pub fn expire(&self, shard: Option<ShardId>, now: Moment) -> bool {
        self.change(shard, |queue, _| {
            queue.requests.retain(|request| request.expires > now);
            !queue.requests.is_empty()
        })
    }

    /// Adds a request that will `wait` for at most that time. Returns `None` if it can proceed without a place.
    pub fn enter(
        self: &Arc<Self>,
        shard: Option<ShardId>,
        wanted: Claim,
        now: Moment,
        wait: Duration,
    ) -> Option<Turn> {
        let (number, admitted) = self.change(shard, |queue, number| {
            queue.requests.retain(|request| request.expires > now);
            let earlier = queue.requests.iter().position(|it| {
                matches!(it.stage, Stage::Away)
                    && wanted
                        .id
                        .zip(it.wanted.id)
                        .map_or(it.wanted == wanted, |(own, other)| own.high == other.high)
            });
            let is_full = queue.requests.len() >= REQUESTS_MAX;
            if earlier.is_none() && (wanted.id.is_none() || is_full) && !queue.is_blocked(&wanted, usize::MAX)
            {
                return None;
            }
            let (admit, admitted) = oneshot::channel();
            let request = Request {
                number,
                wanted,
                stage: Stage::Waiting(admit),
                expires: now.after(wait + PLACE_KEPT),
            };
            match earlier {
                Some(place) => queue.requests[place] = request,
                None => queue.requests.extend((!is_full).then_some(request)),
            }
            Some((number, admitted))
        })?;
        Some(Turn { waits: self.clone(), shard, number, admitted })
    }

    /// Refuses the waiting prepare of an attempt that has been decided.
    pub fn cancel(&self, shard: Option<ShardId>, id: TransactionId) {
        self.change(shard, |queue, _| {
            let own = queue.requests.iter_mut().filter(|it| it.wanted.id == Some(id));
            own.filter(|it| matches!(it.stage, Stage::Waiting(_))).for_each(|it| it.stage = Stage::Away);
        });
    }

    /// Leaves it to the shard's next prepare to forget the commit `id`. The receiver resolves when one has taken it along.
    /// Returns `None` unless another transaction is in progress there, because no prepare may come for a long time.
    pub fn defer_forget(&self, shard: Option<ShardId>, id: TransactionId) -> Option<oneshot::Receiver<()>> {
        self.change(shard, |queue, _| {
            queue.forgets.retain(|(_, taken)| !taken.is_closed());
            let is_busy = queue.pending.claims.iter().any(|claim| claim.decision() == Decision::None)
                || queue.requests.iter().any(Request::is_prepare);
            (is_busy && queue.forgets.len() < Limit::StepItems.of(PREPARED_MAX)).then(|| {
                let (taken, is_taken) = oneshot::channel();
                queue.forgets.push((id, taken));
                is_taken
            })
        })
    }

    /// Adds the deferred commits to a `prepare` that is about to be proposed.
    pub fn attach_forgets(&self, shard: Option<ShardId>, prepare: &mut Prepare) {
        self.change(shard, |queue, _| {
            let forgets_max = Limit::StepItems.of(PREPARED_MAX);
            let count = forgets_max.saturating_sub(prepare.forget.len()).min(queue.forgets.len());
            let awaited =
                queue.forgets.drain(..count).filter_map(|(id, taken)| taken.send(()).ok().map(|()| id));
            prepare.forget.extend(awaited);
        });
    }

    /// Records a coordinator's heartbeat, and tells it who waits for whom.
    pub fn heartbeat(&self, shard: Option<ShardId>, id: TransactionId, now: Moment) -> StepResult {
        self.change(shard, |queue, _| {
            let mut waiting = queue.requests.iter().filter(|it| !matches!(it.stage, Stage::Admitted));
            let Some(claim) = queue.claim(id) else {
                return StepResult {
                    is_waiting: waiting.any(|it| it.wanted.id == Some(id)),
                    ..Default::default()
                };
            };
            let is_blocking = waiting.any(|it| !it.is_prepare() && conflicts(claim, &it.wanted))
                || queue.pending.overdue.iter().any(|it| is_locked(std::slice::from_ref(claim), &it.key));
            queue.heartbeats.retain(|(other, _)| *other != id);
            queue.heartbeats.push((id, now));
            StepResult { is_blocking, ..Default::default() }
        })
    }

    pub fn last_heartbeat(&self, shard: Option<ShardId>, id: TransactionId) -> Option<Moment> {
        self.lock().by_shard.get(&shard)?.heartbeats.iter().find(|(other, _)| *other == id).map(|(_, at)| *at)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.waits.change(self.shard, |queue, _| {
            let Some(place) = queue.requests.iter().position(|request| request.number == self.number) else {
                return;
            };
            if matches!(std::mem::replace(&mut queue.requests[place].stage, Stage::Away), Stage::Admitted) {
                queue.requests.remove(place);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    /// The claim of a prepare, or of a plain request if `high` is 0.
    fn claim(high: u64, writes: bool) -> Claim {
        let (written, read) = if writes { (vec![7], vec![]) } else { (vec![], vec![7]) };
        Claim {
            id: (high != 0).then_some(TransactionId { high, low: 0 }),
            written,
            read,
            ..Default::default()
        }
    }

    fn with_reader() -> Arc<Waits> {
        let waits = Arc::new(Waits::default());
        waits.reset(true);
        waits.set_pending(None, Pending { claims: vec![claim(9, false)], ..Default::default() });
        waits
    }

    fn enter(waits: &Arc<Waits>, high: u64, writes: bool) -> Turn {
        waits.enter(None, claim(high, writes), Moment::default(), Duration::ZERO).unwrap()
    }

    #[test]
    fn wait_queue_admits_plain_requests_first_and_prepares_in_order() {
        let waits = with_reader();
        assert_eq!(enter(&waits, 1, false).admitted.try_recv(), Ok(()));
        drop(enter(&waits, 2, true));
        let mut turns = Vec::from(
            [(3, false), (4, false), (2, true), (0, true)].map(|it| (it.0, enter(&waits, it.0, it.1))),
        );
        let mut admitted =
            || turns.extract_if(.., |(_, turn)| turn.admitted.try_recv().is_ok()).collect::<Vec<_>>();
        assert!(admitted().is_empty());
        waits.set_pending(None, Pending::default());
        for expected in [&[0][..], &[2], &[3, 4]] {
            assert_eq!(admitted().iter().map(|(high, _)| *high).collect::<Vec<_>>(), expected);
        }
        assert!(!waits.is_active());
    }

    #[test]
    fn wait_queue_gives_the_free_slots_of_a_full_shard_to_the_earliest_prepares() {
        let waits = with_reader();
        let fill = |count: usize| {
            let claims = (100..).take(count).map(|high| claim(high, false)).collect();
            waits.set_pending(None, Pending { claims, ..Default::default() });
        };
        fill(PREPARED_MAX);
        let mut turns = [1, 2].map(|high| enter(&waits, high, false));
        let mut admitted = || turns.each_mut().map(|turn| turn.admitted.try_recv().is_ok());
        assert_eq!(admitted(), [false, false]);
        assert!(
            waits.enter(None, claim(0, false), Moment::default(), Duration::ZERO).is_none(),
            "a plain read needs no slot"
        );
        fill(PREPARED_MAX - 1);
        assert_eq!(admitted(), [true, false]);
        let _forget = waits.defer_forget(None, TransactionId { high: 100, low: 0 });
        assert_eq!(admitted(), [false, true], "this prepare frees a slot itself");
    }

    #[test]
    fn wait_queue_defers_a_forget_only_at_a_busy_shard() {
        let (waits, id) = (with_reader(), TransactionId { high: 9, low: 0 });
        assert!(waits.defer_forget(None, id).is_some());
        let decided = Claim { decision: Decision::Then.into(), ..claim(9, false) };
        waits.set_pending(None, Pending { claims: vec![decided], ..Default::default() });
        assert!(waits.defer_forget(None, id).is_none());
    }

    #[test]
    fn wait_queue_attaches_each_awaited_forget_once_and_within_the_limit() {
        let (waits, id) = (with_reader(), |high| TransactionId { high, low: 0 });
        let [mut first, mut second, abandoned] =
            [1, 2, 3].map(|high| waits.defer_forget(None, id(high)).unwrap());
        drop(abandoned);
        let attached = |own: usize| {
            let mut prepare = Prepare { forget: vec![id(0); own], ..Default::default() };
            waits.attach_forgets(None, &mut prepare);
            prepare.forget.split_off(own)
        };
        assert_eq!(attached(PREPARED_MAX - 1), [id(1)]);
        assert_eq!((first.try_recv(), second.try_recv()), (Ok(()), Err(TryRecvError::Empty)));
        assert_eq!([attached(0), attached(0)], [vec![id(2)], vec![]]);
    }

    #[test]
    fn wait_queue_refuses_requests_beyond_its_bound() {
        let waits = with_reader();
        let mut turns: Vec<_> = (0..=REQUESTS_MAX).map(|_| enter(&waits, 0, true)).collect();
        let last = [REQUESTS_MAX - 1, REQUESTS_MAX].map(|place| turns[place].admitted.try_recv());
        assert_eq!(last, [Err(TryRecvError::Empty), Err(TryRecvError::Closed)]);
    }
}
