//! The parts of a system call: its arguments, the memory that they point to, and its result.

mod call;
mod memory;
pub(super) mod names;

pub(super) use call::Call;
pub(super) use memory::{Buffer, Memory, Plain, capacity, nanoseconds, timespec, timeval};

use super::interface::Halt;

/// Nanoseconds per second.
pub(crate) const SECOND: u64 = 1_000_000_000;
/// The unit of memory and of the page cache, and the size of a block of the file system.
pub(crate) const PAGE: usize = 4_096;
/// The user and group ID of the hosts without an image.
pub(crate) const USER: u32 = 1_000;
/// The clocks that show the wall-clock time, and those that show the monotonic time.
pub(crate) const WALL_CLOCKS: [i32; 3] = [libc::CLOCK_REALTIME, libc::CLOCK_REALTIME_COARSE, libc::CLOCK_TAI];
pub(crate) const MONOTONIC_CLOCKS: [i32; 4] =
    [libc::CLOCK_MONOTONIC, libc::CLOCK_MONOTONIC_RAW, libc::CLOCK_MONOTONIC_COARSE, libc::CLOCK_BOOTTIME];

#[inline]
pub(crate) fn is_ordinary_clock(clock: i32) -> bool {
    MONOTONIC_CLOCKS.contains(&clock) || WALL_CLOCKS.contains(&clock)
}

/// The clocks of other processes and threads have negative IDs.
pub(crate) fn is_cpu_clock(clock: i32) -> bool {
    matches!(clock, ..0 | libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID)
}

/// A file descriptor, as the caller has given it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fd(pub i32);

impl Fd {
    /// The working directory.
    pub const CWD: Self = Self(libc::AT_FDCWD);

    pub fn index(self) -> usize {
        self.0 as u32 as usize
    }
}

/// The address of a C string.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Text(pub usize);

impl Text {
    pub const NULL: Self = Self(0);
}

/// Something that a call asks for and the kernel does not have.
#[derive(Debug)]
pub(crate) struct Gap {
    /// The error of a real kernel without it.
    pub errno: i32,
    /// Such as `the option TCP_REPAIR`. It is empty if the whole call is missing.
    pub what: String,
}

/// Why a system call has no immediate result.
#[derive(Debug)]
pub(crate) enum Stop {
    Errno(i32),
    /// The thread has been suspended. The call is executed again when it resumes.
    Retry,
    /// The call has this result, but other threads may run first.
    Yield(usize),
    /// The real kernel executes the call.
    Real,
    /// The thread calls the handler at an address with a signal, and the call then has a result.
    Signal(Box<(usize, i32, isize)>),
    Halt(Box<Halt>),
    /// The generated file with this inode must be brought up to date. The call is then executed again.
    Stale(usize),
    /// A feature that real kernels may lack too. The call fails.
    Absent(Box<Gap>),
    /// A feature that programs may rely on, so an error could mislead them. The run stops.
    Unknown(Box<Gap>),
}

pub(crate) type Result<T = usize> = std::result::Result<T, Stop>;

pub(crate) fn errno<T>(code: i32) -> Result<T> {
    Err(Stop::Errno(code))
}

#[cold]
pub(crate) fn absent<T>(errno: i32, what: impl Into<String>) -> Result<T> {
    Err(Stop::Absent(Box::new(Gap { errno, what: what.into() })))
}

#[cold]
pub(crate) fn unknown<T>(errno: i32, what: impl Into<String>) -> Result<T> {
    Err(Stop::Unknown(Box::new(Gap { errno, what: what.into() })))
}

/// Returns `flags` if the condition holds, and no flags otherwise.
pub(crate) fn when(condition: bool, flags: i32) -> i32 {
    if condition { flags } else { 0 }
}

/// Rejects flags other than `O_NONBLOCK`, `O_CLOEXEC` and `own`, for a call that creates a descriptor.
pub(crate) fn check_flags(flags: i32, own: i32) -> Result<()> {
    if flags & !(libc::O_NONBLOCK | libc::O_CLOEXEC | own) == 0 { Ok(()) } else { errno(libc::EINVAL) }
}
