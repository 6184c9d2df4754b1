//! The system calls that read and change the attributes of files.

use libc::{AT_EMPTY_PATH, AT_SYMLINK_NOFOLLOW};

use super::disk::{Kind, Storage, Times};
use super::paths::{NAME_BYTES_MAX, WRITE};
use super::permissions::{EFFECTIVE, REAL};
use super::volumes::System;
use super::{Files, Found};
use crate::kernel::abi::{Call, Fd, PAGE, Plain, Result, SECOND, Text, USER, errno};
use crate::kernel::descriptors::{Device, Id, RealFile};
use crate::kernel::interface::DiskChange;

const INODES: u64 = 1 << 24;

/// The attributes that `stat` and `statx` share.
#[derive(Default)]
struct Status {
    /// The major and the minor number.
    device: (u32, u32),
    /// The same for a special file itself.
    special: (u32, u32),
    inode: usize,
    mode: u32,
    owner: (u32, u32),
    links: usize,
    size: usize,
    allocated: usize,
    times: Times,
}

impl Status {
    fn stat(&self) -> libc::stat {
        let (mut it, time) =
            (libc::stat::zero(), |time: u64| ((time / SECOND) as i64, (time % SECOND) as i64));
        (it.st_dev, it.st_ino) = (libc::makedev(self.device.0, self.device.1), self.inode as u64);
        it.st_rdev = libc::makedev(self.special.0, self.special.1);
        (it.st_mode, it.st_nlink, (it.st_uid, it.st_gid)) = (self.mode, self.links as u64, self.owner);
        (it.st_size, it.st_blksize, it.st_blocks) =
            (self.size as i64, PAGE as i64, self.allocated as i64 / 512);
        (it.st_atime, it.st_atime_nsec) = time(self.times.accessed);
        (it.st_mtime, it.st_mtime_nsec) = time(self.times.modified);
        (it.st_ctime, it.st_ctime_nsec) = time(self.times.changed);
        it
    }

    fn statx(&self) -> libc::statx {
        let (mut it, time) =
            (libc::statx::zero(), |time: u64| ((time / SECOND) as i64, (time % SECOND) as u32));
        ((it.stx_dev_major, it.stx_dev_minor), it.stx_ino) = (self.device, self.inode as u64);
        (it.stx_mode, it.stx_nlink, (it.stx_uid, it.stx_gid)) =
            (self.mode as u16, self.links as u32, self.owner);
        (it.stx_size, it.stx_blksize, it.stx_blocks) =
            (self.size as u64, PAGE as u32, self.allocated as u64 / 512);
        (it.stx_atime.tv_sec, it.stx_atime.tv_nsec) = time(self.times.accessed);
        (it.stx_mtime.tv_sec, it.stx_mtime.tv_nsec) = time(self.times.modified);
        (it.stx_ctime.tv_sec, it.stx_ctime.tv_nsec) = time(self.times.changed);
        (it.stx_btime.tv_sec, it.stx_btime.tv_nsec) = time(self.times.created);
        (it.stx_rdev_major, it.stx_rdev_minor) = self.special;
        it.stx_mask = libc::STATX_BASIC_STATS | libc::STATX_BTIME;
        it
    }
}

impl Files {
    /// Finds the file at a path, or that of the descriptor itself if the path is null. A socket or a pipe has none.
    fn target(&mut self, call: &Call, directory: Fd, path: Text, flags: i32) -> Result<Option<Found>> {
        if path != Text::NULL {
            return self.find(directory, &call.text(path)?, flags).map(Some);
        }
        self.is_file(self.lookup_usable(directory)?)
            .then(|| self.find(directory, b"", AT_EMPTY_PATH))
            .transpose()
    }

    fn file_status(&self, (host, inode): Found) -> Status {
        let file = &self.disks[host].files[inode];
        let (size, allocated) = match &file.kind {
            Kind::Directory => (PAGE, PAGE),
            Kind::Link(target) => (target.len(), 0),
            _ if file.storage == Storage::Generated => (0, 0),
            _ if file.origin.is_some() && file.source.is_some() => {
                (file.contents.len(), file.contents.len().next_multiple_of(PAGE))
            }
            _ => (file.contents.len(), file.contents.allocated_bytes()),
        };
        Status {
            device: self.device((host, inode)),
            owner: self.owner((host, inode)),
            special: if let Kind::Device(device) = file.kind { device.numbers() } else { (0, 0) },
            inode,
            mode: file.mode(),
            links: self.disks[host].links(inode),
            size,
            allocated,
            times: file.times,
        }
    }

    fn description_status(&mut self, id: Id) -> Status {
        let device = self.get::<Device>(id).copied();
        match device.and_then(|device| self.find(Fd::CWD, device.path().as_bytes(), 0).ok()) {
            Some(found) => self.file_status(found),
            None => Status {
                mode: self.object(id).mode(),
                inode: self.object(id).inode().unwrap_or(id),
                links: 1,
                owner: self.own_ids(),
                ..Status::default()
            },
        }
    }

    /// `fstatat` and `statx`. A null path is empty.
    pub fn status(
        &mut self,
        call: &mut Call,
        directory: Fd,
        path: Text,
        buffer: usize,
        flags: i32,
    ) -> Result {
        let path = if path == Text::NULL { Vec::new() } else { call.text(path)? };
        let is_descriptor = path.is_empty() && flags & AT_EMPTY_PATH != 0 && directory != Fd::CWD;
        let id = is_descriptor.then(|| self.lookup(directory)).transpose()?;
        if let Some(real) = id.and_then(|id| self.get::<RealFile>(id)) {
            return real.forward(call, 0);
        }
        let status = match id.filter(|id| !self.is_file(*id)) {
            Some(id) => self.description_status(id),
            None => {
                let found = self.find(directory, &path, flags)?;
                match self.inode(found).description.filter(|_| flags & AT_SYMLINK_NOFOLLOW == 0) {
                    Some(id) => self.description_status(id),
                    None => self.file_status(found),
                }
            }
        };
        if buffer == 0 {
            return errno(libc::EFAULT);
        } else if call.number == libc::SYS_statx {
            call.memory.write(buffer, status.statx());
        } else {
            call.memory.write(buffer, status.stat());
        }
        Ok(0)
    }

    pub fn faccessat(&mut self, call: &Call, directory: Fd, path: Text, mode: u32, flags: i32) -> Result {
        if mode > 7 {
            return errno(libc::EINVAL);
        }
        let found = self.find(directory, &call.text(path)?, flags)?;
        self.permit_as(if flags & libc::AT_EACCESS == 0 { REAL } else { EFFECTIVE }, found, mode << 6)
            .map(|()| 0)
    }

    /// `statfs`, or `fstatfs` if the path is null.
    pub fn statfs(&mut self, call: &Call, directory: Fd, path: Text, buffer: usize) -> Result {
        let found = match path {
            Text::NULL if self.is_file(self.lookup(directory)?) => {
                Some(self.find(directory, b"", AT_EMPTY_PATH)?)
            }
            _ => self.target(call, directory, path, 0)?,
        };
        let (host, mut status) = (found.map_or(self.host(), |found| found.0), libc::statfs::zero());
        status.f_type = match found.map(|(host, inode)| self.disks[host].system(inode)) {
            Some(System::Ext4) => libc::EXT4_SUPER_MAGIC,
            Some(System::Proc) => libc::PROC_SUPER_MAGIC,
            Some(System::Sysfs) => libc::SYSFS_MAGIC,
            Some(System::Tmpfs) | None => libc::TMPFS_MAGIC,
        };
        let free = if self.machine(host).conditions.is_disk_full { 0 } else { self.disks[host].free_bytes() };
        [status.f_blocks, status.f_bfree, status.f_bavail] =
            [self.disks[host].space.size, free, free].map(|bytes| (bytes / PAGE) as u64);
        (status.f_bsize, status.f_frsize, status.f_namelen) =
            (PAGE as i64, PAGE as i64, NAME_BYTES_MAX as i64);
        (status.f_files, status.f_ffree) = (INODES, INODES);
        call.reply(buffer, status)
    }

    /// Like [`Self::target`], for a call that changes attributes.
    fn changeable(&mut self, call: &Call, directory: Fd, path: Text, flags: i32) -> Result<Option<Found>> {
        let found = self.target(call, directory, path, flags)?;
        found.map_or(Ok(()), |found| self.check_writable(found)).and(Ok(found))
    }

    /// Notes that the attributes of a file are about to change.
    fn touch(&mut self, found: Found) -> Result<()> {
        if self.disks[found.0].has_crash_points {
            self.check_operation(found)?;
            self.note_change(found, DiskChange::Attributes);
        }
        self.inode(found).times.changed = self.wall_time(found.0);
        self.report_use(found, libc::IN_ATTRIB);
        Ok(())
    }

    /// `fchmodat`, or `fchmod` if the path is null.
    pub fn chmod(&mut self, call: &Call, directory: Fd, path: Text, mode: u32) -> Result {
        let Some(found) = self.changeable(call, directory, path, 0)? else { return Ok(0) };
        let permissions = self.permitted_mode(found, mode)?;
        self.touch(found)?;
        self.inode(found).permissions = permissions;
        Ok(0)
    }

    /// `fchownat`, or `fchown` if the path is null.
    pub fn chown(&mut self, call: &Call, directory: Fd, path: Text, owners: [u32; 2], flags: i32) -> Result {
        let found = self.changeable(call, directory, path, flags)?;
        if !self.disks[self.host()].is_container() {
            found.map(|found| self.touch(found)).transpose()?;
            return if owners.iter().all(|id| matches!(*id, USER | u32::MAX)) {
                Ok(0)
            } else {
                errno(libc::EPERM)
            };
        }
        // Pipes and sockets have no owner.
        if let Some(found) = found.filter(|found| self.inode(*found).description.is_none()) {
            let owner = self.permitted_owner(found, owners)?;
            self.touch(found)?;
            self.set_owner(found, owner);
        }
        Ok(0)
    }

    /// `utimensat` and its predecessors. Without times, both become the current one.
    pub fn set_times(
        &mut self,
        call: &Call,
        directory: Fd,
        path: Text,
        given: Option<[[i64; 2]; 2]>,
        flags: i32,
    ) -> Result {
        let flags = flags & (AT_SYMLINK_NOFOLLOW | AT_EMPTY_PATH);
        let Some(found) = self.changeable(call, directory, path, flags)? else { return Ok(0) };
        match given {
            _ if self.owns(found) => {}
            None | Some([[_, libc::UTIME_NOW], [_, libc::UTIME_NOW]]) => self.permit(found, WRITE)?,
            Some([[_, libc::UTIME_OMIT], [_, libc::UTIME_OMIT]]) => return Ok(0),
            Some(_) => return errno(libc::EPERM),
        }
        self.touch(found)?;
        let times = &mut self.inode(found).times;
        let convert = |[seconds, nanos]: [i64; 2], old: u64| match nanos {
            libc::UTIME_NOW => Ok(times.changed),
            libc::UTIME_OMIT => Ok(old),
            _ if nanos as u64 >= SECOND => errno(libc::EINVAL),
            // A file system clamps a time that it cannot store.
            _ => Ok((seconds.max(0) as u64).saturating_mul(SECOND).saturating_add(nanos as u64)),
        };
        let [accessed, modified] = given.unwrap_or([[0, libc::UTIME_NOW]; 2]);
        (times.accessed, times.modified) =
            (convert(accessed, times.accessed)?, convert(modified, times.modified)?);
        times.given = times.modified;
        Ok(0)
    }
}
