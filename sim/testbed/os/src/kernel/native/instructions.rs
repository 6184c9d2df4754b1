//! Finds the instructions `rdrand` and `rdseed` in an executable or a library.
//!
//! Their bytes also occur inside other instructions, so a match only counts if decoding its function from the start arrives
//! at it. Only the lengths of instructions are decoded.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::elf::Elf;
use crate::kernel::abi::PAGE;

/// Both instructions have this opcode, and a ModRM byte from `0xf0` on.
pub(crate) const OPCODE: [u8; 2] = [0x0f, 0xc7];
const CHUNK_BYTES: usize = 1 << 18;

/// The number of legacy and REX prefixes.
pub(crate) fn prefixes(code: &[u8]) -> usize {
    code.iter()
        .take_while(
            |byte| matches!(byte, 0x26 | 0x2e | 0x36 | 0x3e | 0x40..=0x4f | 0x64..=0x67 | 0xf0 | 0xf2 | 0xf3),
        )
        .count()
}

/// Whether an opcode in one of the maps has a ModRM byte, and the length of its immediate.
fn operands(map: u8, opcode: u8, modrm: u8, prefixes: &[u8]) -> (bool, usize) {
    let is_wide = prefixes.last().is_some_and(|rex| rex & 0xf8 == 0x48);
    let word = if prefixes.contains(&0x66) && !is_wide { 2 } else { 4 };
    match (map, opcode) {
        (0, ..0x40) => (opcode & 7 < 4, [0, 0, 0, 0, 1, word, 0, 0][usize::from(opcode & 7)]),
        (0, 0x63 | 0x84..=0x8f | 0xd0..=0xd3 | 0xd8..=0xdf | 0xfe | 0xff) => (true, 0),
        (0, 0x6b | 0x80 | 0x83 | 0xc0 | 0xc1 | 0xc6) => (true, 1),
        (0, 0x69 | 0x81 | 0xc7) => (true, word),
        // Only `test` has an immediate.
        (0, 0xf6 | 0xf7) => (
            true,
            if modrm & 0x30 != 0 {
                0
            } else if opcode == 0xf6 {
                1
            } else {
                word
            },
        ),
        (0, 0x6a | 0x70..=0x7f | 0xa8 | 0xb0..=0xb7 | 0xcd | 0xe0..=0xe7 | 0xeb) => (false, 1),
        (0, 0xc2 | 0xca) => (false, 2),
        (0, 0xc8) => (false, 3),
        (0, 0xe8 | 0xe9) | (1, 0x80..=0x8f) => (false, 4),
        (0, 0xa0..=0xa3) => (false, if prefixes.contains(&0x67) { 4 } else { 8 }),
        (0, 0xb8..=0xbf) if is_wide => (false, 8),
        (0, 0x68 | 0xa9 | 0xb8..=0xbf) => (false, word),
        (0, _) | (1, 0x05..=0x0b | 0x0e | 0x30..=0x37 | 0x77 | 0xa0..=0xa2 | 0xa8..=0xaa | 0xc8..=0xcf) => {
            (false, 0)
        }
        (1, 0x0f | 0x70..=0x73 | 0xa4 | 0xac | 0xba | 0xc2 | 0xc4..=0xc6) | (3, _) => (true, 1),
        _ => (true, 0),
    }
}

/// The length of the first instruction, in 64-bit mode.
fn length(code: &[u8]) -> Option<usize> {
    let (prefixes, rest) = code.split_at(prefixes(code));
    // The map of the opcode, and the length of its escape or of its VEX or EVEX prefix.
    let (map, skipped) = match *rest {
        [0x0f, 0x38, ..] => (2, 2),
        [0x0f, 0x3a, ..] => (3, 2),
        [0x0f, ..] => (1, 1),
        [0xc5, ..] => (1, 2),
        [0xc4, next, ..] => (next & 0x1f, 3),
        [0x62, next, ..] => (next & 7, 4),
        _ => (0, 0),
    };
    let [modrm, sib] = [1, 2].map(|place| rest.get(skipped + place).copied().unwrap_or(0));
    let (has_modrm, immediate) = operands(map, *rest.get(skipped)?, modrm, prefixes);
    let (mode, has_sib) = (modrm >> 6, modrm < 0xc0 && modrm & 7 == 4);
    let has_no_base = if has_sib { sib } else { modrm } & 7 == 5;
    let displacement = [if has_no_base { 4 } else { 0 }, 1, 4, 0][usize::from(mode)];
    Some(
        prefixes.len()
            + skipped
            + 1
            + if has_modrm { 1 + usize::from(has_sib) + displacement } else { 0 }
            + immediate,
    )
}

/// Whether an instruction of `function` has its opcode at `place`. With the prefix `0xf3`, it is `rdpid`.
fn is_instruction(function: &[u8], place: usize) -> bool {
    let starts = std::iter::successors(Some(0), |start| Some(start + length(function.get(*start..)?)?));
    let start = starts.take_while(|start| *start <= place).last().unwrap_or(0);
    start + prefixes(&function[start..]) == place && !function[start..place].contains(&0xf3)
}

/// The offsets of the opcode in `code` that a suitable ModRM byte follows.
fn matches(code: &[u8]) -> Vec<usize> {
    let find = |from: usize| {
        let rest = &code[from..];
        // SAFETY: Both pointers have their lengths. This is much faster than a loop, especially without optimization.
        let found =
            unsafe { libc::memmem(rest.as_ptr().cast(), rest.len(), OPCODE.as_ptr().cast(), OPCODE.len()) };
        (!found.is_null()).then(|| found as usize - code.as_ptr() as usize)
    };
    std::iter::successors(find(0), |place| find(place + 1))
        .filter(|place| code.get(place + 2) >= Some(&0xf0))
        .collect()
}

/// Returns the offset of the ModRM byte of each instruction. A function without an unwinding table is not searched.
pub(crate) fn find_random(path: &Path) -> std::io::Result<Vec<usize>> {
    let (file, mut buffer, mut offsets) =
        (File::open(path)?, vec![0; CHUNK_BYTES + OPCODE.len()], Vec::new());
    let (size, count) = (file.metadata()?.len() as usize, file.read_at(&mut buffer[..PAGE], 0)?);
    for start in Elf(buffer[..count].to_vec())
        .code()
        .into_iter()
        .flat_map(|it| (it.start..it.end.min(size)).step_by(CHUNK_BYTES))
    {
        let count = file.read_at(&mut buffer, start as u64)?;
        offsets.extend(matches(&buffer[..count]).into_iter().map(|place| start + place));
    }
    if !offsets.is_empty() {
        let elf = Elf(std::fs::read(path)?);
        let is_real = |offset: usize| {
            let address = elf.address_of(offset as u64)?;
            let start = elf.function_start(address)?;
            Some(is_instruction(elf.bytes_from(start)?, (address - start) as usize))
        };
        offsets.retain(|offset| is_real(*offset) == Some(true));
    }
    Ok(offsets.into_iter().map(|offset| offset + OPCODE.len()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ambient::split_mix;

    #[test]
    fn search_ignores_the_opcode_inside_another_instruction() {
        // `endbr64`, a `call` whose displacement has the opcode, `vpxor`, a `test` with a SIB byte, `rdrand rax` and `rdpid`.
        let code = b"\xf3\x0f\x1e\xfa\xe8\x0f\xc7\xf5\xff\xc5\xf9\xef\xc0\xf6\x44\x24\x08\x01\x48\x0f\xc7\xf0\xf3\x0f\xc7\xf8";
        let found: Vec<_> =
            matches(code).into_iter().map(|place| (place, is_instruction(code, place))).collect();
        assert_eq!(found, [(5, false), (19, true), (23, false)]);
    }

    #[test]
    fn decoder_advances_on_arbitrary_bytes() {
        let mut state = 1;
        for _ in 0..20_000 {
            let code: Vec<u8> = split_mix(&mut state).to_le_bytes()[..state as usize % 8].to_vec();
            assert_ne!(length(&code), Some(0));
        }
    }
}
