//! Runs the command of a crash test from one crash point to the next, and applies the plan's fault at one of them.
//!
//! Every run halts at every point, so all runs of a test share one execution until their faults.

use std::path::PathBuf;
use std::process::ExitStatus;

use super::crash_watch::{Cause, FULL, FULL_ERRORS, HOST, OUTPUT_FILE, Point, STATUS_FILE, Shortage, Watch};
use super::inbox::FIRST_LABEL;
use super::lines::Tail;
use super::supervisor::Programs;
use super::survey::Surveyor;
use crate::execution::faults::Step;
use crate::hosts::{Driver, processes};
use crate::lock::lock;
use crate::plan::crash::Crash;
use crate::plan::{Fault, FaultKind, MS};
use crate::recording::observer::Observer;
use crate::recording::outcome::Entry;
use crate::warnings::Id;
use eraft_testbed_os::kernel::{self, DiskChange, DiskEffect, DiskFault};

/// The files from which the check learns what the command had printed, and its exit status if it had exited.
const DIRECTORY: &str = "/run/crash";
/// The simulated time for which background processes may outlive the command.
const BACKGROUND_SECONDS: u64 = 60;
/// A server from the setup counts as idle once it has changed no file for this time.
const IDLE: u64 = 10_000 * MS;
/// A survey reports this much of the command's output.
const REPORTED_BYTES_MAX: usize = 1 << 20;

/// The file that the command is rewriting in place.
struct Rewrite {
    path: String,
    truncation: Entry,
}

impl Driver<'_, Programs<'_>> {
    fn watch<T>(&self, body: impl FnOnce(&mut Watch) -> T) -> T {
        body(lock(&self.supervisor.run.watch).get_or_insert_default())
    }

    fn note(&self, kind: &str, text: &str) {
        self.shared.observe(|observer| observer.note(self.shared.node(HOST), kind, text));
    }

    /// Takes the place of [`Driver::run_plan`].
    pub(super) fn run_crash(&mut self, crash: &Crash) -> Result<(), String> {
        let (plan, origin) = (self.plan, kernel::now());
        let label = FIRST_LABEL + plan.invocations[0].id;
        self.shared.observe(|observer| observer.begin_plan(plan));
        self.watch(|watch| watch.label = label);
        self.kernel.watch_crash_points(HOST, true);
        let mut surveyor = crash.survey.map(|survey| Surveyor::new(survey, origin));
        let (mut point, mut ended_at, mut stores) = (Point::default(), None, self.kernel.hash_stores(HOST));
        let (mut is_down, mut rewrite) = (None, None);
        let (mut shortage, mut changed_at, copies) = (Shortage::default(), origin, self.copies(crash));
        for number in 0.. {
            match plan.faults.first().filter(|_| number == crash.point) {
                Some(fault) if matches!(fault.kind, FaultKind::Crash | FaultKind::Kill) => {
                    // A crash at point 0 leaves the state from before the command.
                    self.supervisor.runner.iter_mut().for_each(|it| it.cancel_workloads());
                    is_down = Some(fault);
                    break;
                }
                Some(fault) => self.fail_disk(fault, crash),
                None if crash.claimed_output.is_some() => {
                    self.supervisor.runner.iter_mut().for_each(|it| it.cancel_workloads());
                    self.watch(|watch| {
                        watch.output = crash.claimed_output.clone().unwrap_or_default();
                        watch.status = Some(ExitStatus::default());
                    });
                    break;
                }
                None => {}
            }
            let Some(limit) = self.limit(label, origin, ended_at) else { break };
            if !self.run_to_point(limit, &mut shortage)? {
                break;
            }
            point = self.watch(|watch| std::mem::take(&mut watch.next));
            if point.causes.is_empty() {
                self.warn_of_background(label, changed_at);
                break;
            }
            // This also turns the stores into writes.
            if std::mem::replace(&mut stores, self.kernel.hash_stores(HOST)) != stores {
                let store = Cause::Changed(DiskChange::Store);
                if !point.has(store) {
                    point.causes.push(store);
                }
            }
            ended_at = ended_at.or(point.has(Cause::End).then(kernel::now));
            changed_at = if point.changes_files() { kernel::now() } else { changed_at };
            self.follow_files(&point, &mut rewrite);
            if point.has(Cause::DiskError) {
                self.note_error(&point, crash, &mut shortage);
            }
            let progress = self.watch(|watch| watch.progress());
            surveyor.iter_mut().for_each(|it| it.visit(&mut self.kernel, number + 1, &point, progress));
        }
        self.kernel.watch_crash_points(HOST, false);
        self.kernel.release(0);
        self.watch(Watch::remove_colors);
        let mut printed = Tail::default();
        self.watch(|watch| printed.add(&watch.output));
        let reported = if crash.survey.is_some() { REPORTED_BYTES_MAX } else { 0 };
        let output = self.watch(|watch| watch.output.iter().take(reported).copied().collect());
        let has_succeeded = self.watch(|watch| watch.status.is_some_and(|it| it.success()));
        lock(&self.supervisor.run.watch).take().iter().for_each(Watch::install_files);
        self.kernel.probe_directory(HOST, DIRECTORY.as_ref());
        let notes = self.kernel.disk_notes(HOST);
        let (has_returned_error, has_failed_sync) = (notes.has_returned_error, notes.has_failed_sync);
        surveyor.map_or(Ok(()), |it| self.shared.observe(|observer| it.finish(notes, observer)))?;
        self.report_changed(copies);
        let has_server = is_down.is_none() && !has_failed_sync && self.kernel.has_running(HOST);
        self.shared.observe(|Observer { outcome, .. }| {
            outcome.crash.read_output = Some(printed.lines(false));
            outcome.crash.output = output;
            outcome.crash.has_server = has_server;
            outcome.crash.has_ignored_error = has_returned_error && has_succeeded;
            if let Some(Rewrite { path, truncation }) = rewrite {
                outcome.crash.rewritten = Some(path);
                outcome.notes.insert(0, truncation);
            }
        });
        match is_down {
            Some(fault) => self.crash_host(fault, crash, &point),
            // The pages and names of a failed sync stay readable until the page cache is lost.
            None if has_failed_sync && !self.shared.has_failed() => {
                self.kernel.plan_losses(HOST, crash.losses.clone());
                let place = self.faults.add(Fault::new(FaultKind::Crash, 0, 0, vec![self.shared.node(HOST)]));
                self.step(Step::Start(place))?;
                self.step(Step::End(place))
            }
            None => Ok(()),
        }
    }

    /// Records what the report of a failure says about the step that has led to `point`.
    fn follow_files(&self, point: &Point, rewrite: &mut Option<Rewrite>) {
        let notes = self.kernel.disk_notes(HOST);
        if let Some(status) =
            self.watch(|watch| watch.status).filter(|_| notes.has_failed && point.has(Cause::End))
        {
            self.note("call", &format!("has run the command, which {}", processes::describe(status)));
        }
        // A report is about the file at which a disk error has struck. The first errors may have been harmless.
        if notes.has_failed && (rewrite.is_some() || !point.has(Cause::DiskError)) {
            return;
        }
        self.shared.observe(|observer| {
            observer.outcome.crash.synced.extend(notes.last_synced);
            if notes.rewritten.as_ref() != rewrite.as_ref().map(|it| &it.path) {
                *rewrite = notes.rewritten.map(|path| {
                    let truncation =
                        observer.entry(format!("{} has truncated {path} to 0 bytes", self.shared.lane(HOST)));
                    Rewrite { path, truncation }
                });
            }
        });
    }

    /// The time until which the hosts run for the next crash point, unless nothing is left to wait for.
    fn limit(&mut self, label: u32, origin: u64, ended_at: Option<u64>) -> Option<u64> {
        let Some(ended_at) = ended_at else { return Some(u64::MAX / 2) };
        let mut limit = ended_at + BACKGROUND_SECONDS * 1_000 * MS;
        if !self.plan.faults.is_empty() && !self.kernel.has_labelled(HOST, label) {
            // The fault phase ends with the last point of the survey, which has given the setup's servers the whole time.
            limit = limit.min(ended_at.max(origin + self.plan.fault_phase_ms * MS) + IDLE);
        }
        self.kernel.has_running(HOST).then_some(limit.max(kernel::now()))
    }

    fn run_to_point(&mut self, limit: u64, shortage: &mut Shortage) -> Result<bool, String> {
        if let Some(until) = shortage.until.filter(|until| *until < limit) {
            if kernel::now() < until && !self.run_until(until)? {
                return Ok(false);
            } else if kernel::now() >= until {
                shortage.until = None;
                self.kernel.release(0);
                self.shared.observe(|observer| observer.fault_ended(0));
            }
        }
        self.run_until(limit)
    }

    fn warn_of_background(&mut self, label: u32, changed_at: u64) {
        let what = if self.kernel.has_labelled(HOST, label) {
            "a background process was still running"
        } else if kernel::now() - changed_at < IDLE {
            "a process that --setup has started was still changing files"
        } else {
            return;
        };
        let text = format!(
            "{what} {BACKGROUND_SECONDS} s after the command, and is not tested beyond that; make the command wait for it"
        );
        self.shared.observe(|observer| observer.warn(Id::BackgroundProcess.with(text)));
    }

    /// In a survey, the copies of real files that exist before the command, with the times of their last changes.
    fn copies(&self, crash: &Crash) -> Vec<(PathBuf, u64)> {
        let run = &self.supervisor.run;
        // They are installed when the first command starts.
        let is_installed = lock(&run.installed).contains(&HOST);
        let copies =
            run.table(HOST).filter(|_| crash.survey.is_some()).into_iter().flat_map(|it| &it.contents.copies);
        let changed_at = |path| if is_installed { self.kernel.changed_at(HOST, path) } else { Some(0) };
        copies
            .filter(|it| it.bytes.is_some())
            .filter_map(|it| Some((it.path.clone(), changed_at(&it.path)?)))
            .collect()
    }

    fn report_changed(&self, copies: Vec<(PathBuf, u64)>) {
        let changed = copies.iter().filter(|(path, at)| self.kernel.changed_at(HOST, path) != Some(*at));
        let names = changed
            .filter_map(|(path, _)| Some(path.strip_prefix("/data").ok()?.display().to_string()))
            .collect();
        self.shared.observe(|observer| observer.outcome.crash.changed_copies = names);
    }

    /// Records whether the check has read the command's changes and progress, and warns if it has looked for it under a wrong name.
    pub(super) fn check_lookups(&self, observer: &mut Observer) {
        observer.outcome.crash.has_read_progress = self.kernel.has_used_probe(HOST);
        let mut notes = self.kernel.disk_notes(HOST);
        notes.lengths.retain(|path, _| !path.starts_with(DIRECTORY));
        observer.outcome.crash.attention = notes.attention;
        observer.outcome.crash.has_listed = notes.has_listed;
        observer.outcome.crash.lengths = notes.lengths;
        let paths: Vec<_> =
            self.kernel.probed_names(HOST).into_iter().map(|name| format!("{DIRECTORY}/{name}")).collect();
        observer.outcome.crash.read_output.take_if(|_| paths.iter().all(|path| path != OUTPUT_FILE));
        for path in paths.into_iter().filter(|path| path != OUTPUT_FILE && path != STATUS_FILE) {
            let text = format!(
                "the check looks for {path}, which never exists; the files are {OUTPUT_FILE} and {STATUS_FILE}"
            );
            observer.warn(Id::UnknownCrashFile.with(text));
        }
    }

    fn crash_host(&mut self, fault: &Fault, crash: &Crash, point: &Point) -> Result<(), String> {
        self.note("call", &format!("is interrupted after {}", point.describe()));
        let syncs = self.kernel.plan_losses(HOST, crash.losses.clone());
        self.shared.observe(|observer| {
            let report = &mut observer.outcome.crash;
            (report.moment, report.unsynced, report.remaining) =
                (point.describe().to_owned(), syncs.preventing, syncs.remaining)
        });
        self.step(Step::Start(0))?;
        if fault.kind == FaultKind::Kill {
            let torn = self.kernel.tear_write(HOST, &crash.losses);
            torn.inspect(|write| self.note("lost", &format!("never completes the {write}")));
        }
        self.run_until(kernel::now() + fault.duration_ms * MS)?;
        self.step(Step::End(0))
    }

    /// Makes the next operation fail.
    fn fail_disk(&mut self, fault: &Fault, crash: &Crash) {
        let (node, name) = (self.shared.node(HOST), self.shared.lane(HOST));
        let (effect, text) = match crash.space {
            _ if fault.kind == FaultKind::DiskError => {
                (DiskEffect::Error, format!("fail the next file operation of {name}"))
            }
            0 => (DiskEffect::Full, format!("fill the disk of {name}")),
            bytes => {
                (DiskEffect::Fill(bytes as usize), format!("fill the disk of {name} during its next write"))
            }
        };
        self.kernel.add_disk_fault(DiskFault { id: 0, host: HOST, skipped: 0, effect });
        self.shared.observe(|observer| observer.fault_began(0, fault, &[node], &text, false));
    }

    fn note_error(&mut self, point: &Point, crash: &Crash, shortage: &mut Shortage) {
        let is_full = self.plan.faults.iter().any(|fault| fault.kind == FaultKind::DiskFull);
        let error = if is_full { "a short write or ENOSPC" } else { "EIO" };
        self.note("call", &format!("gets a disk error when {} ({error})", point.describe()));
        if shortage.errors == 0 {
            self.shared.observe(|observer| point.describe().clone_into(&mut observer.outcome.crash.moment));
        }
        if is_full {
            shortage.errors += 1;
            if crash.is_brief || shortage.errors == FULL_ERRORS {
                shortage.until = Some(kernel::now());
            } else if shortage.errors == 1 {
                shortage.until = Some(kernel::now() + FULL);
            }
        }
    }
}
