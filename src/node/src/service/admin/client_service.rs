//! The public type behind the session, admin and backup APIs.

use std::marker::PhantomData;
use std::sync::Arc;

use futures_util::stream::BoxStream;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming};

use crate::observe::Observer;
use crate::replica::{AnyMachine, Handle, Identity};
use crate::service::machines::services::{MachineServices, NodePipeline};
use crate::service::pipeline::erased::erase;
use crate::service::pipeline::requests::Pipeline;
use crate::service::{Controls, Served};
use eraft_env::Env;
use eraft_proto::kv as pb;
use eraft_proto::kv::kv_server::Kv;

/// Serves the clients of one replica.
#[derive(Clone)]
pub struct ClientService<M = AnyMachine> {
    pub(crate) pipeline: Arc<NodePipeline>,
    /// Copies of the state that are being read.
    pub(crate) copies: Arc<Semaphore>,
    /// The settings of the node's process, if it lets operators change them.
    pub(crate) controls: Option<Arc<dyn Controls>>,
    machine: PhantomData<fn() -> M>,
}

impl<M: Served> ClientService<M> {
    /// A service for `handle`, whose replica runs `machine`.
    pub fn new(machine: M, handle: Handle<M>, identity: Identity, surroundings: Env) -> Self {
        Self::of(
            Pipeline::new(
                MachineServices::default(),
                erase(machine),
                handle.erased(),
                identity,
                surroundings,
            ),
            None,
        )
    }

    /// Lets `observer` measure how long requests take.
    pub fn observed_by(mut self, observer: Arc<dyn Observer>) -> Self {
        Arc::make_mut(&mut self.pipeline).observer = observer;
        self
    }
}

impl<M> ClientService<M> {
    pub(crate) fn of(pipeline: NodePipeline, controls: Option<Arc<dyn Controls>>) -> Self {
        Self {
            pipeline: Arc::new(pipeline),
            copies: Arc::new(Semaphore::new(COPIES_MAX)),
            controls,
            machine: PhantomData,
        }
    }
}

#[tonic::async_trait]
impl<M: 'static> Kv for ClientService<M> {
    type SessionStream = BoxStream<'static, Result<pb::Frame, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<pb::Frame>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        self.pipeline.session(request).await
    }

    async fn call(&self, request: Request<pb::Frame>) -> Result<Response<pb::Frame>, Status> {
        self.pipeline.call(request).await
    }
}

/// The maximum number of concurrent backup streams per node. Each holds a store snapshot, which prevents the store from
/// reclaiming the space of overwritten data.
pub(crate) const COPIES_MAX: usize = 2;
