//! The account of a shrunk run: what its clients and nodes did around the first wrong event.
//!
//! That event is the violation itself, the operation with an impossible result, or the start of a stall. Each kind of event has
//! its own limit, so that a frequent kind cannot displace a rare one.

use std::collections::BTreeSet;

use eraft_checker::Role;
use eraft_sim_plan::scenario::fault::seconds;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::scene::{Flight, Happening, Scene};
use eraft_sim_pure::diagnosis::Diagnosis;
use eraft_sim_pure::outcome::Hit;
use eraft_sim_pure::timeline::INJECTED_FAULT;

use super::calls;
use super::evidence::{self, Subjects};
use super::excerpt::{around, latest};
use super::logs::Log;
use super::operations::Asked;
use super::report::Report;
use super::stall::{LEADER, ROLE, Stall};
use crate::words::Occurrence;

/// How many of each kind of event are listed.
const CALLS_MAX: usize = 16;
const ATTEMPTS_MAX: usize = 16;
const NODE_EVENTS_MAX: usize = 24;
const EVIDENCE_MAX: usize = 16;
const ACTIONS_MAX: usize = 24;
const LOG_LINES_MAX: usize = 20;
const DEBUG_LINES_MAX: usize = 10;
const CHANGES_MAX: usize = 12;
const MESSAGES_MAX: usize = 14;
const CONFLICTS_MAX: usize = 2;
/// The limit for calls if the violation names neither a client nor a key.
const UNRELATED_CALLS_MAX: usize = 6;
/// This many of the last lines about each offending client's calls are always listed: the start and the end of one call.
const OWN_CALLS: usize = 2;
/// A client's messages from this long before a disputed operation are listed, because their replies may arrive during it.
const LEAD_IN_US: u64 = 100_000;

/// The kinds of messages between nodes that are frequent in any healthy run, and those that are not.
const RAFT_KINDS: [&str; 4] = ["append", "vote", "pre-vote", "hello"];
const TRANSFER_KINDS: [&str; 3] = ["snapshot", "request", "reply"];

/// The position of the term in a node's state, and the role's value for a candidate.
const TERM: usize = 0;
const CANDIDATE: u64 = 2;

/// Returns the events of `report` in the order of time, and consumes its log.
pub(super) fn take_from(report: &mut Report<'_>) -> Vec<Occurrence> {
    let log = std::mem::take(&mut report.log);
    let Report { scene, operations, outcome, .. } = &*report;
    match outcome.violation.as_ref().zip(report.focus()) {
        Some((violation, (subjects, stall))) => {
            Failure::new(scene, &violation.oracle, subjects, stall, operations).events(log, &outcome.hits)
        }
        None => latest(log.calls.into_iter().map(|(_, call)| call).collect(), CALLS_MAX, "calls and results"),
    }
}

/// A run with a violation.
struct Failure<'a> {
    scene: &'a Scene,
    oracle: &'a str,
    subjects: Subjects<'a>,
    stall: Option<Occurrence>,
    /// The operation with an impossible result, and a failed write whose value it has read.
    disputed: Vec<&'a Asked>,
    /// The operations that contradict its result.
    conflicting: Vec<&'a Asked>,
    /// The time of the first wrong event.
    focus: u64,
    /// Later events cannot have caused the violation.
    until: u64,
}

impl<'a> Failure<'a> {
    fn new(
        scene: &'a Scene,
        oracle: &'a str,
        subjects: Subjects<'a>,
        stall: Option<Stall>,
        operations: &'a [Asked],
    ) -> Self {
        let is_disputed =
            |it: &&Asked| it.role == Some(Role::Unplaceable) || (it.role.is_some() && !it.is_judged);
        let disputed: Vec<&Asked> = operations.iter().filter(is_disputed).collect();
        // A conflicting operation may never return, but the history is wrong once the disputed ones have.
        let ends = disputed.iter().filter_map(|operation| operation.end).max();
        let until = subjects.until().min(scene.end).min(ends.unwrap_or(u64::MAX));
        let stall = stall.map(Stall::occurrence);
        let focus = stall.as_ref().map_or(until.saturating_add(1), |stall| stall.at_us);
        let conflicting = operations.iter().filter(|it| it.role == Some(Role::Conflict) && it.is_judged);
        let conflicting = conflicting.rev().take(CONFLICTS_MAX).collect();
        Self { scene, oracle, subjects, stall, disputed, conflicting, focus, until }
    }

    fn events(&self, Log { calls, actions, lines, details }: Log, hits: &[Hit]) -> Vec<Occurrence> {
        let Self { scene, subjects, .. } = self;
        // Events at the same moment stay in this order, which puts most causes before their effects.
        let mut events = [
            self.around(actions, ACTIONS_MAX, "actions of operators and of the simulator"),
            self.around(injected_faults(scene), ACTIONS_MAX, "faults that workloads inject"),
            self.around(node_events(scene, subjects, hits), NODE_EVENTS_MAX, "events of nodes"),
            self.latest(changes(scene), CHANGES_MAX, "changes of members and shards"),
            self.entries(),
            self.around(lines, LOG_LINES_MAX, "log lines"),
            self.around(details, DEBUG_LINES_MAX, "debug log lines"),
            self.messages_between_nodes(),
            self.stall.iter().cloned().collect(),
            self.attempts(),
            self.calls(calls.clone()),
            self.offending_calls(&calls),
        ]
        .concat();
        events.sort_by_key(|event| event.at_us);
        // An event can be in several lists.
        let mut listed = BTreeSet::new();
        events.retain(|event| listed.insert((event.at_us, event.text.clone())));
        events
    }

    fn around(&self, mut events: Vec<Occurrence>, count_max: usize, kind: &str) -> Vec<Occurrence> {
        events.retain(|event| event.at_us <= self.until);
        around(events, self.focus, count_max, kind)
    }

    fn latest(&self, mut events: Vec<Occurrence>, count_max: usize, kind: &str) -> Vec<Occurrence> {
        events.retain(|event| event.at_us <= self.until);
        latest(events, count_max, kind)
    }

    /// The start of a stall, or else every one of the last events.
    fn nearest(&self, events: Vec<Occurrence>, count_max: usize, kind: &str) -> Vec<Occurrence> {
        match self.stall {
            Some(_) => self.around(events, count_max, kind),
            None => self.latest(events, count_max, kind),
        }
    }

    /// Whether the violation is about the data that it names. A client that gets no answer could have used any key.
    fn is_about_data(&self) -> bool {
        self.stall.is_none() || self.oracle != "sim.liveness"
    }

    /// The last entries that concern the violation, and the whole life of its leases and transactions.
    fn entries(&self) -> Vec<Occurrence> {
        let Self { scene, subjects, .. } = self;
        if !self.is_about_data() {
            return Vec::new();
        }
        let mut listed = BTreeSet::new();
        let applied = scene.happenings.iter().filter(|it| scene.kinds.word(it.kind) == "applied");
        let of_writers = applied
            .filter(|it| subjects.names_writer_in(scene.texts.word(it.text)) && listed.insert(it.text));
        let lives = of_writers.map(|happening| describe(scene, happening)).collect();
        let lives = self.around(lives, EVIDENCE_MAX, "entries of leases and transactions");
        let last = if lives.is_empty() { EVIDENCE_MAX } else { EVIDENCE_MAX / 2 };
        [lives, self.latest(entries(scene, subjects), last, "log entries")].concat()
    }

    /// The calls that concern the named keys and leases, and the last ones of the named clients.
    fn calls(&self, calls: Vec<(String, Occurrence)>) -> Vec<Occurrence> {
        let clients = &self.subjects.diagnosis.clients;
        let (related, others): (Vec<_>, Vec<_>) = calls
            .into_iter()
            .partition(|(_, call)| self.is_about_data() && self.subjects.is_named_in(&call.text));
        let related: Vec<Occurrence> = related.into_iter().map(|(_, call)| call).collect();
        let others = others.into_iter().filter(|(client, _)| clients.is_empty() || clients.contains(client));
        let others = others.map(|(_, call)| call).collect();
        let others_max =
            if related.is_empty() && !clients.is_empty() { CALLS_MAX } else { UNRELATED_CALLS_MAX };
        let others = if self.disputed.is_empty() {
            self.nearest(others, others_max, "calls and results")
        } else {
            Vec::new()
        };
        [self.nearest(related, CALLS_MAX, "related calls and results"), others].concat()
    }

    /// The operation that the violation is about, however many others follow it. An oracle inside a node knows no client, so the
    /// operation is then among the requests that the node has not answered yet.
    fn offending_calls(&self, calls: &[(String, Occurrence)]) -> Vec<Occurrence> {
        let Self { scene, subjects, .. } = self;
        // These have their own lines.
        if self.stall.is_some() || (self.oracle == "kv.linearizable" && !self.disputed.is_empty()) {
            return Vec::new();
        }
        // The other lists end at a disputed result, which may be earlier than the violation of another oracle.
        let until = subjects.until().min(scene.end);
        let Diagnosis { clients, nodes, .. } = subjects.diagnosis;
        let node = nodes.first().filter(|_| clients.is_empty());
        let open = node.map(|node| calls::open_requests(scene, node, until)).unwrap_or_default();
        let senders = open.iter().map(|request| scene.lanes.word(request.from));
        let mut events = Vec::new();
        for client in clients.iter().map(String::as_str).chain(senders) {
            let own = calls.iter().filter(|(caller, call)| caller == client && call.at_us <= until);
            let own = own.map(|(_, call)| call).rev();
            let related = own.clone().filter(|call| subjects.is_named_in(&call.text));
            events.extend(own.take(OWN_CALLS).chain(related.take(OWN_CALLS)).cloned());
        }
        // Lines of the same moment keep their order.
        events.reverse();
        let arrival = |request: &Flight| {
            let [sender, node] = [request.from, request.to].map(|lane| scene.lanes.word(lane));
            let text = scene.texts.word(request.text);
            let text = format!("{node} receives from {sender}: {text} [still open at the violation]");
            Occurrence { at_us: request.ended, text }
        };
        events.extend(open.into_iter().map(arrival));
        events
    }

    /// The messages of the disputed and the conflicting operations, or else of the named clients. If only keys are named, any client may have used them.
    fn attempts(&self) -> Vec<Occurrence> {
        let Diagnosis { clients, keys, .. } = self.subjects.diagnosis;
        if self.disputed.is_empty() {
            let is_involved = |name: &str| match clients.as_slice() {
                [] => !keys.is_empty() && calls::is_client(name),
                named => named.iter().any(|client| client == name),
            };
            return self.nearest(
                calls::attempts(self.scene, 0..=self.until, is_involved),
                ATTEMPTS_MAX,
                "requests and replies",
            );
        }
        let of_operation = |operation: &&Asked| {
            let client = self.scene.lanes.word(operation.lane);
            let end = operation.end.unwrap_or(self.until);
            let attempts =
                calls::attempts(self.scene, operation.begin.saturating_sub(LEAD_IN_US)..=end, |name| {
                    name == client
                });
            let mut events =
                self.latest(attempts, ATTEMPTS_MAX, &format!("requests and replies of {client}"));
            let answerer = calls::last_answerer(self.scene, operation.lane, operation.begin..=end);
            let answerer = answerer.map(|node| format!(" [answered by {node}]")).unwrap_or_default();
            let text = format!(
                "{client} has the disputed result of a call from {}: {}{answerer}",
                seconds(operation.begin / 1_000),
                operation.text
            );
            events.push(Occurrence { at_us: end, text });
            events
        };
        let of_conflict = |operation: &&Asked| {
            let client = self.scene.lanes.word(operation.lane);
            let attempts =
                calls::attempts(self.scene, operation.begin..=operation.end.unwrap_or(self.until), |name| {
                    name == client
                });
            self.latest(attempts, ATTEMPTS_MAX / 2, &format!("requests and replies of {client}"))
        };
        self.disputed
            .iter()
            .flat_map(of_operation)
            .chain(self.conflicting.iter().flat_map(of_conflict))
            .collect()
    }

    /// Snapshot transfers and the requests of nodes. Raft's messages are listed during a stall, or if a node has broken a rule.
    fn messages_between_nodes(&self) -> Vec<Occurrence> {
        let Self { scene, subjects, until, .. } = self;
        let Diagnosis { nodes, terms, entries, .. } = subjects.diagnosis;
        let is_in_group = |node: &str| subjects.includes_group_of(node);
        let transfers = calls::between_nodes(scene, 0..=*until, &TRANSFER_KINDS, is_in_group);
        let raft = match self.stall {
            Some(_) => calls::between_nodes(scene, self.focus..=*until, &RAFT_KINDS, is_in_group),
            None if terms.is_empty() && entries.is_empty() => Vec::new(),
            None => calls::between_nodes(scene, 0..=*until, &RAFT_KINDS, |node| {
                nodes.iter().any(|named| named == node)
            }),
        };
        [
            self.around(transfers, MESSAGES_MAX, "snapshot messages and requests between nodes"),
            self.nearest(raft, MESSAGES_MAX, "Raft messages"),
        ]
        .concat()
    }
}

fn describe(scene: &Scene, happening: &Happening) -> Occurrence {
    let text = format!("{} {}", scene.lanes.word(happening.lane), scene.texts.word(happening.text));
    Occurrence { at_us: happening.at, text }
}

/// The faults that are not in the plan, worded like those that are.
fn injected_faults(scene: &Scene) -> Vec<Occurrence> {
    let spans = scene.spans.iter().filter(|span| scene.kinds.word(span.kind) == INJECTED_FAULT);
    let faults = spans.map(|span| {
        let duration = span.end.map(|end| format!(", for {}", seconds((end - span.begin) / 1_000)));
        let text = format!(
            "{}{} (injected by the workload)",
            scene.texts.word(span.text),
            duration.unwrap_or_default()
        );
        Occurrence { at_us: span.begin, text }
    });
    faults.collect()
}

/// The first application, in each group, of each entry that changes the members, the config or the state of a shard.
fn changes(scene: &Scene) -> Vec<Occurrence> {
    let mut listed = BTreeSet::new();
    let changes = scene.happenings.iter().filter(|it| match scene.kinds.word(it.kind) {
        "members" => true,
        "applied" => !it.about.shards.is_empty() || it.about.config.is_some(),
        _ => false,
    });
    let firsts = changes
        .filter(|it| listed.insert((places::node_of(scene.lanes.word(it.lane)).map(Place::of), it.text)));
    firsts.map(|happening| describe(scene, happening)).collect()
}

/// Elections, truncations, snapshots, disk errors, exits and restarts in the groups that the violation concerns.
fn node_events(scene: &Scene, subjects: &Subjects<'_>, hits: &[Hit]) -> Vec<Occurrence> {
    let mut events = Vec::new();
    let mut started = BTreeSet::new();
    for happening in &scene.happenings {
        let node = scene.lanes.word(happening.lane);
        let is_hit = |hit: &Hit| hit.at_ms == happening.at / 1_000 && hit.parties == [node];
        let is_major = match scene.kinds.word(happening.kind) {
            // A node's first start is not news, and neither is an exit that the sentence of a fault announces.
            "opened" => !started.insert(happening.lane),
            "down" => !hits.iter().any(is_hit),
            kind => matches!(kind, "truncated" | "snapshot" | "disk error" | "unsynced"),
        };
        if is_major && subjects.includes_group_of(node) {
            events.push(describe(scene, happening));
        }
    }
    // Both a node and the simulator report its exit.
    events.dedup_by(|later, earlier| {
        (later.at_us / 1_000, &later.text) == (earlier.at_us / 1_000, &earlier.text)
    });
    for (lane, samples) in &scene.states {
        let node = scene.lanes.word(*lane);
        let is_start =
            |it: &&Happening| it.lane == *lane && matches!(scene.kinds.word(it.kind), "up" | "opened");
        let starts: BTreeSet<u64> = scene.happenings.iter().filter(is_start).map(|it| it.at).collect();
        let mut before = None;
        for (at_us, state) in samples {
            // A leadership has ended with its process, which the account has listed then.
            before = before.filter(|_| !starts.contains(at_us));
            let now = (state[ROLE], state[TERM]);
            let change = role_change(before.replace(now), now).filter(|_| subjects.includes_group_of(node));
            events
                .extend(change.map(|change| Occurrence { at_us: *at_us, text: format!("{node} {change}") }));
        }
    }
    events
}

/// Describes a change of the role and term, if it is part of an election.
fn role_change(before: Option<(u64, u64)>, now: (u64, u64)) -> Option<String> {
    let (role, term) = now;
    let (earlier_role, earlier_term) = before.unwrap_or_default();
    match role {
        _ if before == Some(now) => None,
        LEADER => Some(format!("becomes the leader of term {term}")),
        CANDIDATE => Some(format!("starts an election for term {term}")),
        _ => (earlier_role == LEADER).then(|| format!("is no longer the leader of term {earlier_term}")),
    }
}

/// The writes, commits and applications of the entries that concern the violation.
fn entries(scene: &Scene, subjects: &Subjects<'_>) -> Vec<Occurrence> {
    let happenings = evidence::of(scene, subjects).into_iter().map(|place| &scene.happenings[place]);
    happenings
        .filter(|happening| {
            matches!(scene.kinds.word(happening.kind), "log" | "commit" | "applied" | "votes")
        })
        .map(|happening| {
            let mut event = describe(scene, happening);
            if scene.kinds.word(happening.kind) == "log" {
                event.text += &match synced_at(scene, happening) {
                    Some(at_us) => format!(" [synced at {}]", seconds(at_us / 1_000)),
                    None => " [not synced]".to_owned(),
                };
            }
            event
        })
        .collect()
}

/// When the write that begins with `start` was synced, unless its node went down or the run ended first.
fn synced_at(scene: &Scene, start: &Happening) -> Option<u64> {
    let text = scene.texts.word(start.text);
    // The text of an interrupted write has a suffix, so it is not found.
    let write = scene.spans.iter().find(|span| {
        span.begin == start.at && span.lanes == [start.lane] && text.ends_with(scene.texts.word(span.text))
    });
    write?.end
}

#[cfg(test)]
mod tests {
    use eraft_base::types::{Index, NodeId};
    use eraft_sim_plan::scene::STATE_NUMBERS;
    use eraft_sim_pure::diagnosis::{Client, Key, Statement};
    use eraft_sim_pure::outcome::Violation;
    use eraft_sim_pure::statement;

    use super::*;

    fn account(scene: &Scene, stated: &Statement) -> Vec<String> {
        let violation = Violation::new("raft.log_matching", stated.clone());
        let subjects = Subjects::of(scene, &violation, &[]);
        let events = Failure::new(scene, &violation.oracle, subjects, None, &[]).events(Log::default(), &[]);
        events.into_iter().map(|event| event.text).collect()
    }

    #[test]
    fn account_lists_elections_and_major_events_of_the_named_group() {
        let mut scene = Scene::new(["s1", "g100n1", "g100n2"].map(str::to_owned));
        let samples = [
            (1, "s1", LEADER, 1),
            (2, "g100n1", CANDIDATE, 1),
            (3, "g100n1", LEADER, 1),
            (7, "g100n1", 0, 2),
        ];
        for (at, lane, role, term) in samples {
            let mut state = [0; STATE_NUMBERS];
            state[ROLE] = role;
            state[TERM] = term;
            scene.state(at, lane, state);
        }
        scene.happened(0, "g100n2", "opened", "reads its disk", 0, (0, 0));
        scene.happened(4, "g100n2", "down", "loses power", 0, (0, 0));
        scene.happened(5, "g100n2", "opened", "reads its disk", 0, (0, 0));
        scene.happened(6, "g100n2", "flushed", "flushes", 0, (0, 0));
        scene.happened(6, "g100n2", "disk error", "has a disk error", 0, (0, 0));
        scene.happened(8, "g100n1", "truncated", "truncates its log", 0, (0, 0));
        scene.happened(9, "g100n1", "commit", "commits entry 3", 2, (3, 3));
        let stated =
            statement!("{group}, {index}", group = eraft_base::types::GroupId(100), index = Index(3));
        assert_eq!(
            account(&scene, &stated),
            [
                "g100n1 starts an election for term 1",
                "g100n1 becomes the leader of term 1",
                "g100n2 loses power",
                "g100n2 reads its disk",
                "g100n2 has a disk error",
                "g100n1 is no longer the leader of term 1",
                "g100n1 truncates its log",
                "g100n1 commits entry 3",
            ]
        );
    }

    #[test]
    fn account_ends_a_leadership_with_one_exit() {
        let mut scene = Scene::new(["n1".to_owned()]);
        for (at, role) in [(0, 0), (1, LEADER), (3, 0)] {
            let mut state = [0; STATE_NUMBERS];
            state[ROLE] = role;
            scene.state(at, "n1", state);
        }
        for (at, kind, text) in
            [(0, "opened", "starts"), (2, "down", "exits"), (2, "down", "exits"), (3, "opened", "starts")]
        {
            scene.happened(at, "n1", kind, text, 0, (0, 0));
        }
        let stated = statement!("{node}", node = NodeId(1));
        assert_eq!(account(&scene, &stated), ["n1 becomes the leader of term 0", "n1 exits", "n1 starts"]);
    }

    #[test]
    fn account_lists_each_attempt_of_the_named_client() {
        let mut scene = Scene::new(["n1", "n2", "c1", "c2"].map(str::to_owned));
        scene.message((1, 2), "c1", "n1", "request", "delivered", "put k1");
        scene.message((2, 3), "c2", "n1", "request", "delivered", "get k2");
        scene.message((3, 4), "n1", "c1", "reply", "lost", "done");
        scene.message((5, 6), "c1", "n2", "request", "delivered", "put k1");
        assert_eq!(
            account(&scene, &statement!("{client}", client = Client("c1"))),
            ["c1 asks n1: put k1", "n1 answers c1: done [lost]", "c1 asks n2: put k1"]
        );
        let of_node = account(&scene, &statement!("{node}", node = NodeId(1)));
        assert!(of_node.iter().all(|line| line.starts_with("n1 receives")), "{of_node:?}");
    }

    #[test]
    fn account_lists_the_open_requests_of_the_named_node_and_their_calls() {
        let mut scene = Scene::new(["n1", "c1", "c2"].map(str::to_owned));
        scene.message((1, 2), "c2", "n1", "request", "delivered", "#1 get before the restart");
        scene.happened(3, "n1", "up", "starts", 0, (0, 0));
        scene.message((4, 5), "c1", "n1", "request", "delivered", "#1 get k1");
        scene.message((4, 5), "c2", "n1", "request", "delivered", "#1 get answered");
        scene.message((6, 7), "n1", "c2", "reply", "lost", "#1 done");
        scene.message((8, 99), "c2", "n1", "request", "lost", "#2 get lost");
        let call = |client: &str, at_us| {
            (client.to_owned(), Occurrence { at_us, text: format!("{client} starts: get k1") })
        };
        let calls = [call("c1", 4)].into_iter().chain((10..50).map(|at| call("c2", at))).collect::<Vec<_>>();
        let earlier = [Asked { lane: 2, end: Some(2), role: Some(Role::Unplaceable), ..Asked::default() }];
        let of_c1 = |stated: Statement, operations: &[Asked]| {
            let violation = Violation::new("raft.read_index", stated.clone());
            let subjects = Subjects::of(&scene, &violation, &[]);
            let log = Log { calls: calls.clone(), ..Log::default() };
            let events = Failure::new(&scene, &violation.oracle, subjects, None, operations).events(log, &[]);
            let texts = events.into_iter().map(|event| event.text);
            texts
                .filter(|text| text.starts_with("c1 starts") || text.contains("receives"))
                .collect::<Vec<_>>()
        };
        for operations in [&[][..], &earlier] {
            assert_eq!(
                of_c1(statement!("{node}", node = NodeId(1)), operations),
                ["c1 starts: get k1", "n1 receives from c1: #1 get k1 [still open at the violation]"]
            );
        }
        let with_key = statement!("{client}, {key}", client = Client("c1"), key = Key("k1"));
        assert_eq!(of_c1(with_key, &[]), ["c1 starts: get k1"]);
    }

    #[test]
    fn account_says_which_writes_were_synced_before_a_crash() {
        let mut scene = Scene::new(["n1".to_owned()]);
        for (at, write) in [(1_000, "write of A"), (2_000, "write of B")] {
            scene.happened(at, "n1", "log", &format!("starts a {write}"), 1, (3, 3));
            scene.begin(at, &["n1"], "write", write, write);
        }
        scene.finish(3_000, "write of A", "");
        eraft_sim_pure::timeline::events::process_ended(&mut scene, 4_000, "n1", true);
        assert_eq!(
            account(&scene, &statement!("{index}", index = Index(3))),
            [
                "n1 starts a write of A [synced at 0.003 s]",
                "n1 starts a write of B [not synced]",
                "n1 loses power",
                "n1 goes down before it has synced its write of B"
            ]
        );
    }

    #[test]
    fn account_lists_injected_faults_and_each_change_of_members_once() {
        let mut scene = Scene::new(["n1", "n2", "c1"].map(str::to_owned));
        scene.begin(1_000, &["c1"], INJECTED_FAULT, "pause", "c1 is paused");
        scene.finish(251_000, "pause", "");
        for (at, lane) in [(2_000, "n1"), (3_000, "n2")] {
            scene.happened(at, lane, "members", "has the members: voters n2", 1, (0, 0));
        }
        assert_eq!(
            account(&scene, &statement!("{node}", node = NodeId(1))),
            ["c1 is paused, for 0.250 s (injected by the workload)", "n1 has the members: voters n2"]
        );
    }

    #[test]
    fn account_lists_the_messages_of_an_impossible_result_and_not_later_ones() {
        let mut scene = Scene::new(["n1", "c1"].map(str::to_owned));
        scene.message((1_000, 2_000), "n1", "c1", "reply", "delivered", "wrong");
        (3..50).for_each(|ms| {
            scene.message((ms * 1_000, ms * 1_000), "c1", "n1", "request", "delivered", "later")
        });
        let read = Asked {
            lane: 1,
            end: Some(2_000),
            text: "get".to_owned(),
            role: Some(Role::Unplaceable),
            ..Asked::default()
        };
        let write = Asked { lane: 1, role: Some(Role::Conflict), is_judged: true, ..Asked::default() };
        let operations = [read, write];
        let violation = Violation::new("kv.linearizable", "it");
        let subjects = Subjects::of(&scene, &violation, &operations);
        let events =
            Failure::new(&scene, "kv.linearizable", subjects, None, &operations).events(Log::default(), &[]);
        let texts: Vec<String> = events.into_iter().map(|event| event.text).collect();
        assert_eq!(
            texts,
            [
                "n1 answers c1: wrong",
                "c1 has the disputed result of a call from 0.000 s: get [answered by n1]"
            ]
        );
    }
}
