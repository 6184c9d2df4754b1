//! The table of streams that at least one end still holds. Each end stores its stream's slot, so sending a
//! message needs no search.
//!
//! Invariant: slots are reused but stream numbers are not, so a lookup with a stale ID finds no stream.

use super::wire::Wire;

/// Names a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WireId {
    /// Its number, from 1, in the order in which streams were opened.
    pub(super) number: u64,
    /// Its place in the table.
    pub(super) place: usize,
}

/// The table, with the number of each stream.
#[derive(Default)]
pub(super) struct Wires {
    places: Vec<Option<(u64, Wire)>>,
    free: Vec<usize>,
    opened: u64,
}

impl Wires {
    /// Adds a stream that has just been opened.
    pub(super) fn insert(&mut self, wire: Wire) -> WireId {
        self.opened += 1;
        let place = self.free.pop().unwrap_or_else(|| {
            self.places.push(None);
            self.places.len() - 1
        });
        self.places[place] = Some((self.opened, wire));
        WireId { number: self.opened, place }
    }

    /// The number of streams that were ever opened.
    pub(super) fn opened(&self) -> u64 {
        self.opened
    }

    pub(super) fn get(&self, id: WireId) -> Option<&Wire> {
        let (number, wire) = self.places.get(id.place)?.as_ref()?;
        (*number == id.number).then_some(wire)
    }

    pub(super) fn get_mut(&mut self, id: WireId) -> Option<&mut Wire> {
        let (number, wire) = self.places.get_mut(id.place)?.as_mut()?;
        (*number == id.number).then_some(wire)
    }

    pub(super) fn remove(&mut self, id: WireId) {
        if self.get(id).is_some() {
            self.places[id.place] = None;
            self.free.push(id.place);
        }
    }

    /// All streams, in any order.
    pub(super) fn values(&self) -> impl Iterator<Item = &Wire> {
        self.places.iter().flatten().map(|(_, wire)| wire)
    }

    /// All streams, in the order in which they were opened.
    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Wire> {
        let mut all: Vec<&mut (u64, Wire)> = self.places.iter_mut().flatten().collect();
        all.sort_unstable_by_key(|stream| stream.0);
        all.into_iter().map(|(_, wire)| wire)
    }

    /// Removes the streams for which `is_kept` is false, and asks in the order in which they were opened.
    pub(super) fn retain(&mut self, mut is_kept: impl FnMut(&mut Wire) -> bool) {
        let id = |(place, stream): (usize, &Option<(u64, Wire)>)| {
            stream.as_ref().map(|(number, _)| WireId { number: *number, place })
        };
        let mut all: Vec<WireId> = self.places.iter().enumerate().filter_map(id).collect();
        all.sort_unstable_by_key(|id| id.number);
        for id in all {
            if self.get_mut(id).is_some_and(|wire| !is_kept(wire)) {
                self.remove(id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use eraft_node::replica::link::{Channel, Party, Route};

    use super::*;

    #[test]
    fn a_place_is_used_again_and_the_stream_before_is_not_found_there() {
        let route = Route { from: Party::Client(1), to: Party::Client(2), channel: Channel::Client };
        let wire = |number| Wire::new(route, 0, number, Duration::ZERO);
        let mut wires = Wires::default();
        let ids = [1, 2, 3].map(|number| wires.insert(wire(number)));
        wires.remove(ids[0]);
        let fourth = wires.insert(wire(4));
        assert_eq!((fourth.place, wires.opened()), (ids[0].place, 4));
        assert!(wires.get(ids[0]).is_none() && wires.get_mut(ids[0]).is_none());
        wires.remove(ids[0]);
        assert_eq!(wires.get(fourth).map(|wire| wire.number), Some(4));
        let mut asked = Vec::new();
        wires.retain(|wire| {
            asked.push(wire.number);
            wire.number != 3
        });
        assert_eq!(asked, [2, 3, 4], "in their order");
        assert_eq!(wires.values_mut().map(|wire| wire.number).collect::<Vec<_>>(), [2, 4]);
        assert_eq!(wires.values().count(), 2);
    }
}
