//! `mmap` and `msync` for files.

use std::os::fd::AsRawFd;

use super::calls::Call;
use super::contents::PAGE;
use super::descriptors::Object;
use super::disk::Device;
use super::mirror;
use super::state::{Result, State, Stop, errno};

impl State {
    pub fn map_file(&mut self, call: &mut Call) -> Result {
        let [_, _, protection, flags, descriptor, _] = call.arguments.map(|argument| argument as i32);
        let id = self.lookup_usable(descriptor as usize)?;
        match self.object(id) {
            Object::File(_) if flags & (libc::MAP_SYNC | libc::MAP_HUGETLB) == 0 => {}
            Object::Device(Device::Zero) => {
                call.arguments[3] |= libc::MAP_ANONYMOUS as usize;
                return Err(Stop::Real);
            }
            Object::Real(real) => return real.forward(call, 4),
            Object::File(_) | Object::Tcp(_) => return Err(Stop::Unsupported),
            Object::Closed => return errno(libc::EIO),
            _ => return errno(libc::ENODEV),
        }
        let (open, file) = self.file(id)?;
        let is_shared = flags & libc::MAP_SHARED != 0;
        if !open.is_readable() || (is_shared && protection & libc::PROT_WRITE != 0 && !open.is_writable()) {
            return errno(libc::EACCES);
        } else if file.is_directory() {
            return errno(libc::ENODEV);
        }
        if file.source.is_some() {
            let found = (open.disk, open.inode);
            call.arguments[4] = self.source(found)?.ok_or(Stop::Unsupported)?.as_raw_fd() as usize;
            return Err(Stop::Real);
        }
        let name = format!("{}.{}.{}", open.disk, open.generation, open.inode);
        let mirror = file.contents.mirror(&name).ok_or(Stop::Unsupported)?;
        // `mprotect` can make the mapping writable later.
        mirror.is_writable |= is_shared && open.is_writable();
        call.arguments[4] = mirror.descriptor();
        Err(Stop::Real)
    }

    /// `msync`. The real kernel checks the arguments of a call that has nothing to sync.
    pub fn sync_mapping(&mut self, call: &mut Call) -> Result {
        let [address, length, flags, ..] = call.arguments;
        if flags as i32 & !libc::MS_INVALIDATE != libc::MS_SYNC || address % PAGE != 0 {
            return Err(Stop::Real);
        }
        let addresses = address..address.saturating_add(length);
        let mirrors = mirror::mapped_at(self.real_process(), addresses).ok_or(Stop::Unsupported)?;
        let (Some((name, first)), Some((_, last))) = (mirrors.first(), mirrors.last()) else {
            return Err(Stop::Real);
        };
        let is_contiguous =
            mirrors.windows(2).all(|pair| pair[0].0 == pair[1].0 && pair[0].1.end == pair[1].1.start);
        match name.split('.').filter_map(|number| number.parse().ok()).collect::<Vec<usize>>()[..] {
            [host, generation, _] if self.hosts[host].generation != generation as u64 => errno(libc::EIO),
            [host, _, inode] if is_contiguous => self.sync(call, host, Some(inode), first.start..last.end),
            _ => Err(Stop::Unsupported),
        }
    }
}
