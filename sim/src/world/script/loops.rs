//! Steps that repeat random events.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_sim_cluster::world::World;
use eraft_sim_plan::scenario::Loss;
use madsim::time::sleep;

use super::probe::Probe;
use super::{Checked, Script};

/// Figure 8 keeps at least this many nodes connected.
const CONNECTED_MIN: usize = 3;
/// The pause between two changes of a churn.
const CHURN_PAUSE: Duration = Duration::from_millis(700);
/// The pauses after which a proposer of a churn looks whether its command was applied.
const CHURN_LOOKS_MS: [u64; 5] = [10, 20, 50, 100, 200];

impl Script {
    pub(super) async fn figure_eight(&mut self, iterations: u64, by: Loss, chance: f64) -> Checked {
        self.open_session().await?;
        let mut taken_away = 0;
        for _ in 0..iterations {
            for (node, _) in self.connected().iter().filter(|(_, view)| view.is_leader) {
                self.backend.probe.submit(*node, &self.backend.probe.command(0));
            }
            let leader = self.leader();
            let mut draw = self.names.draw();
            let pause_ms = if draw.chance(0.1) { draw.below(500) } else { draw.below(13) };
            sleep(Duration::from_millis(pause_ms)).await;
            if let Some(leader) = leader
                && draw.chance(chance)
            {
                taken_away += 1;
                match by {
                    Loss::Crash => self.crash(leader)?,
                    Loss::Cut => self.cut(leader),
                }
            }
            let nodes = self.backend.world.node_ids();
            let is_connected =
                |node: &&NodeId| self.backend.world.is_up(**node) && !self.isolated.contains(node);
            if nodes.iter().filter(is_connected).count() < CONNECTED_MIN
                && let Some(back) = draw.pick(&nodes).copied()
            {
                self.backend.world.start(back);
                self.rejoin(back);
            }
        }
        if taken_away == 0 {
            return Err("no leader was crashed or partitioned, so the step has tested nothing".into());
        }
        Ok(())
    }

    pub(super) async fn churn(&mut self, proposers: u64, iterations: u64) -> Checked {
        self.open_session().await?;
        let is_over = Arc::new(AtomicBool::new(false));
        let propose = |proposer| {
            self.backend.world.spawn(propose(
                proposer,
                self.backend.world.clone(),
                self.backend.probe.clone(),
                is_over.clone(),
            ))
        };
        let at_work: Vec<_> = (1..=proposers).map(propose).collect();
        let nodes = self.backend.world.node_ids();
        for _ in 0..iterations {
            let mut draw = self.names.draw();
            let mut hit = |chance: f64| {
                let is_hit = draw.chance(chance);
                draw.pick(&nodes).copied().filter(|_| is_hit)
            };
            let (cut, back, crash) = (hit(0.2), hit(0.5), hit(0.2));
            if let Some(node) = cut {
                self.cut(node);
            }
            if let Some(node) = back {
                self.backend.world.start(node);
                self.rejoin(node);
            }
            if let Some(node) = crash {
                self.crash(node)?;
            }
            sleep(CHURN_PAUSE).await;
        }
        is_over.store(true, Ordering::Relaxed);
        for proposer in at_work {
            let _ = proposer.await;
        }
        Ok(())
    }
}

/// Proposes one command after the other at any node that believes to lead, even if that node is cut off.
async fn propose(proposer: u64, world: Arc<World>, probe: Arc<Probe>, is_over: Arc<AtomicBool>) {
    while !is_over.load(Ordering::Relaxed) {
        let asked = probe.command(0);
        let views = world.watcher.views();
        let leaders = views.iter().filter(|(_, view)| view.is_up && view.is_leader);
        let took = leaders.filter(|(node, _)| probe.submit(**node, &asked)).count();
        if took == 0 {
            sleep(Duration::from_millis(79 + 17 * proposer)).await;
            continue;
        }
        for look_ms in CHURN_LOOKS_MS {
            if probe.is_applied(&asked) {
                break;
            }
            sleep(Duration::from_millis(look_ms)).await;
        }
    }
}
