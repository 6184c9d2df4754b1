//! The service `Watch`. A stream takes responses only as fast as its client reads them.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::Stream;
use tokio::time::{Instant, MissedTickBehavior};

use super::GRPC_OVERHEAD_BYTES;
use super::kv::prepare_read;
use super::wire::{Format, Outgoing, Requests};
use crate::error::Result;
use crate::member::{Member, Queued, Subscription};
use crate::proto::pb;
use crate::proto::pb::watch_request::RequestUnion;

impl Outgoing for Queued {
    fn bytes(&self) -> usize {
        self.bytes()
    }

    fn encode_as(self, format: Format) -> Bytes {
        format.encode(&self.into_response())
    }
}

pub fn watch(member: Arc<Member>, mut requests: Requests) -> impl Stream<Item = Result<Queued>> {
    async_stream::try_stream! {
        prepare_read(&member, true).await?;
        let stream = Subscription::new(member.clone());
        let hub = &member.local.watches;
        let period = member.config.progress_interval;
        let mut progress = tokio::time::interval_at(Instant::now() + period, period);
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut has_requests = true;
        loop {
            for mut response in stream.take() {
                member.fill(&mut response.head.header);
                while let Some(fragment) = response.split_fragment(member.config.request_bytes_max + GRPC_OVERHEAD_BYTES) {
                    yield fragment;
                }
                yield response;
            }
            let request = tokio::select! {
                biased;
                _ = progress.tick() => {
                    hub.lock().notify_idle(stream.id);
                    continue;
                }
                request = requests.next::<pb::WatchRequest>(), if has_requests => request,
                () = stream.ready() => continue,
            };
            // The watches continue after the client has closed its side.
            let Some(request) = request? else {
                has_requests = false;
                continue;
            };
            match request.request_union {
                Some(RequestUnion::CreateRequest(create)) => stream.create(create).await?,
                Some(RequestUnion::CancelRequest(cancel)) => hub.lock().cancel(stream.id, cancel.watch_id),
                Some(RequestUnion::ProgressRequest(_)) => hub.lock().request_progress(stream.id),
                None => {}
            }
        }
    }
}
