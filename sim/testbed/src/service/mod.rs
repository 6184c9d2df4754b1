//! Services on unmodified tokio. Each node and each client is a host of the simulated kernel, with its own runtime.

mod client;
mod engine;
mod inspection;
mod lines;
mod node;
mod pcap;
mod processes;
#[cfg(feature = "programs")]
pub(crate) mod programs;
mod properties;
mod reports;
mod runner;
mod runtime;
mod shared;
mod statements;
mod warnings;
mod wire;

use std::any::Any;
use std::collections::BTreeSet;
use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

pub use client::{Call, Client, Rejected};
pub use node::Node;
pub(crate) use shared::{assertion_held, running};

use crate::config::Config;
use crate::plan::Plan;
use crate::script::{Body, Script};
use crate::system::Test;
use crate::workloads::NoOperations;
use crate::{DiskModel, NodeId, Sim, Sizes, Workload};

/// The error of a server or a client. `?` converts any error into it, including an `anyhow::Error`.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The main function of a host.
type Program<Argument> =
    Arc<dyn Fn(Argument) -> Pin<Box<dyn Future<Output = Result<(), Error>>>> + Send + Sync>;

/// The clients of a test, with their workload erased.
type WithClients = Box<dyn FnOnce(Config, Programs) -> Test>;

/// The kind of [`Sim`] that runs services on tokio.
pub struct Tokio {
    programs: Programs,
    clients: WithClients,
}

struct Programs {
    server: Program<Node>,
    /// The main function of each role in [`Config::roles`].
    roles: Vec<Program<Node>>,
    setup: Option<Program<()>>,
    /// A [`Body`] for the workload of the clients.
    script: Option<Box<dyn Any + Send + Sync>>,
    disk_model: DiskModel,
    /// Whether the main function of each node runs in a process of its own.
    is_isolated: bool,
    /// What a test of external programs adds.
    external: Option<External>,
}

#[derive(Clone, Default)]
struct External {
    mounts: Vec<PathBuf>,
    /// The directories of the programs that the test names.
    #[cfg_attr(not(feature = "programs"), expect(dead_code))]
    directories: BTreeSet<String>,
    /// The real files from which the test was read.
    inputs: Vec<PathBuf>,
    /// A role, a label, and the text in a program's output that gives its node this label.
    labels: Vec<[String; 3]>,
    fails_on_warnings: bool,
    /// One for each of [`Config::commands`].
    launchers: Vec<runner::Launcher>,
    awaits_setup_complete: bool,
    /// For each role, the function that turns a shell command into a launcher, and adds its mounts.
    shells: Vec<(String, Shell)>,
}

type Shell = Arc<dyn Fn(&str, &mut External) -> runner::Launcher + Send + Sync>;

impl Programs {
    fn main_of(&self, config: &Config, plan: &Plan, node: NodeId) -> Program<Node> {
        let role = config.roles.iter().position(|(role, _)| plan.roles.get(&node) == Some(role));
        role.map_or(&self.server, |role| &self.roles[role]).clone()
    }
}

fn program<Argument, F>(main: impl Fn(Argument) -> F + Send + Sync + 'static) -> Program<Argument>
where
    F: Future<Output = Result<(), Error>> + 'static,
{
    Arc::new(move |argument| Box::pin(main(argument)))
}

fn with_clients<W: Workload>(client: Program<Client<W>>) -> WithClients {
    Box::new(|config, programs| {
        Test::new::<W>(config, move |config, case, observer| {
            engine::run(config, case, &programs, &client, observer)
        })
    })
}

impl Sim<()> {
    /// Starts the description of a test of a service that uses tokio, or threads and `std`, for its I/O.
    pub fn tokio(name: &str) -> Sim<Tokio> {
        let mut config = Config::new(name, |_, _| true);
        (config.sizes, config.clients, config.has_kernel) = (Vec::new(), 0, true);
        let clients = with_clients::<NoOperations>(program(|_| async { Ok(()) }));
        Sim {
            config,
            kind: Tokio {
                programs: Programs {
                    server: program(|_| async { Ok(()) }),
                    roles: Vec::new(),
                    setup: None,
                    script: None,
                    disk_model: DiskModel::Linux,
                    is_isolated: false,
                    external: None,
                },
                clients,
            },
        }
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
        self.config.set_sizes(sizes);
        self.kind.programs.server = program(server);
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
        self.config.add_role(name, sizes);
        self.kind.programs.roles.push(program(main));
        self
    }

    /// Begins each run with a script. Add `.faults([]).operations(0)` to run only the script.
    ///
    /// `W` is the workload of the [clients](Self::clients). Without clients, write `|script: &mut Script| …`.
    pub fn script<W: Workload>(mut self, body: impl Fn(&mut Script<'_, W>) + Send + Sync + 'static) -> Self {
        let body: Body<W> = Arc::new(body);
        self.config.has_script = true;
        self.kind.programs.script = Some(Box::new(body));
        self
    }

    /// Runs each node in a process of its own, so that it shares no statics with other nodes, and a restart resets them. The
    /// node can then initialize loggers, metrics and thread pools as it does in production.
    ///
    /// System calls become several times as slow, and the machine must allow `ptrace`. The clients and the
    /// [`setup`](Self::setup) function still share one process, whose statics the nodes do not see.
    pub fn process_per_node(mut self) -> Self {
        self.kind.programs.is_isolated = true;
        self
    }

    /// Sets the guarantees of the nodes' file systems at a power loss. The default is [`DiskModel::Linux`].
    pub fn disk_model(mut self, model: DiskModel) -> Self {
        self.kind.programs.disk_model = model;
        self
    }

    /// Sets the size of the unit that a disk writes atomically: a power of two from 1 to 4,096 bytes. The default is 512.
    pub fn sector_size(mut self, bytes: usize) -> Self {
        self.config.sector_bytes = Some(bytes);
        self
    }

    /// Sets the size of each disk, beyond which writes fail with `ENOSPC`. The default is 2 GiB. A disk is kept in memory.
    pub fn disk_size(mut self, bytes: usize) -> Self {
        self.config.disk_bytes = Some(bytes);
        self
    }

    /// Runs a function before the nodes start, on a host that never fails.
    ///
    /// All hosts share the statics of the test binary. Use this to fill them, for example with certificates, and to start a
    /// library's global background thread, which would otherwise be lost with the first node that happens to start it.
    pub fn setup<F>(mut self, setup: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), Error>> + 'static,
    {
        self.kind.programs.setup = Some(program(move |()| setup()));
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
        self.kind.clients = with_clients(program(client));
        self
    }
}

impl Sim<Tokio> {
    /// Makes the first role that of the members, unless there are members.
    fn promote_first_role(&mut self) {
        if self.config.sizes.is_empty() && !self.config.roles.is_empty() {
            let (role, sizes) = self.config.roles.remove(0);
            (self.config.member_role, self.config.sizes) = (Some(role), sizes);
            self.kind.programs.server = self.kind.programs.roles.remove(0);
        }
    }
}

impl From<Sim<Tokio>> for Test {
    fn from(mut sim: Sim<Tokio>) -> Self {
        sim.promote_first_role();
        (sim.kind.clients)(sim.config, sim.kind.programs)
    }
}
