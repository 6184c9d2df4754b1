//! The system calls that read and change the attributes of files.

use libc::{AT_EMPTY_PATH, AT_SYMLINK_NOFOLLOW};

use super::disk::{File, Kind, Storage, Times};
use super::paths::NAME_BYTES_MAX;
use super::{Files, Found};
use crate::kernel::abi::{Call, Fd, PAGE, Plain, Result, SECOND, Text, USER, check_ids, errno};
use crate::kernel::descriptors::{Device, Id, RealFile};
use crate::kernel::interface::ATTRIBUTES;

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
        (it.st_mode, it.st_nlink, it.st_uid, it.st_gid) = (self.mode, self.links as u64, USER, USER);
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
        (it.stx_mode, it.stx_nlink, it.stx_uid, it.stx_gid) =
            (self.mode as u16, self.links as u32, USER, USER);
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
        let (machine, file) = (self.machine(host), &self.disks[host].files[inode]);
        let (size, allocated) = match &file.kind {
            Kind::Directory => (PAGE, PAGE),
            Kind::Link(target) => (target.len(), 0),
            _ if file.storage == Storage::Generated => (0, 0),
            _ => (file.contents.len(), file.contents.allocated_bytes()),
        };
        let device = match file.storage {
            // Libraries keep lists of locks by device and inode in statics, which only the restart of a program clears.
            Storage::Disk => (host as u32 + 1, self.program().map_or(machine.generation as u32, |_| 0)),
            other => (0, other as u32),
        };
        Status {
            device,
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
        self.permit(found, mode << 6).map(|()| 0)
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
        status.f_type = match found.map(|found| self.inode(found).storage) {
            Some(Storage::Disk) => libc::EXT4_SUPER_MAGIC,
            Some(Storage::Generated) => libc::PROC_SUPER_MAGIC,
            _ => libc::TMPFS_MAGIC,
        };
        let free = if self.machine(host).conditions.is_disk_full { 0 } else { self.disks[host].free_bytes() };
        [status.f_blocks, status.f_bfree, status.f_bavail] =
            [self.disks[host].space.size, free, free].map(|bytes| (bytes / PAGE) as u64);
        (status.f_bsize, status.f_frsize, status.f_namelen) =
            (PAGE as i64, PAGE as i64, NAME_BYTES_MAX as i64);
        (status.f_files, status.f_ffree) = (INODES, INODES);
        call.reply(buffer, status)
    }

    /// Returns a file whose attributes are about to change.
    fn touch(&mut self, call: &Call, directory: Fd, path: Text, flags: i32) -> Result<Option<&mut File>> {
        let Some(found) = self.target(call, directory, path, flags)? else { return Ok(None) };
        if self.inode(found).source.is_some() {
            return errno(libc::EROFS);
        }
        if self.disks[found.0].has_crash_points {
            self.check_operation(found)?;
            self.note_change(found, ATTRIBUTES);
        }
        self.inode(found).times.changed = self.wall_time(found.0);
        self.report_use(found, libc::IN_ATTRIB);
        Ok(Some(self.inode(found)))
    }

    /// `fchmodat`, or `fchmod` if the path is null.
    pub fn chmod(&mut self, call: &Call, directory: Fd, path: Text, mode: u32) -> Result {
        self.touch(call, directory, path, 0)?.into_iter().for_each(|file| file.permissions = mode & 0o7777);
        Ok(0)
    }

    /// `fchownat`, or `fchown` if the path is null. The user may not give files away.
    pub fn chown(&mut self, call: &Call, directory: Fd, path: Text, owners: [u32; 2], flags: i32) -> Result {
        self.touch(call, directory, path, flags)?;
        check_ids(&owners)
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
        let Some(File { times, .. }) =
            self.touch(call, directory, path, flags & (AT_SYMLINK_NOFOLLOW | AT_EMPTY_PATH))?
        else {
            return Ok(0);
        };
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
