//! Parses command-line values: addresses, durations, sizes and arbitrary bytes.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;

use crate::cli::common::failure::{Code, Failure};
use eraft_base::types::GroupId;
use eraft_base::untrusted;
use eraft_machine::kv::VALUE_BYTES_CEILING;
pub(crate) use eraft_ops::Cluster;
pub(crate) use eraft_ops::text::{byte_count, on_a_line, parse_hex, shown, to_hex};

/// Parses a duration such as `10s`, `300ms` or `1m 30s`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text).map_err(|error| format!("{error}; expected 10s, 300ms, 2m or similar"))
}

/// Parses a duration into milliseconds. It must not be zero.
pub(crate) fn positive_ms(text: &str) -> Result<u64, String> {
    let ms = u64::try_from(duration(text)?.as_millis()).map_err(|_| "too long".to_owned())?;
    if ms == 0 { Err("it must be at least 1ms".to_owned()) } else { Ok(ms) }
}

/// Parses a range of durations such as `300ms..600ms`.
pub(crate) fn range_ms(text: &str) -> Result<(u64, u64), String> {
    let (low, high) = text.split_once("..").ok_or("expected a range such as 300ms..600ms")?;
    let range = (positive_ms(low)?, positive_ms(high)?);
    if range.0 > range.1 { Err(format!("{low} is more than {high}")) } else { Ok(range) }
}

/// Parses the id of a group, which is 1 or more.
pub(crate) fn group_id(text: &str) -> Result<GroupId, String> {
    match text.parse() {
        Ok(0) => Err("group ID 0 is reserved; group IDs start at 1".to_owned()),
        Ok(group) => Ok(GroupId(group)),
        Err(_) => Err("a group ID must be a whole number, 1 or more".to_owned()),
    }
}

/// Parses a key or value from the command line, as hexadecimal if `hex`.
pub(crate) fn argument(name: &str, text: &str, hex: bool) -> Result<Bytes, Failure> {
    if hex {
        parse_hex(text).map_err(|reason| Failure::usage(format!("{name}: {reason}")))
    } else {
        Ok(Bytes::copy_from_slice(text.as_bytes()))
    }
}

/// Where a value comes from.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ValueSource {
    /// Read the value from this file, which may contain any bytes, instead of from the command line.
    #[arg(long, value_name = "PATH")]
    pub file: Option<PathBuf>,
    /// Interpret values on the command line as hexadecimal. Files and standard input are always read as raw bytes.
    #[arg(long)]
    pub hex: bool,
}

impl ValueSource {
    /// Reads the value from the file, from standard input if the argument is `-`, or from the argument itself.
    pub(crate) fn read(&self, text: Option<&str>) -> Result<Bytes, Failure> {
        match (text, &self.file) {
            (Some(_), Some(_)) => Err(Failure::usage("VALUE and --file cannot be used together")),
            (None, None) => {
                Err(Failure::usage("no VALUE given; pass a value, - for standard input, or --file PATH"))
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
    fn durations_and_sizes_have_units() {
        assert_eq!(range_ms("300ms..1s"), Ok((300, 1000)));
        assert!(range_ms("2s..1s").is_err());
        assert!(range_ms("300ms").is_err() && positive_ms("0s").is_err() && positive_ms("10").is_err());
        assert_eq!((byte_count("64KiB"), byte_count("100")), (Ok(65536), Ok(100)));
        assert!(byte_count("many").is_err());
    }
}
