//! Clients that append to lists and read them, through every API. A list is a value of comma-terminated numbers.

use std::collections::BTreeSet;
use std::sync::Mutex;

use eraft_client::{self as client, Store};
use eraft_proto::api::key_value_client::KeyValueClient;
use eraft_proto::api::{AppendRequest, GetRequest};
use eraft_testbed::workloads::{ListOp, Lists};
use eraft_testbed::{Call, Client, Error, reachable};
use tonic::transport::Channel;

use crate::callers::{Caller, Request};
use crate::{http, lock};

/// The appends that have been acknowledged, as keys and elements.
pub static ACKNOWLEDGED: Mutex<BTreeSet<(u64, u64)>> = Mutex::new(BTreeSet::new());

/// The value that a read has returned, or `None` for an append.
type Answer = Option<Vec<u8>>;

pub fn elements(value: &[u8]) -> Vec<u64> {
    // A corrupt element becomes one that nobody has written.
    let element = |text: &str| text.trim_start().parse().unwrap_or(u64::MAX);
    String::from_utf8_lossy(value).split_terminator(',').map(element).collect()
}

/// See [`Caller::new`] for `nodes` and `servers`.
pub async fn run(client: Client<Lists>, nodes: String, servers: String) -> Result<(), Error> {
    let caller = Caller::new(&client, nodes, servers)?;
    // Large values are stored outside LevelDB, in value files.
    let width = client.setting("element_bytes", [1, 1, 5_000]);
    client.run(async move |call: Call<Lists>| perform(&caller, call.id, call.op, width).await).await
}

/// Performs a plain get or append. An element is padded to `width` bytes.
pub async fn perform(caller: &Caller, id: u64, op: ListOp, width: usize) -> Result<Option<Vec<u64>>, Error> {
    let (key, element) = match op {
        ListOp::Read { key } => (key.to_string(), None),
        ListOp::Append { key, element } => (key.to_string(), Some(format!("{element:width$},"))),
    };
    let value = caller.send(id, &Plain { id, key, element }).await?;
    if let ListOp::Append { key, element } = op {
        lock(&ACKNOWLEDGED).insert((key, element));
    }
    Ok(value.as_deref().map(elements))
}

struct Plain {
    id: u64,
    key: String,
    /// The text to append, or `None` for a read.
    element: Option<String>,
}

impl Request for Plain {
    type Answer = Answer;

    async fn natively(&self, store: &Store) -> Result<Answer, client::Error> {
        match self.element.clone() {
            None => store.get(self.key.clone()).await.map(|value| Some(value.unwrap_or_default().to_vec())),
            Some(element) => store.append(self.key.clone(), element).await.map(|()| None),
        }
    }

    async fn over_http(&self, server: &str) -> Result<Answer, Error> {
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

    async fn over_grpc(&self, channel: Channel) -> Result<Answer, Error> {
        let (mut client, key) = (KeyValueClient::new(channel), self.key.clone().into());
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
