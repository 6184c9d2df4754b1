//! Surveys a history that is in memory.

use crate::history::Optional;
use crate::read::AnyHistory;
use crate::read::transactions::Recording;
use crate::survey::{Coverage, Demand, NANOSECOND, Survey, Time};
use crate::transactions::Consistency;

/// Surveys `recording`, and leaves it unchanged.
pub fn survey(recording: &mut Recording) -> Survey {
    let mut survey = Survey::default();
    // An `info` event has a number, but no position.
    let mut events: Vec<Option<(usize, Optional, bool)>> = Vec::new();
    recording.each_position(&mut |position, is_completion| {
        if events.len() <= position.event {
            events.resize(position.event + 1, None);
        }
        events[position.event] = Some((position.line, position.time_ns, is_completion));
    });
    for (line, time_ns, is_completion) in events.into_iter().flatten() {
        survey.times.add(line, time_ns.get().map(|time| Time::from(time) * NANOSECOND), is_completion);
    }
    recording.each_process(&mut |process| survey.times.add_process(process));
    if let Recording::Operations(history, _) = recording {
        survey.unchecked = unchecked(history);
    }
    survey
}

/// Whether the order of the events can affect the verdict. `models` are those that transactions must satisfy.
pub fn uses_order(recording: &Recording, models: &[Consistency]) -> bool {
    match recording {
        Recording::Operations(..) => true,
        Recording::Transactions(history) => history.uses_order(models),
    }
}

pub(super) fn unchecked(any: &AnyHistory) -> Option<String> {
    let demand = match any {
        AnyHistory::WholeSet(..) | AnyHistory::KeyedWholeSet(..) => Demand::ReadOfEachKey,
        AnyHistory::Store(model, history) => return Coverage::of_calls(model, history),
        AnyHistory::ExpiringKv(..) => Demand::ResultAfterWrite,
        _ => Demand::AnyResult,
    };
    each!(any, model, history => Coverage::of(model, history, demand))
}
