//! The watches of a gateway client, and their oracles.
//!
//! A lost notification is visible only if nothing makes the watcher read the key again. Most watched keys are therefore *quiet*:
//! each gets one short burst of writes at a random time during the faults, and no write afterwards. Watchers reconnect only when
//! their connection fails. The remaining watched keys belong to the workload and change constantly, which tests the order of values.
//!
//! All watchers of a key start at the same node, because a gateway shares reads between them.

use std::collections::BTreeMap;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use eraft_base::errors::ErrorCode;
use eraft_base::types::NodeId;
use eraft_node::service::gateway::{ETag, WAIT_MAX};
use eraft_sim_cluster::world::{Phase, World};
use eraft_sim_oracles::observer::Watcher as Observer;
use eraft_sim_oracles::observer::logs::activity;
use eraft_sim_oracles::observer::transactions::SHARED;
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::{ActionKind, places};
use eraft_sim_plan::schedule::OperationKind;
use eraft_sim_pure::diagnosis::{Key, Statement};
use eraft_sim_pure::oracles::{GATEWAY_WATCH_LIVENESS, GATEWAY_WATCH_ORDER};
use eraft_sim_pure::statement;
use futures_util::StreamExt as _;
use futures_util::future::{Either, select};
use madsim::time::sleep;
use parking_lot::Mutex;

use super::Application;
use super::application::check_code;
use super::transport::{self, Call, Failure, Reply};
use crate::transactions::REGISTERS;
use crate::workload::Progress;

/// One of this many watched keys belongs to the workload.
const BUSY_KEY_EVERY: u64 = 8;

/// The maximum number of watchers of one key.
const WATCHERS_MAX: u64 = 3;

/// The maximum number of writes to a quiet key.
const BURST_MAX: u64 = 3;

/// The writes to a quiet key start within this time, so one can take effect while a watcher reads the previous one.
const BURST_MS: u64 = 20;

/// A watch outlasts an outage of this length, so that it survives failovers and migrations.
const OUTAGE_MIN: Duration = Duration::from_secs(10);

/// The pause before a watcher reconnects.
const RECONNECT_AFTER: Duration = Duration::from_millis(50);

/// The running watchers of all clients.
#[derive(Default)]
pub(crate) struct Registry {
    next: AtomicU64,
    entries: Mutex<BTreeMap<u64, Entry>>,
}

struct Entry {
    client: u64,
    /// The gateway.
    node: NodeId,
    key: Bytes,
    /// The latest state that the watcher has received. Before the first one, the key counts as missing.
    state: Option<ETag>,
}

impl Registry {
    pub(super) fn count(&self) -> u64 {
        self.entries.lock().len() as u64
    }

    /// Describes a watcher that has not received its key's current state.
    pub(super) fn behind(&self, observer: &Observer) -> Option<Statement> {
        self.entries.lock().values().find_map(|Entry { client, node, key, state }| {
            let (version, current) = observer.latest_version(key);
            (current != *state).then(|| {
                statement!(
                    "{watch} is still open, but has not delivered the latest version, {expected}",
                    watch = watch_name(*client, key, *node),
                    expected = version
                )
            })
        })
    }
}

fn watch_name(client: u64, key: &Bytes, node: NodeId) -> Statement {
    statement!(
        "the watch of {client} on {key} at the gateway of {node}",
        client = wording::client(client),
        key = Key(key),
        node
    )
}

/// Runs the watchers of one client process, and the writes to its quiet keys, once the client has switched to the gateway.
pub async fn run(progress: Arc<Progress>) {
    let application = progress.gateway.wait().await;
    let (world, client) = (application.world(), application.number);
    let (workload, safety_ms) =
        (&world.plan.configuration.workload, world.plan.configuration.phases.safety_ms);
    let after = |ms| application.since + Duration::from_millis(ms);
    for number in 0..application.watched_keys {
        let mut draw = world.draws.draw("watched key", client, number);
        let (burst_ms, turn) = (draw.below(safety_ms), draw.below(1 << 16));
        let key = if number % BUSY_KEY_EVERY == BUSY_KEY_EVERY - 1 {
            let number = draw.below(workload.keys.min(3));
            let is_register = world.plans(ActionKind::ClientTransactions) && draw.chance(0.5);
            Bytes::from(format!("{}{number}", if is_register { REGISTERS } else { SHARED }))
        } else {
            let key = Bytes::from(format!("w{client}.{number}"));
            for ordinal in 0..draw.between(1, BURST_MAX) {
                let is_delete = ordinal > 0 && draw.chance(0.2);
                let kind = if is_delete { OperationKind::Delete } else { OperationKind::Append };
                let at = after(burst_ms + draw.below(BURST_MS));
                tokio::spawn(write_at(at, application.clone(), progress.clone(), kind, key.clone()));
            }
            key
        };
        for watcher in 0..draw.between(1, WATCHERS_MAX) {
            let start = after(draw.below(burst_ms));
            let wait = match draw.below(6) {
                0 => Some(Duration::from_millis(draw.between(200, 2_000))),
                1 | 2 => Some(WAIT_MAX),
                _ => None,
            };
            // Some watchers leave, possibly in the middle of a read that others wait for.
            let lifetime =
                (watcher > 0 && draw.chance(0.3)).then(|| Duration::from_millis(draw.below(safety_ms)));
            let (world, registry, key) = (world.clone(), application.watchers.clone(), key.clone());
            let name = format!("watcher {} of {}", watcher + 1, key.escape_ascii());
            tokio::spawn(activity(name, async move {
                sleep(start.saturating_sub(world.time.elapsed())).await;
                let watching = Watcher::register(world, registry, client, key).run(turn, wait);
                match lifetime {
                    Some(lifetime) => drop(madsim::time::timeout(lifetime, watching).await),
                    None => watching.await,
                }
            }));
        }
    }
}

/// Writes to a quiet key at the time `at`, unless that has passed while the client was down or the faults have ended.
async fn write_at(
    at: Duration,
    application: Arc<Application>,
    progress: Arc<Progress>,
    kind: OperationKind,
    key: Bytes,
) {
    let world = application.world();
    let Some(delay) = at.checked_sub(world.time.elapsed()) else { return };
    sleep(delay).await;
    if world.phases.now() == Phase::Safety {
        let write = progress.memory.question(kind, key, application.number, 0);
        let deadline = Duration::from_millis(world.plan.configuration.workload.deadline_ms);
        let client = places::client_name(application.number);
        let call = format!("{} {}", write.name(), write.key().escape_ascii());
        world.watcher.note(&client, "client.call", &call);
        let is_acknowledged = application.execute(write, deadline).await.into_result().is_ok();
        let outcome = if is_acknowledged { "ok" } else { "not acknowledged" };
        world.watcher.note(&client, "client.result", &format!("{call} {outcome}"));
    }
}

/// A running watcher. It leaves the registry when it is dropped.
struct Watcher {
    world: Arc<World>,
    registry: Arc<Registry>,
    id: u64,
    client: u64,
    key: Bytes,
    state: Option<ETag>,
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.registry.entries.lock().remove(&self.id);
    }
}

impl Watcher {
    fn register(world: Arc<World>, registry: Arc<Registry>, client: u64, key: Bytes) -> Self {
        let id = registry.next.fetch_add(1, Ordering::Relaxed);
        Self { world, registry, id, client, key, state: None }
    }

    fn publish(&self, node: NodeId) {
        let entry = Entry { client: self.client, node, key: self.key.clone(), state: self.state };
        self.registry.entries.lock().insert(self.id, entry);
    }

    fn name(&self, node: NodeId) -> Statement {
        watch_name(self.client, &self.key, node)
    }

    /// Follows the key with a stream, or with long polls of the duration `wait`. Moves to the next node after a failure.
    async fn run(mut self, mut turn: u64, wait: Option<Duration>) {
        loop {
            let (node, key) = (self.world.backend(turn), self.key.clone());
            self.publish(node);
            let call = match wait {
                Some(wait) => Call::Wait { key, known: self.state, wait },
                None => Call::Watch { key },
            };
            if let Err(failure) = self.follow(node, call).await {
                check_code(&self.world, &failure, false, || self.name(node));
                turn += 1;
                sleep(RECONNECT_AFTER).await;
            }
        }
    }

    /// Whether the gateway `node` may have been unable to reach the key's leader, so that it has ended a watch with `problem`.
    fn may_be_cut_off(&self, node: NodeId, begun: Duration, problem: &Failure) -> bool {
        let (world, name) = (&self.world, places::name(node));
        let mut clock_faults = world.plan.faults.iter().filter(|it| it.kind().id().starts_with("clock."));
        let has_wrong_clock = clock_faults.any(|fault| {
            world.hits.lock().iter().any(|hit| hit.fault == fault.id && hit.parties.contains(&name))
        });
        // The watches of a gateway share their polls, so its outage may have begun before this watch.
        let is_hasty =
            problem.has_code(ErrorCode::Unavailable) && world.time.elapsed() < OUTAGE_MIN && !has_wrong_clock;
        !world.voters(places::Place::of(node)).contains(&node)
            || (!is_hasty && world.watcher.had_fault_on_route(node, &self.key, begun))
    }

    /// Makes one call, and checks the states that it returns.
    async fn follow(&mut self, node: NodeId, call: Call) -> Result<(), Failure> {
        let (is_stream, begun) = (matches!(call, Call::Watch { .. }), self.world.time.elapsed());
        // The first read of a call is linearizable.
        let (mut oldest, _) = self.world.watcher.latest_version(&self.key);
        // So is the read that confirms an unchanged key, once the wait has ended on the node's clock.
        let (world, key) = (self.world.clone(), self.key.clone());
        let wait = if let Call::Wait { wait, .. } = call {
            self.world.clock_of(node).map(|clock| clock.sleep(wait))
        } else {
            None
        };
        let mut at_end_of_wait = pin!(async move {
            match wait {
                Some(wait) => wait.await,
                None => pending().await,
            }
            world.watcher.latest_version(&key).0
        });
        let mut replies = transport::open(&self.world, self.client, node, call).await?;
        let mut confirmed = oldest;
        let mut has_begun = false;
        loop {
            let reply = match select(replies.next(), &mut at_end_of_wait).await {
                Either::Left((reply, _)) => reply,
                Either::Right((version, reply)) => {
                    confirmed = version;
                    reply.await
                }
            };
            let reply = reply.unwrap_or_else(|| Err(Failure::Lost("the stream ended".to_owned())));
            // A gateway that cannot reach the leader ends its watches as unavailable.
            if let (true, Err(problem @ Failure::Problem { status, .. })) = (has_begun, &reply)
                && (*status != tonic::Code::Unavailable || !self.may_be_cut_off(node, begun, problem))
            {
                let message = statement!(
                    "{watch} ended with an error that no fault explains: {problem}",
                    watch = self.name(node)
                );
                self.world.fail(GATEWAY_WATCH_LIVENESS, message);
            }
            let (state, due) = match reply? {
                Reply::State(state) => (state, oldest),
                Reply::Unchanged(state) => (state, confirmed),
                Reply::Done(_) => unreachable!("a watch returns only states"),
            };
            if self.world.watcher.is_corrupt(&self.key, state) {
                return Err(Failure::Lost(
                    "the replica has served the value that was corrupted on its disk".to_owned(),
                ));
            }
            let version = self.world.watcher.check_version(&self.key, state, due);
            let how = if is_stream { "" } else { ", a long poll," };
            let violation = version
                .as_ref()
                .err()
                .map(|reason| statement!("{watch}{how} {reason}", watch = self.name(node), reason));
            self.world.verify(GATEWAY_WATCH_ORDER, violation);
            if let Ok(version) = version {
                let text =
                    format!("{} version {version} from {}", self.key.escape_ascii(), places::name(node));
                self.world.watcher.note(&places::client_name(self.client), "client.watch", &text);
                oldest = version + 1;
            }
            (self.state, has_begun) = (state, true);
            self.publish(node);
            if !is_stream {
                return Ok(());
            }
        }
    }
}
