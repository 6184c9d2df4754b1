//! The service `Watch`. A stream takes responses only as fast as its client reads them.

use std::sync::Arc;

use futures_util::Stream;
use prost::Message as _;
use tokio::time::{Instant, MissedTickBehavior};

use super::GRPC_OVERHEAD_BYTES;
use super::kv::prepare_read;
use super::wire::Requests;
use crate::error::Result;
use crate::member::{Member, Queued, StreamId, Taken, lock};
use crate::proto::pb;
use crate::proto::pb::watch_request::RequestUnion;

/// A stream's watches, which end when it is dropped.
struct Registration(Arc<Member>, StreamId);

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.0.local.watches).close(self.1);
    }
}

/// The next task of a stream.
enum Turn {
    Request(Result<Option<pb::WatchRequest>>),
    CatchUp,
}

pub fn watch(member: Arc<Member>, mut requests: Requests) -> impl Stream<Item = Result<pb::WatchResponse>> {
    async_stream::try_stream! {
        prepare_read(&member, true).await?;
        let (stream, wake) = lock(&member.local.watches).open();
        let _registration = Registration(member.clone(), stream);
        let period = member.config.progress_interval;
        let mut progress = tokio::time::interval_at(Instant::now() + period, period);
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut has_requests = true;
        let mut caught_up = 0;
        loop {
            let Taken { responses, is_behind } = lock(&member.local.watches).take(stream);
            for Queued { mut response, may_fragment } in responses {
                member.fill(&mut response.header);
                while may_fragment && let Some(fragment) = split(&mut response, member.config.request_bytes_max + GRPC_OVERHEAD_BYTES) {
                    yield fragment;
                }
                yield response;
            }
            let turn = tokio::select! {
                biased;
                _ = progress.tick() => {
                    lock(&member.local.watches).notify_idle(stream);
                    continue;
                }
                request = requests.next::<pb::WatchRequest>(), if has_requests => Turn::Request(request),
                () = std::future::ready(()), if is_behind => Turn::CatchUp,
                () = wake.notified() => continue,
            };
            let local = member.local.clone();
            let Turn::Request(request) = turn else {
                caught_up = member.inspect(move |view| lock(&local.watches).catch_up(view, stream, caught_up)).await?;
                continue;
            };
            // The watches continue after the client has closed its side.
            let Some(request) = request? else {
                has_requests = false;
                continue;
            };
            match request.request_union {
                Some(RequestUnion::CreateRequest(create)) => {
                    member.inspect(move |view| lock(&local.watches).create(view, stream, create.clone())).await?;
                }
                Some(RequestUnion::CancelRequest(cancel)) => lock(&local.watches).cancel(stream, cancel.watch_id),
                Some(RequestUnion::ProgressRequest(_)) => lock(&local.watches).request_progress(stream),
                None => {}
            }
        }
    }
}

/// Removes the first fragment from a response that has `bytes_max` or more. A fragment has at least one event.
fn split(response: &mut pb::WatchResponse, bytes_max: usize) -> Option<pb::WatchResponse> {
    let mut fragment = pb::WatchResponse {
        header: response.header,
        watch_id: response.watch_id,
        fragment: true,
        ..Default::default()
    };
    let mut bytes = fragment.encoded_len();
    let count = response.events.iter().position(|event| {
        bytes += 1 + prost::length_delimiter_len(event.encoded_len()) + event.encoded_len();
        bytes >= bytes_max
    });
    fragment.events = response
        .events
        .drain(..Some(count?.max(1)).filter(|count| *count < response.events.len())?)
        .collect();
    Some(fragment)
}
