//! Selects the calls and the messages that an account lists.

use std::ops::RangeInclusive;

use eraft_sim_plan::scenario::places;
use eraft_sim_plan::scene::{Flight, Scene};

use crate::words::Occurrence;

/// Whether `name` is not that of an operator. The plan's own sentences name the operators' commands.
pub(super) fn is_client(name: &str) -> bool {
    places::client_of(name).is_none_or(|number| number <= places::OPERATORS)
}

/// The messages from and to the clients that `is_involved` selects, which were sent in `period`.
pub(super) fn attempts(
    scene: &Scene,
    period: RangeInclusive<u64>,
    is_involved: impl Fn(&str) -> bool,
) -> Vec<Occurrence> {
    let is_involved = |lane: usize| {
        let name = scene.lanes.word(lane);
        places::client_of(name).is_some() && is_involved(name)
    };
    let flights = scene
        .flights
        .iter()
        .filter(|it| period.contains(&it.sent) && (is_involved(it.from) || is_involved(it.to)));
    flights.map(|flight| describe(scene, flight)).collect()
}

/// The node whose reply was the last to reach the client in `lane` during `period`.
pub(super) fn last_answerer(scene: &Scene, lane: usize, period: RangeInclusive<u64>) -> Option<&str> {
    let is_reply =
        |it: &&Flight| scene.kinds.word(it.kind) == "reply" && scene.kinds.word(it.fate) == "delivered";
    let replies =
        scene.flights.iter().filter(|it| it.to == lane && period.contains(&it.ended)).filter(is_reply);
    replies.max_by_key(|it| it.ended).map(|it| scene.lanes.word(it.from))
}

/// The requests that the process of `node` has received and not answered before `until`.
pub(super) fn open_requests<'a>(scene: &'a Scene, node: &str, until: u64) -> Vec<&'a Flight> {
    let is_node = |lane| scene.lanes.word(lane) == node;
    let starts = scene.happenings.iter().filter(|it| is_node(it.lane) && scene.kinds.word(it.kind) == "up");
    let started = starts.map(|it| it.at).filter(|at| *at <= until).max().unwrap_or(0);
    // A request and its reply begin with the same ID.
    let id = |flight: &Flight| scene.texts.word(flight.text).split(' ').next();
    let mut open: Vec<&Flight> = Vec::new();
    for flight in scene.flights.iter().filter(|it| is_node(it.to) && (started..=until).contains(&it.ended)) {
        if scene.kinds.word(flight.kind) == "request" && scene.kinds.word(flight.fate) == "delivered" {
            open.push(flight);
        }
    }
    for reply in scene.flights.iter().filter(|it| is_node(it.from) && it.sent < until) {
        if scene.kinds.word(reply.kind) == "reply" {
            open.retain(|it| it.from != reply.to || it.ended > reply.sent || id(it) != id(reply));
        }
    }
    open
}

/// The messages of these `kinds` between nodes, of which `is_involved` selects one, which were sent in `period`.
pub(super) fn between_nodes(
    scene: &Scene,
    period: RangeInclusive<u64>,
    kinds: &[&str],
    is_involved: impl Fn(&str) -> bool,
) -> Vec<Occurrence> {
    let is_listed = |flight: &&Flight| {
        let ends = [flight.from, flight.to].map(|lane| scene.lanes.word(lane));
        period.contains(&flight.sent)
            && kinds.contains(&scene.kinds.word(flight.kind))
            && ends.iter().all(|name| places::node_of(name).is_some())
            && ends.into_iter().any(&is_involved)
    };
    scene.flights.iter().filter(is_listed).map(|flight| describe(scene, flight)).collect()
}

/// A reply is listed when it arrives, and any other message when it is sent.
fn describe(scene: &Scene, flight: &Flight) -> Occurrence {
    let (at_us, verb) = match scene.kinds.word(flight.kind) {
        "request" => (flight.sent, "asks"),
        "reply" => (flight.ended, "answers"),
        _ => (flight.sent, "tells"),
    };
    let fate = match scene.kinds.word(flight.fate) {
        "delivered" => String::new(),
        "cut" => " [dropped by a partition]".to_owned(),
        "broken" => " [not delivered: its connection is dead]".to_owned(),
        fate => format!(" [{fate}]"),
    };
    let [from, to] = [flight.from, flight.to].map(|lane| scene.lanes.word(lane));
    Occurrence { at_us, text: format!("{from} {verb} {to}: {}{fate}", scene.texts.word(flight.text)) }
}
