//! The driver's part in fencing. The driver is the only task of a running node that writes the identity file.

use std::future::Future;

use super::{Driver, ReplicaError};
use crate::replica::fencing::{file, standby};
use eraft_base::mutants::planted;
use eraft_machine::StateMachine;
use eraft_proto::admin::Status;
use eraft_proto::raft::{GroupIdentity, GroupRecord, Identities};

impl<M: StateMachine> Driver<M> {
    /// Adds `news` to this node's identities, durably.
    pub(super) async fn learn_identities(&mut self, news: Identities) -> Result<(), ReplicaError> {
        let own = self.membership_state.fencing.identities();
        let merged = own.merged(news);
        if merged != own {
            file::write(&*self.volume, GroupRecord { identities: Some(merged), fenced_by: None }).await?;
            self.membership_state.fencing.set(merged);
        }
        Ok(())
    }

    /// Writes the fence to disk, unless it is there from an earlier start.
    pub(super) async fn persist_fence(&mut self, by: GroupIdentity) -> Result<(), ReplicaError> {
        self.leadership.set(None);
        planted!(self.raft.config().mutants, FencingNotDurable => return Ok(()));
        let record = file::read(&*self.volume).await?;
        if record.fenced_by.is_none() {
            file::write(&*self.volume, GroupRecord { fenced_by: Some(by), ..record }).await?;
        }
        Ok(())
    }

    /// Closes the stores and the peer streams, and only reports the fence from here on. Requests in flight end with an
    /// unknown outcome.
    pub(super) async fn stand_by(self, by: GroupIdentity, shutdown: impl Future<Output = ()>) {
        let notice = standby::notice(self.membership_state.fencing.identities().of_group(), by);
        tracing::error!(target: "eraft::node", node = %self.identity.id, "{notice}");
        let role = standby::FENCED.to_owned();
        let last = Status { role, leader: 0, notice, fenced_by: Some(by), ..self.status() };
        // The block drops the rest of the driver.
        let inbox = { self }.inbox;
        standby::stand_by(inbox, last, shutdown).await;
    }
}
