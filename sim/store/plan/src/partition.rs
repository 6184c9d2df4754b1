//! Partitions of the network: which parties cannot receive messages from which others.

use std::collections::BTreeSet;

use eraft_env::link::Party;
use eraft_env::random::Draw;

use crate::scenario::Shape;
use crate::scenario::places::Place;

/// Some parties.
pub type Parties = BTreeSet<Party>;

/// A way to cut links. A party that none of its sets names is not affected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Partition {
    /// Neither side hears the other.
    Symmetric {
        /// The one side.
        left: Parties,
        /// The other side.
        right: Parties,
    },
    /// Messages of `from` do not reach `to`; the way back is open.
    OneWay {
        /// The parties that are not heard.
        from: Parties,
        /// The parties that do not hear them.
        to: Parties,
    },
    /// Neither side hears the other, and `bridge` hears and is heard by both, even if it is named in a side.
    Bridge {
        /// The one side.
        left: Parties,
        /// The party that sees both.
        bridge: Party,
        /// The other side.
        right: Parties,
    },
    /// Each party hears a majority, its neighbours on the ring; with five or more parties, no two hear the same
    /// majority.
    MajorityRing(
        /// The ring, in order.
        Vec<Party>,
    ),
    /// The party is cut off from all others in both directions.
    Isolate(Party),
    /// Messages of the party reach no other party; it receives all messages.
    Mute(Party),
    /// The party receives no messages; its own messages arrive everywhere.
    Deafen(Party),
}

impl Partition {
    /// The cuts that `shape` makes round the parties that are `hit`, between them and the other `nodes`. If nodes are hit,
    /// `clients` are cut off as the other nodes are.
    pub fn round(
        shape: Shape,
        hit: &[Party],
        nodes: Vec<Party>,
        clients: Vec<Party>,
        draw: &mut Draw,
    ) -> Vec<Self> {
        let is_client = matches!(hit.first(), Some(Party::Client(_)));
        let left: Parties = hit.iter().copied().collect();
        let mut right: Parties = nodes.iter().copied().filter(|party| !left.contains(party)).collect();
        if !is_client {
            right.extend(clients);
        }
        // If all nodes are hit, each one is cut off from all others.
        if shape != Shape::Ring && nodes.iter().all(|party| left.contains(party)) {
            return nodes.into_iter().map(Self::Isolate).collect();
        }
        // Rings and bridges are shapes within one group, that of the first node.
        let place_of = |party: &Party| match party {
            Party::Node(id) => Some(Place::of(*id)),
            Party::Client(_) => None,
        };
        let place = hit.first().and_then(place_of);
        let mut group = nodes;
        group.retain(|party| place.is_none() || place_of(party) == place);
        match (shape, hit.first()) {
            (Shape::Ring, _) if !is_client => {
                draw.shuffle(&mut group);
                vec![Self::MajorityRing(group)]
            }
            (Shape::Bridge, Some(bridge)) if !is_client => {
                group.retain(|party| party != bridge);
                draw.shuffle(&mut group);
                let half = group.split_off(group.len() / 2);
                let (left, right) = (group.into_iter().collect(), half.into_iter().collect());
                vec![Self::Bridge { left, bridge: *bridge, right }]
            }
            (Shape::Bridge, None) => Vec::new(),
            (Shape::Inbound, _) => vec![Self::OneWay { from: right, to: left }],
            (Shape::Outbound, _) => vec![Self::OneWay { from: left, to: right }],
            _ => vec![Self::Symmetric { left, right }],
        }
    }

    /// Whether it cuts the way from `from` to `to`.
    pub fn cuts(&self, from: Party, to: Party) -> bool {
        if from == to {
            return false;
        }
        let across = |left: &Parties, right: &Parties| left.contains(&from) && right.contains(&to);
        match self {
            Self::Symmetric { left, right } => across(left, right) || across(right, left),
            Self::OneWay { from, to } => across(from, to),
            Self::Bridge { left, bridge, right } => {
                from != *bridge && to != *bridge && (across(left, right) || across(right, left))
            }
            Self::MajorityRing(ring) => cuts_ring(ring, from, to),
            Self::Isolate(party) => from == *party || to == *party,
            Self::Mute(party) => from == *party,
            Self::Deafen(party) => to == *party,
        }
    }
}

/// Whether two members of the ring are too far apart to hear each other. Of three or fewer members, only the first and
/// the last are parted.
fn cuts_ring(ring: &[Party], from: Party, to: Party) -> bool {
    let place = |party| ring.iter().position(|member| *member == party);
    let (Some(from), Some(to)) = (place(from), place(to)) else { return false };
    let apart = from.abs_diff(to);
    if ring.len() <= 3 {
        return ring.len() == 3 && apart == 2;
    }
    let neighbours = ring.len() / 2;
    let reach = neighbours.div_ceil(2);
    apart.min(ring.len() - apart) > reach
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::NodeId;

    fn node(number: u64) -> Party {
        Party::Node(NodeId(number))
    }

    fn nodes(numbers: impl IntoIterator<Item = u64>) -> Parties {
        numbers.into_iter().map(node).collect()
    }

    #[test]
    fn a_symmetric_partition_parts_two_sides_and_nobody_else() {
        let parted = Partition::Symmetric { left: nodes([1, 2]), right: nodes([3]) };
        assert!(parted.cuts(node(1), node(3)) && parted.cuts(node(3), node(2)));
        assert!(!parted.cuts(node(1), node(2)) && !parted.cuts(node(1), Party::Client(3)));
    }

    #[test]
    fn one_way_mute_and_deafen_leave_the_way_back() {
        let one_way = Partition::OneWay { from: nodes([1]), to: nodes([2]) };
        assert!(one_way.cuts(node(1), node(2)) && !one_way.cuts(node(2), node(1)));
        assert!(Partition::Mute(node(1)).cuts(node(1), Party::Client(9)));
        assert!(!Partition::Mute(node(1)).cuts(Party::Client(9), node(1)));
        assert!(Partition::Deafen(node(1)).cuts(Party::Client(9), node(1)));
        assert!(!Partition::Deafen(node(1)).cuts(node(1), node(2)));
    }

    #[test]
    fn a_bridge_sees_both_sides() {
        let parted = Partition::Bridge { left: nodes([1, 2, 3]), bridge: node(3), right: nodes([4, 5]) };
        assert!(parted.cuts(node(1), node(4)) && parted.cuts(node(5), node(2)));
        assert!(!parted.cuts(node(3), node(4)) && !parted.cuts(node(1), node(3)));
    }

    #[test]
    fn on_a_majority_ring_everyone_sees_a_majority_and_nobody_sees_all() {
        for size in 3..=9u64 {
            let ring = Partition::MajorityRing((1..=size).map(node).collect());
            let seen = |one| -> Vec<u64> {
                (1..=size).filter(|other| !ring.cuts(node(one), node(*other))).collect()
            };
            let views: BTreeSet<_> = (1..=size).map(seen).collect();
            assert!(views.iter().all(|view| view.len() as u64 > size / 2), "{size}: {views:?}");
            assert!(views.iter().any(|view| (view.len() as u64) < size), "{size}: nothing is cut");
            assert!(size < 5 || views.len() as u64 == size, "{size}: two see the same: {views:?}");
        }
    }

    #[test]
    fn a_shape_cuts_what_it_says() {
        let mut draw = eraft_env::random::Draws::new(1, "test").draw("cuts", 0, 0);
        let mut cut = |shape, hit: &[Party], clients| {
            let cuts = Partition::round(shape, hit, (1..=3).map(node).collect(), clients, &mut draw);
            move |from: Party, to: Party| cuts.iter().any(|cut| cut.cuts(from, to))
        };
        let symmetric = cut(Shape::Symmetric, &[node(1)], vec![]);
        assert!(symmetric(node(1), node(2)) && symmetric(node(3), node(1)) && !symmetric(node(2), node(3)));
        assert!(!symmetric(Party::Client(1), node(1)));
        let with_clients = cut(Shape::Inbound, &[node(1)], vec![Party::Client(1)]);
        assert!(with_clients(Party::Client(1), node(1)) && !with_clients(node(1), Party::Client(1)));
        let bridge = cut(Shape::Bridge, &[node(2)], vec![]);
        assert!(bridge(node(1), node(3)) && !bridge(node(1), node(2)) && !bridge(node(2), node(3)));
        let of_client = cut(Shape::Symmetric, &[Party::Client(2)], vec![]);
        assert!(of_client(Party::Client(2), node(3)) && !of_client(Party::Client(1), node(3)));
        let all = cut(Shape::Symmetric, &[1, 2, 3].map(node), vec![]);
        assert!(all(node(1), node(2)) && all(node(2), node(3)));
    }

    #[test]
    fn isolation_reaches_parties_that_nobody_named() {
        let alone = Partition::Isolate(Party::Client(4));
        assert!(alone.cuts(Party::Client(4), node(77)) && alone.cuts(node(77), Party::Client(4)));
        assert!(!alone.cuts(node(1), node(77)));
    }
}
