//! Determines which faults and script steps can be applied to real processes. Unsupported ones are listed
//! before the run and in its summary.

pub(crate) mod injection;

use std::collections::{BTreeMap, BTreeSet};

use eraft_sim_plan::scenario::{ActionKind, Step, Trigger};
use eraft_sim_plan::schedule::{Configuration, FaultEvent, Plan};

use crate::net::How;
use injection::Injection;

/// How faithfully a fault can be injected into real processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The fault is injected as specified.
    Whole,
    /// The fault is approximated in the way described.
    Otherwise(&'static str),
    /// The fault cannot be injected, for the reason given.
    Not(&'static str),
}

/// The reason given when the shim cannot be built.
const NO_SHIM: &str = "needs a C compiler, which was not found";

/// Whether a fault must be injected or triggered inside the process, by the shim.
pub fn needs_shim(fault: &FaultEvent) -> bool {
    injection::of(&fault.action).needs_shim() || fault.after.is_some_and(needs_shim_to_see)
}

/// Whether only the shim can detect this trigger.
fn needs_shim_to_see(trigger: Trigger) -> bool {
    matches!(trigger, Trigger::Sync | Trigger::Flush)
}

/// Returns how faithfully a fault is injected, with or without the shim.
pub fn of(fault: &FaultEvent, has_shim: bool) -> Delivery {
    use Delivery::{Not, Otherwise, Whole};
    match injection::of(&fault.action) {
        Injection::Unsupported(why) => Not(why),
        _ if !has_shim && fault.after.is_some_and(needs_shim_to_see) => Not(NO_SHIM),
        Injection::Links(How::Lossy(_)) => {
            Otherwise("TCP retransmits lost packets, so loss appears as delay")
        }
        Injection::PowerLoss { is_torn: false } if !has_shim => {
            Otherwise("a process kill; tracking fsync requires a C compiler")
        }
        _ if needs_shim(fault) && !has_shim => Not(NO_SHIM),
        _ => Whole,
    }
}

/// The parts of a plan that cannot be applied as specified to real processes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shortfall {
    /// The faults that are approximated.
    pub otherwise: Vec<String>,
    /// The faults, settings and steps that are omitted.
    pub missing: Vec<String>,
}

impl Shortfall {
    /// Collects the unsupported parts of `plans`.
    pub fn of(plans: &[Plan], has_shim: bool) -> Self {
        let mut shortfall = Self::default();
        for kind in ActionKind::ALL {
            for fault in plans.iter().flat_map(|plan| &plan.faults).filter(|fault| fault.kind() == kind) {
                let (list, why) = match of(fault, has_shim) {
                    Delivery::Whole => continue,
                    Delivery::Otherwise(how) => (&mut shortfall.otherwise, how),
                    Delivery::Not(why) => (&mut shortfall.missing, why),
                };
                let words = match fault.after.filter(|after| !has_shim && needs_shim_to_see(*after)) {
                    Some(after) => format!("{kind} after {} ({why})", after.word()),
                    None => format!("{kind} ({why})"),
                };
                if !list.contains(&words) {
                    list.push(words);
                }
            }
        }
        for missing in plans.iter().flat_map(|plan| settings(&plan.configuration)) {
            if !shortfall.missing.contains(&missing) {
                shortfall.missing.push(missing);
            }
        }
        let steps = plans.first().map(|plan| left_out(&plan.steps)).unwrap_or_default();
        if !steps.is_empty() {
            let words = steps.into_iter().collect::<Vec<_>>().join(", ");
            shortfall.missing.push(format!("steps {words} (they inspect the internals of simulated nodes)"));
        }
        shortfall
    }
}

/// Describes each fault kind for which an injectable fault in `faults` had no effect. `delivered` counts the
/// faults that had an effect, by kind.
pub fn without_effect(
    faults: &[FaultEvent],
    delivered: &BTreeMap<ActionKind, u64>,
    has_shim: bool,
) -> Vec<String> {
    let mut planned: BTreeMap<ActionKind, u64> = BTreeMap::new();
    for fault in faults.iter().filter(|fault| !matches!(of(fault, has_shim), Delivery::Not(_))) {
        *planned.entry(fault.kind()).or_default() += 1;
    }
    let had = |kind: ActionKind| delivered.get(&kind).copied().unwrap_or(0);
    let silent = planned.into_iter().filter(|(kind, planned)| had(*kind) < *planned);
    silent.map(|(kind, planned)| format!("{kind} ({} of {planned} had an effect)", had(kind))).collect()
}

/// The settings of a plan that real nodes and links cannot be given.
fn settings(configuration: &Configuration) -> Vec<String> {
    let mut missing = Vec::new();
    if !configuration.buggify.is_empty() {
        missing.push("buggify (available only in the simulator)".to_owned());
    }
    let network = &configuration.network;
    if network.duplicate > 0.0 || network.reorder > 0.0 {
        missing.push(
            "network.duplicate, network.reorder (TCP delivers every byte once and in order)".to_owned(),
        );
    }
    let (cluster, usual) = (&configuration.cluster, eraft_sim_plan::scenario::Cluster::default());
    if cluster.ctrlers > 0 && cluster.groups == 0 {
        missing.push("ctrler.linearizable (the `eraft` admin commands record no history)".to_owned());
    }
    let differing = [
        ("peer_silence_ms", cluster.peer_silence_ms != usual.peer_silence_ms),
        ("snapshot_chunk_bytes", cluster.snapshot_chunk_bytes != usual.snapshot_chunk_bytes),
        ("append_entries_max", cluster.append_entries_max != usual.append_entries_max),
        ("append_bytes_max", cluster.append_bytes_max != usual.append_bytes_max),
        ("appends_in_flight_max", cluster.appends_in_flight_max != usual.appends_in_flight_max),
        ("uncommitted_bytes_max", cluster.uncommitted_bytes_max != usual.uncommitted_bytes_max),
        ("uncommitted_entries_max", cluster.uncommitted_entries_max != usual.uncommitted_entries_max),
        ("apply_overlay_bytes_max", cluster.apply_overlay_bytes_max != usual.apply_overlay_bytes_max),
        ("sessions_max", cluster.sessions_max != usual.sessions_max),
        ("session_idle_ms", cluster.session_idle_ms != usual.session_idle_ms),
        ("session_idle_entries", cluster.session_idle_entries != usual.session_idle_entries),
    ];
    let differing: Vec<&str> =
        differing.iter().filter(|(_, differs)| *differs).map(|(name, _)| *name).collect();
    if !differing.is_empty() {
        missing.push(format!("cluster.{} (`eraft serve` has no such flag)", differing.join(", cluster.")));
    }
    missing
}

/// The names of the `steps` that cannot run against real processes.
pub fn left_out(steps: &[Step]) -> BTreeSet<String> {
    let mut words = BTreeSet::new();
    for step in steps {
        match step {
            Step::Repeat { steps, .. } => words.extend(left_out(steps)),
            step if !is_possible(step) => _ = words.insert(step.word()),
            _ => {}
        }
    }
    words
}

/// Whether real processes can take `step`.
pub(crate) fn is_possible(step: &Step) -> bool {
    match step {
        Step::Put { spread, .. } | Step::Append { spread, .. } | Step::Get { spread, .. } => {
            spread.of.is_none()
        }
        step => !matches!(
            step,
            Step::Agree { .. }
                | Step::Propose { .. }
                | Step::Committed { .. }
                | Step::NotCommitted { .. }
                | Step::Mark
                | Step::Calls { .. }
                | Step::BytesAtMost { .. }
                | Step::Installed { .. }
                | Step::StoresAtMost { .. }
                | Step::LongReordering
                | Step::FigureEight { .. }
                | Step::Churn { .. }
                | Step::Placement { .. }
                | Step::History
                | Step::NoRoom { .. }
                | Step::Room { .. }
                | Step::TurnBit { .. }
                | Step::Compare { .. }
        ),
    }
}

#[cfg(test)]
mod tests {
    use eraft_sim_plan::scenario::Scenario;

    use super::injection::NO_MISTAKES;
    use super::*;

    fn shortfall(text: &str, has_shim: bool) -> Shortfall {
        Shortfall::of(&[Plan::new(&Scenario::parse("s.toml", text).unwrap(), 1)], has_shim)
    }

    fn fault(action: &str, more: &str) -> String {
        format!("[[faults]]\nat_ms = 1\naction = \"{action}\"\ntarget = \"leader\"\n{more}\n")
    }

    #[test]
    fn a_shortfall_names_what_tcp_and_a_missing_compiler_do_not_allow() {
        let text = fault("net.duplicate", "duration_ms = 5") + &fault("disk.full", "duration_ms = 5");
        let with = shortfall(&text, true);
        assert_eq!(with.missing, ["net.duplicate (TCP delivers every byte once and in order)"]);
        let without = shortfall(&text, false);
        assert_eq!(without.missing[1], format!("disk.full ({NO_SHIM})"));
        let mistake = shortfall(&fault("ops.other_list", ""), true);
        assert_eq!(mistake.missing, [format!("ops.other_list ({NO_MISTAKES})")]);
        let crash = fault("node.crash", "");
        assert_eq!(shortfall(&crash, true), Shortfall::default());
        assert!(shortfall(&crash, false).otherwise[0].starts_with("node.crash (a process kill"));
    }

    #[test]
    fn what_waits_for_a_moment_that_nobody_sees_is_named_beside_others_of_its_kind() {
        for kind in ["node.kill", "node.crash"] {
            let text = fault(kind, "") + &fault(kind, "after = \"sync\"");
            assert_eq!(shortfall(&text, true), Shortfall::default());
            assert_eq!(shortfall(&text, false).missing, [format!("{kind} after sync ({NO_SHIM})")]);
        }
    }

    /// Regression: on real processes, a scenario passed although its faults had no effect, even with
    /// `--strict`, and assertions held for nodes that did not respond.
    #[test]
    fn a_fault_that_met_nothing_is_named_and_one_that_cannot_be_is_not_named_again() {
        let text = [
            fault("disk.slow", "duration_ms = 5"),
            fault("disk.slow", "duration_ms = 5"),
            fault("net.duplicate", "duration_ms = 5"),
        ];
        let faults = Plan::new(&Scenario::parse("s.toml", &text.concat()).unwrap(), 1).faults;
        let silent = |count| without_effect(&faults, &[(ActionKind::DiskSlow, count)].into(), true);
        assert_eq!(silent(1), ["disk.slow (1 of 2 had an effect)"]);
        assert_eq!(silent(2), Vec::<String>::new());
    }

    #[test]
    fn a_setting_without_a_flag_is_named_and_a_plain_scenario_lacks_nothing() {
        assert_eq!(shortfall("", false), Shortfall::default());
        let missing = shortfall("[cluster]\nsessions_max = 7\nlog_bytes_max = 9999\n", true).missing;
        assert_eq!(missing, ["cluster.sessions_max (`eraft serve` has no such flag)"]);
    }

    #[test]
    fn steps_that_look_into_nodes_are_left_out_wherever_they_are() {
        let text = "steps = [{ do = \"one_leader\" }, { do = \"repeat\", times = 2, steps = [{ do = \"wait\", ms = 1 }, \
                    { do = \"agree\", on = 3 }] }, { do = \"no_room\", nodes = \"n1\" }]\n";
        let scenario = Scenario::parse("s.toml", text).unwrap();
        assert_eq!(left_out(&scenario.steps), ["agree", "no_room"].map(str::to_owned).into());
    }
}
