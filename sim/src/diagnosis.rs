//! Brings the data of a violation, and the measurements of a sweep, from a run to its readers.
//!
//! [`Outcome`] and [`RunOptions`] are released structs that cannot grow, so the diagnosis leaves a run through its
//! [`Stage`](crate::scene::Stage).

use std::sync::{Arc, OnceLock};

pub(crate) use eraft_sim_pure::diagnosis::Diagnosis;
#[cfg(madsim)]
pub(crate) use eraft_sim_pure::diagnosis::report::lines;
use eraft_sim_pure::diagnosis::report::with_rule;

use crate::artifact::RunRequest;
#[cfg(madsim)]
pub(crate) use crate::artifact::diagnosed::{Diagnosed, in_artifact};
use crate::outcome::Outcome;
use crate::runner::{self, RunError, RunOptions, Simulate};

#[cfg(madsim)]
use crate::scene::Stage;
#[cfg(madsim)]
use eraft_sim_oracles::observer::Measurements;

/// The attachment of a stage in which a run leaves its diagnosis.
struct Slot {
    diagnosis: OnceLock<Diagnosis>,
    /// Whether the caller also wants the scene, which slows a run down.
    #[cfg_attr(not(madsim), allow(dead_code, reason = "only the simulation build runs a cluster"))]
    is_drawn: bool,
    /// Present if the caller wants the run to be measured.
    #[cfg(madsim)]
    measurements: Option<OnceLock<Measurements>>,
}

impl Slot {
    fn new(options: &RunOptions) -> Self {
        Self {
            diagnosis: OnceLock::new(),
            is_drawn: options.stage.is_some(),
            #[cfg(madsim)]
            measurements: None,
        }
    }
}

/// Like [`runner::run`], with the diagnosis if the run has a violation.
pub(crate) fn run(
    simulate: Simulate,
    request: &RunRequest,
    options: &RunOptions,
) -> Result<(Outcome, Option<Diagnosis>), RunError> {
    run_into(&Arc::new(Slot::new(options)), simulate, request, options)
}

/// Like [`run`], with the measurements if the run has reached the end of its measured period.
#[cfg(madsim)]
pub(crate) fn measure(
    simulate: Simulate,
    request: &RunRequest,
) -> Result<(Outcome, Option<Diagnosis>, Option<Measurements>), RunError> {
    let options = RunOptions::default();
    let slot = Arc::new(Slot { measurements: Some(OnceLock::new()), ..Slot::new(&options) });
    let (outcome, diagnosis) = run_into(&slot, simulate, request, &options)?;
    Ok((outcome, diagnosis, slot.measurements.as_ref().and_then(OnceLock::get).cloned()))
}

fn run_into(
    slot: &Arc<Slot>,
    simulate: Simulate,
    request: &RunRequest,
    options: &RunOptions,
) -> Result<(Outcome, Option<Diagnosis>), RunError> {
    let stage = options.stage.clone().unwrap_or_default().with_attachment(slot.clone());
    let outcome = runner::run(simulate, request, &RunOptions { stage: Some(stage), ..options.clone() })?;
    let found = slot.diagnosis.get().cloned().unwrap_or_default();
    let diagnosis = outcome.violation.as_ref().map(|violation| with_rule(found, violation));
    Ok((outcome, diagnosis))
}

/// The stage whose scene a run has to fill.
#[cfg(madsim)]
pub(crate) fn drawn_stage(options: &RunOptions) -> Option<Stage> {
    options.stage.clone().filter(|stage| stage.attachment::<Slot>().is_none_or(|slot| slot.is_drawn))
}

/// Hands `diagnosis` to the caller of [`run`].
#[cfg(madsim)]
pub(crate) fn deliver(options: &RunOptions, diagnosis: &Diagnosis) {
    if let Some(slot) = options.stage.as_ref().and_then(Stage::attachment::<Slot>) {
        slot.diagnosis.get_or_init(|| diagnosis.clone());
    }
}

/// Whether the caller is [`measure`].
#[cfg(madsim)]
pub(crate) fn is_measured(options: &RunOptions) -> bool {
    options.stage.as_ref().and_then(Stage::attachment::<Slot>).is_some_and(|slot| slot.measurements.is_some())
}

/// Hands `measurements` to the caller of [`measure`].
#[cfg(madsim)]
pub(crate) fn deliver_measurements(options: &RunOptions, measurements: Option<Measurements>) {
    let slot = options.stage.as_ref().and_then(Stage::attachment::<Slot>);
    if let Some((wanted, found)) = slot.as_ref().and_then(|slot| slot.measurements.as_ref()).zip(measurements)
    {
        wanted.get_or_init(|| found);
    }
}
