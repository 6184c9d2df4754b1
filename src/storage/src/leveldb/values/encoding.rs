//! The encoding of a value in LevelDB.
//!
//! Most values are stored as they are. Any other value starts with [`MAGIC`] and a byte of flags, followed by its payload or
//! by the location of the payload in a value file. A user's value that starts with the magic bytes is wrapped in the same way.

use std::borrow::Cow;

/// Random bytes. Stores of earlier versions have no encoded values, and none of their values can be expected to start so.
const MAGIC: [u8; 16] = *b"\xe7\x9a\x51\x0c\xb3\x6d\xf8\x24\x8e\x47\xd1\x95\x3a\xc6\x7b\x02";

const IN_FILE: u8 = 1;
const LZ4: u8 = 2;

/// Shorter values are never compressed.
const COMPRESSED_BYTES_MIN: usize = 256;

/// The compression of the values in a store. Values are readable whichever setting wrote them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// Values are stored as they are.
    #[default]
    None,
    /// Each value of at least 256 bytes is compressed with LZ4, if that saves an eighth of its size.
    Lz4,
}

/// The location and checksum of a payload in a value file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::leveldb) struct Location {
    pub file: u64,
    pub offset: u64,
    pub length: u64,
    pub checksum: u64,
}

/// A value after the optional compression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::leveldb) struct Payload<'a> {
    pub bytes: Cow<'a, [u8]>,
    pub is_compressed: bool,
}

/// The meaning of the bytes that LevelDB holds for a key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stored<'a> {
    Inline(Payload<'a>),
    InFile { location: Location, is_compressed: bool },
}

/// Whether `stored` differs from the value that it represents.
pub(super) fn is_encoded(stored: &[u8]) -> bool {
    stored.starts_with(&MAGIC)
}

impl<'a> Payload<'a> {
    pub(in crate::leveldb) fn new(value: &'a [u8], compression: Compression) -> Self {
        if compression == Compression::Lz4 && value.len() >= COMPRESSED_BYTES_MIN {
            let compressed = lz4_flex::block::compress_prepend_size(value);
            if MAGIC.len() + compressed.len() < value.len() - value.len() / 8 {
                return Self { bytes: compressed.into(), is_compressed: true };
            }
        }
        Self { bytes: value.into(), is_compressed: false }
    }

    /// Returns the original value, or `None` if the payload cannot be decompressed.
    pub(super) fn into_value(self) -> Option<Vec<u8>> {
        if !self.is_compressed {
            return Some(self.bytes.into_owned());
        }
        // This rejects a length that the block cannot expand to, so a corrupt length is never allocated.
        let (length, block) = lz4_flex::block::uncompressed_size(&self.bytes).ok()?;
        lz4_flex::block::decompress(block, length).ok().filter(|value| value.len() == length)
    }
}

impl<'a> Stored<'a> {
    pub(super) fn encode(self) -> Cow<'a, [u8]> {
        let header = |flags: u8, is_compressed| [flags | if is_compressed { LZ4 } else { 0 }];
        match self {
            Self::Inline(Payload { bytes, is_compressed: false }) if !is_encoded(&bytes) => bytes,
            Self::Inline(Payload { bytes, is_compressed }) => {
                [&MAGIC[..], &header(0, is_compressed), &bytes].concat().into()
            }
            Self::InFile { location: Location { file, offset, length, checksum }, is_compressed } => {
                let numbers = [file, offset, length, checksum].map(u64::to_le_bytes);
                [&MAGIC[..], &header(IN_FILE, is_compressed), numbers.as_flattened()].concat().into()
            }
        }
    }

    /// Returns `None` if `stored` has the magic bytes but no valid encoding.
    pub(super) fn decode(stored: &'a [u8]) -> Option<Self> {
        let Some(encoded) = stored.strip_prefix(&MAGIC) else {
            return Some(Self::Inline(Payload { bytes: stored.into(), is_compressed: false }));
        };
        let (flags, rest) = encoded.split_first()?;
        let is_compressed = flags & LZ4 != 0;
        match (flags & !LZ4, rest.as_chunks()) {
            (0, _) => Some(Self::Inline(Payload { bytes: rest.into(), is_compressed })),
            (IN_FILE, (&[file, offset, length, checksum], [])) => {
                let [file, offset, length, checksum] =
                    [file, offset, length, checksum].map(u64::from_le_bytes);
                Some(Self::InFile { location: Location { file, offset, length, checksum }, is_compressed })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use eraft_env::random::Draws;

    use super::*;

    fn read(stored: &[u8]) -> Option<Vec<u8>> {
        match Stored::decode(stored)? {
            Stored::Inline(payload) => payload.into_value(),
            Stored::InFile { .. } => None,
        }
    }

    #[test]
    fn encoding_round_trips_values_that_look_encoded() {
        let location = Location { file: 1, offset: 2, length: 3, checksum: 4 };
        let pointer = Stored::InFile { location, is_compressed: true }.encode().into_owned();
        assert_eq!(Stored::decode(&pointer), Some(Stored::InFile { location, is_compressed: true }));
        for value in
            [vec![], b"plain".to_vec(), MAGIC.to_vec(), pointer.repeat(20), pointer, vec![0; 1 << 20]]
        {
            for compression in [Compression::None, Compression::Lz4] {
                let stored = Stored::Inline(Payload::new(&value, compression)).encode();
                assert_eq!(read(&stored).as_ref(), Some(&value));
            }
        }
    }

    #[test]
    fn encoding_is_stable() {
        let location = Location { file: 1, offset: 2, length: 3, checksum: 4 };
        let stored = Stored::InFile { location, is_compressed: false }.encode();
        let hex = data_encoding::HEXLOWER.encode(&stored);
        let numbers = "0100000000000000020000000000000003000000000000000400000000000000";
        assert_eq!(hex, format!("e79a510cb36df8248e47d1953ac67b0201{numbers}"));
        assert_eq!(read(&[&MAGIC[..], b"\x02\x02\0\0\0\x20ab"].concat()), Some(b"ab".to_vec()));
    }

    #[test]
    fn decoding_corrupt_bytes_neither_panics_nor_allocates_much() {
        let mut draw = Draws::new(1, "values").site("corruption", 0).next();
        let text = "some text, and some more text. ".repeat(20);
        let valid = Stored::Inline(Payload::new(text.as_bytes(), Compression::Lz4)).encode().into_owned();
        assert!(valid.len() < text.len() / 4);
        for _ in 0..5_000 {
            let mut stored = valid.clone();
            stored[draw.between(MAGIC.len() as u64, valid.len() as u64 - 1) as usize] = draw.bits() as u8;
            stored.truncate(draw.between(MAGIC.len() as u64, 2 * valid.len() as u64) as usize);
            assert!(read(&stored).is_none_or(|value| value.len() <= 256 * stored.len()));
        }
    }
}
