//! The rules for the effect of each operator command, and for the configs that the controllers retain. `placement.rs`
//! checks the balance of each config.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::ctrler::{Config, CtrlerAnswer, CtrlerQuery, Past, Source};
use eraft_proto::ctrler::{self as pb, change::Change as Of};

use crate::shards::clients::Wrong;
use crate::shards::controllers::Controllers;
use crate::shards::placement::must_be_refused;

/// The part of a config that operators choose.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Intent {
    groups: BTreeMap<GroupId, Vec<String>>,
    pins: BTreeMap<ShardId, GroupId>,
    /// The owners, unless they are left to rebalancing.
    owners: Option<Vec<Option<GroupId>>>,
}

impl Intent {
    fn of(config: &Config) -> Self {
        let pinned = config.placements().filter(|(_, placement)| placement.pinned);
        Self {
            groups: config.groups.iter().map(|(group, at)| (*group, at.as_slice().to_vec())).collect(),
            pins: pinned.filter_map(|(shard, placement)| Some((shard, placement.owner?))).collect(),
            owners: Some(config.shards.iter().map(|placement| placement.owner).collect()),
        }
    }

    /// What `change` must make of `before`; `None` if it must be rejected.
    fn after(before: &Config, change: &Of, retained: &[Config]) -> Option<Self> {
        if must_be_refused(before, change).is_some() {
            return None;
        }
        let old = Self::of(before);
        let mut new = old.clone();
        match change {
            Of::Join(named) | Of::Update(named) => {
                if named.groups.iter().any(|group| group.addresses.is_empty()) {
                    return None;
                }
                new.groups
                    .extend(named.groups.iter().map(|group| (GroupId(group.group), group.addresses.clone())));
            }
            Of::Leave(named) => {
                new.groups.retain(|group, _| !named.groups.contains(&group.0));
                new.pins.retain(|_, group| !named.groups.contains(&group.0));
            }
            Of::Move(to) => drop(new.pins.insert(ShardId(to.shard), GroupId(to.group))),
            Of::Unpin(shard) => drop(new.pins.remove(&ShardId(*shard))),
            Of::Rollback(num) => {
                new = Self::of(retained.iter().find(|config| config.num.0 == *num)?);
                for (group, addresses) in &mut new.groups {
                    *addresses = old.groups.get(group).unwrap_or(addresses).clone();
                }
            }
            Of::Create(_) => return None,
            Of::Reassign(_) | Of::Resize(_) | Of::Stop(_) => {
                unreachable!("the scheduler does not rebalance by load")
            }
        }
        let keeps_owners = matches!(change, Of::Update(_) | Of::Rollback(_));
        (new != old).then(|| Self { owners: new.owners.filter(|_| keeps_owners), ..new })
    }
}

/// The configs that the controllers must retain.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(in crate::shards) struct Retention {
    history_configs: u64,
    /// The groups that need configs, each with the config from which on it needs them.
    needs: BTreeMap<GroupId, ConfigNum>,
    oldest: ConfigNum,
    /// The first violation by a report.
    broken: Option<Wrong>,
}

impl Retention {
    pub fn new(history_configs: u64) -> Self {
        Self { history_configs, needs: BTreeMap::new(), oldest: ConfigNum(0), broken: None }
    }

    /// Checks the outcome of `change`, which was applied to `before`.
    pub fn changed(&mut self, controllers: &Controllers, before: &Config, change: &Of) -> Result<(), Wrong> {
        self.check_reports()?;
        let (retained, after) = (&controllers.configs[self.oldest.0 as usize..], controllers.latest());
        check_change(before, change, after, retained)?;
        if after.num == before.num {
            return self.check(controllers);
        }
        for group in after.groups.keys() {
            self.needs.entry(*group).or_insert(before.num);
        }
        self.compact(after.num);
        self.check(controllers)?;
        check_invalid_changes(controllers)
    }

    /// Checks the outcome of a group's report. The next entry or operator command returns a violation.
    pub fn reported(&mut self, controllers: &Controllers, report: pb::Report) {
        if self.broken.is_none() {
            self.broken = self.check_report(controllers, report).err();
        }
    }

    /// Returns the first violation by a report.
    pub fn check_reports(&self) -> Result<(), Wrong> {
        self.broken.clone().map_or(Ok(()), Err)
    }

    fn check_report(&mut self, controllers: &Controllers, report: pb::Report) -> Result<(), Wrong> {
        let (group, reached, latest) =
            (GroupId(report.group), ConfigNum(report.reached), controllers.latest());
        let Some(known) = self.needs.get(&group).copied() else { return Ok(()) };
        if !report.holds && reached == latest.num && !latest.groups.contains_key(&group) {
            self.needs.remove(&group);
        } else if reached > known {
            self.needs.insert(group, reached);
            check_outdated_group(controllers, group, known, reached)?;
        }
        self.compact(latest.num);
        self.check(controllers)
    }

    /// One entry discards at most 64 configs.
    fn compact(&mut self, latest: ConfigNum) {
        let wanted =
            self.needs.values().map(|num| num.0).chain([latest.0.saturating_sub(self.history_configs)]);
        self.oldest = ConfigNum(wanted.min().unwrap_or_default().clamp(self.oldest.0, self.oldest.0 + 64));
    }

    fn check(&self, controllers: &Controllers) -> Result<(), Wrong> {
        let expected = (self.oldest, controllers.latest().num);
        let answer = controllers
            .ask(&CtrlerQuery::Num(self.oldest), false)
            .map_err(|what| ("ctrler.deterministic", what))?;
        let stored = controllers.stored_configs();
        require!(
            matches!(answer, CtrlerAnswer::Config { config: Some(_), oldest, latest } if (oldest, latest) == expected)
                && stored == expected.1.0 - expected.0.0 + 1,
            "ctrler.compaction",
            "the groups need {:?}, so the controllers must retain the configs {expected:?}, but they store {stored} and \
             answer {answer:?}",
            self.needs
        );
        Ok(())
    }
}

/// Checks that `change` had to turn the config `before` into `after`, which is the same one if the change was rejected.
pub(super) fn check_change(
    before: &Config,
    change: &Of,
    after: &Config,
    retained: &[Config],
) -> Result<(), Wrong> {
    let expected = Intent::after(before, change, retained);
    let found = (after.num != before.num).then(|| Intent::of(after)).map(|found| Intent {
        owners: found.owners.filter(|_| expected.as_ref().is_some_and(|it| it.owners.is_some())),
        ..found
    });
    require!(
        found == expected,
        "ctrler.refused",
        "{change:?} turns config {} into {found:?}, expected {expected:?}",
        before.num
    );
    found.map_or(Ok(()), |_| check_sources(before, after))
}

/// A shard's source is its last owner before the current one, and the config keeps the addresses of sources that left.
pub(super) fn check_sources(before: &Config, after: &Config) -> Result<(), Wrong> {
    let mut departed = BTreeSet::new();
    for ((shard, was), is) in before.placements().zip(&after.shards) {
        let last_owner = was.owner.filter(|_| was.owner != is.owner);
        let expected = last_owner.map(|group| Source { group, epoch: was.epoch }).or(was.source);
        require!(
            is.source == expected,
            "shard.no_loss",
            "config {}: shard {shard} has the source {:?}, expected {expected:?}",
            after.num,
            is.source
        );
        departed
            .extend(expected.map(|source| source.group).filter(|group| !after.groups.contains_key(group)));
    }
    let address = |group: &GroupId| before.groups.get(group).or(before.left.get(group));
    require!(
        after
            .left
            .iter()
            .map(|(group, at)| (group, Some(at)))
            .eq(departed.iter().map(|group| (group, address(group)))),
        "shard.no_loss",
        "config {} lists the departed groups {:?}, expected {departed:?} at their last addresses",
        after.num,
        after.left
    );
    Ok(())
}

/// Tries one of the invalid commands that the scheduler's operators never send.
fn check_invalid_changes(controllers: &Controllers) -> Result<(), Wrong> {
    let latest = controllers.latest();
    let group = |group, address: &str| pb::Group { group, addresses: vec![address.to_owned()] };
    let mut joined = latest.groups.iter().map(|(id, at)| (id.0, &at.as_slice()[0]));
    let change = match (latest.num.0 % 5, joined.next(), joined.next()) {
        (0, Some((_, taken)), _) => Of::Join(pb::Groups { groups: vec![group(99, taken)] }),
        (1, Some((_, taken)), Some((id, _))) => Of::Update(pb::Groups { groups: vec![group(id, taken)] }),
        (2, ..) => Of::Join(pb::Groups { groups: vec![group(99, "a:1"), group(99, "b:1")] }),
        (3, ..) => Of::Join(pb::Groups { groups: vec![group(0, "a:1")] }),
        _ => Of::Create(pb::Create { shards: 7 }),
    };
    let accepted = controllers.accepts(change.clone());
    require!(!accepted, "ctrler.refused", "{change:?} would be accepted at config {}", latest.num);
    Ok(())
}

/// A group that has just advanced from config `earlier` to `reached` must not be taken back by a delayed report, and must
/// be recognized if it is restored from a copy at `earlier`.
fn check_outdated_group(
    controllers: &Controllers,
    group: GroupId,
    earlier: ConfigNum,
    reached: ConfigNum,
) -> Result<(), Wrong> {
    for num in [earlier, controllers.latest().num.next()] {
        let report = pb::Report { group: group.0, reached: num.0, holds: false, ..pb::Report::default() };
        require!(
            !controllers.records(report),
            "ctrler.compaction",
            "group {group} has reached config {reached}, and a report of config {num} would be recorded"
        );
    }
    if controllers.configs[reached.0 as usize].groups.contains_key(&group) {
        let answer = controllers.ask(&CtrlerQuery::Next { after: earlier, group }, false);
        require!(
            matches!(answer, Ok(CtrlerAnswer::Next { past: Past::Lost(num), .. }) if num == reached),
            "shard.no_loss",
            "group {group} has reached config {reached}, and a copy of it at config {earlier} would be told {answer:?}"
        );
    }
    Ok(())
}
