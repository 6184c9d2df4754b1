//! Script actions that act on replicas directly: low disk space, bit flips and operator-requested consistency checks.

use std::time::Duration;

use eraft_base::types::{Index, NodeId};
use eraft_env::timers::Moment;
use eraft_node::replica::Decision;
use eraft_sim_plan::scenario::places;

use super::World;
use super::nodes::Reached;

impl World {
    /// Tells a replica whether its disk is low on space, as its process would. Returns false if the replica is down.
    pub fn tell_of_room(&self, id: NodeId, is_short: bool) -> bool {
        let why = is_short.then(|| "hardly any room".to_owned());
        match self.reached(id) {
            Some(Reached::Kv(handle)) => handle.set_no_room(why),
            Some(Reached::Ctrler(handle)) => handle.set_no_room(why),
            Some(Reached::Shard(handle)) => handle.set_no_room(why),
            None => return false,
        }
        self.watcher.disk_is_low(id, is_short);
        if let Some(node) = self.nodes.lock().get_mut(&id) {
            node.low_since = is_short.then(|| node.low_since.unwrap_or(self.time.elapsed()));
        }
        true
    }

    /// Tells a running replica the reserve of its disk, as its process would.
    pub fn set_disk_reserve(&self, id: NodeId, bytes: u64) {
        match self.reached(id) {
            Some(Reached::Kv(handle)) => handle.set_disk_reserve(bytes),
            Some(Reached::Ctrler(handle)) => handle.set_disk_reserve(bytes),
            Some(Reached::Shard(handle)) => handle.set_disk_reserve(bytes),
            None => {}
        }
    }

    /// Whether node `id` has been low on disk space from `since` until now.
    pub fn has_been_low(&self, id: NodeId, since: Duration) -> bool {
        self.nodes.lock().get(&id).and_then(|node| node.low_since).is_some_and(|low| low <= since)
    }

    /// Asks `leader`, of a group that stands alone, to compare the replicas' states. Returns the index of the mark.
    pub async fn compare(&self, leader: NodeId) -> Option<Index> {
        let replica = self.replica(leader)?;
        match self.while_powered(leader, replica.compare(Moment(Duration::MAX))).await? {
            Decision::Done((), index) => Some(index),
            _ => None,
        }
    }

    /// Turns a bit in the value of the user's key `name` in a node's state, unnoticed. Returns false if the value is not
    /// on the disk. The node counts among those that have lost data.
    pub fn turn_bit(&self, id: NodeId, name: &str) -> bool {
        let store = self.state_store(id);
        let Some(content) = self.disk.durable(id, &store) else { return false };
        let key = content.keys().find(|key| key.ends_with(name.as_bytes())).cloned();
        drop(content);
        let is_turned = key.is_some_and(|key| self.disk.turn_bit(id, &store, &key));
        if is_turned {
            self.watcher.remark(
                &places::name(id),
                format_args!("has a bit flipped on its disk, in the value of {name:?}"),
            );
            self.rotten.lock().insert(id);
            self.watcher.state_is_bad(id);
        }
        is_turned
    }
}
