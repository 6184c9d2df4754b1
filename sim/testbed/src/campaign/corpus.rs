//! The directory in which campaigns keep their failures and the plans that guide the search.
//!
//! It stores only cases, which each campaign runs again, so nothing in it can outdate a result. Several campaigns may share it: a
//! failure is named after its contents, each part has its own file of plans, and files appear atomically. A file that cannot be
//! read or written gets a warning and is skipped.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::plural::count;
use eraft_testbed_core::results::{LogError, Reader, Writer};
use eraft_testbed_core::seeds::Shard;
use eraft_testbed_core::{Case, campaign, files};

use super::trial::{self, Origin, Trial};
use super::warn;
use crate::description::commands::Stage;
use crate::description::config::Config;
use crate::execution::test::Test;
use crate::generation::outage;
use crate::plan::{DURATION_MAX, Fault, Plan};
use crate::recording::artifact::Artifact;
use crate::search::shrink;
use crate::stored::RELEASE;

/// The maximum number of plans that a campaign keeps, and that it runs again.
const PLANS_MAX: usize = 128;
/// The extension of a shrunk failure.
pub(crate) const SHRUNK: &str = "group.json";

/// A case that a campaign runs before its seeds.
pub(crate) struct Entry {
    pub trial: Trial,
    pub file: PathBuf,
    /// Whether the case has failed by differing from its second run.
    pub runs_twice: bool,
    /// Whether the search may continue from it.
    pub guides: bool,
}

pub(crate) struct Corpus<'a> {
    test: &'a Test,
    directory: PathBuf,
    /// The file of this part's plans.
    plans: PathBuf,
}

/// The name of an artifact, made unique by the hash of a case.
pub(crate) fn unique_name(artifact: &Artifact, case: &Case<Plan>) -> String {
    let name = artifact.file_name();
    format!("{}-{:08x}.json", name.trim_end_matches(".json"), trial::hash(case) as u32)
}

/// Says that a stored failure was not tried again. `error` names its file.
pub(crate) fn gap(error: impl std::fmt::Display) -> String {
    format!("an earlier failure has not run: {error}; restore or delete that file")
}

impl<'a> Corpus<'a> {
    pub fn open(root: &Path, test: &'a Test, shard: Shard) -> Result<Self, Failure> {
        if root.exists() && !root.is_dir() {
            return Err(Failure::usage(format!(
                "--corpus {}: this is a file; name a directory",
                root.display()
            )));
        }
        let directory = root.join(files::file_word(&test.config.name));
        let plans = directory.join(format!("plans-{}-of-{}.jsonl", shard.part, shard.parts));
        Ok(Self { test, directory, plans })
    }

    /// The files whose names have an extension, in alphabetical order.
    fn files(&self, extension: &str) -> Vec<PathBuf> {
        let entries = self.directory.read_dir().inspect_err(|error| {
            if self.directory.exists() {
                warn(format_args!("skipped {}: {error}", self.directory.display()));
            }
        });
        let paths = entries.into_iter().flatten().flatten().map(|entry| entry.path());
        let paths = paths.filter(|path| path.extension().is_some_and(|it| it == extension) && path.is_file());
        paths.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The failures that the test can still have, the shrunk ones first. Adds to `gaps` for each file that cannot be read.
    pub fn failures(&self, gaps: &mut Vec<String>) -> Vec<Entry> {
        let read = |file: PathBuf| {
            let artifact = Artifact::read(&file).map_err(|error| gaps.push(gap(error)));
            let Artifact { found_by, mut case, violation, .. } = artifact.ok()?;
            self.check(&case.plan)
                .map_err(|why| warn(format_args!("skipped {}: {why}", file.display())))
                .ok()?;
            // `in_flight` may have changed.
            if case.plan.outage().is_some() {
                outage::choose_overlap(&self.test.config, &mut case.plan);
            }
            let origin =
                if file.to_string_lossy().ends_with(SHRUNK) { Origin::Shrunk } else { Origin::Corpus };
            let runs_twice = violation.is_some_and(|it| it.oracle == campaign::DETERMINISM);
            Some(Entry { trial: Trial { seed: found_by, origin, case }, file, runs_twice, guides: false })
        };
        let mut entries: Vec<_> = self.files("json").into_iter().filter_map(read).collect();
        entries.sort_by_key(|entry| entry.trial.origin != Origin::Shrunk);
        entries
    }

    /// The plans that fit the test, taken in turn from the files of all parts.
    pub fn plans(&self) -> Vec<Entry> {
        let mut ranked = Vec::new();
        for file in self.files("jsonl") {
            let cases = self.read_plans(&file).map_err(|error| warn(format_args!("skipped {error}")));
            ranked.extend(cases.into_iter().flatten().enumerate().map(|(rank, case)| {
                let trial = Trial { seed: case.seed, origin: Origin::Corpus, case };
                (rank, Entry { trial, file: file.clone(), runs_twice: false, guides: true })
            }));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        distinct(ranked.into_iter().map(|(_, entry)| entry), |entry| &entry.trial.case)
    }

    fn read_plans(&self, file: &Path) -> Result<Vec<Case<Plan>>, LogError> {
        let (_release, mut reader) = Reader::open::<String>(file)?;
        let phase_ms = 1..=self.test.config.longest_phase_ms();
        let fits =
            |it: &Case<Plan>| phase_ms.contains(&it.plan.fault_phase_ms) && self.check(&it.plan).is_ok();
        let cases = std::iter::from_fn(|| reader.read().transpose()).take(PLANS_MAX);
        let mut cases: Vec<_> = cases.collect::<Result<_, _>>()?;
        let misfits = cases.extract_if(.., |case| !fits(case)).count() as u64;
        if misfits > 0 {
            warn(format_args!(
                "skipped {} of {}, because the test has changed",
                count(misfits, "plan"),
                file.display()
            ));
        }
        Ok(cases)
    }

    fn check(&self, plan: &Plan) -> Result<(), String> {
        self.test.validate(plan)?;
        let misfit = misfit(&self.test.config, plan);
        misfit.map_or(Ok(()), |what| Err(format!("the plan does not fit the test, because it has {what}")))
    }

    /// Keeps a failure. If it has been shrunk from the case `original`, it replaces that.
    pub fn keep_failure(&self, artifact: &Artifact, original: Option<&Case<Plan>>) {
        let own = self.directory.join(unique_name(artifact, &artifact.case));
        let own = own.with_extension(if original.is_some() { SHRUNK } else { "json" });
        // A header without lines is a JSON file.
        if !keep(&own, artifact, &[]) {
            return;
        }
        // The hash in the name of a file depends on the release that wrote it, so the cases are compared.
        let prefix = format!("{}-", artifact.file_name().trim_suffix(".json"));
        let is_replaced = |file: &PathBuf| {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            *file != own
                && name.starts_with(&prefix)
                && !name.ends_with(SHRUNK)
                && Artifact::read(file).is_ok_and(|it| it.case == *original.unwrap_or(&artifact.case))
        };
        for file in self.files("json").into_iter().filter(is_replaced) {
            let _ = std::fs::remove_file(file);
        }
    }

    /// Replaces this part's plans with the first of `cases`.
    pub fn keep_plans<'b>(&self, cases: impl Iterator<Item = &'b Case<Plan>>) {
        let cases = distinct(cases, |case| case);
        if !cases.is_empty() {
            keep(&self.plans, &RELEASE, &cases);
        }
    }
}

/// Names something in a plan that the test does not have, or does not promise to survive.
fn misfit(config: &Config, plan: &Plan) -> Option<&'static str> {
    let with_simpler = |kind| std::iter::successors(Some(kind), |kind| shrink::simpler_kind(*kind));
    let kinds: Vec<_> = config.fault_kinds().into_iter().flat_map(with_simpler).collect();
    // Shrinking makes a fault simpler and shorter.
    let is_scripted = |fault: &Fault| {
        let covers = |it: &Fault| {
            it.duration_ms >= fault.duration_ms && with_simpler(it.kind).any(|kind| kind == fault.kind)
        };
        config.scripted_faults.iter().any(covers)
    };
    let random = || plan.faults.iter().filter(|fault| !is_scripted(fault));
    let mut targets = plan.faults.iter().filter(|fault| !fault.is_lasting).flat_map(|fault| &fault.nodes);
    let settings = config.kind.programs();
    // A singleton command does not count towards the limit.
    let invocations_max = settings.map_or(0, |it| {
        it.invocations_max + u64::from(it.commands.iter().any(|command| command.stage == Stage::Singleton))
    });
    let longest_fault = settings.map_or(DURATION_MAX, |it| it.outage_max.max(config.fault_phase));
    let misfits = [
        (
            random().any(|it| u128::from(it.duration_ms) > longest_fault.as_millis()),
            "an outage beyond `max_outage`",
        ),
        (!config.nodes.admits(plan), "other hosts"),
        (plan.date != settings.and_then(|it| it.date), "another date"),
        (plan.counts_from_zero != settings.is_some_and(|it| it.counts_from_zero), "other host names"),
        (random().any(|fault| !kinds.contains(&fault.kind)), "a kind of fault that is disabled"),
        (targets.any(|node| config.nodes.is_exempt(plan, *node)), "a fault on an exempt host"),
        (plan.actions.iter().any(|action| !config.actions.contains(&action.name)), "an unknown action"),
        (plan.holding.is_some() && !settings.is_some_and(|it| it.has_holds), "holds, which are disabled"),
        (
            plan.has_switches() && !settings.is_some_and(|it| it.has_switches),
            "thread switches, which are disabled",
        ),
        (plan.invocations.len() as u64 > invocations_max, "too many commands"),
    ];
    misfits.into_iter().find_map(|(is_present, what)| is_present.then_some(what))
}

/// Writes a file atomically. Returns whether that has succeeded.
fn keep(path: &Path, head: &impl serde::Serialize, cases: &[&Case<Plan>]) -> bool {
    let written = Writer::create(path, head, cases);
    written.map_err(|error| warn(format_args!("cannot add to the corpus: {error}"))).is_ok()
}

/// The first [`PLANS_MAX`] items that have different cases.
fn distinct<T>(items: impl Iterator<Item = T>, case: impl Fn(&T) -> &Case<Plan>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.filter(|item| seen.insert(trial::hash(case(item)))).take(PLANS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generation::swarm;

    #[test]
    fn corpus_accepts_every_plan_of_its_own_test_and_none_with_other_hosts() {
        let mut config = Config::example();
        config.nodes.add_role("proxy", [1, 2]);
        config.nodes.add_role("monitor", 1);
        (config.nodes.spares, config.nodes.exempt) = (1, vec!["monitor".to_owned()]);
        (config.actions, config.fault_patterns) = (vec!["add".to_owned()], Some(vec!["*".to_owned()]));
        let mut other = config.clone();
        other.nodes.add_role("cache", 1);
        for seed in 0..200 {
            for plan in
                [swarm::plan, swarm::dense_plan].map(|plan| plan(&config, |_, id| Some(id.into()), seed))
            {
                assert_eq!((misfit(&config, &plan), misfit(&other, &plan)), (None, Some("other hosts")));
            }
        }
    }
}
