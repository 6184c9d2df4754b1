//! `eraft cert`: generates a CA and certificates for evaluating TLS.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::Output;
use eraft_base::types::{GroupId, NodeId};
use eraft_env::caller::Role;
use eraft_env::permissions::{ALL_KEYS, Permissions, Rule};
use eraft_node::process::tls::is_encrypted;
use eraft_node::process::tls::issue::{Pair, Subject, authority, certificate, limited_certificate};
use eraft_node::replica::Service;

/// The base name of the CA's files.
const CA: &str = "ca";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The maximum size of a certificate's encoded permissions. Every handshake carries them, and nodes limit its size.
const PERMISSIONS_BYTES_MAX: usize = 16 << 10;

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum Cert {
    /// Create a CA: the public certificate ca.crt and the signing key ca.key.
    #[command(after_help = "Examples:
  eraft cert ca --out certs")]
    Ca {
        #[command(flatten)]
        place: Place,
        /// Validity period in days.
        #[arg(long, value_name = "N", default_value = "3650", value_parser = clap::value_parser!(u16).range(1..))]
        days: u16,
    },
    /// Issue a node certificate.
    #[command(after_help = "Examples:
  eraft cert node n1 --host db1,10.0.0.1 --out certs            writes certs/n1.crt and certs/n1.key
  eraft cert node ctrler/n1 g100/n1 --host db1 --out certs      one certificate for two nodes on the same host
  eraft cert node gateway --host kv.example.com --out certs     for `eraft gateway`")]
    Node {
        /// Nodes that may use the certificate: n1 in an unsharded cluster, ctrler/n1 for a controller, g100/n1 in
        /// group 100, or gateway.
        #[arg(value_name = "NODE", required = true, value_parser = node_name)]
        nodes: Vec<String>,
        /// Host names and IP addresses by which others connect to the node.
        #[arg(long, value_name = "A,B", value_delimiter = ',', value_parser = host, default_values = ["localhost", "127.0.0.1", "::1"])]
        host: Vec<String>,
        #[command(flatten)]
        place: Place,
        /// Validity period in days.
        #[arg(long, value_name = "N", default_value = "365", value_parser = clap::value_parser!(u16).range(1..))]
        days: u16,
    },
    /// Issue a certificate for a client, which can read and write all keys or only some, or for an operator.
    #[command(after_help = "Examples:
  eraft cert client app --out certs        writes certs/app.crt and certs/app.key
  eraft cert client admin --operator       can also change membership, leadership and placement
  eraft cert client report --read-only     can read all keys, and write none
  eraft cert client shop --write-prefix shop/ --read-prefix config/")]
    Client {
        /// Client name, used in logs and as the file name.
        #[arg(value_name = "NAME", value_parser = client_name)]
        name: String,
        /// Grant the operator role, which can also change membership, leadership and placement.
        #[arg(long, conflicts_with_all = ["read_only", "read_prefix", "write_prefix"])]
        operator: bool,
        #[command(flatten)]
        limits: Limits,
        #[command(flatten)]
        place: Place,
        /// Validity period in days.
        #[arg(long, value_name = "N", default_value = "365", value_parser = clap::value_parser!(u16).range(1..))]
        days: u16,
    },
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Limits {
    /// Allow no writes. Without --read-prefix, all keys can be read.
    #[arg(long, conflicts_with = "write_prefix")]
    read_only: bool,
    /// Limit the certificate to key prefixes, and allow reading this one. Repeat the flag for more; '*' is all keys.
    #[arg(long, value_name = "PREFIX", value_parser = prefix)]
    read_prefix: Vec<Bytes>,
    /// Like --read-prefix, but allow both reading and writing.
    #[arg(long, value_name = "PREFIX", value_parser = prefix)]
    write_prefix: Vec<Bytes>,
}

impl Limits {
    /// Returns `None` if no flag limits the certificate.
    fn permissions(mut self) -> Result<Option<Permissions>, Failure> {
        if self.read_only && self.read_prefix.is_empty() {
            self.read_prefix.push(Bytes::new());
        }
        if self.read_prefix.is_empty() && self.write_prefix.is_empty() {
            return Ok(None);
        }
        let read = self.read_prefix.into_iter().map(|prefix| Rule { prefix, may_write: false });
        let write = self.write_prefix.into_iter().map(|prefix| Rule { prefix, may_write: true });
        let permissions = Permissions::new(read.chain(write));
        match permissions.to_string().len() {
            0..=PERMISSIONS_BYTES_MAX => Ok(Some(permissions)),
            bytes => Err(Failure::usage(format!(
                "the prefixes take {bytes} bytes in the certificate, and at most {PERMISSIONS_BYTES_MAX} are allowed; use fewer \
                 or shorter prefixes"
            ))),
        }
    }
}

/// Validates a key prefix. An unset variable produces an empty one, which must not allow all keys.
fn prefix(text: &str) -> Result<Bytes, String> {
    match text {
        ALL_KEYS => Ok(Bytes::new()),
        "" => Err(format!("the prefix is empty; pass '{ALL_KEYS}' if you mean all keys")),
        _ if text.contains(ALL_KEYS) => {
            Err(format!("a prefix is not a pattern; remove the {ALL_KEYS}, as in app/"))
        }
        _ => Ok(Bytes::copy_from_slice(text.as_bytes())),
    }
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Place {
    /// Output directory, which also holds the CA. Existing files are never overwritten.
    #[arg(long, value_name = "DIR", default_value = "certs")]
    out: PathBuf,
}

/// Checks the name of a node.
fn node_name(text: &str) -> Result<String, String> {
    if text == crate::cli::node::gateway::CERTIFICATE_NAME {
        return Ok(text.to_owned());
    }
    let (service, node) = match text.rsplit_once('/') {
        None => (Some(Service::Kv), text),
        Some(("ctrler", node)) => (Some(Service::Ctrler), node),
        Some((group, node)) => {
            let group = group.strip_prefix('g').and_then(|group| group.parse().ok());
            (group.map(|group| Service::Shard(GroupId(group))), node)
        }
    };
    let id = node.strip_prefix('n').and_then(|id| id.parse().ok()).filter(|id| *id != 0).map(NodeId);
    let name = service.zip(id).map(|(service, id)| service.node_name(id));
    name.filter(|name| name == text)
        .ok_or_else(|| "expected a node name such as n1, ctrler/n1 or g100/n1, or gateway".to_owned())
}

/// Validates a host name or IP address. A name may start with the wildcard `*.`.
fn host(text: &str) -> Result<String, String> {
    match ServerName::try_from(text.strip_prefix("*.").unwrap_or(text)) {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("expected a host name such as db1.example or an IP address, without a port".to_owned()),
    }
}

/// Validates a client name, which is also used as a file name.
fn client_name(text: &str) -> Result<String, String> {
    let is_good = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
    match text.chars().all(is_good) && text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text != CA {
        true => Ok(text.to_owned()),
        false => {
            Err("a name must start with a letter or digit, contain only letters, digits and -_.@, and not be \"ca\""
                .to_owned())
        }
    }
}

impl Place {
    fn path(&self, name: &str, ending: &str) -> PathBuf {
        self.out.join(format!("{name}.{ending}"))
    }

    /// Writes `name.crt` and `name.key`. Fails if either file exists.
    fn write(&self, name: &str, pair: &Pair, output: Output) -> Result<(), Failure> {
        let (certificate, key) = (self.path(name, "crt"), self.path(name, "key"));
        if let Some(there) = [&certificate, &key].into_iter().find(|path| path.exists()) {
            let message =
                format!("{} already exists; move it or choose another --out directory", there.display());
            return Err(Failure::new(Code::Refused, message));
        }
        fs::create_dir_all(&self.out).map_err(|error| Failure::from_io(self.out.display(), &error))?;
        create(&key, &pair.key, 0o600)?;
        create(&certificate, &pair.certificate, 0o644)?;
        if output.is_json() {
            return output.json(&json!({ "certificate": certificate, "key": key }));
        }
        output.line(&format!("OK: {} and {}", certificate.display(), key.display()))
    }

    /// Reads the CA from the directory.
    fn authority(&self) -> Result<Pair, Failure> {
        const PEM_BYTES_MAX: usize = 16 << 20;
        let read = |path: PathBuf| {
            let text =
                fs::File::open(&path).and_then(|file| eraft_base::untrusted::read_text(file, PEM_BYTES_MAX));
            text.map_err(|error| {
                let out = self.out.display();
                Failure::usage(format!(
                    "{}: {error}; create a CA first with `eraft cert ca --out {out}`",
                    path.display()
                ))
            })
        };
        let pair = Pair { certificate: read(self.path(CA, "crt"))?, key: read(self.path(CA, "key"))? };
        if is_encrypted(pair.key.as_bytes()) {
            return Err(Failure::usage(format!(
                "{}: the private key is encrypted, and passphrases are not supported; decrypt it with `openssl pkey`",
                self.path(CA, "key").display()
            )));
        }
        Ok(pair)
    }

    fn issue(&self, name: &str, subject: &Subject, days: u16, output: Output) -> Result<(), Failure> {
        let made = certificate(&self.authority()?, subject, DAY * u32::from(days));
        self.write(name, &made.map_err(Failure::usage)?, output)
    }

    /// Also prints the permissions, so that a mistyped prefix is noticed.
    fn issue_limited(
        &self,
        name: &str,
        permissions: &Permissions,
        days: u16,
        output: Output,
    ) -> Result<(), Failure> {
        let made = limited_certificate(&self.authority()?, name, permissions, DAY * u32::from(days));
        self.write(name, &made.map_err(Failure::usage)?, output)?;
        if output.is_json() {
            return Ok(());
        }
        output.line(&format!("{name} may only {}", permissions.describe()))
    }
}

fn create(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| Failure::from_io(path.display(), &error))
}

impl Cert {
    pub(crate) fn run(self, output: Output) -> Result<(), Failure> {
        match self {
            Cert::Ca { place, days } => {
                let made = authority(DAY * u32::from(days)).map_err(Failure::usage)?;
                place.write(CA, &made, output)
            }
            Cert::Node { nodes, host, place, days } => {
                let file = nodes[0].replace('/', "-");
                let roles = nodes.iter().map(|node| (Role::Peer, node.clone())).collect();
                let subject = Subject { name: nodes.join(" "), roles, hosts: host };
                place.issue(&file, &subject, days, output)
            }
            Cert::Client { name, operator, limits, place, days } => {
                if let Some(permissions) = limits.permissions()? {
                    return place.issue_limited(&name, &permissions, days, output);
                }
                let role = if operator { Role::Operator } else { Role::Client };
                let subject =
                    Subject { name: name.clone(), roles: vec![(role, name.clone())], hosts: Vec::new() };
                place.issue(&name, &subject, days, output)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_that_the_nodes_have() {
        for good in ["n1", "ctrler/n2", "g100/n15"] {
            assert_eq!(node_name(good), Ok(good.to_owned()));
        }
        for bad in ["", "1", "n0", "n01", "x/n1", "g/n1", "g100", "g100/n1/n1"] {
            assert!(node_name(bad).is_err(), "{bad}");
        }
        for good in ["db1", "*.db.example", "10.0.0.1", "::1"] {
            assert_eq!(host(good), Ok(good.to_owned()));
        }
        for bad in ["", "a b", "db1:5001", "a.*.example"] {
            assert!(host(bad).is_err(), "{bad}");
        }
        assert!(client_name("anna@host").is_ok());
        for bad in ["", "ca", "../anna", ".anna", "an na"] {
            assert!(client_name(bad).is_err(), "{bad}");
        }
    }
}
