//! Attributes connections to clients. All clients run in this process, so the kernel cannot tell them apart.

use std::io;

use eraft_env::BoxFuture;
use eraft_env::link::Party;
use eraft_env::wire::{BoxWire, Secure};
use tokio::net::TcpStream;

use super::Net;

/// Registers each connection of one client with the network. It does not use TLS; it implements `Secure` only
/// because that hook sees a client's connections before they are used.
pub struct Named {
    pub net: Net,
    pub client: Party,
    /// Whether the client's streams run directly over TCP instead of gRPC.
    pub is_direct: bool,
}

impl Named {
    fn name(&self, stream: &TcpStream) -> io::Result<()> {
        let local = stream.local_addr()?;
        let mut clients = self.net.shared.clients.lock();
        clients.insert(local, self.client);
        Ok(())
    }
}

impl Secure for Named {
    fn secure(&self, stream: TcpStream, _: String) -> BoxFuture<io::Result<BoxWire>> {
        let named = self.name(&stream);
        Box::pin(async move { named.map(|()| Box::new(stream) as BoxWire) })
    }

    fn is_optional(&self) -> bool {
        false
    }

    fn is_onlooker(&self) -> bool {
        self.is_direct
    }

    fn see(&self, stream: &TcpStream) {
        // Naming fails only for a connection without an address, which is closed already.
        let _ = self.name(stream);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use eraft_base::types::NodeId;
    use eraft_client::{Client, ClientOptions};
    use eraft_env::Env;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    /// The first words of a client to the node behind a proxy, which has to know whose they are.
    async fn first_words(is_direct: bool) -> String {
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let net = Net::new(1, Arc::new(Vec::new));
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        net.serve(NodeId(1), listener, node.local_addr().unwrap()).unwrap();
        let around = eraft_node::process::surroundings("test").unwrap();
        let around = Env { link: net.link_of(Party::Client(7), is_direct), ..around };
        let client = Client::new(ClientOptions::new([(NodeId(1), address)].into()), around, None);
        let asking = tokio::spawn(async move { client.get("key".into()).await });
        let (mut stream, _) = node.accept().await.unwrap();
        let mut words = [0; 14];
        stream.read_exact(&mut words).await.unwrap();
        assert_eq!((net.reset(&[Party::Client(8)]), net.reset(&[Party::Client(7)])), (0, 1));
        asking.abort();
        String::from_utf8_lossy(&words).into_owned()
    }

    #[tokio::test]
    async fn a_client_is_known_on_direct_streams_and_on_grpc() {
        assert_eq!(first_words(true).await, "eraft session ");
        assert_eq!(first_words(false).await, "PRI * HTTP/2.0");
    }
}
