//! The phases that the runs of services and programs have in common: the start of the clients, the script, the plan and the end.

use std::any::Any;
use std::sync::{Arc, Mutex};

use eraft_testbed_os::kernel;
use tokio::sync::mpsc;

use super::{Client, Driver, Excuse, Main, Supervisor};
use crate::description::workload::Workload;
use crate::execution::faults::{Faults, Step};
use crate::execution::script::{self, Body, World};
use crate::lock::lock;
use crate::plan::{MS, NodeId, RequestId};
use crate::recording::clients::{self, Clients};
use crate::recording::observer::{Observer, WORLD};
use crate::recording::outcome::Entry;

/// The interval at which the driver checks whether the final operations are over.
const SLICE: u64 = 20 * MS;

/// The running clients.
pub(crate) struct Sessions<W: Workload> {
    pub clients: Arc<Mutex<Clients<W>>>,
    /// In a test with a script, the channels for its operations. The clients begin the plan when these are closed.
    requests: Vec<mpsc::UnboundedSender<RequestId>>,
}

/// The driver under the control of a script.
struct Scripted<'a, 'b, S, W: Workload> {
    driver: &'a mut Driver<'b, S>,
    sessions: &'a Sessions<W>,
    result: Result<(), String>,
}

impl<S: Supervisor, W: Workload> Scripted<'_, '_, S, W> {
    /// Ends the script after a failure of the testbed.
    fn check(&mut self, result: Result<(), String>) {
        if let Err(error) = &result {
            self.driver.shared.observe(|observer| observer.violate(WORLD, "script", "", error.clone()));
            self.result = result;
        }
    }
}

impl<S: Supervisor, W: Workload> World<W> for Scripted<'_, '_, S, W> {
    fn advance(&mut self, limit: u64) {
        let result = self.driver.run_until(limit.min(kernel::now() + MS));
        self.check(result.map(drop));
    }

    fn step(&mut self, step: Step) {
        let result = self.driver.step(step);
        self.check(result);
    }

    fn request(&mut self, id: RequestId) {
        let is_sent = self.sessions.requests.first().is_some_and(|client| client.send(id).is_ok());
        assert!(is_sent, "no client can send the request; call `clients`, and await `Client::run` in it");
    }

    fn action(&mut self, node: NodeId, name: &str, subject: NodeId) {
        self.driver.perform(node, name, subject);
    }

    fn with(&mut self, body: &mut dyn FnMut(&mut Observer, &mut Faults<'_>, &mut Clients<W>)) {
        let Driver { shared, faults, .. } = &mut *self.driver;
        shared.observe(|observer| body(observer, faults, &mut lock(&self.sessions.clients)));
    }

    fn process(&self, _: NodeId) -> Option<&dyn Any> {
        None
    }
}

impl<S: Supervisor> Driver<'_, S> {
    pub fn start_clients<W: Workload>(&mut self, main: &Main<Client<W>>) -> Result<Sessions<W>, String> {
        let clients = Arc::new(Mutex::new(Clients::new(self.config, self.plan)));
        let mut requests = Vec::new();
        for (number, host) in (1..).zip(self.shared.nodes.len()..self.shared.hosts()) {
            let (sender, scripted) = self.config.has_script.then(mpsc::unbounded_channel).unzip();
            requests.extend(sender);
            let (shared, clients, timeout) = (self.shared.clone(), clients.clone(), self.config.timeout);
            self.start(host, main.clone(), Client { shared, clients, scripted, number, timeout })?;
        }
        Ok(Sessions { clients, requests })
    }

    pub fn run_script<W: Workload>(&mut self, body: &Body<W>, sessions: &Sessions<W>) -> Result<(), String> {
        let (plan, supported) = (self.plan, self.config.supported().collect::<Vec<_>>());
        let mut world = Scripted { driver: self, sessions, result: Ok(()) };
        script::run(body, &mut world, plan, &supported);
        world.result
    }

    /// Runs the fault phase, the calm phase and the final operations. The plan's times count from now.
    pub fn run_plan<W: Workload>(&mut self, sessions: &mut Sessions<W>) -> Result<(), String> {
        let origin = self.start_plan(sessions);
        self.complete_plan(sessions, origin)
    }

    /// Schedules the plan, and returns the time from which it counts.
    pub fn start_plan<W: Workload>(&mut self, sessions: &mut Sessions<W>) -> u64 {
        sessions.requests.clear();
        let plan = self.plan;
        let origin = kernel::now();
        self.shared.observe(|observer| observer.begin_plan(plan));
        lock(&sessions.clients).begin_plan(plan, origin);
        self.faults.schedule(origin);
        self.switch_from(origin);
        origin
    }

    /// Runs the rest of a started plan, whose phases count from `origin`.
    pub fn complete_plan<W: Workload>(&mut self, sessions: &Sessions<W>, origin: u64) -> Result<(), String> {
        let Self { config, plan, .. } = *self;
        let delay = if plan.has_backoff() {
            self.await_retransmissions(origin + plan.fault_phase_ms * MS)?
        } else {
            0
        };
        lock(&sessions.clients).final_delay += delay;
        let mut end = origin + clients::calm_end(config, plan) + delay;
        let limit = end
            + (2 * self.shared.nodes.len() as u64 + 10) * (config.timeout.as_nanos() as u64 + SLICE)
            + config
                .checks
                .recovery
                .or(config.read_back.map(|it| it.limit))
                .map_or(0, |period| period.as_nanos() as u64);
        while self.run_until(end)? && !lock(&sessions.clients).are_done() {
            end += SLICE;
            if end > limit {
                let message =
                    "the clients have not finished; a client's main function must await `Client::run`";
                self.shared.observe(|observer| observer.violate(WORLD, "clients", "", message.to_owned()));
            }
        }
        Ok(())
    }

    /// Runs the fault phase. Returns the time from its end until TCP has resumed all connections, which no program can shorten,
    /// and until programs have retried after an outage. The calm phase and the deadlines for recovery begin only then.
    fn await_retransmissions(&mut self, faults_end: u64) -> Result<u64, String> {
        if !self.run_until(faults_end)? {
            return Ok(0);
        }
        let of_tcp = self.kernel.backoff_left().next_multiple_of(MS);
        // A scripted fault that has been shrunk looks like any other.
        let may_be_scripted = !self.config.scripted_faults.is_empty();
        let long = self.plan.faults.iter().filter(|it| it.is_outage || (may_be_scripted && !it.is_lasting));
        let retried_ms =
            long.map(|it| it.at_ms + it.duration_ms + self.config.backoff_ms(it)).max().unwrap_or(0);
        let delay = of_tcp.max(retried_ms.saturating_sub(self.plan.fault_phase_ms) * MS);
        self.faults.postpone(delay);
        self.supervisor.postpone(delay);
        if delay > 0 {
            let cause = if delay == of_tcp { "TCP has" } else { "the programs may have" };
            let text =
                format!("{cause} backed off, so the calm phase begins {} ms after the faults", delay / MS);
            self.shared.observe(|observer| {
                observer.excuse(Excuse::Backoff);
                observer.outcome.notes.push(Entry { at_us: faults_end / 1_000 + 1, ..observer.entry(text) })
            });
        }
        Ok(delay)
    }

    /// Ends all programs, and returns the observer at the time `now`.
    pub fn finish(&mut self, now: u64) -> Result<Observer, String> {
        if let Some(Err(error)) = self.shared.capture.as_ref().map(lock).as_deref() {
            return Err(format!("cannot write the packets: {error}"));
        }
        self.kernel.discard_programs();
        let mut observer = lock(&self.shared.observer).take().ok_or("the observer is missing")?;
        observer.now = now;
        Ok(observer)
    }
}
