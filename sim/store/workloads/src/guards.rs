//! fencing.guards: at the end of a run, nodes get the requests that their guards exist for, and must refuse each one.
//!
//! A request has exactly one defect, and would succeed without it, so a second guard cannot hide a broken one. It names no existing
//! data, so it has no effect either way. In half of the sharded runs the controllers are unreachable meanwhile, and sometimes a node
//! restarts then, so that it has to rely on its disk.

use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{GroupId, NodeId};
use eraft_env::LinkExt as _;
use eraft_env::caller::{self, Caller, Role};
use eraft_env::link::Party;
use eraft_proto::ctrler;
use eraft_proto::kv::{self as pb, RefusedReason, mutation, reply, request::Operation};
use eraft_proto::raft::{GroupIdentity, Identities};
use eraft_proto::shardkv::{ConfirmRequest, Pull, TenureId};
use eraft_proto::txn::{self, step::Kind};
use eraft_sim_cluster::net::Partition;
use eraft_sim_cluster::world::{End, World};
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::oracles::FENCING_GUARDS;
use eraft_sim_pure::statement;
use futures_util::future::{join, join_all};
use madsim::time::{sleep, timeout};

use crate::{Clients, raw};

/// The caller's number as a client, which no other client has.
const NUMBER: u64 = 97;
const OUTAGE: &str = "the controllers are unreachable for guards";
const OUTAGE_SHARE: f64 = 0.5;
/// The share of the outages in which a node restarts, and the time that it gets to open its disk.
const RESTART_SHARE: f64 = 0.3;
const RESTART: Duration = Duration::from_millis(200);
/// The deadline of a request. In some runs it outlasts a node's own attempts to reach the controllers.
const DEADLINE_MS: u64 = 150;
const LONG_DEADLINE_MS: u64 = 6_000;
const LONG_SHARE: f64 = 0.25;
const REPLY_MARGIN_MS: u64 = 150;

/// A description of a request, its operation, and the identities that it names.
type Probe = (&'static str, Operation, Option<pb::Route>);

impl Clients {
    /// Checks fencing.guards at one of the `healthy` members of each group, preferably its leader.
    pub async fn check_guards(&self, healthy: &[NodeId]) {
        if self.world.watcher.checks(FENCING_GUARDS) {
            let _ =
                self.world.client_machine(NUMBER).spawn(check(self.world.clone(), healthy.to_vec())).await;
        }
    }
}

async fn check(world: Arc<World>, healthy: Vec<NodeId>) {
    let mut draw = world.draws.draw("guards", 0, 0);
    let member = |(place, _)| {
        let mut members = world.voters(place);
        members.retain(|id| healthy.contains(id) && world.is_up(*id) && !world.may_have_retired_disk(*id));
        world.leader_of(&members).or(members.first().copied())
    };
    let nodes: Vec<NodeId> = world.places().into_iter().filter_map(member).collect();
    let mut outage = None;
    if world.is_sharded() && draw.chance(OUTAGE_SHARE) {
        let first = places::name(Place::Ctrlers.node(1));
        outage =
            Some(world.watcher.inject(&first, "and the other controllers are partitioned from the groups"));
        let (ctrlers, others): (Vec<_>, _) =
            world.node_ids().into_iter().partition(|id| Place::of(*id) == Place::Ctrlers);
        let [left, right] = [ctrlers, others].map(|side| side.into_iter().map(Party::Node).collect());
        world.net.partition(OUTAGE, Partition::Symmetric { left, right });
        let restarted =
            draw.pick(&nodes).filter(|id| Place::of(**id) != Place::Ctrlers && draw.chance(RESTART_SHARE));
        if let Some(id) = restarted.filter(|id| world.stop(**id, End::Process, None)) {
            world.start(*id);
            sleep(RESTART).await;
        }
    }
    let (deadline_ms, role) = (
        if draw.chance(LONG_SHARE) { LONG_DEADLINE_MS } else { DEADLINE_MS },
        *draw.pick(&[Role::Client, Role::Client, Role::Operator, Role::Peer]).expect("there are roles"),
    );
    let at = |node: &NodeId| {
        join(
            expect_refusals(&world, *node, None, wrong_identities(&world, *node, &nodes), deadline_ms),
            expect_refusals(&world, *node, Some(role), beyond(role), deadline_ms),
        )
    };
    join_all(nodes.iter().map(at)).await;
    world.net.heal(OUTAGE);
    outage.into_iter().for_each(|fault| fault.end());
}

/// Sends `probes` to `node`, from a caller that has only `role`, or else all roles.
async fn expect_refusals(
    world: &World,
    node: NodeId,
    role: Option<Role>,
    probes: Vec<Probe>,
    deadline_ms: u64,
) {
    let caller = role.map(|role| {
        let (name, id) = (role.to_string(), role.to_string());
        Caller::new(caller::Party { name, id, roles: vec![role], nodes: None, has_tls: true, refusals: None })
    });
    let request = |(_, operation, route): &Probe| {
        (pb::Request { id: 0, deadline_ms, operation: Some(operation.clone()), ..Default::default() }, *route)
    };
    let exchange = async {
        let channel = world.net.link().dial(places::address(node)).await.map_err(|error| error.reason)?;
        raw::exchange(world, NUMBER, (node, channel), caller, probes.iter().map(request).collect()).await
    };
    let Ok(Ok(outcomes)) = timeout(Duration::from_millis(deadline_ms + REPLY_MARGIN_MS), exchange).await
    else {
        return;
    };
    for ((what, ..), outcome) in probes.iter().zip(outcomes) {
        let is_refused = match outcome {
            // Roles are checked first, so no other reason may come before.
            Some(reply::Outcome::Refused(it)) => {
                role.is_none() || it.reason() == RefusedReason::RefusedForbidden
            }
            outcome => outcome.is_none(),
        };
        let whose = role.map(|role| format!(" from a caller with only the {role} role")).unwrap_or_default();
        let violation =
            || statement!("{node} did not reject {what}{whose}", node).about(wording::client(NUMBER));
        world.verify(FENCING_GUARDS, (!is_refused).then(violation));
    }
}

/// Returns requests that need another role than `role`.
fn beyond(role: Role) -> Vec<Probe> {
    let step = |kind| Box::new(txn::Step { kind: Some(kind), ..Default::default() });
    let execute = |operation| {
        let mutation = Some(pb::Mutation { operation: Some(operation) });
        Operation::Execute(pb::Execute { mutation, ..Default::default() })
    };
    let (hold, track) = (Kind::Hold(txn::Hold { id: 1, ends: true }), txn::Track::default);
    let (users, operators, peers) =
        (&[Role::Client, Role::Operator][..], &[Role::Operator][..], &[Role::Peer][..]);
    let requests = [
        ("a read", users, Operation::Get(Default::default())),
        ("a scan", users, Operation::Scan(Default::default())),
        ("a write", users, execute(mutation::Operation::Put(Default::default()))),
        ("a poll for events", users, Operation::Poll(Default::default())),
        ("a change of placement", operators, execute(mutation::Operation::Change(Default::default()))),
        ("a backup's hold", operators, Operation::Step(step(hold.clone()))),
        ("a backup's hold in a session", operators, execute(mutation::Operation::Step(step(hold)))),
        (
            "a limit of events",
            operators,
            Operation::Step(step(Kind::Track(txn::Track { events_max: 1, ..track() }))),
        ),
        (
            "a jump of versions",
            operators,
            Operation::Step(step(Kind::Track(txn::Track { version_min: u64::MAX, ..track() }))),
        ),
        ("a group's report", peers, Operation::Report(Default::default())),
        ("a pull", peers, Operation::Pull(Default::default())),
        ("the confirmation of a handover", peers, Operation::Arrived(Default::default())),
    ];
    let forbidden = requests.into_iter().filter(|(_, allowed, _)| !allowed.contains(&role));
    forbidden.map(|(what, _, operation)| (what, operation, None)).collect()
}

/// Another recovery of the same group, with the same counter.
fn rival_of(identity: GroupIdentity) -> GroupIdentity {
    GroupIdentity { nonce: !identity.nonce, ..identity }
}

fn query(sender: Option<Identities>) -> Operation {
    let which = Some(ctrler::query::Which::Latest(true));
    Operation::Query(ctrler::Query { which, stale: true, sender, ..Default::default() })
}

/// Returns requests with identities that `node` knows to be wrong. `members` has one node of each group.
fn wrong_identities(world: &World, node: NodeId, members: &[NodeId]) -> Vec<Probe> {
    let (place, own) = (Place::of(node), world.identities_of(node));
    let cluster = if let Place::Group(_) = place { own.of_cluster() } else { own.of_group() };
    if cluster.id == 0 || own.of_group().id == 0 {
        return Vec::new();
    }
    let read = match place {
        Place::Alone => Operation::Get(pb::Get { key: "guard".into(), stale: true }),
        _ => query(None),
    };
    let routed = |what, route| (what, read.clone(), Some(route));
    let of_cluster = |cluster| Some(Identities { cluster: Some(cluster), ..Default::default() });
    let (foreign, route) = (GroupIdentity { id: !cluster.id, ..cluster }, pb::Route::default());
    let mut probes = vec![routed("a read for another cluster", pb::Route { cluster: foreign.id, ..route })];
    if place == Place::Ctrlers {
        let later = GroupIdentity { epoch: cluster.epoch + 1, ..rival_of(cluster) };
        probes.push(("the query of another cluster's group", query(of_cluster(foreign)), None));
        probes.push(("the query of a group that follows later controllers", query(of_cluster(later)), None));
    }
    let is_joined =
        |group: GroupId| world.watcher.latest_config().is_some_and(|it| it.groups.contains_key(&group));
    for member in members {
        let (Place::Group(other), identity) = (Place::of(*member), world.identities_of(*member).of_group())
        else {
            continue;
        };
        if identity.id == 0 || !is_joined(other) || !world.knows_of_recovery(*member) {
            continue;
        }
        let sender = Some(rival_of(identity));
        // A controller copies its epochs from its state with a delay.
        let Place::Group(group) = place else { continue };
        if world.has_stored_epoch_of(node, *member) {
            probes.push(routed(
                "a read that a replaced member forwards",
                pb::Route { sender, sender_group: other.0, ..route },
            ));
        }
        if other != group {
            let (source, by) = tenures(group, other);
            let sender = Some(Identities { group: sender, ..own });
            let confirm = ConfirmRequest { shard: 0, source, by, sender, expected: own.group };
            probes.push((
                "a replaced member's confirmation of a handover",
                Operation::Arrived(confirm),
                None,
            ));
        }
    }
    if let Place::Group(group) = place {
        let ((source, by), rival) = (tenures(group, GroupId(group.0 + 1)), Some(rival_of(own.of_group())));
        let pull = Pull { source, by, supports_versions: true, log_version: u32::MAX, ..Default::default() };
        probes.extend([
            routed("a read for another epoch of its group", pb::Route { receiver: rival, ..route }),
            routed(
                "a read that a replaced controller forwards",
                pb::Route { sender: Some(rival_of(cluster)), ..route },
            ),
            (
                "a pull for another epoch of its group",
                Operation::Pull(Pull { expected: rival, ..pull.clone() }),
                None,
            ),
            (
                "a pull by another cluster",
                Operation::Pull(Pull { sender: of_cluster(foreign), ..pull }),
                None,
            ),
        ]);
    }
    probes
}

/// Returns the two sides of a handover that precedes all real ones.
fn tenures(source: GroupId, by: GroupId) -> (Option<TenureId>, Option<TenureId>) {
    (Some(TenureId { group: source.0, epoch: 0 }), Some(TenureId { group: by.0, epoch: 1 }))
}
