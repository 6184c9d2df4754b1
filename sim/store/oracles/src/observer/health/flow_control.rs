//! Checks resource.flow_control: a leader keeps its limits on replication and on pending requests, and sheds load or
//! sends a snapshot only if it has to.

use std::collections::{BTreeMap, VecDeque};

use eraft_base::types::{Index, NodeId, Term};
use eraft_node::observe::Event;
use eraft_raft::{Body, Config, Effect, Entry, Input, Leader, Message, Raft, Refusal, Role};
use eraft_sim_pure::allowances::Allowance;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::{RESOURCE_FLOW_CONTROL, Violation};
use eraft_sim_pure::statement;

use crate::observer::monitor::{Counts, Monitor, Run, count};

/// The consecutive AppendEntries requests to one follower that it has not acknowledged: their last index and their size.
type Window = VecDeque<(Index, usize)>;

/// The messages that each leader has in flight.
#[derive(Debug, Default)]
pub(super) struct FlowControl {
    windows: BTreeMap<NodeId, (Term, BTreeMap<NodeId, Window>)>,
    judged: u64,
}

impl FlowControl {
    fn stepped(&mut self, input: &Input, effects: &[Effect], raft: &Raft) -> Result<(), Violation> {
        let Role::Leader(leader) = raft.role() else { return Ok(()) };
        self.check(input, effects, raft, leader).map_err(|what| {
            Violation::new(
                RESOURCE_FLOW_CONTROL,
                statement!("the leader {leader} {what}", leader = raft.id(), what),
            )
        })
    }

    fn check(
        &mut self,
        input: &Input,
        effects: &[Effect],
        raft: &Raft,
        leader: &Leader,
    ) -> Result<(), Statement> {
        let (term, windows) = self.windows.entry(raft.id()).or_default();
        if *term != raft.hard().term {
            *term = raft.hard().term;
            windows.clear();
        }
        match input {
            Input::Message { from, message: Message { body: Body::AppendAccepted { matched }, .. } } => {
                let window = windows.entry(*from).or_default();
                window.retain(|(last, _)| last > matched);
            }
            // After each of these inputs, the leader may give up on the requests in flight.
            Input::Message { from: node, message: Message { body: Body::AppendRejected { .. }, .. } }
            | Input::SnapshotSent { to: node, .. }
            | Input::Forgot { node } => drop(windows.remove(node)),
            Input::Identify { .. } | Input::Change { .. } => windows.clear(),
            Input::Propose(_) => check_admission(effects, raft, leader)?,
            Input::Read(_) => check_reads(effects, raft.config(), leader)?,
            _ => {}
        }
        for effect in effects {
            match effect {
                Effect::Send { to, message: Message { body: Body::Append { entries, .. }, .. }, .. } => {
                    self.judged += 1;
                    let window = windows.entry(*to).or_default();
                    check_append(window, entries, raft.config())
                        .map_err(|what| statement!("sent {to} {what}", to, what))?;
                    // Without a window, the leader could send each unacknowledged entry in a request of its own.
                    let matched = leader.progress.get(to).map_or(Index(0), |peer| peer.matched);
                    let reachable = raft.log().last().index.0.saturating_sub(matched.0);
                    let allowed = raft.config().window.appends_max as u64;
                    Allowance { used: window.len() as u64, allowed, reachable }.record(RESOURCE_FLOW_CONTROL);
                }
                Effect::SendSnapshot { to, .. } => check_snapshot(*to, input, raft, leader)?,
                _ => {}
            }
        }
        if raft.applying() == raft.log().last().index && leader.uncommitted_bytes > 0 {
            return Err(statement!(
                "counts {actual} bytes as uncommitted after applying its whole log",
                actual = leader.uncommitted_bytes
            ));
        }
        Ok(())
    }
}

/// Adds an AppendEntries request to `window`. The error describes a request that exceeds a limit.
fn check_append(window: &mut Window, entries: &[Entry], config: &Config) -> Result<(), Statement> {
    let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Ok(()) };
    let bytes: usize = entries.iter().map(Entry::bytes).sum();
    let Config { append_entries_max, append_bytes_max, window: limit, .. } = *config;
    if entries.len() > append_entries_max {
        return Err(statement!(
            "{actual} entries in one AppendEntries request; the limit is {expected}",
            actual = entries.len(),
            expected = append_entries_max
        ));
    }
    if bytes > append_bytes_max && entries.len() > 1 {
        return Err(statement!(
            "{actual} bytes in one AppendEntries request; the limit is {expected}",
            actual = bytes,
            expected = append_bytes_max
        ));
    }
    // A retransmission replaces the requests in flight.
    if window.back().is_some_and(|(previous, _)| previous.next() != first.index) {
        window.clear();
    }
    let (requests, in_flight) = (window.len(), window.iter().map(|(_, bytes)| bytes).sum::<usize>());
    if requests >= limit.appends_max || in_flight >= limit.bytes_max {
        return Err(statement!(
            "another AppendEntries request with {actual} in flight; the limits are {expected}",
            actual = format!("{requests} requests and {in_flight} bytes"),
            expected = format!("{} requests and {} bytes", limit.appends_max, limit.bytes_max)
        ));
    }
    window.push_back((last.index, bytes));
    Ok(())
}

/// Checks that a batch of proposals is rejected as overloaded exactly if the leader's backlog has reached a limit.
fn check_admission(effects: &[Effect], raft: &Raft, leader: &Leader) -> Result<(), Statement> {
    let Config { uncommitted_entries_max: entries_max, uncommitted_bytes_max: bytes_max, .. } =
        *raft.config();
    let (last, is_accepted) = match effects.first() {
        Some(Effect::Proposed { position, .. }) => (position.index.previous(), true),
        Some(Effect::Refused { reason: Refusal::Overloaded, .. }) => (raft.log().last().index, false),
        _ => return Ok(()),
    };
    let first = raft.applying().next().max(leader.opened_at);
    let entries = last.next().0.saturating_sub(first.0);
    // Adding up the entries is expensive, and pointless while the whole log is below the limit.
    let bytes = || raft.log().range(first, last).map(Entry::bytes).sum::<usize>();
    let is_full = entries >= entries_max || (raft.log().bytes() >= bytes_max && bytes() >= bytes_max);
    if is_full != is_accepted {
        return Ok(());
    }
    let verb = if is_accepted { "accepted" } else { "rejected" };
    Err(statement!(
        "{verb} a proposal with a backlog of {actual}; the limits are {expected}",
        actual = format!("{entries} entries and {} bytes", bytes()),
        expected = format!("{entries_max} entries and {bytes_max} bytes")
    ))
}

fn check_reads(effects: &[Effect], config: &Config, leader: &Leader) -> Result<(), Statement> {
    let (pending, limit) = (leader.reads.len(), config.reads_max);
    let is_rejected = matches!(effects, [Effect::Refused { reason: Refusal::Overloaded, .. }]);
    if pending > limit || (is_rejected && pending < limit) {
        let verb = if is_rejected { "rejected" } else { "accepted" };
        return Err(statement!(
            "{verb} a read with {actual} reads pending; the limit is {expected}",
            actual = pending,
            expected = limit
        ));
    }
    Ok(())
}

/// Checks that the leader's log could not have served the receiver of a snapshot, according to the receiver's replies.
fn check_snapshot(to: NodeId, input: &Input, raft: &Raft, leader: &Leader) -> Result<(), Statement> {
    let base = raft.log().base().index;
    let mut held = leader.progress.get(&to).map_or(Index(0), |progress| progress.matched);
    match input {
        Input::Message { from, message } if *from == to => match message.body {
            Body::HeartbeatReply { lacks_state: true, .. } => return Ok(()),
            // A conflict hint without a term names the index after the follower's last entry.
            Body::AppendRejected { previous, conflict }
                if conflict.term == Term(0) && previous >= conflict.index =>
            {
                held = held.max(Index(conflict.index.0.saturating_sub(1)));
            }
            _ => {}
        },
        _ => {}
    }
    if held < base {
        return Ok(());
    }
    Err(statement!(
        "sent a snapshot to {to}, which has entry {held}, although its own log has every entry after {base}",
        to,
        held,
        base
    ))
}

impl Monitor for FlowControl {
    fn observe(&mut self, _: &Run<'_>, _: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Stepped { input: Some(input), effects, raft } = event else { return Ok(()) };
        self.stepped(input, effects, raft)
    }

    fn counts(&self) -> Counts {
        count(RESOURCE_FLOW_CONTROL, self.judged)
    }
}

#[cfg(test)]
mod tests {
    use eraft_raft::{RequestId, Window as Limit};

    use super::super::testing::{Node, entry};
    use super::*;

    #[test]
    fn flow_control_rejects_appends_beyond_each_limit() {
        let window = Limit { appends_max: 2, bytes_max: 1_000 };
        let config =
            Config { append_entries_max: 2, append_bytes_max: 200, window, ..Config::new(NodeId(1)) };
        let mut window = Window::new();
        let mut send = |entries: &[Entry]| check_append(&mut window, entries, &config);
        assert!(send(&[entry(1, 0), entry(2, 0), entry(3, 0)]).unwrap_err().text().contains("3 entries"));
        assert!(send(&[entry(1, 100), entry(2, 100)]).unwrap_err().text().contains("264 bytes"));
        assert_eq!([send(&[entry(1, 300)]), send(&[entry(2, 0)]), send(&[])], [Ok(()), Ok(()), Ok(())]);
        assert!(send(&[entry(3, 0)]).unwrap_err().text().contains("2 requests"));
        assert_eq!(send(&[entry(1, 0)]), Ok(()), "a retransmission");
    }

    #[test]
    fn flow_control_rejects_needless_load_shedding_and_snapshots() {
        let leader = Node::leader().raft;
        let check = |input, effect| FlowControl::default().stepped(&input, &[effect], &leader).unwrap_err();
        let shed = Effect::Refused { id: RequestId(1), reason: Refusal::Overloaded };
        assert_eq!(check(Input::Propose(Vec::new()), shed.clone()).oracle, "resource.flow_control");
        assert!(check(Input::Read(RequestId(1)), shed).message.contains("rejected a read"));
        let snapshot = Effect::SendSnapshot { to: NodeId(2), term: Term(1) };
        assert!(check(Input::Removed, snapshot).message.contains("sent a snapshot to n2"));
    }
}
