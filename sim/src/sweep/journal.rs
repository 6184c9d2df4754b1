//! Records each row as soon as it is known, so that a sweep can be resumed, and its shards merged.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use eraft_sim_plan::scenario::Override;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::files::create_directory;
use eraft_testbed_core::results::{self, LogError, Reader, Writer};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::Variant;
use super::row::Row;
use crate::fuzz::Build;

const EXTENSION: &str = "journal";

/// The first line. Rows count only for the same code and the same variants.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Head {
    build: Build,
    variants: u64,
}

impl Head {
    pub fn of(variants: &[Variant], mutant: Option<&str>) -> Self {
        // Comments and [sweep], with its published values, change no run.
        let settings = |text: &str| Override::apply_all(&[], text).unwrap_or_else(|_| text.to_owned());
        // A row has a column for each overridden key.
        let keys = |variant: &Variant| Vec::from_iter(variant.overrides.iter().map(Override::key));
        let parts: Vec<_> = variants
            .iter()
            .map(|it| (&it.name, settings(&it.source.text), keys(it), &it.source.scenario.checks, mutant))
            .collect();
        Self { build: Build::current(), variants: xxh3_64(format!("{parts:?}").as_bytes()) }
    }
}

fn failure(path: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("{}: {why}", path.display()))
}

/// The rows in all journals in `directory`.
pub(crate) fn read_all(directory: &Path, head: &Head) -> Result<Vec<Row>, Failure> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let corrupt =
        |error: LogError| Failure::usage(format!("--resume: {error}; delete the file to repeat its runs"));
    let mut rows = Vec::new();
    for path in paths.filter(|path| path.extension().is_some_and(|it| it == EXTENSION)) {
        // A power loss may leave a file without its content.
        if fs::metadata(&path).is_ok_and(|file| file.len() == 0) {
            continue;
        }
        let (stored, mut reader) = Reader::open::<Head>(&path).map_err(corrupt)?;
        if stored != *head {
            let what = if stored.build == head.build {
                "another scenario, or other settings, --mutant, --no-premises or --skip".to_owned()
            } else {
                stored.build.to_string()
            };
            return Err(failure(
                &path,
                format!(
                    "--resume: these rows are from {what}; repeat the command that wrote them, or choose another --out"
                ),
            ));
        }
        while let Some(row) = reader.read().map_err(corrupt)? {
            rows.push(row);
        }
    }
    Ok(rows)
}

/// The exclusive right to write the files of one shard.
pub(crate) struct Journal {
    path: PathBuf,
    /// A new journal replaces the file, so a lock on that would not keep two sweeps from starting together.
    _lock: File,
}

impl Journal {
    /// Locks the journal `name` in `directory`.
    pub fn claim(directory: &Path, name: &str) -> Result<Self, Failure> {
        create_directory(directory)?;
        let lock_path = directory.join(format!(".{name}.lock"));
        let lock = File::create(&lock_path).map_err(|error| failure(&lock_path, error))?;
        if !results::claim(&lock) {
            let why = "another sweep is writing here; wait for it to finish, or choose another --out";
            return Err(failure(directory, why));
        }
        Ok(Self { path: directory.join(name).with_extension(EXTENSION), _lock: lock })
    }

    /// The rows that can be read, whichever build and settings they are from.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        let mut reader = Reader::open::<Head>(&self.path).ok().map(|(_, reader)| reader);
        std::iter::from_fn(move || reader.as_mut()?.read().ok()?)
    }

    /// Moves the journal of an earlier sweep aside, and says how to continue that sweep if it was interrupted. Of finished
    /// sweeps only the last is kept, so that a nightly job does not fill the disk.
    pub fn keep_earlier(&self) -> Result<Option<String>, Failure> {
        // No other build's sweep can be continued, and release 0.1.7 did not mark a journal as finished.
        let can_resume =
            Reader::open::<Head>(&self.path).is_ok_and(|(head, _)| head.build == Build::current());
        if let Some(kept) = results::keep_interrupted(&self.path)? {
            let advice = format!(
                "the last sweep in --out was interrupted; its journal was moved to {}; to continue it, rename that file to {} \
                 and use --resume",
                kept.display(),
                self.path.display()
            );
            return Ok(can_resume.then_some(advice));
        }
        match fs::rename(&self.path, self.path.with_extension(format!("{EXTENSION}.old"))) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(failure(&self.path, error)),
            _ => Ok(None),
        }
    }

    /// Replaces the journal with one that has the rows that are `done`.
    pub fn create<'a>(
        &self,
        head: &Head,
        done: impl IntoIterator<Item = &'a Row>,
    ) -> Result<Writer, Failure> {
        Ok(Writer::create(&self.path, head, done)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_of_an_earlier_release_is_read_and_kept_but_not_resumed() {
        let directory = tempfile::tempdir().unwrap();
        let old = include_str!("../../tests/data/old-sweep.journal");
        fs::write(directory.path().join("runs.journal"), old).unwrap();
        let journal = Journal::claim(directory.path(), "runs").unwrap();
        let found: Vec<_> = journal.rows().map(|row| (row.seed, row.metrics[0])).collect();
        assert_eq!(found, [(0, Some(2_500.0)), (1, Some(2_500.0))]);

        let refusal = read_all(directory.path(), &Head::of(&[], None)).err().unwrap().message;
        assert!(refusal.contains("these rows are from") && refusal.contains("0.1."), "{refusal}");
        assert_eq!(journal.keep_earlier().unwrap(), None);
        assert_eq!(fs::read_to_string(directory.path().join("runs.journal.1")).unwrap(), old);
    }

    #[test]
    fn journal_has_one_writer_for_each_shard() {
        let directory = tempfile::tempdir().unwrap();
        let claim = |name| Journal::claim(directory.path(), name);
        let _first = claim("runs-1-of-2").unwrap();
        assert!(claim("runs-1-of-2").is_err_and(|failure| failure.message.contains("another sweep")));
        assert!(claim("runs-2-of-2").is_ok());
    }
}
