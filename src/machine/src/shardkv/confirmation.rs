//! Decides whether a process of a shard group may rely on the config in its state. This module is pure.
//!
//! A node cannot tell a restart from a restore of its whole group from disk snapshots, after which the group would serve shards that it
//! has handed over. Each process therefore starts unconfirmed. It is confirmed by the controllers, by a running member that is confirmed,
//! or by an operator's consent. Nothing of this is stored, so a restored disk confirms nobody.
//!
//! A confirmation comes with the config that the group is known to have reached, and the process serves no keys before it has adopted that.

use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::ConfigNum;

/// The reason why a node serves none of its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The process is not confirmed.
    Confirmation,
    /// The node has not adopted this config, which its group has reached.
    Config(ConfigNum),
}

/// What one process knows about the configs that its group has reached.
#[derive(Clone, Debug, Default)]
pub struct Confirmation {
    is_confirmed: bool,
    has_consent: bool,
    /// The node serves no keys at an earlier config.
    required: ConfigNum,
    /// The latest config that a confirmed member has announced.
    announced: ConfigNum,
}

impl Confirmation {
    /// Records the answer of the controllers, according to which the group has `reached` that config.
    pub fn confirm(&mut self, reached: ConfigNum) {
        self.is_confirmed = true;
        self.require(reached);
    }

    /// Records evidence that the group has `reached` a config. That confirms nothing, because the group may have got further.
    pub fn require(&mut self, reached: ConfigNum) {
        self.required = self.required.max(reached);
    }

    /// Records an operator's consent to serve without the controllers. It does not override evidence of a later config.
    pub fn consent(&mut self) {
        (self.is_confirmed, self.has_consent) = (true, true);
    }

    /// Records that a confirmed member has announced `config`.
    pub fn hear(&mut self, config: ConfigNum, mutants: Mutants) {
        mutate!(mutants, (), FencingRestartAwaitsControllers => return);
        let config = mutate!(mutants, config, FencingMemberConfigIgnored => ConfigNum(0));
        self.announced = self.announced.max(config);
        if !self.is_confirmed {
            self.confirm(config);
        }
    }

    /// Whether the process is confirmed. It may still lack a config.
    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Whether an operator has given consent to this process.
    pub fn has_consent(&self) -> bool {
        self.has_consent
    }

    /// Returns what a node that has `adopted` that config waits for. Later announcements stop only a node that `leads`, because every
    /// follower learns of a commit after its leader.
    pub(super) fn wait(&self, adopted: ConfigNum, leads: bool) -> Option<Wait> {
        let needed = if leads { self.required.max(self.announced) } else { self.required };
        match self.is_confirmed {
            true => (adopted < needed).then_some(Wait::Config(needed)),
            false => Some(Wait::Confirmation),
        }
    }

    /// Returns the config with which a node that has `adopted` that one confirms other members. The group has adopted it, so it never
    /// makes a group wait that has lost no data.
    pub(super) fn announcement(&self, adopted: ConfigNum) -> Option<ConfigNum> {
        self.wait(adopted, false).is_none().then(|| adopted.max(self.announced))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: ConfigNum = ConfigNum(3);
    const LATEST: ConfigNum = ConfigNum(5);

    fn after_hearing(configs: &[ConfigNum], mutants: Mutants) -> Confirmation {
        let mut confirmation = Confirmation::default();
        configs.iter().for_each(|config| confirmation.hear(*config, mutants));
        confirmation
    }

    #[test]
    fn confirmation_is_not_given_by_evidence_and_not_passed_on_without_one() {
        let mut confirmation = Confirmation::default();
        confirmation.require(OLD);
        assert_eq!(confirmation.wait(LATEST, true), Some(Wait::Confirmation));
        assert_eq!(confirmation.announcement(LATEST), None);
    }

    #[test]
    fn confirmation_by_a_member_counts_from_the_config_of_that_member() {
        let confirmation = after_hearing(&[LATEST], Mutants::default());
        for leads in [false, true] {
            assert_eq!(confirmation.wait(OLD, leads), Some(Wait::Config(LATEST)));
            assert_eq!(confirmation.wait(LATEST, leads), None);
        }
        assert_eq!([OLD, LATEST].map(|adopted| confirmation.announcement(adopted)), [None, Some(LATEST)]);
    }

    #[test]
    fn confirmation_stops_only_a_leader_for_a_later_announcement_and_passes_it_on() {
        let confirmation = after_hearing(&[OLD, LATEST, OLD], Mutants::default());
        assert_eq!(
            [false, true].map(|leads| confirmation.wait(OLD, leads)),
            [None, Some(Wait::Config(LATEST))]
        );
        assert_eq!(confirmation.announcement(OLD), Some(LATEST));
    }

    #[test]
    fn confirmation_by_consent_yields_to_evidence_of_a_later_config() {
        let mut confirmation = Confirmation::default();
        confirmation.consent();
        assert_eq!(confirmation.wait(OLD, true), None);
        confirmation.require(LATEST);
        confirmation.consent();
        assert_eq!(confirmation.wait(OLD, true), Some(Wait::Config(LATEST)));
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn confirmation_mutants_ignore_a_member_or_its_config() {
        use eraft_base::mutants::MutantId::{FencingMemberConfigIgnored, FencingRestartAwaitsControllers};
        let wait = |mutant| after_hearing(&[LATEST], Mutants::with(mutant)).wait(OLD, true);
        assert_eq!(wait(FencingRestartAwaitsControllers), Some(Wait::Confirmation));
        assert_eq!(wait(FencingMemberConfigIgnored), None);
    }
}
