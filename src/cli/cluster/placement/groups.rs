//! Parses `GID=HOST:PORT,HOST:PORT,…` arguments.

use std::str::FromStr;

use eraft_base::addresses::Addresses;
use eraft_base::types::GroupId;
use eraft_proto::ctrler as pb;

/// A group and the addresses of its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GroupAt {
    pub group: GroupId,
    pub addresses: Addresses,
}

impl FromStr for GroupAt {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (group, addresses) = text
            .split_once('=')
            .ok_or("expected a group ID and addresses, such as 100=HOST:PORT,HOST:PORT")?;
        let group = group.parse().map_err(|_| format!("{group:?} is not a valid group ID"))?;
        let addresses = addresses.parse().map_err(|error| format!("{error}"))?;
        Ok(Self { group: GroupId(group), addresses })
    }
}

/// Encodes the groups for a request. The controllers refuse a group that is named twice.
pub(super) fn encode(groups: &[GroupAt]) -> pb::Groups {
    let encode = |GroupAt { group, addresses }: &GroupAt| pb::Group {
        group: group.0,
        addresses: addresses.as_slice().to_vec(),
    };
    pb::Groups { groups: groups.iter().map(encode).collect() }
}

/// Formats the groups' ids for messages.
pub(super) fn ids(groups: &[GroupAt]) -> String {
    groups.iter().map(|at| at.group.to_string()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_a_number_and_addresses() {
        let group: GroupAt = "100=a:1,b:2".parse().unwrap();
        assert_eq!((group.group, group.addresses.to_string()), (GroupId(100), "a:1,b:2".to_owned()));
        for (bad, reason) in [
            ("100:typo", "expected a group ID and addresses, such as 100=HOST:PORT"),
            ("=a:1", "\"\" is not a valid group ID"),
            ("x=a:1", "\"x\" is not a valid group ID"),
            ("-1=a:1", "\"-1\" is not a valid group ID"),
            ("100=", "address 1 is \"\""),
            ("100=a:1,host", "address 2 is \"host\""),
            ("100=a:1,a:1", "a:1 is there twice"),
        ] {
            let error = bad.parse::<GroupAt>().unwrap_err();
            assert!(error.contains(reason), "{bad}: {error}");
        }
    }
}
