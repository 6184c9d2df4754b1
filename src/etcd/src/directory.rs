//! The data directory of a member.
//!
//! | Entry | Contents |
//! |---|---|
//! | `member.json` | The member's ID and its cluster at the first start. Later starts ignore the `--initial-*` flags |
//! | `n<ID>/` | The node's log and state |
//! | `seed` | A restored snapshot, until the cluster has loaded it |

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use prost::Message as _;
use serde::{Deserialize, Serialize};

use crate::snapshot::{Currency, Reader, SnapshotError, Writer};
use eraft_node::service::node::IDENTITY_FILE;

const MEMBER_FILE: &str = "member.json";
const SEED_FILE: &str = "seed";

#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error(
        "it holds data of etcd, which is left untouched; start etcd on it, run `eraft-etcd import`, and restore the result into \
         another directory"
    )]
    OfEtcd,
    #[error(
        "it holds a node's data but no file {MEMBER_FILE}; it belongs to `eraft serve`, or that file must be restored"
    )]
    OfOtherNode,
    #[error("it already holds a member or a restored snapshot; move it aside, or choose another directory")]
    InUse,
    #[error(
        "the snapshot may be stale: its member had no contact with a leader, so it may lack writes that were acknowledged before it \
         was saved; use a snapshot of another member, or pass --allow-stale to accept that loss"
    )]
    StaleSnapshot,
    #[error("its file {MEMBER_FILE} is corrupt ({0}); replace this member")]
    Corrupt(#[from] serde_json::Error),
    #[error("cannot use the snapshot: {0}")]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: String,
    pub id: u64,
    /// The peer address of each member.
    pub members: BTreeMap<u64, String>,
    /// Whether the member was added to a running cluster, so that it must never bootstrap one.
    pub joins: bool,
}

impl Identity {
    /// Explains why changed flags have no effect.
    pub fn describe(&self) -> String {
        let members = self.members.values().map(String::as_str).collect::<Vec<_>>().join(", ");
        format!(
            "the --initial-* flags are ignored after the first start, which had the cluster {:?} and the members {members}",
            self.cluster
        )
    }
}

/// How far a restore raises the revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bump {
    /// Beyond all lost writes, when the cluster loads the snapshot.
    #[default]
    Auto,
    Exactly(u32),
}

impl std::str::FromStr for Bump {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "auto" => Ok(Self::Auto),
            _ => text.parse().map(Self::Exactly).map_err(|_| "expected auto, or a number up to 4294967295"),
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct RestoreOptions {
    pub bump: Bump,
    /// Whether a snapshot that may lack acknowledged writes is accepted.
    pub allows_stale: bool,
}

pub struct Directory(PathBuf);

/// Creates the file `path` whole or not at all, and durably. Only its owner may read it.
pub fn write_whole<E: From<io::Error>>(
    path: &Path,
    write: impl FnOnce(&mut File) -> Result<(), E>,
) -> Result<(), E> {
    let mut partial = path.as_os_str().to_owned();
    partial.push(".part");
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
    write(&mut file).inspect_err(|_| drop(fs::remove_file(&partial)))?;
    file.sync_all()?;
    fs::rename(&partial, path)?;
    Ok(sync_parent(path)?)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    eraft_storage::leveldb::sync_parent(path).map_err(io::Error::other)
}

impl Directory {
    /// Checks that `path` holds nobody else's data. It need not exist.
    pub fn open(path: &Path) -> Result<Self, DirectoryError> {
        // Installers create these folders ahead of the first start, some on a file system of their own.
        let has_files = |name| match fs::read_dir(path.join(name)) {
            Ok(mut entries) => {
                entries.any(|entry| !entry.is_ok_and(|entry| entry.file_name() == "lost+found"))
            }
            Err(_) => path.join(name).exists(),
        };
        if ["member/wal", "member/snap", "proxy", "wal", "snap"].into_iter().any(has_files) {
            return Err(DirectoryError::OfEtcd);
        }
        let has_identity = |path: &Path| path.join(IDENTITY_FILE).exists();
        let has_node = has_identity(path)
            || fs::read_dir(path).into_iter().flatten().flatten().any(|it| has_identity(&it.path()));
        if has_node && !path.join(MEMBER_FILE).exists() {
            Err(DirectoryError::OfOtherNode)
        } else {
            Ok(Self(path.to_owned()))
        }
    }

    fn create(&self) -> io::Result<()> {
        let missing: Vec<&Path> =
            self.0.ancestors().take_while(|path| !path.exists() && *path != Path::new("")).collect();
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        missing.into_iter().try_for_each(sync_parent)
    }

    /// The directory with the log and the state of member `id`.
    pub fn of_node(&self, id: u64) -> PathBuf {
        self.0.join(format!("n{id}"))
    }

    pub fn seed(&self) -> PathBuf {
        self.0.join(SEED_FILE)
    }

    /// Returns the member's identity, unless this is its first start.
    pub fn identity(&self) -> Result<Option<Identity>, DirectoryError> {
        let mut identity: Identity = match fs::read(self.0.join(MEMBER_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => serde_json::from_slice(&text?)?,
        };
        // A forced recovery renames the cluster. The node reports a file that is unreadable.
        let of_node = fs::read(self.of_node(identity.id).join(IDENTITY_FILE)).ok();
        if let Some(of_node) = of_node.and_then(|bytes| eraft_proto::raft::Identity::decode(&bytes[..]).ok())
        {
            identity.cluster = of_node.cluster_id;
        }
        Ok(Some(identity))
    }

    pub fn save(&self, identity: &Identity) -> Result<(), DirectoryError> {
        self.create()?;
        write_whole(&self.0.join(MEMBER_FILE), |file| {
            Ok(file.write_all(&serde_json::to_vec_pretty(identity)?)?)
        })
    }

    /// Stores `snapshot` for the first start of a new cluster, and returns its number of keys.
    pub fn restore(&self, snapshot: &Path, options: RestoreOptions) -> Result<usize, DirectoryError> {
        if self.0.join(MEMBER_FILE).exists() || self.seed().exists() {
            return Err(DirectoryError::InUse);
        }
        let (mut reader, mut offset, mut keys) = (Reader::open(snapshot)?, 0, 0);
        if !options.allows_stale && reader.summary()?.may_be_stale {
            return Err(DirectoryError::StaleSnapshot);
        }
        self.create()?;
        write_whole::<DirectoryError>(&self.seed(), |file| {
            let mut writer = Writer::new(file)?;
            loop {
                let (chunk, next) = reader.chunk(offset)?;
                (offset, keys) = (next, keys + chunk.kvs.len());
                chunk.leases.iter().try_for_each(|lease| writer.add_lease(lease.id, lease.ttl))?;
                chunk.kvs.into_iter().try_for_each(|kv| writer.add_key(kv))?;
                // Below a raised revision, no watch reads these, and no compaction deletes them.
                let mut deletions = chunk.deletions.into_iter().filter(|_| options.bump == Bump::Exactly(0));
                deletions.try_for_each(|kv| writer.add_deletion(kv))?;
                if chunk.revision != 0 {
                    // Even a final snapshot may have been restored before, and that cluster has used the next revisions.
                    match options.bump {
                        Bump::Auto => writer.finish(chunk.revision, Currency::Current)?,
                        Bump::Exactly(count) => {
                            writer.finish(chunk.revision + i64::from(count), Currency::Final)?
                        }
                    };
                    return Ok(());
                }
            }
        })?;
        Ok(keys)
    }
}
