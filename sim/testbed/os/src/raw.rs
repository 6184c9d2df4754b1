//! Real system calls, which bypass the overridden libc functions.

/// Makes a system call. Returns its result, or a negated error code.
///
/// # Safety
///
/// The arguments must be valid for the call.
#[inline]
pub(crate) unsafe fn syscall(number: i64, arguments: [usize; 6]) -> isize {
    // SAFETY: The caller guarantees the arguments.
    unsafe { stub(number, &arguments) }
}

#[cfg(target_arch = "x86_64")]
#[unsafe(naked)]
unsafe extern "C" fn stub(number: i64, arguments: &[usize; 6]) -> isize {
    std::arch::naked_asm!(
        "2:",
        "mov rax, rdi", "mov rdi, [rsi]", "mov rdx, [rsi + 16]", "mov r10, [rsi + 24]", "mov r8, [rsi + 32]",
        "mov r9, [rsi + 40]", "mov rsi, [rsi + 8]",
        ".org 2b + {offset} - 2, 0x90",
        "syscall",
        "ret",
        offset = const RETURN_OFFSET,
    )
}

/// The offset in [`stub`] of the instruction after `syscall`.
#[cfg(target_arch = "x86_64")]
const RETURN_OFFSET: usize = 32;

/// The address after the only `syscall` instruction that the seccomp filter lets through.
#[cfg(all(feature = "kernel", target_arch = "x86_64"))]
pub(crate) fn return_address() -> usize {
    stub as *const () as usize + RETURN_OFFSET
}

#[cfg(target_arch = "aarch64")]
#[unsafe(naked)]
unsafe extern "C" fn stub(number: i64, arguments: &[usize; 6]) -> isize {
    std::arch::naked_asm!(
        "mov x8, x0",
        "ldp x2, x3, [x1, 16]",
        "ldp x4, x5, [x1, 32]",
        "ldp x0, x1, [x1]",
        "svc 0",
        "ret"
    )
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
