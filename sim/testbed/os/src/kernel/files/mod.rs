//! The disk of each host, and the system calls on its files.

mod contents;
mod directories;
mod disk;
mod faults;
mod generated;
mod images;
mod inotify;
mod io;
mod locks;
mod lookups;
mod losses;
mod mappings;
mod memory;
mod metadata;
mod mounts;
mod open;
mod owners;
mod pages;
mod paths;
mod permissions;
mod remains;
mod reports;
mod saved;
mod space;
mod states;
mod sync;
mod transfer;
mod volumes;

use std::collections::BTreeMap;
use std::path::PathBuf;

use disk::{Disk, ROOT};
pub(super) use disk::{Inode, Kind};
pub(super) use generated::Generated;
pub(super) use mounts::HOSTS_FILE;
pub(super) use owners::Capabilities;
pub(super) use paths::{MOUNTS, WRITE};
pub(super) use transfer::{copy, splice, transfer_at};

use super::abi::PAGE;
use super::container::{Container, HostSetup};
use super::descriptors::{Descriptors, EXECUTABLE};
use super::interface::{Conditions, DiskFault, DiskModel, Host, TornWrite};
use super::layer::rests_on;
use super::waiting::{Due, Process};

/// A file on the disk of a host.
pub(crate) type Found = (Host, Inode);

/// The part of a process that concerns files.
#[derive(Clone)]
struct Context {
    directory: Found,
    /// The share through which it has reached that directory.
    share: Option<usize>,
    /// The directory and the share of `chroot`.
    root: Option<(Found, Option<usize>)>,
    umask: u32,
    executable: Vec<u8>,
    credentials: owners::Credentials,
}

impl Context {
    fn new(host: Host) -> Self {
        Self {
            directory: (host, ROOT),
            share: None,
            root: None,
            umask: 0o022,
            executable: EXECUTABLE.to_vec(),
            credentials: Default::default(),
        }
    }
}

pub(crate) struct Files {
    descriptors: Descriptors,
    disks: Vec<Disk>,
    /// What each host was created with.
    pub setups: Vec<HostSetup>,
    faults: Vec<DiskFault>,
    /// The write that a fault has torn, until the driver takes it.
    torn: Option<TornWrite>,
    contexts: Vec<Context>,
    /// The real files that have been opened. They stay open, so their descriptors are never reused.
    sources: BTreeMap<PathBuf, mounts::Source>,
    shares: Vec<volumes::Share>,
    /// The share through which the current call has last reached a file.
    share: Option<usize>,
    /// The generated files that have been filled for the current call.
    current: Vec<Inode>,
    /// The number of renames that inotify has reported.
    renames: u32,
    /// The open file that the current call has used, and whether the last file that it has looked at is a mounted one.
    used: (Option<Found>, bool),
    /// The file that the current call has written. A copy uses its source after that.
    written: Option<Found>,
}

rests_on!(Files, descriptors: Descriptors);

impl Files {
    pub fn new(descriptors: Descriptors) -> Self {
        Self {
            descriptors,
            disks: Vec::new(),
            setups: Vec::new(),
            faults: Vec::new(),
            torn: None,
            contexts: vec![Context::new(0)],
            sources: BTreeMap::new(),
            shares: Vec::new(),
            share: None,
            current: Vec::new(),
            renames: 0,
            used: (None, false),
            written: None,
        }
    }

    pub fn add_host(&mut self, names: Vec<String>) -> Host {
        let host = self.descriptors.add_host(names);
        self.disks.push(Disk::new(self.wall_time(host)));
        let first = self.now() + space::WRITE_BACK_PERIOD;
        self.schedule(first, Due::WriteBack(host));
        host
    }

    /// Completes a new host. An image replaces its disk.
    pub fn set_up(&mut self, host: Host, setup: HostSetup, has_programs: bool) {
        setup.container.iter().for_each(|container| self.disks[host] = Disk::of_image(container));
        self.disks[host].has_refined_root = has_programs && (setup.has_own_root || setup.container.is_some());
        self.setups.push(setup);
    }

    /// The image of a host, if it has one.
    pub fn container(&self, host: Host) -> Option<&Container> {
        self.setups[host].container.as_ref()
    }

    /// The number that open files and mappings of a disk share until they become invalid. Those of a container stay valid,
    /// because other hosts may use its volumes.
    fn generation(&self, host: Host) -> u64 {
        if self.disks[host].is_container() { 0 } else { self.machine(host).generation }
    }

    pub fn add_process(&mut self, process: Process, parent: Option<usize>) -> usize {
        let context =
            parent.map_or_else(|| Context::new(process.host), |parent| self.contexts[parent].clone());
        self.contexts.push(context);
        self.descriptors.add_process(process, parent)
    }

    fn context(&mut self) -> &mut Context {
        &mut self.contexts[self.descriptors.caller()]
    }

    /// Begins a call, for [`Self::uses_mount`] and [`Self::used_file`].
    pub fn forget_use(&mut self) {
        self.used = (None, false);
        self.written = None;
    }

    pub fn uses_mount(&self) -> bool {
        self.used.1
    }

    pub fn used_file(&self) -> Option<Vec<u8>> {
        self.written.or(self.used.0).map(|found| self.path_of(found))
    }

    /// Whether that file is in a volume on a disk.
    pub fn uses_volume(&self) -> bool {
        self.used.0.is_some_and(|(host, inode)| {
            self.disks[host].files[inode].volume > 0
                && self.disks[host].system(inode) == volumes::System::Ext4
        })
    }

    /// The path of a process's working directory.
    pub fn directory(&self, process: usize) -> Vec<u8> {
        self.path_through(self.contexts[process].share, self.contexts[process].directory)
    }

    /// The current call must have just found the directory.
    pub fn set_directory(&mut self, process: usize, directory: Found) {
        (self.contexts[process].directory, self.contexts[process].share) = (directory, self.share);
    }

    /// The path of a process's executable.
    pub fn executable(&mut self, process: usize) -> &mut Vec<u8> {
        &mut self.contexts[process].executable
    }

    pub fn permissions(&self, (host, inode): Found) -> u32 {
        self.disks[host].files[inode].permissions
    }

    pub fn umask(&mut self, mask: u32) -> usize {
        std::mem::replace(&mut self.context().umask, mask & 0o777) as usize
    }

    pub fn set_disk(&mut self, host: Host, model: DiskModel, sector_bytes: usize, size: usize) {
        let disk = &mut self.disks[host];
        disk.space.size = size;
        (disk.model, disk.sector_bytes) = (model, sector_bytes.min(PAGE).next_power_of_two());
    }

    pub fn set_conditions(&mut self, host: Host, conditions: Conditions) {
        self.disks[host].has_space_left |=
            conditions.is_disk_full && !self.machine(host).conditions.is_disk_full;
        if self.descriptors.set_conditions(host, conditions) {
            self.reset_alarms(host);
        }
    }

    /// Removes the files of each `tmpfs` of a host.
    pub fn clear_memory(&mut self, host: Host) {
        self.disks[host].clear_memory();
    }

    /// Releases the locks and mappings of a host whose files have been closed.
    pub fn stop_disk(&mut self, host: Host) {
        if self.disks[host].is_container() {
            for other in self.hosts() {
                self.release_locks(
                    other,
                    |_, it| matches!(it, locks::Owner::Process(of, _) if of == Some(host)),
                );
                self.disks[other].watches.retain(|watch| self.descriptors.host_of(watch.instance) != host);
            }
        } else {
            self.release_locks(host, |_, _| true);
            self.disks[host].watches.clear();
            self.disks[host].fifos.clear();
        }
        let disk = &mut self.disks[host];
        for (inode, file) in disk.files.iter_mut().enumerate() {
            file.contents.unmap(disk.mapped_by_others.contains(&inode));
        }
    }

    /// A hash of all that has been stored through mappings of the files that a host still has.
    pub fn hash_stores(&mut self, host: Host) -> u64 {
        self.disks[host].collect_stores();
        let files = self.disks[host].files.iter().filter(|file| file.storage == disk::Storage::Disk);
        files.fold(0, |hash, file| hash.rotate_left(1) ^ file.contents.stores)
    }

    /// Returns a description of each change that is undone.
    pub fn lose_power(&mut self, host: Host) -> Vec<String> {
        self.disks[host].lose_power(&mut self.descriptors.machine_mut(host).random)
    }
}
