//! Records the facts of a finished run, from which the [rules](crate::warnings::rules) derive its warnings.

use std::sync::atomic::Ordering;

use eraft_testbed_os::kernel::{self, Host};

use super::inbox::FIRST_LABEL;
use super::run::Run;
use super::supervisor::Programs;
use crate::description::commands::Stage;
use crate::description::programs::containers::Condition;
use crate::hosts::Driver;
use crate::lock::lock;
use crate::plan::Invocation;
use crate::recording::outcome::Outcome;
use crate::recording::property::Claim;
use crate::warnings::rules::{CrashPoint, HostFacts, Injection, RunFacts};

impl Driver<'_, Programs<'_>> {
    pub(super) fn facts(&self, outcome: &Outcome) -> RunFacts {
        let (run, plan) = (&self.supervisor.run, self.plan);
        let scripted =
            plan.faults.iter().enumerate().filter(|(_, it)| self.config.scripted_faults.contains(it));
        let injections = scripted.map(|(place, fault)| Injection {
            kind: fault.kind,
            hosts: plan.names(&fault.nodes),
            at_ms: fault.at_ms,
            is_idle: outcome.hits.get(&place).is_some_and(|hit| hit.is_idle),
            is_cut_short: outcome.lasted_ms(place) < Some(fault.duration_ms),
        });
        let is_baseline = plan.crash.is_some() && plan.faults.is_empty();
        let has_begun =
            |it: &Invocation| lock(&self.shared.command_names).contains_key(&(FIRST_LABEL + it.id));
        RunFacts {
            has_failed: outcome.violation.is_some(),
            has_faults: !outcome.hits.is_empty(),
            has_workloads: plan.invocations.iter().any(has_begun),
            has_checks: self.has_checks(outcome),
            has_images: run.installation.has_images(),
            has_traffic: run.has_traffic.load(Ordering::Relaxed) || run.shares_volumes(),
            is_piped: self.config.kind.is_crash_test()
                && !run.installation.launches().any(|it| it.wants_terminal),
            printed: if is_baseline { run.printed() } else { Vec::new() },
            hosts: (0..self.shared.nodes.len()).map(|host| run.host_facts(host)).collect(),
            injections: injections.collect(),
            crash_point: self.crash_point(outcome),
        }
    }

    /// The command `crash` counts the operations itself, so its plans have none.
    fn crash_point(&self, outcome: &Outcome) -> Option<CrashPoint> {
        let points = self.config.kind.programs()?.crash_points?;
        let trigger = self.plan.faults.first()?.trigger.as_ref()?;
        self.plan.crash.is_none().then_some(CrashPoint {
            points,
            skipped: trigger.skipped,
            has_struck: outcome.hits.contains_key(&0),
            operations: outcome.disk_operations.0,
        })
    }

    /// Whether a command, a client or a property looks at the programs' results.
    pub(super) fn has_checks(&self, outcome: &Outcome) -> bool {
        let mut commands = self.config.kind.programs().into_iter().flat_map(|it| &it.commands);
        commands.any(|it| !matches!(it.stage, Stage::Setup | Stage::Ready))
            || self.shared.clients > 0
            || outcome.properties.values().any(|it| it.claim != Claim::Command)
    }
}

impl Run {
    fn host_facts(&self, host: Host) -> HostFacts {
        let role = self.hosts(host).map_or("", |it| it.name());
        let tables = self.installation.test.hosts.iter();
        let waiters = tables.filter(|it| it.depends_on.get(role) == Some(&Condition::Healthy));
        HostFacts {
            name: self.shared.lane(host),
            role: role.to_owned(),
            is_lasting_service: self.is_service(host) && !self.is_one_shot(host),
            has_listened: kernel::listen_count(host) > 0,
            has_completed: self.has_completed(host),
            lacks_health_check: self.lacks_health_check(host),
            awaited_by: waiters.map(|it| it.name().to_owned()).collect(),
        }
    }

    fn shares_volumes(&self) -> bool {
        super::volumes::are_shared(&self.volume_uses())
    }
}
