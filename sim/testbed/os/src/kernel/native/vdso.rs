//! The memory that all programs share with this process. It has a copy of the vDSO whose functions read the simulated time
//! without a system call. Only one thread runs at a time, so one copy serves all hosts.

use std::ffi::CStr;
use std::io;
use std::ops::Range;

use super::mirror::Mirror;
use crate::kernel::abi::{MONOTONIC_CLOCKS, PAGE, Plain, SECOND, WALL_CLOCKS};

/// The address in each program, which lies in the range that sanitizers leave to it. The image of the vDSO comes first.
pub(crate) const BASE: usize = 0x7e90_0000_0000;
/// The name of the memory's file.
pub(crate) const NAME: &str = "vdso";
/// The offsets of [`functions`], of their data, and of the path and the arguments for a real system call.
const CODE: usize = 8 * PAGE;
const DATA: usize = CODE + PAGE;
const PATH: usize = DATA + PAGE;
const ARGUMENTS: usize = PATH + PAGE;
/// Linux allows a quarter of the stack for the arguments of a program, including their pointers.
const LENGTH: usize = ARGUMENTS + (2 << 20);
/// The system calls that [`functions`] replaces, and the space for each of them.
const REPLACED: [i64; 4] =
    [libc::SYS_clock_gettime, libc::SYS_gettimeofday, libc::SYS_time, libc::SYS_getrandom];
const FUNCTION_BYTES: usize = 128;
/// The address of `clock_gettime`.
pub(crate) const CLOCK_FUNCTION: usize = BASE + CODE;
/// The address of a `syscall` that any thread can be made to execute. An invalid instruction follows it.
pub(crate) const SYSCALL: usize = CLOCK_FUNCTION + REPLACED.len() * FUNCTION_BYTES;
/// The address of a page for the arguments and results of such a call.
pub(crate) const SCRATCH: usize = BASE + PATH;
/// After this many reads of a clock without a system call, the functions make one, so that time can pass.
const READS_MAX: usize = 1_000;
/// The nanoseconds between two reads. A clock that shows microseconds must advance too.
const READ_DURATION: u64 = 1_100;
/// Between these consecutive reads, that duration doubles with every second one, up to a millisecond. A loop that doubles its work
/// until it is measurable then ends.
pub(crate) const RAMP: Range<usize> = 16..36;
/// The offset of the table of [`offset`] in the data.
const TABLE: usize = 32;
/// The real descriptor under which a program has the memory's file.
pub(crate) const DESCRIPTOR: usize = 0;
/// The arguments of the `mmap` that a program needs.
pub(crate) const MAPPING: [usize; 6] = [
    BASE,
    LENGTH,
    (libc::PROT_READ | libc::PROT_WRITE | libc::PROT_EXEC) as usize,
    (libc::MAP_SHARED | libc::MAP_FIXED_NOREPLACE) as usize,
    DESCRIPTOR,
    0,
];
/// `rdtsc` and `rdtscp`.
pub(crate) const COUNTER_INSTRUCTIONS: [&[u8]; 2] = [&[0x0f, 0x31], &[0x0f, 0x01, 0xf9]];
const VDSO_FUNCTIONS: [(&CStr, i64); 6] = [
    (c"__vdso_clock_gettime", libc::SYS_clock_gettime),
    (c"__vdso_clock_getres", libc::SYS_clock_getres),
    (c"__vdso_gettimeofday", libc::SYS_gettimeofday),
    (c"__vdso_time", libc::SYS_time),
    (c"__vdso_getcpu", libc::SYS_getcpu),
    (c"__vdso_getrandom", libc::SYS_getrandom),
];

/// The address of each function of this process's vDSO, with its system call.
pub(crate) fn vdso_functions() -> Vec<(usize, i64)> {
    // SAFETY: The name is a C string, and `RTLD_NOLOAD` runs no code.
    let vdso = unsafe { libc::dlopen(c"linux-vdso.so.1".as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD) };
    let functions = VDSO_FUNCTIONS.into_iter().filter(|_| !vdso.is_null());
    // SAFETY: The handle is valid, and the name is a C string.
    let addresses =
        functions.map(|(name, number)| (unsafe { libc::dlsym(vdso, name.as_ptr()) } as usize, number));
    addresses.filter(|(address, _)| *address != 0).collect()
}

/// The code of a function that makes a system call. Its first three arguments are already in the right registers.
pub(crate) fn system_call_code(number: i64) -> Vec<u8> {
    // `mov eax, number`, `syscall` and `ret`.
    [&[0xb8][..], &(number as u32).to_le_bytes(), &[0x0f, 0x05, 0xc3]].concat()
}

const fn bits(clocks: &[i32]) -> u32 {
    match clocks {
        [] => 0,
        [first, rest @ ..] => 1 << *first | bits(rest),
    }
}

/// The time from the first of a thread's consecutive reads of a clock to the one at a position.
pub(crate) fn offset(position: usize) -> u64 {
    let extra = (0..position.min(RAMP.end).saturating_sub(RAMP.start)).map(|step| (2 << (step / 2)) - 1);
    READ_DURATION * (position as u64 + extra.sum::<u64>())
}

/// Reads the clock whose time lies `r8` bytes into the data, as seconds in `rax` and nanoseconds in `rdx`. It jumps to the label 4
/// if no read is left.
macro_rules! read_clock {
    () => {
        "movabs rcx, {data}; mov rax, [rcx]; cmp rax, {reads}; jae 4f; inc qword ptr [rcx]
        mov eax, [rcx + 4 * rax + {table}]; imul rax, [rcx + 24]; add rax, [rcx + r8]
        xor edx, edx; mov ecx, {second}; div rcx"
    };
}

/// This code only runs as a copy. Its data has the position of the next read, the monotonic and the wall-clock time for the
/// position 0, a factor for the table, and the table.
#[unsafe(naked)]
unsafe extern "C" fn functions() {
    std::arch::naked_asm!(
        "2:",
        "cmp edi, 31", "ja 4f",
        "mov eax, {ordinary}", "bt eax, edi", "jnc 4f",
        "mov r8d, 8", "mov eax, {wall}", "bt eax, edi", "jnc 3f", "mov r8d, 16",
        "3:", read_clock!(), "mov [rsi], rax", "mov [rsi + 8], rdx",
        "xor eax, eax", "ret",
        "4:", "mov eax, {clock_gettime}", "syscall", "ret",

        ".org 2b + {size}, 0xcc",
        "mov r8d, 16", read_clock!(),
        "test rsi, rsi", "jz 3f", "mov qword ptr [rsi], 0",
        "3:", "test rdi, rdi", "jz 3f",
        "mov [rdi], rax", "mov eax, edx", "xor edx, edx", "mov ecx, 1000", "div ecx", "mov [rdi + 8], rax",
        "3:", "xor eax, eax", "ret",
        "4:", "mov eax, {gettimeofday}", "syscall", "ret",

        ".org 2b + 2 * {size}, 0xcc",
        "mov r8d, 16", read_clock!(), "test rdi, rdi", "jz 3f", "mov [rdi], rax",
        "3:", "ret",
        "4:", "mov eax, {time}", "syscall", "ret",

        // libc then makes the system call `getrandom`.
        ".org 2b + 3 * {size}, 0xcc",
        "mov rax, -{unavailable}", "ret",
        ".org 2b + 4 * {size}, 0xcc",
        data = const BASE + DATA,
        table = const TABLE,
        reads = const READS_MAX,
        second = const SECOND,
        size = const FUNCTION_BYTES,
        ordinary = const bits(&MONOTONIC_CLOCKS) | bits(&WALL_CLOCKS),
        wall = const bits(&WALL_CLOCKS),
        clock_gettime = const libc::SYS_clock_gettime,
        gettimeofday = const libc::SYS_gettimeofday,
        time = const libc::SYS_time,
        unavailable = const libc::ENOSYS,
    )
}

/// The image of the real vDSO, with its address.
fn real_image() -> Option<(usize, &'static [u8])> {
    // SAFETY: The kernel maps the whole ELF file at this address, and its section headers are its last part.
    unsafe {
        let start = Some(libc::getauxval(libc::AT_SYSINFO_EHDR) as usize).filter(|start| *start != 0)?;
        let header = libc::Elf64_Ehdr::at(std::slice::from_raw_parts(start as *const u8, PAGE), 0)?;
        let length = header.e_shoff as usize + usize::from(header.e_shnum) * usize::from(header.e_shentsize);
        (length <= CODE).then(|| (start, std::slice::from_raw_parts(start as *const u8, length)))
    }
}

pub(crate) struct Vdso {
    pub file: Mirror,
    /// This process's mapping of the file.
    start: *mut u8,
}

impl Vdso {
    pub fn new() -> io::Result<Self> {
        let (real, image) = real_image().ok_or_else(|| io::Error::other("the kernel has no usable vDSO"))?;
        let file = Mirror::new(NAME).ok_or_else(|| io::Error::other("the system forbids memfd_create"))?;
        file.resize(LENGTH);
        file.write(0, image);
        // SAFETY: The function has this length, and is never changed.
        file.write(CODE, unsafe {
            std::slice::from_raw_parts(functions as *const u8, REPLACED.len() * FUNCTION_BYTES)
        });
        file.write(DATA + TABLE, &std::array::from_fn::<_, READS_MAX, _>(|it| offset(it) as u32).bytes());
        file.write(SYSCALL - BASE, &[0x0f, 0x05, 0x0f, 0x0b]);
        for (address, number) in vdso_functions() {
            let offset = address - real;
            // `jmp`, whose distance counts from its end.
            let jump = |place: usize| {
                [&[0xe9][..], &((CODE + place * FUNCTION_BYTES - offset - 5) as u32).to_le_bytes()].concat()
            };
            let place = REPLACED.iter().position(|replaced| *replaced == number);
            file.write(offset, &place.map_or_else(|| system_call_code(number), jump));
        }
        let (protection, descriptor) = (libc::PROT_READ | libc::PROT_WRITE, file.descriptor() as i32);
        // SAFETY: The kernel chooses a free address.
        let start =
            unsafe { libc::mmap(std::ptr::null_mut(), LENGTH, protection, libc::MAP_SHARED, descriptor, 0) };
        if start == libc::MAP_FAILED {
            Err(io::Error::last_os_error())
        } else {
            Ok(Self { file, start: start.cast() })
        }
    }

    /// Shows a host's monotonic and wall clock to the thread that runs next. They advance with each read if the first one has
    /// a position.
    pub fn show(&self, times: [u64; 2], position: Option<usize>) {
        let [monotonic, wall] = times.map(|time| time.wrapping_sub(position.map_or(0, offset)));
        let data = [position.unwrap_or(0) as u64, monotonic, wall, position.is_some().into()];
        // SAFETY: The data lies within the mapping, and is aligned.
        unsafe { self.start.add(DATA).cast::<[u64; 4]>().write_volatile(data) };
    }

    /// The position of the next read.
    pub fn position(&self) -> usize {
        // SAFETY: The data lies within the mapping, and is aligned.
        unsafe { self.start.add(DATA).cast::<usize>().read_volatile() }.min(READS_MAX)
    }

    /// Stores a list of arguments: new `words`, and then strings that a program already has. Returns its address in that
    /// program, or `None` if it is too long.
    pub fn arguments(&self, words: &[Vec<u8>], rest: &[u64]) -> Option<usize> {
        let (mut list, mut strings) = (Vec::new(), Vec::new());
        for word in words {
            list.push(
                (BASE + ARGUMENTS + (words.len() + rest.len() + 1) * size_of::<u64>() + strings.len()) as u64,
            );
            strings.extend(word.iter().chain(&[0]));
        }
        let bytes: Vec<u8> =
            list.iter().chain(rest).chain(&[0]).flat_map(|it| it.to_ne_bytes()).chain(strings).collect();
        (bytes.len() <= LENGTH - ARGUMENTS)
            .then(|| self.file.write(ARGUMENTS, &bytes))
            .map(|()| BASE + ARGUMENTS)
    }

    /// Stores the path for a real system call, and returns its address in a program.
    pub fn path(&self, path: &[u8]) -> usize {
        self.file.write(PATH, &[&path[..path.len().min(PAGE - 1)], &[0]].concat());
        SCRATCH
    }
}
