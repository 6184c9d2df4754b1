//! The seccomp filters that hand system calls to the simulated kernel, and the handler of `SIGSYS`.

use std::io;

use libc::{c_int, c_void, sock_filter};

use super::native::vdso;
use super::{calls, entry};
use crate::raw;

const AUDIT_ARCH_X86_64: u32 = 0xc000_003e;
/// Offsets in the kernel's `seccomp_data`.
const NUMBER: u32 = 0;
const ARCHITECTURE: u32 = 4;
const INSTRUCTION: u32 = 8;
const THIRD_ARGUMENT: u32 = 16 + 2 * 8;
const FOURTH_ARGUMENT: u32 = 16 + 3 * 8;

/// The filter of this process raises `SIGSYS`, and that of a program stops it for its tracer.
fn filter(is_traced: bool) -> Vec<sock_filter> {
    let statement = |code: u32, k| sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let load = |offset| statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset);
    let give = |action| statement(libc::BPF_RET | libc::BPF_K, action);
    // Skips `jt` instructions if the test holds, and `jf` otherwise.
    let test =
        |test: u32, k, jt, jf| sock_filter { jt, jf, ..statement(libc::BPF_JMP | test | libc::BPF_K, k) };
    let (allow, stub) = (give(libc::SECCOMP_RET_ALLOW), raw::return_address());
    let mut filter = vec![
        load(ARCHITECTURE),
        test(libc::BPF_JEQ, AUDIT_ARCH_X86_64, 1, 0),
        give(libc::SECCOMP_RET_KILL_PROCESS),
    ];
    if !is_traced {
        filter.extend([load(INSTRUCTION), test(libc::BPF_JEQ, stub as u32, 0, 3)]);
        filter.extend([load(INSTRUCTION + 4), test(libc::BPF_JEQ, (stub >> 32) as u32, 0, 1), allow]);
    }
    filter.push(load(NUMBER));
    if is_traced {
        // The tracer must learn that a mapped file becomes writable.
        filter.extend([test(libc::BPF_JEQ, libc::SYS_mprotect as u32, 0, 4), load(THIRD_ARGUMENT)]);
        filter.extend([
            test(libc::BPF_JSET, libc::PROT_WRITE as u32, 0, 1),
            give(libc::SECCOMP_RET_TRACE),
            allow,
        ]);
        // The image of a snapshot waits in this call, without a tracer.
        let parked = vdso::SYSCALL + 2;
        filter.extend([test(libc::BPF_JEQ, libc::SYS_pause as u32, 0, 6), load(INSTRUCTION)]);
        filter.extend([test(libc::BPF_JEQ, parked as u32, 0, 3), load(INSTRUCTION + 4)]);
        filter.extend([
            test(libc::BPF_JEQ, (parked >> 32) as u32, 0, 1),
            allow,
            give(libc::SECCOMP_RET_TRACE),
        ]);
    }
    filter.extend(
        calls::native(is_traced).flat_map(|number| [test(libc::BPF_JEQ, number as u32, 0, 1), allow]),
    );
    filter.extend([test(libc::BPF_JEQ, libc::SYS_mmap as u32, 0, 3), load(FOURTH_ARGUMENT)]);
    filter.extend([
        test(libc::BPF_JSET, libc::MAP_ANONYMOUS as u32, 0, 1),
        allow,
        give(if is_traced { libc::SECCOMP_RET_TRACE } else { libc::SECCOMP_RET_TRAP }),
    ]);
    filter
}

/// Filters the system calls of the calling thread and of its descendants. Returns false if the kernel refuses.
pub(super) fn apply_filter(is_traced: bool) -> bool {
    let mut filter = filter(is_traced);
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: The pointer refers to a local variable, and that to the filter.
    unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1usize, 0usize, 0usize, 0usize) == 0
            && libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER as usize, &raw const program) == 0
    }
}

/// Traps the system calls of the calling thread from now on.
pub(super) fn install() -> io::Result<()> {
    // SAFETY: Zero is valid for all fields of `sigaction`, and the pointers refer to local variables.
    let has_failed = unsafe {
        // With more arenas, the allocator would count the CPUs, with a trapped call, while it holds a lock.
        libc::mallopt(libc::M_ARENA_MAX, 1);
        // With a fixed threshold, it would not read /proc before it returns memory either.
        libc::mallopt(libc::M_TRIM_THRESHOLD, c_int::MAX);
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handle as *const () as usize;
        // A thread can be suspended inside the handler, while the others must still be able to enter it.
        action.sa_flags = libc::SA_SIGINFO | libc::SA_NODEFER;
        libc::sigaction(libc::SIGSYS, &raw const action, std::ptr::null_mut()) != 0
    };
    if has_failed || !apply_filter(false) { Err(io::Error::last_os_error()) } else { Ok(()) }
}

unsafe extern "C" fn handle(_signal: c_int, _info: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: The kernel passes the registers of the interrupted thread, which stay on that thread's stack.
    let registers = unsafe { &mut (*context.cast::<libc::ucontext_t>()).uc_mcontext.gregs };
    let register = |name: c_int| registers[name as usize] as usize;
    let arguments = [libc::REG_RDI, libc::REG_RSI, libc::REG_RDX, libc::REG_R10, libc::REG_R8, libc::REG_R9]
        .map(register);
    let (number, resume) = (register(libc::REG_RAX) as i64, register(libc::REG_RIP));
    // SAFETY: The program has made this system call with these arguments.
    registers[libc::REG_RAX as usize] = unsafe { entry::system_call(number, arguments, resume) } as i64;
}
