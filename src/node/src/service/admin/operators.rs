//! The admin API: node status, membership changes, leadership transfer and settings.

use std::time::Duration;

use tonic::{Request, Response, Status};

use super::controls;
use crate::replica::members::{Change, ChangeError};
use crate::replica::{AnyAnswer, AnyQuery, Decision, Denial, Handle, Service, TransferError};
use crate::service::pipeline::audit;
use crate::service::{ClientService, DEADLINE_MS_MAX};
use eraft_base::addresses::Addresses;
use eraft_base::types::NodeId;
use eraft_client::internal::*;
use eraft_env::caller::Caller;
use eraft_env::timers::Clock;
use eraft_machine::shardkv::Wait;
use eraft_proto::admin;
use eraft_proto::admin::admin_server::Admin;
use eraft_proto::raft::GroupIdentity;

/// The most time that the entry at which replicas are compared waits for the driver.
const COMPARE_MAX: Duration = Duration::from_secs(1);

/// The longest time that a consent waits for the leader to apply its committed entries.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

/// Returns the status of a node with its machine's part, or `None` if its replica has stopped.
#[cfg(not(madsim))]
pub async fn status<M: crate::service::pipeline::served::Served>(
    handle: &Handle<M>,
    clock: &Clock,
) -> Option<admin::Status> {
    status_with(
        &handle.erased(),
        AnyQuery::new(M::status_query()),
        |answer, status| M::add_status(answer.downcast(), status),
        clock,
    )
    .await
}

/// Like [`status`]. `add` adds the machine's answer to `query`.
async fn status_with(
    handle: &Handle,
    query: AnyQuery,
    add: impl FnOnce(AnyAnswer, &mut admin::Status),
    clock: &Clock,
) -> Option<admin::Status> {
    let mut status = handle.status().await?;
    let soon = clock.now().after(Duration::from_secs(1));
    if let Decision::Done(answer, _) = handle.query_erased(query, true, soon).await {
        add(answer, &mut status);
    }
    status.txn = handle.txn_monitor().and_then(|monitor| monitor.status(clock.now()));
    status.disk_bytes = handle.disk_bytes().await.unwrap_or_default();
    Some(status)
}

impl<M: 'static> ClientService<M> {
    /// Returns an error if an operator's request is for another cluster, group or epoch.
    pub(super) fn check_target(
        &self,
        cluster_id: &str,
        expected: Option<GroupIdentity>,
    ) -> Result<(), String> {
        self.pipeline.check_cluster(cluster_id)?;
        self.pipeline.check_expected(expected).map_err(|mismatch| mismatch.to_string())
    }
}

#[tonic::async_trait]
impl<M: 'static> Admin for ClientService<M> {
    async fn get_status(&self, _: Request<admin::StatusRequest>) -> Result<Response<admin::Status>, Status> {
        let machine = &self.pipeline.machine;
        let status = status_with(
            &self.pipeline.handle,
            machine.status_query(),
            |answer, status| machine.add_status(answer, status),
            &self.pipeline.surroundings.clock,
        )
        .await;
        let mut status = status.ok_or_else(|| Status::unavailable("the replica has stopped"))?;
        status.service = self.pipeline.identity.service.to_string();
        // The machine's part of the status is missing if the replica is overloaded.
        if let Service::Shard(group) = self.pipeline.identity.service {
            status.group = group.0;
        }
        // Clients that start from this node need addresses that still work.
        let moved = self
            .pipeline
            .services
            .ctrlers_client
            .as_ref()
            .map(|client| client.followed_members())
            .filter(|it| it.has_moved);
        status.has_outdated_ctrlers = moved.as_ref().is_some_and(|members| {
            !self.pipeline.services.ctrlers.iter().any(|at| members.addresses.contains(at))
        });
        if let Some(limits) =
            self.pipeline.machine.limits().filter(|_| self.pipeline.identity.service != Service::Ctrler)
        {
            status.key_bytes_max = limits.key_bytes_max;
            status.value_bytes_max = limits.value_bytes_max;
        }
        status.ctrlers =
            moved.map_or_else(|| self.pipeline.services.ctrlers.to_vec(), |members| members.addresses);
        self.pipeline.observer.describe(&mut status);
        Ok(Response::new(status))
    }

    async fn compare(
        &self,
        request: Request<admin::CompareRequest>,
    ) -> Result<Response<admin::CompareReply>, Status> {
        use admin::compare_reply::Outcome;
        let caller = Caller::of(request.extensions());
        let admin::CompareRequest { cluster_id, expected } = request.into_inner();
        self.check_target(&cluster_id, expected).map_err(Status::failed_precondition)?;
        // Reading may take long. Another comparison meanwhile would get no answer from nodes that still read for this one.
        let last = self.pipeline.handle.status().await.and_then(|status| status.compared);
        if let Some(last) = last.filter(|last| last.awaited || last.under_way)
            && self.pipeline.handle.leadership().term().is_some()
        {
            let outcome = Some(Outcome::Index(last.index));
            return Ok(Response::new(admin::CompareReply { outcome }));
        }
        let deadline = self.pipeline.surroundings.clock.now().after(COMPARE_MAX);
        let under_way =
            audit::UnderWay::new(self.pipeline.identity.id, &caller, "compare the replicas".to_owned());
        let outcome = match self.pipeline.handle.compare(deadline).await {
            Decision::Done((), index) => Outcome::Index(index.0),
            Decision::Refused(Denial::NotLeader(leader)) => {
                Outcome::NotLeader(leader.map_or(0, |node| node.0))
            }
            Decision::Refused(denial) => Outcome::Refused(denial.to_string()),
            Decision::Unknown(_) => Outcome::Refused("a leader change interrupted the request".to_owned()),
        };
        under_way.ended(match &outcome {
            Outcome::Index(_) => Some("begun"),
            Outcome::Refused(why) => Some(why.as_str()),
            Outcome::NotLeader(_) => None, // the command asks the leader next
        });
        Ok(Response::new(admin::CompareReply { outcome: Some(outcome) }))
    }

    async fn change_members(
        &self,
        request: Request<admin::ChangeRequest>,
    ) -> Result<Response<admin::ChangeReply>, Status> {
        use admin::change_reply::Outcome;
        let caller = Caller::of(request.extensions());
        let admin::ChangeRequest { cluster_id, add, promote, remove, force, disk_gone, expected } =
            request.into_inner();
        self.check_target(&cluster_id, expected).map_err(Status::failed_precondition)?;
        let add = match add.parse::<Addresses>() {
            _ if add.is_empty() => None,
            Ok(address) if address.as_slice().len() == 1 => Some(add),
            Ok(_) => {
                return Err(Status::failed_precondition(format!(
                    "invalid member address {add}: expected a single HOST:PORT"
                )));
            }
            Err(error) => return Err(Status::failed_precondition(format!("{add}: {error}"))),
        };
        let nodes = |ids: Vec<u64>| ids.into_iter().map(NodeId).collect();
        let disk_gone = (disk_gone != 0).then_some(NodeId(disk_gone));
        let change = Change { add, promote: nodes(promote), remove: nodes(remove), force, disk_gone };
        let under_way = audit::UnderWay::new(self.pipeline.identity.id, &caller, audit::members(&change));
        let mut leader_address = String::new();
        let outcome = match self.pipeline.handle.change_members(change).await {
            Ok(added) => Outcome::Begun(added.map_or(0, |node| node.0)),
            Err(ChangeError::NotLeader(leader)) => {
                let leader = leader.map_or(0, |node| node.0);
                leader_address = self.pipeline.address_of(leader);
                Outcome::NotLeader(leader)
            }
            Err(error @ ChangeError::Busy) => Outcome::Busy(error.to_string()),
            Err(ChangeError::Refused(why)) => Outcome::Refused(why),
            Err(error @ ChangeError::Stopped) => Outcome::Unknown(error.to_string()),
        };
        under_way.ended(match &outcome {
            Outcome::Begun(_) => Some("begun"),
            Outcome::Refused(why) | Outcome::Unknown(why) => Some(why.as_str()),
            // The command asks again, and elsewhere.
            Outcome::NotLeader(_) | Outcome::Busy(_) => None,
        });
        Ok(Response::new(admin::ChangeReply { outcome: Some(outcome), leader_address }))
    }

    async fn log_level(
        &self,
        request: Request<admin::LogLevelRequest>,
    ) -> Result<Response<admin::LogLevelReply>, Status> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        self.pipeline.check_cluster(&request.cluster_id).map_err(Status::failed_precondition)?;
        let what = audit::log_level(&request);
        let reply = controls::log_level(self.controls.as_deref(), request)?;
        if let Some(what) = what {
            caller.audit(self.pipeline.identity.id, || what, audit::done_unless(&reply.refused));
        }
        Ok(Response::new(reply))
    }

    async fn settings(
        &self,
        request: Request<admin::SettingsRequest>,
    ) -> Result<Response<admin::SettingsReply>, Status> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        self.pipeline.check_cluster(&request.cluster_id).map_err(Status::failed_precondition)?;
        let what = (!request.name.is_empty()).then(|| format!("set {} to {}", request.name, request.value));
        let under_way = what.map(|what| audit::UnderWay::new(self.pipeline.identity.id, &caller, what));
        let reply = controls::settings(self.controls.as_deref(), request).await;
        if let Some(under_way) = under_way {
            under_way.ended(reply.as_ref().ok().map(|reply| audit::done_unless(&reply.refused)));
        }
        reply.map(Response::new)
    }

    async fn drain(
        &self,
        request: Request<admin::DrainRequest>,
    ) -> Result<Response<admin::DrainReply>, Status> {
        let caller = Caller::of(request.extensions());
        let admin::DrainRequest { cluster_id, end, expected } = request.into_inner();
        self.check_target(&cluster_id, expected).map_err(Status::failed_precondition)?;
        let what = if end { "end the drain" } else { "drain the node" };
        let under_way = audit::UnderWay::new(self.pipeline.identity.id, &caller, what.to_owned());
        let reply = controls::drain(self.controls.as_deref(), !end).await;
        under_way.ended(reply.as_ref().ok().map(|reply| audit::done_unless(&reply.refused)));
        reply.map(Response::new)
    }

    async fn confirm(
        &self,
        request: Request<admin::ConfirmRequest>,
    ) -> Result<Response<admin::ConfirmReply>, Status> {
        let caller = Caller::of(request.extensions());
        let admin::ConfirmRequest { cluster_id, expected } = request.into_inner();
        self.check_target(&cluster_id, expected).map_err(Status::failed_precondition)?;
        let (handle, node) = (&self.pipeline.handle, self.pipeline.identity.id);
        if !handle.follows_ctrlers() {
            return Err(Status::failed_precondition(
                "this node does not belong to a shard group, and never waits for the controllers",
            ));
        }
        if handle.shard_wait().is_some() {
            tracing::warn!(target: "eraft::node", %node, "an operator has consented to serving without the controllers' confirmation");
        }
        handle.update_gate(|gate| gate.confirmation.consent());
        caller.audit(node, || "serve without the controllers' confirmation".to_owned(), "done");
        if handle.shard_wait().is_some() {
            // A new leader may not have applied its last config yet. If it cannot catch up, the reply says what it lacks.
            let deadline = self.pipeline.surroundings.clock.now().after(CATCH_UP_MAX);
            let _ = self.pipeline.catch_up(self.pipeline.machine.status_query(), deadline).await;
            handle.refresh_gate().await;
        }
        let refused = match handle.shard_wait() {
            Some(Wait::Config(config)) => format!(
                "the group now allows backups, but serves no keys: it has reached shard config {config} before, and runs on older \
                 disks; start it on its latest ones, or start the controllers"
            ),
            Some(Wait::Confirmation) | None => String::new(),
        };
        Ok(Response::new(admin::ConfirmReply { refused }))
    }

    async fn profile(
        &self,
        request: Request<admin::ProfileRequest>,
    ) -> Result<Response<admin::ProfileReply>, Status> {
        let caller = Caller::of(request.extensions());
        let admin::ProfileRequest { cluster_id, seconds } = request.into_inner();
        self.pipeline.check_cluster(&cluster_id).map_err(Status::failed_precondition)?;
        let reply = controls::profile(self.controls.as_deref(), seconds).await?;
        let what = || format!("take a profile of {seconds} s");
        caller.audit(self.pipeline.identity.id, what, audit::done_unless(&reply.refused));
        Ok(Response::new(reply))
    }

    async fn transfer_leadership(
        &self,
        request: Request<admin::TransferRequest>,
    ) -> Result<Response<admin::TransferReply>, Status> {
        use admin::transfer_reply::Outcome;
        let caller = Caller::of(request.extensions());
        let admin::TransferRequest { to, wait_ms, cluster_id, expected } = request.into_inner();
        self.check_target(&cluster_id, expected).map_err(Status::failed_precondition)?;
        let wait = Duration::from_millis(wait_ms.min(DEADLINE_MS_MAX));
        let what = format!("transfer the leadership to {}", NodeId(to));
        let under_way = audit::UnderWay::new(self.pipeline.identity.id, &caller, what);
        if let Some(why) = self.pipeline.handle.objection_to_leader(NodeId(to)).await {
            under_way.ended(Some(why));
            let outcome = Some(Outcome::Refused(format!("{why}; see `eraft inspect`")));
            return Ok(Response::new(admin::TransferReply { outcome, leader_address: String::new() }));
        }
        let transfer = self.pipeline.handle.transfer(NodeId(to));
        let mut leader_address = String::new();
        let outcome = match self.pipeline.surroundings.clock.timeout(wait, transfer).await {
            Some(Ok(leader)) => Outcome::Leader(leader.0),
            Some(Err(TransferError::NotLeader(leader))) => {
                let leader = leader.map_or(0, |node| node.0);
                leader_address = self.pipeline.address_of(leader);
                Outcome::NotLeader(leader)
            }
            Some(Err(error @ TransferError::Stopped)) => Outcome::Unknown(error.to_string()),
            Some(Err(error)) => Outcome::Refused(error.to_string()),
            None => Outcome::Unknown("no node became leader before the timeout".to_owned()),
        };
        under_way.ended(match &outcome {
            Outcome::Leader(_) => Some("done"),
            Outcome::Refused(why) | Outcome::Unknown(why) => Some(why.as_str()),
            Outcome::NotLeader(_) => None, // the command asks the leader next
        });
        Ok(Response::new(admin::TransferReply { outcome: Some(outcome), leader_address }))
    }
}
