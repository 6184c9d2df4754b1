//! The corpus of regression artifacts.
//!
//! An artifact without a mutant records a fixed bug, so its plan must pass. An artifact with a mutant must keep failing
//! with the same violation, and pass without the mutant. One in the subdirectory [`OPEN`] must keep failing. The stored plan is
//! always used, even if its seed now generates a different plan.

use std::path::{Path, PathBuf};

use eraft_sim_pure::outcome::{Outcome, Verdict, Violation};
use eraft_testbed_core::digest::Trail;
use eraft_testbed_core::files;

use crate::artifact::{Artifact, ArtifactError, RunRequest};
use crate::runner::{self, RunError, RunOptions, Simulate};
use crate::shrink::operations_of;

/// The subdirectory with the known failures that are not fixed yet.
pub const OPEN: &str = "open";

/// One artifact of the corpus.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Where it is.
    pub path: PathBuf,
    /// The artifact itself.
    pub artifact: Artifact,
}

impl Entry {
    /// Identifies equivalent entries by mutant and fingerprint. Without a mutant the seed is included, because two
    /// violations with the same fingerprint may be different bugs.
    pub fn finding(&self) -> (Option<String>, String, Option<u64>) {
        let Artifact { mutant, violation, .. } = &self.artifact;
        let fingerprint =
            violation.as_ref().map(|violation| violation.fingerprint.clone()).unwrap_or_default();
        (mutant.clone(), fingerprint, mutant.is_none().then(|| self.artifact.found_by()))
    }

    /// Whether the artifact records a known failure that is not fixed yet.
    pub fn is_open(&self) -> bool {
        self.path.parent().is_some_and(|directory| directory.ends_with(OPEN))
    }

    /// The size of the run: its faults and operations.
    pub fn weight(&self) -> usize {
        let plan = &self.artifact.plan;
        plan.faults.len() + operations_of(plan)
    }

    /// Runs the artifact again. Returns the outcome, or in words how it differs from the expected one.
    pub fn run(&self, simulate: Simulate) -> Result<Result<Outcome, String>, RunError> {
        let request = self.artifact.request().map_err(|error| RunError::Internal(error.to_string()))?;
        let outcome = runner::run(simulate, &request, &RunOptions::default())?;
        let found = outcome.violation.as_ref();
        let words = |violation: &Violation| format!("{}: {}", violation.oracle, violation.message);
        let wanted = self.artifact.violation.as_ref().map_or("nothing", |violation| &violation.fingerprint);
        let is_same = found.is_some_and(|violation| violation.fingerprint == wanted);
        let ending = || found.map_or_else(|| outcome.verdict.word().to_owned(), words);
        let wrong = match &self.artifact.mutant {
            Some(mutant) if !is_same => Some(format!(
                "{mutant} is no longer found as {wanted}: {}; use `corpus renew` to find a seed that still fails",
                ending()
            )),
            Some(_) if self.is_open() => None,
            Some(mutant) => violation_without_mutant(simulate, &request)?
                .map(|found| format!("fails without {mutant} too: {}", words(&found))),
            None if !self.is_open() => (outcome.verdict != Verdict::Pass).then(ending),
            None if outcome.verdict == Verdict::Pass => Some(format!(
                "this open failure now passes; if its bug is fixed, move the artifact out of {OPEN}/, and otherwise replace it \
                 with one that still fails"
            )),
            None => (!is_same).then(|| format!("this open failure no longer ends in {wanted}: {}", ending())),
        };
        let explained = |wrong: String| [&[wrong][..], &self.artifact.retired].concat().join("; ");
        Ok(wrong.map(explained).map_or(Ok(outcome), Err))
    }

    /// Lists the reasons why the expected outcome may prove little, such as faults that no longer fire.
    pub fn doubts(&self, outcome: &Outcome) -> Vec<String> {
        match self.must_pass() {
            // What led to the bug may not have happened.
            true => self.artifact.unmatched(outcome),
            false => self.artifact.foreign(),
        }
    }

    /// Whether the artifact records a fixed bug that no mutant brings back.
    pub fn must_pass(&self) -> bool {
        self.artifact.mutant.is_none() && !self.is_open()
    }
}

/// Runs `request` on the correct code. A vacuous run is no violation here, because a fault may wait for the mutant's effect.
pub(crate) fn violation_without_mutant(
    simulate: Simulate,
    request: &RunRequest,
) -> Result<Option<Violation>, RunError> {
    let correct = RunRequest { mutant: None, ..request.clone() };
    let Outcome { verdict, violation, .. } = runner::run(simulate, &correct, &RunOptions::default())?;
    Ok(violation.filter(|_| verdict != Verdict::Vacuous))
}

/// All entries in `directory` by name, followed by its open failures.
pub fn entries(directory: &Path) -> Result<Vec<Entry>, ArtifactError> {
    let read = |path: PathBuf| Artifact::read(&path).map(|artifact| Entry { path, artifact });
    let open = directory.join(OPEN);
    let open = if open.is_dir() { files::corpus(&open)? } else { Vec::new() };
    files::corpus(directory)?.into_iter().chain(open).map(read).collect()
}

/// Puts `artifact` into the corpus, without the traces, which a replay regenerates. Never replaces another artifact.
pub fn add(directory: &Path, artifact: &Artifact) -> Result<PathBuf, ArtifactError> {
    files::add_to_corpus(directory, &artifact.file_name(), &without_traces(artifact).text()?)
}

pub(crate) fn without_traces(artifact: &Artifact) -> Artifact {
    let mut small = artifact.clone();
    small.trace_tail.clear();
    small.history_tail.clear();
    small.trail = Trail::default();
    small
}

/// Entries that are not needed, because a smaller entry shows the same finding.
pub fn redundant(entries: &[Entry]) -> Vec<&Entry> {
    let is_better = |other: &Entry, entry: &Entry| {
        other.finding() == entry.finding() && (other.weight(), &other.path) < (entry.weight(), &entry.path)
    };
    entries.iter().filter(|entry| entries.iter().any(|other| is_better(other, entry))).collect()
}

#[cfg(all(test, madsim))]
mod tests {
    use eraft_sim_pure::outcome::Hit;

    use super::*;
    use crate::fuzz::Source;

    fn found(mutant: Option<&str>, seed: u64) -> Artifact {
        let scenario = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/short.toml");
        let request = Source::read(&scenario).unwrap().request(seed, mutant);
        let outcome = runner::run(crate::world::run, &request, &RunOptions::default()).unwrap();
        Artifact::new(&request, &outcome)
    }

    #[test]
    fn a_fixed_bug_has_to_pass_and_a_planted_one_to_fail_as_it_did() {
        let directory = tempfile::tempdir().unwrap();
        let mutant = "replication.quorum_off_by_one";
        let planted = found(Some(mutant), 0);
        assert_eq!(planted.verdict, Verdict::Fail);
        // A bug of the past: what failed then passes now.
        let mut fixed = found(None, 1);
        fixed.violation.clone_from(&planted.violation);
        add(directory.path(), &planted).unwrap();
        add(directory.path(), &fixed).unwrap();
        let entries = entries(directory.path()).unwrap();
        assert_eq!(entries.len(), 2);
        for entry in &entries {
            assert!(entry.artifact.trace_tail.is_empty());
            entry.run(crate::world::run).unwrap().unwrap_or_else(|wrong| panic!("{wrong}"));
        }
        let mut other_faults = entries.iter().find(|entry| entry.artifact.mutant.is_none()).unwrap().clone();
        let outcome = other_faults.run(crate::world::run).unwrap().unwrap();
        assert_eq!(other_faults.doubts(&outcome), Vec::<String>::new());
        let parties = vec!["n1".to_owned()];
        other_faults.artifact.hits.push(Hit { fault: "net.loss#99".to_owned(), at_ms: 7, parties });
        assert_eq!(
            other_faults.doubts(&outcome),
            ["net.loss#99 fired in the recorded run (n1 at 7 ms), but not in \
        this one"]
        );
        let cured = Entry { artifact: Artifact { mutant: None, ..planted.clone() }, path: PathBuf::new() };
        assert!(cured.run(crate::world::run).unwrap().is_ok());
        let other =
            Entry { artifact: Artifact { mutant: Some(mutant.to_owned()), ..fixed }, path: PathBuf::new() };
        assert!(other.run(crate::world::run).unwrap().is_ok(), "another seed shows the same bug");
        let mut wrong = planted;
        wrong.violation = Some(eraft_sim_pure::outcome::Violation::new("raft.monotonic", "something else"));
        let wrong = Entry { artifact: wrong, path: PathBuf::new() };
        assert!(wrong.run(crate::world::run).unwrap().is_err());
    }

    #[test]
    fn open_failure_has_to_fail_as_it_did() {
        use crate::shrink::tests::{fake, request};
        let (directory, request) = (tempfile::tempdir().unwrap(), request());
        let outcome = runner::run(fake, &request, &RunOptions::default()).unwrap();
        add(&directory.path().join(OPEN), &Artifact::new(&request, &outcome)).unwrap();
        let mut entry = entries(directory.path()).unwrap().remove(0);
        assert!(entry.is_open() && entry.run(fake).unwrap().is_ok());
        entry.artifact.violation =
            Some(eraft_sim_pure::outcome::Violation::new("raft.quorum", "something else"));
        assert!(entry.run(fake).unwrap().unwrap_err().contains("no longer ends in"));
        entry.artifact.plan.faults.clear();
        assert!(entry.run(fake).unwrap().unwrap_err().contains("now passes"));
    }

    #[test]
    fn what_is_in_the_corpus_stays_there() {
        let directory = tempfile::tempdir().unwrap();
        let first = found(None, 1);
        let path = add(directory.path(), &first).unwrap();
        assert_eq!(add(directory.path(), &first), Ok(path.clone()), "the same again");
        let mut other = first.clone();
        other.plan.operations.clear();
        let refused = add(directory.path(), &other).unwrap_err();
        assert_eq!(refused, ArtifactError::Taken(path.display().to_string()));
        assert_eq!(Artifact::read(&path).unwrap().plan, first.plan);
        add(directory.path(), &Artifact { mutant: Some("kv.no_dedup".to_owned()), ..other }).unwrap();
        assert_eq!(entries(directory.path()).unwrap().len(), 2);
    }

    #[test]
    fn of_two_that_show_the_same_the_smaller_one_is_kept() {
        let entry = |name: &str, mutant: Option<&str>, seed, faults: usize| {
            let mut artifact = found(None, seed);
            artifact.mutant = mutant.map(str::to_owned);
            artifact.plan.operations.clear();
            artifact.plan.faults.truncate(faults);
            Entry { path: PathBuf::from(name), artifact }
        };
        let entries = [
            entry("a", Some("kv.no_dedup"), 1, 2),
            entry("b", Some("kv.no_dedup"), 2, 1),
            entry("c", Some("election.vote_twice"), 3, 2),
            entry("d", None, 4, 2),
            entry("e", None, 5, 1),
        ];
        let names: Vec<_> =
            redundant(&entries).iter().map(|entry| entry.path.display().to_string()).collect();
        assert_eq!(names, ["a"]);
    }
}
