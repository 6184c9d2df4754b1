//! Checks the cluster, the sender and the receiver that every request names in its route.

use super::served::Refusal;
use eraft_base::errors::ErrorCode;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::GroupId;
use eraft_client::{Controllers, Epochs};
use eraft_proto::ctrler::Registration;
use eraft_proto::fencing::{Relation, cluster_mismatch};
use eraft_proto::kv as pb;
use eraft_proto::kv::RefusedReason;
use eraft_proto::kv::request::Operation;
use eraft_proto::raft::{GroupIdentity, Identities};

/// The reason why a request failed an identity check: it was meant for another group, or came from the wrong group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error("the request is for group {expected}, but this node belongs to group {own}")]
    Group { expected: GroupIdentity, own: GroupIdentity },
    #[error(
        "the request is for cluster {expected}, but this node belongs to cluster {own}: --ctrlers names another \
         cluster, or the controllers have lost their data or were recovered"
    )]
    Cluster { expected: GroupIdentity, own: GroupIdentity },
    #[error("the controllers record group {group} as {recorded}, not as {found}")]
    Unrecorded { group: GroupId, recorded: GroupIdentity, found: GroupIdentity },
    #[error("{}", cluster_mismatch(*own, *expected))]
    OtherCluster { expected: u64, own: u64 },
    #[error(
        "the request is for the registered group {registered}, but this node belongs to group {own}; check `eraft status`"
    )]
    Receiver { registered: GroupIdentity, own: GroupIdentity },
    #[error(
        "the request comes from a node of group {found}, but the registered group is {registered}; use another node"
    )]
    Sender { registered: GroupIdentity, found: GroupIdentity },
    #[error(
        "this node and the client use different controllers with the same cluster ID. If the controllers have moved or were \
         recovered, give their new addresses to all nodes and clients. Otherwise one cluster is a copy of the other; stop the copy, \
         and run `eraft data clone` on its directories"
    )]
    OtherControllers,
    #[error(
        "the client uses an address that this node's controllers have left; give their new addresses to the client, or to the \
         node that forwards its requests"
    )]
    FormerControllers,
}

impl From<Mismatch> for Refusal {
    fn from(mismatch: Mismatch) -> Self {
        let (reason, code) = match mismatch {
            // Either side may not have heard of a registration yet. The sender tries other nodes, and fetches the config again.
            Mismatch::Receiver { .. } => (RefusedReason::RefusedUnhealthy, ErrorCode::WrongCluster),
            Mismatch::Sender { .. } | Mismatch::OtherControllers | Mismatch::FormerControllers => {
                (RefusedReason::RefusedUnhealthy, ErrorCode::Unavailable)
            }
            _ => (RefusedReason::RefusedNotServed, ErrorCode::WrongCluster),
        };
        Self::new(reason, mismatch.to_string()).with_code(code)
    }
}

/// Accepts a request only from the node's `own` cluster, from a registered epoch, and for the node's own epoch.
pub(crate) fn check_route(
    route: pb::Route,
    operation: &Operation,
    own: Identities,
    epochs: &Epochs,
    mutants: Mutants,
) -> Result<(), Mismatch> {
    let cluster = own.of_cluster();
    let own = own.of_group();
    if route.cluster != 0 && cluster.id != 0 && route.cluster != cluster.id {
        return Err(Mismatch::OtherCluster { expected: route.cluster, own: cluster.id });
    }
    check_controllers(route.controllers, operation, &epochs.controllers, mutants)?;
    mutate!(mutants, (), FencingRouteUnchecked => return Ok(()));
    let receiver = Registration {
        identity: route.receiver,
        released: route.receiver_has_left,
        ..Registration::default()
    };
    receiver.check(own).map_err(|registered| Mismatch::Receiver { registered, own })?;
    let Some(found) = route.sender else { return Ok(()) };
    let checked = match GroupId(route.sender_group) {
        // The controllers are not in their own registry. A group records the epoch of those that it follows.
        GroupId(0) if cluster.id != 0 && found.relation_to(cluster) != Relation::Same => Err(cluster),
        group => epochs.of(group).check(found),
    };
    checked.map_err(|registered| Mismatch::Sender { registered, found })
}

/// Accepts a request that the controllers with this `hash` have routed only if they are not those of a copy. See [`Controllers`].
fn check_controllers(
    hash: u64,
    operation: &Operation,
    own: &Controllers,
    mutants: Mutants,
) -> Result<(), Mismatch> {
    if !mutate!(mutants, own.are_others(hash), CopiesClientsReachOriginal => false) {
        return Ok(());
    }
    if !mutate!(mutants, own.is_former(hash), CopiesFormerControllersForgotten => false) {
        return Err(Mismatch::OtherControllers);
    }
    match operation {
        Operation::Query(_) => Ok(()),
        _ => Err(Mismatch::FormerControllers),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdicts on a query for the config and on a get, from a client whose controllers are at `address`.
    fn verdicts(address: &str, mutants: Mutants) -> [Result<(), Mismatch>; 2] {
        let own = Controllers::default();
        own.follow(&["new:1".to_owned()]);
        own.restore_history(&["new:1".to_owned(), "old:1".to_owned()]);
        let hash = Controllers::hash_of(&[address.to_owned()]);
        [Operation::Query(Default::default()), Operation::Get(Default::default())]
            .map(|operation| check_controllers(hash, &operation, &own, mutants))
    }

    #[test]
    fn check_controllers_gives_a_client_of_a_former_address_only_the_config() {
        assert_eq!(verdicts("new:1", Mutants::default()), [Ok(()); 2]);
        assert_eq!(verdicts("old:1", Mutants::default()), [Ok(()), Err(Mismatch::FormerControllers)]);
        assert_eq!(verdicts("copy:1", Mutants::default()), [Err(Mismatch::OtherControllers); 2]);
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn check_controllers_without_the_history_takes_a_former_address_for_a_copy() {
        let mutants = Mutants::with(eraft_base::mutants::MutantId::CopiesFormerControllersForgotten);
        assert_eq!(verdicts("old:1", mutants), [Err(Mismatch::OtherControllers); 2]);
    }

    #[test]
    fn check_route_accepts_only_the_own_cluster_and_registered_epochs() {
        let identity = |id, epoch, nonce| Some(GroupIdentity { id, epoch, nonce });
        let own = Identities { group: identity(7, 1, 11), cluster: identity(3, 1, 31), log_version: 0 };
        let (epochs, sender) = (Epochs::default(), identity(8, 1, 21));
        let groups = vec![Registration { group: 2, identity: sender, ..Default::default() }];
        epochs.learn(eraft_proto::ctrler::Registry { groups, ..Default::default() });
        let right =
            pb::Route { cluster: 3, receiver: own.group, sender, sender_group: 2, ..pb::Route::default() };
        epochs.controllers.follow(&["s1:1".to_owned()]);
        let left = |receiver| pb::Route { receiver, receiver_has_left: true, ..right };
        for (case, route, is_accepted) in [
            ("registered", right, true),
            ("an earlier release", pb::Route::default(), true),
            ("unfenced", pb::Route { sender: identity(8, 3, 21), ..right }, true),
            ("a controller", pb::Route { sender: own.cluster, sender_group: 0, ..right }, true),
            (
                "a replaced controller",
                pb::Route { sender: identity(3, 0, 0), sender_group: 0, ..right },
                false,
            ),
            ("another cluster", pb::Route { cluster: 4, ..right }, false),
            ("the controllers of a copy", pb::Route { controllers: 5, ..right }, false),
            ("a replaced member", pb::Route { sender: identity(8, 0, 0), ..right }, false),
            ("for a group that has left", left(identity(9, 0, 0)), true),
            ("for a later epoch that has left", left(identity(7, 2, 12)), false),
            ("a rival", pb::Route { sender: identity(8, 1, 22), ..right }, false),
            ("a rehearsal", pb::Route { sender: identity(8, 2, 23), ..right }, false),
            ("for an earlier epoch", pb::Route { receiver: identity(7, 0, 0), ..right }, false),
            ("for a later epoch", pb::Route { receiver: identity(7, 2, 12), ..right }, false),
        ] {
            let get = Operation::Get(Default::default());
            assert_eq!(
                check_route(route, &get, own, &epochs, Mutants::default()).is_ok(),
                is_accepted,
                "{case}"
            );
        }
    }
}
