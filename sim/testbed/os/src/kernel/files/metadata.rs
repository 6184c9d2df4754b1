//! The system calls that read and change the attributes of files.

use libc::{AT_EMPTY_PATH, AT_SYMLINK_NOFOLLOW};

use super::disk::{Kind, Times};
use super::paths::NAME_BYTES_MAX;
use super::{Files, Found};
use crate::kernel::abi::{Call, Fd, PAGE, Plain, Result, SECOND, Text, USER, errno, unknown};
use crate::kernel::descriptors::RealFile;

const BLOCKS: u64 = 1 << 24;

/// The attributes that `stat` and `statx` share.
#[derive(Default)]
struct Status {
    /// The major and the minor number.
    device: (u32, u32),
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
        it.stx_mask = libc::STATX_BASIC_STATS | libc::STATX_BTIME;
        it
    }
}

impl Files {
    /// Finds the file at a path, or that of the descriptor itself if the path is null.
    fn target(&mut self, call: &Call, directory: Fd, path: Text, flags: i32) -> Result<Found> {
        if path != Text::NULL {
            self.find(directory, &call.text(path)?, flags)
        } else if self.is_file(self.lookup_usable(directory)?) {
            self.find(directory, b"", AT_EMPTY_PATH)
        } else {
            unknown(libc::EINVAL, "a descriptor that is not a file")
        }
    }

    fn file_status(&self, (host, inode): Found) -> Status {
        let (machine, file) = (self.machine(host), &self.disks[host].files[inode]);
        let (size, allocated) = match &file.kind {
            Kind::Directory => (PAGE, PAGE),
            Kind::Link(target) => (target.len(), 0),
            _ => (file.contents.len(), file.contents.allocated_bytes()),
        };
        // Libraries keep lists of locks by device and inode in statics, which a restart does not clear.
        let device = (host as u32 + 1, machine.generation as u32);
        Status {
            device,
            inode,
            mode: file.mode(),
            links: self.disks[host].links(inode),
            size,
            allocated,
            times: file.times,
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
        let mode = id.filter(|id| !self.is_file(*id)).map(|id| self.object(id).mode());
        let status = match mode {
            Some(mode) => Status { mode, inode: id.unwrap_or_default(), links: 1, ..Status::default() },
            None => self.find(directory, &path, flags).map(|found| self.file_status(found))?,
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
        let (host, _) = match path {
            Text::NULL if self.lookup(directory).is_ok_and(|id| self.file(id).is_ok()) => {
                self.find(directory, b"", AT_EMPTY_PATH)?
            }
            _ => self.target(call, directory, path, 0)?,
        };
        let free = if self.machine(host).conditions.is_disk_full { 0 } else { BLOCKS / 2 };
        let mut status = libc::statfs::zero();
        (status.f_type, status.f_namelen) = (libc::EXT4_SUPER_MAGIC, NAME_BYTES_MAX as i64);
        (status.f_bsize, status.f_frsize) = (PAGE as i64, PAGE as i64);
        (status.f_blocks, status.f_bfree, status.f_bavail, status.f_files, status.f_ffree) =
            (BLOCKS, free, free, BLOCKS, BLOCKS);
        call.memory.write(buffer, status);
        Ok(0)
    }

    /// Returns a file whose attributes are about to change.
    fn touch(
        &mut self,
        call: &Call,
        directory: Fd,
        path: Text,
        flags: i32,
    ) -> Result<&mut super::disk::File> {
        let found = self.target(call, directory, path, flags)?;
        if self.inode(found).source.is_some() {
            return errno(libc::EROFS);
        }
        self.inode(found).times.changed = self.wall_time(found.0);
        Ok(self.inode(found))
    }

    /// `fchmodat`, or `fchmod` if the path is null.
    pub fn chmod(&mut self, call: &Call, directory: Fd, path: Text, mode: u32) -> Result {
        self.touch(call, directory, path, 0)?.permissions = mode & 0o7777;
        Ok(0)
    }

    /// `fchownat`, or `fchown` if the path is null. The user may not give files away.
    pub fn chown(&mut self, call: &Call, directory: Fd, path: Text, owners: [u32; 2], flags: i32) -> Result {
        self.touch(call, directory, path, flags)?;
        if owners.iter().all(|id| matches!(*id, USER | u32::MAX)) { Ok(0) } else { errno(libc::EPERM) }
    }

    pub fn utimensat(
        &mut self,
        call: &Call,
        directory: Fd,
        path: Text,
        address: usize,
        flags: i32,
    ) -> Result {
        let current = libc::timespec { tv_sec: 0, tv_nsec: libc::UTIME_NOW };
        let given: [libc::timespec; 2] =
            if address == 0 { [current; 2] } else { call.memory.read(address)? };
        let times =
            &mut self.touch(call, directory, path, flags & (AT_SYMLINK_NOFOLLOW | AT_EMPTY_PATH))?.times;
        let convert = |time: libc::timespec, old: u64| match time.tv_nsec {
            libc::UTIME_NOW => Ok(times.changed),
            libc::UTIME_OMIT => Ok(old),
            nanos if nanos as u64 >= SECOND => errno(libc::EINVAL),
            nanos => u64::try_from(i128::from(time.tv_sec) * i128::from(SECOND) + i128::from(nanos))
                .or_else(|_| unknown(libc::EINVAL, "a time before 1970 or after 2554")),
        };
        (times.accessed, times.modified) =
            (convert(given[0], times.accessed)?, convert(given[1], times.modified)?);
        Ok(0)
    }
}
