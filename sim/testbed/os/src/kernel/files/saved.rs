//! Copies a directory tree out of a disk.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::Files;
use super::disk::{Kind, Storage};
use crate::kernel::interface::{Host, Saved};

impl Files {
    /// Lists `top` and what is below it on a host's disk, each directory before its entries. Mounted and special files are left out.
    /// Returns `None` if the files have more than `budget` bytes.
    pub fn save_tree(
        &mut self,
        host: Host,
        top: &Path,
        mut budget: usize,
    ) -> Option<Vec<(PathBuf, Saved, u32)>> {
        let found = self.descend(host, top, None).map(|found| (top.to_owned(), found, self.share));
        let (mut pending, mut all) = (Vec::from_iter(found), Vec::new());
        while let Some((path, found, share)) = pending.pop() {
            let file = self.inode(found);
            let (permissions, length) = (file.permissions, file.contents.len());
            let saved = match &file.kind {
                _ if file.is_mounted() || file.storage != Storage::Disk => continue,
                Kind::Regular => {
                    budget = budget.checked_sub(length)?;
                    let Ok(bytes) = self.read_contents(found, 0, length) else { continue };
                    Saved::File(bytes)
                }
                Kind::Link(target) => Saved::Link(target.clone()),
                Kind::Directory => {
                    let disk = &mut self.disks[found.0];
                    disk.import_entries(found.1);
                    let entries = disk
                        .entries(found.1)
                        .map(|(name, child)| (path.join(OsStr::from_bytes(name)), child));
                    for (path, child) in entries.collect::<Vec<_>>() {
                        self.share = share;
                        let child = self.enter_share(host, (found.0, child)).unwrap_or((found.0, child));
                        pending.push((path, child, self.share));
                    }
                    Saved::Directory
                }
                Kind::Socket | Kind::Fifo | Kind::Device(_) => continue,
            };
            all.push((path, saved, permissions));
        }
        Some(all)
    }
}
