//! Open-ended fuzzing campaigns, whose memory and disk use do not grow with the number of seeds.
//!
//! Runs execute in rounds. The contents of a round depend only on earlier results, not on the number of
//! threads. Most runs use the next fresh seed. A run that reaches a previously uncovered protocol state is
//! *kept* in a corpus, and its plan is occasionally rerun with a new random seed, because other rare states
//! are likely to be nearby.

mod page;
mod state;
mod stored;

use std::path::Path;
use std::time::Duration;

use eraft_env::random::Draws;

pub use page::{page, write_page};
pub use state::{Kept, Sighting, State};

use eraft_testbed_core::parallel;

use crate::artifact::{Artifact, RunRequest};
use crate::explain;
use crate::fuzz::{self, Campaign, Line, Run};
use crate::runner::{RunError, Simulate};

/// Runs of one round. What they find is taken in and written down together.
const ROUND_RUNS: u64 = 32;
/// The share of the runs that have the plan of a kept seed.
const NEAR_SHARE: f64 = 0.25;

/// A run that a round consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Choice {
    /// The scenario, the seed that the plan is of, and the seed that everything else is drawn from.
    kept: Kept,
    /// Its place in the sequence of all seeds; `None` of one that is run again.
    position: Option<u64>,
}

/// A failing run with a previously unseen fingerprint.
#[derive(Clone, Debug)]
pub struct News {
    /// Its index in the list of findings.
    pub place: usize,
    /// The run's request.
    pub request: RunRequest,
    /// The artifact that reproduces the run.
    pub artifact: Box<Artifact>,
}

struct Ran {
    run: Run,
    request: RunRequest,
    /// Of a run that is a finding.
    artifact: Option<Box<Artifact>>,
}

/// Observes a campaign and can stop it. Its methods are called from several threads.
pub trait Onlooker: Sync {
    /// Whether the campaign should stop starting runs.
    fn is_over(&self) -> bool;
    /// Called when a run has ended.
    fn ran(&self);
    /// The campaign's elapsed time in seconds; `None` if this observer does not track time.
    fn seconds(&self) -> Option<f64> {
        None
    }
}

/// Executes the next round of runs, records them in `state` and returns the new findings. If `onlooker` stops
/// the campaign, the skipped runs come first in the next round.
pub fn round(
    simulate: Simulate,
    campaign: &Campaign,
    state: &mut State,
    onlooker: &dyn Onlooker,
) -> Result<Vec<News>, RunError> {
    let positions = state.next..state.next.saturating_add(ROUND_RUNS);
    let choices: Vec<Choice> = positions.map_while(|position| choose(campaign, state, position)).collect();
    make(simulate, campaign, state, &choices, onlooker)
}

/// Reruns all kept seeds. A campaign that resumes with a new build starts with this.
pub fn again(
    simulate: Simulate,
    campaign: &Campaign,
    state: &mut State,
    onlooker: &dyn Onlooker,
) -> Result<Vec<News>, RunError> {
    let choices: Vec<Choice> = state.kept.iter().map(|kept| Choice { kept: *kept, position: None }).collect();
    let mut news = Vec::new();
    for round in choices.chunks(ROUND_RUNS as usize) {
        news.extend(make(simulate, campaign, state, round, onlooker)?);
    }
    Ok(news)
}

fn choose(campaign: &Campaign, state: &State, position: u64) -> Option<Choice> {
    let (scenario, seed) = campaign.at(position)?;
    let mut draw = Draws::new(seed, "forever").draw("near", scenario as u64, 0);
    let near: Vec<&Kept> = state.kept.iter().filter(|kept| kept.scenario == scenario).collect();
    let plan = match draw.chance(NEAR_SHARE) {
        true => draw.pick(&near).map_or(seed, |kept| kept.plan),
        false => seed,
    };
    Some(Choice { kept: Kept { scenario, plan, seed }, position: Some(position) })
}

fn make(
    simulate: Simulate,
    campaign: &Campaign,
    state: &mut State,
    choices: &[Choice],
    onlooker: &dyn Onlooker,
) -> Result<Vec<News>, RunError> {
    let results = parallel::map(choices.len(), campaign.jobs.max(1), |place| {
        if onlooker.is_over() {
            return None;
        }
        let result = run(simulate, campaign, choices[place].kept);
        onlooker.ran();
        Some(result)
    });
    state.seconds = onlooker.seconds().unwrap_or(state.seconds);
    let mut news = Vec::new();
    for (choice, result) in choices.iter().zip(results).map_while(|(choice, result)| Some((choice, result?)))
    {
        // A run that breaks the simulator itself stops the campaign. Its seed is skipped when the campaign
        // resumes.
        state.next = choice.position.map_or(state.next, |position| position + 1);
        let Ran { run, request, artifact } = result?;
        let place = state.take(&run, choice.kept);
        news.extend(place.zip(artifact).map(|(place, artifact)| News { place, request, artifact }));
    }
    Ok(news)
}

fn run(simulate: Simulate, campaign: &Campaign, kept: Kept) -> Result<Ran, RunError> {
    let source = &campaign.sources[kept.scenario];
    let planned = source.request(kept.plan, campaign.mutant.as_deref());
    // The command that makes the run needs no artifact, unless its plan is that of another seed.
    let again = (kept.plan == kept.seed).then(|| planned.command());
    let request = RunRequest { seed: kept.seed, ..planned };
    let (outcome, same_twice) = fuzz::run(simulate, campaign, &request)?;
    let line = Line::new(&request, &outcome);
    let has_failed = line.is_finding();
    let artifact = has_failed.then(|| {
        let found = Artifact::new(&request, &outcome);
        Box::new(Artifact { original_seed: Some(kept.plan).filter(|plan| *plan != kept.seed), ..found })
    });
    let line = Line { again: again.filter(|_| has_failed), ..line };
    Ok(Ran { run: Run::new(&request, outcome, line, same_twice), request, artifact })
}

impl News {
    /// Writes the run's artifact and timeline to `out` and records their paths in `state`. A write error is
    /// recorded there too, so the finding is not lost.
    pub fn keep(&self, simulate: Simulate, state: &mut State, out: &Path) -> Result<(), RunError> {
        let first = &mut state.tally.findings_mut().findings[self.place].first;
        // Two findings may have the same scenario, seed and oracle.
        let stem = format!("{:03}-{}", self.place + 1, self.artifact.file_name().trim_end_matches(".json"));
        let (artifact, picture) = (format!("{stem}.json"), format!("{stem}.html"));
        let path = out.join(&artifact);
        match std::fs::create_dir_all(out)
            .map_err(|error| error.to_string())
            .and_then(|()| self.artifact.write(&path).map_err(|error| error.to_string()))
        {
            Ok(()) => first.artifact = Some(path.clone()),
            Err(why) => first.artifact_error = Some(why),
        }
        let drawing = explain::draw(simulate, &self.artifact, &self.request, &path.display().to_string())?;
        if std::fs::write(out.join(&picture), drawing.page).is_ok() {
            state.sightings[self.place].picture = Some(picture);
        }
        Ok(())
    }
}

/// Formats whole seconds, for example as `3h 12m 5s`.
pub fn duration(seconds: f64) -> String {
    humantime::format_duration(Duration::from_secs(seconds as u64)).to_string()
}

#[cfg(test)]
mod tests;
