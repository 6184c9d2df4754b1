//! Servers that stand in for a node, for the responses that a healthy node of this version does not give.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use eraft_env::Env;
use eraft_env::frames::{Joiner, Splitter};
use eraft_proto::admin;
use eraft_proto::backup::backup_client::BackupClient;
use eraft_proto::backup::backup_server::{Backup, BackupServer};
use eraft_proto::backup::piece::Content;
use eraft_proto::backup::{Frame, Piece, ReadRequest};
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use prost::Message as _;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use super::sandbox::Sandbox;
use crate::drills::rig::{Behavior, Peer};
use crate::drills::sleep_ms;

type Reply<T> = Result<Response<T>, Status>;

/// A scripted peer on a machine of its own, with a fixed response to each call.
pub(super) struct Stub {
    /// If this is `None`, status requests are treated like other calls.
    pub status: Option<admin::Status>,
    pub behavior: Behavior,
}

impl Stub {
    /// Starts the server. If it has a status, it lists itself as the only member.
    pub(super) async fn start(mut self, sandbox: &Sandbox) -> SocketAddr {
        let machine = sandbox.machine();
        if let Some(status) = &mut self.status {
            status.members.retain(|member| member.id == status.node_id);
            status.members.iter_mut().for_each(|member| member.address = machine.address.to_string());
        }
        let peer = Peer::default();
        peer.script().status = self.status;
        peer.script().behavior = self.behavior;
        machine.run(Box::pin(peer.serve(machine.address)));
        sleep_ms(5).await;
        machine.address
    }
}

/// A defect of one backup stream.
#[derive(Clone, Copy)]
pub(super) enum Defect {
    Request(fn(&mut ReadRequest)),
    Pieces(fn(&mut Vec<Content>)),
}

/// Forwards backup streams from a node, and applies one defect to each until none is left.
#[derive(Clone)]
pub(super) struct Proxy {
    pub address: SocketAddr,
    pub defects: Arc<Mutex<VecDeque<Defect>>>,
    node: SocketAddr,
    env: Env,
}

impl Proxy {
    pub(super) async fn start(sandbox: &Sandbox, node: SocketAddr) -> Self {
        let machine = sandbox.machine();
        let proxy = Self { address: machine.address, defects: Arc::default(), node, env: sandbox.env() };
        let service = BackupServer::new(proxy.clone());
        machine.run(Box::pin(async move {
            let _ = Server::builder().add_service(service).serve(machine.address).await;
        }));
        sleep_ms(5).await;
        proxy
    }

    pub(super) fn add(&self, defect: Defect) {
        self.defects.lock().push_back(defect);
    }
}

#[tonic::async_trait]
impl Backup for Proxy {
    type ReadStream = BoxStream<'static, Result<Frame, Status>>;

    async fn read(&self, request: Request<ReadRequest>) -> Reply<Self::ReadStream> {
        let (mut request, defect) = (request.into_inner(), self.defects.lock().pop_front());
        if let Some(Defect::Request(change)) = defect {
            change(&mut request);
        }
        let channel = eraft_ops::rpc::dial(self.node, &self.env).await?;
        let mut frames = BackupClient::new(channel).read(request).await?.into_inner();
        let (mut joiner, mut pieces) = (Joiner::default(), Vec::new());
        while let Some(frame) = frames.next().await {
            if let Some(piece) = joiner.join(frame?.payload).map_err(Status::internal)? {
                pieces.extend(
                    Piece::decode(piece).map_err(|error| Status::internal(error.to_string()))?.content,
                );
            }
        }
        if let Some(Defect::Pieces(change)) = defect {
            change(&mut pieces);
        }
        let mut splitter = Splitter::default();
        let frames = pieces.into_iter().flat_map(|piece| splitter.split(&Piece { content: Some(piece) }));
        let frames: Vec<_> = frames.map(|payload| Ok(Frame { payload })).collect();
        Ok(Response::new(futures_util::stream::iter(frames).boxed()))
    }
}
