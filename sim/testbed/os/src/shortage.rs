//! Ends a run for which the real machine has no memory left. That is a failure of the testbed, and not one of the tested code.

use std::io;
use std::sync::atomic::AtomicI32;
use std::sync::atomic::Ordering::Relaxed;

use crate::process::FAILURE;

/// A process that cannot get this much more memory is short of it.
const PROBE_BYTES: usize = 1 << 30;
/// `EX_SOFTWARE`.
const EXIT_CODE: i32 = 70;

/// The socket on which the run responds, unless it runs in the process of the command.
static SOCKET: AtomicI32 = AtomicI32::new(-1);

/// Watches for the abort with which Rust ends a process after a failed allocation.
pub(crate) fn install(socket: i32) {
    extern "C" fn handle(_: libc::c_int) {
        // The simulated kernel answers the aborts of the hosts, so this one is its own.
        #[cfg(feature = "kernel")]
        check_abort(crate::kernel::is_booted());
        #[cfg(not(feature = "kernel"))]
        check_abort(false);
        // SAFETY: These calls take no pointers.
        crate::timeout::unsimulated(|| unsafe {
            libc::signal(libc::SIGABRT, libc::SIG_DFL);
            libc::raise(libc::SIGABRT);
        });
    }
    SOCKET.store(socket, Relaxed);
    // SAFETY: The function has the signature of a signal handler.
    unsafe { libc::signal(libc::SIGABRT, handle as *const () as usize) };
}

/// Gives up if a lack of memory has caused the abort of the calling thread. Tested code that has asked for an absurd amount, while
/// the process could still get a usual one, has a bug of its own.
pub(crate) fn check_abort(is_testbed: bool) {
    let has_failed = io::Error::last_os_error().raw_os_error() == Some(libc::ENOMEM);
    // Rust can print a backtrace between the failed allocation and the abort, which overwrites `errno`.
    // SAFETY: The name ends with a zero, and the result is not read. The thread may hold the lock of `std::env`.
    let is_overwritten = unsafe { !libc::getenv(c"RUST_BACKTRACE".as_ptr()).is_null() };
    if (is_testbed && has_failed) || ((has_failed || is_overwritten) && !can_allocate()) {
        give_up("the process of the run has run out of memory");
    }
}

fn can_allocate() -> bool {
    let (protection, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    // SAFETY: The mapping replaces no other, and is never used.
    unsafe {
        let address = libc::mmap(std::ptr::null_mut(), PROBE_BYTES, protection, flags, -1, 0);
        address != libc::MAP_FAILED && libc::munmap(address, PROBE_BYTES) == 0
    }
}

/// Ends the process, with `cause` as its [failure](crate::process::Ended::failure). This allocates nothing.
pub(crate) fn give_up(cause: &str) -> ! {
    #[cfg(feature = "kernel")]
    crate::kernel::abandon();
    let length = (cause.len() as u64).to_le_bytes();
    let (descriptor, parts): (_, [&[u8]; 3]) = match SOCKET.load(Relaxed) {
        -1 => (libc::STDERR_FILENO, [b"error: ", cause.as_bytes(), b"\n"]),
        socket => (socket, [&[FAILURE], &length, cause.as_bytes()]),
    };
    // SAFETY: The arguments of `write` describe a slice, and `_exit` has no preconditions.
    unsafe {
        parts.iter().for_each(|part| _ = libc::write(descriptor, part.as_ptr().cast(), part.len()));
        libc::_exit(EXIT_CODE)
    }
}
