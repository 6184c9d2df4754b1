//! Keeps a long-running command connected to the controllers while their members are replaced.

use crate::cli::common::client::Ctrlers;
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::target::Target;
use eraft_base::types::NodeId;
use eraft_client::internal::*;
use eraft_ops::{Cluster, Connection};

/// The controllers of a command that works in rounds.
pub(super) struct Followed {
    current: Ctrlers,
    initial: Cluster,
    /// The members that the leader has last reported.
    members: Vec<String>,
}

impl Followed {
    pub(super) fn new(ctrlers: Ctrlers) -> Self {
        Self { initial: ctrlers.addresses.clone(), current: ctrlers, members: Vec::new() }
    }

    /// Runs `work` with a new connection, which reads the certificate files again, and follows the members meanwhile.
    pub(super) async fn round<T>(&mut self, work: impl AsyncFnOnce(&Connection) -> T) -> Result<T, Failure> {
        let connection = self.current.reach.connect(&Target::Ctrlers(self.current.addresses.clone()))?;
        let client = self.current.client()?;
        let result = tokio::select! {
            biased;
            () = client.follow() => return Err(Failure::new(Code::Internal, "following the controllers has ended")),
            result = work(&connection) => result,
        };
        let heard = client.followed_members();
        let mut next = Vec::new();
        if heard.addresses.is_empty() {
            // No leader has answered, so the next round tries every address that is known.
            let lists = [&self.current.addresses, &self.initial].into_iter().flat_map(Cluster::nodes);
            for address in
                self.members.iter().cloned().chain(lists.map(|(_, at)| eraft_env::names::written(at)))
            {
                next.extend((!next.contains(&address)).then_some(address));
            }
        } else {
            // The given addresses are kept while they lead to the leader, because the advertised ones may be unreachable.
            self.members = heard.addresses;
            next.extend(self.members.iter().filter(|_| heard.has_moved).cloned());
        }
        if !next.is_empty()
            && let Ok(addresses) = Cluster::numbered((1..).map(NodeId).zip(next).collect())
        {
            self.current.addresses = addresses;
        }
        Ok(result)
    }
}
