//! Names the files of a sweep, and clears away those of an earlier sweep in the same directory.

use std::fs;
use std::path::{Path, PathBuf};

use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::files::create_directory;
use eraft_testbed_core::seeds::Shard;

use super::Variant;
use super::journal::Journal;
use super::plots::Plots;

/// The names and extensions of the results, besides the plots.
const RESULTS: [(&str, &str); 4] =
    [("rows", "csv"), ("rows", "jsonl"), ("over_time", "csv"), ("index", "html")];
/// The directory to which the artifacts of earlier sweeps move.
const EARLIER: &str = "earlier";

/// The end of the names of a shard's files.
pub(crate) fn suffix(Shard { part, parts, .. }: Shard) -> String {
    if parts == 1 { String::new() } else { format!("-{part}-of-{parts}") }
}

/// The directory of a variant's artifacts.
pub(crate) fn artifacts(directory: &Path, variant: usize) -> PathBuf {
    directory.join(format!("variant-{}", variant.saturating_add(1)))
}

/// The shard that writes the journal `name`, if any does.
fn shard_of(name: &str) -> Option<Shard> {
    match name.strip_prefix("runs")?.strip_suffix(".journal")? {
        "" => Some(Shard::WHOLE),
        suffix => suffix.strip_prefix('-')?.replace("-of-", "/").parse().ok(),
    }
}

/// Clears `directory` for a new sweep, which is the shard `own` and holds `journal`. Returns notes on the files that were kept.
///
/// The other shards of the same split belong to the new sweep, and each clears its own files.
pub(crate) fn clear(
    directory: &Path,
    own: Shard,
    journal: &Journal,
    variants: &[Variant],
) -> Result<Vec<String>, Failure> {
    let plots = Plots::of(variants, &[]);
    let names = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let shards: Vec<Shard> = names.filter_map(|name| shard_of(name.to_str()?)).collect();
    let mut notes = Vec::new();
    for shard in shards.into_iter().filter(|shard| shard.parts != own.parts || shard.part == own.part) {
        let suffix = suffix(shard);
        let other = (shard.parts != own.parts).then(|| Journal::claim(directory, &format!("runs{suffix}")));
        // A sweep that is still running keeps its files.
        let Ok(other) = other.transpose() else { continue };
        let journal = other.as_ref().unwrap_or(journal);
        notes.extend(move_artifacts(directory, journal)?);
        for (name, extension) in plots.all().map(|plot| (plot.name.as_str(), "svg")).chain(RESULTS) {
            // Most sweeps write only some of the plots.
            _ = fs::remove_file(directory.join(format!("{name}{suffix}.{extension}")));
        }
        notes.extend(journal.keep_earlier()?);
    }
    notes.dedup();
    Ok(notes)
}

/// Moves the artifacts that `journal` names, and says where to. They are not deleted, because each is a finding.
fn move_artifacts(directory: &Path, journal: &Journal) -> Result<Option<String>, Failure> {
    let earlier = directory.join(EARLIER);
    let mut note = None;
    for row in journal.rows() {
        // A journal is input, so it must not lead out of the directory.
        let Some(name) = row.artifact.as_ref().and_then(|name| Path::new(name).file_name()) else { continue };
        let path = artifacts(directory, row.variant).join(name);
        if path.is_file() {
            let target = artifacts(&earlier, row.variant);
            create_directory(&target)?;
            fs::rename(&path, target.join(name)).map_err(|error| {
                Failure::usage(format!("cannot move {} to {}: {error}", path.display(), target.display()))
            })?;
            // This succeeds only for an empty directory.
            _ = fs::remove_dir(artifacts(directory, row.variant));
            note =
                Some(format!("the artifacts of the last sweep in --out were moved to {}", earlier.display()));
        }
    }
    Ok(note)
}
