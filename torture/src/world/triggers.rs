//! Detects fault triggers in real processes, from a node's log, its status and the shim's fsync counters.
//! Detection lags by a few milliseconds.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_proto::admin::Status;
use eraft_sim_plan::scenario::Trigger;
use eraft_sim_plan::scenario::places::Place;
use tokio::time::{Instant, sleep};

use super::World;
use crate::cluster::status;
use crate::shim::Count;

/// The time between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// The same where nodes have to be asked, which costs them and this process far more.
const ASK_EVERY: Duration = Duration::from_millis(50);

/// The words in a node's log that tell of `trigger`.
fn words(trigger: Trigger) -> Option<&'static [&'static str]> {
    match trigger {
        Trigger::Vote => Some(&["replying to a vote request"]),
        Trigger::Election => Some(&["role or leader changed", "leader"]),
        Trigger::Snapshot => Some(&["snapshot"]),
        Trigger::Install => Some(&["a snapshot was installed"]),
        _ => None,
    }
}

/// Whether a line of the log tells of `trigger`.
fn tells(trigger: Trigger, line: &str) -> bool {
    let is_role = |line: &str| line.contains("role=\"leader\"") || line.contains("role=leader");
    words(trigger).is_some_and(|words| words.iter().all(|word| line.contains(word)))
        && (trigger != Trigger::Election || is_role(line))
}

/// What a node has done with shards between two looks at it, if that is `trigger`.
fn moved(trigger: Trigger, before: &Status, now: &Status) -> bool {
    let state = |status: &Status, shard: u64| {
        let mut shards = status.shards.iter();
        shards.find(|at| at.shard == shard).map_or(String::new(), |at| at.state.clone())
    };
    let is_here = |state: &str| matches!(state, "Serving" | "GCing");
    let is_kept = |state: &str| matches!(state, "Leaving" | "BePulling");
    let is_left = |state: &str| is_kept(state) || state == "Deleting";
    let mut shards =
        before.shards.iter().chain(&now.shards).map(|at| (state(before, at.shard), state(now, at.shard)));
    match trigger {
        Trigger::Config => now.config > before.config,
        Trigger::Arrival => {
            shards.any(|(before, now)| !is_here(&before) && !is_left(&before) && is_here(&now))
        }
        Trigger::Release => shards.any(|(before, now)| is_kept(&before) && !is_kept(&now)),
        Trigger::Deletion => shards.any(|(before, now)| is_left(&before) && now.is_empty()),
        _ => false,
    }
}

/// What nodes say of themselves.
type Said = BTreeMap<NodeId, Status>;

/// The last answers of nodes, and when they came.
pub(super) type Looked = Option<(Instant, Arc<Said>)>;

/// The lines that are added to a log.
struct Tail {
    file: File,
    rest: String,
}

impl Tail {
    fn lines(&mut self) -> Vec<String> {
        let mut bytes = Vec::new();
        let _ = self.file.read_to_end(&mut bytes);
        self.rest += &String::from_utf8_lossy(&bytes);
        let whole = self.rest.rfind('\n').map_or(0, |end| end + 1);
        let rest = self.rest.split_off(whole);
        std::mem::replace(&mut self.rest, rest).lines().map(str::to_owned).collect()
    }
}

impl World {
    /// Waits until `trigger` happens on a node, and returns the node.
    pub(super) async fn next(&self, trigger: Trigger) -> NodeId {
        match trigger {
            Trigger::Sync => self.counted(Count::LogSyncs).await,
            Trigger::Flush => self.counted(Count::StateSyncs).await,
            trigger if trigger.is_of_shards() => self.seen(trigger).await,
            trigger => self.logged(trigger).await,
        }
    }

    async fn counted(&self, count: Count) -> NodeId {
        let ids: Vec<NodeId> = self.cluster.layout().nodes().keys().copied().collect();
        let now = |id: &NodeId| self.cluster.control(*id).map_or(0, |control| control.count(count));
        let before: Vec<u64> = ids.iter().map(now).collect();
        loop {
            sleep(LOOK_EVERY).await;
            let changed = ids.iter().zip(&before).find(|(id, before)| now(id) > **before);
            if let Some((id, _)) = changed {
                return *id;
            }
        }
    }

    async fn logged(&self, trigger: Trigger) -> NodeId {
        let mut tails = BTreeMap::new();
        loop {
            for id in self.cluster.layout().nodes().keys() {
                let tail = match tails.entry(*id) {
                    std::collections::btree_map::Entry::Occupied(tail) => tail.into_mut(),
                    std::collections::btree_map::Entry::Vacant(place) => {
                        let Ok(mut file) = File::open(self.cluster.log(*id)) else { continue };
                        let _ = file.seek(SeekFrom::End(0));
                        place.insert(Tail { file, rest: String::new() })
                    }
                };
                if tail.lines().iter().any(|line| tells(trigger, line)) {
                    return *id;
                }
            }
            sleep(LOOK_EVERY).await;
        }
    }

    async fn seen(&self, trigger: Trigger) -> NodeId {
        let mut before = (*self.lately().await).clone();
        loop {
            sleep(ASK_EVERY).await;
            let now = self.lately().await;
            let found =
                now.iter().find(|(id, now)| before.get(id).is_some_and(|before| moved(trigger, before, now)));
            if let Some((id, _)) = found {
                return *id;
            }
            before.extend(now.iter().map(|(id, status)| (*id, status.clone())));
        }
    }

    /// What the nodes of groups have said of late. All faults that wait look at the same answers.
    async fn lately(&self) -> Arc<Said> {
        let mut last = self.looked.lock().await;
        if let Some((at, said)) = &*last
            && at.elapsed() < ASK_EVERY
        {
            return said.clone();
        }
        let layout = self.cluster.layout();
        let nodes = layout.nodes().values().filter(|node| node.place != Place::Ctrlers);
        let nodes: Vec<NodeId> = nodes.map(|node| node.id).collect();
        let said = Arc::new(status::of_all(layout, &nodes).await);
        *last = Some((Instant::now(), said.clone()));
        said
    }
}

#[cfg(test)]
mod tests {
    use eraft_proto::admin::ShardStatus;

    use super::*;

    #[test]
    fn a_line_of_the_log_tells_what_happened() {
        let line = r#"INFO eraft::node: role or leader changed node=n1 role="leader" term=3 leader="n1""#;
        assert!(tells(Trigger::Election, line) && !tells(Trigger::Vote, line));
        assert!(!tells(Trigger::Election, &line.replace(r#"role="leader""#, r#"role="follower""#)));
    }

    #[test]
    fn a_migration_shows_in_the_states_of_a_shard() {
        let status = |state: &str| {
            let shard = ShardStatus { shard: 3, state: state.to_owned(), ..ShardStatus::default() };
            Status { shards: if state.is_empty() { vec![] } else { vec![shard] }, ..Status::default() }
        };
        let cases = [
            (Trigger::Arrival, "Pulling", "GCing"),
            (Trigger::Arrival, "", "Serving"),
            (Trigger::Release, "BePulling", "Deleting"),
            (Trigger::Release, "Leaving", ""),
            (Trigger::Deletion, "Deleting", ""),
        ];
        for (trigger, before, now) in cases {
            assert!(moved(trigger, &status(before), &status(now)), "{trigger:?}");
            assert!(!moved(trigger, &status(now), &status(before)), "{trigger:?}, back");
        }
        assert!(moved(Trigger::Config, &Status::default(), &Status { config: 1, ..Status::default() }));
    }
}
