//! Replaces random message loss, duplication and reordering by explicit decisions.
//!
//! A rate picks its messages by their position on the link, so removing an operation moves the loss to another message
//! and the failure disappears. A decision such as "the reply to write 3 of c1 is lost" stays with its message.

use std::ops::Range;

use eraft_env::link::Party;
use eraft_sim_plan::scenario::fault::{Decision, Effect};
use eraft_sim_plan::scenario::{Action, ActionKind, Direction, MessageKind, Target};
use eraft_sim_plan::scene::traffic::{Message, Numbering, Sent};
use eraft_sim_plan::schedule::{FaultEvent, Operation, OperationKind, Plan};
use eraft_testbed_core::Case;

use super::Shrinker;
use crate::runner::RunError;

/// The faults that apply a rate to messages.
const RATES: [ActionKind; 3] = [ActionKind::NetLoss, ActionKind::NetDuplicate, ActionKind::NetReorder];
/// This many of the last decisions are each tried alone.
const ALONE_MAX: usize = 12;
/// A run with more decisions is too expensive to minimize. A later round tries again with a smaller run.
const MINIMIZED_MAX: usize = 48;
/// If the failure needs more decisions, the plan keeps its rates, which are easier to read.
const KEPT_MAX: usize = 3;
/// The number of clients for which a lost reply is tried.
const WRITERS_MAX: usize = 2;
/// A decision starts counting in a gap between two messages that is at least this long, so that a small shift in timing
/// does not change its message.
const GAP_MS_MIN: u64 = 4;

impl Shrinker<'_, '_> {
    /// Replaces all rates by the few decisions that the failure needs, if there are such decisions.
    pub(super) fn explicit_decisions(&mut self) -> Result<(), RunError> {
        let Some(calm) = without_rates(&self.best.plan).filter(|_| !self.is_over()) else { return Ok(()) };
        let sent = self.record()?.1;
        let effects = effects_in(&sent, &calm);
        let with = |effects: &[(usize, Effect)]| Case {
            plan: with_decisions(&calm, &sent, effects),
            seed: self.best.seed,
        };
        let mut candidates: Vec<Case<Plan>> = effects.chunks(1).rev().take(ALONE_MAX).map(with).collect();
        let alone = candidates.len();
        if (2..=MINIMIZED_MAX).contains(&effects.len()) {
            candidates.push(with(&effects));
        }
        let before = (self.best.clone(), self.outcome.clone());
        if self.try_first(&candidates)? != Some(alone) {
            return Ok(());
        }
        let is_decision = |fault: &FaultEvent| Decision::of(&fault.action).is_some();
        let count = |plan: &Plan| plan.faults.iter().filter(|fault| is_decision(fault)).count();
        self.remove(0, count, |plan, range| {
            let (mut plan, mut place) = (plan.clone(), 0..);
            plan.faults
                .retain(|fault| !is_decision(fault) || place.next().is_none_or(|at| !range.contains(&at)));
            plan
        })?;
        if count(&self.best.plan) > KEPT_MAX {
            (self.best, self.outcome) = before;
        }
        Ok(())
    }

    /// Tries one lost reply in place of all faults. A partition, a pause or a reset often matters only because it makes
    /// a client retry a write that has already been applied.
    pub(super) fn lost_reply(&mut self) -> Result<(), RunError> {
        let plan = &self.best.plan;
        let calm = without_rates(plan);
        if calm.is_none() && plan.faults.iter().all(|fault| Decision::of(&fault.action).is_some()) {
            return Ok(());
        }
        let calm = calm.unwrap_or_else(|| plan.clone());
        let of_client = |client: u64| {
            let fault = FaultEvent {
                id: "lost_reply".to_owned(),
                at_ms: 0,
                after: None,
                delay_after_ms: 0,
                action: Action::NetLoseOne { message: MessageKind::WriteReply, number: 1 },
                target: Target::Clients(vec![client]),
                direction: Direction::Both,
                duration_ms: None,
            };
            let plan =
                Plan { kinds: vec![fault.kind().id().to_owned()], faults: vec![fault], ..calm.clone() };
            Case { plan, seed: self.best.seed }
        };
        let writers = (1..).zip(&plan.operations).filter(|(_, operations)| operations.iter().any(is_write));
        let candidates: Vec<Case<Plan>> =
            writers.take(WRITERS_MAX).map(|(client, _)| of_client(client)).collect();
        self.try_first(&candidates).map(drop)
    }
}

fn is_write(operation: &Operation) -> bool {
    operation.kind != OperationKind::Get
}

/// Returns `plan` without random loss, duplication and reordering, or `None` if it has none.
fn without_rates(plan: &Plan) -> Option<Plan> {
    let mut calm = plan.clone();
    let network = &mut calm.configuration.network;
    (network.loss, network.duplicate, network.reorder) = (0.0, 0.0, 0.0);
    calm.faults.retain(|fault| !RATES.contains(&fault.kind()));
    (calm != *plan).then_some(calm)
}

fn sent_ms(sent: &Sent) -> u64 {
    u64::try_from(sent.at.as_millis()).unwrap_or(u64::MAX)
}

/// Lists the random effects in the fault phase, each with the position of its message in `sent`.
fn effects_in(sent: &[Sent], plan: &Plan) -> Vec<(usize, Effect)> {
    let is_in_phase =
        |sent: &&Sent| !plan.steps.is_empty() || sent_ms(sent) < plan.configuration.phases.safety_ms;
    let in_phase = sent.iter().take_while(is_in_phase).enumerate();
    in_phase.flat_map(|(place, sent)| sent.effects.iter().map(move |effect| (place, *effect))).collect()
}

/// Returns `plan` with a decision for each of `effects`.
fn with_decisions(plan: &Plan, sent: &[Sent], effects: &[(usize, Effect)]) -> Plan {
    let mut plan = plan.clone();
    for (number, (place, effect)) in (1..).zip(effects) {
        let Some(fault) = decision_for(format!("decision#{number}"), &sent[..=*place], *effect) else {
            continue;
        };
        let kind = fault.kind().id().to_owned();
        if !plan.kinds.contains(&kind) {
            plan.kinds.push(kind);
        }
        plan.faults.push(fault);
    }
    plan.faults.sort_by_key(|fault| fault.at_ms);
    plan
}

/// Returns the decision that applies `effect` to the last message of `sent`.
///
/// Writes are counted from the start of the run, and [`renumber`] follows the removal of earlier ones. Other messages
/// are counted from shortly before they are sent, because the number of earlier ones changes with every operation.
fn decision_for(id: String, sent: &[Sent], effect: Effect) -> Option<FaultEvent> {
    let Message { from, to, kind, .. } = sent.last()?.message;
    let times = |party: Party, direction: Direction| -> Vec<u64> {
        let mut numbering = Numbering::new(kind, vec![party], direction);
        sent.iter().filter(|sent| numbering.count(&sent.message).is_some()).map(sent_ms).collect()
    };
    let (party, direction) = match (from, to) {
        (Party::Client(_), _) => (from, Direction::From),
        (_, Party::Client(_)) => (to, Direction::To),
        // The end with fewer messages is usually the follower, whose messages are not mixed with those of its peers.
        _ if times(from, Direction::From).len() < times(to, Direction::To).len() => (from, Direction::From),
        _ => (to, Direction::To),
    };
    let (at_ms, direction) = if kind.is_numbered_by_write() {
        (0, Direction::Both)
    } else {
        let times = times(party, direction);
        let gap = times.windows(2).rfind(|pair| pair[1] - pair[0] >= GAP_MS_MIN);
        (gap.map_or(0, |pair| pair[0].midpoint(pair[1])), direction)
    };
    let mut numbering = Numbering::new(kind, vec![party], direction);
    let mut number = None;
    for sent in sent.iter().filter(|sent| sent_ms(sent) >= at_ms) {
        number = numbering.count(&sent.message);
    }
    Some(FaultEvent {
        id,
        at_ms,
        after: None,
        delay_after_ms: 0,
        action: Decision { effect, message: kind, number: number? }.action(),
        target: match party {
            Party::Node(node) => Target::Nodes(vec![node.0]),
            Party::Client(client) => Target::Clients(vec![client]),
        },
        direction,
        duration_ms: None,
    })
}

/// Keeps each decision with its write when the operations `removed` of the client at position `client` are removed.
/// Call this before removing them. A decision whose own write is removed moves to the next write.
pub(super) fn renumber(plan: &mut Plan, client: usize, removed: &Range<usize>) {
    let Some(operations) = plan.operations.get(client) else { return };
    let target = Target::Clients(vec![client as u64 + 1]);
    for fault in plan.faults.iter_mut().filter(|fault| fault.at_ms == 0 && fault.target == target) {
        let Some(decision) = Decision::of(&fault.action) else { continue };
        if !decision.message.is_numbered_by_write() {
            continue;
        }
        let writes = (0..).zip(operations).filter(|(_, operation)| is_write(operation));
        let earlier = (1..decision.number).zip(writes);
        let gone = earlier.filter(|(_, (place, _))| removed.contains(place)).count() as u64;
        fault.action = Decision { number: decision.number - gone, ..decision }.action();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use eraft_base::types::NodeId;
    use eraft_sim_plan::scenario::Scenario;

    use super::*;
    use crate::shrink::work::Work;

    #[test]
    fn decision_between_nodes_counts_from_the_last_gap_at_the_follower() {
        let sent = [(100, 2), (100, 3), (200, 3), (200, 2), (201, 2)].map(|(at_ms, to)| {
            let (from, to) = (Party::Node(NodeId(1)), Party::Node(NodeId(to)));
            let message = Message { from, to, kind: MessageKind::Append, write: None };
            Sent { at: Duration::from_millis(at_ms), message, effects: Vec::new() }
        });
        let fault = decision_for(String::new(), &sent, Effect::Lose).unwrap();
        assert_eq!(fault.action, Action::NetLoseOne { message: MessageKind::Append, number: 2 });
        assert_eq!(
            (fault.at_ms, fault.target, fault.direction),
            (150, Target::Nodes(vec![2]), Direction::To)
        );
    }

    #[test]
    fn decision_stays_with_its_write_when_other_operations_are_removed() {
        let text = "[[faults]]\nat_ms = 0\naction = \"net.lose_one\"\ntarget = \"c1\"\n\
                    message = \"write_reply\"\nnumber = 3\n";
        let mut plan = Plan::new(&Scenario::parse("s.toml", text).unwrap(), 1);
        let operation = |word| Operation::try_from(format!("{word} k0 after 0ms")).unwrap();
        plan.operations = vec![["put", "get", "cas", "append", "put"].map(operation).to_vec(); 2];
        let number_without = |client, removed| {
            let mut plan = plan.clone();
            Work::Operations.remove(&mut plan, client, removed);
            Decision::of(&plan.faults[0].action).unwrap().number
        };
        assert_eq!([0..1, 1..2, 0..3, 4..5].map(|removed| number_without(0, removed)), [2, 3, 1, 3]);
        assert_eq!(number_without(1, 0..3), 3, "operations of another client");
    }
}
