//! Reads the segments, symbols and unwinding tables of an executable or a library.

use std::ops::Range;

use gimli::{
    BaseAddresses, CfaRule, EhFrame, EhFrameHdr, FrameDescriptionEntry, LittleEndian, RegisterRule,
    UnwindContext, UnwindSection, X86_64,
};
use libc::{Elf64_Ehdr, Elf64_Phdr, Elf64_Shdr, Elf64_Sym};

use crate::kernel::abi::Plain;

type Slice<'a> = gimli::EndianSlice<'a, LittleEndian>;

/// The types of the sections with symbols: `SHT_SYMTAB` and `SHT_DYNSYM`.
const SYMBOL_TABLES: [u32; 2] = [2, 11];

/// The bytes of an executable or a library. Addresses are those in its headers.
pub(super) struct Elf(pub Vec<u8>);

/// How to find the caller of a function. Offsets count from the end of the function's frame.
pub(super) struct Rule {
    /// The distance of that end from the frame pointer, or else from the stack pointer.
    pub end: (bool, i64),
    /// The offset of the caller's frame pointer, if the function has saved it.
    pub saved_pointer: Option<i64>,
    pub is_outermost: bool,
}

impl Elf {
    fn table<T: Plain>(&self, start: u64, count: u64) -> impl Iterator<Item = T> {
        (0..count as usize)
            .map_while(move |place| T::at(&self.0, (start as usize).checked_add(place * size_of::<T>())?))
    }

    fn segment(&self, kind: u32, is_wanted: impl Fn(&Elf64_Phdr) -> bool) -> Option<Elf64_Phdr> {
        let header = Elf64_Ehdr::at(&self.0, 0)?;
        self.table(header.e_phoff, header.e_phnum.into())
            .find(|it: &Elf64_Phdr| it.p_type == kind && is_wanted(it))
    }

    pub fn address_of(&self, offset: u64) -> Option<u64> {
        let segment = self.segment(libc::PT_LOAD, |it| offset.wrapping_sub(it.p_offset) < it.p_filesz)?;
        Some((offset - segment.p_offset).wrapping_add(segment.p_vaddr))
    }

    pub fn bytes_from(&self, address: u64) -> Option<&[u8]> {
        let segment = self.segment(libc::PT_LOAD, |it| address.wrapping_sub(it.p_vaddr) < it.p_filesz)?;
        self.0.get((address - segment.p_vaddr).wrapping_add(segment.p_offset) as usize..)
    }

    pub fn function(&self, address: u64) -> Option<String> {
        let header = Elf64_Ehdr::at(&self.0, 0)?;
        let sections: Vec<Elf64_Shdr> = self.table(header.e_shoff, header.e_shnum.into()).collect();
        sections.iter().filter(|section| SYMBOL_TABLES.contains(&section.sh_type)).find_map(|section| {
            let mut symbols =
                self.table::<Elf64_Sym>(section.sh_offset, section.sh_size / size_of::<Elf64_Sym>() as u64);
            let found = symbols.find(|symbol| address.wrapping_sub(symbol.st_value) < symbol.st_size)?;
            let names = self.0.get(sections.get(section.sh_link as usize)?.sh_offset as usize..)?;
            let name = std::ffi::CStr::from_bytes_until_nul(names.get(found.st_name as usize..)?).ok()?;
            Some(format!("{:#}", rustc_demangle::demangle(&name.to_string_lossy())))
        })
    }

    /// The ranges of the file that contain code. The headers suffice for this.
    pub fn code(&self) -> Vec<Range<usize>> {
        let Some(header) = Elf64_Ehdr::at(&self.0, 0).filter(|it| it.e_ident.starts_with(b"\x7fELF")) else {
            return Vec::new();
        };
        let segments = self.table::<Elf64_Phdr>(header.e_phoff, header.e_phnum.into());
        let code = segments.filter(|it| it.p_type == libc::PT_LOAD && it.p_flags & libc::PF_X != 0);
        code.map(|it| it.p_offset as usize..it.p_offset.saturating_add(it.p_filesz) as usize).collect()
    }

    /// The unwinding table of the function that contains an address.
    fn unwinding(
        &self,
        address: u64,
    ) -> Option<(EhFrame<Slice<'_>>, BaseAddresses, FrameDescriptionEntry<Slice<'_>>)> {
        let start = self.segment(libc::PT_GNU_EH_FRAME, |_| true)?.p_vaddr;
        let bases = BaseAddresses::default().set_eh_frame_hdr(start);
        let index = EhFrameHdr::new(self.bytes_from(start)?, LittleEndian).parse(&bases, 8).ok()?;
        let start = index.eh_frame_ptr().direct().ok()?;
        let (frames, bases) =
            (EhFrame::new(self.bytes_from(start)?, LittleEndian), bases.set_eh_frame(start));
        let entry =
            index.table()?.fde_for_address(&frames, &bases, address, EhFrame::cie_from_offset).ok()?;
        Some((frames, bases, entry))
    }

    pub fn function_start(&self, address: u64) -> Option<u64> {
        Some(self.unwinding(address)?.2.initial_address())
    }

    pub fn rule(&self, address: u64) -> Option<Rule> {
        let ((frames, bases, entry), mut context) = (self.unwinding(address)?, UnwindContext::new());
        let row = entry.unwind_info_for_address(&frames, &bases, &mut context, address).ok()?;
        let saved = |register| {
            if let Some(RegisterRule::Offset(offset)) = row.register(register) { Some(offset) } else { None }
        };
        // The stubs that call a shared library describe their frame with an expression. It has only the return address.
        let (register, offset) = match *row.cfa() {
            CfaRule::RegisterAndOffset { register, offset } => (register, offset),
            CfaRule::Expression(_) => (X86_64::RSP, 8),
        };
        let (saved_pointer, is_outermost) = (saved(X86_64::RBP), saved(X86_64::RA).is_none());
        Some(Rule { end: (register == X86_64::RBP, offset), saved_pointer, is_outermost })
    }
}
