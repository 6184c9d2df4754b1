//! The holders of leases, and the check that no lease ends early.

use std::time::Duration;

use eraft_client::Bytes;
use eraft_etcd::proto::pb::lease_client::LeaseClient;
use eraft_etcd::proto::pb::request_op::Request;
use eraft_etcd::proto::{KeyValue, pb};
use eraft_testbed::{Error, NodeId, reachable};
use futures_util::future::join_all;
use futures_util::stream;
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::client::{Client, Record};
use super::operations::{key, wrap};
use super::{Violation, host, now};

pub const NEVER_GRANTED: i64 = -1;
pub const TTL: Duration = Duration::from_secs(1);
pub const RENEWAL_INTERVAL: Duration = Duration::from_millis(300);

/// The times at which the client has acted on a lease.
#[derive(Debug, Default)]
pub struct Lease {
    /// When the last acknowledged grant or renewal was sent.
    renewed: Duration,
    /// When the revocation was sent.
    revoked: Option<Duration>,
    /// When the client first saw that the lease had ended.
    ended: Option<Duration>,
}

/// Gets a lease, attaches two keys, and renews it for a while.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Holder {
    /// The number of the shared key. The other key is the lease's own, which no request deletes.
    pub key: u64,
    pub renewals: u32,
    /// Whether all renewals go to one member.
    pub stays: bool,
    /// Whether the holder revokes the lease in the end, or abandons it.
    pub revokes: bool,
}

fn own_key(id: i64) -> Bytes {
    format!("lease{id}").into()
}

impl Record {
    fn lease(&mut self, id: i64) -> &mut Lease {
        self.leases.entry(id).or_default()
    }

    fn saw_end(&mut self, id: i64) {
        self.lease(id).ended.get_or_insert_with(now);
    }

    /// Notes the end of a lease if an event deletes its own key.
    pub fn saw_change(&mut self, change: &KeyValue) {
        if change.version == 0
            && let Some(&id) = self.leases.keys().find(|id| own_key(**id) == change.key)
        {
            self.saw_end(id);
        }
    }
}

impl Holder {
    pub async fn hold(&self, client: &Client, member: NodeId, id: i64) -> Result<(), Error> {
        grant(client, member, id).await?;
        let put = |key| wrap(Request::RequestPut(pb::PutRequest { key, lease: id, ..Default::default() }));
        let txn =
            pb::TxnRequest { success: vec![put(own_key(id)), put(key(self.key))], ..Default::default() };
        if let Ok(Err(_)) = client.send(member, Request::RequestTxn(txn)).await {
            client.record.borrow_mut().saw_end(id);
        }
        // A renewal does not wait for the previous one, so some reach a member that has just been paused or deposed.
        let renewals = (1..=self.renewals).zip(client.members_from(member)).map(async |(turn, next)| {
            tokio::time::sleep(turn * RENEWAL_INTERVAL).await;
            renew(client, if self.stays { member } else { next }, id).await
        });
        join_all(renewals).await;
        if self.revokes {
            client.record.borrow_mut().lease(id).revoked = Some(now());
            let revoke =
                async |channel| LeaseClient::new(channel).lease_revoke(pb::LeaseRevokeRequest { id }).await;
            client.call(member, revoke).await.map(drop)?;
        }
        Ok(())
    }
}

pub async fn grant(client: &Client, member: NodeId, id: i64) -> Result<(), Error> {
    let sent = now();
    let request = pb::LeaseGrantRequest { ttl: TTL.as_secs() as i64, id };
    let grant = async |channel| LeaseClient::new(channel).lease_grant(request).await;
    client.call(member, grant).await?.map_err(|refusal| format!("{refusal:?}"))?;
    client.record.borrow_mut().lease(id).renewed = sent;
    Ok(())
}

/// Returns whether the member has answered.
pub async fn renew(client: &Client, member: NodeId, id: i64) -> bool {
    let keep_alive = async |channel| {
        let requests = stream::iter([pb::LeaseKeepAliveRequest { id }]);
        let mut responses = LeaseClient::new(channel).lease_keep_alive(requests).await?.into_inner();
        responses.message().await?.ok_or_else(|| Status::unavailable("the stream has ended"))
    };
    let sent = now();
    let Ok(Ok(response)) = client.call(member, keep_alive).await else { return false };
    let mut record = client.record.borrow_mut();
    if response.ttl > 0 {
        let lease = record.lease(id);
        lease.renewed = lease.renewed.max(sent);
    } else {
        record.saw_end(id);
    }
    true
}

pub fn check(record: &Record) -> Result<(), Violation> {
    for (id, &Lease { renewed, revoked, ended }) in
        record.leases.iter().filter(|(id, _)| **id != NEVER_GRANTED)
    {
        let Some(ended) = ended.filter(|ended| revoked.is_none_or(|revoked| *ended < revoked)) else {
            continue;
        };
        reachable!("an etcd lease expires");
        if ended + host::clock_gain(renewed, ended) < renewed + TTL {
            let message = format!(
                "lease {id} has ended by {ended:?}, but a renewal that was sent at {renewed:?} was acknowledged"
            );
            return Err(("lease", message));
        }
    }
    Ok(())
}
