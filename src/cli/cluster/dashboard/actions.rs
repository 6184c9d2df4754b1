//! Cluster changes that the dashboard offers when started with `--allow-changes`.

use serde::Deserialize;
use tokio::sync::{mpsc, oneshot};

use super::At;
use crate::cli::cluster::drain::set_drained;
use crate::cli::cluster::placement::make;
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::note;
use crate::cli::common::target::Target;
use crate::cli::common::values::to_hex;
use eraft_base::types::{GroupId, NodeId};
use eraft_client::Client;
use eraft_env::Env;
use eraft_ops::Connection;
use eraft_ops::inspect::cluster_of;
use eraft_ops::members::transfer_leadership;
use eraft_ops::space::warnings_about;
use eraft_ops::status::gather;
use eraft_proto::ctrler::Move;
use eraft_proto::ctrler::change::Change;

/// A change that a page asks for.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Action {
    /// Moves a shard to a group, and pins it there.
    Move { shard: u64, group: u64 },
    /// Has a node lead its group; `group` is `None` for the controllers and for the only group.
    Lead { group: Option<GroupId>, node: u64 },
    /// Takes a node out of service, or back into it at the `end` of that.
    Drain { group: Option<GroupId>, node: u64, end: bool },
}

/// An action, and where the answer goes: what was done, or why not.
type Ask = (Action, oneshot::Sender<Result<String, Failure>>);

/// Takes actions from pages that know the token.
pub(super) struct Changes {
    /// A random text that only pages of this dashboard have.
    pub token: String,
    asks: mpsc::Sender<Ask>,
}

/// Does the actions that [`Changes`] has taken.
pub(super) struct Actor {
    asks: mpsc::Receiver<Ask>,
    at: At,
    around: Env,
}

/// Lets pages change the cluster `at`, once the [`Actor`] runs.
pub(super) fn changes(at: At, around: Env) -> Result<(Changes, Actor), Failure> {
    let mut token = [0; 16];
    getrandom::fill(&mut token).map_err(|error| {
        Failure::new(Code::Internal, format!("cannot get random bytes from the operating system: {error}"))
    })?;
    let (sender, asks) = mpsc::channel(1);
    Ok((Changes { token: to_hex(&token), asks: sender }, Actor { asks, at, around }))
}

impl Changes {
    /// Has the action done, and returns what was done. Any further lines are warnings.
    pub(super) async fn ask(&self, action: Action) -> Result<String, Failure> {
        let (reply, answer) = oneshot::channel();
        let stopping = || Failure::new(Code::Unavailable, "the dashboard is stopping");
        self.asks.send((action, reply)).await.map_err(|_| stopping())?;
        answer.await.unwrap_or_else(|_| Err(stopping()))
    }
}

impl Actor {
    /// Runs the requested actions one at a time.
    pub(super) async fn run(mut self) {
        while let Some((action, reply)) = self.asks.recv().await {
            let _ = reply.send(self.act(action).await); // the page may have gone away
        }
    }

    async fn act(&self, action: Action) -> Result<String, Failure> {
        match action {
            Action::Move { shard, group } => {
                let Target::Ctrlers(ctrlers) = &self.at.target else {
                    return Err(Failure::new(Code::Refused, "a single group has no shards"));
                };
                let client = Client::new(self.at.reach.options(ctrlers.nodes()), self.around.clone(), None);
                let change = Change::Move(Move { shard, group });
                let config = make(&client, &format!("move {shard}"), change, false).await?;
                let connection = self.at.reach.connection(&self.at.target, self.around.clone());
                let warnings = warnings_about(&connection, &client, config).await;
                warnings.iter().for_each(|warning| note(warning));
                let done = format!("shard {shard} is moving to group {group} (config {config})");
                Ok(std::iter::once(done).chain(warnings).collect::<Vec<_>>().join("\n"))
            }
            Action::Drain { group, node, end } => {
                set_drained(&self.connect(group).await?, NodeId(node), end).await
            }
            Action::Lead { group, node } => {
                let moved = transfer_leadership(&self.connect(group).await?, NodeId(node)).await?;
                Ok(format!("{} is {} the leader", NodeId(node), if moved { "now" } else { "already" }))
            }
        }
    }

    /// Returns a connection to the members of `group`.
    async fn connect(&self, group: Option<GroupId>) -> Result<Connection, Failure> {
        let found = gather(&self.at.reach.connection(&self.at.target, self.around.clone())).await;
        let cluster = cluster_of(&found, group).and_then(|cluster| cluster.parse().ok());
        let cluster = cluster.ok_or_else(|| Failure::new(Code::Refused, "there is no such group"))?;
        self.at.reach.connect(&Target::Group(cluster))
    }
}
