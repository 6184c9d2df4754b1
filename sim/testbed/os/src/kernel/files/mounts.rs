//! The files that are on a disk from the start, including the real ones that programs can read.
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
use super::disk::{Disk, File, Inode, Kind, Name, ROOT, Storage, Times};
use super::{Files, Found};
use crate::kernel::abi::{Call, Result, SECOND, errno};
use crate::kernel::descriptors::Device;
use crate::kernel::interface::Host;

pub(crate) const HOSTS_FILE: &str = "/etc/hosts";
/// The maximum number of symbolic links that lead to a mount.
const LINKS_MAX: u32 = 40;

impl Disk {
    /// Returns the directory with a name, which is created if necessary.
    fn ensure_directory(&mut self, name: Name) -> Inode {
        let is_in_memory = self.run.is_some() && self.files[name.0].storage == Storage::Memory;
        let storage = if is_in_memory { Storage::Memory } else { Storage::Disk };
        let directory = File { kind: Kind::Directory, permissions: 0o755, storage, ..File::default() };
        self.child(&name).unwrap_or_else(|| self.add_durable(name, directory))
    }

    /// The name for an absolute path, whose directories are created if necessary.
    fn ensure_parents(&mut self, path: &Path) -> Option<Name> {
        let names = path.components().filter(|it| *it != Component::RootDir);
        let mut names: Vec<Vec<u8>> = names.map(|name| name.as_os_str().as_bytes().to_vec()).collect();
        let last = names.pop()?;
        Some((names.into_iter().fold(ROOT, |directory, name| self.ensure_directory((directory, name))), last))
    }

    /// Lets the present contents of `/run` outlast power losses.
    pub fn restore_run_at_boot(&mut self) {
        let mut pending = Vec::from_iter(self.run);
        while let Some(inode) = pending.pop() {
            self.files[inode].is_restored = true;
            pending.extend(self.entries(inode).map(|(_, child)| child));
        }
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
        let known = self.names.get(name).copied();
        self.probe.iter_mut().for_each(|(directory, is_used)| *is_used |= known == Some(*directory));
        if self.probe.is_some_and(|(directory, _)| directory == name.0) {
            self.probed_names.insert(name.1.clone());
        }
        known.or_else(|| {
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

    /// Puts a durable file at an absolute path, or replaces one. It was last modified at `time`.
    pub fn install_file(&mut self, host: Host, path: &Path, bytes: &[u8], permissions: u32, time: u64) {
        let (times, contents) =
            (Times { modified: time, ..Times::default() }, Contents::durable(bytes, bytes.len()));
        self.install(host, path, File { permissions, times, contents, ..File::default() });
    }

    pub fn install_directory(&mut self, host: Host, path: &Path, permissions: u32) {
        let disk = &mut self.disks[host];
        if let Some(inode) = disk.ensure_parents(path).map(|name| disk.ensure_directory(name)) {
            disk.files[inode].permissions = permissions;
        }
    }

    pub fn probe_directory(&mut self, host: Host, path: &Path) {
        let disk = &mut self.disks[host];
        disk.probe = disk.ensure_parents(path).map(|name| (disk.ensure_directory(name), false));
    }

    pub fn has_used_probe(&self, host: Host) -> bool {
        self.disks[host].probe.is_some_and(|(_, is_used)| is_used)
    }

    pub fn probed_names(&self, host: Host) -> Vec<String> {
        self.disks[host].probed_names.iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect()
    }

    pub fn changed_at(&self, host: Host, path: &Path) -> Option<u64> {
        let disk = &self.disks[host];
        let child = |directory, name: &OsStr| disk.names.get(&(directory, name.as_bytes().to_vec())).copied();
        Some(disk.files[path.iter().skip(1).try_fold(ROOT, child)?].times.changed)
    }

    pub(super) fn install(&mut self, host: Host, path: &Path, file: File) {
        let disk = &mut self.disks[host];
        if let Some(name) = disk.ensure_parents(path) {
            disk.add_durable(name, file);
        }
    }

    pub fn install_link(&mut self, host: Host, path: &Path, target: &[u8]) {
        self.install(host, path, File::new(Kind::Link(target.to_vec()), 0o777, Storage::Disk, 0));
    }

    /// Adds the parts of `/dev` and `/proc` that only programs have.
    pub fn install_special_files(&mut self, host: Host) {
        let link = |target: &str| File::new(Kind::Link(target.into()), 0o777, Storage::Disk, 0);
        for (path, file) in [
            ("/proc", File::new(Kind::Directory, 0o555, Storage::Generated, 0)),
            ("/dev/shm", File::new(Kind::Directory, 0o1777, Storage::Memory, 0)),
            ("/dev/full", File::new(Kind::Device(Device::Full), 0o666, Storage::Disk, 0)),
            ("/dev/fd", link("/proc/self/fd")),
            ("/dev/stdin", link("/proc/self/fd/0")),
            ("/dev/stdout", link("/proc/self/fd/1")),
            ("/dev/stderr", link("/proc/self/fd/2")),
            ("/etc/mtab", link("/proc/self/mounts")),
        ] {
            self.install(host, Path::new(path), file);
        }
    }

    pub fn refine_disk(&mut self, host: Host) {
        let disk = &mut self.disks[host];
        let run = disk.ensure_directory((ROOT, "run".into()));
        (disk.files[run].storage, disk.run) = (Storage::Memory, Some(run));
        disk.restore_run_at_boot();
    }

    pub fn is_refined(&self, host: Host) -> bool {
        self.disks[host].run.is_some()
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

    /// A program's name lookup takes its time when it opens the file of hosts.
    pub(super) fn delay_lookup(&mut self, call: &mut Call, path: &[u8]) -> Result<()> {
        if self.program().is_some() && path == HOSTS_FILE.as_bytes() {
            call.kept = Some(Box::new(()));
            let delay = self.machine(self.host()).conditions.lookup_delay;
            self.take_time(call, delay)?;
        }
        Ok(())
    }

    /// The real file that has the contents of a regular file, if there is one.
    pub fn source(&mut self, (host, inode): Found) -> Result<Option<&fs::File>> {
        let Some(path) = self.disks[host].files[inode].source.clone() else { return Ok(None) };
        self.open_source(&path).map(Some).or_else(|error| errno(error.raw_os_error().unwrap_or(libc::EIO)))
    }
}
