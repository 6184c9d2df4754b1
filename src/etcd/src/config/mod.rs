//! The settings of a member.

mod file;
mod flags;
mod security;
mod tls;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use tokio_rustls::rustls::CipherSuite;

use self::flags::Flags;
pub(crate) use self::flags::help;
use eraft_base::addresses::Addresses;
use eraft_node::process::logging::LogFormat;
use eraft_node::process::room::Reserve;
use eraft_node::process::tls::Files;
use eraft_node::service::gateway::http::allowed_host;

/// The highest value of `--max-request-bytes`.
pub(crate) const REQUEST_BYTES_CEILING: usize = 32 << 20;
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// An invalid or unsupported setting.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{place}: {problem}")]
pub struct ConfigError {
    /// The flag or the variable.
    pub place: String,
    problem: String,
}

impl ConfigError {
    pub(crate) fn new(place: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { place: place.into(), problem: problem.into() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    pub has_tls: bool,
    /// `HOST:PORT`.
    pub address: String,
}

#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a URL of the form http://HOST:PORT or https://HOST:PORT")]
pub struct UrlError(String);

impl FromStr for Url {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Self, UrlError> {
        let (scheme, address) = text.trim().trim_end_matches('/').split_once("://").unwrap_or_default();
        let address = if address.starts_with(':') { format!("0.0.0.0{address}") } else { address.to_owned() };
        // Port 0 is valid for a listener.
        let checked = address.strip_suffix(":0").map_or(address.clone(), |host| format!("{host}:1"));
        match (scheme.to_ascii_lowercase().as_str(), Addresses::new(vec![checked])) {
            (scheme @ ("http" | "https"), Ok(_)) => Ok(Self { has_tls: scheme == "https", address }),
            _ => Err(UrlError(text.to_owned())),
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.has_tls { "https" } else { "http" }, self.address)
    }
}

impl Url {
    fn is_loopback(&self) -> bool {
        self.address.starts_with("localhost:")
            || self.address.parse::<std::net::SocketAddr>().is_ok_and(|it| it.ip().is_loopback())
    }
}

/// The cluster of a member at its first start.
#[derive(Clone, Debug)]
pub struct Initial {
    /// The peer address of each member, by name. It includes this member.
    pub members: BTreeMap<String, String>,
    /// Whether a flag has set any of the addresses.
    pub is_explicit: bool,
    pub joins: bool,
    pub token: String,
}

impl Initial {
    /// Reads the flags of `snapshot restore`, which has no listener whose scheme the URLs must have.
    pub fn of_restore(arguments: &[String]) -> Result<Self, ConfigError> {
        Flags::parse(arguments, &[])?.initial(None)
    }
}

/// The history that automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    Everything,
    Period(Duration),
    Revisions(i64),
}

/// Thresholds without flags. Simulations lower them, so that small workloads reach every path.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    /// A watch stream with this many unsent bytes gets no further events until it has caught up from the store.
    pub watch_queue_bytes: usize,
    /// A read that costs more runs outside the replica's event loop.
    pub small_read_bytes: usize,
    /// The events that one log entry visits to delete compacted history.
    pub sweep_events: u32,
    /// The size of the Raft log, beyond which a lagging member needs a snapshot.
    pub log_bytes_max: usize,
}

#[derive(Clone, Debug)]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    pub client_urls: Vec<Url>,
    pub metrics_urls: Vec<Url>,
    pub advertised_client_urls: Vec<String>,
    pub peer_url: Url,
    /// Only the first start needs valid `--initial-*` flags.
    pub initial: Result<Initial, ConfigError>,
    pub client_tls: Option<Files>,
    pub peer_tls: Option<Files>,
    pub accepts_tls12: bool,
    /// The host names of plaintext HTTP requests, besides the member's own. If there are none, only browsers are checked.
    pub host_whitelist: Vec<String>,
    pub has_gateway: bool,
    pub heartbeat: Duration,
    pub election_timeout: Duration,
    /// 0 if there is no quota.
    pub quota_bytes: u64,
    pub retention: Retention,
    pub request_bytes_max: usize,
    pub txn_operations_max: usize,
    pub progress_interval: Duration,
    pub log_level: &'static str,
    pub log_format: LogFormat,
    pub tuning: Tuning,
    /// The peer listeners besides [`Config::peer_url`].
    pub further_peer_urls: Vec<Url>,
    pub client_sockets: Vec<PathBuf>,
    pub metrics_sockets: Vec<PathBuf>,
    pub tls12_suites: Option<Vec<CipherSuite>>,
    pub has_latency_metrics: bool,
    pub disk_reserve: Option<Reserve>,
    pub holds_upgrade: bool,
    /// Messages about settings that have no effect.
    pub warnings: Vec<String>,
}

fn number<T: FromStr + PartialOrd>(range: std::ops::RangeInclusive<T>) -> impl FnOnce(&str) -> Option<T> {
    move |text| text.parse().ok().filter(|number| range.contains(number))
}

fn one_of<T: Copy>(choices: &[(&str, T)]) -> impl FnOnce(&str) -> Option<T> {
    |text| choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(text)).map(|(_, choice)| *choice)
}

fn duration(text: &str) -> Option<Duration> {
    humantime::parse_duration(text).ok().filter(|duration| duration.as_secs() < u64::from(u32::MAX))
}

impl Config {
    /// Reads the flags, without the program's name, and the variables of the environment.
    pub fn parse(arguments: &[String], environment: &[(String, String)]) -> Result<Self, ConfigError> {
        let mut flags = Flags::parse(arguments, environment)?;
        let name = flags.text("name").to_owned();
        let clients = flags.listeners(&["listen-client-urls", "listen-client-http-urls"])?;
        let metrics = flags.listeners(&["listen-metrics-urls"])?;
        let is_advertised = flags.items("advertise-client-urls").next().is_some();
        let advertised =
            flags.addresses(&[if is_advertised { "advertise-client-urls" } else { "listen-client-urls" }])?;
        let advertised_sockets = advertised.sockets.iter().map(|path| format!("unix://{}", path.display()));
        let (peer_url, further_peer_urls) = flags.peer_listeners()?;
        let milliseconds =
            |name| flags.get(name, "a number of milliseconds from 1 to 50000", number(1..=50_000));
        let (heartbeat, election_timeout) =
            (milliseconds("heartbeat-interval")?, milliseconds("election-timeout")?);
        if election_timeout < 5 * heartbeat {
            return Err(flags.error(
                "election-timeout",
                format!("it must be at least five heartbeat intervals, {} ms", 5 * heartbeat),
            ));
        }
        let levels = ["debug", "info", "warn", "error"].map(|level| (level, level));
        let levels = [&levels[..], &[("panic", "error"), ("fatal", "error")]].concat();
        let progress_interval =
            flags.get("watch-progress-notify-interval", "a duration such as 5s", duration)?;
        let tls12_suites = flags.tls12_suites()?;
        let disk_reserve =
            flags.get("disk-reserve", "a size or a percentage, such as 1GiB or 5%", |text| {
                if text.is_empty() { Some(None) } else { text.parse().ok().map(Some) }
            })?;
        let client_tls = flags.client_tls(&clients, &metrics.urls)?;
        let peer_tls = flags.peer_tls(&peer_url)?;
        flags.check_peer_access(client_tls.as_ref(), std::iter::once(&peer_url).chain(&further_peer_urls))?;
        Ok(Self {
            data_dir: if flags.text("data-dir").is_empty() {
                format!("{name}.etcd")
            } else {
                flags.text("data-dir").to_owned()
            }
            .into(),
            advertised_client_urls: advertised
                .urls
                .iter()
                .map(Url::to_string)
                .chain(advertised_sockets)
                .collect(),
            initial: flags.initial(Some(peer_url.has_tls)),
            client_tls,
            peer_tls,
            accepts_tls12: flags.get(
                "tls-min-version",
                "TLS1.2 or TLS1.3",
                one_of(&[("TLS1.2", true), ("TLS1.3", false)]),
            )?,
            host_whitelist: flags.host_whitelist()?,
            has_gateway: flags.text("enable-grpc-gateway") == "true",
            heartbeat: Duration::from_millis(heartbeat),
            election_timeout: Duration::from_millis(election_timeout),
            quota_bytes: match flags.get(
                "quota-backend-bytes",
                "a number of bytes",
                number(i64::MIN..=i64::MAX),
            )? {
                0 => DEFAULT_QUOTA_BYTES,
                bytes => bytes.max(0) as u64,
            },
            retention: flags.retention()?,
            request_bytes_max: flags.get(
                "max-request-bytes",
                "a number of bytes up to 33554432",
                number(1..=REQUEST_BYTES_CEILING),
            )?,
            txn_operations_max: flags.get("max-txn-ops", "a positive number", number(1..=usize::MAX))?,
            progress_interval: match progress_interval {
                Duration::ZERO => Duration::from_secs(600),
                interval => interval.max(Duration::from_millis(100)),
            },
            log_level: flags.get("log-level", "debug, info, warn or error", one_of(&levels))?,
            log_format: flags.get(
                "log-format",
                "console or json",
                one_of(&[("console", LogFormat::Text), ("json", LogFormat::Json)]),
            )?,
            tuning: Tuning {
                watch_queue_bytes: 2 << 20,
                small_read_bytes: 512 << 10,
                sweep_events: 512,
                log_bytes_max: 64 << 20,
            },
            has_latency_metrics: flags.text("metrics") == "extensive",
            holds_upgrade: flags.text("hold-upgrade") == "true",
            warnings: flags.warnings,
            name,
            client_urls: clients.urls,
            client_sockets: clients.sockets,
            metrics_urls: metrics.urls,
            metrics_sockets: metrics.sockets,
            peer_url,
            further_peer_urls,
            tls12_suites,
            disk_reserve,
        })
    }
}

/// TCP and Unix addresses, without duplicates.
#[derive(Default)]
struct Listeners {
    urls: Vec<Url>,
    sockets: Vec<PathBuf>,
}

fn add_once<T: PartialEq>(items: &mut Vec<T>, item: T) {
    if !items.contains(&item) {
        items.push(item);
    }
}

impl Flags {
    /// The items of a list.
    fn items(&self, name: &str) -> impl Iterator<Item = &str> {
        self.text(name).split(',').map(str::trim).filter(|item| !item.is_empty())
    }

    fn addresses(&self, names: &[&str]) -> Result<Listeners, ConfigError> {
        let mut found = Listeners::default();
        for name in names {
            for item in self.items(name) {
                match item.split_once("://") {
                    Some(("unix" | "unixs", _)) if name.contains("peer") => {
                        return Err(self.error(name, "members connect only by TCP; use an http or https URL"));
                    }
                    Some(("unixs", _)) => {
                        return Err(
                            self.error(name, "a Unix socket cannot have TLS; use a unix or https URL")
                        );
                    }
                    Some(("unix", path)) if !path.is_empty() => add_once(&mut found.sockets, path.into()),
                    _ => {
                        let url =
                            item.parse().map_err(|error: UrlError| self.error(name, error.to_string()))?;
                        add_once(&mut found.urls, url);
                    }
                }
            }
        }
        Ok(found)
    }

    fn listeners(&self, names: &[&str]) -> Result<Listeners, ConfigError> {
        let found = self.addresses(names)?;
        for Url { has_tls, address } in found.urls.iter().filter(|url| !url.address.ends_with(":0")) {
            if found.urls.contains(&Url { has_tls: !has_tls, address: address.clone() }) {
                return Err(self.error(
                    names[0],
                    format!(
                        "one port cannot serve both http and https, as on {address}; give each its own port"
                    ),
                ));
            }
        }
        Ok(found)
    }

    fn host_whitelist(&self) -> Result<Vec<String>, ConfigError> {
        const FLAG: &str = "host-whitelist";
        let host =
            |item| allowed_host(item).map_err(|problem| self.error(FLAG, format!("{item:?}: {problem}")));
        self.items(FLAG).map(host).collect()
    }

    /// Returns the first listener and the others.
    fn peer_listeners(&self) -> Result<(Url, Vec<Url>), ConfigError> {
        const FLAG: &str = "listen-peer-urls";
        let urls = self.addresses(&[FLAG])?.urls;
        let (first, others) = urls.split_first().ok_or_else(|| self.error(FLAG, "a URL is required"))?;
        if others.iter().any(|other| other.has_tls != first.has_tls) {
            return Err(self.error(FLAG, "the URLs differ in their scheme; use https for all or none"));
        }
        Ok((first.clone(), others.to_vec()))
    }

    fn one_url(&self, name: &str) -> Result<Option<Url>, ConfigError> {
        let mut urls = self.addresses(&[name])?.urls;
        if urls.len() > 1 {
            return Err(self
                .error(name, "a member advertises only one peer URL; --listen-peer-urls may have several"));
        }
        Ok(urls.pop())
    }

    fn initial(&mut self, has_tls: Option<bool>) -> Result<Initial, ConfigError> {
        const FLAG: &str = "initial-cluster";
        let (own_name, advertised) = (self.text("name"), self.one_url("initial-advertise-peer-urls")?);
        let is_explicit = advertised.is_some() || !self.text(FLAG).is_empty();
        let alone = format!(
            "{own_name}={}",
            advertised
                .clone()
                .unwrap_or(Url { has_tls: has_tls == Some(true), address: "localhost:2380".to_owned() })
        );
        let mut members = BTreeMap::new();
        for member in self.items(FLAG).chain(self.text(FLAG).is_empty().then_some(alone.as_str())) {
            let (name, url) = member
                .split_once('=')
                .ok_or_else(|| self.error(FLAG, format!("{member:?} is not NAME=URL")))?;
            let url: Url = url.parse().map_err(|error: UrlError| self.error(FLAG, error.to_string()))?;
            if has_tls == Some(!url.has_tls) {
                return Err(self.error(
                    FLAG,
                    format!("{url} and --listen-peer-urls differ in their scheme; use https for all or none"),
                ));
            } else if members
                .insert(name.to_owned(), url.address.clone())
                .is_some_and(|other| other != url.address)
            {
                return Err(
                    self.error(FLAG, format!("{name:?} is listed twice; a member has only one peer URL"))
                );
            }
        }
        let Some(own) = members.get(own_name) else {
            return Err(self.error(
                FLAG,
                format!("it does not list this member, {own_name:?}; correct the list or --name"),
            ));
        };
        if let Some(advertised) = advertised.filter(|url| url.address != *own) {
            self.warnings.push(format!(
                "--initial-advertise-peer-urls {advertised} is ignored, because --initial-cluster lists this member at {own}; to move a \
                 member, run `etcdctl member update`"
            ));
        }
        let joins = self.get(
            "initial-cluster-state",
            "new or existing",
            one_of(&[("new", false), ("existing", true)]),
        )?;
        Ok(Initial { members, is_explicit, joins, token: self.text("initial-cluster-token").to_owned() })
    }

    fn retention(&mut self) -> Result<Retention, ConfigError> {
        let is_periodic = self.get(
            "auto-compaction-mode",
            "periodic or revision",
            one_of(&[("periodic", true), ("revision", false)]),
        )?;
        let given = self.text("auto-compaction-retention");
        // etcd takes the duration's nanoseconds for a number of revisions.
        if !is_periodic && given.parse::<u32>().is_err() && duration(given).is_some() {
            self.warnings.push(format!(
                "as in etcd, the retention {given} compacts nothing; use --auto-compaction-mode periodic"
            ));
            return Ok(Retention::Everything);
        }
        let expected =
            if is_periodic { "a number of hours or a duration such as 30m" } else { "a number of revisions" };
        self.get("auto-compaction-retention", expected, |text| match text.parse::<u32>() {
            Ok(0) => Some(Retention::Everything),
            Ok(hours) if is_periodic => Some(Retention::Period(Duration::from_secs(3600) * hours)),
            Ok(count) => Some(Retention::Revisions(count.into())),
            Err(_) => duration(text).map(|period| match period {
                Duration::ZERO => Retention::Everything,
                period => Retention::Period(period),
            }),
        })
    }
}

#[cfg(test)]
mod tests;
