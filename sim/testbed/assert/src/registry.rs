//! The assertions of a program, with their counters. They are registered at start-up, so that unreached ones are known too.

use core::sync::atomic::{AtomicU64, Ordering};

pub use inventory::submit;

/// The macro of an assertion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// `always!`
    Always,
    /// `sometimes!`
    Sometimes,
    /// `reachable!`
    Reachable,
}

/// One assertion in the source.
#[derive(Debug)]
pub struct Site {
    /// The macro.
    pub kind: Kind,
    /// The description.
    pub name: &'static str,
    /// The source file.
    pub file: &'static str,
    /// The line in that file.
    pub line: u32,
    reached: AtomicU64,
    held: AtomicU64,
}

impl Site {
    /// Creates an assertion that has not been reached.
    pub const fn new(kind: Kind, name: &'static str, file: &'static str, line: u32) -> Self {
        Self { kind, name, file, line, reached: AtomicU64::new(0), held: AtomicU64::new(0) }
    }

    /// Counts one evaluation.
    #[track_caller]
    pub fn evaluate(&self, holds: bool) {
        let is_first = self.reached.fetch_add(1, Ordering::Relaxed) == 0;
        if is_first || holds != (self.kind == Kind::Always) {
            inventory::iter::<Forwarder>.into_iter().for_each(|forwarder| forwarder.0(self, holds));
        }
        self.held.fetch_add(u64::from(holds), Ordering::Relaxed);
        if holds && self.kind != Kind::Always {
            inventory::iter::<Listener>.into_iter().for_each(|listener| listener.0(self.name));
        }
        assert!(holds || self.kind != Kind::Always, "always! failed: {}", self.name);
    }

    /// How often the assertion was evaluated, and how often its condition was true.
    pub fn counts(&self) -> (u64, u64) {
        (self.reached.load(Ordering::Relaxed), self.held.load(Ordering::Relaxed))
    }
}

/// An entry of the registry.
#[derive(Debug)]
pub struct Registered(pub &'static Site);

inventory::collect!(Registered);

/// A function that gets the name of each `sometimes!` that is true and each `reachable!` that is reached.
#[derive(Debug)]
pub struct Listener(fn(&'static str));

impl Listener {
    /// Wraps a function for [`submit`].
    pub const fn new(function: fn(&'static str)) -> Self {
        Self(function)
    }
}

inventory::collect!(Listener);

/// A function that gets the evaluations that another process must repeat to reach the same verdicts: the first one of each
/// assertion, each false `always!`, and those that a [`Listener`] gets.
#[derive(Debug)]
pub struct Forwarder(fn(&Site, bool));

impl Forwarder {
    /// Wraps a function for [`submit`].
    pub const fn new(function: fn(&Site, bool)) -> Self {
        Self(function)
    }
}

inventory::collect!(Forwarder);

/// All assertions. The order is the same in each process of one binary.
pub fn sites() -> impl Iterator<Item = &'static Site> {
    inventory::iter::<Registered>.into_iter().map(|registered| registered.0)
}
