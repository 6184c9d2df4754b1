//! The test bed of one drill: its subnet, its random choices and its assertions.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use eraft::env::Surroundings;
use eraft::env::random::{Draw, Draws};
use eraft::env::timers::Clock;
use madsim::runtime::NodeHandle;

use crate::world::{World, faultless, lock};

/// The result of a part of a drill. An error describes the violation.
pub(super) type Checked<T = ()> = Result<T, String>;

/// The interval at which a condition is polled doubles from the first value to the second, in milliseconds.
const POLL_MS: (u64, u64) = (5, 40);

pub(super) struct Bed {
    pub world: Arc<World>,
    subnet: u8,
    draw: Mutex<Draw>,
    /// The drill and its scripted peers run on the first machine.
    machines: Mutex<Vec<madsim::task::NodeId>>,
    checks: AtomicU64,
}

impl Bed {
    pub fn new(world: Arc<World>, subnet: u8) -> Self {
        let draw = Mutex::new(world.draws.draw("membership drill", subnet.into(), 0));
        Self { world, subnet, draw, machines: Mutex::default(), checks: AtomicU64::default() }
    }

    /// Adds a machine, and returns it with the address for its node.
    pub fn add_machine(&self) -> (SocketAddr, NodeHandle) {
        let mut machines = lock(&self.machines);
        let address = SocketAddr::from(([10, 110, self.subnet, machines.len() as u8 + 1], 7000));
        let machine = self.world.handle.create_node().name("drill").ip(address.ip()).build();
        machines.push(machine.id());
        lock(&self.world.machines).push(machine.id());
        (address, machine)
    }

    /// The address of the scripted peer `number`. Connections to it are refused unless that peer was started.
    pub fn peer_address(&self, number: u64) -> SocketAddr {
        SocketAddr::from(([10, 110, self.subnet, 1], 7000 + number as u16))
    }

    /// Kills all machines, and returns the number of checks that were made.
    pub fn close(&self) -> u64 {
        for machine in std::mem::take(&mut *lock(&self.machines)) {
            self.world.handle.kill(machine);
        }
        self.checks.load(Ordering::Relaxed)
    }

    /// Returns the environment for a new process.
    pub fn environment(&self, clock: Clock) -> Surroundings {
        let draws = Draws::new(self.between(0, u64::MAX - 1), "drill");
        Surroundings { link: faultless::link(), clock, draws, buggify: Default::default() }
    }

    pub fn between(&self, low: u64, high: u64) -> u64 {
        lock(&self.draw).between(low, high)
    }

    pub fn chance(&self, probability: f64) -> bool {
        lock(&self.draw).chance(probability)
    }

    pub fn pick<T: Copy>(&self, items: &[T]) -> T {
        *lock(&self.draw).pick(items).expect("a drill picks from a list that is not empty")
    }

    pub fn shuffle<T>(&self, items: &mut [T]) {
        lock(&self.draw).shuffle(items);
    }

    /// Counts a check, and fails with `violation` unless it `holds`.
    pub fn ensure(&self, holds: bool, violation: impl FnOnce() -> String) -> Checked {
        self.checks.fetch_add(1, Ordering::Relaxed);
        if holds { Ok(()) } else { Err(violation()) }
    }

    /// Checks that the value of `what` is the expected one.
    pub fn expect<T: Debug + PartialEq>(&self, what: &str, found: T, expected: T) -> Checked {
        self.ensure(found == expected, || format!("{what}: expected {expected:?}, found {found:?}"))
    }

    /// Checks that a message for operators contains `fragment` if and only if it `is_due`.
    pub fn expect_text(&self, text: &str, fragment: &str, is_due: bool) -> Checked {
        self.ensure(text.contains(fragment) == is_due, || {
            format!("{text:?} must {}contain {fragment:?}", if is_due { "" } else { "not " })
        })
    }

    /// Polls `holds` until it is true. `what` describes the condition.
    pub async fn until(&self, what: &str, within_ms: u64, holds: impl Fn() -> bool) -> Checked {
        let mut polling = Polling::new(within_ms);
        while !holds() && polling.next().await {}
        self.ensure(holds(), || format!("expected {what} within {within_ms} ms"))
    }
}

/// The pauses of a loop that polls a condition for a limited time.
pub(super) struct Polling {
    left_ms: u64,
    pause_ms: u64,
}

impl Polling {
    pub fn new(within_ms: u64) -> Self {
        Self { left_ms: within_ms, pause_ms: POLL_MS.0 }
    }

    /// Pauses, or returns false if the time is up.
    pub async fn next(&mut self) -> bool {
        if self.left_ms == 0 {
            return false;
        }
        sleep_ms(self.pause_ms).await;
        self.left_ms = self.left_ms.saturating_sub(self.pause_ms);
        self.pause_ms = POLL_MS.1.min(2 * self.pause_ms);
        true
    }
}

pub(super) async fn sleep_ms(milliseconds: u64) {
    madsim::time::sleep(Duration::from_millis(milliseconds)).await;
}

/// Formats node IDs as the product's messages do: `n2, n3`.
pub(super) fn names(ids: impl IntoIterator<Item = u64>) -> String {
    ids.into_iter().map(|id| format!("n{id}")).collect::<Vec<_>>().join(", ")
}
