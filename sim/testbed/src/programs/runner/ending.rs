//! Classifies the exit of a command: it is a success, is excused, leaves the run undecided, or fails it.

use std::process::ExitStatus;

use eraft_checker::internal::text::MESSAGE_CHARS_MAX;
use eraft_testbed_os::kernel::{self, Kernel};

use super::{Runner, Running};
use crate::description::commands::{Command, Stage};
use crate::hosts::{Excuse, is_crash, is_error, is_terminated, processes};
use crate::lock::lock;
use crate::plan::MS;
use crate::programs::giving_up::GIVING_UP_STATUS;
use crate::programs::hangs;
use crate::programs::lines::{Tail, shortened};
use crate::recording::observer::WORLD;
use crate::warnings::Id;

/// The range of the pause between two attempts, which grows with the time since the first.
const RETRY_DELAY: (u64, u64) = (20 * MS, 1_000 * MS);
/// The length of an undecided run's evidence and edit together. A longer message would be printed without its middle.
const DOUBT_CHARS_MAX: usize = MESSAGE_CHARS_MAX - 20;

/// How far the faults explain a failure of a command.
enum Explanation {
    None,
    /// The test does not say whether the command has given up. The text tells when it has failed.
    Possible(&'static str),
    Excuse(Excuse),
}

impl Runner<'_> {
    pub(super) fn finish(&mut self, label: u32, result: Result<ExitStatus, String>) {
        let Some(running) = self.running.remove(&label) else { return };
        let command = &self.settings.commands[running.command];
        if command.stage == Stage::Check && self.settings.crash_points.is_some() {
            let lines =
                lock(&self.run.inbox).tails.get(&label).map(|tail| tail.lines(true)).unwrap_or_default();
            self.shared.observe(|observer| observer.outcome.crash.check_output = lines);
        }
        let output = self.take_tail(label);
        let tail = output.with_cause(output.quote());
        let now = kernel::now();
        let status = result.as_ref().ok().copied();
        let is_success = status.is_some_and(|it| it.success());
        let how = result.map_or_else(|error| format!("could not start: {error}"), processes::describe);
        self.draw_end(label, &how);
        let name = &command.name;
        let has_given_up = status.is_some_and(|it| self.declarations.is_giving_up(it, &output));
        let (excuse, open_cause) = match self.explain(&running, status, has_given_up) {
            Explanation::Excuse(excuse) => (Some(excuse), None),
            Explanation::Possible(cause) if !self.declarations.are_complete() => (None, Some(cause)),
            _ => (None, None),
        };
        let (host, shared) = (running.host, &self.shared);
        shared.observe(|observer| match excuse.zip(status) {
            Some((Excuse::GaveUp, _)) => shared.warn_of_excuse(
                observer,
                host,
                Id::GaveUp,
                Excuse::GaveUp,
                &format!("`{name}` {how}{tail}"),
            ),
            // Each run of a crash test has an error, and its check decides.
            Some((excuse, status))
                if self.settings.crash_points.is_some()
                    && excuse == Excuse::DiskError
                    && !shared.has_crashed(host, status) =>
            {
                if !is_success {
                    observer.excuse(excuse);
                }
            }
            Some((excuse, status)) => {
                shared.excuse_exit(observer, host, &format!("`{name}`"), status, excuse)
            }
            None => {}
        });
        let is_open = open_cause.is_some();
        if let Some(cause) = open_cause {
            self.doubt(&running, Id::OutageError, "", &format!("{how} {cause}{tail}"), &output);
        }
        match running.queue {
            _ if is_success => {
                self.record(command, |property| property.evaluate(true));
                self.declarations.add_usual(&output);
                self.warn_of_late_health(&running);
                match running.queue {
                    Some(queue) => _ = self.pop(queue),
                    None => self
                        .shared
                        .observe(|it| it.outcome.behavior.commands_us.push((now - running.since) / 1_000)),
                }
            }
            Some(queue) if excuse.is_some() || is_open => {
                let delay = ((now - running.since) / 4).clamp(RETRY_DELAY.0, RETRY_DELAY.1);
                let retry_at = now + delay.max(self.queues[queue].interval);
                self.queues[queue].retry_at = retry_at;
                if retry_at >= self.deadline(running.since) {
                    self.fail(&running, "", &format!("has not succeeded {}; it {how}{tail}", self.limit()));
                }
            }
            None if is_open || excuse == Some(Excuse::GaveUp) => self.has_unknown_outcome = true,
            None if excuse.is_some() => self.is_interrupted = true,
            None if has_given_up => {
                let has_ready = self.settings.commands.iter().any(|it| it.stage == Stage::Ready);
                let hint = if has_ready {
                    ""
                } else {
                    "; if a server may still have been starting, give it a `ready` command"
                };
                self.fail(
                    &running,
                    "",
                    &format!("has given up although no fault was active; it {how}{tail}{hint}"),
                )
            }
            _ if status.is_some_and(|it| !is_crash(it)) && self.may_have_met_unknown_outcome(&running) => {
                self.doubt(&running, Id::UnknownOutcome, "", &format!("{how}{tail}"), &output)
            }
            None if self.may_have_met_fault(&running) => {
                self.fail(&running, "", &format!("{how}{tail}{}", self.declarations.hint(&output)))
            }
            _ => self.fail(&running, "", &format!("{how}{tail}")),
        }
        if has_given_up
            && excuse.is_some_and(|it| it != Excuse::NotReady)
            && status.and_then(|it| it.code()) != Some(GIVING_UP_STATUS)
        {
            self.given_up.push((running, output));
        }
    }

    /// Checks the earlier output of the commands that have given up. It must wait until each has succeeded after the faults.
    pub fn review_giving_up(&mut self) {
        for (running, output) in std::mem::take(&mut self.given_up) {
            if let Some(objection) = self.declarations.objection(&output) {
                let text = format!("ends with a text of `gives_up`, but {objection}");
                self.doubt(&running, Id::OutageError, "", &text, &output);
            }
        }
    }

    /// Reports that no command follows a workload that has given up, as a singleton, which cannot be repeated.
    pub fn doubt_recovery(&self) {
        if self.has_unknown_outcome && !self.shared.observe(|it| it.has_finding()) {
            let text =
                "a workload has given up, and no later command has shown that the programs have recovered";
            let edit = "add a `check`, or an `eventually_` command to the template";
            self.shared.observe(|observer| observer.doubt(WORLD, "", Id::NoSuccess.with(text), edit));
        }
    }

    /// `status` is missing if the command could not start.
    fn explain(&self, running: &Running, status: Option<ExitStatus>, has_given_up: bool) -> Explanation {
        let Running { host, since, .. } = *running;
        let (is_workload, is_crash_test) = (running.queue.is_none(), self.settings.crash_points.is_some());
        if self.settings.commands[running.command].stage == Stage::Ready {
            return Explanation::Excuse(Excuse::NotReady);
        }
        if self.is_outside_faults(running) {
            return Explanation::None;
        }
        if is_workload && status.is_some_and(|it| self.run.passes_on_kill(host, since, it)) {
            return Explanation::Excuse(Excuse::ChildKilled);
        }
        // Disk errors and `SIGTERM` would excuse a workload's failed assertion too, so it must declare these failures.
        let is_undeclared = is_workload
            && !is_crash_test
            && !has_given_up
            && status.is_some_and(|it| is_error(it) && !is_terminated(it));
        let unless_undeclared = |excuse, cause| {
            if is_undeclared { Explanation::Possible(cause) } else { Explanation::Excuse(excuse) }
        };
        match self.shared.excuse_of(host) {
            Some(Excuse::DiskError) if is_crash_test || self.run.has_met_disk_error(host, since) => {
                unless_undeclared(Excuse::DiskError, "after an injected disk error")
            }
            Some(Excuse::Shutdown) => unless_undeclared(Excuse::Shutdown, "during the shutdown of its host"),
            _ if has_given_up && self.may_have_met_fault(running) => Explanation::Excuse(Excuse::GaveUp),
            _ if status.is_some_and(|it| self.run.fails_during_outage(since, it)) => {
                Explanation::Possible("during or soon after a long outage")
            }
            _ => Explanation::None,
        }
    }

    /// Whether a command is one of those before and after the faults, which no fault excuses.
    fn is_outside_faults(&self, running: &Running) -> bool {
        running.queue == Some(self.is_up.len())
    }

    fn may_have_met_fault(&self, running: &Running) -> bool {
        let precedes_recovery = lock(&self.run.inbox).periods.precedes_recovery(running.since);
        precedes_recovery && self.shared.observe(|observer| !observer.outcome.hits.is_empty())
    }

    /// Whether a command may have failed only because it counts on all earlier workloads having succeeded.
    fn may_have_met_unknown_outcome(&self, running: &Running) -> bool {
        let stage = self.settings.commands[running.command].stage;
        self.has_unknown_outcome
            && self.settings.in_flight != Some(true)
            && (stage.is_workload() || stage.is_final())
    }

    /// Reports a failure that may or may not be a bug. The next final command follows, as after a success.
    fn doubt(&mut self, running: &Running, id: Id, class: &str, text: &str, output: &Tail) {
        let Command { name, stage, .. } = &self.settings.commands[running.command];
        let edit = self.declarations.edit(id, output);
        let text = format!("`{name}` on {} {text}", self.shared.lane(running.host));
        let warning = id.with(shortened(&text, DOUBT_CHARS_MAX.saturating_sub(edit.len())));
        let (node, class) = (self.shared.node(running.host), format!("{}: {name}{class}", stage.word()));
        self.shared.observe(|observer| observer.doubt(node, &class, warning, &edit));
        if self.is_outside_faults(running) {
            self.pop(self.is_up.len());
        }
    }

    pub(super) fn end_late_command(&mut self, kernel: &mut Kernel, label: u32, late: &Running) {
        let (class, tail) = (" does not finish", self.take_tail(label));
        let text = format!("has not finished {}{}", self.limit(), tail.with_cause(tail.quote()));
        if self.may_have_met_unknown_outcome(late) {
            kernel.kill_labelled(late.host, label);
            self.running.remove(&label);
            self.draw_end(label, "is killed");
            return self.doubt(late, Id::UnknownOutcome, class, &text, &tail);
        }
        self.fail(late, class, &text);
        // The digest must not depend on a program's symbols.
        let waits = hangs::describe(kernel, &self.shared, late.host, label);
        self.shared.observe(|it| it.outcome.violation.iter_mut().for_each(|it| it.message += &waits));
    }

    pub(super) fn end_late_workloads(&mut self, kernel: &mut Kernel) {
        let (now, limit, faults_end) = (kernel::now(), self.deadline(0) - self.faults_end, self.faults_end);
        for it in self.kill(kernel, |it| now >= it.since.max(faults_end) + limit) {
            let failure =
                format!("`{}` had not finished {}", self.settings.commands[it.command].name, self.limit());
            self.shared.observe(|observer| self.shared.warn(observer, it.host, Id::LateWorkload, &failure));
        }
    }

    /// `command_timeout` is the same for all services, so it can be longer than Docker's limit for one of them.
    fn warn_of_late_health(&self, passed: &Running) {
        let is_first_start = passed.queue.is_some_and(|queue| self.queues[queue].interval > 0);
        let is_health_check = self.run.installation.commands[passed.command].health_check.is_some();
        let Some(limit) = self.run.container(passed.host).map(|it| it.start_time) else { return };
        if is_first_start
            && is_health_check
            && self.run.is_service(passed.host)
            && kernel::now() - passed.since > limit.as_nanos() as u64
        {
            let name = self.shared.lane(passed.host);
            let text = format!(
                "{name} has needed more than {limit:?} to start, so Docker would call it unhealthy; raise its `start_period`"
            );
            self.shared.observe(|observer| observer.warn(Id::SlowStart.with(text)));
        }
    }

    fn take_tail(&self, label: u32) -> Tail {
        lock(&self.run.inbox).tails.remove(&label).unwrap_or_default()
    }
}
