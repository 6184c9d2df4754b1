//! Limits the number of operations per key, to keep the history tractable for the checker.
//!
//! A write with an unknown outcome may take effect at any time after its invocation, and a few dozen on one
//! key make the search intractable. Once a key has several unacknowledged writes, it is therefore replaced by
//! a *copy*: a different key that is checked independently.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

/// The maximum number of writes per key that are in flight or have an unknown outcome. With this limit, the
/// checker decides rounds of thousands of operations within a million steps; without it, that many steps make
/// almost no progress.
const UNANSWERED_MAX: usize = 8;
/// Operations on a key.
const OPERATIONS_MAX: usize = 5_000;

/// A key of the store: a copy, counted from 0, of the key that has this number in the plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    number: u64,
    copy: usize,
}

/// What a key has had to take.
#[derive(Default)]
struct Load {
    operations: usize,
    unanswered: usize,
}

/// The keys of a run.
pub(super) struct Keys {
    /// The names of all begin with this.
    prefix: String,
    /// The copies of each key, by its number.
    loads: Mutex<BTreeMap<u64, Vec<Load>>>,
}

impl Keys {
    pub(super) fn new(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned(), loads: Mutex::default() }
    }

    /// The key for an operation on key `number` of the plan.
    pub(super) fn take(&self, number: u64, is_write: bool) -> Key {
        let mut loads = self.loads.lock();
        let copies = loads.entry(number).or_default();
        let has_room = |load: &Load| load.operations < OPERATIONS_MAX && load.unanswered < UNANSWERED_MAX;
        let copy = copies.iter().position(has_room).unwrap_or(copies.len());
        if copy == copies.len() {
            copies.push(Load::default());
        }
        copies[copy].operations += 1;
        copies[copy].unanswered += usize::from(is_write);
        Key { number, copy }
    }

    /// A write to `key` has an answer.
    pub(super) fn answered(&self, key: Key) {
        let mut loads = self.loads.lock();
        if let Some(load) = loads.get_mut(&key.number).and_then(|copies| copies.get_mut(key.copy)) {
            load.unanswered -= 1;
        }
    }

    /// All copies of key `number` of the plan, one at least.
    pub(super) fn copies(&self, number: u64) -> impl Iterator<Item = Key> + use<> {
        let copies = self.loads.lock().get(&number).map_or(1, Vec::len);
        (0..copies).map(move |copy| Key { number, copy })
    }

    /// Its name in the store.
    pub(super) fn name(&self, Key { number, copy }: Key) -> Bytes {
        match copy {
            0 => format!("{}k{number}", self.prefix).into(),
            _ => format!("{}k{number}.{copy}", self.prefix).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_takes_the_place_of_a_key_with_many_writes_without_an_answer() {
        let keys = Keys::new("r1.");
        let first: Vec<Key> = (0..UNANSWERED_MAX).map(|_| keys.take(3, true)).collect();
        assert!(first.iter().all(|key| keys.name(*key) == "r1.k3"));
        let copy = keys.take(3, true);
        assert_eq!((keys.name(copy), keys.copies(3).count()), ("r1.k3.1".into(), 2));
        assert_eq!((keys.take(3, false), keys.copies(4).count()), (copy, 1));
        keys.answered(first[0]);
        assert_eq!(keys.take(3, false), first[0]);
    }

    #[test]
    fn a_copy_takes_the_place_of_a_key_with_many_operations() {
        let keys = Keys::new("");
        for _ in 0..OPERATIONS_MAX {
            assert_eq!(keys.name(keys.take(0, false)), "k0");
        }
        assert_eq!(keys.name(keys.take(0, false)), "k0.1");
    }
}
