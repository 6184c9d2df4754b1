//! `mmap` and `msync` for files.

use std::ops::Range;
use std::os::fd::AsRawFd;

use super::contents::EVERYTHING;
use super::disk::{File, Storage};
use super::memory::WRITE_SEALS;
use super::{Files, Found};
use crate::kernel::abi::{Call, Fd, PAGE, Result, Stop, absent, errno, unknown, when};
use crate::kernel::descriptors::{Device, RealFile};
use crate::kernel::interface::{DiskChange, Event, Host};
use crate::kernel::native::mirror::{self, Mirror};
use crate::kernel::native::{sdk_library, vdso};

/// A crash test compares mapped files up to this size at each system call, and larger ones only at its crash points.
const WATCHED_BYTES_MAX: usize = 256 << 10;

/// Parses a [`Files::mirror_name`] into the inode, and the host and its generation if the file is on a disk.
fn parse_mirror_name(name: &str) -> Option<(usize, Option<(Host, u64)>)> {
    match name.split('.').map(|number| number.parse().ok()).collect::<Option<Vec<usize>>>()?[..] {
        [inode] => Some((inode, None)),
        [host, generation, inode] => Some((inode, Some((host, generation as u64)))),
        _ => None,
    }
}

impl Files {
    /// The real kernel makes the mapping, from a real descriptor that replaces `fd`.
    pub fn mmap(&mut self, call: &mut Call, protection: i32, flags: i32, fd: Fd) -> Result {
        let id = self.lookup_usable(fd)?;
        if self.get::<Device>(id) == Some(&Device::Zero) {
            call.arguments[3] |= libc::MAP_ANONYMOUS as usize;
            return Err(Stop::Real);
        } else if let Some(real) = self.get::<RealFile>(id) {
            return real.forward(call, 4);
        } else if !self.is_file(id) {
            return errno(libc::ENODEV);
        } else if flags & libc::MAP_SYNC != 0 && flags & libc::MAP_TYPE == libc::MAP_SHARED_VALIDATE {
            return absent(libc::EOPNOTSUPP, "the flag MAP_SYNC");
        }
        let (open, file) = self.file(id)?;
        let is_shared = flags & libc::MAP_SHARED != 0;
        if !open.is_readable() || (is_shared && protection & libc::PROT_WRITE != 0 && !open.is_writable()) {
            return errno(libc::EACCES);
        } else if file.is_directory() || file.storage == Storage::Generated {
            return errno(libc::ENODEV);
        }
        file.check_seals(when(is_shared && protection & libc::PROT_WRITE != 0, WRITE_SEALS))?;
        let (found, may_change) = ((open.disk, open.inode), is_shared && open.is_writable());
        // A shared mapping in a volume must show later writes. As on overlayfs, one in the root need not.
        let is_in_volume = is_shared && file.volume > 0;
        if may_change || (is_in_volume && self.check_writable(found).is_ok()) {
            self.copy_up(found)?;
        }
        call.arguments[4] = self.real_descriptor(found)?;
        let host = self.host();
        if found.0 != host && self.disks[found.0].is_container() {
            self.disks[found.0].mapped_by_others.insert(found.1);
        }
        self.disks[found.0].mapped.extend(may_change.then_some(found.1));
        // `mprotect` can make the mapping writable later, and only that of a program is seen.
        if protection & libc::PROT_WRITE != 0 || self.program().is_none() {
            self.inode(found).contents.expect_stores(may_change);
        } else {
            self.disks[host].has_read_only_mappings |= may_change;
        }
        Err(Stop::Real)
    }

    /// Notes that the calling program makes `addresses` writable. Until then, a sync need not look for stores in the files there.
    pub fn allow_stores(&mut self, addresses: Range<usize>) {
        let (host, process) = (self.host(), self.process(self.caller()).real);
        let mirrors = self.disks[host].has_read_only_mappings.then(|| mirror::mapped_at(process, addresses));
        for (name, _) in mirrors.flatten().unwrap_or_default() {
            let Some((inode, disk)) = parse_mirror_name(&name) else { continue };
            let disk = self.disks.get_mut(disk.map_or(host, |(host, _)| host));
            if let Some(file) = disk.and_then(|disk| disk.files.get_mut(inode)) {
                file.contents.expect_stores(true);
            }
        }
    }

    /// On a disk with crash points, reports the stores that the small mapped files have had since the last system call.
    #[inline]
    pub fn notice_stores(&mut self) {
        let host = self.host();
        let disk = &mut self.disks[host];
        if !disk.has_crash_points {
            return;
        }
        let (mut has_stores, mut large) = (false, None);
        for inode in &disk.mapped {
            let File { contents, storage: Storage::Disk, .. } = &mut disk.files[*inode] else { continue };
            if contents.allocated_bytes() <= WATCHED_BYTES_MAX {
                let before = contents.stores;
                contents.begin_sync(EVERYTHING);
                has_stores |= contents.stores != before;
            } else if contents.has_writable_mapping() {
                large = Some(*inode);
            }
        }
        if let Some(path) = large.filter(|_| disk.notes.large_mapping.is_none()).and_then(|it| disk.path(it))
        {
            disk.notes.large_mapping = Some(String::from_utf8_lossy(&path).into_owned());
        }
        if has_stores {
            self.trace(Event::Changed(host, DiskChange::Store));
        }
    }

    /// The name under which the mappings of a file appear in the real `/proc`.
    pub fn mirror_name(&self, (host, inode): Found) -> String {
        match self.disks[host].files[inode].storage {
            Storage::Disk => format!("{host}.{}.{inode}", self.generation(host)),
            Storage::Embedded => mirror::CONSTANT.to_owned(),
            _ => inode.to_string(),
        }
    }

    /// The path under which the programs of a host know a file that has the path `real` in the real `/proc`.
    pub fn mapped_path(&self, host: Host, real: &str) -> String {
        let path = match real.strip_prefix("/memfd:") {
            _ if !self.setups[host].has_own_root => None,
            Some(vdso::NAME) => Some("[vdso]".into()),
            Some(mirror::CONSTANT) => Some(sdk_library::PATH.into()),
            Some(name) => parse_mirror_name(name)
                .map(|(inode, disk)| (disk.map_or(host, |it| it.0), inode))
                .filter(|(disk, inode)| *inode < self.disks[*disk].files.len())
                .map(|found| self.path_of(found)),
            None => self.simulated_path(host, real.as_ref()),
        };
        path.map_or_else(|| real.to_owned(), |it| String::from_utf8_lossy(&it).into_owned())
    }

    /// The descriptor of a real file in this process that has the contents of a regular file.
    pub fn real_descriptor(&mut self, found: Found) -> Result {
        if let Some(source) = self.source(found)? {
            return Ok(source.as_raw_fd() as usize);
        }
        let name = self.mirror_name(found);
        Ok(self.inode(found).contents.mirror(&name).ok_or(Stop::Errno(libc::ENOMEM))?.descriptor())
    }

    /// A real file with the contents of a regular file, which no mapping shares. Making it changes no simulated state.
    pub fn unshared_copy(&mut self, found: Found) -> Result<Mirror> {
        let name = self.mirror_name(found);
        let copy = self.inode(found).contents.mirror(&name).and_then(|mirror| mirror.copy(&name));
        copy.ok_or(Stop::Errno(libc::ENOMEM))
    }

    /// The real kernel checks the arguments of a call that has nothing to sync.
    pub fn msync(&mut self, call: &mut Call, address: usize, length: usize, flags: i32) -> Result {
        if flags & !libc::MS_INVALIDATE != libc::MS_SYNC || !address.is_multiple_of(PAGE) {
            return Err(Stop::Real);
        }
        let addresses = address..address.saturating_add(length);
        let mirrors = mirror::mapped_at(self.process(self.caller()).real, addresses)
            .ok_or(Stop::Errno(libc::ENOMEM))?;
        let (Some((name, first)), Some((_, last))) = (mirrors.first(), mirrors.last()) else {
            return Err(Stop::Real);
        };
        let is_contiguous =
            mirrors.windows(2).all(|pair| pair[0].0 == pair[1].0 && pair[0].1.end == pair[1].1.start);
        match parse_mirror_name(name) {
            Some((_, None)) => Ok(0),
            Some((_, Some((host, generation)))) if self.generation(host) != generation => errno(libc::EIO),
            Some((inode, Some((host, _)))) if is_contiguous => {
                self.sync(call, host, Some(inode), first.start..last.end)
            }
            _ => unknown(libc::ENOMEM, "a range that spans several mappings"),
        }
    }
}
