//! The format of the TOML file. `docs/testbed/PROGRAMS.md` describes each key.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use toml::Spanned;

use super::maelstrom::WorkloadName;
use crate::commands::Stage;
use crate::plan::{DURATION_MAX, NODES_MAX};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// An error in the file.
pub(super) struct Invalid {
    offset: usize,
    message: String,
}

impl Invalid {
    pub fn at<T>(value: &Spanned<T>, message: impl Into<String>) -> Self {
        Self { offset: value.span().start, message: message.into() }
    }

    pub fn describe(&self, path: &str, text: &str) -> String {
        let before = String::from_utf8_lossy(&text.as_bytes()[..self.offset.min(text.len())]);
        let (line, column) =
            (before.split('\n').count(), before.chars().rev().take_while(|it| *it != '\n').count());
        format!("{path}:{line}:{}: {}", column + 1, self.message.trim_end())
    }
}

/// Reads UTF-8, or UTF-16 with a byte order mark. Lines then end with a line feed, as the programs' own files need.
pub(super) fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    if std::fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("the file exceeds the limit of 1 MiB; name large files under `copy`"));
    }
    let units =
        |unit: fn([u8; 2]) -> u16| bytes.chunks_exact(2).map(|it| unit([it[0], it[1]])).collect::<Vec<_>>();
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => String::from_utf16(&units(u16::from_le_bytes)).ok(),
        [0xfe, 0xff, ..] => String::from_utf16(&units(u16::from_be_bytes)).ok(),
        _ => String::from_utf8(bytes).ok(),
    };
    let text = text.ok_or_else(|| io::Error::other("the file is not text; save it as UTF-8"))?;
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n"))
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Manifest {
    pub hosts: Vec<Spanned<Hosts>>,
    pub clients: Option<Spanned<Hosts>>,
    pub model: Option<Spanned<ModelName>>,
    pub consistency: Option<Spanned<String>>,
    pub protocol: Protocol,
    pub workload: Option<Spanned<WorkloadName>>,
    pub first_node: Option<Spanned<FirstNode>>,
    pub linearizable_services: Option<Spanned<bool>>,
    pub invocations: Option<Spanned<u64>>,
    pub command_timeout: Option<Time>,
    pub await_setup_complete: bool,
    pub switches: Option<bool>,
    pub precise_timers: bool,
    pub crash_points: Option<Spanned<u64>>,
    /// Where relative paths begin, if not in the file's own directory.
    pub directory: PathBuf,
    pub operations: Option<Spanned<u64>>,
    pub faults: Option<Vec<Spanned<String>>>,
    pub signals: Vec<Signal>,
    pub warm_up: Option<Time>,
    pub fault_phase: Option<Time>,
    pub calm_phase: Option<Time>,
    pub recovers_within: Option<Time>,
    pub timeout: Option<Time>,
    pub latency: Option<Time>,
    pub disk_model: Disk,
    pub sector_size: Option<Spanned<usize>>,
    pub disk_size: Option<Size>,
    pub fail_on_warnings: bool,
    pub mounts: Vec<Spanned<PathBuf>>,
}

/// A `[[hosts]]` or the `[clients]` table.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Hosts {
    name: Option<String>,
    count: Option<Spanned<usize>>,
    pub command: Option<Spanned<Words>>,
    prepare: Option<Spanned<Lines>>,
    setup: Option<Spanned<Lines>>,
    ready: Option<Spanned<Lines>>,
    first: Option<Spanned<Lines>>,
    workload: Option<Spanned<Lines>>,
    after_restart: Option<Spanned<Lines>>,
    check: Option<Spanned<Lines>>,
    pub template: Option<Spanned<PathBuf>>,
    #[serde(default)]
    serial: bool,
    #[serde(default)]
    pub env: BTreeMap<String, Spanned<String>>,
    #[serde(default)]
    pub files: BTreeMap<PathBuf, Spanned<String>>,
    #[serde(default)]
    pub copy: Vec<Spanned<PathBuf>>,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    #[serde(default)]
    pub restart: bool,
    #[serde(default)]
    pub exempt: bool,
}

impl Hosts {
    pub fn name(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }

    pub fn count(&self) -> usize {
        self.count.as_ref().map_or(1, |count| *count.get_ref())
    }

    /// The command keys that it has.
    pub fn commands(&self) -> impl Iterator<Item = (Stage, &Spanned<Lines>)> {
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

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a shell command as a string, or a list of several commands")]
pub(super) enum Lines {
    One(String),
    Several(Vec<String>),
}

#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum FirstNode {
    N0,
    N1,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a command line as a string, or a list of its words")]
pub(super) enum Words {
    Line(String),
    List(Vec<String>),
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ModelName {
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

#[derive(Default, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Protocol {
    #[default]
    Native,
    Maelstrom,
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Disk {
    #[default]
    Linux,
    Posix,
}

/// The signals that programs use for requests such as reloading their settings, with their numbers.
#[derive(Clone, Copy, Deserialize)]
pub(super) enum Signal {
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

#[derive(Clone, Copy)]
pub(super) struct Time(pub Duration);

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let time =
            String::deserialize(deserializer).ok().and_then(|text| humantime::parse_duration(&text).ok());
        let time = time.filter(|time| (Duration::from_millis(1)..=DURATION_MAX).contains(time));
        time.map(Self).ok_or_else(|| {
            D::Error::custom(r#"expected a duration from 1 ms to one day, such as "5s" or "200ms""#)
        })
    }
}

#[derive(Clone, Copy)]
pub(super) struct Size(pub usize);

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let parse = |text: &str| {
            let (number, unit) =
                text.split_at(text.find(|it: char| it.is_alphabetic()).unwrap_or(text.len()));
            let unit = unit.trim().to_lowercase();
            let (base, prefix) =
                unit.strip_suffix("ib").map_or((1e3, unit.trim_end_matches('b')), |prefix| (1_024.0, prefix));
            let power = ["", "k", "m", "g", "t"].iter().position(|it| *it == prefix)?;
            Some(number.trim().parse::<f64>().ok()? * f64::powi(base, power as i32))
        };
        let bytes = match toml::Value::deserialize(deserializer)? {
            toml::Value::String(text) => parse(&text),
            other => other.as_integer().map(|bytes| bytes as f64),
        };
        let bytes = bytes.filter(|bytes| (1e6..=2e12).contains(bytes));
        bytes.map(|bytes| Self(bytes as usize)).ok_or_else(|| {
            D::Error::custom(r#"expected a size from 1 MB to 2 TB, such as "512MiB" or "8GB""#)
        })
    }
}

impl Manifest {
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        let manifest: Self = toml::from_str(text).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            let start = text.get(..offset).and_then(|before| before.rfind('\n')).map_or(0, |end| end + 1);
            let line = text[start..].lines().next().unwrap_or_default();
            let is_in_table = || text[..start].lines().any(|line| line.trim_start().starts_with('['));
            let is_setting = || {
                text.get(start..offset).is_some_and(|it| it.trim().is_empty())
                    && line.contains('=')
                    && toml::from_str::<Self>(line).is_ok()
            };
            let message = match error.message() {
                _ if line.contains('\u{a0}') => {
                    "this line has a non-breaking space; replace it with a plain one"
                }
                _ if is_in_table() && is_setting() => {
                    "this is a setting of the whole test; move it above the first [[hosts]]"
                }
                message => message,
            };
            Invalid { offset, message: message.to_owned() }
        })?;
        manifest.check().map(|()| manifest)
    }

    fn check_commands(&self) -> Result<(), Invalid> {
        let is_maelstrom = self.protocol == Protocol::Maelstrom;
        let spans = [
            self.workload.as_ref().map(Spanned::span),
            self.first_node.as_ref().map(Spanned::span),
            self.linearizable_services.as_ref().map(Spanned::span),
        ];
        if let Some(span) = spans.into_iter().flatten().find(|_| !is_maelstrom) {
            let message =
                r#"only Maelstrom's nodes have this setting; add protocol = "maelstrom""#.to_owned();
            return Err(Invalid { offset: span.start, message });
        }
        let hosts = self.hosts.iter().map(|hosts| (hosts, !is_maelstrom && hosts.get_ref().has_commands()));
        let mut tables = hosts.chain(self.clients.iter().map(|clients| (clients, false)));
        if let Some((table, _)) =
            tables.find(|(table, may_lack)| table.get_ref().command.is_none() && !may_lack)
        {
            return Err(Invalid::at(table, "this table has no program to run; add `command`"));
        }
        match &self.crash_points {
            Some(points) if self.hosts.iter().all(|hosts| hosts.get_ref().workload.is_none()) => Err(
                Invalid::at(points, "a crash test needs a command to interrupt; add `workload` to a host"),
            ),
            _ => Ok(()),
        }
    }

    fn check(&self) -> Result<(), Invalid> {
        if self.hosts.is_empty() {
            let message = "the test has no hosts; add a [[hosts]] table with a name and a command".to_owned();
            return Err(Invalid { offset: 0, message });
        } else if let Some(hosts) = self.hosts.iter().find(|hosts| hosts.get_ref().name.is_none()) {
            return Err(Invalid::at(
                hosts,
                r#"these hosts have no name; add `name = "server"`, for example"#,
            ));
        }
        let mut counts =
            self.hosts.iter().chain(&self.clients).filter_map(|hosts| hosts.get_ref().count.as_ref());
        if let Some(count) = counts.find(|count| !(1..=NODES_MAX).contains(count.get_ref())) {
            return Err(Invalid::at(count, format!("use a count from 1 to {NODES_MAX}")));
        }
        let model = self.model.as_ref().map(Spanned::get_ref);
        let workload = self.workload.as_ref().map(Spanned::get_ref);
        let has_transactions = matches!(model, Some(ModelName::ListAppend | ModelName::RwRegister))
            || matches!(workload, Some(WorkloadName::TxnListAppend | WorkloadName::TxnRwRegister));
        if let Some(consistency) = self.consistency.as_ref().filter(|_| !has_transactions) {
            return Err(Invalid::at(
                consistency,
                "`consistency` needs transactions; use the model `list-append` or `rw-register`, or one of Maelstrom's `txn` workloads",
            ));
        }
        self.check_commands()?;
        let is_like_host = |it: &Hosts| {
            it.name.is_some() || !it.labels.is_empty() || it.restart || it.exempt || it.has_commands()
        };
        match (&self.clients, &self.model, &self.protocol) {
            (Some(clients), _, Protocol::Maelstrom) => {
                Err(Invalid::at(clients, "the protocol `maelstrom` has its own clients; remove this table"))
            }
            (_, Some(model), Protocol::Maelstrom) => Err(Invalid::at(
                model,
                r#"the protocol `maelstrom` has no models; name a workload instead, as in workload = "broadcast""#,
            )),
            (None, Some(model), _) => {
                Err(Invalid::at(model, "no client sends this model's operations; add a [clients] table"))
            }
            (Some(clients), ..) if is_like_host(clients.get_ref()) => Err(Invalid::at(
                clients,
                "only hosts have `name`, `labels`, `restart`, `exempt` and commands such as `check`; remove them here",
            )),
            _ => Ok(()),
        }
    }
}
