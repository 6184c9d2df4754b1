//! Proves or refutes the models that the anomalies of the dependency graph leave open.
//!
//! Every model first gets a search with a linear budget, the strongest first, because its proof covers the weaker ones.
//! While a requested model remains open, the searches that could decide it are repeated with growing budgets. These include
//! stronger models, which leave fewer choices, and weaker ones, which can be easier to refute.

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

/// Each round of searches has this many times the steps of the previous one.
const GROWTH: u64 = 8;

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
        models.retain(|model| history.knows(model.order()));
        let (mut steps_max, mut is_for_all) = (self.linear_steps(), !self.options.verdict_only);
        loop {
            // The searches of this round that more steps could finish.
            let mut unfinished = Vec::new();
            for model in models.iter().copied() {
                let Proof::Search(kind) = model.proof() else { continue };
                let anomaly = Anomaly { kind, order: model.order() };
                let is_wanted = is_for_all || self.could_decide(model, requested);
                if is_wanted && self.is_open(model) && !unfinished.contains(&anomaly) {
                    match self.search(model, anomaly, steps_max.min(self.options.steps_max)) {
                        Ok(()) => continue,
                        Err(limit) => self.exhausted = Some(limit),
                    }
                    unfinished.extend(matches!(self.exhausted, Some(Exhausted::Steps(_))).then_some(anomaly));
                }
            }
            if unfinished.is_empty() || steps_max >= self.options.steps_max {
                return;
            }
            (steps_max, is_for_all) = (steps_max.saturating_mul(GROWTH), false);
        }
    }

    fn is_open(&self, model: Consistency) -> bool {
        !self.is_violated(model) && !self.is_proved(model)
    }

    /// Whether a longer search would decide `model`.
    pub fn is_unfinished(&self, model: Consistency) -> bool {
        matches!(model.proof(), Proof::Search(_))
            && self.inference.history.knows(model.order())
            && self.is_open(model)
    }

    /// Whether the verdict for the `requested` models could depend on the search for `model`.
    fn could_decide(&self, model: Consistency, requested: &[Consistency]) -> bool {
        let is_related = |one: &Consistency| one.implies_order_of(model) || model.implies_order_of(*one);
        !requested.iter().any(|one| self.is_violated(*one))
            && requested.iter().any(|one| self.is_open(*one) && is_related(one))
    }

    fn search(&mut self, model: Consistency, anomaly: Anomaly, steps_max: u64) -> Result<(), Exhausted> {
        // The graph lacks only the order among appends that nobody read, and any serial order of them will do.
        if self.inference.history.workload == Workload::ListAppend && anomaly.kind == AnomalyKind::G2Item {
            self.proved.push(model);
            return Ok(());
        }
        let mut budget = self.budget(steps_max);
        let is_avoidable = self.inference.can_avoid(self.graph, anomaly, &mut budget);
        self.steps += budget.steps;
        if is_avoidable? {
            self.proved.push(model);
        } else {
            let adds_model = |other: &Anomaly| {
                Consistency::ALL.iter().any(|model| model.forbids(*other) && !model.forbids(anomaly))
            };
            self.unavoidable.retain(adds_model);
            self.unavoidable.push(anomaly);
        }
        Ok(())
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
