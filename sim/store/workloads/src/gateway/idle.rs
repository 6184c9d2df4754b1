//! A client that stays idle while the group's members change, as a standalone gateway without traffic does.
//!
//! It starts with the address of one member. After the run, the nodes that have left the group are shut down, and the client must
//! still find the group.

use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_client::internal::*;
use eraft_client::{Client, ClientOptions, Outcome};
use eraft_sim_cluster::world::End;
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::diagnosis::Key;
use eraft_sim_pure::statement;
use madsim::runtime::NodeHandle;
use madsim::time::sleep;

use super::CHECK_EVERY;
use crate::Clients;

/// The client's number, which no client of the workload has.
const NUMBER: u64 = 99;

/// The idle client and its machine.
pub struct IdleClient {
    machine: NodeHandle,
    client: Arc<Client>,
    first: NodeId,
}

impl Clients {
    /// Starts the idle client, in an unsharded run with gateway clients and changing members.
    pub async fn start_idle_client(self: &Arc<Self>) -> Option<IdleClient> {
        let configuration = &self.world.plan.configuration;
        if !self.has_gateway_clients()
            || configuration.cluster.spares == 0
            || configuration.cluster.ctrlers > 0
        {
            return None;
        }
        let first =
            *self.world.draws.draw("idle client", 0, 0).pick(&self.world.first_members(Place::Alone))?;
        let options = self.world.client_options(NUMBER, configuration.phases.acknowledge_ms);
        let options = ClientOptions { nodes: [(first, places::address(first))].into(), ..options };
        let (machine, env) =
            (self.world.client_machine(NUMBER), self.world.client_surroundings("idle client", NUMBER));
        let client = machine.spawn(async move { Arc::new(Client::new(options, env, None)) }).await.ok()?;
        let following = client.clone();
        machine.spawn(async move { following.follow().await });
        Some(IdleClient { machine, client, first })
    }

    /// Shuts down the nodes that have left the group, and checks that the idle client is served.
    pub async fn check_idle_client(&self, IdleClient { machine, client, first }: IdleClient) {
        let Some(voters) = self.world.watcher.voters(Place::Alone).filter(|_| !self.world.has_bad_log(first))
        else {
            return;
        };
        let until = self.world.time.elapsed()
            + Duration::from_millis(self.world.plan.configuration.phases.acknowledge_ms);
        let is_known =
            |node: &NodeId| client.followed_members().addresses.contains(&places::address(*node).to_string());
        while !voters.iter().all(is_known) && self.world.time.elapsed() < until {
            sleep(CHECK_EVERY).await;
        }
        for node in self.world.node_ids().into_iter().filter(|node| !voters.contains(node)) {
            self.world.stop(node, End::Process, None);
        }
        self.world.judged("sim.liveness", 1);
        let outcome = machine.spawn(async move { client.get("probe".into()).await }).await;
        if let Ok(Err(why)) = outcome.map(Outcome::into_result) {
            let message = statement!(
                "{client} started at {first} and stayed idle while the members changed to {voters}, and \
                 it cannot find its group any more: {why}",
                client = wording::client(NUMBER),
                first,
                voters
            );
            self.world.fail("sim.liveness", message.about(Key("probe")));
        }
    }
}
