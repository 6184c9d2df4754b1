//! Adapters of the state store's [`View`].

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

use eraft_machine::view::{KeyRange, PageLimit, Pair, View, ViewError, Visitor};

const FIRST_PAGE: PageLimit = PageLimit { pairs_max: 32, bytes_max: 256 << 10 };
const PAGE_PAIRS_MAX: usize = 2048;

/// Iterates over a range, in pages that grow while it is read without skipping.
pub struct Cursor<'a> {
    view: &'a dyn View,
    /// The part that has not been read, if any.
    rest: Option<KeyRange>,
    page: VecDeque<Pair>,
    limit: PageLimit,
}

impl<'a> Cursor<'a> {
    pub fn new(view: &'a dyn View, range: KeyRange) -> Self {
        Self { view, rest: Some(range), page: VecDeque::new(), limit: FIRST_PAGE }
    }

    pub fn next(&mut self) -> Result<Option<Pair>, ViewError> {
        if self.page.is_empty()
            && let Some(rest) = self.rest.take().filter(|rest| rest.bounds().is_some())
        {
            self.page = self.view.page(&rest, self.limit)?.into();
            self.rest = self.page.back().map(|(last, _)| rest.after(last));
            self.limit.pairs_max = PAGE_PAIRS_MAX.min(2 * self.limit.pairs_max);
        }
        Ok(self.page.pop_front())
    }

    /// Passes the remaining pairs to `visit`, in no particular order.
    pub fn visit_rest(self, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.page.iter().for_each(|(key, value)| visit(key, value));
        match self.rest.filter(|rest| rest.bounds().is_some()) {
            Some(rest) => self.view.visit_unordered(&rest, visit),
            None => Ok(()),
        }
    }

    /// Skips the pairs before `key`.
    pub fn skip_to(&mut self, key: Vec<u8>) {
        while self.page.front().is_some_and(|(first, _)| *first < key) {
            self.page.pop_front();
        }
        if let Some(rest) = self.rest.as_mut().filter(|rest| rest.start < key) {
            (rest.start, self.limit) = (key, FIRST_PAGE);
        }
    }
}

/// A view with the writes of the entry that is being applied.
pub struct Overlay<'a> {
    pub base: &'a dyn View,
    pub writes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Overlay<'_> {
    pub fn put(&mut self, key: Vec<u8>, value: &impl prost::Message) {
        self.writes.insert(key, Some(value.encode_to_vec()));
    }

    pub fn delete(&mut self, key: Vec<u8>) {
        self.writes.insert(key, None);
    }
}

impl View for Overlay<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        Ok(self.peek(key)?.map(Cow::into_owned))
    }

    fn peek(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ViewError> {
        match self.writes.get(key) {
            Some(value) => Ok(value.as_deref().map(Cow::Borrowed)),
            None => self.base.peek(key),
        }
    }

    /// The page may exceed `limit` by the writes that fall into it.
    fn page(&self, range: &KeyRange, limit: PageLimit) -> Result<Vec<Pair>, ViewError> {
        let mut range = range.clone();
        loop {
            let mut page = self.base.page(&range, limit)?;
            let rest = page.last().map(|(last, _)| range.after(last));
            let end = rest.as_ref().map(|rest| rest.start.clone()).or(range.end);
            let covered = KeyRange { start: range.start, end };
            let writes = covered.bounds().into_iter().flat_map(|bounds| self.writes.range::<[u8], _>(bounds));
            page.retain(|(key, _)| !self.writes.contains_key(key));
            page.extend(writes.filter_map(|(key, value)| Some((key.clone(), value.clone()?))));
            page.sort_by(|(one, _), (other, _)| one.cmp(other));
            match rest.filter(|rest| page.is_empty() && rest.bounds().is_some()) {
                Some(rest) => range = rest,
                None => return Ok(page),
            }
        }
    }
}
