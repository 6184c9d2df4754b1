//! Checks of the controllers' config and of shard migrations.
//!
//! A group reports one entry per *tenure*: a period in which it owned a shard, identified by the number of the config
//! that began it (its epoch). Data passes from each tenure to the next one. A group can hold several tenures of the same
//! shard, and after a restore from old disks it can hold one that the rest of the cluster has long moved past.

use std::collections::{BTreeMap, BTreeSet};

use bytesize::ByteSize;

use super::finding::Finding;
use super::finding::Severity::{Advice, Critical, Warning};
use super::groups::RaftGroup;
use super::{behind, space};
use crate::status::ClusterStatus;
use crate::text::{ranges, shard_list};
use eraft_base::types::{GroupId, ShardId};
use eraft_machine::ctrler::{Config, Placement};
use eraft_machine::shardkv::ShardState;
use eraft_proto::admin::notice::Cause;
use eraft_proto::admin::{ShardStatus, Status};

pub(super) fn check(found: &ClusterStatus, groups: &[RaftGroup<'_>]) -> Vec<Finding> {
    if let Some(reason) = &found.config_error {
        let (what, why) = ("cannot read the config from the controllers", reason.clone());
        let remedy = "restore the controllers first; the placement of the shards was not checked";
        return vec![Finding::new(Critical, "config", what, why, remedy).if_lasting("")];
    }
    let Some(config) = &found.config else { return Vec::new() };
    if config.groups.is_empty() {
        let (what, why) = ("no group has joined", "no key can be read or written");
        if !config.left.is_empty() {
            let remedy = "join a group, or restore an earlier config with `eraft rollback`; the groups that have left keep their data";
            return vec![Finding::new(Warning, "joined", "all groups have left", why, remedy)];
        }
        let remedy = "in a new cluster, add groups with `eraft join GID=HOST:PORT,HOST:PORT,HOST:PORT`; if the cluster had \
                      groups before, the controllers have lost their data: see docs/operate/RECOVERY.md";
        return vec![Finding::new(Warning, "joined", what, why, remedy)];
    }
    let cluster = Shards::new(config, groups);
    let mut lacking_space = space::moves(config, &found.nodes, groups);
    let mut all = Vec::new();
    for group in groups {
        let Some((id, leader)) = group.id.zip(group.leader()) else { continue };
        let lack_of_space = lacking_space.remove(&id);
        let migrations = cluster.migrations(id, group, leader, lack_of_space.is_some());
        all.extend(lack_of_space.into_iter().chain(migrations));
        all.extend(cluster.old_copies(id, leader));
        all.extend(cluster.missing(id, leader));
        all.extend(handed_over_by_lost_config(config, id, leader));
        if group.has_left && leader.shards.is_empty() && !cluster.waits_for(id) {
            let what = format!("group {id} has left and holds no shards");
            all.push(Finding::new(Advice, "left", what, "the cluster no longer needs it", "stop its nodes"));
        } else if !group.has_left && leader.config < config.num.0 {
            all.push(behind::finding(config, (id, group), leader, &cluster.unserved(id)));
        }
    }
    all
}

/// Reports shards that the controllers assign to group `id`, which has given them away by a config that the controllers lack.
fn handed_over_by_lost_config(config: &Config, id: GroupId, leader: &Status) -> Option<Finding> {
    let is_served = |shard: &ShardId| {
        let mut tenures = leader.shards.iter().filter(|held| held.shard == shard.0);
        tenures.any(|held| ShardState::is_served(&held.state))
    };
    let unserved: BTreeSet<ShardId> = config.shards_of(id).filter(|shard| !is_served(shard)).collect();
    (leader.config > config.num.0 && !unserved.is_empty()).then(|| {
        let what = format!("group {id} does not serve these of its shards: {}", ranges(unserved));
        let why = format!(
            "it has handed them over by config {}, and the controllers have lost the configs after {}",
            leader.config, config.num
        );
        let remedy = "repeat the lost changes; see docs/operate/RECOVERY.md#recovered-controllers";
        Finding::new(Critical, "config", what, why, remedy)
            .if_lasting(format!("{id} {} {}", leader.config, config.num))
    })
}

/// The reason why a tenure has not reached a final state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Wait {
    /// The source still serves the shard, before or while it is copied.
    Leaving,
    /// The data is being copied from the source, and the shard is unavailable.
    Pulling,
    /// The source is still waiting for the data itself.
    Queued,
    /// The shard has been reassigned since, and no group that responds has the data for this earlier tenure.
    Untraced,
    /// The source has deleted its copy, so the data had arrived here once and is gone.
    Lost,
    /// A later tenure already has the data, so this migration was completed before the group's disks were rolled back.
    Stale,
    /// The shard is served, and the source has not confirmed the handover.
    GCing,
    /// The old copy is being deleted.
    Deleting,
}

/// The tenures of all shards, as reported by the groups that respond.
struct Shards<'a> {
    config: &'a Config,
    groups: &'a [RaftGroup<'a>],
    tenures: BTreeMap<u64, Vec<(GroupId, &'a ShardStatus)>>,
}

/// Formats shard numbers as `shard 3` or `shards 3-5`, and returns whether there is just one.
fn named<'a>(shards: impl IntoIterator<Item = &'a ShardStatus>) -> (String, bool) {
    let numbers: BTreeSet<ShardId> = shards.into_iter().map(|shard| ShardId(shard.shard)).collect();
    let is_one = numbers.len() == 1;
    (shard_list(numbers), is_one)
}

impl<'a> Shards<'a> {
    fn new(config: &'a Config, groups: &'a [RaftGroup<'a>]) -> Self {
        let mut tenures: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for group in groups {
            let newest = || group.answers().map(|(_, status)| status).max_by_key(|status| status.applied);
            let Some((id, status)) = group.id.zip(group.leader().or_else(newest)) else { continue };
            for shard in &status.shards {
                tenures.entry(shard.shard).or_default().push((id, shard));
            }
        }
        Self { config, groups, tenures }
    }

    fn group(&self, id: GroupId) -> Option<&'a RaftGroup<'a>> {
        self.groups.iter().find(|group| group.id == Some(id))
    }

    fn placement(&self, shard: u64) -> Placement {
        self.config.placement(ShardId(shard)).copied().unwrap_or_default()
    }

    fn tenures_of(&self, shard: u64) -> impl Iterator<Item = (GroupId, &'a ShardStatus)> {
        self.tenures.get(&shard).into_iter().flatten().copied()
    }

    /// Returns the shards of group `id` that no group serves, and that it has not begun to receive.
    fn unserved(&self, id: GroupId) -> Vec<ShardId> {
        let is_accounted_for = |(group, tenure): (GroupId, &ShardStatus)| {
            ShardState::is_served(&tenure.state) || (group == id && tenure.state == "Pulling")
        };
        let is_unknown = self.group(id).and_then(RaftGroup::leader).is_some_and(Status::omits_shards);
        let is_unserved = |shard: &ShardId| !is_unknown && !self.tenures_of(shard.0).any(is_accounted_for);
        self.config.shards_of(id).filter(is_unserved).collect()
    }

    /// Whether the owner of some shard still needs the data or a confirmation from group `source`.
    fn waits_for(&self, source: GroupId) -> bool {
        self.config.placements().any(|(shard, placement)| {
            let is_settled = |(group, tenure): (GroupId, &ShardStatus)| {
                Some(group) == placement.owner && tenure.state == "Serving"
            };
            placement.source.is_some_and(|from| from.group == source)
                && !self.tenures_of(shard.0).any(is_settled)
        })
    }

    /// Returns what a tenure of group `id` waits for and its source group, or `None` if the tenure needs nothing.
    fn diagnose(&self, id: GroupId, tenure: &ShardStatus) -> Option<(Wait, Option<GroupId>)> {
        let placement = self.placement(tenure.shard);
        match tenure.state.as_str() {
            "Pulling" => Some(self.diagnose_pull(id, tenure, &placement)),
            "GCing" => Some((Wait::GCing, placement.source.map(|source| source.group))),
            "Deleting" => Some((Wait::Deleting, None)),
            _ => None,
        }
    }

    fn diagnose_pull(
        &self,
        id: GroupId,
        tenure: &ShardStatus,
        placement: &Placement,
    ) -> (Wait, Option<GroupId>) {
        let all = || self.tenures_of(tenure.shard);
        if all().any(|(_, other)| other.epoch > tenure.epoch && other.state != "Pulling") {
            return (Wait::Stale, None);
        }
        // The config names only the source of the latest tenure. For an earlier one, look for its predecessor.
        let is_latest = placement.owner == Some(id) && tenure.epoch >= placement.epoch.0;
        let source = match placement.source.filter(|_| is_latest) {
            Some(source) => Some((source.group, source.epoch.0)),
            None => all()
                .filter(|(_, other)| other.epoch < tenure.epoch && other.state != "Deleting")
                .map(|(group, other)| (group, other.epoch))
                .max_by_key(|(_, epoch)| *epoch),
        };
        let Some((source, epoch)) = source else { return (Wait::Untraced, None) };
        // A shard that was moved back before it was pulled is still served by this group.
        if all().any(|(group, other)| (group == source || group == id) && other.state == "Leaving") {
            return (Wait::Leaving, Some(source));
        }
        let at_source = all().find(|(group, other)| *group == source && other.epoch == epoch);
        // A source that has not adopted the config of this tenure may not have received the shard yet.
        let is_current = self
            .group(source)
            .and_then(RaftGroup::leader)
            .is_some_and(|leader| leader.config >= tenure.epoch);
        match at_source.map(|(_, other)| other.state.as_str()) {
            Some("Pulling") => (Wait::Queued, Some(source)),
            None | Some("Deleting") if is_current => (Wait::Lost, None),
            _ => (Wait::Pulling, Some(source)),
        }
    }

    /// Reports the unfinished migrations of a group, with one finding per cause and source.
    fn migrations(
        &self,
        id: GroupId,
        group: &RaftGroup<'_>,
        leader: &Status,
        has_space_finding: bool,
    ) -> Vec<Finding> {
        let mut waiting: BTreeMap<(Wait, Option<GroupId>), Vec<&ShardStatus>> = BTreeMap::new();
        for tenure in &leader.shards {
            if let Some(cause) = self.diagnose(id, tenure) {
                waiting.entry(cause).or_default().push(tenure);
            }
        }
        let space_remedy = if has_space_finding {
            Some(format!("resolve the finding about the space of group {id} first"))
        } else {
            leader.notices.iter().any(|notice| notice.cause() == Cause::DiskSpace).then(|| {
                format!("free up disk space on the nodes of group {id}; even after a rollback, a shard passes through that group")
            })
        };
        let finding = |((wait, source), shards): ((Wait, Option<GroupId>), Vec<&ShardStatus>)| {
            let (which, is_one) = named(shards.iter().copied());
            let is = if is_one { "is" } else { "are" };
            let stuck = |severity, state: &str, why: String, remedy: String| {
                Finding::new(
                    severity,
                    "shards",
                    format!("{which} of group {id} {is} stuck in {state}"),
                    why,
                    remedy,
                )
            };
            let from = source.and_then(|source| self.group(source));
            let on_source = |severity, state: &str, effect: String| {
                let is_copying = matches!(wait, Wait::Leaving | Wait::Pulling);
                let has_source = from.is_some_and(|from| from.leader().is_some());
                if is_copying
                    && has_source
                    && let Some(remedy) = &space_remedy
                {
                    return stuck(severity, state, effect, remedy.clone());
                }
                let (cause, remedy) = source_status(from);
                let finding = stuck(severity, state, effect + &cause, remedy);
                match from.and_then(|from| Some(from.start(from.silent().first()?.id))) {
                    Some(command) => finding.command(command),
                    None => finding,
                }
            };
            let bytes: u64 = shards.iter().map(|shard| shard.bytes).sum();
            let unavailable = format!("{which} {is} not served until the data has arrived");
            let finding = match wait {
                Wait::Leaving => {
                    let progress = self.progress(source, &shards, bytes);
                    on_source(
                        Warning,
                        "Leaving",
                        format!("the previous owner still serves the data{progress}"),
                    )
                }
                Wait::Pulling => {
                    on_source(Critical, "Pulling", unavailable + &self.progress(source, &shards, bytes))
                }
                Wait::GCing => on_source(
                    Warning,
                    "GCing",
                    "the data is served, but the previous owner still keeps a copy".to_owned(),
                ),
                Wait::Queued => {
                    let from = from.map_or_else(|| "the previous owner".to_owned(), RaftGroup::name);
                    let why = format!("the data comes from {from}, which has not received it yet");
                    stuck(Warning, "Pulling", why, format!("resolve the finding for {from} first"))
                }
                Wait::Untraced => {
                    let why = format!("{unavailable}, and no group that responds has the data");
                    let remedy = format!(
                        "`eraft status` names the source group; start it if it is down. If it has deleted its copy, group \
                         {id} is running on old disks: see docs/operate/RECOVERY.md"
                    );
                    stuck(Critical, "Pulling", why, remedy)
                }
                Wait::Deleting => {
                    let why = "the handover is complete, but the old copy still uses disk space".to_owned();
                    stuck(Warning, "Deleting", why, format!("read the log of the leader of group {id}"))
                }
                Wait::Lost => group.with_data_lost(lost(id, &which)),
                Wait::Stale => group.with_data_lost(stale(id, &which)),
            };
            finding.if_lasting(format!("{id} {wait:?} {source:?} {which} {bytes}"))
        };
        waiting.into_iter().map(finding).collect()
    }

    /// Reports the shards of group `id` of which it knows nothing, although it has a config with the latest number.
    fn missing(&self, id: GroupId, leader: &Status) -> Option<Finding> {
        let is_missing = |shard: &ShardId| self.tenures_of(shard.0).all(|(group, _)| group != id);
        let missing: BTreeSet<ShardId> = self.config.shards_of(id).filter(is_missing).collect();
        (leader.config == self.config.num.0 && !missing.is_empty()).then(|| {
            let what = format!("group {id} does not hold shards that config {} assigns to it: {}", self.config.num, ranges(missing));
            let why = "the controllers have lost a config and reused its number, so clients do not find these shards";
            let remedy = "make no further change; see docs/operate/RECOVERY.md#recovered-controllers";
            Finding::new(Critical, "config", what, why, remedy).if_lasting(format!("{id} missing"))
        })
    }

    /// Describes how much of `shards` has been copied. The copy at the source gives the total.
    fn progress(&self, source: Option<GroupId>, shards: &[&ShardStatus], bytes: u64) -> String {
        let copies = shards.iter().flat_map(|shard| self.tenures_of(shard.shard));
        let copies = copies.filter(|(group, tenure)| {
            Some(*group) == source && ["Leaving", "BePulling"].contains(&tenure.state.as_str())
        });
        match copies.map(|(_, tenure)| tenure.bytes).sum() {
            0 => String::new(),
            total => format!(" ({} of {} copied)", ByteSize(bytes), ByteSize(total)),
        }
    }

    /// Reports copies at group `id` that will never be pulled, because the next owner already serves the shard.
    fn old_copies(&self, id: GroupId, leader: &Status) -> Vec<Finding> {
        let is_served_elsewhere = |shard: &&ShardStatus| {
            let placement = self.placement(shard.shard);
            let serves = |(group, tenure): (GroupId, &ShardStatus)| {
                group != id && Some(group) == placement.owner && tenure.state == "Serving"
            };
            placement.source.is_some_and(|source| source.group == id)
                && self.tenures_of(shard.shard).any(serves)
        };
        let copies = |state: &str| {
            let copies = leader.shards.iter().filter(|shard| shard.state == state);
            let copies: Vec<_> = copies.filter(is_served_elsewhere).collect();
            (!copies.is_empty()).then(|| named(copies).0)
        };
        let served = copies("Leaving").map(|which| {
            let what = format!("group {id} still serves an old copy of {which}, which another group owns");
            let why = "the group has lost its latest writes; unless its notice says that it does not serve the copy, clients that use \
                       it instead of the owner read stale values, and their writes are lost";
            let remedy = "let the group reach the controllers and the owner, and it freezes the old copy within seconds";
            Finding::new(Critical, "copies", what, why, remedy).if_lasting(format!("{id} {which}"))
        });
        let kept = copies("BePulling").map(|which| {
            let what = format!("group {id} keeps an old copy of {which}, which another group serves");
            let why = "the group was restored from older disks, and the copy will never be pulled. It has no later writes, unless the \
                       group served without the controllers' confirmation after the restore, or the handover preceded the upgrade to 0.1.8";
            let remedy = "keep the copy if it may have such writes; to delete it, restart the group's nodes with --data-lost until it is gone";
            Finding::new(Advice, "copies", what, why, remedy).if_lasting(format!("{id} {which}"))
        });
        served.into_iter().chain(kept).collect()
    }
}

/// Returns a clause that describes the source group of a stuck migration, and the remedy.
fn source_status(source: Option<&RaftGroup<'_>>) -> (String, String) {
    let read_logs =
        "read the logs of both groups' leaders to see what the migration is waiting for".to_owned();
    let Some(source) = source else { return (String::new(), read_logs) };
    let (name, responds) = (source.name(), source.answers().next().is_some());
    let cause = match (responds, source.leader().is_some()) {
        (false, _) => format!("; no node of the source, {name}, responds"),
        (true, false) => format!("; the source, {name}, has no leader"),
        (true, true) => format!("; the source, {name}, is up"),
    };
    let remedy = match source.id.filter(|_| source.has_left && !responds) {
        _ if source.silent().is_empty() => read_logs,
        None => {
            format!("restart the nodes of {name} with their data; the migration then resumes automatically")
        }
        Some(id) => format!(
            "start the nodes of {name}, even if they never ran; if their addresses were wrong, first rejoin the group with \
             the correct ones: `eraft join {id}=HOST:PORT,…`"
        ),
    };
    (cause, remedy)
}

fn lost(id: GroupId, which: &str) -> Finding {
    let what = format!("group {id} has lost the data of {which}");
    let why = "the group had received all of the data, so the previous owner deleted its copy; requests for it time out";
    let remedy = "start the group's nodes on their most recent disks. Only if those are permanently gone, restart all of its \
                  nodes with --data-lost, which gives up the missing keys";
    Finding::new(Critical, "lost", what, why, remedy)
}

fn stale(id: GroupId, which: &str) -> Finding {
    let what = format!("group {id} is repeating an obsolete migration of {which}");
    let why = "the group was restored from older disks and waits in Pulling for data that has already moved on; this cannot \
               complete, but it does not affect the current owner";
    let remedy = "start the group's nodes on their most recent disks. If those are permanently gone, restart all of its nodes \
                  once with --data-lost on their current directories; that also gives up any shard reported as lost";
    Finding::new(Warning, "stale", what, why, remedy)
}
