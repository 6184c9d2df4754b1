//! Starts and ends a plan's faults in wall-clock time, and counts those that had an effect.
//!
//! Active faults are kept in one table. Disk and clock settings are recomputed from the whole table on every
//! change, so overlapping faults do not undo each other.

use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_env::link::Party;
use eraft_env::random::Draw;
use eraft_sim::words;
use eraft_sim_plan::scenario::{Action, places};
use eraft_sim_plan::schedule::FaultEvent;
use eraft_sim_pure::outcome::Hit;
use tokio::time::sleep;

use super::World;
use crate::delivery::injection::{self, Injection};
use crate::delivery::{self, Delivery};
use crate::net::{Effect, Fault};

/// An entry in the table of active faults.
pub(super) struct Active {
    pub(super) action: Action,
    pub(super) hit: Vec<Party>,
    /// The fault's effects on links.
    links: Vec<Arc<Fault>>,
    /// The shim's count of effects when the fault started.
    effects_before: u64,
}

impl World {
    /// Waits until a fault of the plan is due, starts it, and ends it after its duration. An error means that this tool
    /// failed, not the cluster.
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
        if injection::of(&fault.action) == Injection::ChangePlacement {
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
        self.hits.lock().push(happened);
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
        let effects_before = self.shim_effects(&fault.action, hit);
        let activate = |effects: Vec<Effect>| {
            let links = effects.into_iter().map(|effect| self.net.links.begin(owner, effect)).collect();
            let active = Active { action: fault.action.clone(), hit: hit.to_vec(), links, effects_before };
            self.active.lock().insert(owner.to_owned(), active);
            self.set_disks()
        };
        let affected = match injection::of(&fault.action) {
            Injection::Links(how) => {
                let parties = hit.iter().copied().collect();
                return activate(vec![Effect::Bad { parties, direction: fault.direction, how }]);
            }
            Injection::Partition { shape, clients } => {
                return activate(self.cuts(shape, clients, hit, draw).into_iter().map(Effect::Cut).collect());
            }
            // `set_disks` applies the conditions of all active faults.
            Injection::Shim(..) => return activate(Vec::new()),
            Injection::PauseNodes => {
                self.count(kind, places::nodes(hit).filter(|id| self.cluster.pause(*id)).count() > 0);
                return activate(Vec::new());
            }
            Injection::PauseClients => {
                self.count(kind, hit.iter().filter(|client| self.pause_client(**client, true)).count() > 0);
                return activate(Vec::new());
            }
            Injection::ResetConnections => self.net.reset(hit),
            Injection::BlackholeConnections => self.net.forget(hit),
            Injection::Kill => places::nodes(hit).filter(|id| self.cluster.kill(*id, Some(owner))).count(),
            Injection::Restart => self.restart(places::nodes(hit).collect()).await?,
            Injection::PowerLoss { is_torn } => self.lose_power(hit, owner, is_torn.then_some(draw))?,
            Injection::FlipBit(store) => self.rot(hit, store, draw)?,
            Injection::ReplaceDisks => self.replace_disks(hit, owner)?,
            Injection::JumpClocks(jump_ms) => self.jump(hit, jump_ms)?,
            Injection::CrashClients => hit.iter().filter(|client| self.stop_client(**client, owner)).count(),
            Injection::TransferLeadership => return self.transfer_leadership(hit).await,
            Injection::ChangeMembers => return self.change_members(draw).await,
            // `fault` handles these before it resolves the target.
            Injection::Unsupported(_) | Injection::ChangePlacement => {
                return Err(format!("{kind} is planned, but cannot be injected into real processes"));
            }
        };
        self.count(kind, affected > 0);
        Ok(())
    }

    /// Ends an active fault, and counts it if it had an effect.
    fn end(&self, id: &str) {
        let Some(active) = self.active.lock().remove(id) else { return };
        self.net.links.end(id);
        match injection::of(&active.action) {
            Injection::PauseNodes => places::nodes(&active.hit).for_each(|id| self.cluster.resume(id)),
            Injection::PauseClients => {
                active.hit.iter().for_each(|client| _ = self.pause_client(*client, false))
            }
            _ => {
                let has_effect = self.shim_effects(&active.action, &active.hit) > active.effects_before
                    || active.links.iter().any(|link| link.met() > 0);
                self.count(active.action.kind(), has_effect);
            }
        }
        if let Err(error) = self.set_disks() {
            self.note(&error);
        }
    }

    /// Ends every fault, including those without a duration.
    pub(super) fn end_all(&self) {
        let ids: Vec<String> = self.active.lock().keys().cloned().collect();
        ids.iter().for_each(|id| self.end(id));
        self.net.links.end_all();
        for id in self.cluster.layout().nodes().keys() {
            self.cluster.resume(*id);
            if let Some(Err(error)) = self.cluster.control(*id).map(|control| control.heal()) {
                self.note(&format!("healing a disk: {error}"));
            }
        }
        self.clients.lock().values().for_each(|client| _ = client.progress.paused.send_replace(false));
    }

    /// Shuts nodes down gracefully and starts them again. Nodes that are already down are started too.
    async fn restart(&self, ids: Vec<NodeId>) -> Result<usize, String> {
        let cluster = self.cluster.clone();
        // A separate task ensures that a stopped node is restarted even if the fault phase ends meanwhile.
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
        let mut clients = self.clients.lock();
        let Some(client) = clients.get_mut(&number).filter(|client| client.owner.is_none()) else {
            return false;
        };
        client.owner = Some(owner.to_owned());
        client.task.abort();
        true
    }

    /// Restarts the clients that the fault `owner` crashed or, with `None`, all crashed clients.
    pub(super) async fn start_clients(self: &Arc<Self>, owner: Option<&str>) {
        let is_chosen = |by: &Option<String>| by.is_some() && (owner.is_none() || by.as_deref() == owner);
        let ended: Vec<_> = self
            .clients
            .lock()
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
        let clients = self.clients.lock();
        let Some(state) = clients.get(&number) else { return false };
        state.progress.paused.send_replace(is_paused);
        let name = format!("pause of c{number}");
        match is_paused {
            true => {
                _ = self
                    .net
                    .links
                    .begin(&name, Effect::Cut(eraft_sim_plan::partition::Partition::Isolate(client)))
            }
            false => self.net.links.end(&name),
        }
        true
    }
}
