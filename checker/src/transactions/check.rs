//! Checks a history: infers its graph, looks for cycles in it, and then proves or refutes the remaining models.

use std::time::Instant;

use super::consistency::{Anomaly, AnomalyKind, Consistency, Order, Proof, listed};
use super::cycles::{Budget, search};
use super::history::{History, Outcome};
use super::infer::infer;
use super::proofs::Proofs;
use super::report::{Report, Verdict};
use crate::check::Options;
use crate::report::Limit;

/// The steps for improving the example of one anomaly are this many, plus one for each edge of the graph.
const NAMING_STEPS_MIN: u64 = 1 << 20;

const G_SINGLE: Anomaly = Anomaly { kind: AnomalyKind::GSingle, order: Order::None };
const INTERNAL: Anomaly = Anomaly { kind: AnomalyKind::Internal, order: Order::None };

impl History {
    /// Checks that the history satisfies all of `models`, or strict serializability if there are none.
    ///
    /// The dependency graph is checked in about linear time, regardless of `options`. [`Options::steps_max`] and
    /// [`Options::memory_bytes_max`] limit each further search, and [`Options::timeout`] limits all of them together. A model
    /// whose search reaches a limit is listed in [`Report::unproved`], and leaves the verdict undecided. With
    /// [`Options::verdict_only`], the report has no examples, and only the models that can affect the verdict are searched.
    pub fn check(&self, models: &[Consistency], options: &Options) -> Report {
        let models = if models.is_empty() { &[Consistency::StrictSerializable] } else { models };
        let deadline = options.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let (inference, graph) = infer(self);
        let mut found: Vec<Anomaly> =
            inference.facts.keys().map(|kind| Anomaly { kind: *kind, order: Order::None }).collect();
        let is_forbidden = |anomaly: Anomaly| models.iter().any(|model| model.forbids(anomaly));
        let is_single_decisive = is_forbidden(G_SINGLE)
            && !found
                .iter()
                .chain(&[Anomaly { kind: AnomalyKind::GNonadjacent, ..G_SINGLE }])
                .any(|one| is_forbidden(*one));
        let naming_steps =
            if options.verdict_only { 0 } else { NAMING_STEPS_MIN + graph.edges.items.len() as u64 };
        let naming_steps = naming_steps.min(options.steps_max);
        let single_steps = if is_single_decisive { options.steps_max } else { naming_steps };
        let cycles = search(self, &graph, &found, &Budget { naming_steps, single_steps, deadline });
        found.extend(cycles.shortest.keys());
        let mut proofs = Proofs::new(&inference, &graph, &found, options, deadline);
        proofs.decide(models);
        // A search that only confirms what the graph shows about the requested models is not worth a second example.
        let is_open = |model: &&Consistency| !found.iter().any(|one| model.forbids(*one));
        let is_new = |one: &&Anomaly| {
            !is_forbidden(**one) || models.iter().filter(is_open).any(|model| model.forbids(**one))
        };
        let mut found: Vec<Anomaly> =
            found.iter().chain(proofs.unavoidable.iter().filter(is_new)).copied().collect();
        found.sort_unstable();
        // A missed own write is also an internal anomaly. It keeps that name, which is Elle's, wherever that suffices.
        if models.iter().all(|model| model.forbids(INTERNAL)) {
            found.retain(|one| one.kind != AnomalyKind::MissedOwnWrite);
        }

        let select =
            |models: &[Consistency], is_selected: &dyn Fn(Consistency) -> bool| -> Vec<Consistency> {
                models.iter().copied().filter(|model| is_selected(*model)).collect()
            };
        let is_satisfied = |model| inference.dependencies > 0 && proofs.is_proved(model);
        let unproved = select(models, &|model| !is_satisfied(model) && !proofs.is_violated(model));
        let is_single_undecided = cycles.is_single_undecided
            && !proofs.is_proved(Consistency::ConsistentView)
            && models.iter().any(|model| model.forbids(G_SINGLE));
        let (forbidden, allowed): (Vec<Anomaly>, Vec<Anomaly>) =
            found.iter().partition(|one| is_forbidden(**one));
        let mut limit = None;
        let (verdict, reason) = if !forbidden.is_empty() {
            let broken = listed(select(models, &|model| proofs.is_violated(model)));
            (Verdict::Violation, format!("the history violates {broken}: found {}", listed(&forbidden)))
        } else if inference.dependencies == 0 {
            (Verdict::Undecided, NO_DEPENDENCIES.to_owned())
        } else if is_single_undecided {
            (Verdict::Undecided, NO_BUDGET.to_owned())
        } else if unproved.is_empty() {
            (Verdict::Valid, format!("proved that the history satisfies {}", listed(models)))
        } else {
            let causes: String =
                unproved.iter().map(|model| self.why_unproved(*model, &proofs, &mut limit)).collect();
            (Verdict::Undecided, format!("found no anomaly that violates {}{causes}", listed(models)))
        };
        let explained = forbidden.iter().filter(|_| !options.verdict_only).map(|anomaly| {
            match cycles.shortest.get(anomaly) {
                Some(cycle) => inference.explain_cycle(*anomaly, cycle),
                None if proofs.unavoidable.contains(anomaly) => {
                    inference.explain_core(*anomaly, &proofs.core(*anomaly))
                }
                None => inference.explain_fact(*anomaly),
            }
        });
        let count = |outcome| self.transactions.iter().filter(|one| one.outcome == outcome).count();
        Report {
            verdict,
            workload: self.workload,
            consistency: models.to_vec(),
            transactions: self.transactions.len() - count(Outcome::Fail),
            unknown: count(Outcome::Info),
            failed: count(Outcome::Fail),
            keys: self.keys.len(),
            dependencies: inference.dependencies,
            steps: cycles.steps + proofs.steps,
            anomalies: explained.collect(),
            allowed,
            satisfied: select(Consistency::ALL, &is_satisfied),
            violated: select(Consistency::ALL, &|model| proofs.is_violated(model)),
            unproved,
            unfinished: select(Consistency::ALL, &|model| proofs.is_unfinished(model)),
            reason,
            limit,
        }
    }

    /// Whether the history records `order`.
    pub(super) fn knows(&self, order: Order) -> bool {
        order == Order::None || self.has_invocations || (order == Order::Process && self.has_processes)
    }

    /// Says why `model` is neither proved nor violated, after a semicolon. Sets `limit` if that is the cause.
    fn why_unproved(&self, model: Consistency, proofs: &Proofs<'_>, limit: &mut Option<Limit>) -> String {
        let cause = match (model.proof(), proofs.exhausted) {
            (Proof::Through(stronger), _) if proofs.is_violated(stronger) => {
                format!(
                    "the checker can prove it only through {stronger}, which the history violates; pass --consistency \
                     {stronger} to see that anomaly, which may violate {model} too"
                )
            }
            (_, Some(exhausted)) if self.knows(model.order()) => {
                *limit = exhausted.limit();
                exhausted.to_string()
            }
            _ => format!(
                "the history has no invocations, so the order that the model requires is unknown; record them, or pass \
                 --consistency {} if the system does not promise that order",
                model.unordered()
            ),
        };
        format!("; {model} remains unproved, because {cause}")
    }
}

const NO_DEPENDENCIES: &str = "no dependency between two transactions could be inferred, so nothing was checked; make \
                               committed transactions read the keys that others write";

const NO_BUDGET: &str = "the search for a G-single cycle reached its limit; increase the limit of time or steps, or check \
                         snapshot-isolation, which needs no search";
