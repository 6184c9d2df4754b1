//! The dashboard's history: the last hour of load, and recent configs.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::Serialize;

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_client::{Client, Found, Outcome, Which};
use eraft_env::timers::Moment;
use eraft_machine::ctrler::Config;
use eraft_ops::status::Node;
use eraft_ops::text::ranges;

/// The time between two points of the load.
const POINT_EVERY: Duration = Duration::from_secs(10);
/// An hour of them.
const POINTS_MAX: usize = 360;
/// The last configs that are kept.
const CONFIGS_MAX: usize = 20;

/// The limit of the first bucket of `Process.served`, in milliseconds; each other one is twice the one before.
const SHORTEST_MS: f64 = 0.1;

/// The requests that users made within some seconds.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Point {
    /// The end of that time, since 1970.
    at_ms: u64,
    per_second: f64,
    /// How long half of them took at most, and how long 99 of 100; `None` without requests.
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
}

/// The load of the last hour.
#[derive(Default)]
pub(super) struct Load {
    pub points: VecDeque<Point>,
    /// What each node had served at the last point.
    served: BTreeMap<String, Vec<u64>>,
    since: Option<Moment>,
}

impl Load {
    /// Adds a point, if it is time for one.
    pub(super) fn take(&mut self, nodes: &[Node], now: Moment, now_ms: u64) {
        let took = self.since.map(|since| now.since(since));
        if took.is_some_and(|took| took < POINT_EVERY) {
            return;
        }
        let mut all = Vec::new();
        for node in nodes {
            let Some(process) = node.status().and_then(|status| status.process.as_ref()) else { continue };
            if let Some(before) = self.served.insert(node.name(), process.served.clone()) {
                add(&mut all, &since(&before, &process.served));
            }
        }
        self.since = Some(now);
        let Some(took) = took else { return };
        let requests: u64 = all.iter().sum();
        self.points.push_back(Point {
            at_ms: now_ms,
            per_second: requests as f64 / took.as_secs_f64(),
            p50_ms: quantile(&all, 0.5),
            p99_ms: quantile(&all, 0.99),
        });
        while self.points.len() > POINTS_MAX {
            self.points.pop_front();
        }
    }
}

/// The counter increments between two responses. If a counter decreased, the process has restarted.
fn since(before: &[u64], now: &[u64]) -> Vec<u64> {
    let differences: Option<Vec<u64>> =
        now.iter().enumerate().map(|(at, now)| now.checked_sub(*before.get(at).unwrap_or(&0))).collect();
    differences.unwrap_or_else(|| now.to_vec())
}

fn add(all: &mut Vec<u64>, more: &[u64]) {
    all.resize(all.len().max(more.len()), 0);
    all.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
}

/// Estimates the time that a `part` of the requests took at most, as if they were spread evenly within each bucket.
fn quantile(buckets: &[u64], part: f64) -> Option<f64> {
    let wanted = buckets.iter().sum::<u64>() as f64 * part;
    let (mut before, mut limit, mut low) = (0.0, SHORTEST_MS, 0.0);
    for count in buckets {
        let through = before + *count as f64;
        if *count > 0 && through >= wanted {
            return Some(low + (limit - low) * (wanted - before) / *count as f64);
        }
        (before, low, limit) = (through, limit, limit * 2.0);
    }
    None
}

/// One config, and how it differs from the one before.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Step {
    num: ConfigNum,
    /// When it was seen to come, since 1970; `None` if it was there before.
    at_ms: Option<u64>,
    changes: Vec<String>,
}

/// The last configs, the latest first.
#[derive(Default)]
pub(super) struct Configs {
    pub steps: VecDeque<Step>,
    last: Option<Config>,
}

impl Configs {
    /// Takes over the `latest` config, and asks the controllers for those between it and the last one.
    pub(super) async fn follow(&mut self, latest: &Config, client: &Client, now_ms: u64) {
        let is_first = self.last.is_none();
        let oldest = latest.num.0.saturating_sub(CONFIGS_MAX as u64);
        let mut next = self.last.as_ref().map_or(oldest, |last| last.num.0 + 1).max(oldest);
        while next <= latest.num.0 {
            let config = match next == latest.num.0 {
                true => Some(latest.clone()),
                false => match client.query(Which::Num(ConfigNum(next))).await {
                    Outcome::Ok(Found { config, oldest, .. }) if config.is_none() => {
                        next = oldest.0.max(next + 1); // it is not kept any more
                        continue;
                    }
                    Outcome::Ok(found) => found.config,
                    Outcome::Refused(_) | Outcome::Unknown(_) => return, // the next look goes on from here
                },
            };
            let Some(config) = config else { return };
            if let Some(last) = &self.last {
                let at_ms = (!is_first).then_some(now_ms);
                self.steps.push_front(Step { num: config.num, at_ms, changes: changes(last, &config) });
                self.steps.truncate(CONFIGS_MAX);
            }
            self.last = Some(config);
            next += 1;
        }
    }
}

/// Says what `now` has changed.
fn changes(before: &Config, now: &Config) -> Vec<String> {
    let mut all = Vec::new();
    for (group, addresses) in &now.groups {
        match before.groups.get(group) {
            None => all.push(format!("group {group} joined")),
            Some(known) if known != addresses => {
                all.push(format!("group {group} changed its addresses to {addresses}"))
            }
            Some(_) => {}
        }
    }
    let gone = before.groups.keys().filter(|group| !now.groups.contains_key(group));
    all.extend(gone.map(|group| format!("group {group} left")));
    let mut moved: BTreeMap<(Option<GroupId>, Option<GroupId>), Vec<ShardId>> = BTreeMap::new();
    let (mut pinned, mut unpinned) = (Vec::new(), Vec::new());
    for (shard, placement) in now.placements() {
        let Some(old) = before.placement(shard) else { continue };
        if old.owner != placement.owner {
            moved.entry((old.owner, placement.owner)).or_default().push(shard);
        }
        match (old.pinned, placement.pinned) {
            (false, true) => pinned.push(shard),
            (true, false) => unpinned.push(shard),
            _ => {}
        }
    }
    let name =
        |group: Option<GroupId>| group.map_or_else(|| "unassigned".to_owned(), |group| group.to_string());
    for ((from, to), shards) in moved {
        all.push(format!("{} from {} to {}", of(shards), name(from), name(to)));
    }
    for (shards, what) in [(pinned, "pinned"), (unpinned, "unpinned")] {
        if !shards.is_empty() {
            all.push(format!("{} {what}", of(shards)));
        }
    }
    if before.shards.len() != now.shards.len() {
        all.push(format!("{} shards", now.shards.len()));
    }
    all
}

fn of(shards: Vec<ShardId>) -> String {
    format!("{} {}", if shards.len() == 1 { "shard" } else { "shards" }, ranges(shards))
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::NodeId;
    use eraft_machine::ctrler::Change;
    use eraft_node::replica::Service;
    use eraft_proto::admin::{Process, Status};

    #[test]
    fn the_load_is_what_was_served_between_two_points() {
        let node = |served: &[u64]| {
            let process = Some(Process { served: served.to_vec(), ..Process::default() });
            let status = Status { process, ..Status::default() };
            vec![Node::new(Service::Kv, NodeId(1), "127.0.0.1:1".parse().unwrap(), Ok(status), 0)]
        };
        let mut load = Load::default();
        let mut take = |served: &[u64], seconds| {
            load.take(&node(served), Moment(Duration::from_secs(seconds)), seconds);
            load.points.back().cloned()
        };
        assert_eq!(take(&[1000, 0, 0], 1), None, "what was before is not known");
        assert_eq!(take(&[1010, 0, 0], 5), None, "too early");
        let point = take(&[1050, 50, 0], 11).unwrap();
        assert_eq!((point.per_second, point.p50_ms), (10.0, Some(0.1)));
        assert!((point.p99_ms.unwrap() - 0.198).abs() < 1e-9, "{point:?}");
        assert_eq!(take(&[0, 0, 20], 21).unwrap().per_second, 2.0, "it was started again");
        assert_eq!(take(&[0, 0, 20], 31).unwrap().p99_ms, None);
        for point in 4..1000 {
            take(&[], point * 10 + 1);
        }
        assert_eq!(load.points.len(), POINTS_MAX);
    }

    #[test]
    fn a_config_is_told_by_what_it_changes() {
        let join = |id: u64| Change::Join([(GroupId(id), format!("a:{id}").parse().unwrap())].into());
        let apply = |change: Change, before: &Config| {
            let after = change.apply(before).unwrap();
            (changes(before, &after), after)
        };
        let (said, config) = apply(join(100), &Config::empty(4));
        assert_eq!(said, ["group 100 joined", "shards 0-3 from unassigned to 100"]);
        let (said, config) = apply(join(101), &config);
        assert_eq!((said.len(), &said[0][..]), (2, "group 101 joined"));
        let (shard, _) = config.placements().find(|(_, at)| at.owner == Some(GroupId(100))).unwrap();
        let (said, config) = apply(Change::Move { shard, group: GroupId(101) }, &config);
        let moved = [format!("shard {shard} from 100 to 101"), format!("shard {shard} pinned")];
        assert_eq!(
            [&said[0], &said[2]],
            [&moved[0], &moved[1]],
            "and another one comes back for it: {said:?}"
        );
        let (said, _) = apply(Change::Leave([GroupId(100)].into()), &config);
        assert!(said[0] == "group 100 left" && said[1].ends_with("from 100 to 101"), "{said:?}");
    }
}
