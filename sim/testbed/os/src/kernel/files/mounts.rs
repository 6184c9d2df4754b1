//! The real files that programs can read.
//!
//! A real file gets its inode when a path first names it, so everything but its contents goes through the simulated disk.

use std::collections::btree_map::Entry;
use std::ffi::OsStr;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use super::contents::Contents;
use super::disk::{Disk, File, Inode, Kind, Name, ROOT, Times};
use super::{Files, Found};
use crate::kernel::abi::{Call, Fd, Result, SECOND, errno};
use crate::kernel::descriptors::EXECUTABLE_LINK;
use crate::kernel::interface::Host;

pub(crate) const HOSTS_FILE: &str = "/etc/hosts";
/// The maximum number of symbolic links that lead to a mount.
const LINKS_MAX: u32 = 40;

impl Disk {
    /// Returns the directory with a name, which is created if necessary.
    fn ensure_directory(&mut self, name: Name) -> Inode {
        let directory = File { kind: Kind::Directory, permissions: 0o755, ..File::default() };
        self.child(&name).unwrap_or_else(|| self.add_durable(name, directory))
    }

    /// Adds a durable file that was last modified at `time`, or replaces one.
    pub fn install(&mut self, path: &Path, bytes: &[u8], time: u64) {
        let names = path.components().filter(|it| *it != Component::RootDir);
        let mut names: Vec<Vec<u8>> = names.map(|name| name.as_os_str().as_bytes().to_vec()).collect();
        let Some(last) = names.pop() else { return };
        let directory =
            names.into_iter().fold(ROOT, |directory, name| self.ensure_directory((directory, name)));
        let (times, contents) =
            (Times { modified: time, ..Times::default() }, Contents::durable(bytes, bytes.len()));
        self.add_durable((directory, last), File { permissions: 0o644, times, contents, ..File::default() });
    }

    /// Shows a real file, directory or symbolic link under a name.
    fn import(&mut self, name: Name, path: PathBuf) -> Option<Inode> {
        let (status, mut file) =
            (fs::symlink_metadata(&path).ok()?, File { permissions: 0o555, ..File::default() });
        if status.is_symlink() {
            file.kind = Kind::Link(fs::read_link(&path).ok()?.into_os_string().into_vec());
        } else if status.is_dir() {
            file.kind = Kind::Directory;
        } else if status.is_file() {
            file.permissions = if status.mode() & 0o111 == 0 { 0o444 } else { 0o555 };
            file.contents = Contents::durable(&[], status.len() as usize);
            // Python ignores its cached bytecode if the time of the source differs.
            file.times.modified = (status.mtime().max(0) as u64).saturating_mul(SECOND);
        } else {
            return None;
        }
        Some(self.add_durable(name, File { source: Some(path), ..file }))
    }

    /// Looks up a name.
    pub fn child(&mut self, name: &Name) -> Option<Inode> {
        self.names.get(name).copied().or_else(|| {
            let path = self.files[name.0].source.as_ref()?.join(OsStr::from_bytes(&name.1));
            self.import(name.clone(), path)
        })
    }

    /// Gives all entries of a real directory their inodes.
    pub fn import_entries(&mut self, directory: Inode) {
        let entries = self.files[directory].source.iter().flat_map(fs::read_dir).flatten().flatten();
        let mut names: Vec<Vec<u8>> = entries.map(|entry| entry.file_name().into_vec()).collect();
        names.sort_unstable();
        names.into_iter().for_each(|name| _ = self.child(&(directory, name)));
    }

    /// Shows a real path, and the symbolic links that lead to it. The directories above it stay simulated.
    fn mount(&mut self, path: &Path, links: u32) {
        let (mut directory, mut real, mut rest) = (ROOT, PathBuf::from("/"), path.components());
        while let Some(component) = rest.next() {
            let Component::Normal(name) = component else {
                if component == Component::ParentDir && real.pop() {
                    directory = self.parent(directory);
                }
                continue;
            };
            let (name, next) = ((directory, name.as_bytes().to_vec()), real.join(name));
            let target = fs::read_link(&next).ok();
            if target.is_none() && rest.clone().next().is_some() {
                (directory, real) = (self.ensure_directory(name), next);
                continue;
            }
            match self.child(&name) {
                None => _ = self.import(name, next),
                // An earlier mount lies below this one.
                Some(inode) => _ = self.files[inode].source.get_or_insert(next),
            }
            if let Some(target) = target.filter(|_| links < LINKS_MAX) {
                self.mount(&real.join(target).join(rest.as_path()), links + 1);
            }
            return;
        }
    }
}

impl Files {
    fn open_source(&mut self, path: &Path) -> io::Result<&fs::File> {
        Ok(match self.sources.entry(path.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(fs::File::open(path)?),
        })
    }

    /// Shows real paths on the disk of a host.
    pub fn mount(&mut self, host: Host, paths: &[PathBuf]) {
        paths.iter().filter(|path| path.exists()).for_each(|path| self.disks[host].mount(path, 0));
    }

    /// The real file that this process has opened under a descriptor.
    pub fn source_with_descriptor(&self, descriptor: usize) -> Option<PathBuf> {
        self.sources
            .iter()
            .find(|(_, file)| file.as_raw_fd() as usize == descriptor)
            .map(|(path, _)| path.clone())
    }

    pub fn real_files(&self) -> Vec<PathBuf> {
        self.sources.keys().cloned().collect()
    }

    /// The real path of a regular file, if it has one.
    pub fn source_path(&mut self, found: Found) -> Option<PathBuf> {
        let file = self.inode(found);
        file.source.clone().filter(|_| file.kind == Kind::Regular)
    }

    /// Handles the paths that mean more than a file to a program. Returns the descriptor that a path names, or changes the path.
    pub(super) fn open_special(&mut self, call: &mut Call, path: &mut Vec<u8>) -> Result<Option<Fd>> {
        let text = std::str::from_utf8(path).unwrap_or_default();
        let stream = ["/dev/stdin", "/dev/stdout", "/dev/stderr"].iter().position(|stream| *stream == text);
        let number = text.strip_prefix("/dev/fd/").or_else(|| text.strip_prefix("/proc/self/fd/"));
        let descriptor = stream.or_else(|| number?.parse().ok());
        if text == HOSTS_FILE {
            let delay = self.machine(self.host()).conditions.lookup_delay;
            call.kept = Some(Box::new(()));
            self.sleep(call, delay)?;
        } else if text == EXECUTABLE_LINK {
            path.clone_from(&self.context().executable);
        }
        Ok(descriptor.map(|it| Fd(it as i32)))
    }

    /// The real file that has the contents of a regular file, if there is one.
    pub fn source(&mut self, (host, inode): Found) -> Result<Option<&fs::File>> {
        let Some(path) = self.disks[host].files[inode].source.clone() else { return Ok(None) };
        self.open_source(&path).map(Some).or_else(|error| errno(error.raw_os_error().unwrap_or(libc::EIO)))
    }
}
