//! The identity of a client's cluster, and the latest addresses of the group through which the client enters it.
//!
//! Addresses get mistyped and reused, and clusters often share a name, so only the random cluster ID identifies a cluster. A
//! client pins the ID of the first node that serves it. A node reports no ID before its group has had a leader.
//! Every later hello requires the pinned ID. A stream that was opened earlier, or whose node had no ID yet, carries the node's ID
//! in each reply, and is closed if the ID is wrong. Each request also names the pinned ID, so another cluster executes nothing
//! that arrives on such a stream.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::Epochs;
use crate::host::Host;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::GroupId;
use eraft_env::names::one_dialable;
use eraft_proto::fencing::cluster_mismatch;
use eraft_proto::kv as pb;
use eraft_proto::kv::{RefusedReason, reply};

/// The state that all connections of a client share.
#[derive(Default)]
pub(crate) struct Cluster {
    /// The pinned ID, or 0 before the first contact.
    id: AtomicU64,
    /// Whether the client does the work of a node, whose group alone decides which cluster it belongs to.
    is_assigned: AtomicBool,
    members: Mutex<Members>,
    /// Notified when the leader has reported the members.
    pub members_heard: Notify,
    pub epochs: Arc<Epochs>,
    /// The nodes through which the client has found the cluster.
    pub endpoints: OnceLock<Vec<SocketAddr>>,
    mutants: Mutants,
    /// The node that a forwarding client runs in. Its knowledge takes precedence.
    pub host: Option<Arc<dyn Host>>,
}

/// The members of the only group, or the controllers, as the client last heard of them.
#[derive(Clone, Debug, Default)]
pub struct Members {
    /// The advertised addresses.
    pub addresses: Vec<String>,
    /// Whether the leader is reached at an address that the client was not configured with.
    pub has_moved: bool,
}

impl Cluster {
    pub fn new(host: Option<Arc<dyn Host>>, mutants: Mutants) -> Self {
        Self {
            epochs: host.as_ref().map(|host| host.epochs()).unwrap_or_default(),
            host,
            mutants,
            ..Self::default()
        }
    }

    /// Whether the client works for a node whose group has not registered yet, so that any cluster may answer it.
    pub fn is_unregistered(&self) -> bool {
        self.is_assigned.load(Ordering::Relaxed) && self.id() == 0
    }

    /// The ID that nodes must have, or 0 if it is not known yet.
    pub fn id(&self) -> u64 {
        mutate!(Mutants::of_process(), (), ClientTrustsNamedNodes => return 0);
        mutate!(self.mutants, (), GatewayClusterUnchecked if self.host.is_some() => return 0);
        let of_host = self.host.as_ref().map(|host| host.cluster()).filter(|id| *id != 0);
        of_host.unwrap_or_else(|| self.id.load(Ordering::Relaxed))
    }

    /// Returns the identities for a request to a shard `group`, or to the group in the client's options.
    pub fn route(&self, group: Option<GroupId>) -> pb::Route {
        let (sender_group, sender) = group.and(self.host.as_ref()).and_then(|host| host.group()).unzip();
        let receiver = group.map(|group| self.epochs.of(group)).unwrap_or_default();
        pb::Route {
            cluster: self.id(),
            receiver: receiver.identity,
            receiver_has_left: receiver.released,
            sender,
            sender_group: sender_group.unwrap_or_default().0,
            controllers: match self.host.as_ref().filter(|_| sender_group == Some(GroupId(0))) {
                // A controller follows no controllers, but knows its own group.
                Some(controller) => crate::Controllers::hash_of(&controller.members()),
                None => self.epochs.controllers.named(),
            },
        }
    }

    /// Pins `id`, which comes from a better source than the first reply.
    pub fn pin(&self, id: u64) {
        self.id.store(id, Ordering::Relaxed);
    }

    /// Like [`Self::pin`], but no reply pins an ID while `id` is 0.
    pub fn assign(&self, id: u64) {
        self.is_assigned.store(true, Ordering::Relaxed);
        self.pin(id);
    }

    /// Returns an error if `reply` comes from another cluster. Pins the reply's cluster at the first contact.
    pub fn check(&self, reply: &pb::Reply) -> Result<(), String> {
        let refused =
            if let Some(reply::Outcome::Refused(refused)) = &reply.outcome { Some(refused) } else { None };
        // A redirect names the cluster even on a stream whose replies do not.
        let theirs = refused.map(|refused| refused.cluster).filter(|id| *id != 0).unwrap_or(reply.cluster);
        if theirs == 0 {
            return Ok(());
        }
        // A node that has nothing for this client must not decide which cluster the client belongs to.
        let is_wrong_node = refused.is_some_and(|refused| {
            matches!(refused.reason(), RefusedReason::RefusedNotServed | RefusedReason::RefusedForbidden)
        });
        if self.id() == 0 && !is_wrong_node && !self.is_assigned.load(Ordering::Relaxed) {
            let _ = self.id.compare_exchange(0, theirs, Ordering::Relaxed, Ordering::Relaxed);
        }
        match self.id() {
            own if own == 0 || own == theirs => Ok(()),
            own => Err(cluster_mismatch(theirs, own)),
        }
    }

    pub fn members(&self) -> MutexGuard<'_, Members> {
        self.members.lock()
    }

    /// The addresses to try when those that the client was configured with have failed.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        mutate!(self.mutants, (), GatewayMembersNotFollowed => return Vec::new());
        let addresses =
            self.host.as_ref().map_or_else(|| self.members().addresses.clone(), |host| host.members());
        addresses.iter().filter_map(|address| one_dialable(address)).collect()
    }
}
