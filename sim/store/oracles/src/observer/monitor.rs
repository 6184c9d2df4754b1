//! The interface of everything that follows the events of a cluster: oracles, and the records that they and the workloads consult.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use eraft_base::types::{ConfigNum, GroupId, Index, NodeId};
use eraft_machine::view::Batch;
use eraft_node::observe::Event;
use eraft_sim_pure::oracles::Violation;

use super::{Loss, NodeView};

/// The number of checks that a monitor has made, by the ID of an oracle or by a key that is derived from one.
pub(super) type Counts = Vec<(String, u64)>;

/// The [`Counts`] of a monitor with one oracle.
pub(super) fn count(oracle: &str, checks: u64) -> Counts {
    vec![(oracle.to_owned(), checks)]
}

/// Follows a run. It starts no task and uses no randomness, so that it cannot change the run.
pub(super) trait Monitor: Any + Send {
    /// Checks or records an event of `node`.
    fn observe(&mut self, _run: &Run<'_>, _node: NodeId, _event: &Event<'_>) -> Result<(), Violation> {
        Ok(())
    }

    /// Learns of something that no event shows.
    fn notice(&mut self, _run: &Run<'_>, _notice: Notice<'_>) -> Result<(), Violation> {
        Ok(())
    }

    fn counts(&self) -> Counts {
        Vec::new()
    }

    /// Whether its violations end a run even if that run does not check the oracle that they name.
    fn is_binding(&self) -> bool {
        false
    }
}

/// Something that the simulator has done to the cluster, or that a node reports outside of its events.
#[derive(Clone, Copy)]
pub(super) enum Notice<'a> {
    /// The node's process has exited.
    Down(NodeId),
    /// The scenario has damaged the node's state.
    StateIsBad(NodeId),
    /// The node has deleted its state, which ended at this entry.
    StateDiscarded(NodeId, Index),
    /// The node comes back with an empty disk.
    DiskIsNew(NodeId),
    /// The node has begun a fast failover, because it suspects this leader.
    LeaderSuspected { node: NodeId, leader: NodeId },
    /// The node's group continues with that node alone.
    Recovered(NodeId),
    /// Entries are lost. The writes of `undo` take the state back to the one with `replica_hash`.
    Lost { loss: &'a Loss, undo: &'a Batch, replica_hash: u64 },
    /// The group passes the configs up to this one without their data.
    ConfigsReplayed(GroupId, ConfigNum),
    /// The group starts again from empty disks.
    GroupIsNew(GroupId),
}

/// What a monitor may consult.
pub(super) struct Run<'a> {
    pub now: Duration,
    /// The IDs of the oracles that the run checks.
    pub checks: &'a BTreeSet<String>,
    pub views: &'a BTreeMap<NodeId, NodeView>,
    earlier: &'a [Box<dyn Monitor>],
}

impl Run<'_> {
    /// A monitor that precedes the calling one, and so has seen the present event.
    pub fn earlier<T: Monitor>(&self) -> &T {
        find(self.earlier).expect("a monitor is listed after those that it consults")
    }

    /// Drops a violation of an oracle that the run does not check.
    pub fn if_checked(&self, result: Result<(), Violation>) -> Result<(), Violation> {
        result.or_else(
            |violation| if self.checks.contains(&violation.oracle) { Err(violation) } else { Ok(()) },
        )
    }
}

fn find<T: Monitor>(monitors: &[Box<dyn Monitor>]) -> Option<&T> {
    monitors.iter().find_map(|monitor| (monitor.as_ref() as &dyn Any).downcast_ref())
}

/// The monitors of a run, in the order in which they see an event.
#[derive(Default)]
pub(super) struct Monitors(Vec<Box<dyn Monitor>>);

impl Monitors {
    pub fn with(self, monitor: impl Monitor) -> Self {
        self.with_some(Some(monitor))
    }

    pub fn with_some(mut self, monitor: Option<impl Monitor>) -> Self {
        self.0.extend(monitor.map(|monitor| Box::new(monitor) as Box<dyn Monitor>));
        self
    }

    pub fn prepend(&mut self, monitor: impl Monitor) {
        self.0.insert(0, Box::new(monitor));
    }

    pub fn get<T: Monitor>(&self) -> Option<&T> {
        find(&self.0)
    }

    pub fn get_mut<T: Monitor>(&mut self) -> Option<&mut T> {
        self.0.iter_mut().find_map(|monitor| (monitor.as_mut() as &mut dyn Any).downcast_mut())
    }

    /// The monitor of type `T`, with the context that it would have for an event.
    pub fn consult<'a, T: Monitor>(
        &'a mut self,
        now: Duration,
        checks: &'a BTreeSet<String>,
        views: &'a BTreeMap<NodeId, NodeView>,
    ) -> Option<(&'a mut T, Run<'a>)> {
        let position = self.0.iter().position(|monitor| (monitor.as_ref() as &dyn Any).is::<T>())?;
        let (earlier, rest) = self.0.split_at_mut(position);
        Some(((rest[0].as_mut() as &mut dyn Any).downcast_mut()?, Run { now, checks, views, earlier }))
    }

    /// Calls `visit` for each monitor, up to the first violation that counts.
    pub fn visit(
        &mut self,
        now: Duration,
        checks: &BTreeSet<String>,
        views: &BTreeMap<NodeId, NodeView>,
        mut visit: impl FnMut(&mut dyn Monitor, &Run<'_>) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        for position in 0..self.0.len() {
            let (earlier, rest) = self.0.split_at_mut(position);
            let run = Run { now, checks, views, earlier };
            let monitor = rest[0].as_mut();
            if let Err(violation) = visit(monitor, &run)
                && (monitor.is_binding() || checks.contains(&violation.oracle))
            {
                return Err(violation);
            }
        }
        Ok(())
    }

    pub fn counts(&self) -> impl Iterator<Item = (String, u64)> {
        self.0.iter().flat_map(|monitor| monitor.counts())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Failing {
        oracle: &'static str,
        is_binding: bool,
    }

    impl Monitor for Failing {
        fn notice(&mut self, _: &Run<'_>, _: Notice<'_>) -> Result<(), Violation> {
            Err(Violation::new(self.oracle, "it fails"))
        }

        fn is_binding(&self) -> bool {
            self.is_binding
        }
    }

    #[test]
    fn visit_reports_the_first_violation_that_is_checked_or_binding() {
        let reported = |checked: &[&str], is_binding| {
            let checks = checked.iter().map(ToString::to_string).collect();
            let mut monitors = Monitors::default()
                .with(Failing { oracle: "first", is_binding: false })
                .with(Failing { oracle: "second", is_binding });
            let result = monitors.visit(Duration::ZERO, &checks, &BTreeMap::new(), |monitor, run| {
                monitor.notice(run, Notice::Down(NodeId(1)))
            });
            result.err().map(|violation| violation.oracle.clone())
        };
        assert_eq!(reported(&["first", "second"], false).as_deref(), Some("first"));
        assert_eq!(reported(&["second"], false).as_deref(), Some("second"));
        assert_eq!(reported(&[], true).as_deref(), Some("second"));
        assert_eq!(reported(&[], false), None);
    }
}
