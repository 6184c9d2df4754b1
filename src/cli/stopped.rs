//! `data`: commands for the data directory of a stopped node.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::geteuid;
use serde_json::json;

use super::client::surroundings;
use super::failure::{Code, Failure, from_directory, is_refusal};
use super::output::{Output, note};
use super::status;
use super::stored::Stopped;
use super::tls::TlsArgs;
use crate::env::Surroundings;
use crate::env::names::one_dialable;
use crate::replica::{RECOVERED, Service, cluster_name};
use crate::service::node::{IDENTITY_FILE, NO_NODE, Recovery, recover, stopped_node};
use crate::storage::leveldb::LevelDbVolume;
use crate::types::NodeId;

/// Another member that has not answered within this time counts as gone.
const ANSWER_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, clap::Subcommand)]
pub(super) enum Data {
    /// A majority of a group is gone for good: let one surviving node go on alone, with what it has.
    #[command(after_help = "Examples:
  eraft data recover /var/lib/eraft/n1 --new-cluster-id eraft-2
  eraft serve kv --id 1 --cluster 1=db1:5001 --cluster-id eraft-2 --db /var/lib/eraft
  eraft member add db4:5001              and grow again
  eraft data recover /var/lib/eraft/g100/n1 --new-cluster-id eraft~2

Controllers and groups of shards find each other by the cluster's name. So one of them that is recovered keeps it, with an ending
of its own: eraft~2, eraft~3, …

WHAT WAS ACKNOWLEDGED LAST MAY BE LOST: only the nodes that are gone may have had it. Of several surviving nodes take the one whose
log ends in the latest term, and among those the one with the most entries (`eraft data recover --dry-run` says both). Use the others only
as new members, with empty directories.
Exit codes: 1 another member still answers, 2 there is no such directory, or it belongs to another user, 3 the node runs, 5 the
data is damaged.")]
    Recover(Recover),
    /// Read everything and say whether it is whole; changes nothing.
    #[command(after_help = "Examples:
  eraft data verify /var/lib/eraft/n1

It reads log and state with their checksums, compares the state with its own sum, and the log with the state. Small files are
copied to TMPDIR for that; without it to /tmp or, if that is not writable, next to the data directory.
Exit codes: 2 there is no such directory, 3 the node runs, 5 the data is damaged.")]
    Verify(Stopped),
    /// Print what is there: members, term and vote, the log, and all keys; changes nothing.
    #[command(after_help = "Examples:
  eraft data dump /var/lib/eraft/n1 | grep ^key
  eraft data dump /var/lib/eraft/n1 -o json | jq -r 'select(.what == \"entry\") | .index'

One line each. Keys are shown as they are stored: those of users begin with k/, the rest is the service's own.
Exit codes: as of eraft data verify.")]
    Dump(Stopped),
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Recover {
    /// The data directory of the stopped node: DIR/n1, DIR/ctrler/n1 or DIR/g100/n1.
    #[arg(value_name = "DIRECTORY")]
    directory: PathBuf,
    /// The name of the cluster that comes of it; for controllers and groups of shards CLUSTER~2. Lost members that come back are
    /// kept out of the group by it. Delete their directories first: a majority of them would serve beside it.
    #[arg(long, value_name = "NAME", required_unless_present = "dry_run")]
    new_cluster_id: Option<String>,
    /// Only say what would go on, and which members are missing.
    #[arg(long)]
    dry_run: bool,
    /// Even if another member still answers. Two clusters come of that, which differ from then on.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    tls: TlsArgs,
}

impl Data {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        match self {
            Data::Recover(recover) => recover.run(output).await,
            Data::Verify(stopped) => stopped.verify(output).await,
            Data::Dump(stopped) => stopped.dump(output).await,
        }
    }
}

fn open(directory: &Path) -> Result<LevelDbVolume, Failure> {
    if !directory.is_dir() {
        return Err(Failure::usage(format!("{}: there is no such directory", directory.display())));
    }
    // Opening any other directory would turn it into a data directory.
    if !directory.join(IDENTITY_FILE).exists() {
        return Err(Failure::usage(format!("{}: {NO_NODE}", directory.display())));
    }
    check_owner(directory, geteuid().as_raw())?;
    LevelDbVolume::open(directory).map_err(|error| from_directory(&error.into(), directory))
}

/// Refuses a directory that does not belong to `user`: opening it makes files, which its node could not open.
fn check_owner(directory: &Path, user: u32) -> Result<(), Failure> {
    let metadata = fs::metadata(directory).map_err(|error| Failure::from_io(directory.display(), &error))?;
    if metadata.uid() == user {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{}: it belongs to user {}, and its node cannot open files that another one makes there; work as that user, with the \
         Debian package: runuser -u eraft -- eraft data recover …",
        directory.display(),
        metadata.uid()
    )))
}

/// Refuses a name under which the rest of a cluster with controllers would not find the recovered group any more.
fn check_name(node: &Recovery, cluster_id: &str) -> Result<(), Failure> {
    let cluster = cluster_name(&node.cluster_id);
    if node.service == Service::Kv.to_string() || cluster_name(cluster_id) == cluster {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "--new-cluster-id: the directory is of service \"{}\", and the rest of its cluster looks for it in {cluster:?}: take \
         {cluster}{RECOVERED}2, or a higher number if the group was recovered before",
        node.service
    )))
}

impl Recover {
    async fn run(self, output: Output) -> Result<(), Failure> {
        let directory = &self.directory;
        let around = Surroundings { link: self.tls.link()?, ..surroundings()? };
        let volume = open(directory)?;
        let node = stopped_node(&volume).await.map_err(|error| from_directory(&error, directory))?;
        let others: Vec<(NodeId, String)> = node
            .members
            .records
            .iter()
            .filter(|(id, _)| **id != node.id)
            .map(|(id, record)| (*id, record.address.clone()))
            .collect();
        let answers = others.iter().map(|(id, address)| {
            let (around, new, old) = (&around, self.new_cluster_id.as_ref(), &node.cluster_id);
            async move {
                match status::answer(one_dialable(address)?, ANSWER_MAX, around).await {
                    Ok(status) if status.node_id != id.0 || status.role == "waiting" => None,
                    Ok(status) if status.cluster_id == *old => Some(format!("{id} at {address}")),
                    Ok(status) if Some(&status.cluster_id) == new => Some(format!(
                        "{id} at {address}, which goes on as cluster {:?} already,",
                        status.cluster_id
                    )),
                    Ok(_) => None,
                    // Without the right certificate the node does not tell its identity, and it may well be the member.
                    Err(status) if is_refusal(&status) => {
                        Some(format!("{id} at {address} (it says: {})", status.message()))
                    }
                    Err(_) => None,
                }
            }
        });
        let there: Vec<String> = join_all(answers).await.into_iter().flatten().collect();
        if self.dry_run {
            return self.tell(output, &node, &there);
        }
        if !there.is_empty() && !self.force {
            return Err(Failure::new(
                Code::Refused,
                format!(
                    "data recover: refused: {} still answers; with a majority the group needs no recovery, and without one these nodes \
                     may know more than this one: stop them first. If one of them was recovered, let this node join it with \
                     an empty directory: two clusters would come of it",
                    there.join(", ")
                ),
            ));
        }
        let cluster_id = self.new_cluster_id.clone().unwrap_or_default();
        if !node.may_become(&cluster_id) {
            return Err(Failure::usage(format!(
                "--new-cluster-id: it must differ from {:?}",
                node.cluster_id
            )));
        }
        check_name(&node, &cluster_id)?;
        let done = recover(&volume, &cluster_id, &around)
            .await
            .map_err(|error| from_directory(&error, directory))?;
        note("what was acknowledged last may be lost: only the nodes that are gone may have had it");
        if output.is_json() {
            return output.json(&json!({ "cluster_id": cluster_id, "last": done.last.index.0 }));
        }
        let (id, number) = (node.id, node.id.0);
        let address = node.members.records.get(&id).map(|record| record.address.as_str());
        let address = address.filter(|address| !address.is_empty()).unwrap_or("HOST:PORT");
        output.line(&format!(
            "OK: {id} goes on alone from {}, as cluster {cluster_id:?}; start it with --id {number} --cluster {number}={address} \
             --cluster-id {cluster_id}, then add members, with empty directories",
            done.last
        ))
    }

    fn tell(&self, output: Output, node: &Recovery, there: &[String]) -> Result<(), Failure> {
        let members: Vec<String> = node.members.members().iter().map(ToString::to_string).collect();
        if output.is_json() {
            return output.json(&json!({
                "node": node.id.0, "cluster_id": node.cluster_id, "last": node.last.index.0, "last_term": node.last.term.0,
                "members": node.members.members().iter().map(|id| id.0).collect::<Vec<_>>(), "answers": there,
            }));
        }
        let there = if there.is_empty() {
            "no other one answers".to_owned()
        } else {
            format!("{} still answers", there.join(", "))
        };
        output.line(&format!(
            "{} of cluster {:?}: its log ends with {}; the members are {}; {there}",
            node.id,
            node.cluster_id,
            node.last,
            members.join(", ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::GroupId;

    #[test]
    fn a_group_of_a_cluster_keeps_its_name_and_gets_an_ending() {
        let check = |service: Service, from: &str, to| {
            let (cluster_id, service) = (from.to_owned(), service.to_string());
            let (members, last) = Default::default();
            let is_interrupted = false;
            let node = Recovery { id: NodeId(1), cluster_id, service, members, last, is_interrupted };
            check_name(&node, to).map_err(|failure| failure.message)
        };
        assert_eq!(check(Service::Kv, "eraft", "eraft-2"), Ok(()));
        for service in [Service::Ctrler, Service::Shard(GroupId(100))] {
            assert_eq!(check(service, "eraft", "eraft~2"), Ok(()));
            assert_eq!(check(service, "eraft~2", "eraft~3"), Ok(()));
            assert!(check(service, "eraft~2", "eraft-2").unwrap_err().contains("take eraft~2"));
        }
    }

    #[test]
    fn a_directory_of_another_user_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let owner = fs::metadata(directory.path()).unwrap().uid();
        assert!(check_owner(directory.path(), owner).is_ok());
        let refused = check_owner(directory.path(), owner + 1).unwrap_err();
        assert!(refused.message.contains("runuser -u eraft"), "{refused:?}");
    }
}
