//! The run-time switch of the mutation build. `scripts/blind-spots` adds this module to a copy of `eraft-base`.
//!
//! `MUTATION` is the number of the active mutation. If `MUTATION_LOG` names a file instead, each thread appends
//! a line with its name and a mutation's number when that mutation would first have had an effect.

use std::io::Write;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

static ACTIVE: LazyLock<u64> =
    LazyLock::new(|| std::env::var("MUTATION").map_or(0, |number| number.parse().expect("a number")));
static LOG: LazyLock<Option<std::fs::File>> = LazyLock::new(|| {
    let path = std::env::var_os("MUTATION_LOG")?;
    Some(std::fs::File::options().create(true).append(true).open(path).expect("a writable log"))
});
static THREADS: AtomicU64 = AtomicU64::new(1);

thread_local! {
    static THREAD: u64 = THREADS.fetch_add(1, Relaxed);
}

/// The switch of one mutation.
pub struct Switch {
    number: u64,
    logged_by: AtomicU64,
}

impl Switch {
    pub const fn new(number: u64) -> Self {
        Self { number, logged_by: AtomicU64::new(0) }
    }

    /// Whether the mutation is active. `may_differ` is false if the mutated code is known to have the same result.
    pub fn is_on(&self, may_differ: bool) -> bool {
        if may_differ && let Some(mut log) = LOG.as_ref() {
            let thread = THREAD.with(|thread| *thread);
            if self.logged_by.load(Relaxed) != thread {
                self.logged_by.store(thread, Relaxed);
                let line = format!("{}\t{}\n", std::thread::current().name().unwrap_or(""), self.number);
                log.write_all(line.as_bytes()).expect("a writable log");
            }
        }
        self.number == *ACTIVE
    }

    /// Returns the result of a comparison, or of its mutation.
    pub fn choose(&self, correct: bool, mutated: bool) -> bool {
        if self.is_on(correct != mutated) { mutated } else { correct }
    }
}
