//! Tests of a firewall that forgets connections: nothing arrives on them any more and neither side is told, while new
//! connections work.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use eraft_base::types::NodeId;
use eraft_client::{Client, ClientOptions, Outcome};
use eraft_node::replica::Options;
use eraft_storage::memory::MemoryVolume;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::common::surroundings;
use super::nodes::Group;
use super::volume::{Orders, Watched};

/// A firewall between a client and a node.
#[derive(Clone, Default)]
struct Firewall {
    opened: Arc<AtomicU64>,
    /// The number of the last connection that is forgotten.
    forgotten: Arc<AtomicU64>,
}

impl Firewall {
    async fn guard(self, listener: TcpListener, node: SocketAddr) {
        while let Ok((client, _)) = listener.accept().await {
            // A node that does not listen yet is tried again, which says nothing about connections that are left.
            let Ok(node) = TcpStream::connect(node).await else { continue };
            let number = self.opened.fetch_add(1, Ordering::SeqCst) + 1;
            let ((client_in, client_out), (node_in, node_out)) = (client.into_split(), node.into_split());
            tokio::spawn(self.clone().carry(number, client_in, node_out));
            tokio::spawn(self.clone().carry(number, node_in, client_out));
        }
    }

    async fn carry(
        self,
        number: u64,
        mut from: tokio::net::tcp::OwnedReadHalf,
        mut to: tokio::net::tcp::OwnedWriteHalf,
    ) {
        let mut bytes = vec![0; 16 << 10];
        while let Ok(count @ 1..) = from.read(&mut bytes).await {
            let is_forgotten = number <= self.forgotten.load(Ordering::SeqCst);
            if !is_forgotten && to.write_all(&bytes[..count]).await.is_err() {
                return;
            }
        }
    }

    fn forget_all(&self) {
        self.forgotten.store(self.opened.load(Ordering::SeqCst), Ordering::SeqCst);
    }
}

/// Starts a group of one node behind a firewall, with a value in it.
fn guarded(options: impl FnOnce(&mut ClientOptions)) -> (Group, Firewall, Client) {
    let mut group = Group::new(1, Options::default());
    group.start(1, &Watched::new(MemoryVolume::default(), Orders::default()));
    let (firewall, node) = (Firewall::default(), group.nodes[&NodeId(1)]);
    let client = group.here.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let nodes = [(NodeId(1), listener.local_addr().expect("its address"))].into();
        tokio::spawn(firewall.clone().guard(listener, node));
        let mut client = ClientOptions::new(nodes);
        options(&mut client);
        Client::new(client, surroundings(), None)
    });
    assert_eq!(group.here.block_on(client.put("a".into(), "1".into())), Outcome::Ok(()));
    (group, firewall, client)
}

#[test]
fn a_client_leaves_a_connection_that_went_silent() {
    let (group, firewall, client) = guarded(|_| {});
    let before = firewall.opened.load(Ordering::SeqCst);
    for value in ["2", "3"] {
        firewall.forget_all();
        assert_eq!(group.here.block_on(client.append("a".into(), value.into())), Outcome::Ok(()));
    }
    assert_eq!(group.here.block_on(client.get("a".into())), Outcome::Ok(Some("123".into())));
    assert_eq!(firewall.opened.load(Ordering::SeqCst), before + 2, "a connection that answers is kept");
}

#[cfg(feature = "mutants")]
#[test]
fn the_mutant_silent_connection_kept_asks_on_it_for_ever() {
    use eraft_base::mutants::{MutantId, Mutants};
    let (group, firewall, client) = guarded(|options| {
        options.mutants = Mutants::with(MutantId::AsyncSilentConnectionKept);
        options.deadline_ms = 4_000;
    });
    firewall.forget_all();
    assert_ne!(group.here.block_on(client.get("a".into())), Outcome::Ok(Some("1".into())));
}
