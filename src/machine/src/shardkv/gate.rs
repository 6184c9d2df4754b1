//! Decides which shards a restarted node must not serve, because its group may have handed them over. This module is pure.
//!
//! A node cannot tell a restart from a restore of its whole group from disk snapshots. In a snapshot, a shard can be `Leaving` although
//! its handover has ended since. The next owner therefore has the controllers record the handover before it takes the last data, and each
//! process reads these records once. A handover that is recorded later takes its last data from the state that this process continues.
//!
//! The gate also holds the process's [`Confirmation`], without which the node serves no shard at all.
//!
//! Invariant: a leader admits no request for a tenure whose handover was recorded before its process started, provided that the
//! controllers have answered, or that the group's logs or another group have shown the config that ended the tenure.

use std::collections::{BTreeMap, BTreeSet};

use super::confirmation::{Confirmation, Wait};
use super::migrate::{Next, Stage, Tenure};
use super::record::{load_adopted, load_all_tenures};
use crate::ctrler::Config;
use crate::view::{View, ViewError};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{ConfigNum, ShardId, Term};
use eraft_messages::ctrler::Handover;

/// The shards that a group is handing over, in one applied state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Outgoing {
    adopted: ConfigNum,
    /// Whether the group has no copy of any shard, and waits for none.
    is_empty: bool,
    /// The shards that the adopted config gives to the group.
    owned: BTreeSet<ShardId>,
    /// The epoch of each shard's oldest tenure that has a successor, and is served or will be once its data has arrived.
    epochs: BTreeMap<ShardId, ConfigNum>,
}

impl Outgoing {
    /// Reads the outgoing shards of the group in `view`.
    fn of(view: &dyn View) -> Result<Self, ViewError> {
        let mut owned = BTreeSet::new();
        let mut epochs = BTreeMap::new();
        let all = load_all_tenures(view)?;
        let is_empty = all.is_empty();
        for (shard, tenures) in all {
            if tenures.last().is_some_and(|tenure| tenure.next == Next::Stays) {
                owned.insert(shard);
            }
            let is_served = tenures.served(false, Mutants::default()).is_ok();
            let is_outgoing = |tenure: &&Tenure| match tenure.stage {
                Stage::Leaving => true,
                // A restored group can have a pull that never ends. It must not block a later tenure.
                Stage::Pulling(_) => !is_served && matches!(tenure.next, Next::Group(_)),
                Stage::Here | Stage::Deleting => false,
            };
            epochs.extend(tenures.0.values().find(is_outgoing).map(|tenure| (shard, tenure.epoch)));
        }
        Ok(Self { adopted: load_adopted(view)?.config, is_empty, owned, epochs })
    }
}

/// What one process knows about the handovers of its group.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct HandoverGate {
    /// Whether the process may rely on its config.
    pub confirmation: Confirmation,
    /// Whether the process has learned of its node's removal, so that it may miss any later handover.
    pub was_removed: bool,
    /// Whether `outgoing` has been read from a state.
    has_observed: bool,
    /// The controllers' records, once they have answered.
    recorded: Option<BTreeMap<ShardId, ConfigNum>>,
    outgoing: Outgoing,
    /// The latest config that another group has shown while the controllers were silent.
    of_other_group: Option<Config>,
    /// The last term in which the node has led, and has applied all earlier entries before it read `outgoing`.
    current_in: Option<Term>,
}

impl HandoverGate {
    /// Whether the controllers have answered.
    pub fn is_checked(&self) -> bool {
        self.recorded.is_some()
    }

    /// Stores the controllers' first answer.
    pub fn learn(&mut self, handovers: &[Handover]) {
        let entry = |handover: &Handover| (ShardId(handover.shard), ConfigNum(handover.epoch));
        self.recorded.get_or_insert_with(|| handovers.iter().map(entry).collect());
    }

    /// Notes a config that another group has adopted. A shard that it has reassigned may have passed through any number of groups since,
    /// none of which need have a trace of it.
    pub fn note_config(&mut self, config: Config) {
        if self.of_other_group.as_ref().is_none_or(|known| known.num < config.num) {
            self.of_other_group = Some(config);
        }
    }

    /// Reads the node's latest applied state.
    pub fn observe(&mut self, view: &dyn View) -> Result<(), ViewError> {
        self.outgoing = Outgoing::of(view)?;
        self.has_observed = true;
        // The state of a member that kept running can be replaced by that of a restored majority.
        self.confirmation.require(self.outgoing.adopted);
        Ok(())
    }

    /// Whether the config in `view` is not the observed one. This reads only one small record.
    pub fn has_other_config(&self, view: &dyn View) -> Result<bool, ViewError> {
        Ok(!self.has_observed || load_adopted(view)?.config != self.outgoing.adopted)
    }

    /// Records that the observed state has all entries before `term`, in which the node leads.
    pub fn set_current_in(&mut self, term: Term) {
        self.current_in = Some(term);
    }

    /// Whether the observed state has no shards.
    pub fn is_empty(&self) -> bool {
        self.outgoing.is_empty
    }

    /// Returns why the node, which `leads` or not, must refuse the requests for all shards. A node without shards waits for nothing.
    pub fn wait(&self, leads: bool) -> Option<Wait> {
        self.confirmation.wait(self.outgoing.adopted, leads).filter(|_| !self.is_empty())
    }

    /// Returns the config with which the node confirms other members. They lack the controllers' records, so it confirms nobody while
    /// only those show that one of its shards is gone. Nor does a removed node, which a restored group takes for a member again.
    pub fn announcement(&self) -> Option<ConfigNum> {
        let Outgoing { adopted, owned, .. } = &self.outgoing;
        let is_current =
            self.has_observed && !owned.iter().any(|shard| self.is_handed_over(*shard, *adopted));
        self.confirmation.announcement(*adopted).filter(|_| is_current && !self.was_removed)
    }

    /// Whether the node, which `leads` in that term if at all, may have unapplied entries that begin a handover of any shard. The
    /// controllers' answer makes that irrelevant, because it names the shards.
    pub fn may_lack_handovers(&self, leads: Option<Term>) -> bool {
        !self.is_checked() && (leads.is_none() || leads != self.current_in)
    }

    /// Whether the group's tenure of `shard` that began at `epoch` is known to have been handed over.
    pub fn is_handed_over(&self, shard: ShardId, epoch: ConfigNum) -> bool {
        self.recorded.as_ref().and_then(|recorded| recorded.get(&shard)).is_some_and(|ended| epoch < *ended)
    }

    /// Whether the node must refuse all requests for `shard`.
    pub fn withholds(&self, shard: ShardId, mutants: Mutants) -> bool {
        match self.is_checked() {
            true => self.has_obsolete_copy(shard),
            false => mutate!(mutants, self.is_outgoing(shard), FencingHandoverUnchecked => false),
        }
    }

    /// Whether `shard` is outgoing in the applied state, or by a config that the node lacks.
    fn is_outgoing(&self, shard: ShardId) -> bool {
        let placement = self.of_other_group.as_ref().and_then(|config| config.placement(shard));
        let is_reassigned = placement.is_some_and(|placement| placement.epoch > self.outgoing.adopted);
        self.outgoing.epochs.contains_key(&shard) || (is_reassigned && self.outgoing.owned.contains(&shard))
    }

    /// Whether the node may serve a copy of `shard` that was handed over, now or after further entries. No config after the recorded one
    /// begins such a tenure, and a frozen tenure stays frozen, so an outdated state errs on the safe side.
    fn has_obsolete_copy(&self, shard: ShardId) -> bool {
        let oldest = self.outgoing.epochs.get(&shard).copied().unwrap_or(self.outgoing.adopted);
        self.is_handed_over(shard, oldest)
    }

    /// The shards of the group for which [`Self::withholds`] is true.
    pub fn withheld(&self, mutants: Mutants) -> Vec<ShardId> {
        let held: BTreeSet<_> = self.outgoing.epochs.keys().chain(&self.outgoing.owned).copied().collect();
        held.into_iter().filter(|shard| self.withholds(*shard, mutants)).collect()
    }

    /// Whether the gate will never withhold a shard again.
    pub fn is_open(&self) -> bool {
        let recorded = self.recorded.as_ref();
        recorded.is_some_and(|recorded| !recorded.keys().any(|shard| self.has_obsolete_copy(*shard)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::World;
    use super::super::{ShardState, leaving_copies};
    use super::*;
    use eraft_messages::shardkv::{Confirm, Freeze, command::Operation};

    const MOVING: Handover = Handover { shard: 1, epoch: 2 };

    /// Returns a world in which group 1 serves both shards, and has not adopted config 2, which gives shard 1 to group 2.
    fn before_move() -> World {
        let mut world = World::new(2, 2);
        world.until_pulled = true;
        assert!(world.join(1));
        world.settle_all();
        assert!(world.join(2));
        world
    }

    fn observe(gate: &mut HandoverGate, world: &mut World) {
        gate.observe(&world.group(1).map).unwrap();
    }

    fn withheld(gate: &HandoverGate, mutants: Mutants) -> [bool; 2] {
        [0, 1].map(|shard| gate.withholds(ShardId(shard), mutants))
    }

    fn during_move() -> HandoverGate {
        let mut world = before_move();
        assert!(world.adopt_next(1));
        assert_eq!(world.group(1).state(1), [ShardState::Leaving]);
        let mut gate = HandoverGate::default();
        observe(&mut gate, &mut world);
        gate
    }

    #[test]
    fn gate_withholds_only_an_outgoing_shard_until_the_controllers_answer() {
        let mut gate = during_move();
        assert_eq!(withheld(&gate, Mutants::default()), [false, true]);
        assert_eq!(gate.withheld(Mutants::default()), [ShardId(1)]);
        gate.learn(&[Handover { epoch: 1, ..MOVING }]);
        gate.learn(&[MOVING]);
        assert_eq!(withheld(&gate, Mutants::default()), [false, false], "only the first answer counts");
        assert!(gate.is_open());
    }

    #[test]
    fn gate_withholds_a_recorded_shard_until_its_copy_is_frozen() {
        let mut world = before_move();
        let mut gate = HandoverGate::default();
        gate.learn(&[MOVING]);
        for is_adopted in [false, true] {
            assert!(!is_adopted || world.adopt_next(1));
            observe(&mut gate, &mut world);
            assert_eq!(withheld(&gate, Mutants::default()), [false, true], "{is_adopted}");
            assert!(!gate.is_open());
        }
        for Confirm { shard, epoch, by } in leaving_copies(&world.group(1).map).unwrap() {
            world.group(1).apply(Operation::Freeze(Freeze { shard, epoch, by }));
        }
        observe(&mut gate, &mut world);
        assert!(gate.is_open());
    }

    #[test]
    fn gate_withholds_a_shard_that_has_left_and_returned_by_the_config_of_another_group() {
        let mut world = before_move();
        assert!(world.leave(2));
        let mut gate = HandoverGate::default();
        observe(&mut gate, &mut world);
        gate.note_config(world.config().clone());
        gate.note_config(Config { num: ConfigNum(1), ..Config::empty(2) });
        assert_eq!(withheld(&gate, Mutants::default()), [false, true]);
        assert_eq!(gate.withheld(Mutants::default()), [ShardId(1)]);
        gate.learn(&[]);
        assert_eq!(withheld(&gate, Mutants::default()), [false, false], "it was never handed over");
    }

    #[test]
    fn gate_without_an_answer_needs_a_current_state_in_each_term() {
        let mut gate = HandoverGate::default();
        gate.set_current_in(Term(3));
        let may_lack =
            |gate: &HandoverGate| [None, Some(Term(3)), Some(Term(4))].map(|it| gate.may_lack_handovers(it));
        assert_eq!(may_lack(&gate), [true, false, true]);
        gate.learn(&[]);
        assert_eq!(may_lack(&gate), [false; 3]);
    }

    #[test]
    fn gate_waits_for_a_confirmation_unless_it_has_seen_a_state_without_shards() {
        let (mut gate, mut world) = (HandoverGate::default(), World::new(2, 2));
        assert_eq!(gate.wait(true), Some(Wait::Confirmation));
        observe(&mut gate, &mut world);
        assert_eq!((gate.wait(true), gate.announcement()), (None, None), "an empty disk confirms nobody");
        observe(&mut gate, &mut before_move());
        assert_eq!(gate.wait(true), Some(Wait::Confirmation));
    }

    #[test]
    fn gate_confirms_no_member_while_it_owns_a_shard_that_was_handed_over() {
        let (mut gate, mut world) = (HandoverGate::default(), before_move());
        gate.learn(&[MOVING]);
        gate.confirmation.confirm(ConfigNum(1));
        observe(&mut gate, &mut world);
        assert_eq!(gate.announcement(), None);
        assert!(world.adopt_next(1) && gate.has_other_config(&world.group(1).map).unwrap());
        observe(&mut gate, &mut world);
        assert_eq!(gate.announcement(), Some(ConfigNum(2)));
    }

    #[test]
    fn gate_of_a_removed_node_confirms_no_member() {
        let mut gate = during_move();
        gate.confirmation.consent();
        assert_eq!(gate.announcement(), Some(ConfigNum(2)));
        gate.was_removed = true;
        assert_eq!(gate.announcement(), None);
    }

    #[test]
    fn gate_waits_if_its_state_is_replaced_by_one_with_an_earlier_config() {
        let mut gate = during_move();
        gate.confirmation.consent();
        assert_eq!(gate.wait(false), None);
        observe(&mut gate, &mut before_move());
        assert_eq!((gate.wait(false), gate.announcement()), (Some(Wait::Config(ConfigNum(2))), None));
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn gate_mutant_withholds_too_little() {
        let mutants = Mutants::with(eraft_base::mutants::MutantId::FencingHandoverUnchecked);
        assert_eq!(withheld(&during_move(), mutants), [false, false]);
    }
}
