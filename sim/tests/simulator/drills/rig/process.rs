//! Starts and stops the process of a real node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_env::{BoxFuture, Env};
use eraft_machine::ctrler::{CtrlerLimits, CtrlerMachine};
use eraft_machine::kv::{KvLimits, KvMachine};
use eraft_node::observe::{Both, NoObserver, Observer};
use eraft_node::replica::Handle;
use eraft_node::service::node::{Asked, Node, NodeOptions, serve_with};
use eraft_node::service::shardkv::{self, GroupOptions, MigrationOptions};
use eraft_storage::Volume;
use futures_util::FutureExt as _;
use futures_util::future::Shared;
use tokio::sync::{Notify, oneshot};

use super::{Disk, Machine, Recorder};
use crate::drills::Checked;

/// The replica of a key-value node, or `None` for other nodes.
type Replica = Option<Handle<KvMachine>>;

/// The main function of a process.
#[derive(Clone)]
pub enum Program {
    Kv(KvLimits),
    Ctrler(CtrlerLimits),
    Shard {
        ctrlers: BTreeMap<NodeId, SocketAddr>,
        migration: MigrationOptions,
    },
    /// A drill's own function, such as the node of an earlier release.
    Custom(fn(Parts) -> BoxFuture<Checked>),
}

/// The arguments of a [`Program`].
pub struct Parts {
    pub options: NodeOptions,
    pub asked: Asked,
    pub volume: Arc<dyn Volume>,
    pub surroundings: Env,
    pub observer: Arc<dyn Observer>,
    /// The program calls this once the node has opened its data directory.
    pub on_ready: Box<dyn FnOnce(Replica) + Send>,
    pub shutdown: BoxFuture<()>,
}

impl Program {
    async fn run(self, parts: Parts) -> Checked {
        let Parts { options, asked, volume, surroundings, observer, on_ready, shutdown } = parts;
        let mutants = options.raft.mutants;
        let served = match self {
            Self::Kv(limits) => {
                let machine = KvMachine::new(limits, mutants).expect("the limits are valid");
                let (ctrlers, ready) = (None, None);
                let node = Node { machine, options, asked, volume, surroundings, observer, ctrlers, ready };
                let opened = |handle| {
                    on_ready(Some(handle));
                    None
                };
                serve_with(node, opened, shutdown).await
            }
            Self::Ctrler(limits) => {
                let machine = CtrlerMachine::new(limits, mutants);
                let (ctrlers, ready) = (None, None);
                let node = Node { machine, options, asked, volume, surroundings, observer, ctrlers, ready };
                let opened = |_| {
                    on_ready(None);
                    None
                };
                serve_with(node, opened, shutdown).await
            }
            Self::Shard { ctrlers, migration } => {
                let defaults = GroupOptions::new(options.identity.clone(), ctrlers);
                let options = GroupOptions { node: options, migration, ..defaults };
                let (ready, opened) = oneshot::channel();
                eraft_env::spawn(async move { opened.await.map(|_| on_ready(None)) });
                shardkv::serve_at(asked, options, volume, surroundings, observer, Some(ready), shutdown).await
            }
            Self::Custom(main) => {
                return main(Parts { options, asked, volume, surroundings, observer, on_ready, shutdown })
                    .await;
            }
        };
        served.map_err(|error| error.to_string())
    }
}

/// Everything that a process starts with. A drill changes the fields that it needs after [`Self::new`].
pub struct Launch {
    program: Program,
    options: NodeOptions,
    disk: Disk,
    env: Env,
    /// The flags that only the command line sets, such as `--join`.
    pub asked: Asked,
    /// The recorder's threshold for slow requests. If it is set, the node also measures durations.
    pub slow_after: Option<Duration>,
    /// An observer in addition to the recorder.
    pub observer: Arc<dyn Observer>,
    /// Runs on the node's machine once a key-value node has opened its data directory.
    pub on_replica: Box<dyn FnOnce(Handle<KvMachine>) + Send>,
}

impl Launch {
    pub fn new(program: Program, options: NodeOptions, disk: &Disk, env: Env) -> Self {
        Self {
            program,
            options,
            disk: disk.clone(),
            env,
            asked: Asked::default(),
            slow_after: None,
            observer: Arc::new(NoObserver),
            on_replica: Box::new(drop),
        }
    }

    /// Starts the process on a machine that has none, and does not wait for it.
    pub fn spawn(self, machine: Machine) -> Process {
        let Self { program, options, disk, env, asked, slow_after, observer, on_replica } = self;
        let recorder = Arc::new(Recorder::new(env.clock.clone(), slow_after));
        let observer: Arc<dyn Observer> = Arc::new(Both(recorder.clone(), observer));
        let (opened, ready) = oneshot::channel();
        let on_ready = move |replica: Replica| {
            if let Some(handle) = &replica {
                on_replica(handle.clone());
            }
            let _ = opened.send(replica);
        };
        let stop = Arc::<Notify>::default();
        let signal = stop.clone();
        let parts = Parts {
            options,
            asked,
            volume: Arc::new(disk),
            surroundings: env,
            observer: observer.clone(),
            on_ready: Box::new(on_ready),
            shutdown: Box::pin(async move { signal.notified().await }),
        };
        let main = machine.run(Box::pin(program.run(parts)));
        let exit = main.map(|result| result.unwrap_or_else(|_| Err("the process was killed".to_owned())));
        Process { machine, recorder, observer, ready: ready.shared(), exit: exit.boxed().shared(), stop }
    }

    /// Kills the machine's process, starts this one, and waits until it is ready. Returns its error if it exits first.
    pub async fn start(self, machine: Machine) -> Checked<Process> {
        machine.kill().await;
        let process = self.spawn(machine);
        if process.ready.clone().await.is_err() {
            let error = process.exited().await.err().unwrap_or_default();
            return Err(format!("the node refuses to start: {error}"));
        }
        Ok(process)
    }
}

/// One run of a node. A process that exits is not restarted, and dropping this value does not end it.
pub struct Process {
    pub machine: Machine,
    pub recorder: Arc<Recorder>,
    /// The node's observer: the recorder together with [`Launch::observer`].
    pub observer: Arc<dyn Observer>,
    ready: Shared<oneshot::Receiver<Replica>>,
    exit: Shared<BoxFuture<Checked>>,
    stop: Arc<Notify>,
}

impl Process {
    /// The replica of a key-value node that [`Launch::start`] has started.
    pub fn replica(&self) -> Option<&Handle<KvMachine>> {
        self.ready.peek()?.as_ref().ok()?.as_ref()
    }

    /// Asks the node to shut down gracefully.
    pub fn stop(&self) {
        self.stop.notify_one();
    }

    /// Waits for the result of the process.
    pub fn exited(&self) -> impl Future<Output = Checked> + Send + use<> {
        self.exit.clone()
    }

    /// The result of the process, if it has exited.
    pub fn exit(&self) -> Option<Checked> {
        self.exited().now_or_never()
    }
}
