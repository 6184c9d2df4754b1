//! Identity checks on requests. The receiver makes them before a request has any effect, and never changes its own state because
//! of an identity that a caller names.
//!
//! The pipeline checks the route of every request. Requests to the controllers and those of a migration also name identities in their
//! operation. An identity that is absent is not checked, except for the confirmation of a shard.

use super::services::NodePipeline;
use crate::replica::LogVersion;
use crate::replica::{Denial, Service};
use crate::service::pipeline::replies::{accepted, denied, refusal};
use crate::service::pipeline::route::Mismatch;
use eraft_base::mutants::mutate;
use eraft_base::types::GroupId;
use eraft_client::internal::*;
use eraft_env::timers::Moment;
use eraft_machine::ctrler::{handovers, registry};
use eraft_proto::ctrler::Query;
use eraft_proto::fencing::Relation;
use eraft_proto::kv as pb;
use eraft_proto::kv::{RefusedReason, done, request};
use eraft_proto::raft::{GroupIdentity, Identities};
use eraft_proto::shardkv::ConfirmRequest;

/// Checks that a request from another group was meant for a node with the identities `own`.
fn check_operation(
    operation: &request::Operation,
    own: Identities,
    service: Service,
) -> Result<(), Mismatch> {
    let (sender, expected) = match operation {
        request::Operation::Query(query) => (query.sender, None),
        request::Operation::Report(report) => (report.sender, None),
        request::Operation::Advertise(advertise) => (advertise.sender, None),
        request::Operation::Pull(pull) => (pull.sender, pull.expected),
        request::Operation::Arrived(confirm) => (confirm.sender, confirm.expected),
        _ => return Ok(()),
    };
    if let Some(expected) = sender.and_then(|sender| sender.cluster) {
        let own = own.of_cluster();
        // Two shard groups may have seen different epochs of their controllers.
        let matches = match service {
            Service::Shard(_) => own.relation_to(expected) != Relation::Foreign,
            Service::Ctrler | Service::Kv => own.satisfies(expected),
        };
        if !matches {
            return Err(Mismatch::Cluster { expected, own });
        }
    }
    match expected {
        Some(expected) if !own.of_group().is_exactly(expected) => {
            Err(Mismatch::Group { expected, own: own.of_group() })
        }
        _ => Ok(()),
    }
}

impl NodePipeline {
    /// Checks the sender and the receiver that an operation names, and removes what must not enter the log yet.
    pub(crate) fn check_identities(&self, operation: &mut request::Operation) -> Result<(), Mismatch> {
        let request::Operation::Report(report) = operation else {
            mutate!(self.handle.mutants(), (), FencingRequestUnchecked => return Ok(()));
            return self.check_addressee(operation);
        };
        if !self.handle.all_apply(LogVersion::HANDOVER_ENDS) {
            report.handover = None;
        }
        self.check_addressee(operation)
    }

    fn check_addressee(&self, operation: &request::Operation) -> Result<(), Mismatch> {
        use request::Operation::{Advertise, Arrived, Pull, Query, Report};
        // Clients' operations name no identities, so they skip the lock.
        if !matches!(operation, Query(_) | Report(_) | Advertise(_) | Pull(_) | Arrived(_)) {
            return Ok(());
        }
        check_operation(operation, self.handle.identities(), self.identity.service)
    }

    /// Checks that an operator's request was meant for this group in this epoch.
    pub(crate) fn check_expected(&self, expected: Option<GroupIdentity>) -> Result<(), Mismatch> {
        let own = self.handle.identities().of_group();
        match expected {
            Some(expected)
                if own.relation_to(expected) != Relation::Same || (own.id == 0 && expected.id != 0) =>
            {
                Err(Mismatch::Group { expected, own })
            }
            _ => Ok(()),
        }
    }

    /// Answers a linearizable query for the identities that the controllers have recorded.
    pub(crate) async fn registry(&self, id: u64, query: &Query, deadline: Moment) -> pb::Reply {
        if let Err(denial) = self.catch_up(self.machine.status_query(), deadline).await {
            return denied(id, &denial);
        }
        let Some(Ok(state)) = self.handle.copy_state().await else { return denied(id, &Denial::Unhealthy) };
        let groups: Vec<u64> = query.identity_of.into_iter().chain(query.second_identity_of).collect();
        let found = registry::look_up(&state, &groups, self.handle.identities().of_group());
        let found = found.and_then(|mut answer| {
            if query.handovers {
                answer.registry.get_or_insert_default().handovers = handovers::all(&state)?;
            }
            Ok(answer)
        });
        match found {
            Ok(mut answer) => {
                if let Some(registry) = &mut answer.registry {
                    // Groups of 0.1.8 report no versions and no addresses without these two fields.
                    registry.version_floor.get_or_insert(0);
                    registry.accepts_addresses = true;
                    registry.accepts_handovers = self.handle.all_apply(LogVersion::HANDOVER_ENDS);
                }
                accepted(id, done::Result::Query(answer), state.at.index.0)
            }
            Err(error) => {
                self.handle.report_unreadable(error).await;
                denied(id, &Denial::Unhealthy)
            }
        }
    }

    /// Asks the controllers whether the sender of `confirm` is the recorded new owner of the shard. This group deletes
    /// its copy of the shard after the confirmation, so it does not rely on the sender's own check.
    #[allow(clippy::result_large_err, reason = "the error is the reply")]
    pub(crate) async fn check_new_owner(
        &self,
        id: u64,
        confirm: &ConfirmRequest,
        deadline: Moment,
    ) -> Result<(), pb::Reply> {
        let group = GroupId(confirm.by.unwrap_or_default().group);
        self.check_recorded(id, group, confirm.sender.unwrap_or_default().of_group(), deadline).await
    }

    /// Asks the controllers whether they still record this group, before it freezes a shard for a pull. The identity
    /// that the pull expects is not enough: the sender may have looked it up before a forced recovery.
    #[allow(clippy::result_large_err, reason = "the error is the reply")]
    pub(crate) async fn check_source(&self, id: u64, deadline: Moment) -> Result<(), pb::Reply> {
        mutate!(self.handle.mutants(), (), FencingRequestUnchecked => return Ok(()));
        let Service::Shard(group) = self.identity.service else { return Ok(()) };
        self.check_recorded(id, group, self.handle.identities().of_group(), deadline).await
    }

    /// Returns the refusal of request `id`, unless the controllers' record allows `found` to act for `group`.
    #[allow(clippy::result_large_err, reason = "the error is the reply")]
    async fn check_recorded(
        &self,
        id: u64,
        group: GroupId,
        found: GroupIdentity,
        deadline: Moment,
    ) -> Result<(), pb::Reply> {
        let Some(ctrlers) = &self.services.ctrlers_client else { return Ok(()) };
        // A follower refers the sender to the leader instead.
        if self.handle.leadership().term().is_none() {
            self.catch_up(self.machine.status_query(), deadline)
                .await
                .map_err(|denial| denied(id, &denial))?;
        }
        let clock = &self.surroundings.clock;
        let groups = [group];
        let asked =
            clock.timeout(deadline.since(clock.now()), ctrlers.registry(self.handle.identities(), &groups));
        let Some(Ok((registry, _))) = asked.await else {
            mutate!(self.handle.mutants(), (), FencingCheckFailsOpen => return Ok(()));
            let detail = "cannot verify the shard migration: the controllers did not answer";
            return Err(refusal(id, RefusedReason::RefusedDeadline, detail));
        };
        registry.of(group).check(found).map_err(|recorded| {
            let detail = Mismatch::Unrecorded { group, recorded, found }.to_string();
            refusal(id, RefusedReason::RefusedForbidden, detail)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_proto::shardkv::Pull;

    const SHARD: Service = Service::Shard(GroupId(100));

    fn identity(id: u64, epoch: u64, nonce: u64) -> Option<GroupIdentity> {
        Some(GroupIdentity { id, epoch, nonce })
    }

    #[test]
    fn check_operation_rejects_a_pull_for_another_epoch_or_another_cluster() {
        let own = Identities { group: identity(7, 1, 11), cluster: identity(3, 0, 0), log_version: 0 };
        let pull = |cluster, expected| {
            let sender = Some(Identities { group: identity(8, 0, 0), cluster, log_version: 0 });
            check_operation(
                &request::Operation::Pull(Pull { sender, expected, ..Pull::default() }),
                own,
                SHARD,
            )
        };
        assert_eq!(pull(own.cluster, own.group), Ok(()));
        assert_eq!(pull(None, None), Ok(()), "the sender has no identities yet");
        assert_eq!(
            pull(identity(3, 1, 5), own.group),
            Ok(()),
            "only the sender knows of the controllers' recovery"
        );
        assert!(
            matches!(pull(own.cluster, identity(7, 0, 0)), Err(Mismatch::Group { .. })),
            "not recorded yet"
        );
        assert!(matches!(pull(own.cluster, identity(7, 2, 12)), Err(Mismatch::Group { .. })));
        assert!(matches!(pull(own.cluster, identity(9, 1, 11)), Err(Mismatch::Group { .. })));
        assert!(matches!(pull(identity(4, 0, 0), own.group), Err(Mismatch::Cluster { .. })));
    }

    #[test]
    fn check_operation_rejects_a_query_at_superseded_or_foreign_controllers() {
        let query = |own| {
            let sender =
                Some(Identities { group: identity(8, 0, 0), cluster: identity(3, 1, 11), log_version: 0 });
            let operation = request::Operation::Query(Query { sender, ..Query::default() });
            check_operation(
                &operation,
                Identities { group: own, cluster: own, log_version: 0 },
                Service::Ctrler,
            )
            .is_ok()
        };
        assert!(query(identity(3, 1, 11)) && query(identity(3, 2, 12)));
        assert!(!query(identity(3, 0, 0)) && !query(identity(3, 1, 12)) && !query(identity(4, 1, 11)));
    }
}
