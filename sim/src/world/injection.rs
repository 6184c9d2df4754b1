//! Defines how the simulator injects each kind of fault. [`of`] has one match arm per fault, and `faults.rs` executes
//! the result.

use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_env::BoxFuture;
use eraft_env::link::Party;
use eraft_env::random::Draw;
use eraft_env::timers::Clock;
use eraft_sim_cluster::disk::{DiskCounters, Failure};
use eraft_sim_cluster::net::{LinkConfig, NetCounters, Partition};
use eraft_sim_cluster::timing::Spread;
use eraft_sim_cluster::world::{End, Mistake, Phase};
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::scenario::{Action, ActionKind, Direction, RotStore, Stores};
use eraft_sim_plan::schedule::FaultEvent;

use crate::world::Simulation;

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
        Action::NetPartition { shape, clients, backlog_ms } => {
            Injection::counted_by(Counter::Net(|net| net.cut + net.connects_cut + net.held))
                .start(move |run, fired| {
                    let cuts = run.cuts(shape, clients, &fired.hit, &mut fired.draw);
                    for (number, cut) in cuts.into_iter().enumerate() {
                        let name = format!("{} {number}", fired.fault.id);
                        run.world.net.partition_with_backlog(&name, cut, Duration::from_millis(backlog_ms));
                        fired.cuts.push(name);
                    }
                })
                .undo(|run, fired| fired.cuts.iter().for_each(|cut| run.world.net.heal(cut)))
        }
        Action::NetCutLink => {
            Injection::counted_by(Counter::Net(|net| net.cut + net.connects_cut + net.held))
                .start(|run, fired| {
                    let mut links = run.world.pairs(&fired.hit);
                    links.retain(|(from, to)| fired.affects(*from, *to));
                    for (number, (from, to)) in links.into_iter().enumerate() {
                        let name = format!("{} {number}", fired.fault.id);
                        run.world
                            .net
                            .partition(&name, Partition::OneWay { from: [from].into(), to: [to].into() });
                        fired.cuts.push(name);
                    }
                })
                .undo(|run, fired| fired.cuts.iter().for_each(|cut| run.world.net.heal(cut)))
        }
        Action::NetBadLink { latency_ms, loss } => Injection::on_links(
            |net| net.sent,
            move |link| {
                let (Spread { min, mean, max }, added) = (link.latency, Duration::from_millis(latency_ms));
                link.latency = Spread { min: min + added, mean: mean + added, max: max + added };
                link.loss = link.loss.max(loss);
            },
        ),
        Action::NetDegraded { latency_ms } => Injection::counted_by(Counter::Net(|net| net.sent))
            .condition(Condition::DegradedLinks(Duration::from_millis(latency_ms))),
        Action::NetReset => Injection::counted_by(Counter::Net(|net| net.resets)).start(|run, fired| {
            for (from, to) in run.world.pairs(&fired.hit) {
                run.world.net.reset(from, to);
            }
        }),
        Action::NetForgotten => {
            Injection::counted_by(Counter::Net(|net| net.forgotten)).start(|run, fired| {
                for (from, to) in run.world.pairs(&fired.hit) {
                    run.world.net.forget(from, to);
                }
            })
        }
        Action::NetRefuse => Injection::once(|run, fired| run.refuse_link(fired))
            .undo(|run, fired| run.world.net.stop_refusing(&fired.fault.id)),
        Action::NetStale { rate } => Injection::counted_by(Counter::Net(|net| net.delayed))
            .start(move |run, fired| run.world.hold_until_stale(&fired.fault.id, &fired.hit, rate))
            .undo(|run, fired| run.world.net.stop_holding(&fired.fault.id)),
        Action::NetCalls { call, failure } => Injection::counted_by(Counter::Net(|net| net.failed_calls))
            .start(move |run, fired| {
                let kind = run.world.net.fail_calls(
                    &fired.fault.id,
                    fired.hit.clone(),
                    (call, failure),
                    &mut fired.draw,
                );
                if let (Some(kind), Some(node)) = (kind, fired.nodes().next()) {
                    run.world.watcher.remark(
                        &places::name(node),
                        format!("is a target of the fault on {}", kind.describe()),
                    );
                }
            })
            .undo(|run, fired| run.world.net.stop_failing_calls(&fired.fault.id)),
        // `Simulation::fault` hands these to the network, which waits for the message.
        Action::NetLoseOne { .. } | Action::NetDuplicateOne { .. } | Action::NetReorderOne { .. } => {
            Injection::new()
        }
        Action::NodeKill => Injection::once(|run, fired| run.stop_nodes(fired, End::Process)),
        Action::NodeCrash | Action::NodeCrashAll => {
            Injection::once(|run, fired| run.stop_nodes(fired, End::Power))
        }
        Action::NodeRestart => Injection::once(|run, fired| {
            let mut has_started = false;
            for id in fired.nodes() {
                run.world.stop(id, End::Process, None);
                has_started |= run.world.start(id);
            }
            has_started
        }),
        Action::NodePause => Injection::counted_by(Counter::Net(|net| net.pauses))
            .start(|run, fired| {
                fired
                    .nodes()
                    .filter(|id| run.world.is_up(*id))
                    .for_each(|id| run.world.net.pause(Party::Node(id)));
            })
            .undo(Simulation::resume_parties),
        Action::DiskTorn => Injection::counted_by(Counter::Disk(|disk| disk.torn))
            .start(|run, fired| _ = run.stop_nodes(fired, End::Torn)),
        Action::DiskSlow { factor } => {
            Injection::counted_by(Counter::Disk(|disk| disk.slow)).condition(Condition::SlowDisk(factor))
        }
        Action::DiskDegraded { latency_ms } => Injection::counted_by(Counter::Disk(|disk| disk.slow))
            .condition(Condition::DegradedDisk(Duration::from_millis(latency_ms))),
        Action::DiskStall { reads } => {
            Injection::counted_by(Counter::Disk(|disk| disk.stalled)).start(move |run, fired| {
                let duration = Duration::from_millis(fired.fault.duration_ms.unwrap_or(0));
                for id in fired.nodes() {
                    run.world.disk.stall(id, duration);
                    if reads {
                        run.world.net.wait_for_reads(run.world.disk.clone());
                        run.world.disk.stall_reads(id, duration);
                    }
                }
            })
        }
        Action::DiskFull { stores } => Injection::counted_by(Counter::Disk(|disk| disk.full))
            .start(move |run, fired| fired.stores = run.stores_of(fired, stores))
            .condition(Condition::FullDisk)
            .undo(|run, fired| {
                for (id, store) in &fired.stores {
                    run.world.disk.fill(*id, store.as_deref(), false);
                }
            }),
        Action::DiskLow => Injection::once(|run, fired| {
            run.excuse_full_groups();
            fired.nodes().filter(|id| run.world.tell_of_room(*id, true)).count() > 0
        })
        .undo(|run, fired| fired.nodes().for_each(|id| _ = run.world.tell_of_room(id, false))),
        Action::DiskSmall { free_percent, reserve_bytes } => Injection::once(move |run, fired| {
            run.excuse_full_groups();
            run.shrink_disks(fired.nodes(), free_percent, reserve_bytes)
        }),
        Action::DiskIoError { stores } => Injection::counted_by(Counter::Disk(|disk| disk.write_errors))
            .start(move |run, fired| {
                fired.stores = run.stores_of(fired, stores);
                for (id, store) in &fired.stores {
                    run.world.disk.fail_writes(*id, store.as_deref(), Failure::Next(1));
                }
            })
            .undo(|run, fired| {
                for store in &fired.stores {
                    if !run.overlaps(fired, |other| other.stores.contains(store)) {
                        run.world.disk.fail_writes(store.0, store.1.as_deref(), Failure::Never);
                    }
                }
            }),
        Action::DiskReadError => Injection::counted_by(Counter::Disk(|disk| disk.read_errors))
            .start(|run, fired| {
                fired.stores = run.stores_of(fired, Stores::State);
                // A node that cannot read its state while it starts discards that state.
                for (id, store) in fired.stores.iter().filter(|(id, _)| run.world.may_lose_data(*id)) {
                    run.world.disk.fail_reads(*id, store.as_deref(), Failure::Next(1));
                    run.world.watcher.state_is_bad(*id);
                    run.world.rotten.lock().insert(*id);
                }
            })
            .undo(|run, fired| {
                for (id, store) in &fired.stores {
                    run.world.disk.fail_reads(*id, store.as_deref(), Failure::Never);
                }
            }),
        Action::DiskBitrot { store } => Injection::counted_by(Counter::Disk(|disk| disk.rotten))
            .start(move |run, fired| run.rot(store, &fired.hit, &mut fired.draw)),
        Action::DiskReplaced => Injection::once(|run, fired| {
            fired.nodes().filter(|id| run.world.replace_disk(*id, &fired.fault.id)).count() > 0
        }),
        Action::ClockSkew { speed } => Injection::counted_by(Counter::Clock(Clock::misread))
            .condition(Condition::Clock { speed, back_ms: 0 }),
        Action::ClockSetBack { jump_ms } => Injection::counted_by(Counter::Clock(Clock::misdated))
            .condition(Condition::Clock { speed: 1.0, back_ms: jump_ms }),
        Action::ClockJump { jump_ms } => Injection::once(move |run, fired| {
            let running: Vec<NodeId> = fired.nodes().filter(|id| run.world.is_up(*id)).collect();
            let clocks = running.iter().filter_map(|id| run.world.clock_of(*id));
            // A jump exceeds any bound on the drift.
            if eraft_sim_pure::assumptions::CLOCK_DRIFT_MAX.is_some() {
                return false;
            }
            clocks.for_each(|clock| clock.jump(Duration::from_millis(jump_ms)));
            // A running node reads its clock constantly, so the jump always has an effect.
            !running.is_empty()
        }),
        Action::ClientCrash => Injection::once(|run, fired| {
            fired.hit.iter().filter(|party| run.clients.stop_client(**party, &fired.fault.id)).count() > 0
        }),
        Action::ClientPause => Injection::counted_by(Counter::Net(|net| net.client_pauses))
            .start(|run, fired| fired.hit.iter().for_each(|party| run.world.net.pause(*party)))
            .undo(Simulation::resume_parties),
        Action::ClientIdle => {
            Injection::new().start(|run, fired| run.clients.start_idle_reader(&fired.fault))
        }
        Action::ClientBulk => {
            Injection::new().start(|run, fired| run.clients.start_bulk_client(&fired.fault))
        }
        Action::ClientGateway { .. } => Injection::new().follow_up(|run, fault, hit| {
            Box::pin(async move { run.clients.switch_to_gateway(&fault, &hit) })
        }),
        Action::ClientApi { .. } | Action::ClientApplication => {
            Injection::new().follow_up(|run, fault, hit| {
                Box::pin(async move { run.clients.switch_to_api(fault.kind(), &hit) })
            })
        }
        Action::ClientTransactions { .. } => {
            Injection::new().start(|run, fired| run.clients.start_transactions(&fired.hit))
        }
        Action::OpsTransfer => Injection::new().follow_up(|run, fault, hit| {
            Box::pin(async move { run.transfer_leadership(&fault, &hit).await })
        }),
        Action::OpsMembers { tool: false } => Injection::new()
            .follow_up(|run, fault, _| Box::pin(async move { run.operators.change_members(&fault).await })),
        Action::OpsMembers { tool: true } => {
            Injection::new().start(|run, fired| run.admin.start_member_command(&fired.fault))
        }
        Action::OpsRecover => Injection::new().follow_up(|run, fault, hit| {
            Box::pin(async move { run.world.recover_after_lag(&fault, &hit).await })
        }),
        Action::OpsOtherList => Injection::mistake(Mistake::OtherList),
        Action::OpsNoMount => Injection::mistake(Mistake::NoMount),
        Action::OpsOtherGroup => Injection::mistake(Mistake::OtherGroup).follow_up(|run, fault, hit| {
            let halfway = Duration::from_millis(fault.duration_ms.unwrap_or_default() / 2);
            Box::pin(async move { run.world.enlarge(hit, halfway) })
        }),
        Action::OpsOtherCluster => Injection::mistake(Mistake::OtherCluster { is_recovered: false })
            .follow_up(|run, fault, hit| {
                Box::pin(async move { run.world.operate_other_clusters(&fault, &hit) })
            }),
        Action::OpsBackup
        | Action::OpsShutdown
        | Action::OpsDrain
        | Action::OpsSettings
        | Action::OpsInspect
        | Action::OpsAutoscale
        | Action::OpsStall
        | Action::OpsUpgrade { .. }
        | Action::OpsLeaders
        | Action::OpsCompare
        | Action::OpsOldDisk
        | Action::OpsBadStart
        | Action::OpsDirectories
        | Action::OpsRestoreGroup
        | Action::OpsReplace => Injection::administered(),
        Action::OpsDataLost => {
            Injection::once(|run, fired| run.admin.lose_group(&fired.fault.id, &fired.hit))
                .undo(|run, fired| run.admin.declare_data_lost(&fired.fault.id))
        }
        // `Simulation::fault` sends the command that the catalogue entry chooses.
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

    /// Whether this fault on links affects the one from `from` to `to`. The direction of a fault on named links refers to its first target.
    pub(super) fn affects(&self, from: Party, to: Party) -> bool {
        let (hits_sender, hits_receiver) = (self.hit.contains(&from), self.hit.contains(&to));
        if !matches!(self.fault.kind(), ActionKind::NetCutLink | ActionKind::NetBadLink) {
            return self.fault.direction.bends(hits_sender, hits_receiver);
        }
        let is_first = |party| self.hit.first() == Some(&party);
        let direction = self.fault.direction;
        hits_sender
            && hits_receiver
            && (direction == Direction::Both || direction.bends(is_first(from), is_first(to)))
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
    /// Adds this time to every message of the targets.
    DegradedLinks(Duration),
    /// Adds this time to every operation of the targets' disks.
    DegradedDisk(Duration),
    /// Fills the stores in [`Fired::stores`].
    FullDisk,
    /// Multiplies the speed of the targets' clocks, and sets their wall clocks back.
    Clock { speed: f64, back_ms: u64 },
}

type Start = Box<dyn Fn(&Simulation, &mut Fired) + Send>;
type FollowUp = fn(Arc<Simulation>, FaultEvent, Vec<Party>) -> BoxFuture<()>;

/// The steps that inject one fault.
pub(super) struct Injection {
    /// Runs when the fault fires.
    pub(super) start: Start,
    /// Runs after `start`. The fault's duration begins when it completes.
    pub(super) follow_up: Option<FollowUp>,
    pub(super) condition: Option<Condition>,
    /// Runs when a fault that stays active ends, after it has left the table of active faults.
    pub(super) undo: fn(&Simulation, &Fired),
    /// The fault counts as delivered if this counter has increased by the time it ends. Without a counter, `start` or
    /// `follow_up` must call `World::count`.
    pub(super) counter: Option<Counter>,
}

impl Injection {
    fn new() -> Self {
        Self { start: Box::new(|_, _| {}), follow_up: None, condition: None, undo: |_, _| {}, counter: None }
    }

    /// Creates an injection that runs `act`, which returns whether the fault had an effect.
    fn once(act: impl Fn(&Simulation, &mut Fired) -> bool + Send + 'static) -> Self {
        Self::new().start(move |run, fired| {
            let has_effect = act(run, fired);
            run.world.count(fired.fault.kind(), has_effect);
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
        Self::new().follow_up(|run, fault, hit| {
            run.admin.administer(&fault, &hit);
            Box::pin(std::future::ready(()))
        })
    }

    /// Creates an injection that restarts the targets with an operator error.
    fn mistake(mistake: Mistake) -> Self {
        Self::once(move |run, fired| {
            fired.stores = run.world.mislead(mistake, &fired.hit).into_iter().map(|id| (id, None)).collect();
            !fired.stores.is_empty()
        })
        .undo(|run, fired| fired.stores.iter().for_each(|(id, _)| run.world.correct(*id)))
    }

    fn start(self, start: impl Fn(&Simulation, &mut Fired) + Send + 'static) -> Self {
        Self { start: Box::new(start), ..self }
    }

    fn follow_up(self, follow_up: FollowUp) -> Self {
        Self { follow_up: Some(follow_up), ..self }
    }

    fn condition(self, condition: Condition) -> Self {
        Self { condition: Some(condition), ..self }
    }

    fn undo(self, undo: fn(&Simulation, &Fired)) -> Self {
        Self { undo, ..self }
    }
}

fn extra_delay(delay_ms: u64) -> Spread {
    Spread::millis(delay_ms / 2, delay_ms, delay_ms * 3)
}

impl Simulation {
    /// Stops the targets until the fault ends. Returns whether any of them was running.
    fn stop_nodes(&self, fired: &Fired, end: End) -> bool {
        fired.nodes().filter(|id| self.world.stop(*id, end, Some(&fired.fault.id))).count() > 0
    }

    /// Tells the oracles of API clients that groups may be full. A leader learns of free space from its followers, which faults can delay.
    fn excuse_full_groups(&self) {
        let world = self.world.clone();
        if world.plans(ActionKind::ClientApi) {
            world.watcher.set_low_on_space(true);
            self.world.spawn(async move {
                world.phases.reached(Phase::Final).await;
                world.watcher.set_low_on_space(false);
            });
        }
    }

    /// Makes one link of the first target refuse connections: the link to its leader, or else to another member.
    fn refuse_link(&self, fired: &Fired) -> bool {
        let Some(target) = fired.nodes().next() else { return false };
        let mut others = self.world.nodes_of(Place::of(target));
        others.retain(|node| *node != target);
        let Some(other) = self.world.leader_of(&others).or(others.first().copied()) else { return false };
        let refusal = format!("and {} cannot connect to each other", places::name(other));
        self.world.watcher.remark(&places::name(target), refusal);
        self.world.net.refuse(&fired.fault.id, Party::Node(target), Party::Node(other));
        true
    }

    /// Resumes the targets, except those that another fault still pauses.
    fn resume_parties(&self, fired: &Fired) {
        for party in &fired.hit {
            if !self.overlaps(fired, |other| other.hit.contains(party)) {
                self.world.net.resume(*party);
            }
        }
    }

    /// Asks the leader to transfer leadership to the first node of `hit`. The request bypasses the network.
    async fn transfer_leadership(&self, fault: &FaultEvent, hit: &[Party]) {
        let Some(to) = places::nodes(hit).next() else { return };
        let Some(leader) = self.world.leader_of(&self.world.nodes_of(Place::of(to))) else { return };
        if leader == to {
            // A scenario that places the leader has what it asked for.
            if !fault.is_random() {
                self.world.count(ActionKind::OpsTransfer, true);
            }
            return;
        }
        let transferred = self.world.transfer(leader, to).await;
        self.world.count(ActionKind::OpsTransfer, transferred == Some(Ok(to)));
    }

    /// Resolves `stores` on each target, in the form of [`Fired::stores`].
    fn stores_of(&self, fired: &Fired, stores: Stores) -> Vec<(NodeId, Option<String>)> {
        let name = |id| match stores {
            Stores::Both => None,
            Stores::Log => Some("log".to_owned()),
            Stores::State => Some(self.world.state_store(id)),
        };
        fired.nodes().map(|id| (id, name(id))).collect()
    }

    /// Flips a bit on the disks of `hit`. Corrupted data counts as lost, so over a whole run this affects at most a
    /// minority of each group.
    fn rot(&self, store: RotStore, hit: &[Party], draw: &mut Draw) {
        for id in places::nodes(hit).filter(|id| self.world.may_lose_data(*id)) {
            let name = match store {
                RotStore::Log => "log".to_owned(),
                RotStore::State => self.world.state_store(id),
            };
            if self.world.disk.rot(id, &name, draw) {
                self.world.rotten.lock().insert(id);
                if store == RotStore::State {
                    self.world.watcher.state_is_bad(id);
                }
            }
        }
    }
}
