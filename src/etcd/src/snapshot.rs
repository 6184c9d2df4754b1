//! Snapshot files: the current keys and the leases of a store, without its history.
//!
//! A file has a magic line, then chunks that each start with their length, zeros up to a multiple of 512 bytes, and the SHA-256
//! of all that. `etcdctl snapshot save` requires this framing.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write};
use std::path::Path;

use bytes::Bytes;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use crate::proto::KeyValue;
use crate::proto::internal::{Chunk, Lease};

const MAGIC: &[u8] = b"eraft-etcd snapshot 1\n";
const ALIGNMENT: u64 = 512;
const CHECKSUM_BYTES: u64 = 32;
/// A chunk becomes one log entry, so it ends after this many records or bytes.
const CHUNK_RECORDS_MAX: usize = 512;
const CHUNK_BYTES: usize = 512 << 10;

pub type Checksum = [u8; CHECKSUM_BYTES as usize];

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(
        "it is not a snapshot of eraft-etcd; to load a snapshot of etcd, restore it with etcdutl, start etcd on it, and run \
         `eraft-etcd import`"
    )]
    Foreign,
    #[error("it is truncated or corrupt; use another copy")]
    Corrupt,
}

/// Which writes a snapshot is known to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Currency {
    /// All: no client has seen a later revision.
    Final,
    /// Those that were acknowledged before it was requested.
    Current,
    /// Only those that its member had applied.
    MayBeStale,
}

pub struct Writer<W> {
    pub output: W,
    hasher: Sha256,
    written: u64,
    chunk: Chunk,
    chunk_bytes: usize,
}

impl<W: Write> Writer<W> {
    pub fn new(output: W) -> io::Result<Self> {
        let mut writer =
            Self { output, hasher: Sha256::new(), written: 0, chunk: Chunk::default(), chunk_bytes: 0 };
        writer.write(MAGIC)?;
        Ok(writer)
    }

    pub fn add_lease(&mut self, id: i64, ttl: i64) -> io::Result<()> {
        self.chunk.leases.push(Lease { id, ttl, renewal: 0 });
        self.end_chunk_if_full()
    }

    pub fn add_key(&mut self, kv: KeyValue) -> io::Result<()> {
        self.chunk_bytes += kv.key.len() + kv.value.len();
        self.chunk.kvs.push(kv);
        self.end_chunk_if_full()
    }

    /// Adds a deletion of the last revision.
    pub fn add_deletion(&mut self, kv: KeyValue) -> io::Result<()> {
        self.chunk_bytes += kv.key.len();
        self.chunk.deletions.push(kv);
        self.end_chunk_if_full()
    }

    /// Completes the file.
    pub fn finish(mut self, revision: i64, currency: Currency) -> io::Result<W> {
        self.chunk.revision = revision;
        self.chunk.is_final = currency == Currency::Final;
        self.chunk.may_be_stale = currency == Currency::MayBeStale;
        self.end_chunk()?;
        self.write(&vec![0; (self.written.next_multiple_of(ALIGNMENT) - self.written) as usize])?;
        self.output.write_all(&self.hasher.finalize())?;
        self.output.flush()?;
        Ok(self.output)
    }

    fn end_chunk_if_full(&mut self) -> io::Result<()> {
        let records = self.chunk.kvs.len() + self.chunk.leases.len() + self.chunk.deletions.len();
        if records >= CHUNK_RECORDS_MAX || self.chunk_bytes >= CHUNK_BYTES {
            self.end_chunk()
        } else {
            Ok(())
        }
    }

    fn end_chunk(&mut self) -> io::Result<()> {
        let chunk = std::mem::take(&mut self.chunk).encode_to_vec();
        self.chunk_bytes = 0;
        self.write(&u32::try_from(chunk.len()).map_err(io::Error::other)?.to_be_bytes())?;
        self.write(&chunk)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hasher.update(bytes);
        self.written += bytes.len() as u64;
        self.output.write_all(bytes)
    }
}

/// A snapshot file whose checksum has been verified.
pub struct Reader {
    file: File,
    /// The length without the checksum.
    length: u64,
    pub checksum: Checksum,
}

impl Reader {
    pub fn open(path: &Path) -> Result<Self, SnapshotError> {
        let mut file = File::open(path)?;
        let (length, mut block) = (file.metadata()?.len().saturating_sub(CHECKSUM_BYTES), Vec::new());
        let (mut content, mut hasher, mut checksum) =
            ((&mut file).take(length), Sha256::new(), Checksum::default());
        (&mut content).take(MAGIC.len() as u64).read_to_end(&mut block)?;
        if block != MAGIC {
            return Err(SnapshotError::Foreign);
        }
        while !block.is_empty() {
            hasher.update(&block);
            block.clear();
            (&mut content).take(1 << 20).read_to_end(&mut block)?;
        }
        file.read_exact(&mut checksum)?;
        if hasher.finalize()[..] == checksum {
            Ok(Self { file, length, checksum })
        } else {
            Err(SnapshotError::Corrupt)
        }
    }

    /// Returns the chunk at `offset` and the offset of the next one. The first is at 0, and the last has a revision.
    pub fn chunk(&mut self, offset: u64) -> Result<(Chunk, u64), SnapshotError> {
        let mut length = [0; 4];
        self.file.seek(SeekFrom::Start(MAGIC.len() as u64 + offset))?;
        self.file.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length);
        let next = offset + 4 + u64::from(length);
        if length == 0 || MAGIC.len() as u64 + next > self.length {
            return Err(SnapshotError::Corrupt);
        }
        let mut chunk = vec![0; length as usize];
        self.file.read_exact(&mut chunk)?;
        Ok((Chunk::decode(Bytes::from(chunk)).map_err(|_| SnapshotError::Corrupt)?, next))
    }

    /// Decodes every chunk.
    pub fn summary(&mut self) -> Result<Summary, SnapshotError> {
        let (mut offset, mut total_key) = (0, 0);
        loop {
            let (Chunk { kvs, revision, may_be_stale, .. }, next) = self.chunk(offset)?;
            (offset, total_key) = (next, total_key + kvs.len());
            if revision != 0 {
                let hash = bytes::Buf::get_u32(&mut &self.checksum[..]);
                let total_size = self.length + CHECKSUM_BYTES;
                return Ok(Summary { hash, revision, total_key, total_size, may_be_stale });
            }
        }
    }
}

/// A summary of a snapshot file, with the JSON names of etcdutl.
#[derive(Debug, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// The start of the file's checksum.
    pub hash: u32,
    pub revision: i64,
    pub total_key: usize,
    pub total_size: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_be_stale: bool,
}

impl Summary {
    /// Verifies the checksum, and decodes every chunk.
    pub fn of(path: &Path) -> Result<Self, SnapshotError> {
        Reader::open(path)?.summary()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_has_etcds_framing_and_any_damage_is_refused() {
        let mut writer = Writer::new(Vec::new()).unwrap();
        writer.add_lease(5, 2).unwrap();
        writer.add_key(KeyValue { key: "k".into(), ..KeyValue::default() }).unwrap();
        let (bytes, file) =
            (writer.finish(9, Currency::Current).unwrap(), tempfile::NamedTempFile::new().unwrap());
        assert!(bytes.starts_with(
            b"eraft-etcd snapshot 1\n\0\0\0\x0d\x0a\x04\x08\x05\x10\x02\x12\x03\x0a\x01k\x18\x09\0"
        ));
        assert_eq!(bytes.len(), 512 + 32);
        let open = |bytes: &[u8]| std::fs::write(&file, bytes).map(|()| Reader::open(file.path())).unwrap();
        assert_eq!(open(&bytes).unwrap().chunk(0).unwrap().0.revision, 9);
        let summary = Summary::of(file.path()).unwrap();
        assert_eq!((summary.revision, summary.total_key, summary.total_size), (9, 1, 512 + 32));
        for at in (0..bytes.len()).step_by(7) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert!(open(&flipped).is_err() && open(&bytes[..at]).is_err(), "{at}");
        }
    }
}
