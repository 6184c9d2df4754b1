//! Tests of how a member is reached.

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;

use super::*;
use crate::replica::membership::core::MembershipCore;
use crate::replica::{Service, driver};
use eraft_base::types::{Index, StoreId, Term};
use eraft_env::buggify::Buggify;
use eraft_env::link::Link;
use eraft_env::random::Draws;
use eraft_env::timers::Clock;
use eraft_raft::{Config, MemberRecord, Membership};
use eraft_storage::memory::MemoryVolume;

/// The transport of n1, which has two addresses for n2.
async fn start(told: SocketAddr, recorded: SocketAddr, options: &Options) -> Transport {
    let nodes = [(NodeId(1), recorded), (NodeId(2), told)].into();
    let identity = Identity { cluster_id: "c".into(), service: Service::Kv, id: NodeId(1), nodes };
    let record = |id| (NodeId(id), MemberRecord { store: StoreId(id), address: recorded.to_string() });
    let membership = Membership::founded([1, 2].map(record).into());
    let volume = MemoryVolume::default();
    let opened = driver::open(&volume, Config::new(NodeId(1)), &membership).await.expect("it is new");
    let membership_state = Arc::new(MembershipState::new(MembershipCore::member(
        identity.clone(),
        StoreId(1),
        &opened.raft,
        false,
    )));
    let (clock, draws) = (Clock::default(), Draws::new(1, "transport"));
    let surroundings = Env { link: Link, clock, draws, buggify: Buggify };
    Transport::start(&identity, &membership_state, &Arc::default(), options, &surroundings)
}

/// A member that has lost its disk waits for only one backoff before it bootstraps.
#[tokio::test]
async fn the_recorded_address_follows_a_wrong_one_without_a_backoff() {
    const HOUR_MS: u64 = 3_600_000;
    let member = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let closed =
        TcpListener::bind("127.0.0.1:0").await.expect("a free port").local_addr().expect("its address");
    let options = Options { reconnect_backoff_ms: (HOUR_MS, HOUR_MS), ..Options::default() };
    let transport = start(closed, member.local_addr().expect("its address"), &options).await;
    transport
        .send(NodeId(2), Message { term: Term(1), body: Body::Heartbeat { commit: Index(0), round: 0 } });
    assert!(tokio::time::timeout(Duration::from_secs(60), member.accept()).await.is_ok());
}

/// A node of an earlier version hangs up on a stream that it does not know. The next attempt must use gRPC at the same
/// address, and not the address in the group's record.
#[tokio::test]
async fn a_member_of_an_earlier_version_is_reached_over_grpc() {
    let member = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let told = member.local_addr().expect("its address");
    let recorded = silent.local_addr().expect("its address");
    let transport = start(told, recorded, &Options::default()).await;

    let mut prefaces = Vec::new();
    while prefaces.len() < 2 {
        let body = Body::Heartbeat { commit: Index(0), round: 0 };
        transport.send(NodeId(2), Message { term: Term(1), body });
        // What is sent during a pause is lost, so it is said again and again.
        let accepted = tokio::time::timeout(Duration::from_millis(10), member.accept()).await;
        let Ok(accepted) = accepted else { continue };
        let (mut caller, _) = accepted.expect("a caller");
        let mut preface = [0; direct::PREFACE.len()];
        caller.read_exact(&mut preface).await.expect("it speaks");
        prefaces.push(preface);
    }
    assert_eq!(prefaces, [*direct::MESSAGES, *b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"]);
}
