//! The system calls that read or write at an offset, and those that move data between two descriptors.

use libc::O_APPEND;

use super::Files;
use super::open::OpenFile;
use crate::kernel::abi::{Buffer, Call, Fd, Memory, Result, Stop, errno, when};
use crate::kernel::descriptors::{self, Device, Id, Output, RealFile};
use crate::kernel::layer::Layer;

/// One call moves at most this much between two descriptors.
const COPIED_BYTES_MAX: usize = 1 << 20;

/// The `pread` and `pwrite` families. `flags` is given for the calls that accept the offset -1.
pub(crate) fn transfer_at(
    kernel: &mut dyn Layer,
    call: &mut Call,
    fd: Fd,
    buffers: &[Buffer],
    (offset, flags): (i64, Option<i32>),
    is_write: bool,
) -> Result {
    // All data is cached, so `RWF_NOWAIT` changes nothing.
    const HINTS: i32 = libc::RWF_HIPRI | libc::RWF_NOWAIT;
    const SYNCS: i32 = libc::RWF_DSYNC | libc::RWF_SYNC;
    let offset = match offset {
        -1 if flags.is_some() => None,
        ..0 => return errno(libc::EINVAL),
        _ => Some(offset as usize),
    };
    let (files, flags) = (kernel.get::<Files>(), flags.unwrap_or(0));
    let id = files.lookup_usable(fd)?;
    let open_flags = when(flags & SYNCS != 0, libc::O_DSYNC) | when(flags & libc::RWF_APPEND != 0, O_APPEND);
    match files.is_file(id) {
        _ if flags & !(SYNCS | libc::RWF_APPEND | HINTS) != 0 => errno(libc::EOPNOTSUPP),
        true if is_write => files.write_file(id, call, buffers, offset, open_flags),
        true => files.read_file(id, call, buffers, offset),
        false
            if offset.is_some()
                && files.get::<Device>(id).is_none()
                && files.get::<RealFile>(id).is_none() =>
        {
            errno(libc::ESPIPE)
        }
        false if flags & libc::RWF_NOWAIT != 0 => errno(libc::EOPNOTSUPP),
        false if is_write => descriptors::write(kernel, id, call, buffers),
        false => descriptors::read(kernel, id, call, buffers),
    }
}

/// `sendfile` and `copy_file_range`. Each descriptor comes with the address of its offset, or 0.
pub(crate) fn copy(
    kernel: &mut dyn Layer,
    call: &mut Call,
    from: (Fd, usize),
    to: (Fd, usize),
    count: usize,
) -> Result {
    let files = kernel.get::<Files>();
    let (source, target) = (files.lookup_usable(from.0)?, files.lookup_usable(to.0)?);
    let offset = call.memory.read::<u64>(from.1).ok().map(|it| it as usize);
    if offset.is_some_and(|offset| (offset as isize) < 0) {
        return errno(libc::EINVAL);
    }
    let is_range = call.number == libc::SYS_copy_file_range;
    match files.get::<OpenFile>(target) {
        Some(open) if open.flags & O_APPEND != 0 => {
            return errno(if is_range { libc::EBADF } else { libc::EINVAL });
        }
        None if is_range
            || files.get::<Output>(target).is_some()
            || files.get::<RealFile>(target).is_some() =>
        {
            return errno(libc::EINVAL);
        }
        _ => {}
    }
    let mut bytes = files.peek(source, offset, count.min(COPIED_BYTES_MAX))?;
    let count = transfer_own(kernel, call, (target, to.1), &mut bytes, true);
    let (Ok(count) | Err(Stop::Yield(count))) = count else { return count };
    kernel.get::<Files>().file(source)?.0.position += if offset.is_none() { count } else { 0 };
    call.memory.write(from.1, (offset.unwrap_or(0) + count) as u64);
    Ok(count)
}

/// Reads or writes a buffer of the kernel, at the offset whose address is given unless that is 0.
fn transfer_own(
    kernel: &mut dyn Layer,
    call: &mut Call,
    (id, address): (Id, usize),
    bytes: &mut [u8],
    is_write: bool,
) -> Result {
    let (buffers, offset) = (
        [(bytes.as_mut_ptr() as usize, bytes.len())],
        call.memory.read::<u64>(address).ok().map(|it| it as usize),
    );
    // SAFETY: Only the buffer above is accessed through this token.
    let memory = std::mem::replace(&mut call.memory, unsafe { Memory::new() });
    let result = match (offset, is_write) {
        (Some(_), true) => kernel.get::<Files>().write_file(id, call, &buffers, offset, 0),
        (Some(_), false) => kernel.get::<Files>().read_file(id, call, &buffers, offset),
        (None, true) => descriptors::write(kernel, id, call, &buffers),
        (None, false) => descriptors::read(kernel, id, call, &buffers),
    };
    call.memory = memory;
    if let Ok(count) = result {
        call.memory.write(address, (offset.unwrap_or(0) + count) as u64);
    }
    result
}

/// One of the descriptors must be a pipe. Each comes with the address of its offset, or 0.
pub(crate) fn splice(
    kernel: &mut dyn Layer,
    call: &mut Call,
    from: (Fd, usize),
    to: (Fd, usize),
    count: usize,
    flags: u32,
) -> Result {
    let files = kernel.get::<Files>();
    let (source, target) = ((files.lookup_usable(from.0)?, from.1), (files.lookup_usable(to.0)?, to.1));
    let (input, output) = (files.fifo(source.0), files.fifo(target.0));
    let waits = when(flags & libc::SPLICE_F_NONBLOCK != 0, libc::MSG_DONTWAIT);
    if (input.is_some() && from.1 != 0) || (output.is_some() && to.1 != 0) {
        return errno(libc::ESPIPE);
    } else if input.as_ref().or(output.as_ref()).is_none()
        || !files.object(source.0).can_splice()
        || !files.object(target.0).can_splice()
        || files.object(target.0).flags() & O_APPEND != 0
    {
        return errno(libc::EINVAL);
    } else if files.object(source.0).flags() & libc::O_ACCMODE == libc::O_WRONLY
        || files.object(target.0).flags() & libc::O_ACCMODE == libc::O_RDONLY
    {
        return errno(libc::EBADF);
    }
    let count = match output.map_or(COPIED_BYTES_MAX, |pipe| pipe.room()) {
        0 if count > 0 => return files.would_block(target.0, call, waits, None),
        room => count.min(room),
    };
    let Some(pipe) = input else {
        let mut bytes = vec![0; count];
        let count = transfer_own(kernel, call, source, &mut bytes, false)?;
        call.progress = 0;
        return transfer_own(kernel, call, target, &mut bytes[..count], true);
    };
    let Some(mut bytes) = pipe.peek(count) else { return files.would_block(source.0, call, waits, None) };
    let count = match transfer_own(kernel, call, target, &mut bytes, true) {
        Err(Stop::Retry) if call.progress > 0 && call.kept.is_none() => {
            kernel.get::<Files>().cancel_wait();
            call.progress
        }
        result => result?,
    };
    call.progress = 0;
    transfer_own(kernel, call, source, &mut bytes[..count], false)
}
