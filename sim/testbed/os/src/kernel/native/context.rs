//! Switches between simulated threads, which all run on one kernel thread.

use std::arch::{asm, naked_asm};

/// The registers that [`switch`] keeps on a suspended thread's stack.
const SAVED_REGISTERS: usize = 6;

/// Whether user code may set the thread pointer. That needs Linux 5.9 or later.
pub(crate) fn is_supported() -> bool {
    const HWCAP2_FSGSBASE: libc::c_ulong = 1 << 1;
    // SAFETY: `getauxval` has no preconditions.
    unsafe { libc::getauxval(libc::AT_HWCAP2) & HWCAP2_FSGSBASE != 0 }
}

/// The address of the calling thread's control block, through which it reaches its thread-local storage.
pub(crate) fn thread_pointer() -> usize {
    let pointer;
    // SAFETY: The x86-64 ABI requires the first word of the block to hold its address.
    unsafe { asm!("mov {}, fs:0", out(reg) pointer, options(nostack, readonly, preserves_flags)) };
    pointer
}

/// Suspends the calling thread, stores its stack pointer in `save`, and resumes another thread.
///
/// # Safety
///
/// `stack` must come from `save` or [`prepare`], and may be resumed only once. `thread` must be the thread pointer of that
/// thread, and [`is_supported`] must hold.
#[unsafe(naked)]
pub(crate) unsafe extern "C" fn switch(save: *mut usize, stack: usize, thread: usize) {
    naked_asm!(
        "push rbp",
        "push rbx",
        "push r12",
        "push r13",
        "push r14",
        "push r15",
        "mov [rdi], rsp",
        "mov rsp, rsi",
        "wrfsbase rdx",
        "pop r15",
        "pop r14",
        "pop r13",
        "pop r12",
        "pop rbx",
        "pop rbp",
        "ret",
    )
}

/// Returns from `clone` in the new thread, with the result 0.
#[unsafe(naked)]
unsafe extern "C" fn return_from_clone() {
    naked_asm!("xor eax, eax", "ret")
}

/// Prepares a new thread so that [`switch`] continues it at `resume`, the instruction after its `clone`. glibc keeps the
/// thread's function and argument on the new stack, so no other register matters.
///
/// # Safety
///
/// `stack` must be the aligned top of a writable stack that nothing else uses.
pub(crate) unsafe fn prepare(stack: usize, resume: usize) -> usize {
    let mut frame = [0; SAVED_REGISTERS + 2];
    frame[SAVED_REGISTERS..].copy_from_slice(&[return_from_clone as *const () as usize, resume]);
    let bottom = stack - size_of_val(&frame);
    // SAFETY: The frame lies within the new stack.
    unsafe { (bottom as *mut [usize; SAVED_REGISTERS + 2]).write(frame) };
    bottom
}
