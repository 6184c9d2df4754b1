//! Applies the invariants of the controllers and of migrations to a cluster.

use std::collections::BTreeMap;

use eraft_base::types::{ConfigNum, GroupId, NodeId};
use eraft_machine::ctrler::Config;
use eraft_node::observe::Event;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::oracles::configs::{Asked, Configs, Open, Told};
use eraft_sim_pure::oracles::shards::{Known, Shards};
use eraft_sim_pure::oracles::{SHARD_PREMISES, Violation};
use eraft_sim_pure::shards::Mirror;

use super::monitor::{Counts, Monitor, Notice, Run, count};
use super::{State, Watcher, naming};

impl Monitor for Configs {
    fn observe(&mut self, run: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        let (Event::Applied { entry, batch, .. }, Place::Ctrlers) = (event, Place::of(node)) else {
            return Ok(());
        };
        self.applied(node, entry, batch, &|oracle| run.checks.contains(oracle))
    }

    fn counts(&self) -> Counts {
        self.judged().map(|(oracle, checks)| (oracle.to_owned(), checks)).collect()
    }
}

impl Monitor for Mirror {
    fn observe(&mut self, run: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Applied { entry, batch, .. } = event else { return Ok(()) };
        match Place::of(node) {
            Place::Ctrlers => self.check_controller(entry, run.earlier::<Configs>().kept()),
            Place::Group(group) => self.check_group(group, entry, batch),
            Place::Alone => Ok(()),
        }
    }

    fn counts(&self) -> Counts {
        count(SHARD_PREMISES, self.judged())
    }

    /// A broken rule is reported under the property that depends on it.
    fn is_binding(&self) -> bool {
        true
    }
}

impl Monitor for Shards {
    fn observe(&mut self, run: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        let (Event::Applied { entry, batch, .. }, Place::Group(group)) = (event, Place::of(node)) else {
            return Ok(());
        };
        let kept = run.earlier::<Configs>().kept();
        self.applied(group, entry, batch, kept, &|oracle| run.checks.contains(oracle))
    }

    fn notice(&mut self, _: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        match notice {
            Notice::Lost { loss, undo, .. } => {
                if let Place::Group(group) = loss.place {
                    self.rewind(group, loss.kept, undo);
                }
            }
            Notice::ConfigsReplayed(group, config) => self.lose(group, config),
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        self.judged().map(|(oracle, checks)| (oracle.to_owned(), checks)).collect()
    }
}

/// For each shard, the config of the latest handover whose end the controllers have recorded.
#[derive(Default)]
pub(super) struct EndedHandovers(BTreeMap<u64, u64>);

impl Monitor for EndedHandovers {
    fn observe(&mut self, _: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        let (Event::Applied { batch, .. }, Place::Ctrlers) = (event, Place::of(node)) else { return Ok(()) };
        let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_be_bytes);
        let record = |(key, value): &(Vec<u8>, Option<Vec<u8>>)| {
            Some((number(key.strip_prefix(b"h/")?)?, number(value.as_deref()?)?))
        };
        self.0.extend(batch.writes.iter().filter_map(record));
        Ok(())
    }
}

impl State {
    /// The number of the latest config, or 0.
    pub(super) fn latest_config(&self) -> ConfigNum {
        self.monitor::<Configs>().latest().map_or(ConfigNum(0), |config| config.num)
    }
}

impl Watcher {
    /// Notes that an operator makes a request of the controllers; returns what is needed to check the response.
    pub fn asked(&self, asked: Asked) -> Open {
        self.lock().monitor::<Configs>().asked(asked)
    }

    /// Checks the answer to an operator's request.
    pub fn told(&self, open: &Open, told: &Told) {
        let held = {
            let State { monitors, checks, views, .. } = &mut *self.lock();
            let configs = monitors.get_mut::<Configs>().expect("every run follows the configs");
            let held = configs.told(open, told, &|oracle| checks.contains(oracle));
            held.map_err(|violation| naming::answered_by_controllers(violation, views))
        };
        if let Err(violation) = held {
            self.report(violation);
        }
    }

    /// What each group that serves shards has committed.
    pub fn shards(&self) -> BTreeMap<GroupId, Known> {
        self.lock().monitor::<Shards>().groups().clone()
    }

    /// The config of this number, if a controller has made it.
    pub fn config(&self, num: ConfigNum) -> Option<Config> {
        self.lock().monitor::<Configs>().config(num).cloned()
    }

    /// The latest config that a controller has made.
    pub fn latest_config(&self) -> Option<Config> {
        self.lock().monitor::<Configs>().latest().cloned()
    }

    /// Whether the controllers have recorded that the tenure of `shard` which began with the config `epoch` was handed over.
    pub fn has_handover_ended(&self, shard: u64, epoch: u64) -> bool {
        self.lock().monitor::<EndedHandovers>().0.get(&shard).is_some_and(|ended| epoch < *ended)
    }
}
