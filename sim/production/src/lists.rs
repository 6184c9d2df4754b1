//! Clients that append to lists and read them, through every API. A list is a value of comma-terminated numbers.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use eraft::client::{self, Store};
use eraft::env::caller::Role;
use eraft::env::link::Link;
use eraft::env::names::one_dialable;
use eraft::proto::api::key_value_client::KeyValueClient;
use eraft::proto::api::{AppendRequest, GetRequest};
use eraft_testbed::workloads::{ListOp, Lists};
use eraft_testbed::{Call, Client, Error, Rejected, reachable};
use tokio::sync::OnceCell;
use tonic::transport::Channel;

use crate::{http, lock, security};

/// The appends that have been acknowledged, as keys and elements.
pub static ACKNOWLEDGED: Mutex<BTreeSet<(u64, u64)>> = Mutex::new(BTreeSet::new());

/// The value that a read has returned, or `None` for an append.
type Answer = Result<Option<Vec<u8>>, Error>;

pub fn elements(value: &[u8]) -> Vec<u64> {
    // A corrupt element becomes one that nobody has written.
    let element = |text: &str| text.trim_start().parse().unwrap_or(u64::MAX);
    String::from_utf8_lossy(value).split_terminator(',').map(element).collect()
}

/// Opens a gRPC channel as the Rust client does, with or without TLS.
pub async fn channel(link: &Link, address: &str) -> Result<Channel, Error> {
    Ok(link.dial(one_dialable(address).ok_or("invalid address")?).await.map_err(String::from)?)
}

/// The Rust client starts at `nodes`, and the other clients use the servers at `servers`. Both are lists as for a flag.
pub async fn run(client: Client<Lists>, nodes: String, servers: String) -> Result<(), Error> {
    let has_tls = client.setting(security::SETTING.0, security::SETTING.1);
    // Large values are stored outside LevelDB, in value files.
    let width = client.setting("element_bytes", [1, 1, 5_000]);
    let (link, shared) = (security::environment(Role::Client, has_tls)?.link, OnceCell::new());
    let send = async move |call: Call<Lists>| {
        let (key, element) = match call.op {
            ListOp::Read { key } => (key.to_string(), None),
            ListOp::Append { key, element } => (key.to_string(), Some(format!("{element:width$},"))),
        };
        let request = Request { id: call.id, key, element, link: &link };
        let connect = || Store::builder([&nodes]).tls(link.clone()).timeout(Duration::from_secs(4)).connect();
        let value = match call.id % 6 {
            0 if !has_tls => request.in_turn(&servers, Request::over_http).await,
            1 => request.in_turn(&servers, Request::over_grpc).await,
            2 => request.natively(&connect().await?).await,
            _ => request.natively(shared.get_or_try_init(connect).await?).await,
        }?;
        if let ListOp::Append { key, element } = call.op {
            lock(&ACKNOWLEDGED).insert((key, element));
        }
        Ok(value.as_deref().map(elements))
    };
    client.run(send).await
}

struct Request<'a> {
    id: u64,
    key: String,
    /// The text to append, or `None` for a read.
    element: Option<String>,
    link: &'a Link,
}

impl Request<'_> {
    async fn natively(&self, store: &Store) -> Answer {
        let result = match self.element.clone() {
            None => store.get(self.key.clone()).await.map(|value| Some(value.unwrap_or_default().to_vec())),
            Some(element) => store.append(self.key.clone(), element).await.map(|()| None),
        };
        result.map_err(|error| {
            if matches!(error, client::Error::NotExecuted { .. }) { Rejected.into() } else { error.into() }
        })
    }

    /// Tries the servers in turn, as a load balancer would. The idempotency key makes that safe for an append.
    async fn in_turn(&self, servers: &str, send: impl AsyncFn(&Self, &str) -> Answer) -> Answer {
        for server in servers.split(',').cycle().skip(self.id as usize / 6) {
            match tokio::time::timeout(Duration::from_millis(500), send(self, server)).await {
                Ok(Ok(value)) => return Ok(value),
                _ => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
        Err("there is no server".into())
    }

    async fn over_http(&self, server: &str) -> Answer {
        let (key, idempotency) = (&self.key, format!("Idempotency-Key: {}", self.id));
        let response = match &self.element {
            None => http::send(server, &format!("GET /v1/kv/{key}"), &[], "").await?,
            Some(text) => {
                http::send(server, &format!("POST /v1/append/{key}"), &[&idempotency], text).await?
            }
        };
        match (&self.element, response.status) {
            (None, 200) => Ok(Some(response.body.into())),
            (None, 404) => Ok(Some(Vec::new())),
            (Some(_), 204) => Ok(None),
            _ => Err(response.body.into()),
        }
    }

    async fn over_grpc(&self, server: &str) -> Answer {
        let (mut client, key) =
            (KeyValueClient::new(channel(self.link, server).await?), self.key.clone().into());
        let Some(element) = self.element.clone() else {
            let response = client.get(GetRequest { key, ..Default::default() }).await?;
            return Ok(Some(response.into_inner().value.into()));
        };
        let (value, idempotency_key) = (element.into(), self.id.to_string());
        client.append(AppendRequest { key, value, idempotency_key, ..Default::default() }).await?;
        reachable!("an append succeeds over gRPC");
        Ok(None)
    }
}
