//! The fault `client.idle`: a client reads once, stays idle while its config and its connections age, and then reads again, in some
//! cases over a slow link.
//!
//! Its oracle needs no model of the other faults, so it also applies during them and during migrations: if newly started clients can
//! read a key all the time, then its shard has a healthy owner, and the idle client must be served too.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use eraft_client::{Client, ClientOptions};
use eraft_env::Env;
use eraft_env::link::Party;
use eraft_env::random::Draw;
use eraft_sim_cluster::net::LinkConfig;
use eraft_sim_cluster::world::{Phase, World};
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::{ActionKind, places};
use eraft_sim_plan::schedule::FaultEvent;
use eraft_sim_pure::diagnosis::Key;
use eraft_sim_pure::statement;
use madsim::time::sleep;

use super::Clients;

/// The numbers of the idle clients, and the one of all new clients. No client of the workload has them.
const IDLE_NUMBERS: std::ops::Range<u64> = 66..98;
const NEW_NUMBER: u64 = 65;

const IDLE_MS_MAX: u64 = 2_500;
const ATTEMPT_MS: u64 = 150;
/// The idle client has time to try every node of a group and of the controllers, on connections that have silently died.
const DEADLINE_MS: u64 = 2_500;

/// The share of idle clients whose link becomes slow. Their key then needs two attempts' time on it.
const SLOW_SHARE: f64 = 0.3;
const SLOW_KEY_BYTES: usize = 3_000;
const SLOW_BYTES_PER_SECOND: u64 = 10_000;

impl Clients {
    /// Starts an idle client, which ends with the fault phase at the latest.
    pub fn start_idle_reader(&self, fault: &FaultEvent) {
        let number = IDLE_NUMBERS.start + self.idle_readers.fetch_add(1, Ordering::Relaxed);
        if !IDLE_NUMBERS.contains(&number) {
            return;
        }
        let world = self.world.clone();
        let draw = world.draws.draw(&fault.id, 1, 0);
        self.world.balancer().spawn(async move {
            tokio::select! {
                biased;
                () = world.phases.reached(Phase::Liveness) => {}
                () = read_after_idling(&world, number, draw) => {}
            }
        });
    }
}

async fn read_after_idling(world: &Arc<World>, number: u64, mut draw: Draw) {
    let is_slow = draw.chance(SLOW_SHARE);
    let name = format!("idle/{}", draw.below(100));
    // A slow link would multiply the cost of each redirect, so its client does not idle until it needs any.
    let idle_ms = if is_slow { 0 } else { draw.below(IDLE_MS_MAX) };
    let key = Bytes::from(name.clone() + &".".repeat(if is_slow { SLOW_KEY_BYTES } else { 0 }));
    // Each node that a slow client tries costs it a whole transfer.
    let cluster = &world.plan.configuration.cluster;
    let deadline_ms = if is_slow { DEADLINE_MS * (cluster.nodes + cluster.spares) } else { DEADLINE_MS };
    let client = connect(world, number, deadline_ms);
    if client.get(key.clone()).await.into_result().is_err() {
        return;
    }
    sleep(Duration::from_millis(idle_ms)).await;
    if is_slow {
        world.watcher.remark(
            &places::client_name(number),
            format_args!("is throttled to {SLOW_BYTES_PER_SECOND} bytes per second"),
        );
        let link = LinkConfig { bytes_per_second: Some(SLOW_BYTES_PER_SECOND), ..world.quiet_link() };
        for node in world.node_parties() {
            world.net.set_link(Party::Client(number), node, Some(link));
        }
    }
    world.count(ActionKind::ClientIdle, true);
    let client_name = places::client_name(number);
    let situation = if is_slow { "over a slow link" } else { "after being idle" };
    world.watcher.note(&client_name, "client.call", &format!("get {name} {situation}"));
    let placement =
        || world.watcher.latest_config().map(|config| config.placement(config.shard_of(&key)).cloned());
    let placed_before = placement();
    let outage = async {
        while connect(world, NEW_NUMBER, ATTEMPT_MS).get(key.clone()).await.into_result().is_ok() {
            sleep(Duration::from_millis(ATTEMPT_MS / 2)).await;
        }
    };
    let outcome = tokio::select! {
        biased;
        () = outage => return,
        outcome = client.get(key.clone()) => outcome,
    };
    // A shard can migrate again while each slow request is in flight, so no client could guarantee progress.
    if is_slow && placement() != placed_before {
        return;
    }
    let violation = outcome.into_result().err().map(|why| {
        statement!(
            "{client} cannot read {key} {situation}, although newly started clients could read it all the \
             time: {why}",
            client = wording::client(number),
            key = Key(&key)
        )
    });
    world.verify("sim.liveness", violation);
}

/// Creates a client without buggify points, which would excuse its failure.
fn connect(world: &World, number: u64, deadline_ms: u64) -> Client {
    let options = ClientOptions { attempt_ms: ATTEMPT_MS, ..world.client_options(number, deadline_ms) };
    let env = Env { buggify: Default::default(), ..world.client_surroundings("idle reader", number) };
    if world.is_sharded() { Client::sharded(options, env, None) } else { Client::new(options, env, None) }
}
