//! A read-only tree of files, such as a container image. Only the contents of its regular files are on the real disk.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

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
    #[serde(skip)]
    links: OnceLock<Arc<[u32]>>,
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

    /// Its `nodes` must not change once their links have been counted.
    pub fn new(store: PathBuf, nodes: Vec<Node>) -> Self {
        Self { store, nodes, links: OnceLock::new() }
    }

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
        let mut walk = Walk::new(path.as_os_str().as_bytes());
        while let Some(name) = walk.next_name(self) {
            let node = *self.entries(walk.current())?.get(&name)?;
            walk.enter(self, node).ok()?;
        }
        Some(walk.current())
    }

    /// The number of names that each node has at and below `top`. The whole tree's counts are computed once.
    pub fn link_counts(&self, top: usize) -> Arc<[u32]> {
        let count = || {
            let mut links = vec![0; self.nodes.len()];
            let mut pending = vec![top];
            while let Some(node) = pending.pop() {
                links[node] += 1;
                pending.extend(self.entries(node).into_iter().flat_map(BTreeMap::values));
            }
            Arc::from(links)
        };
        if top == Self::ROOT { self.links.get_or_init(count).clone() } else { count() }
    }
}

/// The resolution of a path in a [`Tree`]. Its caller looks up each name, and may create it.
pub struct Walk {
    /// The remaining names, last first.
    pending: Vec<Vec<u8>>,
    /// The nodes that it has entered below the root.
    trail: Vec<usize>,
    links: u32,
}

/// A path has more symbolic links than Linux follows.
#[derive(Debug)]
pub struct TooManyLinks;

impl Walk {
    /// Starts at the root.
    pub fn new(path: &[u8]) -> Self {
        let mut walk = Self { pending: Vec::new(), trail: Vec::new(), links: 0 };
        walk.prepend(path);
        walk
    }

    fn prepend(&mut self, path: &[u8]) {
        if path.starts_with(b"/") {
            self.trail.clear();
        }
        let names = path.rsplit(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b"."));
        self.pending.extend(names.map(<[u8]>::to_vec));
    }

    /// The node that it has reached.
    pub fn current(&self) -> usize {
        self.trail.last().copied().unwrap_or(Tree::ROOT)
    }

    /// Returns the next name to look up in [`Self::current`]. Resolves `..` itself, in directories only, and never leaves the root.
    pub fn next_name(&mut self, tree: &Tree) -> Option<Vec<u8>> {
        loop {
            let name = self.pending.pop()?;
            if name != b".." || tree.entries(self.current()).is_none() {
                return Some(name);
            }
            self.trail.pop();
        }
    }

    /// Continues at the `node` that has the last name, or at its target if it is a symbolic link.
    pub fn enter(&mut self, tree: &Tree, node: usize) -> Result<(), TooManyLinks> {
        match &tree.nodes[node].content {
            Content::Link(_) if self.links == LINKS_MAX => return Err(TooManyLinks),
            Content::Link(target) => {
                self.links += 1;
                self.prepend(target);
            }
            _ => self.trail.push(node),
        }
        Ok(())
    }
}
