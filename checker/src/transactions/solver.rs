//! Maintains a topological order of a graph, and adds edges to the graph until the order satisfies a set of clauses.
//!
//! A clause is a list of edges of which at least one must point forward. The caller supplies only clauses that the current
//! order violates, so memory does not grow with the number of clauses that the order happens to satisfy.
//!
//! An edge is *forced* if every other edge of its clause would close a cycle. Otherwise it is a *choice*. If all edges would
//! close a cycle, the solver learns a clause and backjumps, as in conflict-driven clause learning. Removing edges keeps the
//! order, so backjumping does not undo the work on unrelated transactions.
//!
//! Invariant: an edge is added only while it points backward. No path implied it at that time, so it can be reversed after
//! it and all later edges have been removed.

use std::collections::{BTreeSet, BinaryHeap};

use rustc_hash::FxHashMap;

use super::history::{Groups, NIL};

/// An edge: the first node must precede the second.
pub(super) type Before = [u32; 2];

/// Once a clause has a possible edge, its other edges are tested only if they span at most this many positions.
const TESTED_SPAN_MAX: u32 = 1 << 10;

/// The effect of [`Solver::satisfy`].
pub(super) enum Repair {
    /// The order has changed from this position on.
    Moved(u32),
    /// The clause needs a choice, and nothing has changed.
    Deferred,
    /// No order satisfies all clauses.
    Impossible,
}

struct Added {
    edge: Before,
    /// The previous added edge into the same node, or [`NIL`].
    sibling: u32,
    /// The number of choices up to and including this edge.
    level: u32,
    /// The added edges that force this one. `None` for a choice.
    reason: Option<Vec<u32>>,
}

/// The way by which a backward search reached a node.
#[derive(Clone, Copy, Default)]
struct Reached {
    round: u64,
    successor: u32,
    /// The added edge to `successor`, or [`NIL`] for an edge of the original graph.
    added: u32,
}

pub(super) struct Solver {
    /// The nodes in their current order, and the position of each.
    pub sequence: Vec<u32>,
    pub position: Vec<u32>,
    /// The steps that the caller has not yet taken from its budget.
    pub steps: u64,
    /// The estimated memory of the added edges and the learned clauses.
    pub bytes: usize,
    predecessors: Groups<u32>,
    trail: Vec<Added>,
    /// The last added edge into each node, or [`NIL`].
    latest: Vec<u32>,
    learned: Vec<Vec<Before>>,
    /// The learned clauses that have an edge out of a node.
    watched: FxHashMap<u32, Vec<usize>>,
    reached: Vec<Reached>,
    round: u64,
    /// The nodes that the last search reached.
    ancestors: Vec<u32>,
}

impl Added {
    fn bytes(&self) -> usize {
        2 * size_of::<Added>() + self.reason.as_deref().map_or(0, size_of_val)
    }
}

impl Solver {
    /// Orders the nodes by `rank`, except that a node moves ahead of its successors. Returns `None` if there is a cycle.
    pub fn new(nodes: u32, predecessors: Groups<u32>, rank: impl Fn(u32) -> u128) -> Option<Solver> {
        let count = nodes as usize;
        let mut successors = vec![0_u32; count];
        predecessors.items.iter().for_each(|node| successors[*node as usize] += 1);
        let sinks = (0..nodes).filter(|node| successors[*node as usize] == 0);
        let mut ready: BinaryHeap<(u128, u32)> = sinks.map(|node| (rank(node), node)).collect();
        let (mut sequence, mut position) = (vec![NIL; count], vec![NIL; count]);
        for place in (0..nodes).rev() {
            let (_, node) = ready.pop()?;
            (sequence[place as usize], position[node as usize]) = (node, place);
            for before in predecessors.of(node) {
                successors[*before as usize] -= 1;
                if successors[*before as usize] == 0 {
                    ready.push((rank(*before), *before));
                }
            }
        }
        let (steps, bytes, trail, learned, watched, round, ancestors) = Default::default();
        let (latest, reached) = (vec![NIL; count], vec![Reached::default(); count]);
        Some(Solver {
            sequence,
            position,
            steps,
            bytes,
            predecessors,
            trail,
            latest,
            learned,
            watched,
            reached,
            round,
            ancestors,
        })
    }

    /// The number of positions by which `edge` points backward.
    pub fn span(&self, [from, to]: Before) -> u32 {
        self.position[from as usize].saturating_sub(self.position[to as usize])
    }

    /// Returns a learned clause with an edge out of `node` that the order violates.
    pub fn violated_at(&mut self, node: u32) -> Option<Vec<Before>> {
        let watched = self.watched.get(&node)?;
        self.steps += watched.len() as u64;
        let mut clauses = watched.iter().rev().map(|number| &self.learned[*number]);
        clauses.find(|clause| clause.iter().all(|edge| self.span(*edge) > 0)).cloned()
    }

    /// Adds the first possible edge of `clause`, all of whose edges point backward.
    pub fn satisfy(&mut self, clause: &[Before], may_choose: bool) -> Repair {
        let (mut blamed, mut possible) = (Vec::new(), None);
        for edge in clause.iter().copied() {
            let is_tested = possible.is_none() || self.span(edge) <= TESTED_SPAN_MAX;
            if is_tested && self.closes_cycle(edge) {
                let mut node = edge[1];
                while node != edge[0] {
                    let Reached { successor, added, .. } = self.reached[node as usize];
                    blamed.extend(Some(added).filter(|added| *added != NIL && self.level(*added) > 0));
                    node = successor;
                }
            } else if let Some(first) = possible {
                return if may_choose { self.add(first, None) } else { Repair::Deferred };
            } else {
                possible = Some(edge);
            }
        }
        match possible {
            Some(edge) => self.add(edge, Some(blamed)),
            None => self.backjump(blamed.into_iter().collect()),
        }
    }

    fn level(&self, added: u32) -> u32 {
        self.trail[added as usize].level
    }

    /// Searches backward from `from`, among the nodes between `to` and `from`, and returns whether it reaches `to`.
    fn closes_cycle(&mut self, [from, to]: Before) -> bool {
        let first = self.position[to as usize];
        self.round += 1;
        self.reached[from as usize].round = self.round;
        self.ancestors.clear();
        self.ancestors.push(from);
        let mut next = 0;
        while let Some(successor) = self.ancestors.get(next).copied() {
            next += 1;
            let existing = |added: u32| Some(added).filter(|added| *added != NIL);
            let added = std::iter::successors(existing(self.latest[successor as usize]), |added| {
                existing(self.trail[*added as usize].sibling)
            });
            let added = added.map(|added| (self.trail[added as usize].edge[0], added));
            for (node, added) in self.predecessors.of(successor).iter().map(|node| (*node, NIL)).chain(added)
            {
                self.steps += 1;
                if self.position[node as usize] >= first && self.reached[node as usize].round != self.round {
                    self.reached[node as usize] = Reached { round: self.round, successor, added };
                    if node == to {
                        return true;
                    }
                    self.ancestors.push(node);
                }
            }
        }
        false
    }

    /// Adds an edge that closes no cycle, and moves its first node and that node's ancestors ahead of its second node.
    fn add(&mut self, edge: Before, reason: Option<Vec<u32>>) -> Repair {
        let closes_cycle = self.closes_cycle(edge);
        debug_assert!(!closes_cycle && self.span(edge) > 0);
        let [last, first] = edge.map(|node| self.position[node as usize]);
        let window = &mut self.sequence[first as usize..=last as usize];
        window.sort_by_key(|node| self.reached[*node as usize].round != self.round);
        (first..).zip(&*window).for_each(|(place, node)| self.position[*node as usize] = place);
        self.steps += window.len() as u64;
        let level = self.trail.last().map_or(0, |added| added.level) + u32::from(reason.is_none());
        let sibling = std::mem::replace(&mut self.latest[edge[1] as usize], self.trail.len() as u32);
        let added = Added { edge, sibling, level, reason };
        self.bytes += added.bytes();
        self.trail.push(added);
        Repair::Moved(first)
    }

    /// Resolves a conflict among the `blamed` edges until only one belongs to the latest choice, and reverses that one.
    fn backjump(&mut self, mut blamed: BTreeSet<u32>) -> Repair {
        let (culprit, level) = loop {
            let Some(last) = blamed.pop_last() else { return Repair::Impossible };
            let (added, below) =
                (&self.trail[last as usize], blamed.last().map_or(0, |one| self.level(*one)));
            // An edge can be discovered long after the edges that force it. Reversing it would be futile.
            let is_late = |reason: &[u32]| reason.iter().all(|one| self.level(*one) < added.level);
            match added.reason.as_deref().filter(|reason| below == added.level || is_late(reason)) {
                Some(reason) => {
                    self.steps += 1 + reason.len() as u64;
                    blamed.extend(reason);
                }
                None => break (last, below),
            }
        };
        let reversed = |added: &u32| {
            let [from, to] = self.trail[*added as usize].edge;
            [to, from]
        };
        let clause: Vec<Before> = [culprit].iter().chain(&blamed).map(reversed).collect();
        let edge = clause[0];
        clause.iter().for_each(|[from, _]| self.watched.entry(*from).or_default().push(self.learned.len()));
        self.bytes += 64 * (1 + clause.len());
        self.learned.push(clause);
        while let Some(added) = self.trail.pop_if(|added| added.level > level) {
            self.latest[added.edge[1] as usize] = added.sibling;
            self.bytes -= added.bytes();
        }
        self.add(edge, Some(blamed.into_iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NODES: u32 = 7;

    /// Whether `order` can be completed so that each clause has an edge that points forward.
    fn can_complete(order: &[u32], clauses: &[Vec<Before>]) -> bool {
        let place = |node: u32| order.iter().position(|other| *other == node).unwrap_or(order.len());
        let is_violated = |clause: &Vec<Before>| clause.iter().all(|[from, to]| place(*from) > place(*to));
        let mut left = (0..NODES).filter(|node| !order.contains(node));
        !clauses.iter().any(is_violated)
            && (order.len() == NODES as usize
                || left.any(|node| can_complete(&[order, &[node]].concat(), clauses)))
    }

    fn solve(clauses: &[Vec<Before>]) -> bool {
        let mut solver =
            Solver::new(NODES, Groups::new(NODES as usize, std::iter::empty()), u128::from).unwrap();
        loop {
            let learned = (0..NODES).find_map(|node| solver.violated_at(node));
            let violated = clauses.iter().find(|clause| clause.iter().all(|edge| solver.span(*edge) > 0));
            let Some(clause) = learned.as_ref().or(violated) else { return true };
            if matches!(solver.satisfy(clause, true), Repair::Impossible) {
                return false;
            }
        }
    }

    fn edge() -> impl Strategy<Value = Before> {
        (0..NODES, 1..NODES).prop_map(|(from, offset)| [from, (from + offset) % NODES])
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1_000))]

        /// Small histories rarely need more than one choice. These clauses often do.
        #[test]
        fn solver_agrees_with_all_permutations(clauses in prop::collection::vec(prop::collection::vec(edge(), 2..4), 30..70)) {
            prop_assert_eq!(solve(&clauses), can_complete(&[], &clauses));
        }
    }
}
