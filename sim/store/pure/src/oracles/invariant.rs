//! The interface of the oracles that the catalogue creates: those of Raft, of the controllers and of migrations.

use eraft_base::types::{NodeId, Term};

use super::{Applies, Class, ORACLES, Violation, configs, shards, suite};
use crate::diagnosis::Statement;

/// A property that holds after every step. It implements the methods of the steps that it concerns.
///
/// The entry's [`Applies`] says whose steps it gets: the controllers' if they are required, the shard groups' if shards are, and
/// otherwise those of a Raft group.
pub trait Invariant: Send {
    /// How often the invariant has compared something.
    fn judged(&self) -> u64;

    /// Checks a step of a Raft node.
    fn step(&mut self, _: &suite::Step<'_>) -> Result<(), Violation> {
        Ok(())
    }

    /// Forgets what a Raft node has promised, because its disk was replaced.
    fn forget(&mut self, _: NodeId) {}

    /// Notes that `node` was given evidence that `leader`, the leader of `term`, is down.
    fn leader_suspected(&mut self, _node: NodeId, _leader: NodeId, _term: Term) {}

    /// Checks a config that a controller has computed, before it is recorded.
    fn computed(&mut self, _: &configs::Computed<'_>) -> Result<(), Statement> {
        Ok(())
    }

    /// Checks a new config against its command. The error is a predicate of the controller.
    fn made(&mut self, _: &configs::Made<'_>) -> Result<(), Statement> {
        Ok(())
    }

    /// Checks a new config that records the new addresses of a group. The error is a predicate of the controller.
    fn relocated(&mut self, _: &configs::Relocated<'_>) -> Result<(), Statement> {
        Ok(())
    }

    /// Checks the controllers' answer to an operator.
    fn told(&mut self, _: &configs::Answer<'_>) -> Result<(), Statement> {
        Ok(())
    }

    /// Checks an entry that a shard group has applied.
    fn applied(&mut self, _: &shards::Step<'_>) -> Result<(), Statement> {
        Ok(())
    }
}

/// The component whose steps an invariant gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Component {
    Raft,
    Controllers,
    Shards,
}

/// The invariants of one component, with their IDs. Premises come last, because a violation of safety says more.
pub(super) struct Invariants(pub(super) Vec<(&'static str, Box<dyn Invariant>)>);

impl Invariants {
    pub(super) fn of(component: Component) -> Self {
        let component_of = |applies| match applies {
            Applies::WithControllers => Component::Controllers,
            Applies::WithShards => Component::Shards,
            _ => Component::Raft,
        };
        let mut oracles = Vec::from_iter(ORACLES.iter().filter(|it| component_of(it.applies) == component));
        oracles.sort_by_key(|oracle| oracle.class == Class::Premise);
        Self(oracles.into_iter().filter_map(|oracle| Some((oracle.id, oracle.invariant?()))).collect())
    }

    /// Calls `check` for each invariant, up to the first violation of one that `checks` selects.
    pub(super) fn check(
        &mut self,
        checks: &dyn Fn(&str) -> bool,
        check: impl Fn(&mut dyn Invariant) -> Result<(), Statement>,
    ) -> Result<(), Violation> {
        self.0.iter_mut().try_for_each(|(id, invariant)| judge(id, checks, check(invariant.as_mut())))
    }

    /// How often each invariant has compared something.
    pub(super) fn judged(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.0.iter().map(|(id, invariant)| (*id, invariant.judged()))
    }
}

/// Makes a violation of `oracle` from an error, if `checks` selects that oracle.
pub(super) fn judge(
    oracle: &str,
    checks: &dyn Fn(&str) -> bool,
    held: Result<(), Statement>,
) -> Result<(), Violation> {
    match held {
        // The messages list groups and shards, which the shrinker must be free to remove.
        Err(statement) if checks(oracle) => Err(Violation::new(oracle, statement).with_fingerprint(oracle)),
        _ => Ok(()),
    }
}
