//! Finds a short cycle of each kind.
//!
//! The components of a [`View`] show in linear time whether it has a cycle, and one breadth-first search then finds one.
//! This settles every model whose strongest forbidden cycle is not G-single. Further searches, which have a budget, look
//! for shorter cycles and for cycles of exactly the view's kind.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use rustc_hash::FxHashMap;

use super::consistency::{Anomaly, AnomalyKind, Consistency, Order};
use super::graph::{Components, Dependency, Edge, Graph, View};
use super::history::{History, NIL};

/// The kinds of cycle. The view of each kind contains those of the kinds before it.
const KINDS: [AnomalyKind; 5] =
    [AnomalyKind::G0, AnomalyKind::G1c, AnomalyKind::GSingle, AnomalyKind::GNonadjacent, AnomalyKind::G2Item];

/// All starting edges are tried with each of these lengths in turn, because short searches are cheap.
const LENGTHS: [usize; 5] = [2, 3, 4, 8, usize::MAX];

/// The limits of the searches. A step is one look at an edge.
pub(super) struct Budget {
    /// The steps for improving the example of one anomaly.
    pub naming_steps: u64,
    /// The steps for finding a G-single cycle.
    pub single_steps: u64,
    pub deadline: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Cycles {
    /// The shortest cycle found for each anomaly. Its edges connect transactions, without hubs.
    pub shortest: BTreeMap<Anomaly, Vec<Edge>>,
    /// Whether the budget ended before a G-single cycle was found or ruled out.
    pub is_single_undecided: bool,
    pub steps: u64,
}

/// Searches `graph`. A cycle that needs an order is looked for only if it would rule out a model that the other cycles and
/// the `known` anomalies do not.
pub(super) fn search(history: &History, graph: &Graph, known: &[Anomaly], budget: &Budget) -> Cycles {
    let mut cycles = Cycles::default();
    let all = View { graph, kind: AnomalyKind::G2Item, order: Order::Realtime }.components(None);
    for order in [Order::None, Order::Process, Order::Realtime] {
        let is_wanted = |kind, cycles: &Cycles| {
            let is_open = |model: &&Consistency| {
                !known.iter().chain(cycles.shortest.keys()).any(|one| model.forbids(*one))
            };
            order == Order::None
                || Consistency::ALL.iter().filter(is_open).any(|model| model.forbids(Anomaly { kind, order }))
        };
        // Each view is searched for components within those of the next larger one.
        let mut views: Vec<(View<'_>, Components)> = Vec::new();
        for kind in
            KINDS.into_iter().rev().filter(|kind| *kind != AnomalyKind::GSingle && is_wanted(*kind, &cycles))
        {
            let (view, larger) =
                (View { graph, kind, order }, views.last().map_or(&all, |(_, larger)| larger));
            if larger.count > 0 {
                views.push((view, view.components(Some(larger))));
            }
        }
        for (view, components) in views.iter().rev().filter(|(_, components)| components.count > 0) {
            let single = (view.kind == AnomalyKind::GNonadjacent).then_some(AnomalyKind::GSingle);
            for kind in single.into_iter().chain([view.kind]) {
                if is_wanted(kind, &cycles) {
                    let (view, reached) = (View { kind, ..*view }, vec![Reached::default(); view.states()]);
                    Search { history, view, components, reached, round: 0, steps: 0 }
                        .run(budget, &mut cycles);
                }
            }
        }
    }
    cycles
}

/// The way by which a search reached a state.
#[derive(Clone, Copy, Default)]
struct Reached {
    round: u32,
    parent: u32,
    edge: u32,
}

struct Search<'a> {
    history: &'a History,
    view: View<'a>,
    components: &'a Components,
    reached: Vec<Reached>,
    /// The number of breadth-first searches so far.
    round: u32,
    steps: u64,
}

impl Search<'_> {
    fn run(mut self, budget: &Budget, cycles: &mut Cycles) {
        let View { graph, kind, order } = self.view;
        let first = match kind {
            AnomalyKind::G0 => Dependency::WriteWrite,
            AnomalyKind::G1c => Dependency::WriteRead,
            _ => Dependency::ReadWrite,
        };
        let is_on_cycle = |edge: &Edge| {
            let from = self.view.state(edge.from);
            let component = |state: u32| self.components.of[state as usize];
            component(from) != NIL
                && self.view.follow(from, edge).is_some_and(|to| component(to) == component(from))
        };
        let starts = (0..).zip(&graph.edges.items).take_while(|(_, edge)| edge.from < graph.transactions);
        let starts: Vec<u32> = starts
            .filter(|(_, edge)| edge.dependency == first && is_on_cycle(edge))
            .map(|(number, _)| number)
            .collect();
        // The first search has no limit. Each later one comes with the shortest length that is still possible.
        let passes =
            LENGTHS.into_iter().scan(1, |tried, length| Some((std::mem::replace(tried, length) + 1, length)));
        let bounded = passes.flat_map(|pass| starts.iter().map(move |start| (*start, pass)));
        let unbounded = starts.first().map(|start| (*start, (0, usize::MAX)));
        for (start, (possible, length)) in unbounded.into_iter().chain(bounded) {
            let best = cycles.shortest.get(&Anomaly { kind, order }).map_or(usize::MAX, Vec::len);
            let is_open = kind == AnomalyKind::GSingle && order == Order::None && best == usize::MAX;
            let is_spent = self.steps >= if is_open { budget.single_steps } else { budget.naming_steps }
                || budget.deadline.is_some_and(|deadline| Instant::now() >= deadline);
            if best <= possible || (is_spent && self.round > 0) {
                cycles.is_single_undecided |= is_open;
                break;
            }
            if let Some(path) = self.shortest_path(start, length.min(best - 1)) {
                let cycle = self.simplified(path);
                let known = cycles.shortest.entry(classify(&cycle)).or_default();
                if known.is_empty() || cycle.len() < known.len() {
                    *known = cycle;
                }
            }
        }
        cycles.steps += self.steps;
    }

    /// Returns the shortest closed path that begins with the edge `start` and has at most `length_max` dependencies.
    fn shortest_path(&mut self, start: u32, length_max: usize) -> Option<Vec<Edge>> {
        let (view, edges) = (self.view, &self.view.graph.edges);
        let is_hub = |node: u32| node >= view.graph.transactions;
        let home = edges.items[start as usize].from;
        let first = view.follow(view.state(home), &edges.items[start as usize])?;
        self.round += 1;
        self.reached[first as usize] = Reached { round: self.round, parent: NIL, edge: start };
        let mut queue = VecDeque::from([(first, 1)]);
        while let Some((state, length)) = queue.pop_front() {
            let node = view.node(state);
            self.steps += 1;
            let length = length + usize::from(!is_hub(node));
            if length > length_max {
                continue;
            }
            // An order closes the cycle with one edge, however far apart the two transactions are.
            if !is_hub(node)
                && let Some(order) = self.history.order_between(node, home, view.order)
            {
                return Some(self.path(state, Edge::ordering(node, home, order)));
            }
            for number in edges.range(node) {
                let edge = &edges.items[number];
                self.steps += 1;
                let is_excluded = match edge.dependency {
                    Dependency::ReadWrite => view.kind == AnomalyKind::GSingle && !is_hub(node),
                    // As the last dependency, it was tried above without a walk along its hubs.
                    Dependency::Realtime => length == length_max && !is_hub(node),
                    _ => false,
                };
                let Some(next) = view.follow(state, edge).filter(|_| !is_excluded) else { continue };
                if next == view.state(home) {
                    return Some(self.path(state, *edge));
                }
                let is_inside = self.components.of[next as usize] == self.components.of[first as usize];
                if is_inside && self.reached[next as usize].round != self.round {
                    self.reached[next as usize] =
                        Reached { round: self.round, parent: state, edge: number as u32 };
                    if is_hub(edge.to) {
                        queue.push_front((next, length))
                    } else {
                        queue.push_back((next, length))
                    }
                }
            }
        }
        None
    }

    /// The path to `state` followed by `last`, with each walk through hubs as one edge.
    fn path(&self, mut state: u32, last: Edge) -> Vec<Edge> {
        let mut path = vec![last];
        while state != NIL {
            let Reached { parent, edge, .. } = self.reached[state as usize];
            let edge = self.view.graph.edges.items[edge as usize];
            match path.last_mut().filter(|_| edge.to >= self.view.graph.transactions) {
                Some(next) => (next.from, next.ops[0]) = (edge.from, edge.ops[0]),
                None => path.push(edge),
            }
            state = parent;
        }
        path.reverse();
        path
    }

    /// Turns a closed path into a cycle that visits no transaction twice and has the strongest and fewest edges.
    fn simplified(&mut self, path: Vec<Edge>) -> Vec<Edge> {
        // A shortest path repeats a transaction only to get from its second state to its first. No anti-dependency leaves
        // the second state, so the loop in between has no adjacent ones.
        let mut departures = FxHashMap::default();
        let mut loops = path.iter().enumerate().filter_map(|(place, edge)| {
            departures.insert(edge.from, place);
            departures.get(&edge.to).map(|start| *start..place + 1)
        });
        let range = loops.next().unwrap_or(0..path.len());
        let mut cycle: Vec<Edge> = Vec::new();
        for edge in &path[range] {
            let others = self.view.graph.edges.of(edge.from);
            self.steps += others.len() as u64;
            let is_stronger = |other: &&Edge| {
                other.to == edge.to && other.dependency < edge.dependency.min(Dependency::ReadWrite)
            };
            // A write-read dependency would turn G0 with an order into G1c.
            let is_in_view = |other: &&Edge| self.view.follow(self.view.state(edge.from), other).is_some();
            let edge = *others
                .iter()
                .filter(is_stronger)
                .filter(is_in_view)
                .min_by_key(|other| other.dependency)
                .unwrap_or(edge);
            match cycle.last_mut().filter(|last| last.from != edge.to) {
                Some(last) if last.dependency.min(edge.dependency) >= Dependency::Process => {
                    *last = Edge::ordering(last.from, edge.to, last.order.max(edge.order));
                }
                Some(last)
                    if last.dependency.max(edge.dependency) == Dependency::WriteWrite
                        && last.ops[1] == edge.ops[0] =>
                {
                    (last.to, last.ops[1]) = (edge.to, edge.ops[1]);
                }
                _ => cycle.push(edge),
            }
        }
        let earliest = (0..cycle.len()).min_by_key(|place| cycle[*place].from).unwrap_or(0);
        cycle.rotate_left(earliest);
        cycle
    }
}

fn classify(cycle: &[Edge]) -> Anomaly {
    let is_anti = |edge: &Edge| edge.dependency == Dependency::ReadWrite;
    let mut neighbors = cycle.iter().zip(cycle.iter().cycle().skip(1));
    let kind = match cycle.iter().filter(|edge| is_anti(edge)).count() {
        0 if cycle.iter().any(|edge| edge.dependency == Dependency::WriteRead) => AnomalyKind::G1c,
        0 => AnomalyKind::G0,
        1 => AnomalyKind::GSingle,
        _ if neighbors.any(|(one, next)| is_anti(one) && is_anti(next)) => AnomalyKind::G2Item,
        _ => AnomalyKind::GNonadjacent,
    };
    Anomaly { kind, order: cycle.iter().map(|edge| edge.order).max().unwrap_or(Order::None) }
}
