//! Puts and linearizable gets in the HTTP and gRPC APIs of eraft and etcd.

use std::net::SocketAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use eraft_proto::api;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::sync::Mutex;
use tonic::codegen::http::Uri;

use super::{grpc, http};
use crate::etcd_client as etcd;
use crate::load::Store;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum System {
    Etcd,
    Eraft,
}

/// A client of eraft's HTTP API or of etcd's JSON gateway. Keys must not need percent-encoding.
#[derive(Clone)]
pub struct Http {
    system: System,
    connection: Arc<Mutex<http::Connection>>,
}

/// The fields of the JSON gateway's responses that are checked.
#[derive(Deserialize)]
struct EtcdJson<'a> {
    #[serde(rename = "header")]
    _header: IgnoredAny,
    #[serde(default, borrow)]
    kvs: Vec<EtcdPair<'a>>,
}

#[derive(Deserialize)]
struct EtcdPair<'a> {
    #[serde(default)]
    value: &'a str,
}

impl Http {
    pub async fn connect(system: System, address: SocketAddr) -> Result<Self, String> {
        Ok(Self { system, connection: Arc::new(Mutex::new(http::Connection::open(address).await?)) })
    }

    async fn exchange(&self, start: &[&[u8]], body: &[u8]) -> Result<http::Response, String> {
        let mut connection = self.connection.lock().await;
        connection.send(start, "", body).await?;
        connection.receive().await
    }

    /// Calls etcd's JSON gateway. Returns the first value in the response.
    async fn etcd(&self, method: &str, key: &[u8], value: Option<&[u8]>) -> Result<Option<Bytes>, String> {
        let mut json = String::with_capacity(64 + 2 * value.unwrap_or_default().len());
        json.push_str(r#"{"key":""#);
        BASE64.encode_string(key, &mut json);
        if let Some(value) = value {
            json.push_str(r#"","value":""#);
            BASE64.encode_string(value, &mut json);
        }
        json.push_str(r#""}"#);
        let response = self.exchange(&[b"POST /v3/kv/", method.as_bytes()], json.as_bytes()).await?;
        let body = response.with_status(200)?;
        let json: EtcdJson<'_> = serde_json::from_slice(&body).map_err(|error| format!("etcd: {error}"))?;
        let value = json.kvs.first().map(|pair| BASE64.decode(pair.value)).transpose();
        Ok(value.map_err(|error| format!("etcd: {error}"))?.map(Bytes::from))
    }
}

impl Store for Http {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), String> {
        match self.system {
            System::Etcd => self.etcd("put", &key, Some(&value)).await.map(drop),
            System::Eraft => self.exchange(&[b"PUT /v1/kv/", &key], &value).await?.with_status(204).map(drop),
        }
    }

    async fn get(&self, key: Bytes) -> Result<Option<Bytes>, String> {
        match self.system {
            System::Etcd => self.etcd("range", &key, None).await,
            System::Eraft => match self.exchange(&[b"GET /v1/kv/", &key], &[]).await? {
                http::Response { status: 404, .. } => Ok(None),
                response => response.with_status(200).map(Some),
            },
        }
    }
}

/// A client of eraft's typed gRPC API or of etcd's.
#[derive(Clone)]
pub struct Grpc {
    system: System,
    connection: grpc::Connection,
    put: Uri,
    get: Uri,
}

impl Grpc {
    pub async fn connect(system: System, address: SocketAddr) -> Result<Self, String> {
        let connection = grpc::Connection::open(address).await?;
        let (put, get) = match system {
            System::Etcd => ("etcdserverpb.KV/Put", "etcdserverpb.KV/Range"),
            System::Eraft => ("eraft.api.v1.KeyValue/Put", "eraft.api.v1.KeyValue/Get"),
        };
        Ok(Self { system, put: connection.method(put)?, get: connection.method(get)?, connection })
    }
}

impl Store for Grpc {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), String> {
        let Self { connection, put, .. } = self;
        match self.system {
            System::Etcd => {
                connection.unary::<etcd::PutResponse>(put, etcd::PutRequest { key, value }).await.map(drop)
            }
            System::Eraft => {
                let request = api::PutRequest { key, value, ..Default::default() };
                connection.unary::<api::PutResponse>(put, request).await.map(drop)
            }
        }
    }

    async fn get(&self, key: Bytes) -> Result<Option<Bytes>, String> {
        let Self { connection, get, .. } = self;
        match self.system {
            System::Etcd => {
                let response: etcd::RangeResponse = connection.unary(get, etcd::RangeRequest { key }).await?;
                Ok(response.pairs.into_iter().next().map(|pair| pair.value))
            }
            System::Eraft => {
                let request = api::GetRequest { key, ..Default::default() };
                let response: api::GetResponse = connection.unary(get, request).await?;
                Ok(response.found.then_some(response.value))
            }
        }
    }
}
