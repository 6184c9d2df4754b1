//! The description of a test of programs. The reader of test files and the `crash` command both produce it.
//!
//! The names of the fields are the keys of a test file, which `docs/testbed/TEST_FILE.md` describes.

pub(crate) mod containers;
mod injections;
mod rules;
mod settings;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use containers::{Condition, Restart, Service, Volume};
use eraft_testbed_os::stored::DiskModel;
use serde::{Deserialize, Serialize};

use super::commands::Stage;
use super::values::{Date, Lines, Size, Time, Words};
use crate::warnings::{Id, Level, Levels};

pub(crate) const PLACEHOLDERS: [&str; 4] = ["{{host}}", "{{number}}", "{{address}}", "{{directory}}"];
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ProgramTest {
    pub hosts: Vec<Hosts>,
    /// The Compose files whose services are hosts too.
    pub compose: Vec<PathBuf>,
    /// The further real files from which the description was read.
    #[serde(skip)]
    pub inputs: Vec<PathBuf>,
    pub clients: Option<Hosts>,
    pub model: Option<ModelName>,
    pub consistency: Option<String>,
    pub protocol: Protocol,
    pub workload: Option<WorkloadName>,
    pub first_node: Option<FirstNode>,
    pub linearizable_services: Option<bool>,
    pub invocations: Option<u64>,
    pub command_timeout: Option<Time>,
    /// Whether that comes from the health checks of a Compose file, and not from the user.
    #[serde(skip)]
    pub derives_timeout: bool,
    pub date: Option<Date>,
    pub await_setup_complete: Option<bool>,
    pub switches: Option<bool>,
    pub holds: Option<bool>,
    pub precise_timers: bool,
    pub crash_points: Option<u64>,
    pub crash_terminal: Option<bool>,
    /// Where relative paths begin, if not in the file's own directory.
    pub directory: PathBuf,
    pub operations: Option<u64>,
    pub faults: Option<Vec<String>>,
    pub inject: Vec<injections::Injection>,
    pub signals: Vec<Signal>,
    pub warm_up: Option<Time>,
    pub fault_phase: Option<Time>,
    pub max_outage: Option<Time<0>>,
    pub in_flight: Option<bool>,
    /// The texts by which the last output of a command says that it has given up.
    pub gives_up: Option<Vec<String>>,
    pub calm_phase: Option<Time>,
    pub recovers_within: Option<Time>,
    pub timeout: Option<Time>,
    pub latency: Option<Time>,
    pub disk_model: DiskModel,
    pub sector_size: Option<usize>,
    pub disk_size: Option<Size>,
    pub memory_limit: Option<Size>,
    pub fail_on_warnings: bool,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub warnings: BTreeMap<Id, Level>,
    /// The real paths that all hosts see.
    pub mounts: Vec<PathBuf>,
}

/// Hosts with the same programs, files and commands, or the clients.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Hosts {
    pub name: Option<String>,
    pub count: Option<usize>,
    pub command: Option<Words>,
    pub prepare: Option<Lines>,
    pub setup: Option<Lines>,
    pub ready: Option<Lines>,
    pub first: Option<Lines>,
    pub workload: Option<Lines>,
    pub after_restart: Option<Lines>,
    pub check: Option<Lines>,
    pub template: Option<PathBuf>,
    pub serial: bool,
    pub env: BTreeMap<String, String>,
    /// The variables whose values come from the testbed's own environment.
    pub pass_env: Vec<String>,
    pub files: BTreeMap<PathBuf, String>,
    pub copy: Vec<PathBuf>,
    /// The real paths that only these hosts see.
    pub mounts: Vec<PathBuf>,
    pub labels: BTreeMap<String, String>,
    pub restart: Restart,
    pub exempt: bool,
    pub depends_on: BTreeMap<String, Condition>,
    pub hostname: Option<String>,
    pub aliases: Vec<String>,
    pub address: Option<Ipv4Addr>,
    pub image: Option<String>,
    /// An empty list removes that of the image, as it does for `command` and `healthcheck`.
    pub entrypoint: Option<Words>,
    pub user: Option<String>,
    pub group_add: Vec<String>,
    pub working_dir: Option<PathBuf>,
    pub volumes: Vec<Volume>,
    pub tmpfs: Vec<PathBuf>,
    pub read_only: bool,
    pub init: bool,
    pub stdin_open: bool,
    pub healthcheck: Option<Words>,
    pub health_interval: Option<Time>,
    pub health_timeout: Option<Time>,
    pub post_start: Vec<Words>,
    pub stop_signal: Option<String>,
    #[serde(skip)]
    pub service: Option<Service>,
}

impl ProgramTest {
    /// The tables of the hosts, followed by that of the clients.
    pub fn tables(&self) -> impl Iterator<Item = (Place, &Hosts)> {
        let hosts = self.hosts.iter().enumerate().map(|(number, it)| (Place::key("hosts").then(number), it));
        hosts.chain(self.clients.iter().map(|it| (Place::key("clients"), it)))
    }

    pub fn levels(&self) -> Levels {
        Levels { chosen: self.warnings.clone(), fails_on_warnings: self.fail_on_warnings }
    }

    pub fn warm_up(&self) -> Duration {
        self.warm_up.map_or(Duration::ZERO, |it| it.0)
    }

    /// The most resident memory of each process, in bytes.
    pub fn memory_limit(&self) -> u64 {
        self.memory_limit.map_or(4 << 30, |size| size.0 as u64)
    }

    pub fn command_timeout(&self) -> Duration {
        self.command_timeout.map_or(COMMAND_TIMEOUT, |it| it.0)
    }
}

impl Hosts {
    pub fn name(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }

    pub fn count(&self) -> usize {
        self.count.unwrap_or(1)
    }

    /// The command keys that it has.
    pub fn commands(&self) -> impl Iterator<Item = (Stage, &Lines)> {
        let all = [
            (Stage::Prepare, &self.prepare),
            (Stage::Setup, &self.setup),
            (Stage::Ready, &self.ready),
            (Stage::First, &self.first),
            (if self.serial { Stage::Serial } else { Stage::Parallel }, &self.workload),
            (Stage::AfterRestart, &self.after_restart),
            (Stage::Check, &self.check),
        ];
        all.into_iter().filter_map(|(stage, lines)| Some((stage, lines.as_ref()?)))
    }

    fn has_commands(&self) -> bool {
        self.template.is_some() || self.commands().next().is_some()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum FirstNode {
    N0,
    N1,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Protocol {
    #[default]
    Native,
    Maelstrom,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ModelName {
    Register,
    CasRegister,
    List,
    ListAppend,
    RwRegister,
    Set,
    Queue,
    Counter,
    Bank,
}

/// The workloads of Maelstrom.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum WorkloadName {
    #[default]
    LinKv,
    Echo,
    UniqueIds,
    Broadcast,
    GSet,
    GCounter,
    PnCounter,
    Kafka,
    TxnRwRegister,
    TxnListAppend,
}

/// The signals that programs use for requests such as reloading their settings, with their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Signal {
    #[serde(rename = "SIGHUP", alias = "HUP")]
    Hangup = 1,
    #[serde(rename = "SIGUSR1", alias = "USR1")]
    User1 = 10,
    #[serde(rename = "SIGUSR2", alias = "USR2")]
    User2 = 12,
}

impl Signal {
    pub const ALL: [Self; 3] = [Self::Hangup, Self::User1, Self::User2];

    pub fn name(self) -> &'static str {
        match self {
            Self::Hangup => "SIGHUP",
            Self::User1 => "SIGUSR1",
            Self::User2 => "SIGUSR2",
        }
    }
}

/// A value in a description, named by the keys and positions that lead to it. A reader turns it into a line of its file.
#[derive(Clone, Debug)]
pub(crate) struct Place(pub Vec<String>);

/// An error in a description.
#[derive(Debug)]
pub(crate) struct Invalid {
    pub place: Place,
    pub message: String,
}

impl Place {
    pub const TOP: Self = Self(Vec::new());

    pub fn key(key: &str) -> Self {
        Self::TOP.then(key)
    }

    pub fn then(&self, step: impl ToString) -> Self {
        Self([&self.0[..], &[step.to_string()]].concat())
    }

    pub fn invalid(&self, message: impl Into<String>) -> Invalid {
        Invalid { place: self.clone(), message: message.into() }
    }
}
