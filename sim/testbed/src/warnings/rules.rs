//! The rules that need a whole run of programs. They see only the facts that `programs/facts.rs` records at its end.

use super::{Id, Warning};
use crate::plan::FaultKind;

#[derive(Default)]
pub(crate) struct RunFacts {
    pub has_failed: bool,
    /// Whether a fault has begun.
    pub has_faults: bool,
    pub has_workloads: bool,
    /// Whether the test has a command, a client or a property that looks at the programs' results.
    pub has_checks: bool,
    pub has_images: bool,
    /// Whether hosts have exchanged data, or can do so through a volume.
    pub has_traffic: bool,
    /// Whether the command of a crash test has run without a terminal.
    pub is_piped: bool,
    /// In a crash test without a fault, the last lines that the commands have printed.
    pub printed: Vec<String>,
    pub hosts: Vec<HostFacts>,
    pub injections: Vec<Injection>,
    pub crash_point: Option<CrashPoint>,
}

/// The crash that a seed has drawn in a test with `crash_points`.
pub(crate) struct CrashPoint {
    /// The value of that key.
    pub points: u64,
    /// The number of file operations that pass before the one that is followed by the crash.
    pub skipped: u64,
    pub has_struck: bool,
    /// The number of file operations before the checks.
    pub operations: u64,
}

#[derive(Default)]
pub(crate) struct HostFacts {
    pub name: String,
    /// The name of its table.
    pub role: String,
    /// Whether it is a service that no other one expects to complete.
    pub is_lasting_service: bool,
    pub has_listened: bool,
    pub has_completed: bool,
    pub lacks_health_check: bool,
    /// The tables that wait until it is healthy.
    pub awaited_by: Vec<String>,
}

/// A scripted fault.
pub(crate) struct Injection {
    pub kind: FaultKind,
    pub hosts: String,
    pub at_ms: u64,
    pub is_idle: bool,
    pub is_cut_short: bool,
}

pub(crate) fn of_run(run: &RunFacts) -> Vec<Warning> {
    let mut warnings =
        Vec::from_iter([no_traffic(run), nothing_to_check(run), piped_output(run)].into_iter().flatten());
    // A failure may have ended the run before the fault.
    warnings.extend(run.injections.iter().filter(|_| !run.has_failed).filter_map(idle_injection));
    warnings.extend(run.crash_point.iter().filter_map(untested_operations));
    warnings.extend(run.hosts.iter().filter_map(background_server));
    warnings.extend(run.hosts.iter().flat_map(no_health_check));
    warnings.extend(run.printed.iter().filter_map(|line| shell_error(line)));
    warnings
}

fn no_traffic(run: &RunFacts) -> Option<Warning> {
    // A fault may have blocked the only request of a run that it has ended early.
    let is_explained = run.has_failed && run.has_faults;
    let text = "no host has sent anything to another one; check the host names and ports in the commands";
    (run.has_workloads && run.hosts.len() > 1 && !run.has_traffic && !is_explained)
        .then(|| Id::NoTraffic.with(text))
}

fn nothing_to_check(run: &RunFacts) -> Option<Warning> {
    let text = "this test checks only exits and health checks, and stops all services soon after the faults \
                (`fault_phase`); give a host a `workload`, and a `check` such as your test suite (in a Compose file, under the \
                service's `x-eraft`), as docs/testbed/COMPOSE.md shows";
    (run.has_images && !run.has_checks).then(|| Id::NothingToCheck.with(text))
}

fn piped_output(run: &RunFacts) -> Option<Warning> {
    let text = "the command's output is a pipe instead of a terminal, so a buffer may hide an acknowledgement that comes too early";
    run.is_piped.then(|| Id::PipedOutput.with(text))
}

/// A scripted fault states a hypothesis, which a pass has not tested unless the fault took effect.
fn idle_injection(Injection { kind, hosts, at_ms, is_idle, is_cut_short }: &Injection) -> Option<Warning> {
    let problem = match kind {
        FaultKind::Partition if *is_idle => {
            "has had no effect; clients reach both sides of a partition, so use `net.block_in`"
        }
        _ if *is_idle => {
            "has had no effect; the hosts must be up, and docs/testbed/FAULTS.md says what they must do meanwhile"
        }
        _ if *is_cut_short => {
            "was skipped or cut short, because a command has run $ANTITHESIS_STOP_FAULTS; change `at`"
        }
        _ => return None,
    };
    Some(Id::IdleInjection.with(format!("the scripted {} on {hosts} at {at_ms} ms {problem}", kind.id())))
}

fn untested_operations(crash: &CrashPoint) -> Option<Warning> {
    let text = if crash.has_struck && crash.skipped >= crash.points {
        format!(
            "the workload has more than {} file operations, and no seed reaches the later ones; raise `crash_points`",
            crash.points
        )
    } else if !crash.has_struck && crash.operations > crash.skipped {
        "the workload has file operations after the fault phase, where no seed crashes; raise `fault_phase`"
            .to_owned()
    } else {
        return None;
    };
    Some(Id::UntestedOperations.with(text))
}

fn background_server(host: &HostFacts) -> Option<Warning> {
    let text = format!(
        "{} has listened on a port and then exited with status 0, although a server must stay in the foreground",
        host.name
    );
    (host.is_lasting_service && host.has_listened && host.has_completed)
        .then(|| Id::BackgroundServer.with(text))
}

fn no_health_check(host: &HostFacts) -> impl Iterator<Item = Warning> {
    let name = &host.role;
    host.awaited_by.iter().filter(|_| host.lacks_health_check).map(move |waiter| {
        Id::NoHealthCheck.with(format!(
            "{waiter} waits until {name} is healthy, but {name} has no health check, so it starts immediately; Docker Compose refuses this, so add `healthcheck`"
        ))
    })
}

/// Whether dash, BusyBox or bash has printed `line` for a command that it could not run. In a condition or a pipeline, that does not
/// end the script.
fn shell_error(line: &str) -> Option<Warning> {
    let has_place = line.starts_with("sh: ")
        || line.split(": ").nth(1).is_some_and(|it| it.trim_start_matches("line ").parse::<u32>().is_ok());
    let endings = [": not found", ": command not found", ": unexpected operator"];
    let is_of_bash = ["[[: ", "source: ", "operator"].iter().any(|it| line.contains(it));
    let fix =
        if is_of_bash { "; the commands run under `sh`, so use `bash -ec` for bash's syntax" } else { "" };
    (has_place && endings.iter().any(|end| line.ends_with(end)))
        .then(|| Id::ShellSyntax.with(format!("a shell has printed `{line}`{fix}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(run: &RunFacts) -> Vec<Id> {
        of_run(run).into_iter().map(|warning| warning.id).collect()
    }

    #[test]
    fn no_traffic_needs_workloads_on_several_hosts_and_no_other_explanation() {
        let hosts = |count| (0..count).map(|_| HostFacts::default()).collect();
        let silent = || RunFacts { has_workloads: true, hosts: hosts(2), ..RunFacts::default() };
        assert_eq!(ids(&silent()), [Id::NoTraffic]);
        for run in [
            RunFacts { has_traffic: true, ..silent() },
            RunFacts { has_workloads: false, ..silent() },
            RunFacts { hosts: hosts(1), ..silent() },
            RunFacts { has_failed: true, has_faults: true, ..silent() },
        ] {
            assert_eq!(ids(&run), []);
        }
    }

    #[test]
    fn untested_operations_needs_an_operation_that_no_seed_reaches() {
        let warns = |(skipped, has_struck, operations)| {
            untested_operations(&CrashPoint { points: 3, skipped, has_struck, operations }).is_some()
        };
        assert_eq!([(2, true, 3), (3, false, 3), (2, false, 1)].map(warns), [false; 3]);
        assert_eq!([(3, true, 4), (2, false, 3)].map(warns), [true; 2]);
    }

    #[test]
    fn shell_error_needs_the_place_that_a_shell_prints() {
        let lines = ["sh: 1: jq: not found", "./a: line 3: jq: command not found", "key 7: not found"];
        assert_eq!(lines.map(|line| shell_error(line).is_some()), [true, true, false]);
    }
}
