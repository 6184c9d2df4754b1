//! `data`: commands for the data directory of a stopped node.

use crate::cli::common::failure::Failure;
use crate::cli::common::output::Output;
use crate::cli::offline::clone::CloneArgs;
use crate::cli::offline::recover::{Recover, Unfence};
use crate::cli::offline::salvage::Salvage;
use crate::cli::offline::stored::{Dump, Stopped};

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum Data {
    /// Force a new single-member group from one survivor, after a majority of its group is lost permanently.
    #[command(after_help = "Examples:
  eraft data recover /var/lib/eraft/n1 --new-cluster-id eraft-2
  eraft serve kv --id 1 --cluster 1=db1:5001 --cluster-id eraft-2 --db /var/lib/eraft
  eraft member add db4:5001              then add members again
  eraft data recover /var/lib/eraft/g100/n1 --new-cluster-id eraft~2

ACKNOWLEDGED WRITES THAT THIS NODE HAD NOT RECEIVED ARE LOST. If several members survive, run --dry-run on each. Recover the one
whose log ends in the latest term, and among those the one with the most entries.

A LOCK CAN HAVE TWO HOLDERS until the one whose lease was lost tries to renew it. IN A SHARDED CLUSTER, A RECENT TRANSACTION CAN BE
LEFT PARTLY APPLIED, because the other groups keep their parts of it. To avoid that, restore a backup into a new cluster instead.

The recovered group gets a later recovery epoch. Old members that reach it, or the controllers, are fenced and stop serving. Old
members that can reach neither cannot be fenced, so keep them stopped.

Controllers and shard groups find each other by the cluster name, so they keep it and add a suffix: eraft~2, eraft~3, and so on.

Exit codes: 1 another member still answers or this node is fenced, 2 the directory is missing or belongs to another user, 3 the
node is running, 5 the data is corrupt.")]
    Recover(Recover),
    /// Let a fenced node serve again, to undo a forced recovery that was a mistake or a drill.
    #[command(after_help = "Examples:
  eraft data unfence /var/lib/eraft/n2

WRITES THAT ONLY THE RECOVERED GROUP HAS ARE NO LONGER SERVED. Stop the recovered group first. Then stop each fenced node, run this
command on its data directory, and start it with its original flags. The command deletes nothing.

Exit codes: 1 the node is not fenced or --epoch is too low, 2 the directory is missing or belongs to another user, 3 the node is
running, 5 the data is corrupt.")]
    Unfence(Unfence),
    /// Give copied data directories the identity of a new cluster, so that they can run beside the original.
    #[command(after_help = "Examples:
  eraft data clone /var/lib/eraft/ctrler/n1 /var/lib/eraft/g100/n1 --new-cluster-id staging-1
  eraft serve ctrler --id 1 --cluster stage1:5001,stage2:5001,stage3:5001 --cluster-id staging-1 --db /var/lib/eraft

RUN THIS ONLY ON COPIES: A RENAMED NODE CANNOT REJOIN THE ORIGINAL CLUSTER. Rename every directory of the clone before you start one.
The clone's groups take their new addresses from --cluster. Confirm those of a shard group with one voter with `eraft update`.

Repeating the command with the same name changes nothing, so a copy of a clone needs another name.

Exit codes: 1 the name is invalid or is that of the original cluster, or the directory cannot be cloned, 2 the directory is missing or belongs to another
user, 3 the node is running, 5 the data is corrupt.")]
    Clone(CloneArgs),
    /// Let a node start whose state no longer matches its checksum, so that its data can be saved.
    #[command(after_help = "Examples:
  cp -a /var/lib/eraft/n1 /var/lib/eraft/n1.saved
  eraft data salvage /var/lib/eraft/n1

KEYS WHOSE VALUES ARE UNREADABLE ARE DELETED, AND ALL OTHERS ARE ACCEPTED, EVEN IF THEY ARE WRONG. Copy the directory first. Use this
command for a single node on which deleted keys have returned under release 0.1.6 or earlier. Then start the node, save a backup, and
restore it into a new cluster. A member of a larger group is repaired automatically.

Exit codes: 1 the group has other members or the node belongs to eraft-etcd, 2 the directory is missing or belongs to another user,
3 the node is running, 5 the Raft log or a table is corrupt.")]
    Salvage(Salvage),
    /// Check a data directory for corruption (read-only).
    #[command(after_help = "Examples:
  eraft data verify /var/lib/eraft/n1

Verifies the checksums of the Raft log and the state store, recomputes the state hash, and checks that the log and
the state are consistent. Small files are temporarily copied to TMPDIR. If TMPDIR is unset, /tmp is used, or the
parent of the data directory if /tmp is not writable.
Exit codes: 2 the directory does not exist, 3 the node is running, 5 the data is corrupt.")]
    Verify(Stopped),
    /// Print the members, term, vote, log entries and keys in a data directory (read-only).
    #[command(after_help = "Examples:
  eraft data dump /var/lib/eraft/n1 | grep ^key
  eraft data dump /var/lib/eraft/n1 -o json | jq -r 'select(.what == \"entry\") | .index'

Prints one item per line. Keys are shown as stored. An application's key also has user_key and, if it expires, ttl_ms and
expires_at_ms, lease_id, or all three. It is marked as outdated if the group does not serve that copy of its shard. All
other keys are marked as internal. `eraft import` reads the JSON output.
The keys include the effect of every log entry, also of final ones that were never acknowledged.
Exit codes: 1 the keys are incomplete, and otherwise the same as for `eraft data verify`.")]
    Dump(Dump),
}

impl Data {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        match self {
            Data::Recover(recover) => recover.run(output).await,
            Data::Unfence(unfence) => unfence.run(output).await,
            Data::Clone(clone) => clone.run(output).await,
            Data::Salvage(salvage) => salvage.run(output).await,
            Data::Verify(stopped) => stopped.verify(output).await,
            Data::Dump(dump) => dump.run(output).await,
        }
    }
}
