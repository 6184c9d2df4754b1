//! Starts and ends faults, and counts those that had an effect.
//!
//! A fault counts as delivered if it had an effect, such as killing a running process, dropping a message or failing a
//! write. Active faults are kept in one table. Links and disks are reconfigured from the whole table whenever it
//! changes, so that overlapping faults do not undo each other.

use std::sync::Arc;
use std::time::Duration;

use eraft::env::link::Party;
use eraft::env::random::Draw;
use eraft::env::timers::Clock;
use eraft::env::timers::drift::TRUE_RATE_PPM;
use eraft::types::NodeId;

use super::nodes::End;
use super::{World, lock};
use crate::disk::Failure;
use crate::net::LinkConfig;
use crate::observer::lasts;
use crate::outcome::Hit;
use crate::scenario::places::{self, Place};
use crate::scenario::{Action, Direction, FaultKind, RotStore, Stores};
use crate::schedule::FaultEvent;
use crate::timing::Spread;

/// The share of messages that a delayed link delays.
const DELAYED_SHARE: f64 = 0.5;

/// A fault that lasts.
pub(super) struct Active {
    action: Action,
    hit: Vec<Party>,
    direction: Direction,
    /// The disks that it affects, each with one store or all of them.
    stores: Vec<(NodeId, Option<String>)>,
    /// The names of its partitions.
    cuts: Vec<String>,
    /// How often this kind of fault had had an effect when it began.
    met_before: u64,
}

impl World {
    /// Runs one fault of the plan, from its time to its end.
    pub(crate) async fn fault(self: Arc<Self>, fault: FaultEvent) {
        let at = Duration::from_millis(fault.at_ms);
        madsim::time::sleep(at.saturating_sub(self.time.elapsed())).await;
        let mut there = None;
        if let Some(trigger) = fault.after {
            let Ok(node) = self.watcher.next(trigger).await else { return };
            there = Some(node);
            if fault.delay_after_ms > 0 {
                madsim::time::sleep(Duration::from_millis(fault.delay_after_ms)).await;
            }
        }
        if fault.kind().is_operation() {
            return self.operate_as_planned(&fault).await;
        }
        let hit = self.begin(&fault, there);
        match fault.action {
            Action::OpsTransfer => self.transfer_leadership(&hit).await,
            Action::OpsMembers => self.change_members(&fault).await,
            Action::OpsRecover => self.recover(&fault, &hit),
            Action::OpsOtherCluster => self.operate_other_clusters(&fault, &hit),
            Action::OpsOtherGroup => {
                self.enlarge(hit, Duration::from_millis(fault.duration_ms.unwrap_or_default() / 2));
            }
            _ => {}
        }
        if let Some(duration_ms) = fault.duration_ms {
            madsim::time::sleep(Duration::from_millis(duration_ms)).await;
            self.end(&fault.id);
            self.start_owned(&fault.id);
            if !lasts(fault.kind()) {
                self.watcher.note("world", "fault.end", &fault.id);
            }
        }
    }

    /// Lets an operator ask for a transfer of leadership to the first node of `hit`. The request does not use the network.
    async fn transfer_leadership(&self, hit: &[Party]) {
        let Some(to) = places::nodes(hit).next() else { return };
        let Some(leader) = self.leader_of(&self.nodes_of(Place::of(to))).filter(|leader| *leader != to)
        else {
            return;
        };
        let transferred = self.transfer(leader, to).await;
        self.count(FaultKind::OpsTransfer, transferred == Some(Ok(to)));
    }

    /// Begins a fault and returns the parties that it hits; `there` is the node on which its trigger happened.
    pub(crate) fn begin(&self, fault: &FaultEvent, there: Option<NodeId>) -> Vec<Party> {
        let mut draw = self.draws.draw(&fault.id, 0, 0);
        let hit = self.resolve(&fault.target, there, &mut draw);
        let words: Vec<String> = hit.iter().copied().map(places::party_name).collect();
        self.watcher.note("world", fault.kind().id(), &format!("{} hits {}", fault.id, words.join("+")));
        let at_ms = u64::try_from(self.time.elapsed().as_millis()).unwrap_or(u64::MAX);
        lock(&self.hits).push(Hit { fault: fault.id.clone(), at_ms, parties: words });
        let kind = fault.kind();
        let met_before = self.met(kind, &hit);
        let (mut cuts, mut stores) = (Vec::new(), Vec::new());
        match fault.action {
            Action::NetPartition { shape, clients } => {
                for (number, cut) in self.cuts(shape, clients, &hit, &mut draw).into_iter().enumerate() {
                    let name = format!("{} {number}", fault.id);
                    self.net.partition(&name, cut);
                    cuts.push(name);
                }
            }
            Action::NetReset => {
                for (from, to) in self.pairs(&hit) {
                    self.net.reset(from, to);
                }
                self.count(kind, self.met(kind, &hit) > met_before);
            }
            Action::NetForgotten => {
                for (from, to) in self.pairs(&hit) {
                    self.net.forget(from, to);
                }
                self.count(kind, self.met(kind, &hit) > met_before);
            }
            Action::NodeKill => self.end_nodes(fault, &hit, End::Process),
            Action::NodeCrash | Action::NodeCrashAll => self.end_nodes(fault, &hit, End::Power),
            Action::DiskTorn => {
                let torn_before = self.met(kind, &hit);
                for id in places::nodes(&hit) {
                    self.stop(id, End::Torn, Some(&fault.id));
                }
                self.count(kind, self.met(kind, &hit) > torn_before);
            }
            Action::DiskReplaced => {
                let replaced = places::nodes(&hit).filter(|id| self.replace_disk(*id, &fault.id)).count();
                self.count(kind, replaced > 0);
            }
            Action::NodeRestart => {
                let mut delivered = false;
                for id in places::nodes(&hit) {
                    self.stop(id, End::Process, None);
                    delivered |= self.start(id);
                }
                self.count(kind, delivered);
            }
            Action::NodePause => places::nodes(&hit)
                .filter(|id| self.is_up(*id))
                .for_each(|id| self.net.pause(Party::Node(id))),
            Action::ClientPause => hit.iter().for_each(|party| self.net.pause(*party)),
            Action::ClientCrash => {
                let ended = hit.iter().filter(|party| self.stop_client(**party, &fault.id)).count();
                self.count(kind, ended > 0);
            }
            Action::ClockJump { jump_ms } => {
                // A running node reads its clock all the time, so the jump has an effect.
                let jumped: Vec<NodeId> = places::nodes(&hit).filter(|id| self.is_up(*id)).collect();
                let nodes = lock(&self.nodes);
                jumped.iter().for_each(|id| nodes[id].clock.jump(Duration::from_millis(jump_ms)));
                drop(nodes);
                self.count(kind, !jumped.is_empty());
            }
            Action::DiskBitrot { store } => self.rot(store, &hit, &mut draw),
            Action::DiskStall => {
                let stalled = Duration::from_millis(fault.duration_ms.unwrap_or(0));
                places::nodes(&hit).for_each(|id| self.disk.stall(id, stalled));
            }
            Action::DiskIoError { stores: of } | Action::DiskFull { stores: of } => {
                stores = places::nodes(&hit).map(|id| (id, self.store_of(id, of))).collect();
                if kind == FaultKind::DiskIoError {
                    for (id, store) in &stores {
                        self.disk.fail_writes(*id, store.as_deref(), Failure::Next(1));
                    }
                }
            }
            Action::OpsOtherList | Action::OpsNoMount | Action::OpsOtherGroup | Action::OpsOtherCluster => {
                stores = self.mislead(kind, &hit).into_iter().map(|id| (id, None)).collect();
                self.count(kind, !stores.is_empty());
            }
            Action::NetLoss { .. }
            | Action::NetDelay { .. }
            | Action::NetReorder { .. }
            | Action::NetDuplicate { .. }
            | Action::NetSlow { .. }
            | Action::ClockSkew { .. }
            | Action::ClockSetBack { .. }
            | Action::DiskSlow { .. }
            | Action::OpsTransfer
            | Action::OpsMembers
            | Action::OpsRecover
            | Action::OpsJoin
            | Action::OpsLeave
            | Action::OpsMove
            | Action::OpsUnpin
            | Action::OpsRollback => {}
        }
        if lasts(kind) {
            let (action, direction) = (fault.action.clone(), fault.direction);
            let active = Active { action, hit: hit.clone(), direction, stores, cuts, met_before };
            lock(&self.active).insert(fault.id.clone(), active);
            self.set_all(kind);
        }
        hit
    }

    /// Notes that a node stays broken after the faults: `dead`, `cut` or `slow`.
    pub(crate) fn stays(&self, id: NodeId, how: &str) {
        self.watcher.note(&places::name(id), "node.stays", how);
        let at_ms = u64::try_from(self.time.elapsed().as_millis()).unwrap_or(u64::MAX);
        lock(&self.hits).push(Hit::staying(&places::name(id), how, at_ms));
    }

    /// Flips a bit on the disks of `hit`, but in a run never on more than a minority of a group's disks: rotten data
    /// counts as lost until it is found.
    fn rot(&self, store: RotStore, hit: &[Party], draw: &mut Draw) {
        for id in places::nodes(hit).filter(|id| self.may_lose_data(*id)) {
            let name = match store {
                RotStore::Log => "log".to_owned(),
                RotStore::State => self.state_store(id),
            };
            if self.disk.rot(id, &name, draw) {
                lock(&self.rotten).insert(id);
                if store == RotStore::State {
                    self.watcher.state_is_bad(id);
                }
            }
        }
    }

    /// Whether `id` may lose data: with it, the nodes of its group that have lost data in this run must still be a
    /// minority, and it runs on its own disk.
    pub(super) fn may_lose_data(&self, id: NodeId) -> bool {
        let group = self.nodes_of(Place::of(id));
        let rotten = lock(&self.rotten);
        let others = group.iter().filter(|member| **member != id && rotten.contains(member)).count();
        others < (group.len() - 1) / 2 && !self.is_astray(id) && !self.is_recovered(Place::of(id))
    }

    /// Ends a node, which `owner` starts again with an empty disk. Returns false if the node does not run, or if too
    /// many nodes have lost their disks.
    fn replace_disk(&self, id: NodeId, owner: &str) -> bool {
        let replaced = self.may_lose_data(id) && self.stop(id, End::Power, Some(owner));
        if replaced {
            self.disk.replace(id);
            self.watcher.disk_is_new(id);
            lock(&self.rotten).insert(id);
        }
        replaced
    }

    /// The store of a node's state, as its pointer file names it.
    pub(super) fn state_store(&self, id: NodeId) -> String {
        let pointer = self.disk.file(id, "state").unwrap_or_else(|| b"state.0".to_vec());
        let text = String::from_utf8_lossy(&pointer).into_owned();
        text.split(' ').next().unwrap_or_default().to_owned()
    }

    fn end_nodes(&self, fault: &FaultEvent, hit: &[Party], end: End) {
        let ended = places::nodes(hit).filter(|id| self.stop(*id, end, Some(&fault.id))).count();
        self.count(fault.kind(), ended > 0);
    }

    /// Ends a fault, and counts it if it had an effect.
    pub(crate) fn end(&self, id: &str) {
        let Some(active) = lock(&self.active).remove(id) else { return };
        let kind = active.action.kind();
        self.watcher.note("world", "fault.end", id);
        self.count(kind, self.met(kind, &active.hit) > active.met_before);
        active.cuts.iter().for_each(|cut| self.net.heal(cut));
        match active.action {
            Action::NodePause | Action::ClientPause => {
                for party in active.hit.iter().filter(|party| !self.is_hit(**party, kind)) {
                    self.net.resume(*party);
                }
            }
            Action::DiskIoError { .. } => {
                for (id, store) in active.stores.iter().filter(|place| !self.is_met(place, kind)) {
                    self.disk.fail_writes(*id, store.as_deref(), Failure::Never);
                }
            }
            Action::DiskFull { .. } => {
                for (id, store) in &active.stores {
                    self.disk.fill(*id, store.as_deref(), false);
                }
            }
            Action::OpsNoMount | Action::OpsOtherGroup | Action::OpsOtherCluster => {
                active.stores.iter().for_each(|(id, _)| self.correct(*id));
            }
            _ => {}
        }
        self.set_all(kind);
    }

    /// Ends every fault and all buggify points at the end of the safety phase.
    pub(crate) fn end_all(&self) {
        let ids: Vec<String> = lock(&self.active).keys().cloned().collect();
        ids.iter().for_each(|id| self.end(id));
        self.points.end();
        self.net.heal_all();
        for party in self.everybody() {
            self.net.resume(party);
        }
        self.start_all_clients();
        for id in self.node_ids() {
            self.disk.heal(id);
        }
    }

    pub(super) fn count(&self, kind: FaultKind, is_delivered: bool) {
        *lock(&self.delivered).entry(kind).or_default() += u64::from(is_delivered);
    }

    fn is_hit(&self, party: Party, kind: FaultKind) -> bool {
        lock(&self.active).values().any(|active| active.action.kind() == kind && active.hit.contains(&party))
    }

    fn is_met(&self, place: &(NodeId, Option<String>), kind: FaultKind) -> bool {
        lock(&self.active)
            .values()
            .any(|active| active.action.kind() == kind && active.stores.contains(place))
    }

    /// The store of `id` that `stores` stands for; `None` is the whole disk.
    fn store_of(&self, id: NodeId, stores: Stores) -> Option<String> {
        match stores {
            Stores::Both => None,
            Stores::Log => Some("log".to_owned()),
            Stores::State => Some(self.state_store(id)),
        }
    }

    /// How often this kind of fault has had an effect so far: on the disks and clocks of `hit`, or on any link.
    fn met(&self, kind: FaultKind, hit: &[Party]) -> u64 {
        let is_hit = |id: NodeId| hit.contains(&Party::Node(id));
        let (net, disk) = (self.net.counters(), self.disk.counters_where(is_hit));
        let clocks = |count: fn(&Clock) -> u64| -> u64 {
            lock(&self.nodes).iter().filter(|(id, _)| is_hit(**id)).map(|(_, node)| count(&node.clock)).sum()
        };
        match kind {
            FaultKind::NetLoss => net.lost,
            FaultKind::NetDelay => net.delayed,
            FaultKind::NetReorder => net.reordered,
            FaultKind::NetDuplicate => net.duplicated,
            FaultKind::NetPartition => net.cut + net.connects_cut + net.held,
            FaultKind::NetSlow => net.slowed,
            FaultKind::NetReset => net.resets,
            FaultKind::NetForgotten => net.forgotten,
            FaultKind::NodePause => net.pauses,
            FaultKind::ClientPause => net.client_pauses,
            FaultKind::ClockSkew => clocks(Clock::misread),
            FaultKind::ClockSetBack => clocks(Clock::misdated),
            FaultKind::DiskTorn => disk.torn,
            FaultKind::DiskSlow => disk.slow,
            FaultKind::DiskStall => disk.stalled,
            FaultKind::DiskFull => disk.full,
            FaultKind::DiskIoError => disk.write_errors,
            FaultKind::DiskBitrot => disk.rotten,
            // Faults that do not last are counted when they happen; these as soon as the node is started wrongly.
            FaultKind::OpsNoMount | FaultKind::OpsOtherGroup | FaultKind::OpsOtherCluster => 0,
            kind => {
                assert!(!lasts(kind), "{kind} lasts, and nothing counts its effects");
                0
            }
        }
    }

    /// Sets links, disks or clocks from the table of faults.
    fn set_all(&self, changed: FaultKind) {
        if changed.id().starts_with("net.") && changed != FaultKind::NetPartition {
            self.set_links();
        } else if matches!(changed, FaultKind::DiskSlow | FaultKind::DiskFull) {
            self.set_disks();
        } else if matches!(changed, FaultKind::ClockSkew | FaultKind::ClockSetBack) {
            self.set_clocks();
        }
    }

    fn set_links(&self) {
        let quiet = self.quiet_link();
        let active = lock(&self.active);
        for (from, to) in self.pairs(&self.everybody()) {
            let touches = |active: &&Active| {
                active.direction.bends(active.hit.contains(&from), active.hit.contains(&to))
            };
            let worse =
                active.values().filter(touches).fold(quiet, |link, active| worsen(link, &active.action));
            self.net.set_link(from, to, (worse != quiet).then_some(worse));
        }
    }

    fn set_disks(&self) {
        let active = lock(&self.active);
        for id in self.node_ids() {
            let of_node = || active.values().filter(|active| active.hit.contains(&Party::Node(id)));
            let factor = of_node().filter_map(|active| match active.action {
                Action::DiskSlow { factor } => u32::try_from(factor).ok(),
                _ => None,
            });
            self.disk.slow(id, factor.max().unwrap_or(1));
        }
        // No disk is full at this point. Fill those that have an active fault.
        let full = |active: &&Active| active.action.kind() == FaultKind::DiskFull;
        for (id, store) in active.values().filter(full).flat_map(|active| &active.stores) {
            self.disk.fill(*id, store.as_deref(), true);
        }
    }

    fn set_clocks(&self) {
        let active = lock(&self.active);
        for (id, node) in lock(&self.nodes).iter() {
            let (mut speed, mut back_ms) = (1.0, 0);
            for active in active.values().filter(|active| active.hit.contains(&Party::Node(*id))) {
                match active.action {
                    Action::ClockSkew { speed: factor } => speed *= factor,
                    Action::ClockSetBack { jump_ms } => back_ms += jump_ms,
                    _ => {}
                }
            }
            node.clock.set_back(Duration::from_millis(back_ms));
            node.clock.set_rate((speed * TRUE_RATE_PPM as f64) as u64);
        }
    }

    fn everybody(&self) -> Vec<Party> {
        [self.node_parties(), self.client_parties()].concat()
    }

    /// All directions of links from or to a party of `hit`. There are no links between clients.
    pub(crate) fn pairs(&self, hit: &[Party]) -> Vec<(Party, Party)> {
        let everybody = self.everybody();
        let mut pairs = Vec::new();
        for from in &everybody {
            for to in &everybody {
                let is_link = from != to && (matches!(from, Party::Node(_)) || matches!(to, Party::Node(_)));
                if is_link && (hit.contains(from) || hit.contains(to)) {
                    pairs.push((*from, *to));
                }
            }
        }
        pairs
    }
}

/// `link` with the effect of a fault added.
fn worsen(mut link: LinkConfig, action: &Action) -> LinkConfig {
    let extra = |delay_ms: u64| Spread::millis(delay_ms / 2, delay_ms, delay_ms * 3);
    match *action {
        Action::NetLoss { rate } => link.loss = link.loss.max(rate),
        Action::NetDuplicate { rate } => link.duplicate = link.duplicate.max(rate),
        Action::NetReorder { rate, delay_ms } => {
            (link.reorder, link.extra) = (link.reorder.max(rate), extra(delay_ms));
        }
        Action::NetDelay { delay_ms } => (link.delay, link.extra) = (DELAYED_SHARE, extra(delay_ms)),
        Action::NetSlow { bytes_per_second } => {
            let least = link.bytes_per_second.unwrap_or(u64::MAX).min(bytes_per_second);
            link.bytes_per_second = Some(least);
        }
        _ => {}
    }
    link
}
