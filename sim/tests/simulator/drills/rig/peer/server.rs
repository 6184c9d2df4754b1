//! The gRPC server of a scripted peer.

use std::net::SocketAddr;

use eraft_proto::admin::admin_server::{Admin, AdminServer};
use eraft_proto::backup::backup_server::{Backup, BackupServer};
use eraft_proto::raft::batch::Content;
use eraft_proto::raft::founding_server::{Founding, FoundingServer};
use eraft_proto::raft::raft_server::{Raft, RaftServer};
use eraft_proto::{admin, backup, raft as pb};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use tonic::{Code, Request, Response, Status, Streaming};

use super::{Behavior, Peer, rpc};

type Answers = BoxStream<'static, Result<pb::Frame, Status>>;
type Incoming = Request<Streaming<pb::Frame>>;
type Reply<T> = Result<Response<T>, Status>;

impl Peer {
    /// Listens on `address`, which must belong to the machine that runs this future.
    pub async fn serve(self, address: SocketAddr) {
        let router = tonic::transport::Server::builder()
            .add_service(RaftServer::new(self.clone()))
            .add_service(FoundingServer::new(self.clone()))
            .add_service(AdminServer::new(self.clone()))
            .add_service(BackupServer::new(self));
        let _ = router.serve(address).await;
    }

    /// Handles a stream of Raft messages, and returns the error that closes it.
    async fn read_messages(self, mut frames: Streaming<pb::Frame>) -> Status {
        while let Some(Ok(frame)) = frames.next().await {
            let content = rpc::decode::<pb::Batch>(frame.payload).and_then(|batch| batch.content);
            if let Some(Content::Hello(hello)) = &content {
                self.script().hellos.push(hello.clone());
            }
            if let Some(rejection) = self.script().rejection.clone() {
                return Status::failed_precondition(rejection);
            }
            if let Some(Content::Messages(batch)) = content {
                self.receive(batch);
            }
        }
        Status::unavailable("the stream ended")
    }

    /// Responds to a call of the operator's tools.
    async fn respond<T: Default>(&self) -> Reply<T> {
        let behavior = self.script().behavior.clone();
        match behavior {
            Behavior::Fail(code) => Err(Status::new(code, "")),
            Behavior::Hang => std::future::pending().await,
            Behavior::Respond(_) => Ok(Response::new(T::default())),
        }
    }
}

async fn next<T: prost::Message + Default>(frames: &mut Streaming<pb::Frame>) -> Option<T> {
    rpc::decode(frames.next().await?.ok()?.payload)
}

#[tonic::async_trait]
impl Raft for Peer {
    type MessagesStream = Answers;

    async fn messages(&self, request: Incoming) -> Reply<Answers> {
        let closed = self.clone().read_messages(request.into_inner());
        Ok(Response::new(stream::once(closed).map(Err).boxed()))
    }

    type SnapshotStream = Answers;

    /// Records the hello, and never answers.
    async fn snapshot(&self, request: Incoming) -> Reply<Answers> {
        let mut frames = request.into_inner();
        let first = next::<pb::SnapshotFrame>(&mut frames).await.and_then(|frame| frame.content);
        if let Some(pb::snapshot_frame::Content::Hello(hello)) = first {
            self.script().snapshot_hellos.push(hello);
        }
        Ok(Response::new(frames.filter(|_| std::future::ready(false)).boxed()))
    }
}

#[tonic::async_trait]
impl Founding for Peer {
    type MeetStream = Answers;

    async fn meet(&self, request: Incoming) -> Reply<Answers> {
        let mut frames = request.into_inner();
        let _hello = next::<pb::Batch>(&mut frames).await;
        let second = next::<pb::Batch>(&mut frames).await.and_then(|batch| batch.content);
        let Some(Content::Newcomer(request)) = second else {
            return Err(Status::unimplemented("a scripted peer answers only discovery requests"));
        };
        let mut script = self.script();
        script.discovery_requests += 1;
        let answer = script.discovery.as_ref().map_or(Err(Code::Unavailable), |answer| answer(&request));
        let answer = match answer {
            Ok(content) => Ok(pb::Frame { payload: rpc::batch(content) }),
            // A real node sends this error in the stream, and gRPC itself sends the others.
            Err(Code::FailedPrecondition) => Err(Status::failed_precondition("scripted error")),
            Err(code) => return Err(Status::new(code, "scripted error")),
        };
        Ok(Response::new(stream::iter([answer]).boxed()))
    }

    async fn begin_without(&self, _: Request<pb::LeaveOut>) -> Reply<pb::LeftOut> {
        self.respond().await
    }
}

#[tonic::async_trait]
impl Admin for Peer {
    async fn get_status(&self, _: Request<admin::StatusRequest>) -> Reply<admin::Status> {
        let gate = self.script().status_gate.clone();
        if let Some(gate) = gate {
            gate.notified().await;
        }
        let status = self.script().status.clone();
        match status {
            Some(status) => Ok(Response::new(status)),
            None => self.respond().await,
        }
    }

    async fn transfer_leadership(&self, _: Request<admin::TransferRequest>) -> Reply<admin::TransferReply> {
        let behavior = self.script().behavior.clone();
        match behavior {
            Behavior::Respond(outcome) => {
                Ok(Response::new(admin::TransferReply { outcome, ..Default::default() }))
            }
            _ => self.respond().await,
        }
    }

    async fn compare(&self, _: Request<admin::CompareRequest>) -> Reply<admin::CompareReply> {
        self.respond().await
    }

    async fn drain(&self, _: Request<admin::DrainRequest>) -> Reply<admin::DrainReply> {
        self.respond().await
    }

    async fn confirm(&self, _: Request<admin::ConfirmRequest>) -> Reply<admin::ConfirmReply> {
        self.respond().await
    }

    async fn change_members(&self, _: Request<admin::ChangeRequest>) -> Reply<admin::ChangeReply> {
        self.respond().await
    }

    async fn log_level(&self, _: Request<admin::LogLevelRequest>) -> Reply<admin::LogLevelReply> {
        self.respond().await
    }

    async fn settings(&self, _: Request<admin::SettingsRequest>) -> Reply<admin::SettingsReply> {
        self.respond().await
    }

    async fn profile(&self, _: Request<admin::ProfileRequest>) -> Reply<admin::ProfileReply> {
        self.respond().await
    }
}

#[tonic::async_trait]
impl Backup for Peer {
    type ReadStream = BoxStream<'static, Result<backup::Frame, Status>>;

    async fn read(&self, _: Request<backup::ReadRequest>) -> Reply<Self::ReadStream> {
        self.respond::<()>().await?;
        Ok(Response::new(stream::empty().boxed()))
    }
}
