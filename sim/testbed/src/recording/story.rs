//! Describes a plan in sentences.

use std::collections::BTreeMap;

use crate::plan::{Fault, FaultKind, NodeId, Plan};
use crate::recording::outcome::{Entry, Outcome};
use crate::warnings::{Id, Level};

/// More operations, commands or switches than this are only counted.
const LISTED_MAX: usize = 20;
const LAST_SWITCHES: usize = 5;
/// A note that occurs this often between the beginnings of two faults gets one line.
const FOLDED_MIN: usize = 3;

/// Describes `fault` as it hits `nodes`. `source` is the node of the event that has triggered it.
pub(crate) fn fault(plan: &Plan, fault: &Fault, nodes: &[NodeId], source: Option<NodeId>) -> String {
    let mut text = effect(plan, fault, &plan.names(nodes));
    if let Some(trigger) = &fault.trigger {
        let source = source.map_or_else(|| "a node".to_owned(), |source| plan.name(source));
        text += &format!(" when {source} {}", trigger.event);
    }
    fault.until.iter().fold(text, |text, event| format!("{text} until a node {event}"))
}

fn effect(plan: &Plan, fault: &Fault, who: &str) -> String {
    let amount = fault.amount;
    let messages = fault.messages.as_ref().map_or_else(String::new, |it| {
        let peer = it.peer.map_or_else(|| "any host".to_owned(), |peer| plan.name(peer));
        let (from, to) = if it.is_inbound { (peer.as_str(), who) } else { (who, peer.as_str()) };
        format!("{} messages from {from} to {to}", if it.kind == "*" { "all" } else { &it.kind })
    });
    match fault.kind {
        FaultKind::Crash => format!("power loss on {who}"),
        FaultKind::CrashAtSync => format!("power loss on {who} during the next sync"),
        FaultKind::Kill if fault.in_write.is_some() => format!("kill {who} during a write that spans pages"),
        FaultKind::ProcessKill => format!("kill one child process on {who}"),
        FaultKind::Kill => format!("kill {who}"),
        FaultKind::Terminate => format!("send SIGTERM to {who}"),
        FaultKind::Pause => format!("pause {who}"),
        FaultKind::Partition => format!("partition {who} from the other nodes"),
        FaultKind::Link => format!("cut the link between {who}"),
        FaultKind::BlockIn => format!("block traffic to {who}"),
        FaultKind::BlockOut => format!("block traffic from {who}"),
        FaultKind::Delay => format!("delay the traffic of {who} by up to {amount} ms"),
        FaultKind::Loss => format!("lose {amount}% of the messages of {who}"),
        FaultKind::Duplicate => format!("duplicate {amount}% of the messages of {who}"),
        FaultKind::Reset => format!("reset the connections of {who}"),
        FaultKind::Drift => format!("run the clock of {who} at {amount}% of its speed"),
        FaultKind::Jump => format!("shift the wall clock of {who} by {amount} ms"),
        FaultKind::DiskSlow => format!("delay each sync of {who} by up to {amount} ms"),
        FaultKind::DiskFull if fault.in_write.is_some() => format!("fill the disk of {who} during a write"),
        FaultKind::DiskFull => format!("fill the disk of {who}"),
        FaultKind::DiskError => format!("fail {amount}% of the writes and syncs of {who}"),
        FaultKind::DnsSlow => format!("delay each name lookup of {who} by {amount} ms"),
        FaultKind::Move => format!("kill {who} and change its IP address"),
        FaultKind::Hold => format!("hold back {messages}"),
        FaultKind::HoldCopy => format!("hold back copies of {messages}"),
    }
}

/// Says how long the outage of a failed run had lasted, if it has had one.
pub(crate) fn outage(outcome: &Outcome) -> Option<String> {
    let seconds = outcome.outage_ms? as f64 / 1e3;
    (!outcome.is_undecided).then(|| format!("the run fails after an outage of {seconds} s"))
}

/// The notes of a run, in which a restart loop takes one line. Each fault begins a new count, so that its effects follow it.
fn folded_notes(outcome: &Outcome) -> Vec<Entry> {
    let key = |note: &Entry| {
        let earlier = outcome.hits.values().filter(|hit| (hit.began, hit.order) < (note.at_us, note.order));
        (earlier.count(), note.text.clone())
    };
    let mut repeats = BTreeMap::<_, Vec<usize>>::new();
    for (place, note) in outcome.notes.iter().enumerate() {
        repeats.entry(key(note)).or_default().push(place);
    }
    let fold = |(place, note): (usize, &Entry)| match &repeats[&key(note)][..] {
        places @ [first, .., last] if places.len() >= FOLDED_MIN => (*first == place).then(|| {
            let until = outcome.notes[*last].at_us as f64 / 1e6;
            Entry { text: format!("{} ({} times until {until:.3} s)", note.text, places.len()), ..*note }
        }),
        _ => Some(note.clone()),
    };
    outcome.notes.iter().enumerate().filter_map(fold).collect()
}

/// Describes a run for a report that hides notes.
pub(crate) fn of(plan: &Plan, outcome: &Outcome) -> Vec<String> {
    [without_notes(plan, outcome), missed_files(outcome)].concat()
}

/// The notes about real files that the hosts lack, if the run has failed although nothing has disturbed it.
pub(crate) fn missed_files(outcome: &Outcome) -> Vec<String> {
    let is_undisturbed = outcome.hits.values().all(|hit| hit.is_idle) && outcome.switches.is_empty();
    if outcome.violation.is_none() || !is_undisturbed || outcome.levels.of(Id::OptionalFile) != Level::Note {
        return Vec::new();
    }
    let notes = outcome.warnings.iter().filter(|it| it.id == Id::OptionalFile);
    notes.filter_map(|note| outcome.levels.line(note, true)).collect()
}

/// Describes the setup, and then the events of the plan in the order of time.
pub(crate) fn without_notes(plan: &Plan, outcome: &Outcome) -> Vec<String> {
    let spares =
        if plan.spares.is_empty() { String::new() } else { format!("; spares {}", plan.names(&plan.spares)) };
    let settings = outcome.settings.iter().map(|(name, setting)| format!("; {name} = {}", setting.text));
    let tick = Some(plan.timer_tick_us as f64 / 1e3).filter(|ms| *ms > 0.0);
    let workers = plan.start_up.map_or(0, |it| it.workers).max(plan.workers);
    let workers =
        (workers > 0).then(|| format!("; Go, tokio, rayon and OpenMP get {workers} worker threads"));
    let settings =
        tick.map(|ms| format!("; timers up to {ms} ms late")).into_iter().chain(workers).chain(settings);
    let mut story = vec![format!(
        "nodes {}{spares}; latency up to {} ms{}",
        plan.names(&[&plan.members[..], &plan.others].concat()),
        plan.latency_us as f64 / 1e3,
        settings.collect::<String>()
    )];
    let (origin, mut events) = (outcome.origin_ms * 1_000, Vec::new());
    let (end, faults_end) =
        ((outcome.sim_seconds * 1e6) as u64, origin + (plan.fault_phase_ms + outcome.outage_wait_ms) * 1_000);
    // These go before or after all other entries of their time.
    let first = |(at_us, text)| Entry { at_us, order: 0, text };
    let last = |(at_us, text)| Entry { at_us, order: u64::MAX, text };
    let switches = outcome.switches.iter().map(|it| Entry {
        at_us: it.began,
        order: it.order,
        text: format!("{}: {}", plan.name(it.node), it.describe()),
    });
    for (number, what, listed) in [
        (plan.operations.len(), "client operations", outcome.calls.iter().cloned().map(first).collect()),
        (outcome.commands.len(), "commands", outcome.commands.clone()),
        (outcome.switches.len(), "thread switches, of which the last are listed", switches.clone().collect()),
    ] {
        if number > LISTED_MAX {
            story.push(format!("{number} {what}"));
        } else {
            events.extend(listed);
        }
    }
    if outcome.switches.len() > LISTED_MAX {
        events.extend(switches.rev().take(LAST_SWITCHES));
    }
    for (place, hit) in &outcome.hits {
        let planned = plan.faults.get(*place);
        let due = planned.map(|it| faults_end.min(hit.began + it.duration_ms * 1_000));
        let length = match hit.ended.or(due.filter(|due| *due >= hit.began)) {
            Some(ended) if !planned.is_some_and(|it| it.is_lasting) => {
                format!("for {} ms", (ended - hit.began).div_ceil(1_000))
            }
            _ => "to the end".to_owned(),
        };
        let remark = if hit.is_idle { " (no effect)" } else { "" };
        events.push(Entry {
            at_us: hit.began,
            order: hit.order,
            text: format!("{}, {length}{remark}", hit.text),
        });
    }
    // A run whose process has died reports nothing.
    for planned in plan.faults.iter().filter(|_| outcome.events.records == 0) {
        let text = format!("{}, for {} ms", fault(plan, planned, &planned.nodes, None), planned.duration_ms);
        events.push(last((planned.at_ms * 1_000, text)));
    }
    // A note that was added later has the order of the entry that follows it.
    events.splice(..0, folded_notes(outcome));
    events.extend(
        plan.actions
            .iter()
            .map(|it| (origin + it.at_ms * 1_000, format!("{} {}", it.name, plan.name(it.subject))))
            .map(last),
    );
    if !outcome.hits.is_empty() && faults_end < end {
        let which = if plan.faults.iter().any(|fault| fault.is_lasting) { "all other" } else { "all" };
        events.push(last((faults_end, format!("{which} faults have ended"))));
    }
    events.sort_by_key(|it| (it.at_us, it.order));
    story.extend(
        events.into_iter().map(|Entry { at_us, text, .. }| format!("{:.3} s: {text}", at_us as f64 / 1e6)),
    );
    story.extend(outage(outcome));
    story
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recording::outcome::Hit;

    #[test]
    fn folded_notes_count_repeats_between_two_faults() {
        let note = |(second, text): (u64, &str)| Entry {
            at_us: second * 1_000_000,
            order: second,
            text: text.to_owned(),
        };
        let notes = (1..).zip(["a", "b", "a", "b", "a", "a", "a", "a", "a"]).map(note).collect();
        let kill = Hit {
            kind: FaultKind::Kill,
            is_idle: false,
            nodes: Vec::new(),
            text: String::new(),
            began: 5_500_000,
            order: 6,
            ended: None,
        };
        let outcome = Outcome { notes, hits: [(0, kill)].into(), ..Outcome::default() };
        let texts: Vec<_> = folded_notes(&outcome).into_iter().map(|it| it.text).collect();
        assert_eq!(texts, ["a (3 times until 5.000 s)", "b", "b", "a (4 times until 9.000 s)"]);
    }
}
