//! The event loop that runs a cluster of sans-IO nodes.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};
use std::rc::Rc;

use eraft_testbed_core::timeline::IN_FLIGHT;
use eraft_testbed_core::{Case, panics};
use eraft_testbed_os::ambient;
use eraft_testbed_os::clock::Clock;

use super::disk::Device;
use super::network::{Channels, Envelope, Route};
use super::{Invariant, Op, Out, Output, Protocol, Start};
use crate::clients::{self, BACKOFF, Clients};
use crate::config::Config;
use crate::faults::{self, Faults, Step};
use crate::observer::{Observer, WORLD};
use crate::plan::{FaultKind, Plan, name};
use crate::{NodeId, RequestId, Rng};

enum Event<P: Protocol> {
    Step(Step),
    /// The tick of a node, and the number of its start.
    Tick(usize, u64),
    Arrival(Envelope<P::Message>),
    /// The next attempt of an operation, unless it has started more than this many.
    Attempt(RequestId, usize),
    CalmEnded,
}

enum Input<P: Protocol> {
    Tick,
    Message(Envelope<P::Message>),
    Request(RequestId, Op<P>),
    Reconnected(NodeId),
    Action(usize),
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
        let slot = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[slot] = Some(event);
        self.count += 1;
        self.heap.push(Reverse((at, self.count, slot)));
    }

    fn pop(&mut self) -> Option<(u64, E)> {
        let Reverse((at, _, slot)) = self.heap.pop()?;
        self.free.push(slot);
        Some((at, self.events[slot].take()?))
    }
}

struct Engine<'a, P: Protocol> {
    config: &'a Config,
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
}

/// Runs a case, and returns the observer with its results.
pub(super) fn run<P: Protocol>(
    config: &Config,
    case: &Case<Plan>,
    invariants: &[(String, Invariant<P>)],
    observer: Observer,
) -> Observer {
    let plan = &case.plan;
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
        plan,
        invariants,
        observer,
        faults: Faults::new(plan, case.seed),
        clients: Clients::new(config, plan),
        channels: Channels::new(config.network, nodes.len(), case.seed),
        nodes,
        queue: Queue { heap: BinaryHeap::new(), events: Vec::new(), free: Vec::new(), count: 0 },
        outputs: Vec::new(),
        rng: Rng::new(case.seed, "nodes"),
        running: WORLD,
    };
    if let Err(panic) = panics::catch(|| engine.run()) {
        let who = if engine.running == WORLD { "the test".to_owned() } else { name(engine.running) };
        engine.observer.panicked(engine.running, &who, &panic);
    }
    engine.draw_messages_in_flight();
    engine.clients.finish(&mut engine.observer);
    // A node that has panicked may panic again in its destructor.
    std::mem::forget(engine.nodes);
    engine.observer
}

impl<P: Protocol> Engine<'_, P> {
    fn run(&mut self) {
        for (at, step) in faults::schedule(self.config, self.plan) {
            self.queue.push(at, Event::Step(step));
        }
        self.queue.push(clients::calm_end(self.config, self.plan), Event::CalmEnded);
        for operation in &self.plan.operations {
            self.queue.push(
                clients::start_time(self.config, self.plan, operation),
                Event::Attempt(operation.id, 0),
            );
        }
        self.apply_faults();
        let mut has_calm_ended = false;
        while !(self.observer.has_failed() || has_calm_ended && self.clients.are_done()) {
            let Some((at, event)) = self.queue.pop() else { return };
            self.observer.now = at;
            match event {
                Event::Step(step) => self.step(step),
                Event::Tick(node, start) => self.tick(node, start),
                Event::Arrival(envelope) => self.arrive(envelope),
                Event::Attempt(id, attempts) => self.attempt(id, attempts),
                Event::CalmEnded => has_calm_ended = true,
            }
            if self.nodes.iter().any(|node| node.process.is_some() && node.device.has_failed()) {
                self.apply_faults();
            }
        }
    }

    fn position(&self, id: NodeId) -> Option<usize> {
        self.nodes.iter().position(|node| node.id == id)
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Begin(place) => {
                self.faults.begin(place, &mut self.observer);
                self.apply_faults();
            }
            Step::End(place) => {
                self.faults.end(place, &mut self.observer);
                self.apply_faults();
            }
            Step::Action(place) => {
                let id = self.observer.actor().unwrap_or(self.plan.actions[place].node);
                self.position(id).into_iter().for_each(|node| self.input(node, Input::Action(place)));
            }
            Step::CheckConvergence => {
                (0..self.nodes.len()).for_each(|node| self.input(node, Input::ReportState));
                self.observer.check_convergence();
            }
        }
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
        released.into_iter().for_each(|envelope| self.arrive(envelope));
    }

    fn apply_node_faults(&mut self, position: usize) {
        let (node, now) = (&mut self.nodes[position], self.observer.now);
        let id = node.id;
        if node.process.is_some() && node.device.has_failed() {
            self.faults.crash_at_sync(id);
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
        self.running = id;
        if node.process.take().is_some() {
            (node.backlog, node.requests) = Default::default();
            let power = format!(
                "loses power and {}",
                eraft_testbed_core::plural::count(lost as u64, "unsynced record")
            );
            self.observer.node_stopped(id, if has_no_power { &power } else { "is killed" });
        }
    }

    fn start(&mut self, position: usize) {
        let (node, now) = (&mut self.nodes[position], self.observer.now);
        self.observer.node_started(node.id);
        self.running = node.id;
        ambient::set_time(&node.clock, now);
        node.process = Some(P::start(Start {
            id: node.id,
            members: &self.plan.members,
            restarts: node.starts,
            device: &node.device,
            observer: RefCell::new(&mut self.observer),
        }));
        node.starts += 1;
        let phase = 1 + self.rng.at(node.id).below(self.config.tick.as_nanos() as u64);
        self.queue.push(now + phase, Event::Tick(position, node.starts));
        self.drain(position, false);
    }

    fn tick(&mut self, position: usize, start: u64) {
        let node = &self.nodes[position];
        if node.starts == start && node.process.is_some() {
            let interval = node.clock.true_duration(self.config.tick.as_nanos() as u64);
            self.queue.push(self.observer.now + interval, Event::Tick(position, start));
            // A paused node misses its ticks.
            if !node.is_paused {
                self.input(position, Input::Tick);
            }
        }
    }

    fn arrive(&mut self, envelope: Envelope<P::Message>) {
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
        let node = &mut self.nodes[position];
        let Some(process) = &mut node.process else { return };
        self.running = node.id;
        ambient::set_time(&node.clock, self.observer.now);
        let wants_state = matches!(input, Input::ReportState);
        match input {
            Input::Tick => {
                self.observer.record(node.id, "tick", &[]);
                process.tick();
            }
            Input::Message(envelope) => {
                self.observer.record(node.id, "receive", &envelope.sent.to_be_bytes());
                process.receive(sender, envelope.message);
            }
            Input::Request(id, op) => {
                node.requests.insert(id);
                process.request(id, op);
            }
            Input::Reconnected(peer) => {
                self.observer.event(node.id, "reconnected", format_args!("reconnects to {}", name(peer)));
                process.reconnected(peer);
            }
            Input::Action(place) => {
                let action = &self.plan.actions[place];
                self.observer.event(
                    node.id,
                    "action",
                    format_args!("{} {}", action.name, name(action.subject)),
                );
                process.action(&action.name, action.subject);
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
            let message =
                format!("{} sent a message to {to}, which is not the ID of a node: {text}", name(sender));
            return self.observer.violate(sender, "unknown_node", "", message);
        };
        let (route, session) = self.channels.route(now, from, to);
        let text = self.observer.drawing.is_some().then_some(text);
        let envelope = Envelope { from, to, message, sent: now, text, session };
        match route {
            Route::Lost(fate) => self.draw(&envelope, fate),
            Route::Arrives(at, again) => {
                if let Some(again) = again {
                    let copy = Envelope {
                        message: envelope.message.clone(),
                        text: envelope.text.clone(),
                        ..envelope
                    };
                    self.queue.push(again, Event::Arrival(copy));
                }
                self.queue.push(at, Event::Arrival(envelope));
            }
        }
    }

    fn draw(&mut self, envelope: &Envelope<P::Message>, fate: &str) {
        if let (Some(drawing), Some(text)) = (&mut self.observer.drawing, &envelope.text) {
            let (from, to) = (name(self.nodes[envelope.from].id), name(self.nodes[envelope.to].id));
            drawing.message((envelope.sent, self.observer.now), &from, &to, fate, text);
        }
    }

    fn draw_messages_in_flight(&mut self) {
        while let Some((_, event)) = self.queue.pop() {
            if let Event::Arrival(envelope) = event {
                self.draw(&envelope, IN_FLIGHT);
            }
        }
    }
}
