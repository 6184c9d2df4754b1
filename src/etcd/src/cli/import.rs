//! `eraft-etcd import`: reads a running etcd into a snapshot file.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::config::Url;
use crate::directory::write_whole;
use crate::proto::pb::{auth_client::AuthClient, kv_client::KvClient, lease_client::LeaseClient};
use crate::proto::pb::{watch_client::WatchClient, watch_request::RequestUnion};
use crate::proto::{KeyValue, pb};
use crate::snapshot::{Currency, Writer};
use eraft_env::LinkExt as _;
use eraft_env::link::Link;
use eraft_env::names::{await_first_lookup, one_dialable};
use eraft_node::process::tls::{self, Files, Own};

/// etcd counts the rest of the range for every page, so keys are listed in long pages.
const PAGE_KEYS_MAX: i64 = 20_000;
/// The size of values is not known beforehand, so they are read in short ranges.
const VALUES_PER_CALL: usize = 128;
/// etcd sends stored events every 100 ms. It has none for a revision that a restore has raised.
const EVENTS_MAX: Duration = Duration::from_secs(10);
const CALL_MAX: Duration = Duration::from_secs(60);
/// The TTL of a lease that has ended during the import. Its keys are deleted soon after the restore.
const ENDED_LEASE_TTL: i64 = 1;

#[derive(Debug, Default, clap::Args)]
pub struct Import {
    /// The snapshot file to create
    pub file: PathBuf,
    /// Client URLs of the etcd cluster; the first that answers is used
    #[arg(
        long,
        value_name = "URL",
        value_delimiter = ',',
        env = "ETCDCTL_ENDPOINTS",
        hide_env_values = true,
        required = true
    )]
    pub endpoints: Vec<String>,
    /// The CA of etcd's certificate
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CACERT")]
    pub cacert: Option<PathBuf>,
    /// A client certificate
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CERT", requires_all = ["key", "cacert"])]
    pub cert: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", env = "ETCDCTL_KEY", hide_env_values = true, requires = "cert")]
    pub key: Option<PathBuf>,
    /// A user who may read all keys, if etcd uses authentication
    #[arg(long, value_name = "NAME:PASSWORD", env = "ETCDCTL_USER", hide_env_values = true)]
    pub user: Option<String>,
    /// Import although etcd uses authentication. eraft-etcd has no users, so every client can then read and write every key
    #[arg(long)]
    pub drop_auth: bool,
    /// Keep the result although etcd took writes during the import. Do not restore it with --bump-revision 0
    #[arg(long)]
    pub allow_writes: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("cannot import: {0}")]
    Connect(String),
    #[error(
        "cannot import: a call to etcd failed ({:?}: {}); check that the URL has the right scheme, and pass --user if etcd uses \
         authentication",
        .0.code(), .0.message().escape_debug()
    )]
    Call(#[from] Status),
    #[error(
        "cannot import: etcd uses authentication, but eraft-etcd has no users or roles, so every client could read and write every \
         key; to accept that, pass --drop-auth and --user root:PASSWORD"
    )]
    UsesAuth,
    #[error(
        "cannot import: etcd took writes during the import (revision {0} to {1}), which the file would lack; stop all writers and \
         repeat the import, or pass --allow-writes"
    )]
    Written(i64, i64),
    #[error("cannot import: {} exists; choose another file", .0.display())]
    Exists(PathBuf),
    #[error("cannot write the snapshot file: {0}")]
    Io(#[from] io::Error),
}

struct Source {
    channel: Channel,
    token: Option<AsciiMetadataValue>,
}

impl Source {
    async fn call<Q, A>(
        &self,
        message: Q,
        call: impl AsyncFnOnce(Channel, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<A, Status> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        let response = tokio::time::timeout(CALL_MAX, call(self.channel.clone(), request)).await;
        response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response"))).map(Response::into_inner)
    }

    /// Lists up to `limit` keys from `key` on.
    async fn page(&self, key: Bytes, limit: i64, revision: i64) -> Result<pb::RangeResponse, Status> {
        self.range(pb::RangeRequest {
            key,
            range_end: vec![0].into(),
            limit,
            revision,
            keys_only: true,
            ..Default::default()
        })
        .await
    }

    /// The keys that `revision` has deleted.
    async fn deletions(&self, revision: i64) -> Result<Vec<KeyValue>, Status> {
        let create = pb::WatchCreateRequest {
            range_end: vec![0].into(),
            start_revision: revision,
            ..Default::default()
        };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let watch = async |channel, requests| {
            WatchClient::new(channel).max_decoding_message_size(usize::MAX).watch(requests).await
        };
        let mut responses = self.call(futures_util::stream::iter([request]), watch).await?;
        while let Ok(response) = tokio::time::timeout(EVENTS_MAX, responses.message()).await {
            let response = response?.ok_or_else(|| Status::unavailable("the watch has ended"))?;
            if response.canceled || !response.events.is_empty() {
                let changes = response.events.into_iter().filter_map(|event| event.kv);
                return Ok(changes.filter(|kv| kv.version == 0).collect());
            }
        }
        // A raised revision is always compacted. Any other one has events, so etcd was too slow.
        match self.page(vec![0].into(), 1, revision - 1).await {
            Err(compacted) if compacted.code() == Code::OutOfRange => Ok(Vec::new()),
            _ => Err(Status::deadline_exceeded("the events of the last revision did not arrive")),
        }
    }

    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.call(request, async |channel, request| {
            KvClient::new(channel).max_decoding_message_size(usize::MAX).range(request).await
        })
        .await
    }

    async fn revision(&self) -> Result<i64, Status> {
        Ok(self.page(vec![0].into(), 1, 0).await?.header.unwrap_or_default().revision)
    }

    /// Logs in if etcd uses authentication, and returns whether it does.
    async fn authenticate(&mut self, user: Option<&str>) -> Result<bool, Status> {
        let (name, password) = user.map_or(("", ""), |user| user.split_once(':').unwrap_or((user, "")));
        let request = pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        match self
            .call(request, async |channel, request| AuthClient::new(channel).authenticate(request).await)
            .await
        {
            Ok(response) => self.token = response.token.parse().ok(),
            Err(status) if status.code() == Code::FailedPrecondition => return Ok(false),
            // A client certificate may name the user instead.
            Err(status) if status.code() == Code::InvalidArgument && user.is_none() => {}
            Err(status) => return Err(status),
        }
        Ok(true)
    }
}

impl Import {
    async fn connect(&self, endpoint: &str) -> Result<Channel, String> {
        let scheme = if self.cacert.is_some() { "https://" } else { "http://" };
        let url = format!("{}{endpoint}", if endpoint.contains("://") { "" } else { scheme });
        let url: Url = url.parse().map_err(|error| format!("{error}"))?;
        let own = self.cert.clone().zip(self.key.clone()).map(|(certificate, key)| Own { certificate, key });
        let link = match self.cacert.clone() {
            _ if !url.has_tls => Link,
            None => return Err(format!("{url} needs --cacert")),
            ca => tls::client(Files { own, ca })?,
        };
        let address = one_dialable(&url.address).ok_or_else(|| format!("{url} has no valid port"))?;
        await_first_lookup(address).await;
        let dialed = tokio::time::timeout(Duration::from_secs(5), link.dial(address)).await;
        let dialed = dialed
            .map_or_else(|_| Err("no response".to_owned()), |dialed| dialed.map_err(|error| error.reason));
        dialed.map_err(|reason| format!("cannot connect to {url}: {reason}"))
    }

    /// Writes the file, and returns a summary.
    pub async fn run(self) -> Result<String, ImportError> {
        if self.file.exists() {
            return Err(ImportError::Exists(self.file));
        }
        let mut channel = Err(String::new());
        for endpoint in &self.endpoints {
            if channel.is_err() {
                channel = self.connect(endpoint).await;
            }
        }
        let mut source = Source { channel: channel.map_err(ImportError::Connect)?, token: None };
        if source.authenticate(self.user.as_deref()).await? && !self.drop_auth {
            return Err(ImportError::UsesAuth);
        }
        let runtime = tokio::runtime::Handle::current();
        let writing = tokio::task::spawn_blocking(move || {
            let mut summary = String::new();
            write_whole(&self.file, |file| {
                runtime.block_on(self.copy(&source, file)).map(|copied| summary = copied)
            })
            .map(|()| summary)
        });
        writing.await.map_err(io::Error::other)?
    }

    async fn copy(&self, source: &Source, file: &mut std::fs::File) -> Result<String, ImportError> {
        let (revision, mut writer) = (source.revision().await?, Writer::new(file)?);
        let listing = async |channel, request| {
            LeaseClient::new(channel).max_decoding_message_size(usize::MAX).lease_leases(request).await
        };
        let mut leases: BTreeSet<i64> =
            source.call(pb::LeaseLeasesRequest {}, listing).await?.leases.iter().map(|it| it.id).collect();
        let mut next = Bytes::from_static(&[0]);
        let mut keys = 0;
        loop {
            let page = source.page(next.clone(), PAGE_KEYS_MAX, revision).await?;
            keys += page.kvs.len();
            for last in page.kvs.chunks(VALUES_PER_CALL).filter_map(<[_]>::last) {
                let key = std::mem::replace(&mut next, [&last.key[..], &[0]].concat().into());
                let found = source
                    .range(pb::RangeRequest { key, range_end: next.clone(), revision, ..Default::default() })
                    .await?;
                leases.extend(found.kvs.iter().map(|kv| kv.lease).filter(|lease| *lease != 0));
                found.kvs.into_iter().try_for_each(|kv| writer.add_key(kv))?;
            }
            if !page.more {
                break;
            }
        }
        // The new cluster may keep the revision, and a watch may start there. Revision 1 is the empty store.
        if !self.allow_writes && revision > 1 {
            source.deletions(revision).await?.into_iter().try_for_each(|kv| writer.add_deletion(kv))?;
        }
        for &id in &leases {
            let request = pb::LeaseTimeToLiveRequest { id, keys: false };
            let lease = source.call(request, async |channel, request| {
                LeaseClient::new(channel).lease_time_to_live(request).await
            });
            writer.add_lease(id, lease.await?.granted_ttl.max(ENDED_LEASE_TTL))?;
        }
        let last = source.revision().await?;
        if last != revision && !self.allow_writes {
            return Err(ImportError::Written(revision, last));
        }
        writer.finish(revision, if self.allow_writes { Currency::Current } else { Currency::Final })?;
        Ok(format!(
            "saved {keys} keys and {} leases at revision {revision} in {}",
            leases.len(),
            self.file.display()
        ))
    }
}
