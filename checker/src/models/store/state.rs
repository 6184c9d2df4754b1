//! Executes a call on the keys of one partition.
//!
//! No call records an expiry, or the handover of a lock to a waiter that has not yet learned of it. Both are assumed as late as
//! possible: only for the call whose result needs them. A key that is left alone can still do the same later, so no order is lost.

use std::collections::BTreeMap;

use super::Store;
use super::call::{Executed, Item};
use super::deadlines::{Deadline, NEVER};
use crate::models::kv::{KvState, holds};
use crate::value::Value;

/// What is known of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Version {
    Exactly(u64),
    Above(u64),
}

impl Version {
    /// A version from a reply, in which 0 is unknown.
    pub(super) fn reported(version: u64, otherwise: Version) -> Version {
        if version == 0 { otherwise } else { Version::Exactly(version) }
    }

    fn admits(self, reported: u64) -> bool {
        match self {
            _ if reported == 0 => true,
            Version::Exactly(version) => reported == version,
            Version::Above(version) => reported > version,
        }
    }

    /// The version of any later write.
    fn next(self) -> Version {
        Version::Above(self.lower_bound())
    }

    fn lower_bound(self) -> u64 {
        let (Version::Exactly(version) | Version::Above(version)) = self;
        version
    }
}

/// The state of one key. A missing key keeps a lower bound for its next version, which makes fencing tokens rise.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Cell {
    pub(super) value: KvState,
    pub(super) version: Version,
    created: Version,
    /// The earliest time at which the value may vanish.
    pub(super) expiry: u64,
}

impl Cell {
    fn missing_after(version: Version) -> Cell {
        Cell { value: KvState::Missing, version: version.next(), created: version.next(), expiry: NEVER }
    }

    fn exists(&self) -> bool {
        self.value != KvState::Missing
    }
}

/// One possible state of a partition. A key is absent until its first call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) cells: BTreeMap<Value, Cell>,
    /// The latest deadline that is assumed to have passed. No later call can have completed before it.
    pub(super) now: u64,
    /// The latest start of the calls so far. No later call can have ended before it.
    pub(super) started: u64,
}

impl World {
    pub(super) fn commit(&mut self, change: Change<'_>) {
        (self.now, self.started) = (change.now, change.started);
        self.cells.extend(change.cells.into_iter().map(|(key, cell)| (key.clone(), cell)));
    }
}

/// One possible effect of a call.
#[derive(Clone)]
pub(super) struct Change<'a> {
    cells: Vec<(&'a Value, Cell)>,
    now: u64,
    started: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Condition {
    /// `None` is a missing key.
    Value(Option<Value>),
    Exists,
    /// A version never repeats, so it also stands for the value with which a read has returned it.
    Version(u64, Option<Value>),
    Created(u64),
}

impl Condition {
    fn may_hold(&self, cell: &Cell) -> bool {
        match self {
            Condition::Value(value) => holds(&cell.value, value.as_ref()),
            Condition::Exists => cell.exists(),
            Condition::Version(version, value) => {
                cell.exists()
                    && cell.version.admits(*version)
                    && value.as_ref().is_none_or(|value| holds(&cell.value, Some(value)))
            }
            Condition::Created(version) => cell.exists() && cell.created.admits(*version),
        }
    }

    fn may_fail(&self, cell: &Cell) -> bool {
        match self {
            Condition::Version(version, _) => cell.version != Version::Exactly(*version),
            Condition::Created(version) => cell.created != Version::Exactly(*version),
            _ => !self.may_hold(cell),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Effect {
    Get,
    /// Without a deadline, the key keeps the one that it has.
    Put(Value, Option<Deadline>),
    Append(Value),
    Delete,
}

impl Effect {
    /// Whether the outcome depends on the previous state of the key.
    pub(super) fn extends(&self) -> bool {
        matches!(self, Effect::Append(_) | Effect::Put(_, None))
    }
}

/// The part of a call that concerns one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Access {
    pub(super) key: Value,
    pub(super) conditions: Vec<Condition>,
    /// The steps after failed and after successful comparisons, each with the position of its result.
    pub(super) branches: [Vec<(usize, Effect)>; 2],
    /// For a read that may have been the key's first call, the key as it was read, and its deadline.
    pub(super) initial: Option<(Option<Item>, Deadline)>,
    pub(super) sequence: Option<Sequence>,
}

/// The place of a write among those whose versions are known. It also holds if a search ignores the write's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Sequence {
    /// The version of a write that comes earlier, or 0.
    pub(super) follows: u64,
    pub(super) version: u64,
}

impl Access {
    pub(super) fn effects(&self, succeeded: bool) -> impl Iterator<Item = &Effect> {
        self.branches[usize::from(succeeded)].iter().map(|(_, effect)| effect)
    }

    pub(super) fn writes(&self, succeeded: bool) -> bool {
        self.effects(succeeded).any(|effect| *effect != Effect::Get)
    }
}

/// A lock call that may have held its key without learning of it: it gave up, or the key was deleted before it got its reply.
#[derive(Clone, Debug)]
pub(super) struct Waiter {
    pub(super) value: Value,
    pub(super) deadline: Deadline,
    pub(super) start: u64,
    pub(super) end: u64,
}

/// What a branch requires of the conditions on one key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Required {
    AllHold,
    OneFails,
    Nothing,
}

/// One branch of a call.
pub(super) struct Execution<'a> {
    pub(super) model: &'a Store,
    pub(super) accesses: &'a [Access],
    pub(super) succeeded: bool,
    pub(super) executed: Option<&'a Executed>,
    /// The time by which the call had taken effect.
    pub(super) latest: u64,
    /// The call's interval, for comparisons with that of a [`Waiter`].
    pub(super) start: u64,
    pub(super) end: u64,
    /// Whether the call discards all that is known of versions and of the time, so that it can be a blind write.
    pub(super) forgets: bool,
    /// Whether [`World::started`] is kept up to date.
    pub(super) counts_start: bool,
}

impl<'a> Execution<'a> {
    /// Returns the possible effects in `world`.
    pub(super) fn changes(&self, world: &World) -> Vec<Change<'a>> {
        if world.now > self.latest && !self.forgets {
            return Vec::new();
        }
        if self.succeeded {
            return self.combine(world, |_| Required::AllHold);
        }
        let mut all = Vec::new();
        for failing in self.accesses.iter().filter(|access| !access.conditions.is_empty()) {
            let required = |access: &Access| {
                if access.key == failing.key { Required::OneFails } else { Required::Nothing }
            };
            let changes = self.combine(world, required);
            let cell = world.cells.get(&failing.key);
            if !changes.is_empty() && self.run(failing, cell, Required::OneFails).is_some() {
                // No other key needs to expire for a comparison to fail.
                return changes;
            }
            all.extend(changes);
        }
        all
    }

    /// Returns all combinations of the outcomes for each key.
    fn combine(&self, world: &World, required: impl Fn(&Access) -> Required) -> Vec<Change<'a>> {
        let now = if self.forgets { 0 } else { world.now };
        let started = if self.counts_start { world.started.max(self.start) } else { 0 };
        let mut changes = vec![Change { cells: Vec::new(), now, started }];
        for access in self.accesses {
            let outcomes = self.outcomes(access, world.cells.get(&access.key), required(access));
            let copies = changes.into_iter().flat_map(|change| std::iter::repeat_n(change, outcomes.len()));
            let extend = |(mut change, (cell, now)): (Change<'a>, &(Cell, u64))| {
                change.cells.push((&access.key, cell.clone()));
                change.now = change.now.max(*now);
                change
            };
            changes = copies.zip(outcomes.iter().cycle()).map(extend).collect();
        }
        changes
    }

    /// Returns the states that the key may have afterwards, each with the time that must have passed.
    fn outcomes(&self, access: &Access, cell: Option<&Cell>, required: Required) -> Vec<(Cell, u64)> {
        let mut outcomes = Vec::from_iter(self.run(access, cell, required).map(|after| (after, 0)));
        let extends = access.effects(self.succeeded).any(Effect::extends);
        let is_settled = |outcomes: &[(Cell, u64)]| !outcomes.is_empty() && !extends;
        let Some(cell) = cell.filter(|_| !is_settled(&outcomes)) else { return outcomes };
        let missing = Cell::missing_after(cell.version);
        let now = if cell.exists() { cell.expiry } else { 0 };
        if now > self.latest {
            return outcomes;
        }
        if cell.exists() {
            outcomes.extend(self.run(access, Some(&missing), required).map(|after| (after, now)));
        }
        if !is_settled(&outcomes) {
            let waiters = self.model.facts.waiters.get(&access.key).into_iter().flatten();
            for waiter in waiters.filter(|waiter| waiter.start <= self.end && self.start <= waiter.end) {
                let value = self.model.kv.state_of(&waiter.value);
                let held = Cell { value, expiry: self.model.earliest(waiter.deadline), ..missing };
                outcomes.extend(self.run(access, Some(&held), required).map(|after| (after, now)));
            }
        }
        outcomes
    }

    /// Executes the branch on one key. Returns `None` if the conditions or the results rule out `cell`.
    fn run(&self, access: &Access, cell: Option<&Cell>, required: Required) -> Option<Cell> {
        let Some(cell) = cell else { return self.run_first(access) };
        let is_possible = match required {
            Required::AllHold => access.conditions.iter().all(|condition| condition.may_hold(cell)),
            Required::OneFails => access.conditions.iter().any(|condition| condition.may_fail(cell)),
            Required::Nothing => true,
        };
        is_possible.then(|| self.run_steps(access, cell.clone()))?
    }

    /// Executes the branch on a key whose initial value is not yet known. Each recorder reads a key before it uses it, so only a
    /// read must be possible here. Writes are accepted too, because the engine may place a blind write anywhere.
    fn run_first(&self, access: &Access) -> Option<Cell> {
        let missing = Cell::missing_after(Version::Above(0));
        match (&access.initial, access.effects(self.succeeded).next()) {
            (Some((None, _)), _) | (None, Some(Effect::Put(..))) => self.run_steps(access, missing),
            (Some((Some(item), deadline)), _) => Some(Cell {
                value: self.model.kv.state_of(item.value.as_ref()?),
                version: Version::reported(item.version, missing.version),
                created: Version::reported(item.created, missing.created),
                expiry: self.model.earliest(*deadline),
            }),
            (None, Some(Effect::Append(_))) => {
                self.run_steps(access, Cell { value: KvState::Unobserved, ..missing })
            }
            (None, Some(Effect::Delete)) => Some(missing),
            (None, Some(Effect::Get) | None) => None,
        }
    }

    fn run_steps(&self, access: &Access, mut cell: Cell) -> Option<Cell> {
        let kv = &self.model.kv;
        if self.forgets {
            (cell.version, cell.created) = (Version::Above(0), Version::Above(0));
        }
        if access.sequence.is_some_and(|it| cell.version.lower_bound() < it.follows) {
            return None;
        }
        // All writes of one transaction may have the same version.
        let mut is_written = false;
        for (position, effect) in &access.branches[usize::from(self.succeeded)] {
            let result = self.executed.and_then(|executed| executed.results.get(*position));
            let item = result.and_then(Option::as_ref);
            let (version, created) = item.map_or((0, 0), |item| (item.version, item.created));
            let has_versions =
                |own: Version| is_written || own.admits(version) && cell.created.admits(created);
            let (value, expiry) = match effect {
                Effect::Get => {
                    let has_value = holds(&cell.value, item.and_then(|item| item.value.as_ref()));
                    (result.is_none() || has_value && has_versions(cell.version)).then_some(())?;
                    continue;
                }
                Effect::Delete => {
                    (result.is_none() || item.is_some() == cell.exists()).then_some(())?;
                    cell = Cell::missing_after(cell.version);
                    continue;
                }
                Effect::Put(value, deadline) => {
                    (kv.state_of(value), deadline.map_or(cell.expiry, |it| self.model.earliest(it)))
                }
                Effect::Append(tail) => (kv.append(&cell.value, tail), cell.expiry),
            };
            has_versions(cell.version.next()).then_some(())?;
            // If the key may have expired before this write, the write may have created it.
            let kept = if cell.expiry <= self.latest && !effect.extends() {
                Version::Above(0)
            } else {
                cell.created
            };
            let lowest = access.sequence.map_or(0, |it| it.version).max(cell.version.lower_bound());
            let unknown =
                if access.sequence.is_some() { Version::Exactly(lowest) } else { Version::Above(lowest) };
            let version = Version::reported(version, unknown);
            cell = Cell { value, version, created: Version::reported(created, kept), expiry };
            is_written = true;
        }
        Some(cell)
    }
}
