//! Shares the [`MembershipCore`] among a node's tasks, and performs its I/O.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::core::inputs::{Input, ProbingInput, Silence, WithAnswers};
use super::core::{Answers, Ask, Claimant, Effect, Exit, MembershipCore, Probe, Records};
use super::status::ask_status;
use crate::replica::connect_times::ConnectTimes;
use crate::replica::log_version::LogVersion;
use crate::replica::options::{Options, ms};
use eraft_base::types::{NodeId, StoreId};
use eraft_env::timers::Moment;
use eraft_env::{Env, spawn};
use eraft_proto::raft::{GroupIdentity, GroupRecord, Hello, Identities};
use eraft_raft::Membership;
use eraft_raft::bootstrap::Bootstrap;

/// Covers a leader's wait for its next heartbeat, and the handshake of its connection.
const CONNECT_MS: u64 = 250;

/// The time within which a running group reaches a member that has started to listen.
pub(crate) fn grace_period(options: &Options) -> Duration {
    ms(options.reconnect_backoff_ms.1.saturating_add(CONNECT_MS))
}

/// A node's view of its group.
pub(crate) struct MembershipState {
    core: Mutex<MembershipCore>,
    /// Notified when a discovery request arrives from a node that this node has not reached yet.
    pub peer_appeared: Notify,
    /// Notified when a claim has been checked.
    pub claim_checked: Notify,
    /// Notified when the members may have changed.
    pub changed: Notify,
    pub connect_times: ConnectTimes,
}

/// Defines methods that call the queries of the core with the same names. Arguments are evaluated before the core is locked.
macro_rules! delegate {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        pub fn $name(&self $(, $argument: $type)*) $(-> $result)? {
            MembershipCore::$name(&self.lock() $(, $argument)*)
        }
    )*};
}

impl MembershipState {
    pub fn new(core: MembershipCore) -> Self {
        Self {
            core: Mutex::new(core),
            peer_appeared: Notify::new(),
            claim_checked: Notify::new(),
            changed: Notify::new(),
            connect_times: ConnectTimes::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, MembershipCore> {
        // A panic leaves nothing half done here, so the core can still be used.
        self.core.lock()
    }

    /// Returns the core's decision on `input`, after performing its effects.
    pub fn step<I: Input>(&self, input: I) -> I::Decision {
        let mut core = self.lock();
        let node = core.id();
        let (decision, effects) = core.step(input);
        drop(core);
        for effect in effects {
            match effect {
                Effect::Warn(warning) => tracing::warn!(target: "eraft::node", %node, "{warning}"),
                Effect::ClaimChecked => self.claim_checked.notify_one(),
                Effect::PeerAppeared => self.peer_appeared.notify_one(),
                Effect::MembersChanged => self.changed.notify_waiters(),
            }
        }
        decision
    }

    /// Returns the core's decision on `input`, after sending the probes that it asks for.
    pub async fn decide<I: ProbingInput>(&self, input: I, around: &Env, options: &Options) -> I::Decision {
        let own = self.id();
        let within = ms(options.connect_timeout_ms);
        let mut answers = Answers::none(around.clock.now());
        loop {
            let probes = match self.step(WithAnswers(input, &answers)) {
                Ok(decision) => return decision,
                Err(Ask(probes)) => probes,
            };
            let ask = |probe: &Probe| ask_status(around, own, probe.node, probe.address, within);
            let statuses = join_all(probes.iter().map(ask)).await;
            answers.statuses.extend(probes.into_iter().zip(statuses));
            answers.now = around.clock.now();
        }
    }

    /// Checks in the background whether `peer` was recovered without this node. The driver notices a fence at its next event.
    pub fn check_silent_peer(
        self: &Arc<Self>,
        (peer, address): (NodeId, SocketAddr),
        around: &Env,
        options: &Options,
    ) {
        let (state, around, options) = (self.clone(), around.clone(), options.clone());
        spawn(async move {
            state.decide(Silence { peer, address }, &around, &options).await;
        });
    }

    /// Runs `query` on the bootstrap state. Returns `None` if discovery has finished.
    pub fn founding<T>(&self, query: impl FnOnce(&Bootstrap) -> T) -> Option<T> {
        self.lock().founding().map(query)
    }

    delegate! {
        fn id() -> NodeId;
        fn store_id() -> StoreId;
        fn run_id() -> u64;
        fn joins() -> bool;
        fn hello(to: NodeId) -> Hello;
        fn hello_to_member(to: NodeId) -> Hello;
        fn identities() -> Identities;
        fn stored_identities() -> Identities;
        fn record_with(identities: Identities) -> GroupRecord;
        fn fenced_by() -> Option<GroupIdentity>;

        fn is_initialized() -> bool;
        fn found() -> Membership;
        fn discovery_peers() -> Vec<NodeId>;
        fn discovery_address(node: NodeId) -> Option<SocketAddr>;
        fn claimants() -> BTreeMap<NodeId, Claimant>;

        fn members_if_sole_voter() -> Option<Membership>;
        fn store_of(node: NodeId) -> StoreId;
        fn has_records() -> bool;
        fn has_lost(node: NodeId) -> bool;
        fn has_left() -> bool;
        fn is_removed() -> bool;
        fn displaced(membership: &Membership, now: Moment) -> Vec<NodeId>;
        fn updated_records(membership: &Membership, now: Moment, is_silent: impl Fn(NodeId) -> bool) -> Option<Records>;
        fn exit() -> Option<Exit>;

        fn own_address() -> String;
        fn addresses() -> Vec<String>;
        fn was_told_of(node: NodeId) -> bool;
        fn address_of(node: NodeId) -> Option<String>;
        fn unlisted_address_of(node: NodeId) -> Option<SocketAddr>;
        fn way_to(node: NodeId, told: SocketAddr) -> SocketAddr;

        fn all_apply(log_version: LogVersion) -> bool;
        fn may_upgrade_to(log_version: LogVersion) -> bool;
        fn members_without(log_version: LogVersion) -> Vec<NodeId>;
        fn holds_upgrade() -> bool;
        fn hold() -> Option<LogVersion>;
        fn has_unstored_hold() -> bool;

        fn list_notice() -> Option<String>;
        fn notice(now: Moment) -> String;
    }
}
