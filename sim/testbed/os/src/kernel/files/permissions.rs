//! The owners of files, and what a process may do with them. On a host without an image, one user owns everything.

use libc::{EACCES, EPERM, S_ISGID, S_ISUID, S_ISVTX, S_IXGRP};

use super::disk::{File, Kind, Storage};
use super::paths::{SEARCH, WRITE};
use super::{Files, Found};
use crate::kernel::abi::{Result, USER, errno};

const CAP_CHOWN: u64 = 1;
const CAP_DAC_OVERRIDE: u64 = 1 << 1;
const CAP_FOWNER: u64 = 1 << 3;
const CAP_FSETID: u64 = 1 << 4;

/// The positions of IDs in the credentials.
pub(super) const REAL: usize = 0;
pub(super) const EFFECTIVE: usize = 1;

impl File {
    fn clear_set_id(&mut self) {
        self.permissions &= !(S_ISUID | if self.permissions & S_IXGRP == 0 { 0 } else { S_ISGID });
    }
}

impl Files {
    /// The user and the group of a file.
    pub fn owner(&self, (host, inode): Found) -> (u32, u32) {
        match &self.disks[host].files[inode] {
            _ if !self.disks[host].is_container() => (USER, USER),
            file if file.storage == Storage::Generated => {
                self.subject_ids((host, inode)).unwrap_or(file.owner)
            }
            file => file.owner,
        }
    }

    /// The effective user and group of the process that a file in `/proc/PID` describes.
    fn subject_ids(&self, (host, inode): Found) -> Option<(u32, u32)> {
        let path = String::from_utf8(self.disks[host].path(inode)?).ok()?;
        let id: usize = path.split('/').nth(2)?.parse().ok()?;
        let number = (0..self.contexts.len())
            .rfind(|it| (self.process(*it).host, self.process(*it).id) == (host, id))?;
        Some(self.effective_ids(number))
    }

    fn effective_ids(&self, process: usize) -> (u32, u32) {
        let credentials = self.credentials(process);
        (credentials.users[EFFECTIVE], credentials.groups[EFFECTIVE])
    }

    /// The effective user and group of the caller.
    pub(super) fn own_ids(&self) -> (u32, u32) {
        self.effective_ids(self.caller())
    }

    fn is_member(&self, group: u32, ids: usize) -> bool {
        let credentials = self.credentials(self.caller());
        credentials.groups[ids] == group || credentials.supplementary.contains(&group)
    }

    /// Whether the caller may act as the owner of a file.
    pub(super) fn owns(&self, found: Found) -> bool {
        self.owner(found).0 == self.own_ids().0 || self.is_capable(CAP_FOWNER)
    }

    /// `wanted` has the bits of the owner.
    pub fn permit(&self, found: Found, wanted: u32) -> Result<()> {
        self.permit_as(EFFECTIVE, found, wanted)
    }

    pub(super) fn permit_as(&self, ids: usize, found: Found, wanted: u32) -> Result<()> {
        let (file, writes) = (&self.disks[found.0].files[found.1], wanted & WRITE != 0);
        if !self.disks[found.0].is_container() {
            return match file.permissions & wanted == wanted {
                true => Ok(()),
                false => errno(if file.is_mounted() && writes { libc::EROFS } else { EACCES }),
            };
        }
        if writes && matches!(file.kind, Kind::Regular | Kind::Directory) {
            self.check_writable(found)?;
        }
        let credentials = self.credentials(self.caller());
        let (user, capabilities) = (credentials.users[ids], credentials.capabilities);
        let granted = match file.owner {
            (owner, _) if owner == user => file.permissions,
            (_, group) if self.is_member(group, ids) => file.permissions << 3,
            _ => file.permissions << 6,
        };
        let usable = match (ids, user) {
            (REAL, 0) => capabilities.permitted,
            (REAL, _) => 0,
            _ => capabilities.effective,
        };
        let overrides = usable & CAP_DAC_OVERRIDE != 0
            && (wanted & SEARCH == 0 || file.is_directory() || file.permissions & 0o111 != 0)
            && !(writes && matches!(file.storage, Storage::Generated | Storage::Embedded));
        if granted & wanted == wanted || overrides { Ok(()) } else { errno(EACCES) }
    }

    /// Checks that the caller may remove or replace a name of `file` in a directory.
    pub(super) fn permit_removal(&self, directory: Found, file: Found) -> Result<()> {
        self.permit(directory, WRITE)?;
        let is_sticky = self.disks[directory.0].files[directory.1].permissions & S_ISVTX != 0;
        if is_sticky && !self.owns(directory) && !self.owns(file) { errno(EPERM) } else { Ok(()) }
    }

    /// Gives a new file to the caller, or to the group of a directory with the setgid bit.
    pub(super) fn assign_owner(&mut self, found: Found, directory: Found) {
        let (user, mut group) = self.own_ids();
        if self.disks[found.0].is_container() && self.inode(directory).permissions & S_ISGID != 0 {
            group = self.owner(directory).1;
            let (may_set, file) = (self.may_set_group_id(group), self.inode(found));
            if file.is_directory() {
                file.permissions |= S_ISGID;
            } else if !may_set {
                file.permissions &= !S_ISGID;
            }
        }
        self.inode(found).owner = (user, group);
    }

    fn may_set_group_id(&self, group: u32) -> bool {
        self.is_member(group, EFFECTIVE) || self.is_capable(CAP_FSETID)
    }

    /// The permissions that `chmod` gives a file, if the caller may change them.
    pub(super) fn permitted_mode(&self, found: Found, mode: u32) -> Result<u32> {
        let cleared = if self.may_set_group_id(self.owner(found).1) { 0 } else { S_ISGID };
        if self.owns(found) { Ok(mode & 0o7777 & !cleared) } else { errno(EPERM) }
    }

    /// The owner that `chown` gives a file, if the caller may do that. -1 keeps an ID.
    pub(super) fn permitted_owner(&self, found: Found, [user, group]: [u32; 2]) -> Result<(u32, u32)> {
        let (old, or) = (self.owner(found), |id: u32, old: u32| if id == u32::MAX { old } else { id });
        let new = (or(user, old.0), or(group, old.1));
        let is_own = (old.0, new.0) == (self.own_ids().0, old.0)
            && (new.1 == old.1 || self.is_member(new.1, EFFECTIVE));
        let is_allowed = is_own || [user, group] == [u32::MAX; 2] || self.is_capable(CAP_CHOWN);
        if is_allowed { Ok(new) } else { errno(EPERM) }
    }

    pub(super) fn set_owner(&mut self, found: Found, owner: (u32, u32)) {
        let file = self.inode(found);
        file.owner = owner;
        if !file.is_directory() {
            file.clear_set_id();
        }
    }

    /// Prepares a change to the bytes of a file.
    #[inline]
    pub(super) fn begin_change(&mut self, found: Found) -> Result<()> {
        if self.disks[found.0].is_container() {
            self.copy_up(found)?;
            if !self.is_capable(CAP_FSETID) {
                self.inode(found).clear_set_id();
            }
        }
        Ok(())
    }
}
