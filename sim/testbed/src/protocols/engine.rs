//! The event loop that runs a cluster of sans-IO nodes.

use std::any::Any;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};
use std::rc::Rc;

use eraft_testbed_core::plural::count;
use eraft_testbed_core::timeline::IN_FLIGHT;
use eraft_testbed_core::{Case, panics};
use eraft_testbed_os::ambient;
use eraft_testbed_os::clock::Clock;

use super::disk::Device;
use super::network::{Channels, Envelope, Route};
use super::{Invariant, Op, Out, Output, Protocol, Start, assertions};
use crate::description::config::{Config, ProtocolSettings};
use crate::execution::faults::{Faults, Step};
use crate::execution::script::{self, Body, World};
use crate::plan::events::{Class, message_kind};
use crate::plan::{FaultKind, NodeId, Plan, RequestId};
use crate::recording::clients::{self, BACKOFF, Clients};
use crate::recording::observer::{Observer, WORLD};
use crate::recording::output;
use crate::rng::Rng;

enum Event<P: Protocol> {
    /// The tick of a node, and the number of its start.
    Tick(usize, u64),
    Arrival(Envelope<P::Message>),
    /// A message whose arrival has begun or ended a fault.
    Delivery(Envelope<P::Message>),
    /// The next attempt of an operation, unless it has started more than this many.
    Attempt(RequestId, usize),
    CalmEnded,
}

enum Input<P: Protocol> {
    Tick,
    Message(Envelope<P::Message>),
    Request(RequestId, Op<P>),
    Reconnected(NodeId),
    Action(String, NodeId),
    /// Only a drain, for the convergence check.
    ReportState,
}

struct Node<P: Protocol> {
    id: NodeId,
    process: Option<P>,
    starts: u64,
    clock: Clock,
    device: Rc<Device>,
    is_paused: bool,
    /// The inputs that arrived during a pause.
    backlog: VecDeque<Input<P>>,
    /// The requests that the process has received and not answered.
    requests: BTreeSet<RequestId>,
}

/// The pending events, ordered by time and then by insertion. The heap holds only small keys.
struct Queue<E> {
    heap: BinaryHeap<Reverse<(u64, u64, usize)>>,
    events: Vec<Option<E>>,
    free: Vec<usize>,
    count: u64,
}

impl<E> Queue<E> {
    fn push(&mut self, at: u64, event: E) {
        self.count += 1;
        self.insert(at, self.count, event);
    }

    fn insert(&mut self, at: u64, order: u64, event: E) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[slot] = Some(event);
        self.heap.push(Reverse((at, order, slot)));
    }

    fn next_at(&self) -> u64 {
        self.heap.peek().map_or(u64::MAX, |Reverse((at, ..))| *at)
    }

    fn pop(&mut self) -> Option<(u64, E)> {
        let Reverse((at, _, slot)) = self.heap.pop()?;
        self.free.push(slot);
        Some((at, self.events[slot].take()?))
    }
}

struct Engine<'a, P: Protocol> {
    config: &'a Config,
    /// The interval of ticks, in nanoseconds.
    tick: u64,
    plan: &'a Plan,
    invariants: &'a [(String, Invariant<P>)],
    observer: Observer,
    faults: Faults<'a>,
    clients: Clients<P::Workload>,
    channels: Channels<P::Message>,
    nodes: Vec<Node<P>>,
    queue: Queue<Event<P>>,
    outputs: Vec<Output<P>>,
    rng: Rng,
    /// The node whose code is running, for the report of a panic.
    running: NodeId,
    has_calm_ended: bool,
}

/// Runs a case, and returns the observer with its results.
pub(super) fn run<P: Protocol>(
    config: &Config,
    ProtocolSettings { network, tick }: ProtocolSettings,
    case: &Case<Plan>,
    invariants: &[(String, Invariant<P>)],
    script: Option<&Body<P::Workload>>,
    observer: Observer,
) -> Observer {
    let plan = &case.plan;
    if observer.wants_events {
        assertions::listen();
    }
    let node = |id| Node {
        id,
        process: None,
        starts: 0,
        clock: Clock::default(),
        device: Rc::default(),
        is_paused: false,
        backlog: VecDeque::new(),
        requests: BTreeSet::new(),
    };
    let nodes: Vec<Node<P>> = plan.nodes().into_iter().map(node).collect();
    let mut engine = Engine {
        config,
        tick: tick.as_nanos() as u64,
        plan,
        invariants,
        observer,
        faults: Faults::new(config, plan, case.seed),
        clients: Clients::new(config, plan),
        channels: Channels::new(network, nodes.len(), case.seed),
        nodes,
        queue: Queue { heap: BinaryHeap::new(), events: Vec::new(), free: Vec::new(), count: 0 },
        outputs: Vec::new(),
        rng: Rng::new(case.seed, "nodes"),
        running: WORLD,
        has_calm_ended: false,
    };
    if let Some(script) = script {
        engine.guarded(Engine::apply_faults);
        script::run(script, &mut engine, plan, &config.supported().collect::<Vec<_>>());
    }
    engine.guarded(Engine::run);
    engine.draw_messages_in_flight();
    engine.clients.finish(&mut engine.observer);
    // A node that has panicked may panic again in its destructor.
    std::mem::forget(engine.nodes);
    engine.observer
}

impl<P: Protocol> World<P::Workload> for Engine<'_, P> {
    fn advance(&mut self, limit: u64) {
        self.guarded(|engine| engine.next(limit));
    }

    fn step(&mut self, step: Step) {
        self.guarded(|engine| engine.execute(step));
    }

    fn request(&mut self, id: RequestId) {
        self.guarded(|engine| engine.attempt(id, 0));
    }

    fn action(&mut self, node: NodeId, name: &str, subject: NodeId) {
        self.guarded(|engine| engine.perform(node, name, subject));
    }

    fn with(&mut self, body: &mut dyn FnMut(&mut Observer, &mut Faults<'_>, &mut Clients<P::Workload>)) {
        body(&mut self.observer, &mut self.faults, &mut self.clients);
    }

    fn process(&self, node: NodeId) -> Option<&dyn Any> {
        Some(self.nodes[self.position(node)?].process.as_ref()?)
    }
}

impl<P: Protocol> Engine<'_, P> {
    /// Runs `body` unless the run has failed, and reports a panic in it.
    fn guarded(&mut self, body: impl FnOnce(&mut Self)) {
        if !self.observer.has_failed()
            && let Err(panic) = panics::catch(|| body(self))
        {
            let who =
                if self.running == WORLD { "the test" } else { self.observer.name(self.running) }.to_owned();
            self.observer.panicked(self.running, &who, &panic);
        }
        self.enter(WORLD);
    }

    /// Notes whose code is about to run.
    #[inline]
    fn enter(&mut self, node: NodeId) {
        self.running = node;
        if self.observer.wants_output {
            output::set_running(if node == WORLD { "" } else { self.observer.name(node) }, self.observer.now);
        }
    }

    fn run(&mut self) {
        let (config, plan, origin) = (self.config, self.plan, self.observer.now);
        self.observer.begin_plan(plan);
        self.clients.begin_plan(plan, origin);
        self.faults.schedule(origin);
        self.queue.push(origin + clients::calm_end(config, plan), Event::CalmEnded);
        for operation in &plan.operations {
            self.queue
                .push(origin + clients::start_time(config, plan, operation), Event::Attempt(operation.id, 0));
        }
        self.apply_faults();
        while !(self.observer.has_failed() || self.has_calm_ended && self.clients.are_done()) {
            self.next(u64::MAX);
        }
    }

    /// Executes the next step or event, or lets the time pass until `limit`.
    #[inline]
    fn next(&mut self, limit: u64) {
        let (step_at, event_at) = (self.faults.next_at(), self.queue.next_at());
        let has_fired = self.observer.triggers.has_fired();
        if !has_fired {
            self.observer.now = step_at.min(event_at).min(limit);
        }
        if has_fired || step_at == self.observer.now {
            self.faults.due(&mut self.observer).into_iter().for_each(|step| self.execute(step));
        } else if event_at == self.observer.now {
            match self.queue.pop().map(|(_, event)| event) {
                Some(Event::Tick(node, start)) => self.tick(node, start),
                Some(Event::Arrival(envelope)) => self.arrive(envelope),
                Some(Event::Delivery(envelope)) => self.arrive_in_order(envelope),
                Some(Event::Attempt(id, attempts)) => self.attempt(id, attempts),
                Some(Event::CalmEnded) | None => self.has_calm_ended = true,
            }
        }
        if self.nodes.iter().any(|node| node.process.is_some() && node.device.has_failed()) {
            self.apply_faults();
        }
    }

    fn position(&self, id: NodeId) -> Option<usize> {
        self.nodes.iter().position(|node| node.id == id)
    }

    fn execute(&mut self, step: Step) {
        match step {
            Step::Start(place) => self.start_fault(place, None),
            Step::Triggered(place, source) => self.start_fault(place, Some(source)),
            Step::End(place) => {
                if self.faults.end(place, &mut self.observer) {
                    self.apply_faults();
                    self.channels
                        .release(place)
                        .into_iter()
                        .for_each(|envelope| self.arrive_in_order(envelope));
                }
            }
            Step::Action(place) => {
                let action = &self.plan.actions[place];
                self.perform(self.observer.actor().unwrap_or(action.node), &action.name, action.subject);
            }
            Step::CheckConvergence => {
                (0..self.nodes.len()).for_each(|node| self.input(node, Input::ReportState));
                self.observer.check_convergence();
            }
        }
    }

    fn start_fault(&mut self, place: usize, source: Option<NodeId>) {
        if self.faults.start(place, source, &mut self.observer).is_some() {
            self.apply_faults();
        }
    }

    fn perform(&mut self, node: NodeId, name: &str, subject: NodeId) {
        self.position(node)
            .into_iter()
            .for_each(|node| self.input(node, Input::Action(name.to_owned(), subject)));
    }

    /// Brings the nodes and links into the condition that the active faults require.
    fn apply_faults(&mut self) {
        let all = 0..self.nodes.len();
        all.clone().for_each(|node| self.apply_node_faults(node));
        let (mut reconnected, mut released) = (Vec::new(), Vec::new());
        for (from, to) in all.clone().flat_map(|from| all.clone().map(move |to| (from, to))) {
            let (sender, receiver) = (self.nodes[from].id, self.nodes[to].id);
            let are_up = [sender, receiver].map(|node| !self.faults.is_down(node));
            let (has_opened, stalled) =
                self.channels.update(from, to, self.faults.link(sender, receiver), are_up);
            reconnected.extend((has_opened && from != to).then_some((from, receiver)));
            released.extend(stalled);
        }
        for node in all {
            if self.nodes[node].process.is_none() && !self.faults.is_down(self.nodes[node].id) {
                self.start(node);
            }
            while !self.nodes[node].is_paused
                && let Some(input) = self.nodes[node].backlog.pop_front()
            {
                self.input(node, input);
            }
        }
        reconnected.into_iter().for_each(|(node, peer)| self.input(node, Input::Reconnected(peer)));
        released.into_iter().for_each(|envelope| self.deliver(envelope));
    }

    fn apply_node_faults(&mut self, position: usize) {
        let (node, now) = (&mut self.nodes[position], self.observer.now);
        let id = node.id;
        if node.process.is_some() && node.device.has_failed() {
            self.faults.crash_at_sync(id, &mut self.observer);
        }
        let (percent, offset) = self.faults.clock(id);
        node.clock.adjust(now, percent, offset);
        node.is_paused = self.faults.has(FaultKind::Pause, id);
        if !self.faults.is_down(id) {
            return node.device.power_on(self.faults.has(FaultKind::CrashAtSync, id));
        }
        node.device.detach();
        let has_no_power = self.faults.has_no_power(id);
        let lost = if has_no_power { node.device.lose_power(&mut self.rng.at(id).at(now)) } else { 0 };
        self.enter(id);
        let node = &mut self.nodes[position];
        if node.process.take().is_some() {
            (node.backlog, node.requests) = Default::default();
            let power = format!("loses power and {}", count(lost as u64, "unsynced record"));
            self.observer.node_stopped(id, if has_no_power { &power } else { "is killed" });
        }
        if lost > 0 {
            self.observer.note(
                id,
                "lost",
                &format!("loses its last {}", count(lost as u64, "unsynced record")),
            );
        }
    }

    fn start(&mut self, position: usize) {
        self.enter(self.nodes[position].id);
        let (node, now) = (&mut self.nodes[position], self.observer.now);
        self.observer.node_started(node.id);
        ambient::set_time(&node.clock, now);
        node.process = Some(P::start(Start {
            id: node.id,
            members: &self.plan.members,
            restarts: node.starts,
            config: self.config,
            plan: self.plan,
            device: &node.device,
            observer: RefCell::new(&mut self.observer),
        }));
        node.starts += 1;
        let phase = 1 + self.rng.at(node.id).below(self.tick);
        self.queue.push(now + phase, Event::Tick(position, node.starts));
        self.drain(position, false);
    }

    fn tick(&mut self, position: usize, start: u64) {
        let node = &self.nodes[position];
        if node.starts == start && node.process.is_some() {
            let interval = node.clock.true_duration(self.tick);
            self.queue.push(self.observer.now + interval, Event::Tick(position, start));
            // A paused node misses its ticks.
            if !node.is_paused {
                self.input(position, Input::Tick);
            }
        }
    }

    /// Applies the holds to a message.
    #[inline]
    fn hold(&mut self, envelope: Envelope<P::Message>) -> Option<Envelope<P::Message>> {
        if self.faults.holds().next().is_none() {
            return Some(envelope);
        }
        let (ends, kind) =
            ((self.nodes[envelope.from].id, self.nodes[envelope.to].id), message_kind(&envelope.text));
        let holds = self.faults.holds().filter(|(_, _, nodes, messages)| messages.include(nodes, ends, kind));
        let holds: Vec<_> = holds.map(|(place, takes_copy, ..)| (place, takes_copy)).collect();
        self.channels.hold(envelope, holds.into_iter())
    }

    fn arrive(&mut self, envelope: Envelope<P::Message>) {
        let Some(envelope) = self.hold(envelope) else { return };
        let node = &self.nodes[envelope.to];
        if self.observer.wants_events && node.process.is_some() {
            self.observer.notice(node.id, Class::Receive, message_kind(&envelope.text));
            if self.observer.triggers.has_fired() {
                return self.queue.insert(self.observer.now, 0, Event::Delivery(envelope));
            }
        }
        self.deliver(envelope);
    }

    /// Like [`Self::arrive`], but the arrival is not an event, so no fault can begin before the delivery.
    fn arrive_in_order(&mut self, envelope: Envelope<P::Message>) {
        self.hold(envelope).into_iter().for_each(|envelope| self.deliver(envelope));
    }

    fn deliver(&mut self, envelope: Envelope<P::Message>) {
        let Some(envelope) = self.channels.pass(envelope) else { return };
        if self.channels.is_broken(&envelope) {
            self.draw(&envelope, "broken");
        } else if self.nodes[envelope.to].process.is_none() {
            self.draw(&envelope, "lost");
        } else {
            self.input(envelope.to, Input::Message(envelope));
        }
    }

    fn attempt(&mut self, id: RequestId, attempts: usize) {
        if self.clients.attempts(id) != attempts {
            return;
        }
        let Some((node, op)) = self.clients.attempt(id, &mut self.observer) else { return };
        self.queue.push(
            self.observer.now + self.config.timeout.as_nanos() as u64,
            Event::Attempt(id, attempts + 1),
        );
        if let Some(node) = self.position(node) {
            self.input(node, Input::Request(id, op));
        }
    }

    fn input(&mut self, position: usize, input: Input<P>) {
        let node = &mut self.nodes[position];
        if node.process.is_none() || node.device.has_failed() || self.observer.has_failed() {
            return;
        }
        if node.is_paused {
            return node.backlog.push_back(input);
        }
        let mut sender = WORLD;
        if let Input::Message(envelope) = &input {
            sender = self.nodes[envelope.from].id;
            self.draw(envelope, "delivered");
        }
        self.enter(self.nodes[position].id);
        let (node, plan) = (&mut self.nodes[position], self.plan);
        let Some(process) = &mut node.process else { return };
        ambient::set_time(&node.clock, self.observer.now);
        let wants_state = matches!(input, Input::ReportState);
        match input {
            Input::Tick => {
                self.observer.record(node.id, "tick", &[]);
                process.tick();
            }
            Input::Message(envelope) => {
                let text = || {
                    format!(
                        "from {}: {}",
                        plan.name(sender),
                        eraft_checker::internal::text::message(&envelope.text)
                    )
                };
                self.observer.record_as(node.id, "receive", &envelope.sent.to_be_bytes(), text);
                process.receive(sender, envelope.message);
            }
            Input::Request(id, op) => {
                node.requests.insert(id);
                process.request(id, op);
            }
            Input::Reconnected(peer) => {
                self.observer.event(
                    node.id,
                    "reconnected",
                    format_args!("reconnects to {}", plan.name(peer)),
                );
                process.reconnected(peer);
            }
            Input::Action(name, subject) => {
                self.observer.action(node.id, &name, subject);
                process.action(&name, subject);
            }
            Input::ReportState => {}
        }
        self.drain(position, wants_state);
    }

    fn drain(&mut self, position: usize, wants_state: bool) {
        let node = &mut self.nodes[position];
        let Some(process) = &mut node.process else { return };
        let (id, mut outputs) = (node.id, std::mem::take(&mut self.outputs));
        let (observer, device) = (&mut self.observer, &*node.device);
        process.drain(&mut Out { node: id, outputs: &mut outputs, observer, device, wants_state });
        for output in outputs.drain(..) {
            let requests = &mut self.nodes[position].requests;
            match output {
                Output::Send(to, message) => self.send(position, to, message),
                Output::Answer(request, result) if requests.remove(&request) => {
                    self.clients.answer(request, id, result, &mut self.observer);
                }
                Output::Reject(request) if requests.remove(&request) => {
                    self.clients.reject(request, id, &mut self.observer);
                    let attempts = self.clients.attempts(request);
                    self.queue.push(self.observer.now + BACKOFF, Event::Attempt(request, attempts));
                }
                Output::Answer(..) | Output::Reject(_) => {}
            }
        }
        self.outputs = outputs;
        if self.observer.wants_events {
            let activity = self.nodes[position].device.activity.take();
            for (_, name) in
                [(activity.has_written, "write"), (activity.has_synced, "sync")].iter().filter(|it| it.0)
            {
                self.observer.notice(id, Class::Disk, name);
            }
            assertions::take().iter().for_each(|name| self.observer.notice(id, Class::Assertion, name));
        }
        self.check_invariants(id);
    }

    fn check_invariants(&mut self, changed: NodeId) {
        if self.invariants.is_empty() {
            return;
        }
        let alive = self.nodes.iter().filter(|node| !node.device.has_failed());
        let nodes: Vec<(NodeId, &P)> =
            alive.filter_map(|node| Some((node.id, node.process.as_ref()?))).collect();
        for (name, check) in self.invariants {
            if let Err(message) = check(&nodes) {
                self.observer.violate(changed, name, "", message);
            }
        }
    }

    fn send(&mut self, from: usize, to: NodeId, message: P::Message) {
        let (sender, now, text) = (self.nodes[from].id, self.observer.now, P::describe(&message));
        self.observer.record(sender, "send", text.as_bytes());
        self.observer.count_message(sender, || text.clone());
        let Some(to) = self.position(to) else {
            let message = format!(
                "{} sent a message to {to}, which is not the ID of a node: {text}",
                self.observer.name(sender)
            );
            return self.observer.violate(sender, "unknown_node", "", message);
        };
        let (route, session) = self.channels.route(now, from, to);
        if self.observer.wants_events {
            self.observer.notice(sender, Class::Send, message_kind(&text));
        }
        let envelope = Envelope { from, to, message, sent: now, text, session };
        match route {
            Route::Lost(fate) => self.draw(&envelope, fate),
            Route::Arrives(at, again) => {
                if let Some(again) = again {
                    self.queue.push(again, Event::Arrival(envelope.clone()));
                }
                self.queue.push(at, Event::Arrival(envelope));
            }
        }
    }

    fn draw(&mut self, envelope: &Envelope<P::Message>, fate: &str) {
        if let Some(drawing) = &mut self.observer.drawing {
            let [from, to] = [envelope.from, envelope.to].map(|node| self.plan.name(self.nodes[node].id));
            drawing.message((envelope.sent, self.observer.now), &from, &to, fate, &envelope.text);
        }
    }

    fn draw_messages_in_flight(&mut self) {
        while let Some((_, event)) = self.queue.pop() {
            if let Event::Arrival(envelope) | Event::Delivery(envelope) = event {
                self.draw(&envelope, IN_FLIGHT);
            }
        }
    }
}
