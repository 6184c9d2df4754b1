//! Transfers leadership before a leader stops or while an operator has drained it, so that the group need not wait for an
//! election timeout.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;

use super::admin::Watch;
use crate::replica::Handle;
use eraft_base::types::NodeId;
use eraft_env::BoxFuture;
use eraft_env::timers::{Clock, Moment};
use eraft_machine::StateMachine;
use eraft_proto::admin::Status;
use eraft_proto::status::MemberRole;

/// The target of the log lines about it.
const TARGET: &str = "eraft::node";

/// A node that has transferred its leadership in order to stop keeps answering for this long. So clients that come back to it
/// learn the new leader, instead of waiting for a node that ends.
const FAREWELL: Duration = Duration::from_millis(100);
/// A drained leader looks for a successor for this long, and then answers its operator.
const DRAIN_MAX: Duration = Duration::from_secs(5);
/// The pause between two checks of the node's own certificate. It grows from the first value to the second while the
/// certificate is invalid and no member can take over the leadership, because each attempt interrupts writes.
const OPEN_LOOK: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));
/// A leader transfers its leadership once its certificate has been invalid for this long. Certificates that were made
/// together expire together, so the leader first has to hear whether those of the other members are still valid.
const CLOSED_MIN: Duration = Duration::from_secs(10);
/// A drained node looks this often whether it leads all the same.
const DRAINED_LOOK: Duration = Duration::from_secs(1);
/// A drained leader that finds no successor asks the same members again after the first value. The pause doubles each time,
/// up to the second: if only drained members are left, they pass the leadership round, which interrupts writes.
const TURN_PAUSE: (Duration, Duration) = (DRAINED_LOOK, Duration::from_secs(600));

/// Drains a node (`true`) or returns it to service (`false`). Returns whether the node is the leader afterwards.
pub type Drain = Box<dyn Fn(bool) -> BoxFuture<Result<bool, String>> + Send + Sync>;

/// Prepares a replica for a graceful shutdown. A leader spends at most `within` on a leadership transfer, and then
/// waits briefly so that its clients learn the new leader.
pub async fn take_leave<M: StateMachine>(handle: &Handle<M>, clock: &Clock, within: Duration) {
    let has_led = handle.leadership().term().is_some();
    transfer(handle, clock, within, &mut BTreeSet::new(), true).await;
    if has_led && handle.leadership().term().is_none() {
        clock.sleep(FAREWELL).await;
    }
}

/// Returns the member that should lead next: of the voters that answer and were not `tried`, the one with the longest log. A
/// member that is slow, or that clients cannot connect to, is chosen only if there is no other and this node `ends`.
fn successor(status: &Status, tried: &BTreeSet<u64>, ends: bool) -> Option<NodeId> {
    let others = status.members.iter().filter(|member| member.id != status.node_id && member.answers);
    let others = others.filter(|member| member.is(MemberRole::Voter) && !tried.contains(&member.id));
    let others = others.filter(|member| ends || !(member.closed || member.slow));
    others.max_by_key(|member| (!member.closed, !member.slow, member.matched)).map(|member| NodeId(member.id))
}

/// If this replica leads, lets its [`successor`] take over, within `within` at most. Adds those that it tries to `tried`.
/// Gives up if none can take over, as in a group of one, or when this is the last member to stop.
async fn transfer<M: StateMachine>(
    handle: &Handle<M>,
    clock: &Clock,
    within: Duration,
    tried: &mut BTreeSet<u64>,
    ends: bool,
) {
    let until = clock.now().after(within);
    while handle.leadership().term().is_some() {
        let left = until.since(clock.now());
        let Some(Some(status)) = clock.timeout(left, handle.status()).await else { return };
        let Some(next) = successor(&status, tried, ends) else { return };
        tried.insert(next.0);
        match clock.timeout(until.since(clock.now()), handle.transfer(next)).await {
            Some(Ok(leader)) => {
                tracing::info!(target: TARGET, %leader, "leadership transferred");
                return;
            }
            Some(Err(error)) => {
                tracing::info!(target: TARGET, to = %next, %error, "leadership not transferred")
            }
            None => return,
        }
    }
}

/// Transfers leadership away for as long as this node's certificate is invalid and clients cannot connect to it.
/// Established connections, including those of other members, keep working, so the group would otherwise keep a leader
/// that new clients cannot reach. Runs until it is dropped.
pub async fn lead_while_open<M: StateMachine>(handle: Handle<M>, is_open: impl Fn() -> bool) {
    let (clock, mut pause) = (Clock::default(), OPEN_LOOK.0);
    let mut closed_since: Option<Moment> = None;
    loop {
        let now = clock.now();
        closed_since = if is_open() { None } else { closed_since.or(Some(now)) };
        handle.set_closed(closed_since.is_some());
        let is_due = closed_since.is_some_and(|since| now.since(since) >= CLOSED_MIN);
        if is_due {
            // If all other members are closed too, this node keeps leading and serves the clients that are connected.
            transfer(&handle, &clock, DRAIN_MAX, &mut BTreeSet::new(), false).await;
        }
        let still_leads = is_due && handle.leadership().term().is_some();
        pause = if still_leads { (2 * pause).min(OPEN_LOOK.1) } else { OPEN_LOOK.0 };
        clock.sleep(pause).await;
    }
}

/// Returns the callback with which an operator drains the running node behind `watch`.
pub fn drain_of<M: StateMachine>(handle: Handle<M>, watch: Arc<Watch>) -> Drain {
    let only = Arc::new(Mutex::new(()));
    Box::new(move |is_drained| {
        let (handle, watch, only) = (handle.clone(), watch.clone(), only.clone());
        Box::pin(async move {
            let was_drained = watch.drained_by_operator(is_drained)?;
            let clock = Clock::default();
            if is_drained {
                transfer(&handle, &clock, DRAIN_MAX, &mut BTreeSet::new(), false).await;
            }
            if is_drained && !was_drained {
                let handle = handle.clone();
                tokio::spawn(async move {
                    // The task of an earlier drain may not have seen its end yet.
                    let _only = only.lock().await;
                    stay_drained(handle, watch).await;
                });
            }
            Ok(handle.leadership().term().is_some())
        })
    })
}

/// The members that a drained leader has asked to take over, each once in a turn.
struct Turn {
    tried: BTreeSet<u64>,
    /// When the next turn begins, if all have had theirs.
    next: Option<Moment>,
    pause: Duration,
}

impl Turn {
    fn new() -> Self {
        Self { tried: BTreeSet::new(), next: None, pause: TURN_PAUSE.0 }
    }

    /// The members that need not be asked at `now`.
    fn tried(&mut self, now: Moment) -> &mut BTreeSet<u64> {
        if self.next.is_some_and(|next| now >= next) {
            self.next = None;
            self.tried.clear();
        }
        &mut self.tried
    }

    /// Ends the turn, because no other member could take over.
    fn end(&mut self, now: Moment) {
        if self.next.is_none() {
            self.next = Some(now.after(self.pause));
            self.pause = (2 * self.pause).min(TURN_PAUSE.1);
        }
    }
}

/// Transfers leadership again whenever the node is elected, for as long as it is drained.
async fn stay_drained<M: StateMachine>(handle: Handle<M>, watch: Arc<Watch>) {
    let (clock, mut turn) = (Clock::default(), Turn::new());
    while watch.is_drained() {
        if handle.leadership().term().is_some() {
            // Another drained node hands the leadership back. So ask a different member each time, until all were asked.
            transfer(&handle, &clock, DRAIN_MAX, turn.tried(clock.now()), false).await;
            if handle.leadership().term().is_some() {
                turn.end(clock.now());
            }
        }
        clock.sleep(DRAINED_LOOK).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_proto::admin::MemberStatus;

    /// A drained node and one that no client can connect to would make each other lead, for as long as there is no third one.
    #[test]
    fn whom_no_client_can_reach_leads_only_if_this_node_ends() {
        let member = |id, matched, closed| MemberStatus {
            id,
            matched,
            closed,
            answers: true,
            role: "voter".to_owned(),
            ..MemberStatus::default()
        };
        let members = vec![member(1, 9, false), member(2, 9, true), member(3, 5, false)];
        let status = Status { node_id: 1, members, ..Status::default() };
        for (tried, goes_on, ends) in [(0, Some(3), Some(3)), (3, None, Some(2))] {
            let next = |ends| successor(&status, &[tried].into(), ends).map(|node| node.0);
            assert_eq!((next(false), next(true)), (goes_on, ends), "n{tried} was tried");
        }
    }

    #[test]
    fn successor_is_slow_only_if_this_node_exits_and_no_other_member_is_left() {
        let member = |id, matched, slow| MemberStatus {
            id,
            matched,
            slow,
            answers: true,
            role: "voter".to_owned(),
            ..MemberStatus::default()
        };
        let status = Status {
            node_id: 1,
            members: vec![member(2, 9, true), member(3, 5, false)],
            ..Status::default()
        };
        let next = |tried: &[u64], ends| successor(&status, &tried.iter().copied().collect(), ends);
        assert_eq!(
            [next(&[], true), next(&[3], false), next(&[3], true)],
            [Some(NodeId(3)), None, Some(NodeId(2))]
        );
    }

    /// Two drained nodes are left, and make each other lead whenever they may.
    #[test]
    fn drained_nodes_that_are_alone_transfer_less_and_less() {
        let (mut turns, mut leader, mut changes) = ([Turn::new(), Turn::new()], 0, 0);
        for second in 0..24 * 60 * 60 {
            let now = Moment(Duration::from_secs(second));
            if turns[leader].tried(now).insert(1) {
                leader = 1 - leader;
                changes += 1;
            } else {
                turns[leader].end(now);
            }
        }
        assert!((100..200).contains(&changes), "{changes} changes in a day");
    }
}
