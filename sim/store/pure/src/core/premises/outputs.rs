//! Compares the effects of a step with those that the rules require: messages, writes and their order, applied entries
//! and timers.

use eraft_base::types::Index;
use eraft_raft::{Base, Body, Effect, Entry, HardState, Input, Timer, WriteId};

use super::shadow::{RoleKind, Shadow, Transition};
use super::{ACK_DURABLE, Broken, Checked, LIVENESS, SNAPSHOT, STATE_MACHINE_SAFETY, VOTE_ONCE};
use crate::diagnosis::Statement;
use crate::statement;
use crate::words;

/// Whether two effects are equal, apart from the write that a message waits for.
fn is_same(one: &Effect, other: &Effect) -> bool {
    match (one, other) {
        (Effect::Send { to, message, .. }, Effect::Send { to: other_to, message: other_message, .. }) => {
            to == other_to && message == other_message
        }
        _ => one == other,
    }
}

/// Says that a step has `effect` instead of one of the `required` effects.
fn wrong_effect(effect: &Effect, required: &[Effect]) -> Statement {
    let receiver = |effect: &Effect| if let Effect::Send { to, .. } = effect { Some(*to) } else { None };
    let counterpart = required.iter().find(|other| receiver(other) == receiver(effect));
    let actual = words::does(effect);
    match counterpart.or(required.first()) {
        Some(other) => statement!("{actual}, but must {expected}", actual, expected = words::to_do(other)),
        None => statement!("{actual}, which it must not do", actual),
    }
}

/// Describes a change of the log as a noun phrase.
fn log_change(base: Option<&Base>, truncate: Option<Index>, append: &[Entry]) -> Statement {
    let parts = [
        base.map(|base| statement!("a compaction through {last}", last = base.position)),
        truncate.map(|from| statement!("a truncation from index {from}", from)),
        (!append.is_empty()).then(|| words::entries(append)),
    ];
    let parts = Vec::from_iter(parts.into_iter().flatten());
    if parts.is_empty() { "nothing".into() } else { statement!("{parts}", parts) }
}

impl Shadow {
    /// Checks that the step produces each required effect once, and no effect that no rule allows.
    pub fn check_required(&self, step: &mut Transition<'_>) -> Checked {
        let leads = self.role == RoleKind::Leader;
        for effect in step.effects {
            let is_checked_elsewhere = match effect {
                Effect::Persist(_) | Effect::Apply(_) | Effect::Arm(_) | Effect::Disarm(_) => true,
                // Only a leader that has broken another rule causes it.
                Effect::Contradicted { .. } => true,
                Effect::SendSnapshot { .. } => leads,
                Effect::ReadReady { .. } => step.led,
                Effect::Send { message, .. } if message.term == self.hard.term => match message.body {
                    Body::Append { .. } => leads,
                    Body::Heartbeat { .. } => step.led,
                    _ => false,
                },
                _ => false,
            };
            if is_checked_elsewhere {
                continue;
            }
            let at = step.required.iter().position(|required| is_same(required, effect));
            require!(
                at.is_some(),
                step.oracle,
                "a wrong effect",
                step.rule,
                "{deed}",
                deed = wrong_effect(effect, &step.required)
            );
            step.required.swap_remove(at.unwrap_or_default());
        }
        let Some(missing) = step.required.first() else { return Ok(()) };
        let has_stepped_down = step.before.role == RoleKind::Leader && !leads;
        let rule = match missing {
            Effect::Refused { .. } | Effect::TransferEnded { .. } if has_stepped_down => {
                "a leader that steps down must reject its pending reads and end its leadership transfer"
            }
            _ => step.rule,
        };
        let deed = statement!("must {expected}, but does not", expected = words::to_do(missing));
        Err(Broken::new(step.oracle, "a required effect is missing", deed.rule(rule)))
    }

    /// Checks the step's writes, applies them to the shadow log, and checks that each message waits for the writes that
    /// it depends on. `before` is the hard state before the step.
    pub fn check_writes(&mut self, step: &mut Transition<'_>, before: HardState) -> Checked {
        let (mut written, mut reconfigured) = (before, false);
        for effect in step.effects {
            match effect {
                Effect::Persist(write) => {
                    require!(
                        write.id > self.issued,
                        ACK_DURABLE,
                        "a write ID is reused",
                        "a node must give each disk write a higher ID than the previous one",
                        "starts disk write {id}, although it has already started write {issued}",
                        id = write.id.0,
                        issued = self.issued.0
                    );
                    self.issued = write.id;
                    if write.hard != written {
                        (written, self.hard_write) = (write.hard, write.id);
                    }
                    if write.base.is_none() && write.truncate.is_none() && write.append.is_empty() {
                        continue;
                    }
                    let expected = std::mem::take(&mut step.write);
                    let truncates_more = write.truncate.is_some() && expected.truncate.is_none();
                    require!(
                        (&write.base, write.truncate, &write.append)
                            == (&expected.base, expected.truncate, &expected.append),
                        if truncates_more { ACK_DURABLE } else { step.oracle },
                        "a wrong log write",
                        step.rule,
                        "writes {actual} to its log, but must write {expected}",
                        actual = log_change(write.base.as_ref(), write.truncate, &write.append),
                        expected = log_change(expected.base.as_ref(), expected.truncate, &expected.append)
                    );
                    reconfigured |= self.log.apply(expected, write.id);
                }
                Effect::InstallSnapshot { .. } => {
                    let is_first = step.write.base.is_some();
                    require!(
                        is_first,
                        SNAPSHOT,
                        "the log is reset before the snapshot is durable",
                        "a node must install a snapshot before it discards the log that the snapshot replaces",
                        "{installs} only after it has reset its log, but must install it first",
                        installs = words::does(effect)
                    );
                }
                _ => {}
            }
        }
        require!(
            written == self.hard,
            VOTE_ONCE,
            "the term or vote is not persisted",
            "a node must write its term and vote to disk whenever they change",
            "has {expected} in memory, but leaves {actual} on its disk",
            expected = self.hard,
            actual = written
        );
        let left = &step.write;
        require!(
            left.base.is_none() && left.append.is_empty(),
            step.oracle,
            "a log write is missing",
            step.rule,
            "leaves its log unchanged, but must write {expected}",
            expected = log_change(left.base.as_ref(), left.truncate, &left.append)
        );
        self.check_log(step.raft, reconfigured)?;
        step.effects.iter().try_for_each(|effect| self.check_dependency(effect, step.is_stale))
    }

    fn check_dependency(&self, effect: &Effect, is_stale: bool) -> Checked {
        let Effect::Send { message, after, .. } = effect else { return Ok(()) };
        let (oracle, needed) = match message.body {
            // A candidate that restarted with a shorter log could count votes that were granted for the longer one.
            Body::Vote { .. } => (VOTE_ONCE, self.issued),
            Body::VoteReply { .. } => (VOTE_ONCE, self.hard_write),
            Body::AppendAccepted { matched } => {
                (ACK_DURABLE, self.hard_write.max(self.log.write_of(matched)))
            }
            _ if is_stale => (VOTE_ONCE, self.hard_write),
            // A stalled disk must not delay heartbeats or the leader's entries.
            _ => {
                require!(
                    after.is_none(),
                    LIVENESS,
                    "a message waits for a write needlessly",
                    "a node must send a message that promises nothing about its disk without waiting for an fsync",
                    "{sends} only after disk write {write}, but must send it immediately",
                    sends = words::does(effect),
                    write = after.map(|write| write.0)
                );
                return Ok(());
            }
        };
        require!(
            needed <= after.unwrap_or(WriteId(0)).max(self.completed),
            oracle,
            "a message does not wait for the write that it depends on",
            match message.body {
                Body::Vote { .. } =>
                    "a candidate must fsync its term, its own vote and its log before it sends RequestVote",
                Body::AppendAccepted { .. } => "a follower must fsync entries before it acknowledges them",
                _ => "a node must fsync its term and vote before it replies",
            },
            "{sends} without waiting for the fsync of disk write {needed}, on which the message depends",
            sends = words::does(effect),
            needed = needed.0
        );
        require!(
            after.is_none_or(|after| self.completed < after && after <= self.issued),
            LIVENESS,
            "a message waits for a write that is not in flight",
            "a node must hold a message back only for a disk write that is in flight",
            "{sends} only after disk write {write}, which is not in flight",
            sends = words::does(effect),
            write = after.map(|write| write.0)
        );
        Ok(())
    }

    /// Checks that exactly the committed and durable entries are applied, in order.
    pub fn check_applied(&mut self, step: &Transition<'_>) -> Checked {
        let due = match self.lacks_state() {
            true => self.applied,
            false => self.applied.max(self.commit.min(self.log.durable(self.completed))),
        };
        for effect in step.effects {
            let Effect::Apply(entries) = effect else { continue };
            require!(
                !self.lacks_state() && self.log.after(self.applied).take(entries.len()).eq(entries),
                STATE_MACHINE_SAFETY,
                "the applied entries do not continue the log",
                "a node must apply the entries of its log in order, each once, and none while it waits for a snapshot",
                "applies {actual}, which is not what its log has after its applied index {applied}",
                actual = words::span(entries),
                applied = self.applied
            );
            self.applied = Index(self.applied.0 + entries.len() as u64);
        }
        require!(
            self.applied == due && step.raft.applying() == due,
            if self.applied > due { ACK_DURABLE } else { LIVENESS },
            "the applied entries are not those that are committed and durable",
            "a node must apply exactly the entries that are both committed and fsynced on its own disk",
            "has applied up to index {actual}, but must have applied up to index {expected}: its commit index is {commit}, and it has fsynced up to index {durable}",
            actual = if self.applied == due { step.raft.applying() } else { self.applied },
            expected = due,
            commit = self.commit,
            durable = self.log.durable(self.completed)
        );
        Ok(())
    }

    /// A missing reset of the election timer deposes a healthy leader. An extra reset lets a node that cannot win, or a
    /// stale leader, postpone elections and quorum checks indefinitely.
    pub fn check_timers(&self, step: &Transition<'_>, was_leader: bool) -> Checked {
        let leads = self.role == RoleKind::Leader;
        let (mut election, mut heartbeat) = (false, None);
        for effect in step.effects {
            match effect {
                Effect::Arm(Timer::Election) => election = true,
                Effect::Disarm(Timer::Election) => {
                    let deed = words::does(effect).rule("a node must never stop its election timer");
                    return Err(Broken::new(LIVENESS, "the election timer is stopped", deed));
                }
                Effect::Arm(Timer::Heartbeat) => heartbeat = Some(true),
                Effect::Disarm(Timer::Heartbeat) => heartbeat = Some(false),
                _ => {}
            }
        }
        let (kind, deed) = match election {
            true => ("the election timer is reset", "resets its election timer, but must let it run"),
            false => ("the election timer is not reset", "lets its election timer run, but must reset it"),
        };
        require!(
            election == step.resets_election_timer,
            LIVENESS,
            kind,
            "a node must reset its election timer exactly when it expires, or when the node hears from its leader, grants a vote, starts or wins an election, steps down or starts a transfer",
            "{deed}"
        );
        let has_fired = leads && matches!(step.input, Input::Timeout(Timer::Heartbeat));
        let expected = (has_fired || leads != was_leader).then_some(leads);
        let state = |armed| match armed {
            Some(true) => "restarted",
            Some(false) => "stopped",
            None => "unchanged",
        };
        require!(
            heartbeat == expected,
            LIVENESS,
            "the heartbeat timer is set wrongly",
            "a node must start its heartbeat timer when it becomes the leader and after each heartbeat, and stop it when it steps down",
            "leaves its heartbeat timer {actual}, but it must be {expected}",
            actual = state(heartbeat),
            expected = state(expected)
        );
        Ok(())
    }
}
