//! The directory of unpacked images, which concurrent commands share.
//!
//! An image is a directory that is named by its digest, with an index and the contents of its files. The holder of the lock fills
//! `partial` and renames it, so readers need no lock, and a kill leaves only `partial`. Nothing is synced: the index has a
//! checksum and the sizes of the files, and an image that does not match them is unpacked again.

use std::fs::{self, File};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use eraft_testbed_os::tree::{Content, Node, Tree};
use rustix::fs::StatVfsMountFlags;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::archive::Archive;
use super::config::Document;
use super::digest::Digest;
use super::error::{ImageError, Reason, within};
use super::manifests::Listed;
use super::{CACHE_VARIABLE, Image, checksum, layers};

/// It changes with the format.
const DIRECTORY: &str = "images-1";
/// The name changes with the format. An image without this file is unpacked again in its place.
const INDEX: &str = "index-2";

pub(super) struct Cache(PathBuf);

fn remove(directory: &Path) -> io::Result<()> {
    fs::remove_dir_all(directory)
        .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

impl Cache {
    /// Returns the directory that the environment names, which may not exist yet.
    pub fn location() -> PathBuf {
        let variable = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
        let caches = || variable("XDG_CACHE_HOME").or_else(|| Some(std::env::home_dir()?.join(".cache")));
        variable(CACHE_VARIABLE).unwrap_or_else(|| caches().unwrap_or_default().join("eraft-testbed"))
    }

    pub fn new(location: &Path) -> Result<Self, ImageError> {
        let open = || {
            let root = location.join(DIRECTORY);
            fs::create_dir_all(&root)?;
            if rustix::fs::statvfs(&root)?.f_flag.contains(StatVfsMountFlags::NOEXEC) {
                return Err(io::Error::other("it is mounted with noexec"));
            }
            root.canonicalize().map(Self)
        };
        Ok(open().map_err(|error| Reason::Cache(location.to_owned(), error))?)
    }

    /// Reads only the index of an image.
    pub fn load_unchecked(&self, id: &Digest) -> Option<Image> {
        let store = self.0.join(id.hex());
        let bytes = fs::read(store.join(INDEX)).ok()?;
        let (config, tree): (&[u8], Tree) = postcard::from_bytes(checksum::verify(&bytes)?).ok()?;
        let config = Document::parse(config).ok()?.into_config();
        let tree = Tree::new(store, tree.nodes);
        // The runs are forked from this process, and inherit the counts.
        tree.link_counts(Tree::ROOT);
        Some(Image { digest: id.to_string(), tree: Arc::new(tree), config })
    }

    /// Returns `None` also if a power loss or a cleaning tool has damaged the image.
    pub fn load(&self, id: &Digest) -> Option<Image> {
        self.load_unchecked(id).filter(|Image { tree, .. }| {
            tree.nodes.iter().all(|Node { content, .. }| match content {
                Content::File(name, size) => {
                    tree.store.join(name).metadata().is_ok_and(|it| it.len() == *size)
                }
                _ => true,
            })
        })
    }

    /// Unpacks an image, unless that has been done. `source` describes its archive.
    pub fn add(
        &self,
        image: &Listed,
        source: &str,
        open: impl FnOnce() -> io::Result<Archive>,
    ) -> Result<Image, ImageError> {
        if let Some(image) = self.load(&image.id) {
            return Ok(image);
        }
        let failed = |error| ImageError::from(Reason::Cache(self.0.clone(), error));
        let lock = File::options().append(true).create(true).open(self.0.join("lock")).map_err(failed)?;
        lock.lock().map_err(failed)?;
        if let Some(image) = self.load(&image.id) {
            return Ok(image);
        }
        if io::stderr().is_terminal() {
            let _ = writeln!(
                io::stderr(),
                "unpacking an image from {}",
                eraft_checker::internal::text::escaped(source)
            );
        }
        let (partial, complete) = (self.0.join("partial"), self.0.join(image.id.hex()));
        remove(&partial).and_then(|()| fs::create_dir(&partial)).map_err(failed)?;
        let unpack = |archive: Archive| {
            let config = image.config.read(&archive)?;
            let tree = layers::unpack(&archive, &image.layers, Document::parse(&config)?.layers(), &partial)?;
            let index = postcard::to_vec(&(config, tree)).map_err(io::Error::other)?;
            checksum::write(File::create(partial.join(INDEX))?, &index)
        };
        open().and_then(unpack).map_err(|error| {
            let _ = remove(&partial);
            Reason::Unreadable(source.to_owned(), error)
        })?;
        remove(&complete).and_then(|()| fs::rename(&partial, &complete)).map_err(failed)?;
        self.load_unchecked(&image.id).ok_or_else(|| failed(io::Error::other("a new index cannot be read")))
    }

    /// Creates a file without a name.
    pub fn temporary_file(&self) -> io::Result<File> {
        tempfile::tempfile_in(&self.0).map_err(within(format!("the cache {}", self.0.display())))
    }

    fn memo(&self, key: &str) -> PathBuf {
        self.0.join(format!("{}.json", Digest::of(key.as_bytes()).hex()))
    }

    /// Keeps a result that is slow to compute. It may be lost.
    pub fn remember(&self, key: &str, value: &impl Serialize) {
        let _ = serde_json::to_vec(value).map(|bytes| fs::write(self.memo(key), bytes));
    }

    pub fn recall<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_slice(&fs::read(self.memo(key)).ok()?).ok()
    }
}
