//! Copies a directory tree out of a disk.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::Files;
use super::disk::{Kind, ROOT, Storage};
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
        let disk = &mut self.disks[host];
        let inode = top
            .iter()
            .skip(1)
            .try_fold(ROOT, |directory, name| disk.child(&(directory, name.as_bytes().to_vec())));
        let (mut pending, mut all) = (Vec::from_iter(inode.map(|inode| (top.to_owned(), inode))), Vec::new());
        while let Some((path, inode)) = pending.pop() {
            let file = &mut disk.files[inode];
            let permissions = file.permissions;
            let saved = match &file.kind {
                _ if file.source.is_some() || file.storage != Storage::Disk => continue,
                Kind::Regular => {
                    budget = budget.checked_sub(file.contents.len())?;
                    Saved::File(file.contents.read(0..file.contents.len()))
                }
                Kind::Link(target) => Saved::Link(target.clone()),
                Kind::Directory => {
                    pending.extend(
                        disk.entries(inode).map(|(name, child)| (path.join(OsStr::from_bytes(name)), child)),
                    );
                    Saved::Directory
                }
                Kind::Socket | Kind::Fifo | Kind::Device(_) => continue,
            };
            all.push((path, saved, permissions));
        }
        Some(all)
    }
}
