//! Drills of sessions and sequence numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use eraft_base::types::{Index, Position, Term};
use eraft_client::{CLOSE_MS, Client, ClientOptions, ErrorCode, Store};
use eraft_machine::StateMachine as _;
use eraft_machine::kv::KvMachine;
use eraft_node::service::{Action, Served};
use eraft_proto::kv::RefusedReason::{RefusedSessionExpired, RefusedSessionsFull};
use eraft_proto::kv::request::Operation;
use eraft_proto::kv::{self as pb, ClientId};
use madsim::time::Instant;
use parking_lot::Mutex;

use super::Failure::{Permanent, Temporary, Unknown};
use super::replies::{Act, EXPIRED, SESSIONS_FULL, ambiguous, done, refuse, serve};
use super::servers::{Seen, Servers};
use super::{
    Call, DEADLINE_MS, Drill, Pending, Returned as _, SLACK_MS, call, ms_since, put, settle, settle_after,
};
use crate::drills::{Checked, Choose as _, in_case, same, within};

fn expired() -> Act {
    refuse(RefusedSessionExpired, EXPIRED)
}

fn hold_writes(servers: &Servers) {
    servers.script(|seen| if seen.execute().is_some() { Act::Hold } else { serve(seen) });
}

fn distinct(sessions: &[ClientId]) -> BTreeSet<(u64, u64)> {
    sessions.iter().map(|id| (id.high, id.low)).collect()
}

/// Returns the sequence number and the acknowledgment of each write.
fn numbers(requests: &[Seen]) -> Vec<(u64, u64)> {
    requests.iter().filter_map(Seen::execute).map(|it| (it.sequence, it.acknowledged_below)).collect()
}

fn write(client: &Arc<Client>) -> Call {
    let client = client.clone();
    Pending::start(Box::pin(async move { client.put("k".into(), "v".into()).await.result() }))
}

/// Writes get consecutive numbers, which stay within one window of the lowest one in use.
pub(super) async fn keeps_to_the_window(mut drill: Drill) -> Checked {
    let (servers, window) = (drill.servers(1).await, drill.draw.between(2, 4));
    let options = ClientOptions { session_window: window, attempt_ms: DEADLINE_MS, ..servers.options(1) };
    let client = Arc::new(servers.client_with(options.clone()));
    hold_writes(&servers);
    let writes: Vec<_> = (0..window + 2).map(|_| write(&client)).collect();
    settle().await;
    let log = servers.take();
    same("the sessions of concurrent first writes", log.opened().len(), 1)?;
    same("the first numbers", numbers(&log.requests), (1..=window).map(|number| (number, 1)).collect())?;
    log.requests.iter().skip(2).for_each(|seen| servers.reply(seen, serve(seen)));
    settle().await;
    servers.take_exactly::<0>("while the lowest number is in use")?;
    servers.reply(&log.requests[1], serve(&log.requests[1]));
    settle().await;
    let next = servers.take_exactly::<2>("once the lowest number is free")?;
    same("the next numbers", numbers(&next), vec![(window + 1, window + 1), (window + 2, window + 1)])?;
    next.iter().for_each(|seen| servers.reply(seen, serve(seen)));
    for write in writes {
        same("a write", write.soon("a write").await?, Ok(()))?;
    }
    // A write times out in the queue, either behind a full window or behind its lowest number.
    for held in [window, 1] {
        let store = Store::from(servers.client_with(options.clone()));
        let _writes: Vec<_> = (0..window).map(|_| call(&store, true)).collect();
        settle().await;
        servers
            .take()
            .requests
            .iter()
            .skip(1 + held as usize)
            .for_each(|seen| servers.reply(seen, serve(seen)));
        settle().await;
        same("a queued write", put(&store, "k", 100).wait().await, Err(Temporary(ErrorCode::Unavailable)))?;
        servers.take_exactly::<0>("a queued write")?;
    }
    Ok(())
}

/// A write whose session has expired moves to a new session, unless it may have been executed.
pub(super) async fn renews_expired_sessions(mut drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    for expiries in [1, 3, 4] {
        servers.queue(
            (0..expiries).flat_map(|_| [done(pb::done::Result::SessionOpened(true)), expired()]).collect(),
        );
        let expected = if expiries <= 3 { Ok(()) } else { Err(Permanent(ErrorCode::SessionExpired)) };
        in_case(expiries, same("the result", call(&servers.store(1), true).wait().await, expected))?;
        let log = servers.take();
        in_case(expiries, same("the sessions", distinct(&log.opened()).len(), (expiries + 1).min(4)))?;
        let used: Vec<_> = log.executes().iter().filter_map(|execute| execute.client).collect();
        in_case(expiries, same("the sessions of the attempts", used, log.opened()))?;
    }
    let store = servers.store(1);
    same("the first write", call(&store, true).wait().await, Ok(()))?;
    servers.take();
    servers.queue(vec![drill.draw.one_of(&ambiguous()), expired()]);
    same("a write that may have been executed", call(&store, true).wait().await, Err(Unknown))?;
    servers.take_exactly::<2>("a write that may have been executed")?;
    same("the next write", call(&store, true).wait().await, Ok(()))?;
    same("the new sessions of the next write", servers.take().opened().len(), 1)
}

/// Late replies in an expired session do not affect its successor.
pub(super) async fn separates_old_and_new_sessions(drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let client = Arc::new(servers.client_with(servers.options(1)));
    hold_writes(&servers);
    let _writes = [write(&client), write(&client)];
    settle().await;
    let [_, first, second] = servers.take_exactly("two writes")?;
    servers.reply(&second, expired());
    settle().await;
    let [open, moved] = servers.take_exactly("the first expiry")?;
    servers.reply(&first, expired());
    settle().await;
    let [also_moved] = servers.take_exactly("the second expiry")?;
    same("the session after a late expiry", also_moved.execute().and_then(|it| it.client), open.opens())?;
    same("the numbers in the new session", numbers(&[moved, also_moved]), vec![(1, 1), (2, 1)])
}

/// `close` closes the session if it is idle, within a second.
pub(super) async fn closes_sessions(drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let client = Arc::new(servers.client_with(servers.options(1)));
    client.close().await;
    servers.take_exactly::<0>("closing without a session")?;
    hold_writes(&servers);
    let writing = write(&client);
    settle().await;
    client.close().await;
    let [open, execute] = servers.take_exactly("closing during a write")?;
    servers.reply(&execute, serve(&execute));
    same("the write", writing.wait().await, Ok(()))?;
    client.close().await;
    client.close().await;
    let [close] = servers.take_exactly("closing twice")?;
    same("the closed session", close.closes(), open.opens())?;
    servers.script(|seen| if seen.closes().is_some() { Act::Hold } else { serve(seen) });
    same("the next write", write(&client).wait().await, Ok(()))?;
    let [reopen, _] = servers.take_exactly("the next write")?;
    ensure!(reopen.opens() != open.opens(), "the ID of a closed session was used again");
    let start = Instant::now();
    client.close().await;
    within("the time to close without a reply", ms_since(start), CLOSE_MS..=CLOSE_MS + SLACK_MS)
}

/// Failed and cancelled attempts to open a session leave at most one session open.
pub(super) async fn opens_one_session(mut drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let store = servers.store(1);
    servers.queue(vec![refuse(RefusedSessionsFull, SESSIONS_FULL)]);
    same(
        "a write without a session",
        call(&store, true).wait().await,
        Err(Temporary(ErrorCode::TooManySessions)),
    )?;
    servers.take_exactly::<1>("a refused session")?;
    servers.script(|_| Act::Hold);
    for _ in 0..drill.draw.count(2..=4) {
        let _cancelled = call(&store, true);
        settle().await;
        let waiting = put(&store, "k", SLACK_MS / 2).soon("a write that waits for the session").await?;
        same("a write that waits for the session", waiting, Err(Temporary(ErrorCode::Unavailable)))?;
    }
    servers.script(serve);
    same("the last write", call(&store, true).wait().await, Ok(()))?;
    let log = servers.take();
    let open = &distinct(&log.opened()) - &distinct(&log.closed());
    let used: Vec<_> = log.executes().iter().filter_map(|execute| execute.client).collect();
    same("the open sessions", open, distinct(&used))
}

/// The real state machine of a group of one.
#[derive(Default)]
struct Group {
    pairs: BTreeMap<Vec<u8>, Vec<u8>>,
    index: u64,
    time_ms: u64,
}

impl Group {
    fn apply(&mut self, operation: Option<Operation>) -> Act {
        let machine = KvMachine::default();
        let Some(Action::Command(command)) = operation.map(|it| machine.take(it, None)) else {
            return Act::Empty;
        };
        let command = pb::Command { time_ms: self.time_ms, limits: None, operation: Some(command) };
        self.index += 1;
        let at = Position { index: Index(self.index), term: Term(1) };
        let Ok((batch, reply)) = machine.apply(&self.pairs, at, &machine.entry(command, None)) else {
            return Act::Empty;
        };
        crate::drills::machines::write(&mut self.pairs, &batch);
        KvMachine::told(reply).map_or_else(|refusal| refuse(refusal.reason, &refusal.detail), done)
    }

    /// Lets all sessions become idle, and evicts them by opening another one.
    fn evict_sessions(&mut self) {
        (self.index, self.time_ms) = (self.index + 100_000, self.time_ms + 24 * 3_600_000);
        self.apply(Some(Operation::OpenSession(pb::OpenSession { client: Some(ClientId::default()) })));
    }
}

/// An `OpenSession` that arrives after its session was evicted does not let a retry execute a write again.
pub(super) async fn survives_late_open(mut drill: Drill) -> Checked {
    let (servers, group) = (drill.servers(1).await, Arc::new(Mutex::new(Group::default())));
    let (store, shared) = (servers.store(1), group.clone());
    let is_cancelled = drill.draw.chance(0.3);
    let lost = if is_cancelled { Act::Hold } else { drill.draw.one_of(&[Act::Hold, Act::End]) };
    let (mut late, mut is_first) = (None, true);
    servers.script(move |seen| {
        let mut group = shared.lock();
        if std::mem::take(&mut is_first) {
            late = seen.request.operation.clone();
            return lost.clone();
        }
        let reply = group.apply(seen.request.operation.clone());
        if seen.execute().is_none() || late.is_none() {
            return reply;
        }
        group.evict_sessions();
        group.apply(late.take());
        Act::Hold
    });
    if is_cancelled {
        let _cancelled = call(&store, true);
        settle().await;
    }
    let result = store.append("log", "x").await.result();
    same("the value after one append", group.lock().pairs.get(&b"k/log"[..]).cloned(), Some(b"x".to_vec()))?;
    same("the result", result, Err(Unknown))
}

/// A store opens a session for every eight concurrent writes, up to 64 sessions.
pub(super) async fn pools_sessions(mut drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    let store =
        Store::from(servers.client_with(ClientOptions { attempt_ms: DEADLINE_MS, ..servers.options(1) }));
    let (mut opened, most) = (Vec::new(), drill.draw.one_of(&[17, 24, 33, 530]));
    hold_writes(&servers);
    for count in [1, 8, 9, 2, most] {
        let writes: Vec<_> = (0..count).map(|_| call(&store, true)).collect();
        settle_after(count).await;
        let log = servers.take();
        let before = opened.len();
        opened.extend(log.opened());
        in_case(count, same("the sessions", opened.len(), usize::div_ceil(count, 8).clamp(before, 64)))?;
        let longest = numbers(&log.requests)
            .into_iter()
            .map(|(number, lowest)| number.saturating_sub(lowest) + 1)
            .max();
        in_case(
            count,
            within("the writes in one session", longest.unwrap_or(0), 1..=if count > 512 { 9 } else { 8 }),
        )?;
        log.requests
            .iter()
            .filter(|seen| seen.execute().is_some())
            .for_each(|seen| servers.reply(seen, serve(seen)));
        for write in writes {
            in_case(count, same("a write", write.wait().await, Ok(())))?;
        }
    }
    store.close().await;
    same("the closed sessions", distinct(&servers.take().closed()), distinct(&opened))
}
