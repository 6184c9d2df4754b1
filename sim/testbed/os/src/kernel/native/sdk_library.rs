//! `libvoidstar.so`, through which the Antithesis SDKs state properties and draw random numbers.
//!
//! The ELF file is written here, and not by a linker, so its bytes are the same with every toolchain. A linker's layout would
//! change the system calls of each program's loader, and thereby the digests. The library has no state, relocations or
//! dependencies, so it works with any libc, in any thread, and after a fork or a snapshot.

use libc::{Elf64_Ehdr, Elf64_Phdr, Elf64_Sym};

use super::executable::{segment, write_headers};
use crate::kernel::abi::{PAGE, Plain};

/// The path at which all SDKs look for the library.
pub(crate) const PATH: &str = "/usr/lib/libvoidstar.so";
/// The option of `prctl` that reports a message. Unlike a write to a file, it needs no path and no free descriptor.
pub(crate) const PR_REPORT: i32 = i32::from_be_bytes(*b"ERFT");

/// The offsets in [`functions`], and its length.
const REPORT: usize = 0;
const DRAW: usize = 32;
const RETURN_ZERO: usize = 64;
const DRAW_BYTE: usize = 80;
const DRAW_BIT: usize = 96;
const EXIT: usize = 112;
const CODE_BYTES: usize = 128;

/// Messages are never buffered, and coverage is ignored. Go's SDK and programs that are linked with the library do not start
/// without those functions.
const SYMBOLS: [(&str, usize); 8] = [
    ("fuzz_json_data", REPORT),
    ("fuzz_get_random", DRAW),
    ("fuzz_flush", RETURN_ZERO),
    ("init_coverage_module", RETURN_ZERO),
    ("notify_coverage", RETURN_ZERO),
    ("__sanitizer_cov_trace_pc_guard", RETURN_ZERO),
    ("__sanitizer_cov_trace_pc_guard_init", RETURN_ZERO),
    ("__sanitizer_cov_trace_pc_guard_internal", RETURN_ZERO),
];

/// The other functions of Antithesis's own library, with which the programs of an image may be linked. Logs are ignored.
const FURTHER_SYMBOLS: [(&str, usize); 12] = [
    ("fuzz_getchar", DRAW_BYTE),
    ("fuzz_coin_flip", DRAW_BIT),
    ("fuzz_exit", EXIT),
    ("fuzz_getblob", RETURN_ZERO),
    ("fuzz_set_source_name", RETURN_ZERO),
    ("fuzz_info_message", RETURN_ZERO),
    ("fuzz_info_data", RETURN_ZERO),
    ("fuzz_error_message", RETURN_ZERO),
    ("fuzz_error_data", RETURN_ZERO),
    ("fuzz_png", RETURN_ZERO),
    ("fuzz_bytes", RETURN_ZERO),
    ("fuzz_kv32_pairs", RETURN_ZERO),
];

/// The tags of the dynamic section.
const DT_HASH: usize = 4;
const DT_STRTAB: usize = 5;
const DT_SYMTAB: usize = 6;
const DT_STRSZ: usize = 10;
const DT_SYMENT: usize = 11;
const DT_SONAME: usize = 14;
/// `STB_GLOBAL` and `STT_FUNC`.
const GLOBAL_FUNCTION: u8 = 0x12;
const SEGMENTS: usize = 4;

/// This code only runs as a copy.
#[unsafe(naked)]
unsafe extern "C" fn functions() {
    std::arch::naked_asm!(
        // `void fuzz_json_data(const char *message, size_t length)`
        "2:",
        "mov rdx, rsi", "mov rsi, rdi", "mov edi, {report}", "mov eax, {prctl}", "syscall", "ret",

        // `uint64_t fuzz_get_random(void)`
        ".org 2b + {draw}, 0xcc",
        "3:", "push 0", "mov rdi, rsp", "mov esi, 8", "xor edx, edx", "mov eax, {getrandom}", "syscall", "pop rax", "ret",

        ".org 2b + {return_zero}, 0xcc",
        "xor eax, eax", "ret",
        ".org 2b + {draw_byte}, 0xcc",
        "call 3b", "movzx eax, al", "ret",
        ".org 2b + {draw_bit}, 0xcc",
        "call 3b", "and eax, 1", "ret",
        ".org 2b + {exit}, 0xcc",
        "mov eax, {exit_group}", "syscall",
        ".org 2b + {length}, 0xcc",
        report = const PR_REPORT,
        prctl = const libc::SYS_prctl,
        getrandom = const libc::SYS_getrandom,
        draw = const DRAW,
        return_zero = const RETURN_ZERO,
        draw_byte = const DRAW_BYTE,
        draw_bit = const DRAW_BIT,
        exit = const EXIT,
        exit_group = const libc::SYS_exit_group,
        length = const CODE_BYTES,
    )
}

/// Whether a file has the name of the library, perhaps with a version.
pub(crate) fn has_name(name: &[u8]) -> bool {
    matches!(name.strip_prefix(b"libvoidstar.so"), Some([] | [b'.', b'0'..=b'9', ..]))
}

/// Adds an aligned part to a file, and returns its offset.
fn append(file: &mut Vec<u8>, part: &[u8]) -> usize {
    file.resize(file.len().next_multiple_of(16), 0);
    file.extend(part);
    file.len() - part.len()
}

/// The contents of the library. Addresses equal offsets, except in the dynamic section.
pub(crate) fn contents() -> Vec<u8> {
    let mut file = vec![0; size_of::<Elf64_Ehdr>() + SEGMENTS * size_of::<Elf64_Phdr>()];
    // SAFETY: The function has at least this length, and is never changed.
    let code = append(&mut file, unsafe { std::slice::from_raw_parts(functions as *const u8, CODE_BYTES) });

    let (mut names, mut symbols) = (b"\0libvoidstar.so\0".to_vec(), Elf64_Sym::zero().bytes());
    for (name, offset) in SYMBOLS.iter().chain(&FURTHER_SYMBOLS) {
        let (st_name, st_value) = (names.len() as u32, (code + offset) as u64);
        // The file has no sections, but the number 0 would make a symbol undefined.
        let symbol =
            Elf64_Sym { st_name, st_value, st_info: GLOBAL_FUNCTION, st_shndx: 1, ..Elf64_Sym::zero() };
        symbols.extend(symbol.bytes());
        names.extend(name.bytes().chain([0]));
    }
    // The hash table has one bucket, whose chain leads from the last symbol down to the null symbol.
    let last = (SYMBOLS.len() + FURTHER_SYMBOLS.len()) as u32;
    let hashes: Vec<u8> = [1, last + 1, last, 0].into_iter().chain(0..last).flat_map(u32::bytes).collect();
    let entries = [
        [DT_SONAME, 1],
        [DT_HASH, append(&mut file, &hashes)],
        [DT_SYMTAB, append(&mut file, &symbols)],
        [DT_SYMENT, size_of::<Elf64_Sym>()],
        [DT_STRTAB, append(&mut file, &names)],
        [DT_STRSZ, names.len()],
        [0, 0],
    ];
    let dynamic = append(&mut file, &entries.map(|entry| entry.map(|it| it as u64)).bytes());

    // glibc writes to the dynamic section, so the file's page is mapped a second time.
    let writable = libc::PF_R | libc::PF_W;
    let segments: [_; SEGMENTS] = [
        segment(libc::PT_LOAD, libc::PF_R | libc::PF_X, 0..dynamic, 0),
        segment(libc::PT_LOAD, writable, dynamic..file.len(), PAGE),
        segment(libc::PT_DYNAMIC, writable, dynamic..file.len(), PAGE),
        segment(libc::PT_GNU_STACK, writable, 0..0, 0),
    ];
    write_headers(&mut file, libc::ET_DYN, 0, &segments);
    file
}
