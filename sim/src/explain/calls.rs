//! Finds the calls that the clients of a run really made, for the description of a shrunk run.

use std::collections::VecDeque;
use std::io::BufReader;

use tempfile::NamedTempFile;

use crate::artifact::RunRequest;
use crate::runner::{self, RunError, RunOptions, Simulate};
use crate::scenario::fault::seconds;
use crate::scenario::places;
use crate::trace::Reader;
use crate::words::ClientEvent;

/// The number of calls and results that are listed. The last ones are the closest to the violation.
const LISTED_MAX: usize = 24;

/// Runs `request` again with a trace. Returns `None` if that cannot be stored, because a plan can also be described without it.
pub(crate) fn of(simulate: Simulate, request: &RunRequest) -> Result<Option<Vec<ClientEvent>>, RunError> {
    let Ok(trace) = NamedTempFile::new() else { return Ok(None) };
    let options = RunOptions { trace: Some(trace.path().to_owned()), ..RunOptions::default() };
    match runner::run(simulate, request, &options) {
        Ok(_) => Ok(read(trace)),
        Err(RunError::Trace { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

fn read(trace: NamedTempFile) -> Option<Vec<ClientEvent>> {
    let mut reader = Reader::new(BufReader::new(trace)).ok()?;
    let mut events = VecDeque::new();
    let mut omitted = 0;
    while let Some(record) = reader.read().ok()? {
        let verb = match &record.kind[..] {
            "client.invoke" | "client.call" => "starts",
            "client.return" | "client.result" => "ends",
            "client.watch" => "sees",
            _ => continue,
        };
        // The plan's own sentences name the operators' commands.
        if places::client_of(&record.node).is_some_and(|number| number > places::OPERATORS) {
            continue;
        }
        let at_ms = record.at_ns / 1_000_000;
        let sentence = format!("At {}, {} {verb}: {}.", seconds(at_ms), record.node, record.text);
        events.push_back(ClientEvent { at_ms, sentence });
        if events.len() > LISTED_MAX {
            events.pop_front();
            omitted += 1;
        }
    }
    if omitted > 0 {
        let sentence = format!("Earlier calls and results are omitted ({omitted}); see the timeline.");
        events.push_front(ClientEvent { at_ms: events[0].at_ms, sentence });
    }
    Some(events.into())
}
