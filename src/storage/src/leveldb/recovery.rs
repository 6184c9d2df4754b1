//! Verifies a store before LevelDB opens it, and truncates a torn final write.
//!
//! The caller must hold the data directory's lock. The checks cover, in order: the MANIFEST named by CURRENT,
//! the presence, length and footer of its SSTables, and every write-ahead log that LevelDB would replay. Only the
//! newest nonempty file of each kind may end in a torn write, which is truncated because LevelDB's paranoid checks
//! would reject it. Any other corruption prevents the store from opening, with an error that names the file
//! and offset. Sequence numbers must be contiguous within and across logs, so records missing from the middle
//! are detected too.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::super::StorageError;
use super::error::{MISSING, corrupt, from_io};
use super::files::{cut, length_if_there, names_in, remove_if_linked, sync_file};
use super::manifest::{self, Input, Manifest};
use super::wal::{self, Verdict};
use eraft_base::mutants::{Mutants, mutate};

/// The size of the sequence number and count at the beginning of every record of a log.
const BATCH_HEADER_BYTES: usize = 12;
/// The size of the end of a table. It starts with the offsets and sizes of two blocks, as varints.
const FOOTER_BYTES: usize = 48;

/// Checks the store in `directory` and makes it ready for LevelDB. Returns its MANIFEST.
pub(super) fn prepare(directory: &Path, mutants: Mutants) -> Result<Manifest, StorageError> {
    let manifest = manifest::read(directory)?;
    check_tables(directory, &manifest)?;
    let mut logs = logs_in(directory)?;
    let live = logs.split_off(&manifest.log_number);
    if !live.contains_key(&manifest.log_number) {
        let named = manifest.path.display();
        let missing = directory.join(format!("{:06}.log", manifest.log_number));
        return Err(corrupt(
            &missing,
            0,
            format!("{named} lists this write-ahead log as in use, but the file is missing"),
        ));
    }
    let mut sequence = None;
    // A manual flush can begin a log while the last record of the previous one is incomplete, but nothing is written to it then.
    let is_empty = |path: &Path| length_if_there(path) == Ok(Some(0));
    let newest = live.iter().rfind(|(_, path)| !is_empty(path)).map(|(number, _)| *number);
    for (number, path) in &live {
        check_file(path, Some(*number) == newest, mutants, |offset, record| {
            check_batch(path, offset, record, &mut sequence)
        })?;
        // LevelDB begins a new log now. If a killed process had written its last record without a sync, a loss of power
        // before the next MANIFEST would leave a torn record with a newer log after it, which is taken for damage.
        sync_file(path)?;
    }
    remove_linked_leftovers(directory, &manifest)?;
    Ok(manifest)
}

/// A crash leaves unfinished files whose names LevelDB uses again. It would overwrite them in place, also under a hard-linked
/// copy of the directory.
fn remove_linked_leftovers(directory: &Path, manifest: &Manifest) -> Result<(), StorageError> {
    for name in names_in(directory)? {
        let path = directory.join(&name);
        let is_leftover = match name.strip_suffix(".ldb") {
            Some(number) => number.parse().is_ok_and(|number| !manifest.tables.contains_key(&number)),
            None => name.ends_with(".dbtmp") || (name.starts_with("MANIFEST-") && path != manifest.path),
        };
        if is_leftover {
            remove_if_linked(&path)?;
        }
    }
    Ok(())
}

/// Checks that every live table exists in its full length. The content is checked when it is read.
fn check_tables(directory: &Path, manifest: &Manifest) -> Result<(), StorageError> {
    for (number, bytes) in &manifest.tables {
        let path = directory.join(format!("{number:06}.ldb"));
        let named = manifest.path.display();
        match length_if_there(&path)? {
            None => {
                return Err(corrupt(
                    &path,
                    0,
                    format!("{MISSING}, and {named} lists it as an SSTable in use"),
                ));
            }
            Some(length) if length < *bytes => {
                let reason = format!("the file is truncated here; {named} records a size of {bytes} bytes");
                return Err(corrupt(&path, length as usize, reason));
            }
            Some(_) => check_footer(&path, *bytes)?,
        }
    }
    Ok(())
}

/// The footer has no checksum, and LevelDB aborts the process if it cannot allocate the size that it finds there.
fn check_footer(path: &Path, table_bytes: u64) -> Result<(), StorageError> {
    let offset = table_bytes.saturating_sub(FOOTER_BYTES as u64);
    let mut footer = [0; FOOTER_BYTES];
    // LevelDB reports an unreadable table itself, and the others remain readable.
    if File::open(path).and_then(|file| file.read_exact_at(&mut footer, offset)).is_err() {
        return Ok(());
    }
    let mut input = Input(&footer);
    if (0..4).map_while(|_| input.varint().ok()).any(|number| number > table_bytes) {
        return Err(corrupt(path, offset as usize, "the table's footer names a block outside the file"));
    }
    Ok(())
}

/// The logs in a store's directory by number, as LevelDB parses their names.
pub(super) fn logs_in(directory: &Path) -> Result<BTreeMap<u64, PathBuf>, StorageError> {
    let number = |name: &str| name.strip_suffix(".log").and_then(|digits| digits.parse().ok());
    let names = names_in(directory)?;
    Ok(names.iter().filter_map(|name| Some((number(name)?, directory.join(name)))).collect())
}

/// Checks that a log's record continues the one before: `sequence` is the number that it should begin with.
fn check_batch(
    path: &Path,
    offset: usize,
    record: &[u8],
    sequence: &mut Option<u64>,
) -> Result<(), StorageError> {
    let Some((&[s0, s1, s2, s3, s4, s5, s6, s7, c0, c1, c2, c3], _)) =
        record.split_first_chunk::<BATCH_HEADER_BYTES>()
    else {
        return Err(corrupt(path, offset, "the write-ahead log record is too short to hold a write batch"));
    };
    let found = u64::from_le_bytes([s0, s1, s2, s3, s4, s5, s6, s7]);
    if let Some(expected) = sequence.filter(|expected| *expected != found) {
        let reason = format!(
            "the write-ahead log record starts at sequence number {found}, but {expected} was expected"
        );
        return Err(corrupt(path, offset, reason));
    }
    *sequence = Some(found.saturating_add(u32::from_le_bytes([c0, c1, c2, c3]).into()));
    Ok(())
}

/// Scans the file at `path`, calls `each` with every intact record, and truncates a torn final record if `may_be_torn`
/// is set.
///
/// A file is read as a whole: a log is bounded by the write buffer and one group of writes.
pub(super) fn check_file(
    path: &Path,
    may_be_torn: bool,
    mutants: Mutants,
    mut each: impl FnMut(usize, &[u8]) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let content = fs::read(path).map_err(|error| from_io("reading", path, &error))?;
    let mut result = Ok(());
    let verdict = wal::scan(&content, |offset, record| {
        if result.is_ok() {
            result = each(offset, record);
        }
    });
    result?;
    let verdict = mutate!(mutants, verdict,
        DiskChecksumIgnored if matches!(verdict, Verdict::Corrupt { .. }) => Verdict::Whole,
        DiskTornTailAccepted if matches!(verdict, Verdict::Torn { .. }) => Verdict::Whole);
    match verdict {
        Verdict::Whole => Ok(()),
        Verdict::Corrupt { offset, flaw, next } => Err(corrupt(
            path,
            offset,
            format!("{flaw}, and a valid record follows at byte {next}, so this is not a torn write"),
        )),
        Verdict::Torn { offset, flaw } if !may_be_torn => Err(corrupt(
            path,
            offset,
            format!("{flaw}, and a newer log follows, so this is not a torn write"),
        )),
        Verdict::Torn { offset, flaw } => {
            let (path_shown, bytes) = (path.display(), content.len() - offset);
            tracing::warn!(
                target: "eraft::storage::leveldb::recovery",
                path = %path_shown, offset, bytes, %flaw,
                "truncating a torn write"
            );
            cut(path, offset as u64)
        }
    }
}
