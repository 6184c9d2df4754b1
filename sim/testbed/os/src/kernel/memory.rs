//! Access to the memory that the arguments of a system call point to.

use std::ffi::CStr;
use std::net::{Ipv4Addr, SocketAddrV4};

use super::context;
use super::state::{Result, errno};
use crate::raw;

/// A C type for which every bit pattern is valid.
pub(super) trait Plain: Copy {
    fn zero() -> Self {
        // SAFETY: The trait is private, and implemented only for the types below.
        unsafe { std::mem::zeroed() }
    }
}

macro_rules! plain {
    ($($type:ty),*) => { $(impl Plain for $type {})* };
}
plain!(u16, i32, u32, u64, [i32; 2], [u64; 2], libc::timespec, libc::iovec, libc::msghdr, libc::sockaddr_in);
plain!(libc::epoll_event, libc::pollfd, libc::stat, libc::statfs, libc::flock, libc::stack_t, libc::rusage);

/// Proof that a system call is in progress. Its methods may only be given addresses and lengths that the documentation of
/// that call tells the real kernel to read or write.
pub(super) struct Memory(());

impl Memory {
    /// # Safety
    ///
    /// The arguments of the current system call must be valid for as long as the token lives.
    pub unsafe fn new() -> Self {
        Self(())
    }

    pub fn read<T: Plain>(&self, address: usize) -> Result<T> {
        // SAFETY: The address is an argument that points to a `T`.
        if address == 0 { errno(libc::EFAULT) } else { Ok(unsafe { (address as *const T).read_unaligned() }) }
    }

    /// Does nothing if the address is null, which marks an optional result.
    pub fn write<T: Plain>(&self, address: usize, value: T) {
        if address != 0 {
            // SAFETY: The address is an argument that points to a writable `T`.
            unsafe { (address as *mut T).write_unaligned(value) }
        }
    }

    pub fn bytes(&self, address: usize, length: usize) -> &[u8] {
        // SAFETY: The arguments describe a readable buffer.
        if length == 0 { &[] } else { unsafe { std::slice::from_raw_parts(address as *const u8, length) } }
    }

    pub fn write_bytes(&self, address: usize, bytes: &[u8]) {
        if !bytes.is_empty() {
            // SAFETY: The arguments describe a writable buffer of at least this length, which the kernel does not own.
            unsafe { (address as *mut u8).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) }
        }
    }

    pub fn string(&self, address: usize) -> Result<&[u8]> {
        if address == 0 {
            errno(libc::EFAULT)
        } else {
            // SAFETY: The address is an argument that points to a C string.
            Ok(unsafe { CStr::from_ptr(address as *const _) }.to_bytes())
        }
    }

    /// Reads a `timespec` as nanoseconds. A null pointer means no timeout.
    pub fn duration(&self, address: usize) -> Option<u64> {
        let time: libc::timespec = self.read(address).ok()?;
        Some(
            (time.tv_sec.max(0) as u64)
                .saturating_mul(1_000_000_000)
                .saturating_add(time.tv_nsec.max(0) as u64),
        )
    }

    /// Reads an array of `iovec`.
    pub fn buffers(&self, address: usize, count: usize) -> Result<Vec<Buffer>> {
        let read = |place| self.read::<libc::iovec>(address + place * size_of::<libc::iovec>());
        (0..count).map(|place| read(place).map(|it| (it.iov_base as usize, it.iov_len))).collect()
    }

    /// Concatenates up to `limit` bytes of the buffers, after the first `skip`.
    pub fn gather(&self, buffers: &[Buffer], mut skip: usize, limit: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(limit.min(capacity(buffers)));
        for (address, length) in buffers {
            let rest = &self.bytes(*address, *length)[skip.min(*length)..];
            bytes.extend_from_slice(&rest[..rest.len().min(limit - bytes.len())]);
            skip = skip.saturating_sub(*length);
        }
        bytes
    }

    /// Copies as much of `bytes` as fits into the buffers, and returns that length.
    pub fn scatter(&self, buffers: &[Buffer], bytes: &[u8]) -> usize {
        buffers.iter().fold(0, |copied, (address, length)| {
            let end = bytes.len().min(copied + length);
            self.write_bytes(*address, &bytes[copied..end]);
            end
        })
    }

    pub fn address(&self, address: usize) -> Result<SocketAddrV4> {
        if self.read::<u16>(address)? != libc::AF_INET as u16 {
            return errno(libc::EAFNOSUPPORT);
        }
        let raw: libc::sockaddr_in = self.read(address)?;
        Ok(SocketAddrV4::new(Ipv4Addr::from(u32::from_be(raw.sin_addr.s_addr)), u16::from_be(raw.sin_port)))
    }

    /// Stores a value in a buffer whose size is at `length`, and replaces that size by the value's.
    pub fn write_sized(&self, address: usize, length: usize, value: &[u8]) {
        if let Some(size) = self.read::<u32>(length).ok().filter(|_| address != 0) {
            self.write_bytes(address, &value[..value.len().min(size as usize)]);
            self.write(length, value.len() as u32);
        }
    }

    pub fn write_address(&self, address: usize, length: usize, value: SocketAddrV4) {
        let family = (libc::AF_INET as u16).to_ne_bytes();
        self.write_sized(
            address,
            length,
            &[&family[..], &value.port().to_be_bytes(), &value.ip().octets(), &[0; 8]].concat(),
        );
    }

    /// Prepares the stack that `clone` was given, and returns the new thread's stack pointer.
    pub fn prepare_stack(&self, stack: usize, resume: usize) -> usize {
        // SAFETY: The caller of `clone` has provided this stack for the new thread.
        unsafe { context::prepare(stack, resume) }
    }

    /// Maps `length` bytes of new memory that begin with `content`.
    pub fn map(&self, length: usize, content: &[u8]) -> Result {
        let (protection, flags) =
            (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        // SAFETY: An anonymous mapping at an address of the kernel's choice affects no existing memory.
        let address = unsafe {
            raw::syscall(libc::SYS_mmap, [0, length, protection as usize, flags as usize, usize::MAX, 0])
        };
        if address < 0 {
            return errno(-address as i32);
        }
        self.write_bytes(address as usize, &content[..content.len().min(length)]);
        Ok(address as usize)
    }
}

/// The address and the length of a buffer.
pub(super) type Buffer = (usize, usize);

pub(super) fn capacity(buffers: &[Buffer]) -> usize {
    buffers.iter().map(|(_, length)| length).sum()
}
