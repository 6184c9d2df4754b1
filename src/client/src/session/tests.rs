//! Tests of the client's sessions with the real state machine, under lost, late and repeated requests and evictions.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use prost::Message as _;

use super::*;
use crate::testing::surroundings;
use crate::{ClientOptions, Outcome, Refused};
use eraft_base::mutants::Mutants;
use eraft_base::types::Position;
use eraft_base::types::{Index, Term};
use eraft_env::Env;
use eraft_machine::StateMachine as _;
use eraft_machine::kv::{KvLimits, KvMachine, KvReply};
use eraft_machine::session::{SESSION_PREFIX, SessionLimits, count_open};
use eraft_machine::view::View;
use eraft_proto::kv::{RefusedReason, command, done};

const IDLE_MS: u64 = 100;
const IDLE_ENTRIES: u64 = 3;

/// The fate of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Answered,
    /// The request is executed, but its reply is lost.
    ReplyLost,
    /// The request stays under way, and the client sends it again.
    Late,
    /// All open sessions expire before the request arrives.
    Expired,
    /// As `Late`, and all sessions expire.
    LateAndExpired,
    /// The request arrives twice.
    Twice,
}

/// A group without a network: a state machine and the requests that arrive at it.
struct Fated {
    world: Mutex<World>,
}

struct World {
    machine: KvMachine,
    map: BTreeMap<Vec<u8>, Vec<u8>>,
    index: u64,
    time_ms: u64,
    fates: Vec<Fate>,
    under_way: Vec<request::Operation>,
}

impl World {
    fn apply(&mut self, operation: &request::Operation) -> KvReply {
        let operation = match operation.clone() {
            request::Operation::OpenSession(open) => command::Operation::OpenSession(open),
            request::Operation::CloseSession(close) => command::Operation::CloseSession(close),
            request::Operation::Execute(execute) => command::Operation::Execute(execute),
            other => panic!("no session asks for {other:?}"),
        };
        self.index += 1;
        let at = Position { index: Index(self.index), term: Term(1) };
        let command = pb::Command { time_ms: self.time_ms, limits: None, operation: Some(operation) };
        let (batch, reply) =
            self.machine.apply(&self.map, at, &command.encode_to_vec()).expect("it is readable");
        for (key, value) in batch.writes {
            match value {
                Some(value) => self.map.insert(key, value),
                None => self.map.remove(&key),
            };
        }
        reply
    }

    /// Lets all sessions expire: time passes, entries are added, and another client opens a session, which evicts them.
    fn expire(&mut self) {
        self.time_ms += IDLE_MS;
        self.index += IDLE_ENTRIES;
        let somebody = pb::ClientId { high: self.index, low: 0 };
        self.apply(&request::Operation::OpenSession(pb::OpenSession { client: Some(somebody) }));
    }

    /// The appended values, in order.
    fn appended(&self) -> Vec<u8> {
        View::get(&self.map, b"k/log").expect("it is readable").unwrap_or_default()
    }
}

impl Fated {
    fn new(mut fates: Vec<Fate>) -> Self {
        fates.reverse();
        let sessions = SessionLimits {
            session_idle_ms: IDLE_MS,
            session_idle_entries: IDLE_ENTRIES,
            ..SessionLimits::default()
        };
        let limits = KvLimits { sessions, ..KvLimits::default() };
        let machine = KvMachine::new(limits, Mutants::default()).expect("the limits make sense");
        let (map, under_way) = (BTreeMap::new(), Vec::new());
        Self { world: Mutex::new(World { machine, map, index: 0, time_ms: 0, fates, under_way }) }
    }

    fn world(&self) -> std::sync::MutexGuard<'_, World> {
        self.world.lock().expect("no test panics while it holds the world")
    }

    /// Lets all requests arrive that are still under way, and arrive again. Returns what was appended in the end.
    fn after_the_late_ones(&self) -> Vec<u8> {
        let mut world = self.world();
        let late = world.under_way.clone();
        for operation in late.iter().chain(&late) {
            world.apply(operation);
        }
        world.appended()
    }
}

impl Router for Fated {
    async fn send(&self, request: &Request<'_>, _: Moment) -> Outcome<pb::Done> {
        let mut maybe_taken = false;
        loop {
            tokio::task::yield_now().await; // lets other operations run in between
            let mut world = self.world();
            let fate = world.fates.pop().unwrap_or(Fate::Answered);
            if matches!(fate, Fate::Expired | Fate::LateAndExpired) {
                world.expire();
            }
            // A request that opens a session is not repeated after the session is gone, because clients never use an id
            // again.
            if matches!(fate, Fate::Late | Fate::LateAndExpired | Fate::Twice) && request.session.is_some() {
                world.under_way.push(request.operation.clone());
            }
            if matches!(fate, Fate::Late | Fate::LateAndExpired) {
                maybe_taken |= request.session.is_some();
                continue;
            }
            let reply = world.apply(&request.operation);
            if fate == Fate::ReplyLost {
                maybe_taken |= request.session.is_some();
                continue;
            }
            let result = match reply {
                KvReply::SessionOpened => done::Result::SessionOpened(true),
                KvReply::SessionClosed => done::Result::SessionClosed(true),
                KvReply::Mutation(result) => done::Result::Mutation(result),
                KvReply::Refused { reason, detail } => {
                    if let (RefusedReason::RefusedSessionExpired, Some(session)) = (reason, request.session) {
                        session.forget(&request.operation);
                    }
                    return match maybe_taken {
                        true => Outcome::Unknown(detail),
                        false => Outcome::Refused(Refused::new(reason.implied_code(), false, detail)),
                    };
                }
            };
            return Outcome::Ok(pb::Done { result: Some(result), index: 0 });
        }
    }
}

fn session() -> Session {
    session_in(surroundings())
}

/// The session of a client in `surroundings`.
fn session_in(surroundings: Env) -> Session {
    Session::new(Context::new(ClientOptions::new(BTreeMap::new()), surroundings), None)
}

fn append(byte: u8) -> mutation::Operation {
    mutation::Operation::Append(pb::Append { key: "log".into(), value: vec![byte].into() })
}

/// Appends the numbers from 0 on, `at_a_time` of them concurrently. Afterwards all requests that are still under way
/// arrive, and arrive again. Returns the outcomes and the stored value.
fn run(fates: Vec<Fate>, appends: u8, at_a_time: usize) -> (Vec<Outcome<pb::Done>>, Vec<u8>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(async {
        let (router, session) = (Fated::new(fates), session());
        let deadline = session.context.deadline();
        let mut outcomes = Vec::new();
        for together in (0..appends).collect::<Vec<_>>().chunks(at_a_time) {
            outcomes.extend(
                join_all(together.iter().map(|byte| session.execute(&router, append(*byte), deadline))).await,
            );
        }
        (outcomes, router.after_the_late_ones())
    })
}

#[test]
fn a_write_that_meets_an_expired_session_is_done_in_another() {
    // The first append opens the session, the second finds it expired.
    let (outcomes, appended) = run(vec![Fate::Answered, Fate::Answered, Fate::Expired], 3, 1);
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Ok(_))), "{outcomes:?}");
    assert_eq!(appended, [0, 1, 2]);
}

#[test]
fn a_write_that_may_have_run_in_an_expired_session_is_not_done_again() {
    for fates in [vec![Fate::ReplyLost, Fate::Expired], vec![Fate::LateAndExpired]] {
        let (outcomes, appended) = run([vec![Fate::Answered], fates.clone()].concat(), 2, 1);
        assert!(matches!(outcomes[..], [Outcome::Unknown(_), Outcome::Ok(_)]), "{fates:?}: {outcomes:?}");
        assert!(appended == [0, 1] || appended == [1], "{fates:?}: {appended:?}");
    }
}

#[test]
fn a_session_that_expires_again_and_again_is_given_up() {
    let fates = [Fate::Answered, Fate::Expired].repeat(2 * RENEWALS_MAX);
    let (outcomes, appended) = run(fates, 1, 1);
    assert!(matches!(&outcomes[..], [Outcome::Refused(refused)] if !refused.unavailable), "{outcomes:?}");
    assert_eq!(appended, [0_u8; 0]);
}

#[test]
fn many_writes_that_meet_one_expired_session_open_one_other() {
    let (router, session) = (Fated::new(vec![Fate::Answered, Fate::Answered, Fate::Expired]), session());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(async {
        let deadline = session.context.deadline();
        assert!(matches!(session.execute(&router, append(0), deadline).await, Outcome::Ok(_)));
        let writes = (1..9).map(|byte| session.execute(&router, append(byte), deadline));
        let outcomes = join_all(writes).await;
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Ok(_))), "{outcomes:?}");
    });
    assert_eq!(session.lock().generation, 2);
    assert_eq!(router.world().appended().len(), 9);
}

/// Regression: with more than 64 concurrent writers on one client, some never got a sequence number and timed
/// out.
#[test]
fn everybody_gets_a_turn_though_more_write_than_there_are_numbers() {
    const TURNS_MAX: usize = 20;
    let (router, session) = (Fated::new(Vec::new()), session());
    let writers = 3 * session.context.options.session_window;
    let waiting = Cell::new(writers);
    // Each writes again at once, until all have written.
    let write = || async {
        for turn in 0..TURNS_MAX {
            let outcome = session.execute(&router, append(0), session.context.deadline()).await;
            assert!(matches!(outcome, Outcome::Ok(_)), "{outcome:?}");
            if turn == 0 {
                waiting.set(waiting.get() - 1);
            }
            if waiting.get() == 0 {
                return;
            }
        }
        panic!("{} of {writers} still wait for their first turn", waiting.get());
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(join_all((0..writers).map(|_| write())));
}

/// Regression: each call that was cancelled before the session was open leaked a session, until the servers'
/// session table was full.
#[test]
fn callers_that_give_up_before_the_session_is_open_leave_one_at_most() {
    let (router, session) = (Fated::new([Fate::ReplyLost].repeat(3)), session());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(async {
        let deadline = session.context.deadline();
        for _ in 0..3 {
            let mut write = std::pin::pin!(session.execute(&router, append(0), deadline));
            // The first step sends the request that opens the session. In the second one its reply is lost.
            assert!((0..2).all(|_| write.as_mut().now_or_never().is_none()));
        }
        assert!(matches!(session.execute(&router, append(1), deadline).await, Outcome::Ok(_)));
    });
    let world = router.world();
    assert_eq!((count_open(&world.map), world.appended()), (Ok(1), vec![1]));
    let records = world.map.keys().filter(|key| key.starts_with(SESSION_PREFIX)).count();
    assert_eq!(records, 2, "the session with unanswered requests is closed instead of used");
}

/// A group that never answers.
struct Silent;

impl Router for Silent {
    async fn send(&self, _: &Request<'_>, _: Moment) -> Outcome<pb::Done> {
        std::future::pending().await
    }
}

/// A write that first had to wait for a number has little time left when it finds its session gone.
#[test]
fn a_write_waits_no_longer_than_it_may_for_another_one_that_opens_the_session() {
    let session = session();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(async {
        let mut opening = std::pin::pin!(session.execute(&Silent, append(0), session.context.deadline()));
        assert!(opening.as_mut().now_or_never().is_none());
        let soon = session.context.deadline_within(10);
        let late = tokio::time::timeout(Duration::from_secs(20), session.execute(&Silent, append(1), soon));
        let outcome = late.await.expect("it ends at its deadline");
        assert!(matches!(&outcome, Outcome::Refused(refused) if refused.unavailable), "{outcome:?}");
    });
}

/// In one session the second write would pass for a retry of the first one.
#[test]
fn clients_in_clones_of_one_surroundings_have_sessions_of_their_own() {
    let (router, around) = (Fated::new(Vec::new()), surroundings());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    for byte in [0, 1] {
        let session = session_in(around.clone());
        let outcome = runtime.block_on(session.execute(&router, append(byte), session.context.deadline()));
        assert!(matches!(outcome, Outcome::Ok(_)), "{outcome:?}");
    }
    assert_eq!(router.world().appended(), [0, 1]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn a_write_that_its_caller_gives_up_runs_once_at_most_and_disturbs_no_other(
        fates in vec(prop_oneof![
            3 => Just(Fate::Answered), 1 => Just(Fate::ReplyLost), 1 => Just(Fate::Late), 1 => Just(Fate::Expired),
            1 => Just(Fate::Twice),
        ], 0..40),
        patience in vec(option::of(0..5usize), 12),
    ) {
        let (router, session) = (Fated::new(fates), session());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        let outcomes = runtime.block_on(async {
            let deadline = session.context.deadline();
            let mut outcomes = Vec::new();
            for (byte, steps) in (0..).zip(&patience) {
                let mut write = std::pin::pin!(session.execute(&router, append(byte), deadline));
                outcomes.push(match steps {
                    None => Some(write.await),
                    Some(steps) => (0..*steps).find_map(|_| write.as_mut().now_or_never()),
                });
            }
            outcomes
        });
        let appended = router.after_the_late_ones();
        for (byte, outcome) in outcomes.iter().enumerate() {
            let times = appended.iter().filter(|appended| usize::from(**appended) == byte).count();
            let expected = match outcome {
                Some(Outcome::Ok(_)) => 1..=1,
                Some(Outcome::Refused(_)) => 0..=0,
                Some(Outcome::Unknown(_)) | None => 0..=1,
            };
            prop_assert!(expected.contains(&times), "{byte} is there {times} times: {outcome:?}, {appended:?}");
        }
    }

    #[test]
    fn whatever_happens_a_write_runs_once_or_not_at_all_as_its_client_is_told(
        fates in vec(prop_oneof![
            3 => Just(Fate::Answered), 1 => Just(Fate::ReplyLost), 1 => Just(Fate::Late), 2 => Just(Fate::Expired),
            1 => Just(Fate::LateAndExpired), 1 => Just(Fate::Twice),
        ], 0..40),
        at_a_time in 1..6usize,
    ) {
        let (outcomes, appended) = run(fates, 12, at_a_time);
        for (byte, outcome) in outcomes.iter().enumerate() {
            let times = appended.iter().filter(|appended| usize::from(**appended) == byte).count();
            let expected = match outcome {
                Outcome::Ok(_) => 1..=1,
                Outcome::Refused(_) => 0..=0,
                Outcome::Unknown(_) => 0..=1,
            };
            prop_assert!(expected.contains(&times), "{byte} is there {times} times: {outcome:?}, {appended:?}");
        }
    }
}
