//! Points from a run's result to the ways in which its hosts differ from the user's machine. Nothing here enters the digest.

use std::sync::atomic::Ordering;

use eraft_testbed_os::clock::DEFAULT_DATE;
use eraft_testbed_os::kernel::{self, Host};

use super::lines::LAST_OUTPUT;
use super::missing;
use super::restart_loops::LOOP_FAILURES;
use super::run::FailedStarts;
use super::supervisor::Programs;
use crate::description::programs::containers::Restart;
use crate::description::values::Date;
use crate::hosts::Driver;
use crate::lock::lock;
use crate::recording::observer::Observer;

/// A message quotes this many programs that are being restarted.
const QUOTED_MAX: usize = 3;
const CREDENTIALS: [&str; 7] = ["cert", "x509", "token", "jwt", "signature", "licen", "credential"];
const VALIDITIES: [&str; 8] = [
    "expired",
    "not yet valid",
    "not_yet_valid",
    "notyetvalid",
    "not valid yet",
    "notvalidyet",
    "validity",
    "verify failed",
];

fn is_about_validity(line: &str) -> bool {
    let line = line.to_lowercase();
    CREDENTIALS.iter().any(|word| line.contains(word)) && VALIDITIES.iter().any(|word| line.contains(word))
}

impl Driver<'_, Programs<'_>> {
    /// The restarted programs that may have caused a failure, and that its message does not quote yet.
    fn failing_programs(&self, observer: &Observer) -> Vec<(Host, FailedStarts)> {
        let has_faults = observer.outcome.hits.values().any(|hit| !hit.is_idle);
        let calm_from = if has_faults { observer.fault_phase.end } else { 0 };
        let mut failing = Vec::from_iter(lock(&self.supervisor.run.failed_starts).clone());
        failing.retain(|(host, it)| {
            self.supervisor.reported_loop != Some(*host) && it.is_suspect(observer.now, calm_from)
        });
        // The program that has failed first has probably made the others fail.
        failing.sort_by_key(|(_, it)| it.times.first().copied());
        failing.truncate(QUOTED_MAX);
        failing
    }

    pub(super) fn add_hints(&self, observer: &mut Observer) {
        let run = &self.supervisor.run;
        // An image is complete, but a crash test also has the user's files in its working directory.
        let searches_of = |host| match run.table(host).filter(|it| it.contents.container.is_some()) {
            Some(table) => self
                .config
                .kind
                .is_crash_test()
                .then(|| missing::as_in_data(self.kernel.searches(host), &table.contents.directory)),
            None => Some(self.kernel.searches(host)),
        };
        let searches: Vec<_> = (0..self.shared.hosts()).filter_map(searches_of).collect();
        let missing = kernel::unsimulated(|| run.installation.missing(&searches));
        let quoted = observer.outcome.violation.as_ref().and_then(|it| it.message.split_once(LAST_OUTPUT));
        let mut output = quoted.unwrap_or_default().1.to_owned();
        let failing = self.failing_programs(observer);
        if let Some(violation) = &mut observer.outcome.violation {
            for (host, FailedStarts { times, exit, quote, .. }) in failing {
                let state = if times.len() >= LOOP_FAILURES { "keeps restarting" } else { "was restarted" };
                violation.message += &format!("; {} {state}: {exit}{quote}", self.shared.lane(host));
                output += &quote.replace(LAST_OUTPUT, "\n");
            }
        }
        missing::report(&missing, &output, self.config.kind.is_crash_test(), observer);
        let is_baseline = self.plan.crash.is_some() && self.plan.faults.is_empty();
        let Some(violation) = &mut observer.outcome.violation else { return };
        if is_baseline && output.to_lowercase().contains("read-only file system") {
            violation.message += "; mounts are read-only, so name a file that changes with `--copy`, and use its relative path";
        }
        let mention = run.printed().into_iter().find(|line| is_about_validity(line));
        if let Some(line) = mention.as_ref().filter(|line| !output.contains(*line)) {
            violation.message += &format!("; a program has printed `{line}`");
        }
        // A silent client, such as `curl -s` in a health check, fails without any fault.
        if mention.is_some() || (run.has_tls.load(Ordering::Relaxed) && observer.outcome.hits.is_empty()) {
            let date = Date(self.plan.date.unwrap_or(DEFAULT_DATE));
            let setting = if self.config.kind.is_crash_test() { "--date" } else { "date" };
            violation.message += &format!(
                "; the simulated date is {date}; if a certificate or token is not valid then, set `{setting}`"
            );
        }
        if run.has_died_after_lookup.load(Ordering::Relaxed) {
            let key = if observer.outcome.hits.is_empty() { "depends_on" } else { "restart" };
            violation.message += &format!(
                "; a service has exited after it looked up one that was not running, so it may need `{key}`"
            );
        }
        // A worker never listens, so a fault may have stopped it long after its initialization.
        let is_awaited = |name| run.installation.test.hosts.iter().any(|it| it.depends_on.contains_key(name));
        // A worker with a restart policy may fail with or without the fault. Its own error is quoted above.
        let lacks_policy = |host| run.hosts(host).is_some_and(|it| it.restart == Restart::Never);
        let was_starting = |host| {
            kernel::listen_count(host) > 0
                || (lacks_policy(host) && lock(&run.broken_starts).contains(&host))
                || run.hosts(host).is_some_and(|it| is_awaited(it.name()))
        };
        if let Some(&host) = self.supervisor.first_starts_hit.iter().find(|host| was_starting(**host)) {
            violation.message += &format!(
                "; a fault has stopped {} during its first start, before it listened on a port; if it was still initializing, a health check would keep faults out of that",
                self.shared.lane(host)
            );
        }
    }
}
