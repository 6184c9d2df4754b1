//! Parses command-line values: addresses, durations, sizes and arbitrary bytes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;

use super::failure::{Code, Failure};
use crate::addresses::{Addresses, AddressesError};
use crate::client::look_up;
use crate::env::names::{dialable, written};
use crate::machine::kv::VALUE_BYTES_CEILING;
use crate::types::{GroupId, NodeId};
use crate::untrusted::{self, excerpt};

/// The interval between DNS lookups of a name that does not resolve yet.
const LOOK_UP_EVERY: Duration = Duration::from_secs(1);

/// The members of a group, as `HOST:PORT,HOST:PORT,…`, where the n-th address is node n. After membership changes the
/// IDs can have gaps, and are written explicitly: `1=HOST:PORT,4=HOST:PORT,…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cluster {
    addresses: Addresses,
    /// The ids of the nodes, in the order of their addresses.
    ids: Vec<NodeId>,
}

impl FromStr for Cluster {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !text.contains('=') {
            let addresses: Addresses = text.parse().map_err(|error: AddressesError| error.to_string())?;
            return Ok(addresses.into());
        }
        let mut nodes = BTreeMap::new();
        for part in text.split(',') {
            let (id, address) = part.split_once('=').ok_or_else(|| {
                format!("{part:?} has no number, and others have one; write it like 1=HOST:PORT,4=HOST:PORT")
            })?;
            let id = id.trim().parse().ok().filter(|id| *id > 0).map(NodeId);
            let id = id.ok_or_else(|| format!("{part:?} does not begin with a node's number, 1 or more"))?;
            if nodes.insert(id, address.trim().to_owned()).is_some() {
                return Err(format!("{id} is there twice"));
            }
        }
        Self::numbered(nodes).map_err(|error| error.to_string())
    }
}

impl From<Addresses> for Cluster {
    fn from(addresses: Addresses) -> Self {
        let ids = (1..).map(NodeId).take(addresses.as_slice().len()).collect();
        Self { addresses, ids }
    }
}

impl Cluster {
    /// Creates a list of nodes with these addresses.
    pub(super) fn numbered(nodes: BTreeMap<NodeId, String>) -> Result<Self, AddressesError> {
        let (ids, addresses) = nodes.into_iter().unzip();
        Ok(Self { addresses: Addresses::new(addresses)?, ids })
    }

    /// The nodes' addresses for connections. Names are looked up for each connection.
    pub(super) fn nodes(&self) -> BTreeMap<NodeId, SocketAddr> {
        self.ids.iter().copied().zip(dialable(&self.addresses)).collect()
    }
}

/// Resolves the address of node `id`, which is configured as `known`. Retries until the name resolves, because a
/// starting container may not be in DNS yet.
pub(super) async fn own_address(id: NodeId, known: SocketAddr) -> SocketAddr {
    let name = written(known);
    let mut is_told = false;
    loop {
        match look_up(&name).await {
            Ok(address) => return address,
            Err(reason) if !is_told => {
                is_told = true;
                tracing::warn!(
                    target: "eraft::node", node = %id, name, reason,
                    "waiting for this node's own name to have an address; --listen ADDRESS starts without one"
                );
            }
            Err(_) => {}
        }
        tokio::time::sleep(LOOK_UP_EVERY).await;
    }
}

impl std::fmt::Display for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.ids.iter().copied().eq((1..=self.ids.len() as u64).map(NodeId)) {
            return self.addresses.fmt(f);
        }
        let nodes = self.ids.iter().zip(self.addresses.as_slice());
        let nodes: Vec<String> = nodes.map(|(id, address)| format!("{}={address}", id.0)).collect();
        f.write_str(&nodes.join(","))
    }
}

/// Parses a duration such as `10s`, `300ms` or `1m 30s`.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text).map_err(|error| format!("{error}; write it like 10s, 300ms or 2m"))
}

/// Parses a duration into milliseconds. It must not be zero.
pub(super) fn positive_ms(text: &str) -> Result<u64, String> {
    let ms = u64::try_from(duration(text)?.as_millis()).map_err(|_| "too long".to_owned())?;
    if ms == 0 { Err("it must be at least 1ms".to_owned()) } else { Ok(ms) }
}

/// Parses a range of durations such as `300ms..600ms`.
pub(super) fn range_ms(text: &str) -> Result<(u64, u64), String> {
    let (low, high) = text.split_once("..").ok_or("write it like 300ms..600ms")?;
    let range = (positive_ms(low)?, positive_ms(high)?);
    if range.0 > range.1 { Err(format!("{low} is more than {high}")) } else { Ok(range) }
}

/// Parses the id of a group, which is 1 or more.
pub(super) fn group_id(text: &str) -> Result<GroupId, String> {
    match text.parse() {
        Ok(0) => Err("group 0 is nobody; the first group may be 1".to_owned()),
        Ok(group) => Ok(GroupId(group)),
        Err(_) => Err("it should be a number, 1 or more".to_owned()),
    }
}

/// Parses a size such as `1048576`, `64KiB` or `1MiB`.
pub(super) fn byte_count(text: &str) -> Result<usize, String> {
    let size = bytesize::ByteSize::from_str(text).map_err(|_| "write it like 4096, 64KiB or 1MiB")?;
    usize::try_from(size.as_u64()).map_err(|_| "too large".to_owned())
}

/// Parses pairs of hexadecimal digits.
pub(super) fn parse_hex(text: &str) -> Result<Bytes, String> {
    let text = text.trim();
    if !text.len().is_multiple_of(2) {
        return Err(format!("{} hexadecimal digits; two make one byte", text.len()));
    }
    let byte = |pair: &[u8]| {
        let digits = std::str::from_utf8(pair).ok().filter(|digits| !digits.starts_with('+'));
        digits.and_then(|digits| u8::from_str_radix(digits, 16).ok())
    };
    let bytes: Option<Vec<u8>> = text.as_bytes().chunks(2).map(byte).collect();
    bytes.map(Bytes::from).ok_or_else(|| format!("\"{}\" is not hexadecimal", excerpt(text)))
}

/// Formats bytes as hexadecimal digits.
pub(super) fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Formats bytes on one line. Printable text is unchanged, and anything else is escaped.
pub(super) fn on_a_line(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains(|c: char| c.is_control()) => text.to_owned(),
        _ => bytes.escape_ascii().to_string(),
    }
}

/// The maximum number of characters of a key that a message shows.
const SHOWN_MAX: usize = 200;

/// Formats a key for a message.
pub(super) fn shown(key: &[u8]) -> String {
    let text = on_a_line(key);
    match text.char_indices().nth(SHOWN_MAX) {
        Some((end, _)) => format!("\"{}…\"", &text[..end]),
        None => format!("\"{text}\""),
    }
}

/// Parses a key or value from the command line, as hexadecimal if `hex`.
pub(super) fn argument(name: &str, text: &str, hex: bool) -> Result<Bytes, Failure> {
    if hex {
        parse_hex(text).map_err(|reason| Failure::usage(format!("{name}: {reason}")))
    } else {
        Ok(Bytes::copy_from_slice(text.as_bytes()))
    }
}

/// Where a value comes from.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ValueSource {
    /// Read the value from this file, which may contain any bytes, instead of from the command line.
    #[arg(long, value_name = "PATH")]
    pub file: Option<PathBuf>,
    /// Interpret values on the command line as hexadecimal. Files and standard input are always read as raw bytes.
    #[arg(long)]
    pub hex: bool,
}

impl ValueSource {
    /// Reads the value from the file, from standard input if the argument is `-`, or from the argument itself.
    pub(super) fn read(&self, text: Option<&str>) -> Result<Bytes, Failure> {
        match (text, &self.file) {
            (Some(_), Some(_)) => Err(Failure::usage("a VALUE and a --file are too much; give one of them")),
            (None, None) => {
                Err(Failure::usage("no VALUE: give one, or - for standard input, or --file PATH"))
            }
            (Some("-"), None) => read_value(Ok(std::io::stdin().lock()), "standard input"),
            (Some(text), None) => argument("VALUE", text, self.hex),
            (None, Some(path)) => read_value(File::open(path), path.display()),
        }
    }
}

/// Reads a value from `input`, and stops at the largest size that any cluster can be configured to accept.
fn read_value(input: io::Result<impl io::Read>, name: impl std::fmt::Display) -> Result<Bytes, Failure> {
    let value = input.and_then(|input| untrusted::read(input, VALUE_BYTES_CEILING));
    value.map(Bytes::from).map_err(|error| {
        // The exit code is the same as when the cluster rejects an oversized value.
        let code = if error.kind() == io::ErrorKind::FileTooLarge { Code::Refused } else { Code::Usage };
        Failure::new(code, format!("reading the value from {name}: {error}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_are_lists_of_different_addresses() {
        let cluster: Cluster = "127.0.0.1:1, [::1]:2".parse().unwrap();
        assert_eq!(cluster.to_string(), "127.0.0.1:1,[::1]:2");
        assert_eq!(cluster.nodes()[&NodeId(2)], "[::1]:2".parse().unwrap());
    }

    #[test]
    fn a_cluster_whose_members_have_changed_names_their_numbers() {
        let cluster: Cluster = "6=a:1, 2=b:1".parse().unwrap();
        assert_eq!(cluster.to_string(), "2=b:1,6=a:1");
        assert_eq!(cluster.nodes().into_keys().collect::<Vec<_>>(), [NodeId(2), NodeId(6)]);
        assert_eq!("2=b:1,1=a:1".parse::<Cluster>().unwrap().to_string(), "a:1,b:1", "no number is missing");
        for (bad, reason) in [
            ("1=a:1,b:1", "\"b:1\" has no number"),
            ("0=a:1", "1 or more"),
            ("x=a:1", "a node's number"),
            ("1=a:1,1=b:1", "n1 is there twice"),
            ("1=a:1,2=a:1", "a:1 is there twice"),
            ("1=a", "HOST:PORT"),
        ] {
            let error = bad.parse::<Cluster>().unwrap_err();
            assert!(error.contains(reason), "{bad}: {error}");
        }
    }

    #[test]
    fn hexadecimal_goes_both_ways() {
        let bytes: Vec<u8> = (0..=255).collect();
        assert_eq!(parse_hex(&to_hex(&bytes)).unwrap(), bytes);
        assert_eq!(parse_hex("").unwrap(), "");
        for bad in ["0", "0g", "+1", "é"] {
            assert!(parse_hex(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_key_is_shown_on_one_line_whatever_is_in_it() {
        assert_eq!(on_a_line("größe".as_bytes()), "größe");
        assert_eq!(on_a_line(b"a\tb\n"), "a\\tb\\n");
        assert_eq!(on_a_line(b"\xff"), "\\xff");
        assert_eq!(shown("größe".as_bytes()), "\"größe\"");
        assert_eq!(shown("ö".repeat(SHOWN_MAX + 1).as_bytes()), format!("\"{}…\"", "ö".repeat(SHOWN_MAX)));
    }

    #[test]
    fn durations_and_sizes_have_units() {
        assert_eq!(range_ms("300ms..1s"), Ok((300, 1000)));
        assert!(range_ms("2s..1s").is_err());
        assert!(range_ms("300ms").is_err() && positive_ms("0s").is_err() && positive_ms("10").is_err());
        assert_eq!((byte_count("64KiB"), byte_count("100")), (Ok(65536), Ok(100)));
        assert!(byte_count("many").is_err());
    }
}
