//! Frames, the checksummed units of a backup file.
//!
//! A frame consists of a little-endian header (kind, compression, stored length, uncompressed length, checksum) and its
//! content, which may be deflated. The checksum covers the header, the content and the frame's
//! file offset, so a modified, moved or missing frame is detected.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::FileExt as _;

use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use xxhash_rust::xxh3::Xxh3;

/// The compression of a backup file. All versions of eraft can restore every setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// No compression, which is fastest for values that are compressed or encrypted already.
    None,
    /// DEFLATE at level 2.
    #[default]
    Fast,
    /// DEFLATE at level 9.
    Best,
}

/// The type of a frame's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    /// An encoded [`Chunk`](eraft_proto::backup::Chunk).
    Chunk = 1,
    /// The manifest, as JSON.
    Manifest = 2,
}

const HEADER_BYTES: usize = 18;
/// The length of the header up to the checksum.
const SUMMED_BYTES: usize = 10;
/// The maximum content size of a frame. The writer ends chunks at a much smaller size.
const CONTENT_BYTES_MAX: usize = 64 << 20;

const PLAIN: u8 = 0;
const DEFLATED: u8 = 1;

/// A decoded frame.
#[derive(Debug)]
pub(super) struct Frame {
    pub kind: Kind,
    pub content: Vec<u8>,
    pub checksum: u64,
    /// The offset of the first byte after the frame.
    pub end: u64,
}

/// Encodes `content` as a frame to be written at `offset`. Returns the frame and its checksum.
pub(super) fn pack(
    kind: Kind,
    content: &[u8],
    offset: u64,
    compression: Compression,
) -> std::io::Result<(Vec<u8>, u64)> {
    let deflate = |level| {
        let mut encoder =
            DeflateEncoder::new(Vec::with_capacity(content.len() / 2), flate2::Compression::new(level));
        encoder.write_all(content).and_then(|()| encoder.finish())
    };
    let deflated = match compression {
        Compression::None => None,
        // Level 1 uses fixed Huffman codes, and so does not shrink hexadecimal or base64 text.
        Compression::Fast => Some(deflate(2)?),
        Compression::Best => Some(deflate(9)?),
    };
    let (packing, stored) = match &deflated {
        Some(deflated) if deflated.len() < content.len() => (DEFLATED, &deflated[..]),
        _ => (PLAIN, content),
    };
    let too_large = |_| std::io::Error::other("a frame exceeds 4 GiB");
    let length = u32::try_from(content.len()).map_err(too_large)?;
    let stored_length = u32::try_from(stored.len()).map_err(too_large)?;
    let mut frame = Vec::with_capacity(HEADER_BYTES + stored.len());
    frame.extend([kind as u8, packing]);
    frame.extend(stored_length.to_le_bytes());
    frame.extend(length.to_le_bytes());
    let checksum = sum(offset, &frame, stored);
    frame.extend(checksum.to_le_bytes());
    frame.extend(stored);
    Ok((frame, checksum))
}

/// Reads the frame at `offset`, which must not extend past `limit`. The error describes the corruption.
pub(super) fn read(file: &File, offset: u64, limit: u64) -> Result<Frame, String> {
    let left = limit.saturating_sub(offset);
    if left < HEADER_BYTES as u64 {
        return Err("the frame is truncated".to_owned());
    }
    let mut header = [0; HEADER_BYTES];
    file.read_exact_at(&mut header, offset).map_err(|error| error.to_string())?;
    let number = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes")) as usize;
    let (stored_length, length) = (number(2), number(6));
    let is_bounded = stored_length <= length && length <= CONTENT_BYTES_MAX;
    if !is_bounded || stored_length as u64 > left - HEADER_BYTES as u64 {
        return Err("the frame has an invalid length".to_owned());
    }
    let mut stored = vec![0; stored_length];
    file.read_exact_at(&mut stored, offset + HEADER_BYTES as u64).map_err(|error| error.to_string())?;
    let checksum = u64::from_le_bytes(header[SUMMED_BYTES..].try_into().expect("eight bytes"));
    if checksum != sum(offset, &header[..SUMMED_BYTES], &stored) {
        return Err("checksum mismatch".to_owned());
    }
    let kind = match header[0] {
        1 => Kind::Chunk,
        2 => Kind::Manifest,
        other => return Err(format!("unknown frame kind {other}")),
    };
    let content = match header[1] {
        PLAIN => stored,
        DEFLATED => {
            let mut content = Vec::with_capacity(length);
            let inflated = DeflateDecoder::new(&stored[..]).take(length as u64 + 1).read_to_end(&mut content);
            inflated.map_err(|error| format!("cannot decompress the frame: {error}"))?;
            content
        }
        other => return Err(format!("unknown compression method {other}")),
    };
    if content.len() != length {
        return Err("the length of the frame does not match its header".to_owned());
    }
    Ok(Frame { kind, content, checksum, end: offset + (HEADER_BYTES + stored_length) as u64 })
}

fn sum(offset: u64, header: &[u8], stored: &[u8]) -> u64 {
    let mut hasher = Xxh3::with_seed(offset);
    hasher.update(header);
    hasher.update(stored);
    hasher.digest()
}
