//! The settings of a test, from which plans are generated.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::NodeId;
use crate::commands::Command;
use crate::plan::{FaultKind, NODES_MAX, Plan, role_names};
use crate::swarm::Generate;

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

#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub name: String,
    /// The possible numbers of initial members, in ascending order.
    pub sizes: Vec<usize>,
    pub spares: usize,
    /// The role of the members and spares.
    pub member_role: Option<String>,
    /// The roles of the other nodes, with their possible numbers in ascending order.
    pub roles: Vec<(String, Vec<usize>)>,
    /// The roles that random faults do not hit.
    pub exempt: Vec<String>,
    /// Whether it runs on the simulated kernel.
    pub has_kernel: bool,
    pub has_script: bool,
    pub has_sparse_ids: bool,
    pub network: Network,
    /// The patterns of the enabled faults, or `None` for all.
    pub fault_patterns: Option<Vec<String>>,
    /// The faults that the kind of subject supports.
    pub supported_faults: fn(&Config, FaultKind) -> bool,
    pub leader_label: String,
    /// The label of the node that performs actions, if it is not the leader.
    pub action_label: Option<String>,
    pub tick: Duration,
    pub latency_max: Duration,
    pub fault_phase: Duration,
    pub operations_max: u64,
    pub clients: u64,
    pub timeout: Duration,
    pub retries: bool,
    pub actions: Vec<String>,
    /// The shortest calm phase, if no oracle needs a longer one.
    pub calm: Option<Duration>,
    pub recovery: Option<Duration>,
    /// Whether some runs keep a minority down while recovery is checked.
    pub tolerates_minority: bool,
    pub convergence: Option<Duration>,
    /// The number of nodes on which a decided entry must be durable. `Some(None)` stands for a majority.
    pub durable_copies: Option<Option<usize>>,
    pub messages_per_second_max: u64,
    pub seeds: u64,
    /// The size of the unit that a disk writes atomically, unless it is the default.
    pub sector_bytes: Option<usize>,
    /// The size of a disk, unless it is the default.
    #[cfg_attr(
        not(feature = "tokio"),
        expect(dead_code, reason = "only the simulated kernel has such disks")
    )]
    pub disk_bytes: Option<usize>,
    /// Whether a test file describes it.
    pub has_programs: bool,
    pub has_switches: bool,
    pub has_precise_timers: bool,
    pub counts_from_zero: bool,
    pub commands: Vec<Command>,
    pub invocations_max: u64,
    #[cfg_attr(
        not(feature = "tokio"),
        expect(dead_code, reason = "only the simulated kernel runs commands")
    )]
    pub command_timeout: Duration,
    /// In a crash test, the number of file operations of the workload command.
    pub crash_points: Option<u64>,
    /// Generates the final operations, which then go to all members in turn.
    pub final_operation: Option<Generate>,
}

impl Config {
    pub fn new(name: &str, supported_faults: fn(&Config, FaultKind) -> bool) -> Self {
        Self {
            name: name.to_owned(),
            sizes: vec![3, 5],
            spares: 0,
            member_role: None,
            roles: Vec::new(),
            exempt: Vec::new(),
            has_kernel: false,
            has_script: false,
            has_sparse_ids: false,
            network: Network::Datagrams,
            fault_patterns: None,
            supported_faults,
            leader_label: "leader".to_owned(),
            action_label: None,
            tick: Duration::from_millis(10),
            latency_max: Duration::from_millis(10),
            fault_phase: Duration::from_secs(5),
            operations_max: 100,
            clients: 3,
            timeout: Duration::from_secs(1),
            retries: false,
            actions: Vec::new(),
            calm: None,
            recovery: None,
            tolerates_minority: false,
            convergence: None,
            durable_copies: None,
            messages_per_second_max: 100_000,
            seeds: 100,
            sector_bytes: None,
            disk_bytes: None,
            has_programs: false,
            has_switches: false,
            has_precise_timers: false,
            counts_from_zero: false,
            commands: Vec::new(),
            invocations_max: 16,
            command_timeout: Duration::from_secs(60),
            crash_points: None,
            final_operation: None,
        }
    }

    pub fn set_sizes(&mut self, sizes: impl crate::Sizes) {
        self.sizes = sizes.list();
        self.sizes.sort_unstable();
    }

    pub fn add_role(&mut self, name: &str, sizes: impl crate::Sizes) {
        let mut sizes = sizes.list();
        sizes.sort_unstable();
        self.roles.push((name.to_owned(), sizes));
    }

    pub fn is_exempt(&self, plan: &Plan, node: NodeId) -> bool {
        plan.roles.get(&node).is_some_and(|role| self.exempt.contains(role))
    }

    fn validate_roles(&self) -> Result<(), String> {
        let names: Vec<&String> =
            self.member_role.iter().chain(self.roles.iter().map(|(name, _)| name)).collect();
        let sizes =
            self.member_role.iter().map(|_| &self.sizes).chain(self.roles.iter().map(|(_, sizes)| sizes));
        let mut owners = BTreeMap::new();
        for (place, (name, sizes)) in names.iter().zip(sizes).enumerate() {
            let is_host_name = name.starts_with(|it: char| it.is_ascii_lowercase())
                && !name.ends_with('-')
                && name.chars().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '-');
            if !is_host_name || name.len() > 60 {
                return Err(format!(
                    "role `{name}`: use up to 60 lower-case letters, digits and hyphens, beginning with a letter \
                     and not ending with a hyphen"
                ));
            } else if ["n", "c"].contains(&name.trim_end_matches(|it: char| it.is_ascii_digit()))
                || ["localhost", "setup"].contains(&name.as_str())
            {
                return Err(format!(
                    "role `{name}`: `n` and `c` with any number, `localhost` and `setup` are reserved; choose another name"
                ));
            } else if names[..place].contains(name) {
                return Err(format!("two roles are named `{name}`; rename one"));
            }
            let count = sizes.last().map_or(0, |size| *size.min(&NODES_MAX));
            for host in (1..=count).flat_map(|number| role_names(name, count, number)) {
                if let Some(other) = owners.insert(host.clone(), name) {
                    return Err(format!(
                        "the roles `{other}` and `{name}` both have a host `{host}`; rename one"
                    ));
                }
            }
        }
        if let Some((name, _)) = self.roles.iter().find(|(_, sizes)| sizes.is_empty()) {
            return Err(format!("role `{name}` has no size; list at least one"));
        }
        match self.exempt.iter().find(|role| !names.contains(role)) {
            Some(role) => {
                Err(format!("exempt: `{role}` is not a role; declare it with `role` or `member_role`"))
            }
            None => Ok(()),
        }
    }

    /// The faults that plans may contain.
    pub fn fault_kinds(&self) -> Vec<FaultKind> {
        let is_selected = |kind: &FaultKind| match &self.fault_patterns {
            Some(patterns) => patterns.iter().any(|pattern| kind.matches(pattern)),
            // Few systems promise to survive the first three, and a handled SIGTERM reaches all nodes.
            None => !matches!(
                kind,
                FaultKind::DiskFull | FaultKind::DiskError | FaultKind::Move | FaultKind::Terminate
            ),
        };
        self.supported().filter(is_selected).collect()
    }

    pub fn supported(&self) -> impl Iterator<Item = FaultKind> {
        FaultKind::ALL.into_iter().filter(|kind| (self.supported_faults)(self, *kind))
    }

    /// The time without faults, after which the final operations start.
    pub fn calm_phase(&self) -> Duration {
        self.recovery.max(self.convergence).max(self.calm).unwrap_or(self.timeout)
    }

    /// Describes the first setting that is out of range.
    pub fn validate(&self) -> Result<(), String> {
        use crate::plan::{DURATION_MAX, INVOCATIONS_MAX, OPERATIONS_MAX};
        self.validate_roles()?;
        let others = self.roles.iter().filter_map(|(_, sizes)| sizes.last().copied());
        let largest =
            self.sizes.last().map(|size| others.chain([self.spares]).fold(*size, usize::saturating_add));
        if self.sizes.is_empty() {
            return Err("it has no nodes; call `nodes`".to_owned());
        }
        if self.sizes.contains(&0) || largest.is_none_or(|largest| largest > NODES_MAX) {
            return Err(format!(
                "nodes({:?}): use sizes from 1 to {NODES_MAX}, including spares and other roles",
                self.sizes
            ));
        }
        if self.operations_max > OPERATIONS_MAX {
            return Err(format!("operations({}): use at most {OPERATIONS_MAX}", self.operations_max));
        }
        if !(1..=INVOCATIONS_MAX).contains(&self.invocations_max) {
            return Err(format!("use from 1 to {INVOCATIONS_MAX} invocations"));
        }
        if let Some(bytes) = self.sector_bytes.filter(|bytes| !bytes.is_power_of_two() || *bytes > 4_096) {
            return Err(format!("sector_size({bytes}): use a power of two from 1 to 4096"));
        }
        let durations = [
            ("tick", self.tick),
            ("latency", self.latency_max),
            ("fault_phase", self.fault_phase),
            ("timeout", self.timeout),
            ("check", self.calm_phase()),
        ];
        let range = Duration::from_millis(1)..=DURATION_MAX;
        if let Some((name, value)) = durations.iter().find(|(_, value)| !range.contains(value)) {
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
