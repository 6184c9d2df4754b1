//! Real system calls, which bypass the overridden libc functions.

use std::arch::asm;

/// Makes a system call. Returns its result, or a negated error code.
///
/// # Safety
///
/// The arguments must be valid for the call.
#[inline(never)]
pub(crate) unsafe fn syscall(number: i64, [a, b, c, d, e, f]: [usize; 6]) -> isize {
    let result;
    // SAFETY: This is the kernel's calling convention, and the caller guarantees the arguments.
    unsafe {
        #[cfg(target_arch = "x86_64")]
        asm!(
            "syscall",
            inlateout("rax") number as isize => result,
            in("rdi") a, in("rsi") b, in("rdx") c, in("r10") d, in("r8") e, in("r9") f,
            lateout("rcx") _, lateout("r11") _,
            options(nostack),
        );
        #[cfg(target_arch = "aarch64")]
        asm!(
            "svc 0",
            in("x8") number,
            inlateout("x0") a as isize => result,
            in("x1") b, in("x2") c, in("x3") d, in("x4") e, in("x5") f,
            options(nostack),
        );
    }
    result
}

/// Converts the result of a system call to libc's convention: -1, with the error code in `errno`.
pub(crate) fn with_errno(result: isize) -> isize {
    if !(-4095..0).contains(&result) {
        return result;
    }
    // SAFETY: libc returns the address of this thread's `errno`.
    unsafe { *libc::__errno_location() = -result as i32 };
    -1
}
