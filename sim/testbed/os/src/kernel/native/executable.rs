//! The headers of an ELF executable, which tell how to map and start it.

use std::ops::Range;

use libc::{Elf64_Ehdr, Elf64_Phdr};

use super::vdso;
use crate::kernel::abi::{PAGE, Plain};

/// The addresses of a position-independent program, which is that of Linux, and of its interpreter. Sanitizers allow both.
pub(crate) const PROGRAM_BASE: usize = 0x5555_5555_4000;
pub(crate) const INTERPRETER_BASE: usize = 0x7ea0_0000_0000;
/// The addresses of the [`stub`]. Linux puts the heap after it.
pub(crate) const STUB: Range<usize> = 0x5600_0000_0000..0x5600_0000_1000;
/// Only root may map lower addresses.
const ADDRESS_MIN: usize = 0x1_0000;
/// The limit for the distance between the segments of a position-independent file, and for their alignment.
const SPAN_MAX: usize = 1 << 39;
/// 64 bits, little-endian, version 1.
const IDENTIFICATION: [u8; 16] = *b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0";

/// A part of a file in memory. It begins at a page boundary.
pub(crate) struct Segment {
    pub address: usize,
    pub offset: usize,
    /// The number of bytes that come from the file. The others are zero.
    pub file_bytes: usize,
    pub bytes: usize,
    pub protection: i32,
}

/// An executable at its place in memory.
pub(crate) struct Executable {
    pub segments: Vec<Segment>,
    /// The difference between an address in memory and that in the headers.
    pub bias: usize,
    pub entry: usize,
    /// The address and the number of the program headers.
    pub headers: (usize, usize),
    pub interpreter: Option<Vec<u8>>,
    pub has_executable_stack: bool,
}

impl Segment {
    fn new(header: &Elf64_Phdr, bias: usize, file_length: usize) -> Option<Self> {
        let [address, offset, file_bytes, bytes] =
            [header.p_vaddr, header.p_offset, header.p_filesz, header.p_memsz].map(|it| it as usize);
        let (address, padding) = (address.wrapping_add(bias), address % PAGE);
        let is_in_file = offset % PAGE == padding && offset.checked_add(file_bytes)? <= file_length;
        let end = address.checked_add(bytes)?;
        let is_free = address >= ADDRESS_MIN
            && (end <= vdso::BASE || (address >= INTERPRETER_BASE && end <= INTERPRETER_BASE + 2 * SPAN_MAX));
        let flags =
            [(libc::PF_R, libc::PROT_READ), (libc::PF_W, libc::PROT_WRITE), (libc::PF_X, libc::PROT_EXEC)];
        (is_free && file_bytes <= bytes && (file_bytes == 0 || is_in_file)).then(|| Self {
            address: address - padding,
            offset: offset.saturating_sub(padding),
            file_bytes: if file_bytes == 0 { 0 } else { file_bytes + padding },
            bytes: bytes + padding,
            protection: flags.iter().filter(|it| header.p_flags & it.0 != 0).map(|it| it.1).sum(),
        })
    }
}

impl Executable {
    /// Places a position-independent file near `base`. Returns `None` unless it is a valid executable for x86-64.
    pub fn parse(file: &[u8], base: usize) -> Option<Self> {
        let header = Elf64_Ehdr::at(file, 0)?;
        let is_supported = header.e_ident[..6] == IDENTIFICATION[..6]
            && header.e_machine == libc::EM_X86_64
            && matches!(header.e_type, libc::ET_EXEC | libc::ET_DYN)
            && usize::from(header.e_phentsize) == size_of::<Elf64_Phdr>();
        let (table, count) =
            (file.get(header.e_phoff as usize..).filter(|_| is_supported)?, header.e_phnum.into());
        let headers: Vec<Elf64_Phdr> = (0..count)
            .map(|place| Plain::at(table, place * size_of::<Elf64_Phdr>()))
            .collect::<Option<_>>()?;
        let of_kind = |kind| headers.iter().filter(move |it| it.p_type == kind);
        let loaded = || of_kind(libc::PT_LOAD).filter(|it| it.p_memsz > 0);
        let first = loaded().map(|it| it.p_vaddr as usize).min()?;
        let alignments =
            loaded().map(|it| it.p_align as usize).filter(|it| it.is_power_of_two() && *it <= SPAN_MAX);
        let alignment = alignments.fold(PAGE, usize::max);
        let bias = match header.e_type {
            libc::ET_DYN => (base / alignment * alignment).wrapping_sub(first / alignment * alignment),
            _ => 0,
        };
        let interpreter = match of_kind(libc::PT_INTERP).next() {
            Some(it) => {
                let path =
                    file.get(it.p_offset as usize..)?.get(..it.p_filesz as usize)?.strip_suffix(&[0])?;
                Some(path.iter().copied().take_while(|byte| *byte != 0).collect())
            }
            None => None,
        };
        let table_address = loaded()
            .find(|it| header.e_phoff.wrapping_sub(it.p_offset) < it.p_filesz)
            .map_or(0, |it| header.e_phoff.wrapping_sub(it.p_offset).wrapping_add(it.p_vaddr));
        Some(Self {
            segments: loaded().map(|it| Segment::new(it, bias, file.len())).collect::<Option<_>>()?,
            bias,
            entry: bias.wrapping_add(header.e_entry as usize),
            headers: (bias.wrapping_add(table_address as usize), count),
            interpreter,
            has_executable_stack: of_kind(libc::PT_GNU_STACK).any(|it| it.p_flags & libc::PF_X != 0),
        })
    }
}

/// The header of a segment that has these offsets of a file, at addresses that are higher by `shift`.
pub(super) fn segment(p_type: u32, p_flags: u32, offsets: Range<usize>, shift: usize) -> Elf64_Phdr {
    let (p_offset, size) = (offsets.start as u64, offsets.len() as u64);
    let (p_vaddr, p_align) = (p_offset + shift as u64, if p_type == libc::PT_LOAD { PAGE as u64 } else { 8 });
    Elf64_Phdr {
        p_type,
        p_flags,
        p_offset,
        p_vaddr,
        p_paddr: p_vaddr,
        p_filesz: size,
        p_memsz: size,
        p_align,
    }
}

/// Writes the headers to the start of a file.
pub(super) fn write_headers(file: &mut [u8], e_type: u16, entry: usize, segments: &[Elf64_Phdr]) {
    let header = Elf64_Ehdr {
        e_ident: IDENTIFICATION,
        e_type,
        e_machine: libc::EM_X86_64,
        e_version: libc::EV_CURRENT,
        e_entry: entry as u64,
        e_phoff: size_of::<Elf64_Ehdr>() as u64,
        e_ehsize: size_of::<Elf64_Ehdr>() as u16,
        e_phentsize: size_of::<Elf64_Phdr>() as u16,
        e_phnum: segments.len() as u16,
        ..Elf64_Ehdr::zero()
    };
    let headers: Vec<u8> =
        header.bytes().into_iter().chain(segments.iter().flat_map(|it| it.bytes())).collect();
    file[..headers.len()].copy_from_slice(&headers);
}

/// An executable without code. Executing it gives a process an empty address space, and a stack with its arguments.
pub(crate) fn stub() -> Vec<u8> {
    let mut file = vec![0; STUB.len()];
    let segments = [
        segment(libc::PT_LOAD, libc::PF_R | libc::PF_X, 0..file.len(), STUB.start),
        segment(libc::PT_GNU_STACK, libc::PF_R | libc::PF_W, 0..0, 0),
    ];
    write_headers(&mut file, libc::ET_EXEC, STUB.start, &segments);
    file
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ambient::split_mix;
    use crate::kernel::native::sdk_library;

    #[test]
    fn corrupted_headers_are_rejected_or_give_segments_that_spare_the_vdso_and_the_stack() {
        let (original, mut accepted) = (sdk_library::contents(), 0);
        for seed in 0..20_000 {
            let (mut file, mut state) = (original.clone(), seed);
            let mut below = |limit: usize| split_mix(&mut state) as usize % limit;
            for _ in 0..=below(3) {
                let (place, byte) = (below(288), [0, 0x7f, 0xff, below(256) as u8][below(4)]);
                file[place..=place + below(2) * 7].fill(byte);
            }
            file.truncate(file.len() - below(8) / 7 * below(file.len()));
            let Some(executable) = Executable::parse(&file, PROGRAM_BASE) else { continue };
            accepted += 1;
            for it in executable.segments {
                let end = it.address + it.bytes;
                assert!(it.address.is_multiple_of(PAGE) && it.file_bytes <= it.bytes, "seed {seed}");
                assert!(it.file_bytes == 0 || it.offset + it.file_bytes <= file.len(), "seed {seed}");
                assert!(end < 0x7fff << 32 && !(it.address..end).contains(&vdso::BASE), "seed {seed}");
            }
        }
        assert!((2_000..18_000).contains(&accepted), "{accepted}");
    }
}
