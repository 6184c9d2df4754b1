//! Open files.

use libc::{
    O_ACCMODE, O_APPEND, O_CREAT, O_DIRECT, O_DIRECTORY, O_EXCL, O_NOFOLLOW, O_PATH, O_RDONLY, O_TRUNC,
};

use super::disk::{File, Inode, Kind, Storage};
use super::locks::Owner;
use super::paths::{READ, WRITE};
use super::{Files, Found};
use crate::kernel::abi::{Buffer, Call, Fd, Result, Text, absent, errno};
use crate::kernel::descriptors::{Id, Object, Output, RealFile};
use crate::kernel::interface::{DiskChange, Event, Host};

/// The alignment that `O_DIRECT` requires.
const DIRECT_ALIGNMENT: usize = 512;
/// The kernel's value, which it sets for every file. libc defines it as 0.
const O_LARGEFILE: i32 = 0o100_000;

pub(super) struct OpenFile {
    /// The host that has the file, and its generation when the file was opened.
    pub disk: Host,
    pub generation: u64,
    pub inode: Inode,
    /// The share through which it was opened.
    pub share: Option<usize>,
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

    pub fn check_alignment(&self, start: usize, buffers: &[Buffer]) -> Result<()> {
        let bits = buffers.iter().fold(start, |bits, (address, length)| bits | address | length);
        if self.flags & O_DIRECT != 0 && bits % DIRECT_ALIGNMENT != 0 { errno(libc::EINVAL) } else { Ok(()) }
    }
}

impl Object for OpenFile {
    type Subsystem = Files;

    fn flags(&self) -> i32 {
        self.flags
    }

    fn set_flags(&mut self, flags: i32) {
        const CHANGEABLE: i32 = O_APPEND | O_DIRECT | libc::O_NOATIME;
        self.flags = (self.flags & !CHANGEABLE) | (flags & CHANGEABLE);
    }

    fn can_wait(&self) -> bool {
        false
    }

    fn can_splice(&self) -> bool {
        true
    }

    fn ends_with_host(&self) -> bool {
        true
    }

    fn read(kernel: &mut Files, id: Id, call: &mut Call, buffers: &[Buffer]) -> Result {
        kernel.read_file(id, call, buffers, None)
    }

    fn write(kernel: &mut Files, id: Id, call: &mut Call, buffers: &[Buffer]) -> Result {
        kernel.write_file(id, call, buffers, None, 0)
    }

    fn ioctl(
        kernel: &mut Files,
        id: Id,
        call: &Call,
        request: libc::Ioctl,
        address: usize,
    ) -> Option<Result> {
        let (open, file) =
            kernel.file(id).ok().filter(|(_, file)| request == libc::FIONREAD && !file.is_directory())?;
        Some(call.reply(address, file.contents.len().wrapping_sub(open.position) as i32))
    }

    /// Closing any descriptor of a file releases the byte-range locks that the process holds on it.
    fn flush(kernel: &mut Files, id: Id, process: usize) {
        if let Ok((host, inode, 0)) =
            kernel.file(id).map(|(open, _)| (open.disk, open.inode, open.flags & O_PATH))
        {
            let own = kernel.lock_owner(id, process);
            kernel.release_locks(host, |locked, owner| (locked, owner) == (inode, own));
        }
    }

    fn release(kernel: &mut Files, id: Id, _: bool) {
        let Some(open) = kernel.get::<Self>(id) else { return };
        let event = if open.is_writable() { libc::IN_CLOSE_WRITE } else { libc::IN_CLOSE_NOWRITE };
        let (found, event) = ((open.disk, open.inode), if open.flags & O_PATH == 0 { event } else { 0 });
        match kernel.inode(found).storage {
            Storage::Report => kernel.trace(Event::Reported(found.0, id, &[])),
            Storage::Embedded => kernel.trace(Event::SdkLoaded),
            _ => {}
        }
        kernel
            .release_locks(found.0, |_, owner| owner == Owner::Flock(id) || owner == Owner::Description(id));
        kernel.report_use(found, event);
        kernel.release_file(found);
        kernel.report_if_gone(found);
    }
}

impl Files {
    /// Whether a description is a file, or may have been one until its host stopped.
    pub(super) fn is_file(&self, id: Id) -> bool {
        self.get::<OpenFile>(id).is_some() || self.is_closed(id)
    }

    /// Returns a description with its file. It fails if the file's host has been stopped since.
    pub(super) fn file(&mut self, id: Id) -> Result<(&mut OpenFile, &mut File)> {
        if self.get::<OpenFile>(id).is_none_or(|open| self.generation(open.disk) != open.generation) {
            return errno(if self.is_file(id) { libc::EIO } else { libc::EINVAL });
        }
        let open = self.descriptors.expect::<OpenFile>(id)?;
        let file = &mut self.disks[open.disk].files[open.inode];
        self.share = open.share;
        self.used = (Some((open.disk, open.inode)), file.source.is_some());
        Ok((open, file))
    }

    pub fn openat(
        &mut self,
        call: &mut Call,
        directory: Fd,
        path: Text,
        mut flags: i32,
        mode: u32,
    ) -> Result {
        self.check_room(usize::from(call.opened.is_none()))?;
        let path = call.text(path)?;
        self.delay_lookup(call, &path)?;
        if flags & O_PATH != 0 {
            flags &= O_PATH | O_DIRECTORY | O_NOFOLLOW | libc::O_CLOEXEC;
        }
        let has = |flag: i32| flags & flag == flag;
        let wanted = [READ, WRITE, READ | WRITE, READ | WRITE][(flags & O_ACCMODE) as usize]
            | if has(O_TRUNC) { WRITE } else { 0 };
        if has(O_CREAT | O_DIRECTORY) {
            return errno(libc::EINVAL);
        } else if has(libc::O_TMPFILE) {
            return self.open_unnamed(directory, &path, flags, mode);
        } else if let Some(real) =
            RealFile::open(&path).filter(|_| wanted == READ && self.program().is_none())
        {
            return self.open(real, flags);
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
                let description = self.inode((host, inode)).description.filter(|_| !has(O_NOFOLLOW));
                if let Some(id) = description {
                    return self.reopen_description(call, id, flags);
                }
                match self.inode((host, inode)).kind {
                    Kind::Directory if wanted != READ || has(O_CREAT) => return errno(libc::EISDIR),
                    ref kind if needs_directory && *kind != Kind::Directory => return errno(libc::ENOTDIR),
                    _ if has(O_PATH) => {}
                    Kind::Link(_) => return errno(libc::ELOOP),
                    Kind::Socket => return errno(libc::ENXIO),
                    Kind::Fifo => {
                        self.permit((host, inode), wanted)?;
                        let fifo = self.disks[host].fifos.entry(inode).or_default().clone();
                        return self.open_fifo(call, &fifo, flags, true);
                    }
                    Kind::Device(device) => return self.open(device, flags),
                    Kind::Regular | Kind::Directory => self.permit((host, inode), wanted)?,
                }
                let file = self.inode((host, inode));
                if !has(O_PATH) && file.kind == Kind::Regular && file.is_mounted() {
                    self.source((host, inode))?;
                }
                if has(O_TRUNC) {
                    self.resize((host, inode), 0)?;
                }
                inode
            }
        };
        self.open_inode((host, inode), flags)
    }

    /// Creates a file without a name, for `O_TMPFILE`.
    fn open_unnamed(&mut self, directory: Fd, path: &[u8], flags: i32, mode: u32) -> Result {
        if !self.is_refined(self.host()) {
            return absent(libc::EOPNOTSUPP, "the flag O_TMPFILE");
        } else if flags & O_ACCMODE == O_RDONLY {
            return errno(libc::EINVAL);
        }
        let parent = self.find(directory, path, 0)?;
        if !self.inode(parent).is_directory() {
            return errno(libc::ENOTDIR);
        }
        self.permit(parent, WRITE)?;
        self.check_disk(parent, true)?;
        self.note_change(parent, DiskChange::Create);
        let (host, permissions) = (parent.0, mode & 0o7777 & !self.context().umask);
        let file = File::new(Kind::Regular, permissions, self.inode(parent).storage, self.wall_time(host));
        let volume = self.inode(parent).volume;
        self.disks[host].files.push(File {
            is_linkable: flags & O_EXCL == 0,
            name: (parent.1, Vec::new()),
            volume,
            ..file
        });
        let found = (host, self.disks[host].files.len() - 1);
        self.assign_owner(found, parent);
        self.open_inode(found, flags)
    }

    /// Opens a link in `/proc` to a description that is not a file.
    fn reopen_description(&mut self, call: &mut Call, id: Id, flags: i32) -> Result {
        match self.fifo(id) {
            Some(fifo) => self.open_fifo(call, &fifo, flags, false),
            None if self.get::<Output>(id).is_some() => self.add_descriptor(id, 0, flags),
            None => errno(libc::ENXIO),
        }
    }

    pub(super) fn open_inode(&mut self, (host, inode): Found, flags: i32) -> Result {
        let (generation, failures) = (self.generation(host), self.inode((host, inode)).contents.failures);
        self.inode((host, inode)).holds += 1;
        self.disks[host].note_open(inode);
        self.report_use((host, inode), if flags & O_PATH == 0 { libc::IN_OPEN } else { 0 });
        let kept =
            flags & !(O_CREAT | O_EXCL | O_TRUNC | libc::O_NOCTTY | libc::O_CLOEXEC | libc::O_NONBLOCK);
        let kept = if flags & O_PATH != 0 { kept } else { kept | O_LARGEFILE };
        let open =
            OpenFile { disk: host, generation, inode, share: self.share, flags: kept, position: 0, failures };
        self.open(open, flags)
    }
}
