//! The class of every oracle of the clusters, schedulers and models.

use serde::Serialize;

/// The kind of rule that an oracle checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Class {
    /// Nothing wrong is ever stored or answered.
    Safety,
    /// Work ends once faults have stopped.
    Liveness,
    /// A rule of this design, such as pre-vote, a placement policy, or a bound on time or space. A correct protocol may break it.
    Premise,
}

const SAFETY: &[&str] = &[
    "raft.election_safety",
    "raft.leader_append_only",
    "raft.log_matching",
    "raft.leader_completeness",
    "raft.state_machine_safety",
    "raft.commit_current_term",
    "raft.vote_once",
    "raft.quorum",
    "raft.adjacent_majorities",
    "raft.monotonic",
    "raft.ack_durable",
    "raft.read_index",
    "raft.snapshot",
    "raft.founding",
    "ctrler.deterministic",
    "ctrler.refused",
    "ctrler.linearizable",
    "shard.single_owner",
    "shard.no_loss",
    "shard.config_order",
    "shard.position",
    "shard.refused",
    "fencing.foreign",
    "fencing.superseded",
    "fencing.handover",
    "fencing.guards",
    "admin.backup",
    "admin.copies",
    "admin.settings",
    "admin.status",
    "admin.compare",
    "admin.bad_start",
    "admin.directories",
    "admin.data_lost",
    "kv.exactly_once",
    "kv.linearizable",
    "kv.durability",
    "kv.replicas_equal",
    "kv.model",
    "api.write",
    "api.read",
    "api.refusal",
    "api.status",
    "txn.serializable",
    "txn.atomic",
    "txn.answer",
    "lease.not_early",
    "watch.events",
    "version.rises",
    "gateway.error_code",
    "gateway.idempotency",
    "gateway.watch_order",
    "sim.script",
    "sim.exit",
    "sim.panic",
];

const LIVENESS: &[&str] = &[
    "shard.no_leak",
    "shard.gc",
    "admin.catch_up",
    "txn.locks_end",
    "txn.fairness",
    "lease.expires",
    "watch.last_write",
    "gateway.watch_liveness",
    "sim.liveness",
    "sim.no_lost_wakeup",
    "raft.liveness",
];

const PREMISES: &[&str] = &[
    "raft.premises",
    "raft.pre_vote",
    "raft.check_quorum",
    "raft.transfer",
    "raft.flow_control",
    "ctrler.balanced",
    "ctrler.minimal",
    "ctrler.compaction",
    "shard.premises",
    "shard.chunk",
    "admin.shutdown",
    "admin.drain",
    "admin.autoscale",
    "admin.load",
    "availability.leader",
    "availability.clients",
    "availability.catch_up",
    "availability.failover",
    "availability.handover",
    "availability.progress",
    "resource.flow_control",
    "resource.log",
    "resource.reserve",
    "resource.space",
    "resource.retries",
    "resource.sessions",
    "resource.disk",
    "resource.idle",
    "driver.premises",
    "boundary.premises",
    "kv.sessions_bounded",
];

/// The number of oracles.
pub(crate) const COUNT: usize = SAFETY.len() + LIVENESS.len() + PREMISES.len();

/// Every oracle's ID with its class.
pub fn all() -> impl Iterator<Item = (&'static str, Class)> {
    let classes = [(SAFETY, Class::Safety), (LIVENESS, Class::Liveness), (PREMISES, Class::Premise)];
    classes.into_iter().flat_map(|(ids, class)| ids.iter().map(move |id| (*id, class)))
}

impl Class {
    /// The class of `oracle`, or `None` if there is no such oracle.
    pub fn of(oracle: &str) -> Option<Self> {
        all().find_map(|(id, class)| (id == oracle).then_some(class))
    }

    /// The name in listings.
    pub fn word(self) -> &'static str {
        match self {
            Self::Safety => "safety",
            Self::Liveness => "liveness",
            Self::Premise => "premise",
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_oracle_has_exactly_one_class() {
        let classified: BTreeSet<&str> = all().map(|(id, _)| id).collect();
        assert_eq!(classified.len(), COUNT, "an oracle is listed twice");
        for id in crate::oracles::ids() {
            assert!(classified.contains(id), "add {id} to a class in oracle_classes.rs");
        }
    }
}
