//! Removes the random faults and the oracles of a plan that do not fit the rest of it. One scenario can therefore enable all
//! features, although some of them exclude each other.

use eraft_env::buggify::Point;

use super::faults::SCRIPTED;
use super::{FaultEvent, Plan};
use crate::scenario::ActionKind::{
    self, ClientApi, ClientApplication, ClientGateway, ClientTransactions, DiskSmall, OpsAutoscale,
    OpsDataLost, OpsDirectories, OpsRecover, OpsRestoreGroup, OpsSettings, OpsUpgrade,
};
use crate::scenario::fault::Requirement::{FixedMembership, ShardGroups, SpareNodes, StandaloneGroup};
use crate::scenario::{Action, Catalogue, Heal, Impact, RotStore, Target};

/// If the first random `client.transactions` is this late, the run may postpone it to the end of the faults.
const LATE_TRANSACTIONS_MS: u64 = 2_000;

/// Whether a run with `kind` cannot have `other`.
fn excludes(kind: ActionKind, other: ActionKind) -> bool {
    match kind {
        // The operator's tools and the other clients need the key-value machine.
        ClientApplication => other != kind && other.catalogue() != Catalogue::Fault,
        // These use a separate cluster, which nothing else affects. The run's own cluster would only idle beside it.
        OpsDirectories | OpsRestoreGroup => other != kind,
        // API clients call the gateways themselves, and their oracles allow no loss of keys.
        ClientApi => matches!(other, ClientGateway | OpsDataLost),
        // availability.progress expects every node to return with its data, and every write to be accepted.
        _ if kind.is_degradation() => {
            other.impact() == Impact::ClientsPermanently
                || matches!(other, DiskSmall | OpsRecover | OpsDataLost | OpsAutoscale | OpsSettings)
        }
        _ => false,
    }
}

impl ActionKind {
    /// Whether one run can have both entries.
    pub fn can_meet(self, other: Self) -> bool {
        let has = |requirement| [self, other].iter().any(|kind| kind.requirements().contains(&requirement));
        let is_contradictory =
            has(SpareNodes) && has(FixedMembership) || has(ShardGroups) && has(StandaloneGroup);
        !is_contradictory && !excludes(self, other) && !excludes(other, self)
    }
}

impl FaultEvent {
    /// Whether the seed has chosen this fault, and not the scenario's author.
    pub fn is_random(&self) -> bool {
        !self.id.starts_with(SCRIPTED)
    }

    /// The index of the scenario's `[[faults]]` entry that this fault comes from.
    pub fn index_in_scenario(&self) -> Option<usize> {
        self.id.strip_prefix(SCRIPTED)?.parse::<usize>().ok()?.checked_sub(1)
    }
}

impl Plan {
    /// `heals_all` is a random choice for a plan with administrative operations.
    pub(super) fn make_compatible(&mut self, heals_all: bool) {
        let is_transactions = |fault: &FaultEvent| fault.kind() == ClientTransactions && fault.is_random();
        let first_ms = self.faults.iter().find(|fault| is_transactions(fault)).map(|fault| fault.at_ms);
        for kind in [ClientApplication, ClientApi, ClientTransactions] {
            let Some(first) = self.faults.iter().find(|fault| fault.kind() == kind && fault.is_random())
            else {
                continue;
            };
            // The nodes are configured for these clients from the start, so all clients switch then.
            let target = Target::Clients((1..=self.configuration.workload.clients).collect());
            let first = FaultEvent { at_ms: 0, after: None, delay_after_ms: 0, target, ..first.clone() };
            self.faults.retain(|fault| fault.kind() != kind || !fault.is_random());
            self.remove_random(|other| excludes(kind, other));
            self.faults.insert(0, first);
            // API clients record no history. The oracles api.* check their calls.
            let has_history = kind == ClientTransactions;
            self.configuration
                .checks
                .retain(|id| has_history || !matches!(&id[..], "kv.linearizable" | "kv.durability"));
        }
        self.make_room_for_transactions();
        // A group that is older than the previous release cannot be upgraded node by node. All steps belong to one upgrade.
        if self.has(OpsUpgrade) {
            self.configuration.buggify.remove(Point::BootstrapWithoutId.id());
            let mut steps = self.faults.iter_mut().filter(|fault| fault.kind() == OpsUpgrade);
            if let Some(first) = steps.next() {
                steps.for_each(|step| step.action = first.action.clone());
            }
        }
        // A damaged log retires its node, and a group of an earlier release needs every member to finish its upgrade.
        if (self.has(OpsUpgrade) || self.configuration.buggify.contains_key(Point::BootstrapWithoutId.id()))
            && self.has(ClientTransactions)
        {
            self.faults.retain(|fault| {
                !fault.is_random() || fault.action != Action::DiskBitrot { store: RotStore::Log }
            });
        }
        let cluster = self.configuration.cluster.clone();
        self.remove_random(|kind| kind.check_cluster(&cluster).is_err());
        // Administrative operations are repeated after the faults, but only on groups whose members are all healthy.
        // A standby group's start command starts all of its nodes, and so does an upgrade.
        let needs_all = |kind: ActionKind| {
            (heals_all && kind.is_administrative()) || matches!(kind, OpsAutoscale | OpsUpgrade)
        };
        if self.faults.iter().any(|fault| fault.is_random() && needs_all(fault.kind())) {
            self.configuration.heal = Heal::All;
        }
        // A group then gets its first transaction while only a majority is up.
        if first_ms >= Some(LATE_TRANSACTIONS_MS)
            && self.configuration.heal == Heal::Majority
            && cluster.spares == 0
            && self.faults.iter().all(|fault| fault.kind() != OpsRecover)
            && let Some(place) = self.faults.iter().position(is_transactions)
        {
            let at_ms = self.configuration.phases.safety_ms - 1;
            let late = FaultEvent { at_ms, ..self.faults.remove(place) };
            self.faults.push(late);
        }
    }

    /// The small limits that API clients set for all nodes would reject the lists and the concurrent steps of transactions.
    fn make_room_for_transactions(&mut self) {
        let has_transactions = self.has(ClientTransactions);
        for fault in self
            .faults
            .iter_mut()
            .filter(|fault| has_transactions && fault.kind() == ClientApi && fault.is_random())
        {
            fault.action = Action::ClientApi {
                key_bytes_max: 16,
                value_bytes_max: 4_096,
                session_window: 64,
                requests_per_second: 0,
            };
            self.configuration.cluster.quota_bytes = 0;
        }
    }

    fn remove_random(&mut self, is_removed: impl Fn(ActionKind) -> bool) {
        self.faults.retain(|fault| !fault.is_random() || !is_removed(fault.kind()));
        for kind in ActionKind::ALL.into_iter().filter(|kind| is_removed(*kind)) {
            if self.faults.iter().all(|fault| fault.kind() != kind) {
                self.kinds.retain(|id| id != kind.id());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::scenario::Scenario;

    #[test]
    fn plan_has_only_faults_and_oracles_that_fit_each_other() {
        let text = "[cluster]\nspares = { choices = [0, 2] }\n[random_faults]\nsubset = true\n\
                    kinds = ['client.api', 'client.gateway', 'ops.members', 'ops.recover']";
        let (scenario, mut seen) = (Scenario::parse("s.toml", text).unwrap(), BTreeSet::new());
        for plan in (0..100).map(|seed| Plan::new(&scenario, seed)) {
            let has = |kind| plan.faults.iter().any(|fault| fault.kind() == kind);
            let has_spares = plan.configuration.cluster.spares > 0;
            assert!(!has(if has_spares { ActionKind::OpsRecover } else { ActionKind::OpsMembers }));
            assert!(!has(ClientApi) || (!has(ClientGateway) && plan.faults[0].kind() == ClientApi));
            assert_eq!(plan.configuration.checks.iter().any(|id| id == "kv.linearizable"), !has(ClientApi));
            seen.extend(plan.faults.iter().map(FaultEvent::kind));
        }
        assert_eq!(seen.len(), 4);
    }
}
