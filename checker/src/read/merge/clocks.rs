//! Examines the times of logs as their files spell them.

use std::collections::BTreeMap;
use std::io::BufRead;

use super::entries::{self, Entry, Kind, Syntax};
use super::order::Log;
use crate::models::event::EventType;
use crate::read::encoding::decoded;
use crate::read::lines::{Lines, TEXT_BYTES_MAX};
use crate::read::{Format, Source, json};
use crate::survey::{NANOSECOND, Time, Times, is_jump, shown};

/// Logs lie implausibly far apart if the times of some are this many times those of all others.
const APART_FACTOR: Time = 100;

/// Smaller times are the ticks of a handwritten history.
const APART_TIME_MIN: Time = 1_000_000 * NANOSECOND;

/// The number of logs whose times a message lists.
const SHOWN_LOGS_MAX: usize = 8;

fn times_of(log: &Log) -> impl Iterator<Item = Time> {
    let orders = |entry: &&Entry| matches!(entry.kind, Kind::Event(EventType::Invoke | EventType::Ok));
    log.entries.iter().filter(orders).filter_map(|entry| entry.time)
}

/// The earliest and the latest time of each log, sorted, with the number of its file.
pub(super) fn spans(logs: &[Log]) -> Vec<(Time, Time, usize)> {
    let span = |log: &Log| Some((times_of(log).min()?, times_of(log).max()?, log.file));
    let mut spans: Vec<_> = logs.iter().filter_map(span).collect();
    spans.sort_unstable();
    spans
}

/// Quotes the times if they have a gap that suggests different units or origins.
pub(super) fn gap(logs: &[Log], files: &[String]) -> Option<String> {
    let spans = spans(logs);
    let mut end = spans.first()?.1;
    let between_logs = spans.iter().find_map(|&(start, own_end, _)| {
        let gap =
            (start > end && start >= APART_TIME_MIN && start / APART_FACTOR >= end).then_some([end, start]);
        end = end.max(own_end);
        gap
    });
    let [earlier, later] = between_logs.or_else(|| {
        let mut times: Vec<Time> = logs.iter().flat_map(times_of).collect();
        times.sort_unstable();
        times.array_windows().copied().find(|[earlier, later]| is_jump(*earlier, *later))
    })?;
    let listed = spans.iter().take(SHOWN_LOGS_MAX);
    let listed: Vec<String> = listed
        .map(|(start, end, file)| format!("{} has {} to {}", files[*file], shown(*start), shown(*end)))
        .collect();
    Some(format!(
        "no event has a time between {} and {} ({})",
        shown(earlier),
        shown(later),
        listed.join(", ")
    ))
}

/// Makes any log fit to be ordered by time. A process whose time steps back between two operations continues in another log,
/// and an event without a usable time gets that of its predecessor.
pub(super) fn untangle(log: Log) -> Vec<Log> {
    let mut previous = times_of(&log).next().unwrap_or_default();
    let mut logs: Vec<Log> = Vec::new();
    let mut processes = BTreeMap::new();
    for mut entry in log.entries {
        let mut part = 0;
        if let Kind::Event(kind) = entry.kind {
            let process = entry.process.as_ref().map(|(process, _)| *process);
            let (own_part, latest) = processes.entry(process).or_insert((0, Time::MIN / 2));
            if matches!(kind, EventType::Invoke | EventType::Ok) {
                previous = entry.time.unwrap_or(previous.max(*latest));
                let starts_again = kind == EventType::Invoke && previous < *latest;
                *own_part += usize::from(starts_again);
                *latest = if starts_again { previous } else { previous.max(*latest) };
            }
            (part, entry.time) = (*own_part, Some(*latest));
        }
        if part == logs.len() {
            logs.push(Log { file: log.file, entries: Vec::new() });
        }
        logs[part].entries.push(entry);
    }
    logs
}

fn add(times: &mut Times, entries: &[Entry]) {
    for entry in entries {
        if let Kind::Event(kind @ (EventType::Invoke | EventType::Ok)) = entry.kind {
            times.add(entry.line.number, entry.time, kind == EventType::Ok);
            entry.process.iter().for_each(|(process, _)| times.add_process(*process));
        }
    }
}

/// Reads only the times of JSON Lines, in bounded memory, up to the first malformed line.
pub fn times_of_lines(reader: &mut dyn BufRead) -> Option<Times> {
    let mut lines = Lines::new(decoded(reader).ok()?);
    let mut times = Times::default();
    while let Ok(Some(line)) = lines.next()
        && let Ok(entries) = entries::split(&line.text, line.number, Syntax::Json)
    {
        add(&mut times, &entries);
    }
    Some(times)
}

/// Reads the times of a Jepsen history. Returns `None` unless some may be fractional or negative.
pub fn fractional_times(source: &Source, reader: &mut dyn BufRead) -> Option<Times> {
    let mut lines = Lines::new(decoded(reader).ok()?);
    source.format_of(&mut lines).ok().filter(|format| *format == Format::JepsenEdn)?;
    let (text, line) = lines.rest(TEXT_BYTES_MAX).ok()?;
    // Parsing takes much longer than this search.
    text.split("time").skip(1).find(|rest| {
        let number = rest.trim_start_matches(['"', ':', ',', ' ', '\t', '\n']);
        number.trim_start_matches(|digit: char| digit.is_ascii_digit()).starts_with(['.', '-', 'e', 'E'])
    })?;
    let syntax = if json::recognises(&text) { Syntax::Json } else { Syntax::Edn };
    let mut times = Times::default();
    add(&mut times, &entries::split(&text, line, syntax).ok()?);
    Some(times)
}
