//! The plan of a run: its nodes, faults, operations and settings, as plain data.

pub(crate) mod crash;
pub(crate) mod events;
mod faults;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use eraft_testbed_core::digest::hex;
use eraft_testbed_os::stored::{Holding, Place, Scope};
pub(crate) use faults::{ABRUPT, Fault, FaultKind, InWrite, Messages, Trigger};
use serde::{Deserialize, Serialize};

/// The ID of a node. It is never 0. Messages and timelines call node 3 `n3`, unless it has a role.
pub type NodeId = u64;

/// The ID of a client operation. It is unique within a run, and a retry has the same ID.
pub type RequestId = u64;

pub(crate) const NODES_MAX: usize = 64;
pub(crate) const OPERATIONS_MAX: u64 = 100_000;
pub(crate) const INVOCATIONS_MAX: u64 = 10_000;
/// The limit of all times and durations. It keeps the arithmetic in nanoseconds from overflowing.
pub(crate) const DURATION_MAX: Duration = Duration::from_secs(86_400);
/// The years from 1980 to 2199, in seconds since 1970.
pub(crate) const DATES: std::ops::Range<u64> = 315_532_800..7_258_118_400;
/// Nanoseconds per millisecond.
pub(crate) const MS: u64 = 1_000_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// The initial members.
    pub members: Vec<NodeId>,
    /// The nodes that run, but are not members at first.
    pub spares: Vec<NodeId>,
    /// The nodes that are never members, such as a coordinator.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<NodeId>,
    /// The role of each node that has one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub roles: BTreeMap<NodeId, String>,
    /// The largest latency of a healthy link.
    pub latency_us: u64,
    /// The time at which all faults end.
    pub fault_phase_ms: u64,
    /// The source of the settings that nodes ask for, unless they are in `settings`.
    pub settings_seed: u64,
    /// For some settings, the position of the chosen value.
    pub settings: BTreeMap<String, usize>,
    pub faults: Vec<Fault>,
    pub operations: Vec<Operation>,
    pub actions: Vec<Action>,
    /// Whether a system call that is not simulated returns an error, and does not fail the run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continues_on_unknown: bool,
    /// Whether a template's `eventually_` command waits for the drivers, and does not kill them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_drivers: bool,
    /// Whether the nodes are called `n0`, `n1` and so on, as in Maelstrom.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counts_from_zero: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub invocations: Vec<Invocation>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switching: Option<Switching>,
    /// The random holds of the fault phase. Each is a switch at an instruction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holding: Option<Holding>,
    /// The switches besides those of `switching` and `holding`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub switches: Vec<Switch>,
    /// The number of worker threads that the environment asks runtimes for, or 0 to leave that to them.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub workers: u64,
    /// The interval at which the sleeps and timeouts of programs end, or 0 if they are exact.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub timer_tick_us: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_up: Option<StartUp>,
    /// Whether a TCP connection resumes only with its next retransmission after one of the plan's faults.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tcp_backs_off: bool,
    #[serde(default, skip_serializing_if = "Overlap::is_always")]
    pub overlap: Overlap,
    /// The wall clock at the start of the run, in seconds since 1970, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub date: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crash: Option<crash::Crash>,
}

/// Whether workloads run during the plan's outage.
///
/// A workload that gives up may have been executed without its acknowledgement. A check that counts on every workload having
/// succeeded would report that as lost or duplicated data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Overlap {
    /// They do.
    #[default]
    Always,
    /// The outage is the last fault, and waits until all workloads have ended.
    Never,
}

impl Overlap {
    fn is_always(&self) -> bool {
        *self == Self::Always
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// What applies until the plan begins, in place of the plan's own seed, latency, timer tick and workers.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StartUp {
    pub seed: u64,
    pub latency_us: u64,
    pub timer_tick_us: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub workers: u64,
}

/// One start of a workload command. It waits while its node is not ready.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Invocation {
    pub id: u32,
    pub at_us: u64,
    pub node: NodeId,
    /// The position of the command among the test's workload commands.
    pub workload: usize,
}

/// The random switches of the fault phase. Each holds a thread back after a system call.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Switching {
    /// The mean number of calls for each switch.
    pub one_in: u64,
    pub hold_us_max: u64,
    pub calls: Scope,
}

/// A switch after one particular call, or at an instruction that follows it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Switch {
    /// The kernel's hash of the thread and the call.
    #[serde(with = "hex")]
    pub point: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<Place>,
    pub hold_us: u64,
}

/// The limit of the counts in a [`Place`] and a [`Holding`] that cost a stop of a thread each.
const STOPS_MAX: u64 = 100_000;

const OUT_OF_RANGE: &str = "names an unknown node, or has a number that is out of range";

fn is_time(ms: u64) -> bool {
    u128::from(ms) <= DURATION_MAX.as_millis()
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Operation {
    pub id: RequestId,
    /// The start time. For a final operation, it counts from the end of the calm phase.
    pub at_us: u64,
    pub is_final: bool,
    /// The client, counted from 1.
    pub client: u64,
    /// The node that gets the first attempt.
    pub node: NodeId,
    pub op: serde_json::Value,
}

/// An administrative action, which the leader performs if there is one, and `node` otherwise.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Action {
    pub name: String,
    pub at_ms: u64,
    pub node: NodeId,
    /// The node that the action is about.
    pub subject: NodeId,
}

impl Plan {
    /// The members, followed by the spares and the other nodes.
    pub fn nodes(&self) -> Vec<NodeId> {
        [&self.members[..], &self.spares, &self.others].concat()
    }

    /// The members, followed by the spares.
    pub fn servers(&self) -> Vec<NodeId> {
        [&self.members[..], &self.spares].concat()
    }

    /// The number of clients that the operations need.
    pub fn clients(&self) -> u64 {
        self.operations.iter().map(|operation| operation.client).max().unwrap_or(0)
    }

    pub fn with_role(&self, role: &str) -> Vec<NodeId> {
        self.roles.iter().filter(|(_, other)| *other == role).map(|(node, _)| *node).collect()
    }

    /// All host names of a node. Messages and timelines use the first one.
    pub fn host_names(&self, node: NodeId) -> Vec<String> {
        let Some(role) = self.roles.get(&node) else { return vec![host_name(node)] };
        with_node_name(
            role_names(role, self.with_role(role).len(), self.number(node)),
            node,
            self.counts_from_zero,
        )
    }

    /// The position of a node among those with its role, counted from 1.
    pub fn number(&self, node: NodeId) -> usize {
        let role = self.roles.get(&node);
        self.roles.range(..=node).filter(|(_, other)| Some(*other) == role).count()
    }

    /// The name of a node in messages and timelines.
    pub fn name(&self, node: NodeId) -> String {
        self.host_names(node).swap_remove(0)
    }

    pub fn names(&self, nodes: &[NodeId]) -> String {
        nodes.iter().map(|node| self.name(*node)).collect::<Vec<_>>().join(", ")
    }

    /// Whether threads are held back, after calls or at instructions.
    pub fn has_switches(&self) -> bool {
        self.switching.is_some() || self.holding.is_some() || !self.switches.is_empty()
    }

    pub fn outage(&self) -> Option<&Fault> {
        self.faults.iter().find(|fault| fault.is_outage)
    }

    /// The position of the outage, if it waits until the workloads have ended.
    pub fn waiting_outage(&self) -> Option<usize> {
        self.faults.iter().position(|fault| fault.is_outage && self.overlap == Overlap::Never)
    }

    /// Cuts `length_ms` out of the fault phase. All that was planned for that interval happens at its start.
    pub fn cut_interval(&mut self, start_ms: u64, length_ms: u64) {
        let moved = |ms: u64| ms - ms.saturating_sub(start_ms).min(length_ms);
        for fault in &mut self.faults {
            let end_ms = moved(fault.at_ms + fault.duration_ms);
            fault.at_ms = moved(fault.at_ms);
            fault.duration_ms = end_ms - fault.at_ms;
        }
        self.starts_us().for_each(|at_us| *at_us = moved(*at_us / 1_000) * 1_000 + *at_us % 1_000);
        self.actions.iter_mut().for_each(|action| action.at_ms = moved(action.at_ms));
        self.fault_phase_ms = moved(self.fault_phase_ms);
    }

    /// Whether the calm phase may begin later than the faults end.
    #[cfg(feature = "tokio")]
    pub fn has_backoff(&self) -> bool {
        self.tcp_backs_off || self.outage().is_some()
    }

    /// The start times of the operations and invocations of the fault phase, in microseconds.
    pub fn starts_us(&mut self) -> impl Iterator<Item = &mut u64> {
        let operations = self.operations.iter_mut().filter(|it| !it.is_final).map(|it| &mut it.at_us);
        operations.chain(self.invocations.iter_mut().map(|it| &mut it.at_us))
    }

    /// The number of faults, and the number of operations, actions and invocations.
    pub fn size(&self) -> (usize, usize) {
        (self.faults.len(), self.operations.len() + self.actions.len() + self.invocations.len())
    }

    /// Describes the first inconsistency in a plan that was read from a file.
    pub fn validate(&self) -> Result<(), String> {
        let nodes = self.nodes();
        let distinct: BTreeSet<NodeId> = nodes.iter().copied().filter(|node| *node != 0).collect();
        if self.members.is_empty() || distinct.len() != nodes.len() || nodes.len() > NODES_MAX {
            return Err(format!("members: expected 1 to {NODES_MAX} distinct IDs other than 0"));
        }
        if !self.roles.values().all(|role| is_role_name(role)) {
            return Err("roles: expected names of letters, digits, `-`, `_` and `.`".to_owned());
        }
        let start_up = self.start_up.iter().flat_map(|it| [it.latency_us, it.timer_tick_us]);
        let mut micros = start_up.chain([self.latency_us, self.timer_tick_us]);
        if !is_time(self.fault_phase_ms) || !micros.all(|us| is_time(us / 1_000)) {
            return Err("fault_phase_ms, latency_us or timer_tick_us exceeds the limit of one day".to_owned());
        }
        if self.date.is_some_and(|date| !DATES.contains(&date)) {
            return Err("date: expected a time from 1980 to 2199, in seconds since 1970".to_owned());
        }
        let wrong = |list: &str, place: Option<usize>, why: &str| {
            place.map_or(Ok(()), |place| Err(format!("{list}[{place}]: {why}")))
        };
        for (place, fault) in self.faults.iter().enumerate() {
            fault.validate(&nodes).map_err(|why| format!("faults[{place}]: {why}"))?;
        }
        crash::Crash::validate(self)?;
        let why = OUT_OF_RANGE;
        let is_invalid = |action: &Action| {
            !is_time(action.at_ms) || !distinct.contains(&action.node) || !distinct.contains(&action.subject)
        };
        wrong("actions", self.actions.iter().position(is_invalid), why)?;
        let is_invalid = |it: &Operation| {
            !is_time(it.at_us / 1_000)
                || !distinct.contains(&it.node)
                || !(1..=NODES_MAX as u64).contains(&it.client)
        };
        wrong("operations", self.operations.iter().position(is_invalid), why)?;
        let mut ids = BTreeSet::new();
        let is_invalid = |it: &Invocation| {
            let is_new = (1..=INVOCATIONS_MAX).contains(&it.id.into()) && ids.insert(it.id);
            !is_new || !is_time(it.at_us / 1_000) || !distinct.contains(&it.node)
        };
        wrong("invocations", self.invocations.iter().position(is_invalid), why)?;
        let is_invalid = |it: &Switch| {
            !is_time(it.hold_us / 1_000) || it.place.is_some_and(|it| it.skipped.max(it.steps) > STOPS_MAX)
        };
        wrong("switches", self.switches.iter().position(is_invalid), why)?;
        let is_invalid =
            |it: Holding| !is_time(it.hold_us_max / 1_000) || it.passes_max.max(it.steps_max) > STOPS_MAX;
        if self.holding.is_some_and(is_invalid) {
            return Err("holding: has a number that is out of range".to_owned());
        }
        if self.switching.is_some_and(|it| !is_time(it.hold_us_max / 1_000)) {
            return Err("switching: hold_us_max exceeds the limit of one day".to_owned());
        }
        let mut ids = BTreeSet::new();
        wrong("operations", self.operations.iter().position(|it| !ids.insert(it.id)), "repeats an ID")
    }
}

/// The host name that every node has, whatever its role.
pub(crate) fn host_name(node: NodeId) -> String {
    format!("n{node}")
}

/// Completes the `names` of a node's role. Messages use the first of the result.
pub(crate) fn with_node_name(mut names: Vec<String>, node: NodeId, counts_from_zero: bool) -> Vec<String> {
    if counts_from_zero {
        names.insert(0, host_name(node - 1));
    } else {
        names.push(host_name(node));
    }
    names
}

/// The host names of the node with a `number` among `count` nodes of a role. A hyphen separates the number from a digit.
pub(crate) fn role_names(role: &str, count: usize, number: usize) -> Vec<String> {
    let numbered =
        format!("{role}{}{number}", if role.ends_with(|it: char| it.is_ascii_digit()) { "-" } else { "" });
    match number {
        1 if count == 1 => vec![role.to_owned(), numbered],
        1 => vec![numbered, role.to_owned()],
        _ => vec![numbered],
    }
}

/// Whether a plan can have a role with this name, as it must for the services of a Compose file.
pub(crate) fn is_role_name(name: &str) -> bool {
    !name.starts_with('.') && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
}
