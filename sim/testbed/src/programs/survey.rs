//! Lists the crashes that a test should try at the crash points of one execution.

use std::collections::BTreeMap;

use eraft_testbed_os::kernel::{self, DiskChange, DiskNotes, Kernel, Loss, States, Wanted};
use eraft_testbed_os::process::renew_time_limit;

use super::crash_watch::{Cause, HOST, Point};
use crate::execution::test::seconds_max;
use crate::plan::crash::{Crash, Survey, is_disk_error};
use crate::plan::{FaultKind, MS};
use crate::recording::crash::{Candidate, CrashReport, Listed, SeenStates};
use crate::recording::observer::Observer;
use crate::rng::Rng;
use crate::warnings::Id;

/// All states of a point are tried if it has at most this many.
const FEW: usize = 32;
/// The extreme states concern this many files, writes and changes to directories. The states of the points before a peak come
/// back there.
const PEAK_WIDTH: usize = 48;
const WIDTH: usize = 4;
/// A survey lists about this many crashes and losses, which bounds its memory and the wait for the first result.
const LISTED_MAX: usize = 4_096;
/// Large states take long to list, so this many of their sectors count like one loss.
const SECTORS_PER_LOSS: usize = 64;

pub(super) struct Surveyor {
    survey: Survey,
    origin: u64,
    listed: Vec<Listed>,
    /// Repeated states must not use up this list. The sweep, which is another process, drops those of earlier lists.
    seen: SeenStates,
    /// For each disk, the position in `listed` of the last point that can leave it.
    last_places: BTreeMap<u64, usize>,
    size: usize,
    has_stores: bool,
    report: CrashReport,
    /// A point that only output has caused, with its time and states. It counts unless more output follows immediately.
    pending: Option<(u64, u64, u64, Option<States>)>,
}

impl Surveyor {
    pub fn new(survey: Survey, origin: u64) -> Self {
        let (listed, seen, last_places, size, has_stores, report, pending) = Default::default();
        Self { survey, origin, listed, seen, last_places, size, has_stores, report, pending }
    }

    /// `progress` tells the points apart at which the check learns different things about the command.
    pub fn visit(&mut self, kernel: &mut Kernel, number: u64, point: &Point, progress: u64) {
        let now_ms = (kernel::now() - self.origin) / MS;
        self.report.last_ms = now_ms;
        self.has_stores |= point.has(Cause::Changed(DiskChange::Store));
        self.report.operations += point
            .causes
            .iter()
            .filter(|it| **it == Cause::Changed(DiskChange::Store) || it.is_operation())
            .count() as u64;
        if is_disk_error(self.survey.kind) {
            return self.add_errors(kernel, number, point);
        }
        let is_output = point.causes == [Cause::Output];
        match self.pending.take() {
            Some((at_ms, _, _, states)) if is_output && at_ms == now_ms => {
                self.pending = Some((now_ms, number, progress, states));
                return;
            }
            Some((_, number, progress, states)) => self.add_states(number, progress, states),
            None => {}
        }
        let states = self.is_listed(number).then(|| self.states(kernel, number, point));
        match is_output {
            true => self.pending = Some((now_ms, number, progress, states)),
            false => self.add_states(number, progress, states),
        }
    }

    fn is_listed(&mut self, number: u64) -> bool {
        if self.size > LISTED_MAX {
            self.report.next_point.get_or_insert(number);
        }
        number >= self.survey.first_point && self.report.next_point.is_none()
    }

    fn states(&self, kernel: &mut Kernel, number: u64, point: &Point) -> States {
        renew_time_limit(seconds_max());
        let Survey { kind, is_thorough, samples, .. } = self.survey;
        let (few, width) = (FEW.max(samples as usize), if point.is_peak() { PEAK_WIDTH } else { WIDTH });
        let wanted = match (kind == FaultKind::Kill, is_thorough) {
            (true, false) => Wanted::Kill,
            (true, true) if point.has(Cause::Changed(DiskChange::Write)) => Wanted::Tears { few },
            (true, true) => return States { is_complete: true, ..States::default() },
            (false, false) => Wanted::Corners,
            (false, true) => Wanted::Power { few, width, samples, seed: Rng::new(number, "states").bits() },
        };
        kernel.crash_states(HOST, wanted)
    }

    fn add_states(&mut self, point: u64, progress: u64, states: Option<States>) {
        self.report.points += 1;
        let Some(States { list, is_complete, sectors }) = states else { return };
        self.size += list.len() * sectors / SECTORS_PER_LOSS;
        let candidate =
            |(disk, losses)| Candidate { disk, progress, crash: Crash { point, losses, ..Crash::default() } };
        self.add(list.into_iter().map(candidate).collect(), is_complete);
    }

    /// The fault of an operation begins at the point before it.
    fn add_errors(&mut self, kernel: &Kernel, number: u64, point: &Point) {
        let is_full = self.survey.kind == FaultKind::DiskFull;
        let can_fail = if is_full { Cause::needs_space } else { Cause::is_operation };
        if !point.causes.iter().copied().any(can_fail) {
            return;
        }
        self.report.points += 1;
        if self.is_listed(number) {
            let half = point.written as u64 / 2;
            let variants = match is_full && self.survey.is_thorough {
                true => vec![(half, false), (half, true), (0, true)],
                false => vec![(0, false)],
            };
            // The names that a failed sync was to commit can reach the disk or not.
            let names =
                if point.has(Cause::Synced) { kernel.disk_notes(HOST).synced_names } else { Vec::new() };
            let variants = variants.into_iter().flat_map(|it| [(it, Vec::new()), (it, names.clone())]);
            let crash = |((space, is_brief), losses): ((u64, bool), Vec<Loss>)| {
                let flags = [space > 0, is_brief, losses.is_empty()];
                let disk = flags.into_iter().fold(number, |bits, flag| bits << 1 | u64::from(flag));
                Candidate {
                    disk,
                    progress: 0,
                    crash: Crash { point: number - 1, space, is_brief, losses, ..Crash::default() },
                }
            };
            self.add(variants.map(crash).collect(), true);
        }
    }

    fn add(&mut self, mut crashes: Vec<Candidate>, is_complete: bool) {
        let place = self.listed.len();
        let corners = crashes.iter().filter(|_| self.survey.lists_recurring);
        let recurs =
            |it: &&Candidate| self.last_places.insert(it.disk, place).is_some_and(|last| last + 1 < place);
        let recurring: Vec<_> = corners.filter(recurs).cloned().collect();
        self.seen.keep_new(&mut crashes);
        self.size += crashes.iter().chain(&recurring).map(|it| 1 + it.crash.losses.len()).sum::<usize>();
        self.listed.push(Listed { crashes, recurring, is_complete });
    }

    /// Warns of the states that the crash points cannot show.
    fn add_warnings(&mut self, notes: DiskNotes, observer: &mut Observer) {
        let omission = match (self.survey.kind, notes.large_mapping) {
            (FaultKind::Crash | FaultKind::Kill, Some(path)) => Some(Id::LargeMapping.with(format!(
                "the mapped file {path} is larger than 256 KiB, so no crash comes between two of its stores unless a file \
                 operation or output lies between them; test with a smaller file"
            ))),
            (FaultKind::Kill, None) if self.has_stores => Some(
                Id::MappedStores.with("no kill comes between two stores to a mapped file, unless a system call lies between them"),
            ),
            _ => None,
        };
        self.report.is_partial = omission.is_some();
        let crossing = notes.crossing.map(|[from, to]| {
            Id::CrossDeviceRename.with(format!(
                "a file is renamed or linked from {from} to {to}, which is atomic here; on many machines these are different \
                 file systems, so the call fails and `mv` copies instead; create the file in its final directory"
            ))
        });
        omission.into_iter().chain(crossing).for_each(|warning| observer.warn(warning));
    }

    /// The list becomes the attachment.
    pub fn finish(mut self, notes: DiskNotes, observer: &mut Observer) -> Result<(), String> {
        self.add_warnings(notes, observer);
        let outcome = &mut observer.outcome;
        if let Some((_, number, progress, states)) = self.pending.take() {
            self.add_states(number, progress, states);
        }
        outcome.attachment = serde_json::to_vec(&self.listed).map_err(|error| error.to_string())?;
        outcome.crash = self.report;
        Ok(())
    }
}
