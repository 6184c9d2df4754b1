//! Describes the stack of a traced thread. It follows the unwinding tables of a function, or else its frame pointer, as Go and
//! compiled Java need.

use std::collections::BTreeMap;
use std::path::Path;

use super::elf::{Elf, Rule};
use super::mirror;
use super::tracee::Tracee;
use crate::kernel::abi::Memory;

const FRAMES_MAX: usize = 64;
const FRAME_POINTER: Rule = Rule { end: (true, 16), saved_pointer: Some(-16), is_outermost: false };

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

/// The addresses of the code on a thread's stack, beginning with the innermost. They end in garbage if a rule is missing.
pub(crate) fn walk(tracee: &Tracee, rule: impl Fn(usize) -> Option<Rule>) -> impl Iterator<Item = usize> {
    let (memory, it) = (tracee.memory(), &tracee.registers);
    let caller = move |pointers: &[u64; 3]| {
        rule(pointers[0] as usize).unwrap_or(FRAME_POINTER).apply(&memory, *pointers)
    };
    std::iter::successors(Some([it.rip, it.rsp, it.rbp]), caller).map(|pointers| pointers[0] as usize)
}

/// Lists the functions in the format of `std::backtrace`, beginning with the innermost. `shown` turns a real path into the one
/// that the program knows.
pub(crate) fn describe(tracee: &Tracee, shown: impl Fn(&str) -> String) -> String {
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
        let open = || Elf::open(Path::new(path.starts_with('/').then_some(path)?));
        let file = files.entry(path).or_insert_with(open).as_ref();
        let place = file.and_then(|file| Some((file, file.address_of(offset as u64)?)));
        let shown = shown(path);
        let name = shown.rsplit('/').next().unwrap_or_default();
        let function = place.map(|(file, it)| file.function(it).unwrap_or_else(|| format!("{name}+{it:#x}")));
        text += &format!("{number:4}: {}\n", function.unwrap_or_else(|| format!("{code:#x}")));
        let rule = place.and_then(|(file, address)| file.rule(address)).unwrap_or(FRAME_POINTER);
        let Some(caller) = rule.apply(&tracee.memory(), pointers) else { break };
        pointers = caller;
    }
    text
}
