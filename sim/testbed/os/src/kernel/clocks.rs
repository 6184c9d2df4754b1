//! Captures the two ways to read the real time without a system call: the vDSO, and the instruction `rdtsc`.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

use libc::{c_int, c_void};

use super::abi::PAGE;
use super::entry::READ_COUNTER;
use super::native::vdso::{COUNTER_INSTRUCTIONS, system_call_code, vdso_functions};
use crate::raw;

const FAULTS: [c_int; 2] = [libc::SIGSEGV, libc::SIGBUS];
/// The bytes below the stack pointer that a function may use.
const RED_ZONE: i64 = 128;

/// The kernel's `sigaction` for each of [`FAULTS`], as Rust's runtime has set it.
static PREVIOUS: OnceLock<[[usize; 4]; 2]> = OnceLock::new();

/// Traps `rdtsc`.
pub(super) fn capture_counter() -> io::Result<()> {
    // SAFETY: Zero is valid for all fields of `sigaction`, and the pointers refer to local variables.
    let has_failed = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        (action.sa_sigaction, action.sa_flags) =
            (handle as *const () as usize, libc::SA_SIGINFO | libc::SA_ONSTACK);
        let _ = PREVIOUS.set(FAULTS.map(|signal| {
            let mut previous = [0; 4];
            raw::syscall(libc::SYS_rt_sigaction, [signal as usize, 0, &raw mut previous as usize, 8, 0, 0]);
            previous
        }));
        FAULTS.iter().any(|signal| libc::sigaction(*signal, &raw const action, std::ptr::null_mut()) != 0)
            || libc::prctl(libc::PR_SET_TSC, libc::PR_TSC_SIGSEGV as usize) != 0
    };
    if has_failed { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Makes each function of this process's vDSO execute its system call, which the filter traps.
pub(super) fn replace_vdso() -> io::Result<()> {
    let memory = File::options().write(true).open("/proc/self/mem");
    for (address, number) in vdso_functions() {
        let code = system_call_code(number);
        // Some kernels forbid writing through /proc, and others forbid changing the protection of the vDSO.
        if memory.as_ref().is_ok_and(|memory| memory.write_all_at(&code, address as u64).is_ok()) {
            continue;
        }
        // SAFETY: Functions are aligned to 16 bytes, so the code replaces the start of this one only. No thread is running it.
        unsafe {
            let protection = libc::PROT_READ | libc::PROT_WRITE | libc::PROT_EXEC;
            let start = libc::getauxval(libc::AT_SYSINFO_EHDR) as usize;
            // The vDSO cannot be split, so only its whole length is accepted.
            let mut lengths = ((address - start + 1).next_multiple_of(PAGE)..=8 * PAGE).step_by(PAGE);
            if !lengths.any(|length| libc::mprotect(start as *mut c_void, length, protection) == 0) {
                return Err(io::Error::other("the kernel forbids replacing the clock functions of the vDSO"));
            }
            (address as *mut u8).copy_from_nonoverlapping(code.as_ptr(), code.len());
        }
    }
    Ok(())
}

/// Does the work of `rdtsc`, changes no other register, and continues at the address in `rax`.
#[unsafe(naked)]
unsafe extern "C" fn read_counter() {
    std::arch::naked_asm!(
        "lea rsp, [rsp - {red_zone}]",
        "push rax", "pushfq", "push rcx", "push r11",
        "mov eax, {number}", "syscall",
        "mov rdx, rax", "shr rdx, 32", "mov eax, eax",
        "pop r11", "pop rcx", "popfq",
        "ret {red_zone}",
        number = const READ_COUNTER,
        red_zone = const RED_ZONE,
    )
}

/// Turns `rdtsc` and `rdtscp` into calls of [`read_counter`]. After any other fault, the process dies as it would have.
unsafe extern "C" fn handle(signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: The kernel passes the cause and the registers of the fault. After a protection fault, the instruction is
    // readable, and each of its bytes is read only if the earlier ones require it.
    unsafe {
        let registers = &mut (*context.cast::<libc::ucontext_t>()).uc_mcontext.gregs;
        let next = registers[libc::REG_RIP as usize];
        let is = |code: &[u8]| {
            (*info).si_code == libc::SI_KERNEL
                && (next..).zip(code).all(|(address, byte)| *(address as *const u8) == *byte)
        };
        let Some(code) = COUNTER_INSTRUCTIONS.into_iter().find(|code| is(code)) else {
            super::entry::abandon();
            let previous =
                PREVIOUS.get().map_or([0; 4], |previous| previous[usize::from(signal == FAULTS[1])]);
            raw::syscall(libc::SYS_rt_sigaction, [signal as usize, &raw const previous as usize, 0, 8, 0, 0]);
            return;
        };
        if code.len() == 3 {
            // `rdtscp` also returns the number of the CPU.
            registers[libc::REG_RCX as usize] = 0;
        }
        registers[libc::REG_RAX as usize] = next + code.len() as i64;
        registers[libc::REG_RIP as usize] = read_counter as *const () as i64;
    }
}
