//! The system calls for files and directories. There are no permission checks or shared file locks, and the working directory
//! is `/`.

use std::io::ErrorKind;

use super::calls::{Call, USER};
use super::descriptors::{Id, Object};
use super::disk::{Change, Disk, Inode, Name, ROOT};
use super::memory::{Buffer, Plain, capacity};
use super::state::{Result, State, Stop, errno};
use super::{Event, Halt, Host};

/// `/hosts/3.1` is the root directory of host 3 in its generation 1.
pub(super) const MOUNTS: &str = "/hosts/";
/// Files are held in memory.
const FILE_BYTES_MAX: usize = 1 << 30;
const NAME_BYTES_MAX: usize = 255;
/// The maximum depth of symbolic links, as on Linux.
const LINKS_MAX: u32 = 40;
/// The shortest duration of a sync, and the largest addition to it, in nanoseconds.
const SYNC_DURATION: (u64, u64) = (100_000, 2_000_000);
const BLOCK_BYTES: u64 = 4_096;
const BLOCKS: u64 = 1 << 24;

pub(super) struct OpenFile {
    /// The host that has the file, and its generation when the file was opened.
    pub disk: Host,
    generation: u64,
    inode: Inode,
    pub flags: i32,
    position: usize,
    /// For a directory, the last name that was listed.
    listed: Option<Vec<u8>>,
}

/// A resolved path, whose last component may not exist.
struct Place {
    disk: Host,
    name: Name,
    inode: Option<Inode>,
}

impl Place {
    fn existing(&self) -> Result<Inode> {
        self.inode.ok_or(Stop::Errno(libc::ENOENT))
    }
}

impl State {
    /// Returns an open file with its disk. It fails if its host has been stopped since.
    fn file(&mut self, id: Id) -> Result<(&mut OpenFile, &mut Disk)> {
        match &mut self.descriptors.all[id].object {
            Object::File(file) if self.hosts[file.disk].generation == file.generation => {
                let disk = &mut self.hosts[file.disk].disk;
                Ok((file, disk))
            }
            Object::File(_) | Object::Closed => errno(libc::EIO),
            _ => errno(libc::EINVAL),
        }
    }

    /// Resolves a path that is relative to the descriptor `directory`.
    fn resolve(&mut self, call: &Call, directory: usize, path: usize) -> Result<Place> {
        let place = self.resolve_name(call, directory, path)?;
        self.follow(place, 0)
    }

    /// Like [`Self::resolve`], but does not follow a symbolic link in the last component.
    fn resolve_name(&mut self, call: &Call, directory: usize, path: usize) -> Result<Place> {
        let path = call.memory.string(path)?;
        let start = match path.first() {
            None => return errno(libc::ENOENT),
            Some(first) if *first == b'/' || directory as i32 == libc::AT_FDCWD => (self.host(), ROOT),
            Some(_) => self.file(self.lookup(directory)?).map(|(file, _)| (file.disk, file.inode))?,
        };
        self.walk(start, path, 0)
    }

    /// Resolves all components of `path` but the last. `depth` is the number of symbolic links that have led to `path`.
    fn walk(&self, (mut host, mut inode): (Host, Inode), mut path: &[u8], depth: u32) -> Result<Place> {
        if path.starts_with(b"/") {
            inode = ROOT;
        }
        if let Some(rest) = path.strip_prefix(MOUNTS.as_bytes()) {
            let (mount, rest) =
                rest.split_at(rest.iter().position(|byte| *byte == b'/').unwrap_or(rest.len()));
            let is_mount =
                |host: &Host| mount == format!("{host}.{}", self.hosts[*host].generation).as_bytes();
            (host, path) = ((0..self.hosts.len()).find(is_mount).ok_or(Stop::Errno(libc::EIO))?, rest);
        }
        let mut place = Place { disk: host, name: (inode, Vec::new()), inode: Some(inode) };
        for component in path.split(|byte| *byte == b'/').filter(|component| !component.is_empty()) {
            place = self.follow(place, depth)?;
            let (disk, directory) = (&self.hosts[place.disk].disk, place.existing()?);
            if !disk.files[directory].is_directory {
                return errno(libc::ENOTDIR);
            }
            place.name = (directory, component.to_vec());
            place.inode = match component {
                b"." => Some(directory),
                b".." => Some(disk.parent(directory)),
                _ if component.len() > NAME_BYTES_MAX => return errno(libc::ENAMETOOLONG),
                _ => disk.names.get(&place.name).copied(),
            };
        }
        Ok(place)
    }

    fn link_target(&self, place: &Place) -> Option<&[u8]> {
        self.hosts[place.disk].disk.files[place.inode?].target.as_deref()
    }

    /// Follows `place` for as long as it is a symbolic link.
    fn follow(&self, place: Place, depth: u32) -> Result<Place> {
        match self.link_target(&place) {
            None => Ok(place),
            Some(_) if depth == LINKS_MAX => errno(libc::ELOOP),
            Some(target) => self.follow(self.walk((place.disk, place.name.0), target, depth + 1)?, depth + 1),
        }
    }

    /// `symlinkat`.
    pub fn make_link(&mut self, call: &Call, [target, directory, path]: [usize; 3]) -> Result {
        let (target, place) = (call.memory.string(target)?, self.resolve_name(call, directory, path)?);
        if target.is_empty() || place.inode.is_some() {
            return errno(if target.is_empty() { libc::ENOENT } else { libc::EEXIST });
        }
        self.check_disk(place.disk, true)?;
        let disk = &mut self.hosts[place.disk].disk;
        let inode = disk.create(place.name, false, 0o777);
        disk.files[inode].target = Some(target.to_vec());
        Ok(0)
    }

    /// `readlinkat`.
    pub fn read_link(&mut self, call: &Call, [directory, path, buffer, capacity]: [usize; 4]) -> Result {
        self.status(call, [directory, path, 0, libc::AT_SYMLINK_NOFOLLOW as usize])?;
        let place = self.resolve_name(call, directory, path).ok();
        let target = place.and_then(|place| self.link_target(&place)).ok_or(Stop::Errno(libc::EINVAL))?;
        Ok(call.memory.scatter(&[(buffer, capacity)], target))
    }

    /// Fails if the disk is faulty. `grows` tells whether the operation needs space.
    fn check_disk(&mut self, host: Host, grows: bool) -> Result<()> {
        let machine = &mut self.hosts[host];
        let (code, kind) = match machine.random.percent(machine.conditions.disk_error_percent) {
            true => (libc::EIO, ErrorKind::Other),
            false if grows && machine.conditions.is_disk_full => (libc::ENOSPC, ErrorKind::StorageFull),
            false => return Ok(()),
        };
        self.trace(Event::DiskError(host, kind));
        errno(code)
    }

    pub fn open_file(&mut self, call: &Call, [directory, path, flags, mode]: [usize; 4]) -> Result {
        match call.memory.string(path)? {
            b"/dev/urandom" | b"/dev/random" => return Ok(self.open(Object::Random, 0)),
            b"/dev/null" => return Ok(self.open(Object::Null, 0)),
            _ => {}
        }
        let has = |flag: i32| flags as i32 & flag == flag;
        let (mut place, is_writable) =
            (self.resolve_name(call, directory, path)?, flags as i32 & libc::O_ACCMODE != libc::O_RDONLY);
        if has(libc::O_NOFOLLOW) && self.link_target(&place).is_some() {
            return errno(if has(libc::O_DIRECTORY) { libc::ENOTDIR } else { libc::ELOOP });
        } else if !has(libc::O_CREAT | libc::O_EXCL) {
            place = self.follow(place, 0)?;
        }
        let inode = match place.inode {
            _ if has(libc::O_TMPFILE) => return errno(libc::EOPNOTSUPP),
            Some(_) if has(libc::O_CREAT | libc::O_EXCL) => return errno(libc::EEXIST),
            None if has(libc::O_CREAT) => {
                self.check_disk(place.disk, true)?;
                self.hosts[place.disk].disk.create(place.name, false, mode as u32 & 0o755)
            }
            _ => place.existing()?,
        };
        let machine = &mut self.hosts[place.disk];
        match machine.disk.files[inode].is_directory {
            true if is_writable => return errno(libc::EISDIR),
            false if has(libc::O_DIRECTORY) => return errno(libc::ENOTDIR),
            false if has(libc::O_TRUNC) && is_writable => machine.disk.change(inode, Change::Resize(0)),
            _ => {}
        }
        let kept = flags as i32 & (libc::O_ACCMODE | libc::O_APPEND | libc::O_DSYNC);
        let file = OpenFile {
            disk: place.disk,
            generation: machine.generation,
            inode,
            flags: kept,
            position: 0,
            listed: None,
        };
        Ok(self.open(Object::File(file), flags))
    }

    pub fn read_file(&mut self, id: Id, call: &Call, buffers: &[Buffer], offset: Option<usize>) -> Result {
        let (open, disk) = self.file(id)?;
        let file = &disk.files[open.inode];
        if open.flags & libc::O_ACCMODE == libc::O_WRONLY || file.is_directory {
            return errno(if file.is_directory { libc::EISDIR } else { libc::EBADF });
        }
        let count = call
            .memory
            .scatter(buffers, file.data.get(offset.unwrap_or(open.position)..).unwrap_or_default());
        open.position += if offset.is_none() { count } else { 0 };
        Ok(count)
    }

    pub fn write_file(
        &mut self,
        id: Id,
        call: &mut Call,
        buffers: &[Buffer],
        offset: Option<usize>,
    ) -> Result {
        let ((open, disk), count) = (self.file(id)?, capacity(buffers));
        if open.flags & libc::O_ACCMODE == libc::O_RDONLY {
            return errno(libc::EBADF);
        }
        let (host, inode, flags, length) =
            (open.disk, open.inode, open.flags, disk.files[open.inode].data.len());
        let start = if flags & libc::O_APPEND != 0 { length } else { offset.unwrap_or(open.position) };
        // A synchronous write continues here after it has slept.
        if call.progress < count {
            if start.saturating_add(count) > FILE_BYTES_MAX {
                return errno(libc::EFBIG);
            }
            self.check_disk(host, start + count > length)?;
            let machine = &mut self.hosts[host];
            machine.disk.change(inode, Change::Write(start, call.memory.gather(buffers, 0, count)));
            machine.disk.files[inode].modified = machine.clock.wall(self.now);
            call.progress = count;
            if offset.is_none() {
                self.file(id)?.0.position = start + count;
            }
        }
        if flags & libc::O_DSYNC != 0 { self.sync_file(id, call).map(|_| count) } else { Ok(count) }
    }

    pub fn sync_file(&mut self, id: Id, call: &mut Call) -> Result {
        let (open, _) = self.file(id)?;
        let (host, inode) = (open.disk, open.inode);
        let machine = &mut self.hosts[host];
        if call.deadline.is_none() {
            // A thread that is shared with other hosts must not be lost with this one.
            if machine.conditions.halts_at_sync && host == self.host() {
                return Err(Stop::Halt(Box::new(Halt::AtSync(host))));
            }
            call.began = self.now;
        }
        let machine = &mut self.hosts[host];
        let duration =
            SYNC_DURATION.0 + machine.random.below(SYNC_DURATION.1 + machine.conditions.sync_delay);
        self.sleep(call, duration)?;
        self.check_disk(host, false)?;
        self.hosts[host].disk.sync(inode);
        self.trace(Event::Synced(host, self.now - call.began));
        Ok(0)
    }

    pub fn resize_file(&mut self, id: Id, length: usize) -> Result {
        let (open, disk) = self.file(id)?;
        if open.flags & libc::O_ACCMODE == libc::O_RDONLY || length > FILE_BYTES_MAX {
            return errno(if length > FILE_BYTES_MAX { libc::EFBIG } else { libc::EINVAL });
        }
        disk.change(open.inode, Change::Resize(length));
        Ok(0)
    }

    pub fn seek(&mut self, id: Id, offset: usize, whence: usize) -> Result {
        let (open, disk) = self.file(id).map_err(|_| Stop::Errno(libc::ESPIPE))?;
        let base = match whence as i32 {
            libc::SEEK_SET => 0,
            libc::SEEK_CUR => open.position,
            libc::SEEK_END => disk.files[open.inode].data.len(),
            _ => return errno(libc::EINVAL),
        };
        let position =
            (base as isize).checked_add(offset as isize).and_then(|position| usize::try_from(position).ok());
        (open.position, open.listed) = (position.ok_or(Stop::Errno(libc::EINVAL))?, None);
        Ok(open.position)
    }

    /// Takes or releases the exclusive lock of a file, without waiting.
    pub fn lock_file(&mut self, id: Id, takes: bool) -> Result {
        let (open, disk) = self.file(id)?;
        if !takes {
            disk.locks.retain(|_, holder| *holder != id);
        } else if *disk.locks.entry(open.inode).or_insert(id) != id {
            return errno(libc::EAGAIN);
        }
        Ok(0)
    }

    /// Maps a copy of a file, so later writes to the file are not visible in it.
    pub fn map_file(&mut self, call: &Call) -> Result {
        let [_, length, protection, flags, descriptor, offset] = call.arguments;
        let writes_through =
            protection as i32 & libc::PROT_WRITE != 0 && flags as i32 & libc::MAP_SHARED != 0;
        if writes_through || flags as i32 & libc::MAP_FIXED != 0 {
            return Err(Stop::Unsupported);
        }
        let (open, disk) = self.file(self.lookup(descriptor)?)?;
        call.memory.map(length, disk.files[open.inode].data.get(offset..).unwrap_or_default())
    }

    fn write_status(&self, call: &Call, buffer: usize, host: Host, inode: Inode) -> Result {
        let disk = &self.hosts[host].disk;
        let (file, mut status) = (&disk.files[inode], libc::stat::zero());
        status.st_mode = file.mode | file.kind();
        (status.st_dev, status.st_ino) = (host as u64 + 1, inode as u64);
        (status.st_uid, status.st_gid) = (USER, USER);
        status.st_nlink = disk.names.values().filter(|other| **other == inode).count() as u64;
        (status.st_size, status.st_blocks) = (file.data.len() as i64, file.data.len().div_ceil(512) as i64);
        (status.st_mtime, status.st_mtime_nsec) =
            ((file.modified / 1_000_000_000) as i64, (file.modified % 1_000_000_000) as i64);
        status.st_blksize = BLOCK_BYTES as i64;
        call.memory.write(buffer, status);
        Ok(0)
    }

    /// `fstatat`. With a null buffer, it only checks that the file exists.
    pub fn status(&mut self, call: &Call, [directory, path, buffer, flags]: [usize; 4]) -> Result {
        if call.memory.string(path)?.is_empty() && flags as i32 & libc::AT_EMPTY_PATH != 0 {
            return self.descriptor_status(call, directory, buffer);
        }
        // `realpath` visits each prefix of a path.
        let is_mounts = call.memory.string(path)? == MOUNTS.trim_end_matches('/').as_bytes();
        let resolve =
            if flags as i32 & libc::AT_SYMLINK_NOFOLLOW == 0 { Self::resolve } else { Self::resolve_name };
        let place = if is_mounts { None } else { Some(resolve(self, call, directory, path)?) };
        self.write_status(
            call,
            buffer,
            place.as_ref().map_or(0, |it| it.disk),
            place.map_or(Ok(ROOT), |it| it.existing())?,
        )
    }

    pub fn descriptor_status(&mut self, call: &Call, descriptor: usize, buffer: usize) -> Result {
        match self.lookup(descriptor).and_then(|id| self.file(id)) {
            Ok((open, _)) => {
                let (host, inode) = (open.disk, open.inode);
                self.write_status(call, buffer, host, inode)
            }
            Err(Stop::Errno(code)) if code == libc::EINVAL || descriptor <= 2 => {
                let mut status = libc::stat::zero();
                status.st_mode = libc::S_IFIFO;
                call.memory.write(buffer, status);
                Ok(0)
            }
            Err(stop) => Err(stop),
        }
    }

    /// `statfs` for a path, or `fstatfs`.
    pub fn disk_status(&mut self, call: &Call, is_path: bool) -> Result {
        let [target, buffer, ..] = call.arguments;
        let host = match is_path {
            true => self
                .resolve(call, libc::AT_FDCWD as usize, target)
                .and_then(|it| it.existing().map(|_| it.disk))?,
            false => self.file(self.lookup(target)?)?.0.disk,
        };
        let free = if self.hosts[host].conditions.is_disk_full { 0 } else { BLOCKS / 2 };
        let mut status = libc::statfs::zero();
        (status.f_type, status.f_namelen) = (libc::EXT4_SUPER_MAGIC, NAME_BYTES_MAX as i64);
        (status.f_bsize, status.f_frsize) = (BLOCK_BYTES as i64, BLOCK_BYTES as i64);
        (status.f_blocks, status.f_bfree, status.f_bavail, status.f_files, status.f_ffree) =
            (BLOCKS, free, free, BLOCKS, BLOCKS);
        call.memory.write(buffer, status);
        Ok(0)
    }

    pub fn change_mode(&mut self, call: &Call, [directory, path, mode]: [usize; 3]) -> Result {
        let (host, inode) = match path {
            0 => self.file(self.lookup(directory)?).map(|(open, _)| (open.disk, open.inode))?,
            _ => self.resolve(call, directory, path).and_then(|place| Ok((place.disk, place.existing()?)))?,
        };
        self.hosts[host].disk.files[inode].mode = mode as u32 & 0o7777;
        Ok(0)
    }

    /// `getdents64`.
    pub fn list(&mut self, call: &Call) -> Result {
        let [descriptor, buffer, capacity, ..] = call.arguments;
        let (open, disk) = self.file(self.lookup(descriptor)?)?;
        let (mut records, after) = (Vec::new(), open.listed.clone());
        for (name, inode) in disk.entries(open.inode).filter(|(name, _)| after.as_deref() < Some(name)) {
            // The header has the inode, an offset, the record's length and the type. The name ends with a zero.
            let (start, length) = (records.len(), (8 + 8 + 2 + 1 + name.len() + 1).next_multiple_of(8));
            if start + length > capacity as u32 as usize {
                break;
            }
            let kind = (disk.files[inode].kind() >> 12) as u8; // `IFTODT` of dirent.h
            records.extend(
                [&inode.to_ne_bytes()[..], &[0; 8], &(length as u16).to_ne_bytes(), &[kind], name].concat(),
            );
            records.resize(start + length, 0);
            open.listed = Some(name.to_vec());
        }
        call.memory.write_bytes(buffer, &records);
        Ok(records.len())
    }

    pub fn make_directory(&mut self, call: &Call, [directory, path, mode]: [usize; 3]) -> Result {
        let place = self.resolve_name(call, directory, path)?;
        if place.inode.is_some() {
            return errno(libc::EEXIST);
        }
        self.check_disk(place.disk, true)?;
        self.hosts[place.disk].disk.create(place.name, true, mode as u32 & 0o755);
        Ok(0)
    }

    /// Checks that an existing file can be removed or replaced by a call that expects a directory, or another file.
    fn check_removal(&self, host: Host, inode: Inode, expects_directory: bool) -> Result<()> {
        let disk = &self.hosts[host].disk;
        match (disk.files[inode].is_directory, expects_directory) {
            (true, false) => errno(libc::EISDIR),
            (false, true) => errno(libc::ENOTDIR),
            (true, true) if disk.entries(inode).next().is_some() => errno(libc::ENOTEMPTY),
            _ => Ok(()),
        }
    }

    pub fn unlink(&mut self, call: &Call, [directory, path, flags]: [usize; 3]) -> Result {
        let place = self.resolve_name(call, directory, path)?;
        self.check_removal(place.disk, place.existing()?, flags as i32 & libc::AT_REMOVEDIR != 0)?;
        self.hosts[place.disk].disk.rename(vec![(place.name, None)]);
        Ok(0)
    }

    /// `renameat2`, or `linkat` if the old name is kept.
    pub fn rename(
        &mut self,
        call: &Call,
        [from_directory, from, to_directory, to, flags]: [usize; 5],
        keeps: bool,
    ) -> Result {
        let (from, to) =
            (self.resolve_name(call, from_directory, from)?, self.resolve_name(call, to_directory, to)?);
        let (inode, disk) = (from.existing()?, &self.hosts[from.disk].disk);
        let is_directory = disk.files[inode].is_directory;
        let mut ancestors =
            std::iter::successors(Some(to.name.0), |it| (*it != ROOT).then(|| disk.parent(*it)));
        match to.inode {
            _ if from.disk != to.disk => return errno(libc::EXDEV),
            _ if keeps && is_directory => return errno(libc::EPERM),
            _ if flags as u32 & !libc::RENAME_NOREPLACE != 0 || ancestors.any(|it| it == inode) => {
                return errno(libc::EINVAL);
            }
            Some(_) if keeps || flags as u32 != 0 => return errno(libc::EEXIST),
            Some(replaced) if replaced == inode => return Ok(0),
            Some(replaced) => self.check_removal(to.disk, replaced, is_directory)?,
            None => {}
        }
        let old = (from.name, keeps.then_some(inode));
        self.hosts[from.disk].disk.rename(vec![old, (to.name, Some(inode))]);
        Ok(0)
    }
}
