//! Lists the streams that parties hold, for the resource oracles.

use eraft_env::link::Route;

use super::SimNet;

/// One direction of a connection that at least one party holds.
#[derive(Clone, Copy, Debug)]
pub struct HeldStream {
    pub route: Route,
    /// Whether messages can still arrive. A party may hold a dead stream until the network reports the failure.
    pub is_alive: bool,
    /// Whether the sender and the receiver hold the stream without having been told of a failure.
    pub has_sender: bool,
    pub has_receiver: bool,
}

impl SimNet {
    /// The streams that the network still holds.
    pub fn held_streams(&self) -> Vec<HeldStream> {
        let state = self.shared.lock();
        let held = state.wires.values().map(|wire| HeldStream {
            route: wire.route,
            is_alive: wire.broken.is_none() && wire.ended.is_none() && !wire.cut && !wire.sender.gone,
            has_sender: !wire.sender.gone && !wire.sender.told,
            has_receiver: wire.bound && !wire.receiver.gone && !wire.receiver.told,
        });
        held.collect()
    }

    /// The number of connection attempts of all parties so far.
    pub fn connection_attempts(&self) -> u64 {
        self.shared.lock().links.iter().map(|link| link.connects).sum()
    }
}
