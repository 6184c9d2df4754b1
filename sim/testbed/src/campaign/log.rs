//! The results log of a campaign, which `fuzz --resume` and `merge` read.
//!
//! Each line holds the [`Tally`] of the runs since the previous line, and the campaign gets its own total by adding up the same
//! lines. Whatever a tally counts therefore survives a kill.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use eraft_testbed_core::digest::hex;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::files;
use eraft_testbed_core::results::{self, LogError, Reader, Writer};
use eraft_testbed_core::seeds::{Seeds, Shard};
use serde::{Deserialize, Serialize};

use super::tally::Tally;
use super::trial::{self, Trial};
use crate::execution::test::Test;
use crate::stored;

/// The end of a log's name.
pub(crate) const SUFFIX: &str = ".results";
/// Fast runs that pass share a line, which is written after a hundredth of the campaign's time so far, within these limits.
const INTERVALS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(5)];

/// Identifies a campaign, so that the results of different ones are never mixed.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Head {
    version: String,
    pub test: String,
    /// A hash of the test file and its copies. A Rust test has none, so the plan of one seed stands for its settings.
    #[serde(with = "hex")]
    source: u64,
    pub first_seed: u64,
    pub end_seed: Option<u64>,
    pub shard: Option<Shard>,
}

impl Head {
    pub fn new(test: &Test, seeds: Seeds, shard: Option<Shard>) -> Self {
        Self {
            version: stored::RELEASE.to_owned(),
            test: test.config.name.clone(),
            source: test.source_digest.unwrap_or_else(|| trial::hash(&test.case(0))),
            first_seed: seeds.first,
            end_seed: seeds.end,
            shard,
        }
    }

    /// The seed of the run at a position, unless the campaign ends before it.
    pub fn seed_at(&self, position: u64) -> Option<u64> {
        let Shard { part, parts, .. } = self.shard.unwrap_or(Shard::WHOLE);
        let seed =
            position.checked_mul(parts)?.checked_add(part.checked_sub(1)?)?.checked_add(self.first_seed)?;
        (seed < self.end_seed.unwrap_or(u64::MAX)).then_some(seed)
    }

    /// Describes how `other` differs, unless it is a part of the same campaign.
    pub fn difference(&self, other: &Self) -> Option<String> {
        let facts = |head: &Self| {
            [
                format!("eraft-testbed {}", head.version),
                format!("the test `{}`", head.test),
                format!(
                    "--seeds {}..{}",
                    head.first_seed,
                    head.end_seed.map_or(String::new(), |it| it.to_string())
                ),
                format!("{} parts", head.shard.map_or(1, |shard| shard.parts)),
            ]
        };
        match facts(self).into_iter().zip(facts(other)).find(|(own, other)| own != other) {
            Some((own, other)) => Some(format!("it was run with {other}, not {own}")),
            None => (self.source != other.source)
                .then(|| format!("it was run with different contents of the test `{}`", self.test)),
        }
    }

    pub fn tally(&self) -> Tally {
        Tally::new(&self.test, self.first_seed, self.shard.unwrap_or(Shard::WHOLE))
    }
}

#[derive(Serialize, Deserialize)]
struct Line {
    #[serde(deserialize_with = "stored::tally")]
    tally: Tally,
    /// The campaign's age in seconds when its current time limit began.
    limit_from: f64,
    /// The failure that is being shrunk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unshrunk: Option<Trial>,
}

/// Adds up the lines of a log.
pub(crate) fn total(head: &Head, reader: &mut Reader) -> Result<Tally, LogError> {
    let mut total = head.tally();
    while let Some(Line { tally, .. }) = reader.read()? {
        total.append(tally);
    }
    Ok(total)
}

/// Whether a campaign is writing a log. A worker that is being started holds the lock of a killed campaign for a moment longer.
pub(crate) fn is_running(path: &Path) -> bool {
    let is_still_written = |attempt: u32| {
        std::thread::sleep(Duration::from_millis(10) * attempt);
        results::is_written(path)
    };
    (0..10).all(is_still_written)
}

pub(crate) fn path(directory: &Path, test: &str, shard: Option<Shard>) -> PathBuf {
    let part = shard.map_or(String::new(), |it| format!("-{}-of-{}", it.part, it.parts));
    directory.join(files::file_word(&format!("{test}{part}")) + SUFFIX)
}

pub(crate) struct Log {
    pub head: Head,
    /// The sum of all lines.
    pub total: Tally,
    /// The next line.
    pub recent: Tally,
    /// The failure that a resumed campaign must shrink first.
    pub unshrunk: Option<Trial>,
    writer: Option<Writer>,
    limit_from: f64,
    /// The duration of the campaign before this process continued it.
    earlier_seconds: f64,
    begun: Instant,
    written: Instant,
}

impl Log {
    /// A log that has no file.
    pub fn in_memory(head: Head) -> Self {
        let (total, recent, now) = (head.tally(), head.tally(), Instant::now());
        Self {
            head,
            total,
            recent,
            unshrunk: None,
            writer: None,
            limit_from: 0.0,
            earlier_seconds: 0.0,
            begun: now,
            written: now,
        }
    }

    pub fn create(path: &Path, head: Head) -> Result<Self, Failure> {
        if let Some(kept) = results::keep_interrupted(path)? {
            super::warn(format_args!(
                "{} belongs to an unfinished campaign, and was moved to {}; to continue that, move it back and use --resume",
                path.display(),
                kept.display()
            ));
        }
        Self::with_lines(path, head, Vec::new())
    }

    /// Continues the log at `path`. Without `seeds`, the campaign keeps those of the log.
    pub fn resume(
        path: &Path,
        test: &Test,
        seeds: Option<Seeds>,
        shard: Option<Shard>,
    ) -> Result<Self, Failure> {
        let refuse = |why: &dyn std::fmt::Display| {
            Failure::usage(format!(
                "cannot resume {why}; omit --resume to start again, or choose another --out"
            ))
        };
        if is_running(path) {
            return Err(refuse(&format!("{}: its campaign is still running", path.display())));
        }
        let (stored, mut reader) = Reader::open::<Head>(path).map_err(|error| refuse(&error))?;
        let head = Head::new(test, seeds.unwrap_or(Seeds::new(stored.first_seed, stored.end_seed)), shard);
        if let Some(difference) = head.difference(&stored) {
            return Err(refuse(&format!("{}: {difference}", path.display())));
        }
        let lines: Result<Vec<Line>, _> = std::iter::from_fn(|| reader.read().transpose()).collect();
        let mut lines = lines.map_err(|error| refuse(&error))?;
        // A campaign that has used up its time gets the whole limit again.
        if let Some(last) = lines.last_mut().filter(|_| reader.is_over()) {
            last.limit_from = last.tally.seconds;
            super::warn(format_args!(
                "this campaign had already ended, and its runs are not repeated; omit --resume if the programs have changed"
            ));
        }
        Self::with_lines(path, head, lines)
    }

    fn with_lines(path: &Path, head: Head, lines: Vec<Line>) -> Result<Self, Failure> {
        let mut log = Self { writer: Some(Writer::create(path, &head, &lines)?), ..Self::in_memory(head) };
        for line in lines {
            log.limit_from = line.limit_from;
            log.unshrunk = line.unshrunk;
            log.total.append(line.tally);
        }
        log.recent = log.total.successor();
        log.earlier_seconds = log.total.seconds;
        Ok(log)
    }

    /// The seconds of its time limit that the campaign has used before an interruption.
    pub fn seconds_used(&self) -> f64 {
        self.earlier_seconds - self.limit_from
    }

    pub fn write_if_due(&mut self) -> Result<(), Failure> {
        let interval = (self.begun.elapsed() / 100).clamp(INTERVALS[0], INTERVALS[1]);
        if self.written.elapsed() >= interval { self.write() } else { Ok(()) }
    }

    /// Writes the recent results, and adds them to the total.
    pub fn write(&mut self) -> Result<(), Failure> {
        self.recent.seconds = self.earlier_seconds + self.begun.elapsed().as_secs_f64();
        let next = self.recent.successor();
        let tally = std::mem::replace(&mut self.recent, next);
        let line = Line { tally, limit_from: self.limit_from, unshrunk: self.unshrunk.clone() };
        self.writer.iter_mut().try_for_each(|writer| writer.line(&line)).map_err(stopped)?;
        self.total.append(line.tally);
        self.written = Instant::now();
        Ok(())
    }

    /// Marks the campaign as finished.
    pub fn end(&mut self) -> Result<(), Failure> {
        self.writer.iter_mut().try_for_each(Writer::end).map_err(stopped)
    }
}

fn stopped(error: LogError) -> Failure {
    Failure::usage(format!("{error}; the campaign has stopped, and --resume continues it"))
}
