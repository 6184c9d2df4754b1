//! A conversation over the typed gRPC API.

use eraft_env::Env;
use eraft_proto::api::condition::Kind;
use eraft_proto::api::key_value_client::KeyValueClient;
use eraft_proto::api::{Condition, DeleteRequest, GetRequest, PutRequest, ScanRequest, WatchRequest};
use eraft_testbed::{Error, always};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::callers;

pub async fn use_key(server: &str, key: &str) -> Result<(), Error> {
    let channel = callers::channel(&Env::system("testbed")?.link, server).await?;
    let (mut health, mut client) = (HealthClient::new(channel.clone()), KeyValueClient::new(channel));
    health.check(HealthCheckRequest::default()).await?;
    health.watch(HealthCheckRequest::default()).await?.into_inner().message().await?;

    let key = || key.to_owned().into();
    let put = |value: &str, kind| {
        let (value, condition) = (value.to_owned().into(), Some(Condition { kind: Some(kind) }));
        PutRequest { key: key(), value, condition, ..Default::default() }
    };
    let mut changes = client.watch(WatchRequest { key: key() }).await?.into_inner();
    let etag = client.put(put("a", Kind::Exists(false))).await?.into_inner().etag;
    while !changes.message().await?.ok_or("the watch has ended")?.found {}
    client.put(put("b", Kind::Etag(etag.clone()))).await?;
    for request in [put("c", Kind::Etag(etag)), put(&"d".repeat(5_000), Kind::Exists(true))] {
        always!(client.put(request).await.is_err(), "a gRPC put with a stale ETag or a large value fails");
    }
    let read = client.get(GetRequest { key: key(), ..Default::default() }).await?.into_inner();
    let page = client.scan(ScanRequest { prefix: key(), ..Default::default() }).await?.into_inner();
    always!(read.value == "b" && page.items.len() == 1, "gRPC reads return the last successful put");
    let deleted = client.delete(DeleteRequest { key: key(), ..Default::default() }).await?.into_inner();
    always!(deleted.deleted, "a gRPC delete finds an existing key");
    Ok(())
}
