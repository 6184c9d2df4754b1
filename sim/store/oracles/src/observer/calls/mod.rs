//! The facts from the log against which the calls of API clients are checked.

mod quota;
mod versions;
mod writes;

use std::collections::BTreeMap;

use eraft_base::types::{Index, NodeId, ShardId};
use eraft_node::observe::Event;
use eraft_proto::admin::Status;
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::mutation_result::Result as Did;
use eraft_proto::kv::{Limits, RefusedReason, WriteKind, command};
use eraft_raft::{Entry, Input, Timer};
use eraft_sim_plan::scenario::Cluster;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::{API_REFUSAL, API_WRITE, KV_MODEL, Violation};
use eraft_sim_pure::reference::{Changes, Reply};
use eraft_sim_pure::statement;

use super::Watcher;
use super::monitor::{Counts, Monitor, Notice, Run, count};
use super::reference::{Applied, Reference, Served, Sizes};
use crate::observer::wording;
use quota::Quota;
use versions::Versions;
pub use versions::{Atomic, Range};
use writes::Writes;
pub use writes::{SessionId, session_id};

/// A point in the order of the events of all nodes and the calls of all clients.
pub type Moment = u64;

/// The upper half of the ID of a session whose commands are proposed at a replica, without the checks of its service.
pub const DIRECT_SESSION: u64 = 1;

/// Longer messages, which contain large values, are cut off.
pub(super) const MESSAGE_CHARS_MAX: usize = 4_000;

/// The record of a run with API clients.
pub struct Calls {
    /// The limits with which the nodes are configured.
    limits: [Limits; 2],
    now: Moment,
    pub versions: Versions,
    pub writes: Writes,
    pub quota: Quota,
    /// The replies of each session, with the sequence numbers of its mutations.
    replies: BTreeMap<SessionId, Vec<(Option<u64>, Reply)>>,
    /// The refusals of all sessions.
    refusals: Vec<(Moment, RefusedReason)>,
    sizes: BTreeMap<(Place, Index), Sizes>,
    /// Until when each machine has served another group or cluster; `Moment::MAX` while it does.
    foreign_until: BTreeMap<NodeId, Moment>,
    groups: Vec<Vec<NodeId>>,
}

impl Calls {
    /// Starts with no calls, for a `cluster` whose nodes have one of the two `limits`.
    pub fn new(cluster: &Cluster, limits: [Limits; 2]) -> Self {
        Self {
            limits,
            now: 0,
            versions: Versions::new(if cluster.groups == 0 { 1 } else { cluster.shards as usize }),
            writes: Writes::default(),
            quota: Quota::new(cluster.quota_bytes),
            replies: BTreeMap::new(),
            refusals: Vec::new(),
            sizes: BTreeMap::new(),
            foreign_until: BTreeMap::new(),
            groups: places::of(cluster).into_iter().map(|(_, nodes)| nodes).collect(),
        }
    }

    /// Whether every machine of some group has served another group or cluster since `begun`.
    pub fn had_foreign_group(&self, begun: Moment) -> bool {
        let was_foreign = |node| self.foreign_until.get(node) >= Some(&begun);
        Exemption::ForeignGroup.applies(self.groups.iter().any(|nodes| nodes.iter().all(was_foreign)))
    }

    /// Returns a moment after all earlier ones.
    pub fn now(&mut self) -> Moment {
        self.now += 1;
        self.now
    }

    /// Records the start of a call with `operation`.
    pub fn begin_write(&mut self, operation: &Operation) {
        let now = self.now();
        self.writes.begin(operation, now);
    }

    /// Records `event`. `applied` is set if the event is the first application of an entry.
    pub(super) fn observe(
        &mut self,
        node: NodeId,
        event: &Event<'_>,
        applied: Option<Applied>,
    ) -> Result<(), Violation> {
        let (place, now) = (Place::of(node), self.now());
        match event {
            Event::Stepped { input, raft, .. } => {
                let is_heartbeat = matches!(input, Some(Input::Timeout(Timer::Heartbeat)));
                self.quota.stepped(node, raft.is_leader().then(|| raft.hard().term), is_heartbeat, now);
            }
            Event::Opened { applied, .. } | Event::SnapshotInstalled { applied, .. } => {
                self.quota.stepped(node, None, false, now);
                self.quota.resized(node, self.sizes_at(place, applied.index).user_bytes);
            }
            Event::Applied { entry, .. } => {
                if let Some(Applied { sizes, served, other }) = applied {
                    other
                        .into_iter()
                        .for_each(|(shard, position, written)| self.written((shard, position), written));
                    self.sizes.insert((place, entry.index), sizes);
                    served.map_or(Ok(()), |served| self.served(node, entry, served))?;
                }
                self.quota.resized(node, self.sizes_at(place, entry.index).user_bytes);
            }
            _ => {}
        }
        Ok(())
    }

    fn written(&mut self, at: (ShardId, u64), written: Changes) {
        for (key, value) in written {
            self.versions.record(at, self.now, key.into(), value.map(Into::into));
        }
    }

    fn served(&mut self, node: NodeId, entry: &Entry, served: Served) -> Result<(), Violation> {
        let Served { shard, position, command, reply, written } = served;
        self.written((shard, position), written);
        if let Reply::Refused(reason) = reply {
            self.refusals.push((self.now, reason));
        }
        let (client, execute) = match &command.operation {
            Some(command::Operation::OpenSession(open)) => (open.client, None),
            Some(command::Operation::CloseSession(close)) => (close.client, None),
            Some(command::Operation::Execute(execute)) => (execute.client, Some(execute)),
            Some(
                command::Operation::Report(_)
                | command::Operation::Advertise(_)
                | command::Operation::Expire(_)
                | command::Operation::Step(_),
            )
            | None => return Ok(()),
        };
        let session = session_id(client);
        if let Some(limits) = command.limits.filter(|limits| !self.limits.contains(limits))
            && session.0 != DIRECT_SESSION
        {
            let message = statement!(
                "{node} applies entry {index}, whose command carries other limits than the nodes are \
                 configured with",
                node,
                index = entry.index
            );
            let carried = format!(
                "The command allows keys of {} bytes, values of {} bytes, {} sessions with a window of {}, \
                 and an idle time of {} ms and {} entries.",
                limits.key_bytes_max,
                limits.value_bytes_max,
                limits.sessions_max,
                limits.session_window,
                limits.session_idle_ms,
                limits.session_idle_entries
            );
            return Err(wording::violation(API_REFUSAL, message.evidence([carried])));
        }
        self.replies.entry(session).or_default().push((execute.map(|it| it.sequence), reply.clone()));
        let operation = execute.and_then(|execute| execute.mutation.as_ref()?.operation.as_ref());
        let (Some(execute), Some(operation)) = (execute, operation) else { return Ok(()) };
        let result = if let Reply::Executed(result) = &reply { Some(result) } else { None };
        let counted = self.writes.applied(execute, operation, result, self.now);
        counted.map_err(|why| {
            wording::violation(
                API_WRITE,
                statement!("{node} applies entry {index}: {why}", node, index = entry.index, why),
            )
        })?;
        // A full group admits retries and redirects, which execute nothing.
        let is_executed = result.is_some_and(|result| {
            result.index == position && result.result != Some(Did::IdempotencyKeyReused(true))
        });
        let begun = self
            .writes
            .begun(operation)
            .filter(|_| is_executed && grows(operation) && session.0 != DIRECT_SESSION);
        match begun.and_then(|begun| self.quota.full_leader(Place::of(node), entry.term, begun)) {
            Some(leader) => {
                let message = statement!(
                    "the leader {leader} accepts {write} as entry {index}, although its group has reached \
                     its quota",
                    leader,
                    write = wording::mutation(operation),
                    index = entry.index
                );
                Err(wording::violation(API_REFUSAL, message))
            }
            None => Ok(()),
        }
    }

    fn sizes_at(&self, place: Place, index: Index) -> Sizes {
        self.sizes.get(&(place, index)).copied().unwrap_or_default()
    }

    /// Whether the log has given `reply` to `session`, for the mutation with `sequence` or for no mutation.
    pub fn has_replied(&self, session: SessionId, sequence: Option<u64>, reply: &Reply) -> bool {
        self.replies.get(&session).into_iter().flatten().any(|given| given.0 == sequence && given.1 == *reply)
    }

    /// Returns how often the log has refused any session for `reason` since `begun`.
    pub fn refusals_since(&self, reason: RefusedReason, begun: Moment) -> usize {
        self.refusals
            .iter()
            .rev()
            .take_while(|(moment, _)| *moment > begun)
            .filter(|it| it.1 == reason)
            .count()
    }

    /// api.status: checks the sizes in the `status` of a node at `place`.
    pub fn check_status(&self, place: Place, status: &Status) -> Result<(), String> {
        let applied = Index(status.applied);
        let at = self.sizes_at(place, applied);
        // The state machine's part of a status is read afterwards, and is left out if that read fails.
        let later = self.sizes.range((place, applied)..=(place, Index(u64::MAX))).map(|(_, sizes)| *sizes);
        let fits = |sizes: Sizes| match place {
            Place::Group(_) if status.config == 0 => true,
            Place::Group(_) => (sizes.keys, sizes.sessions) == (status.keys, status.sessions),
            _ => at.keys == status.keys && [0, sizes.sessions].contains(&status.sessions),
        };
        if (status.bytes, status.user_bytes) == (at.bytes, at.user_bytes) && later.chain([at]).any(fits) {
            return Ok(());
        }
        Err(format!(
            "reports {} bytes ({} of them user data), {} keys and {} sessions at applied index {applied}, \
             but its log adds up to {} bytes ({}), {} keys and {} sessions",
            status.bytes,
            status.user_bytes,
            status.keys,
            status.sessions,
            at.bytes,
            at.user_bytes,
            at.keys,
            at.sessions
        ))
    }
}

/// Describes `operation` for traces.
pub fn describe(operation: &Operation) -> String {
    eraft_sim_pure::reference::words::mutation(operation).to_string()
}

/// Whether the quota applies to `operation`.
pub fn grows(operation: &Operation) -> bool {
    match operation {
        Operation::Put(_) | Operation::PutBatch(_) | Operation::Append(_) | Operation::Cas(_) => true,
        Operation::Write(write) => write.kind() != WriteKind::WriteDelete,
        Operation::Delete(_) | Operation::Step(_) | Operation::Application(_) | Operation::Change(_) => false,
    }
}

impl Watcher {
    /// Starts the record for API clients. Call this before the nodes start.
    pub fn track_calls(&self, cluster: &Cluster, limits: [Limits; 2]) {
        self.lock().monitor_mut::<Modelled>().calls = Some(Calls::new(cluster, limits));
    }

    /// Runs `access` on the record for API clients.
    pub fn calls<T>(&self, access: impl FnOnce(&mut Calls) -> T) -> T {
        access(self.lock().monitor_mut::<Modelled>().calls.as_mut().expect("calls are tracked"))
    }

    /// Records that the nodes of a group are low on disk space from now on, or that their leader has noticed the end of that.
    pub fn set_low_on_space(&self, is_low: bool) {
        let mut state = self.lock();
        let Some(Modelled { calls: Some(calls), .. }) = state.monitors.get_mut() else { return };
        calls.quota.set_low_on_space(is_low, calls.now);
    }

    /// Records whether the machine of `node` serves another group or cluster from now on.
    pub fn set_foreign(&self, node: NodeId, is_foreign: bool) {
        let mut state = self.lock();
        let Some(Modelled { calls: Some(calls), .. }) = state.monitors.get_mut() else { return };
        let until = calls.foreign_until.entry(node).or_default();
        *until = if is_foreign { Moment::MAX } else { calls.now.min(*until) };
    }
}

/// The model of `kv.model`, with the record for API clients in a run that has them.
#[derive(Default)]
pub(super) struct Modelled {
    reference: Reference,
    calls: Option<Calls>,
}

impl Monitor for Modelled {
    fn observe(&mut self, run: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        let applied = self.reference.observe(node, event)?;
        self.calls.as_mut().map_or(Ok(()), |calls| run.if_checked(calls.observe(node, event, applied)))
    }

    fn notice(&mut self, _: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        match notice {
            Notice::StateIsBad(node) => self.reference.state_is_bad(node),
            Notice::Lost { loss, undo, replica_hash } => self.reference.rewind(loss, undo, replica_hash),
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        count(KV_MODEL, self.reference.judged)
    }

    /// The calls cannot be checked without the model.
    fn is_binding(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Violates api.status.
    #[test]
    fn check_status_rejects_sizes_that_the_log_does_not_add_up_to() {
        let mut calls = Calls::new(&Cluster::default(), Default::default());
        calls
            .sizes
            .insert((Place::Alone, Index(4)), Sizes { bytes: 30, user_bytes: 0, keys: 2, sessions: 1 });
        calls
            .sizes
            .insert((Place::Alone, Index(5)), Sizes { bytes: 50, user_bytes: 0, keys: 3, sessions: 2 });
        let fits = |bytes, keys, sessions| {
            let status = Status { applied: 4, bytes, keys, sessions, ..Status::default() };
            calls.check_status(Place::Alone, &status).is_ok()
        };
        assert!(fits(30, 2, 1) && fits(30, 2, 2));
        assert!(!fits(50, 2, 1) && !fits(30, 3, 1) && !fits(30, 2, 3));
    }

    #[test]
    fn check_status_accepts_a_shard_node_without_the_machines_part() {
        let calls = Calls::new(&Cluster::default(), Default::default());
        let place = Place::Group(places::group(0));
        let fits = |config| {
            calls.check_status(place, &Status { group: 100, config, keys: 2, ..Status::default() }).is_ok()
        };
        assert!(fits(0) && !fits(1));
    }
}
