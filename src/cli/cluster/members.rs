//! `member list`, `add`, `promote`, `remove` and `replace`: arguments and output. [`eraft_ops::members`] does the work.

use serde_json::json;

use crate::cli::cluster::group::GroupArgs;
use crate::cli::common::failure::Failure;
use crate::cli::common::operations::reporter;
use crate::cli::common::output::Output;
use crate::cli::common::target::Fallback;
use crate::cli::common::values::Cluster;
use eraft_base::types::NodeId;
use eraft_ops::members::{self, ChangeOptions, Changed, ControllerUpdate, names};
use eraft_ops::status::behind;
use eraft_proto::admin::MemberStatus;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct List {
    #[command(flatten)]
    group: GroupArgs,
}

/// The flags of every command that changes the members.
#[derive(Clone, Debug, clap::Args)]
struct ChangeArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// For a shard group: the controllers to notify of the new member addresses [default: the controllers that the
    /// group uses].
    #[arg(long, value_name = "X,Y,Z")]
    ctrlers: Option<Cluster>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Add {
    /// Advertised address of the new node.
    #[arg(value_name = "HOST:PORT")]
    address: Cluster,
    /// Add the node as a non-voting learner, and do not wait for it to catch up.
    #[arg(long)]
    learner: bool,
    #[command(flatten)]
    at: ChangeArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Promote {
    /// IDs of the learners to promote.
    #[arg(value_name = "N", required = true, value_parser = clap::value_parser!(u64).range(1..))]
    ids: Vec<u64>,
    /// Promote without waiting for catch-up, even if the group would lose its quorum.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    at: ChangeArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Remove {
    /// IDs of the members to remove.
    #[arg(value_name = "N", required = true, value_parser = clap::value_parser!(u64).range(1..))]
    ids: Vec<u64>,
    /// Proceed even if the reachable members cannot form a quorum.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    at: ChangeArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Replace {
    /// ID of the member to replace.
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// Advertised address of the new node. Omit it to readmit the same member with an empty data directory.
    #[arg(value_name = "HOST:PORT")]
    address: Option<Cluster>,
    /// Proceed even if the reachable members cannot form a quorum.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    at: ChangeArgs,
}

impl ChangeArgs {
    fn options(&self, force: bool) -> ChangeOptions {
        let mut options = ChangeOptions::default();
        options.force = force;
        options.ctrlers.clone_from(&self.ctrlers);
        options
    }
}

/// Prints the result of a membership change. `what` describes the change.
fn report(output: Output, changed: &Changed, what: &str) -> Result<(), Failure> {
    let voters: Vec<u64> = changed.voters.iter().map(|id| id.0).collect();
    let (mut json, mut line) =
        (json!({ "voters": voters }), format!("OK: {what}; the voters are {}", names(&voters)));
    match &changed.controllers {
        ControllerUpdate::Updated(num) => {
            json["config"] = json!(num);
            line += &format!("; the controllers were updated (config {num})");
        }
        ControllerUpdate::Failed { command } => json["update"] = json!(command),
        _ => {}
    }
    if output.is_json() { output.json(&json) } else { output.line(&line) }
}

fn node_ids(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

impl List {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let status = members::leader_status(&self.group.connect(Fallback::Silent).await?).await?;
        if output.is_json() {
            let member = |member: &MemberStatus| {
                json!({
                    "id": member.id, "address": member.address, "role": member.role, "answers": member.answers,
                    "behind": behind(member, &status), "leader": member.id == status.node_id,
                })
            };
            return output.json(&json!({ "members": status.members.iter().map(member).collect::<Vec<_>>() }));
        }
        let row = |member: &MemberStatus| {
            let role = if member.id == status.node_id { "leader" } else { &member.role };
            let answers = if member.answers { "yes" } else { "no" };
            let address = if member.address.is_empty() { "-" } else { &member.address };
            let id = NodeId(member.id).to_string();
            vec![
                id,
                address.to_owned(),
                role.to_owned(),
                answers.to_owned(),
                behind(member, &status).to_string(),
            ]
        };
        output.rows(&["ID", "ADDRESS", "ROLE", "ANSWERS", "BEHIND"], status.members.iter().map(row).collect())
    }
}

impl Add {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let (connection, address) = (self.at.group.connect(Fallback::Never).await?, self.address.to_string());
        let (options, reporter) = (self.at.options(false), reporter());
        let ((id, changed), role) = match self.learner {
            true => (members::add_learner(&connection, &address, &options, &reporter).await?, "learner"),
            false => (members::add(&connection, &address, &options, &reporter).await?, "voter"),
        };
        report(output, &changed, &format!("{id} is a {role}"))
    }
}

impl Promote {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let (connection, options) =
            (self.at.group.connect(Fallback::Never).await?, self.at.options(self.force));
        let changed = members::promote(&connection, &node_ids(&self.ids), &options, &reporter()).await?;
        let voting = if self.ids.len() == 1 { "is a voter" } else { "are voters" };
        report(output, &changed, &format!("{} {voting}", names(&self.ids)))
    }
}

impl Remove {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let (connection, options) =
            (self.at.group.connect(Fallback::Never).await?, self.at.options(self.force));
        let changed = members::remove(&connection, &node_ids(&self.ids), &options, &reporter()).await?;
        let was = if self.ids.len() == 1 { "was" } else { "were" };
        report(output, &changed, &format!("{} {was} removed", names(&self.ids)))
    }
}

impl Replace {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let (connection, options) =
            (self.at.group.connect(Fallback::Never).await?, self.at.options(self.force));
        let (old, address) = (NodeId(self.id), self.address.map(|address| address.to_string()));
        let (new, changed) =
            members::replace(&connection, old, address.as_deref(), &options, &reporter()).await?;
        let what =
            if new == old { format!("{old} has caught up") } else { format!("{new} has replaced {old}") };
        report(output, &changed, &what)
    }
}
