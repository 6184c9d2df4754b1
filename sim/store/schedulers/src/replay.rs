//! Replays the artifact of a scheduler or a model.

use std::io::Write;
use std::path::Path;

use eraft_base::mutants::Mutants;
use eraft_sim_pure::counterexample::Replay;
use eraft_sim_pure::diagnosis::{Diagnosis, report};
use eraft_sim_pure::outcome::{Verdict, Violation};
use eraft_testbed_core::digest::hex;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::output;
use eraft_testbed_core::plural::count;
use serde::Serialize;

use crate::artifact::StepArtifact;
use crate::mutants::mutant_of;
use crate::output::Output;
use crate::versions::Versions;

/// The maximum number of skipped steps that a replay lists.
const SKIPPED_SHOWN: usize = 8;

/// Returns the mutants with which the artifact at `path` was recorded.
pub fn mutants_of(path: &Path, finding: &StepArtifact) -> Result<Mutants, Failure> {
    let mutant = mutant_of(path, finding.mutant.as_deref())?;
    Ok(mutant.map_or_else(Mutants::default, |mutant| Mutants::with(mutant.mutant)).with_knob(finding.knob))
}

/// What `replay -o json` prints.
#[derive(Debug, Serialize)]
struct Report {
    /// Whether the steps, their effects and the violation's message are the same as in the artifact.
    digest_same: bool,
    /// Whether the violation has the same fingerprint as in the artifact.
    violation_same: bool,
    /// The differences between the build that wrote the artifact and this one.
    built_otherwise: Vec<String>,
    /// The IDs of the steps that were not applicable.
    skipped: Vec<u32>,
    run: Run,
    #[serde(skip_serializing_if = "Option::is_none")]
    diagnosis: Option<Diagnosis>,
}

#[derive(Debug, Serialize)]
struct Run {
    source: String,
    seed: Option<u64>,
    #[serde(with = "hex")]
    digest: u64,
    steps: usize,
    verdict: Verdict,
    violation: Option<Violation>,
}

/// Whether `replay` is identical to the run in the artifact.
pub fn is_same(finding: &StepArtifact, replay: &Replay) -> bool {
    replay.digest() == finding.digest && replay.violation.as_deref() == Some(&*finding.violation)
}

/// Replays the steps, and compares the result with the recorded one. Returns the exit code of that comparison, and the verdict.
pub fn replay(
    path: &Path,
    finding: &StepArtifact,
    output: Output,
    out: &mut impl Write,
) -> Result<(u8, Verdict), Failure> {
    let replay = finding.counterexample.replay(mutants_of(path, finding)?);
    let report = Report {
        digest_same: is_same(finding, &replay),
        violation_same: replay
            .violation
            .as_ref()
            .is_some_and(|it| it.fingerprint == finding.violation.fingerprint),
        built_otherwise: finding.versions.differences(&Versions::current()),
        diagnosis: replay.violation.as_ref().map(|it| (*it.diagnosis).clone()),
        run: Run {
            source: finding.counterexample.source(),
            seed: finding.seed,
            digest: replay.digest(),
            steps: replay.executed.steps(),
            verdict: if replay.violation.is_some() { Verdict::Fail } else { Verdict::Pass },
            violation: replay.violation,
        },
        skipped: replay.skipped,
    };
    match output {
        Output::Json => output::json(out, &report)?,
        Output::Table | Output::Plain => output::facts(out, &facts(finding, &report))?,
    }
    // A violation may have been behind a step that was skipped, or may follow the last one, at which the recorded check ended the run.
    let is_open =
        report.run.verdict == Verdict::Pass && (!report.skipped.is_empty() || finding.obstacle.is_some());
    Ok((u8::from(!report.digest_same), if is_open { Verdict::Vacuous } else { report.run.verdict }))
}

fn facts(finding: &StepArtifact, report: &Report) -> Vec<(&'static str, String)> {
    let word = |same: bool| if same { "same as in the artifact" } else { "DIFFERENT from the artifact" };
    let Report { run, skipped, .. } = report;
    let mut facts = vec![
        ("found by", finding.title()),
        ("steps", format!("{} of {} executed", run.steps, finding.counterexample.steps())),
        ("digest", hex::text(run.digest)),
        ("verdict", run.verdict.word().to_owned()),
    ];
    if let Some(violation) = &run.violation {
        facts.push(("oracle", violation.oracle.clone()));
        facts.push(("violation", violation.message.clone()));
        facts.extend(report::lines(&violation.diagnosis));
        facts.push(("fingerprint", violation.fingerprint.clone()));
    }
    facts.push(("digest check", word(report.digest_same).to_owned()));
    facts.push(("violation check", word(report.violation_same).to_owned()));
    if !report.violation_same && finding.obstacle.is_some() {
        let seeds = finding
            .seed
            .map(|seed| format!("; add --seeds {seed} to run the whole schedule"))
            .unwrap_or_default();
        facts.push((
            "inconclusive",
            format!("the artifact has no steps after its violation, whose oracle is now skipped{seeds}"),
        ));
    } else if !report.violation_same {
        let (oracle, message) = (&finding.violation.oracle, &finding.violation.message);
        facts.push(("no longer fails with", format!("{oracle}: {message}")));
    }
    if !skipped.is_empty() {
        let ids: Vec<String> = skipped.iter().take(SKIPPED_SHOWN).map(u32::to_string).collect();
        let more = if skipped.len() > SKIPPED_SHOWN { ", ..." } else { "" };
        let steps = count(skipped.len() as u64, "step");
        facts.push((
            "no longer matches",
            format!("skipped {steps} that cannot occur now (ID {}{more})", ids.join(", ")),
        ));
    }
    if !report.digest_same {
        facts.extend(report.built_otherwise.iter().map(|difference| ("built with", difference.clone())));
    }
    facts
}
