//! The oracle availability.progress: while disks or links stay slow, the cluster is slow but keeps serving.
//!
//! It runs after all other faults have ended. An old client, a new client and a lease holder must each be served within a bound that
//! follows from the run's own latencies. If every group has a majority that is not degraded, writes must become as fast as that majority.
//! A leader that no member is faster than must keep its role meanwhile. The bounds use no constant of the product's own rules.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{NodeId, Term};
use eraft_client::store::{Op, Transaction};
use eraft_client::{Client, ClientOptions, Store};
use eraft_env::Env;
use eraft_env::link::Party;
use eraft_sim_cluster::world::{Degradation, World, is_led};
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::allowances::Allowance;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::{AVAILABILITY_PROGRESS, Violation};
use eraft_sim_pure::statement;
use madsim::runtime::NodeHandle;
use madsim::time::sleep;

use super::Clients;

/// The numbers of the probing clients. No other client has a machine with one of them.
const OLD_NUMBER: u64 = 95;
const NEW_NUMBER: u64 = 96;
pub const PROBING_CLIENTS: [Party; 2] = [Party::Client(OLD_NUMBER), Party::Client(NEW_NUMBER)];

const KEY: &str = "progress";
const TRANSACTION_KEYS: u32 = 6;
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The old client writes this many times, a second apart, so that every node has observed the degradation for several seconds.
const WARM_UP_WRITES: u32 = 6;
const WRITE_PAUSE: Duration = Duration::from_secs(1);
/// The writes are fast again once this many in a row are.
const FAST_WRITES: u32 = 3;

/// The kind of a violation, and its description.
type Failure = (&'static str, Statement);

/// A client that has opened its session before any fault.
pub struct OldClient {
    machine: NodeHandle,
    store: Store,
}

impl Clients {
    /// Connects the client that [`Self::check_progress`] needs. It writes once in the background.
    pub async fn start_old_client(&self) -> OldClient {
        let world = self.world.clone();
        let machine = self.world.client_machine(OLD_NUMBER);
        let connecting = machine.spawn(async move {
            let store = connect(&world, OLD_NUMBER);
            let early = store.clone();
            tokio::spawn(async move { early.put(KEY, "early").await });
            store
        });
        OldClient { store: connecting.await.expect("nothing ends the machine of a client"), machine }
    }

    /// Checks the elections, the clients and the leases. `migrations` completes once the shards have settled.
    pub async fn check_progress(
        &self,
        old: OldClient,
        degradation: Degradation,
        migrations: impl Future<Output = Result<(), Statement>>,
    ) {
        let probe = Arc::new(Probe { world: self.world.clone(), degradation, store: old.store });
        let on_machine = async |step: fn(Arc<Probe>) -> eraft_env::BoxFuture<Result<(), Failure>>| {
            old.machine.spawn(step(probe.clone())).await.expect("nothing ends the machine of a client")
        };
        let checked = async {
            probe.elect().await?;
            migrations.await.map_err(|why| ("migration", why))?;
            on_machine(|probe| Box::pin(async move { probe.serve_clients().await })).await?;
            on_machine(|probe| Box::pin(async move { probe.stay_steady().await })).await
        };
        let result = checked.await;
        self.world.judged(AVAILABILITY_PROGRESS, 1);
        // A remote node also blocks its group if the others are down, or if they still need it in order to bootstrap.
        if let Err((kind, what)) = result
            && probe.among_running().allows_progress()
        {
            let views = self.world.watcher.views();
            let states = views.iter().map(|(node, view)| wording::node_state(*node, view));
            let message = statement!("{what}, while {slow}", what, slow = probe.degradation.to_string());
            self.world.watcher.report(Violation::of_kind(
                AVAILABILITY_PROGRESS,
                kind,
                message.evidence(states),
            ));
        }
    }
}

/// Creates a client with the product's first attempt timeout, and without buggify points. Each call gets its own timeout.
fn connect(world: &World, number: u64) -> Store {
    const UNLIMITED_MS: u64 = 24 * 3_600_000;
    let attempt_ms = ClientOptions::new(BTreeMap::new()).attempt_ms;
    let options = ClientOptions { attempt_ms, ..world.client_options(number, UNLIMITED_MS) };
    let env = Env { buggify: Default::default(), ..world.client_surroundings("progress", number) };
    if world.is_sharded() { Client::sharded(options, env, None) } else { Client::new(options, env, None) }
        .into()
}

struct Probe {
    world: Arc<World>,
    degradation: Degradation,
    store: Store,
}

impl Probe {
    /// Every group elects a leader that a majority follows.
    async fn elect(&self) -> Result<(), Failure> {
        let bound = self.degradation.election_bound();
        let deadline = self.world.time.elapsed() + bound;
        for (place, nodes) in self.world.places() {
            let follows = |node: &&NodeId| is_led(&self.world.watcher, &[**node]);
            while 2 * nodes.iter().filter(follows).count() <= nodes.len() {
                if self.world.time.elapsed() > deadline {
                    let what = statement!(
                        "{group} has elected no leader within {time}",
                        group = wording::group(place),
                        time = wording::ms(bound)
                    );
                    return Err(("no leader", what));
                }
                sleep(LOOK_EVERY).await;
            }
        }
        Ok(())
    }

    /// Writes once, and returns the time that it took.
    async fn write(&self, store: &Store, number: u64, who: &'static str) -> Result<Duration, Failure> {
        let bound = self.degradation.request_bound();
        let started = self.world.time.elapsed();
        self.world.watcher.note(&places::client_name(number), "client.call", &format!("put {KEY} as {who}"));
        let why = match madsim::time::timeout(bound, store.put(KEY, who)).await {
            Ok(Ok(())) => {
                let took = self.world.time.elapsed() - started;
                Allowance::awaited(took, bound).record(AVAILABILITY_PROGRESS);
                return Ok(took);
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no acknowledgement has arrived".to_owned(),
        };
        let what = statement!(
            "{client}, {who}, cannot write within {time} ({why})",
            client = wording::client(number),
            who,
            time = wording::ms(bound),
            why
        );
        Err((who, what))
    }

    async fn serve_clients(&self) -> Result<(), Failure> {
        for _ in 0..WARM_UP_WRITES {
            let took = self.write(&self.store, OLD_NUMBER, "an old client").await?;
            sleep(WRITE_PAUSE.saturating_sub(took)).await;
        }
        self.write(&connect(&self.world, NEW_NUMBER), NEW_NUMBER, "a new client").await?;
        if self.world.is_sharded() { self.transact().await } else { Ok(()) }
    }

    /// Commits a transaction over all shards. Their leaders abort it if its coordinator seems to be dead.
    async fn transact(&self) -> Result<(), Failure> {
        let put = |transaction: Transaction, key| transaction.then(Op::put(format!("{KEY}/{key}"), "value"));
        let transaction = (0..TRANSACTION_KEYS).fold(Transaction::new(), put);
        let bound = self.degradation.request_bound();
        self.world.watcher.note(&places::client_name(OLD_NUMBER), "client.call", "commit a transaction");
        let why = match madsim::time::timeout(bound, self.store.transact(transaction)).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no acknowledgement has arrived".to_owned(),
        };
        let what = statement!(
            "{client} cannot commit a transaction within {time} ({why})",
            client = wording::client(OLD_NUMBER),
            time = wording::ms(bound),
            why
        );
        Err(("transaction", what))
    }

    /// The latency returns, a lease lasts, and no leader changes without a reason.
    async fn stay_steady(&self) -> Result<(), Failure> {
        let before = self.fastest_leaders();
        self.await_fast_writes().await?;
        self.hold_lease().await?;
        let views = self.world.watcher.views();
        for (leader, term) in before {
            if views.get(&leader).is_none_or(|view| !view.is_leader || view.term != term) {
                let what = statement!(
                    "{leader} has lost the leadership of term {term}, although no member is faster",
                    leader,
                    term
                );
                return Err(("flapping", what));
            }
        }
        Ok(())
    }

    /// The leaders than which no member of their groups is faster, with their terms.
    fn fastest_leaders(&self) -> Vec<(NodeId, Term)> {
        let views = self.world.watcher.views();
        let leader_of = |(_, nodes): (Place, Vec<NodeId>)| {
            let leader = self.world.leader_of(&nodes)?;
            self.degradation.is_fastest(leader, &nodes).then(|| (leader, views[&leader].term))
        };
        self.world.places().into_iter().filter_map(leader_of).collect()
    }

    /// The degradation of the nodes that run now. Another oracle checks whether a node had a reason to exit.
    fn among_running(&self) -> Degradation {
        let views = self.world.watcher.views();
        let is_down = |node: &NodeId| views.get(node).is_none_or(|view| !view.is_up);
        self.degradation.without(self.world.node_ids().into_iter().filter(is_down).collect())
    }

    async fn await_fast_writes(&self) -> Result<(), Failure> {
        let Some(allowed) = self.degradation.healthy_write_bound() else { return Ok(()) };
        let bound = self.degradation.handover_bound();
        let deadline = self.world.time.elapsed() + bound;
        let mut fast = 0;
        while fast < FAST_WRITES {
            let took = self.write(&self.store, OLD_NUMBER, "an old client").await?;
            fast = if took <= allowed { fast + 1 } else { 0 };
            if fast == 0 && self.world.time.elapsed() > deadline {
                if self.among_running().healthy_write_bound().is_none() {
                    break;
                }
                let what = statement!(
                    "a write still takes {actual} after {time}, although a healthy majority could serve it in {expected}",
                    actual = wording::ms(took),
                    time = wording::ms(bound),
                    expected = wording::ms(allowed)
                );
                return Err(("latency", what));
            }
            if fast == 0 {
                sleep(WRITE_PAUSE.saturating_sub(took)).await;
            }
        }
        Ok(())
    }

    /// Keeps a new lease for its whole time to live, which needs at least two renewals in time.
    async fn hold_lease(&self) -> Result<(), Failure> {
        let ttl = self.among_running().lease_ttl();
        self.world.watcher.note(&places::client_name(OLD_NUMBER), "client.call", "hold a lease");
        let why = match madsim::time::timeout(self.degradation.request_bound(), self.store.grant(ttl)).await {
            Ok(Ok(lease)) => match madsim::time::timeout(ttl, self.store.keep_alive(lease)).await {
                Ok(error) => error.to_string(),
                Err(_) => return Ok(()),
            },
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the grant was not acknowledged".to_owned(),
        };
        let what = statement!(
            "{client} cannot hold a lease of {time} ({why})",
            client = wording::client(OLD_NUMBER),
            time = wording::ms(ttl),
            why
        );
        Err(("lease", what))
    }
}
