//! The rules for the effect of each operator command, and for the configs that the controllers retain. `placement.rs`
//! checks the balance of each config.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::ctrler::{Config, CtrlerAnswer, CtrlerQuery, Past, Source};
use eraft_messages::ctrler::{self as pb, change::Change as Of};

use super::breaks;
use crate::diagnosis::Statement;
use crate::shards::Broken;
use crate::shards::controllers::Controllers;
use crate::shards::placement::must_be_refused;
use crate::shards::words::{CONTROLLER, configs};
use crate::statement;

const RETENTION: &str = "the controller keeps exactly the configs that a group or the history still needs";
const EFFECT: &str = "a valid command has exactly its documented effect, and an invalid one is rejected";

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

    /// The first difference from `expected`, as a predicate of the config.
    fn difference(&self, expected: &Self) -> Statement {
        let groups = |it: &Self| configs::located(it.groups.iter().map(|(group, at)| (*group, &at[..])));
        if self.groups != expected.groups {
            return statement!(
                "lists {actual} instead of {expected}",
                actual = groups(self),
                expected = groups(expected)
            );
        }
        let owners = self.owners.iter().flatten().zip(expected.owners.iter().flatten());
        match owners.zip(0..).find(|((one, other), _)| one != other) {
            Some(((actual, expected), shard)) => statement!(
                "assigns shard {shard} to {actual} instead of {expected}",
                shard = ShardId(shard),
                actual = configs::group(*actual),
                expected = configs::group(*expected)
            ),
            None => statement!(
                "pins {actual} instead of {expected}",
                actual = configs::pins(&self.pins),
                expected = configs::pins(&expected.pins)
            ),
        }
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
    broken: Option<Broken>,
}

impl Retention {
    pub fn new(history_configs: u64) -> Self {
        Self { history_configs, needs: BTreeMap::new(), oldest: ConfigNum(0), broken: None }
    }

    /// Checks the outcome of `change`, which was applied to `before`.
    pub fn changed(&mut self, controllers: &Controllers, before: &Config, change: &Of) -> Result<(), Broken> {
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
            self.broken = self
                .check_report(controllers, report)
                .err()
                .map(|(oracle, it)| (oracle, it.about(CONTROLLER)));
        }
    }

    /// Returns the first violation by a report.
    pub fn check_reports(&self) -> Result<(), Broken> {
        self.broken.clone().map_or(Ok(()), Err)
    }

    fn check_report(&mut self, controllers: &Controllers, report: pb::Report) -> Result<(), Broken> {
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

    fn check(&self, controllers: &Controllers) -> Result<(), Broken> {
        let latest = controllers.latest().num;
        let answer = controllers.ask(&CtrlerQuery::Num(self.oldest), false)?;
        let CtrlerAnswer::Config { config, oldest, latest: reported } = answer else {
            unreachable!("the answer does not match the query")
        };
        let stored = controllers.stored_configs();
        if config.is_some()
            && (oldest, reported) == (self.oldest, latest)
            && stored == latest.0 - self.oldest.0 + 1
        {
            return Ok(());
        }
        let range = |first: ConfigNum, last: ConfigNum| statement!("configs {first} to {last}", first, last);
        let mismatch = statement!(
            "the controller reports {actual} and stores {stored} of them, but must keep exactly {expected}",
            actual = range(oldest, reported),
            expected = range(self.oldest, latest)
        );
        let needs =
            self.needs.iter().map(|(group, num)| format!("g{group} needs the configs from config {num} on"));
        Err(breaks(RETENTION)(("ctrler.compaction", mismatch.evidence(needs))))
    }
}

/// Checks that `change` had to turn the config `before` into `after`, which is the same one if the change was rejected.
pub(super) fn check_change(
    before: &Config,
    change: &Of,
    after: &Config,
    retained: &[Config],
) -> Result<(), Broken> {
    let expected = Intent::after(before, change, retained);
    let found = (after.num != before.num).then(|| Intent::of(after)).map(|found| Intent {
        owners: found.owners.filter(|_| expected.as_ref().is_some_and(|it| it.owners.is_some())),
        ..found
    });
    let outcome = match (&found, &expected) {
        (None, None) => return Ok(()),
        _ if found == expected => return check_sources(before, after),
        (None, Some(_)) => "rejects it, although it is valid".into(),
        (Some(_), None) => statement!(
            "creates config {num}, although the command is invalid or changes nothing",
            num = after.num
        ),
        (Some(found), Some(expected)) => {
            statement!(
                "creates config {num}, which {difference}",
                num = after.num,
                difference = found.difference(expected)
            )
        }
    };
    let wrong = statement!(
        "the controller gets a command to {command} at config {num} and {outcome}",
        command = configs::change(change),
        num = before.num,
        outcome
    );
    Err(breaks(EFFECT)(("ctrler.refused", wrong)))
}

/// A shard's source is its last owner before the current one, and the config keeps the addresses of sources that left.
pub(super) fn check_sources(before: &Config, after: &Config) -> Result<(), Broken> {
    let mut departed = BTreeSet::new();
    for ((shard, was), is) in before.placements().zip(&after.shards) {
        let last_owner = was.owner.filter(|_| was.owner != is.owner);
        let expected = last_owner.map(|group| Source { group, epoch: was.epoch }).or(was.source);
        premise!(
            is.source == expected,
            "shard.no_loss",
            "a config names each shard's previous owner as the source of its data",
            "the controller creates config {num}, in which the source of shard {shard} is {actual} instead of {expected}",
            num = after.num,
            shard,
            actual = configs::source(is.source),
            expected = configs::source(expected)
        );
        departed
            .extend(expected.map(|source| source.group).filter(|group| !after.groups.contains_key(group)));
    }
    let address = |group: &GroupId| before.groups.get(group).or(before.left.get(group));
    premise!(
        after
            .left
            .iter()
            .map(|(group, at)| (group, Some(at)))
            .eq(departed.iter().map(|group| (group, address(group)))),
        "shard.no_loss",
        "a config keeps the addresses of departed groups that are still the source of a shard",
        "the controller creates config {num}, which lists {actual} as departed instead of {expected}",
        num = after.num,
        actual = configs::listed(&after.left),
        expected = configs::located(
            departed.iter().map(|group| (*group, address(group).map_or(&[][..], |at| at.as_slice())))
        )
    );
    Ok(())
}

/// Tries one of the invalid commands that the scheduler's operators never send.
fn check_invalid_changes(controllers: &Controllers) -> Result<(), Broken> {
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
    if !controllers.accepts(change.clone()) {
        return Ok(());
    }
    let command = configs::change(&change);
    let accepted = statement!(
        "on a generated input, the controller would accept an invalid command to {command} at config {num}",
        command,
        num = latest.num
    );
    let input = format!("an operator asks the controller to {command}");
    let rule = "the controller rejects group 0, a repeated group or address, and a new number of shards";
    Err(breaks(rule)(("ctrler.refused", accepted.generated_inputs([input]))))
}

/// A group that has just advanced from config `earlier` to `reached` must not be taken back by a delayed report, and must
/// be recognized if it is restored from a copy at `earlier`.
fn check_outdated_group(
    controllers: &Controllers,
    group: GroupId,
    earlier: ConfigNum,
    reached: ConfigNum,
) -> Result<(), Broken> {
    for num in [earlier, controllers.latest().num.next()] {
        let report = pb::Report { group: group.0, reached: num.0, holds: false, ..pb::Report::default() };
        if controllers.records(report) {
            let recorded = statement!(
                "on a generated input, the controller would record that {group} is at config {actual}, although it has \
                 reported config {expected}",
                group,
                actual = num,
                expected = reached
            );
            let input = format!("g{group} reports config {num} and no shard data");
            let rule = "the controller ignores a report of an outdated config, or of one that does not exist";
            return Err(breaks(rule)(("ctrler.compaction", recorded.generated_inputs([input]))));
        }
    }
    if controllers.configs[reached.0 as usize].groups.contains_key(&group) {
        let answer = controllers.ask(&CtrlerQuery::Next { after: earlier, group }, false);
        if !matches!(answer, Ok(CtrlerAnswer::Next { past: Past::Lost(num), .. }) if num == reached) {
            let unwarned = statement!(
                "on a generated input, the controller would not tell an outdated copy of {group} at config \
                 {earlier} that the group has already reached config {reached}",
                group,
                earlier,
                reached
            );
            let input = format!("g{group} asks for the config after config {earlier}");
            let cause = answer.err().map(|(_, cause)| cause.to_string());
            let rule = "the controller recognizes a group that was restored from an older copy";
            return Err(breaks(rule)(("shard.no_loss", unwarned.generated_inputs([input]).evidence(cause))));
        }
    }
    Ok(())
}
