//! The engine for services on unmodified tokio, and its part of the builder.

mod engine;

use std::any::Any;
use std::future::Future;
use std::sync::Arc;

use eraft_testbed_os::stored::DiskModel;

use crate::description::config::{Config, Disks, Kind};
use crate::description::nodes::Sizes;
use crate::description::sim::Sim;
use crate::description::workload::Workload;
use crate::description::workloads::NoOperations;
use crate::execution::script::{Body, Script};
use crate::execution::test::Test;
use crate::hosts::{Client, Error, Main, Node, erased};

/// The clients of a test, with their workload erased.
type WithClients = Box<dyn FnOnce(Config, Service) -> Test>;

/// The kind of [`Sim`] that runs services on tokio.
pub struct Tokio {
    service: Service,
    clients: WithClients,
}

/// The functions of a service.
struct Service {
    server: Main<Node>,
    /// The main function of each role of the other nodes.
    roles: Vec<Main<Node>>,
    setup: Option<Main<()>>,
    /// A [`Body`] for the workload of the clients.
    script: Option<Box<dyn Any + Send + Sync>>,
    /// Whether the main function of each node runs in a process of its own.
    is_isolated: bool,
}

fn with_clients<W: Workload>(client: Main<Client<W>>) -> WithClients {
    Box::new(|config, service| {
        Test::new::<W>(config, move |job, observer| engine::run(job, &service, &client, observer))
    })
}

impl Sim<()> {
    /// Starts the description of a test of a service that uses tokio, or threads and `std`, for its I/O.
    pub fn tokio(name: &str) -> Sim<Tokio> {
        let server = erased(|_| async { Ok(()) });
        let service = Service { server, roles: Vec::new(), setup: None, script: None, is_isolated: false };
        let clients = with_clients::<NoOperations>(erased(|_| async { Ok(()) }));
        Sim { config: Config::new(name, Kind::Service(Disks::default())), kind: Tokio { service, clients } }
    }
}

impl Sim<Tokio> {
    /// Sets the possible numbers of members, and the main function of each node. It starts again after a crash.
    ///
    /// The function has a single-threaded runtime, but it may also block. For example, it can call an existing
    /// `#[tokio::main]` function.
    ///
    /// If the function returns an error, the run fails, unless the node has seen an injected disk error. In that case the node
    /// is restarted, as a supervisor would. If it returns `Ok`, the tasks that it has spawned keep running. After
    /// `SIGTERM`, any result ends the node.
    pub fn nodes<F>(mut self, sizes: impl Sizes, server: impl Fn(Node) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), Error>> + 'static,
    {
        self.config.nodes.set_sizes(sizes);
        self.kind.service.server = erased(server);
        self
    }

    /// Adds nodes with a role and a main function of their own, which is like that of [`nodes`](Self::nodes). Their host names
    /// are `ROLE1`, `ROLE2` and so on, and the first one is also called `ROLE`.
    ///
    /// They are not members, so clients send them no operations. In a test without `nodes`, the first role is that of the members.
    pub fn role<F>(
        mut self,
        name: &str,
        sizes: impl Sizes,
        main: impl Fn(Node) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), Error>> + 'static,
    {
        self.config.nodes.add_role(name, sizes);
        self.kind.service.roles.push(erased(main));
        self
    }

    /// Begins each run with a script. Add `.faults([]).operations(0)` to run only the script.
    ///
    /// `W` is the workload of the [clients](Self::clients). Without clients, write `|script: &mut Script| …`.
    pub fn script<W: Workload>(mut self, body: impl Fn(&mut Script<'_, W>) + Send + Sync + 'static) -> Self {
        let body: Body<W> = Arc::new(body);
        self.config.has_script = true;
        self.kind.service.script = Some(Box::new(body));
        self
    }

    /// Runs each node in a process of its own, so that it shares no statics with other nodes, and a restart resets them. The
    /// node can then initialize loggers, metrics and thread pools as it does in production.
    ///
    /// System calls become several times as slow, and the machine must allow `ptrace`. The clients and the
    /// [`setup`](Self::setup) function still share one process, whose statics the nodes do not see.
    pub fn process_per_node(mut self) -> Self {
        self.kind.service.is_isolated = true;
        self
    }

    /// Sets the guarantees of the nodes' file systems at a power loss. The default is [`DiskModel::Linux`].
    pub fn disk_model(self, model: DiskModel) -> Self {
        self.with_disks(|disks| disks.model = model)
    }

    /// Sets the size of the unit that a disk writes atomically: a power of two from 1 to 4,096 bytes. The default is 512.
    pub fn sector_size(self, bytes: usize) -> Self {
        self.with_disks(|disks| disks.sector_bytes = Some(bytes))
    }

    /// Sets the size of each disk, beyond which writes fail with `ENOSPC`. The default is 2 GiB. A disk is kept in memory.
    pub fn disk_size(self, bytes: usize) -> Self {
        self.with_disks(|disks| disks.bytes = Some(bytes))
    }

    /// Runs a function before the nodes start, on a host that never fails.
    ///
    /// All hosts share the statics of the test binary. Use this to fill them, for example with certificates, and to start a
    /// library's global background thread, which would otherwise be lost with the first node that happens to start it.
    pub fn setup<F>(mut self, setup: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), Error>> + 'static,
    {
        self.kind.service.setup = Some(erased(move |()| setup()));
        self
    }

    /// Sets the number of clients, from 1 to 64, and the main function of each, which calls [`Client::run`]. Clients do not
    /// crash, and reach both sides of a partition.
    pub fn clients<W: Workload, F>(
        mut self,
        count: u64,
        client: impl Fn(Client<W>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), Error>> + 'static,
    {
        self.config.clients = count.clamp(1, crate::plan::NODES_MAX as u64);
        self.kind.clients = with_clients(erased(client));
        self
    }

    fn with_disks(mut self, change: impl FnOnce(&mut Disks)) -> Self {
        if let Kind::Service(disks) = &mut self.config.kind {
            change(disks);
        }
        self
    }
}

impl From<Sim<Tokio>> for Test {
    fn from(mut sim: Sim<Tokio>) -> Self {
        if sim.config.nodes.promote_first_role() {
            sim.kind.service.server = sim.kind.service.roles.remove(0);
        }
        (sim.kind.clients)(sim.config, sim.kind.service)
    }
}
