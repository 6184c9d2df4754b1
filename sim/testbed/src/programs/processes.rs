//! Starts a command's process, and checks whether its exit status fails the run.

use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::process::ExitStatus;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use super::contents::SDK_ENVIRONMENT;
use super::launch::{Execution, Launch};
use super::outages::{Backoff, RESTART_DELAY};
use super::periods::{PAUSE_MAX, START_TIME};
use super::restart_limit::RestartLimit;
use super::restart_loops::LOOP_FAILURES;
use super::run::Run;
use crate::description::programs::Signal;
use crate::description::programs::containers::Restart;
use crate::hosts::{Error, Excuse, Node, is_terminated, processes};
use crate::lock::lock;
use crate::recording::observer::Observer;
use crate::recording::output::is_sdk_banner;
use crate::recording::property::{Claim, Property};
use crate::warnings::Id;
use eraft_testbed_os::kernel::{self, Child, Host};

/// A campaign must deliver each of the test's `signals` to a handler, just as it must run each command.
pub(super) fn signal_property(observer: &mut Observer, signal: Signal) -> &mut Property {
    let entry = observer.outcome.properties.entry(format!("signals: a handler of {}", signal.name()));
    entry.or_insert_with(|| Property::new(Claim::Command, String::new()))
}

impl Launch {
    /// Returns the program's variables, given its table's `env`. Later ones replace earlier ones.
    fn environment(&self, run: &Run, host: Host, env: Vec<(String, String)>) -> Vec<(String, String)> {
        let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let count =
            Some(run.shared.workers.load(Ordering::Relaxed)).filter(|it| *it > 0).map(|it| it.to_string());
        let workers = count.iter().flat_map(|count| WORKERS_VARIABLES.map(|name| (name, count.as_str())));
        let sdk = SDK_ENVIRONMENT.into_iter().map(owned);
        let output = if self.wants_terminal { &PLAIN_TERMINAL[..] } else { &[UNBUFFERED] };
        let common = workers
            .chain(output.iter().copied())
            .chain(run.is_crash_test().then_some(NO_BYTECODE))
            .map(owned);
        if let Some(container) = &self.contents.container {
            let name =
                run.hosts(host).and_then(|it| it.hostname.clone()).unwrap_or_else(|| run.shared.lane(host));
            let own = container.environment.iter().cloned().chain([("HOSTNAME".to_owned(), name)]);
            // A service may name its own file for the SDKs, whose assertions would then be lost.
            return common.chain(own).chain(env).chain(sdk).collect();
        }
        let path = run.installation.search_path(self);
        let own = ENVIRONMENT.into_iter().chain([("PATH", &*path)]).map(owned);
        common.chain(own).chain(sdk).chain(env).collect()
    }

    /// Starts the program on the calling host, with these standard streams and a [label](Child::spawn).
    pub fn start(&self, run: &Run, streams: [RawFd; 3], label: u32) -> Result<Child, Error> {
        let host = kernel::current_host().ok_or("no host is running")?;
        let fill = self.contents.filler(&run.shared, host);
        if lock(&run.installed).insert(host) {
            self.contents.install(&run.shared, host);
        }
        let env = self.contents.environment.iter().map(|(name, value)| (name.clone(), fill(value))).collect();
        let environment = self.environment(run, host, env);
        let mut arguments: Vec<String> = self.arguments.iter().map(fill).collect();
        // Programs such as Python find their installation through this path, and the working directory is another one.
        if arguments[0].contains('/') {
            arguments[0] = self.executable.display().to_string();
        }
        let identity = self.contents.container.as_ref().map(|it| (it.directory.clone(), it.user.clone()));
        let start: Execution = (self.executable.clone(), arguments, environment, identity);
        let (child, [errors, _]) = processes::spawn(&start, streams, label)?;
        match processes::receive::<String>(&errors) {
            Some(error) => Err(format!("cannot execute {}: {error}", self.executable.display()).into()),
            None => Ok(child),
        }
    }

    /// Runs a command to its end on the calling host. Its output is the stream with the number of its label.
    pub fn run_command(&self, run: &Run, label: u32) -> Result<ExitStatus, Error> {
        // Programs draw their progress on standard error if that is a terminal, and do not buffer it anyway.
        let pipe = kernel::open_output(label as i32, false)?;
        let terminal = self.wants_terminal.then(|| kernel::open_output(label as i32, true)).transpose()?;
        let output = terminal.as_ref().unwrap_or(&pipe);
        Ok(self.start(run, [0, output.as_raw_fd(), pipe.as_raw_fd()], label)?.wait()?)
    }

    /// The main function of a node.
    pub async fn run_node(self: Arc<Self>, node: Node, run: Arc<Run>) -> Result<(), Error> {
        let host = node.identity.host;
        // Nothing is ever written to this pipe, so a shell waits for its input.
        let input = run.hosts(host).is_some_and(|it| it.stdin_open).then(io::pipe).transpose()?;
        let input_descriptor = input.as_ref().map_or(0, |(reader, _)| reader.as_raw_fd());
        if node.identity.restarts > 0 && run.is_service(host) && run.lacks_health_check(host) {
            lock(&run.inbox).unchecked_restart = Some(kernel::now());
        }
        let (mut instant_successes, mut backoff) = (0, Backoff::default());
        let mut limit = RestartLimit::new(self.restart.limit());
        loop {
            let earlier_listens = run.note_listens(host);
            let child = self.start(&run, [input_descriptor, 1, 2], 0)?;
            let started_at = kernel::now();
            run.note_start(host);
            let listener = node.clone();
            let signals = tokio::task::spawn_local(async move {
                loop {
                    let (name, _) = listener.next_action().await;
                    let signal = Signal::ALL.into_iter().find(|it| it.name() == name);
                    if let Some(signal) = signal.filter(|it| child.signal_if_handled(*it as i32)) {
                        listener.shared.observe(|observer| signal_property(observer, signal).evaluate(true));
                    }
                }
            });
            let status = tokio::task::spawn_blocking(move || child.wait()).await??;
            signals.abort();
            kernel::set_registered(host, false);
            run.note_listens(host);
            let is_terminating = node.shared.is_terminating(host);
            let is_covered = match self.restart {
                Restart::Never => false,
                Restart::OnFailure(_) => !status.success(),
                Restart::Always(_) => true,
            };
            let has_policy = is_covered && limit.allows_restart(started_at, kernel::now());
            let fails_at_restart =
                node.identity.restarts > 0 && !status.success() && kernel::now() - started_at < START_TIME;
            let has_missed_service = kernel::has_missed_service(host);
            if fails_at_restart && !has_missed_service && !is_terminating {
                lock(&run.broken_starts).insert(host);
            }
            // `docker compose up` would be run again for a service whose dependency has stopped just as it started.
            let was_early = fails_at_restart && has_missed_service && run.awaits_all_again(host);
            let is_expected = has_policy || was_early;
            let is_child_killed = run.passes_on_kill(host, started_at, status);
            let has_given_up = !(is_expected || is_child_killed || run.shared.excuse_of(host).is_some())
                && run.fails_during_outage(kernel::now(), status);
            let restarts = is_expected || is_child_killed || has_given_up;
            if !is_terminating && !restarts && !status.success() {
                // The error quotes the program, which is no longer being restarted.
                lock(&run.failed_starts).remove(&host);
                run.has_died_after_lookup.fetch_or(has_missed_service && !is_covered, Ordering::Relaxed);
                return Err((self.describe_exit(&run, status) + &limit.remark()).into());
            }
            // A program that has succeeded may have left a daemon, or have been a step of the setup.
            let text = format!("has run {}, which {}", self.arguments[0], processes::describe(status));
            node.shared.observe(|observer| observer.note(node.id(), "note", &text));
            if has_given_up {
                self.report_exit_in_outage(&run, host, status, &limit.remark());
            } else {
                let excuse = if is_expected { Excuse::Restart } else { Excuse::ChildKilled };
                self.excuse(&run, host, status, Some(if is_terminating { Excuse::Shutdown } else { excuse }));
            }
            if status.success() && !is_terminating && (!restarts || run.is_one_shot(host)) {
                run.note_completion(host);
            }
            if is_terminating || !restarts {
                return Ok(());
            }
            if !has_policy {
                limit.reset();
            }
            let is_instant = kernel::now() - started_at < RESTART_DELAY.as_nanos() as u64;
            instant_successes = if is_instant && status.success() { instant_successes + 1 } else { 0 };
            if instant_successes == LOOP_FAILURES && run.is_service(host) {
                let name = node.shared.lane(host);
                let quote = run.quote_last_attempt(host);
                let text = format!(
                    "{name} keeps exiting with status 0 right after its start, although a server must stay in the foreground{quote}"
                );
                node.shared.observe(|observer| observer.warn(Id::BackgroundServer.with(text)));
            }
            if status.success() && kernel::listen_count(host) > earlier_listens {
                lock(&run.inbox).listening_jobs.insert(host);
            }
            let has_failed = !status.success() || run.has_refused_to_serve(host, started_at, earlier_listens);
            let failure = has_failed.then_some(status);
            backoff.note_exit(started_at, has_failed);
            tokio::time::sleep(self.count_failure(&run, host, failure, started_at)).await;
            let is_pausing = || run.shared.observe(|it| limit.is_pausing(kernel::now(), &it.fault_phase));
            while backoff.is_pending(&run) || is_pausing() {
                tokio::time::sleep(RESTART_DELAY).await;
                lock(&run.failed_starts).entry(host).and_modify(|it| it.restart_at = kernel::now());
            }
        }
    }

    /// Reports that the main program of `host` has exited during a long outage. It is started again, so that the checks can run.
    pub fn report_exit_in_outage(&self, run: &Run, host: Host, status: ExitStatus, remark: &str) {
        let (program, how) = (&self.arguments[0], processes::describe(status));
        let text = format!(
            "{}: {program} {how} during a long outage, and stays down unless something restarts it{}{remark}",
            run.shared.lane(host),
            run.quote_last_attempt(host)
        );
        let fix = if host < run.shared.nodes.len() {
            "if something does, set `restart` to \"on-failure\" for this host"
        } else {
            "a client should print an `info` result and continue"
        };
        let edit = format!("{fix}; to make this exit a failure, set `warnings.stays-down` to \"deny\"");
        let (node, warning) = (run.shared.node(host), Id::StaysDown.with(text));
        run.shared.observe(|observer| observer.doubt(node, "", warning, &edit));
    }

    /// Returns the shortest time until the next start.
    fn count_failure(&self, run: &Run, host: Host, failure: Option<ExitStatus>, started_at: u64) -> Duration {
        let now = kernel::now();
        // Each start costs real time, so the pauses grow as Docker's do while the run only waits for them.
        let waited = lock(&run.inbox).restarts_awaited_since.map_or(0, |since| now - since);
        let delay = RESTART_DELAY + Duration::from_nanos(PAUSE_MAX.min(waited / 2));
        let mut all = lock(&run.failed_starts);
        let Some(status) = failure else {
            all.remove(&host);
            return delay;
        };
        let failed = all.entry(host).or_default();
        failed.times.push(now);
        failed.last_start = started_at;
        failed.was_terminated = status.code() == Some(TIMEOUT_STATUS) || is_terminated(status);
        failed.long_runs = if now - started_at >= START_TIME { failed.long_runs + 1 } else { 0 };
        failed.longest_lifetime = failed.longest_lifetime.max(now - started_at);
        failed.restart_at = now + delay.as_nanos() as u64;
        failed.exit = format!("{} {}", self.arguments[0], processes::describe(status));
        failed.quote = run.quote_last_attempt(host);
        delay
    }

    /// Describes the unexpected end of the calling host's program, and reports it if a fault excuses it.
    pub fn describe_exit(&self, run: &Run, status: ExitStatus) -> String {
        let host = kernel::current_host().unwrap_or_default();
        self.excuse(run, host, status, run.shared.excuse_of(host));
        let lines = lock(&run.lines).remove(&host).unwrap_or_default();
        let quote = lines.errors.with_cause(lines.quote());
        format!("{} {}{quote}", self.arguments[0], processes::describe(status))
    }

    fn excuse(&self, run: &Run, host: Host, status: ExitStatus, excuse: Option<Excuse>) {
        let Some(excuse) = excuse else { return };
        let program = &self.arguments[0];
        if !status.success() && lock(&run.lines).get(&host).is_some_and(|it| it.errors.has_fatal_signal()) {
            let text = format!("{program} has crashed{}", run.quote_last_attempt(host));
            return run.shared.observe(|observer| run.shared.warn(observer, host, Id::ExcusedCrash, &text));
        }
        run.shared.observe(|observer| run.shared.excuse_exit(observer, host, program, status, excuse));
    }

    /// Starts a program that exchanges lines. Returns it with the sender of its input, which never blocks, and its output.
    pub fn start_piped(
        &self,
        run: &Run,
    ) -> Result<(Child, mpsc::Sender<String>, impl Iterator<Item = String> + use<>), Error> {
        let (input, mut writer) = io::pipe()?;
        let (reader, output) = io::pipe()?;
        let child = self.start(run, [input.as_raw_fd(), output.as_raw_fd(), 2], 0)?;
        let (sender, receiver) = mpsc::channel::<String>();
        std::thread::spawn(move || {
            receiver.iter().try_for_each(|line| writer.write_all((line + "\n").as_bytes()))
        });
        let lines = BufReader::new(reader).split(b'\n').map_while(Result::ok);
        let lines = lines.map(|line| String::from_utf8_lossy(&line).trim().to_owned());
        Ok((child, sender, lines.filter(|line| !line.is_empty() && !is_sdk_banner(line))))
    }
}

const ENVIRONMENT: [(&str, &str); 2] = [("HOME", "/data"), ("LANG", "C.UTF-8")];

/// The exit status of `timeout` when its time is over.
const TIMEOUT_STATUS: i32 = 124;

const UNBUFFERED: (&str, &str) = ("PYTHONUNBUFFERED", "1");

/// No colors and no pager.
const PLAIN_TERMINAL: [(&str, &str); 4] =
    [("TERM", "dumb"), ("NO_COLOR", "1"), ("PAGER", "cat"), ("GIT_PAGER", "cat")];

/// Python does not sync its cache, so a crash test would find that before anything about the user's code.
const NO_BYTECODE: (&str, &str) = ("PYTHONDONTWRITEBYTECODE", "1");

const WORKERS_VARIABLES: [&str; 4] =
    ["GOMAXPROCS", "OMP_NUM_THREADS", "RAYON_NUM_THREADS", "TOKIO_WORKER_THREADS"];
