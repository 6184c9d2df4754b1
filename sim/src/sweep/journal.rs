//! Records each row as soon as it is known, so that a sweep can be resumed, and its shards merged.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use eraft_testbed_core::files::create_directory;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::Variant;
use super::row::Row;
use crate::failure::Failure;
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
        let parts: Vec<_> = variants
            .iter()
            .map(|it| (&it.name, &it.source.text, &it.source.scenario.checks, mutant))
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
    let mut rows = Vec::new();
    for path in paths.filter(|path| path.extension().is_some_and(|it| it == EXTENSION)) {
        let bytes = fs::read(&path).map_err(|error| failure(&path, error))?;
        // A process that was killed may have left part of a line.
        let mut lines = bytes.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"));
        let corrupt = |error| {
            failure(&path, format!("--resume: the file is corrupt ({error}); delete it to repeat its runs"))
        };
        let Some(stored) = lines.next().map(serde_json::from_slice::<Head>).transpose().map_err(corrupt)?
        else {
            continue;
        };
        if stored != *head {
            let what = if stored.build == head.build {
                "another scenario or other settings".to_owned()
            } else {
                stored.build.to_string()
            };
            return Err(failure(
                &path,
                format!("--resume: these rows are from {what}; delete the file, or choose another --out"),
            ));
        }
        for line in lines {
            rows.push(serde_json::from_slice(line).map_err(corrupt)?);
        }
    }
    Ok(rows)
}

/// The journal of one shard.
pub(crate) struct Journal {
    path: PathBuf,
    file: File,
}

impl Journal {
    /// Replaces the journal `name` in `directory` with one that has the rows that are `done`.
    pub fn create(directory: &Path, name: &str, head: &Head, done: &[Row]) -> Result<Self, Failure> {
        create_directory(directory)?;
        let path = directory.join(name).with_extension(EXTENSION);
        let new = path.with_extension("new");
        let mut journal = Self { file: File::create(&new).map_err(|error| failure(&new, error))?, path };
        journal.append(head)?;
        done.iter().try_for_each(|row| journal.append(row))?;
        fs::rename(&new, &journal.path).map_err(|error| failure(&journal.path, error))?;
        Ok(journal)
    }

    pub fn append(&mut self, record: &impl Serialize) -> Result<(), Failure> {
        let line = serde_json::to_string(record).map_err(|error| failure(&self.path, error))? + "\n";
        self.file.write_all(line.as_bytes()).map_err(|error| failure(&self.path, error))
    }
}
