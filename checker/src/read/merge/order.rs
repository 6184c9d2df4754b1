//! Sorts the entries of several logs by time, and joins them into one text for the usual readers.
//!
//! Invariants:
//! - The events of a process stay in the order of its log.
//! - Processes of different logs have different numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::entries::{Entry, Kind};
use crate::history::Misfit;
use crate::models::event::EventType;
use crate::read::lines::Malformed;
use crate::survey::Time;

/// The entries of a file, or of its part between two headers.
pub(super) struct Log {
    pub(super) file: usize,
    pub(super) entries: Vec<Entry>,
}

/// An entry's place in the merged history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    pub(super) time: Time,
    /// Orders events with equal times. Invocations have even turns and completions odd ones, so that operations overlap
    /// where the order within each process allows it.
    turn: usize,
    pub(super) log: usize,
    pub(super) entry: usize,
}

/// The latest event of a process.
struct Latest {
    time: Time,
    /// The line that has `time`.
    line: usize,
    turn: usize,
    /// The line of the pending invocation.
    pending: Option<usize>,
}

const NO_TIME: &str = "the event has no time in nanoseconds; --order-by-time needs one in every invoke and ok event, as a number without quotes";

const NO_PROCESS: &str =
    "the invocation has no process; to merge several logs, add a process number to every event";

const OWN_PROCESSES: &str =
    "each file, and each part of a file that starts with a header, has its own processes";

/// Gives each entry of `logs[number]` its slot.
pub(super) fn slots(
    logs: &[Log],
    number: usize,
    has_invocations: bool,
    clock_error: Time,
) -> Result<Vec<Slot>, Malformed> {
    let mut processes: BTreeMap<Option<u64>, Latest> = BTreeMap::new();
    let mut slots: Vec<Slot> = Vec::new();
    for (place, entry) in logs[number].entries.iter().enumerate() {
        let line = &entry.line;
        let previous_time = slots.last().map_or(Time::MIN / 2, |slot| slot.time);
        let mut slot = Slot { time: entry.time.unwrap_or(previous_time), turn: 0, log: number, entry: place };
        let Kind::Event(kind) = entry.kind else {
            slots.push(slot);
            continue;
        };
        // The time of a `fail` or an `info` orders no operation.
        if entry.time.is_none() && matches!(kind, EventType::Invoke | EventType::Ok) {
            return Err(line.malformed(1, NO_TIME));
        }
        let process = entry.process.as_ref().map(|(process, _)| *process);
        if process.is_none() && !has_invocations {
            slots.push(slot);
            continue;
        }
        let is_invocation = kind == EventType::Invoke;
        if process.is_none() && is_invocation && logs.len() > 1 {
            return Err(line.malformed(1, NO_PROCESS));
        }
        let first = Latest { time: Time::MIN / 2, line: line.number, turn: 0, pending: None };
        let latest = processes.entry(process).or_insert(first);
        let process = process.unwrap_or_default();
        match latest.pending {
            Some(pending) if is_invocation => {
                return Err(line.malformed(1, Misfit::StillOpen { process, line: pending }.to_string()));
            }
            None if has_invocations && !is_invocation => {
                return Err(
                    line.malformed(1, format!("{}; {OWN_PROCESSES}", Misfit::NothingOpen { process }))
                );
            }
            _ => latest.pending = is_invocation.then_some(line.number),
        }
        let time = entry.time.unwrap_or(latest.time);
        if latest.time - time > clock_error {
            return Err(line.malformed(1, runs_backwards(process, latest, time)));
        }
        if time > latest.time {
            latest.time = time;
            latest.line = line.number;
            latest.turn = 0;
        }
        if latest.turn.is_multiple_of(2) != is_invocation {
            latest.turn += 1;
        }
        slot.time = latest.time;
        slot.turn = latest.turn;
        slots.push(slot);
    }
    Ok(slots)
}

/// The error for a process whose own times contradict its order. Its clock was set back, or two processes share the number,
/// and the two causes need different orders.
fn runs_backwards(process: u64, latest: &Latest, time: Time) -> String {
    let step = super::duration(latest.time - time);
    let nanoseconds = step.as_nanos();
    format!(
        "the time of process {process} is {step:?} earlier than at line {}; if this file joins logs that use the same process \
         numbers, pass them as separate files; if the clock was set back, pass --clock-error {nanoseconds}ns",
        latest.line
    )
}

/// Numbers the processes of all logs, by log and own number. A process keeps its number unless an earlier log has it.
pub(super) fn process_numbers(logs: &[Log]) -> BTreeMap<(usize, u64), u64> {
    let mut processes = BTreeSet::new();
    for (number, log) in logs.iter().enumerate() {
        processes.extend(log.entries.iter().filter_map(|entry| Some((number, entry.process.as_ref()?.0))));
    }
    let used: BTreeSet<u64> = processes.iter().map(|(_, process)| *process).collect();
    let mut unused = (1..).filter(|number| !used.contains(number));
    let mut taken = BTreeSet::new();
    let mut numbers = BTreeMap::new();
    for (log, process) in processes {
        let number = if taken.insert(process) { process } else { unused.next().unwrap_or(process) };
        numbers.insert((log, process), number);
    }
    numbers
}

/// Appends `entry` to `text`, with another process number and another index if they are given.
pub(super) fn append(text: &mut String, entry: &Entry, process: Option<u64>, index: Option<u64>) {
    let renumbered = entry.process.as_ref().filter(|(own, _)| Some(*own) != process);
    let process = renumbered.map(|(_, position)| position).zip(process);
    let mut edits = [process, entry.index.as_ref().zip(index)];
    edits.sort_unstable_by_key(|edit| edit.map(|(position, _)| position.start));
    let mut copied = 0;
    for (position, number) in edits.into_iter().flatten() {
        text.push_str(&entry.line.text[copied..position.start]);
        // The padding keeps the columns of errors right, unless the new number is longer.
        let _ = write!(text, "{number:<width$}", width = position.len());
        copied = position.end;
    }
    text.push_str(&entry.line.text[copied..]);
    text.push('\n');
}
