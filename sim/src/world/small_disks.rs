//! Injects `disk.small`, and checks resource.space while disks have a capacity.
//!
//! Clients may fill a disk, and then nothing is promised. The checks therefore hold snapshots and migrations responsible only for
//! their own bytes. After the fault phase, the disks stay small until all progress that fits has been made. Then they lose their
//! limits, so the usual liveness checks show that whatever has waited resumes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use eraft_base::types::{ConfigNum, GroupId, Index, NodeId, ShardId};
use eraft_node::replica::disk_margin;
use eraft_proto::shardkv::Tenure;
use eraft_proto::shardkv::tenure::Stage;
use eraft_sim_cluster::world::World;
use eraft_sim_oracles::observer::DiskLevels;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::shards::DataKey;
use eraft_sim_pure::oracles::{RESOURCE_SPACE, Violation};
use eraft_sim_pure::statement;
use madsim::time::sleep;

use super::Simulation;

const LOOK_EVERY: Duration = Duration::from_millis(10);
/// The election timeouts after the fault phase in which the groups get leaders, and members learn that they are behind.
const RECOVERY_TIMEOUTS: u64 = 5;

#[derive(Clone, Copy, Debug)]
struct Disk {
    capacity: u64,
    reserve: u64,
    /// The size of the state's [`records`] when the disk got its capacity.
    records: u64,
    /// The bytes that clients had added before another disk got its capacity, which restarts that count.
    by_earlier_clients: u64,
}

/// A group's copy of a shard, with the config that brought it there.
type ShardCopy = (GroupId, ShardId, u64);

/// The disks that have a capacity, and what has happened since they got it.
#[derive(Debug, Default)]
pub(super) struct SmallDisks {
    disks: BTreeMap<NodeId, Disk>,
    /// Whether a migration may have begun before its group could know of a capacity.
    was_migrating: bool,
    /// The smallest size that each pair of each shard has had.
    smallest: BTreeMap<(ShardId, Vec<u8>), u64>,
    /// The size that each node's state would have reached with a flush that has filled its disk.
    refused: BTreeMap<NodeId, u64>,
    /// The reassigned shards that their old owners serve, each with the config that its group had adopted at the last look.
    leaving: BTreeMap<ShardCopy, ConfigNum>,
    /// Those of them that were frozen at the request of the new owner, and not by a further config.
    frozen: BTreeSet<ShardCopy>,
}

impl Simulation {
    /// Gives each of `nodes` a capacity that leaves `free_percent` of its group's state free, above a reserve. Returns false if it
    /// has changed no disk.
    pub(super) fn shrink_disks(
        &self,
        nodes: impl Iterator<Item = NodeId>,
        free_percent: u64,
        reserve: u64,
    ) -> bool {
        let world = &*self.world;
        let mut small = self.small_disks.lock();
        // The controllers hold no data whose size would matter.
        let nodes: Vec<NodeId> = nodes.filter(|node| Place::of(*node) != Place::Ctrlers).collect();
        let by_clients = small.added_by_clients(world);
        small.disks.values_mut().for_each(|disk| disk.by_earlier_clients += by_clients);
        for node in &nodes {
            let state = largest_state(world, Place::of(*node));
            let others = world.disk.bytes_used(*node) - state_bytes(world, *node);
            let capacity = others + state + reserve + state * free_percent / 100;
            world.disk.set_capacity(*node, Some(capacity));
            world.set_disk_reserve(*node, reserve);
            small.disks.insert(
                *node,
                Disk { capacity, reserve, records: records(world, *node), by_earlier_clients: 0 },
            );
        }
        small.was_migrating = world.is_sharded() && self.checks().unsettled().is_some();
        small.smallest = pair_sizes(world);
        small.refused.clear();
        !nodes.is_empty()
    }

    /// Checks the small disks until the run ends.
    pub(super) async fn watch_small_disks(&self) {
        loop {
            sleep(LOOK_EVERY).await;
            self.small_disks.lock().look(&self.world);
        }
    }

    /// Waits for the progress that small disks allow after the fault phase, and then removes their limits.
    pub(super) async fn enlarge_small_disks(&self) {
        let world = &*self.world;
        let is_small = !self.small_disks.lock().disks.is_empty();
        if is_small && !world.has_hit(|kind| !is_transient(kind)) {
            self.await_progress().await;
        }
        for node in std::mem::take(&mut self.small_disks.lock().disks).into_keys() {
            world.disk.set_capacity(node, None);
        }
        world.watcher.disks_measured(DiskLevels::default());
    }

    async fn await_progress(&self) {
        let world = &*self.world;
        for node in world.stopped_nodes().into_iter().map(|(node, _)| node) {
            world.start(node);
        }
        sleep(Duration::from_millis(RECOVERY_TIMEOUTS * world.election_timeout_ms().1)).await;
        let applied: BTreeMap<NodeId, Index> =
            world.watcher.views().iter().map(|(node, view)| (*node, view.applied)).collect();
        let within_ms = world.plan.configuration.phases.settle_ms;
        let deadline = world.time.elapsed() + Duration::from_millis(within_ms);
        world.judged(RESOURCE_SPACE, 1);
        loop {
            let Some((kind, what)) = self.small_disks.lock().overdue(world, &applied) else { return };
            if world.time.elapsed() >= deadline {
                return report(
                    world,
                    kind,
                    statement!("{within_ms} ms after the faults had stopped, {what}", what),
                );
            }
            sleep(LOOK_EVERY).await;
        }
    }
}

impl SmallDisks {
    fn look(&mut self, world: &World) {
        for (node, disk) in &self.disks {
            world.set_disk_reserve(*node, disk.reserve); // The node may have restarted.
            let current = world.state_store(*node);
            let overflows = world.disk.take_overflows(*node);
            self.refused.extend(overflows.get(&current).map(|size| (*node, *size)));
            if overflows.keys().any(|store| store_number(store) > store_number(&current)) {
                let message = statement!(
                    "{node} fills its disk of {capacity} bytes with a snapshot, beside a state of {state} bytes",
                    node,
                    capacity = disk.capacity,
                    state = state_bytes(world, *node)
                );
                report(world, "a snapshot fills a disk", message);
            }
        }
        world.watcher.disks_measured(self.levels(world));
        if world.is_sharded() && !self.disks.is_empty() {
            self.check_reserves(world);
            self.note_frozen_shards(world);
        }
    }

    /// Classifies the disks. Other faults than transient ones give members reasons not to lead, so no disk counts as exhausted after them.
    fn levels(&self, world: &World) -> DiskLevels {
        let mut levels = DiskLevels::default();
        if self.disks.is_empty() || world.has_hit(|kind| !is_transient(kind)) {
            return levels;
        }
        levels.pause = world.election_timeout_ms().1.div_ceil(world.plan.configuration.cluster.heartbeat_ms);
        let views = world.watcher.views();
        for (node, disk) in &self.disks {
            let free = disk.capacity.saturating_sub(world.disk.bytes_used(*node));
            // A node counts the entries that it has yet to write to its log and to its state.
            let unwritten = views.get(node).map_or(0, |view| 2 * view.log_bytes as u64);
            levels.exhausted.extend((free < disk_margin(disk.reserve)).then_some(*node));
            levels.tight.extend((free < 2 * disk.reserve + unwritten).then_some(*node));
        }
        levels
    }

    /// The most that clients have added to any state since a disk last got its capacity.
    fn added_by_clients(&mut self, world: &World) -> u64 {
        let sizes = pair_sizes(world);
        self.smallest.retain(|pair, smallest| {
            *smallest = sizes.get(pair).map_or(0, |size| *size.min(smallest));
            *smallest > 0
        });
        sizes.values().sum::<u64>() - self.smallest.values().sum::<u64>()
    }

    /// Checks that migrations grow no state into the reserve of its disk, or beyond that.
    fn check_reserves(&mut self, world: &World) {
        let recently = self.added_by_clients(world);
        let by_clients = |disk: &Disk| disk.by_earlier_clients + recently;
        let state =
            |node: &NodeId| state_bytes(world, *node).max(self.refused.get(node).copied().unwrap_or(0));
        let is_overfull = |node: &NodeId| {
            let Some(disk) = self.disks.get(node) else { return false };
            let excess = state(node).saturating_sub(by_clients(disk) + disk.capacity - disk.reserve);
            // A group has to adopt configs and record sessions, whether or not it pulls a shard.
            excess > 0 && excess > records(world, *node).saturating_sub(disk.records)
        };
        for node in self.disks.keys().filter(|node| !self.was_migrating && is_overfull(node)) {
            // A leader cannot consider a voter that it does not hear from, but it always hears from a majority.
            let voters = world.voters(Place::of(*node));
            let is_majority = 2 * voters.iter().filter(|voter| is_overfull(voter)).count() > voters.len();
            if is_majority || (voters.contains(node) && is_undisturbed(world)) {
                let message = statement!(
                    "migrations grow the state of {node} to {actual} bytes, of which clients have added at most {by_clients}; \
                     its disk holds {expected} bytes above the reserve",
                    node,
                    actual = state(node),
                    by_clients = by_clients(&self.disks[node]),
                    expected = self.disks[node].capacity - self.disks[node].reserve
                );
                report(world, "a migration uses the reserve", message);
            }
        }
    }

    fn note_frozen_shards(&mut self, world: &World) {
        let leaving = std::mem::take(&mut self.leaving);
        let frozen = std::mem::take(&mut self.frozen);
        for (group, known) in world.watcher.shards() {
            let tenures =
                known.tenures.iter().flat_map(|(shard, all)| all.iter().map(move |tenure| (*shard, tenure)));
            for (shard, tenure) in tenures {
                let copy = (group, shard, tenure.born);
                let was_frozen_by_pull = frozen.contains(&copy) || leaving.get(&copy) == Some(&known.adopted);
                match tenure.stage {
                    Some(Stage::Leaving(_)) => _ = self.leaving.insert(copy, known.adopted),
                    Some(Stage::Here(_)) if was_frozen_by_pull => _ = self.frozen.insert(copy),
                    _ => {}
                }
            }
        }
    }

    /// Describes progress that is outstanding although the disks allow it. `applied` is the nodes' progress when the wait began.
    fn overdue(&self, world: &World, applied: &BTreeMap<NodeId, Index>) -> Option<(&'static str, Statement)> {
        let lagging = self.disks.keys().find_map(|node| self.lagging(world, *node, applied));
        let lagging = lagging.map(|what| ("a member does not catch up", what));
        lagging
            .or_else(|| Some(("a frozen shard is not finished", self.frozen_shard(world)?)))
            .or_else(|| Some(("a move that fits is stopped", self.stopped_move(world)?)))
    }

    /// Whether the disk of `node` has `bytes` free above its reserve.
    fn has_space(&self, world: &World, node: NodeId, bytes: u64) -> bool {
        self.disks
            .get(&node)
            .is_none_or(|disk| world.disk.bytes_used(node) + disk.reserve + bytes <= disk.capacity)
    }

    /// Describes `node` if it is behind a healthy majority, whose state would fit on its disk in place of its own.
    fn lagging(&self, world: &World, node: NodeId, applied: &BTreeMap<NodeId, Index>) -> Option<Statement> {
        let voters = world.voters(Place::of(node));
        let views = world.watcher.views();
        let view = views.get(&node)?;
        let own = view.applied;
        let is_ahead = |voter: &&NodeId| {
            applied.get(voter).is_some_and(|index| *index > own) && self.has_space(world, **voter, 0)
        };
        let has_majority = 2 * voters.iter().filter(is_ahead).count() > voters.len();
        let Disk { capacity, reserve, .. } = self.disks[&node];
        let snapshot = largest_state(world, Place::of(node));
        // A leader that still has the missing entries sends no snapshot. The member then needs their size in its log and in its state.
        let leaders = voters
            .iter()
            .filter_map(|voter| views.get(voter))
            .filter(|it| it.is_leader && it.base <= view.last);
        let backlog = leaders
            .map(|leader| 2 * leader.log_bytes.saturating_sub(view.log_bytes) as u64)
            .max()
            .unwrap_or(0);
        // The receiver leaves a sixteenth of the snapshot free, and its files and records take a little.
        let fits =
            world.disk.store_bytes(node, "log") + backlog + reserve + snapshot + snapshot / 8 <= capacity;
        (voters.contains(&node) && has_majority && fits).then(|| {
            statement!(
                "{node} has applied only {own} entries, although its disk of {capacity} bytes could hold a snapshot of {snapshot} bytes",
                node,
                own,
                capacity,
                snapshot
            )
        })
    }

    /// Describes a shard that its new owner has had frozen, and that nobody serves.
    fn frozen_shard(&self, world: &World) -> Option<Statement> {
        // Clients may have taken the space that was there at the freeze, and a new leader does not know of the freeze.
        let has_space = self.disks.keys().all(|node| self.has_space(world, *node, 0));
        if !has_space || !is_undisturbed(world) || self.was_migrating {
            return None;
        }
        let (_, shard, _) = self.frozen.first()?;
        Some(statement!(
            "nobody serves shard {shard}, because its new owner has had it frozen and does not finish it",
            shard
        ))
    }

    /// Describes a shard that is still being pulled, although every disk could take all shards twice.
    fn stopped_move(&self, world: &World) -> Option<Statement> {
        let total: u64 = pair_sizes(world).values().sum();
        let mut shards = world.watcher.shards().into_values().flat_map(|known| known.tenures);
        let is_pulling = |tenure: &Tenure| matches!(tenure.stage, Some(Stage::Pulling(_)));
        let (shard, _) = shards.find(|(_, tenures)| tenures.iter().any(is_pulling))?;
        let fits =
            self.disks.iter().all(|(node, disk)| self.has_space(world, *node, disk.reserve + 2 * total));
        fits.then(|| {
            statement!(
                "shard {shard} is still being pulled, although every disk has space for all shards",
                shard
            )
        })
    }
}

fn report(world: &World, kind: &'static str, message: Statement) {
    if world.watcher.checks(RESOURCE_SPACE) {
        world.watcher.report(Violation::of_kind(RESOURCE_SPACE, kind, message));
    }
}

/// Whether a fault leaves all nodes with their data and their settings once it has ended.
fn is_transient(kind: ActionKind) -> bool {
    use ActionKind as K;
    let is_of_disks = [K::DiskSmall, K::DiskSlow, K::DiskStall, K::DiskTorn].contains(&kind);
    let is_of_group = ["net.", "node.", "clock."].iter().any(|group| kind.id().starts_with(group));
    is_of_disks || is_of_group || kind.is_placement_change() || kind == K::OpsTransfer
}

/// Whether no fault has affected a node or a link so far.
fn is_undisturbed(world: &World) -> bool {
    !world.has_hit(|kind| kind != ActionKind::DiskSmall && !kind.is_placement_change())
}

fn store_number(store: &str) -> Option<u64> {
    store.strip_prefix("state.")?.parse().ok()
}

fn state_bytes(world: &World, node: NodeId) -> u64 {
    world.disk.store_bytes(node, &world.state_store(node))
}

/// The bytes of a node's durable state that are not the pairs of a shard.
fn records(world: &World, node: NodeId) -> u64 {
    let state = world.disk.durable(node, &world.state_store(node)).unwrap_or_default();
    let records = state.iter().filter(|(key, _)| DataKey::of(key).is_none());
    records.map(|(key, value)| (key.len() + value.len()) as u64).sum()
}

fn largest_state(world: &World, place: Place) -> u64 {
    world.nodes_of(place).into_iter().map(|node| state_bytes(world, node)).max().unwrap_or(0)
}

/// The size of each pair of each shard, as its largest durable copy has it.
fn pair_sizes(world: &World) -> BTreeMap<(ShardId, Vec<u8>), u64> {
    let mut sizes = BTreeMap::new();
    for node in world.node_ids().into_iter().filter(|node| matches!(Place::of(*node), Place::Group(_))) {
        for (key, value) in world.disk.durable(node, &world.state_store(node)).unwrap_or_default().iter() {
            let Some(data) = DataKey::of(key) else { continue };
            let size: &mut u64 = sizes.entry((data.shard, data.key.to_vec())).or_default();
            *size = (*size).max((key.len() + value.len()) as u64);
        }
    }
    sizes
}
