//! The options of a campaign, which are also the arguments of `fuzz`.

use std::path::PathBuf;
use std::time::SystemTime;

use clap::{Args, ValueEnum};
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::seeds::{Seeds, Shard};

use super::log::{self, Head, Log};
use super::paths;
use crate::execution::test::Test;
use crate::rng::Rng;

const CHECK_DETERMINISM_PERCENT: u8 = 5;
/// The length of a campaign that has neither `--seeds` nor `--seconds`.
const SECONDS_DEFAULT: u64 = 60;
const SHRINK_SECONDS_DEFAULT: u64 = 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Strategy {
    /// Fit the plans to earlier runs, add denser faults, and continue from rare states.
    Guided,
    /// Every run uses the plan of its seed.
    #[default]
    Random,
}

/// The command that runs a campaign.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Caller {
    #[default]
    Fuzz,
    /// Plain `cargo test`, which also has no progress and no report.
    Harness,
}

#[derive(Debug, Default, Args)]
pub(crate) struct Options {
    /// The test to run. By default, all tests run in turn.
    pub test: Option<String>,
    /// The seeds, such as 0..1000 or 17. By default, fresh seeds run until the time limit.
    #[arg(long, value_name = "RANGE")]
    seeds: Option<Seeds>,
    /// Start no run after this wall-clock time. The default is 60, unless --seeds has an end.
    #[arg(long)]
    seconds: Option<u64>,
    /// The number of parallel runs. The default is the number of CPUs.
    #[arg(short, long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub jobs: Option<u16>,
    /// How the plans are chosen. With either, the same command repeats the same runs.
    #[arg(long, value_enum, default_value_t = Strategy::Guided)]
    pub search: Strategy,
    /// Run only one part of the seeds, such as 2/8. `merge` combines the parts.
    #[arg(long, value_name = "I/N", requires = "seeds")]
    pub shard: Option<Shard>,
    /// Continue the campaign whose results are in --out, or start it if there are none.
    #[arg(long)]
    resume: bool,
    /// Keep failures and the plans that guide the search in this directory, and run those of earlier campaigns first.
    #[arg(long, value_name = "DIRECTORY")]
    pub corpus: Option<PathBuf>,
    /// Continue after a failure. Failures are shrunk and grouped by what they need, and each group gets an artifact.
    #[arg(long)]
    keep_going: bool,
    /// Continue until a failure of this oracle, or of a kind that begins with this text.
    #[arg(long, value_name = "ORACLE", conflicts_with = "keep_going")]
    until: Option<String>,
    /// The maximum number of groups for each kind of failure. With 0, only the first failure gets an artifact.
    #[arg(long, value_name = "COUNT", default_value_t = 8, requires = "keep_going")]
    groups: usize,
    /// The wall-clock time for shrinking a failure. The default is 20 for a test file or with --corpus, and else 0. With
    /// --keep-going, it is a fifth of the time limit, if there is one.
    #[arg(long, value_name = "SECONDS")]
    shrink_seconds: Option<u64>,
    /// Fail if anything was never exercised, including `sometimes` and `reachable` properties, or if a program has exited
    /// after a disk error or SIGTERM.
    #[arg(long, conflicts_with = "shard")]
    pub fail_unreached: bool,
    /// The share of seeds that run twice, to check that they repeat.
    #[arg(long, value_name = "PERCENT", default_value_t = CHECK_DETERMINISM_PERCENT)]
    #[arg(value_parser = clap::value_parser!(u8).range(0..=100))]
    pub check_determinism: u8,
    /// Let a system call that is not simulated return the usual error, and list all such calls at the end.
    #[arg(long)]
    pub continue_on_unknown: bool,
    /// The directory for artifacts, the results log and the HTML report. The default is target/testbed.
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
    /// Write a JUnit report.
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// Print a GitHub annotation for each failure and each warning.
    #[arg(long)]
    pub github: bool,
    /// List every counter in the summary.
    #[arg(long)]
    pub details: bool,
    #[arg(skip)]
    pub caller: Caller,
    /// Whether the binary has tests that the caller does not pass on.
    #[arg(skip)]
    pub has_other_tests: bool,
}

/// How a campaign has used its time limit so far, in seconds.
#[derive(Clone, Copy)]
pub(crate) struct TimeUsed {
    pub limit: f64,
    pub total: f64,
    pub shrinking: f64,
}

impl TimeUsed {
    /// The seconds for one more failure. The search keeps half of the limit, so that a frequent failure does not hide the others.
    fn for_shrinking(self, wanted: Option<u64>) -> u64 {
        let wanted = wanted.map_or(self.limit / 5.0, |seconds| seconds as f64);
        wanted.min(self.limit - self.total).min(self.limit / 2.0 - self.shrinking).ceil() as u64
    }
}

impl Options {
    /// The campaign of plain `cargo test`.
    pub(crate) fn fixed(seeds: u64, has_other_tests: bool) -> Self {
        Self {
            seeds: Some(Seeds::new(0, Some(seeds))),
            check_determinism: CHECK_DETERMINISM_PERCENT,
            caller: Caller::Harness,
            has_other_tests,
            ..Self::default()
        }
    }

    pub(crate) fn stops_at(&self, fingerprint: &str) -> bool {
        !self.keep_going && self.until.as_ref().is_none_or(|wanted| fingerprint.starts_with(wanted))
    }

    pub(crate) fn directory(&self) -> PathBuf {
        self.out.clone().unwrap_or_else(paths::artifacts)
    }

    /// The time limit in seconds.
    pub(crate) fn limit(&self, head: &Head) -> Option<f64> {
        self.seconds.or(head.end_seed.is_none().then_some(SECONDS_DEFAULT)).map(|seconds| seconds as f64)
    }

    /// The maximum number of groups for a kind of failure, and the seconds for shrinking one failure of it.
    pub(crate) fn shrinking(&self, test: &Test, fingerprint: &str, time: Option<TimeUsed>) -> (usize, u64) {
        if self.keep_going {
            let seconds = match time {
                Some(time) => time.for_shrinking(self.shrink_seconds),
                None => self.shrink_seconds.unwrap_or(u64::MAX),
            };
            return (if seconds == 0 { 0 } else { self.groups }, seconds);
        }
        let is_wanted = test.config.kind.programs().is_some() || self.corpus.is_some();
        let seconds = self.shrink_seconds.unwrap_or(if is_wanted { SHRINK_SECONDS_DEFAULT } else { 0 });
        (usize::from(seconds > 0 && self.stops_at(fingerprint)), seconds)
    }

    pub(crate) fn open_log(&self, test: &Test) -> Result<Log, Failure> {
        let path = log::path(&self.directory(), &test.config.name, self.shard);
        if self.resume && path.exists() {
            return Log::resume(&path, test, self.seeds, self.shard);
        }
        let head = Head::new(test, self.seeds.unwrap_or_else(fresh_seeds), self.shard);
        if self.caller != Caller::Fuzz {
            return Ok(Log::in_memory(head));
        }
        paths::create_out(&self.directory())?;
        Log::create(&path, head)
    }
}

/// The file on which the annotations of a pull request appear.
pub(crate) fn annotated_file(test: &Test) -> &str {
    #[cfg(feature = "programs")]
    if let Some(first) = crate::compose::files(&test.config.name).first() {
        return first;
    }
    if test.config.kind.programs().is_some() { &test.config.name } else { "Cargo.toml" }
}

fn fresh_seeds() -> Seeds {
    let since = SystemTime::UNIX_EPOCH.elapsed();
    Seeds::new(since.map_or(0, |since| Rng::new(since.as_nanos() as u64, "").below(1 << 40)), None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinking_keeps_to_the_time_limit_and_leaves_half_to_the_search() {
        let seconds =
            |total, shrinking, wanted| TimeUsed { limit: 100.0, total, shrinking }.for_shrinking(wanted);
        assert_eq!(seconds(3.0, 0.0, None), 20);
        assert_eq!(seconds(3.0, 0.0, Some(30)), 30);
        assert_eq!(seconds(50.0, 45.0, None), 5);
        assert_eq!(seconds(98.0, 0.0, Some(30)), 2);
        assert_eq!(seconds(101.0, 0.0, None), 0);
    }
}
