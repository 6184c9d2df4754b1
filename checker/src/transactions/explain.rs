//! Describes an anomaly in sentences that can be checked against the history's lines.

use std::collections::BTreeSet;

use super::consistency::{Anomaly, AnomalyKind, Order, listed};
use super::graph::{Dependency, Edge};
use super::history::{History, NIL, Workload};
use super::infer::{Fact, Inference};
use super::report::{Finding, Member, Step};
use crate::sorted;

/// The number of dependencies or constraints that a finding lists.
const STEPS_MAX: usize = 50;

/// Names transactions in the order in which a finding mentions them.
struct Cast<'h> {
    history: &'h History,
    members: Vec<Member>,
    /// The operations that the finding relies on.
    cited: BTreeSet<u32>,
}

impl<'h> Cast<'h> {
    fn new(history: &'h History) -> Self {
        Cast { history, members: Vec::new(), cited: BTreeSet::new() }
    }

    fn name(&mut self, number: u32) -> String {
        if let Some(member) = self.members.iter().find(|member| member.number == number) {
            return member.name.clone();
        }
        let (name, transaction) =
            (format!("T{}", self.members.len() + 1), &self.history.transactions[number as usize]);
        self.members.push(Member {
            name: name.clone(),
            process: transaction.process,
            outcome: transaction.outcome,
            operations: String::new(),
            invoked_line: transaction.invoked.line,
            returned_line: transaction.completed.map(|completed| completed.line),
            number,
        });
        name
    }

    /// Cites the last write to the key of `op` by the same transaction.
    fn cite_final_write(&mut self, op: u32) {
        let op = self.history.op(op);
        self.cited.extend(self.history.final_write(op.transaction, op.key));
    }

    /// Cites `op`, and names its transaction.
    fn owner(&mut self, op: u32) -> String {
        self.cited.insert(op);
        self.name(self.history.op(op).transaction)
    }

    /// The past tense of `op`.
    fn verb(&self, op: u32) -> &'static str {
        match (self.history.op(op).is_write, self.history.workload) {
            (false, _) => "read",
            (true, Workload::ListAppend) => "appended",
            (true, Workload::RwRegister) => "wrote",
        }
    }

    /// A clause such as "T1 appended 3".
    fn did(&mut self, op: u32) -> String {
        format!("{} {} {}", self.owner(op), self.verb(op), self.history.shown_value(op))
    }

    /// A clause such as "T1 appended 3 to key 5".
    fn did_at_key(&mut self, op: u32) -> String {
        let preposition = if self.history.op(op).is_write { "to" } else { "from" };
        format!("{} {preposition} key {}", self.did(op), self.history.shown_key(op))
    }

    /// States what `read` implies for those `writes` that other transactions made to its key.
    fn constraint(&mut self, anomaly: Anomaly, read: u32, writes: &[u32]) -> String {
        let (history, reader) = (self.history, self.owner(read));
        let (key, is_list) = (history.op(read).key, history.workload == Workload::ListAppend);
        let source = history.writer(key, history.version(read));
        let is_related = |write: &u32| {
            history.op(*write).key == key && *write != source && !history.owner(read).ops.contains(write)
        };
        let place = |write: &u32| history.list(read).iter().position(|one| *one == history.op(*write).value);
        let related = writes.iter().copied().filter(is_related).take(STEPS_MAX);
        let (mut seen, missed): (Vec<u32>, Vec<u32>) = related.partition(|write| place(write).is_some());
        seen.extend(Some(source).filter(|source| writes.contains(source)));
        sorted::by_rank(&mut seen, |write| place(write).map_or([0, 0], |place| [1, place]));
        let (mut text, mut precedes) = (self.did_at_key(read), String::new());
        if is_list && !seen.is_empty() {
            let element = |write: &u32| {
                format!("the {} that {} appended", history.shown_value(*write), self.owner(*write))
            };
            text += &format!(", with {}", seen.iter().map(element).collect::<Vec<_>>().join(" before "));
        } else if !is_list && source != NIL {
            text += &format!(", which {} wrote", self.owner(source));
            precedes = format!("precedes {} or ", self.owner(source));
        }
        let is_serial = matches!(anomaly.kind, AnomalyKind::LostUpdate | AnomalyKind::G2Item);
        let misses = if is_serial { "follows" } else { "is not visible to" };
        for write in missed {
            text += &format!("; {}, so {} {precedes}{misses} {reader}", self.did(write), self.owner(write));
        }
        text
    }

    fn finding(mut self, anomaly: Anomaly, cycle: Vec<Step>, conclusion: String) -> Finding {
        for member in &mut self.members {
            let transaction = &self.history.transactions[member.number as usize];
            member.operations = self.history.shown_ops(transaction, &self.cited);
        }
        let (definition, constraints) = (anomaly.kind.entry().2, Vec::new());
        Finding { anomaly, definition, transactions: self.members, cycle, constraints, conclusion }
    }
}

impl Inference<'_> {
    pub(super) fn explain_cycle(&self, anomaly: Anomaly, cycle: &[Edge]) -> Finding {
        let mut cast = Cast::new(self.history);
        let shown = &cycle[..cycle.len().min(STEPS_MAX)];
        let names: Vec<_> = shown.iter().map(|edge| (cast.name(edge.from), cast.name(edge.to))).collect();
        let step = |(edge, (from, to)): (&Edge, (String, String))| {
            let key = (edge.ops[0] != NIL).then(|| self.history.shown_key(edge.ops[0]));
            Step { from, to, dependency: edge.dependency, key, text: self.evidence(edge, &mut cast) }
        };
        let steps = shown.iter().zip(names).map(step).collect();
        let conclusion = match cycle.len() - shown.len() {
            0 => "so T1 would have to precede itself".to_owned(),
            more => format!("{more} more dependencies lead back to T1, which would have to precede itself"),
        };
        cast.finding(anomaly, steps, conclusion)
    }

    /// Explains why no order of the transactions with the operations in `core` avoids `anomaly`.
    pub(super) fn explain_core(&self, anomaly: Anomaly, core: &[u32]) -> Finding {
        let history = self.history;
        let mut cast = Cast::new(history);
        let mut members: Vec<u32> = core.iter().map(|op| history.op(*op).transaction).collect();
        members.dedup();
        let more = members.len().saturating_sub(STEPS_MAX);
        members.truncate(STEPS_MAX);
        let names = listed(members.iter().map(|number| cast.name(*number)));
        let shown = core.iter().copied().take_while(|op| members.contains(&history.op(*op).transaction));
        cast.cited.extend(shown.clone().take(STEPS_MAX));
        let (writes, reads): (Vec<u32>, Vec<u32>) = shown.partition(|op| history.op(*op).is_write);
        let reads = reads.iter().take(STEPS_MAX);
        let mut constraints: Vec<String> =
            reads.map(|read| cast.constraint(anomaly, *read, &writes)).collect();
        if matches!(anomaly.kind, AnomalyKind::GSingle | AnomalyKind::GNonadjacent) {
            let mut writes = writes;
            sorted::by_rank(&mut writes, |write| [history.op(*write).key as usize, 0]);
            writes.dedup_by_key(|write| (history.op(*write).key, history.op(*write).transaction));
            let keys = writes.chunk_by(|one, other| history.op(*one).key == history.op(*other).key);
            constraints.extend(keys.filter(|writes| writes.len() > 1).map(|writes| {
                let (writers, key) =
                    (listed(writes.iter().map(|op| cast.owner(*op))), history.shown_key(writes[0]));
                format!("{writers} each changed key {key}, so the earlier writer is visible to the later one")
            }));
        }
        let order = |from: u32, to: u32| history.order_between(from, to, anomaly.order);
        for (from, to) in members.iter().flat_map(|from| members.iter().map(|to| (*from, *to))) {
            let is_direct =
                || !members.iter().any(|between| order(from, *between).and(order(*between, to)).is_some());
            if let Some(order) = order(from, to).filter(|_| is_direct()) {
                constraints.push(self.evidence(&Edge::ordering(from, to, order), &mut cast));
            }
        }
        constraints.truncate(STEPS_MAX);
        let more = if more > 0 { format!(" and {more} more transactions") } else { String::new() };
        let respecting = match anomaly.order {
            Order::None => "",
            Order::Process => " that respects the order of each process",
            Order::Realtime => " that respects real time",
        };
        let (order, rule) = match anomaly.kind {
            AnomalyKind::Otv => ("order", " if a transaction stays visible once it has been read"),
            AnomalyKind::FracturedRead => ("order", " if the writes of a transaction are visible together"),
            AnomalyKind::CausalityViolation | AnomalyKind::GSingle => {
                ("order", " if visibility is transitive")
            }
            AnomalyKind::LostUpdate => ("order", " if each update follows the version that it read"),
            AnomalyKind::GNonadjacent => ("order", " if each transaction reads one snapshot"),
            _ => ("serial order", ""),
        };
        let conclusion = format!("no {order} of {names}{more}{respecting} explains their reads{rule}");
        Finding { constraints, ..cast.finding(anomaly, Vec::new(), conclusion) }
    }

    fn evidence(&self, edge: &Edge, cast: &mut Cast<'_>) -> String {
        let history = self.history;
        let ([first, second], from, to) = (edge.ops, cast.name(edge.from), cast.name(edge.to));
        let [before, after] = [edge.from, edge.to].map(|number| &history.transactions[number as usize]);
        match edge.dependency {
            Dependency::Process => format!("process {} ran {from} and then {to}", before.process),
            Dependency::Realtime => match before.completed.filter(|completed| completed.line > 0) {
                Some(at) => format!(
                    "{from} committed (line {}) before {to} was invoked (line {})",
                    at.line, after.invoked.line
                ),
                None => format!("{from} committed before {to} was invoked"),
            },
            Dependency::WriteRead => format!("{}, and {}", cast.did_at_key(first), cast.did(second)),
            Dependency::WriteWrite => {
                let read = history.longest_read(history.op(first).key).unwrap_or(first);
                let relation =
                    if history.list(read).contains(&history.op(second).value) { "before" } else { "without" };
                let [old, new] = edge.ops.map(|op| history.shown_value(op));
                let (appends, reader) = ([cast.did_at_key(first), cast.did(second)], cast.owner(read));
                format!("{}, and {reader} read {old} {relation} {new}", appends.join(", "))
            }
            Dependency::ReadWrite => {
                let (read, new) = (cast.did_at_key(first), history.shown_value(second));
                cast.cited.insert(second);
                let version = history.version(first);
                let successor =
                    self.successors.iter().find(|one| (one.version, one.write) == (version, second));
                match (history.workload, successor.map(|successor| successor.witnesses)) {
                    (Workload::ListAppend, _) => format!("{read}, without the {new} that {to} appended"),
                    _ if version == NIL => {
                        format!("{read}, the initial value, which {to} overwrote with {new}")
                    }
                    (_, None) => {
                        let is_same = |op: &u32| {
                            history.op(*op).key == history.op(first).key && history.version(*op) == version
                        };
                        cast.cited.extend(after.ops.clone().find(is_same));
                        format!("{read}, which {to} also read and then overwrote with {new}")
                    }
                    (_, Some([old, later])) => {
                        let when = if edge.order == Order::Process {
                            "the same process ran"
                        } else {
                            "the invocation of"
                        };
                        let (old, name) = (cast.did(old), cast.owner(later));
                        format!(
                            "{read}, and {to} wrote {new}, which is newer: {old} and committed before {when} {name}, which {} {new}",
                            cast.verb(later)
                        )
                    }
                }
            }
        }
    }

    pub(super) fn explain_fact(&self, anomaly: Anomaly) -> Finding {
        let history = self.history;
        let Fact { read, others: [other, third], value } = self.facts[&anomaly.kind];
        let mut cast = Cast::new(history);
        cast.cited.extend([other, third]);
        let (observed, value) = (cast.did_at_key(read), history.shown(value));
        let shown = |op| history.shown_value(op);
        let contradiction = match anomaly.kind {
            AnomalyKind::GarbageRead
                if history.workload == Workload::RwRegister && history.initial.is_none() =>
            {
                format!(
                    "but no transaction wrote {value} to that key; if it is the initial value, specify it with --initial"
                )
            }
            AnomalyKind::GarbageRead => format!("but no transaction wrote {value} to that key"),
            AnomalyKind::DuplicateElements => {
                format!("in which {value} is repeated, but {} once", cast.did(other))
            }
            AnomalyKind::G1a => format!("but {} and failed", cast.did(other)),
            AnomalyKind::DirtyUpdate => {
                format!("so {} after {} and failed", cast.did(third), cast.did(other))
            }
            AnomalyKind::G1b => {
                cast.cite_final_write(other);
                format!("but {} and then changed the key again before it committed", cast.did(other))
            }
            AnomalyKind::FutureRead => format!("but {} only after that read", cast.did(other)),
            AnomalyKind::LostUpdate => {
                cast.cite_final_write(read);
                cast.cite_final_write(other);
                format!("{} too, and both then changed that key and committed", cast.did(other))
            }
            AnomalyKind::IncompatibleOrder
                if third != NIL && !history.list(read).contains(&history.op(other).value) =>
            {
                format!("which lacks {}, but {} before {}", shown(other), cast.did(other), shown(third))
            }
            AnomalyKind::IncompatibleOrder if third != NIL => {
                format!(
                    "in which {} comes before {}, but {} first",
                    shown(third),
                    shown(other),
                    cast.did(other)
                )
            }
            AnomalyKind::IncompatibleOrder => {
                let mut pairs = (1..).zip(history.list(read).iter().zip(history.list(other)));
                let (place, (own, others)) =
                    pairs.find(|(_, (own, others))| own != others).unwrap_or((0, (&NIL, &NIL)));
                let (own, others) = (history.shown(*own), history.shown(*others));
                format!(
                    "and {}; element {place} is {own} in the first list and {others} in the second",
                    cast.did(other)
                )
            }
            // An internal anomaly or a missed own write. The read contradicts the operations from `other` to `third`.
            _ if other == third => format!("after it {} {}", cast.verb(other), shown(other)),
            _ => {
                format!("after it {} {} and later appended {}", cast.verb(other), shown(other), shown(third))
            }
        };
        cast.finding(anomaly, Vec::new(), format!("{observed}, {contradiction}"))
    }
}
