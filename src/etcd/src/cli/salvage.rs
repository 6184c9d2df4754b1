//! `eraft-etcd salvage`: lets a member start whose state no longer matches its checksum.

use std::path::PathBuf;

use super::Failure;
use crate::directory::Directory;
use crate::mvcc::stale_records;
use eraft_node::replica::salvage::{Salvaged, salvage};
use eraft_storage::leveldb::{LevelDbVolume, OtherOwner};

#[derive(clap::Args)]
pub struct Salvage {
    /// The data directory of the stopped member
    #[arg(long, value_name = "DIR", env = "ETCD_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Salvage a member of a larger cluster. Use this only if no other member has an intact state
    #[arg(long)]
    pub force: bool,
}

impl Salvage {
    pub async fn run(&self) -> Result<Salvaged, Failure> {
        let directory = Directory::open(&self.data_dir)?;
        let identity = directory.identity()?.ok_or("it holds no member; pass the member's --data-dir")?;
        let path = directory.of_node(identity.id);
        OtherOwner::check(&std::fs::metadata(&path)?, rustix::process::geteuid().as_raw())?;
        Ok(salvage(&LevelDbVolume::open(&path)?, self.force, stale_records).await?)
    }
}
