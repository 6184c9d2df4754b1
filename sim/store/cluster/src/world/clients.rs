//! The machines, options and environments of clients.

use std::net::{IpAddr, Ipv4Addr};

use eraft_base::types::NodeId;
use eraft_client::ClientOptions;
use eraft_env::Env;
use eraft_env::buggify::Buggify;
use eraft_env::link::Party;
use eraft_env::timers::Clock;
use eraft_sim_plan::scenario::places::{self, Place};
use madsim::runtime::NodeHandle;

use super::World;

/// One attempt at one node takes at most this, and at most a third of the operation's deadline.
pub const CLIENT_ATTEMPT_MS_MAX: u64 = 1_000;

impl World {
    /// The machine that delivers the calls of gateway clients. It never crashes, so a request can arrive after its client has
    /// crashed or given up.
    pub fn balancer(&self) -> &NodeHandle {
        self.balancer.get_or_init(|| {
            let ip = IpAddr::V4(Ipv4Addr::new(10, 255, 0, 1));
            let machine = self.handle.create_node().name("load balancer").ip(ip).build();
            self.machines.lock().push(machine.id());
            machine
        })
    }

    /// The node that the load balancer selects in its `turn`.
    pub fn backend(&self, turn: u64) -> NodeId {
        let nodes = self.node_ids();
        nodes[(turn % nodes.len() as u64) as usize]
    }

    /// Returns the builder of a client's machine.
    pub fn client_node(&self, number: u64) -> madsim::runtime::NodeBuilder<'_> {
        let ip = IpAddr::V4(Ipv4Addr::new(10, 0, 1, number as u8));
        self.handle.create_node().name(places::client_name(number)).ip(ip)
    }

    /// Creates a machine for a client that is not started automatically.
    pub fn client_machine(&self, number: u64) -> madsim::runtime::NodeHandle {
        let node = self.client_node(number).build();
        self.machines.lock().push(node.id());
        node
    }

    /// The options of a client of the whole cluster.
    pub fn client_options(&self, number: u64, deadline_ms: u64) -> ClientOptions {
        // A client of a sharded store finds the groups through the controllers.
        let place = if self.is_sharded() { Place::Ctrlers } else { Place::Alone };
        self.options_towards(place, number, deadline_ms)
    }

    /// The options of a client of one group.
    pub fn options_towards(&self, place: Place, number: u64, deadline_ms: u64) -> ClientOptions {
        let members = self.first_members(place);
        // Each client begins with another node of the group.
        let (skipped, given) =
            (number as usize % members.len().max(1), self.plan.configuration.workload.addresses);
        let nodes = members.iter().cycle().skip(skipped).take(members.len().min(given as usize));
        let nodes = nodes.map(|id| (*id, places::address(*id))).collect();
        ClientOptions {
            cluster_id: "simulated".to_owned(),
            number,
            deadline_ms,
            mutants: self.mutants,
            attempt_ms: (deadline_ms / 3).clamp(1, CLIENT_ATTEMPT_MS_MAX),
            ..ClientOptions::new(nodes)
        }
    }

    /// The environment of a client. `domain` separates its random choices from those of other clients.
    pub fn client_surroundings(&self, domain: &str, number: u64) -> Env {
        let draws = crate::reseed::draws(self.seed, &format!("{domain} {number}"));
        let buggify = Buggify::new(self.points.clone(), Party::Client(number));
        Env { link: self.net.link(), clock: Clock::default(), draws, buggify }
    }
}
