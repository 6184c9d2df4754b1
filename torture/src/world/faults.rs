//! Starts and ends a plan's faults in wall-clock time, and counts those that had an effect.
//!
//! Active faults are kept in one table. Disk and clock settings are recomputed from the whole table on every
//! change, so overlapping faults do not undo each other.

use std::sync::Arc;
use std::time::Duration;

use eraft::env::link::Party;
use eraft::env::random::Draw;
use eraft::types::NodeId;
use eraft_sim::outcome::Hit;
use eraft_sim::scenario::{Action, FaultKind, places};
use eraft_sim::schedule::FaultEvent;
use eraft_sim::words;
use tokio::time::sleep;

use super::{World, lock};
use crate::delivery::{self, Delivery};
use crate::net::{Effect, Fault, How};

/// A fault that lasts.
pub(super) struct Active {
    pub(super) action: Action,
    pub(super) hit: Vec<Party>,
    /// What it does to links.
    links: Vec<Arc<Fault>>,
    /// How often this kind had had an effect when it began.
    met_before: u64,
}

impl World {
    /// Runs one fault of the plan, from its time to its end. An error is one of this tool.
    pub(super) async fn fault(self: Arc<Self>, fault: FaultEvent) -> Result<(), String> {
        if let Delivery::Not(_) = delivery::of(&fault, self.cluster.setup().shim.is_some()) {
            return Ok(());
        }
        let at = Duration::from_millis(fault.at_ms);
        sleep(at.saturating_sub(self.elapsed())).await;
        let mut there = None;
        if let Some(trigger) = fault.after {
            there = Some(self.next(trigger).await);
            sleep(Duration::from_millis(fault.delay_after_ms)).await;
        }
        let mut draw = self.draws.draw(&fault.id, 0, 0);
        if fault.kind().is_operation() {
            return self.change_placement(&fault, &mut draw).await;
        }
        let hit = self.resolve(&fault.target, there, &mut draw).await;
        if hit.is_empty() {
            return Ok(());
        }
        let happened = Hit {
            fault: fault.id.clone(),
            at_ms: self.elapsed_ms(),
            parties: hit.iter().copied().map(places::party_name).collect(),
        };
        self.note(&words::of_fault(&fault, Some(&happened)));
        lock(&self.hits).push(happened);
        self.begin(&fault, &hit, &mut draw).await?;
        if let Some(duration_ms) = fault.duration_ms {
            sleep(Duration::from_millis(duration_ms)).await;
            self.note(&format!("{} ends", fault.id));
            self.end(&fault.id);
            self.start_clients(Some(&fault.id)).await;
            self.cluster.start_owned(&fault.id).map_err(|error| format!("starting a node: {error}"))?;
        }
        Ok(())
    }

    /// Starts a fault. An instantaneous fault is counted here.
    async fn begin(
        self: &Arc<Self>,
        fault: &FaultEvent,
        hit: &[Party],
        draw: &mut Draw,
    ) -> Result<(), String> {
        let (kind, owner) = (fault.kind(), fault.id.as_str());
        let met_before = self.met(kind, hit);
        let bad =
            |how| Effect::Bad { parties: hit.iter().copied().collect(), direction: fault.direction, how };
        let mut effects = Vec::new();
        let happened = match fault.action {
            Action::NetPartition { shape, clients } => {
                effects.extend(self.cuts(shape, clients, hit, draw).into_iter().map(Effect::Cut));
                None
            }
            Action::NetDelay { delay_ms } => {
                effects.push(bad(How::Late(delay_ms)));
                None
            }
            Action::NetSlow { bytes_per_second } => {
                effects.push(bad(How::Slow(bytes_per_second)));
                None
            }
            Action::NetLoss { rate } => {
                effects.push(bad(How::Lossy(rate)));
                None
            }
            Action::NetReset => Some(self.net.reset(hit)),
            Action::NetForgotten => Some(self.net.forget(hit)),
            Action::NodeKill => {
                Some(places::nodes(hit).filter(|id| self.cluster.kill(*id, Some(owner))).count())
            }
            Action::NodeCrash | Action::NodeCrashAll => Some(self.lose_power(hit, owner, None)?),
            Action::DiskTorn => Some(self.lose_power(hit, owner, Some(draw))?),
            Action::DiskReplaced => Some(self.replace_disks(hit, owner)?),
            Action::DiskBitrot { store } => Some(self.rot(hit, store, draw)?),
            Action::NodeRestart => Some(self.restart(places::nodes(hit).collect()).await?),
            Action::NodePause => Some(places::nodes(hit).filter(|id| self.cluster.pause(*id)).count()),
            Action::ClientCrash => {
                Some(hit.iter().filter(|client| self.stop_client(**client, owner)).count())
            }
            Action::ClientPause => {
                Some(hit.iter().filter(|client| self.pause_client(**client, true)).count())
            }
            Action::ClockJump { jump_ms } => Some(self.jump(hit, jump_ms)?),
            Action::OpsTransfer => return self.transfer_leadership(hit).await,
            Action::OpsMembers => return self.change_members(draw).await,
            // `set_disks` applies these faults, through `Condition`.
            Action::DiskSlow { .. }
            | Action::DiskStall
            | Action::DiskFull { .. }
            | Action::DiskIoError { .. }
            | Action::ClockSkew { .. }
            | Action::ClockSetBack { .. } => None,
            // `delivery::of` leaves the first five out, and `fault` has made the others.
            Action::NetReorder { .. }
            | Action::NetDuplicate { .. }
            | Action::OpsOtherList
            | Action::OpsNoMount
            | Action::OpsOtherGroup
            | Action::OpsRecover
            | Action::OpsOtherCluster
            | Action::OpsJoin
            | Action::OpsLeave
            | Action::OpsMove
            | Action::OpsUnpin
            | Action::OpsRollback => {
                return Err(format!("{kind} is planned, but cannot be injected into real processes"));
            }
        };
        if let Some(happened) = happened {
            self.count(kind, happened > 0);
        }
        if happened.is_none() || matches!(kind, FaultKind::NodePause | FaultKind::ClientPause) {
            let links = effects.into_iter().map(|effect| self.net.links.begin(&fault.id, effect)).collect();
            let active = Active { action: fault.action.clone(), hit: hit.to_vec(), links, met_before };
            lock(&self.active).insert(fault.id.clone(), active);
            self.set_disks()?;
        }
        Ok(())
    }

    /// Ends a fault that lasts, and counts it if it had an effect.
    fn end(&self, id: &str) {
        let Some(active) = lock(&self.active).remove(id) else { return };
        let kind = active.action.kind();
        self.net.links.end(id);
        match kind {
            FaultKind::NodePause => places::nodes(&active.hit).for_each(|id| self.cluster.resume(id)),
            FaultKind::ClientPause => {
                active.hit.iter().for_each(|client| _ = self.pause_client(*client, false))
            }
            _ => {
                let met = self.met(kind, &active.hit) > active.met_before;
                self.count(kind, met || active.links.iter().any(|link| link.met() > 0));
            }
        }
        if let Err(error) = self.set_disks() {
            self.note(&error);
        }
    }

    /// Ends every fault, including those without a duration.
    pub(super) fn end_all(&self) {
        let ids: Vec<String> = lock(&self.active).keys().cloned().collect();
        ids.iter().for_each(|id| self.end(id));
        self.net.links.end_all();
        for id in self.cluster.layout().nodes().keys() {
            self.cluster.resume(*id);
            if let Some(Err(error)) = self.cluster.control(*id).map(|control| control.heal()) {
                self.note(&format!("healing a disk: {error}"));
            }
        }
        lock(&self.clients).values().for_each(|client| _ = client.progress.paused.send_replace(false));
    }

    /// Stops nodes gracefully and starts them again; those that are down already are started too.
    async fn restart(&self, ids: Vec<NodeId>) -> Result<usize, String> {
        let cluster = self.cluster.clone();
        // In a task of its own, because a node that was asked to stop has to be started although the faults end.
        let restarting = tokio::spawn(async move {
            let mut started = 0;
            for id in ids {
                cluster.stop(id).await;
                started += usize::from(cluster.start(id)?);
            }
            Ok::<_, std::io::Error>(started)
        });
        restarting.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    fn stop_client(&self, client: Party, owner: &str) -> bool {
        let Party::Client(number) = client else { return false };
        let mut clients = lock(&self.clients);
        let Some(client) = clients.get_mut(&number).filter(|client| client.owner.is_none()) else {
            return false;
        };
        client.owner = Some(owner.to_owned());
        client.task.abort();
        true
    }

    /// Starts the clients that `owner` has ended, or all that were ended.
    pub(super) async fn start_clients(self: &Arc<Self>, owner: Option<&str>) {
        let is_chosen = |by: &Option<String>| by.is_some() && (owner.is_none() || by.as_deref() == owner);
        let ended: Vec<_> = lock(&self.clients)
            .iter()
            .filter(|(_, client)| is_chosen(&client.owner))
            .map(|(number, client)| (*number, client.progress.clone()))
            .collect();
        for (number, progress) in ended {
            self.start_client(number, progress).await;
        }
    }

    /// Pauses or resumes a client. A paused client starts no operations, and traffic to it is held back.
    fn pause_client(&self, client: Party, is_paused: bool) -> bool {
        let Party::Client(number) = client else { return false };
        let clients = lock(&self.clients);
        let Some(state) = clients.get(&number) else { return false };
        state.progress.paused.send_replace(is_paused);
        let name = format!("pause of c{number}");
        match is_paused {
            true => {
                _ = self.net.links.begin(&name, Effect::Cut(eraft_sim::partition::Partition::Isolate(client)))
            }
            false => self.net.links.end(&name),
        }
        true
    }
}
