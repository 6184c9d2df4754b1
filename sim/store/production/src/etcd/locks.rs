//! The callers of Lock and Election, which all share one queue.

use std::time::Duration;

use eraft_client::Bytes;
use eraft_etcd::proto::pb::{self, request_op::Request};
use eraft_etcd::proto::v3electionpb::{CampaignRequest, election_client::ElectionClient};
use eraft_etcd::proto::v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient};
use eraft_testbed::{Error, NodeId, sometimes};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::client::{Client, Record};
use super::{Violation, leases};

const NAME: &str = "lock";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Contender {
    pub campaigns: bool,
    /// The contender holds the lock at least until its last renewal.
    pub renewals: u32,
    /// The time after which it cancels its call.
    pub patience_ms: u64,
    /// Otherwise it lets its lease expire.
    pub unlocks: bool,
}

impl Contender {
    pub async fn contend(&self, client: &Client, member: NodeId, lease: i64) -> Result<(), Error> {
        leases::grant(client, member, lease).await?;
        let key = Bytes::from(format!("{NAME}/{lease:x}"));
        // The member may put the key once, and delete it once.
        client.note(
            member,
            Request::RequestPut(pb::PutRequest { key: key.clone(), lease, ..Default::default() }),
        );
        client.note(
            member,
            Request::RequestDeleteRange(pb::DeleteRangeRequest { key: key.clone(), ..Default::default() }),
        );
        let acquire = async |channel| {
            let name = NAME.into();
            Ok(match self.campaigns {
                true => {
                    ElectionClient::new(channel)
                        .campaign(CampaignRequest { name, lease, value: Bytes::new() })
                        .await?
                        .get_ref()
                        .header
                }
                false => LockClient::new(channel).lock(LockRequest { name, lease }).await?.get_ref().header,
            })
        };
        let renew = async {
            for _ in 0..self.renewals {
                sleep(leases::RENEWAL_INTERVAL).await;
                leases::renew(client, member, lease).await;
            }
        };
        let acquiring = timeout(Duration::from_millis(self.patience_ms), client.call(member, acquire));
        let (Ok(Ok(Ok(header))), ()) = futures_util::future::join(acquiring, renew).await else {
            return Ok(());
        };
        let revision = client.record.borrow_mut().saw(header);
        client.record.borrow_mut().locks.push((key.clone(), revision));
        if self.unlocks {
            client
                .call(member, async |channel| LockClient::new(channel).unlock(UnlockRequest { key }).await)
                .await
                .map(drop)?;
        }
        Ok(())
    }
}

pub fn check(record: &Record) -> Result<(), Violation> {
    for (key, revision) in &record.locks {
        let queue = record.history.state(*revision).values().filter(|kv| kv.key.starts_with(NAME.as_bytes()));
        match queue.min_by_key(|kv| kv.create_revision) {
            Some(oldest) if oldest.key == *key => {
                sometimes!(oldest.create_revision < *revision, "an etcd lock is handed over")
            }
            oldest => {
                return Err((
                    "lock",
                    format!("{key:?} gets the lock at revision {revision}, but the oldest key is {oldest:?}"),
                ));
            }
        }
    }
    Ok(())
}
