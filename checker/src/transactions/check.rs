//! Checks a history: infers its graph, searches it, and decides every model from the anomalies found.

use std::time::Instant;

use super::consistency::{Anomaly, AnomalyKind, Consistency, Order, listed};
use super::cycles::{Budget, search};
use super::history::{History, Outcome, Workload};
use super::infer::{Inference, infer};
use super::report::{Report, Verdict};
use crate::check::Options;

/// The steps for improving the example of one anomaly are this many, plus one for each edge of the graph.
const NAMING_STEPS_MIN: u64 = 1 << 20;

const G_SINGLE: Anomaly = Anomaly { kind: AnomalyKind::GSingle, order: Order::None };

impl History {
    /// Checks that the history satisfies all of `models`, or strict serializability if there are none.
    ///
    /// The verdict takes about linear time and is not limited by `options`, unless a model forbids G-single but allows
    /// G-nonadjacent. [`Options::steps_max`] and [`Options::timeout`] limit the search for that cycle and for short
    /// examples. With [`Options::verdict_only`], the report has no examples.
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
        let hidden = self.hidden_cycle(&inference, &found);
        found.extend(hidden.as_ref().map(|(anomaly, _)| anomaly));
        found.sort_unstable();

        let (violated, open): (Vec<Consistency>, Vec<Consistency>) =
            Consistency::ALL.iter().partition(|model| found.iter().any(|anomaly| model.forbids(*anomaly)));
        let is_undecided = |model: &Consistency| {
            inference.dependencies == 0 || (cycles.is_single_undecided && model.forbids(G_SINGLE))
        };
        let (forbidden, allowed): (Vec<Anomaly>, Vec<Anomaly>) =
            found.iter().partition(|one| is_forbidden(**one));
        let (verdict, reason) = if !forbidden.is_empty() {
            let broken = listed(models.iter().filter(|model| violated.contains(model)));
            (Verdict::Violation, format!("the history violates {broken}: found {}", listed(&forbidden)))
        } else if models.iter().any(is_undecided) {
            (
                Verdict::Undecided,
                if inference.dependencies == 0 { NO_DEPENDENCIES } else { NO_BUDGET }.to_owned(),
            )
        } else {
            (
                Verdict::Valid,
                format!("found no anomaly that violates {}{}", listed(models), self.caveats(models)),
            )
        };
        let explained = forbidden.iter().filter(|_| !options.verdict_only).map(|anomaly| {
            match (cycles.shortest.get(anomaly), &hidden) {
                (Some(cycle), _) => inference.explain_cycle(*anomaly, cycle),
                (_, Some((named, members))) if named == anomaly => {
                    inference.explain_hidden_cycle(*anomaly, members)
                }
                _ => inference.explain_fact(*anomaly),
            }
        });
        let count = |outcome| self.transactions.iter().filter(|one| one.outcome == outcome).count();
        let is_checked = |model: &Consistency| model.is_fully_checked() && self.knows(model.order());
        Report {
            verdict,
            workload: self.workload,
            consistency: models.to_vec(),
            transactions: self.transactions.len() - count(Outcome::Fail),
            unknown: count(Outcome::Info),
            failed: count(Outcome::Fail),
            keys: self.keys.len(),
            dependencies: inference.dependencies,
            steps: cycles.steps,
            anomalies: explained.collect(),
            allowed,
            satisfied: open.into_iter().filter(|model| is_checked(model) && !is_undecided(model)).collect(),
            violated,
            reason,
        }
    }

    /// Looks for transactions on registers that have a cycle with every order of their writes, for the weakest serializable
    /// model that the `found` anomalies leave open.
    fn hidden_cycle(&self, inference: &Inference<'_>, found: &[Anomaly]) -> Option<(Anomaly, Vec<u32>)> {
        let models = [
            Consistency::StrictSerializable,
            Consistency::StrongSessionSerializable,
            Consistency::Serializable,
        ];
        let is_open = |model: &Consistency| {
            self.workload == Workload::RwRegister && !found.iter().any(|anomaly| model.forbids(*anomaly))
        };
        let search =
            |order| Some((Anomaly { kind: AnomalyKind::G2Item, order }, inference.unserializable(order)?));
        models.into_iter().filter(is_open).map(Consistency::order).map_while(search).last()
    }

    /// Whether the history records `order`.
    fn knows(&self, order: Order) -> bool {
        order == Order::None || self.has_invocations || (order == Order::Process && self.has_processes)
    }

    /// Describes the parts of `models` that cannot be checked, each preceded by a semicolon.
    fn caveats(&self, models: &[Consistency]) -> String {
        let caveat = |model: &Consistency| match model.is_fully_checked() {
            false => Some(format!("; {model} is checked only in part")),
            true if self.knows(model.order()) => None,
            true => Some(format!(
                "; the order that {model} requires is unknown, because the history has no invocations"
            )),
        };
        let registers =
            "; registers hide the order of most writes, so lists can reveal more anomalies".to_owned();
        models
            .iter()
            .filter_map(caveat)
            .chain((self.workload == Workload::RwRegister).then_some(registers))
            .collect()
    }
}

const NO_DEPENDENCIES: &str = "no dependency between two transactions could be inferred, so nothing was checked; make \
                               committed transactions read the keys that others write";

const NO_BUDGET: &str = "the search for a G-single cycle reached its limit; increase the limit of time or steps, or check \
                         snapshot-isolation, which needs no search";
