//! The states that every run of the storage test must reach. Most are read from the store's files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::PathBuf;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

/// The size of a value file after `use_small_value_files`.
const FULL_FILE_BYTES: u64 = 16 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Goal {
    /// Tables of this level were merged into the next one.
    Compaction(u8),
    /// The store compacted a range of deleted keys on its own.
    ManualCompaction,
    /// A view was read after a deletion and a compaction that came later than the view.
    LongView,
    ValueFileCollected,
    CompressedValue,
    Reopening,
    PowerLoss,
}

impl Goal {
    pub const ALL: [Self; 9] = [
        Self::Compaction(0),
        Self::Compaction(1),
        Self::Compaction(2),
        Self::ManualCompaction,
        Self::LongView,
        Self::ValueFileCollected,
        Self::CompressedValue,
        Self::Reopening,
        Self::PowerLoss,
    ];
}

/// Follows the background work of a store that has just been opened.
pub struct Progress {
    directory: PathBuf,
    /// LevelDB's own log, which a full disk can keep it from creating.
    log: Option<BufReader<File>>,
    /// The goals of the compaction that is running.
    running: Vec<Goal>,
    /// The number of completed compactions.
    pub compactions: usize,
    /// The times of the last changes to the value files that were full at the last look.
    full_files: BTreeMap<PathBuf, SystemTime>,
}

impl Progress {
    pub fn of(directory: PathBuf) -> Self {
        let log = File::open(directory.join("LOG")).ok().map(BufReader::new);
        Self { directory, log, running: Vec::new(), compactions: 0, full_files: BTreeMap::new() }
    }

    /// Returns the goals that were reached since the last call.
    pub fn update(&mut self) -> io::Result<Vec<Goal>> {
        let mut reached = Vec::new();
        for line in self.log.iter_mut().flat_map(|log| log.lines()) {
            // A line has a time, a thread, and a text such as "Compacting 1@2 + 3@3 files".
            let line = line?;
            match line.split(' ').skip(2).take(2).collect::<Vec<_>>()[..] {
                ["Manual", _] if !line.ends_with("(end)") => self.running.push(Goal::ManualCompaction),
                ["Compacting", inputs] => {
                    let level = inputs.split_once('@').and_then(|(_, level)| level.parse().ok());
                    self.running.extend(level.map(Goal::Compaction));
                }
                ["Compacted", _] => {
                    reached.append(&mut self.running);
                    self.compactions += 1;
                }
                _ => {}
            }
        }
        reached.extend(self.has_collected_file()?.then_some(Goal::ValueFileCollected));
        Ok(reached)
    }

    /// Whether a full value file has been deleted or reused.
    fn has_collected_file(&mut self) -> io::Result<bool> {
        let before = std::mem::take(&mut self.full_files);
        for entry in self.directory.read_dir()? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "values")
                && let Ok(metadata) = path.metadata()
                && metadata.len() >= FULL_FILE_BYTES
            {
                self.full_files.insert(path, metadata.modified()?);
            }
        }
        Ok(before.iter().any(|(path, changed)| self.full_files.get(path) != Some(changed)))
    }
}
