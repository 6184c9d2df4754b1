//! The online check of one partition whose values identify its operations. The fast paths repeatedly check
//! the retained operations, and operations that can no longer matter are pruned, so the cost of a check does
//! not grow over time.
//!
//! # Pruning
//!
//! See [`crate::engine::fast`] for epochs and zones. In every linearization, an epoch's operations are
//! contiguous, and no other epoch is current between their first return `f` and their last invocation `s`.
//! Let `t` be the earliest invocation of a pending operation, or the present if there is none. Every future
//! result belongs to an operation invoked at or after `t`, which therefore takes effect after `t`.
//!
//! - An epoch is *over* if another epoch has a return before `t` and an invocation after this epoch's `f`.
//!   Any future operation of this epoch would come after `t`, which would put the other epoch in the middle
//!   of this one. If `f` is also before `t`, so is the whole zone, because this epoch precedes the other,
//!   which begins before `t`. The epoch then constrains no future operation and is pruned entirely. A later
//!   read of its value looks like a read of a value that was never written, which is equally a violation.
//! - An unobserved append is an epoch of its own. It does not end another epoch, because a later read may
//!   still observe both.
//! - Of an epoch's reads that returned before `t`, three represent all: those with the first return, the last
//!   invocation and the longest value.
//! - For a set, every future result contains the elements that such a read observed. Among the adds of one of
//!   these elements that returned before `t`, only the earliest-invoked is kept, to explain the element.
//!
//! The last epoch with a return before `t` is never over, so the initial value cannot reappear.
//!
//! # Advancing the initial state
//!
//! Without writes, an epoch of appends is never over. Let `r` be the last read in the order that returned
//! before `t`. If all completed operations outside its epoch were invoked after `f`, they follow an operation
//! of the epoch, and hence the whole epoch, in every linearization. Future operations take effect after `r`.
//! Every linearization therefore starts with the epoch's operations up to `r`: the write, the appends that
//! `r` observed, and reads that observed no more than those. (Unobserved operations with an unknown outcome
//! can be omitted there.) This prefix is pruned, and the value that `r` observed becomes the initial value.
//! No remaining operation returned before a pruned one was invoked, since it comes later in the order that
//! was found.
//!
//! # When to check
//!
//! An operation that is legal in every state can be linearized last, so its return cannot cause a violation.
//! If only such operations have returned, a check is needed only when enough have accumulated to be worth
//! pruning. A failed operation matters only if the most recently found order contains it.
//!
//! Invariant: the retained operations form a valid history that starts from the initial value of `model` and
//! has the same possible continuations as the full history. This relies on the model's `reveal` hints. With
//! [`OnlineOptions::confirm`], each violation is rechecked without them, and the retained operations must
//! lead to the same state; otherwise the search takes over.

use rustc_hash::FxHashSet;

use crate::check::minimize::needed;
use crate::engine::fast::{Fast, Known, Why, begins_with};
use crate::engine::part::Part;
use crate::engine::{Contradiction, OperationOf, apply_step, explain, is_possible, witness};
use crate::evidence::tell_of;
use crate::history::Outcome;
use crate::model::{Class, Content, Model, Reveal};
use crate::online::OnlineOptions;

/// The operations of a partition that still matter.
#[derive(Clone)]
pub(super) struct Recent<M: Model> {
    model: M,
    /// The read that showed what `model` has at first, if something came before it.
    shown: Option<Box<OperationOf<M>>>,
    /// In the order of their invocations.
    operations: Vec<OperationOf<M>>,
    /// The events at which what is open was invoked, in order.
    open: Vec<usize>,
    /// How many operations that had returned were forgotten.
    forgotten: usize,
    /// The events at which those of the open operations were invoked that the order of the last look has.
    needed: Vec<usize>,
    /// Whether something ended since the last look that may have made the history impossible.
    doubtful: bool,
    /// How many operations the last look left.
    left: usize,
}

/// What is known of all that was fed.
pub(super) enum Seen<'a, M: Model> {
    Possible,
    Impossible(Contradiction<'a, M>),
    /// The contents do not tell; the search must.
    Unclear,
}

/// Operations that are together in every order.
struct Epoch {
    /// Whether it can end another one.
    ends_others: bool,
    first_return: usize,
    last_call: usize,
    /// Its operations are those of the order up to here.
    end: usize,
}

impl<M: Model> Recent<M> {
    pub(super) fn new(model: M) -> Self {
        Recent {
            model,
            shown: None,
            operations: Vec::new(),
            open: Vec::new(),
            forgotten: 0,
            needed: Vec::new(),
            doubtful: false,
            left: 0,
        }
    }

    pub(super) fn invoke(&mut self, operation: OperationOf<M>) {
        self.open.push(operation.invoked.event);
        self.operations.push(operation);
    }

    fn place(&self, invoked: usize) -> Option<usize> {
        self.operations.binary_search_by_key(&invoked, |operation| operation.invoked.event).ok()
    }

    /// The operation that was invoked at this event.
    pub(super) fn operation(&self, invoked: usize) -> Option<&OperationOf<M>> {
        self.place(invoked).map(|place| &self.operations[place])
    }

    /// `outcome`: `None` if it failed.
    pub(super) fn end(&mut self, invoked: usize, outcome: Option<Outcome<M::Ret>>) {
        self.open.retain(|open| *open != invoked);
        let Some(place) = self.place(invoked) else { return };
        let operation = &mut self.operations[place];
        self.doubtful |= match &outcome {
            None => self.needed.contains(&invoked),
            Some(Outcome::Unknown) => false,
            Some(Outcome::Ok { ret, .. }) => {
                !matches!(self.model.reveal(&operation.op, Some(ret)), Reveal::Writes(_) | Reveal::Appends(_))
            }
        };
        let unknown_read =
            outcome == Some(Outcome::Unknown) && self.model.class(&operation.op, None) == Class::ReadOnly;
        match outcome {
            Some(outcome) if !unknown_read => operation.outcome = outcome,
            _ => {
                self.operations.remove(place);
            }
        }
    }

    /// Whether there may be something to find out, or to forget.
    pub(super) fn is_due(&self) -> bool {
        self.doubtful || self.operations.len() >= 2 * self.left
    }

    /// How many operations cannot be forgotten because of one that is open.
    pub(super) fn waits(&self) -> usize {
        let first = self.open.first().and_then(|open| self.place(*open));
        first.map_or(0, |first| self.operations.len() - first)
    }

    pub(super) fn len(&self) -> usize {
        self.operations.len()
    }

    /// How many operations that had returned were forgotten.
    pub(super) fn forgotten(&self) -> usize {
        self.forgotten
    }

    /// What the operations that are kept begin with.
    pub(super) fn model(&self) -> &M {
        &self.model
    }

    /// The operations that are kept, and the events at which what is open was invoked.
    pub(super) fn into_parts(self) -> (Vec<OperationOf<M>>, Vec<usize>) {
        (self.operations, self.open)
    }

    /// Says whether all that is known is possible. Also moves the beginning of the history forward, if that lets at least
    /// `probe_every` appends be forgotten.
    pub(super) fn probe(&mut self, options: &OnlineOptions) -> Seen<'_, M> {
        let part = Part::whole(&self.operations);
        match Known::new(&self.model, part, usize::MAX).decide() {
            Fast::Order(order) => match witness::replay(&self.model, part, &order) {
                Ok(state) if self.forget(&order, &state, options) => Seen::Possible,
                _ => Seen::Unclear,
            },
            Fast::Illegal(_) if options.confirm && is_possible(&self.model, part) => Seen::Unclear,
            Fast::Illegal(proof) => {
                // Report it only if all before the return is possible; otherwise the first impossible return is unknown.
                let part = Part::whole(&self.operations);
                let contradiction = explain(&self.model, part, Some(proof), usize::MAX);
                let contradiction = contradiction.filter(|found| found.before.is_some());
                contradiction
                    .map_or(Seen::Unclear, |found| Seen::Impossible(self.reduced(self.with_shown(found))))
            }
            Fast::Guess(_) | Fast::Silent => Seen::Unclear,
        }
    }

    /// The same contradiction; with the read that showed what the history begins with, if another one shows less.
    fn with_shown<'a>(&'a self, mut found: Contradiction<'a, M>) -> Contradiction<'a, M> {
        let ([read], Some(shown)) = (&found.core[..], &self.shown) else { return found };
        let (read, shown) = (*read, &**shown);
        let reveal = |operation: &'a OperationOf<M>| self.model.reveal(&operation.op, operation.ret());
        if let (Reveal::Reads(less), Reveal::Reads(more)) = (reveal(read), reveal(shown))
            && less != more
            && begins_with(more, less)
        {
            let both = [shown.clone(), read.clone()];
            found.sentence = Why::SHOWS_LESS.sentence(&self.model, Part::whole(&both));
            found.core = vec![shown, read];
        }
        found
    }

    /// The same contradiction, of no more operations than it needs. If some were forgotten, those that stand for them are told.
    fn reduced<'a>(&'a self, mut found: Contradiction<'a, M>) -> Contradiction<'a, M> {
        let Contradiction { core, support, event, is_told, .. } = &found;
        if self.forgotten == 0
            && let Some(needed) = needed(&self.model, core, support, *event, *is_told)
        {
            tell_of(&mut found, &self.model, needed);
        }
        found
    }

    /// Forgets what can never matter again. `order` explains all that is known, and leads to `state`. With
    /// `options.confirm`, returns false and forgets nothing if what would be kept does not lead to `state`: then the model
    /// revealed something wrong.
    fn forget(&mut self, order: &[u32], state: &M::State, options: &OnlineOptions) -> bool {
        let settled = self.open.first().copied().unwrap_or(usize::MAX);
        let epochs = self.epochs(order);
        let mut kept = vec![true; self.operations.len()];
        self.leave_out_over(order, &epochs, settled, &mut kept);
        let later = self.begin_later(order, &epochs, settled, options.probe_every, &mut kept);
        if options.confirm {
            let model = later.as_ref().map_or(&self.model, |(model, _)| model);
            let mut again = model.init();
            let mut left = order.iter().map(|place| *place as usize).filter(|place| kept[*place]);
            let leads = left.all(|place| {
                let operation = &self.operations[place];
                apply_step(model, &mut again, &operation.op, operation.ret())
            });
            if !leads || again != *state {
                return false;
            }
        }
        let invoked = order.iter().map(|place| self.operations[*place as usize].invoked.event);
        let is_open = |event: &usize| *event >= settled && self.open.binary_search(event).is_ok();
        self.needed = invoked.filter(is_open).collect();
        if let Some((model, read)) = later {
            self.model = model;
            self.shown = Some(Box::new(self.operations[read as usize].clone()));
        }
        let mut place = 0;
        let forgotten = &mut self.forgotten;
        self.operations.retain(|operation| {
            place += 1;
            *forgotten += usize::from(!kept[place - 1] && operation.returned().is_some());
            kept[place - 1]
        });
        (self.doubtful, self.left) = (false, self.operations.len());
        true
    }

    /// Leaves out the epochs that are over, and of the others the reads for which others stand.
    fn leave_out_over(&self, order: &[u32], epochs: &[Epoch], settled: usize, kept: &mut [bool]) {
        // The last invocations in two epochs that end others.
        let (mut last, mut second) = ((0, usize::MAX), 0);
        for (number, epoch) in epochs.iter().enumerate() {
            if epoch.ends_others && epoch.first_return < settled {
                if epoch.last_call >= last.0 {
                    (last, second) = ((epoch.last_call, number), last.0);
                } else {
                    second = second.max(epoch.last_call);
                }
            }
        }
        let mut start = 0;
        for (number, epoch) in epochs.iter().enumerate() {
            let members = &order[start..epoch.end];
            start = epoch.end;
            let others = if number == last.1 { second } else { last.0 };
            if epoch.first_return < settled && epoch.first_return < others {
                members.iter().for_each(|place| kept[*place as usize] = false);
            } else if members.len() > 1 {
                self.thin_out(members, settled, kept);
            }
        }
    }

    /// Leaves out what comes before the last read that is settled, if that are enough appends and everything else comes behind
    /// it. Returns the model that begins there, and the read.
    fn begin_later(
        &self,
        order: &[u32],
        epochs: &[Epoch],
        settled: usize,
        appends_min: usize,
        kept: &mut [bool],
    ) -> Option<(M, u32)> {
        let read = order.iter().rposition(|place| {
            kept[*place as usize] && self.returned(*place) < settled && self.is_read(*place)
        })?;
        let number = epochs.partition_point(|epoch| epoch.end <= read);
        let epoch = &epochs[number];
        let start = number.checked_sub(1).map_or(0, |before| epochs[before].end);
        let appends = |place: &&u32| matches!(self.reveal(**place), Reveal::Appends(_));
        let is_early = |place: &u32| {
            let invoked = self.operations[*place as usize].invoked.event;
            kept[*place as usize] && self.returned(*place) != usize::MAX && invoked < epoch.first_return
        };
        let mut others = order[..start].iter().chain(&order[epoch.end..]);
        if order[start..read].iter().filter(appends).count() < appends_min.max(1) || others.any(is_early) {
            return None;
        }
        let mut state = self.model.init();
        for place in &order[..=read] {
            let operation = &self.operations[*place as usize];
            apply_step(&self.model, &mut state, &operation.op, operation.ret());
        }
        let model = self.model.starting_at(&state)?;
        order[start..=read].iter().for_each(|place| kept[*place as usize] = false);
        Some((model, order[read]))
    }

    /// The event of the return, the largest number if there is none.
    fn returned(&self, place: u32) -> usize {
        self.operations[place as usize].returned().map_or(usize::MAX, |returned| returned.event)
    }

    fn reveal(&self, place: u32) -> Reveal<'_> {
        let operation = &self.operations[place as usize];
        self.model.reveal(&operation.op, operation.ret())
    }

    fn is_read(&self, place: u32) -> bool {
        matches!(self.reveal(place), Reveal::Reads(_))
    }

    /// The epochs of an order.
    fn epochs(&self, order: &[u32]) -> Vec<Epoch> {
        // The content at first is there before all events.
        let first = Epoch { ends_others: true, first_return: 0, last_call: 0, end: 0 };
        let mut epochs = vec![first];
        // Where the appends begin that no read of the epoch shows.
        let mut unread = 0;
        for (at, place) in order.iter().enumerate() {
            let reveal = self.reveal(*place);
            let own = Epoch {
                ends_others: !matches!(reveal, Reveal::Appends(_)),
                first_return: self.returned(*place),
                last_call: self.operations[*place as usize].invoked.event,
                end: at + 1,
            };
            match reveal {
                Reveal::Reads(_) => {
                    // It shows the appends before it, so they are of its epoch.
                    let appends = epochs.split_off(epochs.len() - (at - unread));
                    if let Some(epoch) = epochs.last_mut() {
                        for member in appends.iter().chain([&own]) {
                            epoch.first_return = epoch.first_return.min(member.first_return);
                            epoch.last_call = epoch.last_call.max(member.last_call);
                        }
                        epoch.end = at + 1;
                    }
                    unread = at + 1;
                }
                Reveal::Appends(_) => epochs.push(own),
                _ => {
                    epochs.push(own);
                    unread = at + 1;
                }
            }
        }
        epochs
    }

    /// Leaves out the reads of an epoch for which others stand.
    fn thin_out(&self, members: &[u32], settled: usize, kept: &mut [bool]) {
        let is_settled = |place: &&u32| self.returned(**place) < settled;
        let first = members.iter().filter(is_settled).min_by_key(|place| self.returned(**place));
        let last = members
            .iter()
            .filter(is_settled)
            .max_by_key(|place| self.operations[**place as usize].invoked.event);
        let is_read = |place: &&u32| self.is_read(**place);
        let most = members.iter().filter(is_settled).rfind(is_read);
        for read in members.iter().filter(is_settled).filter(is_read) {
            kept[*read as usize] = [first, last, most].contains(&Some(read));
        }
        if let Some(read) = members.iter().position(|place| Some(place) == most) {
            self.leave_out_repeated(&members[..=read], settled, kept);
        }
    }

    /// Leaves out additions to a set of elements that it has by another one. `members` ends with a settled read.
    fn leave_out_repeated(&self, members: &[u32], settled: usize, kept: &mut [bool]) {
        let Some((read, before)) = members.split_last() else { return };
        let Reveal::Reads(Content::Set(shown)) = self.reveal(*read) else { return };
        let addition = |place: &u32| match self.reveal(*place) {
            Reveal::Appends(element) => Some((*place, element)),
            _ => None,
        };
        let mut additions: Vec<(u32, &[u8])> = before.iter().filter_map(addition).collect();
        // Each element that is shown has an addition.
        if additions.len() <= shown.len() {
            return;
        }
        additions.sort_unstable();
        let mut elements = FxHashSet::default();
        for (place, element) in additions {
            if !elements.insert(element) && self.returned(place) < settled {
                kept[place as usize] = false;
            }
        }
    }
}
