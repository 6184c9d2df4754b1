//! Writes a backup file under a temporary name, and renames it once it is complete and fsynced.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use prost::Message as _;
use xxhash_rust::xxh3::Xxh3Default;

use super::chain::try_lock;
use super::frames::{self, Compression, Kind};
use super::manifest::{FORMAT_DEADLINES, Manifest, Part, Sum};
use super::reader::{END, MAGIC};
use crate::error::{Error, ErrorKind};
use eraft_base::limits::Limit;
use eraft_machine::StateDigest;
use eraft_proto::backup::{Chunk, Pair};

/// A frame is written once its keys and values reach this size.
const FRAME_BYTES: usize = 256 << 10;

/// Backups contain user data, so only the file's owner may read them.
const FILE_MODE: u32 = 0o600;

pub(super) struct Writer {
    path: PathBuf,
    temporary: PathBuf,
    file: File,
    /// The number of bytes written so far.
    offset: u64,
    parts: Vec<Part>,
    /// The part that is being written.
    open: Open,
    /// Whether an unfinished file is kept, so that the next save can resume from it.
    keeps_partial: bool,
    has_deadlines: bool,
    pub compression: Compression,
}

/// An incomplete part.
#[derive(Default)]
struct Open {
    shard: u64,
    begin: u64,
    /// The buffered changes that have not been written to a frame yet, and their size.
    pairs: Vec<Pair>,
    bytes: usize,
    changes: u64,
    checksum: Xxh3Default,
}

impl Writer {
    /// Creates the temporary file for `path`. Fails if another process is writing it.
    pub(super) fn create(path: &Path) -> Result<Self, Error> {
        let temporary = hidden(path, "");
        let mut options = OpenOptions::new();
        let opened = options.write(true).create(true).truncate(false).mode(FILE_MODE).open(&temporary);
        let file = opened.map_err(|error| failed(&temporary, &error))?;
        // Another process may have completed and renamed the file since it was opened here.
        let is_own = || -> io::Result<bool> {
            Ok(try_lock(&file)? && fs::metadata(&temporary).is_ok_and(|named| is_same(&named, &file)))
        };
        if !is_own().map_err(|error| failed(&temporary, &error))? {
            let message = format!("backup: another save is writing {}; try again later", path.display());
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        file.set_len(0).map_err(|error| failed(&temporary, &error))?;
        let (offset, parts, open) = (MAGIC.len() as u64, Vec::new(), Open::default());
        let mut writer = Self {
            path: path.to_owned(),
            temporary,
            file,
            offset,
            parts,
            open,
            keeps_partial: false,
            has_deadlines: false,
            compression: Compression::default(),
        };
        writer.write(&MAGIC)?;
        Ok(writer)
    }

    /// Keeps the partial file if the save is interrupted.
    pub(super) fn keep_partial(&mut self) {
        self.keeps_partial = true;
    }

    /// Whether any frame of the current part has been written.
    pub(super) fn has_begun(&self) -> bool {
        self.offset > self.open.begin && self.open.begin > 0
    }

    /// Starts the part for `shard`.
    pub(super) fn begin(&mut self, shard: u64) {
        self.open = Open { shard, begin: self.offset, ..Open::default() };
    }

    /// Adds a new value or a deletion to the current part. Keys must be added in order.
    pub(super) fn add(&mut self, pair: Pair) -> Result<(), Error> {
        self.open.bytes += pair.key.len() + pair.value().len();
        self.has_deadlines |= pair.deadline_ms != 0;
        self.open.pairs.push(pair);
        if self.open.bytes >= Limit::BackupBytes.of(FRAME_BYTES) { self.write_chunk(false) } else { Ok(()) }
    }

    /// Completes the current part. `state` is the digest of the shard at log index `index` of `group`.
    pub(super) fn end(
        &mut self,
        group: Option<u64>,
        index: u64,
        (clock_ms, read_ms): (u64, u64),
        state: StateDigest,
    ) -> Result<(), Error> {
        self.write_chunk(true)?;
        let Open { shard, begin, changes, checksum, .. } = std::mem::take(&mut self.open);
        let checksum = format!("{:016x}", checksum.digest());
        let (state, end) = (Sum::from(state), self.offset);
        self.parts.push(Part {
            shard,
            group,
            index,
            clock_ms,
            read_ms,
            state,
            changes,
            begin,
            end,
            checksum,
        });
        Ok(())
    }

    /// Discards the current part.
    pub(super) fn abandon(&mut self) -> Result<(), Error> {
        let begin = std::mem::take(&mut self.open).begin;
        if begin == 0 {
            return Ok(()); // no part has been started
        }
        self.offset = begin;
        let truncated = self.file.set_len(begin).and_then(|()| self.file.seek(SeekFrom::Start(begin)));
        truncated.map(drop).map_err(|error| failed(&self.temporary, &error))
    }

    /// Adds the parts to `manifest`, writes it, and makes the file durable under its final name. Returns the manifest
    /// and the file size.
    pub(super) fn finish(mut self, manifest: Manifest) -> Result<(Manifest, u64), Error> {
        let format = if self.has_deadlines { FORMAT_DEADLINES } else { manifest.format };
        let manifest = Manifest { format, parts: std::mem::take(&mut self.parts), ..manifest };
        let json = serde_json::to_vec(&manifest).map_err(|error| {
            Error::new(ErrorKind::Internal, format!("cannot encode the manifest: {error}"))
        })?;
        let at = self.offset;
        self.write_frame(Kind::Manifest, &json)?;
        let trailer = [at.to_le_bytes(), END].concat();
        self.write(&trailer)?;
        let publish = || -> io::Result<()> {
            self.file.sync_all()?;
            fs::rename(&self.temporary, &self.path)?;
            File::open(directory_of(&self.path))?.sync_all()
        };
        if let Err(error) = publish() {
            self.keeps_partial = false; // the disk may be full
            return Err(failed(&self.path, &error));
        }
        Ok((manifest, self.offset + trailer.len() as u64))
    }

    fn write_chunk(&mut self, last: bool) -> Result<(), Error> {
        let pairs = std::mem::take(&mut self.open.pairs);
        self.open.bytes = 0;
        let (shard, before) = (self.open.shard, self.open.changes);
        self.open.changes += pairs.len() as u64;
        let checksum = self.write_frame(
            Kind::Chunk,
            &Chunk { shard, before, pairs, last, ..Chunk::default() }.encode_to_vec(),
        )?;
        self.open.checksum.update(&checksum.to_le_bytes());
        Ok(())
    }

    fn write_frame(&mut self, kind: Kind, content: &[u8]) -> Result<u64, Error> {
        let packed = frames::pack(kind, content, self.offset, self.compression);
        let (frame, checksum) = packed.map_err(|error| failed(&self.temporary, &error))?;
        self.write(&frame)?;
        self.offset += frame.len() as u64;
        Ok(checksum)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.file.write_all(bytes).map_err(|error| {
            self.keeps_partial = false; // the disk may be full
            failed(&self.temporary, &error)
        })
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // After `finish` there is no temporary file to remove.
        if !self.keeps_partial || self.offset == MAGIC.len() as u64 {
            let _ = fs::remove_file(&self.temporary);
        }
    }
}

/// Whether `named` describes the open `file`.
fn is_same(named: &Metadata, file: &File) -> bool {
    file.metadata().is_ok_and(|open| (open.dev(), open.ino()) == (named.dev(), named.ino()))
}

/// Returns the path of a hidden partial file next to `path`.
pub(super) fn hidden(path: &Path, what: &str) -> PathBuf {
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    path.with_file_name(format!(".{name}{what}.partial"))
}

/// Returns the directory that contains `path`.
pub(super) fn directory_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

fn failed(path: &Path, error: &io::Error) -> Error {
    Error::new(ErrorKind::WriteFailed, format!("backup: cannot write {}: {error}", path.display()))
}
