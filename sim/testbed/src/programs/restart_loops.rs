//! Tells a program that can never start from one that exits until its peers have recovered.

use std::time::Duration;

use eraft_testbed_os::kernel::{self, Host};
use eraft_testbed_os::process::renew_time_limit;

use super::lines::Lines;
use super::outages::RESTART_DELAY;
use super::periods::{PAUSE_MAX, START_TIME};
use super::run::{FailedStarts, Run};
use super::supervisor::Programs;
use crate::execution::test::seconds_max;
use crate::hosts::Driver;
use crate::lock::lock;
use crate::plan::MS;
use crate::warnings::{Excuse, Id};

/// A restart loop has at least this many failures in a row.
pub(super) const LOOP_FAILURES: usize = 3;
/// A program has recovered once it has run for twice as long as its longest failed attempt, within these bounds.
const RECOVERY: (u64, u64) = (START_TIME, 150_000 * MS);
/// The longest time for which the checks wait until a restarted server listens again.
const LISTEN_WAIT: u64 = 30_000 * MS;
const POLL: u64 = 200 * MS;
const RECYCLING_HINT: &str = "if it is recycled on purpose, let it exit with status 0";

/// How long a run waits for a service whose start fails slowly, given the test's `command_timeout`.
///
/// Idle hosts cost real time too, so few seeds wait. The default seed of `run` stays short, and the next one has an outage.
fn patience(seed: u64, timeout: u64) -> u64 {
    match seed {
        // This outlasts the 127 s for which Linux tries to connect.
        _ if seed % 32 == 10 => RECOVERY.1.min(3 * timeout),
        _ if seed % 8 == 2 => timeout.min(60_000 * MS),
        _ => 0,
    }
}

impl Run {
    /// Notes that the ports on which a host has listened so far are closed, and returns their number.
    pub(super) fn note_listens(&self, host: Host) -> u64 {
        let listens = kernel::listen_count(host);
        lock(&self.inbox).earlier_listens.insert(host, listens);
        listens
    }

    /// Ends a message about a program that restarts with its last output, and with the error before that.
    pub(super) fn quote_last_attempt(&self, host: Host) -> String {
        let quote = |lines: &Lines| lines.errors.with_cause(lines.quote());
        lock(&self.lines).get(&host).map(quote).unwrap_or_default()
    }

    fn has_readiness_check(&self, host: Host) -> bool {
        self.hosts(host).is_some_and(|it| it.ready.is_some())
            || self.container(host).is_some_and(|it| !it.healthcheck.is_empty())
    }

    /// Whether a service has been a server, but has not listened since its last start.
    fn is_server_down(&self, host: Host) -> bool {
        let listens = kernel::listen_count(host);
        let is_job = self.has_completed(host) || lock(&self.inbox).listening_jobs.contains(&host);
        self.is_service(host)
            && !is_job
            && listens > 0
            && lock(&self.inbox).earlier_listens.get(&host) == Some(&listens)
    }

    /// Whether an exit with status 0 is a failed start: the service was a server, but now quits before it listens. Start scripts do
    /// that when they find a stale PID file.
    pub(super) fn has_refused_to_serve(&self, host: Host, started_at: u64, earlier_listens: u64) -> bool {
        let was_server = earlier_listens > 0 && !lock(&self.inbox).listening_jobs.contains(&host);
        self.is_service(host) && was_server && kernel::now() - started_at < START_TIME
    }
}

impl FailedStarts {
    fn is_loop_since(&self, time: u64) -> bool {
        self.times.iter().filter(|at| **at >= time).count() >= LOOP_FAILURES
    }

    fn has_recovered(&self, now: u64) -> bool {
        now >= self.restart_at + (2 * self.longest_lifetime).clamp(RECOVERY.0, RECOVERY.1)
    }

    /// The longest time from one failure to the next.
    fn longest_period(&self) -> u64 {
        self.times.windows(2).map(|it| it[1] - it[0]).max().unwrap_or(0)
    }

    /// Whether the program may be the reason why something else has failed at `now`. A fault explains a few exits before `calm_from`,
    /// and an attempt that has far outlived the earlier ones probably works.
    pub(super) fn is_suspect(&self, now: u64, calm_from: u64) -> bool {
        let is_unexplained = self.is_loop_since(0) || self.last_start >= calm_from;
        let period = self.longest_period().max(self.longest_lifetime + RESTART_DELAY.as_nanos() as u64);
        is_unexplained && now <= self.restart_at + 2 * period
    }
}

impl Driver<'_, Programs<'_>> {
    /// Gives the restarted servers that have no health check the time to listen again, unless they keep failing.
    pub(super) fn await_servers(&mut self) -> Result<(), String> {
        let (run, began) = (self.supervisor.run.clone(), kernel::now());
        let keeps_failing =
            |host| lock(&run.failed_starts).get(&host).is_some_and(|it| it.is_loop_since(began));
        let is_awaited =
            |host| run.lacks_health_check(host) && run.is_server_down(host) && !keeps_failing(host);
        while (0..self.shared.nodes.len()).any(is_awaited) && kernel::now() < began + LISTEN_WAIT {
            if !self.run_until(kernel::now() + POLL)? {
                break;
            }
        }
        Ok(())
    }

    /// Continues the run until each program that has failed has recovered, and fails it if one keeps exiting for `limit`.
    pub(super) fn await_restarts(&mut self, limit: Duration) -> Result<(), String> {
        let (run, began) = (self.supervisor.run.clone(), kernel::now());
        let deadline = began + limit.as_nanos() as u64;
        lock(&run.inbox).restarts_awaited_since = Some(began);
        let has_services =
            (0..self.shared.nodes.len()).any(|host| run.is_service(host) && !run.has_completed(host));
        let patience = if has_services { patience(self.plan.settings_seed, deadline - began) } else { 0 };
        let restarted_by = lock(&run.inbox).unchecked_restart.map_or(began, |at| at + START_TIME);
        let watched_until = deadline.min(restarted_by).max(began + patience);
        let has_checks = self.shared.observe(|observer| self.has_checks(&observer.outcome));
        // The checks have passed, so a program that keeps failing only after long runs, or that is ended on purpose, does its work.
        let is_recycled = |host: Host, it: &FailedStarts| {
            let is_checked = has_checks || run.has_readiness_check(host);
            !run.is_crash_test()
                && is_checked
                && (it.was_terminated || it.long_runs >= LOOP_FAILURES)
                && it.is_loop_since(began)
        };
        let mut has_recycled = false;
        loop {
            let now = kernel::now();
            let mut failing = lock(&run.failed_starts).clone();
            failing.retain(|host, it| !it.has_recovered(now) && !run.has_completed(*host));
            let unexplained =
                failing.iter().filter(|(host, it)| is_recycled(**host, it) && !it.was_terminated);
            for (host, FailedStarts { exit, .. }) in unexplained {
                let text = format!(
                    "{}: {exit} after each long run, although the checks pass",
                    self.shared.lane(*host)
                );
                let (node, warning) = (self.shared.node(*host), Id::PeriodicExit.with(text));
                let edit = format!("{RECYCLING_HINT}; otherwise set `warnings.periodic-exit` to \"deny\"");
                self.shared.observe(|observer| observer.doubt(node, "", warning, &edit));
            }
            let failing_count = failing.len();
            failing.retain(|host, it| !is_recycled(*host, it));
            if failing.len() < failing_count && !std::mem::replace(&mut has_recycled, true) {
                self.shared.observe(|observer| observer.excuse(Excuse::Recycled));
            }
            let is_loop = |it: &FailedStarts| it.last_start >= deadline && it.is_loop_since(began);
            if let Some((host, it)) = failing.iter().find(|(_, it)| is_loop(it)) {
                let text = format!(
                    "is still in a restart loop {limit:?} after the faults (`command_timeout`): {}{}{}{}",
                    it.exit,
                    it.quote,
                    self.slow_dependency_hint(*host).unwrap_or_default(),
                    if !run.is_crash_test() && it.long_runs >= LOOP_FAILURES {
                        format!("; {RECYCLING_HINT}")
                    } else {
                        String::new()
                    }
                );
                self.violate(*host, "exit", "restart loop", &(text + &Id::RestartLoop.tag()));
                self.supervisor.reported_loop = Some(*host);
            }
            if (now - began) % START_TIME < POLL {
                renew_time_limit(seconds_max());
            }
            // A program that alternates between success and failure never has enough failures in a row.
            let is_over = now > deadline + LOOP_FAILURES as u64 * (RECOVERY.1 + PAUSE_MAX);
            if (failing.is_empty() && now >= watched_until) || is_over || !self.run_until(now + POLL)? {
                return Ok(());
            }
        }
    }

    /// Names a service that `host` depends on, and that may still be starting.
    fn slow_dependency_hint(&self, host: Host) -> Option<String> {
        let run = &self.supervisor.run;
        let depends_on = &run.hosts(host)?.depends_on;
        let is_starting = |other| {
            (kernel::listen_count(other) == 0 && !run.has_completed(other)) || run.is_server_down(other)
        };
        let slow = (0..self.shared.nodes.len())
            .filter(|other| run.lacks_health_check(*other) && is_starting(*other))
            .find(|other| run.hosts(*other).is_some_and(|it| depends_on.contains_key(it.name())))?;
        Some(format!(
            "; {} is not listening yet, so if it starts slowly, give it a health check or raise `command_timeout`",
            self.shared.lane(slow)
        ))
    }
}
