//! Reads a backup file and rejects it if it has been modified.
//!
//! The file consists of `ERAFTBK1`, the frames of all parts, the manifest frame, the offset of the manifest frame (8
//! bytes, little endian) and `ERAFTEND`. A truncated or unfinished file is therefore detected when it is opened.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use xxhash_rust::xxh3::Xxh3Default;

use super::frames::{self, Kind};
use super::manifest::{FORMAT_DEADLINES, Manifest, Part};
use crate::error::{Error, ErrorKind};
use eraft_proto::backup::{Chunk, Pair};

/// The first bytes of a file.
pub(super) const MAGIC: [u8; 8] = *b"ERAFTBK1";
/// The last bytes of a file.
pub(super) const END: [u8; 8] = *b"ERAFTEND";
/// The size of the trailer, which holds the manifest's offset and [`END`].
const TRAILER_BYTES: u64 = 16;
/// The version that all releases before 0.1.4 report. They omitted the keys with a time to live.
const VERSION_BEFORE_DEADLINES: &str = "0.1.0";

/// An open backup file with a valid manifest. The data frames are verified as they are read.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Backup {
    /// The location of the file.
    pub path: PathBuf,
    /// The description of the file's contents.
    pub manifest: Manifest,
    /// The size of the file.
    pub file_bytes: u64,
    file: Arc<File>,
}

impl Backup {
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        let file = File::open(path)
            .map_err(|error| Error::from_io(format_args!("backup: {}", path.display()), &error))?;
        let read = Self::read_manifest(&file);
        let (manifest, file_bytes) = read.map_err(|reason| damaged(path, &reason))?;
        Ok(Self { path: path.to_owned(), manifest, file_bytes, file: Arc::new(file) })
    }

    fn read_manifest(file: &File) -> Result<(Manifest, u64), String> {
        let describe = |error: io::Error| error.to_string();
        let bytes = file.metadata().map_err(describe)?.len();
        let begin = MAGIC.len() as u64;
        let mut magic = [0; MAGIC.len()];
        if bytes < begin + TRAILER_BYTES {
            return Err("the file is incomplete or is not a backup".to_owned());
        }
        file.read_exact_at(&mut magic, 0).map_err(describe)?;
        if magic != MAGIC {
            return Err("the file is not an eraft backup, or was written by a newer version; to load JSON, use `eraft import`".to_owned());
        }
        let mut trailer = [0; TRAILER_BYTES as usize];
        let end = bytes - TRAILER_BYTES;
        file.read_exact_at(&mut trailer, end).map_err(describe)?;
        let (at, mark) = trailer.split_at(8);
        if mark != END {
            return Err("the file is incomplete: the trailer is missing".to_owned());
        }
        let at = u64::from_le_bytes(at.try_into().expect("eight bytes"));
        let frame =
            frames::read(file, at, end).map_err(|reason| format!("cannot read the manifest: {reason}"))?;
        if frame.kind != Kind::Manifest || frame.end != end {
            return Err("the trailer does not point to the manifest".to_owned());
        }
        let manifest = current_manifest(&frame.content)?;
        manifest.check(begin, at)?;
        Ok((manifest, bytes))
    }

    /// The file name, without its directory.
    pub fn name(&self) -> String {
        self.path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
    }

    /// Returns the changes to `shard` that this file contains, in key order.
    pub(super) fn changes(&self, shard: u64) -> Changes {
        let part = self.manifest.part(shard).cloned();
        let offset = part.as_ref().map_or(0, |part| part.begin);
        let (pairs, checksum) = (Vec::new().into_iter(), Xxh3Default::new());
        Changes { backup: self.clone(), part, offset, seen: 0, last: None, checksum, pairs }
    }
}

/// Parses the manifest of any release into the current form. Format 1 differs from format 2 only in that no pair has a deadline. The
/// identities and clock readings that a release did not write are empty, as they are for a cluster that has none.
fn current_manifest(json: &[u8]) -> Result<Manifest, String> {
    let mut manifest: Manifest =
        serde_json::from_slice(json).map_err(|error| format!("cannot parse the manifest: {error}"))?;
    if manifest.format > FORMAT_DEADLINES {
        return Err(format!(
            "the file has format version {}, but this eraft supports only up to {FORMAT_DEADLINES}; upgrade eraft",
            manifest.format
        ));
    }
    manifest.omitted_by_old_nodes |=
        manifest.omitted_keys > 0 && manifest.version == VERSION_BEFORE_DEADLINES;
    Ok(manifest)
}

/// Iterates over the changes in one part. The iteration ends after the first error.
pub(super) struct Changes {
    backup: Backup,
    /// `None` once the entire part has been read.
    part: Option<Part>,
    offset: u64,
    seen: u64,
    last: Option<Bytes>,
    checksum: Xxh3Default,
    pairs: std::vec::IntoIter<Pair>,
}

impl Changes {
    /// Reads the next frame. Returns false at the end of the part.
    fn read_frame(&mut self) -> Result<bool, String> {
        let Some(part) = &self.part else { return Ok(false) };
        let frame = frames::read(&self.backup.file, self.offset, part.end)?;
        let chunk = Chunk::decode(Bytes::from(frame.content)).map_err(|error| error.to_string())?;
        if frame.kind != Kind::Chunk || chunk.shard != part.shard || chunk.before != self.seen {
            return Err("the frame is out of sequence".to_owned());
        }
        for pair in &chunk.pairs {
            if self.last.as_ref().is_some_and(|last| *last >= pair.key) {
                return Err("the keys are out of order".to_owned());
            }
            self.last = Some(pair.key.clone());
        }
        self.seen += chunk.pairs.len() as u64;
        self.checksum.update(&frame.checksum.to_le_bytes());
        self.offset = frame.end;
        self.pairs = chunk.pairs.into_iter();
        if !chunk.last {
            return Ok(true);
        }
        let checksum = format!("{:016x}", self.checksum.digest());
        if self.offset != part.end || self.seen != part.changes || checksum != part.checksum {
            return Err(format!("shard {} does not match the manifest", part.shard));
        }
        self.part = None;
        Ok(true)
    }
}

impl Iterator for Changes {
    type Item = Result<Pair, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(pair) = self.pairs.next() {
                return Some(Ok(pair));
            }
            match self.read_frame() {
                Ok(true) => {}
                Ok(false) => return None,
                Err(reason) => {
                    self.part = None;
                    let reason = format!("at byte {}: {reason}", self.offset);
                    return Some(Err(damaged(&self.backup.path, &reason)));
                }
            }
        }
    }
}

/// Creates the error for an unusable backup. It names the file so that the user can choose another one.
pub(super) fn damaged(path: &Path, reason: &str) -> Error {
    Error::new(ErrorKind::Corrupt, format!("backup: {} cannot be used: {reason}", path.display()))
}
