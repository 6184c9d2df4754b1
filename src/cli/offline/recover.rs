//! `data recover` and `data unfence`: arguments and output. [`eraft_ops::recovery`] does the work.

use std::path::{Path, PathBuf};

use serde_json::json;

use crate::cli::common::client::surroundings;
use crate::cli::common::failure::{Code, Failure, from_directory};
use crate::cli::common::operations::reporter;
use crate::cli::common::output::Output;
use crate::cli::common::tls::TlsArgs;
use eraft_env::Env;
use eraft_ops::recovery::{
    self, EPOCH_MAX, RecoverOptions, Recovered, RecoveryError, Survivor, UnfenceOptions,
};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Recover {
    /// The data directory of the stopped node: DIR/n1, DIR/ctrler/n1 or DIR/g100/n1.
    #[arg(value_name = "DIRECTORY")]
    directory: PathBuf,
    /// The cluster name of the recovered group. It must be new. For controllers and shard groups, use CLUSTER~2.
    #[arg(long, value_name = "NAME", required_unless_present = "dry_run")]
    new_cluster_id: Option<String>,
    /// Print the node's last log entry and the members that still answer, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Recover even if another member still answers or its host name cannot be resolved, or if this node is fenced. The writes
    /// that only that member has are lost. A fenced node supersedes the earlier recovery, whose writes are then no longer served.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    tls: TlsArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Unfence {
    /// The data directory of the stopped node: DIR/n1, DIR/ctrler/n1 or DIR/g100/n1.
    #[arg(value_name = "DIRECTORY")]
    directory: PathBuf,
    /// Set the recovery epoch to N, to supersede a recovered group that this node has not heard of.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=EPOCH_MAX))]
    epoch: Option<u64>,
    /// Set the group ID (16 hexadecimal digits), for a group that was restored from a copy of its data that had no ID yet.
    /// Stop all members first, and give each the same ID.
    #[arg(long, value_name = "ID", value_parser = group_id)]
    group_id: Option<u64>,
}

fn group_id(text: &str) -> Result<u64, String> {
    let id = u64::from_str_radix(text, 16).ok().filter(|id| *id != 0 && text.len() == 16);
    id.ok_or_else(|| {
        "a group ID has 16 hexadecimal digits, like group_uid in the output of `eraft status -o json`"
            .to_owned()
    })
}

impl Recover {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let directory = &self.directory;
        let around = Env { link: self.tls.link()?, ..surroundings()? };
        let failed = |error| failure("data recover", directory, error);
        if self.dry_run {
            return dry_run(output, &recovery::examine(directory, &around).await.map_err(failed)?);
        }
        let cluster_id = self.new_cluster_id.unwrap_or_default();
        let mut options = RecoverOptions::new(&cluster_id);
        options.force = self.force;
        let Recovered { id, address, last, identity, .. } =
            recovery::recover(directory, &options, &around, &reporter()).await.map_err(failed)?;
        let epoch = identity.epoch;
        if output.is_json() {
            return output
                .json(&json!({ "cluster_id": cluster_id, "last": last.index.0, "recovery_epoch": epoch }));
        }
        let (number, address) = (id.0, address.as_deref().unwrap_or("HOST:PORT"));
        let flags = match cluster_id.starts_with(eraft_proto::fencing::ETCD_CLUSTER_PREFIX) {
            true => "its original flags".to_owned(),
            false => format!("--id {number} --cluster {number}={address} --cluster-id {cluster_id}"),
        };
        output.line(&format!(
            "OK: {id} is the only member of cluster {cluster_id:?}, at recovery epoch {epoch} and log {last}; start it with {flags}, \
             then add members with empty directories"
        ))
    }
}

fn dry_run(output: Output, survivor: &Survivor) -> Result<(), Failure> {
    let Survivor { id, cluster_id, identity, fenced_by, last, members, possibly_alive: alive, .. } = survivor;
    if output.is_json() {
        return output.json(&json!({
            "node": id.0, "cluster_id": cluster_id, "last": last.index.0, "last_term": last.term.0,
            "members": members.iter().map(|id| id.0).collect::<Vec<_>>(), "answers": alive,
            "recovery_epoch": identity.epoch, "fenced": fenced_by.is_some(),
        }));
    }
    let members = members.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let alive = if alive.is_empty() { "no other member answers".to_owned() } else { alive.join("; ") };
    let fence = fenced_by.map(|by| format!(", fenced by {by}")).unwrap_or_default();
    output.line(&format!(
        "{id} of cluster {cluster_id:?} (group {identity}{fence}): its log ends with {last}; the members are {members}; {alive}"
    ))
}

impl Unfence {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let mut options = UnfenceOptions::default();
        options.epoch = self.epoch;
        options.group_id = self.group_id;
        let identity = recovery::unfence(&self.directory, &options, &reporter()).await;
        let identity = identity.map_err(|error| failure("data unfence", &self.directory, error))?;
        if output.is_json() {
            return output
                .json(&json!({ "group_uid": identity.id_text(), "recovery_epoch": identity.epoch }));
        }
        output.line(&format!("OK: the node belongs to group {identity}; start it with its original flags"))
    }
}

/// Converts an error of `command` in `directory` to its message and exit code.
pub(crate) fn failure(command: &str, directory: &Path, error: RecoveryError) -> Failure {
    match error {
        RecoveryError::InvalidInput(error) => error.into(),
        RecoveryError::Node(error) => from_directory(&error, directory),
        RecoveryError::Fenced(_) | RecoveryError::MembersAlive(_) => {
            Failure::new(Code::Refused, format!("{command}: refused: {error}. --force skips this check"))
        }
        error => Failure::new(Code::Refused, format!("{command}: {}: {error}", directory.display())),
    }
}
