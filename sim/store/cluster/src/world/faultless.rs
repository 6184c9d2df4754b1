//! A network without faults or delays, for nodes that run beside the run's cluster.

use std::future::ready;
use std::sync::Arc;

use eraft_base::types::NodeId;
use eraft_env::BoxFuture;
use eraft_env::link::{Channel, Frames, Hook, Link, Route};

/// Returns a link that connects everybody.
pub fn link() -> Link {
    Link(Arc::new(Faultless { connects_peers: true }))
}

/// Returns a link that connects clients, and never connects peers.
pub fn link_for_clients() -> Link {
    Link(Arc::new(Faultless { connects_peers: false }))
}

struct Faultless {
    connects_peers: bool,
}

impl Hook for Faultless {
    fn connect(&self, route: Route) -> BoxFuture<Result<(), String>> {
        let connects = self.connects_peers || route.channel == Channel::Client;
        Box::pin(ready(if connects { Ok(()) } else { Err("no route to host".to_owned()) }))
    }

    fn outbound(&self, _: Route, frames: Frames) -> Frames {
        frames
    }

    fn inbound(&self, _: Route, frames: Frames) -> Frames {
        frames
    }

    fn gate(&self, _: NodeId) -> BoxFuture<()> {
        Box::pin(ready(()))
    }

    fn is_paused(&self, _: NodeId) -> bool {
        false
    }
}
