//! A pure scanner for LevelDB's log format, which is used by both write-ahead logs and the MANIFEST.
//!
//! A file is a sequence of 32 KiB blocks that hold physical records. Each has a 7-byte header (masked CRC32C
//! of the type and payload, length, type) and a payload that does not cross a block boundary. A logical
//! record is either one `full` record, or a `first`, any number of `middle` and a `last` record. LevelDB
//! fsyncs each logical record before writing the next, so only the last one can be torn. An invalid record is
//! therefore classified as follows:
//!
//! - If another logical record *starts* after it (a valid `full` or `first`), it was once complete, so the
//!   file is corrupt.
//! - Otherwise it belongs to the last logical record, which is a torn write, and the valid data ends where
//!   that record starts. Later `middle` and `last` fragments of that record may still be valid, because a
//!   device can persist the parts of an unsynced write in any order.
//!
//! The length field itself may be corrupt, so after an invalid record the scanner tries every remaining byte
//! offset in the block instead of following lengths. LevelDB's own reader skips to the next block, and treats
//! any length that points past the end of the file as a torn write. That is how it can silently lose fsynced
//! records.
//!
//! Corruption within the last logical record, and the loss of whole trailing records, are undetectable
//! because they look exactly like torn writes. There is also one false positive: a torn write is reported as
//! corruption if its payload contains a valid log record within the torn block.

use std::fmt;

/// The block size. Physical records never cross a block boundary.
pub const BLOCK_BYTES: usize = 32 << 10;

/// The size of a record's header: checksum, length and type.
pub const HEADER_BYTES: usize = 7;

/// LevelDB stores `rotate(crc) + MASK_DELTA`, so that the checksum of data that contains checksums stays good.
const MASK_DELTA: u32 = 0xa282_ead8;

/// The result of scanning a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All records are intact.
    Whole,
    /// The last record is torn; all earlier records are intact.
    Torn {
        /// The offset of the torn record, at which the file should be truncated.
        offset: usize,
        /// The defect in the record.
        flaw: Flaw,
    },
    /// An invalid record is followed by a valid one.
    Corrupt {
        /// The offset of the invalid record.
        offset: usize,
        /// The defect in the record.
        flaw: Flaw,
        /// The offset of the next valid record.
        next: usize,
    },
}

/// A defect in a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// The file ends inside the record's header or payload.
    CutShort,
    /// The record's length reaches beyond its block.
    TooLong,
    /// The record is all zeros, like a preallocated or a lost block.
    Zeroed,
    /// The record's checksum does not match.
    Checksum,
    /// LevelDB writes no records of this type.
    UnknownType,
    /// A `middle` or `last` fragment has no preceding `first` fragment.
    NoBeginning,
    /// A `first` fragment has no matching `last` fragment.
    NoEnd,
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Flaw::CutShort => "the file ends inside the record",
            Flaw::TooLong => "the record's length exceeds its block",
            Flaw::Zeroed => "there are zeros instead of a record",
            Flaw::Checksum => "the record's checksum does not match",
            Flaw::UnknownType => "the record's type is unknown",
            Flaw::NoBeginning => "the record is a continuation fragment without a first fragment",
            Flaw::NoEnd => "the record lacks its last fragment",
        })
    }
}

/// The types of physical records that LevelDB writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Full,
    First,
    Middle,
    Last,
}

/// The piece of a file at one position.
enum Found<'a> {
    End,
    /// The rest of a block, too small for a header.
    Padding {
        next: usize,
    },
    Record {
        kind: Kind,
        payload: &'a [u8],
        next: usize,
    },
    Bad(Flaw),
}

/// Scans `file` and calls `each` with the offset and payload of every intact logical record before the first
/// defect.
pub fn scan(file: &[u8], mut each: impl FnMut(usize, &[u8])) -> Verdict {
    let mut position = 0;
    // The fragmented record that the scan is in: its beginning, and the parts read so far.
    let mut open: Option<(usize, Vec<u8>)> = None;
    loop {
        let (kind, payload, next) = match physical(file, position) {
            Found::End => {
                return match open {
                    Some((offset, _)) => Verdict::Torn { offset, flaw: Flaw::NoEnd },
                    None => Verdict::Whole,
                };
            }
            Found::Padding { next } => {
                position = next;
                continue;
            }
            Found::Bad(flaw) => return judge(file, position, flaw, open.map(|(start, _)| start)),
            Found::Record { kind, payload, next } => (kind, payload, next),
        };
        open = match (kind, open) {
            (Kind::Full | Kind::First, Some((offset, _))) => {
                return Verdict::Corrupt { offset, flaw: Flaw::NoEnd, next: position };
            }
            (Kind::Middle | Kind::Last, None) => return judge(file, position, Flaw::NoBeginning, None),
            (Kind::Full, None) => {
                each(position, payload);
                None
            }
            (Kind::First, None) => Some((position, payload.to_vec())),
            (Kind::Middle, Some((start, mut record))) => {
                record.extend_from_slice(payload);
                Some((start, record))
            }
            (Kind::Last, Some((start, mut record))) => {
                record.extend_from_slice(payload);
                each(start, &record);
                None
            }
        };
        position = next;
    }
}

/// Decides between a torn write and corruption; `start` is where the fragmented record around `position` begins.
fn judge(file: &[u8], position: usize, flaw: Flaw, start: Option<usize>) -> Verdict {
    match next_start(file, position) {
        Some(next) => Verdict::Corrupt { offset: position, flaw, next },
        None => Verdict::Torn { offset: start.unwrap_or(position), flaw },
    }
}

/// Returns where the next logical record starts after the bad spot. From the beginning of a block on, the lengths of
/// valid records lead from one to the next. After a bad record lengths mean nothing, so every byte may be a beginning
/// until the block ends.
fn next_start(file: &[u8], bad: usize) -> Option<usize> {
    let (mut position, mut lost) = (bad + 1, true);
    while position < file.len() {
        lost &= position % BLOCK_BYTES != 0;
        position = match physical(file, position) {
            Found::Record { kind: Kind::Full | Kind::First, .. } => return Some(position),
            Found::Record { next, .. } if !lost => next,
            Found::Padding { next } => next,
            _ => {
                lost = true;
                position + 1
            }
        };
    }
    None
}

/// Reads the piece at `position`.
fn physical(file: &[u8], position: usize) -> Found<'_> {
    let block_end = (position / BLOCK_BYTES + 1) * BLOCK_BYTES;
    if position >= file.len() {
        return Found::End;
    }
    if block_end - position < HEADER_BYTES {
        return Found::Padding { next: block_end };
    }
    let rest = &file[position..file.len().min(block_end)];
    let Some((header, rest)) = rest.split_first_chunk::<HEADER_BYTES>() else {
        return Found::Bad(Flaw::CutShort);
    };
    let [c0, c1, c2, c3, l0, l1, kind] = *header;
    let length = usize::from(u16::from_le_bytes([l0, l1]));
    if kind == 0 && length == 0 {
        return Found::Bad(Flaw::Zeroed);
    }
    if position + HEADER_BYTES + length > block_end {
        return Found::Bad(Flaw::TooLong);
    }
    let Some(payload) = rest.get(..length) else { return Found::Bad(Flaw::CutShort) };
    let kind_known = match kind {
        1 => Kind::Full,
        2 => Kind::First,
        3 => Kind::Middle,
        4 => Kind::Last,
        _ => return Found::Bad(Flaw::UnknownType),
    };
    if u32::from_le_bytes([c0, c1, c2, c3]) != masked_checksum(kind, payload) {
        return Found::Bad(Flaw::Checksum);
    }
    Found::Record { kind: kind_known, payload, next: position + HEADER_BYTES + length }
}

/// The checksum as LevelDB stores it.
fn masked_checksum(kind: u8, payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&[kind]), payload).rotate_right(15).wrapping_add(MASK_DELTA)
}

#[cfg(test)]
mod tests;
