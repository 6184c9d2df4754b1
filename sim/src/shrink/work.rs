//! A uniform view of a plan's client operations and operator commands as lists of steps with pauses, so that
//! all can be shrunk in the same way.

use std::ops::Range;

use eraft_sim_plan::scenario::Command;
use eraft_sim_plan::schedule::{Operation, Plan};

use super::decisions::renumber;

/// The lists of one phase: one for each client or operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Of clients, while faults happen.
    Operations,
    /// Of clients, after the faults.
    LivenessOperations,
    /// Of operators, while faults happen.
    Commands,
    /// Of operators, after the faults.
    LivenessCommands,
}

/// The total number of client operations, operator commands and final reads in a plan.
pub fn operations_of(plan: &Plan) -> usize {
    let workload = &plan.configuration.workload;
    let last_reads = if workload.clients > 0 { workload.keys } else { 0 };
    let lists = Work::ALL.iter().flat_map(|work| work.lengths(plan));
    lists.sum::<usize>() + usize::try_from(last_reads).unwrap_or(usize::MAX)
}

impl Work {
    pub(super) const ALL: [Work; 4] =
        [Work::Operations, Work::LivenessOperations, Work::Commands, Work::LivenessCommands];
    pub(super) const AFTER_THE_FAULTS: [Work; 2] = [Work::LivenessOperations, Work::LivenessCommands];
    pub(super) const OF_CLIENTS: [Work; 2] = [Work::Operations, Work::LivenessOperations];
    pub(super) const OF_OPERATORS: [Work; 2] = [Work::Commands, Work::LivenessCommands];

    /// The length of each list.
    pub(super) fn lengths(self, plan: &Plan) -> Vec<usize> {
        fn of<T>(lists: &[Vec<T>]) -> Vec<usize> {
            lists.iter().map(Vec::len).collect()
        }
        match self {
            Work::Operations => of(&plan.operations),
            Work::LivenessOperations => of(&plan.liveness_operations),
            Work::Commands => of(&plan.commands),
            Work::LivenessCommands => of(&plan.liveness_commands),
        }
    }

    /// Keeps only the first steps of each list.
    pub(super) fn truncate(self, plan: &mut Plan, length: usize) {
        fn cut<T>(lists: &mut [Vec<T>], length: usize) {
            lists.iter_mut().for_each(|list| list.truncate(length));
        }
        match self {
            Work::Operations => cut(&mut plan.operations, length),
            Work::LivenessOperations => cut(&mut plan.liveness_operations, length),
            Work::Commands => cut(&mut plan.commands, length),
            Work::LivenessCommands => cut(&mut plan.liveness_commands, length),
        }
    }

    /// Removes steps from one list. The next step then waits for their pauses too, so that it keeps its time.
    pub(super) fn remove(self, plan: &mut Plan, who: usize, steps: Range<usize>) {
        match self {
            Work::Operations => {
                renumber(plan, who, &steps);
                remove(&mut plan.operations, who, steps);
            }
            Work::LivenessOperations => remove(&mut plan.liveness_operations, who, steps),
            Work::Commands => remove(&mut plan.commands, who, steps),
            Work::LivenessCommands => remove(&mut plan.liveness_commands, who, steps),
        }
    }

    /// Removes the lists for which `stays` is false.
    pub(super) fn retain(self, plan: &mut Plan, stays: &dyn Fn(usize) -> bool) {
        fn keep<T>(lists: &mut Vec<T>, stays: &dyn Fn(usize) -> bool) {
            let mut who = 0..;
            lists.retain(|_| who.next().is_some_and(stays));
        }
        match self {
            Work::Operations => keep(&mut plan.operations, stays),
            Work::LivenessOperations => keep(&mut plan.liveness_operations, stays),
            Work::Commands => keep(&mut plan.commands, stays),
            Work::LivenessCommands => keep(&mut plan.liveness_commands, stays),
        }
    }
}

/// Removes the pauses of all clients and operators.
pub(super) fn without_pauses(plan: &mut Plan) {
    let operations = plan.operations.iter_mut().chain(&mut plan.liveness_operations);
    operations.flatten().for_each(|operation| operation.think_ms = 0);
    let commands = plan.commands.iter_mut().chain(&mut plan.liveness_commands);
    commands.flatten().for_each(|command| command.think_ms = 0);
}

/// A step with a pause before it.
trait Step {
    fn pause_ms(&mut self) -> &mut u64;
}

impl Step for Operation {
    fn pause_ms(&mut self) -> &mut u64 {
        &mut self.think_ms
    }
}

impl Step for Command {
    fn pause_ms(&mut self) -> &mut u64 {
        &mut self.think_ms
    }
}

fn remove<T: Step>(lists: &mut [Vec<T>], who: usize, steps: Range<usize>) {
    let Some(list) = lists.get_mut(who) else { return };
    let start = steps.start;
    let waited: u64 = list.drain(steps).map(|mut step| *step.pause_ms()).sum();
    if let Some(next) = list.get_mut(start) {
        *next.pause_ms() += waited;
    }
}
