//! A sparse array of bytes, whose copies share their pages.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::rc::Rc;

use crate::kernel::abi::PAGE;

const ZEROS: [u8; PAGE] = [0; PAGE];

/// A hash that is the same in all processes of one program.
pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Splits a range at the multiples of `unit`.
pub(super) fn split(range: Range<usize>, unit: usize) -> impl Iterator<Item = Range<usize>> {
    let part =
        move |start: usize| (start < range.end).then(|| start..range.end.min((start / unit + 1) * unit));
    std::iter::successors(part(range.start), move |previous| part(previous.end))
}

#[derive(Clone)]
pub(super) struct Page {
    pub bytes: [u8; PAGE],
    /// It is 0 for zeros, which equal a hole.
    hash: OnceCell<u64>,
}

fn change(page: &mut Rc<Page>) -> &mut [u8; PAGE] {
    let page = Rc::make_mut(page);
    page.hash.take();
    &mut page.bytes
}

#[derive(Clone, Default)]
pub(super) struct Pages {
    pub pages: BTreeMap<usize, Rc<Page>>,
    pub length: usize,
}

impl Pages {
    /// The bytes from an offset to the end of its page.
    fn rest_of_page(&self, offset: usize) -> &[u8] {
        &self.pages.get(&(offset / PAGE)).map_or(&ZEROS, |page| &page.bytes)[offset % PAGE..]
    }

    pub fn read(&self, range: Range<usize>) -> Vec<u8> {
        let mut bytes = Vec::new();
        for part in split(range.start..range.end.min(self.length), PAGE) {
            bytes.extend_from_slice(&self.rest_of_page(part.start)[..part.len()]);
        }
        bytes
    }

    /// The bytes must lie within one page.
    pub fn has(&self, offset: usize, bytes: &[u8]) -> bool {
        self.rest_of_page(offset).starts_with(bytes)
    }

    /// The bytes must lie within one page.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        if !bytes.is_empty() {
            let new = || Rc::new(Page { bytes: ZEROS, hash: OnceCell::new() });
            let page = self.pages.entry(offset / PAGE).or_insert_with(new);
            change(page)[offset % PAGE..][..bytes.len()].copy_from_slice(bytes);
            self.length = self.length.max(offset + bytes.len());
        }
    }

    /// Saves the memory of a page that `other` has too.
    pub fn share(&mut self, other: &Self, page: usize) {
        if let Some((own, theirs)) = self.pages.get_mut(&page).zip(other.pages.get(&page))
            && own.bytes == theirs.bytes
        {
            *own = theirs.clone();
        }
    }

    pub fn resize(&mut self, length: usize) {
        self.pages.split_off(&length.div_ceil(PAGE));
        if let Some(page) = self.pages.get_mut(&(length / PAGE)) {
            change(page)[length % PAGE..].fill(0);
        }
        self.length = length;
    }

    /// A hash of the bytes.
    pub fn hash(&self) -> u64 {
        self.pages.iter().fold(hash(self.length), |all, (number, page)| {
            match *page.hash.get_or_init(|| if page.bytes == ZEROS { 0 } else { hash(page.bytes) }) {
                0 => all,
                own => hash((all, number, own)),
            }
        })
    }
}
