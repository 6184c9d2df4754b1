//! Renders a run as an HTML timeline of messages, node states and the violation (`explain`).

mod account;
mod calls;
mod excerpt;
mod logs;
pub mod operations;
mod page;
mod report;
mod stall;
#[cfg(madsim)]
pub(crate) mod state;

pub use eraft_sim_plan::scene::{Scene, lexicon};
pub use page::page;
pub(crate) use report::{Report, Wanted};

use eraft_checker::Role;
use eraft_sim_pure::timeline::{OPERATOR_ACTION, evidence};
#[cfg(madsim)]
pub(crate) use eraft_sim_schedulers::drawing as finding;
use eraft_testbed_core::timeline::Trials;

use crate::artifact::{Artifact, RunRequest};
use crate::runner::{RunError, Simulate};

/// A rendered timeline.
#[derive(Clone, Debug, PartialEq)]
pub struct Drawing {
    /// The self-contained HTML page.
    pub page: String,
    /// The number of messages shown.
    pub messages: usize,
    /// The number of client operations shown.
    pub operations: usize,
    /// Whether the replay's digest matches the artifact's.
    pub is_same: bool,
}

/// Replays `request` from `artifact` and renders the replayed run. `label` is the artifact's display name.
pub fn draw(
    simulate: Simulate,
    artifact: &Artifact,
    request: &RunRequest,
    label: &str,
) -> Result<Drawing, RunError> {
    draw_run(simulate, request, Some((artifact, label)), Vec::new())
}

/// Runs and renders `request`. `recorded` is its artifact with the display name, if it has one. The page plots `trials`.
pub(crate) fn draw_run(
    simulate: Simulate,
    request: &RunRequest,
    recorded: Option<(&Artifact, &str)>,
    trials: Vec<Trials>,
) -> Result<Drawing, RunError> {
    let (artifact, label) = recorded.unzip();
    let (shrunk_from, original_seed) =
        artifact.map(|it| (it.shrunk_from, it.original_seed)).unwrap_or_default();
    // A run that has not been shrunk has too many events to list.
    let has_account = shrunk_from.is_some();
    let mut report = Report::of(
        simulate,
        request,
        Wanted { events: true, log: has_account, replicas: true, ..Wanted::default() },
    )?;
    let events = has_account.then(|| account::take_from(&mut report));
    let stall = report.focus().and_then(|(_, stall)| stall);
    let Report { outcome, mut scene, operations, .. } = report;
    let diagnosis =
        outcome.violation.as_ref().map(|violation| violation.diagnosis.clone()).unwrap_or_default();
    let shown = Artifact { shrunk_from, original_seed, ..Artifact::new(request, &outcome) };
    // A violation during the run is its last event, so the timeline keeps the end. The history is checked
    // only after the run, so for that kind of violation the timeline keeps the part around the
    // non-linearizable operation.
    let unplaceable = operations.iter().find(|operation| operation.role == Some(Role::Unplaceable));
    let answerer = unplaceable
        .and_then(|it| calls::last_answerer(&scene, it.lane, it.begin..=it.end?))
        .map(str::to_owned);
    let actions = take_operator_actions(&mut scene);
    let unplaceable_at = unplaceable.filter(|_| outcome.is_complete).map(|operation| operation.begin);
    if let Some(at) = diagnosis.at_us {
        let Scene { happenings, kinds, .. } = &mut scene;
        happenings
            .iter_mut()
            .filter(|event| kinds.word(event.kind) == "violation")
            .for_each(|event| event.at = at);
        happenings.sort_by_key(|event| event.at);
    }
    match stall {
        Some(stall) => stall.focus(&mut scene),
        None => scene.trim(diagnosis.at_us.or(unplaceable_at)),
    }
    for (at, lane, text) in actions {
        scene.happened(at, &lane, OPERATOR_ACTION, &text, 0, (0, 0));
    }
    let is_drawn = scene.happenings.iter().any(|event| scene.kinds.word(event.kind) == "violation");
    // A violation in the history is found after the run, so it is not an event of the run.
    if let (Some(violation), Some(client), false) = (&outcome.violation, diagnosis.clients.first(), is_drawn)
    {
        let at = unplaceable.and_then(|operation| operation.end).unwrap_or(scene.end);
        let text = format!("{}: {}", violation.oracle, violation.message);
        let answered =
            answerer.map(|node| (format!("{node} gave {client} the answer that violates {text}"), node));
        for (text, lane) in answered.into_iter().chain([(text, client.clone())]) {
            scene.happened(at, &lane, "violation", &text, 0, (0, 0));
        }
    }
    scene.happenings.sort_by_key(|event| event.at);
    Ok(Drawing {
        page: page::Content { trials, ..page::content(&shown, label, events) }.page(&scene, &operations),
        messages: scene.flights.len(),
        operations: operations.len(),
        is_same: artifact.is_none_or(|artifact| outcome.digest == artifact.digest),
    })
}

/// Runs `request` again to observe it, and returns its events in the order of time.
#[cfg(madsim)]
pub(crate) fn account(
    simulate: Simulate,
    request: &RunRequest,
) -> Result<Vec<crate::words::Occurrence>, RunError> {
    let mut report = Report::of(simulate, request, Wanted { events: true, log: true, ..Wanted::default() })?;
    Ok(account::take_from(&mut report))
}

/// Removes the operators' actions from `scene`, so that they can be added again after a long run has been trimmed.
fn take_operator_actions(scene: &mut Scene) -> Vec<(u64, String, String)> {
    let Scene { happenings, kinds, lanes, texts, .. } = scene;
    let actions = happenings.extract_if(.., |event| kinds.word(event.kind) == OPERATOR_ACTION);
    actions
        .map(|event| (event.at, lanes.word(event.lane).to_owned(), texts.word(event.text).to_owned()))
        .collect()
}
