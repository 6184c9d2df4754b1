//! Proves or refutes the models that the anomalies of the dependency graph leave open.
//!
//! Every model first gets a search with a linear budget, the strongest first, because its proof covers the weaker ones.
//! Only the requested models then get the caller's whole budget.

use std::cmp::Reverse;
use std::time::Instant;

use super::consistency::{Anomaly, AnomalyKind, Consistency, Proof};
use super::graph::Graph;
use super::history::{History, Workload};
use super::infer::{Inference, infer};
use super::minimize::reduce;
use crate::check::Options;
use crate::engine::budget::{Budget, Exhausted};

/// The linear budget is this many steps, plus [`STEPS_PER_OP`] for each operation.
const STEPS_MIN: u64 = 1 << 20;
const STEPS_PER_OP: u64 = 32;

/// Reducing a violation to a few operations may take this many linear budgets.
const REDUCTION_BUDGETS: u64 = 32;

pub(super) struct Proofs<'a> {
    inference: &'a Inference<'a>,
    graph: &'a Graph,
    options: &'a Options,
    deadline: Option<Instant>,
    /// The anomalies that are known without a search.
    known: &'a [Anomaly],
    proved: Vec<Consistency>,
    /// The anomalies that no order avoids. None of them follows from another.
    pub unavoidable: Vec<Anomaly>,
    /// The limit that ended the last unfinished search.
    pub exhausted: Option<Exhausted>,
    pub steps: u64,
}

impl<'a> Proofs<'a> {
    pub fn new(
        inference: &'a Inference<'a>,
        graph: &'a Graph,
        known: &'a [Anomaly],
        options: &'a Options,
        deadline: Option<Instant>,
    ) -> Self {
        let (proved, unavoidable, exhausted, steps) = Default::default();
        Proofs { inference, graph, options, deadline, known, proved, unavoidable, exhausted, steps }
    }

    pub fn is_violated(&self, model: Consistency) -> bool {
        self.known.iter().chain(&self.unavoidable).any(|anomaly| model.forbids(*anomaly))
    }

    pub fn is_proved(&self, model: Consistency) -> bool {
        let is_covered = match model.proof() {
            Proof::Graph => true,
            Proof::Search(_) => self.proved.iter().any(|proved| proved.implies_order_of(model)),
            Proof::Through(stronger) => self.is_proved(stronger),
        };
        is_covered && !self.is_violated(model) && self.inference.history.knows(model.order())
    }

    pub fn decide(&mut self, requested: &[Consistency]) {
        let history = self.inference.history;
        let mut models = Consistency::ALL.to_vec();
        models.sort_by_key(|model| Reverse(model.strength()));
        // The searches that have run, each with its step limit.
        let mut tried = Vec::new();
        for (steps_max, is_for_all) in [(self.linear_steps(), !self.options.verdict_only), (u64::MAX, false)]
        {
            let steps_max = steps_max.min(self.options.steps_max);
            for model in models.iter().copied().filter(|model| history.knows(model.order())) {
                let Proof::Search(kind) = model.proof() else { continue };
                let anomaly = Anomaly { kind, order: model.order() };
                let helps = |one: &Consistency| {
                    !self.is_proved(*one) && (one.implies(model) || one.proof() == Proof::Through(model))
                };
                let is_needed =
                    requested.iter().any(helps) && !requested.iter().any(|one| self.is_violated(*one));
                let is_open = !self.is_violated(model) && !self.is_proved(model);
                if is_open && (is_for_all || is_needed) && !tried.contains(&(anomaly, steps_max)) {
                    tried.push((anomaly, steps_max));
                    self.search(model, anomaly, steps_max);
                }
            }
        }
    }

    fn search(&mut self, model: Consistency, anomaly: Anomaly, steps_max: u64) {
        // The graph lacks only the order among appends that nobody read, and any serial order of them will do.
        if self.inference.history.workload == Workload::ListAppend && anomaly.kind == AnomalyKind::G2Item {
            return self.proved.push(model);
        }
        let mut budget = self.budget(steps_max);
        match self.inference.can_avoid(self.graph, anomaly, &mut budget) {
            Ok(true) => self.proved.push(model),
            Ok(false) => {
                let adds_model = |other: &Anomaly| {
                    Consistency::ALL.iter().any(|model| model.forbids(*other) && !model.forbids(anomaly))
                };
                self.unavoidable.retain(adds_model);
                self.unavoidable.push(anomaly);
            }
            Err(limit) => self.exhausted = Some(limit),
        }
        self.steps += budget.steps;
    }

    fn linear_steps(&self) -> u64 {
        STEPS_MIN + STEPS_PER_OP * self.inference.history.ops.len() as u64
    }

    fn budget(&self, steps_max: u64) -> Budget {
        Budget::new(steps_max, self.options.memory_bytes_max, self.deadline)
    }

    /// Returns operations that cannot avoid `anomaly`. None can be removed, unless the budget has ended.
    pub fn core(&self, anomaly: Anomaly) -> Vec<u32> {
        let history: &History = self.inference.history;
        let mut kept = (0..history.ops.len() as u32).filter(|op| self.inference.is_committed(*op)).collect();
        let mut total = self.budget(REDUCTION_BUDGETS * self.linear_steps());
        reduce(&mut kept, |ops| {
            let (small, mut budget) = (history.restricted(ops), self.budget(self.linear_steps()));
            let (inference, graph) = infer(&small);
            let is_unavoidable = inference.can_avoid(&graph, anomaly, &mut budget) == Ok(false);
            let steps = budget.steps + (ops.len() + small.elements.len()) as u64;
            total.spend(steps, 0).ok().map(|()| is_unavoidable)
        });
        kept
    }
}
