//! The manifest, which describes the contents and the origin of a backup file.

use serde::{Deserialize, Serialize};

use eraft_machine::StateDigest;

/// The format version of a file without expiring keys, which all releases read.
pub(super) const FORMAT: u32 = 1;
/// The format version of a file with expiring keys, which is the highest that this program reads.
pub(super) const FORMAT_DEADLINES: u32 = 2;

/// Describes a backup. It is stored as JSON in the last frame of the file. Fields may be added but are never renamed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Manifest {
    pub(super) format: u32,
    /// A random ID by which an incremental backup identifies its base.
    pub id: String,
    /// The base of an incremental backup, or `None` for a full backup.
    pub(super) base: Option<Base>,
    /// The time at which the save started, in UTC.
    pub saved_at: String,
    /// The same time in milliseconds since the Unix epoch.
    pub saved_ms: u64,
    /// The time on the saving machine's clock, if `saved_ms` had to be much later to follow the previous backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) local_clock_ms: Option<u64>,
    /// The version of eraft that wrote the file.
    pub version: String,
    /// The name of the cluster.
    pub cluster_id: String,
    /// The random IDs and recovery epochs of the source. Earlier versions wrote none.
    #[serde(default)]
    pub(super) identities: Identities,
    /// The number of shards, or `None` for an unsharded cluster.
    pub shards: Option<u64>,
    /// The controllers' configuration at the end of the save, in the format of `eraft query -o json`.
    pub(super) config: Option<serde_json::Value>,
    /// The highest key version that any shard had assigned, or 0 if no shard kept versions.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) key_version_max: u64,
    /// See [`Self::omitted_keys`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) omitted_keys: u64,
    /// See [`Self::may_omit_expiring_keys`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) omitted_by_old_nodes: bool,
    /// One part per shard, in file order.
    pub(super) parts: Vec<Part>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The identities of the cluster and of the groups that a backup was read from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Identities {
    /// The ID of the cluster, if it has one.
    pub cluster: Option<String>,
    /// The groups that have an ID.
    pub groups: Vec<GroupEpoch>,
}

/// The identity of one group. IDs and nonces are hexadecimal, because JSON tools round large numbers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct GroupEpoch {
    /// The group number, or `None` for an unsharded cluster.
    pub group: Option<u64>,
    pub id: String,
    pub epoch: u64,
    pub nonce: String,
}

/// Identifies the backup that an incremental backup extends.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Base {
    /// The file name of the base, which is in the same directory.
    pub file: String,
    pub id: String,
}

/// A point-in-time copy of one shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Part {
    /// The shard number, which is 0 for an unsharded cluster.
    pub shard: u64,
    /// The group that served the shard, or `None` for an unsharded cluster.
    pub group: Option<u64>,
    /// The index of the group's last log entry that the copy reflects.
    pub index: u64,
    /// The shard's lease clock at that entry. The deadlines of keys refer to it, also those in earlier files of the chain.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub clock_ms: u64,
    /// The time on the saving machine's clock at that reading of the lease clock. Releases before 0.1.9 wrote none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub read_ms: u64,
    /// The digest of all keys and values in the shard, including those stored in earlier files of the chain.
    pub state: Sum,
    /// The number of keys that this file sets or deletes.
    pub changes: u64,
    /// The file offsets at which the part's frames start and end.
    pub begin: u64,
    pub end: u64,
    /// A checksum over the checksums of the part's frames.
    pub checksum: String,
}

/// A digest of the contents of a shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Sum {
    pub keys: u64,
    /// The total size of the keys and values.
    pub bytes: u64,
    pub hash: String,
}

impl From<StateDigest> for Sum {
    fn from(content: StateDigest) -> Self {
        Self { keys: content.keys, bytes: content.bytes, hash: format!("{:016x}", content.hash) }
    }
}

impl Manifest {
    /// The time on the saving machine's clock, in UTC, if that was much earlier than [`Self::saved_at`]. A backup in a directory is
    /// always dated after the previous one, even if a wrong clock has dated that one in the future.
    pub fn local_clock(&self) -> Option<String> {
        self.local_clock_ms.map(super::time)
    }

    /// The best estimate of the time of the save. The date of the backup counts unless it has not come yet.
    pub(super) fn taken_ms(&self, now_ms: u64) -> u64 {
        match self.local_clock_ms {
            Some(local_clock_ms) if self.saved_ms > now_ms => local_clock_ms,
            _ => self.saved_ms,
        }
    }

    /// The time on the saving machine's clock at which `part` was read, or else at which the save started.
    pub(super) fn read_ms(&self, part: &Part) -> u64 {
        if part.read_ms == 0 { self.local_clock_ms.unwrap_or(self.saved_ms) } else { part.read_ms }
    }

    /// The number of parts in a complete backup.
    pub(super) fn parts_expected(&self) -> u64 {
        self.shards.unwrap_or(1)
    }

    pub(super) fn part(&self, shard: u64) -> Option<&Part> {
        self.parts.iter().find(|part| part.shard == shard)
    }

    /// The number of keys that a restore writes, including those stored in earlier files of the chain.
    pub fn keys(&self) -> u64 {
        self.parts.iter().map(|part| part.state.keys).sum()
    }

    /// The number of keys that are not in the backup because they had a lease, or [else](Self::may_omit_expiring_keys) a time to live.
    pub fn omitted_keys(&self) -> u64 {
        self.omitted_keys
    }

    /// Whether the omitted keys may include some with a time to live, because the command or a node was older than 0.1.4.
    pub fn may_omit_expiring_keys(&self) -> bool {
        self.omitted_by_old_nodes
    }

    /// The total size of the keys and values that a restore writes.
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.state.bytes).sum()
    }

    /// The number of keys that this file sets or deletes.
    pub fn changes(&self) -> u64 {
        self.parts.iter().map(|part| part.changes).sum()
    }

    /// Returns `"full"` for a full backup and `"increment"` for an incremental backup.
    pub fn kind(&self) -> &'static str {
        if self.base.is_some() { "increment" } else { "full" }
    }

    /// Checks that there is one part per shard, and that the parts cover the file exactly from `begin` to `end`.
    pub(super) fn check(&self, begin: u64, end: u64) -> Result<(), String> {
        let mut shards: Vec<u64> = self.parts.iter().map(|part| part.shard).collect();
        shards.sort_unstable();
        if !shards.iter().copied().eq(0..self.parts_expected()) {
            return Err("the manifest does not list each shard exactly once".to_owned());
        }
        let reached = self.parts.iter().try_fold(begin, |reached, part| {
            (part.begin == reached && part.end >= reached).then_some(part.end)
        });
        if reached == Some(end) {
            Ok(())
        } else {
            Err("the parts in the manifest do not cover the file".to_owned())
        }
    }
}
