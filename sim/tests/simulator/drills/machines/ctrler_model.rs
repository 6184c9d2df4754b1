//! A second implementation of the controllers, written from `proto/ctrler.proto` and the documented rules for rebalancing.
//!
//! It rebalances by trying every assignment, so it is usable only with few shards and groups. It also fixes the texts of
//! refusals, which sessions store.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use eraft_proto::ctrler::change::Change;
use eraft_proto::ctrler::{Answer, Config, Group, Report};

const SHARDS_DEFAULT: usize = 10;
const SHARDS_MAX: u64 = 4_096;
const MEMBERS_MAX: usize = 15;
/// The number of configs that one entry may discard.
const DISCARDED_MAX: u64 = 64;

type Groups = BTreeMap<u64, Vec<String>>;
/// The group of each pinned shard.
type Pins = BTreeMap<u64, u64>;

/// The state of the controllers.
pub(crate) struct Ctrlers {
    /// The number of configs before the latest that are always kept.
    history: u64,
    /// All configs so far, including the discarded ones.
    pub configs: Vec<Config>,
    pub oldest: u64,
    is_created: bool,
    /// The groups that need configs, with the latest one that each has reached.
    progress: BTreeMap<u64, u64>,
}

impl Ctrlers {
    pub fn new(history: u64) -> Self {
        Self {
            history,
            configs: vec![empty(SHARDS_DEFAULT)],
            oldest: 0,
            is_created: false,
            progress: BTreeMap::new(),
        }
    }

    pub fn latest(&self) -> &Config {
        self.configs.last().expect("there is always a config")
    }

    fn kept(&self, num: u64) -> Option<&Config> {
        self.configs.get(usize::try_from(num).ok()?).filter(|_| num >= self.oldest)
    }

    /// Returns the number of the config that `change` creates, or the text of its refusal.
    pub fn change(&mut self, change: Option<&Change>) -> Result<u64, String> {
        let next = self.next(change.ok_or("the command holds no change")?)?;
        for group in &next.groups {
            self.progress.entry(group.group).or_insert(next.num - 1);
        }
        self.configs.truncate(next.num as usize);
        self.configs.push(next);
        self.is_created = true;
        self.discard();
        Ok(self.latest().num)
    }

    fn next(&self, change: &Change) -> Result<Config, String> {
        let before = self.latest();
        let (mut groups, mut pins, shards) =
            (groups_of(&before.groups), pins_of(before), before.owners.len());
        let existing = |shard: u64| match shard < shards as u64 {
            true => Ok(shard),
            false => Err(format!("shard {shard} does not exist; there are {shards}, 0 to {}", shards - 1)),
        };
        let mut owners = None;
        match change {
            Change::Create(_) if self.is_created => {
                return Err(format!("the number of shards is {shards} and cannot be changed"));
            }
            Change::Create(create) if (1..=SHARDS_MAX).contains(&create.shards) => {
                return Ok(empty(create.shards as usize));
            }
            Change::Create(create) => {
                return Err(format!("{} shards: the number must be 1 to {SHARDS_MAX}", create.shards));
            }
            Change::Join(new) => {
                let new = parse(&new.groups)?;
                check_ids(new.keys().copied().collect(), &groups, false)?;
                groups.extend(new.clone());
                check_addresses(&groups, &new)?;
            }
            Change::Update(new) => {
                let new = parse(&new.groups)?;
                check_ids(new.keys().copied().collect(), &groups, true)?;
                groups.extend(new.clone());
                check_addresses(&groups, &new)?;
                owners = Some(before.owners.clone());
            }
            Change::Leave(leave) => {
                check_ids(leave.groups.iter().copied().collect(), &groups, true)?;
                groups.retain(|group, _| !leave.groups.contains(group));
                pins.retain(|_, group| groups.contains_key(group));
            }
            Change::Move(to) => {
                let shard = existing(to.shard)?;
                check_ids([to.group].into(), &groups, true)?;
                if pins.insert(shard, to.group) == Some(to.group) {
                    return Err(format!("shard {shard} is pinned to group {} already", to.group));
                }
            }
            Change::Unpin(shard) => {
                pins.remove(&existing(*shard)?).ok_or_else(|| format!("shard {shard} is not pinned"))?;
            }
            Change::Reassign(plan) if plan.config != before.num => {
                return Err(format!(
                    "the moves were planned for config {}, but the latest is {}",
                    plan.config, before.num
                ));
            }
            Change::Reassign(plan) => {
                let (mut moves, mut wished) = (BTreeMap::new(), before.clone());
                moves.extend(plan.moves.iter().map(|to| (to.shard, to.group)));
                if let Some(group) = moves.values().find(|group| !groups.contains_key(group)) {
                    return Err(format!("group {group} is not joined"));
                }
                for (shard, group) in moves {
                    if let Some(pin) = pins.get(&existing(shard)?) {
                        return Err(format!("shard {shard} is pinned to group {pin} already"));
                    }
                    wished.owners[shard as usize] = group;
                }
                owners = Some(balance(&wished, &groups, &pins));
            }
            Change::Resize(_) | Change::Stop(_) => {
                unreachable!("the fault ops.autoscale covers the autoscaler's commands")
            }
            Change::Rollback(num) => {
                let missing =
                    || format!("config {num} is not there; {} to {} are kept", self.oldest, before.num);
                let to = self.kept(*num).ok_or_else(missing)?;
                let current =
                    |(group, old): (u64, Vec<String>)| (group, groups.get(&group).cloned().unwrap_or(old));
                groups = groups_of(&to.groups).into_iter().map(current).collect();
                check_addresses(&groups, &groups)?;
                (pins, owners) = (pins_of(to), Some(to.owners.clone()));
            }
        }
        if owners.as_ref() == Some(&before.owners)
            && pins == pins_of(before)
            && groups == groups_of(&before.groups)
        {
            return Err("it would change nothing".to_owned());
        }
        let owners = owners.unwrap_or_else(|| balance(before, &groups, &pins));
        Ok(successor(before, owners, &groups, &pins))
    }

    /// Records `report`. Returns false if it is refused.
    pub fn report(&mut self, report: &Report) -> bool {
        let (latest, is_joined) = (self.latest().num, self.is_joined(report.group, self.latest().num));
        let Some(reached) = self.progress.get_mut(&report.group).filter(|_| report.reached <= latest) else {
            return report.reached <= latest;
        };
        *reached = report.reached.max(*reached);
        if report.reached == latest && !report.holds && !is_joined {
            self.progress.remove(&report.group);
        }
        self.discard();
        true
    }

    fn discard(&mut self) {
        let is_needed =
            |num| num + self.history >= self.latest().num || self.progress.values().any(|it| *it <= num);
        let mut candidates = self.oldest..self.oldest + DISCARDED_MAX;
        self.oldest = candidates.find(|num| is_needed(*num)).unwrap_or(self.oldest + DISCARDED_MAX);
    }

    fn is_joined(&self, group: u64, num: u64) -> bool {
        self.kept(num).is_some_and(|config| config.groups.iter().any(|it| it.group == group))
    }

    /// Returns the answer to a query for config `num`.
    pub fn query(&self, num: u64) -> Answer {
        Answer {
            config: self.kept(num).cloned(),
            latest: self.latest().num,
            oldest: self.oldest,
            ..Answer::default()
        }
    }

    /// Returns the answer to `group`, which has adopted config `after` and asks for the next one.
    pub fn query_next(&self, group: u64, after: u64) -> Answer {
        let (latest, reached) = (self.latest().num, self.progress.get(&group).copied());
        let after = after.min(latest);
        let (answer, known) = (self.query(after + 1), reached.unwrap_or(latest));
        if reached.is_some() && known <= after {
            return answer;
        }
        let is_about_to_join = !self.is_joined(group, known) && self.is_joined(group, known + 1);
        if (after < latest && self.is_joined(group, after)) || (reached.is_some() && !is_about_to_join) {
            return Answer { lost: known, ..answer };
        }
        let next = self.oldest.max(after + 1);
        let was_owner = |config: &Config| {
            config.source_groups.iter().zip(&config.source_epochs).any(|it| *it.0 == group && *it.1 > after)
        };
        let is_reused =
            next <= known && (self.is_joined(group, next) || self.kept(next).is_some_and(was_owner));
        Answer { left: if is_reused { known } else { 0 }, ..answer }
    }
}

fn empty(shards: usize) -> Config {
    let [owners, epochs, source_groups, source_epochs] = [(); 4].map(|()| vec![0; shards]);
    Config { owners, epochs, source_groups, source_epochs, ..Config::default() }
}

fn groups_of(groups: &[Group]) -> Groups {
    groups.iter().map(|group| (group.group, group.addresses.clone())).collect()
}

fn pins_of(config: &Config) -> Pins {
    config.pinned.iter().map(|shard| (*shard, config.owners[*shard as usize])).collect()
}

/// Validates the groups of a command. Of the malformed addresses, the model knows only those without a port.
fn parse(groups: &[Group]) -> Result<Groups, String> {
    for (number, Group { group, addresses }) in groups.iter().enumerate() {
        let count = addresses.len();
        let defect = |(place, address): (usize, &String)| match address.contains(':') {
            true => addresses[..place].contains(address).then(|| format!("{address} is there twice")),
            false => Some(format!("address {} is {address:?}, it should be HOST:PORT", place + 1)),
        };
        let defect = match count {
            0 => Some("there are no addresses".to_owned()),
            1..=MEMBERS_MAX => addresses.iter().enumerate().find_map(defect),
            _ => Some(format!("there are {count} addresses; a group has at most {MEMBERS_MAX} members")),
        };
        if let Some(defect) = defect {
            return Err(format!("group {group}: {defect}"));
        }
        if groups[..number].iter().any(|earlier| earlier.group == *group) {
            return Err(format!("group {group} is named twice"));
        }
    }
    Ok(groups_of(groups))
}

fn check_ids(ids: BTreeSet<u64>, joined: &Groups, must_be_joined: bool) -> Result<(), String> {
    let wrong = ids.iter().find(|group| joined.contains_key(group) != must_be_joined);
    match (ids.first(), wrong) {
        (None, _) => Err("no group is named".to_owned()),
        (Some(0), _) => Err("group 0 is nobody; group ids start at 1".to_owned()),
        (_, Some(group)) if must_be_joined => Err(format!("group {group} is not joined")),
        (_, Some(group)) => Err(format!("group {group} is joined already; update its addresses instead")),
        (_, None) => Ok(()),
    }
}

/// Checks that no two `groups` share an address. The refusal blames one of the `changed` groups.
fn check_addresses(groups: &Groups, changed: &Groups) -> Result<(), String> {
    for (later, address) in groups.iter().flat_map(|(group, all)| all.iter().map(move |it| (group, it))) {
        if let Some((earlier, _)) = groups.range(..later).find(|(_, all)| all.contains(address)) {
            let (group, other) =
                if changed.contains_key(later) { (later, earlier) } else { (earlier, later) };
            return Err(format!("group {group}: {address} is an address of group {other} already"));
        }
    }
    Ok(())
}

/// Returns the owners that are most even, then need the fewest moves, then favor low group IDs, and then sort first.
fn balance(before: &Config, groups: &Groups, pins: &Pins) -> Vec<u64> {
    let mut assignments = vec![Vec::new()];
    for shard in 0..before.owners.len() as u64 {
        let choices: Vec<_> = pins.get(&shard).map_or(groups.keys().copied().collect(), |group| vec![*group]);
        let extend =
            |start: &Vec<u64>| choices.iter().map(|it| [&start[..], &[*it]].concat()).collect::<Vec<_>>();
        assignments = assignments.iter().flat_map(extend).collect();
    }
    let home = |shard: usize| {
        if before.owners[shard] == 0 { before.source_groups[shard] } else { before.owners[shard] }
    };
    let rank = |owners: &Vec<u64>| {
        let shares: Vec<_> =
            groups.keys().map(|group| owners.iter().filter(|it| *it == group).count()).collect();
        let moves = owners.iter().enumerate().filter(|(shard, owner)| home(*shard) != **owner).count();
        // The sum of squares is smallest for exactly the most even shares.
        (shares.iter().map(|share| share * share).sum::<usize>(), moves, Reverse(shares))
    };
    assignments.into_iter().min_by_key(rank).unwrap_or_else(|| vec![0; before.owners.len()])
}

fn successor(before: &Config, owners: Vec<u64>, groups: &Groups, pins: &Pins) -> Config {
    let mut next =
        Config { num: before.num + 1, pinned: pins.keys().copied().collect(), owners, ..before.clone() };
    for shard in 0..next.owners.len() {
        if next.owners[shard] == before.owners[shard] {
            continue;
        }
        next.epochs[shard] = next.num;
        if before.owners[shard] != 0 {
            (next.source_groups[shard], next.source_epochs[shard]) =
                (before.owners[shard], before.epochs[shard]);
        }
    }
    let mut left = groups_of(&[&before.left[..], &before.groups].concat());
    left.retain(|group, _| next.source_groups.contains(group) && !groups.contains_key(group));
    let list =
        |groups: Groups| groups.into_iter().map(|(group, addresses)| Group { group, addresses }).collect();
    Config { groups: list(groups.clone()), left: list(left), ..next }
}
