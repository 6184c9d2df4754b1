//! Applies the layers of an image to a tree in memory. The contents of regular files go into real files that are named by
//! numbers, so no name or link in a layer can affect the real file system.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use eraft_testbed_os::tree::{Content, Node, Tree, Walk};
use tar::{Entry, EntryType};

use super::archive::Archive;
use super::digest::{Digest, Hashed};
use super::error::{invalid, within};
use super::limits::{LAYERS_MAX, Usage, exceeded};
use super::manifests::Blob;
use super::stream::{self, BUFFER_BYTES, components};

const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";
/// The real file of all empty files.
const EMPTY: &str = "0";
/// Linux's limits.
const PATH_BYTES_MAX: usize = 4095;
const NAME_BYTES_MAX: usize = 255;
/// The ID that Linux shows for an owner that it cannot represent.
const OVERFLOW_ID: u32 = 65_534;

/// A directory, and a name in it.
type Place = (usize, Vec<u8>);

pub(super) struct Builder {
    tree: Tree,
    /// The entries that the current layer has written, and the directories above them. Its whiteouts spare them.
    fresh: BTreeSet<Place>,
    pub usage: Usage,
}

fn implicit_directory() -> Node {
    Node { content: Content::Directory(BTreeMap::new()), permissions: 0o755, owner: (0, 0), modified: 0 }
}

fn create(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o555).open(path)
}

fn check_path(path: &[u8]) -> io::Result<()> {
    let has_long_name = path.split(|byte| *byte == b'/').any(|name| name.len() > NAME_BYTES_MAX);
    if path.len() > PATH_BYTES_MAX || has_long_name || path.contains(&0) {
        return Err(invalid("its name or its target is not a valid path"));
    }
    Ok(())
}

impl Builder {
    /// `store` is an empty real directory.
    pub fn new(store: &Path) -> io::Result<Self> {
        create(&store.join(EMPTY))?;
        let tree = Tree::new(store.to_owned(), vec![implicit_directory()]);
        Ok(Self { tree, fresh: BTreeSet::new(), usage: Usage::default() })
    }

    fn child(&self, directory: usize, name: &[u8]) -> Option<usize> {
        self.tree.entries(directory)?.get(name).copied()
    }

    /// Adds, replaces or removes an entry of a directory.
    fn set(&mut self, (directory, name): Place, node: Option<usize>) {
        let Content::Directory(entries) = &mut self.tree.nodes[directory].content else { return };
        if let Some(node) = node {
            entries.insert(name.clone(), node);
            self.fresh.insert((directory, name));
        } else {
            entries.remove(&name);
        }
    }

    fn add(&mut self, node: Node) -> usize {
        self.tree.nodes.push(node);
        self.tree.nodes.len() - 1
    }

    /// Resolves the parent of an entry inside the tree, and creates directories where there are none if `creates` is set.
    fn directory(&mut self, names: &[&[u8]], creates: bool) -> io::Result<Option<usize>> {
        let mut walk = Walk::new(&names.join(&b'/'));
        while let Some(name) = walk.next_name(&self.tree) {
            let current = walk.current();
            let next = match self.child(current, &name).map(|node| (node, &self.tree.nodes[node].content)) {
                Some((node, Content::Directory(_) | Content::Link(_))) => node,
                _ if creates && name.starts_with(WHITEOUT) => {
                    return Err(invalid("its path leads into a whiteout"));
                }
                _ if creates => self.usage.add_file(0).map(|()| self.add(implicit_directory()))?,
                _ => return Ok(None),
            };
            if creates && self.tree.entries(next).is_some() {
                self.set((current, name), Some(next));
            }
            walk.enter(&self.tree, next).map_err(|_| invalid("its path has too many symbolic links"))?;
        }
        Ok(Some(walk.current()))
    }

    fn places(&self, directory: usize) -> Vec<Place> {
        self.tree
            .entries(directory)
            .into_iter()
            .flatten()
            .map(|(name, _)| (directory, name.clone()))
            .collect()
    }

    /// Removes what lower layers have put at and below some places.
    fn hide(&mut self, mut places: Vec<Place>) {
        while let Some(place) = places.pop() {
            match self.child(place.0, &place.1) {
                Some(node) if self.fresh.contains(&place) => places.extend(self.places(node)),
                _ => self.set(place, None),
            }
        }
    }

    fn store(&self, entry: &mut Entry<'_, &mut dyn Read>) -> io::Result<Content> {
        if entry.size() == 0 {
            return Ok(Content::File(EMPTY.into(), 0));
        }
        let name = PathBuf::from(self.tree.nodes.len().to_string());
        let mut file = BufWriter::with_capacity(BUFFER_BYTES, create(&self.tree.store.join(&name))?);
        let size = io::copy(entry, &mut file)?;
        file.flush().map(|()| Content::File(name, size))
    }

    fn linked(&mut self, target: &[u8]) -> io::Result<usize> {
        let mut names = components(target);
        let name = names.pop().unwrap_or_default();
        let node = self.directory(&names, false)?.and_then(|parent| self.child(parent, name));
        node.filter(|node| self.tree.entries(*node).is_none()).ok_or_else(|| {
            invalid(format!(
                "it is a hard link to {}, which is not a file of the image",
                target.escape_ascii()
            ))
        })
    }

    fn apply_entry(&mut self, path: &[u8], entry: &mut Entry<'_, &mut dyn Read>) -> io::Result<()> {
        self.usage.add_file(entry.size())?;
        let (header, target) =
            (entry.header().clone(), entry.link_name_bytes().unwrap_or_default().into_owned());
        [path, &target].into_iter().try_for_each(check_path)?;
        let mut parents = components(path);
        let name = parents.pop().unwrap_or_default();
        if header.entry_type().is_pax_global_extensions() || parents.iter().any(|it| it.starts_with(WHITEOUT))
        {
            return Ok(());
        }
        if let Some(hidden) = name.strip_prefix(WHITEOUT) {
            if let Some(parent) = self.directory(&parents, name == OPAQUE)? {
                self.hide(if name == OPAQUE { self.places(parent) } else { vec![(parent, hidden.to_vec())] });
            }
            return Ok(());
        }
        if entry
            .pax_extensions()?
            .into_iter()
            .flatten()
            .flatten()
            .any(|it| it.key_bytes().starts_with(b"GNU.sparse."))
        {
            return Err(io::Error::new(
                ErrorKind::Unsupported,
                "it is sparse; write the layer without `--sparse`",
            ));
        }
        let parent = self.directory(&parents, true)?.unwrap_or(Tree::ROOT);
        let place = (parent, name.to_vec());
        let id = |id: io::Result<u64>| u32::try_from(id.unwrap_or(0)).unwrap_or(OVERFLOW_ID);
        let node = |content| Node {
            content,
            permissions: header.mode().unwrap_or(0) & 0o7777,
            owner: (id(header.uid()), id(header.gid())),
            modified: header.mtime().unwrap_or(0).min(u32::MAX.into()),
        };
        let position = match header.entry_type() {
            kind if kind.is_dir() || kind.is_file() && path.ends_with(b"/") => {
                let existing = if name.is_empty() { Some(Tree::ROOT) } else { self.child(parent, name) };
                let existing = existing.filter(|it| self.tree.entries(*it).is_some());
                let position = existing.unwrap_or_else(|| self.add(implicit_directory()));
                let old = &mut self.tree.nodes[position];
                *old = node(std::mem::replace(&mut old.content, Content::Fifo));
                Some(position)
            }
            _ if name.is_empty() => return Err(invalid("the root is not a directory")),
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                Some(self.store(entry).map(|content| self.add(node(content)))?)
            }
            EntryType::Symlink if target.is_empty() => return Err(invalid("its target is empty")),
            EntryType::Symlink => Some(self.add(node(Content::Link(target)))),
            EntryType::Link => Some(self.linked(&target)?),
            EntryType::Fifo => Some(self.add(node(Content::Fifo))),
            // Hosts have only the simulated devices.
            EntryType::Char | EntryType::Block => None,
            kind => return Err(invalid(format!("its type `{}` is unknown", kind.as_byte().escape_ascii()))),
        };
        if !name.is_empty() {
            self.set(place, position);
        }
        Ok(())
    }

    /// Applies an uncompressed layer.
    pub fn apply(&mut self, layer: &mut dyn Read) -> io::Result<()> {
        self.fresh.clear();
        stream::for_each_entry(layer, |entry| {
            let path = entry.path_bytes().into_owned();
            self.apply_entry(&path, entry)
                .map_err(within(path[..path.len().min(NAME_BYTES_MAX)].escape_ascii()))
        })
    }

    /// Drops the files that no longer have a name, and numbers the others by depth and name.
    pub fn finish(self) -> io::Result<Tree> {
        let Tree { store, nodes, .. } = self.tree;
        let mut old: Vec<_> = nodes.into_iter().map(Some).collect();
        let (mut order, mut numbers, mut nodes) = (vec![Tree::ROOT], BTreeMap::new(), Vec::new());
        while let Some(mut node) = order.get(nodes.len()).and_then(|position| old[*position].take()) {
            if let Content::Directory(entries) = &mut node.content {
                for child in entries.values_mut() {
                    *child = *numbers.entry(*child).or_insert_with(|| {
                        order.push(*child);
                        order.len() - 1
                    });
                }
            }
            nodes.push(node);
        }
        for node in old.into_iter().flatten() {
            if let Content::File(name, 1..) = node.content {
                fs::remove_file(store.join(name))?;
            }
        }
        Ok(Tree::new(store, nodes))
    }
}

/// Verifies and applies the layers of an image, whose configuration has the `digests` of their uncompressed forms.
pub(super) fn unpack(
    archive: &Archive,
    layers: &[Blob],
    digests: &[Digest],
    store: &Path,
) -> io::Result<Tree> {
    if layers.len() != digests.len() {
        let (listed, expected) = (layers.len(), digests.len());
        return Err(invalid(format!(
            "the manifest lists {listed} layers, but the configuration lists {expected}"
        )));
    } else if layers.len() > LAYERS_MAX {
        return Err(exceeded(format!("{LAYERS_MAX} layers")));
    }
    let mut builder = Builder::new(store)?;
    for (layer, digest) in layers.iter().zip(digests) {
        let open = || archive.member(&layer.member)?.ok_or_else(|| invalid("it is missing"));
        let mut apply = || {
            if let Some(stored) = layer.digest.as_ref().filter(|it| *it != digest) {
                Hashed::new(open()?).verify(stored)?;
            }
            let mut stream = Hashed::new(stream::decompressed(open()?)?);
            builder.apply(&mut stream)?;
            stream.verify(digest)
        };
        apply().map_err(within(format!("the layer {}", layer.member)))?;
    }
    builder.finish()
}
