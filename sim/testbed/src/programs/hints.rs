//! Points from a run's result to the ways in which its hosts differ from the user's machine. Nothing here enters the digest.

use std::sync::atomic::Ordering;

use eraft_testbed_os::clock::DEFAULT_DATE;
use eraft_testbed_os::kernel;

use super::lines::LAST_OUTPUT;
use super::missing;
use super::restart_loops::LOOP_FAILURES;
use super::supervisor::Programs;
use crate::description::programs::containers::Condition;
use crate::description::values::Date;
use crate::hosts::Driver;
use crate::lock::lock;
use crate::recording::observer::Observer;
use crate::recording::outcome::Remark;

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

/// Whether dash, BusyBox or bash has printed `line` for a command that it could not run. In a condition or a pipeline, that does not
/// end the script.
fn is_shell_error(line: &str) -> bool {
    let has_place = line.starts_with("sh: ")
        || line.split(": ").nth(1).is_some_and(|it| it.trim_start_matches("line ").parse::<u32>().is_ok());
    has_place
        && [": not found", ": command not found", ": unexpected operator"]
            .iter()
            .any(|end| line.ends_with(end))
}

impl Driver<'_, Programs<'_>> {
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
        let output = quoted.unwrap_or_default().1.to_owned();
        missing::report(&missing, &output, self.config.kind.is_crash_test(), observer);
        self.warn_of_missing_health_checks(observer);
        self.warn_of_exited_servers(observer);
        if self.config.kind.is_crash_test()
            && self.plan.refines_programs
            && !run.installation.launches().any(|it| it.wants_terminal)
        {
            let text = "the command's output is a pipe instead of a terminal, so a buffer may hide an acknowledgement that comes too early";
            observer.remark(Remark::Note, text.to_owned());
        }
        let printed = || lock(&run.outputs).values().flat_map(|tail| tail.lines(false)).collect::<Vec<_>>();
        let is_baseline = self.plan.crash.is_some() && self.plan.faults.is_empty();
        for line in is_baseline.then(printed).into_iter().flatten().filter(|line| is_shell_error(line)) {
            let is_of_bash = ["[[: ", "source: ", "operator"].iter().any(|it| line.contains(it));
            let fix = if is_of_bash {
                "; the commands run under `sh`, so use `bash -ec` for bash's syntax"
            } else {
                ""
            };
            observer.remark(Remark::Warning, format!("a shell has printed `{line}`{fix}"));
        }
        let Some(violation) = &mut observer.outcome.violation else { return };
        if is_baseline && output.to_lowercase().contains("read-only file system") {
            violation.message += "; mounts are read-only, so name a file that changes with `--copy`, and use its relative path";
        }
        let mut loops = lock(&run.failed_starts).clone();
        loops.retain(|_, it| it.times.len() >= LOOP_FAILURES);
        if let Some((host, it)) =
            loops.first_key_value().filter(|_| self.plan.refines_programs && violation.oracle == "ready")
        {
            violation.message +=
                &format!("; {} keeps restarting: {}{}", self.shared.lane(*host), it.exit, it.quote);
        }
        let mention = printed().into_iter().find(|line| is_about_validity(line));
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
        let was_starting = |host| {
            kernel::listen_count(host) > 0
                || loops.contains_key(&host)
                || lock(&run.broken_starts).contains(&host)
                || run.hosts(host).is_some_and(|it| is_awaited(it.name()))
        };
        if let Some(&host) = self.supervisor.first_starts_hit.iter().find(|host| was_starting(**host)) {
            violation.message += &format!(
                "; a fault has stopped {} during its first start, before it listened on a port; if it was still initializing, a health check would keep faults out of that",
                self.shared.lane(host)
            );
        }
    }

    fn warn_of_exited_servers(&self, observer: &mut Observer) {
        let run = &self.supervisor.run;
        for host in
            (0..self.shared.nodes.len()).filter(|host| run.is_service(*host) && !run.is_one_shot(*host))
        {
            if run.has_completed(host) && kernel::listen_count(host) > 0 {
                let text = format!(
                    "{} has listened on a port and then exited with status 0, although a server must stay in the foreground",
                    self.shared.lane(host)
                );
                observer.remark(Remark::Warning, text);
            }
        }
    }

    fn warn_of_missing_health_checks(&self, observer: &mut Observer) {
        let run = &self.supervisor.run;
        for awaited in (0..self.shared.nodes.len())
            .filter(|host| run.lacks_health_check(*host))
            .filter_map(|host| run.hosts(host))
        {
            let name = awaited.name();
            for waiter in run
                .installation
                .test
                .hosts
                .iter()
                .filter(|it| it.depends_on.get(name) == Some(&Condition::Healthy))
            {
                let text = format!(
                    "{} waits until {name} is healthy, but {name} has no health check, so it starts immediately; Docker Compose refuses this, so add `healthcheck`",
                    waiter.name()
                );
                observer.remark(Remark::Unreached, text);
            }
        }
    }
}
