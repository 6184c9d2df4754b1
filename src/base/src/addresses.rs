//! Parsing and validation of a group's address list, `HOST:PORT,HOST:PORT,…`.
//!
//! A list holds between one and [`ADDRESSES_MAX`] distinct addresses, each with a host and a nonzero port.
//! The n-th address belongs to node n. Host names are resolved when a client or node connects, not here.

use std::fmt;
use std::str::FromStr;

/// The maximum number of members in a group.
pub const ADDRESSES_MAX: usize = 15;

/// The maximum length of an address in bytes: a DNS name, a colon and a port.
pub const ADDRESS_BYTES_MAX: usize = 253 + 1 + 5;

/// A validated list of distinct addresses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Addresses(Vec<String>);

/// An error from validating an address list.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressesError {
    /// The list is empty.
    #[error("there are no addresses")]
    Empty,
    /// The list is too long.
    #[error("there are {0} addresses; a group has at most {ADDRESSES_MAX} members")]
    TooMany(usize),
    /// An entry is not a valid `HOST:PORT` address.
    #[error("address {place} is {address:?}, it should be HOST:PORT")]
    Malformed {
        /// The entry's position in the list, starting at 1.
        place: usize,
        /// The entry.
        address: String,
    },
    /// The list contains a duplicate address.
    #[error("{0} is there twice")]
    Twice(String),
}

impl Addresses {
    /// Creates a list, or returns an error if it breaks an invariant.
    pub fn new(addresses: Vec<String>) -> Result<Self, AddressesError> {
        match addresses.len() {
            0 => return Err(AddressesError::Empty),
            1..=ADDRESSES_MAX => {}
            more => return Err(AddressesError::TooMany(more)),
        }
        for (place, address) in addresses.iter().enumerate() {
            if !is_address(address) {
                return Err(AddressesError::Malformed { place: place + 1, address: address.clone() });
            }
            if addresses[..place].contains(address) {
                return Err(AddressesError::Twice(address.clone()));
            }
        }
        Ok(Self(addresses))
    }

    /// The addresses, in order of node ID.
    pub fn as_slice(&self) -> &[String] {
        &self.0
    }
}

/// Checks for a host, a colon and a nonzero port. An IPv6 host must be enclosed in brackets.
fn is_address(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host_is_good = match inner {
        Some(inner) => {
            inner.contains(':') && inner.bytes().all(|b| b.is_ascii_hexdigit() || b":.%".contains(&b))
        }
        None => !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b)),
    };
    let port_is_good =
        port.bytes().all(|b| b.is_ascii_digit()) && port.parse::<u16>().is_ok_and(|port| port != 0);
    address.len() <= ADDRESS_BYTES_MAX && host_is_good && port_is_good
}

impl FromStr for Addresses {
    type Err = AddressesError;

    fn from_str(text: &str) -> Result<Self, AddressesError> {
        Self::new(text.split(',').map(|address| address.trim().to_owned()).collect())
    }
}

impl fmt::Display for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_different_addresses_is_read_and_written() {
        let addresses: Addresses = "127.0.0.1:1, [::1]:2,node-3.example:65535".parse().unwrap();
        assert_eq!(addresses.to_string(), "127.0.0.1:1,[::1]:2,node-3.example:65535");
        assert_eq!(addresses.as_slice().len(), 3);
    }

    #[test]
    fn what_is_no_list_of_addresses_is_refused_with_its_place() {
        for (bad, reason) in [
            ("", "address 1 is \"\", it should be HOST:PORT"),
            ("typo", "address 1 is \"typo\", it should be HOST:PORT"),
            ("a:1,b", "address 2 is \"b\", it should be HOST:PORT"),
            ("a:1,", "address 2 is \"\", it should be HOST:PORT"),
            (":1", "address 1 is \":1\", it should be HOST:PORT"),
            ("a:0", "address 1 is \"a:0\", it should be HOST:PORT"),
            ("a:+1", "address 1 is \"a:+1\", it should be HOST:PORT"),
            ("a:70000", "address 1 is \"a:70000\", it should be HOST:PORT"),
            ("a b:1", "address 1 is \"a b:1\", it should be HOST:PORT"),
            ("::1:2", "address 1 is \"::1:2\", it should be HOST:PORT"),
            ("[a]:2", "address 1 is \"[a]:2\", it should be HOST:PORT"),
            ("a:1,b:1,a:1", "a:1 is there twice"),
        ] {
            assert_eq!(bad.parse::<Addresses>().unwrap_err().to_string(), reason);
        }
        assert_eq!(Addresses::new(Vec::new()), Err(AddressesError::Empty));
        let many = |count: usize| Addresses::new((1..=count).map(|port| format!("a:{port}")).collect());
        assert!(many(ADDRESSES_MAX).is_ok());
        assert_eq!(many(ADDRESSES_MAX + 1), Err(AddressesError::TooMany(ADDRESSES_MAX + 1)));
        let name = "a".repeat(ADDRESS_BYTES_MAX - 2);
        assert!(format!("{name}:1").parse::<Addresses>().is_ok());
        assert!(format!("{name}:12").parse::<Addresses>().is_err());
    }
}
