//! Uses reads of an append-only value to order pending operations.
//!
//! A read reveals the order of all the appends it observes. When several operations are pending, the next
//! read therefore identifies the first: the one whose data directly follows the current value. An operation
//! that is pending during a write is placed before the write, which overwrites it, unless a later read shows
//! it after the write.
//!
//! This heuristic only chooses among operations that may legally come next, so it needs no proof.

use memchr::memmem;

use crate::engine::OperationOf;
use crate::engine::greedy::{Guess, Waiting};
use crate::engine::part::Part;
use crate::model::{Class, Content, Model, Reveal};

/// With more open operations that change the content, a guess is not worth it: it would probably fail.
const OPEN_MAX: usize = 4;

/// Operations that are looked at for an append, for the next read, or for the last one.
const LOOKED_AT_MAX: usize = 8;

/// What was open when something was written stands close behind it, if it is shown: in so many bytes.
const SEARCHED_BYTES_MAX: usize = 256;

/// Whether bytes are appended to the content of a partition.
pub(super) fn grows<M: Model>(model: &M, part: Part<'_, '_, M>) -> bool {
    let appends = |operation: &OperationOf<M>| {
        matches!(model.reveal(&operation.op, operation.ret()), Reveal::Appends(_))
    };
    matches!(model.initial(), Some(Content::Absent | Content::Bytes(_)))
        && part.iter().take(LOOKED_AT_MAX).any(appends)
}

impl<'a, M: Model> Guess<'_, '_, 'a, M> {
    /// Which of those that wait comes next if the one at `first` returns next. `None`: too many are open.
    pub(super) fn comes_next(&self, first: usize) -> Option<usize> {
        let waiting = &self.scratch.waiting;
        let changes = waiting.len() - self.reads;
        if changes > OPEN_MAX {
            return None;
        }
        let is_change = |at: usize| waiting[at].class != Class::ReadOnly;
        if changes == usize::from(is_change(first)) {
            return Some(first);
        }
        let next = self.shown_next(first).unwrap_or(first);
        if waiting[next].class != Class::BlindWrite {
            return Some(next);
        }
        let is_hidden = |at: &usize| *at != next && is_change(*at) && !self.is_shown_later(&waiting[*at]);
        Some((0..waiting.len()).find(is_hidden).unwrap_or(next))
    }

    fn reveal(&self, place: u32) -> Reveal<'a> {
        let operation = self.part.get(place as usize);
        self.model.reveal(&operation.op, operation.ret())
    }

    /// What waits and is the next that the next read shows; if there are several, the one at `first`.
    fn shown_next(&self, first: usize) -> Option<usize> {
        let waiting = &self.scratch.waiting;
        let returning = self.reveal(waiting[first].place);
        let read = self.next_read(returning)?;
        let rest = self.shown_behind_now(read);
        let is_next = |at: &usize| match self.reveal(waiting[*at].place) {
            Reveal::Appends(tail) => !tail.is_empty() && rest.starts_with(tail),
            // Right behind a write comes only what is to be seen with it.
            written @ Reveal::Writes(_) => shows(read, written) && shows(read, returning),
            _ => false,
        };
        std::iter::once(first).chain(0..waiting.len()).find(is_next)
    }

    /// What a content that was read shows behind the content now, which is what was read or written last and what was appended
    /// since.
    fn shown_behind_now<'r>(&self, read: &'r [u8]) -> &'r [u8] {
        let (mut last, mut appended) = (self.model.initial().map_or(&[][..], bytes), 0);
        for place in self.scratch.order.iter().rev().take(LOOKED_AT_MAX) {
            match self.reveal(*place) {
                Reveal::Reads(content) | Reveal::Writes(content) => {
                    last = bytes(content);
                    break;
                }
                Reveal::Appends(tail) => appended += tail.len(),
                _ => {}
            }
        }
        read.strip_prefix(last).and_then(|behind| behind.get(appended..)).unwrap_or_default()
    }

    /// What is read next: by the operation that returns, by another that is open, or by one that will be invoked.
    fn next_read(&self, returning: Reveal<'a>) -> Option<&'a [u8]> {
        if let Reveal::Reads(content) = returning {
            return Some(bytes(content));
        }
        let reads = self.scratch.waiting.iter().filter(|waiting| waiting.class == Class::ReadOnly);
        match reads.min_by_key(|waiting| waiting.returned) {
            Some(read) => content_read(self.reveal(read.place)),
            None => self.read_after(0),
        }
    }

    /// What is read next by an operation that is invoked after event `event`, and from now on.
    fn read_after(&self, event: usize) -> Option<&'a [u8]> {
        let ahead = (self.next as usize..self.part.len()).take(LOOKED_AT_MAX);
        let mut later = ahead.filter(|place| self.part.get(*place).invoked.event >= event);
        later.find_map(|place| content_read(self.reveal(place as u32)))
    }

    /// Whether what is read when the operation has returned still shows it; if nothing is read, it may.
    fn is_shown_later(&self, waiting: &Waiting) -> bool {
        self.read_after(waiting.returned).is_none_or(|read| shows(read, self.reveal(waiting.place)))
    }
}

fn bytes(content: Content<'_>) -> &[u8] {
    if let Content::Bytes(bytes) = content { bytes } else { &[] }
}

fn content_read(revealed: Reveal<'_>) -> Option<&[u8]> {
    if let Reveal::Reads(content) = revealed { Some(bytes(content)) } else { None }
}

/// Whether a content that was read shows an operation.
fn shows(read: &[u8], revealed: Reveal<'_>) -> bool {
    match revealed {
        Reveal::Writes(content) => match bytes(content) {
            [] => read.is_empty(),
            written => read.starts_with(written),
        },
        Reveal::Appends(tail) => memmem::find(&read[..read.len().min(SEARCHED_BYTES_MAX)], tail).is_some(),
        _ => true,
    }
}
