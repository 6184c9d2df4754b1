//! Reads etcd's flags and their `ETCD_*` variables, in the syntax of Go's `flag` package.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::{ConfigError, file, security};

/// The flags that take effect, with their defaults and descriptions. A default of `true` or `false` marks a switch.
const USED: &[(&str, &str, &str)] = &[
    (
        "config-file",
        "",
        "YAML file with the settings. As in etcd, it replaces other flags and variables; it must repeat their security settings",
    ),
    ("name", "default", "Name of this member"),
    ("data-dir", "", "Data directory [default: NAME.etcd]"),
    (
        "listen-client-urls",
        "http://localhost:2379",
        "http, https or unix URLs on which to serve clients, separated by commas",
    ),
    ("listen-client-http-urls", "", "More client URLs; every client URL serves both gRPC and HTTP"),
    ("advertise-client-urls", "", "Client URLs for the member list [default: --listen-client-urls]"),
    ("listen-metrics-urls", "", "URLs that serve only /metrics, /health, /livez, /readyz and /version"),
    (
        "listen-peer-urls",
        "http://localhost:2380",
        "URLs on which to serve other members and the eraft command",
    ),
    (
        "initial-advertise-peer-urls",
        "",
        "The URL at which other members reach this one [default: http://localhost:2380]",
    ),
    (
        "initial-cluster",
        "",
        "NAME=URL of every member. A new cluster starts once all of them run [default: only this member]",
    ),
    ("initial-cluster-state", "new", "new, or existing after `etcdctl member add`"),
    ("initial-cluster-token", "etcd-cluster", "Name of a new cluster"),
    ("cert-file", "", "Certificate for https client and metrics URLs"),
    ("key-file", "", "Its private key"),
    ("trusted-ca-file", "", "CA whose certificates clients must present"),
    ("client-cert-auth", "false", "Require client certificates; needs --trusted-ca-file"),
    ("peer-cert-file", "", "Certificate for https peer URLs"),
    ("peer-key-file", "", "Its private key"),
    (
        "peer-trusted-ca-file",
        "",
        "CA of the members. Each of its certificates has full access to the cluster",
    ),
    ("peer-client-cert-auth", "false", "Require certificates from members, as peer TLS always does"),
    (
        "insecure-peers",
        "false",
        "Allow a peer URL without TLS on the network although clients need certificates; etcd has no such flag. Applies with --config-file too",
    ),
    (
        "host-whitelist",
        "",
        "Host names that plaintext HTTP requests may use besides the member's own, or * for any [default: only browsers are checked]",
    ),
    ("tls-min-version", "TLS1.2", "TLS1.2 or TLS1.3"),
    ("cipher-suites", "", "Cipher suites that TLS 1.2 may use, separated by commas"),
    ("metrics", "basic", "basic, or extensive for histograms of the calls' latency"),
    ("enable-grpc-gateway", "true", "Serve the JSON gateway under /v3"),
    ("heartbeat-interval", "100", "Milliseconds between the leader's heartbeats"),
    ("election-timeout", "1000", "Milliseconds without a heartbeat after which an election may start"),
    (
        "quota-backend-bytes",
        "0",
        "Size at which puts are refused; 0 is 2 GiB, and a negative value disables the quota",
    ),
    (
        "disk-reserve",
        "",
        "Minimum free disk space, such as 1GiB or 5%; etcd has no such flag [default: 10%, from 46MiB to 256MiB]",
    ),
    ("auto-compaction-mode", "periodic", "periodic or revision"),
    (
        "auto-compaction-retention",
        "0",
        "History to keep: hours or a duration such as 30m, or a number of revisions; 0 keeps all",
    ),
    ("max-request-bytes", "1572864", "Size limit of a write, up to 32 MiB"),
    ("max-txn-ops", "128", "Limit of the operations in a transaction"),
    (
        "watch-progress-notify-interval",
        "10m",
        "Interval of progress notifications; also with the prefix experimental-",
    ),
    (
        "hold-upgrade",
        "false",
        "Let each member return to the previous release until `eraft upgrade finish`; applies with --config-file too",
    ),
    ("log-level", "info", "debug, info, warn or error"),
    ("log-format", "console", "console or json"),
];

/// Tuning of etcd's internals, which has no effect here.
const IGNORED: &str = "wal-dir snapshot-count max-snapshots max-wals backend-bbolt-freelist-type backend-batch-interval \
    backend-batch-limit max-concurrent-streams grpc-keepalive-min-time grpc-keepalive-interval grpc-keepalive-timeout \
    raft-read-timeout raft-write-timeout v2-deprecation self-signed-cert-validity bcrypt-cost auth-token-ttl logger \
    log-outputs log-package-levels log-rotation-config-json feature-gates discovery-fallback proxy-failure-wait \
    proxy-refresh-interval proxy-dial-timeout proxy-write-timeout proxy-read-timeout experimental-corrupt-check-time \
    experimental-compact-hash-check-time experimental-compaction-batch-limit experimental-compaction-sleep-interval \
    experimental-downgrade-check-time experimental-warning-apply-duration experimental-bootstrap-defrag-threshold-megabytes \
    experimental-backend-bbolt-freelist-type experimental-distributed-tracing-address \
    experimental-distributed-tracing-service-name experimental-distributed-tracing-instance-id \
    experimental-distributed-tracing-sampling-rate experimental-snapshot-catchup-entries";
const IGNORED_SWITCHES: &str = "initial-election-tick-advance socket-reuse-port socket-reuse-address strict-reconfig-check \
    pre-vote enable-v2 enable-pprof enable-log-rotation debug unsafe-no-fsync experimental-initial-corrupt-check \
    experimental-compact-hash-check-enabled experimental-enable-lease-checkpoint experimental-enable-lease-checkpoint-persist \
    experimental-txn-mode-write-with-shared-buffer experimental-stop-grpc-service-on-defrag \
    experimental-enable-distributed-tracing experimental-peer-skip-client-san-verification";

const NOT_ENFORCED: &str =
    "eraft-etcd cannot enforce this security setting; remove it if the cluster is safe without it";

/// The flags that refuse the start, with the one value that does not, and the reason.
const REFUSED: &[(&str, &str, &str)] = &[
    (
        "client-crl-file peer-crl-file client-cert-allowed-hostname peer-cert-allowed-cn peer-cert-allowed-hostname \
         client-cert-file client-key-file peer-client-cert-file peer-client-key-file",
        "",
        NOT_ENFORCED,
    ),
    ("cors", "*", NOT_ENFORCED),
    ("experimental-memory-mlock", "false", NOT_ENFORCED),
    ("tls-max-version", "TLS1.3", "eraft-etcd always offers TLS 1.3; remove the setting"),
    (
        "auto-tls peer-auto-tls",
        "false",
        "eraft-etcd does not generate certificates; pass certificate files instead",
    ),
    ("auth-token", "simple", "eraft-etcd has no users or tokens; use client certificates instead"),
    (
        "root-password root-password-file",
        "",
        "eraft-etcd has no users or passwords; use client certificates instead",
    ),
    (
        "discovery discovery-proxy discovery-srv discovery-srv-name",
        "",
        "discovery is not supported; use --initial-cluster",
    ),
    ("proxy", "off", "the v2 proxy is not supported; connect clients to the members"),
    ("experimental-enable-v2v3", "", "the v2 API is not supported"),
    (
        "force-new-cluster",
        "false",
        "restore a snapshot or run `eraft data recover` instead; see docs/operate/ETCD.md",
    ),
];

#[derive(Clone, Copy)]
enum Handling {
    Used,
    Ignored,
    Refused(&'static str),
}

/// Every flag with its default.
fn all() -> impl Iterator<Item = (&'static str, &'static str, Handling)> {
    let ignored = |names: &'static str, default| {
        names.split_whitespace().map(move |name| (name, default, Handling::Ignored))
    };
    let refused = REFUSED.iter().flat_map(|&(names, default, reason)| {
        names.split_whitespace().map(move |name| (name, default, Handling::Refused(reason)))
    });
    let used = USED.iter().map(|&(name, default, _)| (name, default, Handling::Used));
    used.chain(ignored(IGNORED, "")).chain(ignored(IGNORED_SWITCHES, "false")).chain(refused)
}

fn find(name: &str) -> Option<(&'static str, &'static str, Handling)> {
    let name =
        name.strip_prefix("experimental-").filter(|name| name.starts_with("watch-progress")).unwrap_or(name);
    all().find(|(known, ..)| *known == name)
}

/// Whether a key of the peers' TLS section is a whole flag that restricts no access beyond what peer TLS always does.
fn is_misplaced_flag(prefixed: &str) -> bool {
    prefixed.strip_prefix("peer-").and_then(find).is_some_and(|(name, _, handling)| {
        !matches!(handling, Handling::Refused(_)) || name == "peer-auto-tls"
    })
}

/// The security flag that an unknown variable or key was probably meant to set.
fn meant_flag(unknown: &str, value: &str) -> Option<&'static str> {
    let unenforced = REFUSED.iter().filter(|(.., reason)| *reason == NOT_ENFORCED);
    let flags =
        security::FLAGS.into_iter().chain(unenforced.flat_map(|(names, ..)| names.split_whitespace()));
    security::resembled(unknown, flags).filter(|_| switch(value) != Some(false))
}

fn misspelt(place: impl Into<String>, meant: &str) -> ConfigError {
    ConfigError::new(
        place,
        format!("unknown name that resembles the security setting {meant}; correct or remove it"),
    )
}

fn marks_switch(default: &str) -> bool {
    matches!(default, "true" | "false")
}

fn switch(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Some(true),
        "0" | "f" | "false" => Some(false),
        _ => None,
    }
}

pub fn help() -> String {
    USED.iter().fold(String::new(), |mut help, (name, default, description)| {
        let value = if marks_switch(default) { "[=true|false]" } else { " VALUE" };
        let default = if default.is_empty() { String::new() } else { format!(" [default: {default}]") };
        let _ = writeln!(help, "  --{name}{value}\n        {description}{default}");
        help
    })
}

/// The values of the flags that were given.
#[derive(Default)]
pub struct Flags {
    /// Each value with the flag or variable that set it.
    given: BTreeMap<&'static str, (String, String)>,
    pub warnings: Vec<String>,
}

impl Flags {
    pub fn parse(arguments: &[String], environment: &[(String, String)]) -> Result<Self, ConfigError> {
        let (mut flags, mut arguments) = (Self::default(), arguments.iter());
        while let Some(argument) = arguments.next() {
            let Some(flag) = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-')) else {
                return Err(ConfigError::new(
                    format!("{argument:?}"),
                    "not a flag or a command; write a switch as --flag=false",
                ));
            };
            let (name, value) =
                flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
            let place = format!("--{}", name.escape_debug());
            let Some((name, default, _)) = find(name) else {
                let near = all()
                    .map(|(known, ..)| (strsim::levenshtein(known, name), known))
                    .min()
                    .filter(|(edits, _)| *edits <= 3);
                let hint =
                    near.map_or("see --help".to_owned(), |(_, known)| format!("did you mean --{known}?"));
                return Err(ConfigError::new(place, format!("unknown flag; {hint}")));
            };
            let is_switch = marks_switch(default);
            let value =
                value.or(is_switch.then_some("true")).or_else(|| arguments.next().map(String::as_str));
            let value = value.ok_or_else(|| ConfigError::new(&place, "the flag needs a value"))?;
            flags.given.insert(name, (value.to_owned(), place));
        }
        let mut resembling = Vec::new();
        for (variable, value) in environment.iter().filter(|(_, value)| !value.is_empty()) {
            let Some(name) = variable.strip_prefix("ETCD_") else { continue };
            match find(&name.to_ascii_lowercase().replace('_', "-")) {
                Some((name, ..)) if flags.given.contains_key(name) => {
                    return Err(ConfigError::new(
                        variable,
                        format!("--{name} is set too; remove one of them"),
                    ));
                }
                Some((name, ..)) => drop(flags.given.insert(name, (value.clone(), variable.clone()))),
                None => {
                    resembling.extend(meant_flag(name, value).map(|meant| (variable, meant)));
                    flags.warnings.push(format!("ignoring the unknown variable {}", variable.escape_debug()))
                }
            }
        }
        // A security setting that cannot be enforced refuses the start even if a file replaces it.
        flags.check()?;
        let path = flags.text("config-file").to_owned();
        let flags = if path.is_empty() { flags } else { flags.replaced_by_file(&path)? };
        match resembling.into_iter().find(|(_, meant)| !flags.given.contains_key(meant)) {
            Some((variable, meant)) => Err(misspelt(variable.escape_debug().to_string(), meant)),
            None => Ok(flags),
        }
    }

    fn replaced_by_file(mut self, path: &str) -> Result<Self, ConfigError> {
        let settings = file::read(path)?;
        self.given.remove("config-file");
        // etcd lacks these. An upgrade that has finished because the hold was ignored could not be undone.
        let own = ["hold-upgrade", "insecure-peers"];
        let given = own.into_iter().filter_map(|name| self.given.remove_entry(name)).collect();
        let warnings = self
            .given
            .values()
            .map(|(_, place)| format!("ignoring {place}, because {path} has the settings"));
        let of_file = Self { given, warnings: warnings.collect() }.with_file(settings)?;
        let dropped: Vec<&str> =
            security::dropped(&self, &of_file).map(|name| &*self.given[name].1).collect();
        if dropped.is_empty() {
            return Ok(of_file);
        }
        Err(ConfigError::new(
            dropped.join(", "),
            format!(
                "{path} replaces all flags and variables, and lacks this security setting or has another value; move the setting \
                 into the file, or remove it"
            ),
        ))
    }

    fn with_file(mut self, settings: Vec<file::Setting>) -> Result<Self, ConfigError> {
        let is_set = |flag: &str| settings.iter().any(|setting| setting.flag == flag);
        let has_client_ca = is_set("trusted-ca-file");
        let has_peer_ca = is_set("peer-trusted-ca-file");
        let resembles = |it: &file::Setting| meant_flag(&it.flag, &it.value).filter(|meant| !is_set(meant));
        let mut unknown = settings.iter().filter(|it| !it.is_security && find(&it.flag).is_none());
        if let Some(error) = unknown.find_map(|it| Some(misspelt(&it.place, resembles(it)?))) {
            return Err(error);
        }
        for file::Setting { flag, value, place, is_security } in settings {
            let Some((name, default, _)) = find(&flag) else {
                // etcd ignores every unknown key. Here, one in a TLS section is refused if it may be meant to keep somebody out.
                let is_harmless = match flag.as_str() {
                    // The old name of trusted-ca-file.
                    "ca-file" => has_client_ca,
                    "peer-ca-file" => has_peer_ca,
                    _ => switch(&value) == Some(false) || is_misplaced_flag(&flag),
                };
                if is_security && !is_harmless {
                    return Err(ConfigError::new(place, format!("unknown setting; {NOT_ENFORCED}")));
                }
                self.warnings.push(format!("ignoring the unknown setting {place}"));
                continue;
            };
            let is_switch = marks_switch(default);
            // etcd reads YAML 1.1, and takes a duration as a number of nanoseconds.
            let value = match value.to_ascii_lowercase().as_str() {
                "y" | "yes" | "on" if is_switch => "true".to_owned(),
                "n" | "no" | "off" if is_switch => "false".to_owned(),
                _ if name == "watch-progress-notify-interval" && value.parse::<u64>().is_ok() => value + "ns",
                _ if default.parse::<i64>().is_ok() => {
                    file::integer(&value).map_or(value, |number| number.to_string())
                }
                _ => value,
            };
            self.given.insert(name, (value, place));
        }
        self.check().map(|()| self)
    }

    /// Normalizes switches, and reports the flags that are ignored or refused.
    fn check(&mut self) -> Result<(), ConfigError> {
        for (name, default, handling) in all() {
            // As in etcd, certificate files take precedence over generated ones.
            let has_certificate = |prefix| !self.text(&format!("{prefix}cert-file")).is_empty();
            let is_overridden = name.strip_suffix("auto-tls").is_some_and(has_certificate);
            let Some((value, place)) = self.given.get_mut(name) else { continue };
            if marks_switch(default) {
                *value = switch(value)
                    .ok_or_else(|| ConfigError::new(&*place, format!("{value:?} is not true or false")))?
                    .to_string();
            }
            match handling {
                Handling::Ignored if name.contains("lease-checkpoint") => self
                    .warnings
                    .push(format!("ignoring {place}; every lease gets its full TTL again after an election")),
                Handling::Ignored => {
                    self.warnings.push(format!("ignoring {place}, which has no effect in eraft-etcd"))
                }
                Handling::Refused(_) if is_overridden && value != default => {
                    self.warnings.push(format!("ignoring {place}, because certificate files are set"))
                }
                Handling::Refused(reason) if value != default && !value.is_empty() => {
                    return Err(ConfigError::new(&*place, reason));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The value of a flag, or its default if it is missing or empty.
    pub fn text(&self, name: &str) -> &str {
        let given = self.given.get(name).map(|(value, _)| value.as_str()).filter(|value| !value.is_empty());
        given.unwrap_or_else(|| find(name).expect("the flag is in the table").1)
    }

    pub fn error(&self, name: &str, problem: impl Into<String>) -> ConfigError {
        ConfigError::new(
            self.given.get(name).map_or_else(|| format!("--{name}"), |(_, place)| place.clone()),
            problem,
        )
    }

    /// Converts the value of a flag. `expected` describes the valid values.
    pub fn get<T>(
        &self,
        name: &str,
        expected: &str,
        convert: impl FnOnce(&str) -> Option<T>,
    ) -> Result<T, ConfigError> {
        convert(self.text(name))
            .ok_or_else(|| self.error(name, format!("{:?} is not {expected}", self.text(name))))
    }
}
