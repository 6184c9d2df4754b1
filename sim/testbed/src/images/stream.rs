//! Reads tar streams, which may be compressed.

use std::cell::Cell;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

use super::error::invalid;
use super::limits::METADATA_BYTES_MAX;

pub(super) const BUFFER_BYTES: usize = 1 << 16;
const BLOCK_BYTES: u64 = 512;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Compression {
    Gzip,
    Zstd,
    /// The program that can decompress it.
    Unsupported(&'static str),
}

impl Compression {
    /// Media types and file names are often wrong, so the first bytes decide, as in Docker.
    pub fn of(head: &[u8]) -> Option<Self> {
        match head {
            [0x1f, 0x8b, ..] => Some(Self::Gzip),
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Some(Self::Zstd),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Self::Unsupported("xz")),
            [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..] => Some(Self::Unsupported("bzip2")),
            _ => None,
        }
    }
}

pub(super) fn decompressed<'a>(reader: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut source = BufReader::with_capacity(BUFFER_BYTES, reader);
    match Compression::of(source.fill_buf()?) {
        None => Ok(Box::new(source)),
        Some(Compression::Gzip) => {
            Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, MultiGzDecoder::new(source))))
        }
        Some(Compression::Zstd) => Ok(Box::new(Zstd { source, frame: FrameDecoder::new() })),
        Some(Compression::Unsupported(program)) => {
            let text = format!("it is compressed with {program}; decompress it, or use gzip or zstd");
            Err(io::Error::new(ErrorKind::Unsupported, text))
        }
    }
}

/// Decodes a series of frames. Podman's `zstd:chunked` has one for each file, and skippable ones at the end.
struct Zstd<R> {
    source: R,
    frame: FrameDecoder,
}

impl<R: BufRead> Read for Zstd<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.frame.can_collect() == 0 {
            let result = if !self.frame.is_finished() {
                self.frame.decode_blocks(&mut self.source, BlockDecodingStrategy::UptoBlocks(1)).map(drop)
            } else if self.source.fill_buf()?.is_empty() {
                return Ok(0);
            } else {
                self.frame.reset(&mut self.source)
            };
            match result {
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                    length,
                    ..
                })) => {
                    io::copy(&mut self.source.by_ref().take(length.into()), &mut io::sink())?;
                }
                result => result.map_err(|error| invalid(format!("corrupt zstd stream: {error}")))?,
            }
        }
        self.frame.read(buffer)
    }
}

struct Metered<'a> {
    source: &'a mut dyn Read,
    /// Reading more bytes fails. The tar reader keeps long names in memory, however long they are.
    allowance: &'a Cell<u64>,
    /// The number of zeros that complete the current block. `umoci insert` omits them after the last file.
    padding: &'a Cell<usize>,
}

impl Read for Metered<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut count = self.source.read(buffer)?;
        if count == 0 {
            count = self.padding.get().min(buffer.len());
            buffer[..count].fill(0);
        }
        self.padding.set(self.padding.get().saturating_sub(count));
        let rest = self.allowance.get().checked_sub(count as u64);
        self.allowance.set(rest.ok_or_else(|| invalid("a tar header or the padding is too long"))?);
        Ok(count)
    }
}

/// Visits each entry of an uncompressed tar stream, and then reads the padding at its end.
pub(super) fn for_each_entry(
    reader: &mut dyn Read,
    mut visit: impl FnMut(&mut tar::Entry<'_, &mut dyn Read>) -> io::Result<()>,
) -> io::Result<()> {
    let (allowance, padding) = (Cell::new(METADATA_BYTES_MAX), Cell::new(0));
    let mut metered = Metered { source: reader, allowance: &allowance, padding: &padding };
    for entry in tar::Archive::new(&mut metered as &mut dyn Read).entries()? {
        let mut entry = entry?;
        allowance.set(entry.size().saturating_add(METADATA_BYTES_MAX));
        visit(&mut entry)?;
        io::copy(&mut entry, &mut io::sink())?;
        allowance.set(METADATA_BYTES_MAX);
        padding.set((entry.size().wrapping_neg() % BLOCK_BYTES) as usize);
    }
    io::copy(&mut metered, &mut io::sink()).map(drop)
}

/// The names in the path of an entry. As in the root directory, `..` cannot lead further up.
pub(super) fn components(path: &[u8]) -> Vec<&[u8]> {
    let mut names = Vec::new();
    for name in path.split(|byte| *byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    names
}
