//! Summarizes the messages of a timeline: it folds periodic traffic, and turns lost messages into events.

use std::collections::BTreeMap;

use eraft_testbed_core::plural::count;
use eraft_testbed_core::timeline::{IN_FLIGHT, Scene};

/// The kind of the messages that are folded, and that of the events for lost ones.
pub(crate) const ROUTINE: &str = "routine";
pub(crate) const DROPPED: &str = "dropped";
/// Traffic is routine only with this many messages.
const REPETITIONS_MIN: usize = 10;
/// Losses on one link that are further apart than this, in microseconds, get separate events.
const LOSS_GAP: u64 = 2_000_000;

/// Whether at least four in five gaps between `times` are close to their median.
fn is_periodic(times: &mut [u64]) -> bool {
    times.sort_unstable();
    let mut gaps: Vec<u64> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    gaps.sort_unstable();
    let median = gaps.get(gaps.len() / 2).copied().unwrap_or(0);
    let regular = gaps.iter().filter(|gap| (median * 2 / 3..=median * 3 / 2).contains(gap)).count();
    times.len() >= REPETITIONS_MIN && median > 0 && 5 * regular >= 4 * gaps.len()
}

/// Gives the kind [`ROUTINE`] to delivered messages that repeat on one link at regular intervals, with only their numbers
/// changed. Returns whether there are any.
pub(crate) fn fold(scene: &mut Scene) -> bool {
    let (delivered, routine) = (scene.kinds.place("delivered"), scene.kinds.place(ROUTINE));
    let mut series = BTreeMap::<_, Vec<usize>>::new();
    for (place, flight) in scene.flights.iter().enumerate().filter(|(_, flight)| flight.fate == delivered) {
        let shape = scene.texts.word(flight.text).replace(|it: char| it.is_ascii_digit(), "");
        series.entry((flight.from, flight.to, shape)).or_default().push(place);
    }
    series.retain(|_, places| {
        is_periodic(&mut places.iter().map(|it| scene.flights[*it].sent).collect::<Vec<_>>())
    });
    series.values().flatten().for_each(|place| scene.flights[*place].kind = routine);
    !series.is_empty()
}

/// Adds one event of the kind [`DROPPED`] for each series of messages that a link has lost.
pub(crate) fn note_losses(scene: &mut Scene) {
    let mut series = BTreeMap::<_, Vec<Vec<usize>>>::new();
    for (place, flight) in scene.flights.iter().enumerate() {
        if !["delivered", "duplicated", IN_FLIGHT].contains(&scene.kinds.word(flight.fate)) {
            let link = series.entry((flight.from, flight.to)).or_default();
            match link
                .last_mut()
                .filter(|it| flight.ended <= scene.flights[it[it.len() - 1]].ended + LOSS_GAP)
            {
                Some(last) => last.push(place),
                None => link.push(vec![place]),
            }
        }
    }
    for places in series.into_values().flatten() {
        let first = scene.flights[places[0]].clone();
        let (from, to) = (scene.lanes.word(first.from).to_owned(), scene.lanes.word(first.to));
        let start: String = scene.texts.word(first.text).chars().take(100).collect();
        let text =
            format!("loses {} to {to}, beginning with: {start}", count(places.len() as u64, "message"));
        scene.happened(first.sent, &from, DROPPED, &text, 0, (0, 0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fold_takes_only_delivered_periodic_messages_and_losses_become_one_event() {
        let mut scene = Scene::new(["a", "b"].map(str::to_owned));
        for number in 0..30 {
            let (at, fate) = (100 * number, if (20..23).contains(&number) { "lost" } else { "delivered" });
            scene.message((at, at + 5), "a", "b", "PING", fate, &format!("PING {number}"));
            scene.message(
                (number.pow(3), number.pow(3) + 5),
                "a",
                "b",
                "SET",
                "delivered",
                &format!("SET {number}"),
            );
        }
        assert!(fold(&mut scene));
        let kinds = |kind: &str| scene.flights.iter().filter(|it| scene.kinds.word(it.kind) == kind).count();
        assert_eq!([ROUTINE, "PING", "SET"].map(kinds), [27, 3, 30]);
        note_losses(&mut scene);
        let events: Vec<_> = scene.happenings.iter().map(|it| (it.at, scene.texts.word(it.text))).collect();
        assert_eq!(events, [(2_000, "loses 3 messages to b, beginning with: PING 20")]);
    }
}
