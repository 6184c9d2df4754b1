//! Holds back chosen packets, or copies of them. The segments of a TCP connection stay in order.

use super::Network;
use super::routing::{Packet, Payload};
use super::tcp::Segment;
use crate::kernel::interface::Host;

/// The maximum number of copies that one hold keeps.
const COPIES_MAX: usize = 64;

/// Decides by the sender, the receiver and the data whether a packet is held.
type Filter = Box<dyn Fn(Host, Host, &[u8]) -> bool>;

/// A rule for the packets that arrive.
#[allow(missing_debug_implementations, reason = "it consists of a closure")]
pub struct Hold {
    /// The argument of [`Kernel::release`](crate::kernel::Kernel::release).
    pub id: usize,
    /// Whether datagrams are delivered and a copy is held. TCP is then not affected.
    pub takes_copies: bool,
    /// Selects the packets.
    pub filter: Filter,
}

impl Network {
    /// Returns the packet, unless a hold takes it.
    #[inline]
    pub(super) fn pass_holds(&mut self, packet: Box<Packet>) -> Option<Box<Packet>> {
        let is_tcp = matches!(packet.payload, Payload::Segment(_));
        let is_ahead = |held: &[Packet]| is_tcp && held.iter().any(|it| it.sender == packet.sender);
        if let Some((_, held)) = self.holds.iter_mut().find(|(_, held)| is_ahead(held)) {
            held.push(*packet);
            return None;
        }
        for (hold, held) in &mut self.holds {
            let is_chosen = |data: &[u8]| (hold.filter)(packet.from, packet.to, data);
            let is_taken = match &packet.payload {
                Payload::Datagram(datagram) if hold.takes_copies => {
                    if held.len() < COPIES_MAX && is_chosen(&datagram.data) {
                        held.push(Packet { payload: Payload::Datagram(datagram.clone()), ..*packet });
                    }
                    false
                }
                Payload::Datagram(datagram) => is_chosen(&datagram.data),
                Payload::Segment(Segment::Data(data)) => !hold.takes_copies && is_chosen(data),
                Payload::Segment(_) => false,
            };
            if is_taken {
                held.push(*packet);
                return None;
            }
        }
        Some(packet)
    }

    pub fn end_hold(&mut self, id: usize) {
        if let Some(place) = self.holds.iter().position(|(hold, _)| hold.id == id) {
            self.holds.remove(place).1.into_iter().for_each(|packet| self.arrive(Box::new(packet)));
        }
    }
}
