//! The async runtime around the Raft core: the event loop, timers, peer streams and stores.
//!
//! A [`Replica`] is one member of a Raft group with its state machine. The same code runs on tokio with LevelDB and in
//! the simulator; [`Volume`](eraft_storage::Volume) and [`Env`] hide the differences.

mod condition;
mod connect_times;
mod context;
mod driver;
pub(crate) mod entry_trace;
mod error_codes;
mod event;
mod handle;
mod identity;
#[cfg(not(madsim))]
pub mod inspect;
mod joining;
mod leadership;
mod log_version;
mod machine;
pub mod members;
mod membership;
pub(crate) mod migrate;
mod node_list;
mod options;
mod outcome;
mod peers;
pub(crate) mod recover;
mod round_trips;
#[cfg(not(madsim))]
pub mod salvage;
mod service;
mod setup;
mod snapshots;
mod space;
mod standby;
mod stores;
mod unconfirmed;

use std::collections::BTreeMap;
use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use condition::Condition;
use context::Context;
use driver::{Driver, Opened, Shared};
use eraft_base::types::StoreId;
use eraft_machine::StateMachine;
use eraft_proto::raft::GroupRecord;
use eraft_raft::Membership;
use eraft_raft::bootstrap::Bootstrap;
use eraft_storage::StorageError;
use event::Event;
use joining::JoiningNode;
use membership::core::{MembershipCore, inputs};
use membership::membership_state::{MembershipState, grace_period};
use round_trips::RoundTrips;
pub use space::{log_footprint, margin as disk_margin};

// Re-exports under older paths, for users of the crate.
pub(crate) use condition::TxnMonitor;
pub use condition::{Full, PeerTraffic};
pub use eraft_env::{Env, frames, link, names, timers};
pub use eraft_proto::FORMAT_VERSION;
pub use eraft_raft::wire;
pub(crate) use event::Recipient;
pub use handle::Handle;
pub use identity::{Identity, RECOVERED, Service, cluster_name};
pub use leadership::Leadership;
pub use log_version::LogVersion;
pub(crate) use log_version::UPGRADE_PATH;
pub(crate) use machine::{AnyAnswer, AnyMachine, AnyQuery, AnyReply, DynMachine, Typed};
pub(crate) use membership::fencing::file as group_file;
pub use node_list::NodeList;
pub use options::{Options, Tuning};
pub(crate) use outcome::FinishError;
pub use outcome::{Decision, Denial, ReplicaError, TransferError};
pub use service::RaftService;
pub use setup::Setup;
#[cfg(not(madsim))]
pub(crate) use space::is_low;
pub(crate) use space::{Density, SpareSpace};
pub(crate) use stores::log_store::LOG_STORE;
pub use stores::state::APPLIED_KEY;
pub use stores::state::StateCopy;

/// A replica that is open and ready to run.
pub struct Replica<M = AnyMachine> {
    shared: Shared,
    start: Start,
    handle: Handle<M>,
}

/// The state in which a replica starts to run.
enum Start {
    /// The replica is a member of its group.
    Member { setup: Setup, opened: Opened, inbox: mpsc::Receiver<Event> },
    /// The data directory is empty, so the replica first looks for its group.
    Joining(JoiningNode),
}

impl<M: StateMachine> Replica<M> {
    /// Opens the stores in `setup.volume`, repairs what a crash may have left, and prepares to run.
    ///
    /// An empty volume is assumed to belong to a new group of all `setup.identity.nodes`. This is unsafe if it replaces
    /// a member's lost volume: the replica may vote twice in a term, and a majority may form that lacks acknowledged
    /// entries. [`Replica::open_or_found`] detects this case.
    pub async fn open(setup: Setup<M>) -> Result<Self, ReplicaError> {
        let members = Membership::of(setup.identity.nodes.keys().copied());
        let opened = driver::open(&*setup.volume, setup.config.clone(), &members).await?;
        Self::member(setup.erased(), StoreId(0), opened, false).await
    }

    /// Like [`Replica::open`], for a volume with the ID `store`. If the volume is empty, the running replica first asks
    /// all nodes of `setup.identity` which group they belong to. They bootstrap a new group only if none of them
    /// belongs to one.
    pub async fn open_or_found(setup: Setup<M>, store: StoreId) -> Result<Self, ReplicaError> {
        Self::open_newcomer(setup.erased(), store, false).await
    }
}

impl<M> Replica<M> {
    /// Like [`Replica::open_or_found`]. A node that `joins` is being added by an operator, and never bootstraps a group. It uses
    /// `setup.identity.nodes` only for discovery, after which the group's records take precedence.
    pub(crate) async fn open_newcomer(
        mut setup: Setup,
        store: StoreId,
        joins: bool,
    ) -> Result<Self, ReplicaError> {
        let members = Membership::of(setup.identity.nodes.keys().copied());
        let mut opened = driver::open(&*setup.volume, setup.config.clone(), &members).await?;
        if !opened.is_blank() {
            if joins {
                let own = setup.identity.id;
                setup.identity.nodes.retain(|node, _| *node == own);
            }
            return Self::member(setup, store, opened, joins).await;
        }
        opened.raft.set_store(store);
        let (id, nodes) = (setup.identity.id, &setup.identity.nodes);
        let list = nodes.iter().map(|(node, address)| (*node, names::written(*address))).collect();
        let founding = Bootstrap::new(id, store, list, setup.config.mutants);
        // Of the record in a blank directory only the hold counts. The node replaces the rest when it becomes a member.
        let held_version = match group_file::read(&*setup.volume).await {
            Err(StorageError::Corrupt { .. }) => 0,
            record => record?.held_version,
        };
        let core = MembershipCore::uninitialized(setup.identity.clone(), store, founding, joins)
            .restored(GroupRecord { held_version, ..GroupRecord::default() });
        Ok(Self::new(setup, core, |setup, membership_state, inbox| {
            Start::Joining(JoiningNode { setup, opened, membership_state, inbox, silence: BTreeMap::new() })
        }))
    }

    async fn member(
        mut setup: Setup,
        store: StoreId,
        mut opened: Opened,
        joins: bool,
    ) -> Result<Self, ReplicaError> {
        opened.raft.set_store(store);
        let record = group_file::read(&*setup.volume).await?;
        let core =
            MembershipCore::member(setup.identity.clone(), store, &opened.raft, joins).restored(record);
        add_unlisted_members(&mut setup.identity, &opened);
        Ok(Self::new(setup, core, |setup, _, inbox| Start::Member { setup, opened, inbox }))
    }

    fn new(
        setup: Setup,
        core: MembershipCore,
        start: impl FnOnce(Setup, Arc<MembershipState>, mpsc::Receiver<Event>) -> Start,
    ) -> Self {
        let run = setup.surroundings.draws.own_site("run", setup.identity.id.0).next().between(1, u64::MAX);
        let core = core.with_run_id(run).supporting(LogVersion::supported_by(&setup.surroundings));
        let membership_state = Arc::new(MembershipState::new(core));
        let (events, inbox) = mpsc::channel(setup.options.inbox_capacity);
        let context = Arc::new(Context {
            identity: setup.identity.clone(),
            membership_state: membership_state.clone(),
            options: setup.options.clone(),
            surroundings: setup.surroundings.clone(),
            volume: setup.volume.clone(),
            mutants: setup.config.mutants,
            travelled: Arc::default(),
            condition: Arc::new(Condition::new(RoundTrips::new(setup.identity.id, &setup.observer))),
        });
        let shared = Shared {
            events: events.downgrade(),
            membership_state: membership_state.clone(),
            travelled: context.travelled.clone(),
            condition: context.condition.clone(),
            applied: Arc::default(),
            leadership: Arc::default(),
        };
        let handle = Handle {
            events,
            context,
            applied: shared.applied.clone(),
            leadership: shared.leadership.clone(),
            machine: PhantomData,
        };
        Self { shared, start: start(setup, membership_state, inbox), handle }
    }

    /// Returns a handle for other tasks. The replica stops when the last handle is dropped.
    pub fn handle(&self) -> Handle<M> {
        self.handle.clone()
    }

    /// Returns the time for which the node must listen before it runs, so that a group whose data it has lost can claim it. A node
    /// that needs other members to lead hears from those first anyway.
    pub(crate) fn grace_period(&self) -> Option<Duration> {
        let context = &self.handle.context;
        let leads_alone = match self.start {
            Start::Joining(_) => context.identity.nodes.len() == 1,
            Start::Member { .. } => context.membership_state.members_if_sole_voter().is_some(),
        };
        leads_alone.then(|| grace_period(&context.options))
    }

    /// Runs until `shutdown` resolves or something fails.
    pub async fn run(self, shutdown: impl Future<Output = ()>) -> Result<(), ReplicaError> {
        let Self { shared, start, handle } = self;
        let context = handle.context.clone();
        drop(handle);
        let mut shutdown = std::pin::pin!(shutdown);
        let (setup, opened, inbox) = match start {
            Start::Member { setup, opened, inbox } => {
                // The group may have been recovered while this node was down. The answers come before an election does.
                let peers = setup.identity.nodes.iter().map(|(node, address)| (*node, *address));
                let membership_state = &shared.membership_state;
                for peer in peers.filter(|(node, _)| {
                    *node != membership_state.id() && membership_state.store_of(*node) != StoreId(0)
                }) {
                    membership_state.check_silent_peer(peer, &setup.surroundings, &setup.options);
                }
                let last = opened.raft.log().last().index;
                if let Some(exit) = context.decide(inputs::Start { last }).await {
                    return Err(ReplicaError::Inconsistent(exit.to_string()));
                }
                (setup, opened, inbox)
            }
            Start::Joining(mut node) => {
                if !node.enter(shutdown.as_mut()).await? {
                    return Ok(());
                }
                add_unlisted_members(&mut node.setup.identity, &node.opened);
                (node.setup, node.opened, node.inbox)
            }
        };
        Driver::new(setup, shared, inbox, opened).run(shutdown).await
    }
}

/// Adds the members that this node's configuration does not list, with their recorded addresses.
fn add_unlisted_members(identity: &mut Identity, opened: &Opened) {
    for (node, record) in &opened.raft.membership().records {
        if let Some(address) = names::one_dialable(&record.address) {
            identity.nodes.entry(*node).or_insert(address);
        }
    }
}
