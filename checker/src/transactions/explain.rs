//! Describes an anomaly in sentences that can be checked against the history's lines.

use super::consistency::{Anomaly, AnomalyKind, Order, listed};
use super::graph::{Dependency, Edge};
use super::history::{History, NIL, Workload};
use super::infer::{Fact, Inference};
use super::report::{Finding, Member, Step};

/// The number of dependencies that are listed of a long cycle.
const STEPS_MAX: usize = 50;

/// Names transactions in the order in which a finding mentions them.
struct Cast<'h> {
    history: &'h History,
    members: Vec<Member>,
}

impl Cast<'_> {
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
            operations: self.history.shown_ops(transaction),
            invoked_line: transaction.invoked.line,
            returned_line: transaction.completed.map(|completed| completed.line),
            number,
        });
        name
    }

    /// Names the transaction of `op`.
    fn owner(&mut self, op: u32) -> String {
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

    fn finding(self, anomaly: Anomaly, cycle: Vec<Step>, conclusion: String) -> Finding {
        Finding { anomaly, definition: anomaly.kind.entry().2, transactions: self.members, cycle, conclusion }
    }
}

impl Inference<'_> {
    pub(super) fn explain_cycle(&self, anomaly: Anomaly, cycle: &[Edge]) -> Finding {
        let mut cast = Cast { history: self.history, members: Vec::new() };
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

    pub(super) fn explain_hidden_cycle(&self, anomaly: Anomaly, members: &[u32]) -> Finding {
        let mut cast = Cast { history: self.history, members: Vec::new() };
        let names = listed(members.iter().map(|number| cast.name(*number)));
        let respecting = match anomaly.order {
            Order::None => "",
            Order::Process => " that respects the order of each process",
            Order::Realtime => " that respects real time",
        };
        let conclusion = format!(
            "no serial order of {names}{respecting} explains their reads, so every order of their writes has this cycle or a worse one"
        );
        cast.finding(anomaly, Vec::new(), conclusion)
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
                let version = history.version(first);
                let successor =
                    self.successors.iter().find(|one| (one.version, one.write) == (version, second));
                match (history.workload, successor.map(|successor| successor.witnesses)) {
                    (Workload::ListAppend, _) => format!("{read}, without the {new} that {to} appended"),
                    _ if version == NIL => {
                        format!("{read}, the initial value, which {to} overwrote with {new}")
                    }
                    (_, None) => format!("{read}, which {to} also read and then overwrote with {new}"),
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
        let mut cast = Cast { history, members: Vec::new() };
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
                format!("but {} and then changed the key again before it committed", cast.did(other))
            }
            AnomalyKind::FutureRead => format!("but {} only after that read", cast.did(other)),
            AnomalyKind::LostUpdate => {
                format!("{} too, and both then changed that key and committed", cast.did(other))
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
            // An internal anomaly. The read contradicts the operations from `other` to `third`.
            _ if other == third => format!("after it {} {}", cast.verb(other), shown(other)),
            _ => {
                format!("after it {} {} and later appended {}", cast.verb(other), shown(other), shown(third))
            }
        };
        cast.finding(anomaly, Vec::new(), format!("{observed}, {contradiction}"))
    }
}
