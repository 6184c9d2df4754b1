//! Tracks the log positions of a script's commands, and the counters that its assertions use.

use std::collections::BTreeMap;

use bytes::Bytes;
use eraft_base::types::{Index, NodeId};
use eraft_node::observe::Event;
use eraft_raft::{Body, Effect, Input, Payload};
use eraft_sim_pure::oracles::{SCRIPT, Violation};

use super::Watcher;
use super::monitor::{Counts, Monitor, Run, count};

/// Where a command of the script is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fate {
    /// The index at which a leader put it into its log last.
    pub placed: Option<Index>,
    /// The index at which a node applied it first.
    pub applied: Option<Index>,
}

/// Commands and counts of a run with a script.
#[derive(Default)]
pub(super) struct ScriptLedger {
    commands: BTreeMap<Bytes, Fate>,
    /// Requests between nodes: no replies, no pre-votes.
    calls: u64,
    /// Snapshots that nodes installed.
    installed: u64,
    /// The number of script assertions that were checked.
    judged: u64,
}

impl ScriptLedger {
    fn stepped(&mut self, input: &Input, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::Send { message, .. } => {
                    let is_request = matches!(
                        message.body,
                        Body::Vote { .. } | Body::Append { .. } | Body::Heartbeat { .. }
                    );
                    self.calls += u64::from(is_request);
                }
                Effect::SendSnapshot { .. } => self.calls += 1,
                Effect::Proposed { id, position } => {
                    let Input::Propose(commands) = input else { continue };
                    let command = commands.iter().find(|(known, _)| known == id);
                    if let Some(fate) = command.and_then(|(_, command)| self.commands.get_mut(command)) {
                        fate.placed = Some(position.index);
                    }
                }
                _ => {}
            }
        }
    }
}

impl Monitor for ScriptLedger {
    fn observe(&mut self, _: &Run<'_>, _: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        match event {
            Event::Stepped { input: Some(input), effects, .. } => self.stepped(input, effects),
            Event::Applied { entry, .. } => {
                if let Payload::Command(command) = &entry.payload
                    && let Some(fate) = self.commands.get_mut(command)
                {
                    fate.applied.get_or_insert(entry.index);
                }
            }
            Event::SnapshotInstalled { .. } => self.installed += 1,
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        count(SCRIPT, self.judged)
    }
}

impl Watcher {
    /// Begins to follow a command of the script.
    pub fn expect(&self, command: Bytes) {
        self.with(|ledger: &mut ScriptLedger| {
            ledger.commands.entry(command).or_default();
        });
    }

    /// Where a command of the script is.
    pub fn fate(&self, command: &Bytes) -> Fate {
        self.with(|ledger: &mut ScriptLedger| ledger.commands.get(command).copied())
            .flatten()
            .unwrap_or_default()
    }

    /// Requests between nodes and snapshots installed so far.
    pub fn counts(&self) -> (u64, u64) {
        self.with(|ledger: &mut ScriptLedger| (ledger.calls, ledger.installed)).unwrap_or_default()
    }

    /// Counts a checked script assertion.
    pub fn claim(&self) {
        self.with(|ledger: &mut ScriptLedger| ledger.judged += 1);
    }
}
