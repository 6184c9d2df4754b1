//! The rules for what a leader sends to each member: match indexes, backtracking, retransmission and flow control (Raft,
//! section 5.3; dissertation, section 10.2.2).

use std::collections::VecDeque;

use eraft_base::types::{Index, NodeId, Term};
use eraft_raft::{Body, Config, Effect, Entry, Input, Message, Position, Role, Window};

use super::leader::Leadership;
use super::log::ShadowLog;
use super::shadow::{Shadow, Transition};
use super::{ACK_DURABLE, Checked, FLOW_CONTROL, LIVENESS, LOG_MATCHING, MEMBERSHIP, SNAPSHOT};
use crate::words;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// The end of the common prefix is unknown, and one AppendEntries message may be sent.
    Probing,
    /// A probe awaits its reply.
    Probed,
    Pipelining,
    /// A snapshot is in flight.
    Snapshot,
}

impl Mode {
    /// The situation of the member, for a message.
    fn situation(self) -> &'static str {
        match self {
            Self::Probing => "it has yet to find where their logs match",
            Self::Probed => "an earlier probe is unanswered",
            Self::Pipelining => "their logs are known to match",
            Self::Snapshot => "a snapshot is in flight",
        }
    }
}

/// What the leader has sent to one member and heard from it in this term.
#[derive(Clone)]
pub(super) struct Peer {
    pub id: NodeId,
    /// The highest index that the member has acknowledged.
    pub matched: Index,
    /// Whether the member has responded since the last quorum check.
    pub responded: bool,
    /// The index at which the next AppendEntries message must start.
    pub next: Index,
    mode: Mode,
    /// The last index and the size of each unacknowledged message in the pipeline.
    in_flight: VecDeque<(Index, usize)>,
    /// Whether `matched` has grown since the last heartbeat reply.
    progressed: bool,
    /// The step must send AppendEntries, even without entries.
    needs_probe: bool,
    /// The step must send a snapshot, because the member has lost its state machine.
    needs_state: bool,
}

impl Peer {
    pub fn new(id: NodeId, next: Index, responded: bool) -> Self {
        Self {
            id,
            matched: Index(0),
            responded,
            next,
            mode: Mode::Probing,
            in_flight: VecDeque::new(),
            progressed: false,
            needs_probe: false,
            needs_state: false,
        }
    }

    /// Forgets the member's acknowledgements.
    pub fn reset(&mut self, next: Index) {
        *self = Self::new(self.id, next, self.responded);
    }

    fn may_send(&self, window: Window) -> bool {
        match self.mode {
            Mode::Probing => true,
            Mode::Probed | Mode::Snapshot => false,
            Mode::Pipelining => {
                self.in_flight.len() < window.appends_max
                    && self.in_flight.iter().map(|(_, bytes)| bytes).sum::<usize>() < window.bytes_max
            }
        }
    }

    /// Returns whether the acknowledgement covers new entries.
    fn accepted(&mut self, matched: Index) -> bool {
        let is_news = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.progressed |= is_news;
        if self.mode == Mode::Pipelining {
            self.in_flight.retain(|(last, _)| *last > matched);
            self.next = self.next.max(matched.next());
        } else if is_news || self.mode != Mode::Snapshot {
            self.in_flight.clear();
            (self.mode, self.next) = (Mode::Pipelining, self.matched.next());
        }
        is_news
    }

    /// A current rejection must move the next probe back past every entry that the hint rules out, and no further.
    fn rejected(&mut self, previous: Index, conflict: Position, log: &ShadowLog) {
        let is_current = match self.mode {
            Mode::Probing | Mode::Probed => previous.next() == self.next,
            Mode::Pipelining => true,
            Mode::Snapshot => false,
        };
        if !is_current || previous <= self.matched {
            return;
        }
        let may_match = |entry: &&Entry| entry.index <= previous && entry.term <= conflict.term;
        let candidate = log.after(Index(0)).rev().find(may_match).map_or(log.base, Entry::position);
        let next = match conflict.term {
            Term(0) => conflict.index,
            term if term == candidate.term => candidate.index.next(),
            _ => candidate.index.next().min(conflict.index),
        };
        self.next = next.clamp(self.matched.next(), previous).min(log.last.index.next());
        (self.mode, self.needs_probe) = (Mode::Probing, true);
    }

    /// A member that responds to heartbeats without making progress may have missed a message, and must be probed.
    fn heartbeat_answered(&mut self, lacks_state: bool, last: Index) {
        let progressed = std::mem::take(&mut self.progressed);
        self.needs_probe = self.mode == Mode::Probed || (self.matched < last && !progressed);
        self.needs_state = lacks_state && self.mode != Mode::Snapshot;
    }

    /// A failed snapshot is retried only after the member responds again.
    fn snapshot_ended(&mut self, installed: Option<Index>) {
        if self.mode == Mode::Snapshot {
            self.next = installed.unwrap_or_default().max(self.matched).next();
            self.mode = if installed.is_some() { Mode::Probing } else { Mode::Probed };
        }
        self.needs_probe = installed.is_some();
    }

    fn check_append(&mut self, previous: Index, entries: &[Entry], config: &Config) -> Checked {
        let (to, count) = (self.id, entries.len());
        let bytes: usize = entries.iter().map(Entry::bytes).sum();
        require!(
            previous.next() == self.next,
            LIVENESS,
            "AppendEntries does not resume where the member's replies point",
            match self.mode {
                Mode::Pipelining =>
                    "a leader must continue AppendEntries right after the entries that it has already sent",
                _ =>
                    "a leader must probe just before the entries that a follower's rejection rules out, and not below its match index",
            },
            "sends {to} AppendEntries that starts at index {actual}, but must start at index {expected}",
            to,
            actual = previous.next(),
            expected = self.next
        );
        require!(
            count <= config.append_entries_max && (count <= 1 || bytes <= config.append_bytes_max),
            FLOW_CONTROL,
            "an AppendEntries message is too large",
            "a leader must keep AppendEntries within its limits on entries and bytes, unless the message has a single entry",
            "sends {to} {count} entries of {bytes} bytes in one AppendEntries, but the limits are {entries_max} entries and {bytes_max} bytes",
            to,
            entries_max = config.append_entries_max,
            bytes_max = config.append_bytes_max
        );
        let is_allowed = match count {
            0 => self.needs_probe || self.mode == Mode::Probing,
            _ => self.may_send(config.window),
        };
        require!(
            is_allowed,
            FLOW_CONTROL,
            "an AppendEntries message exceeds the window or is not needed",
            match count {
                0 => "a leader must send an empty AppendEntries only to probe a follower",
                _ =>
                    "a leader must not send entries while a probe or snapshot is unanswered, or while the follower's window is full",
            },
            "sends {to} AppendEntries with {entries} while {situation}, with {pending} in flight, but must send nothing",
            to,
            entries = words::span(entries),
            situation = self.mode.situation(),
            pending = words::count(self.in_flight.len(), "pipelined message")
        );
        self.needs_probe = false;
        match (self.mode, entries.last()) {
            (Mode::Probing, _) => self.mode = Mode::Probed,
            (Mode::Pipelining, Some(last)) => {
                self.in_flight.push_back((last.index, bytes));
                self.next = last.index.next();
            }
            _ => {}
        }
        Ok(())
    }

    fn check_snapshot(&mut self, log: &ShadowLog, window: Window) -> Checked {
        if std::mem::take(&mut self.needs_state) {
            return Ok(());
        }
        let is_due = self.mode != Mode::Snapshot && (self.needs_probe || self.may_send(window));
        require!(
            is_due && log.term_at(Index(self.next.0 - 1)).is_none(),
            SNAPSHOT,
            "a snapshot is sent that is not needed or already in flight",
            "a leader must send a snapshot only if the follower needs compacted entries or has lost its state, and only one at a time",
            "offers {to} a snapshot while {situation}, but must not: {to} needs the entries from index {next}, and the log starts after index {base}",
            to = self.id,
            situation = self.mode.situation(),
            next = self.next,
            base = log.base.index
        );
        self.mode = Mode::Snapshot;
        Ok(())
    }

    fn check_nothing_withheld(&mut self, last: Index, window: Window) -> Checked {
        let lacks_probe = std::mem::take(&mut self.needs_probe) && self.mode != Mode::Snapshot;
        let is_idle = self.mode == Mode::Probing || (self.next <= last && self.may_send(window));
        require!(
            !lacks_probe && !is_idle,
            LIVENESS,
            "a member is not sent the entries or the probe that it needs",
            "a leader must send a follower its missing entries when the window allows, and probe one that makes no progress",
            "sends {to} no AppendEntries while {situation}, but must send one from index {next}, with a log that ends at index {last}",
            to = self.id,
            situation = self.mode.situation(),
            next = self.next,
            last
        );
        require!(
            !self.needs_state,
            LIVENESS,
            "a member without state is sent no snapshot",
            "a leader must send a snapshot to a follower that has lost its state machine",
            "offers {to} no snapshot, although {to} reports that it needs one",
            to = self.id
        );
        Ok(())
    }
}

impl Shadow {
    /// Records what `input` tells the leader about a member. Returns whether a match index has grown.
    pub fn track_peers(&self, leadership: &mut Leadership, input: &Input) -> bool {
        let (Input::Message { from: node, .. }
        | Input::SnapshotSent { to: node, .. }
        | Input::Forgot { node }) = input
        else {
            return false;
        };
        let (Some(peer), last) = (leadership.peer(*node), self.log.last.index) else { return false };
        match input {
            Input::Message { message, .. } => match message.body {
                Body::AppendAccepted { matched } if matched <= last => {
                    peer.responded = true;
                    return peer.accepted(matched);
                }
                Body::AppendRejected { previous, conflict } => {
                    peer.responded = true;
                    peer.rejected(previous, conflict, &self.log);
                }
                Body::HeartbeatReply { lacks_state, .. } => {
                    peer.responded = true;
                    peer.heartbeat_answered(lacks_state, last);
                }
                _ => {}
            },
            Input::SnapshotSent { installed, .. } => {
                peer.snapshot_ended(installed.map(|index| index.min(last)))
            }
            _ => peer.reset(last.next()),
        }
        false
    }

    /// Checks the leader's match indexes, and the entries and snapshots that the step sends.
    pub fn check_flow(&mut self, step: &Transition<'_>) -> Checked {
        let (Some(leadership), Role::Leader(leader)) = (&mut self.leadership, step.raft.role()) else {
            return Ok(());
        };
        let (log, config) = (&self.log, step.raft.config());
        for peer in &leadership.peers {
            let found = leader.progress.get(&peer.id).map(|progress| progress.matched);
            require!(
                found == Some(peer.matched),
                ACK_DURABLE,
                "a match index is not what the member acknowledged in this term",
                "a leader must take a follower's match index only from the entries that the follower has acknowledged in this term",
                "has match index {actual} for {peer}, which has acknowledged up to index {expected} in this term",
                actual = found,
                peer = peer.id,
                expected = peer.matched
            );
        }
        for effect in step.effects {
            let (to, append) = match effect {
                Effect::Send {
                    to,
                    message: Message { body: Body::Append { previous, entries, commit }, .. },
                    ..
                } => {
                    require!(
                        log.term_at(previous.index) == Some(previous.term)
                            && log.after(previous.index).take(entries.len()).eq(entries)
                            && *commit == self.commit,
                        LOG_MATCHING,
                        "AppendEntries differs from the leader's log or commit index",
                        "AppendEntries must carry consecutive entries of the leader's log, the entry before them and the leader's commit index",
                        "{sends}, but its log has term {term} at index {index} and then {own}, and its commit index is {commit}",
                        sends = words::does(effect),
                        term = log.term_at(previous.index),
                        index = previous.index,
                        own = words::span(&Vec::from_iter(
                            log.after(previous.index).take(entries.len()).cloned()
                        )),
                        commit = self.commit
                    );
                    (*to, Some((previous.index, entries)))
                }
                Effect::SendSnapshot { to, term } => {
                    require!(
                        *term == self.hard.term,
                        SNAPSHOT,
                        "a snapshot has the wrong term",
                        "a leader must offer a snapshot with its current term",
                        "offers {to} a snapshot with term {actual}, but its term is {expected}",
                        to,
                        actual = term,
                        expected = self.hard.term
                    );
                    (*to, None)
                }
                _ => continue,
            };
            let peer = leadership.peer(to);
            require!(
                peer.is_some(),
                MEMBERSHIP,
                "the log is sent to a non-member",
                "a leader must send entries and snapshots only to the members of its latest membership",
                "{sends}, although {to} is not a member",
                sends = words::does(effect),
                to
            );
            peer.map_or(Ok(()), |peer| match append {
                Some((previous, entries)) => peer.check_append(previous, entries, config),
                None => peer.check_snapshot(log, config.window),
            })?;
        }
        leadership
            .peers
            .iter_mut()
            .try_for_each(|peer| peer.check_nothing_withheld(log.last.index, config.window))
    }
}
