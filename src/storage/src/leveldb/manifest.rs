//! Parses LevelDB's MANIFEST to find the oldest live write-ahead log and the SSTables that must exist.
//!
//! LevelDB replays the logs from that number on and deletes older ones, but does not notice if that log, or
//! the version edit that named it, is missing. This check detects both. LevelDB notices a missing SSTable
//! only when the database is opened, and a truncated one only when it is read.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::super::StorageError;
use super::error::{corrupt, from_io};
use super::files::read_if_there;
use super::handle::InternalKey;
use super::recovery::check_file;
use eraft_base::mutants::Mutants;

/// The MANIFEST that a store is opened with.
pub(super) struct Manifest {
    /// The file.
    pub(super) path: PathBuf,
    /// Logs of lower numbers are obsolete.
    pub(super) log_number: u64,
    /// The live tables: their sizes in bytes, by number.
    pub(super) tables: BTreeMap<u64, u64>,
    /// The keys that were split at any time since the store was last opened.
    pub(super) split_keys: Vec<SplitKey>,
}

/// A key with versions in two neighboring tables of one level.
#[derive(Debug, PartialEq)]
pub(super) struct SplitKey {
    pub(super) key: Vec<u8>,
    /// The sequence number of its first version in the second table. That version was overwritten or deleted.
    pub(super) superseded: u64,
}

/// Reads CURRENT in `directory` and the MANIFEST that it names, and truncates a torn final edit of the MANIFEST.
pub(super) fn read(directory: &Path) -> Result<Manifest, StorageError> {
    let current = directory.join("CURRENT");
    // A store gets its name only when it is complete (see `volume`), so this is not one that was being made.
    let content = read_if_there(&current)?.ok_or_else(|| corrupt(&current, 0, "the file is missing"))?;
    let name = std::str::from_utf8(&content).ok().and_then(|text| text.strip_suffix('\n'));
    let Some(name) = name.filter(|name| name.starts_with("MANIFEST-") && !name.contains('/')) else {
        return Err(corrupt(&current, 0, "expected the name of a MANIFEST file followed by a newline"));
    };
    let path = directory.join(name);
    if !path.try_exists().map_err(|error| from_io("looking for", &path, &error))? {
        return Err(corrupt(&path, 0, "LevelDB's CURRENT file names this MANIFEST, but the file is missing"));
    }
    read_file(path)
}

/// Like [`read`], for the MANIFEST at `path`.
pub(super) fn read_file(path: PathBuf) -> Result<Manifest, StorageError> {
    let mut log_number = None;
    let mut tables = BTreeMap::new();
    let mut split_keys = Vec::new();
    let mut bad_edit = None;
    check_file(&path, true, Mutants::default(), |offset, edit| {
        match Edit::read(edit) {
            Ok(edit) => {
                log_number = edit.log_number.or(log_number);
                // A table that changes its level is deleted and added by one edit.
                edit.deleted.iter().for_each(|number| _ = tables.remove(number));
                tables.extend(edit.added);
                split_keys.extend(edit.split_keys);
            }
            Err(reason) => bad_edit = bad_edit.take().or(Some((offset, reason))),
        }
        Ok(())
    })?;
    if let Some((offset, reason)) = bad_edit {
        return Err(corrupt(&path, offset, reason));
    }
    let Some(log_number) = log_number else {
        return Err(corrupt(&path, 0, "no LevelDB MANIFEST record names a write-ahead log file"));
    };
    Ok(Manifest { path, log_number, tables, split_keys })
}

/// The parts of a version edit that are used here.
#[derive(Debug, Default, PartialEq)]
struct Edit {
    log_number: Option<u64>,
    /// Numbers of tables.
    deleted: Vec<u64>,
    /// Numbers and sizes of tables.
    added: Vec<(u64, u64)>,
    /// Only one compaction can split a key, and its edit lists its tables in order. So does the first edit, for all tables.
    split_keys: Vec<SplitKey>,
}

impl Edit {
    fn read(edit: &[u8]) -> Result<Self, String> {
        let mut input = Input(edit);
        let mut edit = Self::default();
        // The level and the largest key of the last new table.
        let mut previous_end = None;
        while !input.0.is_empty() {
            match input.varint()? {
                // Comparator name.
                1 => _ = input.bytes()?,
                2 => edit.log_number = Some(input.varint()?),
                // Next file number, last sequence number, previous log number.
                3 | 4 | 9 => drop(input.varint()?),
                // Compaction pointer: level and key.
                5 => {
                    input.varint()?;
                    input.bytes()?;
                }
                // Deleted file: level and number.
                6 => {
                    input.varint()?;
                    edit.deleted.push(input.varint()?);
                }
                // New file: level, number, size, smallest and largest key.
                7 => {
                    let level = input.varint()?;
                    edit.added.push((input.varint()?, input.varint()?));
                    let smallest = input.key()?;
                    let largest = input.key()?;
                    // The tables of level 0 overlap freely, and a compaction takes all that do.
                    if level > 0 && previous_end == Some((level, smallest.key)) {
                        edit.split_keys
                            .push(SplitKey { key: smallest.key.to_vec(), superseded: smallest.sequence });
                    }
                    previous_end = Some((level, largest.key));
                }
                tag => return Err(format!("a LevelDB MANIFEST record has the unknown tag {tag}")),
            }
        }
        Ok(edit)
    }
}

/// A cursor over an edit, or other bytes in LevelDB's encoding.
pub(super) struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    pub(super) fn varint(&mut self) -> Result<u64, String> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let (byte, rest) =
                self.0.split_first().ok_or("a LevelDB MANIFEST record is truncated inside a number")?;
            self.0 = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err("a LevelDB MANIFEST record contains an overlong varint (variable-length integer)".to_string())
    }

    fn bytes(&mut self) -> Result<&'a [u8], String> {
        let length = usize::try_from(self.varint()?).ok();
        let bytes = length.and_then(|length| self.0.split_off(..length));
        Ok(bytes.ok_or("a LevelDB MANIFEST record is truncated inside a key")?)
    }

    fn key(&mut self) -> Result<InternalKey<'a>, String> {
        Ok(InternalKey::decode(self.bytes()?).ok_or("a LevelDB MANIFEST record has an invalid key")?)
    }
}

#[cfg(test)]
mod tests {
    use super::{Edit, SplitKey};
    use eraft_env::random::Draws;

    /// Adds table 5 with 255 bytes. Each bound is a key and a sequence number.
    fn new_file(level: u8, bounds: [(u8, u8); 2]) -> Vec<u8> {
        let bounds = bounds.map(|(key, sequence)| [9, key, 1, sequence, 0, 0, 0, 0, 0, 0]);
        [&[7, level, 5, 0xff, 1], bounds.as_flattened()].concat()
    }

    #[test]
    fn edits_are_read() {
        let new_file = new_file(0, [(b'a', 1), (b'c', 2)]);
        let edit = [&[1, 3, b'x', b'y', b'z', 2, 0x80, 1, 9, 0, 3, 7, 4, 9][..], &new_file].concat();
        let read = Edit { log_number: Some(128), added: vec![(5, 255)], ..Edit::default() };
        assert_eq!(Edit::read(&edit), Ok(read));
        let read = Edit { deleted: vec![5], ..Edit::default() };
        assert_eq!(Edit::read(&[6, 0, 5, 5, 1, 1, b'k']), Ok(read));
    }

    #[test]
    fn edit_has_a_split_key_only_between_neighbors_below_level_0() {
        let split_keys = |levels: [u8; 2], next| {
            let tables =
                [new_file(levels[0], [(b'a', 1), (b'k', 9)]), new_file(levels[1], [(next, 4), (b'z', 2)])];
            Edit::read(&tables.concat()).unwrap().split_keys
        };
        assert_eq!(split_keys([2, 2], b'k'), [SplitKey { key: b"k".to_vec(), superseded: 4 }]);
        for (levels, next) in [([2, 2], b'l'), ([1, 2], b'k'), ([0, 0], b'k')] {
            assert_eq!(split_keys(levels, next), []);
        }
    }

    #[test]
    fn edit_with_any_changed_bytes_has_fewer_split_keys_than_tables() {
        let mut draw = Draws::new(1, "manifest").draw("edits", 0, 0);
        for _ in 0..5_000 {
            let mut bytes = new_file(1, [(b'k', 2), (b'k', 1)]).repeat(3);
            for _ in 0..draw.between(1, 3) {
                let place = draw.below(bytes.len() as u64) as usize;
                bytes[place] = draw.bits() as u8 >> draw.below(8);
            }
            if let Ok(edit) = Edit::read(&bytes) {
                assert!(edit.split_keys.len() < edit.added.len().max(1), "{bytes:?}");
            }
        }
    }

    #[test]
    fn bad_edits_are_refused() {
        for edit in [&[8][..], &[2], &[1, 5, b'x'], &[2, 0x80], &[2; 1], &[0x80; 11], &[7, 0, 5, 1, 9]] {
            assert!(Edit::read(edit).is_err(), "{edit:?} is no edit");
        }
    }
}
