//! The fault `ops.inspect`: an operator runs `eraft inspect`.
//!
//! The oracle admin.status checks that each node reports a state that it was in during the request, and that the findings
//! describe no problem that cannot exist. Its drill also checks the diagnosis of an offline node, and that invalid admin
//! requests are rejected.

use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{Index, NodeId};
use eraft_ops::inspect::{Inspection, Severity, inspect};
use eraft_ops::members::{self, ChangeOptions};
use eraft_ops::{ErrorKind, Reporter};
use eraft_proto::admin::{
    ChangeRequest, CompareRequest, DrainRequest, Status, TransferRequest, change_reply, transfer_reply,
};
use eraft_proto::raft::GroupIdentity;
use eraft_sim_cluster::world::End;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::ADMIN_STATUS;
use eraft_sim_pure::statement;

use super::Admin;
use super::drill::Settled;
use super::journal::ReplicaState;
use super::{Order, ensure, while_operator};

/// The checks that report diverged replicas and forced recoveries.
const IMPOSSIBLE_FINDINGS: [&str; 4] = ["diverged", "epochs", "fenced", "refused"];
/// How long an inspection waits for transient problems to end, in milliseconds.
const PATIENCE_MS: [u64; 3] = [0, 0, 1_200];
/// No node has this ID.
const NOBODY: u64 = 99;

impl Admin {
    pub(super) async fn inspect_cluster(self: Arc<Self>, mut order: Order) -> bool {
        let patience = Duration::from_millis(order.draw.pick(&PATIENCE_MS).copied().unwrap_or_default());
        self.checked_inspection(patience).await.verdict.online > 0
    }

    /// Inspects the cluster and checks the result against the journal.
    async fn checked_inspection(self: &Arc<Self>, patience: Duration) -> Inspection {
        let begun = self.world.time.elapsed();
        let inspection = inspect(&self.connect_to_cluster(), patience).await;
        let is_checked = |id: NodeId| {
            !Exemption::Outsiders.applies(self.is_outside(id) || self.world.ran_other_history(id, begun))
        };
        for node in &inspection.status.nodes {
            if let Some(status) =
                node.status().filter(|status| status.role != "waiting" && is_checked(NodeId(status.node_id)))
            {
                self.world.verify(ADMIN_STATUS, self.check_status(&node.address, status, begun).err());
            }
        }
        let past = |(place, _)| Past {
            place,
            is_recovered: self.world.is_recovered(place),
            had_other_history: self.had_other_history_at(place, begun),
        };
        let groups: Vec<Past> = self.world.places().into_iter().map(past).collect();
        let mut findings = inspection.verdict.findings.iter();
        let impossible = findings.find(|it| !is_possible(it.check, &it.what, &groups, self.first_contact()));
        self.world.verify(
            ADMIN_STATUS,
            impossible.map(|finding| {
                while_operator(
                    "runs `eraft inspect`",
                    statement!("it reports a problem that no fault explains: {what}", what = finding.what),
                )
            }),
        );
        inspection
    }

    fn check_status(&self, address: &str, status: &Status, begun: Duration) -> Result<(), Statement> {
        let id = NodeId(status.node_id);
        let place = Place::of(id);
        ensure(places::address(id).to_string() == address, || {
            statement!("the node at {address} claims to be {id}", id)
        })?;
        check_reported(status, &self.journal.states_since(id, begun))?;
        let applied = self.journal.applied(place, status.applied).unwrap_or_default();
        ensure(place != Place::Alone || status.keys == applied.user_keys, || {
            statement!(
                "{id} reports {actual} keys at entry {index}, but there are {expected}",
                id,
                actual = status.keys,
                index = Index(status.applied),
                expected = applied.user_keys
            )
        })
    }

    pub(super) async fn status_drill(self: &Arc<Self>, group: &Settled) -> Result<(), Statement> {
        let place = Place::of(group.leader);
        self.reject_invalid_requests(group).await?;
        // The other groups of a sharded cluster may have unhealthy nodes, or may not have joined.
        if place != Place::Alone && place != Place::Ctrlers {
            return Ok(());
        }
        let Inspection { status, verdict, .. } = self.checked_inspection(Duration::ZERO).await;
        ensure(status.leader() == Some(group.leader.0), || {
            statement!(
                "`eraft status` names {actual} as the leader instead of {expected}",
                actual = status.leader().map(NodeId),
                expected = group.leader
            )
        })?;
        let critical = verdict.findings.iter().find(|finding| finding.severity == Severity::Critical);
        if place == Place::Alone {
            ensure(critical.is_none() && verdict.online == verdict.nodes, || {
                let message = statement!(
                    "`eraft inspect` reports a problem in the healthy group of {leader}: {summary}",
                    leader = group.leader,
                    summary = verdict.summary
                );
                message.evidence(verdict.findings.iter().map(|finding| finding.what.clone()))
            })?;
        }

        let stopped = group.followers[0];
        self.world.stop(stopped, End::Process, Some("drill"));
        let Inspection { status, verdict, .. } = self.checked_inspection(Duration::ZERO).await;
        self.world.start(stopped);
        let address = places::address(stopped).to_string();
        let is_offline = status.nodes.iter().any(|node| node.address == address && !node.online());
        let is_found = verdict.findings.iter().any(|finding| finding.check == "online");
        ensure(is_offline && is_found && !verdict.is_healthy(), || {
            statement!(
                "{stopped} is down, but `eraft inspect` reports: {summary}",
                stopped,
                summary = verdict.summary
            )
        })
    }

    /// Sends requests that must change nothing.
    async fn reject_invalid_requests(&self, group: &Settled) -> Result<(), Statement> {
        let (leader, follower) = (group.leader, group.followers[0]);
        let before = self.journal.latest(leader);
        let expect = |what: &str, is_rejected: bool| {
            ensure(is_rejected, || statement!("{leader} did not reject {what}", leader))
        };

        let own = self.world.identities_of(leader).of_group();
        let foreign = (own.id != 0).then(|| (String::new(), Some(GroupIdentity { id: own.id ^ 1, ..own })));
        for (cluster_id, expected) in [("another".to_owned(), None)].into_iter().chain(foreign) {
            let remove = vec![follower.0];
            let change =
                ChangeRequest { cluster_id: cluster_id.clone(), expected, remove, ..Default::default() };
            let drain = DrainRequest { cluster_id: cluster_id.clone(), expected, end: false };
            let compare = CompareRequest { cluster_id: cluster_id.clone(), expected };
            let transfer = TransferRequest { cluster_id, expected, to: follower.0, wait_ms: 1_000 };
            let errors = [
                self.call(leader, |mut node| async move { node.change_members(change).await }).await.err(),
                self.call(leader, |mut node| async move { node.drain(drain).await }).await.err(),
                self.call(leader, |mut node| async move { node.compare(compare).await }).await.err(),
                self.call(leader, |mut node| async move { node.transfer_leadership(transfer).await })
                    .await
                    .err(),
            ];
            let is_refusal =
                |error: &Option<tonic::Status>| error.as_ref().is_some_and(eraft_ops::rpc::is_refusal);
            expect("a request for another cluster or group", errors.iter().all(is_refusal))?;
        }

        let everybody = group.members().iter().map(|id| id.0).collect();
        let add = |address: &str| ChangeRequest { add: address.to_owned(), ..Default::default() };
        for (what, change) in [
            ("a new member whose address has no port", add("no port")),
            ("a new member with two addresses", add("10.9.9.1:1,10.9.9.2:1")),
            ("the promotion of a non-member", ChangeRequest { promote: vec![NOBODY], ..Default::default() }),
            ("the removal of all members", ChangeRequest { remove: everybody, ..Default::default() }),
            (
                "the removal of a member together with the replacement of its disk",
                ChangeRequest { disk_gone: follower.0, remove: vec![follower.0], ..Default::default() },
            ),
            (
                "the replacement of a healthy member's disk",
                ChangeRequest { disk_gone: follower.0, ..Default::default() },
            ),
        ] {
            let reply = self.call(leader, |mut node| async move { node.change_members(change).await }).await;
            expect(
                what,
                !reply.is_ok_and(|reply| matches!(reply.outcome, Some(change_reply::Outcome::Begun(_)))),
            )?;
        }
        let connection = self.connect_to(Place::of(leader));
        let removed =
            members::remove(&connection, &[NodeId(NOBODY)], &ChangeOptions::default(), &Reporter::default())
                .await;
        expect("the removal of a non-member", removed.is_err_and(|error| error.kind == ErrorKind::Refused))?;
        let transfer = TransferRequest { to: NOBODY, wait_ms: 1_000, ..Default::default() };
        let reply =
            self.call(leader, |mut node| async move { node.transfer_leadership(transfer).await }).await;
        let is_refused =
            reply.is_ok_and(|reply| matches!(reply.outcome, Some(transfer_reply::Outcome::Refused(_))));
        expect("a transfer to a non-member", is_refused)?;
        self.expect_redirects(follower, leader).await?;

        let after = self.journal.latest(leader);
        ensure(
            after.is_leader && (after.term, after.peers.len()) == (before.term, before.peers.len()),
            || {
                statement!(
                    "rejected requests changed the role, term or members of the leader {leader}",
                    leader
                )
                .evidence([
                    format!("Before them, it had {}.", state_words(&before)),
                    format!("After them, it had {}.", state_words(&after)),
                ])
            },
        )
    }

    /// Checks that `follower` refers requests for the leader to `leader`.
    async fn expect_redirects(&self, follower: NodeId, leader: NodeId) -> Result<(), Statement> {
        let address = places::address(leader).to_string();
        let change = ChangeRequest { promote: vec![NOBODY], ..Default::default() };
        let change = self.call(follower, |mut node| async move { node.change_members(change).await }).await;
        let transfer = TransferRequest { to: NOBODY, wait_ms: 1_000, ..Default::default() };
        let transfer =
            self.call(follower, |mut node| async move { node.transfer_leadership(transfer).await }).await;
        let is_redirected = change.is_ok_and(|reply| {
            reply.outcome == Some(change_reply::Outcome::NotLeader(leader.0))
                && reply.leader_address == address
        }) && transfer.is_ok_and(|reply| {
            reply.outcome == Some(transfer_reply::Outcome::NotLeader(leader.0))
                && reply.leader_address == address
        });
        ensure(is_redirected, || {
            statement!("{follower} does not redirect operators to its leader {leader}", follower, leader)
        })
    }
}

/// What has happened to a group that an inspection may report.
struct Past {
    place: Place,
    is_recovered: bool,
    /// Whether a node may have answered from a foreign or a lost history during the inspection.
    had_other_history: bool,
}

/// Whether the past of the group that a finding names can explain it. `what` is the finding's text.
fn is_possible(check: &str, what: &str, groups: &[Past], first_contact: Place) -> bool {
    let explains = |group: &Past| match check {
        "diverged" => group.had_other_history,
        "fenced" => group.is_recovered,
        _ => group.is_recovered || group.had_other_history,
    };
    // After a first contact with a foreign cluster, every group refuses the command.
    let misleads =
        |group: &Past| check == "refused" && group.place == first_contact && group.had_other_history;
    let is_explained =
        groups.iter().any(|group| (is_about(what, group.place) && explains(group)) || misleads(group));
    !IMPOSSIBLE_FINDINGS.contains(&check) || Exemption::Findings.applies(is_explained)
}

/// Whether the text of a finding names the group at `place`.
fn is_about(what: &str, place: Place) -> bool {
    match place {
        Place::Alone => true,
        Place::Ctrlers => what.contains("controller"),
        Place::Group(group) => what.contains(&format!("group {group}")),
    }
}

fn state_words(state: &ReplicaState) -> String {
    let ReplicaState {
        term,
        commit,
        applied,
        durable_applied,
        replica_hash,
        log_first,
        log_last,
        log_bytes,
        ..
    } = state;
    let role = match (state.is_leader, state.leader) {
        (true, _) => "the role of leader".to_owned(),
        (false, 0) => "no known leader".to_owned(),
        (false, leader) => format!("the leader {}", NodeId(leader)),
    };
    let peers: Vec<_> =
        state.peers.iter().map(|(id, matched)| format!("{} at {matched}", NodeId(*id))).collect();
    format!(
        "term {term}, {role}, commit index {commit}, applied index {applied} ({durable_applied} durable), \
         state hash {replica_hash:016x}, entries {log_first} to {log_last} with {log_bytes} bytes, \
         and the match indexes [{}]",
        peers.join(", ")
    )
}

/// admin.status: checks that `status` describes one of the `states` that its node was in during the request.
fn check_reported(status: &Status, states: &[ReplicaState]) -> Result<(), Statement> {
    let peers = status.members.iter().filter(|member| member.id != status.node_id);
    let reported = ReplicaState {
        term: status.term,
        is_leader: status.role == "leader",
        leader: status.leader,
        commit: status.commit,
        applied: status.applied,
        durable_applied: status.durable_applied,
        replica_hash: status.replica_hash,
        log_first: status.log_first,
        log_last: status.log_last,
        log_bytes: status.log_bytes,
        peers: peers.map(|member| (member.id, member.matched)).collect(),
    };
    ensure(states.contains(&reported), || {
        let message = statement!(
            "{node} reports a status that it never had during the request",
            node = NodeId(status.node_id)
        );
        let latest = states.last().map(|state| format!("Its latest state has {}.", state_words(state)));
        message.evidence([format!("The status has {}.", state_words(&reported))]).evidence(latest)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_reported_rejects_a_mix_of_two_states() {
        let states =
            [(3, 2), (5, 4)].map(|(commit, applied)| ReplicaState { commit, applied, ..Default::default() });
        let check =
            |(commit, applied)| check_reported(&Status { commit, applied, ..Status::default() }, &states);
        assert_eq!([(3, 2), (5, 4), (5, 2)].map(check).map(|result| result.is_ok()), [true, true, false]);
    }

    #[test]
    fn is_possible_excuses_only_the_findings_that_a_recovery_causes_in_its_group() {
        let past = |number, is_recovered| Past {
            place: Place::Group(places::group(number)),
            is_recovered,
            had_other_history: false,
        };
        let groups = [past(0, true), past(1, false)];
        let is_excused = |check, what| is_possible(check, what, &groups, Place::Ctrlers);
        assert!(
            Exemption::Findings.is_used_by(|| assert!(is_excused("fenced", "n1 of group 100 is fenced")))
        );
        assert!(!is_excused("fenced", "n1 of group 101 is fenced"));
        assert!(!is_excused("diverged", "the replicas of group 100 differ"));
    }
}
