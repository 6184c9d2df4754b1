//! The network between nodes and clients. A proxy at each node's advertised address identifies the connecting
//! party and applies faults.
//!
//! A partition holds data back without notifying either end, as if packets were retransmitted until they got
//! through. When it heals, connections that both ends have kept open resume.

mod client;
mod dialler;
mod links;
mod proxy;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use eraft_base::types::NodeId;
use eraft_env::link::{Link, Party};
use eraft_env::random::Draws;
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::AbortHandle;

pub use links::{Effect, Fault, How, Links, Way};

/// The party assigned to connections from CLI commands and any other unidentified program. No fault targets
/// it.
pub const STRANGER: Party = Party::Client(0);

/// What becomes of an open connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Goes,
    /// Both ends are told that it is broken.
    Reset,
    /// Neither end is told, and nothing passes any more.
    Forgotten,
}

struct Open {
    dialler: Party,
    node: Party,
    fate: watch::Sender<Fate>,
}

/// Finds the process ids of the nodes that run.
type Running = Arc<dyn Fn() -> Vec<(Party, u32)> + Send + Sync>;

/// The network of a cluster. Clones share it.
#[derive(Clone)]
pub struct Net {
    /// The active link faults.
    pub links: Links,
    shared: Arc<Shared>,
}

struct Shared {
    running: Running,
    /// Which client has dialled from which address.
    clients: Mutex<BTreeMap<SocketAddr, Party>>,
    open: Mutex<BTreeMap<u64, Open>>,
    opened: AtomicU64,
    draws: Draws,
    proxies: Mutex<Vec<AbortHandle>>,
}

impl Net {
    /// A network without faults. `running` gives the process ids of the nodes.
    pub fn new(seed: u64, running: Running) -> Self {
        let (clients, open, opened) = (Mutex::default(), Mutex::default(), AtomicU64::new(0));
        let (draws, proxies) = (Draws::new(seed, "torture net"), Mutex::default());
        let shared = Shared { running, clients, open, opened, draws, proxies };
        Self { links: Links::default(), shared: Arc::new(shared) }
    }

    /// Proxies connections from `listener` to `node`, which listens at `target`, until [`Net::end`] is
    /// called.
    pub fn serve(&self, node: NodeId, listener: std::net::TcpListener, target: SocketAddr) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let proxy = tokio::spawn(proxy::serve(self.clone(), Party::Node(node), listener, target));
        self.proxies().push(proxy.abort_handle());
        Ok(())
    }

    fn proxies(&self) -> MutexGuard<'_, Vec<AbortHandle>> {
        self.shared.proxies.lock()
    }

    /// Stops accepting connections.
    pub fn end(&self) {
        self.proxies().drain(..).for_each(|proxy| proxy.abort());
    }

    /// Returns a link that registers its connections as belonging to `client`. If `is_direct`, streams run
    /// directly over TCP, as for most users; otherwise they use gRPC, as with TLS.
    pub fn link_of(&self, client: Party, is_direct: bool) -> Link {
        Link::secured(Arc::new(client::Named { net: self.clone(), client, is_direct }))
    }

    /// Resets all open connections that involve `parties`, and returns their number.
    pub fn reset(&self, parties: &[Party]) -> usize {
        self.seal(parties, Fate::Reset)
    }

    /// Silently drops all further traffic on the open connections that involve `parties`, and returns their
    /// number.
    pub fn forget(&self, parties: &[Party]) -> usize {
        self.seal(parties, Fate::Forgotten)
    }

    fn seal(&self, parties: &[Party], fate: Fate) -> usize {
        let open = self.shared.open.lock();
        let hit =
            open.values().filter(|open| parties.contains(&open.dialler) || parties.contains(&open.node));
        hit.filter(|open| open.fate.send_replace(fate) == Fate::Goes).count()
    }

    fn enter(&self, dialler: Party, node: Party) -> (Entry, watch::Receiver<Fate>) {
        let number = self.shared.opened.fetch_add(1, Ordering::Relaxed);
        let (fate, changes) = watch::channel(Fate::Goes);
        let mut open = self.shared.open.lock();
        open.insert(number, Open { dialler, node, fate });
        (Entry { shared: self.shared.clone(), number }, changes)
    }
}

/// A connection's entry in the table of open ones; dropping this removes it.
struct Entry {
    shared: Arc<Shared>,
    number: u64,
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.shared.open.lock().remove(&self.number);
    }
}
