//! The steps of the storage test, and the contents that they must leave.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use eraft_env::random::{Draw, Draws};
use eraft_machine::view::{Batch, KeyRange, PageLimit, Pair, View, ViewError};
use serde::{Deserialize, Serialize};

/// With long keys, these fill about six tables.
pub const KEYS: u16 = 800;
/// The number of views that can be open at the same time.
const VIEWS: u64 = 2;
/// The larger ones go to value files.
const VALUE_BYTES: [usize; 6] = [0, 20, 1_000, 3_900, 5_000, 20_000];

/// Incompressible bytes, from which values are cut.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut draw = Draws::new(0, "storage").draw("noise", 0, 0);
    (0..4 << 10).flat_map(|_| draw.bits().to_le_bytes()).collect()
});

/// Every `stride`-th key from `first` up to `end`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Keys(u16, u16, usize);

impl Keys {
    pub const ALL: Self = Self(0, KEYS, 1);

    pub const FIRST_HALF: Self = Self(0, KEYS / 2, 1);

    fn random(draw: &mut Draw, first: u16) -> Self {
        let count = 1 << draw.between(1, 7);
        let stride = [1, 1, 1, 2][draw.below(4) as usize];
        Self(first, KEYS.min(first + count * stride), stride.into())
    }

    fn numbers(self) -> impl Iterator<Item = u16> {
        let Self(first, end, stride) = self;
        (first..end).step_by(stride)
    }
}

/// Describes the values of one write. They differ by key.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Value {
    pub tag: u32,
    pub bytes: usize,
    pub is_compressible: bool,
}

impl Value {
    fn of(self, key: u16) -> Vec<u8> {
        let filler = if self.is_compressible { &vec![0; self.bytes] } else { &NOISE[..self.bytes] };
        let mut value = [&self.tag.to_be_bytes()[..], &key.to_be_bytes(), filler].concat();
        value.truncate(self.bytes);
        value
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Step {
    Put(Keys, Value),
    Delete(Keys),
    /// Reads these keys in the store and in each view.
    Read(Keys),
    /// Reads one key so often that LevelDB compacts a table that the reads pass.
    HotRead(u16),
    /// Reads all keys of the store.
    Check,
    /// Opens the view with this number, unless it is open.
    OpenView(u64),
    /// Reads all keys of each view, and drops it.
    CloseViews,
    /// Closes the store, and opens it with or without compression.
    Reopen {
        compresses: bool,
    },
}

impl Step {
    /// Steps with similar `number`s use nearby keys, so that compactions take only some of the tables of a level.
    pub fn random(draw: &mut Draw, number: u64) -> Self {
        let key = ((number / 12 * 90 + draw.below(60)) % u64::from(KEYS)) as u16;
        let bytes = VALUE_BYTES[draw.below(VALUE_BYTES.len() as u64) as usize];
        match draw.below(100) {
            0..30 => Self::Put(
                Keys::random(draw, key),
                Value { tag: draw.bits() as u32, bytes, is_compressible: draw.chance(0.5) },
            ),
            30..64 => Self::Delete(Keys::random(draw, key)),
            64..68 => Self::Read(Keys::random(draw, key)),
            68..84 => Self::HotRead(key),
            84..87 => Self::Check,
            87..94 => Self::OpenView(draw.below(VIEWS)),
            94..98 => Self::CloseViews,
            _ => Self::Reopen { compresses: draw.chance(0.5) },
        }
    }

    fn writes(self) -> Vec<(u16, Option<Value>)> {
        match self {
            Self::Put(keys, value) => keys.numbers().map(|key| (key, Some(value))).collect(),
            Self::Delete(keys) => keys.numbers().map(|key| (key, None)).collect(),
            _ => Vec::new(),
        }
    }
}

/// The expected contents of a store.
#[derive(Clone)]
pub struct Model {
    values: BTreeMap<u16, Value>,
    /// Long keys stand in for many, because tables then fill with few tombstones.
    key_bytes: usize,
}

impl Model {
    pub fn new(key_bytes: usize) -> Self {
        Self { values: BTreeMap::new(), key_bytes }
    }

    /// Consecutive keys differ by two, so that LevelDB finds short separators for its index. Their lengths vary, and so do the
    /// boundaries of tables.
    pub fn key(&self, number: u16) -> Vec<u8> {
        [&(2 * number).to_be_bytes(), &NOISE[..self.key_bytes + 16 * usize::from(NOISE[usize::from(number)])]]
            .concat()
    }

    pub fn batch(&self, step: Step) -> Batch {
        let write = |(key, value): (u16, Option<Value>)| (self.key(key), value.map(|value| value.of(key)));
        Batch { writes: step.writes().into_iter().map(write).collect() }
    }

    pub fn apply(&mut self, step: Step) {
        for (key, value) in step.writes() {
            match value {
                Some(value) => self.values.insert(key, value),
                None => self.values.remove(&key),
            };
        }
    }

    fn range(&self, Keys(first, end, _): Keys) -> KeyRange {
        KeyRange { start: self.key(first), end: Some(self.key(end)) }
    }

    /// Scans the range of `keys` in pages, and describes the first difference from the model.
    pub fn compare_pages(&self, view: &dyn View, keys: Keys) -> Result<Option<String>, ViewError> {
        let mut range = self.range(keys);
        let mut found = Vec::new();
        loop {
            let page = view.page(&range, PageLimit { pairs_max: 100, bytes_max: 1 << 20 })?;
            let Some((last, _)) = page.last() else { return Ok(self.difference(keys.0..keys.1, found)) };
            range = range.after(last);
            found.extend(page);
        }
    }

    /// Like [`Self::compare_pages`], with point reads and with a visit.
    pub fn compare_reads(&self, view: &dyn View, keys: Keys) -> Result<Option<String>, ViewError> {
        let mut read = Vec::new();
        let mut visited = Vec::new();
        for key in keys.numbers().map(|number| self.key(number)) {
            read.extend(view.get(&key)?.map(|value| (key, value)));
        }
        view.visit_unordered(&self.range(keys), &mut |key, value| {
            visited.push((key.to_vec(), value.to_vec()))
        })?;
        visited.sort();
        Ok(self.difference(keys.numbers(), read).or_else(|| self.difference(keys.0..keys.1, visited)))
    }

    fn difference(&self, numbers: impl Iterator<Item = u16>, found: Vec<Pair>) -> Option<String> {
        let mut found = found.into_iter().peekable();
        for number in numbers {
            let actual = found.next_if(|(key, _)| *key == self.key(number)).map(|(_, value)| value);
            match (self.values.get(&number), actual) {
                (None, Some(_)) => return Some(format!("the deleted key {number} exists again")),
                (Some(_), None) => return Some(format!("key {number} is missing")),
                (Some(value), Some(actual)) if value.of(number) != actual => {
                    return Some(format!(
                        "key {number} does not have the value of the write with tag {}",
                        value.tag
                    ));
                }
                _ => {}
            }
        }
        found.next().map(|_| "a key is out of order, or was never written".to_owned())
    }
}
