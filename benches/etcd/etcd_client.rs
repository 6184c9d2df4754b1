//! A client of etcd: the few calls that are needed, with those fields of their messages that are used.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use super::load::Store;

/// A new cluster has elected its leader within this time, or does not work.
const ELECTION_MAX: Duration = Duration::from_secs(20);
/// The pause between two questions for the leader.
const ELECTION_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, PartialEq, prost::Message)]
pub struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct PutResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
}

/// Without the field `serializable` the read is linearizable.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    pub pairs: Vec<Pair>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Pair {
    #[prost(bytes = "bytes", tag = "5")]
    pub value: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, prost::Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member: u64,
}

#[derive(Clone)]
pub struct Etcd(Grpc<Channel>);

/// Connects to the member at `address`.
pub async fn connect(address: SocketAddr) -> Result<Etcd, String> {
    let endpoint = Endpoint::new(format!("http://{address}")).map_err(|error| error.to_string())?;
    let channel = endpoint.tcp_nodelay(true).connect().await;
    Ok(Etcd(Grpc::new(channel.map_err(|error| format!("etcd at {address}: {error}"))?)))
}

/// Returns the address of the leader, where etcd answers soonest. Waits for the first election.
pub async fn leader(addresses: &[SocketAddr]) -> Result<SocketAddr, String> {
    let begun = Instant::now();
    while begun.elapsed() < ELECTION_MAX {
        for address in addresses {
            let Ok(etcd) = connect(*address).await else { continue };
            let status: Result<StatusResponse, String> =
                etcd.call("/etcdserverpb.Maintenance/Status", StatusRequest {}).await;
            let Ok(StatusResponse { header: Some(header), leader }) = status else { continue };
            if leader != 0 && leader == header.member {
                return Ok(*address);
            }
        }
        tokio::time::sleep(ELECTION_PAUSE).await;
    }
    Err(format!("etcd has no leader after {ELECTION_MAX:?}"))
}

impl Etcd {
    async fn call<Q, A>(&self, path: &'static str, question: Q) -> Result<A, String>
    where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        let mut grpc = self.0.clone();
        grpc.ready().await.map_err(|error| format!("etcd: {error}"))?;
        let path = PathAndQuery::from_static(path);
        let answer = grpc.unary(tonic::Request::new(question), path, ProstCodec::default()).await;
        Ok(answer.map_err(|status| format!("etcd: {}", status.message()))?.into_inner())
    }
}

impl Store for Etcd {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), String> {
        self.call::<_, PutResponse>("/etcdserverpb.KV/Put", PutRequest { key, value }).await.map(drop)
    }

    async fn get(&self, key: Bytes) -> Result<Option<Bytes>, String> {
        let found: RangeResponse = self.call("/etcdserverpb.KV/Range", RangeRequest { key }).await?;
        Ok(found.pairs.into_iter().next().map(|pair| pair.value))
    }
}
