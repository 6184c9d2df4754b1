//! The Raft groups ("places") of a simulated cluster, and the IDs, names and addresses of their nodes.
//!
//! Node IDs are unique across groups, and determine the node's group, name and address. A standalone group has the
//! nodes `n1`…, the controllers are `s1`…, and group 100 of a sharded store has `g100n1`….

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use eraft_base::types::{GroupId, NodeId};

/// The ID of a sharded store's first group. Further groups are numbered consecutively.
pub const FIRST_GROUP: u64 = 100;
/// The maximum number of groups in a cluster, or that operators may name in a controller-only scenario.
pub const GROUPS_MAX: u64 = 100;
/// The port of every node.
const PORT: u16 = 7000;
/// Controller IDs start after this number.
const CTRLERS: u64 = 500;
/// The third byte of the controllers' IP addresses. A standalone group has 0, and a shard group has its ID.
const CTRLERS_SUBNET: u8 = 5;
/// A group's node IDs start after its group ID multiplied by this number.
const PER_GROUP: u64 = 10;

/// A Raft group in a simulated cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Place {
    /// The single group of an unsharded cluster.
    Alone,
    /// The controllers.
    Ctrlers,
    /// A group that serves shards.
    Group(GroupId),
}

impl Place {
    /// Returns the ID of this group's node `number`, from 1 to 9.
    pub fn node(self, number: u64) -> NodeId {
        NodeId(match self {
            Place::Alone => number,
            Place::Ctrlers => CTRLERS + number,
            Place::Group(group) => group.0 * PER_GROUP + number,
        })
    }

    /// The group of `node`.
    pub fn of(node: NodeId) -> Self {
        match node.0 {
            0..=CTRLERS => Place::Alone,
            number if number <= CTRLERS + PER_GROUP => Place::Ctrlers,
            number => Place::Group(GroupId(number / PER_GROUP)),
        }
    }

    /// Parses `ctrlers` or a group name such as `g101`.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "ctrlers" => Some(Place::Ctrlers),
            _ => parse_group(text).map(Place::Group),
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Alone => f.write_str("the group"),
            Place::Ctrlers => f.write_str("ctrlers"),
            Place::Group(group) => write!(f, "g{group}"),
        }
    }
}

/// Parses a group name such as `g101`.
pub fn parse_group(text: &str) -> Option<GroupId> {
    let group = text.strip_prefix('g')?.parse().ok()?;
    (FIRST_GROUP..FIRST_GROUP + GROUPS_MAX).contains(&group).then_some(GroupId(group))
}

/// Returns the ID of the group with this 0-based index.
pub fn group(number: u64) -> GroupId {
    GroupId(FIRST_GROUP + number)
}

/// The name of a node.
pub fn name(node: NodeId) -> String {
    match Place::of(node) {
        Place::Alone => node.to_string(),
        Place::Ctrlers => format!("s{}", node.0 - CTRLERS),
        Place::Group(group) => format!("g{group}n{}", node.0 % PER_GROUP),
    }
}

/// Parses a node name.
pub fn node_of(name: &str) -> Option<NodeId> {
    let number = |text: &str| text.parse::<u64>().ok().filter(|number| (1..PER_GROUP).contains(number));
    if let Some(text) = name.strip_prefix('s') {
        return number(text).map(|number| Place::Ctrlers.node(number));
    }
    if let Some((group, text)) = name.split_once('n').filter(|(group, _)| !group.is_empty()) {
        return Some(Place::Group(parse_group(group)?).node(number(text)?));
    }
    // The caller checks that the group has a node with this number.
    name.strip_prefix('n')?.parse().ok().filter(|number| (1..CTRLERS).contains(number)).map(NodeId)
}

/// Operators' client numbers start after this value. A script's clients start after 200.
pub const OPERATORS: u64 = 100;
/// The name of the hit whose parties are the members that a forced recovery has made into groups of their own.
pub const SURVIVORS: &str = "the forced recovery";

/// Returns the name of a client (`c1`…) or an operator (`o1`…).
pub fn client_name(number: u64) -> String {
    match number {
        OPERATORS..200 => format!("o{}", number - OPERATORS),
        _ => format!("c{number}"),
    }
}

/// Parses a client or operator name into its client number.
pub fn client_of(name: &str) -> Option<u64> {
    let number = |text: &str| text.parse().ok().filter(|number| *number > 0);
    match name.strip_prefix('o') {
        Some(text) => number(text).filter(|number| *number < 100).map(|number| OPERATORS + number),
        None => number(name.strip_prefix('c')?),
    }
}

/// The address of a node.
pub fn address(node: NodeId) -> SocketAddr {
    let (group, number) = match Place::of(node) {
        Place::Alone => (0, node.0),
        Place::Ctrlers => (CTRLERS_SUBNET.into(), node.0 - CTRLERS),
        Place::Group(group) => (group.0, node.0 % PER_GROUP),
    };
    // Clients are at 10.0.1.x, and groups have ids from 100 on.
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, group as u8, number as u8)), PORT)
}

/// Returns the shard group node that has this address.
pub fn at(address: SocketAddr) -> Option<NodeId> {
    let IpAddr::V4(ip) = address.ip() else { return None };
    let [_, _, group, number] = ip.octets().map(u64::from);
    (group >= FIRST_GROUP).then(|| Place::Group(GroupId(group)).node(number))
}

/// Like [`at`], for all nodes. `listed` is the ID that the caller's member list gives for the address, which may be wrong or
/// just a position in that list. It is 0 if the caller has no ID, and then only shard group nodes are identified.
pub fn at_listed(address: SocketAddr, listed: NodeId) -> NodeId {
    let IpAddr::V4(ip) = address.ip() else { return listed };
    match ip.octets() {
        [_, _, 0, number] if listed.0 != 0 => Place::Alone.node(number.into()),
        [_, _, CTRLERS_SUBNET, number] if listed.0 != 0 => Place::Ctrlers.node(number.into()),
        _ => at(address).unwrap_or(listed),
    }
}

/// Replaces node IDs in `text`, such as `n501`, with node names. Product code prints only the IDs.
pub fn renamed(text: &str) -> String {
    let mut renamed = String::with_capacity(text.len());
    let mut rest = text;
    let mut before = ' ';
    while let Some(first) = rest.chars().next() {
        let digits = rest[first.len_utf8()..].chars().take_while(char::is_ascii_digit).count();
        let (word, after) = rest.split_at(first.len_utf8() + digits);
        let number = word[first.len_utf8()..].parse().ok().filter(|number| *number > CTRLERS);
        match number {
            Some(number) if first == 'n' && !before.is_ascii_alphanumeric() => {
                renamed.push_str(&name(NodeId(number)));
            }
            _ => renamed.push_str(word),
        }
        before = word.chars().last().unwrap_or(first);
        rest = after;
    }
    renamed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_listed_identifies_a_node_whose_address_is_listed_under_another_id() {
        for place in [Place::Alone, Place::Ctrlers, Place::Group(GroupId(100))] {
            assert_eq!(at_listed(address(place.node(3)), place.node(2)), place.node(3));
        }
    }

    /// A shard node's gateway numbers the controllers from 1.
    #[test]
    fn at_listed_identifies_a_controller_that_is_listed_by_its_position() {
        let controller = Place::Ctrlers.node(2);
        assert_eq!(at_listed(address(controller), NodeId(2)), controller);
    }

    #[test]
    fn a_node_is_known_by_its_id_its_name_and_its_address() {
        let places = [Place::Alone, Place::Ctrlers, Place::Group(GroupId(100)), Place::Group(GroupId(199))];
        let mut addresses = std::collections::BTreeSet::new();
        for place in places {
            for number in 1..=9 {
                let node = place.node(number);
                assert_eq!(Place::of(node), place);
                assert_eq!(node_of(&name(node)), Some(node));
                assert_eq!(at(address(node)), matches!(place, Place::Group(_)).then_some(node));
                assert!(addresses.insert(address(node)), "{}", name(node));
            }
        }
        assert_eq!(name(Place::Group(GroupId(101)).node(2)), "g101n2");
        for client in ["c1", "o1", "c64", "o16"] {
            assert_eq!(client_of(client).map(client_name).as_deref(), Some(client));
        }
        for text in ["", "n0", "n", "s0", "s10", "g101", "g101n0", "g99n1", "x1", "nn1", "n1n1"] {
            assert_eq!(node_of(text), None, "{text}");
        }
    }

    #[test]
    fn words_about_nodes_get_their_names() {
        assert_eq!(
            renamed("n1012 and n502 hold log1012, number 1012; n3's"),
            "g101n2 and s2 hold log1012, number 1012; n3's"
        );
    }
}
