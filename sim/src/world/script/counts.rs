//! Script counters, and assertions about sizes.

use eraft_base::types::Index;
use eraft_sim_cluster::world::World;
use eraft_sim_plan::scenario::Step;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::statement;

use super::Checked;

/// The counters at the script's mark.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    calls: u64,
    installed: u64,
    bytes: u64,
}

impl Counts {
    /// The counters now.
    pub(super) fn now(world: &World) -> Self {
        let (calls, installed) = world.watcher.counts();
        Self { calls, installed, bytes: world.net.counters().peer_bytes }
    }

    /// Whether the claim of `step` holds, counted from this mark.
    pub(super) async fn holds(self, world: &World, step: &Step) -> Checked {
        let now = Self::now(world);
        let at_most = |what: Statement, found: u64, most: u64| {
            if found > most {
                Err(statement!(
                    "{actual} {what}, but at most {expected} are allowed",
                    actual = found,
                    what,
                    expected = most
                ))
            } else {
                Ok(())
            }
        };
        let at_least = |what: &str, found: u64, least: u64| {
            if found < least {
                Err(statement!(
                    "{actual} {what}, but at least {expected} are expected",
                    actual = found,
                    expected = least
                ))
            } else {
                Ok(())
            }
        };
        let running = || world.watcher.views().into_iter().filter(|(_, view)| view.is_up);
        match *step {
            Step::Calls { at_least: least, at_most: most } => {
                let calls = now.calls - self.calls;
                at_least("requests were sent between nodes", calls, least)?;
                at_most("requests were sent between nodes".into(), calls, most)
            }
            Step::BytesAtMost { bytes } => at_most("bytes were sent".into(), now.bytes - self.bytes, bytes),
            Step::LogAtMost { bytes } => {
                for (node, view) in running() {
                    let what = statement!("bytes are in the log of {node}", node);
                    at_most(what, view.log_bytes as u64, bytes)?;
                }
                Ok(())
            }
            Step::StateAtMost { bytes } => {
                for node in world.node_ids() {
                    let Some(status) = world.status(node).await else { continue };
                    let what = statement!("bytes are in the state of {node}", node);
                    at_most(what, status.bytes, bytes)?;
                }
                Ok(())
            }
            Step::StoresAtMost { bytes } => {
                let mut all: u64 = running().map(|(_, view)| view.log_bytes as u64).sum();
                for node in world.node_ids() {
                    all += world.status(node).await.map_or(0, |status| status.bytes);
                }
                at_most("bytes are in all stores".into(), all, bytes)
            }
            Step::Uncompacted => match running().find(|(_, view)| view.base > Index(0)) {
                Some((node, view)) => Err(statement!(
                    "the log of {node} is compacted: it begins after index {base}",
                    node,
                    base = view.base
                )),
                None => Ok(()),
            },
            Step::Installed { at_least: least } => {
                at_least("snapshots were installed", now.installed - self.installed, least)
            }
            _ => Err("this is not a step about counters".into()),
        }
    }
}
