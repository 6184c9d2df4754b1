//! Compares the effects of a step with those that the rules require: messages, writes and their order, applied entries
//! and timers.

use eraft_base::types::Index;
use eraft_raft::{Body, Effect, HardState, Input, Timer, WriteId};

use super::shadow::{RoleKind, Shadow, Transition};
use super::{ACK_DURABLE, Checked, LIVENESS, SNAPSHOT, STATE_MACHINE_SAFETY, VOTE_ONCE};

/// Whether two effects are equal, apart from the write that a message waits for.
fn is_same(one: &Effect, other: &Effect) -> bool {
    match (one, other) {
        (Effect::Send { to, message, .. }, Effect::Send { to: other_to, message: other_message, .. }) => {
            to == other_to && message == other_message
        }
        _ => one == other,
    }
}

impl Shadow {
    /// Checks that the step produces each required effect once, and no effect that no rule allows.
    pub fn check_required(&self, step: &mut Transition<'_>) -> Checked {
        let leads = self.role == RoleKind::Leader;
        for effect in step.effects {
            let is_checked_elsewhere = match effect {
                Effect::Persist(_) | Effect::Apply(_) | Effect::Arm(_) | Effect::Disarm(_) => true,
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
            require!(at.is_some(), step.oracle, "a wrong effect", "{effect:?}, expected {:?}", step.required);
            step.required.swap_remove(at.unwrap_or_default());
        }
        require!(
            step.required.is_empty(),
            step.oracle,
            "a required effect is missing",
            "{:?}",
            step.required
        );
        Ok(())
    }

    /// Checks the step's writes, applies them to the shadow log, and checks that each message waits for the writes that
    /// it depends on. `before` is the hard state before the step.
    pub fn check_writes(&mut self, step: &mut Transition<'_>, before: HardState) -> Checked {
        let (mut written, mut reconfigured) = (before, false);
        for effect in step.effects {
            match effect {
                Effect::Persist(write) => {
                    require!(write.id > self.issued, ACK_DURABLE, "a write ID is reused", "{:?}", write.id);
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
                        "{write:?}, expected {expected:?}"
                    );
                    reconfigured |= self.log.apply(expected, write.id);
                }
                Effect::InstallSnapshot { .. } => {
                    let is_first = step.write.base.is_some();
                    require!(
                        is_first,
                        SNAPSHOT,
                        "the log is reset before the snapshot is durable",
                        "{effect:?}"
                    );
                }
                _ => {}
            }
        }
        require!(
            written == self.hard,
            VOTE_ONCE,
            "the term or vote is not persisted",
            "has {}, and wrote {written}",
            self.hard
        );
        let left = &step.write;
        require!(
            left.base.is_none() && left.append.is_empty(),
            step.oracle,
            "a log write is missing",
            "{left:?}"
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
                require!(after.is_none(), LIVENESS, "a message waits for a write needlessly", "{effect:?}");
                return Ok(());
            }
        };
        require!(
            needed <= after.unwrap_or(WriteId(0)).max(self.completed),
            oracle,
            "a message does not wait for the write that it depends on",
            "{effect:?} depends on {needed:?}"
        );
        require!(
            after.is_none_or(|after| self.completed < after && after <= self.issued),
            LIVENESS,
            "a message waits for a write that is not in flight",
            "{effect:?}"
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
                "applies {entries:?} after {}",
                self.applied
            );
            self.applied = Index(self.applied.0 + entries.len() as u64);
        }
        require!(
            self.applied == due && step.raft.applying() == due,
            if self.applied > due { ACK_DURABLE } else { LIVENESS },
            "the applied entries are not those that are committed and durable",
            "has applied {} and reports {}, expected {due}",
            self.applied,
            step.raft.applying()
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
                    require!(false, LIVENESS, "the election timer is stopped", "{effect:?}");
                }
                Effect::Arm(Timer::Heartbeat) => heartbeat = Some(true),
                Effect::Disarm(Timer::Heartbeat) => heartbeat = Some(false),
                _ => {}
            }
        }
        let rule = if election { "the election timer is reset" } else { "the election timer is not reset" };
        require!(election == step.resets_election_timer, LIVENESS, rule, "the node is {:?}", self.role);
        let has_fired = leads && matches!(step.input, Input::Timeout(Timer::Heartbeat));
        let expected = (has_fired || leads != was_leader).then_some(leads);
        require!(
            heartbeat == expected,
            LIVENESS,
            "the heartbeat timer is set wrongly",
            "armed: {heartbeat:?}, expected {expected:?}"
        );
        Ok(())
    }
}
