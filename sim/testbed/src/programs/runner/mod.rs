//! Starts the commands of a test when they are due.

mod ending;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::giving_up::Declarations;
use super::inbox::FIRST_LABEL;
use super::lines::Tail;
use super::run::Run;
use crate::description::commands::{Command, Stage};
use crate::description::config::ProgramSettings;
use crate::description::programs::containers::Condition;
use crate::execution::prepared::{self, Tree};
use crate::hosts::{Excuse, Shared, Start};
use crate::lock::lock;
use crate::plan::{INVOCATIONS_MAX, MS, Plan};
use crate::recording::observer::WORLD;
use crate::recording::property::{Claim, Property};
use crate::rng::Rng;
use crate::warnings::Id;
use eraft_testbed_os::kernel::{self, Host, Kernel};

const PREPARED_BYTES_MAX: usize = 1 << 30;

enum Step {
    /// Waits until the hosts before this one are ready.
    AwaitHosts(Host),
    Await(Host, Condition),
    AwaitSetupComplete,
    /// Starts the main function of the queue's host.
    Main(Start),
    /// Runs the command at a position on a host.
    Run(Host, usize),
}

/// Steps that run one after the other.
#[derive(Default)]
struct Queue {
    steps: VecDeque<Step>,
    /// The time at which the first step was first attempted.
    since: Option<u64>,
    retry_at: u64,
    /// The time between the start of the main program and its first health check, and the shortest one between two attempts.
    interval: u64,
}

#[derive(Clone, Copy)]
struct Running {
    host: Host,
    command: usize,
    /// The position of its queue, unless it is a workload.
    queue: Option<usize>,
    /// The ID of a workload that is an invocation of the plan.
    invocation: Option<u32>,
    since: u64,
    /// When a health check is killed, unless that has happened.
    kill_at: Option<u64>,
}

pub(super) struct Runner<'a> {
    settings: &'a ProgramSettings,
    run: Arc<Run>,
    shared: Arc<Shared>,
    /// Whether the run has only the `prepare` commands.
    is_preparation: bool,
    /// The start-up of each node, followed by the queue of the commands before and after the faults.
    queues: Vec<Queue>,
    is_up: Vec<bool>,
    running: BTreeMap<u32, Running>,
    /// The invocations that have not started, each with its time, label, host and command.
    pending: Vec<(u64, u32, Host, usize)>,
    last_label: u32,
    faults_end: u64,
    /// The time that a command may take, and the key or option that changes it.
    timeout: (Duration, &'static str),
    /// Whether a fault has ended a workload command.
    is_interrupted: bool,
    declarations: Declarations,
    /// The commands that have given up by a text of `gives_up`, with their output.
    given_up: Vec<(Running, Tail)>,
    /// Whether a workload has given up, or may have, so that its request may have taken effect without an acknowledgement.
    has_unknown_outcome: bool,
    /// Whether the run ends with an `eventually_` command, which waits for a workload only until its deadline.
    is_eventual: bool,
}

impl<'a> Runner<'a> {
    pub fn new(
        settings: &'a ProgramSettings,
        declarations: Declarations,
        run: Arc<Run>,
        is_preparation: bool,
    ) -> Self {
        let count = run.shared.nodes.len();
        Self {
            settings,
            shared: run.shared.clone(),
            timeout: (run.installation.command_timeout(), "command_timeout"),
            run,
            is_preparation,
            queues: (0..=count).map(|_| Queue::default()).collect(),
            is_up: vec![false; count],
            running: BTreeMap::new(),
            pending: Vec::new(),
            last_label: FIRST_LABEL + INVOCATIONS_MAX as u32,
            faults_end: 0,
            is_interrupted: false,
            declarations,
            given_up: Vec::new(),
            has_unknown_outcome: false,
            is_eventual: false,
        }
    }

    /// Lists the commands among the properties, so that one that never runs is reported.
    pub fn declare_commands(&self) {
        // The preparation is a run of its own.
        let expected = self
            .settings
            .commands
            .iter()
            .filter(|it| it.stage != Stage::Prepare && self.is_meant_to_finish(it));
        expected.for_each(|command| self.record(command, |_| {}));
    }

    /// A crash test interrupts its workload.
    fn is_meant_to_finish(&self, command: &Command) -> bool {
        self.settings.crash_points.is_none() || !command.stage.is_workload()
    }

    /// The commands of a stage, each on all hosts that have it.
    fn steps(&self, stage: Stage) -> Vec<(Host, usize)> {
        let commands =
            self.settings.commands.iter().enumerate().filter(|(_, command)| command.stage == stage);
        let hosts = |role: &'a str| (0..self.is_up.len()).filter(move |host| self.role(*host) == Some(role));
        commands.flat_map(|(place, command)| hosts(&command.role).map(move |host| (host, place))).collect()
    }

    /// Chooses one of the commands of the run's template.
    fn choose(&self, mut steps: Vec<(Host, usize)>, seed: u64, purpose: &str) -> Option<(Host, usize)> {
        steps.retain(|(_, command)| self.settings.is_selected(&self.settings.commands[*command], seed));
        steps.get(Rng::new(seed, purpose).below(steps.len() as u64) as usize).copied()
    }

    fn role(&self, host: Host) -> Option<&str> {
        self.shared.plan.roles.get(&self.shared.node(host)).map(String::as_str)
    }

    /// Takes over a host that has just been powered on, and starts `main` when it is due.
    pub fn boot(&mut self, host: Host, is_first: bool, main: Start) {
        let own = |stage| {
            let steps = self.steps(stage).into_iter().filter(|(other, _)| *other == host);
            steps.map(|(host, command)| Step::Run(host, command)).collect::<Vec<_>>()
        };
        if self.is_preparation {
            self.queues[host].steps = own(Stage::Prepare).into();
            self.is_up[host] = true;
            return;
        }
        let (mut before, mut after) =
            (own(if is_first { Stage::Setup } else { Stage::AfterRestart }), own(Stage::Ready));
        if is_first && !before.is_empty() {
            let first = (0..host).find(|other| self.role(*other) == self.role(host)).unwrap_or(host);
            // The order of the tables could contradict `depends_on`.
            before.insert(
                0,
                Step::AwaitHosts(if self.run.installation.test.has_dependencies() { 0 } else { first }),
            );
        } else if !after.is_empty() {
            after.append(&mut before);
        }
        let awaited = |other| {
            let role = self.role(other)?;
            let condition = *self.run.hosts(host)?.depends_on.get(role)?;
            (is_first || self.run.awaits_again(host, role, condition))
                .then_some(Step::Await(other, condition))
        };
        let awaited = (0..self.is_up.len()).filter_map(awaited);
        // No command should run before the names of all services resolve.
        let registration =
            (is_first && self.run.is_service(host)).then_some(Step::Await(host, Condition::Started));
        let steps =
            awaited.chain(before).chain([Step::Main(main)]).chain(registration).chain(after).collect();
        // An entrypoint may run a temporary server, which a check without delay would take for the real one.
        let checked = self.run.container(host).filter(|it| is_first && !it.healthcheck.is_empty());
        let interval = checked.map_or(0, |it| it.health_interval.as_nanos() as u64);
        (self.queues[host], self.is_up[host]) = (Queue { steps, interval, ..Queue::default() }, true);
    }

    /// Forgets the commands of a host that has been stopped.
    pub fn stop(&mut self, host: Host) {
        (self.queues[host], self.is_up[host]) = (Queue::default(), false);
        for _ in self.abandon(|running| running.host == host, "is interrupted") {
            self.shared.observe(|observer| observer.excuse(Excuse::Interrupted));
        }
    }

    fn abandon(&mut self, is_wanted: impl Fn(&Running) -> bool, how: &str) -> Vec<(u32, Running)> {
        let (gone, kept): (Vec<_>, _) =
            std::mem::take(&mut self.running).into_iter().partition(|(_, it)| is_wanted(it));
        self.running = BTreeMap::from_iter(kept);
        for (label, running) in &gone {
            self.is_interrupted |= running.queue.is_none();
            lock(&self.run.inbox).tails.remove(label);
            self.draw_end(*label, how);
        }
        gone
    }

    /// Queues commands that run one after the other, each when its host is ready.
    pub fn enqueue(&mut self, steps: impl IntoIterator<Item = (Host, usize)>) {
        self.queues[self.is_up.len()]
            .steps
            .extend(steps.into_iter().map(|(host, command)| Step::Run(host, command)));
    }

    /// Ends the preparation. Returns the files in `/data` of each host that has taken part.
    pub fn save_prepared(&self, kernel: &mut Kernel) -> Vec<Option<Tree>> {
        let mut trees: Vec<_> = self.is_up.iter().map(|_| None).collect();
        for (host, command) in self.steps(Stage::Prepare).into_iter().collect::<BTreeMap<_, _>>() {
            let Some(files) = kernel.save_tree(host, "/data".as_ref(), PREPARED_BYTES_MAX) else {
                let running =
                    Running { host, command, queue: None, invocation: None, since: 0, kill_at: None };
                self.fail(&running, "", "has left more than 1 GiB in /data; move it to `setup`");
                break;
            };
            trees[host] = Some(prepared::tree(files));
        }
        trees
    }

    /// Queues the wait for a program's `setup_complete`, if the test has one.
    pub fn await_setup_complete(&mut self) {
        let has_templates = self.settings.commands.iter().any(|it| it.template.is_some());
        let awaits = self.run.installation.test.await_setup_complete.unwrap_or(has_templates);
        self.queues[self.is_up.len()].steps.extend(awaits.then_some(Step::AwaitSetupComplete));
    }

    /// Queues what must happen when all hosts are ready.
    pub fn queue_first(&mut self, seed: u64) {
        let chosen = self.choose(self.steps(Stage::OneFirst), seed, "first");
        self.enqueue(self.steps(Stage::First).into_iter().chain(chosen));
    }

    pub fn begin_plan(&mut self, plan: &Plan, origin: u64) {
        let workloads = self.settings.workloads();
        self.faults_end = origin + plan.fault_phase_ms * MS;
        if plan.crash.is_some() {
            self.timeout.1 = "--command-timeout";
        }
        for it in &plan.invocations {
            let host = self.shared.nodes.iter().position(|node| *node == it.node).unwrap_or_default();
            self.pending.push((
                origin + it.at_us * 1_000,
                FIRST_LABEL + it.id,
                host,
                workloads[it.workload].0,
            ));
        }
        self.pending.sort_unstable();
    }

    /// Returns the final commands, which must wait until this is idle. A template's `eventually_` command first ends the drivers, unless the plan awaits them.
    pub fn end_workloads(&mut self, kernel: &mut Kernel, plan: &Plan) -> Vec<(Host, usize)> {
        let (seed, commands) = (plan.settings_seed, &self.settings.commands);
        let mut finally = self.steps(Stage::Finally);
        if self.is_interrupted && !finally.is_empty() {
            finally.clear();
            self.shared.observe(|observer| observer.excuse(Excuse::FinallySkipped));
        }
        let chosen =
            self.choose(finally.into_iter().chain(self.steps(Stage::Eventually)).collect(), seed, "last");
        self.is_eventual = chosen.is_some_and(|(_, command)| commands[command].stage == Stage::Eventually);
        if self.is_eventual && !plan.awaits_drivers {
            self.pending.clear();
            for _ in self.kill(kernel, |it| commands[it.command].stage.is_driver()) {
                self.shared.observe(|observer| observer.excuse(Excuse::Interrupted));
            }
        }
        self.steps(Stage::Check).into_iter().chain(chosen).collect()
    }

    /// The workloads that must show that the programs have recovered.
    ///
    /// Their writes can repair what a fault has damaged. After short faults on which none has given up, they therefore run only
    /// if no check would look for that damage.
    pub fn final_workloads(&self, plan: &Plan) -> Vec<(Host, usize)> {
        let workloads = self.settings.workloads();
        let has_singleton =
            plan.invocations.iter().any(|it| workloads[it.workload].1.stage == Stage::Singleton);
        // Nothing has cleaned up after drivers that were killed.
        let has_drivers = !has_singleton && (!self.is_eventual || plan.awaits_drivers);
        let stages = [Stage::Anytime, Stage::Parallel, Stage::Serial]
            .into_iter()
            .filter(|it| has_drivers || !it.is_driver());
        let is_unchecked =
            !plan.faults.is_empty() && self.settings.crash_points.is_none() && !self.has_final_commands();
        let is_due = plan.outage().is_some() || self.has_unknown_outcome || is_unchecked;
        let steps = stages.filter(|_| is_due).flat_map(|stage| self.steps(stage));
        steps
            .filter(|(_, it)| self.settings.is_selected(&self.settings.commands[*it], plan.settings_seed))
            .collect()
    }

    fn has_final_commands(&self) -> bool {
        self.settings.commands.iter().any(|it| it.stage.is_final())
    }

    /// Starts workloads as soon as their hosts are ready.
    pub fn invoke(&mut self, workloads: &[(Host, usize)]) {
        for &(host, command) in workloads {
            self.last_label += 1;
            self.pending.push((kernel::now(), self.last_label, host, command));
        }
    }

    /// Whether an invocation of the plan is running or has not started.
    pub fn has_workloads(&self) -> bool {
        !self.pending.is_empty() || self.running.values().any(|it| it.queue.is_none())
    }

    pub fn health_checks(&self) -> Vec<(Host, usize)> {
        self.steps(Stage::Ready).into_iter().filter(|(_, command)| self.is_health_check(*command)).collect()
    }

    /// Queues the health checks of the running services again, unless the test has final commands. Those may have removed what a
    /// health check needs, as a test suite does that drops its database.
    pub fn repeat_health_checks(&mut self) {
        if !self.has_final_commands() {
            let mut checks = self.health_checks();
            checks.retain(|&(host, _)| self.run.is_service(host) && !self.run.has_completed(host));
            self.enqueue(checks);
        }
    }

    /// Drops the invocations that have not started.
    pub fn cancel_workloads(&mut self) {
        self.pending.clear();
    }

    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout.0 = timeout;
    }

    pub fn postpone(&mut self, delay: u64) {
        self.faults_end += delay;
    }

    pub fn is_idle(&self) -> bool {
        self.running.is_empty() && self.pending.is_empty() && self.queues.iter().all(|it| it.steps.is_empty())
    }

    /// Faults may delay a command for any time, so its limit counts from their end.
    fn deadline(&self, since: u64) -> u64 {
        since.max(self.faults_end) + self.timeout.0.as_nanos() as u64
    }

    /// The next time at which [`Self::advance`] has something to do without news from a host.
    pub fn next_at(&self) -> u64 {
        let starts = self.pending.iter().map(|(at, ..)| *at).chain(self.queues.iter().map(|it| it.retry_at));
        let begun =
            self.running.values().map(|it| it.since).chain(self.queues.iter().filter_map(|it| it.since));
        starts
            .chain(begun.map(|since| self.deadline(since)))
            .chain(self.running.values().filter_map(|it| it.kill_at))
            .filter(|at| *at > kernel::now())
            .min()
            .unwrap_or(u64::MAX)
    }

    /// Checks the commands that have ended or are late, and starts those that are due.
    pub fn advance(&mut self, kernel: &mut Kernel) -> std::io::Result<()> {
        let (now, ended) = (kernel::now(), std::mem::take(&mut lock(&self.run.inbox).ended));
        ended.into_iter().for_each(|(label, result)| self.finish(label, result));
        for (label, running) in &mut self.running {
            if running.kill_at.take_if(|at| now >= *at).is_some() {
                kernel.kill_labelled(running.host, *label);
            }
        }
        if self.is_eventual {
            self.end_late_workloads(kernel);
        }
        while let Some((&label, &late)) = self.running.iter().find(|(_, it)| now >= self.deadline(it.since))
            && !self.shared.has_failed()
        {
            self.end_late_command(kernel, label, &late);
        }
        if self.shared.has_failed() {
            return Ok(());
        }
        // A step of a later host may be what an earlier one waits for.
        let left = |it: &Self| it.queues.iter().map(|queue| queue.steps.len()).sum::<usize>();
        let mut before = usize::MAX;
        while left(self) < before {
            before = left(self);
            (0..self.queues.len()).try_for_each(|queue| self.advance_queue(kernel, queue))?;
        }
        let mut place = 0;
        while let Some((_, label, host, command)) = self.pending.get(place).copied().filter(|it| it.0 <= now)
        {
            let stage = |command: usize| self.settings.commands[command].stage;
            let excludes = |other: &Running| {
                let both = [stage(command), stage(other.command)];
                both.iter().all(|it| it.is_driver()) && both.contains(&Stage::Serial)
            };
            if self.is_ready(host) && !self.running.values().any(excludes) {
                self.pending.remove(place);
                self.start(
                    kernel,
                    label,
                    Running {
                        host,
                        command,
                        queue: None,
                        invocation: Some(label - FIRST_LABEL).filter(|id| u64::from(*id) <= INVOCATIONS_MAX),
                        since: now,
                        kill_at: None,
                    },
                )?;
            } else {
                place += 1;
            }
        }
        Ok(())
    }

    /// Kills some of the running workloads.
    fn kill(&mut self, kernel: &mut Kernel, is_wanted: impl Fn(&Running) -> bool) -> Vec<Running> {
        let gone = self.abandon(|running| running.queue.is_none() && is_wanted(running), "is killed");
        gone.iter().for_each(|(label, running)| kernel.kill_labelled(running.host, *label));
        gone.into_iter().map(|(_, running)| running).collect()
    }

    fn is_ready(&self, host: Host) -> bool {
        self.is_up[host] && self.queues[host].steps.is_empty() && !self.shared.is_terminating(host)
    }

    fn meets(&self, host: Host, condition: Condition) -> bool {
        match condition {
            Condition::Started if self.run.is_service(host) => {
                lock(&self.run.inbox).registered.contains(&host)
            }
            Condition::Started => {
                self.is_up[host] && !self.queues[host].steps.iter().any(|it| matches!(it, Step::Main(_)))
            }
            Condition::Healthy => self.is_ready(host),
            Condition::Completed => self.run.has_completed(host),
        }
    }

    fn is_health_check(&self, command: usize) -> bool {
        self.run.installation.commands[command].health_check.is_some()
    }

    /// A job that has completed needs no health check. It often inherits one from the image of a server.
    fn is_needless(&self, host: Host, command: usize) -> bool {
        let is_job =
            || self.run.is_one_shot(host) || self.run.hosts(host).is_some_and(|it| it.healthcheck.is_none());
        self.is_health_check(command) && self.run.has_completed(host) && is_job()
    }

    /// Whether the first step of a queue has waited for too long, counting from the first call.
    fn is_late(&mut self, queue: usize) -> bool {
        let since = *self.queues[queue].since.get_or_insert(kernel::now());
        kernel::now() >= self.deadline(since)
    }

    fn advance_queue(&mut self, kernel: &mut Kernel, queue: usize) -> std::io::Result<()> {
        let now = kernel::now();
        while self.queues[queue].retry_at <= now && self.running.values().all(|it| it.queue != Some(queue)) {
            match self.queues[queue].steps.front() {
                None => break,
                Some(Step::AwaitHosts(first)) if !(0..*first).all(|host| self.is_ready(host)) => break,
                Some(&Step::Await(other, condition)) if !self.meets(other, condition) => {
                    // Everything else that delays the other host has a limit of its own.
                    if self.is_ready(other) && self.is_late(queue) {
                        let (host, other) = (self.shared.lane(queue), self.shared.lane(other));
                        let text =
                            format!("{host} waits for {other}, which has not completed {}", self.limit());
                        self.shared.observe(|observer| observer.violate(WORLD, "ready", "depends_on", text));
                    }
                    break;
                }
                Some(Step::AwaitSetupComplete) if !lock(&self.run.inbox).is_setup_complete => {
                    if !self.is_late(queue) {
                        break;
                    }
                    let text = format!("no program has called `setup_complete` {}", self.limit());
                    if self.run.installation.test.await_setup_complete.is_some() {
                        self.shared
                            .observe(|observer| observer.violate(WORLD, "ready", "setup_complete", text));
                        break;
                    }
                    let text = text
                        + "; set `await_setup_complete` to false if the templates need not wait for that";
                    self.shared.observe(|observer| observer.warn(Id::SetupIncomplete.with(text)));
                    self.pop(queue);
                }
                Some(&Step::Run(host, command)) if self.is_needless(host, command) => {
                    self.shared.observe(|observer| observer.excuse(Excuse::CompletedJob));
                    self.record(&self.settings.commands[command], |property| property.evaluate(true));
                    self.pop(queue);
                }
                Some(Step::Run(host, _)) if *host != queue && !self.is_ready(*host) => break,
                Some(&Step::Run(host, command)) => {
                    let since = *self.queues[queue].since.get_or_insert(now);
                    self.last_label += 1;
                    self.start(
                        kernel,
                        self.last_label,
                        Running { host, command, queue: Some(queue), invocation: None, since, kill_at: None },
                    )?;
                }
                Some(_) => {
                    if let Some(Step::Main(main)) = self.pop(queue) {
                        kernel.spawn(queue, main)?;
                        self.queues[queue].retry_at = now + self.queues[queue].interval;
                    }
                }
            }
        }
        Ok(())
    }

    fn pop(&mut self, queue: usize) -> Option<Step> {
        self.queues[queue].since = None;
        self.queues[queue].steps.pop_front()
    }

    fn start(&mut self, kernel: &mut Kernel, label: u32, running: Running) -> std::io::Result<()> {
        let (run, Running { host, command, invocation, .. }) = (self.run.clone(), running);
        let Command { stage, name, .. } = &self.settings.commands[command];
        let number = invocation.map(|id| format!(" #{id}")).unwrap_or_default();
        let short = format!("{}{number}", stage.word());
        lock(&run.shared.command_names).insert(label, short.clone());
        lock(&run.inbox).tails.insert(label, Tail::default());
        run.shared.observe(|observer| {
            let (node, text) = (run.shared.node(host), format!("{short}: {name}"));
            observer.record(node, "command", short.as_bytes());
            if *stage != Stage::Ready {
                let entry = observer.entry(format!("{} runs {text}", observer.name(node)));
                observer.outcome.commands.push(entry);
                observer.drawing.iter_mut().for_each(|it| it.begin_command(observer.now, node, label, &text));
            }
        });
        let health_check = run.installation.commands[command].health_check;
        let timeout = health_check.map(|it| it.timeout);
        let kill_at = timeout.map(|timeout| kernel::now() + timeout.as_nanos() as u64);
        self.running.insert(label, Running { kill_at, ..running });
        if self.is_meant_to_finish(&self.settings.commands[command]) {
            self.record(&self.settings.commands[command], |property| property.begun_in = 1);
        }
        kernel.spawn(host, move || {
            let result = run.installation.commands[command]
                .run_command(&run, label)
                .map_err(|error| error.to_string());
            lock(&run.inbox).ended.push((label, result));
            kernel::interrupt();
        })
    }

    fn limit(&self) -> String {
        let (limit, key) = self.timeout;
        format!("within {limit:?}{} (`{key}`)", if self.faults_end > 0 { " after the faults" } else { "" })
    }

    fn fail(&self, running: &Running, class: &str, text: &str) {
        let command = &self.settings.commands[running.command];
        let message = format!("`{}` on {} {text}", command.name, self.shared.lane(running.host));
        let (node, class) = (self.shared.node(running.host), format!("{}{class}", command.name));
        if !self.shared.has_failed() {
            self.record(command, |property| property.evaluate(false));
            self.shared.observe(|observer| {
                observer.outcome.failed_invocation = running.invocation;
                observer.violate(node, command.stage.word(), &class, message);
            });
        }
    }

    /// Each command counts as a property of the campaign.
    fn record(&self, Command { role, stage, name, .. }: &Command, change: impl FnOnce(&mut Property)) {
        self.shared.observe(|observer| {
            let entry = observer.outcome.properties.entry(format!("{}: {name}", stage.word()));
            change(entry.or_insert_with(|| Property::new(Claim::Command, role.clone())));
        });
    }

    fn draw_end(&self, label: u32, how: &str) {
        self.shared.observe(|observer| {
            observer.drawing.iter_mut().for_each(|it| it.end_command(observer.now, label, how))
        });
    }
}
