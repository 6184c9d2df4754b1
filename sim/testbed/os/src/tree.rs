//! A read-only tree of files, such as a container image. Only the contents of its regular files are on the real disk.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The maximum number of symbolic links in a path, as on Linux.
const LINKS_MAX: u32 = 40;

/// The files of a tree. The first one is its root. Hard links are entries with the same position.
#[derive(Debug, Serialize, Deserialize)]
pub struct Tree {
    /// The real directory in which the relative sources of files begin.
    #[serde(skip)]
    pub store: PathBuf,
    /// Its files and directories.
    pub nodes: Vec<Node>,
}

/// A file or directory of a [`Tree`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// Its type and data.
    pub content: Content,
    /// The lowest twelve bits of its mode.
    pub permissions: u32,
    /// Its user and group.
    pub owner: (u32, u32),
    /// The time of its last change, in seconds since 1970.
    pub modified: u64,
}

/// The type and the data of a [`Node`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Content {
    /// The positions of a directory's entries.
    Directory(BTreeMap<Vec<u8>, usize>),
    /// The real file with the bytes of a regular file, and their number.
    File(PathBuf, u64),
    /// The target of a symbolic link.
    Link(Vec<u8>),
    /// A named pipe.
    Fifo,
}

impl Tree {
    /// The position of the root.
    pub const ROOT: usize = 0;

    /// The entries of a directory, unless it is another kind of file.
    pub fn entries(&self, node: usize) -> Option<&BTreeMap<Vec<u8>, usize>> {
        if let Content::Directory(entries) = &self.nodes[node].content { Some(entries) } else { None }
    }

    /// The real file with the bytes of a regular file.
    pub fn source(&self, node: usize) -> Option<PathBuf> {
        if let Content::File(path, _) = &self.nodes[node].content {
            Some(self.store.join(path))
        } else {
            None
        }
    }

    /// Resolves a path from the root, and follows its symbolic links inside the tree.
    pub fn find(&self, path: &Path) -> Option<usize> {
        fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
            path.rsplit(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b"."))
        }
        let (mut pending, mut trail, mut links) =
            (Vec::from_iter(names(path.as_os_str().as_bytes())), vec![Self::ROOT], 0);
        while let Some(name) = pending.pop() {
            let entries = self.entries(*trail.last()?)?;
            if name == b".." {
                trail.truncate(1.max(trail.len() - 1));
                continue;
            }
            let node = *entries.get(name)?;
            match &self.nodes[node].content {
                Content::Link(_) if links == LINKS_MAX => return None,
                Content::Link(target) => {
                    links += 1;
                    trail.truncate(if target.starts_with(b"/") { 1 } else { trail.len() });
                    pending.extend(names(target));
                }
                _ => trail.push(node),
            }
        }
        trail.pop()
    }
}
