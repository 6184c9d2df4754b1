//! Advances a stopped thread by an exact number of instructions.
//!
//! A single step uses a debug exception, which is slow in a virtual machine. So the thread runs to a breakpoint at the end of
//! each basic block, and the jumps between the blocks are emulated.

use iced_x86::{Code, ConditionCode, Decoder, DecoderOptions, FlowControl, Instruction};

use super::BREAKPOINT;
use super::tracee::{Stopped, Tracee};
use crate::kernel::abi::PAGE;

const BLOCK_BYTES_MAX: usize = 128;

/// How a thread executes its next instructions.
#[derive(Debug, PartialEq)]
enum Move {
    /// This many instructions end at an address that none of them has.
    Run(u64, u64),
    Jump(u64),
    Step,
    /// A step would leave a trace, or would differ between CPUs.
    Refused,
}

/// `pushf` and `syscall` would expose the trap flag, and a step executes only one round of a repeated instruction.
fn can_step(code: &[u8]) -> bool {
    !matches!(
        code,
        [] | [0x9c | 0xcc | 0xcd | 0xf1, ..]
            | [0x0f, 0x01 | 0x05 | 0x31 | 0xa2, ..]
            | [0xf0 | 0xf2 | 0xf3, 0x90 | 0xa4..=0xaf, ..]
            | [0xf2 | 0xf3, 0x48 | 0x66, 0xa4..=0xaf, ..]
    )
}

fn is_taken(jump: &Instruction, flags: u64) -> bool {
    let [carry, parity, zero, sign, overflow] = [0, 2, 6, 7, 11].map(|bit| flags >> bit & 1 == 1);
    match jump.condition_code() {
        ConditionCode::None => true,
        ConditionCode::o => overflow,
        ConditionCode::no => !overflow,
        ConditionCode::b => carry,
        ConditionCode::ae => !carry,
        ConditionCode::e => zero,
        ConditionCode::ne => !zero,
        ConditionCode::be => carry || zero,
        ConditionCode::a => !carry && !zero,
        ConditionCode::s => sign,
        ConditionCode::ns => !sign,
        ConditionCode::p => parity,
        ConditionCode::np => !parity,
        ConditionCode::l => sign != overflow,
        ConditionCode::ge => sign == overflow,
        ConditionCode::le => zero || sign != overflow,
        ConditionCode::g => !zero && sign == overflow,
    }
}

fn next_move(code: &[u8], start: u64, flags: u64, most: u64) -> Move {
    let mut run = if can_step(code) { Move::Step } else { return Move::Refused };
    for (count, it) in (1..=most).zip(Decoder::with_ip(64, code, start, DecoderOptions::NONE)) {
        let target = it.near_branch_target();
        if count == 1 && (it.is_jcc_short_or_near() || it.is_jmp_short_or_near()) {
            return Move::Jump(if is_taken(&it, flags) { target } else { it.next_ip() });
        } else if it.code() == Code::Call_rel32_64 && !(start..it.next_ip()).contains(&target) {
            return Move::Run(count, target);
        } else if it.flow_control() != FlowControl::Next || !can_step(&code[(it.ip() - start) as usize..]) {
            break;
        }
        run = Move::Run(count, it.next_ip());
    }
    run
}

/// Executes between 1 and `most` instructions, and returns their number. Returns 0 if the next one must not be stepped.
pub(crate) fn advance(tracee: &mut Tracee, most: u64) -> Result<u64, Stopped> {
    let (memory, start) = (tracee.memory(), tracee.registers.rip);
    let mut code = memory.bytes(start as usize, BLOCK_BYTES_MAX);
    if code.is_empty() {
        code = memory.bytes(start as usize, PAGE - start as usize % PAGE);
    }
    match next_move(&code, start, tracee.registers.eflags, most) {
        Move::Refused => return Ok(0),
        Move::Jump(target) => {
            tracee.registers.rip = target;
            tracee.store_registers();
            return Ok(1);
        }
        Move::Run(count, end) => {
            if let Some(stopped) = run_to(tracee, end as usize) {
                let has_arrived =
                    stopped == Stopped::Signal(libc::SIGTRAP) && tracee.registers.rip == end + 1;
                if !has_arrived {
                    return Err(stopped);
                }
                tracee.registers.rip = end;
                tracee.store_registers();
                return Ok(count);
            }
        }
        Move::Step => {}
    }
    let stopped = tracee.step();
    tracee.load_registers();
    if stopped == Stopped::Signal(libc::SIGTRAP) { Ok(1) } else { Err(stopped) }
}

/// Runs the thread with a temporary breakpoint. Returns `None` if the code cannot be changed, as in a shared mapping.
fn run_to(tracee: &mut Tracee, address: usize) -> Option<Stopped> {
    let (word, place) = (address & !7, address % 8);
    let original = tracee.read_code(word);
    let mut changed = original;
    changed[place] = BREAKPOINT;
    tracee.write_code(word, changed).then_some(())?;
    let stopped = tracee.resume(0);
    tracee.write_code(word, original);
    tracee.load_registers();
    Some(stopped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_ends_before_a_jump_a_system_call_or_the_limit() {
        // `nop`, `mov eax, [rdi]`, and the instruction under test.
        let after = |last: &[u8], most| next_move(&[b"\x90\x8b\x07", last].concat(), 100, 0, most);
        assert_eq!(after(b"\x90", 2), Move::Run(2, 103));
        for last in [&b"\x74\x10"[..], b"\x0f\x05", b"\x0f\xa2", b"\xcc", b"\xc3", b"\xf3\xa4", b"\x8b"] {
            assert_eq!(after(last, 9), Move::Run(2, 103));
        }
        assert_eq!(after(b"\xe8\x10\0\0\0", 9), Move::Run(3, 124));
        // The breakpoint of this call would stop the thread early.
        assert_eq!(after(b"\xe8\xf9\xff\xff\xff", 9), Move::Run(2, 103));
        assert_eq!(next_move(b"\xc3", 100, 0, 9), Move::Step);
        assert_eq!(next_move(b"\x9c", 100, 0, 9), Move::Refused);
    }

    #[test]
    fn conditional_jump_follows_the_comparison() {
        for (a, b) in [-128i8, -1, 0, 1, 127].into_iter().flat_map(|a| [-128, -1, 0, 1, 127].map(|b| (a, b)))
        {
            let ((difference, overflow), (left, right)) = (a.overflowing_sub(b), (a as u8, b as u8));
            let (carry, parity) = (left < right, difference.count_ones() % 2 == 0);
            let bits = [(0, carry), (2, parity), (6, a == b), (7, difference < 0), (11, overflow)];
            let flags = bits.iter().map(|(bit, is_set)| u64::from(*is_set) << bit).sum();
            // Each odd opcode negates the one before it.
            let conditions = [overflow, carry, a == b, left <= right, difference < 0, parity, a < b, a <= b];
            for opcode in 0..16 {
                let target = if conditions[opcode / 2] == (opcode % 2 == 0) { 110 } else { 102 };
                assert_eq!(next_move(&[0x70 + opcode as u8, 8], 100, flags, 1), Move::Jump(target));
            }
        }
    }
}
