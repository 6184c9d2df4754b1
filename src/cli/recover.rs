//! `data recover` and `data unfence`: arguments, safety checks and output. [`crate::service::recovery`] does the work.

mod members;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::process::geteuid;
use serde_json::json;

use super::client::surroundings;
use super::failure::{Code, Failure, from_directory};
use super::output::{Output, note};
use super::tls::TlsArgs;
use crate::env::Surroundings;
use crate::replica::{RECOVERED, Service, cluster_name};
use crate::service::node::{IDENTITY_FILE, NO_NODE};
use crate::service::recovery::{
    Recovery, UnfenceError, UnfenceOptions, force_new_group, stopped_node, unfence,
};
use crate::storage::leveldb::LevelDbVolume;

/// The highest epoch that an operator may set. It leaves room for any number of later recoveries.
const EPOCH_MAX: u64 = u32::MAX as u64;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Recover {
    /// The data directory of the stopped node: DIR/n1, DIR/ctrler/n1 or DIR/g100/n1.
    #[arg(value_name = "DIRECTORY")]
    directory: PathBuf,
    /// The cluster name of the recovered group. It must be new. For controllers and shard groups, use CLUSTER~2.
    #[arg(long, value_name = "NAME", required_unless_present = "dry_run")]
    new_cluster_id: Option<String>,
    /// Print the node's last log entry and the members that still answer, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Recover even if another member still answers, or its host name cannot be resolved. That member's writes may be lost.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    tls: TlsArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Unfence {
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

/// Rejects a directory that does not belong to `user`, because its node could not open the files that this command creates.
fn check_owner(directory: &Path, user: u32) -> Result<(), Failure> {
    let metadata = fs::metadata(directory).map_err(|error| Failure::from_io(directory.display(), &error))?;
    if metadata.uid() == user {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{}: the directory belongs to user {}, and the node could not open files that another user creates; run the command as \
         that user, for example: runuser -u eraft -- eraft data …",
        directory.display(),
        metadata.uid()
    )))
}

/// Rejects a name under which the rest of a sharded cluster would not find the recovered group.
fn check_name(node: &Recovery, cluster_id: &str) -> Result<(), Failure> {
    let cluster = cluster_name(&node.cluster_id);
    if node.service == Service::Kv.to_string() || cluster_name(cluster_id) == cluster {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "--new-cluster-id: the rest of the cluster finds this group (service \"{}\") under the name {cluster:?}; use \
         {cluster}{RECOVERED}2, or a higher number if the group was recovered before",
        node.service
    )))
}

impl Recover {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let directory = &self.directory;
        let around = Surroundings { link: self.tls.link()?, ..surroundings()? };
        let volume = open(directory)?;
        let node = stopped_node(&volume).await.map_err(|error| from_directory(&error, directory))?;
        let alive = members::possibly_alive(&node, &around).await;
        if self.dry_run {
            return dry_run(output, &node, &alive);
        }
        if !self.force {
            check_is_last(&node, &alive)?;
        }
        let cluster_id = self.new_cluster_id.unwrap_or_default();
        if !node.may_become(&cluster_id) {
            return Err(Failure::usage(format!(
                "--new-cluster-id: it must differ from {:?}",
                node.cluster_id
            )));
        }
        check_name(&node, &cluster_id)?;
        let done = force_new_group(&volume, &cluster_id, &around).await;
        let done = done.map_err(|error| from_directory(&error, directory))?;
        note("acknowledged writes that this node had not received may be lost");
        note(
            "the old members stop serving once they reach this node at its old address, or the controllers. Old members that \
             can reach neither cannot be fenced, and a majority of them keeps accepting writes: keep them stopped",
        );
        if output.is_json() {
            let epoch = done.identity.epoch;
            return output.json(
                &json!({ "cluster_id": cluster_id, "last": done.last.index.0, "recovery_epoch": epoch }),
            );
        }
        let (id, number) = (node.id, node.id.0);
        let address = node.members.records.get(&id).map(|record| record.address.as_str());
        let address = address.filter(|address| !address.is_empty()).unwrap_or("HOST:PORT");
        output.line(&format!(
            "OK: {id} is the only member of cluster {cluster_id:?}, at recovery epoch {} and log entry {}; start it with --id \
             {number} --cluster {number}={address} --cluster-id {cluster_id}, then add members with empty directories",
            done.identity.epoch, done.last
        ))
    }
}

/// Refuses to recover a node whose group may still exist elsewhere.
fn check_is_last(node: &Recovery, alive: &[String]) -> Result<(), Failure> {
    let why = match node.record.fenced_by {
        Some(by) => format!(
            "this node is fenced, because its group was already recovered as {by}. Recovering it would supersede that group, \
             whose writes would no longer be served"
        ),
        None if alive.is_empty() => return Ok(()),
        None => format!(
            "{}. A group with a majority needs no recovery, and these members may have more data than this node. Stop them and \
             compare their logs with --dry-run",
            alive.join("; ")
        ),
    };
    Err(Failure::new(Code::Refused, format!("data recover: refused: {why}. --force skips this check")))
}

fn dry_run(output: Output, node: &Recovery, alive: &[String]) -> Result<(), Failure> {
    let (members, identity) = (node.members.members(), node.record.identities.unwrap_or_default().of_group());
    if output.is_json() {
        return output.json(&json!({
            "node": node.id.0, "cluster_id": node.cluster_id, "last": node.last.index.0, "last_term": node.last.term.0,
            "members": members.iter().map(|id| id.0).collect::<Vec<_>>(), "answers": alive,
            "recovery_epoch": identity.epoch, "fenced": node.record.fenced_by.is_some(),
        }));
    }
    let members: Vec<String> = members.iter().map(ToString::to_string).collect();
    let alive = if alive.is_empty() { "no other member answers".to_owned() } else { alive.join("; ") };
    let fence = node.record.fenced_by.map(|by| format!(", fenced by {by}")).unwrap_or_default();
    output.line(&format!(
        "{} of cluster {:?} (group {identity}{fence}): its log ends with {}; the members are {}; {alive}",
        node.id,
        node.cluster_id,
        node.last,
        members.join(", ")
    ))
}

impl Unfence {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let directory = &self.directory;
        let mut options = UnfenceOptions::default();
        (options.epoch, options.group_id) = (self.epoch, self.group_id);
        let identity = unfence(&open(directory)?, &options).await.map_err(|error| match &error {
            UnfenceError::Node(error) => from_directory(error, directory),
            _ => Failure::new(Code::Refused, format!("data unfence: {}: {error}", directory.display())),
        })?;
        note(
            "this node now supersedes the recovered group: writes that only that group has are no longer served",
        );
        if output.is_json() {
            return output
                .json(&json!({ "group_uid": identity.id_text(), "recovery_epoch": identity.epoch }));
        }
        output.line(&format!("OK: the node belongs to group {identity}; start it with its original flags"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{GroupId, NodeId};

    #[test]
    fn a_group_of_a_cluster_keeps_its_name_and_gets_an_ending() {
        let check = |service: Service, from: &str, to| {
            let (cluster_id, service) = (from.to_owned(), service.to_string());
            let (members, last, record) = Default::default();
            let is_interrupted = false;
            let node = Recovery { id: NodeId(1), cluster_id, service, members, last, is_interrupted, record };
            check_name(&node, to).map_err(|failure| failure.message)
        };
        assert_eq!(check(Service::Kv, "eraft", "eraft-2"), Ok(()));
        for service in [Service::Ctrler, Service::Shard(GroupId(100))] {
            assert_eq!(check(service, "eraft", "eraft~2"), Ok(()));
            assert_eq!(check(service, "eraft~2", "eraft~3"), Ok(()));
            assert!(check(service, "eraft~2", "eraft-2").unwrap_err().contains("use eraft~2"));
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
