//! Shortens a list of events to those that a reader needs.

use std::collections::BTreeMap;

use eraft_sim_plan::scenario::fault::seconds;

use crate::words::Occurrence;

/// A longer series of similar events is a loop.
const SERIES_MAX: usize = 3;
/// A word of this many hexadecimal digits is a random ID.
const ID_DIGITS_MIN: usize = 8;

/// The last `count_max` of `events`, after a note on how many earlier ones of this `kind` there are.
pub(super) fn latest(mut events: Vec<Occurrence>, count_max: usize, kind: &str) -> Vec<Occurrence> {
    events.sort_by_key(|event| event.at_us);
    let omitted = events.len().saturating_sub(count_max);
    if omitted > 0 {
        let text = format!("this list of {kind} begins (the timeline has {omitted} more)");
        events.splice(..omitted, [Occurrence { at_us: events[omitted].at_us, text }]);
    }
    events
}

/// About `count_max` of `events`, as near to `focus_us` as possible. A loop is reduced to its start and its end.
/// One that lasts from the focus into the second half of the events is what a stall consists of, so it is always near.
pub(super) fn around(
    mut events: Vec<Occurrence>,
    focus_us: u64,
    count_max: usize,
    kind: &str,
) -> Vec<Occurrence> {
    events.sort_by_key(|event| event.at_us);
    let halfway_us = focus_us.midpoint(events.last().map_or(0, |last| last.at_us));
    let is_too_long = events.len() > count_max;
    let mut similar: BTreeMap<(String, bool), Vec<(usize, Occurrence)>> = BTreeMap::new();
    for (place, event) in events.into_iter().enumerate() {
        // What continues after the focus is a loop of its own, so that its start shows.
        similar.entry((shape(&event.text), event.at_us >= focus_us)).or_default().push((place, event));
    }
    // Each excerpt has its distance from the focus, the number of events that it stands for, and its lines.
    let mut excerpts = Vec::new();
    for mut series in similar.into_values() {
        let first = series[0].1.clone();
        let last = series[series.len() - 1].1.clone();
        let count = series.len();
        let is_identical = series
            .iter()
            .all(|(_, event)| without_request_id(&event.text) == without_request_id(&first.text));
        if count <= SERIES_MAX || !(is_too_long || is_identical) {
            excerpts.extend(series.into_iter().map(|line| (line.1.at_us.abs_diff(focus_us), 1, vec![line])));
            continue;
        }
        let manner = if is_identical { "" } else { " with varying numbers" };
        series[0].1.text += &format!(" [{count} times{manner}, until {}]", seconds(last.at_us / 1_000));
        series[count - 1].1.text += " [the last time]";
        series.drain(1..if is_identical { count } else { count - 1 });
        let is_stall = first.at_us >= focus_us && last.at_us >= halfway_us;
        let distance =
            if is_stall { 0 } else { first.at_us.abs_diff(focus_us).min(last.at_us.abs_diff(focus_us)) };
        excerpts.push((distance, count, series));
    }
    excerpts.sort_by_key(|(distance, _, lines)| (*distance, lines[0].0));
    let mut kept = Vec::new();
    let mut omitted = 0;
    for (_, count, lines) in excerpts {
        if kept.len() < count_max { kept.extend(lines) } else { omitted += count }
    }
    kept.sort_by_key(|(place, _)| *place);
    let note = kept.first().filter(|_| omitted > 0).map(|(_, first)| Occurrence {
        at_us: first.at_us,
        text: format!(
            "this list of {kind} begins (it leaves out {omitted} that are further from the failure)"
        ),
    });
    note.into_iter().chain(kept.into_iter().map(|(_, event)| event)).collect()
}

fn without_request_id(text: &str) -> Vec<&str> {
    text.split(' ').filter(|word| !word.starts_with('#')).collect()
}

/// `text` without its numbers and random IDs. Names such as `n1` and `k7` stay, and so do addresses.
fn shape(text: &str) -> String {
    let is_number = |word: &str| {
        let is_id = word.len() >= ID_DIGITS_MIN && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_id || word.starts_with(|letter: char| letter.is_ascii_digit())
    };
    let is_address = |part: &str| {
        part.trim_matches(|letter: char| !letter.is_ascii_digit()).parse::<std::net::SocketAddr>().is_ok()
    };
    let parts = text.split(' ').flat_map(|part| match is_address(part) {
        true => vec![part],
        false => {
            part.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !is_number(word)).collect()
        }
    });
    parts.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(events: Vec<Occurrence>) -> Vec<String> {
        events.into_iter().map(|event| event.text).collect()
    }

    fn at(second: u64, text: impl ToString) -> Occurrence {
        Occurrence { at_us: second * 1_000_000, text: text.to_string() }
    }

    #[test]
    fn latest_counts_what_it_omits() {
        let events = (0..8).map(|second| at(second, second)).collect();
        assert_eq!(
            texts(latest(events, 2, "calls")),
            ["this list of calls begins (the timeline has 6 more)", "6", "7"]
        );
    }

    #[test]
    fn around_keeps_the_start_of_a_loop_and_drops_what_is_far_from_the_focus() {
        let mut events = vec![at(0, "n3 starts"), at(9, "n1 crashes")];
        events.extend(
            (10..40).flat_map(|it| [at(it, format!("n2 offers n1 entry {it}")), at(it, "n1 declines")]),
        );
        assert_eq!(
            texts(around(events, 10_000_000, 4, "events")),
            [
                "this list of events begins (it leaves out 1 that are further from the failure)",
                "n1 crashes",
                "n2 offers n1 entry 10 [30 times with varying numbers, until 39.000 s]",
                "n1 declines [30 times, until 39.000 s]",
                "n2 offers n1 entry 39 [the last time]",
            ]
        );
    }

    #[test]
    fn around_prefers_a_loop_that_starts_late_in_a_stall() {
        let mut events = vec![at(1, "a"), at(2, "b")];
        events.extend((5..40).map(|it| at(it, format!("#{it} get"))));
        assert_eq!(texts(around(events, 0, 1, "events"))[1..], ["#5 get [35 times, until 39.000 s]"]);
    }

    #[test]
    fn around_keeps_a_short_list_of_different_events_whole() {
        let events: Vec<_> = (1..6).map(|term| at(term, format!("n1 leads term {term}"))).collect();
        assert_eq!(texts(around(events.clone(), u64::MAX, 5, "events")), texts(events));
    }

    #[test]
    fn shape_ignores_numbers_but_not_names_or_addresses() {
        assert_eq!(shape("#3 lease af00ab12cd at 3@1"), shape("#41 lease 0b00ab12cd at 17@2"));
        assert_ne!(shape("n1 gets k1"), shape("n1 gets k2"));
        assert_ne!(shape("ask 10.0.0.1:7000"), shape("ask 10.0.0.2:7000"));
    }
}
