//! The digest of a run: a chained xxh3-64 hash, in which each record is hashed with the preceding digest as its seed.
//!
//! Runs with equal digests behaved identically. Only canonical bytes are hashed, never log text, task ids, addresses or
//! formatted floats. Each field is length-prefixed, so different record sequences have different encodings.

use data_encoding::HEXLOWER_PERMISSIVE;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The version of the canonical records and of the digest over them, which begins with it.
pub const TRACE_VERSION: u32 = 2;
/// A checkpoint is kept at least every this many records.
const CHECKPOINT_RECORDS_MIN: u64 = 256;
/// Checkpoints kept at most; when there are more, every second one goes and their distance doubles.
const CHECKPOINTS_MAX: usize = 256;
/// The trail covers this many records at most: more than a run of a few minutes has.
const TRAIL_RECORDS_MAX: usize = 1 << 18;

/// The digest after so many records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// How many records.
    pub records: u64,
    /// The digest after them.
    #[serde(with = "hex")]
    pub digest: u64,
}

/// Two bytes of the digest after each record, from the first one on. Two runs have the same trail up to the first
/// record that differs, and after that agree only by chance. So that record is known without their traces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trail(Vec<u16>);

impl Trail {
    /// The number of records that are the same in both, or `None` if one trail ends before they differ.
    pub fn same(&self, other: &Trail) -> Option<u64> {
        self.0.iter().zip(&other.0).position(|(ours, theirs)| ours != theirs).map(|count| count as u64)
    }

    /// The number of records that it covers.
    pub fn records(&self) -> u64 {
        self.0.len() as u64
    }

    /// Whether it covers no record.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// As text, four hexadecimal digits for each record.
impl Serialize for Trail {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let bytes = Vec::from_iter(self.0.iter().flat_map(|mark| mark.to_be_bytes()));
        serializer.serialize_str(&HEXLOWER_PERMISSIVE.encode(&bytes))
    }
}

impl<'de> Deserialize<'de> for Trail {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        match HEXLOWER_PERMISSIVE.decode(text.as_bytes()).as_deref().map(<[u8]>::as_chunks) {
            Ok((marks, [])) => Ok(Self(marks.iter().copied().map(u16::from_be_bytes).collect())),
            _ => Err(D::Error::custom("expected four hexadecimal digits a record")),
        }
    }
}

/// Streams a digest.
#[derive(Clone)]
pub struct Digest {
    value: u64,
    /// The bytes of one record; a field so that the buffer is reused.
    record: Vec<u8>,
    records: u64,
    distance: u64,
    checkpoints: Vec<Checkpoint>,
    trail: Trail,
}

/// Replaces `record` by the canonical bytes of a record.
pub(crate) fn write(record: &mut Vec<u8>, at_ns: u64, node: &str, kind: &str, payload: &[u8]) {
    record.clear();
    record.extend_from_slice(&at_ns.to_le_bytes());
    for part in [node.as_bytes(), kind.as_bytes(), payload] {
        record.extend_from_slice(&(part.len() as u64).to_le_bytes());
        record.extend_from_slice(part);
    }
}

/// The time in the canonical bytes of a record, its node, its kind and its payload. The reverse of [`write`].
pub(crate) fn read(record: &[u8]) -> Option<(u64, [&[u8]; 3])> {
    let (at_ns, mut rest) = record.split_first_chunk::<8>()?;
    let mut parts: [&[u8]; 3] = [&[]; 3];
    for part in &mut parts {
        let (length, after) = rest.split_first_chunk::<8>()?;
        (*part, rest) = after.split_at_checked(usize::try_from(u64::from_le_bytes(*length)).ok()?)?;
    }
    Some((u64::from_le_bytes(*at_ns), parts))
}

impl Default for Digest {
    fn default() -> Self {
        Self {
            value: u64::from(TRACE_VERSION),
            record: Vec::new(),
            records: 0,
            distance: CHECKPOINT_RECORDS_MIN,
            checkpoints: Vec::new(),
            trail: Trail::default(),
        }
    }
}

impl Digest {
    /// Takes in one record.
    pub fn update(&mut self, at_ns: u64, node: &str, kind: &str, payload: &[u8]) {
        let mut record = std::mem::take(&mut self.record);
        write(&mut record, at_ns, node, kind, payload);
        self.take_in(&record);
        self.record = record;
    }

    /// Takes in one record that [`write`] has written.
    pub(crate) fn take_in(&mut self, record: &[u8]) {
        self.value = xxh3_64_with_seed(record, self.value);
        self.records += 1;
        if self.trail.0.len() < TRAIL_RECORDS_MAX {
            self.trail.0.push(self.value() as u16);
        }
        if self.records.is_multiple_of(self.distance) {
            self.checkpoint();
        }
    }

    fn checkpoint(&mut self) {
        self.checkpoints.push(Checkpoint { records: self.records, digest: self.value() });
        if self.checkpoints.len() > CHECKPOINTS_MAX {
            self.distance *= 2;
            self.checkpoints.retain(|checkpoint| checkpoint.records.is_multiple_of(self.distance));
        }
    }

    /// The digest of what was taken in so far.
    pub fn value(&self) -> u64 {
        self.value
    }

    /// How many records were taken in.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Where two runs can be compared without their traces.
    pub fn checkpoints(&self) -> &[Checkpoint] {
        &self.checkpoints
    }

    /// Where they can be compared record by record.
    pub fn trail(&self) -> &Trail {
        &self.trail
    }
}

/// A digest as people and JSON see it: 16 hex digits.
pub mod hex {
    use serde::{Deserialize, Deserializer, Serializer};

    /// 16 hex digits.
    pub fn text(digest: u64) -> String {
        format!("{digest:016x}")
    }

    /// For serde.
    pub fn serialize<S: Serializer>(digest: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&text(*digest))
    }

    /// For serde.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        let text = String::deserialize(deserializer)?;
        u64::from_str_radix(&text, 16).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(records: &[(u64, &str, &str, &[u8])]) -> u64 {
        let mut digest = Digest::default();
        for (at, node, kind, payload) in records {
            digest.update(*at, node, kind, payload);
        }
        digest.value()
    }

    #[test]
    fn every_part_of_a_record_counts_and_where_it_ends_counts_too() {
        let one = digest(&[(1, "n1", "step", b"ab")]);
        assert_eq!(one, digest(&[(1, "n1", "step", b"ab")]));
        for other in [
            digest(&[(2, "n1", "step", b"ab")]),
            digest(&[(1, "n2", "step", b"ab")]),
            digest(&[(1, "n1", "apply", b"ab")]),
            digest(&[(1, "n1", "step", b"ac")]),
            digest(&[(1, "n1", "stepa", b"b")]),
            digest(&[(1, "n1", "step", b"ab"), (1, "n1", "step", b"ab")]),
        ] {
            assert_ne!(one, other);
        }
    }

    #[test]
    fn a_trail_tells_the_first_record_that_differs_and_survives_its_json() {
        let of = |payloads: &[u8]| {
            let mut digest = Digest::default();
            payloads.iter().for_each(|byte| digest.update(1, "n1", "step", &[*byte]));
            digest.trail().clone()
        };
        let one = of(b"abcdef");
        assert_eq!((one.same(&of(b"abcxef")), one.same(&of(b"abc")), one.records()), (Some(3), None, 6));
        let text = serde_json::to_string(&one).unwrap();
        assert_eq!((text.len(), serde_json::from_str::<Trail>(&text).unwrap()), (6 * 4 + 2, one));
        assert!(serde_json::from_str::<Trail>("\"12é4\"").is_err());
    }

    #[test]
    fn checkpoints_are_bounded_and_agree_with_the_digest_at_their_place() {
        let mut long = Digest::default();
        let mut at = std::collections::BTreeMap::new();
        for record in 0..200_000u64 {
            long.update(record, "n1", "step", b"");
            at.insert(record + 1, long.value());
        }
        assert!(
            long.checkpoints().len() <= CHECKPOINTS_MAX && long.checkpoints().len() > CHECKPOINTS_MAX / 4
        );
        assert!(long.checkpoints().iter().all(|checkpoint| at[&checkpoint.records] == checkpoint.digest));
    }
}
