//! The client, which performs the operations and records what it sees.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use eraft_env::caller::Role;
use eraft_env::link::Link;
use eraft_etcd::proto::pb;
use eraft_etcd::proto::pb::kv_client::KvClient;
use eraft_etcd::proto::pb::maintenance_client::MaintenanceClient;
use eraft_etcd::proto::pb::request_op::Request;
use eraft_etcd::proto::pb::response_op::Response;
use eraft_testbed::{Call, Error, NodeId, reachable};
use futures_util::future::join_all;
use tokio::sync::OnceCell;
use tonic::Status;
use tonic::transport::Channel;

use super::leases::{self, Lease};
use super::model::{self, History};
use super::operations::{Compaction, Operation, Operations, Revisions, read_everything};
use super::watches::{self, Stream, Watcher};
use super::{CLIENT_PORT, TLS, audit, host, operator};
use crate::{callers, security};

const REQUEST_MAX: Duration = Duration::from_secs(2);
/// A member that shuts down at the end of the faults first waits this long for its connections to close.
const RESTART_MAX: Duration = Duration::from_secs(2);
/// A repair may begin at the end of the faults, and an empty disk is admitted only after 2 s of silence.
const REPAIR_MAX: Duration = Duration::from_secs(10);

/// The errors after which a request has certainly had no effect. etcd's clients recognize them by their text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    Compacted,
    FutureRevision,
    LeaseNotFound,
}

impl Refusal {
    fn of(status: &Status) -> Option<Self> {
        match status.message() {
            "etcdserver: mvcc: required revision has been compacted" => Some(Self::Compacted),
            "etcdserver: mvcc: required revision is a future revision" => Some(Self::FutureRevision),
            "etcdserver: requested lease not found" => Some(Self::LeaseNotFound),
            _ => None,
        }
    }
}

/// A Put, DeleteRange, Range or Txn that has been sent.
#[derive(Debug)]
pub struct Sent {
    pub member: NodeId,
    pub request: Request,
    /// The highest revision that any member had shown, and the highest acknowledged compaction, when the request was sent.
    pub known: (i64, i64),
    /// `None` if the outcome is unknown.
    pub outcome: Option<Result<Response, Refusal>>,
    /// The highest compaction that had been sent when the outcome arrived.
    pub floor_max: i64,
}

#[derive(Default)]
pub struct Record {
    /// The revisions that the witness has seen.
    pub history: History,
    pub requests: Vec<Sent>,
    pub streams: Vec<Stream>,
    pub leases: BTreeMap<i64, Lease>,
    /// The keys that have got the lock, each with the revision of its reply.
    pub locks: Vec<(eraft_client::Bytes, i64)>,
    /// The highest revision that any member has shown.
    pub latest: i64,
    /// The highest compaction that has been acknowledged, and the highest that has been sent.
    pub floor: i64,
    pub floor_max: i64,
}

impl Record {
    pub fn saw(&mut self, header: Option<pb::ResponseHeader>) -> i64 {
        let revision = header.unwrap_or_default().revision;
        self.latest = self.latest.max(revision);
        revision
    }
}

pub struct Client {
    pub members: Vec<NodeId>,
    pub has_tls: bool,
    pub record: RefCell<Record>,
    /// The number of operations in progress.
    pub busy: Cell<usize>,
    link: Link,
    channels: RefCell<BTreeMap<NodeId, Rc<OnceCell<Channel>>>>,
}

pub async fn run(host: eraft_testbed::Client<Operations>) -> Result<(), Error> {
    let has_tls = host.setting(TLS.0, TLS.1);
    let (members, link) = (host.members().to_vec(), security::environment(Role::Client, has_tls)?.link);
    let (record, busy, channels) = Default::default();
    let client = Rc::new(Client { members, has_tls, record, busy, link, channels });
    tokio::task::spawn_local(watches::witness(client.clone()));
    let (reconnected, audited) = (OnceCell::new(), OnceCell::new());
    let send = async move |call: Call<Operations>| {
        let is_final = call.is_final;
        if is_final {
            reconnected.get_or_init(|| client.reconnect()).await;
        }
        client.busy.set(client.busy.get() + 1);
        let result = client.perform(call).await;
        client.busy.set(client.busy.get() - 1);
        if is_final && result.is_ok() {
            audited.get_or_init(async || audit::run(&client).await.unwrap_or_else(host::violate)).await;
        }
        result
    };
    host.run(send).await
}

pub fn header_of(response: &mut Response) -> &mut Option<pb::ResponseHeader> {
    match response {
        Response::ResponseRange(response) => &mut response.header,
        Response::ResponsePut(response) => &mut response.header,
        Response::ResponseDeleteRange(response) => &mut response.header,
        Response::ResponseTxn(response) => &mut response.header,
    }
}

impl Client {
    async fn perform(
        &self,
        Call { id, op, node: member, is_final, .. }: Call<Operations>,
    ) -> Result<(), Error> {
        let revisions = self.revisions();
        match op {
            Operation::Request(op) => {
                let mut request = op.request.ok_or("the operation is empty")?;
                revisions.resolve_in(&mut request);
                self.send(member, request).await.map(drop)
            }
            // The other operations take long, or tolerate errors.
            _ if is_final => self.send(member, read_everything()).await.map(drop),
            Operation::PutAndRead(put) => {
                let range = pb::RangeRequest { key: put.key.clone(), ..Default::default() };
                self.send(member, Request::RequestPut(put)).await.map(drop)?;
                join_all(self.members.iter().map(|it| self.send(*it, Request::RequestRange(range.clone()))))
                    .await;
                Ok(())
            }
            Operation::Compact(compaction) => self.compact(member, compaction).await,
            Operation::Lease(holder) => holder.hold(self, member, id as i64).await,
            Operation::Watch(mut watcher) => {
                revisions.resolve(&mut watcher.request.start_revision);
                watcher.follow(self, member).await;
                Ok(())
            }
            Operation::Lock(contenders) => {
                // Operations have far smaller IDs, so the second lease is unique too.
                let leases = [id as i64, id as i64 + (1 << 32)];
                let callers = contenders.iter().zip(self.members_from(member)).zip(leases);
                join_all(callers.map(|((contender, member), lease)| contender.contend(self, member, lease)))
                    .await
                    .into_iter()
                    .collect()
            }
            Operation::RequireRead => {
                if let Err(error) = self.send(member, read_everything()).await {
                    host::violate(("recovery", format!("n{member} fails a read while it lags: {error}")));
                }
                Ok(())
            }
            Operation::RequireRenewal => {
                if !leases::renew(self, member, leases::NEVER_GRANTED).await {
                    host::violate(("recovery", format!("n{member} does not repeat a lost renewal")));
                }
                Ok(())
            }
            Operation::MoveLeader => {
                // Members are numbered in the order of their names, and only the leader accepts the request.
                let target_id = self.members.iter().filter(|other| **other <= member).count() as u64;
                let ask = async |channel| {
                    MaintenanceClient::new(channel).move_leader(pb::MoveLeaderRequest { target_id }).await
                };
                join_all(self.members.iter().map(|it| self.call(*it, &ask))).await;
                Ok(())
            }
        }
    }

    fn revisions(&self) -> Revisions {
        let record = self.record.borrow();
        Revisions { latest: record.latest, floor: record.floor }
    }

    /// The members in turn, from `first` on.
    pub fn members_from(&self, first: NodeId) -> impl Iterator<Item = NodeId> {
        self.members.iter().copied().cycle().skip_while(move |member| *member != first)
    }

    /// The connection that all calls of `member` share.
    pub async fn channel(&self, member: NodeId) -> Result<Channel, Error> {
        let cell = self.channels.borrow_mut().entry(member).or_default().clone();
        let address = format!("n{member}:{CLIENT_PORT}");
        cell.get_or_try_init(|| callers::channel(&self.link, &address)).await.cloned()
    }

    /// Replaces the connections from the fault phase, which may lead to hosts that have lost power.
    async fn reconnect(&self) {
        let deadline = super::now() + REPAIR_MAX;
        while operator::is_repairing() && super::now() < deadline {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        self.channels.borrow_mut().clear();
        let connect = async |member: &NodeId| {
            while self.channel(*member).await.is_err() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        // The next request reports a member that stays away.
        let _ = tokio::time::timeout(RESTART_MAX, join_all(self.members.iter().map(connect))).await;
    }

    /// Makes a call with a timeout. After the outer error, its outcome is unknown.
    pub async fn call<T>(
        &self,
        member: NodeId,
        call: impl AsyncFnOnce(Channel) -> Result<T, Status>,
    ) -> Result<Result<T, Refusal>, Error> {
        let attempt = async {
            match call(self.channel(member).await?).await {
                Ok(response) => Ok(Ok(response)),
                Err(status) => Refusal::of(&status).map(Err).ok_or_else(|| Error::from(status)),
            }
        };
        let result = tokio::time::timeout(REQUEST_MAX, attempt).await;
        result.inspect_err(|_| _ = self.channels.borrow_mut().remove(&member))?
    }

    /// Records a request whose outcome is unknown, and returns its index.
    pub fn note(&self, member: NodeId, request: Request) -> usize {
        let Revisions { latest, floor } = self.revisions();
        let requests = &mut self.record.borrow_mut().requests;
        requests.push(Sent { member, request, known: (latest, floor), outcome: None, floor_max: 0 });
        requests.len() - 1
    }

    /// Sends a request once, and records it with its outcome.
    pub async fn send(&self, member: NodeId, request: Request) -> Result<Result<(), Refusal>, Error> {
        let index = self.note(member, request.clone());
        let call = async move |channel| {
            let mut kv = KvClient::new(channel);
            Ok(match request {
                Request::RequestRange(range) => Response::ResponseRange(kv.range(range).await?.into_inner()),
                Request::RequestPut(put) => Response::ResponsePut(kv.put(put).await?.into_inner()),
                Request::RequestDeleteRange(delete) => {
                    Response::ResponseDeleteRange(kv.delete_range(delete).await?.into_inner())
                }
                Request::RequestTxn(txn) => Response::ResponseTxn(kv.txn(txn).await?.into_inner()),
            })
        };
        let mut outcome = self.call(member, call).await?;
        let record = &mut *self.record.borrow_mut();
        if let Ok(header) = outcome.as_mut().map(header_of) {
            *header = model::header(record.saw(*header));
        }
        let (result, sent) =
            (outcome.as_ref().map(drop).map_err(|refusal| *refusal), &mut record.requests[index]);
        (sent.outcome, sent.floor_max) = (Some(outcome), record.floor_max);
        Ok(result)
    }

    async fn compact(&self, member: NodeId, compaction: Compaction) -> Result<(), Error> {
        let (revision, floor) = {
            let Record { history, floor, floor_max, .. } = &mut *self.record.borrow_mut();
            let deletes = |revision: &i64| history.changes(*revision).iter().any(|kv| kv.version == 0);
            let deletion = (*floor + 1..=history.last()).rfind(deletes).filter(|_| compaction.at_deletion);
            let revision = deletion.unwrap_or(history.last() - compaction.before).max(1);
            *floor_max = revision.max(*floor_max);
            (revision, *floor)
        };
        let request = pb::CompactionRequest { revision, physical: compaction.physical };
        match self.call(member, async |channel| KvClient::new(channel).compact(request).await).await? {
            Ok(_) if revision > floor => reachable!("etcd compacts its history"),
            Err(Refusal::Compacted) => return Ok(()),
            outcome => {
                let message =
                    format!("Compact({revision}) at n{member} after Compact({floor}) returns {outcome:?}");
                host::violate(("linearizability", message));
            }
        }
        let floor = self.revisions().floor.max(revision);
        self.record.borrow_mut().floor = floor;
        Watcher::of_everything(revision, 200, true).follow(self, member).await;
        Ok(())
    }
}
