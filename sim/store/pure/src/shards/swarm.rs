//! The randomized parameters of one run: cluster size, event rates and limits.

use crate::core::dice::Dice;

/// What the scheduler may do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// A message arrives.
    Deliver,
    /// A group's leader starts a task.
    Work,
    /// A group asks for its next config.
    Follow,
    /// A group reports its config.
    Report,
    /// An operator changes the config.
    Change,
    /// A client sends something.
    Client,
    /// A group fails over to a leader that knows nothing about in-flight tasks.
    Lead,
    /// A group stops, or comes back.
    Stop,
    /// The replica of a group that others may ask falls behind, or catches up.
    Lag,
    /// A config that is not due comes into a group's log.
    Stray,
}

/// Slots of the table from which actions are drawn.
const SLOTS: usize = 256;

/// One run's character.
#[derive(Clone, Debug)]
pub(super) struct Swarm {
    pub groups: u64,
    pub shards: u64,
    pub clients: u64,
    /// The number of actions in the run.
    pub actions: usize,
    /// The percentage of messages that are dropped.
    pub drop_percent: usize,
    /// The percentage of messages that are duplicated.
    pub duplicate_percent: usize,
    /// The percentage of messages that are reordered.
    pub reorder_percent: usize,
    /// The percentage of operator commands that contain a mistake.
    pub error_percent: usize,
    /// The percentage of client requests sent to a random group.
    pub astray_percent: usize,
    /// The maximum number of key-value pairs per migration chunk.
    pub pairs_max: usize,
    /// The maximum number of concurrent tasks that a worker runs per source group.
    pub per_source_max: usize,
    /// The number of past configurations retained for operators.
    pub history_configs: u64,
    /// The percentage of configurations adopted while all members of the group support serving a shard until
    /// it is pulled.
    pub until_pulled_percent: usize,
    /// A bit for each group that supports live migration, from the lowest.
    pub live_groups: u64,
    table: Vec<Action>,
}

impl Swarm {
    /// Samples the parameters of a run.
    pub fn draw(dice: &mut Dice) -> Self {
        let weights = [
            (Action::Work, dice.pick(&[20, 40, 60])),
            (Action::Follow, dice.pick(&[8, 16, 30])),
            (Action::Report, dice.pick(&[0, 4, 10])),
            (Action::Change, dice.pick(&[1, 2, 4, 12])),
            (Action::Client, dice.pick(&[10, 30, 60])),
            (Action::Lead, dice.pick(&[0, 2, 8])),
            (Action::Stop, dice.pick(&[0, 0, 1, 2])),
            (Action::Lag, dice.pick(&[0, 2, 6])),
            (Action::Stray, dice.pick(&[0, 1, 2])),
        ];
        let mut table = vec![Action::Deliver; SLOTS];
        let chosen = weights.iter().flat_map(|(action, weight)| std::iter::repeat_n(*action, *weight));
        table.iter_mut().zip(chosen).for_each(|(slot, action)| *slot = action);
        Self {
            groups: dice.pick(&[2, 2, 3, 3, 4]),
            shards: dice.pick(&[1, 1, 2, 3, 5]),
            clients: dice.pick(&[1, 2, 3]),
            actions: dice.pick(&[150, 400, 1000, 2000]),
            drop_percent: dice.pick(&[0, 2, 10, 30]),
            duplicate_percent: dice.pick(&[0, 5, 20, 40]),
            reorder_percent: dice.pick(&[0, 20, 100]),
            error_percent: dice.pick(&[0, 10, 30]),
            astray_percent: dice.pick(&[0, 20, 60]),
            pairs_max: dice.pick(&[1, 1, 2, 100]),
            per_source_max: dice.pick(&[1, 2, 8]),
            history_configs: dice.pick(&[0, 0, 2, 100]),
            until_pulled_percent: dice.pick(&[0, 50, 100, 100]),
            // A separate generator, so that a seed has the same actions with either protocol.
            live_groups: Dice::new(dice.clone().below(1 << 30) as u64).pick(&[0, 0b1101, 0b1111, 0b1111]),
            table,
        }
    }

    /// Samples the next action.
    pub fn action(&self, dice: &mut Dice) -> Action {
        self.table[dice.below(SLOTS)]
    }
}
