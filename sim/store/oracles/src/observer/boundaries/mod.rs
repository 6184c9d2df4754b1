//! Checks boundary.premises: compares what a component hands over with the simulator's knowledge at that moment.
//!
//! The other oracles judge what clients finally see, and by then a retry or a later write has often hidden a wrong step. Each module
//! here matches the product's own enums without a wildcard, so a new effect, request or step does not compile until it has a rule,
//! or names the oracle that already checks it at the same moment.

mod effects;
mod ledger;
mod migrations;
mod reads;
#[cfg(test)]
mod tests;
mod transactions;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;

use eraft_base::types::{ConfigNum, GroupId, Index, NodeId};
use eraft_env::claims::{Claim, Receipt};
use eraft_env::link::Party;
use eraft_machine::view::Batch;
use eraft_node::observe::Event;
use eraft_proto::kv::{self, Lookup, Reply, Request, done, lookup, reply, request};
use eraft_proto::txn::Form;
use eraft_raft::Entry;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::configs::Configs;
use eraft_sim_pure::oracles::shards::{Known, Shards};
use eraft_sim_pure::oracles::{BOUNDARY_PREMISES, Violation};
use eraft_sim_pure::statement;

use super::monitor::{Counts, Monitor, Notice, Run, count};
use super::{Watcher, wording};
use effects::Drivers;
use ledger::{Executed, KeyLedger, Moment};
use reads::{ChangeCursors, Read};
use transactions::Transactions;
use writes::Writes;

/// A broken rule.
#[derive(Debug)]
struct Broken {
    /// The fingerprint. Stored artifacts keep it, so it must not be reworded.
    rule: &'static str,
    /// What the node or client has done, as the predicate of a sentence.
    what: Statement,
}

type Ruling = Result<(), Broken>;

fn broken(rule: &'static str, what: Statement) -> Ruling {
    Err(Broken { rule, what })
}

impl Broken {
    fn by(self, party: Party) -> Violation {
        let Self { rule, what } = self;
        let message = match party {
            Party::Node(node) => statement!("{node} {what}", node, what),
            Party::Client(number) => statement!("{client} {what}", client = wording::client(number), what),
        };
        Violation::of_kind(BOUNDARY_PREMISES, rule, message)
    }
}

/// A request that a node has received and not answered.
struct Arrival {
    node: NodeId,
    operation: request::Operation,
    /// 0 in a standalone group, and `None` for a request to the controllers or to the whole store.
    shard: Option<u64>,
    at: Moment,
    latest_config: ConfigNum,
    /// Whether the node ran a replica of the cluster. One with another group's disk answers from a state that is not observed.
    is_member: bool,
}

/// The shard groups, as far as their entries have been applied.
type Groups = BTreeMap<GroupId, Known>;

/// The rules, and the knowledge that they need.
#[derive(Default)]
pub(super) struct Boundaries {
    ledger: KeyLedger,
    drivers: Drivers,
    writes: Writes,
    transactions: Transactions,
    cursors: ChangeCursors,
    /// Set once the simulator has destroyed data on purpose. The ledger then no longer describes the cluster.
    is_over: bool,
    judged: u64,
}

impl Monitor for Boundaries {
    fn observe(&mut self, run: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        if self.is_over {
            return Ok(());
        }
        let ruling = match *event {
            Event::Opened { raft, .. } => {
                self.drivers.opened(node, raft.log());
                Ok(())
            }
            Event::Stepped { input: Some(input), effects, .. } => self.drivers.stepped(node, input, effects),
            Event::Applied { entry, batch, .. } => {
                self.applied(Place::of(node), entry, batch, run.earlier::<Shards>().groups())
            }
            _ => Ok(()),
        };
        ruling.map_err(|broken| broken.by(Party::Node(node)))
    }

    fn notice(&mut self, _: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        if let Notice::StateIsBad(_)
        | Notice::Recovered(_)
        | Notice::Lost { .. }
        | Notice::ConfigsReplayed(..) = notice
        {
            Exemption::ShardPremises.apply();
            self.is_over = true;
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        count(BOUNDARY_PREMISES, self.judged)
    }
}

impl Boundaries {
    /// Checks an entry if no other replica has applied it yet.
    fn applied(&mut self, place: Place, entry: &Entry, batch: &Batch, groups: &Groups) -> Ruling {
        if !self.ledger.advance(place, entry.index) {
            return Ok(());
        }
        self.judged += 1;
        match Executed::of(place, entry, batch) {
            Some(executed) => self.executed(&executed),
            None => migrations::check_entry(place, entry, groups),
        }
    }

    fn executed(&mut self, executed: &Executed<'_>) -> Ruling {
        self.writes.applied(executed)?;
        self.ledger.write(executed);
        self.transactions.applied(executed, &mut self.ledger)
    }

    fn arrived(&mut self, arrival: &Arrival, groups: &Groups) -> Ruling {
        match &arrival.operation {
            request::Operation::Execute(write) => self.writes.arrived(write),
            // The clients that test a node's guards name no new owner.
            request::Operation::Arrived(confirm) if confirm.by.is_some() => {
                return migrations::check_confirmation(confirm, groups);
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks the `reply` of a node that has applied its log up to `applied`.
    fn answered(&mut self, arrival: &Arrival, reply: &Reply, applied: Index, groups: &Groups) -> Ruling {
        self.judged += 1;
        match (&reply.outcome, &arrival.operation) {
            (Some(reply::Outcome::Done(kv::Done { result: Some(result), .. })), _) if arrival.is_member => {
                self.check_result(arrival, result, applied, groups)
            }
            (Some(reply::Outcome::Refused(refused)), request::Operation::Execute(write)) => {
                self.writes.refused(write, refused)
            }
            // An unknown outcome claims nothing, and any other request has no effect that a refusal could deny.
            _ => Ok(()),
        }
    }

    fn check_result(
        &mut self,
        arrival: &Arrival,
        result: &done::Result,
        applied: Index,
        groups: &Groups,
    ) -> Ruling {
        use request::Operation as Asked;
        let read = |form| Some(Read { shard: self.ledger.shard(arrival.shard?), arrived: arrival.at, form });
        let get = |get, form| read(form).map_or(Ok(()), |read| read.check_get(get, result));
        let scan = |scan, form| read(form).map_or(Ok(()), |read| read.check_scan(scan, result));
        match &arrival.operation {
            Asked::Get(asked) => get(asked, Form::Values),
            Asked::Scan(asked) => scan(asked, Form::Values),
            Asked::Lookup(lookup @ Lookup { read: Some(read), .. }) => match read {
                lookup::Read::Get(asked) => get(asked, lookup.form()),
                lookup::Read::Scan(asked) => scan(asked, lookup.form()),
            },
            Asked::Lookup(_) => broken("an empty request was answered", "answers an empty lookup".into()),
            Asked::Changes(poll) => self.cursors.check(arrival, poll, result, applied, &self.ledger),
            // A shard node answers with the config that it has adopted.
            Asked::Query(_) if Place::of(arrival.node) != Place::Ctrlers => Ok(()),
            Asked::Query(query) => reads::check_config(query, result, arrival.latest_config),
            Asked::Execute(write) => self.writes.check_executed(write),
            Asked::Pull(pull) => migrations::check_pulled(pull, result, groups),
            Asked::Arrived(confirm) => migrations::check_confirmed(confirm, groups),
            // The rules of `transactions` check the entry, and the oracles of leases the result.
            Asked::Step(_) => Ok(()),
            // A watch passes each event on unchanged, so watch.events sees every wrong answer. So does api.read for a custom machine.
            Asked::Poll(_) | Asked::Read(_) => Ok(()),
            // kv.model checks the entry, and the reply has no content.
            Asked::OpenSession(_) | Asked::CloseSession(_) => Ok(()),
            // The oracles of the controllers check the entry.
            Asked::Report(_) | Asked::Advertise(_) => Ok(()),
            // The list is a hint, which may be out of date.
            Asked::Members(_) => Ok(()),
        }
    }

    fn claimed(&mut self, party: Party, claim: Claim<'_>, stored: &dyn Fn(NodeId) -> Index) -> Ruling {
        self.judged += 1;
        match (claim, party) {
            (Claim::Concluded { write, conclusion }, _) => self.writes.concluded(write, conclusion),
            (Claim::LogWritten(id), Party::Node(node)) => self.drivers.log_written(node, id, stored(node)),
            (Claim::MessageSent { to, message }, Party::Node(node)) => {
                self.drivers.sent(node, to, message.downcast_ref().expect("a driver sends Raft messages"))
            }
            (Claim::ReadServed { id, applied }, Party::Node(node)) => self.drivers.served(node, id, applied),
            (
                Claim::LogWritten(_) | Claim::MessageSent { .. } | Claim::ReadServed { .. },
                Party::Client(_),
            ) => {
                unreachable!("a client has no driver")
            }
        }
    }
}

/// Whether `node` runs a replica whose events the oracles see.
fn is_member(run: &Run<'_>, node: NodeId) -> bool {
    run.views.get(&node).is_some_and(|view| view.is_up)
}

impl Watcher {
    /// Checks a claim of `party`. `stored` returns the last entry in the durable log store of a node, or 0.
    pub fn claimed(&self, party: Party, claim: Claim<'_>, stored: &dyn Fn(NodeId) -> Index) {
        self.check_boundary(party, |boundaries, run| match (party, claim) {
            (_, Claim::Concluded { .. }) => boundaries.claimed(party, claim, stored),
            (Party::Node(node), _) if !is_member(run, node) => Ok(()),
            _ => boundaries.claimed(party, claim, stored),
        });
    }

    /// Checks a `request` that has arrived at `node`, and returns the check of its reply.
    pub fn receipt(self: &Arc<Self>, node: NodeId, request: &Request) -> Receipt {
        let mut arrival = None;
        self.check_boundary(Party::Node(node), |boundaries, run| {
            let Some(operation) = request.operation.clone() else { return Ok(()) };
            let shard = match Place::of(node) {
                Place::Alone => Some(0),
                Place::Group(_) => request.shard,
                Place::Ctrlers => None,
            };
            let latest_config = run.earlier::<Configs>().latest().map_or(ConfigNum(0), |config| config.num);
            let is_member = is_member(run, node);
            let at = boundaries.ledger.now();
            let arrival = arrival.insert(Arrival { node, operation, shard, at, latest_config, is_member });
            boundaries.arrived(arrival, run.earlier::<Shards>().groups())
        });
        let Some(arrival) = arrival else { return Receipt::default() };
        let watcher = self.clone();
        Receipt::new(move |reply| {
            watcher.check_boundary(Party::Node(node), |boundaries, run| {
                let applied = run.views.get(&node).map_or(Index(0), |view| view.applied);
                boundaries.answered(&arrival, reply, applied, run.earlier::<Shards>().groups())
            });
        })
    }

    /// Applies `rule` to an action of `party`, if the run checks boundaries.
    fn check_boundary(&self, party: Party, rule: impl FnOnce(&mut Boundaries, &Run<'_>) -> Ruling) {
        let mut state = self.lock();
        let is_open = state.violation.is_none() && !state.is_closed;
        let Some((boundaries, run)) = state.consult::<Boundaries>(self.time.elapsed()) else { return };
        let ruling = if is_open && !boundaries.is_over { rule(boundaries, &run) } else { Ok(()) };
        drop(state);
        if let Err(broken) = ruling {
            self.report(broken.by(party));
        }
    }
}
