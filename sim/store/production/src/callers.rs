//! Sends each request of a client through one of the APIs: the Rust client, gRPC or, without TLS, HTTP.

use std::time::Duration;

use eraft_client::{self as client, Store};
use eraft_env::LinkExt as _;
use eraft_env::caller::Role;
use eraft_env::link::Link;
use eraft_env::names::one_dialable;
use eraft_testbed::{Client, Error, Rejected, Workload};
use tokio::sync::OnceCell;
use tonic::transport::Channel;

use crate::security;

/// A request in each API. Over HTTP and gRPC it is repeated, so a write needs an idempotency key.
pub trait Request {
    type Answer;
    async fn natively(&self, store: &Store) -> Result<Self::Answer, client::Error>;
    async fn over_http(&self, server: &str) -> Result<Self::Answer, Error>;
    async fn over_grpc(&self, channel: Channel) -> Result<Self::Answer, Error>;
}

pub struct Caller {
    nodes: String,
    servers: String,
    has_tls: bool,
    link: Link,
    shared: OnceCell<Store>,
}

/// Opens a gRPC channel as the Rust client does, with or without TLS.
pub async fn channel(link: &Link, address: &str) -> Result<Channel, Error> {
    Ok(link.dial(one_dialable(address).ok_or("invalid address")?).await.map_err(String::from)?)
}

impl Caller {
    /// The Rust client starts at `nodes`, and the other APIs use the servers at `servers`. Both are lists as for a flag.
    pub fn new<W: Workload>(client: &Client<W>, nodes: String, servers: String) -> Result<Self, Error> {
        let has_tls = client.setting(security::SETTING.0, security::SETTING.1);
        let link = security::environment(Role::Client, has_tls)?.link;
        Ok(Self { nodes, servers, has_tls, link, shared: OnceCell::new() })
    }

    async fn connect(&self) -> Result<Store, client::Error> {
        Store::builder([&self.nodes]).tls(self.link.clone()).timeout(Duration::from_secs(4)).connect().await
    }

    /// The Rust client that most requests share.
    pub async fn store(&self) -> Result<&Store, client::Error> {
        self.shared.get_or_try_init(|| self.connect()).await
    }

    /// The request's `id` selects the API.
    pub async fn send<R: Request>(&self, id: u64, request: &R) -> Result<R::Answer, Error> {
        let over_grpc = async |server: &str| request.over_grpc(channel(&self.link, server).await?).await;
        let result = match id % 6 {
            0 if !self.has_tls => {
                return self.in_turn(id, async |server| request.over_http(server).await).await;
            }
            1 => return self.in_turn(id, over_grpc).await,
            2 => request.natively(&self.connect().await?).await,
            _ => request.natively(self.store().await?).await,
        };
        result.map_err(|error| {
            if matches!(error, client::Error::NotExecuted { .. }) { Rejected.into() } else { error.into() }
        })
    }

    /// Tries the servers in turn, as a load balancer would.
    async fn in_turn<T>(&self, id: u64, send: impl AsyncFn(&str) -> Result<T, Error>) -> Result<T, Error> {
        for server in self.servers.split(',').cycle().skip(id as usize / 6) {
            match tokio::time::timeout(Duration::from_millis(500), send(server)).await {
                Ok(Ok(value)) => return Ok(value),
                _ => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
        Err("there is no server".into())
    }
}
