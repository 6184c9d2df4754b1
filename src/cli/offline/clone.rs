//! `data clone`: arguments and output.

use std::path::PathBuf;

use eraft_node::service::cloning::{CloneError, Cloned, rename_cluster};
use serde_json::json;

use crate::cli::common::failure::{Code, Failure, from_directory};
use crate::cli::common::output::Output;
use crate::cli::offline::recover::failure;
use eraft_ops::recovery;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CloneArgs {
    /// The copied data directories on this machine: DIR/n1, DIR/ctrler/n1 or DIR/g100/n1.
    #[arg(value_name = "DIRECTORY", required = true)]
    directories: Vec<PathBuf>,
    /// The name of the clone. Use the same one on all of its machines, and one that no other cluster has had.
    #[arg(long, value_name = "NAME")]
    new_cluster_id: String,
}

impl CloneArgs {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let name = &self.new_cluster_id;
        // A running node or a mistyped path stops the command before it has changed any directory.
        let open = |directory: &PathBuf| {
            recovery::open(directory).map_err(|error| failure("data clone", directory, error))
        };
        let volumes = self.directories.iter().map(open).collect::<Result<Vec<_>, _>>()?;
        for (directory, volume) in self.directories.iter().zip(&volumes) {
            let path = directory.display().to_string();
            let Cloned { id, cluster, .. } =
                rename_cluster(volume, name).await.map_err(|error| match error {
                    CloneError::Node(error) => from_directory(&error, directory),
                    error => Failure::new(Code::Refused, format!("data clone: {path}: {error}")),
                })?;
            if output.is_json() {
                let cluster_uid = cluster.id_text();
                output.json(&json!({ "directory": path, "node": id.0, "cluster_id": name, "cluster_uid": cluster_uid }))?;
            } else {
                output.line(&format!(
                    "OK: {path} is {id} of cluster {name:?}; start it with that name as --cluster-id, and with the clone's addresses"
                ))?;
            }
        }
        Ok(())
    }
}
