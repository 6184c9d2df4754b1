//! Describes the stack of a traced thread. It follows the unwinding tables of a function, or else its frame pointer, as Go and
//! compiled Java need.

use std::collections::BTreeMap;

use gimli::{
    BaseAddresses, CfaRule, EhFrame, EhFrameHdr, LittleEndian, RegisterRule, UnwindContext, UnwindSection,
    X86_64,
};
use libc::{Elf64_Ehdr, Elf64_Phdr, Elf64_Shdr, Elf64_Sym};

use super::mirror;
use super::tracee::Tracee;
use crate::kernel::abi::{Memory, Plain};

const FRAMES_MAX: usize = 64;
/// The types of the sections with symbols: `SHT_SYMTAB` and `SHT_DYNSYM`.
const SYMBOL_TABLES: [u32; 2] = [2, 11];

/// The bytes of an executable or a library. Addresses are those in its headers.
struct Elf(Vec<u8>);

/// How to find the caller of a function. Offsets count from the end of the function's frame.
struct Rule {
    /// The distance of that end from the frame pointer, or else from the stack pointer.
    end: (bool, i64),
    /// The offset of the caller's frame pointer, if the function has saved it.
    saved_pointer: Option<i64>,
    is_outermost: bool,
}

const FRAME_POINTER: Rule = Rule { end: (true, 16), saved_pointer: Some(-16), is_outermost: false };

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

    fn address_of(&self, offset: u64) -> Option<u64> {
        let segment = self.segment(libc::PT_LOAD, |it| offset.wrapping_sub(it.p_offset) < it.p_filesz)?;
        Some((offset - segment.p_offset).wrapping_add(segment.p_vaddr))
    }

    fn bytes_from(&self, address: u64) -> Option<&[u8]> {
        let segment = self.segment(libc::PT_LOAD, |it| address.wrapping_sub(it.p_vaddr) < it.p_filesz)?;
        self.0.get((address - segment.p_vaddr).wrapping_add(segment.p_offset) as usize..)
    }

    fn function(&self, address: u64) -> Option<String> {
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

    fn rule(&self, address: u64) -> Option<Rule> {
        let start = self.segment(libc::PT_GNU_EH_FRAME, |_| true)?.p_vaddr;
        let bases = BaseAddresses::default().set_eh_frame_hdr(start);
        let index = EhFrameHdr::new(self.bytes_from(start)?, LittleEndian).parse(&bases, 8).ok()?;
        let start = index.eh_frame_ptr().direct().ok()?;
        let (frames, bases) =
            (EhFrame::new(self.bytes_from(start)?, LittleEndian), bases.set_eh_frame(start));
        let mut context = UnwindContext::new();
        let row = index
            .table()?
            .unwind_info_for_address(&frames, &bases, &mut context, address, EhFrame::cie_from_offset)
            .ok()?;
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

impl Rule {
    /// Turns the instruction, stack and frame pointers of a function into those of its caller.
    fn apply(&self, memory: &Memory, [_, stack, frame]: [u64; 3]) -> Option<[u64; 3]> {
        let end = if self.end.0 { frame } else { stack }.wrapping_add_signed(self.end.1);
        let word = |offset: i64| memory.read::<u64>(end.wrapping_add_signed(offset) as usize).ok();
        // A return address may lie after the end of its function.
        let call = word(-8).filter(|_| !self.is_outermost)?.checked_sub(1)?;
        Some([call, end, self.saved_pointer.map_or(Some(frame), word)?])
    }
}

/// Lists the functions in the format of `std::backtrace`, beginning with the innermost.
pub(crate) fn describe(tracee: &Tracee) -> String {
    let (mappings, registers) =
        (mirror::mappings(Some(tracee.process)).unwrap_or_default(), &tracee.registers);
    let (mut files, mut pointers, mut text) =
        (BTreeMap::new(), [registers.rip, registers.rsp, registers.rbp], String::new());
    for number in 0..FRAMES_MAX {
        let code = pointers[0] as usize;
        let Some(mapping) =
            mappings.iter().find(|it| it.addresses.contains(&code) && it.permissions.contains('x'))
        else {
            break;
        };
        let (path, offset) = (&mapping.path, mapping.offset + (code - mapping.addresses.start));
        let read =
            || Elf(path.starts_with('/').then(|| std::fs::read(path).ok()).flatten().unwrap_or_default());
        let file = &*files.entry(path).or_insert_with(read);
        let (address, name) = (file.address_of(offset as u64), path.rsplit('/').next().unwrap_or_default());
        let function = address.map(|it| file.function(it).unwrap_or_else(|| format!("{name}+{it:#x}")));
        text += &format!("{number:4}: {}\n", function.unwrap_or_else(|| format!("{code:#x}")));
        let rule = address.and_then(|address| file.rule(address)).unwrap_or(FRAME_POINTER);
        let Some(caller) = rule.apply(&tracee.memory(), pointers) else { break };
        pointers = caller;
    }
    text
}
