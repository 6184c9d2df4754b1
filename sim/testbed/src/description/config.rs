//! The settings of a test, from which plans are generated.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_testbed_os::stored::DiskModel;

use super::commands::Command;
use super::nodes::Nodes;
use super::oracles::Checks;
use super::workload::Generate;
use crate::plan::{DURATION_MAX, Fault, FaultKind, INVOCATIONS_MAX, OPERATIONS_MAX};
use crate::rng::Rng;
use crate::warnings::Levels;

/// This outlasts a timeout of ten minutes.
pub(crate) const DEFAULT_OUTAGE_MAX: Duration = Duration::from_secs(12 * 60);

/// The guarantees that a sans-IO protocol expects from its transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Network {
    /// Each pair of nodes has an ordered connection, as with TCP. Messages are lost only when a partition, a reset or a crash
    /// closes it. Both nodes get [`Protocol::reconnected`](crate::Protocol::reconnected) when it opens again.
    Streams,
    /// Messages can be lost, duplicated and reordered, as with UDP.
    Datagrams,
}

/// The final reads of a test's clients.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "programs"), allow(dead_code, reason = "only the models of programs have them"))]
pub(crate) struct ReadBack {
    /// The reads of all that an operation writes. A read can be repeated at will.
    pub reads: fn(&serde_json::Value) -> Vec<serde_json::Value>,
    /// The time for which each is repeated, unless the test has a recovery check.
    pub limit: Duration,
}

/// The settings that all kinds of test have.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub name: String,
    pub kind: Kind,
    pub nodes: Nodes,
    pub checks: Checks,
    pub has_script: bool,
    /// The patterns of the enabled faults, or `None` for the default ones.
    pub fault_patterns: Option<Vec<String>>,
    /// Whether those are a default, and not the test's own choice.
    pub has_default_faults: bool,
    /// The faults that every plan has.
    pub scripted_faults: Vec<Fault>,
    pub leader_label: String,
    /// The label of the node that performs actions, if it is not the leader.
    pub action_label: Option<String>,
    pub actions: Vec<String>,
    pub latency_max: Duration,
    pub fault_phase: Duration,
    /// The shortest calm phase, if no oracle needs a longer one.
    pub calm: Option<Duration>,
    pub operations_max: u64,
    pub clients: u64,
    pub timeout: Duration,
    pub retries: bool,
    /// Generates the final operations, which then go to all members in turn.
    pub final_operation: Option<Generate>,
    /// If set, each run ends by reading everything that its operations may have written.
    pub read_back: Option<ReadBack>,
    pub seeds: u64,
    pub warnings: Levels,
    /// The error about a name that a builder has given for a warning, and that is not an ID.
    pub unknown_warning: Option<String>,
}

/// The kind of a test, with the settings that only this kind has.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "programs"), allow(dead_code, reason = "each kind has its feature"))]
pub(crate) enum Kind {
    Protocol(ProtocolSettings),
    Service(Disks),
    Programs(ProgramSettings),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ProtocolSettings {
    pub network: Network,
    pub tick: Duration,
}

/// The disks of the simulated kernel. Without a number, the kernel's default applies.
#[derive(Clone, Copy, Debug, Default)]
#[cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only the simulated kernel has such disks"))]
pub(crate) struct Disks {
    pub model: DiskModel,
    /// The size of the unit that a disk writes atomically.
    pub sector_bytes: Option<usize>,
    pub bytes: Option<usize>,
}

/// What the plans of a test of programs depend on.
#[derive(Clone, Debug)]
pub(crate) struct ProgramSettings {
    pub disks: Disks,
    pub commands: Vec<Command>,
    pub invocations_max: u64,
    pub outage_max: Duration,
    /// Whether the test sets `max_outage`, so that a failure during an outage counts like any other.
    #[cfg_attr(not(feature = "programs"), allow(dead_code, reason = "only programs have outages"))]
    pub must_outlast_outages: bool,
    /// Whether workloads run during outages, if the test has chosen that.
    pub in_flight: Option<bool>,
    /// Whether the test sets `recovers_within`.
    #[cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only programs have outages"))]
    pub bounds_recovery: bool,
    /// In a crash test, the number of file operations of the workload command.
    pub crash_points: Option<u64>,
    pub date: Option<u64>,
    pub has_switches: bool,
    /// Whether the switches include holds at instructions.
    pub has_holds: bool,
    pub has_precise_timers: bool,
    pub counts_from_zero: bool,
}

impl ProgramSettings {
    /// Whether a command takes part in the runs with a seed for their settings.
    pub fn is_selected(&self, command: &Command, seed: u64) -> bool {
        let mut templates: Vec<&String> = self.commands.iter().flat_map(|it| &it.template).collect();
        templates.sort_unstable();
        templates.dedup();
        command.template.as_ref().is_none_or(|own| own == Rng::new(seed, "template").pick(&templates))
    }

    /// The commands that plans invoke, with their positions among all commands.
    pub fn workloads(&self) -> Vec<(usize, &Command)> {
        self.commands.iter().enumerate().filter(|(_, command)| command.stage.is_workload()).collect()
    }
}

impl Kind {
    /// The disks, if the test runs on the simulated kernel.
    pub fn disks(&self) -> Option<Disks> {
        match self {
            Self::Protocol(_) => None,
            Self::Service(disks) | Self::Programs(ProgramSettings { disks, .. }) => Some(*disks),
        }
    }

    pub fn programs(&self) -> Option<&ProgramSettings> {
        if let Self::Programs(settings) = self { Some(settings) } else { None }
    }

    pub fn is_crash_test(&self) -> bool {
        self.programs().is_some_and(|it| it.crash_points.is_some())
    }

    fn supports(&self, fault: FaultKind) -> bool {
        use FaultKind::*;
        if fault == ProcessKill {
            return self.programs().is_some();
        }
        let Self::Protocol(ProtocolSettings { network, .. }) = self else { return true };
        match fault {
            Loss | Duplicate | HoldCopy => *network == Network::Datagrams,
            Reset => *network == Network::Streams,
            DiskSlow | DiskFull | DiskError | DnsSlow | Move | Terminate => false,
            _ => true,
        }
    }
}

impl Config {
    pub fn new(name: &str, kind: Kind) -> Self {
        Self {
            name: name.to_owned(),
            kind,
            nodes: Nodes::default(),
            checks: Checks::default(),
            has_script: false,
            fault_patterns: None,
            has_default_faults: false,
            scripted_faults: Vec::new(),
            leader_label: "leader".to_owned(),
            action_label: None,
            actions: Vec::new(),
            latency_max: Duration::from_millis(10),
            fault_phase: Duration::from_secs(5),
            calm: None,
            operations_max: 100,
            clients: 0,
            timeout: Duration::from_secs(1),
            retries: false,
            final_operation: None,
            read_back: None,
            seeds: 100,
            warnings: Levels::default(),
            unknown_warning: None,
        }
    }

    /// A service with three or five nodes and three clients.
    #[cfg(test)]
    pub fn example() -> Self {
        let nodes = Nodes { sizes: vec![3, 5], ..Nodes::default() };
        Self { nodes, clients: 3, ..Self::new("test", Kind::Service(Disks::default())) }
    }

    /// The faults that plans may contain.
    pub fn fault_kinds(&self) -> Vec<FaultKind> {
        let is_selected = |kind: &FaultKind| match &self.fault_patterns {
            Some(patterns) => patterns.iter().any(|pattern| kind.matches(pattern)),
            // A handled SIGTERM reaches all nodes, and few systems promise to survive the others.
            None => !matches!(
                kind,
                FaultKind::DiskFull
                    | FaultKind::DiskError
                    | FaultKind::Move
                    | FaultKind::Terminate
                    | FaultKind::ProcessKill
            ),
        };
        self.supported().filter(is_selected).collect()
    }

    /// Each pattern of faults that the test has chosen, with the IDs of its kinds. A crash test says itself what it has covered.
    pub fn named_faults(&self) -> BTreeMap<String, Vec<String>> {
        let patterns = self.fault_patterns.iter().flatten();
        let kinds = |pattern| {
            self.supported().filter(|it| it.matches(pattern)).map(|it| it.id().to_owned()).collect()
        };
        let patterns = patterns.filter(|_| !self.has_default_faults && !self.kind.is_crash_test());
        patterns.map(|pattern| (pattern.clone(), kinds(pattern))).collect()
    }

    /// The settings of a test that has programs on several hosts, and random faults.
    pub fn distributed(&self) -> Option<&ProgramSettings> {
        let has_peers = self.clients > 0 || self.nodes.are_several();
        self.kind
            .programs()
            .filter(|it| has_peers && it.crash_points.is_none() && !self.fault_kinds().is_empty())
    }

    /// The shortest fault phase in which all scripted faults can end.
    pub fn scripted_ms(&self) -> u64 {
        self.scripted_faults.iter().map(|fault| fault.at_ms + fault.duration_ms).max().unwrap_or(0)
    }

    /// The time after an outage in which nothing is checked yet. A program that doubles its pauses may need as long again to retry,
    /// unless the test has promised less.
    #[cfg(feature = "tokio")]
    pub fn backoff_ms(&self, outage: &Fault) -> u64 {
        use super::commands::Stage::{Prepare, Setup};
        let Some(settings) = self.kind.programs().filter(|it| !it.bounds_recovery) else { return 0 };
        let has_checks =
            self.clients > 0 || settings.commands.iter().any(|it| !matches!(it.stage, Prepare | Setup));
        if has_checks { outage.duration_ms } else { 0 }
    }

    /// The longest fault phase of a plan without an outage.
    pub fn longest_phase_ms(&self) -> u64 {
        self.after_scripted_ms(self.fault_phase.as_millis() as u64)
    }

    /// The fault phase that goes on for `rest_ms` after the scripted faults, so that workloads also meet the recovered hosts.
    pub fn after_scripted_ms(&self, rest_ms: u64) -> u64 {
        (self.scripted_ms() + rest_ms).min(DURATION_MAX.as_millis() as u64).max(self.scripted_ms())
    }

    /// Whether a fault may stop a thread inside a disk operation. A test that allows a crash inside a sync has no global locks
    /// around those.
    pub fn halts_in_calls(&self) -> bool {
        self.has_script || self.fault_kinds().contains(&FaultKind::CrashAtSync)
    }

    pub fn supported(&self) -> impl Iterator<Item = FaultKind> {
        FaultKind::ALL.into_iter().filter(|kind| self.kind.supports(*kind))
    }

    /// The time without faults, after which the final operations start.
    pub fn calm_phase(&self) -> Duration {
        self.checks.recovery.max(self.checks.convergence).max(self.calm).unwrap_or(self.timeout)
    }

    /// Describes the first setting that is out of range.
    pub fn validate(&self) -> Result<(), String> {
        self.nodes.validate()?;
        self.unknown_warning.clone().map_or(Ok(()), Err)?;
        if self.operations_max > OPERATIONS_MAX {
            return Err(format!("operations({}): use at most {OPERATIONS_MAX}", self.operations_max));
        }
        if self.kind.programs().is_some_and(|it| !(1..=INVOCATIONS_MAX).contains(&it.invocations_max)) {
            return Err(format!("use from 1 to {INVOCATIONS_MAX} invocations"));
        }
        let sector_bytes = self.kind.disks().and_then(|disks| disks.sector_bytes);
        if let Some(bytes) = sector_bytes.filter(|bytes| !bytes.is_power_of_two() || *bytes > 4_096) {
            return Err(format!("sector_size({bytes}): use a power of two from 1 to 4096"));
        }
        let tick = if let Kind::Protocol(it) = self.kind { Some(("tick", it.tick)) } else { None };
        let durations = [
            ("latency", self.latency_max),
            ("fault_phase", self.fault_phase),
            ("timeout", self.timeout),
            ("check", self.calm_phase()),
        ];
        let range = Duration::from_millis(1)..=DURATION_MAX;
        if let Some((name, value)) = tick.iter().chain(&durations).find(|(_, value)| !range.contains(value)) {
            return Err(format!("{name}({value:?}): use a duration from 1 ms to one day"));
        }
        let is_unknown = |pattern: &&String| !self.supported().any(|kind| kind.matches(pattern));
        match self.fault_patterns.iter().flatten().find(is_unknown) {
            Some(pattern) => {
                let known: Vec<&str> = self.supported().map(FaultKind::id).collect();
                Err(format!(
                    "faults: `{pattern}` matches no fault of this test; use one of {}",
                    known.join(", ")
                ))
            }
            None => Ok(()),
        }
    }
}
