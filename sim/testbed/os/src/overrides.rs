//! The libc functions for time, entropy and output. The linker prefers these definitions to those of libc.
//!
//! Each function has the safety contract of the libc function with its name.

use libc::{c_int, c_long, c_uint, c_void, clockid_t, time_t, timespec, timeval};

use crate::{ambient, raw};

const NANOS: u64 = 1_000_000_000;

/// Executes a system call, in the simulation if there is one.
///
/// # Safety
///
/// The arguments must be valid for the call.
#[inline(always)]
unsafe fn call(number: i64, arguments: [usize; 6]) -> isize {
    #[cfg(feature = "kernel")]
    if crate::kernel::is_booted() {
        // SAFETY: The caller guarantees the arguments.
        return raw::with_errno(unsafe { crate::kernel::system_call(number, arguments, 0) });
    }
    #[cfg(feature = "kernel")]
    if crate::kernel::is_forked() {
        // SAFETY: The caller guarantees the arguments.
        return raw::with_errno(unsafe { crate::kernel::forked_call(number, arguments) });
    }
    if ambient::is_simulated() {
        // SAFETY: The caller guarantees the arguments.
        if let Some(result) = unsafe { ambient_call(number, arguments) } {
            return raw::with_errno(result);
        }
    }
    // SAFETY: The caller guarantees the arguments.
    raw::with_errno(unsafe { raw::syscall(number, arguments) })
}

/// Simulates a system call that reads a clock or entropy, or that prints. Returns `None` for other calls.
///
/// # Safety
///
/// The arguments must be valid for the call.
#[inline]
pub(crate) unsafe fn ambient_call(number: i64, [a, b, c, ..]: [usize; 6]) -> Option<isize> {
    match number {
        libc::SYS_getrandom => {
            // Libraries probe for the call with a null buffer of length 0.
            if b > 0 {
                // SAFETY: The buffer has `b` writable bytes, which are initialized before they are borrowed.
                ambient::fill(unsafe {
                    (a as *mut u8).write_bytes(0, b);
                    std::slice::from_raw_parts_mut(a as *mut u8, b)
                });
            }
            Some(b as isize)
        }
        libc::SYS_clock_gettime => {
            let wall = [libc::CLOCK_REALTIME, libc::CLOCK_REALTIME_COARSE, libc::CLOCK_TAI];
            let now = ambient::time(wall.contains(&(a as clockid_t)));
            let time = timespec { tv_sec: (now / NANOS) as time_t, tv_nsec: (now % NANOS) as c_long };
            // SAFETY: The second argument points to a `timespec`.
            unsafe { (b as *mut timespec).write(time) };
            Some(0)
        }
        libc::SYS_write if matches!(a, 1 | 2) && c > 0 => {
            // SAFETY: The buffer has `c` readable bytes.
            let bytes = unsafe { std::slice::from_raw_parts(b as *const u8, c) };
            ambient::OUTPUT.get()?(a as i32, bytes).then_some(c as isize)
        }
        _ => None,
    }
}

/// libc declares this function as variadic. On the supported platforms, integer arguments are passed in the same way as those
/// of a fixed signature, and the system call ignores those that it does not have.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> c_long {
    // SAFETY: The caller guarantees the arguments.
    unsafe { call(number, [a, b, c, d, e, f]) as c_long }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    // SAFETY: The system call has the same contract.
    unsafe { call(libc::SYS_getrandom, [buffer as usize, length, flags as usize, 0, 0, 0]) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getentropy(buffer: *mut c_void, length: usize) -> c_int {
    // SAFETY: Both functions fill the buffer.
    unsafe { getrandom(buffer, length, 0).min(0) as c_int }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    // SAFETY: The system call has the same contract.
    unsafe { call(libc::SYS_clock_gettime, [clock as usize, time as usize, 0, 0, 0, 0]) as c_int }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn write(descriptor: c_int, buffer: *const c_void, length: usize) -> isize {
    // SAFETY: The system call has the same contract.
    unsafe { call(libc::SYS_write, [descriptor as usize, buffer as usize, length, 0, 0, 0]) }
}

fn wall_clock() -> timespec {
    let mut now = timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `now` is writable.
    unsafe { clock_gettime(libc::CLOCK_REALTIME, &raw mut now) };
    now
}

#[unsafe(no_mangle)]
unsafe extern "C" fn gettimeofday(time: *mut timeval, _zone: *mut c_void) -> c_int {
    let now = wall_clock();
    if !time.is_null() {
        // SAFETY: The pointer is null or valid.
        unsafe { time.write(timeval { tv_sec: now.tv_sec, tv_usec: now.tv_nsec / 1_000 }) };
    }
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn time(copy: *mut time_t) -> time_t {
    let seconds = wall_clock().tv_sec;
    if !copy.is_null() {
        // SAFETY: The pointer is null or valid.
        unsafe { copy.write(seconds) };
    }
    seconds
}

/// Defines libc functions that only make a system call. The seccomp filter would trap these calls as well, but a signal costs
/// more than the rest of a simulated call.
#[cfg(feature = "kernel")]
macro_rules! frequent_calls {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty = $number:ident;)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            let (mut arguments, given) = ([0; 6], [$($argument as usize),*]);
            arguments[..given.len()].copy_from_slice(&given);
            // SAFETY: The system call has the same contract.
            unsafe { call(libc::$number, arguments) as $result }
        }
    )*};
}

#[cfg(feature = "kernel")]
frequent_calls! {
    epoll_wait(epoll: c_int, events: *mut c_void, capacity: c_int, timeout: c_int) -> c_int = SYS_epoll_wait;
    read(descriptor: c_int, buffer: *mut c_void, length: usize) -> isize = SYS_read;
    writev(descriptor: c_int, buffers: *const c_void, count: c_int) -> isize = SYS_writev;
    recv(socket: c_int, buffer: *mut c_void, length: usize, flags: c_int) -> isize = SYS_recvfrom;
    send(socket: c_int, buffer: *const c_void, length: usize, flags: c_int) -> isize = SYS_sendto;
    recvfrom(socket: c_int, buffer: *mut c_void, length: usize, flags: c_int, from: *mut c_void, size: *mut c_uint) -> isize = SYS_recvfrom;
    sendto(socket: c_int, buffer: *const c_void, length: usize, flags: c_int, to: *const c_void, size: c_uint) -> isize = SYS_sendto;
}
