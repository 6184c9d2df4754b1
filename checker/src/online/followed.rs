//! The online check of one partition. It uses the fast paths while values identify the operations, and then
//! the search until its budget is exhausted.
//!
//! Invariant: once the check of a partition gives up, the partition stays undecided and is not checked again.

use std::collections::BTreeMap;

use crate::engine::OperationOf;
use crate::engine::breadth::Stop;
use crate::engine::budget::Budget;
use crate::engine::fast;
use crate::evidence::{self, Found};
use crate::history::{Operation, Outcome};
use crate::model::Model;
use crate::online::OnlineOptions;
use crate::online::recent::{Recent, Seen};
use crate::online::stream::{Impossible, Stream};
use crate::report::Report;
use crate::sorted::by_rank;

/// A partition.
#[derive(Clone)]
pub(super) struct Followed<M: Model> {
    pub(super) name: String,
    way: Way<M>,
    /// Operations that ended since the last probe.
    ended: usize,
    /// Whether it is in the list of those in which something ended.
    pub(super) queued: bool,
}

#[derive(Clone)]
enum Way<M: Model> {
    Told(Recent<M>),
    Searched(Box<Stream<M>>),
    /// It was given up. What is open, by the event of its invocation.
    Over(BTreeMap<usize, OperationOf<M>>),
}

/// Why a partition stays undecided.
pub(super) enum Lost {
    Stopped(Stop),
    /// This many events wait for an operation that does not end.
    Waiting(usize),
}

impl<M: Model> Followed<M> {
    pub(super) fn new(name: String, model: M) -> Self {
        Followed { name, way: Way::Told(Recent::new(model)), ended: 0, queued: false }
    }

    pub(super) fn invoke(&mut self, operation: OperationOf<M>) {
        match &mut self.way {
            Way::Told(recent) => recent.invoke(operation),
            Way::Searched(stream) => stream.invoke(operation),
            Way::Over(open) => {
                open.insert(operation.invoked.event, operation);
            }
        }
    }

    /// What was asked at the event `invoked` and is open.
    pub(super) fn open_op(&self, invoked: usize) -> Option<&M::Op> {
        match &self.way {
            Way::Told(recent) => recent.operation(invoked).map(|operation| &operation.op),
            Way::Searched(stream) => stream.open_op(invoked),
            Way::Over(open) => open.get(&invoked).map(|operation| &operation.op),
        }
    }

    /// The operation that was invoked at the event `invoked` ends. `outcome` is `None` if it failed.
    pub(super) fn end(&mut self, invoked: usize, outcome: Option<Outcome<M::Ret>>) {
        self.ended += 1;
        match &mut self.way {
            Way::Told(recent) => recent.end(invoked, outcome),
            Way::Searched(stream) => stream.end(invoked, outcome),
            Way::Over(open) => {
                open.remove(&invoked);
            }
        }
    }

    /// Whether `ended_min` operations ended since the last probe, and another one may find something.
    pub(super) fn is_due(&self, ended_min: usize) -> bool {
        let may_find = match &self.way {
            Way::Told(recent) => recent.is_due(),
            Way::Searched(_) | Way::Over(_) => true,
        };
        self.ended >= ended_min.max(1) && may_find
    }

    /// Describes in the report what is impossible, if anything is.
    pub(super) fn probe(
        &mut self,
        model: &M,
        budget: &mut Budget,
        options: &OnlineOptions,
        report: &mut Report,
    ) -> Result<(), Lost> {
        self.ended = 0;
        let probed = self.ask(model, budget, options, report);
        if probed.is_err() {
            self.give_up();
        }
        probed
    }

    fn ask(
        &mut self,
        model: &M,
        budget: &mut Budget,
        options: &OnlineOptions,
        report: &mut Report,
    ) -> Result<(), Lost> {
        let waits = match &mut self.way {
            Way::Over(_) => return Ok(()),
            Way::Told(recent) => {
                let bytes = recent.len() * fast::BYTES_PER_OPERATION;
                budget.spend(recent.len() as u64, bytes).map_err(|spent| Lost::Stopped(spent.into()))?;
                let forgotten = recent.forgotten();
                match recent.probe(options) {
                    Seen::Possible => 2 * recent.waits(),
                    Seen::Impossible(mut found) => {
                        let prefix = found.before.as_mut().map(|(prefix, _)| {
                            *prefix += forgotten;
                            *prefix
                        });
                        if let ([read], Some((_, state))) = (&found.core[..], &found.before) {
                            // The read may show a content that was written long ago and forgotten.
                            let state = vec![state.clone()];
                            let prefix = prefix.unwrap_or(forgotten);
                            Impossible::alone((*read).clone(), state, prefix).tell(report, model, &self.name);
                        } else {
                            evidence::tell(report, model, self.name.clone(), &Found::Contradiction(found));
                        }
                        return Ok(());
                    }
                    Seen::Unclear => {
                        self.search(model);
                        return self.ask(model, budget, options, report);
                    }
                }
            }
            Way::Searched(stream) => {
                if let Some(impossible) = stream.probe(budget).map_err(Lost::Stopped)? {
                    impossible.tell(report, model, &self.name);
                    return Ok(());
                }
                stream.waits()
            }
        };
        if waits > options.waiting_events_max { Err(Lost::Waiting(waits)) } else { Ok(()) }
    }

    /// From here on the search decides, beginning with the operations that still matter.
    fn search(&mut self, model: &M) {
        let Way::Told(recent) = &mut self.way else { return };
        let recent = std::mem::replace(recent, Recent::new(model.clone()));
        let mut stream = Box::new(Stream::new(recent.model(), recent.forgotten()));
        let (operations, open) = recent.into_parts();
        let mut ends = Vec::new();
        let mut events = Vec::new();
        for operation in operations {
            let invoked = operation.invoked.event;
            match operation.returned() {
                Some(returned) => ends.push((returned.event, invoked, operation.outcome.clone())),
                None if open.binary_search(&invoked).is_err() => {
                    ends.push((invoked, invoked, Outcome::Unknown))
                }
                None => {}
            }
            events.push(Operation { outcome: Outcome::Unknown, ..operation });
        }
        by_rank(&mut ends, |(event, ..)| [*event, 0]);
        let mut ends = ends.into_iter().peekable();
        for operation in events {
            while let Some((_, invoked, outcome)) =
                ends.next_if(|(event, ..)| *event < operation.invoked.event)
            {
                stream.end(invoked, Some(outcome));
            }
            stream.invoke(operation);
        }
        ends.for_each(|(_, invoked, outcome)| stream.end(invoked, Some(outcome)));
        self.way = Way::Searched(stream);
    }

    /// Gives the partition up: it stays undecided.
    pub(super) fn give_up(&mut self) {
        let open = match std::mem::replace(&mut self.way, Way::Over(BTreeMap::new())) {
            Way::Told(recent) => {
                let (mut operations, open) = recent.into_parts();
                operations.retain(|operation| open.binary_search(&operation.invoked.event).is_ok());
                operations
            }
            Way::Searched(stream) => stream.into_open(),
            Way::Over(open) => open.into_values().collect(),
        };
        self.way =
            Way::Over(open.into_iter().map(|operation| (operation.invoked.event, operation)).collect());
    }
}
