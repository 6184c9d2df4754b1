//! Answers `rdrand` and `rdseed` from the host's entropy.
//!
//! Neither instruction can be trapped, and not every CPU can hide them from `cpuid`. So each one is changed, in the program's
//! private copy of its code, to an invalid encoding that no compiler produces. `pause` is trapped in the same way.

use std::ops::Range;
use std::path::Path;

use super::Processes;
use super::spinning::INVALID_PREFIX;
use crate::ambient;
use crate::kernel::native::{Trapped, instructions, tracee};

/// The bits of the ModRM byte that select the instruction. With none of them, it is invalid.
const SELECTOR: u8 = 0x38;
/// The flags that the instructions clear, and the carry flag, which reports success.
const STATUS_FLAGS: u64 = 0x8d5;
const CARRY: u64 = 1;

impl Processes {
    /// Changes the instructions in a range of a real file that the calling program has mapped at `address`.
    pub(super) fn trap_instructions(&mut self, path: &Path, range: Range<usize>, address: usize) {
        let find = || instructions::find_trapped(path);
        let found = self.trapped_instructions.entry(path.to_owned()).or_insert_with(find).clone();
        self.change_instructions(found, range, address);
    }

    /// Like [`Self::trap_instructions`], for a file of the simulated disk, of which this process has a real copy.
    pub(super) fn trap_instructions_of_copy(
        &mut self,
        descriptor: usize,
        range: Range<usize>,
        address: usize,
    ) {
        if self.options.times_threads {
            let found = instructions::find_trapped(Path::new(&format!("/proc/self/fd/{descriptor}")));
            self.change_instructions(found, range, address);
        }
    }

    fn change_instructions(&mut self, found: Vec<(usize, Trapped)>, range: Range<usize>, address: usize) {
        let (traps_pause, tracee) = (self.options.times_threads, &self.traced().tracee);
        for (offset, kind) in found.into_iter().filter(|(offset, _)| range.contains(offset)) {
            let address = address + (offset - range.start);
            match kind {
                Trapped::Random => tracee.change_code(address, |byte| byte & !SELECTOR),
                Trapped::Pause if traps_pause => tracee.change_code(address, |_| INVALID_PREFIX),
                Trapped::Pause => {}
            }
        }
    }

    /// Executes the instruction that has faulted, if it is a changed one.
    pub(super) fn read_random(&mut self) -> bool {
        let tracee = &mut self.traced().tracee;
        let (memory, it) = (tracee.memory(), &mut tracee.registers);
        let code: Vec<u8> =
            (it.rip as usize..).take(8).map_while(|address| memory.read(address).ok()).collect();
        let Some((length, number, size)) = instructions::changed_random(code) else { return false };
        let mut bytes = [0; 8];
        ambient::fill(&mut bytes);
        let (register, value) = (tracee::register(it, number), u64::from_ne_bytes(bytes));
        *register = match size {
            2 => (*register & !0xffff) | (value & 0xffff),
            4 => u64::from(value as u32),
            _ => value,
        };
        it.eflags = (it.eflags & !STATUS_FLAGS) | CARRY;
        it.rip += length as u64;
        tracee.store_registers();
        true
    }
}
