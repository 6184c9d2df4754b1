//! Measures CPU time for the throughput figures of campaigns. No run depends on it.

/// CPU time of the current thread in seconds, or `None` if the system does not report it.
///
/// Read from /proc: the simulator forbids the clock of a thread.
pub fn thread_core_seconds() -> Option<f64> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let nanos: u64 = text.split_whitespace().next()?.parse().ok()?;
    Some(nanos as f64 / 1e9)
}
