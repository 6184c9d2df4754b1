//! Shrinks the run of a crash test, and finds the sync that would have prevented its failure.

use eraft_testbed_core::shrink::Search;
use eraft_testbed_core::{Case, RunError, Subject};
use eraft_testbed_os::stored::{CHANGE_POSITIONS, DiskModel, Loss, LossKind};

use crate::execution::test::AsSubject;
use crate::plan::crash::Crash;
use crate::plan::{FaultKind, Plan};
use crate::recording::outcome::Outcome;

fn with(plan: &Plan, change: impl FnOnce(&mut Crash)) -> Plan {
    let mut plan = plan.clone();
    change(plan.crash.get_or_insert_default());
    plan
}

fn losses(plan: &Plan) -> &[Loss] {
    plan.crash.as_ref().map_or(&[], |crash| &crash.losses)
}

fn point(plan: &Plan) -> u64 {
    plan.crash.as_ref().map_or(0, |crash| crash.point)
}

/// Half of a number, a quarter, and so on down to 1.
fn fractions(number: u64) -> impl Iterator<Item = u64> {
    std::iter::successors(Some(number / 2), |part| Some(part / 2)).take_while(|part| *part > 0)
}

/// The plans in which the loss at a position covers fewer changes.
fn narrower(plan: &Plan, place: usize) -> Vec<Plan> {
    let Loss { kind, from, to, .. } = losses(plan)[place];
    let unit = if kind == LossKind::Names { 1 } else { CHANGE_POSITIONS };
    let has_end = matches!(kind, LossKind::Names | LossKind::Data | LossKind::Changes);
    let both = |count: u64| {
        let later = with(plan, |it| it.losses[place].from += count * unit);
        [Some(later), has_end.then(|| with(plan, |it| it.losses[place].to -= count * unit))]
    };
    fractions(to.saturating_sub(from) / unit).flat_map(both).flatten().collect()
}

fn exhaust(
    search: &mut Search<'_, impl Subject<Plan = Plan>>,
    plans: impl Fn(&Plan) -> Vec<Plan>,
) -> Result<(), RunError> {
    loop {
        let cases: Vec<_> =
            plans(&search.best.plan).into_iter().map(|plan| Case { seed: search.best.seed, plan }).collect();
        if search.try_first(&cases)?.is_none() {
            return Ok(());
        }
    }
}

/// Makes a crash lose less and come earlier.
pub(crate) fn round(search: &mut Search<'_, impl Subject<Plan = Plan>>) -> Result<(), RunError> {
    if !search.best.plan.faults.iter().any(|it| matches!(it.kind, FaultKind::Crash | FaultKind::Kill)) {
        return Ok(());
    }
    search.remove(0, |plan| losses(plan).len(), |plan, range| with(plan, |it| _ = it.losses.drain(range)))?;
    for place in 0..losses(&search.best.plan).len() {
        exhaust(search, |plan| narrower(plan, place))?;
    }
    exhaust(search, |plan| fractions(point(plan)).map(|back| with(plan, |it| it.point -= back)).collect())
}

/// Says which sync would have prevented a failed power loss, or that none would, if that is certain.
///
/// It is certain if one file or directory has lost changes, the crash passes without that loss, and the same loss is harmless one
/// crash point earlier. The step between the two points then relies on those changes. A file needs both its name and its data, so the
/// crash is also tried with the loss of the other of the two.
pub(crate) fn advice(
    test: &AsSubject<'_>,
    case: &Case<Plan>,
    outcome: &Outcome,
) -> Result<Option<String>, RunError> {
    let in_place = outcome.crash.rewritten.as_ref().map(|file| {
        format!("the command truncates {file} before it has written the new contents; write another file, sync it, and rename it")
    });
    if case.plan.faults.iter().all(|fault| fault.kind != FaultKind::Crash) {
        return Ok(in_place);
    } else if losses(&case.plan).is_empty() {
        let cause = in_place.map(|text| format!(": {text}")).unwrap_or_default();
        return Ok(Some(format!("no change was lost, so no sync prevents this failure{cause}")));
    }
    let run = |back: u64, losses: &[Loss]| {
        let change =
            |it: &mut Crash| (it.point, it.losses) = (it.point.saturating_sub(back), losses.to_vec());
        test.run(&Case { seed: case.seed, plan: with(&case.plan, change) })
    };
    let earlier = run(1, losses(&case.plan))?;
    let Some(first) = culprit(&earlier, outcome) else { return Ok(None) };
    let (moment, remaining) = (&outcome.crash.moment, &earlier.crash.remaining);
    let one = |file: &str| {
        let too_early = if outcome.crash.synced.contains(file) {
            "; the lost write came after the file's last sync, as when a buffer is not flushed first"
        } else {
            ""
        };
        format!("a sync of {file} is missing: it must be durable by the time {moment}{too_early}")
    };
    if run(0, &[])?.violation.is_some() {
        return Ok(None);
    }
    let other = run(0, remaining)?;
    if other.violation.is_none() {
        return Ok(Some(one(first)));
    }
    let (earlier, model) = (run(1, remaining)?, test.0.config.kind.disks().unwrap_or_default().model);
    Ok(culprit(&earlier, &other).map(|second| match model {
        // The sync of a file also commits its name.
        DiskModel::Linux => one(second),
        _ => {
            format!("syncs of {first} and of {second} are missing: both must be durable by the time {moment}")
        }
    }))
}

/// The only file or directory with a loss in a failed crash, if the same loss one point `earlier` is harmless.
fn culprit<'a>(earlier: &'a Outcome, failed: &Outcome) -> Option<&'a str> {
    match (&earlier.crash.unsynced[..], &failed.crash.unsynced[..]) {
        ([file], [_]) if earlier.violation.is_none() => Some(file),
        _ => None,
    }
}
