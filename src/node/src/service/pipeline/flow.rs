//! Chains the stages of a request. Most requests pass all stages without waiting, and then need neither a future nor an allocation.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use super::answered::Responder;
use eraft_base::types::ShardId;
use eraft_env::timers::Moment;
use eraft_proto::kv as pb;

/// The remaining work for a request that the replica's loop does not answer directly.
pub(crate) type Work = BoxFuture<'static, ()>;

/// A request between two stages.
pub(crate) struct Call<O = pb::request::Operation> {
    pub operation: O,
    pub shard: Option<ShardId>,
    pub deadline: Moment,
    pub responder: Responder,
}

/// The result of a stage.
pub(crate) enum Flow<T> {
    /// The request continues with the next stage.
    Next(T),
    /// The request continues after a wait, unless the wait has answered it.
    Wait(BoxFuture<'static, Option<T>>),
    /// The request skips the remaining stages. It has been answered, or the replica's loop or the work will answer it.
    Done(Option<Work>),
}

impl<T: Send + 'static> Flow<T> {
    /// Answers the request now.
    pub(crate) fn reply(responder: Responder, reply: pb::Reply) -> Self {
        responder.respond(reply);
        Self::Done(None)
    }

    /// Leaves the request to `work`, which must answer it.
    pub(crate) fn later(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self::Done(Some(Box::pin(work)))
    }

    /// Passes the request to `stage`, now or after its wait.
    pub(crate) fn then<P: Send + Sync + 'static, U: Send + 'static>(
        self,
        pipeline: &Arc<P>,
        stage: impl FnOnce(&Arc<P>, T) -> Flow<U> + Send + 'static,
    ) -> Flow<U> {
        match self {
            Self::Next(request) => stage(pipeline, request),
            Self::Wait(wait) => {
                let pipeline = pipeline.clone();
                Flow::Wait(Box::pin(async move {
                    let rest = match stage(&pipeline, wait.await?) {
                        Flow::Next(request) => return Some(request),
                        Flow::Wait(wait) => wait,
                        Flow::Done(None) => return None,
                        Flow::Done(Some(work)) => Box::pin(work.map(|()| None)),
                    };
                    rest.await
                }))
            }
            Self::Done(work) => Flow::Done(work),
        }
    }

    /// Passes the request to the last stage, which answers it or has it answered. Returns the work that must be run.
    pub(crate) fn end_with<P: Send + Sync + 'static>(
        self,
        pipeline: &Arc<P>,
        stage: impl FnOnce(&Arc<P>, T) + Send + 'static,
    ) -> Option<Work> {
        match self {
            Self::Next(request) => {
                stage(pipeline, request);
                None
            }
            Self::Wait(wait) => {
                let pipeline = pipeline.clone();
                Some(Box::pin(async move {
                    if let Some(request) = wait.await {
                        stage(&pipeline, request);
                    }
                }))
            }
            Self::Done(work) => work,
        }
    }
}
