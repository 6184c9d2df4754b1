//! Searches for the additions between consecutive reads. The documentation of [`sums`](super) explains why
//! this search is complete.

use rustc_hash::FxHashSet;

use crate::engine::budget::{Budget, Exhausted};
use crate::engine::sums::subsets::{Subsets, Supply};
use crate::engine::sums::tape::{Event, Tape};

/// What may be true at some event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Config {
    sum: i64,
    /// How many additions of each pool have a place.
    used: Vec<u32>,
    /// The open additions without a place, in order.
    open: Vec<u32>,
    /// The open reads without a place, in order.
    reads: Vec<u32>,
}

impl Config {
    fn bytes(&self) -> usize {
        size_of::<Config>() + (self.used.len() + self.open.len() + self.reads.len()) * size_of::<u32>()
    }
}

/// How far the events can be followed without a choice.
enum Followed {
    /// To the end.
    End,
    /// To a return that has no place yet.
    Stuck(usize, Config),
    /// To a read that shows less than an earlier one.
    Impossible,
}

/// A return that has no place yet.
struct Frame {
    at: usize,
    config: Config,
    /// How many operations have a place.
    placed: usize,
    /// Whether the addition that returns has been placed next.
    is_tried: bool,
    /// The ways to get to the next read, once they are needed.
    ways: Option<Ways>,
}

/// The sets of additions that lead to the next read.
struct Ways {
    subsets: Subsets,
    /// The pools of the first supplies.
    pools: Vec<u32>,
    /// Where among the open additions each of the other supplies begins.
    starts: Vec<usize>,
    /// What those of unknown outcome may make up.
    room: i64,
}

pub(super) struct Fill<'t> {
    tape: &'t Tape,
    /// See [`Tape::ceilings`].
    ceilings: Vec<i64>,
    /// What each item, if it is a read, leaves for additions of unknown outcome.
    rooms: Vec<i64>,
    /// For each event the least room of a read that is invoked then or later.
    rooms_to_come: Vec<i64>,
    order: Vec<u32>,
    stack: Vec<Frame>,
    tried: FxHashSet<(usize, Config)>,
    tried_bytes: usize,
    farthest: usize,
}

impl<'t> Fill<'t> {
    pub(super) fn new(tape: &'t Tape) -> Self {
        let mut rooms = vec![0; tape.items.len()];
        let mut returned = 0;
        for (_, event) in &tape.events {
            match event {
                Event::Invoked(number) => {
                    rooms[*number as usize] = tape.item(*number).value.saturating_sub(returned);
                }
                Event::Returned(number) if !tape.item(*number).is_read => {
                    returned += tape.item(*number).value;
                }
                Event::Returned(_) | Event::Offered(_) => {}
            }
        }
        Fill {
            tape,
            ceilings: tape.ceilings(),
            rooms_to_come: tape.least_to_come(|read| rooms[read as usize]),
            rooms,
            order: Vec::new(),
            stack: Vec::new(),
            tried: FxHashSet::default(),
            tried_bytes: 0,
            farthest: 0,
        }
    }

    /// An order that explains everything, by place; `None` if there is none.
    pub(super) fn run(&mut self, budget: &mut Budget) -> Result<Option<Vec<u32>>, Exhausted> {
        let start = Config { used: vec![0; self.tape.pools.len()], ..Config::default() };
        let mut next = Some((0, start));
        loop {
            if let Some((at, config)) = next {
                match self.follow(at, config, budget)? {
                    Followed::End => return Ok(Some(std::mem::take(&mut self.order))),
                    Followed::Stuck(at, config) => self.reach(at, config),
                    Followed::Impossible => {}
                }
            }
            let Some(mut frame) = self.stack.pop() else { return Ok(None) };
            self.order.truncate(frame.placed);
            next = self.go_on(&mut frame, budget)?;
            if next.is_some() {
                self.stack.push(frame);
            }
        }
    }

    /// How many operations have returned before the last event that was reached.
    pub(super) fn returned(&self) -> usize {
        let events = self.tape.events[..self.farthest].iter();
        events.filter(|(_, event)| matches!(event, Event::Returned(_))).count()
    }

    fn follow(
        &mut self,
        mut at: usize,
        mut config: Config,
        budget: &mut Budget,
    ) -> Result<Followed, Exhausted> {
        let from = at;
        let followed = loop {
            let Some((_, event)) = self.tape.events.get(at) else { break Followed::End };
            match *event {
                Event::Offered(_) => {}
                Event::Invoked(number) => {
                    let item = self.tape.item(number);
                    match item.value.cmp(&config.sum) {
                        _ if !item.is_read => insert(&mut config.open, number),
                        std::cmp::Ordering::Less => break Followed::Impossible,
                        std::cmp::Ordering::Equal => self.order.push(item.place),
                        std::cmp::Ordering::Greater => insert(&mut config.reads, number),
                    }
                }
                Event::Returned(number) => {
                    let waiting = if self.tape.item(number).is_read { &config.reads } else { &config.open };
                    if waiting.binary_search(&number).is_ok() {
                        break Followed::Stuck(at, config);
                    }
                }
            }
            at += 1;
        };
        self.farthest = self.farthest.max(at);
        budget.spend((at - from) as u64 + 1, self.bytes())?;
        Ok(followed)
    }

    /// Comes to a return that has no place yet, unless it has been there with the same.
    fn reach(&mut self, at: usize, config: Config) {
        let bytes = config.bytes();
        if self.tried.insert((at, config.clone())) {
            self.tried_bytes += bytes + size_of::<usize>();
            let placed = self.order.len();
            self.stack.push(Frame { at, config, placed, is_tried: false, ways: None });
        }
    }

    /// Returns the next alternative at a return: the event at which to resume, and the configuration there.
    fn go_on(
        &mut self,
        frame: &mut Frame,
        budget: &mut Budget,
    ) -> Result<Option<(usize, Config)>, Exhausted> {
        let Event::Returned(returning) = self.tape.events[frame.at].1 else {
            unreachable!("a frame stands at a return")
        };
        let item = self.tape.item(returning);
        let ceiling = self.ceilings[frame.at + 1];
        let next_read = frame.config.reads.first().map(|read| self.tape.item(*read).value);
        if !item.is_read && !std::mem::replace(&mut frame.is_tried, true) {
            let sum = frame.config.sum + item.value;
            if sum <= next_read.map_or(ceiling, |next| next.min(ceiling)) {
                let mut config = frame.config.clone();
                config.open.retain(|open| *open != returning);
                self.order.push(item.place);
                self.rise_to(sum, &mut config);
                return Ok(Some((frame.at + 1, config)));
            }
        }
        let Some(sum) = next_read.filter(|next| *next <= ceiling) else { return Ok(None) };
        let bytes = self.bytes();
        let mut ways = frame.ways.take().unwrap_or_else(|| self.ways_to(sum, frame, returning));
        while ways.subsets.advance(budget, bytes)? {
            if ways.unknown_in(self.tape) <= ways.room {
                let mut config = frame.config.clone();
                ways.place(self.tape, &mut config, &mut self.order);
                self.rise_to(sum, &mut config);
                frame.ways = Some(ways);
                return Ok(Some((frame.at, config)));
            }
        }
        Ok(None)
    }

    /// The additions have their places: so do the open reads that show their sum.
    fn rise_to(&mut self, sum: i64, config: &mut Config) {
        config.sum = sum;
        let shows_it = |read: &&u32| self.tape.item(**read).value == sum;
        let count = config.reads.iter().take_while(shows_it).count();
        self.order.extend(config.reads.drain(..count).map(|read| self.tape.item(read).place));
    }

    /// The sets of open additions that lead to the next read, but for the one that is returning.
    fn ways_to(&self, sum: i64, frame: &Frame, returning: u32) -> Ways {
        let (event, config) = (self.tape.events[frame.at].0, &frame.config);
        let (mut supplies, mut pools, mut starts) = (Vec::new(), Vec::new(), Vec::new());
        let rooms = config.reads.iter().map(|read| self.rooms[*read as usize]);
        let mut room = rooms.fold(self.rooms_to_come[frame.at + 1], i64::min);
        for (number, (pool, used)) in (0..).zip(self.tape.pools.iter().zip(&config.used)) {
            room -= pool.amount * i64::from(*used);
            let offered = pool.offers.partition_point(|(invoked, _)| *invoked < event);
            let count = offered as u32 - used;
            if count > 0 {
                supplies.push(Supply { amount: pool.amount, count });
                pools.push(number);
            }
        }
        let unknown = supplies.len();
        for (place, open) in config.open.iter().enumerate().filter(|(_, open)| **open != returning) {
            let amount = self.tape.item(*open).value;
            match supplies[unknown..].last_mut().filter(|supply| supply.amount == amount) {
                Some(supply) => supply.count += 1,
                // What adds nothing leads nowhere.
                None if amount > 0 => {
                    supplies.push(Supply { amount, count: 1 });
                    starts.push(place);
                }
                None => {}
            }
        }
        Ways { subsets: Subsets::new(supplies, unknown, sum - config.sum), pools, starts, room }
    }

    fn bytes(&self) -> usize {
        self.tape.bytes() + self.tried_bytes + self.order.len() * size_of::<u32>()
    }
}

impl Ways {
    /// What the additions of unknown outcome make up.
    fn unknown_in(&self, tape: &Tape) -> i64 {
        let amount = |pool: &u32| tape.pools[*pool as usize].amount;
        self.pools
            .iter()
            .zip(self.subsets.taken())
            .map(|(pool, count)| amount(pool) * i64::from(*count))
            .sum()
    }

    /// Gives the additions their places.
    fn place(&self, tape: &Tape, config: &mut Config, order: &mut Vec<u32>) {
        let (unknown, returning) = self.subsets.taken().split_at(self.pools.len());
        for (pool, count) in self.pools.iter().zip(unknown) {
            let used = &mut config.used[*pool as usize];
            let offers = &tape.pools[*pool as usize].offers[*used as usize..];
            order.extend(offers.iter().take(*count as usize).map(|(_, place)| place));
            *used += count;
        }
        for (start, count) in self.starts.iter().zip(returning).rev() {
            let placed = config.open.drain(*start..start + *count as usize);
            order.extend(placed.map(|number| tape.item(number).place));
        }
    }
}

fn insert(numbers: &mut Vec<u32>, number: u32) {
    let at = numbers.partition_point(|other| *other < number);
    numbers.insert(at, number);
}
