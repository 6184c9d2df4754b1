//! Per-source migration state: which shard is pulled next, the size of each request, and its timeout.
//!
//! A slow source is indistinguishable from a dead one. After a data request times out, a small request is therefore
//! sent first ([`Source::is_silent`]). If that succeeds, the source is slow, and later requests ask for less data or
//! get a longer timeout.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;

use eraft_base::addresses::Addresses;
use eraft_base::types::{GroupId, ShardId};
use eraft_client::internal::*;
use eraft_client::{Client, ClientOptions, Handover, Outcome, named_members};
use eraft_env::Env;
use eraft_env::timers::Moment;
use eraft_machine::StateDigest;
use eraft_machine::shardkv::CHUNK_LIMIT;

/// The most time for one attempt to get a chunk. The largest value comes within it at 150 kB a second.
const ATTEMPT_MS_MAX: u64 = 60_000;

/// A slow source gets so many times the time for an attempt …
const MORE_TIME: u64 = 4;

/// … or is asked for so many times fewer pairs.
const FEWER_PAIRS: u64 = 8;

/// If the pairs of a shard have this many bytes on average, asking for fewer of them hardly makes a chunk smaller.
const LARGE_BYTES: u64 = 64 << 10;

/// A shard keeps its turn at a silent source for this long. Then the next shards get theirs: they may have been frozen
/// earlier, and a single replica of the source can hand over a frozen shard.
const TURN_KEPT: Duration = Duration::from_secs(60);

/// The size of a request to a source, and the timeout of one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PullLimits {
    pairs_max: u64,
    attempt_ms: u64,
}

impl PullLimits {
    const PAIRS_MAX: u64 = CHUNK_LIMIT.pairs_max as u64;

    /// The maximum number of pairs to request; 0 lets the source decide.
    pub fn pairs_max(self) -> u64 {
        if self.pairs_max == Self::PAIRS_MAX { 0 } else { self.pairs_max }
    }

    /// The limits to use after a chunk of `shard` that did not come in time.
    fn slower(self, shard: StateDigest) -> Self {
        let pair_bytes = shard.bytes / shard.keys.max(1);
        let are_large = pair_bytes >= LARGE_BYTES;
        // A limit above the pairs that fit into a chunk would change nothing.
        let pairs = self.pairs_max.min(CHUNK_LIMIT.bytes_max as u64 / pair_bytes.max(1));
        let more_time = if are_large || self.pairs_max == 1 { MORE_TIME } else { 1 };
        Self {
            pairs_max: (pairs / FEWER_PAIRS).max(1),
            attempt_ms: ATTEMPT_MS_MAX.min(self.attempt_ms.saturating_mul(more_time)).max(self.attempt_ms),
        }
    }

    /// The limits to use after an answer that took `took`. An attempt may always take `least_ms`.
    fn after(self, took: Duration, least_ms: u64) -> Self {
        let Self { mut pairs_max, mut attempt_ms } = self;
        if took.saturating_mul(2) < Duration::from_millis(attempt_ms) {
            pairs_max = Self::PAIRS_MAX.min(2 * pairs_max);
        }
        // Twice as much would come in time then, too.
        if took.saturating_mul(2 * MORE_TIME as u32) < Duration::from_millis(attempt_ms) {
            attempt_ms = least_ms.max(attempt_ms / MORE_TIME);
        }
        Self { pairs_max, attempt_ms }
    }
}

/// A shard's turn to be pulled from its source. A source freezes a shard or starts its journal as soon as it is
/// requested, so shards are requested one at a time.
pub(super) enum Turn {
    /// Other shards wait until this guard is dropped.
    Held { _until_dropped: OwnedMutexGuard<()> },
    /// All of this shard's data has been received, so the next shard may start. The received data may not be committed
    /// yet.
    Over,
}

/// The factor by which an attempt at a confirmation is longer on a slow link.
const SLOW_CONFIRMATION_FACTOR: u64 = 4;

/// A group that shards come from.
pub(super) struct Source {
    /// The options of a client for data that comes soon enough.
    options: ClientOptions,
    origin: Origin,
    surroundings: Env,
    client: Arc<Client>,
    state: Mutex<State>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

struct State {
    limits: PullLimits,
    /// The time since which the source has not answered.
    silent_since: Option<Moment>,
    /// For data that takes longer.
    patient: Option<Arc<Client>>,
    /// For small questions, which would have to wait on a connection that late data fills.
    small: Option<Arc<Client>>,
    /// For confirmations, while they need more than the usual time.
    for_slow_confirmations: Option<Arc<Client>>,
    /// The count of client requests in the source's latest answer.
    client_requests: u64,
}

/// Connects to a source, with `attempt_ms` for an attempt and time for one at each node: any of them may be the only one that
/// is left.
fn connect(options: &ClientOptions, origin: Origin, surroundings: &Env, attempt_ms: u64) -> Arc<Client> {
    let options =
        ClientOptions { deadline_ms: deadline_ms(options, attempt_ms), attempt_ms, ..options.clone() };
    let client = Client::new(options, surroundings.clone(), None);
    client.assign_cluster(origin.cluster);
    client.epochs().controllers.name(origin.controllers);
    Arc::new(client)
}

fn deadline_ms(options: &ClientOptions, attempt_ms: u64) -> u64 {
    let attempts = options.nodes.len() as u64 + 1;
    options.deadline_ms.max(attempts.saturating_mul(attempt_ms))
}

impl Source {
    fn new(options: ClientOptions, origin: Origin, surroundings: Env) -> Self {
        let client = connect(&options, origin, &surroundings, options.attempt_ms);
        let limits = PullLimits { pairs_max: PullLimits::PAIRS_MAX, attempt_ms: options.attempt_ms };
        let state = Mutex::new(State {
            limits,
            silent_since: None,
            patient: None,
            small: None,
            for_slow_confirmations: None,
            client_requests: 0,
        });
        Self { options, origin, surroundings, client, state, turn: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds the state")
    }

    /// Waits until no other shard has its turn.
    pub async fn turn(&self) -> Turn {
        Turn::Held { _until_dropped: self.turn.clone().lock_owned().await }
    }

    /// Confirms the arrival of `shard`. The source first asks the controllers and commits an entry, so on a long link a new connection
    /// does not get its answer within the usual attempt. After a slow call, attempts are therefore longer until one is quick again.
    pub async fn confirm(&self, shard: ShardId, handover: Handover) -> Outcome<()> {
        let client = self.state().for_slow_confirmations.clone().unwrap_or_else(|| self.client.clone());
        let began = self.surroundings.clock.now();
        let outcome = client.confirm(shard, handover).await;
        let usual_ms = self.options.attempt_ms;
        let was_slow = self.surroundings.clock.now().since(began) >= Duration::from_millis(usual_ms / 2);
        let new =
            || connect(&self.options, self.origin, &self.surroundings, SLOW_CONFIRMATION_FACTOR * usual_ms);
        let mut state = self.state();
        state.for_slow_confirmations =
            was_slow.then(|| state.for_slow_confirmations.take().unwrap_or_else(new));
        outcome
    }

    /// The client for small requests, which must not queue behind delayed data.
    pub fn for_small(&self) -> Arc<Client> {
        let new = || connect(&self.options, self.origin, &self.surroundings, self.options.attempt_ms);
        self.state().small.get_or_insert_with(new).clone()
    }

    /// The client for data requests, and the size and timeout to use for them.
    pub fn for_data(&self) -> (Arc<Client>, PullLimits) {
        let mut state = self.state();
        let limits = state.limits;
        if limits.attempt_ms == self.options.attempt_ms {
            return (self.client.clone(), limits);
        }
        let new = || connect(&self.options, self.origin, &self.surroundings, limits.attempt_ms);
        (state.patient.get_or_insert_with(new).clone(), limits)
    }

    /// Records that a data request with the limits `limits` got a response after `took`.
    pub fn answered(&self, limits: PullLimits, took: Duration) {
        let mut state = self.state();
        state.silent_since = None;
        // Others that were asked at the same time may have changed it.
        if state.limits == limits {
            state.set_limits(limits.after(took, self.options.attempt_ms));
        }
    }

    /// Records the count of client requests that the source has reported.
    pub fn set_client_requests(&self, count: u64) {
        self.state().client_requests = count;
    }

    /// The count of client requests that the source has reported last.
    pub fn client_requests(&self) -> u64 {
        self.state().client_requests
    }

    /// Records that a data request timed out.
    pub fn did_not_answer(&self, now: Moment) {
        self.state().silent_since.get_or_insert(now);
    }

    /// Records that a small request got a response. If the last data request for `shard` timed out, the source is slow,
    /// so later requests are smaller or get a longer timeout.
    pub fn is_there(&self, shard: StateDigest) {
        let mut state = self.state();
        if state.silent_since.take().is_some() {
            let slower = state.limits.slower(shard);
            state.set_limits(slower);
        }
    }

    /// Whether the last data request timed out.
    pub fn is_silent(&self) -> bool {
        self.state().silent_since.is_some()
    }

    /// Whether a shard that got no answer keeps its turn.
    pub fn keeps_turns(&self, now: Moment) -> bool {
        self.state().silent_since.is_none_or(|since| now.since(since) < TURN_KEPT)
    }
}

impl State {
    fn set_limits(&mut self, limits: PullLimits) {
        if limits.attempt_ms != self.limits.attempt_ms {
            self.patient = None; // with its connections, on which late data may still come
        }
        self.limits = limits;
    }
}

/// What each request to a source says about this node's cluster.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Origin {
    pub cluster: u64,
    /// The hash of its controllers, which keeps a copy of the cluster from pulling the original's shards.
    pub controllers: u64,
}

/// The groups that shards come from.
pub(super) struct Sources {
    options: ClientOptions,
    surroundings: Env,
    known: Mutex<BTreeMap<GroupId, (Addresses, Arc<Source>)>>,
}

impl Sources {
    /// Creates an empty set. Each source's client uses `options` with that source's nodes.
    pub fn new(options: ClientOptions, surroundings: Env) -> Self {
        Self { options, surroundings, known: Mutex::default() }
    }

    /// The source `group` of the cluster `origin`, which is at `addresses`.
    pub fn of(&self, origin: Origin, group: GroupId, addresses: Addresses) -> Arc<Source> {
        if let Some((known, source)) = self.known.lock().expect("nothing panics here").get(&group)
            && (known, source.origin) == (&addresses, origin)
        {
            return source.clone();
        }
        let options = self.options_for(group, &addresses);
        let source = Arc::new(Source::new(options, origin, self.surroundings.clone()));
        self.known.lock().expect("nothing panics here").insert(group, (addresses, source.clone()));
        source
    }

    /// Connects to `group` for requests that are no part of a migration.
    pub fn connect(&self, origin: Origin, group: GroupId, addresses: &Addresses) -> Arc<Client> {
        connect(&self.options_for(group, addresses), origin, &self.surroundings, self.options.attempt_ms)
    }

    fn options_for(&self, group: GroupId, addresses: &Addresses) -> ClientOptions {
        let nodes = named_members(addresses, &self.surroundings.link);
        ClientOptions { nodes, number: group.0, ..self.options.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::NodeId;

    const FIRST_MS: u64 = 1_000;
    const FIRST: PullLimits = PullLimits { pairs_max: PullLimits::PAIRS_MAX, attempt_ms: FIRST_MS };

    fn shard(keys: u64, bytes: u64) -> StateDigest {
        StateDigest { hash: 0, keys, bytes }
    }

    /// Asks for chunks of a shard until one comes in time. Returns how many did not, and the limits of the one that did.
    fn find_limits(shard: StateDigest, bytes_per_second: u64) -> (u32, PullLimits) {
        let mut limits = FIRST;
        for late in 0..20 {
            let pairs = limits.pairs_max.min(shard.keys);
            let pair = shard.bytes / shard.keys;
            // A chunk ends with the pair that reaches its limit.
            let bytes = (pairs * pair).min(CHUNK_LIMIT.bytes_max as u64 + pair);
            if bytes * 1_000 / bytes_per_second < limits.attempt_ms {
                return (late, limits);
            }
            limits = limits.slower(shard);
        }
        panic!("it never comes")
    }

    /// Regression: a chunk that took longer than a second never came, whatever was in it, and no group served its shard any more.
    #[test]
    fn a_slow_source_is_asked_for_less_or_given_more_time_until_its_data_comes() {
        let (small, large) = (shard(1_000_000, 100_000_000), shard(20, 160 << 20));
        assert_eq!(find_limits(small, 10_000_000), (0, FIRST));
        let (late, limits) = find_limits(small, 100_000);
        assert!(late > 0 && limits.attempt_ms == FIRST_MS, "{limits:?}");
        let (late, limits) = find_limits(large, 150_000);
        assert!((1..=3).contains(&late) && limits.attempt_ms == ATTEMPT_MS_MAX, "{late} {limits:?}");
        let mixed = shard(1_000_000, 1_000_000);
        let mut limits = FIRST;
        (0..10).for_each(|_| limits = limits.slower(mixed));
        assert_eq!(
            limits,
            PullLimits { pairs_max: 1, attempt_ms: ATTEMPT_MS_MAX },
            "one of its values may be large"
        );
    }

    #[test]
    fn a_source_that_answers_soon_is_asked_as_at_first_again() {
        let mut limits = PullLimits { pairs_max: 1, attempt_ms: ATTEMPT_MS_MAX };
        let slow = Duration::from_secs(40);
        assert_eq!(limits.after(slow, FIRST_MS), limits, "it needs the time");
        (0..12).for_each(|_| limits = limits.after(Duration::from_millis(100), FIRST_MS));
        assert_eq!((limits, limits.pairs_max()), (FIRST, 0));
        assert_eq!(limits.after(Duration::ZERO, FIRST_MS), FIRST);
    }

    #[test]
    fn first_late_chunk_makes_the_next_one_smaller() {
        assert_eq!(find_limits(shard(80, 80 * 60_000), 125_000).0, 1);
    }

    /// Other traffic may fill the link. Regression: from then on, each chunk of a shard held a single pair.
    #[test]
    fn a_source_whose_answers_all_take_long_is_asked_for_more_again() {
        let mut limits = PullLimits { pairs_max: 1, attempt_ms: MORE_TIME * FIRST_MS };
        (0..12).for_each(|_| limits = limits.after(Duration::from_secs(1), FIRST_MS));
        assert_eq!(limits.pairs_max(), 0);
    }

    /// The last node that is asked may be the only one that has the data.
    #[test]
    fn there_is_time_for_an_attempt_at_each_node() {
        let nodes = (1..=5).map(|id| (NodeId(id), ([127, 0, 0, 1], 1).into())).collect();
        let options = ClientOptions { deadline_ms: 2_000, ..ClientOptions::new(nodes) };
        assert_eq!(deadline_ms(&options, FIRST_MS), 6_000);
        let one = ClientOptions { nodes: BTreeMap::new(), ..options };
        assert_eq!(deadline_ms(&one, FIRST_MS), 2_000);
    }
}
