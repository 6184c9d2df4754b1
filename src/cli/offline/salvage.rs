//! `data salvage`: arguments and output. [`eraft_node::replica::salvage`] does the work.

use std::path::PathBuf;

use serde_json::json;

use crate::cli::common::failure::{Code, Failure, from_directory};
use crate::cli::common::output::Output;
use crate::cli::keys::single::{Text, print};
use crate::cli::offline::recover::failure;
use eraft_node::replica::salvage::{SalvageError, salvage};
use eraft_node::service::node::read_identity;
use eraft_ops::recovery;
use eraft_proto::fencing::ETCD_CLUSTER_PREFIX;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Salvage {
    /// The data directory of the stopped node: DIR/n1, DIR/ctrler/n1 or DIR/g100/n1.
    #[arg(value_name = "DIRECTORY")]
    directory: PathBuf,
    /// Salvage a node whose group has other members. Use this only if none of them has an intact state.
    #[arg(long)]
    force: bool,
}

impl Salvage {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let directory = &self.directory;
        let failed = |code, reason: String| {
            Failure::new(code, format!("data salvage: {}: {reason}", directory.display()))
        };
        let volume = recovery::open(directory).map_err(|error| failure("data salvage", directory, error))?;
        let identity = read_identity(&volume).await.map_err(|error| from_directory(&error, directory))?;
        if identity.cluster_id.starts_with(ETCD_CLUSTER_PREFIX) {
            let reason = "this is a member of eraft-etcd; run `eraft-etcd salvage --data-dir DIR` on the parent directory";
            return Err(failed(Code::Refused, reason.to_owned()));
        }
        let salvaged = salvage(&volume, self.force, |_| Ok(Vec::new())).await.map_err(|error| {
            let code =
                if matches!(error, SalvageError::HasPeers(_)) { Code::Refused } else { Code::Unhealthy };
            failed(code, error.to_string())
        })?;
        let json = json!({
            "deleted": salvaged.deleted.iter().map(|key| Text(key)).collect::<Vec<_>>(),
            "records": salvaged.records, "intact": salvaged.is_intact,
        });
        print(output, &json, &salvaged.to_string())
    }
}
