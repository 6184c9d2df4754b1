//! A driver does what the effects of its Raft core ask for, and tells the core only what has happened.

use std::collections::{BTreeMap, VecDeque};

use eraft_base::types::{Index, NodeId};
use eraft_raft::{Effect, Input, Log, Message, Persist, RequestId, WriteId};
use eraft_sim_pure::statement;

use super::{Ruling, broken};

/// The first and the last index of a log, where the first is that of the last compacted entry.
#[derive(Clone, Copy, Default)]
struct Extent {
    base: Index,
    last: Index,
}

impl Extent {
    fn after(self, persist: &Persist) -> Self {
        let base = persist.base.as_ref().map_or(self.base, |base| base.position.index);
        let kept = persist.truncate.map_or(self.last.max(base), Index::previous);
        Self { base, last: persist.append.last().map_or(kept, |entry| entry.index) }
    }
}

/// The effects of one core that its driver has not completed.
#[derive(Default)]
struct Driver {
    /// The log after all requested writes.
    log: Extent,
    /// The writes that are not durable, each with the log after it.
    writes: VecDeque<(WriteId, Extent)>,
    /// The messages that have not been sent, each with the write that it must wait for.
    unsent: Vec<(NodeId, Message, Option<WriteId>)>,
    /// The read index of each confirmed read.
    reads: BTreeMap<RequestId, Index>,
    /// The sender and the last entry of the snapshot that the core has accepted.
    accepted: Option<(NodeId, Index)>,
}

#[derive(Default)]
pub(super) struct Drivers {
    drivers: BTreeMap<NodeId, Driver>,
    /// The latest snapshot that each node has agreed to install. It may crash before its sender reports that.
    installed: BTreeMap<NodeId, Index>,
}

impl Drivers {
    pub fn opened(&mut self, node: NodeId, log: &Log) {
        let driver = self.drivers.entry(node).or_default();
        let log = Extent { base: log.base().index, last: log.last().index };
        // A rebuild opens a new core, but does not end an incoming snapshot.
        *driver = Driver { log, accepted: driver.accepted, ..Driver::default() };
    }

    pub fn stepped(&mut self, node: NodeId, input: &Input, effects: &[Effect]) -> Ruling {
        self.check_input(node, input)?;
        effects.iter().for_each(|effect| self.record(node, effect));
        Ok(())
    }

    fn check_input(&mut self, node: NodeId, input: &Input) -> Ruling {
        let driver = self.drivers.entry(node).or_default();
        match *input {
            Input::Persisted(id) if driver.writes.front().is_some_and(|(pending, _)| *pending <= id) => {
                broken(
                    "a write was reported early",
                    "tells its core that a write is durable before the write has ended".into(),
                )
            }
            Input::SnapshotReceived { from, ref base, .. }
                if driver.accepted != Some((from, base.position.index)) =>
            {
                let what = statement!(
                    "offers its core a snapshot up to entry {index} from {from}, which the core has not accepted",
                    index = base.position.index,
                    from
                );
                broken("an unaccepted snapshot was staged", what)
            }
            Input::SnapshotSent { to, installed: Some(index) } if self.installed.get(&to) < Some(&index) => {
                let what = statement!(
                    "tells its core that {to} has installed a snapshot up to entry {index}, which {to} has not",
                    to,
                    index
                );
                broken("a snapshot was reported as installed", what)
            }
            Input::Persisted(_) | Input::SnapshotReceived { .. } | Input::SnapshotSent { .. } => Ok(()),
            // driver.premises checks these.
            Input::Timeout(_) | Input::Compact { .. } | Input::Identify { .. } => Ok(()),
            // raft.quorum and raft.ack_durable check what the core counts, and sim.exit a removal.
            Input::Message { .. } | Input::Removed => Ok(()),
            // These are requests, which claim nothing. A wrong `Forgot` only repeats entries.
            Input::Propose(_) | Input::Read(_) | Input::Transfer { .. } | Input::Change { .. } => Ok(()),
            Input::SnapshotOffered { .. } | Input::Forgot { .. } => Ok(()),
        }
    }

    fn record(&mut self, node: NodeId, effect: &Effect) {
        let driver = self.drivers.entry(node).or_default();
        match effect {
            Effect::Persist(persist) => {
                driver.log = driver.log.after(persist);
                driver.writes.push_back((persist.id, driver.log));
            }
            Effect::Send { to, message, after } => driver.unsent.push((*to, message.clone(), *after)),
            Effect::ReadReady { id, index } => _ = driver.reads.insert(*id, *index),
            Effect::AcceptSnapshot { from, position } => driver.accepted = Some((*from, position.index)),
            Effect::InstallSnapshot { base } => {
                let installed = self.installed.entry(node).or_default();
                *installed = base.position.index.max(*installed);
            }
            // `check_input` checks the driver's report on these.
            Effect::SendSnapshot { .. } | Effect::RefuseSnapshot { .. } => {}
            // The rules of `writes` check the reply to the client.
            Effect::Proposed { .. } | Effect::Refused { .. } => {}
            // raft.state_machine_safety checks each applied entry, and driver.premises the timers.
            Effect::Apply(_) | Effect::Arm(_) | Effect::Disarm(_) => {}
            // The simulated operator compares the reply with the group's members and leader.
            Effect::Changing { .. } | Effect::TransferEnded { .. } => {}
            // It asks for no write and no message.
            Effect::Contradicted { .. } => {}
        }
    }

    /// Checks that the disk has the log of the write `id`. `stored` is the last entry on the disk, or 0.
    pub fn log_written(&mut self, node: NodeId, id: WriteId, stored: Index) -> Ruling {
        let driver = self.drivers.entry(node).or_default();
        let durable = driver.writes.partition_point(|(pending, _)| *pending <= id);
        let written = driver.writes.drain(..durable).next_back();
        match written {
            Some((_, log)) if stored.max(log.base) != log.last => {
                let what = statement!(
                    "completes a write after which its log ends at entry {expected}, but the log on its disk ends at entry {actual}",
                    expected = log.last,
                    actual = stored
                );
                broken("the stored log differs from its writes", what)
            }
            _ => Ok(()),
        }
    }

    /// Checks a message that leaves `node`. One that the core has not issued, such as a commit notice, depends on no write.
    pub fn sent(&mut self, node: NodeId, to: NodeId, message: &Message) -> Ruling {
        let Driver { unsent, writes, .. } = self.drivers.entry(node).or_default();
        let is_held = |after: Option<WriteId>| writes.iter().any(|(pending, _)| Some(*pending) == after);
        let equal = unsent
            .iter()
            .enumerate()
            .filter(|(_, (receiver, issued, _))| *receiver == to && issued == message);
        // Equal messages cannot be told apart, so the one that may leave counts as sent.
        let Some((must_wait, position)) =
            equal.map(|(position, (.., after))| (is_held(*after), position)).min()
        else {
            return Ok(());
        };
        unsent.remove(position);
        if !must_wait {
            return Ok(());
        }
        let what = statement!("sends {to} a message before the write on which it depends is durable", to);
        broken("a message overtook its write", what)
    }

    pub fn served(&mut self, node: NodeId, id: RequestId, applied: Index) -> Ruling {
        match self.drivers.entry(node).or_default().reads.remove(&id) {
            None => broken(
                "an unconfirmed read was served",
                "serves a linearizable read that its core has not confirmed".into(),
            ),
            Some(index) if applied < index => {
                let what = statement!(
                    "serves a linearizable read from its state at entry {actual}, but the read index is {expected}",
                    actual = applied,
                    expected = index
                );
                broken("a read was served before its index", what)
            }
            Some(_) => Ok(()),
        }
    }
}
