//! The files that come from a [`Tree`].
//!
//! Each gets its inode when a path first names it, as if it had always been durable. Its bytes stay in the real file until their
//! first change.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use super::contents::Contents;
use super::disk::{Disk, File, Inode, Kind, Name, Storage};
use super::{Files, Found};
use crate::kernel::abi::{Result, SECOND, errno};
use crate::kernel::native::sdk_library;
use crate::tree::{Content, Tree};

/// The part of a tree with which a volume begins.
pub(super) struct Image {
    tree: Arc<Tree>,
    /// The number of names of each node.
    links: Arc<[u32]>,
    /// The inodes that the nodes have got.
    inodes: BTreeMap<usize, Inode>,
    /// For a volume, the date that the test has set. Bind mounts have a fixed time, which would otherwise lie after it.
    date: Option<u64>,
}

impl Image {
    pub fn new(tree: Arc<Tree>, top: usize, date: Option<u64>) -> Self {
        let links = tree.link_counts(top);
        Self { tree, links, inodes: BTreeMap::new(), date }
    }

    fn modified(&self, position: usize) -> u64 {
        let latest = self.date.map_or(u64::MAX, |date| date - 1);
        self.tree.nodes[position].modified.min(latest).saturating_mul(SECOND)
    }

    pub fn file(&self, position: usize) -> File {
        let node = &self.tree.nodes[position];
        let (kind, length) = match &node.content {
            Content::Directory(_) => (Kind::Directory, 0),
            Content::File(_, length) => (Kind::Regular, *length as usize),
            Content::Link(target) => (Kind::Link(target.clone()), 0),
            Content::Fifo => (Kind::Fifo, 0),
        };
        File {
            owner: node.owner,
            origin: Some(position),
            source: self.tree.source(position),
            contents: Contents::durable(&[], length),
            ..File::new(kind, node.permissions, Storage::Disk, self.modified(position))
        }
    }
}

impl Disk {
    /// The tree from which a file comes, and its position there.
    fn origin(&self, inode: Inode) -> Option<(&Tree, usize)> {
        let (node, volume) = (self.files[inode].origin?, self.files[inode].volume);
        Some((&self.volumes[volume].image.as_ref()?.tree, node))
    }

    /// Adds a name of the image, unless that has happened before.
    pub fn import_original(&mut self, name: &Name) -> Option<Inode> {
        let (tree, directory) = self.origin(name.0)?;
        let node = *tree.entries(directory)?.get(&name.1).filter(|_| !self.originals.contains_key(name))?;
        let volume = self.files[name.0].volume;
        let image = self.volumes[volume].image.as_mut()?;
        let inode = *image.inodes.entry(node).or_insert(self.files.len());
        if inode == self.files.len() {
            let links = image.links[node] as usize;
            // The image's own copy of this library would discard all assertions.
            let is_replaced = sdk_library::has_name(&name.1) && image.tree.entries(node).is_none();
            let file = if is_replaced { File::sdk_library() } else { image.file(node) };
            self.files.push(File { volume, pins: links, unseen_links: links, ..file });
        }
        self.files[inode].unseen_links -= 1;
        self.originals.insert(name.clone(), inode);
        self.durable_names.insert(name.clone(), inode);
        self.set_name(name.clone(), Some(inode));
        Some(inode)
    }

    /// The entries of a directory that no path has named yet, each with whether it is a directory.
    pub fn unseen_entries(&self, directory: Inode) -> impl Iterator<Item = (&Vec<u8>, bool)> {
        let entries = self.origin(directory).into_iter().flat_map(|(tree, node)| {
            let all = tree.entries(node).into_iter().flatten();
            all.map(|(name, child)| (name, tree.entries(*child).is_some()))
        });
        entries.filter(move |(name, _)| !self.originals.contains_key(&(directory, name.to_vec())))
    }

    /// Whether a file is as the image has it, apart from its names and entries.
    pub fn is_pristine(&self, inode: Inode) -> bool {
        let file = &self.files[inode];
        self.origin(inode).map(|(tree, node)| &tree.nodes[node]).is_some_and(|node| {
            let is_unwritten = file.source.is_some()
                && self.volumes[file.volume]
                    .image
                    .as_ref()
                    .zip(file.origin)
                    .is_some_and(|(image, position)| file.times.modified == image.modified(position));
            (file.permissions, file.owner) == (node.permissions, node.owner)
                && (file.kind != Kind::Regular || is_unwritten)
        })
    }

    /// Whether Linux may refuse to execute the real file. That of a bind mount has the permissions of its node.
    pub fn may_lack_execute_bit(&self, inode: Inode) -> bool {
        self.files[inode].volume > 0
            && self.origin(inode).is_some_and(|(tree, node)| tree.nodes[node].permissions & 0o111 != 0o111)
    }
}

impl Files {
    /// Makes the bytes of an image's file the durable contents of its inode, so that they can change.
    pub(super) fn copy_up(&mut self, found: Found) -> Result<()> {
        let file = self.inode(found);
        let Some(source) = file.origin.and_then(|_| file.source.clone()) else { return Ok(()) };
        let length = file.contents.len();
        self.check_space(found, 0..length, length)?;
        let Some(bytes) = fs::read(source).ok().filter(|it| it.len() == length) else {
            return errno(libc::EIO);
        };
        let file = self.inode(found);
        (file.source, file.contents) = (None, Contents::durable(&bytes, length));
        Ok(())
    }
}
