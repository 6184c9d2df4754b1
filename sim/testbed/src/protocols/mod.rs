//! Sans-IO protocols: nodes that only react to inputs and return their outputs.

mod assertions;
mod disk;
mod engine;
mod network;

use std::any::Any;
use std::cell::RefCell;
use std::fmt::Debug;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

pub use disk::Disk;

use crate::description::config::{Config, Kind, Network, ProtocolSettings};
use crate::description::nodes::Sizes;
use crate::description::sim::Sim;
use crate::description::workload::Workload;
use crate::execution::script::{Body, Script};
use crate::execution::test::Test;
use crate::plan::{NodeId, Plan, RequestId};
use crate::recording::observer::Observer;
use crate::rng::Rng;

const STACK_BYTES: usize = 16 << 20;

/// The request type of a protocol's workload.
pub type Op<P> = <<P as Protocol>::Workload as Workload>::Op;
/// The result type of a protocol's workload.
pub type Ret<P> = <<P as Protocol>::Workload as Workload>::Ret;

/// One node of a protocol.
///
/// The testbed calls [`drain`](Self::drain) after every other method. Within these methods, `Instant::now` and
/// `SystemTime::now` read the node's simulated clock, and `HashMap` and `thread_rng` are seeded from the run.
pub trait Protocol: Sized + 'static {
    /// A message between nodes.
    type Message: Clone + Debug;
    /// The client operations.
    type Workload: Workload;

    /// Starts a node, also after a crash. Only the node's [`Disk`] survives a crash.
    fn start(node: Start<'_>) -> Self;

    /// Called every [`Sim::tick`] of the node's clock.
    fn tick(&mut self);

    /// Handles a message.
    fn receive(&mut self, from: NodeId, message: Self::Message);

    /// Handles a client request. Answer it, now or later, with [`Out::answer`] or [`Out::reject`].
    fn request(&mut self, id: RequestId, op: Op<Self>);

    /// Hands over the node's outputs.
    fn drain(&mut self, out: &mut Out<'_, Self>);

    /// With [`Network::Streams`], reports that the connection to `peer` was lost and is open again.
    fn reconnected(&mut self, _peer: NodeId) {}

    /// Performs one of the [`Sim::actions`]. `subject` is a random node, such as the one to add or remove.
    fn action(&mut self, _name: &str, _subject: NodeId) {}

    /// Describes a message for the digest and the timeline. The first word is its kind, which selects its color and filter.
    fn describe(message: &Self::Message) -> String {
        format!("{message:?}")
    }
}

/// The environment of a node that is starting.
#[non_exhaustive]
pub struct Start<'a> {
    /// The node's ID.
    pub id: NodeId,
    /// The initial members of the cluster. A spare node is not among them.
    pub members: &'a [NodeId],
    /// The number of times that the node has been started before.
    pub restarts: u64,
    config: &'a Config,
    plan: &'a Plan,
    device: &'a Rc<disk::Device>,
    observer: RefCell<&'a mut Observer>,
}

impl Start<'_> {
    /// The initial members other than this node.
    pub fn peers(&self) -> Vec<NodeId> {
        self.members.iter().copied().filter(|member| *member != self.id).collect()
    }

    /// The name of the test, with which one protocol can run in several variants.
    pub fn test_name(&self) -> &str {
        &self.config.name
    }

    /// The node's [role](Sim::role), if it has one.
    pub fn role(&self) -> Option<&str> {
        self.plan.roles.get(&self.id).map(String::as_str)
    }

    /// The nodes with a role.
    pub fn with_role(&self, role: &str) -> Vec<NodeId> {
        self.plan.with_role(role)
    }

    /// Returns a new generator. It depends on the seed, and differs for each node and each call.
    pub fn rng(&self) -> Rng {
        self.observer.borrow_mut().generator(self.id)
    }

    /// Opens the node's log of records of type `R`. A node can have logs of several types, which are synced independently.
    pub fn disk<R: Clone + 'static>(&self) -> Disk<R> {
        self.device.open()
    }

    /// Returns one of `values`, chosen for the whole run. Shrinking prefers the first value, so list the simplest one first.
    #[track_caller]
    pub fn setting<T: Debug>(&self, name: &str, values: impl IntoIterator<Item = T>) -> T {
        self.observer.borrow_mut().setting(name, values)
    }
}

enum Output<P: Protocol> {
    Send(NodeId, P::Message),
    Answer(RequestId, Ret<P>),
    Reject(RequestId),
}

/// Collects the outputs of a node.
pub struct Out<'a, P: Protocol> {
    node: NodeId,
    outputs: &'a mut Vec<Output<P>>,
    observer: &'a mut Observer,
    device: &'a disk::Device,
    wants_state: bool,
}

impl<P: Protocol> Out<'_, P> {
    fn push(&mut self, output: Output<P>) {
        // The node has lost power during a sync, so the code after that sync has no effect.
        if !self.device.has_failed() {
            self.outputs.push(output);
        }
    }

    /// Sends a message. A message to an ID that is not a node fails the run.
    pub fn send(&mut self, to: NodeId, message: P::Message) {
        self.push(Output::Send(to, message));
    }

    /// Answers a request. The call is ignored unless this node has received the request since it started, so every replica
    /// may call it when it applies an entry.
    pub fn answer(&mut self, id: RequestId, result: Ret<P>) {
        self.push(Output::Answer(id, result));
    }

    /// Rejects a request, which promises that this attempt never takes effect.
    pub fn reject(&mut self, id: RequestId) {
        self.push(Output::Reject(id));
    }

    /// Reports an entry of the replicated log. The run fails if any node ever reports a different entry for that index.
    /// Entries are compared by their `Debug` text.
    pub fn decided(&mut self, index: u64, entry: impl Debug) {
        if !self.device.has_failed() {
            self.observer.decided(self.node, index, format!("{entry:?}"));
        }
    }

    /// Reports, for [`durable_on_majority`](crate::oracles::durable_on_majority), that the node's durable log from the index
    /// `first` on is now exactly `entries`. They must have the same `Debug` text as those of [`decided`](Self::decided).
    ///
    /// Call it after each sync, before the node acknowledges the entries, and with the recovered log after each start.
    pub fn stored<E: Debug>(&mut self, first: u64, entries: impl IntoIterator<Item = E>) {
        if self.observer.wants_stored() && !self.device.has_failed() {
            self.observer.stored(self.node, first, entries.into_iter().map(|it| format!("{it:?}")).collect());
        }
    }

    /// Reports that the node has a durable snapshot of all entries up to the index `last`.
    pub fn stored_snapshot(&mut self, last: u64) {
        if !self.device.has_failed() {
            self.observer.stored_snapshot(self.node, last);
        }
    }

    /// Reports the node's role. Some faults target the node whose label is [`Sim::leader_label`].
    pub fn label(&mut self, label: &str) {
        self.observer.label(self.node, label);
    }

    /// Shows a field of the node's state in the timeline. The first field is also written on the node's band. A guided
    /// search notes whether the value differs from the leader's. Other runs do not format it.
    pub fn show(&mut self, field: &str, value: impl Debug) {
        if self.observer.wants_fields() {
            self.observer.show(self.node, field, &format!("{value:?}"));
        }
    }

    /// Reports the state that [`converges_within`](crate::oracles::converges_within) compares by its `Debug` text. A node
    /// that reports none is left out.
    pub fn state(&mut self, state: impl Debug) {
        if self.wants_state {
            self.observer.state(self.node, format!("{state:?}"));
        }
    }
}

type Invariant<P> = Box<dyn Fn(&[(NodeId, &P)]) -> Result<(), String> + Send + Sync>;

/// The kind of [`Sim`] that runs a [`Protocol`].
pub struct SansIo<P> {
    invariants: Vec<(String, Invariant<P>)>,
    /// A [`Body`] for the workload of `P`.
    script: Option<Box<dyn Any + Send + Sync>>,
}

impl<W: Workload> Script<'_, W> {
    /// The state of a sans-IO node of the type `P`, unless it is down.
    pub fn node<P: Protocol>(&self, node: NodeId) -> Option<&P> {
        self.world.process(node)?.downcast_ref()
    }
}

impl Sim<()> {
    /// Starts the description of a test of the protocol `P`.
    pub fn protocol<P: Protocol>(name: &str) -> Sim<SansIo<P>> {
        let settings = ProtocolSettings { network: Network::Datagrams, tick: Duration::from_millis(10) };
        let mut config = Config::new(name, Kind::Protocol(settings));
        (config.nodes.sizes, config.clients) = (vec![3, 5], 3);
        Sim { config, kind: SansIo { invariants: Vec::new(), script: None } }
    }
}

impl<P: Protocol> Sim<SansIo<P>> {
    /// Sets the possible numbers of members. The default is 3 or 5.
    pub fn nodes(mut self, sizes: impl Sizes) -> Self {
        self.config.nodes.set_sizes(sizes);
        self
    }

    /// Adds nodes that are not members, such as a coordinator. They also run `P`, which can ask for [`Start::role`].
    pub fn role(mut self, name: &str, sizes: impl Sizes) -> Self {
        self.config.nodes.add_role(name, sizes);
        self
    }

    /// Begins each run with a script. Add `.faults([]).operations(0)` to run only the script.
    pub fn script(mut self, body: impl Fn(&mut Script<'_, P::Workload>) + Send + Sync + 'static) -> Self {
        let body: Body<P::Workload> = Arc::new(body);
        self.config.has_script = true;
        self.kind.script = Some(Box::new(body));
        self
    }

    /// Declares the guarantees of the network. The default is [`Network::Datagrams`].
    pub fn network(mut self, network: Network) -> Self {
        if let Kind::Protocol(settings) = &mut self.config.kind {
            settings.network = network;
        }
        self
    }

    /// Sets the interval of [`Protocol::tick`]. The default is 10 ms.
    pub fn tick(mut self, interval: Duration) -> Self {
        if let Kind::Protocol(settings) = &mut self.config.kind {
            settings.tick = interval;
        }
        self
    }

    /// Adds an invariant over the running nodes, which is checked after every input. An error fails the run.
    pub fn invariant(
        mut self,
        name: &str,
        check: impl Fn(&[(NodeId, &P)]) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.kind.invariants.push((name.to_owned(), Box::new(check)));
        self
    }
}

impl<P: Protocol> From<Sim<SansIo<P>>> for Test {
    fn from(sim: Sim<SansIo<P>>) -> Self {
        let SansIo { invariants, script } = sim.kind;
        Test::new::<P::Workload>(sim.config, move |job, observer| {
            let Kind::Protocol(settings) = job.config.kind else {
                return Err("the test has no protocol".to_owned());
            };
            let script = script.as_ref().and_then(|script| script.downcast_ref());
            // A new thread has new thread-local state, such as the keys of `HashMap`, which it takes from the seed.
            std::thread::scope(|scope| {
                let run = || engine::run(job.config, settings, job.first, &invariants, script, observer);
                let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, run);
                thread
                    .map_err(|error| error.to_string())?
                    .join()
                    .map_err(|_| "the event loop panicked".to_owned())
            })
        })
    }
}
