//! The randomized parameters of one run: group size, event rates and limits. Some runs disable a kind of
//! event entirely, because a frequent event can mask bugs that appear only in its absence (swarm testing).

use eraft_base::mutants::Mutants;
use eraft_base::types::{NodeId, StoreId};
use eraft_raft::{Config, MemberRecord, Membership, Window};

use super::dice::Dice;

/// An action that the scheduler can choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A packet arrives.
    Deliver,
    /// A node's writes complete.
    Persist,
    /// An election timer fires.
    ElectionTimeout,
    /// A follower gets evidence, true or false, that its leader is down.
    Suspect,
    /// A leader's heartbeat timer fires.
    HeartbeatTimeout,
    /// Clients propose commands.
    Propose,
    /// A client reads.
    Read,
    /// An operator requests a leadership transfer.
    Transfer,
    /// A node makes its state durable.
    Flush,
    /// A node compacts its log.
    Compact,
    /// A node loses power.
    Crash,
    /// A node loses power, finds its state machine corrupt and wipes it.
    LoseState,
    /// A node loses power and comes back with an empty disk.
    ReplaceDisk,
    /// An operator requests a membership change.
    Change,
    /// A crashed node restarts.
    Restart,
    /// The network is partitioned.
    Partition,
    /// The partition heals.
    Heal,
}

/// Slots of the table from which actions are drawn.
const SLOTS: usize = 512;

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Swarm {
    /// The number of nodes. In runs with membership changes, some may start outside the group.
    pub nodes: usize,
    /// The initial membership.
    pub membership: Membership,
    /// The number of actions in the run.
    pub actions: usize,
    /// The percentage of packets that are dropped.
    pub drop_percent: usize,
    /// The percentage of packets that are duplicated.
    pub duplicate_percent: usize,
    /// The percentage of packets that are reordered.
    pub reorder_percent: usize,
    /// The percentage of crashes followed by an immediate restart.
    pub restart_at_once_percent: usize,
    table: Vec<Action>,
    append_entries_max: usize,
    append_bytes_max: usize,
    window: Window,
    uncommitted_bytes_max: usize,
    uncommitted_entries_max: u64,
    reads_max: usize,
}

impl Swarm {
    /// Samples the parameters of a run.
    pub fn draw(dice: &mut Dice) -> Self {
        let nodes = dice.pick(&[1, 2, 3, 3, 3, 3, 3, 4, 5, 5, 5]);
        let weights = [
            (Action::Persist, dice.pick(&[20, 60, 120])),
            (Action::ElectionTimeout, dice.pick(&[1, 2, 5, 20])),
            (Action::HeartbeatTimeout, dice.pick(&[2, 10, 30])),
            (Action::Propose, dice.pick(&[4, 15, 40])),
            (Action::Read, dice.pick(&[0, 4, 20])),
            (Action::Flush, dice.pick(&[0, 10, 40])),
            (Action::Compact, dice.pick(&[0, 5, 30])),
            (Action::Crash, dice.pick(&[0, 1, 1, 4])),
            (Action::Restart, dice.pick(&[1, 4, 10])),
            (Action::Partition, dice.pick(&[0, 1, 2, 4])),
            (Action::Heal, dice.pick(&[1, 2, 4])),
            (Action::Transfer, dice.pick(&[0, 0, 1, 4])),
            (Action::LoseState, dice.pick(&[0, 0, 0, 1, 2])),
        ];
        // Sample these weights from a copy of the RNG, so that runs without this fault keep their random
        // sequence.
        let mut aside = dice.clone();
        let replacing = aside.pick(&[0, 0, 0, 0, 1, 3]);
        // Membership does not change in runs that also destroy disks or states, because the check for whether
        // the group can tolerate such a loss uses the initial membership.
        let loses = replacing > 0
            || weights.contains(&(Action::LoseState, 1))
            || weights.contains(&(Action::LoseState, 2));
        let changing = if loses { 0 } else { aside.pick(&[0, 0, 2, 8]) };
        let spares = if changing > 0 { aside.pick(&[0, 1, 2]) } else { 0 };
        let suspecting = aside.pick(&[0, 0, 0, 3, 15]);
        let weights = weights.into_iter().chain([
            (Action::ReplaceDisk, replacing),
            (Action::Change, changing),
            (Action::Suspect, suspecting),
        ]);
        let mut table = vec![Action::Deliver; SLOTS];
        let chosen = weights.flat_map(|(action, weight)| std::iter::repeat_n(action, weight));
        table.iter_mut().zip(chosen).for_each(|(slot, action)| *slot = action);
        Self {
            nodes: nodes + spares,
            membership: recorded(membership(nodes, dice)),
            actions: dice.pick(&[300, 1000, 2000, 4000]),
            drop_percent: dice.pick(&[0, 1, 5, 20]),
            duplicate_percent: dice.pick(&[0, 0, 2, 10, 30]),
            reorder_percent: dice.pick(&[0, 10, 50, 100]),
            restart_at_once_percent: dice.pick(&[0, 50, 100]),
            table,
            append_entries_max: dice.pick(&[1, 2, 4, 1024]),
            append_bytes_max: dice.pick(&[1, 100, 1 << 20]),
            window: Window {
                appends_max: dice.pick(&[1, 2, 4, 64]),
                bytes_max: dice.pick(&[1, 100, 1000, 8 << 20]),
            },
            uncommitted_bytes_max: dice.pick(&[40, 1000, 64 << 20]),
            reads_max: dice.pick(&[1, 3, 1000]),
            uncommitted_entries_max: dice.pick(&[1, 8, 1000, 1000]),
        }
    }

    /// Samples the next action.
    pub fn action(&self, dice: &mut Dice) -> Action {
        self.table[dice.below(SLOTS)]
    }

    /// The configuration of node `id`.
    pub fn config(&self, id: NodeId, mutants: Mutants) -> Config {
        Config {
            append_entries_max: self.append_entries_max,
            append_bytes_max: self.append_bytes_max,
            window: self.window,
            uncommitted_bytes_max: self.uncommitted_bytes_max,
            reads_max: self.reads_max,
            uncommitted_entries_max: self.uncommitted_entries_max,
            mutants,
            ..Config::new(id)
        }
    }
}

/// The disk that `node` starts with.
pub(super) fn first_store(node: NodeId) -> StoreId {
    StoreId(node.0)
}

fn recorded(members: Membership) -> Membership {
    let record = |node| (node, MemberRecord { store: first_store(node), address: String::new() });
    Membership { records: members.members().into_iter().map(record).collect(), ..members }
}

/// Mostly plain voters; sometimes a learner, sometimes two sets of voters.
fn membership(nodes: usize, dice: &mut Dice) -> Membership {
    let all = || (1..=nodes as u64).map(NodeId);
    match dice.below(10) {
        0 | 1 if nodes > 1 => {
            let voters = nodes as u64 - 1;
            Membership {
                learners: all().filter(|node| node.0 > voters).collect(),
                ..Membership::of(all().filter(|node| node.0 <= voters))
            }
        }
        2 if nodes > 2 => {
            let in_first = dice.bits() | 1;
            let in_second = dice.bits() | 2;
            let member = |set: u64| all().filter(move |node| set >> (node.0 - 1) & 1 == 1);
            let both = in_first | in_second;
            Membership {
                voters: member(in_first).collect(),
                outgoing: member(in_second).collect(),
                learners: all().filter(|node| both >> (node.0 - 1) & 1 == 0).collect(),
                ..Membership::default()
            }
        }
        _ => Membership::of(all()),
    }
}
