//! Builds backup files with valid checksums and invalid contents, as a defective or later version could write them.

use eraft_proto::backup::Chunk;
use prost::Message as _;
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const MAGIC: &[u8] = b"ERAFTBK1";
const END: &[u8] = b"ERAFTEND";

/// The header of an uncompressed frame, up to its lengths.
#[derive(Clone, Copy)]
pub(super) struct Header {
    pub kind: u8,
    pub compression: u8,
    /// Added to the true length of the content.
    pub excess: u32,
}

const CHUNK: Header = Header { kind: 1, compression: 0, excess: 0 };
pub(super) const MANIFEST: Header = Header { kind: 2, ..CHUNK };

fn append_frame(file: &mut Vec<u8>, header: Header, content: &[u8]) {
    let length = content.len() as u32;
    let lengths = [length.to_le_bytes(), (length + header.excess).to_le_bytes()].concat();
    let head = [&[header.kind, header.compression], &lengths[..]].concat();
    let checksum = xxh3_64_with_seed(&[&head, content].concat(), file.len() as u64);
    file.extend([&head, &checksum.to_le_bytes()[..], content].concat());
}

fn finish(mut file: Vec<u8>, header: Header, manifest: &Value) -> Vec<u8> {
    let offset = file.len() as u64;
    append_frame(&mut file, header, manifest.to_string().as_bytes());
    [&file, &offset.to_le_bytes()[..], END].concat()
}

/// Replaces the manifest of the intact backup `file`.
pub(super) fn with_manifest(file: &[u8], header: Header, manifest: &Value) -> Vec<u8> {
    let offset = file[..file.len() - END.len()].last_chunk().expect("an intact backup has a trailer");
    finish(file[..u64::from_le_bytes(*offset) as usize].to_vec(), header, manifest)
}

/// Returns the backup of an unsharded cluster that consists of one chunk.
pub(super) fn with_chunk(chunk: &Chunk, mut manifest: Value) -> Vec<u8> {
    let mut file = MAGIC.to_vec();
    append_frame(&mut file, CHUNK, &chunk.encode_to_vec());
    manifest["parts"][0]["end"] = file.len().into();
    finish(file, MANIFEST, &manifest)
}
