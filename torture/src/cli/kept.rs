//! Saves results to files, so that an interrupted command can resume.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use eraft_sim::fuzz::Source;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Failure;

/// What a result belongs to. With another program or scenario it does not count.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Made {
    program_bytes: u64,
    program_s: u64,
    scenario: String,
    seed: u64,
    minutes: u64,
}

impl Made {
    /// Identifies a result of `program` on the scenario `source`.
    pub(super) fn by(program: &Path, source: &Source, seed: u64, minutes: u64) -> Result<Self, Failure> {
        let about = fs::metadata(program).and_then(|about| Ok((about.len(), about.modified()?)));
        let (program_bytes, modified) =
            about.map_err(|error| Failure::usage(format!("{}: {error}", program.display())))?;
        let program_s = modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        Ok(Self { program_bytes, program_s, scenario: source.text.clone(), seed, minutes })
    }
}

/// A result as it is kept.
#[derive(Serialize, Deserialize)]
struct Kept<T> {
    of: Made,
    seen: T,
}

/// The file in `folder` for the result with this name.
pub(super) fn file(folder: &Path, name: &str) -> PathBuf {
    let name = name.replace(|character: char| !character.is_ascii_alphanumeric(), "-");
    folder.join(name).with_extension("json")
}

/// The result in `file`, if it is there and belongs to `made`.
pub(super) fn read<T: DeserializeOwned>(file: &Path, made: &Made) -> Option<T> {
    // A result is a few KB. An oversized file is ignored like any other unreadable one.
    let bytes = eraft_base::untrusted::read(fs::File::open(file).ok()?, 16 << 20).ok()?;
    let kept: Kept<T> = serde_json::from_slice(&bytes).ok()?;
    (kept.of == *made).then_some(kept.seen)
}

/// Writes a result beside its place and then moves it there, so that an interruption leaves no half of one.
pub(super) fn write<T: Serialize>(file: &Path, made: &Made, seen: &T) -> Result<(), Failure> {
    let kept = Kept { of: made.clone(), seen };
    let bytes = serde_json::to_vec_pretty(&kept).map_err(|error| Failure::internal(error.to_string()))?;
    let beside = file.with_extension("part");
    let folder = file.parent().map_or(Ok(()), fs::create_dir_all);
    let written = folder.and_then(|()| fs::write(&beside, bytes)).and_then(|()| fs::rename(&beside, file));
    written.map_err(|error| Failure::usage(format!("--keep: {}: {error}", file.display())))
}
