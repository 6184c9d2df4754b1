//! The values of the keys that hosts with an image have, and the rules for those keys.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::rules::require;
use super::{Hosts, Invalid, Place, ProgramTest};
use crate::plan::DURATION_MAX;

/// The signals that ask a program to stop, with their numbers.
const STOP_SIGNALS: [(&str, i32); 10] = [
    ("HUP", 1),
    ("INT", 2),
    ("QUIT", 3),
    ("KILL", 9),
    ("USR1", 10),
    ("USR2", 12),
    ("TERM", 15),
    ("WINCH", 28),
    ("PWR", 30),
    ("RTMIN+3", 37),
];

/// Marks a table as a service of a Compose file. Its name follows the rules of Compose, and its texts have no placeholders.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Service {
    /// The command that would build its image, if the file says how.
    pub build: Option<String>,
    /// What precedes the number in the names of its containers, unless it sets `container_name`.
    pub container_prefix: Option<String>,
    /// Docker's names for its networks.
    pub networks: Vec<String>,
    pub has_ipv6: bool,
    pub health: HealthSchedule,
}

/// The settings of a health check that decide how long a container may take to start.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct HealthSchedule {
    pub start_period: Option<Duration>,
    pub interval: Option<Duration>,
    pub retries: Option<u64>,
}

impl HealthSchedule {
    /// Docker's defaults.
    const INTERVAL: Duration = Duration::from_secs(30);
    const RETRIES: u64 = 3;

    /// Takes each missing setting from the `image`.
    pub fn or(self, image: Self) -> Self {
        Self {
            start_period: self.start_period.or(image.start_period),
            interval: self.interval.or(image.interval),
            retries: self.retries.or(image.retries),
        }
    }

    /// Docker's interval begins at the end of an attempt, which may hang for `timeout`.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { interval: Some(self.interval.unwrap_or(Self::INTERVAL) + timeout), ..self }
    }

    pub fn start_time(self) -> Duration {
        let retries = self.retries.unwrap_or(Self::RETRIES).try_into().unwrap_or(u32::MAX);
        DURATION_MAX
            .min(self.interval.unwrap_or(Self::INTERVAL) * retries + self.start_period.unwrap_or_default())
    }
}

/// What a host waits for before its first start.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Condition {
    Started,
    Healthy,
    /// The main program has exited with status 0.
    Completed,
}

/// When a main program that has exited is started again, and how often at most.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Restart {
    #[default]
    Never,
    OnFailure(Option<NonZeroU64>),
    Always(Option<NonZeroU64>),
}

impl Restart {
    pub fn limit(self) -> Option<NonZeroU64> {
        match self {
            Self::Never => None,
            Self::OnFailure(limit) | Self::Always(limit) => limit,
        }
    }

    /// As in Docker, the limit 0 means none.
    fn parse(text: &str) -> Option<Self> {
        let (condition, limit) = text.split_once(':').unwrap_or((text, "0"));
        let limit = NonZeroU64::new(limit.parse().ok()?);
        match condition {
            "false" if limit.is_none() => Some(Self::Never),
            "on-failure" => Some(Self::OnFailure(limit)),
            "true" => Some(Self::Always(limit)),
            _ => None,
        }
    }
}

impl<'de> Deserialize<'de> for Restart {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let policy = match Value::deserialize(deserializer)? {
            // The scalars of a Compose file are all strings.
            Value::String(text) => Self::parse(&text),
            other => Self::parse(&other.to_string()),
        };
        policy.ok_or_else(|| {
            D::Error::custom(r#"expected true, false or "on-failure", or a limit as in "on-failure:3""#)
        })
    }
}

impl Serialize for Restart {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Never => serializer.serialize_bool(false),
            Self::OnFailure(None) => serializer.serialize_str("on-failure"),
            Self::OnFailure(Some(limit)) => serializer.collect_str(&format_args!("on-failure:{limit}")),
            Self::Always(None) => serializer.serialize_bool(true),
            Self::Always(Some(limit)) => serializer.collect_str(&format_args!("true:{limit}")),
        }
    }
}

/// A volume, written as `[SOURCE:]TARGET[:ro]`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Volume {
    pub source: Source,
    pub target: PathBuf,
    pub is_read_only: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Source {
    Anonymous,
    /// All hosts that use this name share the volume.
    Named(String),
    /// A real file or directory, which is never changed.
    Bind(PathBuf),
}

impl<'de> Deserialize<'de> for Volume {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let (source, target, is_read_only) = match text.split(':').collect::<Vec<_>>()[..] {
            [target] => ("", target, false),
            [source, target] | [source, target, "rw"] => (source, target, false),
            [source, target, "ro"] => (source, target, true),
            _ => {
                return Err(D::Error::custom(
                    "expected NAME:/path or ./real/path:/path, perhaps followed by :ro",
                ));
            }
        };
        let source = match source {
            "" => Source::Anonymous,
            _ if source.starts_with('.') || source.contains('/') => Source::Bind(source.into()),
            _ => Source::Named(source.to_owned()),
        };
        Ok(Self { source, target: target.into(), is_read_only })
    }
}

impl Serialize for Volume {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let source = match &self.source {
            Source::Anonymous => String::new(),
            Source::Named(name) => name.clone(),
            Source::Bind(path) => Path::new(".").join(path).display().to_string(),
        };
        let mode = if self.is_read_only { "ro" } else { "rw" };
        serializer.collect_str(&format_args!("{source}:{}:{mode}", self.target.display()))
    }
}

/// The number of a signal that is written as `SIGINT`, `INT` or `2`.
pub(crate) fn stop_signal(text: &str) -> Option<i32> {
    let name = text.to_uppercase();
    let named = STOP_SIGNALS.iter().find(|(it, _)| *it == name.trim_start_matches("SIG"));
    named.map(|(_, number)| *number).or_else(|| text.parse().ok().filter(|it| (1..=64).contains(it)))
}

impl Hosts {
    pub(super) fn check_container(&self, place: &Place) -> Result<(), Invalid> {
        let has_image = self.image.is_some();
        for (key, is_set) in [
            ("entrypoint", self.entrypoint.is_some()),
            ("user", self.user.is_some()),
            ("group_add", !self.group_add.is_empty()),
            ("working_dir", self.working_dir.is_some()),
            ("volumes", !self.volumes.is_empty()),
            ("tmpfs", !self.tmpfs.is_empty()),
            ("read_only", self.read_only),
            ("init", self.init),
            ("stdin_open", self.stdin_open),
            ("healthcheck", self.healthcheck.is_some()),
            ("health_interval", self.health_interval.is_some()),
            ("health_timeout", self.health_timeout.is_some()),
            ("post_start", !self.post_start.is_empty()),
            ("stop_signal", self.stop_signal.is_some()),
        ] {
            require(has_image || !is_set, place.then(key), &format!("`{key}` needs an image; add `image`"))?;
        }
        let message = "a host with an image sees no real paths; use `volumes`, as in \"./real:/path:ro\"";
        require(!has_image || self.mounts.is_empty(), place.then("mounts"), message)?;
        let message = "a host with an image cannot have `prepare`; use `setup`, which most seeds share";
        require(!has_image || self.prepare.is_none(), place.then("prepare"), message)?;
        let message = "several hosts cannot have one address; give each its own table";
        require(self.address.is_none() || self.count() == 1, place.then("address"), message)?;
        let is_name = |name: &String| name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
        for (key, names) in [("hostname", self.hostname.as_slice()), ("aliases", &self.aliases)] {
            let is_valid = names.iter().all(|name| (1..=253).contains(&name.len()) && is_name(name));
            require(is_valid, place.then(key), "a host name has only letters, digits, `-`, `_` and `.`")?;
        }
        let volumes = self.volumes.iter().enumerate().map(|(number, it)| ("volumes", number, &it.target));
        let (memory, mut seen) = (self.tmpfs.iter().enumerate(), BTreeSet::new());
        for (key, number, path) in volumes.chain(memory.map(|(number, it)| ("tmpfs", number, it))) {
            let is_plain = path.components().all(|it| it != Component::ParentDir);
            let message =
                format!("{}: mount it at an absolute path other than /, without `..`", path.display());
            require(
                path.is_absolute() && path.parent().is_some() && is_plain,
                place.then(key).then(number),
                &message,
            )?;
            let message = format!("two volumes are mounted at {}; remove one", path.display());
            require(seen.insert(path), place.then(key).then(number), &message)?;
        }
        Ok(())
    }
}

impl ProgramTest {
    /// Whether another table waits until the main program of these hosts has exited.
    pub fn is_one_shot(&self, hosts: &Hosts) -> bool {
        self.hosts.iter().any(|it| it.depends_on.get(hosts.name()) == Some(&Condition::Completed))
    }

    pub fn has_dependencies(&self) -> bool {
        self.hosts.iter().any(|it| !it.depends_on.is_empty())
    }

    /// Checks the keys that relate one table to another.
    pub(super) fn check_relations(&self) -> Result<(), Invalid> {
        let (mut addresses, mut waiting) = (BTreeSet::new(), Vec::new());
        for (place, hosts) in self.tables() {
            if let Some(address) = hosts.address {
                let is_usable =
                    !(address.is_loopback() || address.is_unspecified() || address.is_multicast());
                let message =
                    format!("{address} is reserved or belongs to another host; choose another address");
                require(is_usable && addresses.insert(address), place.then("address"), &message)?;
            }
            for name in hosts.depends_on.keys() {
                let message = format!("no hosts are named `{name}`; name a table or service of this test");
                require(
                    self.hosts.iter().any(|it| it.name() == name),
                    place.then("depends_on").then(name),
                    &message,
                )?;
            }
            waiting.push((place, hosts));
        }
        let waits = |hosts: &Hosts, all: &[(Place, &Hosts)]| {
            all.iter().any(|(_, other)| hosts.depends_on.contains_key(other.name()))
        };
        while let Some(position) = waiting.iter().position(|(_, hosts)| !waits(hosts, &waiting)) {
            waiting.remove(position);
        }
        let names = Vec::from_iter(waiting.iter().map(|(_, hosts)| hosts.name())).join(", ");
        let message =
            format!("{names} can never start, because `depends_on` has a cycle; remove one dependency");
        waiting.first().map_or(Ok(()), |(place, _)| Err(place.then("depends_on").invalid(message)))
    }
}
