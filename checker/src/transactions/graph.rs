//! The dependency graph and its strongly connected components.
//!
//! The first nodes are the transactions. The others are *hubs*, through which many transactions precede many others with
//! a linear number of edges. An edge into a hub states the dependency, and the edges out of a hub only continue it.

use std::fmt;

use serde::{Serialize, Serializer};

use super::consistency::{AnomalyKind, Order};
use super::history::{Groups, NIL};

/// The reason why one transaction precedes another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Dependency {
    /// `ww`: the second wrote a later version of a key than the first.
    WriteWrite,
    /// `wr`: the second read a write of the first.
    WriteRead,
    /// `rw`, an anti-dependency: the second wrote a later version of a key than the first read.
    ReadWrite,
    /// `process`: one process ran the first and then the second.
    Process,
    /// `realtime`: the first committed before the second was invoked.
    Realtime,
}

impl fmt::Display for Dependency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Dependency::WriteWrite => "ww",
            Dependency::WriteRead => "wr",
            Dependency::ReadWrite => "rw",
            Dependency::Process => "process",
            Dependency::Realtime => "realtime",
        })
    }
}

impl Serialize for Dependency {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Edge {
    pub from: u32,
    pub to: u32,
    /// The operations at both ends, or [`NIL`].
    pub ops: [u32; 2],
    pub dependency: Dependency,
    /// The order that the dependency relies on.
    pub order: Order,
}

impl Edge {
    /// Creates an edge of the process order or of the real-time order.
    pub fn ordering(from: u32, to: u32, order: Order) -> Edge {
        let dependency = if order == Order::Process { Dependency::Process } else { Dependency::Realtime };
        Edge { from, to, ops: [NIL; 2], dependency, order }
    }
}

pub(super) struct Graph {
    pub transactions: u32,
    pub nodes: u32,
    /// The edges out of each node.
    pub edges: Groups<Edge>,
}

/// The part of the graph whose cycles are anomalies of `kind` or worse.
///
/// Its vertices are *states*. To exclude adjacent anti-dependencies, each node has a second state, which an
/// anti-dependency enters and none leaves. For the other kinds, the states are the nodes.
#[derive(Clone, Copy)]
pub(super) struct View<'g> {
    pub graph: &'g Graph,
    pub kind: AnomalyKind,
    pub order: Order,
}

impl View<'_> {
    fn shift(self) -> u32 {
        u32::from(matches!(self.kind, AnomalyKind::GSingle | AnomalyKind::GNonadjacent))
    }

    pub fn states(self) -> usize {
        (self.graph.nodes as usize) << self.shift()
    }

    /// The state of `node` that every dependency may leave.
    pub fn state(self, node: u32) -> u32 {
        node << self.shift()
    }

    pub fn node(self, state: u32) -> u32 {
        state >> self.shift()
    }

    /// The state to which `edge` leads from `state`, if the view has that edge.
    #[inline]
    pub fn follow(self, state: u32, edge: &Edge) -> Option<u32> {
        let is_allowed = match edge.dependency {
            Dependency::WriteRead => self.kind > AnomalyKind::G0,
            Dependency::ReadWrite => {
                self.kind > AnomalyKind::G1c
                    && (state & self.shift() == 0 || edge.from >= self.graph.transactions)
            }
            _ => true,
        };
        let second = self.shift() & u32::from(edge.dependency == Dependency::ReadWrite);
        (is_allowed && edge.order <= self.order).then(|| self.state(edge.to) | second)
    }

    /// Finds the components with Tarjan's algorithm, without recursion. `within` has the components of a larger view.
    pub fn components(self, within: Option<&Components>) -> Components {
        const DONE: u32 = NIL;
        let is_candidate = |state| within.is_none_or(|larger| larger.is_cyclic[self.node(state) as usize]);
        let mut found = Components {
            of: vec![NIL; self.states()],
            is_cyclic: vec![false; self.graph.nodes as usize],
            count: 0,
        };
        // The lowest visit number that each state is known to reach; 0 before its visit.
        let mut low = vec![0; self.states()];
        let (mut path, mut open, mut visits) = (Vec::new(), Vec::new(), 0);
        // Most edges point forward in time, so starting with the last transaction keeps the path short.
        for root in (0..self.graph.transactions).rev().map(|node| self.state(node)) {
            let mut entered = Some(root).filter(|root| low[*root as usize] == 0 && is_candidate(*root));
            loop {
                if let Some(state) = entered.take() {
                    visits += 1;
                    low[state as usize] = visits;
                    path.push((state, visits, open.len(), self.graph.edges.of(self.node(state)).iter()));
                    open.push(state);
                }
                let Some((state, visit, depth, edges)) = path.last_mut() else { break };
                let state = *state as usize;
                for next in edges.filter_map(|edge| self.follow(state as u32, edge)) {
                    match low[next as usize] {
                        0 if is_candidate(next) => {
                            entered = Some(next);
                            break;
                        }
                        0 => {}
                        reached => low[state] = low[state].min(reached),
                    }
                }
                if entered.is_some() {
                    continue;
                }
                if low[state] == *visit {
                    let is_cycle = open.len() > *depth + 1;
                    for member in open.drain(*depth..) {
                        low[member as usize] = DONE;
                        if is_cycle {
                            found.of[member as usize] = found.count;
                            found.is_cyclic[self.node(member) as usize] = true;
                        }
                    }
                    found.count += u32::from(is_cycle);
                }
                path.pop();
                if let Some((parent, ..)) = path.last() {
                    low[*parent as usize] = low[*parent as usize].min(low[state]);
                }
            }
        }
        found
    }
}

/// The strongly connected components of a view that contain a cycle.
pub(super) struct Components {
    /// The component of each state, or [`NIL`].
    pub of: Vec<u32>,
    /// Whether each node is on a cycle.
    is_cyclic: Vec<bool>,
    pub count: u32,
}
