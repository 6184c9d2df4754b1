//! The TCP proxy in front of one node, which applies the active link faults.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use eraft_env::link::Party;
use futures_util::future::{Either, join, select, try_join};
use rustix::net::sockopt::set_socket_linger;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Fate, Net, STRANGER, dialler};

/// The maximum size of one read.
const CHUNK_BYTES: usize = 64 << 10;
/// The maximum number of chunks in flight in one direction before the sender blocks.
const CHUNKS_MAX: usize = 64;
/// How long to wait for an in-process client to register a connection, which is immediate unless the machine
/// is busy. After this time, the connection is attributed to `STRANGER`.
const NAMING_MAX: Duration = Duration::from_secs(5);
/// The pause after a failure to take a connection, such as too many open files.
const PAUSE: Duration = Duration::from_millis(50);

pub async fn serve(net: Net, node: Party, listener: TcpListener, target: SocketAddr) {
    loop {
        match listener.accept().await {
            Ok((stream, from)) => _ = tokio::spawn(pass(net.clone(), node, stream, from, target)),
            Err(_) => sleep(PAUSE).await,
        }
    }
}

/// The party that has dialled `at` from the address `from`.
async fn party_at(net: &Net, from: SocketAddr, at: SocketAddr) -> Party {
    let client = || net.shared.clients.lock().remove(&from);
    if let Some(client) = client() {
        return client;
    }
    let running = (net.shared.running)().into_iter().map(|(node, pid)| (Some(node), pid));
    let known: Vec<(Option<Party>, u32)> = running.chain([(None, std::process::id())]).collect();
    match tokio::task::spawn_blocking(move || dialler::find(from, at, &known)).await {
        Ok(Some(Some(node))) => return node,
        Ok(Some(None)) => {}
        _ => return client().unwrap_or(STRANGER),
    }
    let until = Instant::now() + NAMING_MAX;
    loop {
        match client() {
            Some(client) => return client,
            None if Instant::now() >= until => return STRANGER,
            None => sleep(Duration::from_millis(1)).await,
        }
    }
}

async fn pass(net: Net, node: Party, mut near: TcpStream, from: SocketAddr, target: SocketAddr) {
    let Ok(at) = near.local_addr() else { return };
    let party = party_at(&net, from, at).await;
    let (entry, mut fate) = net.enter(party, node);
    // The first packets of a connection meet a cut like any others.
    net.links.open(party, node).await;
    net.links.open(node, party).await;
    let Ok(mut far) = TcpStream::connect(target).await else { return reset(&near) };
    let _ = (near.set_nodelay(true), far.set_nodelay(true));
    let carried = {
        let ((near_read, near_write), (far_read, far_write)) = (near.split(), far.split());
        let way = |from, to, number| Carrier { net: &net, from, to, number };
        let there = way(party, node, entry.number * 2).carry(near_read, far_write);
        let back = way(node, party, entry.number * 2 + 1).carry(far_read, near_write);
        match select(pin!(try_join(there, back)), pin!(sealed(&mut fate))).await {
            Either::Left((ended, _)) => ended.map(|_| Fate::Goes),
            Either::Right((fate, _)) => Ok(fate),
        }
    };
    match carried {
        Ok(Fate::Goes) => {}
        Ok(Fate::Forgotten) => _ = join(swallow(near), swallow(far)).await,
        Ok(Fate::Reset) => {
            reset(&near);
            reset(&far);
        }
        Err(_) => {
            // One end is gone. The other learns of it only through an open link.
            net.links.open(party, node).await;
            net.links.open(node, party).await;
            reset(&near);
            reset(&far);
        }
    }
}

/// Resolves once a fault resets or silences the connection.
async fn sealed(fate: &mut watch::Receiver<Fate>) -> Fate {
    let sealed = fate.wait_for(|fate| *fate != Fate::Goes).await.map(|fate| *fate);
    match sealed {
        Ok(fate) => fate,
        Err(_) => std::future::pending().await,
    }
}

/// Lets the other end be told that the connection is broken, once this one is closed.
fn reset(stream: &TcpStream) {
    // A failure means that the connection is gone already.
    let _ = set_socket_linger(stream, Some(Duration::ZERO));
}

/// Reads what still comes, and answers nothing.
async fn swallow(mut stream: TcpStream) {
    let mut buffer = vec![0; CHUNK_BYTES];
    while stream.read(&mut buffer).await.is_ok_and(|length| length > 0) {}
}

/// One direction of a connection.
struct Carrier<'a> {
    net: &'a Net,
    from: Party,
    to: Party,
    /// Tells its draws from those of others.
    number: u64,
}

impl Carrier<'_> {
    /// Carries everything to the end of the stream.
    async fn carry(
        self,
        mut read: impl AsyncRead + Unpin,
        mut write: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let Carrier { net, from, to, number } = self;
        // What was read, with the time at which it arrives.
        let (chunks, mut coming) = mpsc::channel::<(Instant, io::Result<Vec<u8>>)>(CHUNKS_MAX);
        let mut site = net.shared.draws.site("chunk", number);
        let reading = async move {
            let mut arrival = Instant::now();
            let mut buffer = vec![0; CHUNK_BYTES];
            loop {
                let read = read.read(&mut buffer).await.map(|length| buffer[..length].to_vec());
                let length = read.as_ref().map_or(0, Vec::len);
                let (late, busy) = net.links.way(from, to).cost(length, || site.next());
                // Bytes stay in order: what is late holds up what comes behind it.
                arrival = (arrival + busy).max(Instant::now() + busy + late);
                if chunks.send((arrival, read)).await.is_err() || length == 0 {
                    return;
                }
            }
        };
        let writing = async move {
            while let Some((arrival, read)) = coming.recv().await {
                if arrival > Instant::now() {
                    sleep_until(arrival).await;
                }
                net.links.open(from, to).await;
                match read? {
                    end if end.is_empty() => return write.shutdown().await,
                    bytes => write.write_all(&bytes).await?,
                }
            }
            Ok(())
        };
        match select(pin!(writing), pin!(reading)).await {
            Either::Left((written, _)) => written,
            Either::Right(((), writing)) => writing.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use eraft_base::types::NodeId;
    use eraft_env::link::Party;
    use eraft_sim_plan::partition::Partition;

    use super::*;
    use crate::net::Effect;

    const NODE: Party = Party::Node(NodeId(1));

    /// A proxy in front of a server that sends everything back, and a connection through it.
    async fn echo() -> (Net, TcpStream) {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = server.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = server.accept().await {
                tokio::spawn(async move {
                    let (mut read, mut write) = stream.split();
                    _ = tokio::io::copy(&mut read, &mut write).await;
                });
            }
        });
        let net = Net::new(1, Arc::new(Vec::new));
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        net.serve(NodeId(1), listener, target).unwrap();
        let stream = TcpStream::connect(address).await.unwrap();
        net.shared.clients.lock().insert(stream.local_addr().unwrap(), STRANGER);
        (net, stream)
    }

    async fn answers(stream: &mut TcpStream, text: &[u8]) -> bool {
        let mut answer = vec![0; text.len()];
        stream.write_all(text).await.is_ok() && stream.read_exact(&mut answer).await.is_ok() && answer == text
    }

    #[tokio::test]
    async fn what_meets_a_cut_waits_and_arrives_in_order() {
        let (net, mut stream) = echo().await;
        assert!(answers(&mut stream, b"before").await);
        let cut = net.links.begin("cut", Effect::Cut(Partition::Deafen(NODE)));
        stream.write_all(b"one,").await.unwrap();
        while cut.met() == 0 {
            tokio::task::yield_now().await;
        }
        stream.write_all(b"two").await.unwrap();
        net.links.end("cut");
        let mut answer = [0; 7];
        stream.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"one,two");
    }

    #[tokio::test]
    async fn a_reset_is_told_and_a_forgotten_connection_is_silent() {
        let (net, mut broken) = echo().await;
        assert!(answers(&mut broken, b"x").await);
        assert_eq!(net.reset(&[NODE]), 1);
        let told = broken.read(&mut [0]).await.unwrap_err();
        assert_eq!(told.kind(), io::ErrorKind::ConnectionReset);

        let (net, mut silent) = echo().await;
        assert!(answers(&mut silent, b"x").await);
        assert_eq!((net.forget(&[NODE]), net.forget(&[NODE])), (1, 0));
        silent.write_all(b"y").await.unwrap();
        // The proxy has read it once the kernel has nothing left, and nothing ever comes back.
        let answer = tokio::time::timeout(Duration::from_millis(50), silent.read(&mut [0])).await;
        assert!(answer.is_err(), "{answer:?}");
    }
}
