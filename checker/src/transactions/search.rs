//! Searches for a commit order under which a history has neither a given anomaly nor a worse one.
//!
//! The models differ in which earlier transactions are *visible* to a read, as in Biswas and Enea, *On the Complexity of
//! Checking Transactional Consistency* (OOPSLA 2019). A read must return the last visible write of its key.
//!
//! | Anomaly | Visible to a read |
//! |---|---|
//! | OTV | the writers that its transaction has read from so far |
//! | fractured read | the writers that its transaction reads from |
//! | causality violation | those, and whatever is visible to them |
//! | G-single | the same, and each writer of a key is visible to the next |
//! | lost update | all earlier transactions, if its transaction then writes the key |
//! | G-nonadjacent | the transactions that committed before its transaction started; writers of a key do not overlap |
//! | G2-item | all earlier transactions |
//!
//! The search replays the transactions in a candidate order, which starts as close to the order of their completions as the
//! dependency graph allows. A wrong read yields a clause for the [`Solver`], and the replay resumes where the order has
//! changed. A replay that reaches the end is the proof. The first three anomalies yield only clauses of one edge, so they
//! need no choice and take polynomial time.

use super::consistency::{Anomaly, AnomalyKind, Order};
use super::graph::{Dependency, Edge, Graph};
use super::history::{Groups, History, NIL, Outcome, Workload};
use super::infer::Inference;
use super::parts::Parts;
use super::solver::{Before, Repair, Solver};
use crate::engine::budget::{Budget, Exhausted};

/// The source of an operation that is not a read of another transaction's write or of the initial value.
const NO_SOURCE: u32 = NIL - 1;

/// The estimated memory of a search for each node, and for each edge or operation.
const NODE_BYTES: usize = 96;
const ITEM_BYTES: usize = 16;

impl Inference<'_> {
    /// Returns whether some order avoids `anomaly`. Every read must have returned committed, final writes, and the reads of
    /// each list must fit one order.
    pub(super) fn can_avoid(
        &self,
        graph: &Graph,
        anomaly: Anomaly,
        budget: &mut Budget,
    ) -> Result<bool, Exhausted> {
        // Under snapshot isolation, the start of each transaction is a node of its own. They follow the graph's nodes.
        let starts = if anomaly.kind == AnomalyKind::GNonadjacent { graph.nodes } else { 0 };
        let nodes = graph.nodes.max(starts + graph.transactions);
        let bytes =
            NODE_BYTES * nodes as usize + ITEM_BYTES * (graph.edges.items.len() + self.history.ops.len());
        budget.spend(0, bytes)?;
        let Some(solver) = self.solver(graph, anomaly, starts, nodes) else { return Ok(false) };
        let mut replay = Replay::new(self, graph, anomaly, starts, solver);
        // The first pass adds only forced edges, so that a violation which needs no choice is found before a hard search.
        for may_choose in [false, true] {
            let (mut place, mut is_complete) = (0, true);
            replay.rewind(0);
            while place < nodes {
                match replay.run(place, may_choose, budget, bytes)? {
                    Some(Repair::Impossible) => return Ok(false),
                    Some(Repair::Moved(first)) => {
                        place = place.min(first);
                        replay.rewind(place);
                    }
                    deferred => (place, is_complete) = (place + 1, is_complete && deferred.is_none()),
                }
            }
            if is_complete {
                break;
            }
        }
        Ok(true)
    }

    /// Creates a solver with the edges of `graph` that hold in every order without `anomaly`.
    fn solver(&self, graph: &Graph, anomaly: Anomaly, starts: u32, nodes: u32) -> Option<Solver> {
        let has_anti = matches!(anomaly.kind, AnomalyKind::GNonadjacent | AnomalyKind::G2Item);
        let start = |node: u32| if node < graph.transactions { starts + node } else { node };
        let known = |edge: &Edge| match edge.dependency {
            _ if edge.order > anomaly.order => None,
            Dependency::ReadWrite => has_anti.then(|| (edge.to, start(edge.from))),
            _ => Some((start(edge.to), edge.from)),
        };
        let own = (0..graph.transactions).filter(|_| starts > 0).map(|number| (number, start(number)));
        let edges = graph.edges.items.iter().filter_map(known).chain(own);
        let mut parts = Parts::new(nodes);
        edges.clone().for_each(|(to, from)| parts.join(to, from));
        for key in 0..self.history.keys.len() as u32 {
            for pair in self.history.accesses.of(key).windows(2) {
                parts.join(self.history.op(pair[0]).transaction, self.history.op(pair[1]).transaction);
            }
        }
        let parts = parts.ranks();
        // A node without a known completion goes immediately before its first successor.
        let rank = |node: u32| {
            let transaction = self.history.transactions.get(node as usize);
            u128::from(parts[node as usize]) << 64
                | transaction.map_or(usize::MAX, |one| one.committed_at()) as u128
        };
        Solver::new(nodes, Groups::new(nodes as usize, edges), rank)
    }
}

impl History {
    /// The transaction that wrote `value` to the key of `read`, or [`NIL`].
    fn author(&self, read: u32, value: u32) -> u32 {
        let write = self.writer(self.op(read).key, value);
        if write == NIL { NIL } else { self.op(write).transaction }
    }
}

struct Replay<'a> {
    history: &'a History,
    committed: &'a [bool],
    anomaly: Anomaly,
    /// The node of the first transaction's start. If it is 0, each transaction starts and commits in one node.
    starts: u32,
    solver: Solver,
    /// For each operation, the transaction that it read from, [`NIL`] for the initial value, or [`NO_SOURCE`].
    sources: Vec<u32>,
    /// For each transaction, its predecessor in the process order, or [`NIL`].
    previous: Vec<u32>,
    /// The writers of each key so far. They are stored at the start of the key's range in [`History::accesses`].
    writers: Vec<u32>,
    counts: Vec<u32>,
    /// The position and the key of each write so far.
    log: Vec<(u32, u32)>,
    /// The last search for visible transactions that reached each transaction.
    seen: Vec<u64>,
    round: u64,
}

impl<'a> Replay<'a> {
    fn new(
        inference: &'a Inference<'_>,
        graph: &Graph,
        anomaly: Anomaly,
        starts: u32,
        solver: Solver,
    ) -> Self {
        let history = inference.history;
        let source = |number: u32| {
            let op = history.op(number);
            let is_update =
                || history.final_write(op.transaction, op.key).is_some_and(|write| write > number);
            if op.is_write
                || history.outcome(number) != Outcome::Ok
                || (anomaly.kind == AnomalyKind::LostUpdate && !is_update())
            {
                return NO_SOURCE;
            }
            let author = history.author(number, history.version(number));
            if author == op.transaction { NO_SOURCE } else { author }
        };
        let mut previous = vec![NIL; history.transactions.len()];
        if anomaly == (Anomaly { kind: AnomalyKind::CausalityViolation, order: Order::Process }) {
            let edges = graph.edges.items.iter().filter(|edge| edge.dependency == Dependency::Process);
            edges.for_each(|edge| previous[edge.to as usize] = edge.from);
        }
        Replay {
            history,
            committed: &inference.committed,
            anomaly,
            starts,
            solver,
            sources: (0..history.ops.len() as u32).map(source).collect(),
            previous,
            writers: vec![0; history.accesses.items.len()],
            counts: vec![0; history.keys.len()],
            log: Vec::new(),
            seen: vec![0; history.transactions.len()],
            round: 0,
        }
    }

    fn position(&self, node: u32) -> u32 {
        self.solver.position[node as usize]
    }

    fn writers(&self, key: u32) -> &[u32] {
        &self.writers[self.history.accesses.range(key)][..self.counts[key as usize] as usize]
    }

    /// The transaction that `node` starts or commits. For a hub, the result is not a transaction.
    fn transaction(&self, node: u32) -> u32 {
        node.checked_sub(self.starts).unwrap_or(node)
    }

    /// Undoes the writes from the position `first` on.
    fn rewind(&mut self, first: u32) {
        while let Some((_, key)) = self.log.pop_if(|(place, _)| *place >= first) {
            self.counts[key as usize] -= 1;
        }
    }

    /// Replays the node at `place`, unless the order has to change first. Returns `None` if the node violates no clause.
    fn run(
        &mut self,
        place: u32,
        may_choose: bool,
        budget: &mut Budget,
        bytes: usize,
    ) -> Result<Option<Repair>, Exhausted> {
        let node = self.solver.sequence[place as usize];
        let number = self.transaction(node);
        if self.committed.get(number as usize) != Some(&true) {
            return Ok(None);
        }
        let (ops, mut outcome) = (self.history.transactions[number as usize].ops.clone(), None);
        self.solver.steps += ops.len() as u64;
        for op in ops.clone().map(Some).chain([None]) {
            let clause = match op {
                Some(op) => self.violated_by(op, node),
                None => self.solver.violated_at(node),
            };
            if let Some(mut clause) = clause {
                clause.sort_by_key(|edge| self.cost(*edge));
                outcome = Some(self.solver.satisfy(&clause, may_choose));
            }
            if self.solver.steps > 0 {
                budget.spend(std::mem::take(&mut self.solver.steps), bytes + self.solver.bytes)?;
            }
            if matches!(outcome, Some(Repair::Moved(_) | Repair::Impossible)) {
                return Ok(outcome);
            }
        }
        for op in ops.map(|op| self.history.op(op)).filter(|op| op.is_final && node == number) {
            let count = &mut self.counts[op.key as usize];
            self.writers[self.history.accesses.range(op.key).start + *count as usize] = number;
            *count += 1;
            self.log.push((place, op.key));
        }
        Ok(outcome)
    }

    /// Ranks the edges of a clause. Databases mostly follow real time, even if their model does not require it.
    fn cost(&self, edge: Before) -> (bool, u32) {
        let [from, to] = edge.map(|node| self.transaction(node));
        (self.history.order_between(to, from, Order::Realtime).is_some(), self.solver.span(edge))
    }

    /// Returns the clause that `op` violates when its transaction reaches `node`.
    fn violated_by(&mut self, op: u32, node: u32) -> Option<Vec<Before>> {
        let (number, key) = (self.history.op(op).transaction, self.history.op(op).key);
        let (start, source) = (self.starts + number, self.sources[op as usize]);
        let last = *self.writers(key).last()?;
        if node != start {
            let overlaps = self.history.op(op).is_final && self.position(last) > self.position(start);
            return overlaps.then(|| vec![[last, start], [number, self.starts + last]]);
        }
        if source == NO_SOURCE || source == last {
            return None;
        }
        let is_older = |writer: &u32| source != NIL && self.position(*writer) <= self.position(source);
        let newer = self.writers(key).partition_point(is_older);
        let (missed, mut clause) = match (self.anomaly.kind, *self.writers(key).get(newer)?) {
            (AnomalyKind::LostUpdate | AnomalyKind::GNonadjacent | AnomalyKind::G2Item, next) => {
                (next, vec![[start, next]])
            }
            _ => self.visible_writer(op, newer)?,
        };
        clause.extend((source != NIL).then_some([missed, source]));
        Some(clause)
    }

    /// Looks for a transaction that is visible to `read` among the writers of its key from the index `newer` on. Returns it
    /// with the edges that would each cut the path on which it is visible.
    fn visible_writer(&mut self, read: u32, newer: usize) -> Option<(u32, Vec<Before>)> {
        let (history, Anomaly { kind, order }) = (self.history, self.anomaly);
        let (reader, key) = (history.op(read).transaction, history.op(read).key);
        if (kind, order) == (AnomalyKind::FracturedRead, Order::Process) {
            self.solver.steps += (self.writers(key).len() - newer) as u64;
            let is_own = |writer: &&u32| history.order_between(**writer, reader, order).is_some();
            if let Some(writer) = self.writers(key)[newer..].iter().rfind(is_own) {
                return Some((*writer, Vec::new()));
            }
        }
        let first = self.position(self.writers(key)[newer]);
        self.round += 1;
        // Each visible transaction, the index of the one that sees it, and whether only the order of writes links the two.
        let (mut visible, mut next) = (vec![(reader, 0, false)], 0);
        let is_transitive = matches!(kind, AnomalyKind::CausalityViolation | AnomalyKind::GSingle);
        while let Some(&(number, ..)) = visible.get(next).filter(|_| is_transitive || next == 0) {
            let end = if kind == AnomalyKind::Otv { read } else { NIL };
            for (other, is_overwritten) in self.directly_visible(number, end, first) {
                if std::mem::replace(&mut self.seen[other as usize], self.round) == self.round {
                    continue;
                }
                visible.push((other, next, is_overwritten));
                if history.final_write(other, key).is_some() {
                    let path =
                        std::iter::successors(visible.last(), |one| (one.1 > 0).then(|| &visible[one.1]));
                    return Some((
                        other,
                        path.filter(|one| one.2).map(|one| [visible[one.1].0, one.0]).collect(),
                    ));
                }
            }
            next += 1;
        }
        None
    }

    /// The transactions from the position `first` on that are directly visible to the operations of `number` before `end`.
    /// Each comes with whether it is visible only because `number` overwrote it.
    fn directly_visible(&mut self, number: u32, end: u32, first: u32) -> Vec<(u32, bool)> {
        let (history, transaction) = (self.history, &self.history.transactions[number as usize]);
        let is_recent = |other: &u32| *other < NO_SOURCE && self.position(*other) >= first;
        let mut visible =
            Vec::from_iter(Some(self.previous[number as usize]).filter(is_recent).map(|one| (one, false)));
        for op in transaction.ops.clone().take_while(|op| *op < end) {
            if history.workload == Workload::ListAppend {
                let authors = history.list(op).iter().rev().map(|element| history.author(op, *element));
                visible.extend(
                    authors.take_while(is_recent).filter(|one| *one != number).map(|one| (one, false)),
                );
            } else {
                visible.extend(Some(self.sources[op as usize]).filter(is_recent).map(|one| (one, false)));
            }
            if self.anomaly.kind == AnomalyKind::GSingle && history.op(op).is_final {
                let writers = self.writers(history.op(op).key);
                let older = writers.partition_point(|writer| self.position(*writer) < self.position(number));
                visible.extend(writers[..older].last().copied().filter(is_recent).map(|one| (one, true)));
            }
        }
        self.solver.steps += (transaction.ops.len() + visible.len()) as u64;
        visible
    }
}
