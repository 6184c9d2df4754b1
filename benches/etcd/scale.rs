//! Times the requests of etcd's API whose work grows with the data.

use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;

use super::api::grpc::Connection;
use super::coordination::etcd::{Header, Span, WatchRequest, WatchResponse};
use super::etcd_client::RangeResponse;
use super::load::key;

/// The number of keys that the store must have.
pub const KEYS: u64 = 100_000;
const WATCHES: u64 = 500;
const PAGE_KEYS: u64 = 500;
const PAGES: u32 = 20;

#[derive(Message)]
struct DeleteResponse {
    #[prost(message, required, tag = "1")]
    header: Header,
    #[prost(uint64, tag = "2")]
    deleted: u64,
}

#[derive(Message)]
struct CompactionRequest {
    #[prost(uint64, tag = "1")]
    revision: u64,
    #[prost(bool, tag = "2")]
    physical: bool,
}

/// Returns the labeled times. The keys are deleted afterwards.
pub async fn measure(connection: &Connection) -> Result<[(&'static str, Duration); 4], String> {
    let watches = resume_watches(connection).await?;
    let page = read_pages(connection).await?;

    let started = Instant::now();
    let all = Span { start: key(0), end: key(KEYS), ..Span::default() };
    let response: DeleteResponse =
        connection.unary(&connection.method("etcdserverpb.KV/DeleteRange")?, all).await?;
    let deletion = started.elapsed();
    if response.deleted != KEYS {
        return Err(format!("{} of {KEYS} keys were deleted", response.deleted));
    }

    let started = Instant::now();
    let request = CompactionRequest { revision: response.header.revision, physical: true };
    connection.unary::<()>(&connection.method("etcdserverpb.KV/Compact")?, request).await?;
    Ok([
        ("500 resumed watches", watches),
        ("page of 500 keys", page),
        ("deletion of all keys", deletion),
        ("their compaction", started.elapsed()),
    ])
}

/// Watches the last keys from the first revision, until each has had its event.
async fn resume_watches(connection: &Connection) -> Result<Duration, String> {
    let watch = |number| WatchRequest {
        create: Some(Span { start: key(KEYS - number), end: Bytes::new(), limit_or_start_revision: 1 }),
    };
    let started = Instant::now();
    let (mut requests, mut responses) =
        connection.stream(&connection.method("etcdserverpb.Watch/Watch")?, watch(1), false).await?;
    (2..=WATCHES).try_for_each(|number| requests.send(watch(number), false))?;
    let mut events = 0;
    while events < WATCHES {
        events += responses.next::<WatchResponse>().await?.events.len() as u64;
    }
    Ok(started.elapsed())
}

/// Returns the mean time of evenly spaced pages. Each also counts the keys after it, as in a list of Kubernetes.
async fn read_pages(connection: &Connection) -> Result<Duration, String> {
    let method = connection.method("etcdserverpb.KV/Range")?;
    let started = Instant::now();
    for first in (0..KEYS).step_by(KEYS as usize / PAGES as usize) {
        let request = Span { start: key(first), end: key(KEYS), limit_or_start_revision: PAGE_KEYS };
        let page: RangeResponse = connection.unary(&method, request).await?;
        if page.pairs.len() as u64 != PAGE_KEYS {
            return Err(format!("a page has {} keys", page.pairs.len()));
        }
    }
    Ok(started.elapsed() / PAGES)
}
