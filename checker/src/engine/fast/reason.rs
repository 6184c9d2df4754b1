//! Human-readable explanations of contradictions.
//!
//! Invariant: an explanation mentions exactly the operations in [`Why::core`], whose results are
//! non-linearizable regardless of the rest of the history.

use crate::engine::fast::NONE;
use crate::engine::part::Part;
use crate::engine::words::name;
use crate::model::{Content, Model, Reveal};

/// What keeps an epoch open: the operation that returned first, and the one invoked last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(super) returned: u32,
    pub(super) called: u32,
    /// The read that shows where these two belong, each if it does not say so itself.
    pub(super) returned_shown: u32,
    pub(super) called_shown: u32,
}

/// The kinds of contradictions. Operations are given by their places in the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Why {
    /// What was read was never written, whole or piece by piece.
    NeverWritten { read: u32 },
    /// Two contents descend from the same write, but neither begins with the other.
    Apart { one: u32, other: u32 },
    /// An append shows twice.
    Twice { append: u32, read: u32 },
    /// What was read says that one comes before the other, but the other had returned when the one was invoked.
    Backwards { before: u32, after: u32, shown: u32 },
    /// Two contents were each there before the other.
    Around { one: Span, other: Span },
}

impl Why {
    /// The read in the second place shows less than the one in the first place, which had returned before.
    pub(crate) const SHOWS_LESS: Why = Why::Backwards { before: 1, after: 0, shown: NONE };

    /// The operations that it is about.
    pub(crate) fn core(&self) -> Vec<u32> {
        let mut core = match *self {
            Why::NeverWritten { read } => vec![read],
            Why::Apart { one, other } => vec![one, other],
            Why::Twice { append, read } => vec![append, read],
            Why::Backwards { before, after, shown } => vec![before, after, shown],
            // The content at first was there before any other, which nothing need show.
            Why::Around { one, other } if one.returned == NONE => {
                vec![other.returned, other.returned_shown, one.called, one.called_shown]
            }
            Why::Around { one, other } => {
                let spans = [one, other].into_iter();
                spans
                    .flat_map(|span| [span.returned, span.called, span.returned_shown, span.called_shown])
                    .collect()
            }
        };
        core.retain(|number| *number != NONE);
        core.sort_unstable();
        core.dedup();
        core
    }

    /// The contradiction as a sentence.
    pub(crate) fn sentence<M: Model>(&self, model: &M, part: Part<'_, '_, M>) -> String {
        let name = |number: u32| name(model, part.get(number as usize));
        let of = |number: u32| part.get(number as usize);
        let reads = |number: u32| matches!(model.reveal(&of(number).op, of(number).ret()), Reveal::Reads(_));
        let shown_in = |reads: &[u32], named: &[u32]| {
            let mut reads: Vec<u32> =
                reads.iter().copied().filter(|read| *read != NONE && !named.contains(read)).collect();
            reads.dedup();
            let names: Vec<String> = reads.into_iter().map(name).collect();
            if names.is_empty() {
                String::new()
            } else {
                format!("; this order is observed by {}", names.join(" and "))
            }
        };
        match *self {
            Why::NeverWritten { read } => {
                format!(
                    "{} observed a value that no operation could have written before it returned",
                    name(read)
                )
            }
            Why::Apart { one, other } => {
                let shown = part.get(one as usize);
                let neither = match model.reveal(&shown.op, shown.ret()) {
                    Reveal::Reads(Content::Set(_)) => "neither set is a subset of the other",
                    _ => "neither result is a prefix of the other",
                };
                format!("{} and {} contradict each other: {neither}", name(one), name(other))
            }
            Why::Twice { append, read } => {
                format!("{} took effect twice, as observed by {}", name(append), name(read))
            }
            Why::Backwards { before, after, shown } => {
                let (first, second) = (name(before), name(after));
                let shown = shown_in(&[shown], &[before, after]);
                match (reads(before), reads(after)) {
                    (false, true) => {
                        format!(
                            "{second} observed the effect of {first}, which was invoked only after the read had returned{shown}"
                        )
                    }
                    (false, false) => {
                        format!(
                            "{first} took effect before {second}, although the latter returned before the former was \
                             invoked{shown}"
                        )
                    }
                    (true, true) => {
                        format!(
                            "{first} is stale: it was invoked after {second} had returned a newer value{shown}"
                        )
                    }
                    (true, false) => {
                        format!(
                            "{first} is stale: it does not reflect {second}, which had returned before the read was \
                             invoked{shown}"
                        )
                    }
                }
            }
            // The first epoch includes the appends to the initial content, so its state need not be the initial one.
            Why::Around { one, other } if one.returned == NONE => format!(
                "{} returned before {} was invoked, yet the latter {} a state that does not reflect {}{}",
                name(other.returned),
                name(one.called),
                if reads(one.called) { "observed" } else { "was applied to" },
                if reads(other.returned) { "the write that the former observed" } else { "the former" },
                shown_in(&[other.returned_shown, one.called_shown], &[other.returned, one.called]),
            ),
            Why::Around { one, other } => {
                let named = [one.returned, one.called, other.returned, other.called];
                let shown = [one.returned_shown, one.called_shown, other.returned_shown, other.called_shown];
                let shown = shown_in(&shown, &named);
                // If one of the two contents shows in a single operation, that one came and went between two operations
                // of the other.
                let (outer, inner) = if one.called == one.returned { (other, one) } else { (one, other) };
                if inner.called == inner.returned {
                    return format!(
                        "{} completed before {} was invoked, yet the latter observed no change since the earlier {}{shown}",
                        name(inner.returned),
                        name(outer.called),
                        name(outer.returned),
                    );
                }
                format!(
                    "two values would each have to precede the other: {} returned before {} was invoked, but {} \
                     returned before {} was invoked{shown}",
                    name(one.returned),
                    name(other.called),
                    name(other.returned),
                    name(one.called),
                )
            }
        }
    }
}
