//! The system calls that open, read, write and resize files.

use std::os::unix::fs::FileExt;

use libc::{
    O_ACCMODE, O_APPEND, O_CREAT, O_DIRECT, O_DIRECTORY, O_EXCL, O_NOFOLLOW, O_PATH, O_RDONLY, O_TRUNC,
};

use super::Host;
use super::calls::Call;
use super::descriptors::{Id, Object, when};
use super::disk::{File, Inode, Kind};
use super::memory::{Buffer, Memory, capacity};
use super::paths::{READ, WRITE};
use super::real::Real;
use super::state::{Result, State, Stop, errno};

/// The limit of ext4.
const FILE_BYTES_MAX: usize = (1 << 44) - 4_096;
/// The alignment that `O_DIRECT` requires.
const DIRECT_ALIGNMENT: usize = 512;
/// The kernel's value, which it sets for every file. libc defines it as 0.
const O_LARGEFILE: i32 = 0o100_000;
/// One call of `sendfile` or `copy_file_range` copies at most this much.
const COPIED_BYTES_MAX: usize = 1 << 20;

pub(super) struct OpenFile {
    /// The host that has the file, and its generation when the file was opened.
    pub disk: Host,
    pub generation: u64,
    pub inode: Inode,
    pub flags: i32,
    pub position: usize,
    /// The number of the file's failed syncs that need not be reported any more.
    pub failures: u64,
}

impl OpenFile {
    pub fn is_readable(&self) -> bool {
        matches!(self.flags & (O_ACCMODE | O_PATH), O_RDONLY | libc::O_RDWR)
    }

    pub fn is_writable(&self) -> bool {
        matches!(self.flags & (O_ACCMODE | O_PATH), libc::O_WRONLY | libc::O_RDWR)
    }

    fn check_alignment(&self, start: usize, buffers: &[Buffer]) -> Result<()> {
        let bits = buffers.iter().fold(start, |bits, (address, length)| bits | address | length);
        if self.flags & O_DIRECT != 0 && bits % DIRECT_ALIGNMENT != 0 { errno(libc::EINVAL) } else { Ok(()) }
    }
}

impl State {
    /// Returns a description with its file. It fails if the file's host has been stopped since.
    pub fn file(&mut self, id: Id) -> Result<(&mut OpenFile, &mut File)> {
        match &mut self.descriptors.all[id].object {
            Object::File(open) if self.hosts[open.disk].generation == open.generation => {
                let file = &mut self.hosts[open.disk].disk.files[open.inode];
                Ok((open, file))
            }
            Object::File(_) | Object::Closed => errno(libc::EIO),
            _ => errno(libc::EINVAL),
        }
    }

    /// `openat`.
    pub fn open_file(&mut self, call: &mut Call, [directory, path, flags, mode]: [usize; 4]) -> Result {
        let (mut path, mut flags) = (call.memory.string(path)?, flags as i32);
        if self.scheduler.program.is_some()
            && let Some(descriptor) = self.open_special(call, &mut path)?
        {
            return self.duplicate(descriptor, 0, flags);
        }
        if flags & O_PATH != 0 {
            flags &= O_PATH | O_DIRECTORY | O_NOFOLLOW | libc::O_CLOEXEC;
        }
        let has = |flag: i32| flags & flag == flag;
        let wanted = [READ, WRITE, READ | WRITE, READ | WRITE][(flags & O_ACCMODE) as usize]
            | if has(O_TRUNC) { WRITE } else { 0 };
        if has(libc::O_TMPFILE) || has(O_CREAT | O_DIRECTORY) {
            return errno(if has(O_CREAT) { libc::EINVAL } else { libc::EOPNOTSUPP });
        } else if let Some(real) =
            Real::open(&path).filter(|_| wanted == READ && self.scheduler.program.is_none())
        {
            return Ok(self.open(Object::Real(real), flags as usize));
        }
        let mut place = self.resolve(directory, &path)?;
        if place.has_slash || !(has(O_NOFOLLOW) || has(O_CREAT | O_EXCL)) {
            place = self.follow(place, 0, has(O_CREAT))?;
        }
        let (host, needs_directory) = (place.disk, has(O_DIRECTORY) || place.has_slash);
        let inode = match place.inode {
            Some(_) if has(O_CREAT | O_EXCL) => return errno(libc::EEXIST),
            None if has(O_CREAT) => self.create(place, Kind::Regular, mode)?,
            None => return errno(libc::ENOENT),
            Some(inode) => {
                match self.inode((host, inode)).kind {
                    Kind::Directory if wanted != READ || has(O_CREAT) => return errno(libc::EISDIR),
                    ref kind if needs_directory && *kind != Kind::Directory => return errno(libc::ENOTDIR),
                    _ if has(O_PATH) => {}
                    Kind::Link(_) => return errno(libc::ELOOP),
                    Kind::Socket => return errno(libc::ENXIO),
                    Kind::Device(device) => return Ok(self.open(Object::Device(device), flags as usize)),
                    Kind::Regular | Kind::Directory => self.permit((host, inode), wanted)?,
                }
                if !has(O_PATH) && self.inode((host, inode)).kind == Kind::Regular {
                    self.source((host, inode))?;
                }
                if has(O_TRUNC) {
                    self.resize((host, inode), 0)?;
                }
                inode
            }
        };
        let (generation, failures) =
            (self.hosts[host].generation, self.inode((host, inode)).contents.failures);
        let kept =
            flags & !(O_CREAT | O_EXCL | O_TRUNC | libc::O_NOCTTY | libc::O_CLOEXEC | libc::O_NONBLOCK);
        let kept = if has(O_PATH) { kept } else { kept | O_LARGEFILE };
        let open = OpenFile { disk: host, generation, inode, flags: kept, position: 0, failures };
        Ok(self.open(Object::File(open), flags as usize))
    }

    /// Returns up to `count` bytes, without moving the position.
    fn peek(&mut self, id: Id, offset: Option<usize>, count: usize) -> Result<Vec<u8>> {
        let (open, file) = self.file(id)?;
        if !open.is_readable() || file.is_directory() {
            return errno(if open.is_readable() { libc::EISDIR } else { libc::EBADF });
        }
        let (start, found) = (offset.unwrap_or(open.position), (open.disk, open.inode));
        if file.source.is_none() {
            return Ok(file.contents.read(start..start.saturating_add(count)));
        }
        let mut bytes = vec![0; count.min(file.contents.len().saturating_sub(start))];
        let read = self.source(found)?.map(|source| source.read_exact_at(&mut bytes, start as u64));
        if let Some(Ok(())) = read { Ok(bytes) } else { errno(libc::EIO) }
    }

    pub fn read_file(&mut self, id: Id, call: &Call, buffers: &[Buffer], offset: Option<usize>) -> Result {
        let bytes = self.peek(id, offset, capacity(buffers))?;
        let (open, _) = self.file(id)?;
        if !bytes.is_empty() {
            open.check_alignment(offset.unwrap_or(open.position), buffers)?;
        }
        open.position += if offset.is_none() { bytes.len() } else { 0 };
        Ok(call.memory.scatter(buffers, &bytes))
    }

    /// `flags` are open flags that apply to this write only.
    pub fn write_file(
        &mut self,
        id: Id,
        call: &mut Call,
        buffers: &[Buffer],
        offset: Option<usize>,
        flags: i32,
    ) -> Result {
        let ((open, file), wanted) = (self.file(id)?, capacity(buffers));
        let (found, flags) = ((open.disk, open.inode), open.flags | flags);
        let start = if flags & O_APPEND != 0 { file.contents.len() } else { offset.unwrap_or(open.position) };
        // A synchronous write continues below after it has slept.
        if call.covered.is_none() {
            if !open.is_writable() || wanted == 0 {
                return if open.is_writable() { Ok(0) } else { errno(libc::EBADF) };
            } else if start >= FILE_BYTES_MAX {
                return errno(libc::EFBIG);
            }
            open.check_alignment(start, buffers)?;
            call.progress =
                self.check_write(found.0, found.1, start..start.saturating_add(wanted).min(FILE_BYTES_MAX))?;
            let (now, (open, file)) = (self.wall_time(found.0), self.file(id)?);
            file.contents.write(start, &call.memory.gather(buffers, 0, call.progress));
            file.mark_modified(now);
            open.position = if offset.is_none() { start + call.progress } else { open.position };
            self.trace_change(found.0, "write");
        }
        if flags & libc::O_DSYNC != 0 {
            self.sync_file(id, call, start..start + call.progress)?;
        }
        Ok(call.progress)
    }

    /// The `pread` and `pwrite` families. `flags` is given for the calls that accept the offset -1.
    pub fn transfer_at(
        &mut self,
        call: &mut Call,
        buffers: &[Buffer],
        is_write: bool,
        flags: Option<i32>,
    ) -> Result {
        let [descriptor, _, _, offset, ..] = call.arguments;
        let offset = match offset as isize {
            -1 if flags.is_some() => None,
            ..0 => return errno(libc::EINVAL),
            _ => Some(offset),
        };
        let (id, flags) = (self.lookup_usable(descriptor)?, flags.unwrap_or(0));
        let open_flags = when(flags & (libc::RWF_DSYNC | libc::RWF_SYNC) != 0, libc::O_DSYNC)
            | when(flags & libc::RWF_APPEND != 0, O_APPEND);
        match self.object(id) {
            // All data is cached, so `RWF_NOWAIT` changes nothing.
            _ if flags
                & !(libc::RWF_DSYNC
                    | libc::RWF_SYNC
                    | libc::RWF_APPEND
                    | libc::RWF_HIPRI
                    | libc::RWF_NOWAIT)
                != 0 =>
            {
                Err(Stop::Unsupported)
            }
            Object::File(_) | Object::Closed if is_write => {
                self.write_file(id, call, buffers, offset, open_flags)
            }
            Object::File(_) | Object::Closed => self.read_file(id, call, buffers, offset),
            Object::Real(real @ Real::ReadOnly(_)) => real.forward(call, 0),
            object if offset.is_some() && !matches!(object, Object::Device(_)) => errno(libc::ESPIPE),
            _ if flags != 0 => Err(Stop::Unsupported),
            _ if is_write => self.write(call, buffers),
            _ => self.read(call, buffers),
        }
    }

    /// `sendfile` and `copy_file_range`. Each descriptor comes with the address of its offset, or 0.
    pub fn copy(
        &mut self,
        call: &mut Call,
        from: (usize, usize),
        to: (usize, usize),
        count: usize,
    ) -> Result {
        let (source, target) = (self.lookup_usable(from.0)?, self.lookup_usable(to.0)?);
        let [from_offset, to_offset] =
            [from.1, to.1].map(|at| call.memory.read::<u64>(at).ok().map(|it| it as usize));
        let is_range = call.number == libc::SYS_copy_file_range;
        match self.object(target) {
            Object::File(open) if open.flags & O_APPEND != 0 => {
                return errno(if is_range { libc::EBADF } else { libc::EINVAL });
            }
            Object::File(_) => {}
            object if is_range || matches!(object, Object::Real(_)) => return errno(libc::EINVAL),
            _ => {}
        }
        let bytes = self.peek(source, from_offset, count.min(COPIED_BYTES_MAX))?;
        let buffers = [(bytes.as_ptr() as usize, bytes.len())];
        // SAFETY: Only the buffer above is read through this token.
        let memory = std::mem::replace(&mut call.memory, unsafe { Memory::new() });
        let count = if is_range {
            self.write_file(target, call, &buffers, to_offset, 0)
        } else {
            self.write(call, &buffers)
        };
        call.memory = memory;
        let (Ok(count) | Err(Stop::Yield(count))) = count else { return count };
        self.file(source)?.0.position += if from_offset.is_none() { count } else { 0 };
        for (address, offset) in [(from.1, from_offset), (to.1, to_offset)] {
            call.memory.write(address, (offset.unwrap_or(0) + count) as u64);
        }
        Ok(count)
    }

    fn resize(&mut self, found: (Host, Inode), length: usize) -> Result {
        if length > FILE_BYTES_MAX {
            return errno(libc::EFBIG);
        }
        let (now, file) = (self.wall_time(found.0), self.inode(found));
        file.contents.resize(length);
        file.mark_modified(now);
        self.trace_change(found.0, "resize");
        Ok(0)
    }

    /// `truncate` for a path, or `ftruncate`.
    pub fn truncate(&mut self, call: &Call, is_path: bool) -> Result {
        let [target, length, ..] = call.arguments;
        if (length as isize) < 0 {
            return errno(libc::EINVAL);
        }
        let found = if is_path {
            self.find(libc::AT_FDCWD as usize, &call.memory.string(target)?, 0)?
        } else {
            let (open, _) = self.file(self.lookup_usable(target)?)?;
            if open.is_writable() { (open.disk, open.inode) } else { return errno(libc::EINVAL) }
        };
        match self.inode(found).kind {
            Kind::Regular if is_path => self.permit(found, WRITE).and_then(|()| self.resize(found, length)),
            Kind::Regular => self.resize(found, length),
            Kind::Directory => errno(libc::EISDIR),
            _ => errno(libc::EINVAL),
        }
    }

    /// `fallocate`.
    pub fn allocate(&mut self, call: &Call) -> Result {
        let [descriptor, mode, offset, length, ..] = call.arguments;
        let (open, file) = self.file(self.lookup_usable(descriptor)?)?;
        let (found, range) = ((open.disk, open.inode), offset..offset.saturating_add(length));
        let (keeps_size, mode) =
            (mode as i32 & libc::FALLOC_FL_KEEP_SIZE != 0, mode as i32 & !libc::FALLOC_FL_KEEP_SIZE);
        match mode {
            _ if (offset as isize) < 0 || length as isize <= 0 => return errno(libc::EINVAL),
            libc::FALLOC_FL_PUNCH_HOLE if !keeps_size => return errno(libc::EOPNOTSUPP),
            _ if !open.is_writable() => return errno(libc::EBADF),
            _ if range.end > FILE_BYTES_MAX => return errno(libc::EFBIG),
            0 | libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_ZERO_RANGE => {}
            _ => return Err(Stop::Unsupported),
        }
        let grows =
            mode != libc::FALLOC_FL_PUNCH_HOLE && file.contents.allocated_prefix(range.clone()) < length;
        self.check_disk(found.0, grows)?;
        let contents = &mut self.inode(found).contents;
        contents.reserved.extend(grows.then(|| range.clone()));
        if mode != 0 {
            contents.zero(range.clone());
        }
        if !keeps_size && range.end > contents.len() { self.resize(found, range.end) } else { Ok(0) }
    }

    pub fn seek(&mut self, call: &mut Call) -> Result {
        let [descriptor, offset, whence, ..] = call.arguments;
        let id = self.lookup_usable(descriptor)?;
        match self.object(id) {
            Object::File(_) | Object::Closed => {}
            Object::Real(real @ Real::ReadOnly(_)) => return real.forward(call, 0),
            object if matches!(object.mode() & libc::S_IFMT, libc::S_IFIFO | libc::S_IFSOCK) => {
                return errno(libc::ESPIPE);
            }
            _ => return Ok(0),
        }
        let (open, file) = self.file(id)?;
        let (base, offset) = match whence as i32 {
            libc::SEEK_SET => (0, offset),
            libc::SEEK_CUR => (open.position, offset),
            libc::SEEK_END => (file.contents.len(), offset),
            // A file system need not report holes.
            libc::SEEK_DATA | libc::SEEK_HOLE if offset >= file.contents.len() => return errno(libc::ENXIO),
            libc::SEEK_DATA => (0, offset),
            libc::SEEK_HOLE => (file.contents.len(), 0),
            _ => return errno(libc::EINVAL),
        };
        let position = base
            .checked_add_signed(offset as isize)
            .filter(|it| *it <= FILE_BYTES_MAX || file.is_directory());
        open.position = position.ok_or(Stop::Errno(libc::EINVAL))?;
        Ok(open.position)
    }
}
