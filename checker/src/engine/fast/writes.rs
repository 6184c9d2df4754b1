//! The fast path for partitions without appends. Each epoch is a write and the reads of its value, so one
//! pass over the operations builds all chains and zones. See [`super`] for the algorithm.
//!
//! An epoch's chain is its root write followed by its reads: first those invoked before the root, then the
//! others in invocation order. The only possible contradiction within a chain is a read that returned before
//! the root was invoked.
//!
//! Reads are assigned to epochs by hash, so a collision may assign a read of a different value that has not
//! been written yet. Orders are safe because the caller replays them. Contradictions are not replayed, so the
//! values of their operations are compared before one is reported.

use crate::engine::fast::reason::Why;
use crate::engine::fast::table::{ROOM_OPERATIONS_MAX, Table, expected};
use crate::engine::fast::zones::{Zone, arrange};
use crate::engine::fast::{INFINITY, Known, NONE, Proof, Trouble};
use crate::model::{Content, Model, Reveal};

/// An order of the operations, or why there is none. `None`: there are appends.
pub(super) fn decide<'v, 'a: 'v, M: Model>(known: &Known<'v, 'a, M>) -> Option<Result<Vec<u32>, Trouble>> {
    let appends = |number: u32| matches!(known.reveal(number), Reveal::Appends(_));
    // Most partitions that have appends need not be begun.
    if known.numbers().take(ROOM_OPERATIONS_MAX).any(appends) {
        return None;
    }
    match Epochs::new(known) {
        Ok(epochs) => Some(epochs.order()),
        Err(Stop::Trouble(trouble)) => Some(Err(trouble)),
        Err(Stop::Appends) => None,
    }
}

enum Stop {
    Appends,
    Trouble(Trouble),
}

impl From<Trouble> for Stop {
    fn from(trouble: Trouble) -> Stop {
        Stop::Trouble(trouble)
    }
}

struct Epochs<'k, 'v, 'a, M: Model> {
    known: &'k Known<'v, 'a, M>,
    initial: Content<'v>,
    /// The zone of each epoch; the first is that of the content at first, which has no root.
    zones: Vec<Zone>,
    /// For each epoch, whether a later one writes the same content.
    repeated: Vec<bool>,
    by_content: Table,
    /// The epoch of each operation, [`NONE`] if it is left out.
    epoch_of: Vec<u32>,
    /// What is behind each operation in its chain.
    next: Vec<u32>,
    /// What the chain of the content at first begins with.
    first: u32,
}

impl<'v, 'a: 'v, M: Model> Epochs<'_, 'v, 'a, M> {
    fn new<'k>(known: &'k Known<'v, 'a, M>) -> Result<Epochs<'k, 'v, 'a, M>, Stop> {
        let initial = known.model.initial().ok_or(Trouble::NotApplicable)?;
        let operations = known.len();
        // Room for most partitions of many, so that small ones need not grow into it.
        let room = operations.min(ROOM_OPERATIONS_MAX) + 1;
        let mut epochs = Epochs {
            known,
            initial,
            zones: Vec::with_capacity(room),
            repeated: Vec::with_capacity(room),
            by_content: Table::with_room(room),
            epoch_of: vec![NONE; operations],
            next: vec![NONE; operations],
            first: NONE,
        };
        epochs.begin(
            Zone { root: NONE, first_return: 0, returned: NONE, last_call: 0, called: NONE },
            initial,
        )?;
        // Reads of a content that no operation has asked to write yet.
        let mut early: Vec<u32> = Vec::new();
        for number in known.numbers() {
            let (call, back) = known.instants(number);
            match known.reveal_until(number, back) {
                Reveal::Writes(content) => {
                    let returned = if back == INFINITY { NONE } else { number };
                    let zone = Zone {
                        root: number,
                        first_return: back,
                        returned,
                        last_call: call,
                        called: returned,
                    };
                    epochs.epoch_of[number as usize] = epochs.zones.len() as u32;
                    epochs.begin(zone, content)?;
                    if epochs.zones.len() == ROOM_OPERATIONS_MAX {
                        epochs.make_room(number);
                    }
                }
                Reveal::Reads(content) if back != INFINITY => match epochs.with(content) {
                    Some(epoch) => epochs.add_read(number, (call, back), epoch)?,
                    None => early.push(number),
                },
                Reveal::Appends(_) => return Err(Stop::Appends),
                Reveal::Reads(_) => {}
                Reveal::Nothing if known.is_idle(number) => {}
                Reveal::Nothing | Reveal::Swaps { .. } => return Err(Trouble::NotApplicable.into()),
            }
        }
        for number in early {
            epochs.add_early(number)?;
        }
        Ok(epochs)
    }

    /// Makes room for as many epochs as there will be if there are as many of them behind `number` as before.
    fn make_room(&mut self, number: u32) {
        let more = expected(self.known.len(), number, self.zones.len());
        self.zones.reserve(more);
        self.repeated.reserve(more);
        self.by_content.reserve(more);
    }

    fn content_of(&self, epoch: u32) -> Content<'v> {
        content_of(self.known, &self.zones[epoch as usize], self.initial)
    }

    /// The epoch that began with this content; perhaps another, if there is none.
    fn with(&self, content: Content<'_>) -> Option<u32> {
        self.by_content.find_likely(content, |epoch| self.content_of(epoch) == content)
    }

    /// Begins an epoch. Declines if the same content was written and read before: it is unclear which write the read saw.
    fn begin(&mut self, zone: Zone, content: Content<'v>) -> Result<(), Trouble> {
        let Epochs { known, initial, zones, repeated, by_content, .. } = self;
        let epoch = zones.len() as u32;
        let is_it = |epoch: u32| content_of(known, &zones[epoch as usize], *initial) == content;
        if let Some(other) = by_content.find_or_insert(content, epoch, is_it) {
            repeated[other as usize] = true;
            if zones[other as usize].is_read() {
                return Err(Trouble::NotApplicable);
            }
        }
        zones.push(zone);
        repeated.push(false);
        Ok(())
    }

    /// Adds a read that was invoked after all others of its epoch, at `call`, and returned at `back`.
    fn add_read(&mut self, number: u32, (call, back): (u32, u32), epoch: u32) -> Result<(), Trouble> {
        if self.repeated[epoch as usize] {
            return Err(Trouble::NotApplicable);
        }
        let zone = &mut self.zones[epoch as usize];
        let last = if zone.called == NONE { zone.root } else { zone.called };
        let last = if last == NONE { &mut self.first } else { &mut self.next[last as usize] };
        *last = number;
        (zone.last_call, zone.called) = (call, number);
        if back < zone.first_return {
            (zone.first_return, zone.returned) = (back, number);
        }
        self.epoch_of[number as usize] = epoch;
        Ok(())
    }

    /// Adds a read that was invoked before the root of its epoch, if it has one.
    fn add_early(&mut self, number: u32) -> Result<(), Trouble> {
        let (_, back) = self.known.instants(number);
        let content = match self.known.reveal_until(number, back) {
            Reveal::Reads(content) => content,
            _ => Content::Absent,
        };
        let Some(epoch) = self.with(content) else {
            return Err(Trouble::Illegal(Proof {
                why: Why::NeverWritten { read: number },
                support: Vec::new(),
            }));
        };
        if self.repeated[epoch as usize] {
            return Err(Trouble::NotApplicable);
        }
        let root = self.zones[epoch as usize].root;
        if back < self.known.instants(root).0 {
            if !self.shows(number, epoch) {
                return Err(Trouble::NotApplicable);
            }
            let why = Why::Backwards { before: root, after: number, shown: NONE };
            return Err(Trouble::Illegal(Proof { why, support: vec![root] }));
        }
        self.next[number as usize] = std::mem::replace(&mut self.next[root as usize], number);
        let zone = &mut self.zones[epoch as usize];
        if zone.called == NONE {
            zone.called = root;
        }
        if back < zone.first_return {
            (zone.first_return, zone.returned) = (back, number);
        }
        Ok(())
    }

    /// Whether operation `number` belongs to the epoch, based on its actual value. True if `number` is
    /// [`NONE`].
    fn shows(&self, number: u32, epoch: u32) -> bool {
        number == NONE
            || number == self.zones[epoch as usize].root
            || self.known.reveal(number) == Reveal::Reads(self.content_of(epoch))
    }

    /// All operations of all chains in order.
    fn order(&self) -> Result<Vec<u32>, Trouble> {
        let mut order = Vec::with_capacity(self.known.len());
        let add = |epoch: u32| {
            let root = self.zones[epoch as usize].root;
            let mut number = if root == NONE { self.first } else { root };
            while number != NONE {
                order.push(number);
                number = self.next[number as usize];
            }
        };
        // The operations are in the order of their invocations already, so it takes no sorting.
        let by_last_call = (0..).zip(&self.epoch_of).filter_map(|(number, epoch)| {
            let zone = self.zones.get(*epoch as usize)?;
            (zone.called == number).then_some(*epoch)
        });
        let root = |epoch: u32| self.zones[epoch as usize].root;
        let support = |epoch: u32| Some(root(epoch)).filter(|root| *root != NONE).into_iter().collect();
        arrange(&self.zones, by_last_call, add).map_err(|conflict| {
            let is_sound = |epoch: u32| {
                let Zone { returned, called, .. } = self.zones[epoch as usize];
                self.shows(returned, epoch) && self.shows(called, epoch)
            };
            if !conflict.0.into_iter().all(is_sound) {
                return Trouble::NotApplicable;
            }
            Trouble::Illegal(conflict.proof(|epoch| self.zones[epoch as usize].span(), support))
        })?;
        Ok(order)
    }
}

impl Zone {
    /// Whether its content was read.
    fn is_read(&self) -> bool {
        self.called != NONE && self.called != self.root
    }
}

/// The content of an epoch with this zone.
fn content_of<'v, 'a: 'v, M: Model>(
    known: &Known<'v, 'a, M>,
    zone: &Zone,
    initial: Content<'v>,
) -> Content<'v> {
    match if zone.root == NONE { Reveal::Nothing } else { known.reveal(zone.root) } {
        Reveal::Writes(content) => content,
        _ => initial,
    }
}

#[cfg(test)]
mod tests {
    use crate::check::{Engine, Options, check_by};
    use crate::generate::{Shape, generate};
    use crate::read::AnyHistory;
    use crate::report::Verdict;

    /// In these tests hashes are so short that reads are put to wrong epochs all the time.
    #[test]
    fn a_read_in_a_wrong_epoch_is_no_contradiction() {
        let options = Options { confirm: false, ..Options::default() };
        let (mut legal, mut illegal) = (0, 0);
        for seed in 0..4_000 {
            let shape = Shape {
                operations: 6 + seed as usize % 20,
                clients: 2 + seed % 5,
                keys: 0,
                stale: seed % 2 == 0,
                unknown_permille: 100,
                ..Shape::default()
            };
            let AnyHistory::Register(model, history) = generate(&shape, seed) else { panic!("keys: 0") };
            let verdict = |engine| check_by(engine, &model, &history, &options).verdict;
            let expected = verdict(Engine::Breadth);
            assert_eq!(verdict(Engine::Portfolio), expected, "seed {seed}: {history:#?}");
            *if expected == Verdict::Linearizable { &mut legal } else { &mut illegal } += 1;
        }
        assert!(legal > 1_000 && illegal > 500, "{legal}, {illegal}");
    }
}
