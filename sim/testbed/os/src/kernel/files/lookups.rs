//! Records what programs look for on a disk: the paths that they miss, and whether the check of a crash test sees what its command
//! has changed. Programs cannot observe any of this.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use super::disk::{Disk, Inode, Kind, Name, Storage};
use super::{Files, Found};
use crate::kernel::interface::{Attention, DiskChange, Host, Searches};

/// Further missing names are not recorded.
const MISSES_MAX: usize = 4_096;
/// The most paths that are recorded below one missing name.
const PATHS_MAX: usize = 256;
/// The most files whose lengths are recorded.
const LENGTHS_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Lookups {
    /// For each missing name, the paths that have ended at it, each with its starting directory.
    misses: BTreeMap<Name, BTreeSet<(Inode, Vec<u8>)>>,
    listed: BTreeSet<Inode>,
    /// The names that programs have created or removed. They do not expect anyone else to provide those.
    own_names: BTreeSet<Name>,
    /// What has changed while crash points were watched.
    changed_names: BTreeSet<Name>,
    changed_files: BTreeSet<Inode>,
    /// The names that programs have created or replaced since the probe began. Their files are not part of the state that is checked.
    probed_changes: BTreeSet<Name>,
}

impl Disk {
    /// Whether a real file could be missing from a directory. A mounted directory has all of them.
    fn may_lack_files(&self, directory: Inode) -> bool {
        let file = &self.files[directory];
        self.has_refined_root && !file.is_mounted() && file.storage == Storage::Disk
    }

    /// Notes that the resolution of `path` from the directory `start` has come to `name`.
    pub fn note_lookup(&mut self, name: &Name, found: Option<Inode>, start: Inode, path: &[u8]) {
        if let Some(inode) =
            found.filter(|_| self.probe.is_some() && !self.lookups.probed_changes.contains(name))
        {
            self.note_length(inode);
        }
        if self.probe.is_some()
            && (self.lookups.changed_names.contains(name)
                || found.is_some_and(|inode| self.is_changed(inode)))
        {
            let is_last = path.rsplit(|it| *it == b'/').find(|it| !it.is_empty()) == Some(&name.1);
            let is_on_the_way = !is_last && found.is_none_or(|inode| self.files[inode].is_directory());
            let attention = if is_on_the_way { Attention::Listed } else { Attention::Examined };
            self.notes.attention = self.notes.attention.max(attention);
        }
        let is_miss =
            found.is_none() && self.may_lack_files(name.0) && !self.lookups.own_names.contains(name);
        if is_miss && self.lookups.misses.len() < MISSES_MAX {
            let paths = self.lookups.misses.entry(name.clone()).or_default();
            if paths.len() < PATHS_MAX {
                paths.insert((start, path.to_vec()));
            }
        }
    }

    fn is_changed(&self, inode: Inode) -> bool {
        self.lookups.changed_files.contains(&inode) || self.files[inode].contents.stores != 0
    }

    fn note_length(&mut self, inode: Inode) {
        let file = &self.files[inode];
        let is_own = file.kind == Kind::Regular && file.storage == Storage::Disk && file.source.is_none();
        if is_own
            && self.notes.lengths.len() < LENGTHS_MAX
            && let Some(path) = self.shown_path(inode)
        {
            self.notes.lengths.entry(path).or_insert(file.contents.len());
        }
    }

    pub fn note_open(&mut self, inode: Inode) {
        if self.probe.is_some() && self.is_changed(inode) {
            self.notes.attention = Attention::Opened;
        }
    }

    pub fn note_listing(&mut self, directory: Inode) {
        let mut changed =
            self.lookups.changed_names.range((directory, Vec::new())..(directory + 1, Vec::new()));
        if self.probe.is_some() && changed.next().is_some() {
            self.notes.attention = self.notes.attention.max(Attention::Listed);
        }
        if self.may_lack_files(directory) {
            self.lookups.listed.insert(directory);
            self.notes.has_listed |= self.probe.is_some();
        }
    }

    /// Notes that a program creates, replaces or removes a name.
    pub fn note_name_change(&mut self, name: &Name) {
        if self.may_lack_files(name.0) {
            self.lookups.misses.remove(name);
            self.lookups.own_names.insert(name.clone());
        }
        if self.probe.is_some() {
            self.lookups.probed_changes.insert(name.clone());
        }
        if self.has_crash_points && self.files[name.0].storage == Storage::Disk {
            self.lookups.changed_names.insert(name.clone());
        }
    }

    /// `inode` is the changed file, or the directory of a changed name.
    pub fn note_file_change(&mut self, inode: Inode, change: DiskChange) {
        if !self.has_crash_points {
            return;
        }
        if !self.files[inode].is_directory() || change == DiskChange::Attributes {
            self.lookups.changed_files.insert(inode);
        }
        if self.notes.rewritten.is_some() && self.notes.rewritten != self.shown_path(inode) {
            self.notes.rewritten = None;
        }
    }

    pub fn shown_path(&self, inode: Inode) -> Option<String> {
        Some(String::from_utf8_lossy(&self.path(inode)?).into_owned())
    }
}

impl Files {
    /// Notes that a file has just lost all of its contents.
    pub(super) fn note_truncation(&mut self, (host, inode): Found) {
        let disk = &mut self.disks[host];
        if disk.has_crash_points && disk.files[inode].storage == Storage::Disk {
            disk.notes.rewritten = disk.shown_path(inode);
        }
    }

    pub fn searches(&self, host: Host) -> Searches {
        let disk = &self.disks[host];
        let path = |bytes: Vec<u8>| PathBuf::from(OsString::from_vec(bytes));
        let missed = disk.lookups.misses.values().flatten();
        let missed =
            missed.filter_map(|(start, rest)| Some(path(disk.path(*start)?).join(path(rest.clone()))));
        let listing = |directory: &Inode| {
            let own = disk.lookups.own_names.range((*directory, Vec::new())..(*directory + 1, Vec::new()));
            let names = disk
                .entries(*directory)
                .map(|(name, _)| name.to_vec())
                .chain(own.map(|(_, name)| name.clone()));
            Some((path(disk.path(*directory)?), names.map(OsString::from_vec).collect()))
        };
        let own = disk.lookups.own_names.iter().take(MISSES_MAX);
        Searches {
            created: own
                .filter_map(|(directory, name)| Some(path(disk.path(*directory)?).join(path(name.clone()))))
                .collect(),
            missed: missed.collect(),
            listed: disk.lookups.listed.iter().filter_map(listing).collect(),
        }
    }
}
