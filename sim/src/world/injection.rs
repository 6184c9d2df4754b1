//! Defines how the simulator injects each kind of fault. [`of`] has one match arm per fault, and `faults.rs` executes
//! the result.

use std::sync::Arc;
use std::time::Duration;

use eraft::env::BoxFuture;
use eraft::env::link::Party;
use eraft::env::random::Draw;
use eraft::env::timers::Clock;
use eraft::types::NodeId;

use super::mistakes::Mistake;
use super::nodes::End;
use super::{World, lock};
use crate::disk::{DiskCounters, Failure};
use crate::net::{LinkConfig, NetCounters};
use crate::scenario::places::{self, Place};
use crate::scenario::{Action, FaultKind, RotStore, Stores};
use crate::schedule::FaultEvent;
use crate::timing::Spread;

/// The fraction of messages that `net.delay` delays.
const DELAYED_SHARE: f64 = 0.5;

/// Returns how `action` is injected.
pub(super) fn of(action: &Action) -> Injection {
    match *action {
        Action::NetLoss { rate } => {
            Injection::on_links(|net| net.lost, move |link| link.loss = link.loss.max(rate))
        }
        Action::NetDelay { delay_ms } => Injection::on_links(
            |net| net.delayed,
            move |link| (link.delay, link.extra) = (DELAYED_SHARE, extra_delay(delay_ms)),
        ),
        Action::NetReorder { rate, delay_ms } => Injection::on_links(
            |net| net.reordered,
            move |link| (link.reorder, link.extra) = (link.reorder.max(rate), extra_delay(delay_ms)),
        ),
        Action::NetDuplicate { rate } => {
            Injection::on_links(|net| net.duplicated, move |link| link.duplicate = link.duplicate.max(rate))
        }
        Action::NetSlow { bytes_per_second } => Injection::on_links(
            |net| net.slowed,
            move |link| {
                link.bytes_per_second = Some(link.bytes_per_second.unwrap_or(u64::MAX).min(bytes_per_second));
            },
        ),
        Action::NetPartition { shape, clients } => {
            Injection::counted_by(Counter::Net(|net| net.cut + net.connects_cut + net.held))
                .start(move |world, fired| {
                    let cuts = world.cuts(shape, clients, &fired.hit, &mut fired.draw);
                    for (number, cut) in cuts.into_iter().enumerate() {
                        let name = format!("{} {number}", fired.fault.id);
                        world.net.partition(&name, cut);
                        fired.cuts.push(name);
                    }
                })
                .undo(|world, fired| fired.cuts.iter().for_each(|cut| world.net.heal(cut)))
        }
        Action::NetReset => Injection::counted_by(Counter::Net(|net| net.resets)).start(|world, fired| {
            for (from, to) in world.pairs(&fired.hit) {
                world.net.reset(from, to);
            }
        }),
        Action::NetForgotten => {
            Injection::counted_by(Counter::Net(|net| net.forgotten)).start(|world, fired| {
                for (from, to) in world.pairs(&fired.hit) {
                    world.net.forget(from, to);
                }
            })
        }
        Action::NetRefuse => Injection::once(|world, fired| world.refuse_link(fired))
            .undo(|world, fired| world.net.stop_refusing(&fired.fault.id)),
        // `World::fault` hands these to the network, which waits for the message.
        Action::NetLoseOne { .. } | Action::NetDuplicateOne { .. } | Action::NetReorderOne { .. } => {
            Injection::new()
        }
        Action::NodeKill => Injection::once(|world, fired| world.stop_nodes(fired, End::Process)),
        Action::NodeCrash | Action::NodeCrashAll => {
            Injection::once(|world, fired| world.stop_nodes(fired, End::Power))
        }
        Action::NodeRestart => Injection::once(|world, fired| {
            let mut has_started = false;
            for id in fired.nodes() {
                world.stop(id, End::Process, None);
                has_started |= world.start(id);
            }
            has_started
        }),
        Action::NodePause => Injection::counted_by(Counter::Net(|net| net.pauses))
            .start(|world, fired| {
                fired.nodes().filter(|id| world.is_up(*id)).for_each(|id| world.net.pause(Party::Node(id)));
            })
            .undo(World::resume_parties),
        Action::DiskTorn => Injection::counted_by(Counter::Disk(|disk| disk.torn))
            .start(|world, fired| _ = world.stop_nodes(fired, End::Torn)),
        Action::DiskSlow { factor } => {
            Injection::counted_by(Counter::Disk(|disk| disk.slow)).condition(Condition::SlowDisk(factor))
        }
        Action::DiskStall => {
            Injection::counted_by(Counter::Disk(|disk| disk.stalled)).start(|world, fired| {
                let duration = Duration::from_millis(fired.fault.duration_ms.unwrap_or(0));
                fired.nodes().for_each(|id| world.disk.stall(id, duration));
            })
        }
        Action::DiskFull { stores } => Injection::counted_by(Counter::Disk(|disk| disk.full))
            .start(move |world, fired| fired.stores = world.stores_of(fired, stores))
            .condition(Condition::FullDisk)
            .undo(|world, fired| {
                for (id, store) in &fired.stores {
                    world.disk.fill(*id, store.as_deref(), false);
                }
            }),
        Action::DiskIoError { stores } => Injection::counted_by(Counter::Disk(|disk| disk.write_errors))
            .start(move |world, fired| {
                fired.stores = world.stores_of(fired, stores);
                for (id, store) in &fired.stores {
                    world.disk.fail_writes(*id, store.as_deref(), Failure::Next(1));
                }
            })
            .undo(|world, fired| {
                for store in &fired.stores {
                    if !world.overlaps(fired, |other| other.stores.contains(store)) {
                        world.disk.fail_writes(store.0, store.1.as_deref(), Failure::Never);
                    }
                }
            }),
        Action::DiskReadError => Injection::counted_by(Counter::Disk(|disk| disk.read_errors))
            .start(|world, fired| {
                fired.stores = world.stores_of(fired, Stores::State);
                // A node that cannot read its state while it starts discards that state.
                for (id, store) in fired.stores.iter().filter(|(id, _)| world.may_lose_data(*id)) {
                    world.disk.fail_reads(*id, store.as_deref(), Failure::Next(1));
                    world.watcher.state_is_bad(*id);
                    lock(&world.rotten).insert(*id);
                }
            })
            .undo(|world, fired| {
                for (id, store) in &fired.stores {
                    world.disk.fail_reads(*id, store.as_deref(), Failure::Never);
                }
            }),
        Action::DiskBitrot { store } => Injection::counted_by(Counter::Disk(|disk| disk.rotten))
            .start(move |world, fired| world.rot(store, &fired.hit, &mut fired.draw)),
        Action::DiskReplaced => Injection::once(|world, fired| {
            fired.nodes().filter(|id| world.replace_disk(*id, &fired.fault.id)).count() > 0
        }),
        Action::ClockSkew { speed } => Injection::counted_by(Counter::Clock(Clock::misread))
            .condition(Condition::Clock { speed, back_ms: 0 }),
        Action::ClockSetBack { jump_ms } => Injection::counted_by(Counter::Clock(Clock::misdated))
            .condition(Condition::Clock { speed: 1.0, back_ms: jump_ms }),
        Action::ClockJump { jump_ms } => Injection::once(move |world, fired| {
            let running: Vec<NodeId> = fired.nodes().filter(|id| world.is_up(*id)).collect();
            let nodes = lock(&world.nodes);
            running.iter().for_each(|id| nodes[id].clock.jump(Duration::from_millis(jump_ms)));
            // A running node reads its clock constantly, so the jump always has an effect.
            !running.is_empty()
        }),
        // The fault is not delivered, so the run is not reported as having checked it.
        #[cfg(not(any(test, feature = "drills")))]
        Action::ReplicaRequests
        | Action::ReplicaStatus
        | Action::ReplicaStorage
        | Action::ReplicaSnapshots
        | Action::ReplicaThrottle
        | Action::ReplicaProtocol
        | Action::ClientContract
        | Action::ClientCommands
        | Action::OpsAdmissionDrills
        | Action::OpsMemberDrills
        | Action::OpsIdentityDrills
        | Action::OpsRunbook => Injection::new(),
        #[cfg(any(test, feature = "drills"))]
        Action::ReplicaRequests
        | Action::ReplicaStatus
        | Action::ReplicaStorage
        | Action::ReplicaSnapshots
        | Action::ReplicaThrottle
        | Action::ReplicaProtocol => Injection::new()
            .follow_up(|world, fault, _| Box::pin(async move { world.start_replica_drills(&fault) })),
        Action::ClientCrash => Injection::once(|world, fired| {
            fired.hit.iter().filter(|party| world.stop_client(**party, &fired.fault.id)).count() > 0
        }),
        Action::ClientPause => Injection::counted_by(Counter::Net(|net| net.client_pauses))
            .start(|world, fired| fired.hit.iter().for_each(|party| world.net.pause(*party)))
            .undo(World::resume_parties),
        Action::ClientGateway { .. } => Injection::new()
            .follow_up(|world, fault, hit| Box::pin(async move { world.switch_to_gateway(&fault, &hit) })),
        Action::ClientApi { .. } | Action::ClientApplication => Injection::new()
            .operator(|world, fault, hit| Box::pin(async move { world.switch_to_api(fault.kind(), &hit) })),
        // The drills run at the end, so they need no time during the faults.
        #[cfg(any(test, feature = "drills"))]
        Action::ClientContract | Action::ClientCommands => Injection::once(|_, _| true),
        Action::OpsTransfer => Injection::new()
            .operator(|world, _, hit| Box::pin(async move { world.transfer_leadership(&hit).await })),
        Action::OpsMembers => Injection::new()
            .operator(|world, fault, _| Box::pin(async move { world.change_members(&fault).await })),
        Action::OpsRecover => Injection::new()
            .operator(|world, fault, hit| Box::pin(async move { world.recover(&fault, &hit) })),
        #[cfg(any(test, feature = "drills"))]
        Action::OpsAdmissionDrills | Action::OpsMemberDrills | Action::OpsIdentityDrills => Injection::new()
            .follow_up(|world, fault, _| {
                Box::pin(async move { world.start_membership_drills(fault.kind()) })
            }),
        Action::OpsOtherList => Injection::mistake(Mistake::OtherList),
        Action::OpsNoMount => Injection::mistake(Mistake::NoMount),
        Action::OpsOtherGroup => Injection::mistake(Mistake::OtherGroup).follow_up(|world, fault, hit| {
            let halfway = Duration::from_millis(fault.duration_ms.unwrap_or_default() / 2);
            Box::pin(async move { world.enlarge(hit, halfway) })
        }),
        Action::OpsOtherCluster => Injection::mistake(Mistake::OtherCluster { is_recovered: false })
            .operator(|world, fault, hit| {
                Box::pin(async move { world.operate_other_clusters(&fault, &hit) })
            }),
        Action::OpsBackup
        | Action::OpsShutdown
        | Action::OpsDrain
        | Action::OpsSettings
        | Action::OpsInspect
        | Action::OpsCompare
        | Action::OpsOldDisk
        | Action::OpsBadStart
        | Action::OpsReplace => Injection::administered(),
        #[cfg(any(test, feature = "drills"))]
        Action::OpsRunbook => Injection::administered(),
        Action::OpsDataLost => Injection::once(|world, fired| world.lose_group(&fired.fault.id, &fired.hit))
            .undo(|world, fired| world.declare_data_lost(&fired.fault.id)),
        // `World::fault` sends the command that the catalogue entry chooses.
        Action::OpsJoin | Action::OpsLeave | Action::OpsMove | Action::OpsUnpin | Action::OpsRollback => {
            Injection::new()
        }
    }
}

/// A fault that has fired, with the state that is needed to undo it.
pub(super) struct Fired {
    pub(super) fault: FaultEvent,
    /// The parties that the fault's target resolved to.
    pub(super) hit: Vec<Party>,
    /// The source of the fault's random choices.
    pub(super) draw: Draw,
    /// The affected disks, each with the name of one store or with `None` for all stores.
    pub(super) stores: Vec<(NodeId, Option<String>)>,
    /// The names of the fault's partitions.
    pub(super) cuts: Vec<String>,
}

impl Fired {
    fn nodes(&self) -> impl Iterator<Item = NodeId> {
        places::nodes(&self.hit)
    }
}

/// A counter that increases when a fault has an effect.
#[derive(Clone, Copy)]
pub(super) enum Counter {
    /// A counter of the whole network.
    Net(fn(&NetCounters) -> u64),
    /// A counter of the targets' disks.
    Disk(fn(&DiskCounters) -> u64),
    /// A counter of the targets' clocks.
    Clock(fn(&Clock) -> u64),
}

/// A degradation that applies while a fault is active. The conditions of overlapping faults are combined.
pub(super) enum Condition {
    /// Modifies the targets' links in the fault's direction.
    Link(Box<dyn Fn(&mut LinkConfig) + Send>),
    /// Multiplies the latency of the targets' disks by this factor.
    SlowDisk(u64),
    /// Fills the stores in [`Fired::stores`].
    FullDisk,
    /// Multiplies the speed of the targets' clocks, and sets their wall clocks back.
    Clock { speed: f64, back_ms: u64 },
}

type Start = Box<dyn Fn(&World, &mut Fired) + Send>;
type FollowUp = fn(Arc<World>, FaultEvent, Vec<Party>) -> BoxFuture<()>;

/// The steps that inject one fault.
pub(super) struct Injection {
    /// Runs when the fault fires.
    pub(super) start: Start,
    /// Runs after `start`. The fault's duration begins when it completes.
    pub(super) follow_up: Option<FollowUp>,
    pub(super) condition: Option<Condition>,
    /// Runs when a fault that stays active ends, after it has left the table of active faults.
    pub(super) undo: fn(&World, &Fired),
    /// The fault counts as delivered if this counter has increased by the time it ends. Without a counter, `start` or
    /// `follow_up` must call [`World::count`].
    pub(super) counter: Option<Counter>,
    /// Whether `follow_up` calls the nodes' replicas directly.
    pub(super) needs_replicas: bool,
}

impl Injection {
    fn new() -> Self {
        Self {
            start: Box::new(|_, _| {}),
            follow_up: None,
            condition: None,
            undo: |_, _| {},
            counter: None,
            needs_replicas: false,
        }
    }

    /// Creates an injection that runs `act`, which returns whether the fault had an effect.
    fn once(act: impl Fn(&World, &mut Fired) -> bool + Send + 'static) -> Self {
        Self::new().start(move |world, fired| {
            let has_effect = act(world, fired);
            world.count(fired.fault.kind(), has_effect);
        })
    }

    fn counted_by(counter: Counter) -> Self {
        Self { counter: Some(counter), ..Self::new() }
    }

    fn on_links(
        counter: fn(&NetCounters) -> u64,
        degrade: impl Fn(&mut LinkConfig) + Send + 'static,
    ) -> Self {
        Self::counted_by(Counter::Net(counter)).condition(Condition::Link(Box::new(degrade)))
    }

    /// An administrative operation; see `admin`.
    fn administered() -> Self {
        Self::new().operator(|world, fault, hit| {
            world.administer(&fault, &hit);
            Box::pin(std::future::ready(()))
        })
    }

    /// Creates an injection that restarts the targets with an operator error.
    fn mistake(mistake: Mistake) -> Self {
        Self::once(move |world, fired| {
            fired.stores = world.mislead(mistake, &fired.hit).into_iter().map(|id| (id, None)).collect();
            !fired.stores.is_empty()
        })
        .undo(|world, fired| fired.stores.iter().for_each(|(id, _)| world.correct(*id)))
    }

    fn start(self, start: impl Fn(&World, &mut Fired) + Send + 'static) -> Self {
        Self { start: Box::new(start), ..self }
    }

    fn follow_up(self, follow_up: FollowUp) -> Self {
        Self { follow_up: Some(follow_up), ..self }
    }

    /// Sets a follow-up that calls the nodes' replicas directly.
    fn operator(self, follow_up: FollowUp) -> Self {
        Self { needs_replicas: true, ..self.follow_up(follow_up) }
    }

    fn condition(self, condition: Condition) -> Self {
        Self { condition: Some(condition), ..self }
    }

    fn undo(self, undo: fn(&World, &Fired)) -> Self {
        Self { undo, ..self }
    }
}

fn extra_delay(delay_ms: u64) -> Spread {
    Spread::millis(delay_ms / 2, delay_ms, delay_ms * 3)
}

impl World {
    /// Stops the targets until the fault ends. Returns whether any of them was running.
    fn stop_nodes(&self, fired: &Fired, end: End) -> bool {
        fired.nodes().filter(|id| self.stop(*id, end, Some(&fired.fault.id))).count() > 0
    }

    /// Makes one link of the first target refuse connections: the link to its leader, or else to another member.
    fn refuse_link(&self, fired: &Fired) -> bool {
        let Some(target) = fired.nodes().next() else { return false };
        let mut others = self.nodes_of(Place::of(target));
        others.retain(|node| *node != target);
        let Some(other) = self.leader_of(&others).or(others.first().copied()) else { return false };
        self.net.refuse(&fired.fault.id, Party::Node(target), Party::Node(other));
        true
    }

    /// Resumes the targets, except those that another fault still pauses.
    fn resume_parties(&self, fired: &Fired) {
        for party in &fired.hit {
            if !self.overlaps(fired, |other| other.hit.contains(party)) {
                self.net.resume(*party);
            }
        }
    }

    /// Asks the leader to transfer leadership to the first node of `hit`. The request bypasses the network.
    async fn transfer_leadership(&self, hit: &[Party]) {
        let Some(to) = places::nodes(hit).next() else { return };
        let Some(leader) = self.leader_of(&self.nodes_of(Place::of(to))).filter(|leader| *leader != to)
        else {
            return;
        };
        let transferred = self.transfer(leader, to).await;
        self.count(FaultKind::OpsTransfer, transferred == Some(Ok(to)));
    }

    /// Resolves `stores` on each target, in the form of [`Fired::stores`].
    fn stores_of(&self, fired: &Fired, stores: Stores) -> Vec<(NodeId, Option<String>)> {
        let name = |id| match stores {
            Stores::Both => None,
            Stores::Log => Some("log".to_owned()),
            Stores::State => Some(self.state_store(id)),
        };
        fired.nodes().map(|id| (id, name(id))).collect()
    }

    /// Flips a bit on the disks of `hit`. Corrupted data counts as lost, so over a whole run this affects at most a
    /// minority of each group.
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

    /// Stops a node and empties its disk. The fault `owner` restarts it later. Returns false if the node is down, or if
    /// too many nodes have lost data already.
    pub(super) fn replace_disk(&self, id: NodeId, owner: &str) -> bool {
        let replaced = self.may_lose_data(id) && self.stop(id, End::Power, Some(owner));
        if replaced {
            self.disk.replace(id);
            self.watcher.disk_is_new(id);
            lock(&self.rotten).insert(id);
        }
        replaced
    }
}
