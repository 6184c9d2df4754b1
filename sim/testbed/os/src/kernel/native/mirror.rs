//! A real file in memory that holds a copy of a mapped file. Mappings of the simulated file are real mappings of this one,
//! so they stay coherent, and `munmap`, `mprotect` and `mremap` need no simulation.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, RawFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use crate::raw;

const HAS_MEMORY: &str = "the machine has enough memory for a mapped file";
/// The name of a mirror that never changes, and so needs no [`Backup`].
pub(crate) const CONSTANT: &str = "constant";

pub(crate) struct Mirror {
    file: File,
    /// Whether a mapping may change it.
    pub is_writable: bool,
}

impl Mirror {
    /// Returns `None` if the real kernel refuses.
    pub fn new(name: &str) -> Option<Self> {
        let name = CString::new(name).ok()?;
        // SAFETY: The name is a C string, and nothing else owns the new descriptor.
        let file = unsafe {
            let descriptor = raw::syscall(libc::SYS_memfd_create, [name.as_ptr() as usize, 0, 0, 0, 0, 0]);
            (descriptor >= 0).then(|| File::from_raw_fd(descriptor as i32))?
        };
        Some(Self { file, is_writable: false })
    }

    /// Returns a new file with the same contents, or `None` if the real kernel refuses.
    pub fn copy(&self, name: &str) -> Option<Self> {
        let (copy, length) = (Self::new(name)?, self.file.metadata().ok()?.len() as usize);
        copy.replace_contents(length, &self.extents(0..length));
        Some(copy)
    }

    fn replace_contents(&self, length: usize, extents: &[(usize, Vec<u8>)]) {
        self.resize(0);
        self.resize(length);
        extents.iter().for_each(|(offset, bytes)| self.write(*offset, bytes));
    }

    pub fn descriptor(&self) -> usize {
        self.file.as_raw_fd() as usize
    }

    pub fn write(&self, offset: usize, bytes: &[u8]) {
        self.file.write_all_at(bytes, offset as u64).expect(HAS_MEMORY);
    }

    pub fn resize(&self, length: usize) {
        self.file.set_len(length as u64).expect(HAS_MEMORY);
    }

    /// Reads the parts of `range` that are not holes, each with its offset.
    pub fn extents(&self, mut range: Range<usize>) -> Vec<(usize, Vec<u8>)> {
        let seek = |offset, whence: i32| {
            // SAFETY: `lseek` takes no pointers.
            let found = unsafe {
                raw::syscall(libc::SYS_lseek, [self.descriptor(), offset, whence as usize, 0, 0, 0])
            };
            usize::try_from(found).map_or(range.end, |found| found.min(range.end))
        };
        let mut extents = Vec::new();
        while range.start < range.end {
            let start = seek(range.start, libc::SEEK_DATA);
            range.start = seek(start, libc::SEEK_HOLE);
            let mut bytes = vec![0; range.start - start];
            self.file.read_exact_at(&mut bytes, start as u64).expect(HAS_MEMORY);
            extents.push((start, bytes));
        }
        extents
    }
}

/// Whether a path in the real `/proc` is that of a mirror whose contents can change.
pub(super) fn may_change(path: &str) -> bool {
    path.strip_prefix("/memfd:").is_some_and(|name| name.trim_end_matches(" (deleted)") != CONSTANT)
}

/// The contents that a mirror had when a snapshot was taken.
pub(crate) struct Backup {
    pub inode: u64,
    mirror: Mirror,
    length: usize,
    extents: Vec<(usize, Vec<u8>)>,
}

impl Backup {
    pub fn of_all_mirrors() -> io::Result<Vec<Self>> {
        let paths =
            std::fs::read_dir("/proc/self/fd")?.map(|it| Ok(it?.path())).collect::<io::Result<Vec<_>>>()?;
        let mirror_descriptor = |path: &PathBuf| {
            let descriptor = path.file_name()?.to_str()?.parse().ok()?;
            let is_mirror = may_change(&path.read_link().ok()?.to_string_lossy());
            (is_mirror && descriptor > libc::STDERR_FILENO).then_some(descriptor)
        };
        // The list is complete before the first duplicate exists.
        let descriptors: Vec<RawFd> = paths.iter().filter_map(mirror_descriptor).collect();
        let backup = |descriptor| {
            // Linux refuses to execute a file that has been opened for writing, but does not count `memfd_create`.
            // SAFETY: The descriptor was open just now, and this process has one thread.
            let duplicate = unsafe { BorrowedFd::borrow_raw(descriptor) }.try_clone_to_owned()?;
            let mirror = Mirror { file: duplicate.into(), is_writable: true };
            let metadata = mirror.file.metadata()?;
            let length = metadata.len() as usize;
            Ok(Self { inode: metadata.ino(), length, extents: mirror.extents(0..length), mirror })
        };
        descriptors.into_iter().map(backup).collect()
    }

    pub fn restore(&self) {
        self.mirror.replace_contents(self.length, &self.extents);
    }
}

/// Each mapped file needs a real descriptor until its host stops.
pub(crate) fn raise_descriptor_limit() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: Both pointers refer to a local variable.
    unsafe {
        if libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) == 0 {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit);
        }
    }
}

/// A part of a file in the memory of a real process.
pub(crate) struct Mapping {
    pub addresses: Range<usize>,
    /// Such as `r-xp`.
    pub permissions: String,
    pub offset: usize,
    /// The device and the inode.
    pub file: (usize, usize),
    pub path: String,
}

/// Lists the mappings of a program's process, or of this one.
pub(crate) fn mappings(process: Option<i32>) -> Option<Vec<Mapping>> {
    let hex = |text: &str| usize::from_str_radix(text, 16).ok();
    let process = process.map_or_else(|| "self".to_owned(), |id| id.to_string());
    let maps = std::fs::read(format!("/proc/{process}/maps")).ok()?;
    let parse = |line: &str| {
        let [span, permissions, offset, device, inode, path] = line.splitn(6, ' ').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let ((start, end), path) =
            (span.split_once('-')?, path.trim().trim_end_matches(" (deleted)").to_owned());
        Some(Mapping {
            addresses: hex(start)?..hex(end)?,
            permissions: permissions.to_owned(),
            offset: hex(offset)?,
            file: (hex(&device.replace(':', ""))?, inode.parse().ok()?),
            path,
        })
    };
    Some(String::from_utf8_lossy(&maps).lines().filter_map(parse).collect())
}

/// Finds the mirrors that are shared at `wanted`. Returns the name and the range of each.
pub(crate) fn mapped_at(process: Option<i32>, wanted: Range<usize>) -> Option<Vec<(String, Range<usize>)>> {
    let mirror = |Mapping { addresses, permissions, offset, path, .. }| {
        let (start, end) = (addresses.start.max(wanted.start), addresses.end.min(wanted.end));
        let name = path.strip_prefix("/memfd:").filter(|_| permissions.ends_with('s') && start < end)?;
        Some((name.to_owned(), offset + (start - addresses.start)..offset + (end - addresses.start)))
    };
    Some(mappings(process)?.into_iter().filter_map(mirror).collect())
}

/// The file and the offset of an address in a shared mapping of a program.
pub(crate) fn shared_place(process: i32, address: usize) -> Option<((usize, usize), usize)> {
    let mapping = mappings(Some(process))?.into_iter().find(|it| it.addresses.contains(&address))?;
    mapping
        .permissions
        .ends_with('s')
        .then(|| (mapping.file, mapping.offset + (address - mapping.addresses.start)))
}
