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
    let (mut log_number, mut tables) = (None, BTreeMap::new());
    let mut bad_edit = None;
    check_file(&path, true, Mutants::default(), |offset, edit| {
        match Edit::read(edit) {
            Ok(edit) => {
                log_number = edit.log_number.or(log_number);
                // A table that changes its level is deleted and added by one edit.
                tables.retain(|number, _| !edit.deleted.contains(number));
                tables.extend(edit.added);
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
    Ok(Manifest { path, log_number, tables })
}

/// The parts of a version edit that are used here.
#[derive(Debug, Default, PartialEq)]
struct Edit {
    log_number: Option<u64>,
    /// Numbers of tables.
    deleted: Vec<u64>,
    /// Numbers and sizes of tables.
    added: Vec<(u64, u64)>,
}

impl Edit {
    fn read(edit: &[u8]) -> Result<Self, String> {
        let mut input = Input(edit);
        let mut edit = Self::default();
        while !input.0.is_empty() {
            match input.varint()? {
                // Comparator name.
                1 => input.skip_bytes()?,
                2 => edit.log_number = Some(input.varint()?),
                // Next file number, last sequence number, previous log number.
                3 | 4 | 9 => drop(input.varint()?),
                // Compaction pointer: level and key.
                5 => {
                    input.varint()?;
                    input.skip_bytes()?;
                }
                // Deleted file: level and number.
                6 => {
                    input.varint()?;
                    edit.deleted.push(input.varint()?);
                }
                // New file: level, number, size, smallest and largest key.
                7 => {
                    input.varint()?;
                    edit.added.push((input.varint()?, input.varint()?));
                    input.skip_bytes()?;
                    input.skip_bytes()?;
                }
                tag => return Err(format!("a LevelDB MANIFEST record has the unknown tag {tag}")),
            }
        }
        Ok(edit)
    }
}

/// A cursor over an edit.
struct Input<'a>(&'a [u8]);

impl Input<'_> {
    fn varint(&mut self) -> Result<u64, String> {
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

    fn skip_bytes(&mut self) -> Result<(), String> {
        let length = usize::try_from(self.varint()?).ok();
        self.0 = length
            .and_then(|length| self.0.get(length..))
            .ok_or("a LevelDB MANIFEST record is truncated inside a key")?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Edit;

    #[test]
    fn edits_are_read() {
        let new_file = [7, 0, 5, 0xff, 1, 2, b'a', b'b', 1, b'c'];
        let edit = [&[1, 3, b'x', b'y', b'z', 2, 0x80, 1, 9, 0, 3, 7, 4, 9][..], &new_file].concat();
        let read = Edit { log_number: Some(128), deleted: vec![], added: vec![(5, 255)] };
        assert_eq!(Edit::read(&edit), Ok(read));
        let read = Edit { log_number: None, deleted: vec![5], added: vec![] };
        assert_eq!(Edit::read(&[6, 0, 5, 5, 1, 1, b'k']), Ok(read));
    }

    #[test]
    fn bad_edits_are_refused() {
        for edit in [&[8][..], &[2], &[1, 5, b'x'], &[2, 0x80], &[2; 1], &[0x80; 11], &[7, 0, 5, 1, 9]] {
            assert!(Edit::read(edit).is_err(), "{edit:?} is no edit");
        }
    }
}
