//! What a power loss can leave of one file. `docs/testbed/DISK.md` states the rules and their sources.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::contents::{Change, Contents};
use super::disk::Inode;
use super::pages::{Pages, split};
use crate::kernel::abi::PAGE;
use crate::kernel::interface::{DiskModel, Loss, LossKind};
use crate::kernel::waiting::Random;
use crate::stored::CHANGE_POSITIONS;

/// Each random power loss keeps one of these shares of a file's unsynced sectors.
const KEPT_PERCENT: [u64; 4] = [10, 50, 90, 100];
/// The contents of a block that a [`LossKind::Garbage`] exposes.
pub(super) const GARBAGE: u8 = 0xa5;
/// The states of a file with more unsynced sectors than this are never listed.
const LISTED_STEPS_MAX: usize = 4_096;
/// A sample loses at most this many ranges of a file.
const SAMPLED_RANGES_MAX: u64 = 16;

/// The [position](Loss) at which the change with a number begins.
pub(super) fn position(change: u64) -> u64 {
    change * CHANGE_POSITIONS
}

/// A write within one sector, or a new length.
struct Step<'a> {
    position: u64,
    /// Where the bytes go, or the new length.
    offset: usize,
    bytes: Option<&'a [u8]>,
    /// Whether it is a write that extends the file.
    appends: bool,
}

impl Step<'_> {
    /// Whether it is the first of a write, or of a page.
    fn begins_change(&self) -> bool {
        self.position.is_multiple_of(CHANGE_POSITIONS)
    }

    fn end(&self) -> usize {
        self.offset + self.bytes.map_or(0, <[u8]>::len)
    }
}

/// The steps that have reached the disk.
struct Choice {
    /// The file gets the length that it had after this many steps.
    sized: usize,
    is_kept: Vec<bool>,
    /// Whether that length cannot be on the disk without a step.
    is_needed: Vec<bool>,
    /// The lost truncations before this step have cleared the rest of their pages.
    cleared: usize,
}

/// The unsynced changes of a file.
pub(super) struct Unsynced<'a> {
    file: Inode,
    durable: &'a Pages,
    steps: Vec<Step<'a>>,
    model: DiskModel,
    sector: usize,
    /// The position after the last step.
    end: u64,
    /// No tail of zeros begins before this position.
    first_zeros: u64,
}

impl<'a> Unsynced<'a> {
    pub fn new(file: Inode, contents: &'a Contents, model: DiskModel, sector: usize) -> Self {
        let (mut steps, mut length) = (Vec::new(), contents.durable.length);
        for (number, change) in &contents.unsynced {
            match change {
                Change::Resize(new) => {
                    length = *new;
                    steps.push(Step {
                        position: position(*number),
                        offset: length,
                        bytes: None,
                        appends: false,
                    });
                }
                Change::Write(offset, bytes) => {
                    for part in split(*offset..offset + bytes.len(), sector) {
                        steps.push(Step {
                            position: position(*number) + (part.start - offset) as u64,
                            offset: part.start,
                            bytes: Some(&bytes[part.start - offset..][..part.len()]),
                            appends: part.end > length,
                        });
                        length = length.max(part.end);
                    }
                }
            }
        }
        let end = contents.unsynced.last().map_or(0, |(number, _)| position(number + 1));
        // A direct write extends the file only after its data has been written.
        let first_zeros = if model == DiskModel::Linux { position(contents.direct_changes) } else { 0 };
        Self { file, durable: &contents.durable, steps, model, sector, end, first_zeros }
    }

    pub fn len(&self) -> usize {
        self.steps.len()
    }

    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// The loss of a range of steps.
    fn loss(&self, kind: LossKind, steps: Range<usize>) -> Loss {
        let at = |place: usize| self.steps.get(place).map_or(self.end, |step| step.position);
        Loss { kind, file: self.file, from: at(steps.start), to: at(steps.end) }
    }

    fn loss_from(&self, kind: LossKind, first: usize) -> Loss {
        self.loss(kind, first..self.steps.len())
    }

    pub fn everything(&self) -> Loss {
        self.loss_from(LossKind::Changes, 0)
    }

    /// The steps that must be on the disk if the first `count` appends are.
    fn needed(&self, count: usize) -> Vec<bool> {
        let (mut is_needed, mut sectors) = (vec![false; self.steps.len()], BTreeSet::new());
        let count = if self.model == DiskModel::Linux { count } else { 0 };
        for (place, step) in self.steps[..count].iter().enumerate().rev() {
            sectors.extend(step.appends.then_some(step.offset / self.sector));
            is_needed[place] = sectors.contains(&(step.offset / self.sector));
        }
        is_needed
    }

    /// The state nearest to `losses` that the model allows.
    fn choose(&self, losses: &[Loss]) -> Choice {
        let place = |position: u64| self.steps.partition_point(|step| step.position < position);
        let (mut sized, mut zeros, mut cleared) = (self.steps.len(), self.steps.len(), 0);
        let mut is_kept = vec![true; self.steps.len()];
        for loss in losses {
            let range = place(loss.from)..place(loss.to.max(loss.from));
            match loss.kind {
                LossKind::Changes | LossKind::Torn | LossKind::Length => sized = sized.min(range.start),
                LossKind::Zeros => zeros = zeros.min(range.start),
                LossKind::Tail => cleared = cleared.max(range.end),
                _ => {}
            }
            if matches!(loss.kind, LossKind::Changes | LossKind::Torn | LossKind::Data) {
                is_kept[range].fill(false);
            }
        }
        // The writes to one sector reach the disk in order.
        let (is_needed, mut behind) = (self.needed(sized.min(zeros)), BTreeSet::new());
        for (place, step) in self.steps.iter().enumerate().filter(|(_, step)| step.bytes.is_some()) {
            let is_lost = !is_kept[place] || (step.appends && place >= zeros);
            behind.extend((is_lost && !is_needed[place]).then_some(step.offset / self.sector));
            is_kept[place] = !behind.contains(&(step.offset / self.sector));
        }
        Choice { sized, is_kept, is_needed, cleared }
    }

    /// Returns the file, and the kept writes that have changed a byte of it. `filler` gives the bytes of new blocks.
    fn apply(&self, choice: &Choice, mut filler: impl FnMut(usize) -> Vec<u8>) -> (Pages, Vec<usize>) {
        let (mut pages, mut effective) = (self.durable.clone(), Vec::new());
        // After a lost truncation, later writes beyond it belong to other blocks than those of the old file.
        let mut limit = usize::MAX;
        for (place, step) in self.steps.iter().enumerate() {
            let Some(bytes) = step.bytes else {
                if place < choice.sized {
                    pages.resize(step.offset);
                    continue;
                }
                // The file keeps the block in which the truncation ends.
                let end =
                    if place < choice.cleared { step.offset.next_multiple_of(PAGE) } else { step.offset };
                pages.write(
                    step.offset,
                    &vec![0; end.min(pages.length).min(limit).saturating_sub(step.offset)],
                );
                if self.model == DiskModel::Linux {
                    limit = limit.min(end);
                }
                continue;
            };
            let grown = pages.length.max(step.offset)..step.end();
            if place < choice.sized && !grown.is_empty() {
                pages.write(grown.start, &filler(grown.len()));
            }
            let fitting = &bytes[..pages.length.min(limit).saturating_sub(step.offset).min(bytes.len())];
            if choice.is_kept[place] {
                effective.extend((!pages.has(step.offset, fitting)).then_some(place));
                pages.write(step.offset, fitting);
            }
        }
        (pages, effective)
    }

    fn evaluate(&self, losses: &[Loss]) -> (Choice, Pages, Vec<usize>) {
        let has_garbage =
            self.model == DiskModel::Posix && losses.iter().any(|loss| loss.kind == LossKind::Garbage);
        let choice = self.choose(losses);
        let (pages, effective) =
            self.apply(&choice, |count| vec![if has_garbage { GARBAGE } else { 0 }; count]);
        (choice, pages, effective)
    }

    /// The file after some of its losses.
    pub fn after(&self, losses: &[Loss]) -> Pages {
        if losses.contains(&self.everything()) { self.durable.clone() } else { self.evaluate(losses).1 }
    }

    /// The file after a random power loss. Digests depend on the order of the random choices.
    pub fn after_random_loss(&self, random: &mut Random) -> Pages {
        if self.is_empty() {
            return self.durable.clone();
        }
        let percent = KEPT_PERCENT[random.below(KEPT_PERCENT.len() as u64) as usize];
        let mut kept =
            |count: usize| if random.percent(percent) { count } else { random.below(count as u64) as usize };
        let (sized, mut remaining) = (kept(self.steps.len()), BTreeMap::<usize, usize>::new());
        let sector = |step: &Step<'_>| step.bytes.map(|_| step.offset / self.sector);
        self.steps.iter().filter_map(sector).for_each(|sector| *remaining.entry(sector).or_default() += 1);
        remaining.values_mut().for_each(|count| *count = kept(*count));
        let is_needed = self.needed(sized);
        let is_kept = self.steps.iter().zip(&is_needed).map(|(step, is_needed)| {
            let count = sector(step).and_then(|sector| remaining.get_mut(&sector));
            count.is_some_and(|count| std::mem::replace(count, count.saturating_sub(1)) > 0) || *is_needed
        });
        let (is_kept, exposes_garbage) = (is_kept.collect(), random.percent(50));
        let filler =
            |count| (0..count).map(|_| if exposes_garbage { random.below(256) as u8 } else { 0 }).collect();
        self.apply(&Choice { sized, is_kept, is_needed, cleared: 0 }, filler).0
    }

    fn places(&self, is_wanted: impl Fn(&Step<'_>) -> bool) -> Vec<usize> {
        (0..self.steps.len()).filter(|place| is_wanted(&self.steps[*place])).collect()
    }

    /// The steps at which a tail of zeros can begin.
    fn zero_tails(&self) -> Vec<usize> {
        self.places(|step| step.appends && step.begins_change() && step.position >= self.first_zeros)
    }

    /// The losses that let each truncation from a step on clear the rest of its page.
    fn cleared_tails(&self, first: usize) -> impl Iterator<Item = Loss> {
        let places = self.places(|step| step.bytes.is_none() && !step.offset.is_multiple_of(PAGE));
        places.into_iter().filter(move |it| *it >= first).map(|it| self.loss(LossKind::Tail, it..it + 1))
    }

    /// The losses that lead to each state of the file, unless there are more than `most`. Some states may be equal.
    pub fn all_losses(&self, most: usize) -> Option<Vec<Vec<Loss>>> {
        let mut lengths = self.places(|step| step.appends || step.bytes.is_none());
        lengths.push(self.steps.len());
        if self.steps.len() > LISTED_STEPS_MAX.max(most) || lengths.len() > most {
            return None;
        }
        let (tails, mut all) = (self.zero_tails(), Vec::new());
        for sized in lengths.into_iter().rev() {
            let step = self.steps.get(sized);
            let before = tails.iter().rev().filter(|first| **first < sized);
            let fillers: Vec<Loss> = match self.model {
                DiskModel::Posix => before.take(1).map(|_| self.loss_from(LossKind::Garbage, 0)).collect(),
                DiskModel::Linux if step.is_some_and(|step| !step.begins_change()) => Vec::new(),
                DiskModel::Linux => before.map(|first| self.loss_from(LossKind::Zeros, *first)).collect(),
            };
            let length = step.map(|_| self.loss_from(LossKind::Length, sized));
            let cleared: Vec<_> = or_none(self.cleared_tails(sized)).collect();
            for (filler, tail) in or_none(fillers).flat_map(|it| cleared.iter().map(move |tail| (it, *tail)))
            {
                let mut states = vec![[length, filler, tail].into_iter().flatten().collect::<Vec<_>>()];
                let ((choice, _, effective), mut sectors) = (self.evaluate(&states[0]), BTreeMap::new());
                for place in effective.into_iter().filter(|place| !choice.is_needed[*place]) {
                    let options = sectors.entry(self.steps[place].offset / self.sector).or_insert(vec![None]);
                    options.push(Some(self.loss(LossKind::Data, place..place + 1)));
                }
                for options in sectors.into_values() {
                    (all.len() + states.len() * options.len() <= most).then_some(())?;
                    let extend = |state: &Vec<Loss>, loss: &Option<Loss>| [state, loss.as_slice()].concat();
                    states =
                        options.iter().flat_map(|it| states.iter().map(|state| extend(state, it))).collect();
                }
                all.append(&mut states);
                (all.len() <= most).then_some(())?;
            }
        }
        Some(all)
    }

    /// Splits the steps into the ranges that begin with a step for which `begins` holds, given the one before it.
    fn groups(&self, begins: impl Fn(&Step<'_>, &Step<'_>) -> bool) -> Vec<Range<usize>> {
        let starts =
            (0..self.steps.len()).filter(|at| *at == 0 || begins(&self.steps[at - 1], &self.steps[*at]));
        let bounds: Vec<usize> = starts.chain([self.steps.len()]).collect();
        bounds.windows(2).map(|pair| pair[0]..pair[1]).collect()
    }

    /// The ranges of writes that each continue the one before.
    fn runs(&self) -> Vec<Range<usize>> {
        self.groups(|last, next| last.bytes.is_none() || next.bytes.is_none() || last.end() != next.offset)
    }

    /// The losses of single writes, and of all but one, for `width` of the writes.
    pub fn single_writes(&self, width: usize) -> Vec<Vec<Loss>> {
        let (count, mut all) = (self.steps.len(), Vec::new());
        let pages = self.groups(|_, next| next.begins_change());
        for write in some_of(&self.runs(), width).into_iter().chain(some_of(&pages, width)) {
            let others =
                [self.loss(LossKind::Data, 0..write.start), self.loss(LossKind::Data, write.end..count)];
            all.push(vec![self.loss(LossKind::Changes, write)]);
            all.push([&[self.loss_from(LossKind::Length, 0)], &others[..]].concat());
            all.push(others.into());
        }
        all
    }

    /// The losses that tear the last writes at `width` places.
    pub fn torn_writes(&self, width: usize) -> Vec<Vec<Loss>> {
        let (Some(run), effective) = (self.runs().pop(), self.evaluate(&[]).2) else { return Vec::new() };
        let is_cut = |place: &usize| self.steps[*place].appends || effective.binary_search(place).is_ok();
        let (cuts, mut all) = (run.clone().filter(is_cut).collect::<Vec<_>>(), Vec::new());
        for cut in some_of(&cuts, width).into_iter().chain(cuts.get(1).copied()) {
            all.push(vec![self.loss_from(LossKind::Changes, cut)]);
            all.push(vec![self.loss(LossKind::Data, run.start..cut)]);
            all.push(vec![self.loss(LossKind::Data, cut..cut + 1)]);
        }
        all
    }

    /// The losses that keep the length without the data, from `width` places on. With `is_large`, they cover a whole page.
    pub fn missing_data(&self, width: usize, is_large: bool) -> Vec<Vec<Loss>> {
        let appends = self.places(|step| step.appends);
        let length = appends.last().map_or(0, |last| self.steps[*last].end());
        let mut tails = self.zero_tails();
        tails.retain(|it| !is_large || self.steps[*it].offset.next_multiple_of(PAGE) + PAGE <= length);
        let tails = some_of(&tails, width).into_iter().map(|first| self.loss_from(LossKind::Zeros, first));
        let garbage = (self.model == DiskModel::Posix).then(|| self.loss_from(LossKind::Garbage, 0));
        tails.flat_map(|zeros| [vec![zeros]].into_iter().chain(garbage.map(|it| vec![zeros, it]))).collect()
    }

    /// The losses of `width` truncations that still clear the rest of their pages.
    pub fn torn_truncations(&self, width: usize) -> Vec<Vec<Loss>> {
        let tails = some_of(&self.cleared_tails(0).collect::<Vec<_>>(), width);
        tails.into_iter().map(|tail| vec![Loss { kind: LossKind::Length, ..tail }, tail]).collect()
    }

    /// Random losses.
    pub fn sample(&self, random: &mut Random) -> Vec<Loss> {
        let (count, tails, mut losses) = (self.steps.len() as u64, self.zero_tails(), Vec::new());
        if random.percent(40) {
            losses.push(self.loss_from(LossKind::Length, random.below(count) as usize));
        } else if random.percent(25) {
            let first = tails.get(random.below(tails.len() as u64) as usize);
            losses.extend(first.map(|first| self.loss_from(LossKind::Zeros, *first)));
        }
        let ranges = random.below(count.min(SAMPLED_RANGES_MAX) + 1);
        for _ in 0..ranges {
            let start = random.below(count);
            let end = count.min(start + 1 + random.below(count / ranges));
            losses.push(self.loss(LossKind::Data, start as usize..end as usize));
        }
        let has_garbage = self.model == DiskModel::Posix && random.percent(50);
        losses.extend(has_garbage.then(|| self.loss_from(LossKind::Garbage, 0)));
        losses
    }
}

fn or_none(losses: impl IntoIterator<Item = Loss>) -> impl Iterator<Item = Option<Loss>> {
    [None].into_iter().chain(losses.into_iter().map(Some))
}

/// At most `most` items, the last one first. Half of them are the last ones, and the others are spread from the first one on.
pub(super) fn some_of<T: Clone>(items: &[T], most: usize) -> Vec<T> {
    let (older, recent) = items.split_at(items.len().saturating_sub(most.div_ceil(2)));
    let spread = older.len().min(most / 2);
    recent
        .iter()
        .rev()
        .chain((0..spread).map(|place| &older[place * older.len() / spread]))
        .cloned()
        .collect()
}
