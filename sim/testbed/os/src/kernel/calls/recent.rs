//! The last system calls of programs, for the report of a run that is stuck. The state is static, because a signal handler reads it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use crate::kernel::interface::Host;

const CALLS_MAX: usize = 256;

static RECENT: Mutex<VecDeque<Entry>> = Mutex::new(VecDeque::new());

#[derive(Default)]
struct Entry {
    host: Host,
    program: String,
    number: i64,
}

/// The program that has run last.
#[derive(Debug)]
pub struct Activity {
    /// Its host.
    pub host: Host,
    /// The name under which it was started.
    pub program: String,
    /// The names of its recent system calls, the most frequent first.
    pub calls: Vec<String>,
}

pub(crate) fn note(host: Host, program: &str, number: i64) {
    let Ok(mut recent) = RECENT.try_lock() else { return };
    let oldest = if recent.len() == CALLS_MAX { recent.pop_front() } else { None };
    // Reusing the oldest name saves an allocation for each call.
    let mut name = oldest.unwrap_or_default().program;
    program.clone_into(&mut name);
    recent.push_back(Entry { host, program: name, number });
}

/// Returns `None` if no program has run, or in a signal handler that has interrupted this module.
pub fn last_activity() -> Option<Activity> {
    let recent = RECENT.try_lock().ok()?;
    let Entry { host, program, .. } = recent.back()?;
    let mut counts = BTreeMap::<i64, usize>::new();
    for entry in recent.iter().filter(|entry| entry.host == *host && entry.program == *program) {
        *counts.entry(entry.number).or_default() += 1;
    }
    let mut numbers: Vec<i64> = counts.keys().copied().collect();
    numbers.sort_by_key(|number| std::cmp::Reverse(counts[number]));
    Some(Activity {
        host: *host,
        program: program.clone(),
        calls: numbers.into_iter().map(super::name).collect(),
    })
}

/// Whether a signal handler has interrupted this module.
pub(crate) fn is_changing() -> bool {
    RECENT.try_lock().is_err()
}
